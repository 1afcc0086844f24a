//! Finds the metrics of a page whose names are nearest to those of missing series.

use std::collections::{BTreeMap, BTreeSet};

use scenario::expect::Selector;

use super::exposition::{named_lines, parse_sample};

const NEAREST_PER_SELECTOR: usize = 3;
const NEAREST_MAX: usize = 8;
const NAMES_MAX: usize = 10_000;
const NAME_BYTES_MAX: usize = 120;
/// Samples that come with a counter, a histogram or a summary, and that a user rarely wants.
const SKIPPED_SUFFIXES: [&str; 3] = ["_created", "_bucket", "_sum"];

/// The suggestions for one URL. Comparing names is slow, so it is repeated only when their inputs
/// change.
#[derive(Debug, Clone, Default)]
pub(super) struct Nearest {
    names: BTreeSet<String>,
    missing_count: usize,
    /// Arguments for `--observe-series`, not yet redacted.
    pub(super) suggestions: Vec<String>,
}

impl Nearest {
    /// `found` are the selectors that have values.
    pub(super) fn update(&mut self, text: &str, missing: &[&Selector], found: &[&Selector]) {
        if missing.is_empty() {
            *self = Self::default();
            return;
        }

        let mut first_lines = BTreeMap::new();
        for (name, line) in named_lines(text) {
            if first_lines.len() < NAMES_MAX && name.len() <= NAME_BYTES_MAX {
                first_lines.entry(name).or_insert(line);
            }
        }
        if missing.len() == self.missing_count && self.names.iter().eq(first_lines.keys()) {
            return;
        }
        self.missing_count = missing.len();
        self.names = first_lines.keys().map(|it| (*it).to_owned()).collect();

        // The defaults come first in `missing`, but a name that the user chose matters more.
        let ranked: Vec<Vec<String>> = missing
            .iter()
            .rev()
            .map(|selector| nearest_to(selector, &first_lines, found))
            .collect();
        self.suggestions.clear();
        for rank in 0..NEAREST_PER_SELECTOR {
            for suggestion in ranked.iter().filter_map(|it| it.get(rank)) {
                if self.suggestions.len() < NEAREST_MAX && !self.suggestions.contains(suggestion) {
                    self.suggestions.push(suggestion.clone());
                }
            }
        }
    }
}

/// If only the selector's labels are wrong, the first suggestion shows labels that its metric has.
fn nearest_to(
    selector: &Selector,
    first_lines: &BTreeMap<&str, &str>,
    found: &[&Selector],
) -> Vec<String> {
    let is_useful = |name: &str| {
        selector.matches_name(name)
            || !(found.iter().any(|it| it.matches_name(name))
                || SKIPPED_SUFFIXES.iter().any(|it| name.ends_with(it)))
    };
    let mut candidates: Vec<(f64, &str)> = first_lines
        .iter()
        .filter(|(name, _)| is_useful(name))
        .map(|(name, line)| (strsim::sorensen_dice(&selector.name, name), *line))
        .collect();
    candidates.sort_by(|(a, _), (b, _)| b.total_cmp(a));

    let samples = candidates.iter().filter_map(|(_, line)| parse_sample(line));
    let suggestions = samples.filter(|it| it.value.is_finite()).map(|sample| {
        if sample.labels.is_empty() || !selector.matches_name(&sample.name) {
            return sample.name;
        }
        let labels = sample.labels.iter();
        let labels: Vec<String> = labels
            .map(|(name, value)| format!("{name}={value:?}"))
            .collect();
        format!("{}{{{}}}", sample.name, labels.join(","))
    });
    suggestions.take(NEAREST_PER_SELECTOR).collect()
}
