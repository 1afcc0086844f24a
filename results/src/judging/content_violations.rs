//! The violations of the content invariants by kind, so that a frequent or early one cannot hide a
//! worse one.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::base::text::grouped;
use crate::judging::invariant;
use crate::judging::invariant::report::InvariantReport;
use crate::recording::traffic::content_kind::ContentKind;

/// The violations of one invariant that are of one kind.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct KindCount {
    pub kind: ContentKind,
    /// The invariant's number.
    pub invariant: u8,
    pub count: u64,
    /// The message that sorts first.
    pub example: String,
}

/// One entry for each kind and invariant, the worst kind first.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ContentViolations(Vec<KindCount>);

impl ContentViolations {
    pub fn record(&mut self, new: KindCount) {
        let key = |it: &KindCount| (it.kind, it.invariant);
        match self.0.binary_search_by_key(&key(&new), key) {
            Ok(index) => {
                let known = &mut self.0[index];
                known.count = known.count.saturating_add(new.count);
                if new.example < known.example {
                    known.example = new.example;
                }
            }
            Err(index) => self.0.insert(index, new),
        }
    }

    pub fn add(&mut self, other: Self) {
        for entry in other.0 {
            self.record(entry);
        }
    }

    pub fn remove(&mut self, invariant: u8) {
        self.0.retain(|it| it.invariant != invariant);
    }

    fn of(&self, invariant: u8) -> impl Iterator<Item = &KindCount> {
        self.0.iter().filter(move |it| it.invariant == invariant)
    }

    /// Orders the violated content invariants by their worst kind, and makes its example the first
    /// of each report.
    pub fn put_worst_first(&self, reports: &mut [InvariantReport]) {
        for report in reports.iter_mut() {
            if let Some(worst) = self.of(report.number).next() {
                report.broken.retain(|it| *it > worst.example);
                report.broken.insert(worst.example.clone());
            }
        }
        reports.sort_by_key(|report| self.of(report.number).next().map(|it| it.kind));
    }

    /// An example of each kind of violation of an invariant, or else its first example.
    pub fn describe(&self, report: &InvariantReport) -> Option<String> {
        let kinds: Vec<_> = self.of(report.number).collect();
        if kinds.len() < 2 {
            return report.broken.first().cloned();
        }
        let describe = |it: &&KindCount| format!("{} like {}", grouped(it.count), it.example);
        Some(kinds.iter().map(describe).collect::<Vec<_>>().join("; "))
    }

    /// A list for the terminal, of the violations of these invariants. It is empty if the verdict
    /// has the only kind.
    pub fn lines(&self, reports: &[InvariantReport]) -> Vec<String> {
        let is_reported = |it: &&KindCount| reports.iter().any(|own| own.number == it.invariant);
        let kinds: Vec<_> = self.0.iter().filter(is_reported).collect();
        if kinds.len() < 2 {
            return Vec::new();
        }
        let line = |it: &KindCount| {
            let name = invariant::name(it.invariant);
            format!("{:>8}  {name}: {}", grouped(it.count), it.example)
        };
        let mut lines = vec!["violations by kind, the worst first:".to_owned()];
        lines.extend(kinds.into_iter().map(line));
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::judging::invariant::table::Invariant;

    const DOCUMENTS: Invariant = Invariant::DocumentContent;
    const OWNERS: Invariant = Invariant::SecretOwners;

    fn violations(entries: &[(Invariant, ContentKind, &str)]) -> ContentViolations {
        let mut violations = ContentViolations::default();
        for (invariant, kind, example) in entries {
            violations.record(KindCount {
                kind: *kind,
                invariant: invariant.number(),
                count: 1,
                example: (*example).to_owned(),
            });
        }
        violations
    }

    fn report(invariant: Invariant, examples: &[&str]) -> InvariantReport {
        InvariantReport {
            broken: examples.iter().map(|it| (*it).to_owned()).collect(),
            ..invariant.empty_report()
        }
    }

    #[test]
    fn worst_kind_comes_first_in_any_merge_order() {
        let one = violations(&[
            (DOCUMENTS, ContentKind::InconsistentDocument, "b"),
            (OWNERS, ContentKind::ForeignSecret, "z"),
        ]);
        let other = violations(&[
            (DOCUMENTS, ContentKind::InconsistentDocument, "a"),
            (DOCUMENTS, ContentKind::OldDocument, "c"),
        ]);
        let mut sum = one.clone();
        sum.add(other.clone());
        let mut reversed = other;
        reversed.add(one);
        assert_eq!(sum, reversed);

        let mut reports = [report(DOCUMENTS, &["a", "b", "c"]), report(OWNERS, &["z"])];
        sum.put_worst_first(&mut reports);
        assert_eq!(reports, [report(OWNERS, &["z"]), report(DOCUMENTS, &["c"])]);
        assert_eq!(sum.describe(&reports[0]).unwrap(), "z");
        assert_eq!(sum.describe(&reports[1]).unwrap(), "1 like c; 2 like a");
        assert_eq!(
            sum.lines(&reports)[1..],
            [
                "       1  secret-owners: z",
                "       1  document-content: c",
                "       2  document-content: a"
            ]
        );
        assert_eq!(sum.lines(&reports[..1]), [""; 0]);
    }

    #[test]
    fn result_without_kinds_keeps_its_examples() {
        let original = [report(DOCUMENTS, &["a", "b"]), report(OWNERS, &["z"])];
        let mut reports = original.clone();
        let none = ContentViolations::default();
        none.put_worst_first(&mut reports);
        assert_eq!(reports, original);
        assert_eq!(none.describe(&reports[0]).unwrap(), "a");
    }
}
