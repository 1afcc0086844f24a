//! The periods of each fault, and their table.

use std::collections::BTreeMap;

use results::Window;

use crate::FaultBand;
use crate::tables::Table;

/// Periods of one fault that the table lists.
const PERIODS_MAX: usize = 3;

/// The periods of each fault, in the order of first appearance.
pub(crate) fn by_name(faults: &[FaultBand]) -> Vec<(&str, Vec<Window>)> {
    let mut positions = BTreeMap::new();
    let mut named: Vec<(&str, Vec<Window>)> = Vec::new();
    for fault in faults {
        let position = *positions.entry(&fault.name).or_insert(named.len());
        if position == named.len() {
            named.push((&fault.name, Vec::new()));
        }
        named[position].1.push(fault.window);
    }
    named
}

pub(crate) fn table(faults: &[FaultBand], descriptions: &BTreeMap<String, String>) -> Table {
    let rows = by_name(faults).into_iter().map(|(name, windows)| {
        let periods = windows.iter().take(PERIODS_MAX).map(|window| {
            let from = window.from.format_elapsed();
            let until = window.until.format_elapsed();
            if window.from == window.until {
                format!("at {from}")
            } else {
                format!("{from} to {until}")
            }
        });
        let mut periods = periods.collect::<Vec<_>>().join(", ");
        if windows.len() > PERIODS_MAX {
            periods += &format!(" and {} more", windows.len() - PERIODS_MAX);
        }
        [
            name.to_owned(),
            periods,
            descriptions.get(name).cloned().unwrap_or_default(),
        ]
    });
    Table::new("Faults", ["Fault", "Active", "Effect"], rows)
}
