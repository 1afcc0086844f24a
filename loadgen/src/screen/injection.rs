//! Responds to the dashboard's fault dialog.

use std::sync::Arc;

use fleet::live::FaultControl;
use fleet::outlook::count_selected_agents;
use results::{Micros, grouped, pluralize};
use scenario::fault::RuleDuration;
use scenario::timeline::Action;
use scenario::{FaultChange, Scenario, Share};
use tui::{FaultChoice, FaultPreview, FaultRequest, InjectionError, Screen};

/// The common faults. Each takes a `share`, and meets the expectations of `playground`.
pub(super) fn choices(scenario: &Scenario) -> Vec<FaultChoice> {
    // A real portal accepts the agents that have updated. An agent cannot update before it enrolls.
    let too_old = match scenario.releases().filter(|it| it.defect.is_none()).last() {
        Some(release) => format!(
            "426,endpoint=sync,agent_version.below={}",
            release.agent_version
        ),
        None => "426".to_owned(),
    };
    let choices = [
        ("outage", "partition"),
        ("unavailable", "503"),
        ("rate limit", "429"),
        ("too old", too_old.as_str()),
        ("clock skew", "node_clock=5m"),
        ("delay", "delay=150ms"),
    ];
    let choices = choices.map(|(label, text)| FaultChoice {
        label,
        text: text.to_owned(),
    });
    choices.into()
}

/// Describes what `text` would do at `now`, if it is valid.
pub(super) fn preview(scenario: &Scenario, text: String, now: Micros) -> Option<FaultPreview> {
    let changed = scenario
        .changed_by(&FaultChange::Add(text), now.into())
        .ok()?;
    let step = changed.latest_added_fault()?;
    let Action::Inject(injection) = &step.action else {
        return None;
    };
    let rule = &injection.rule;

    let share = rule.when.share.unwrap_or(Share::ALL);
    let about = if rule.is_share_by_chance() {
        "about "
    } else {
        ""
    };
    let share = match count_selected_agents(&changed, injection) {
        Some(count) => {
            let all = pluralize(changed.agents(), "agent");
            format!("{share}: {about}{} of {all}", grouped(count))
        }
        None => format!("{share} of the agents that match"),
    };
    let mut duration = match rule.lasts {
        RuleDuration::For(lasts) => Micros::from(lasts).format_elapsed(),
        RuleDuration::UntilCleared => "until you press e".to_owned(),
    };
    if step.at.as_secs_f64() > now.as_seconds() + 1.0 {
        duration += &format!(", from {}", Micros::from(step.at).format_elapsed());
    }
    Some(FaultPreview {
        effect: rule.description().replace('`', ""),
        share,
        duration,
    })
}

/// Responds to a request, and returns the run's new scenario if it has changed.
pub(super) fn respond(
    request: FaultRequest,
    control: &FaultControl,
    scenario: &Scenario,
    now: Micros,
    screen: &mut Screen,
) -> Option<Arc<Scenario>> {
    match request {
        FaultRequest::Preview(text) => {
            screen.describe_fault(Ok(preview(scenario, text, now)?));
            None
        }
        FaultRequest::Inject(text) => {
            let changed = control.apply(FaultChange::Add(text));
            match &changed {
                Ok(_) => {
                    screen.close_fault_dialog();
                    screen.show_message("fault added; e ends it, q quits and saves the scenario");
                }
                Err(error) => {
                    screen.describe_fault(Err(InjectionError::Rejected(error.to_string())));
                }
            }
            changed.ok()
        }
        FaultRequest::EndAll => {
            let changed = control.apply(FaultChange::EndAll);
            match &changed {
                Ok(_) => screen.show_message("ending the faults that were added by hand"),
                Err(error) => screen.show_message(&error.to_string()),
            }
            changed.ok()
        }
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn every_choice_takes_a_share() {
        let file = scenario::shipped::find("playground").unwrap();
        let scenario = Scenario::parse(file.name, file.text).unwrap();
        let now = Micros::from_seconds(20);
        let texts: Vec<_> = choices(&scenario).into_iter().map(|it| it.text).collect();
        for text in &texts {
            let preview = preview(&scenario, format!("{text},share=30%"), now).expect(text);
            assert!(preview.share.starts_with("30 %"), "{preview:?}");
        }
        // `playground_passes_with_each_choice` runs this list.
        assert_eq!(
            texts.join(" "),
            "partition 503 429 426,endpoint=sync,agent_version.below=1.5.0 node_clock=5m delay=150ms"
        );
    }
}
