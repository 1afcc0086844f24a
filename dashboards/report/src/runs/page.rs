//! The table and its charts as a self-contained page without scripts.

use std::collections::BTreeSet;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use protocol::label::Label as _;
use results::{Verdict, pluralize};
use serde_json::{Value, json};

use super::axis::{self, Axis};
use super::columns::Column;
use super::columns::Source;
use super::grid::{Grid, GridColumn};
use super::run::Run;
use super::{Row, RunTable, chart};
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
        let grid = Grid::of(self);
        let has_trend = groups.iter().any(|it| matches!(it.axis, Axis::Start));
        let shows_start = self
            .columns
            .shown
            .iter()
            .any(|it| it.source == Source::Started);
        let started = (has_trend && !shows_start).then(|| Column::new(Source::Started));
        let sections: Vec<_> = groups.iter().map(|it| chart::section(self, it)).collect();

        let has_several_scenarios = self.scenarios().len() > 1;
        let row = |(index, Row { run, notes }): (usize, &Row)| {
            let link = run.link.as_deref();
            let cell = |column: &GridColumn| json!({"role": column.role, "heading": column.heading, "text": column.cells[index]});
            json!({
                "cells": grid.columns.iter().map(cell).collect::<Value>(),
                "started": started.as_ref().map(|it| or_dash(it.value(run))),
                "link": link.map(|path| utf8_percent_encode(path, ENCODED).to_string()),
                "about": has_several_scenarios.then_some(&run.about),
                "verdict": run.verdict,
                "reason": run.reason,
                "remarks": run.remarks,
                "notes": notes,
            })
        };
        let heading = |column: &GridColumn| json!({"role": column.role, "text": column.heading});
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
                           "headings": grid.columns.iter().map(heading).collect::<Value>(),
            "has_start": started.is_some(),
            "rows": self.rows.iter().enumerate().map(row).collect::<Value>(),
            "remarks": self.remarks_on(&grid),
            "scenarios": self.scenarios(),
                           "is_table_first": is_table_first,
                           "sections": sections,
                           "requests": self.requests(),
                           "has_notes": self.has_notes(),
                           "unmeasured": self.runs().filter(|run| run.endpoint().is_none()).count(),
                       }),
        )
    }

    /// What each scenario tests, with the expectations of its first run that has a result.
    fn scenarios(&self) -> Vec<Value> {
        let mut seen = BTreeSet::new();
        let describe = |run: &Run| {
            let expectations = &run.stored.as_ref()?.expectations;
            let mut others = self.runs().filter(|it| it.scenario == run.scenario);
            let do_vary = others.any(|it| {
                it.stored
                    .as_ref()
                    .is_some_and(|it| it.expectations != *expectations)
            });
            Some(json!({
                "name": run.scenario,
                "about": run.about,
                "expectations": expectations,
                "example": do_vary.then(|| self.columns.label(run)),
            }))
        };
        let firsts = self
            .runs()
            .filter(|run| run.stored.is_some() && seen.insert(&run.scenario));
        firsts.filter_map(describe).collect()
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
