//! `loadgen compare`: prints the differences between two results.

use std::path::PathBuf;

use clap::Args;
use console::Usage;
use console::options::yes_or_no;
use console::output::{one_line, print_diagnostic, print_line};
use record::{Decision, Exit};
use report::compare::Comparison;
use serde_json::json;

use crate::result_file::read;

pub(crate) const EXAMPLES: &str = "\
Examples:
  loadgen compare before after
  loadgen compare before after --threshold 20

Exit codes:
  0    no regression, or no --threshold
  1    a regression beyond noise and --threshold
  2    a result is unreadable
  5    with --threshold: the runs are not comparable, or have too few samples";

#[derive(Debug, Args)]
pub(crate) struct Options {
    /// The earlier result.json, or its directory.
    baseline: PathBuf,
    /// The later result.json, or its directory.
    candidate: PathBuf,
    /// Fail if a percentile or the throughput is worse by more than this percentage.
    #[arg(long, value_name = "PERCENT", value_parser = percent, env = "LOADGEN_THRESHOLD")]
    threshold: Option<f64>,
    /// With --threshold, also fail if an error rate rises by more than this many percentage points.
    #[arg(long, value_name = "POINTS", value_parser = percent, default_value = "1", requires = "threshold", env = "LOADGEN_ERROR_THRESHOLD")]
    error_threshold: f64,
    /// Print JSON.
    #[arg(long, env = "LOADGEN_JSON", value_parser = yes_or_no())]
    json: bool,
}

pub(crate) fn percent(text: &str) -> Result<f64, &'static str> {
    text.trim_end_matches(['%', ' '])
        .parse()
        .ok()
        .filter(|it: &f64| it.is_finite() && *it >= 0.0)
        .ok_or("expected a percentage, such as 20 or 2.5%")
}

pub(crate) fn compare(options: &Options) -> Result<Exit, Usage> {
    let comparison = report::compare::compare(
        &read(&options.baseline)?.released,
        &read(&options.candidate)?.released,
    );
    let decision = options
        .threshold
        .map(|percent| comparison.decide(percent, options.error_threshold));
    if options.json {
        let mut output = json!(comparison);
        output["verdict"] = json!(decision.as_ref().and_then(Decision::verdict));
        print_line(&output.to_string());
    } else {
        print(&comparison);
        decision.iter().for_each(console::run::print_verdict);
    }
    Ok(decision.map_or(Exit::Held, |it| it.exit))
}

fn print(comparison: &Comparison) {
    for reason in &comparison.incomparable {
        print_diagnostic(&one_line(&format!(
            "warning: the runs are not comparable: {reason}"
        )));
    }
    for warning in &comparison.warnings {
        print_diagnostic(&one_line(&format!("warning: {warning}")));
    }
    let row = |[endpoint, statistic, a, b, change, assessment]: [&str; 6]| {
        print_line(&format!(
            "{endpoint:<11}{statistic:<11}{a:>10}{b:>11}{change:>12}  {assessment}"
        ));
    };
    row([
        "endpoint",
        "statistic",
        "baseline",
        "candidate",
        "change",
        "assessment",
    ]);
    for it in &comparison.rows {
        let change = match it.statistic {
            "errors" => format!("{:+.1} pp", it.change),
            _ if it.change.is_finite() => format!("{:+.1} %", it.change),
            _ => "from 0".to_owned(),
        };
        row([
            it.endpoint.label(),
            it.statistic,
            &it.baseline.to_string(),
            &it.candidate.to_string(),
            &change,
            it.assessment,
        ]);
    }
}
