//! `loadgen compare`: prints the differences between a result and its baselines.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use fleet_cli::Usage;
use fleet_cli::options::yes_or_no;
use fleet_cli::output::{one_line, print_diagnostic, print_line};
use fleet_cli::run::print_verdict;
use report::compare::{
    BaselineComparison, ComparedRun, Difference, Limits, LoadComparison, Statistic,
};
use results::{Decision, Exit, RunInfo, Verdict};
use scenario::{load_differences, read_duration};
use serde_json::json;

use crate::result_file::read;

pub(crate) const EXAMPLES: &str = "\
Examples:
  loadgen compare before after
  loadgen compare before after --threshold 20
  loadgen compare baselines/*.json after --threshold 40 --min-change 5ms --fail-on p1,errors

Exit codes:
  0    no regression, or no --threshold
  1    a regression beyond noise and --threshold, or steps that no longer finish
  2    a result is unreadable
  5    with --threshold: the runs are not comparable, or have too few samples";

#[derive(Debug, Args)]
pub(crate) struct Options {
    /// The earlier result.json, or its directory.
    baseline: PathBuf,
    /// Any further baselines, and last the candidate: the later result.json, or its directory.
    #[arg(value_name = "RESULT", required = true)]
    others: Vec<PathBuf>,
    /// Fail if a percentile or the throughput is worse by more than this percentage.
    #[arg(long, value_name = "PERCENT", value_parser = percent, env = "LOADGEN_THRESHOLD")]
    threshold: Option<f64>,
    /// With --threshold, also fail if an error rate rises by more than this many percentage points.
    #[arg(long, value_name = "POINTS", value_parser = percent, default_value = "1", requires = "threshold", env = "LOADGEN_ERROR_THRESHOLD")]
    error_threshold: f64,
    /// With --threshold, accept a response time that rises by less than this, such as 5ms.
    #[arg(long, value_name = "D", value_parser = read_duration, requires = "threshold", env = "LOADGEN_MIN_CHANGE")]
    min_change: Option<Duration>,
    /// With --threshold, fail only on these of p1, p50, p95, p99, throughput and errors. The
    /// default is all but p1, which varies least on a shared machine.
    #[arg(long, value_name = "LIST", value_parser = statistic, value_delimiter = ',', requires = "threshold", env = "LOADGEN_FAIL_ON")]
    fail_on: Vec<Statistic>,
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

fn statistic(text: &str) -> Result<Statistic, &'static str> {
    Statistic::ALL
        .into_iter()
        .find(|it| it.name() == text.trim())
        .ok_or("expected p1, p50, p95, p99, throughput or errors")
}

pub(crate) fn compare(options: &Options) -> Result<Exit, Usage> {
    let mut baselines = Vec::new();
    let mut latest = (read(&options.baseline)?, options.baseline.to_string_lossy());
    for path in &options.others {
        baselines.push(latest);
        latest = (read(path)?, path.to_string_lossy());
    }

    let (result, file) = &latest;
    let candidate = ComparedRun::new(result, file);
    let loads: Vec<_> = baselines
        .iter()
        .map(|(baseline, _)| compare_load(&baseline.run, &result.run))
        .collect();
    let verdicts: Vec<_> = baselines.iter().map(|(it, _)| it.verdict).collect();
    let baselines: Vec<_> = baselines
        .iter()
        .zip(&loads)
        .map(|((result, file), load)| ComparedRun::new(result, file).with_load(load))
        .collect();

    let compared = BaselineComparison::of_runs(&baselines, candidate, &options.fail_on);
    let limits = options.threshold.map(|percent| {
        let mut limits = Limits::new(percent, options.error_threshold);
        limits.min_change = options.min_change.unwrap_or_default().into();
        limits.fail_on.clone_from(&options.fail_on);
        limits
    });
    let decision = limits.as_ref().map(|limits| compared.decide(limits));
    let unjudged = limits
        .iter()
        .flat_map(|it| it.unjudged(&compared.comparison));
    let unjudged: Vec<String> = unjudged.map(Difference::name).collect();

    if options.json {
        let mut output = json!(compared.comparison);
        output["baselines"] = json!(compared.baselines);
        for (row, range) in compared.ranges.iter().enumerate() {
            output["rows"][row]["baseline_range"] = json!(range);
        }
        output["verdict"] = json!(decision.as_ref().and_then(Decision::verdict));
        output["unjudged"] = json!(unjudged);
        output["baseline_verdicts"] = json!(verdicts);
        output["candidate_verdict"] = json!(result.verdict);
        print_line(&output.to_string());
    } else {
        print(&compared);
        if !unjudged.is_empty() && decision.as_ref().is_some_and(|it| it.exit == Exit::Passed) {
            let rows = unjudged.join(", ");
            print_line(&format!(
                "not judged, because noise could hide a regression: {rows}"
            ));
        }
        let lost_pass = lost_pass(&verdicts, result.verdict);
        if lost_pass.is_some() {
            let conclusion = result.details.conclusion.as_ref();
            let reason = conclusion.map_or(&result.reason, |it| &it.sentence);
            print_line(&format!("candidate: {reason}"));
        }
        print_last_line(decision.as_ref(), lost_pass);
    }
    Ok(decision.map_or(Exit::Passed, |it| it.exit))
}

/// Says that the candidate no longer passes its own expectations, which no statistic has to show.
/// An overloaded or aborted candidate is reported as not comparable instead.
fn lost_pass(baselines: &[Verdict], candidate: Verdict) -> Option<String> {
    let outcome = match candidate {
        Verdict::Fail => "failed",
        Verdict::NoData => "ended in NO_DATA",
        _ => return None,
    };
    let passed = baselines.iter().filter(|it| **it == Verdict::Pass).count();
    let subject = match (passed, baselines.len()) {
        (0, _) => return None,
        (_, 1) => "the baseline".to_owned(),
        (passed, all) if passed == all => "every baseline".to_owned(),
        (passed, all) => format!("{passed} of {all} baselines"),
    };
    Some(format!("{subject} passed, but the candidate {outcome}"))
}

/// Without `--threshold` there is no verdict, so only a lost pass is printed.
fn print_last_line(decision: Option<&Decision>, lost_pass: Option<String>) {
    match (decision, lost_pass) {
        (Some(decision), Some(lost_pass)) => print_verdict(&Decision {
            exit: decision.exit,
            reason: format!("{}; {lost_pass}", decision.reason),
        }),
        (Some(decision), None) => print_verdict(decision),
        (None, Some(lost_pass)) => print_line(&lost_pass),
        (None, None) => {}
    }
}

pub(crate) fn compare_load(baseline: &RunInfo, candidate: &RunInfo) -> LoadComparison {
    match load_differences(baseline, candidate) {
        Ok(parts) => LoadComparison::Differences(parts),
        Err(error) => LoadComparison::Unknown(error.to_string()),
    }
}

fn print(compared: &BaselineComparison) {
    let comparison = &compared.comparison;
    for reason in &comparison.incomparable {
        print_diagnostic(&one_line(&format!(
            "warning: the runs are not comparable: {reason}"
        )));
    }
    for warning in &comparison.warnings {
        print_diagnostic(&one_line(&format!("warning: {warning}")));
    }
    let has_ranges = compared.baselines > 1;
    HEADINGS.print(has_ranges);
    for (index, row) in comparison.rows.iter().enumerate() {
        let [lowest, highest] = compared.ranges[index];
        let [baseline_mark, candidate_mark] =
            compared.approximate[index].map(|is_approximate| if is_approximate { "~" } else { "" });
        let change = if row.statistic == "errors" {
            format!("{:+.1} pp", row.change)
        } else if row.change.is_finite() {
            format!("{:+.1} %", row.change)
        } else {
            "from 0".to_owned()
        };
        let line = TableLine {
            endpoint: row.endpoint.label(),
            statistic: row.statistic,
            baseline: &format!("{baseline_mark}{}", row.baseline),
            candidate: &format!("{candidate_mark}{}", row.candidate),
            change: &change,
            assessment: row.assessment.label(),
            range: &format!("{lowest} to {highest}"),
        };
        line.print(has_ranges);
    }
}

struct TableLine<'a> {
    endpoint: &'a str,
    statistic: &'a str,
    baseline: &'a str,
    candidate: &'a str,
    change: &'a str,
    assessment: &'a str,
    range: &'a str,
}

const HEADINGS: TableLine<'static> = TableLine {
    endpoint: "endpoint",
    statistic: "statistic",
    baseline: "baseline",
    candidate: "candidate",
    change: "change",
    assessment: "assessment",
    range: "range of baselines",
};

impl TableLine<'_> {
    fn print(&self, has_range: bool) {
        let assessment = if has_range {
            format!("{:<17}{}", self.assessment, self.range)
        } else {
            self.assessment.to_owned()
        };
        print_line(&format!(
            "{:<11}{:<11}{:>10}{:>11}{:>12}  {assessment}",
            self.endpoint, self.statistic, self.baseline, self.candidate, self.change
        ));
    }
}
