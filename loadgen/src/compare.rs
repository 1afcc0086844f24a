//! `loadgen compare`: prints the differences between a result and its baselines.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use clap::ValueEnum;
use fleet_cli::Usage;
use fleet_cli::options::yes_or_no;
use fleet_cli::output::print_wrapped_line;
use fleet_cli::output::{one_line, print_diagnostic, print_line};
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
  loadgen compare before after --threshold 20 --format markdown >> \"$GITHUB_STEP_SUMMARY\"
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
    /// Print the comparison as plain text, or as Markdown for a pull request.
    #[arg(long, value_enum, default_value_t, conflicts_with = "json")]
    format: Format,
    /// Print JSON.
    #[arg(long, env = "LOADGEN_JSON", value_parser = yes_or_no())]
    json: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
enum Format {
    #[default]
    Text,
    Markdown,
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
        let mut remarks = Vec::new();
        if !unjudged.is_empty() && decision.as_ref().is_some_and(|it| it.exit == Exit::Passed) {
            let rows = unjudged.join(", ");
            remarks.push(format!(
                "not judged, because noise could hide a regression: {rows}"
            ));
        }
        let lost_pass = lost_pass(&verdicts, result.verdict);
        if lost_pass.is_some() {
            let conclusion = result.details.conclusion.as_ref();
            let reason = conclusion.map_or(&result.reason, |it| &it.sentence);
            remarks.push(format!("candidate: {reason}"));
        }
        // Without `--threshold` there is no verdict, so only a lost pass is printed.
        let verdict = decision.as_ref().and_then(Decision::line);
        let last_line = verdict
            .into_iter()
            .chain(lost_pass)
            .reduce(|one, other| format!("{one}; {other}"));
        print(options.format, &compared, &remarks, last_line.as_deref());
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

pub(crate) fn compare_load(baseline: &RunInfo, candidate: &RunInfo) -> LoadComparison {
    match load_differences(baseline, candidate) {
        Ok(parts) => LoadComparison::Differences(parts),
        Err(error) => LoadComparison::Unknown(error.to_string()),
    }
}

fn print(
    format: Format,
    compared: &BaselineComparison,
    remarks: &[String],
    last_line: Option<&str>,
) {
    if format == Format::Markdown {
        let page = compared.markdown(last_line.unwrap_or("Comparison with the baseline"), remarks);
        return page.lines().for_each(print_line);
    }
    for warning in compared.warnings() {
        print_diagnostic(&one_line(&warning));
    }
    for line in compared.lines().iter().chain(remarks) {
        print_line(line);
    }
    last_line.into_iter().for_each(print_wrapped_line);
}
