//! Prints the progress of a run in a cluster.

use fleet_cli::output::{one_line, print_diagnostic};

/// Text from the cluster or a portal may contain anything.
pub(super) fn log(line: &str) {
    print_diagnostic(&one_line(line));
}
