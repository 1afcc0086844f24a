//! The table and its charts as a self-contained page without scripts.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use protocol::label::Label as _;
use results::{Verdict, pluralize};
use serde_json::{Value, json};

use super::axis::{self, Axis};
use super::columns::Source;
use super::{Row, RunTable, chart, formats};
use crate::tables::or_dash;
use crate::text;

/// Encoding the colon keeps a directory's name from becoming the scheme of a URL.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'/')
    .remove(b'.')
    .remove(b'-')
    .remove(b'_');
/// A longer table comes after the charts.
const LEADING_ROWS_MAX: usize = 12;

impl RunTable {
    pub fn html(&self) -> String {
        let groups = axis::groups(self);
        let has_trend = groups.iter().any(|it| matches!(it.axis, Axis::Start));
        let columns = self
            .columns
            .with(has_trend.then_some(Source::Started).as_slice());
        let sections: Vec<_> = groups.iter().map(|it| chart::section(self, it)).collect();

        let row = |Row { run, notes }: &Row| {
            let link = run.link.as_deref();
            json!({
                "names": Vec::from_iter(columns.iter().map(|it| or_dash(it.value(run)))),
                "link": link.map(|path| utf8_percent_encode(path, ENCODED).to_string()),
                "verdict": run.verdict,
                "statistics": formats::statistics(run),
                "reason": run.reason,
                "notes": notes,
            })
        };
        let (verdict, title) = match self.suite_verdict() {
            Some((verdict, reason)) => (Some(verdict), reason.to_owned()),
            None => (None, self.title()),
        };
        // In a suite, the reader first looks for the runs that failed.
        let is_table_first = verdict.is_some() || self.rows.len() <= LEADING_ROWS_MAX;

        text::markup(
            include_str!("page.html"),
            &json!({
                "verdict": verdict,
                "title": title,
                "counts": self.counts(),
                "names": Vec::from_iter(columns.iter().map(|column| &column.heading)),
                "statistics": self.statistic_headings(),
                "rows": self.rows.iter().map(row).collect::<Value>(),
                "remarks": self.remarks(),
                "is_table_first": is_table_first,
                "sections": sections,
                "requests": self.requests(),
                "has_notes": self.has_notes(),
                "unmeasured": self.runs().filter(|run| run.endpoint().is_none()).count(),
            }),
        )
    }

    fn title(&self) -> String {
        let runs = pluralize(self.rows.len() as u64, "run");
        let mut scenarios = self.runs().map(|run| &run.scenario);
        match scenarios.next() {
            Some(first) if scenarios.all(|other| other == first) => format!("{runs} of {first}"),
            _ => runs,
        }
    }

    /// Such as `2 PASS, 1 FAIL`.
    fn counts(&self) -> String {
        let count = |verdict: &Verdict| {
            let runs = self.runs().filter(|run| run.verdict == *verdict).count();
            (runs > 0).then(|| format!("{runs} {}", verdict.capitals()))
        };
        Vec::from_iter(Verdict::all().iter().filter_map(count)).join(", ")
    }
}
