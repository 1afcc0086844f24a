//! Chooses the columns that distinguish the runs.

use std::collections::{BTreeMap, BTreeSet};

use results::is_built_in_column;

use super::differences::TEMPO_OPTION;
use super::run::Run;

/// The parameters that every scenario has.
pub(super) const AGENTS: &str = "agents";
pub(super) const TEMPO: &str = "tempo";

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Source {
    Scenario,
    Parameter(String),
    Tag(String),
    Started,
    Result,
}

#[derive(Debug, Clone)]
pub(super) struct Column {
    pub(super) heading: String,
    pub(super) source: Source,
}

impl Column {
    pub(super) fn new(source: Source) -> Self {
        let heading = match &source {
            Source::Scenario => "scenario",
            Source::Parameter(name) | Source::Tag(name) => name,
            Source::Started => "started",
            Source::Result => "result",
        };
        Self {
            heading: heading.to_owned(),
            source,
        }
    }

    /// Whether the user chose the values: those of a tag or a parameter.
    pub(super) fn is_setting(&self) -> bool {
        matches!(self.source, Source::Parameter(_) | Source::Tag(_))
    }

    pub(super) fn value(&self, run: &Run) -> Option<String> {
        match &self.source {
            Source::Scenario => Some(run.scenario.clone()),
            Source::Parameter(name) => {
                let value = run.parameters.get(name).or_else(|| implicit(name, run));
                value.cloned()
            }
            Source::Tag(name) => run.tags.get(name).cloned(),
            Source::Started => run.start().map(|(_, text)| text),
            Source::Result => Some(run.name.clone()),
        }
    }

    /// Such as `workers=4`, or a scenario's name.
    pub(super) fn label(&self, run: &Run) -> Option<String> {
        let value = self.value(run)?;
        Some(if self.is_setting() {
            format!("{}={value}", self.heading)
        } else {
            value
        })
    }
}

/// The value of `agents` or `tempo` in a run that did not get it as a parameter.
fn implicit<'a>(name: &str, run: &'a Run) -> Option<&'a String> {
    let stored = run.stored.as_ref()?;
    match name {
        AGENTS => Some(&stored.setup.agents),
        TEMPO => stored.info.overrides.get(TEMPO_OPTION),
        _ => None,
    }
}

pub(super) struct Columns {
    /// No two runs have the same values in all of these.
    pub(super) distinguishing: Vec<Column>,
    /// Those that a person needs. A parameter that merely differs between scenarios is left out.
    pub(super) shown: Vec<Column>,
    /// The tags and parameters that all runs share, as `name=value`.
    pub(super) common: Vec<String>,
}

impl Columns {
    pub(super) fn of(runs: &[Run], is_suite: bool) -> Self {
        let mut distinguishing = Vec::new();
        let scenario = Column::new(Source::Scenario);
        if is_suite || differs(&scenario, runs) {
            distinguishing.push(scenario);
        }

        let mut common = Vec::new();
        for column in settings(runs) {
            if differs(&column, runs) {
                distinguishing.push(column);
            } else {
                common.extend(runs.iter().find_map(|run| column.label(run)));
            }
        }

        let values = |run| Vec::from_iter(distinguishing.iter().map(|it| it.value(run)));
        let distinct: BTreeSet<_> = runs.iter().map(values).collect();
        if distinguishing.is_empty() || distinct.len() < runs.len() {
            distinguishing.push(Column::new(Source::Result));
            if runs.iter().any(|run| run.start().is_some()) {
                distinguishing.push(Column::new(Source::Started));
            }
        }
        let is_shown = |column: &&Column| {
            !matches!(column.source, Source::Parameter(_)) || is_varied(column, runs)
        };
        Self {
            shown: distinguishing.iter().filter(is_shown).cloned().collect(),
            distinguishing,
            common,
        }
    }

    /// The distinguishing columns, followed by those of `sources` that are not among them.
    pub(super) fn with(&self, sources: &[Source]) -> Vec<Column> {
        let mut columns = self.distinguishing.clone();
        for source in sources {
            if columns.iter().all(|column| column.source != *source) {
                columns.push(Column::new(source.clone()));
            }
        }
        columns
    }

    /// The name of a run in a sentence or a chart, such as `skew by=1m`.
    pub(super) fn label(&self, run: &Run) -> String {
        let columns = self.shown.iter();
        let columns = columns.filter(|column| column.source != Source::Started);
        let parts: Vec<_> = columns.filter_map(|column| column.label(run)).collect();
        if parts.is_empty() {
            run.name.clone()
        } else {
            parts.join(" ")
        }
    }
}

/// Whether two runs of one scenario have different values.
fn is_varied(column: &Column, runs: &[Run]) -> bool {
    let mut first_values = BTreeMap::new();
    runs.iter().any(|run| {
        let value = column.value(run);
        *first_values
            .entry(&run.scenario)
            .or_insert_with(|| value.clone())
            != value
    })
}

fn differs(column: &Column, runs: &[Run]) -> bool {
    // The tags of a run without a result are unknown, not missing.
    let is_known = |run: &&Run| run.stored.is_some() || !matches!(column.source, Source::Tag(_));
    let values = runs.iter().filter(is_known).map(|run| column.value(run));
    values.collect::<BTreeSet<_>>().len() > 1
}

/// A column for every parameter and tag. One run cannot use a name twice, but different runs can.
fn settings(runs: &[Run]) -> Vec<Column> {
    let parameters: BTreeSet<_> = runs.iter().flat_map(|it| it.parameters.keys()).collect();
    let tags: BTreeSet<_> = runs.iter().flat_map(|run| run.tags.keys()).collect();
    let column = |name: &String, kind: &str, source| {
        let is_ambiguous =
            is_built_in_column(name) || (parameters.contains(name) && tags.contains(name));
        let mut column = Column::new(source);
        if is_ambiguous {
            column.heading = format!("{name} ({kind})");
        }
        column
    };

    let mut columns = Vec::new();
    for &name in &parameters {
        columns.push(column(name, "parameter", Source::Parameter(name.clone())));
    }
    for &name in &tags {
        columns.push(column(name, "tag", Source::Tag(name.clone())));
    }
    columns
}
