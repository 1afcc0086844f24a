//! A comparison as plain text and as Markdown.

use super::baselines::BaselineComparison;
use super::limits::Statistic;
use super::measured::MeasuredChange;
use crate::tables::or_dash;
use crate::text;

/// The headings, followed by the rows.
type Rows = Vec<Vec<String>>;

impl BaselineComparison {
    /// Aligned columns for a terminal.
    pub fn lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        if let Some(rows) = self.measured_rows() {
            lines = crate::aligned(rows, |column| (1..=3).contains(&column));
            lines.push(String::new());
        }
        lines.extend(crate::aligned(self.statistic_rows(), |column| {
            (2..=4).contains(&column)
        }));
        lines.iter().map(|line| text::one_line(line)).collect()
    }

    /// A comment for a pull request. `remarks` follow the warnings.
    pub fn markdown(&self, headline: &str, remarks: &[String]) -> String {
        let mut page = format!("## {}\n\n", text::markdown(headline));
        for line in self.warnings().iter().chain(remarks) {
            page += &format!("- {}\n", text::markdown(line));
        }
        for rows in [self.statistic_rows()]
            .into_iter()
            .chain(self.measured_rows())
        {
            page = format!("{}\n\n{}", page.trim_end(), text::markdown_table(&rows));
        }
        page
    }

    pub fn warnings(&self) -> Vec<String> {
        let comparison = &self.comparison;
        let incomparable = comparison
            .incomparable
            .iter()
            .map(|it| format!("the runs are not comparable: {it}"));
        let all = incomparable.chain(comparison.warnings.iter().cloned());
        all.map(|it| format!("warning: {it}")).collect()
    }

    fn statistic_rows(&self) -> Rows {
        let has_ranges = self.baselines > 1;
        let mut headings = vec![
            "endpoint",
            "statistic",
            "baseline",
            "candidate",
            "change",
            "assessment",
        ];
        headings.extend(has_ranges.then_some("range of baselines"));

        let mut rows = vec![headings.into_iter().map(str::to_owned).collect()];
        for (index, row) in self.comparison.rows.iter().enumerate() {
            let [lowest, highest] = self.ranges[index];
            let [baseline_mark, candidate_mark] =
                self.approximate[index].map(|is_approximate| if is_approximate { "~" } else { "" });
            let change = if row.statistic == Statistic::Errors.name() {
                format!("{:+.1} pp", row.change)
            } else if row.change.is_finite() {
                format!("{:+.1} %", row.change)
            } else {
                "from 0".to_owned()
            };
            let mut cells = vec![
                row.endpoint.to_string(),
                row.statistic.to_owned(),
                format!("{baseline_mark}{}", row.baseline),
                format!("{candidate_mark}{}", row.candidate),
                change,
                row.assessment.label().to_owned(),
            ];
            cells.extend(has_ranges.then(|| format!("{lowest} to {highest}")));
            rows.push(cells);
        }
        rows
    }

    fn measured_rows(&self) -> Option<Rows> {
        let row = |MeasuredChange {
                       baseline,
                       candidate,
                       change,
                   }: &MeasuredChange| {
            vec![
                candidate.name.clone(),
                baseline.shown(),
                candidate.shown(),
                or_dash(change.map(|it| format!("{it:+.1} %"))),
                candidate.limit.to_string(),
            ]
        };
        let headings = ["expectation", "baseline", "candidate", "change", "limit"];
        let mut rows = vec![headings.map(str::to_owned).to_vec()];
        rows.extend(self.comparison.measured.iter().map(row));
        (rows.len() > 1).then_some(rows)
    }
}
