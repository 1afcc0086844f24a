//! The coded conditions from which each agent's `status`, metrics and alerts are derived (CMD-13).
//!
//! [`node`] and [`site`] list the kinds. A test generates the alert rules and the manual's tables
//! from them.
//!
//! List a new kind after the conditions that can cause it. The failing test then says how to
//! regenerate the alert rule and the manual's row.

#[cfg(test)]
mod generated;
pub(crate) mod node;
pub(crate) mod site;

use std::collections::BTreeSet;

use protocol::text::mask_urls;
use serde::{Deserialize, Serialize};

use crate::textfile::Textfile;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Severity {
    /// Raises no alert.
    Info,
    Warning,
    Critical,
}

impl Severity {
    fn as_str(self) -> &'static str {
        match self {
            Self::Info => "info",
            Self::Warning => "warning",
            Self::Critical => "critical",
        }
    }
}

/// The rule that reports a kind of condition.
#[derive(Debug, Clone, Copy)]
#[cfg_attr(
    not(test),
    expect(dead_code, reason = "only the generator of the rules reads it")
)]
enum Alert {
    None,
    /// The agent writes no metrics then, which a rule of this name notices.
    Silence(&'static str),
    /// The rule's name, and the minutes for which the condition must be present, with or without
    /// interruptions.
    After(&'static str, u32),
}

#[derive(Debug)]
pub(crate) struct Kind {
    pub(crate) code: &'static str,
    severity: Severity,
    #[cfg_attr(
        not(test),
        expect(dead_code, reason = "only the generator of the rules reads it")
    )]
    alert: Alert,
    #[cfg_attr(
        not(test),
        expect(dead_code, reason = "only the generator of the manual reads it")
    )]
    meaning: &'static str,
    remedy: &'static str,
    /// Each add-on, service or volume raises its own alert.
    #[cfg_attr(
        not(test),
        expect(dead_code, reason = "only the generator of the rules reads it")
    )]
    has_subjects: bool,
    /// The agent does not observe the host then, so its other conditions are outdated.
    stops_observing: bool,
    /// Its message appears in the `problems` of `status`.
    is_problem: bool,
}

impl Kind {
    const DEFAULT: Self = Self {
        code: "",
        severity: Severity::Warning,
        alert: Alert::None,
        meaning: "",
        remedy: "",
        has_subjects: false,
        stops_observing: false,
        is_problem: true,
    };

    pub(crate) fn with(&self, message: impl Into<String>) -> Condition {
        Condition {
            code: self.code.to_owned(),
            severity: self.severity,
            subject: None,
            message: message.into(),
            remedy: self.remedy.to_owned(),
            is_problem: self.is_problem,
        }
    }

    pub(crate) fn about(&self, subject: impl ToString, message: impl Into<String>) -> Condition {
        Condition {
            subject: Some(subject.to_string()),
            ..self.with(message)
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Condition {
    code: String,
    severity: Severity,
    /// The add-on, service or volume.
    subject: Option<String>,
    pub(crate) message: String,
    remedy: String,
    pub(crate) is_problem: bool,
}

impl Condition {
    pub(crate) fn is(&self, kind: &Kind) -> bool {
        self.code == kind.code
    }

    pub(crate) fn is_only_information(&self) -> bool {
        self.severity == Severity::Info
    }

    pub(crate) fn is_about(&self, kind: &Kind, subject: &str) -> bool {
        self.is(kind) && self.subject.as_deref() == Some(subject)
    }

    /// Keeps the condition in the list, but without an alert.
    pub(crate) fn lower_to_info(&mut self) {
        self.severity = Severity::Info;
    }

    /// `None` if there is nothing to do.
    pub(crate) fn remedy(&self) -> Option<&str> {
        (self.severity > Severity::Info).then_some(&self.remedy)
    }
}

/// Removes repeated messages and the credentials in URLs, and lowers outdated conditions to
/// information.
///
/// A possible cause never lowers a condition: one that comes and goes would hide an unrelated
/// failure.
pub(crate) fn consolidate(conditions: &mut Vec<Condition>, kinds: &[&Kind]) {
    let mut seen = BTreeSet::new();
    conditions.retain(|condition| seen.insert(condition.message.clone()));
    let is_present = |kind: &Kind| conditions.iter().any(|condition| condition.is(kind));
    let overriding = kinds
        .iter()
        .find(|kind| kind.stops_observing && is_present(kind));
    for condition in conditions {
        condition.message = mask_urls(&condition.message);
        // A newer agent may have stored it.
        let Some(kind) = kinds.iter().find(|kind| condition.is(kind)) else {
            continue;
        };
        let is_outdated = overriding.is_some_and(|cause| !condition.is(cause));
        condition.severity = if is_outdated {
            Severity::Info
        } else {
            kind.severity
        };
    }
}

/// Adds one sample of the gauge `name` for each code and subject, and their number as `total`.
pub(crate) fn add_gauges(
    file: &mut Textfile,
    name: &'static str,
    total: &'static str,
    conditions: &[Condition],
) {
    let samples: BTreeSet<_> = conditions
        .iter()
        .map(|condition| {
            let subject = condition.subject.as_deref().unwrap_or_default();
            [
                ("code", condition.code.as_str()),
                ("severity", condition.severity.as_str()),
                ("subject", subject),
            ]
        })
        .collect();
    file.gauge(
        total,
        "The number of current conditions.",
        &[],
        samples.len() as u64,
    );
    for labels in samples {
        file.gauge(name, "A current condition.", &labels, 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn alerting(mut conditions: Vec<Condition>, kinds: &[&Kind]) -> Vec<String> {
        consolidate(&mut conditions, kinds);
        conditions.retain(|it| it.severity > Severity::Info);
        conditions.into_iter().map(|it| it.message).collect()
    }

    // rule CMD-13
    #[test]
    fn only_an_agent_that_does_not_observe_lowers_its_other_conditions() {
        for kinds in [node::KINDS, site::KINDS] {
            let serious = kinds.iter().filter(|it| it.severity > Severity::Info);
            let (stopping, others): (Vec<&Kind>, Vec<&Kind>) =
                serious.partition(|it| it.stops_observing);
            let all: Vec<_> = others.iter().map(|it| it.with(it.code)).collect();
            assert_eq!(alerting(all.clone(), kinds).len(), others.len());
            for kind in stopping {
                let conditions = [all.clone(), vec![kind.with(kind.code)]].concat();
                assert_eq!(alerting(conditions, kinds), [kind.code]);
            }
        }
    }
}
