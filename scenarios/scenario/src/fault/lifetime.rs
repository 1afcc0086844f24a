//! When each fault rule of a timeline starts and ends, and why it ends.

use std::collections::{BTreeMap, BTreeSet};

use results::{Micros, Window};

use super::RuleDuration;
use super::rule::{FaultRule, Injection, UNTIL_CLEARED};
use crate::timeline::entry::{Action, TimelineEntry};

/// Makes each rule without `lasts` stay active until it is cleared, if a step can clear it.
/// `timeline` is sorted by time.
pub(crate) fn extend_until_cleared(timeline: &mut [TimelineEntry]) {
    let cleared_name = |entry: &TimelineEntry| match &entry.action {
        Action::Clear(name) => Some(name.clone()),
        _ => None,
    };
    // `None` stands for all names. A step with a condition can run after any other, wherever it is
    // sorted.
    let conditional = timeline.iter().filter(|entry| entry.once.is_some());
    let mut cleared: BTreeSet<Option<String>> = conditional.filter_map(cleared_name).collect();
    for entry in timeline.iter_mut().rev() {
        cleared.extend(cleared_name(entry));
        if let Action::Inject(injection) = &mut entry.action
            && injection.has_default_duration()
            && (cleared.contains(&None) || cleared.contains(&Some(injection.rule.name.clone())))
        {
            injection.rule.lasts = RuleDuration::UntilCleared;
            // The portal and the workers parse this form.
            injection.written["lasts"] = UNTIL_CLEARED.into();
        }
    }
}

impl Injection {
    pub(super) fn has_default_duration(&self) -> bool {
        self.written["lasts"].is_null()
    }
}

/// The time during which one rule is active.
#[derive(Debug)]
pub struct Lifetime<'a> {
    pub(crate) injection: &'a Injection,
    pub(crate) added_at: Micros,
    /// The start includes `when.after`, and so can be later than the end.
    pub window: Window,
    pub(super) ending: Ending,
    /// The time of a step that clears the rule by name after it has expired.
    pub(super) late_clear: Option<Micros>,
    pub(super) is_from_profile: bool,
}

/// The reason why a rule stops being active.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Ending {
    RunEnded,
    Expired,
    Cleared,
    Replaced,
    PortalReset,
}

impl<'a> Lifetime<'a> {
    fn new(injection: &'a Injection, at: Micros, end: Micros, is_from_profile: bool) -> Self {
        let (until, ending) = match injection.rule.lasts {
            RuleDuration::For(lasts) if at + lasts.into() < end => {
                (at + lasts.into(), Ending::Expired)
            }
            _ => (end, Ending::RunEnded),
        };
        let from = at + injection.rule.when.after.into();
        Self {
            injection,
            added_at: at,
            window: Window { from, until },
            ending,
            late_clear: None,
            is_from_profile,
        }
    }

    pub fn rule(&self) -> &'a FaultRule {
        &self.injection.rule
    }

    /// Whether the rule ends before it can trigger.
    pub(super) fn is_empty(&self) -> bool {
        self.window.from >= self.window.until
    }

    fn end(&mut self, at: Micros, ending: Ending) {
        if at <= self.window.until {
            self.window.until = at;
            self.ending = ending;
        }
    }
}

/// The lifetimes of the `profile`'s rules and of those that `steps` inject, in the order in which
/// they are added. `steps` is sorted by time.
pub fn lifetimes<'a>(
    profile: &'a [Injection],
    steps: &[(Micros, &'a Action)],
    end: Micros,
) -> Vec<Lifetime<'a>> {
    let mut rules = Rules::default();
    rules.restore(profile, Micros::ZERO, end);
    for &(at, action) in steps {
        match action {
            Action::Inject(injection) => rules.add(Lifetime::new(injection, at, end, false)),
            Action::Clear(Some(name)) => {
                if let Some(index) = rules.current.remove(name.as_str()) {
                    let lifetime = &mut rules.all[index];
                    lifetime.end(at, Ending::Cleared);
                    lifetime.late_clear = (lifetime.ending == Ending::Expired).then_some(at);
                }
            }
            Action::Clear(None) => rules.end_where(at, Ending::Cleared, |_| true),
            Action::ResetPortal => {
                rules.end_where(at, Ending::PortalReset, |lifetime| {
                    !lifetime.is_from_profile && !lifetime.rule().fault.site().is_at_node()
                });
                rules.restore(profile, at, end);
            }
            _ => {}
        }
    }
    rules.all
}

#[derive(Default)]
struct Rules<'a> {
    all: Vec<Lifetime<'a>>,
    /// The index of each rule that has not been removed, by name. It may have expired.
    current: BTreeMap<&'a str, usize>,
}

impl<'a> Rules<'a> {
    fn add(&mut self, lifetime: Lifetime<'a>) {
        let name = lifetime.rule().name.as_str();
        if let Some(replaced) = self.current.insert(name, self.all.len()) {
            self.all[replaced].end(lifetime.added_at, Ending::Replaced);
        }
        self.all.push(lifetime);
    }

    /// Adds the profile's rules that are missing.
    fn restore(&mut self, profile: &'a [Injection], at: Micros, end: Micros) {
        for injection in profile {
            if !self.current.contains_key(injection.rule.name.as_str()) {
                self.add(Lifetime::new(injection, at, end, true));
            }
        }
    }

    fn end_where(&mut self, at: Micros, ending: Ending, ends: impl Fn(&Lifetime<'a>) -> bool) {
        let all = &mut self.all;
        self.current.retain(|_, index| {
            let lifetime = &mut all[*index];
            let is_ended = ends(lifetime);
            if is_ended {
                lifetime.end(at, ending);
            }
            !is_ended
        });
    }
}
