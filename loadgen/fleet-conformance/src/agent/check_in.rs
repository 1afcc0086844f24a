//! The check-in protocol.

use fleet::process::exchange::Exchange;
use mock_portal::journal::CheckInReport;
use protocol::checkin::{LastApply, Reply};
use protocol::endpoint::Endpoint::CheckIn;
use protocol::outcome::Outcome;
use serde_json::{Value, json};

use super::AgentCase;
use super::bench::Bench;
use super::statistics::{INTERVAL_SECONDS_MIN, USUAL_INTERVAL_SECONDS};
use crate::{Basis, Check, ensure, failed, precondition, untested};

super::cases! {
    "fields", Public, "CHK-2", "sends its API key and the right field names, types and units" => fields();
    "etag", Public, "CHK-3", "returns the latest ETag, also in later runs" => returns_tag(None);
    "etag-weak", Public, "CHK-3", "returns a weak ETag unchanged" => returns_tag(Some("weak_tag"));
    "etag-odd", Public, "CHK-3", "returns an ETag with a comma unchanged" => returns_tag(Some("odd_tag"));
    "apply-report", Public, "SVC-3", "reports the result of an apply in the same run" => reports_apply();
    "unchanged", Public, "CHK-3", "checks in once in a run when nothing has changed" => unchanged();
    "run-limit", Project, "CHK-5", "checks in at most six times in a run when the ETag keeps changing"
        => survives(8, json!({"snapshot": "flapping_tag"}));
    "outage", Project, "CHK-3", "keeps its ETag through an outage" => survives(2, json!({"page": 503}));
}

/// Each check-in of the first run fails once.
pub(super) fn first_run_cases() -> Vec<AgentCase> {
    vec![
        AgentCase::generated(
            "first-outage".to_owned(),
            (Basis::Public, "CHK-1"),
            "gets its first snapshot although its first check-in fails".to_owned(),
            |bench| Box::pin(first_outage(bench)),
        ),
        AgentCase::generated(
            "report-outage".to_owned(),
            (Basis::Project, "SVC-3"),
            "reports an apply later if the first report fails".to_owned(),
            |bench| Box::pin(report_outage(bench)),
        ),
    ]
}

impl Bench {
    pub(super) fn change_site(&mut self) -> Check {
        let id = self.agent.node.spec.site;
        let site = &mut self.scenario.portal.site;
        site.services += 1;
        let input = serde_json::from_value(site.to_json(id.0)).map_err(untested)?;
        self.portal.manager.put_site(id, input).map_err(untested)?;
        Ok(())
    }

    /// Waits until the agent has a snapshot and returns its ETag.
    pub(super) async fn settled(&mut self) -> Check {
        precondition("the check-in", self.new_snapshot().await)?;
        precondition("returning the ETag", self.not_modified().await).map(drop)
    }

    /// Changes the site, and waits until the agent has received it.
    async fn new_snapshot(&mut self) -> Check<Exchange> {
        self.change_site()?;
        let exchange = self
            .expect("a check-in", |_, it| {
                it.is(CheckIn) && it.outcome != Outcome::NotModified
            })
            .await?;
        match &exchange.manager_reply {
            Some(Reply::Refused(error)) => Err(failed(
                "a check-in that the Manager accepts, with the API key and no cookie",
                error,
            )),
            _ => Ok(exchange),
        }
    }

    pub(super) async fn takes_new_snapshot(&mut self) -> Check {
        self.new_snapshot().await?;
        self.not_modified().await.map(drop)
    }

    pub(super) async fn not_modified(&mut self) -> Check<Exchange> {
        self.expect("a check-in that gets 304", |_, it| {
            it.outcome == Outcome::NotModified
        })
        .await
    }
}

async fn fields(bench: &mut Bench) -> Check {
    bench.new_snapshot().await?;
    bench
        .expect("a second check-in", |_, it| it.is(CheckIn))
        .await
        .map(drop)
}

async fn returns_tag(bench: &mut Bench, fault: Option<&str>) -> Check {
    if let Some(fault) = fault {
        bench.inject(CheckIn, json!({"snapshot": fault}))?;
    }
    for _ in 0..2 {
        precondition("the check-in", bench.new_snapshot().await)?;
        bench.not_modified().await?;
        bench.not_modified().await?;
    }
    Ok(())
}

async fn reports_apply(bench: &mut Bench) -> Check {
    let first = precondition("the check-in", bench.new_snapshot().await)?;
    let second = bench
        .expect("a report of the apply", |_, it| it.is(CheckIn))
        .await?;
    // With a command, the monitor sees the end of the run.
    if !bench.agent.node.has_command()
        && second.began > first.ended + bench.scaled(INTERVAL_SECONDS_MIN)
    {
        return Err(untested(
            "the next check-in came so late that it may belong to the next run: pass --command",
        ));
    }
    let CheckInReport { services, .. } = second.check_in().map_err(untested)?;
    let has = |result| services.values().any(|it| it.last_apply == result);
    if has(LastApply::Failure) && !has(LastApply::Success) {
        return Err(untested(
            "every apply was reported as a failure, so requests cannot show that the result is true; see the agent's output with --keep",
        ));
    }
    ensure(
        has(LastApply::Success),
        "`success` or `failure` in lastApply after an apply",
        "no service with a result",
    )
}

async fn unchanged(bench: &mut Bench) -> Check {
    bench.settled().await?;
    let first = bench.not_modified().await?.began;
    let mut last = first;
    let starts = bench.starts;
    for _ in 0..6 {
        last = bench.not_modified().await?.began;
    }
    // A slow run lasts for several periods, so the time decides only for an agent with a timer of
    // its own.
    let runs = match bench.starts - starts {
        0 => last
            .saturating_sub(first)
            .div_duration_f64(bench.scaled(USUAL_INTERVAL_SECONDS)),
        starts => f64::from(starts),
    };
    ensure(
        runs > 3.5,
        "one check-in in each run",
        format!("6 check-ins in {runs:.0} runs"),
    )
}

async fn survives(bench: &mut Bench, times: u32, fault: Value) -> Check {
    bench.settled().await?;
    bench.inject_times(times, CheckIn, fault)?;
    bench.faulted(times as usize).await?;
    bench.not_modified().await.map(drop)
}

async fn first_outage(bench: &mut Bench) -> Check {
    bench.needs_own_agent()?;
    bench.change_site()?;
    bench.inject_times(1, CheckIn, json!({"page": 503}))?;
    bench.faulted(1).await?;
    bench.not_modified().await.map(drop)
}

async fn report_outage(bench: &mut Bench) -> Check {
    bench.needs_own_agent()?;
    bench.change_site()?;
    let second = json!({"endpoint": CheckIn, "from": 2});
    bench.add_rule(json!({"fault": {"page": 503}, "when": second, "times": 1}))?;
    bench.faulted(1).await?;
    let report = bench.not_modified().await?.check_in().map_err(untested)?;
    let mut results = report.services.values().map(|it| &it.last_apply);
    ensure(
        results.any(|it| matches!(it, LastApply::Success | LastApply::Failure)),
        "`success` or `failure` in lastApply after a report that failed",
        "no service with a result",
    )
}
