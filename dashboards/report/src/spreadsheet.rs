//! The CSV report: one value per row, with unformatted numbers.

use protocol::label::Label as _;
use results::{Details, Distribution, RunResult, requests};

use crate::{tables, text};

/// The report as CSV, with a row for each finding.
pub fn csv_report(result: &RunResult) -> String {
    let mut records = Vec::new();
    let mut row = |section: &str, name: &str, field: &str, value: &dyn ToString| {
        let cells = [section, name, field, &value.to_string()].map(str::to_owned);
        records.push(Vec::from(cells));
    };
    row("section", "name", "field", &"value");

    row("run", &result.run.scenario, "verdict", &result.verdict);
    row("run", &result.run.scenario, "reason", &result.reason);
    row("run", &result.run.scenario, "agents", &result.fleet.agents);
    if let Some(agents) = result.capacity.as_ref().and_then(|it| it.agents) {
        row("run", &result.run.scenario, "capacity", &agents);
    }
    for (name, value) in &result.details.tags {
        row("tag", name, "value", value);
    }
    for (name, value) in &result.details.parameters {
        row("parameter", name, "value", value);
    }
    for finding in &result.details.findings {
        row("finding", finding.kind.label(), "text", &finding.text);
    }

    for (number, step) in (1..).zip(result.capacity.iter().flat_map(|it| &it.steps)) {
        let name = format!("step {number}");
        row("capacity", &name, "agents", &step.agents);
        row("capacity", &name, "verdict", &step.verdict);
        row(
            "capacity",
            &name,
            "requests_per_second",
            &step.requests_per_second,
        );
        if let Some(response) = step.response {
            row("capacity", &name, "p50_us", &response.p50.0);
            row("capacity", &name, "p99_us", &response.p99.0);
        }
    }

    for check in tables::checks(result, &Details::default()) {
        row("check", &check.name, "verdict", &check.verdict);
        row("check", &check.name, "measured", &check.detail);
    }

    for (endpoint, statistics) in tables::active_endpoints(result) {
        let name = endpoint.label();
        row("endpoint", name, "requests", &statistics.ended);
        row("endpoint", name, "successes", &statistics.successes);
        if let Some(rate) = statistics.successes_per_second {
            row("endpoint", name, "successes_per_second", &rate);
        }
        for (field, time) in statistics.response.into_iter().flat_map(percentiles) {
            row("endpoint", name, field, &time);
        }
    }

    for totals in requests::whole_run(result) {
        let name = totals.endpoint.label();
        row("whole_run", name, "requests", &totals.requests);
        row("whole_run", name, "successes", &totals.successes);
        for (field, time) in totals.response.into_iter().flat_map(percentiles) {
            row("whole_run", name, field, &time);
        }
    }

    for tables::ErrorRow {
        key,
        count,
        example,
        ..
    } in tables::errors(result)
    {
        row("error", &key, "count", &count);
        row("error", &key, "example", &example);
    }

    write(&records)
}

/// The text of records that have equal lengths.
pub(crate) fn write(records: &[Vec<String>]) -> String {
    // Quotes also protect cells in spreadsheets that split at semicolons.
    let mut writer = csv::WriterBuilder::new()
        .quote_style(csv::QuoteStyle::NonNumeric)
        .from_writer(Vec::new());
    for record in records {
        writer
            .write_record(record.iter().map(|cell| text::cell(cell)))
            .expect("rows have equal lengths");
    }
    String::from_utf8_lossy(&writer.into_inner().expect("writing to memory cannot fail"))
        .into_owned()
}

fn percentiles(times: Distribution) -> [(&'static str, u64); 4] {
    [
        ("p50_us", times.p50.0),
        ("p95_us", times.p95.0),
        ("p99_us", times.p99.0),
        ("max_us", times.max.0),
    ]
}
