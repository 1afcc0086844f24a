//! Gathers the incidents that are one event: the same symptom at the same time, at several
//! endpoints.

use super::{Incident, Recovery};
use crate::base::micros::{Micros, Window};
use crate::diagnosis::history::overlaps;

/// An incident, and the less important ones that it stands for in a brief view.
#[derive(Debug, Clone)]
pub struct Problem<'a> {
    /// The index of `main` among the incidents.
    pub index: usize,
    pub main: &'a Incident,
    /// Each is at another endpoint than `main`.
    pub others: Vec<&'a Incident>,
}

impl<'a> Problem<'a> {
    /// Keeps the order of the incidents, which are sorted by importance.
    pub fn gather(incidents: &'a [Incident]) -> Vec<Self> {
        let mut problems: Vec<Self> = Vec::new();
        for (index, incident) in incidents.iter().enumerate() {
            match problems.iter_mut().find(|it| it.covers(incident)) {
                Some(problem) => problem.others.push(incident),
                None => problems.push(Self {
                    index,
                    main: incident,
                    others: Vec::new(),
                }),
            }
        }
        problems
    }

    /// An incident keeps its own row if that says something worse than the main one.
    fn covers(&self, other: &Incident) -> bool {
        let main = self.main;
        let (Some(ours), Some(theirs)) = (&main.measured, &other.measured) else {
            return false;
        };

        // A rare symptom can reach another endpoint shortly before or after this one.
        let widen = |window: Window| {
            let margin = Micros(window.length().0 / 10);
            Window {
                from: window.from.since(margin),
                until: window.until + margin,
            }
        };
        let periods: Vec<_> = main.windows().into_iter().map(widen).collect();
        let is_same_event = main.endpoints != other.endpoints
            && main.origin == other.origin
            && ours.symptom.is_like(&theirs.symptom)
            && other.windows().iter().any(|it| overlaps(*it, &periods));

        let is_worse = other.explains.iter().any(|it| !main.explains.contains(it))
            || other.recovery == Recovery::NotRecovered && main.recovery != Recovery::NotRecovered
            || theirs.symptom.is_failure()
                && theirs.agents.unrecovered > 0
                && main.recovery == Recovery::Recovered;
        is_same_event && !is_worse
    }
}
