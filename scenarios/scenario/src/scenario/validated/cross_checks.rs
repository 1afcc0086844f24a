//! Reports the parts of a scenario file that contradict another part.

use std::collections::BTreeSet;
use std::time::Duration;

use results::population::Protocol;

use super::DURATION;
use crate::coverage::skip::overruns::{Overrun, Part};
use crate::expect::written::WrittenExpectation;
use crate::fault::rule::Injection;
use crate::format::form::leaf::duration_text;
use crate::format::form::{Located, Reader, Slot};
use crate::format::raw;
use crate::format::validation::{Origin, PendingError, Suggestion};
use crate::setup::population::{PopulationIndex, protocol_of};
use crate::timeline::entry::{Action, TimelineEntry};

/// Reports `wrong_keys` if the Manager does not require keys.
pub(super) fn check_keys(raw: &raw::Scenario, reader: &mut Reader) {
    let requires_keys = |portal: &Located<raw::Portal>| {
        portal
            .value
            .check_in_keys
            .valid()
            .is_some_and(|flag| flag.value)
    };
    if raw.portal.valid().is_some_and(requires_keys) {
        return;
    }
    for population in raw.population.valid().map_or(&[][..], |at| &at.value) {
        let protocol = population.value.protocol.valid();
        let is_host = protocol.is_some_and(|it| it.value == Protocol::CheckIn);
        if is_host && let Some(wrong_keys) = population.value.wrong_keys.valid() {
            let message = "has no effect unless the Manager requires keys";
            let fix = "`portal.check_in_keys = true` as well";
            reader.report_at(wrong_keys, message, Some(Suggestion::Write(fix.to_owned())));
        }
    }
}

/// Reports `clear` steps for faults that are never injected.
pub(super) fn check_cleared(
    raw: &[Located<raw::Entry>],
    initial_rules: &[Injection],
    reader: &mut Reader,
) {
    let actions = || raw.iter().filter_map(|at| at.value.action.valid());
    let injected = actions().filter_map(|action| match &action.value {
        raw::Action::Inject(inject) => Some(&inject.injection),
        _ => None,
    });
    let known: BTreeSet<&str> = initial_rules
        .iter()
        .chain(injected)
        .map(|injection| injection.rule.name.as_str())
        .collect();
    for action in actions() {
        if let raw::Action::Clear(name) = &action.value
            && !known.contains(name.0.as_str())
        {
            reader.report_unknown(action, "fault", &name.0, known.iter().copied());
        }
    }
}

/// Reports a convergence deadline that falls after the end of the run, which could not be
/// evaluated.
pub(super) fn check_convergence(
    raw: &Slot<Vec<Located<WrittenExpectation>>>,
    timeline: &[TimelineEntry],
    duration: &Located<Duration>,
    reader: &mut Reader,
) {
    let sets_document = |entry: &&TimelineEntry| {
        matches!(
            entry.action,
            Action::SetDocument { .. } | Action::SetSite { .. }
        )
    };
    let Some(last) = timeline.iter().rfind(sets_document) else {
        return;
    };
    let remaining = duration.value.saturating_sub(last.at);
    let expectations = raw.valid().map_or(&[][..], |at| &at.value);
    for (index, at) in expectations.iter().enumerate() {
        if let raw::Expect::Convergence(convergence) = &at.value.kind
            && let Some(within) = convergence.within.valid()
            && within.value.0 > remaining
        {
            let message = format!(
                "the last document is set {} before the end of the run",
                duration_text(remaining)
            );
            let suggestion = format!("\"{}\", or run longer", duration_text(remaining));
            let location = within.location_with(duration);
            deferring_overruns(index, reader, |reader| {
                reader.report_at(&location, message, Some(Suggestion::Write(suggestion)));
            });
        }
    }
}

/// Reports expectations about a protocol that no agent uses, or about more agents than exist.
pub(super) fn check_measurable(
    raw: &Slot<Vec<Located<WrittenExpectation>>>,
    populations: &PopulationIndex<'_>,
    reader: &mut Reader,
) {
    use raw::Expect as Raw;
    let agents = populations.agents;
    for at in raw.valid().map_or(&[][..], |at| &at.value) {
        let endpoint = match &at.value.kind {
            Raw::Latency(spec) => spec.endpoint.valid(),
            Raw::Count(spec) => spec.endpoint.valid(),
            Raw::Share(spec) => spec.endpoint.valid(),
            Raw::Throughput(spec) => spec.endpoint.valid(),
            Raw::Retries(spec) => spec.endpoint.valid(),
            Raw::EachAgent(spec) => {
                spec.check_protocols(populations, reader);
                None
            }
            Raw::Operations(_) | Raw::Results(_) | Raw::Updated(_) => {
                populations.check_protocol_used(Protocol::Pbx, at, reader);
                None
            }
            Raw::Enrolled(spec) => {
                for limit in [&spec.at_least, &spec.exactly] {
                    if let Some(limit) = limit.valid()
                        && limit.value.of(agents) > agents
                    {
                        let message = format!("there are {agents} agents");
                        let all = Suggestion::Write("\"all\"".to_owned());
                        reader.report_at(limit, message, Some(all));
                    }
                }
                None
            }
            _ => None,
        };
        if let Some(endpoint) = endpoint {
            populations.check_protocol_used(protocol_of(endpoint.value), endpoint, reader);
        }
    }
}

/// Runs `check` on expectation `index`, and defers the errors that are due to `--duration`, if the
/// reader does that.
pub(super) fn deferring_overruns<T>(
    index: usize,
    reader: &mut Reader,
    check: impl FnOnce(&mut Reader) -> T,
) -> T {
    let known = reader.errors.len();
    let checked = check(reader);
    if reader.defers_overruns {
        let is_overrun = |error: &mut PendingError| error.origin == Origin::Option(DURATION);
        let errors = reader.errors.extract_if(known.., is_overrun);
        reader.overruns.extend(errors.map(|error| Overrun {
            part: Part::Expectation(index),
            error,
        }));
    }
    checked
}
