//! Explains where a timeline's faults do not happen as written: they never start, end early or hide
//! each other.

use std::collections::{BTreeMap, BTreeSet};

use protocol::outcome::Outcome;
use results::{Micros, RunResult, Window};

use super::lifetime::{Ending, Lifetime, lifetimes};
use super::names::FleetNames;
use super::overlap;
use super::rule::DEFAULT_DURATION;
use crate::format::form::leaf::duration_text;
use crate::scenario::validated::Scenario;
use crate::timeline::entry::Action;

/// The maximum number of warnings about one timeline.
const WARNINGS_MAX: usize = 20;

/// The findings about a timeline's fault rules.
#[derive(Debug, Default)]
pub struct Audit {
    /// The rules that are never active, by name, each with the reason.
    pub never_active: BTreeMap<String, String>,
    /// The name of a rule that hides it, for each hidden rule.
    pub hidden_by: BTreeMap<String, String>,
    /// The rules that share their name, and so their injection count, with a rule of the profile.
    pub shared_names: BTreeSet<String>,
    pub warnings: Vec<String>,
}

impl Scenario {
    /// Describes the faults that will end earlier than the timeline suggests, or that hide each
    /// other. Steps that wait for a condition are ignored; the notes of a run include them.
    pub fn fault_warnings(&self) -> Vec<String> {
        self.audit_faults(None).warnings
    }

    /// Describes the faults that end before they can start.
    pub(crate) fn never_active_faults(&self) -> impl Iterator<Item = String> + use<> {
        self.audit_faults(None)
            .never_active
            .into_iter()
            .map(|(name, reason)| format!("fault `{name}` is never active: {reason}"))
    }

    /// Audits a finished run, or the plan if there is no `result`. Steps without a condition count
    /// at their scheduled time, so that the findings do not depend on the delays of a live run.
    pub fn audit_faults(&self, result: Option<&RunResult>) -> Audit {
        let end = result.map_or(self.duration.into(), |it| it.run.window.until);
        let timed = self
            .timeline
            .iter()
            .enumerate()
            .filter_map(|(index, entry)| {
                let performed_at = result
                    .and_then(|result| result.timeline.get(index)?.outcome_at(Micros(u64::MAX)))
                    .map(|outcome| outcome.at);
                let at = match entry.once {
                    Some(_) => performed_at?,
                    None if result.is_some() && performed_at.is_none() => return None,
                    None => entry.at.into(),
                };
                Some((at, &entry.action))
            });
        let mut steps: Vec<(Micros, &Action)> = timed.collect();
        steps.sort_by_key(|(at, _)| *at);
        let profile = self.portal.profile.initial_rules(self.portal.chance);
        let mut lifetimes = lifetimes(&profile, &steps, end);
        lifetimes.retain(|it| !it.is_from_profile);

        let mut audit = Audit::default();
        let active: BTreeSet<&str> = lifetimes
            .iter()
            .filter(|it| !it.is_empty())
            .map(|it| it.rule().name.as_str())
            .collect();
        let mut warned = BTreeSet::new();
        // An external target's tokens give the agents further names.
        let has_known_names = result.is_some_and(|it| it.run.portal.is_none());
        let names = has_known_names.then(|| FleetNames::new(&self.populations));
        for lifetime in &lifetimes {
            let name = &lifetime.rule().name;
            if !active.contains(name.as_str()) {
                audit
                    .never_active
                    .entry(name.clone())
                    .or_insert_with(|| late_start(lifetime));
            } else if let Some(warning) = early_end(lifetime)
                .filter(|_| !is_spent(lifetime, result))
                .or_else(|| names.as_ref()?.unknown_in(lifetime.rule()))
                && warned.insert(name)
            {
                audit.warnings.push(format!("fault `{name}` {warning}"));
            }
            if profile.iter().any(|it| it.rule.name == *name)
                && audit.shared_names.insert(name.clone())
            {
                audit.warnings.push(format!(
                    "fault `{name}` replaces the profile's rule of that name, and its count includes that rule's; rename it to keep both"
                ));
            }
        }
        for overlap::Overlap { hidden, by, window } in overlap::find(&lifetimes, &self.populations)
        {
            audit.warnings.push(format!(
                "fault `{by}` hides fault `{hidden}` from {} to {} wherever both apply",
                window.from, window.until
            ));
            audit.hidden_by.insert(hidden.to_owned(), by.to_owned());
        }
        if audit.warnings.len() > WARNINGS_MAX {
            let omitted = audit.warnings.drain(WARNINGS_MAX - 1..).count();
            audit
                .warnings
                .push(format!("{omitted} more warnings about faults are omitted"));
        }
        audit
    }

    /// The names of the fault periods in which a connection was refused. A closed port cannot count
    /// its connections, so this is the evidence that a `refuse` fault had an effect.
    pub fn periods_with_refusals(&self, result: &RunResult) -> BTreeSet<String> {
        // Only whole buckets are summed, and a live step completes slightly after its rule is
        // added.
        let margin = Micros::from_seconds(result.series.width_seconds()) + Micros::from_ms(100);
        let mut names = BTreeSet::new();
        for period in self.fault_periods(result) {
            let window = Window {
                from: period.window.from.since(margin),
                until: period.window.until + margin,
            };
            if period.refuses
                && !names.contains(&period.name)
                && result.series.ended_during(window, None)[Outcome::ConnectRefused] > 0
            {
                names.insert(period.name);
            }
        }
        names
    }
}

/// Explains why a rule is never active.
fn late_start(lifetime: &Lifetime<'_>) -> String {
    let ending = match lifetime.ending {
        Ending::RunEnded => "the run ends",
        Ending::Expired => "it expires",
        Ending::Cleared => "it is cleared",
        Ending::Replaced => "it is replaced",
        Ending::PortalReset => "`reset_portal` removes it",
    };
    let Window { from, until } = lifetime.window;
    format!("it would start at {from}, but {ending} at {until}")
}

/// Whether a rule has had its whole effect when it expires: it is limited to a few requests, or
/// none of its requests came later.
fn is_spent(lifetime: &Lifetime<'_>, result: Option<&RunResult>) -> bool {
    let rule = lifetime.rule();
    let has_no_later_request = |result: &RunResult| {
        let bucket = Micros::from_seconds(result.series.width_seconds());
        let later = Window {
            from: lifetime.window.until.since(bucket),
            until: Micros(u64::MAX),
        };
        let endpoint = rule.only_endpoint();
        endpoint.is_some() && result.series.ended_during(later, endpoint).total() == 0
    };
    lifetime.ending == Ending::Expired
        && lifetime.late_clear.is_none()
        && (rule.times.is_some()
            || rule.when.to.is_some()
            || result.is_some_and(has_no_later_request))
}

/// Describes an end that the author of the timeline probably did not intend.
fn early_end(lifetime: &Lifetime<'_>) -> Option<String> {
    let until = lifetime.window.until;
    match (lifetime.ending, lifetime.late_clear) {
        (Ending::Expired, Some(cleared_at)) => Some(format!(
            "expires at {until}, before the step that clears it at {cleared_at}; remove `lasts` to keep it until then"
        )),
        (Ending::Expired, None) if lifetime.injection.has_default_duration() => Some(format!(
            "expires at {until}, after the default of {}; set `lasts`, or clear it in a later step",
            duration_text(DEFAULT_DURATION)
        )),
        (Ending::Replaced, _)
            if lifetime.injection.has_default_duration()
                && lifetime.rule().times.is_none()
                && lifetime.rule().when.to.is_none()
                && lifetime.rule().when.after.is_zero() =>
        {
            Some(
                "repeats without `lasts`, so it never stops between its repetitions; set `lasts`"
                    .to_owned(),
            )
        }
        (Ending::PortalReset, _) => Some(format!(
            "ends at {until}, because `reset_portal` removes the portal's rules"
        )),
        _ => None,
    }
}
