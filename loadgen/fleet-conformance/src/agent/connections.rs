//! Outages in which no request arrives: a closed port and TLS errors.

use std::time::Duration;

use fleet::process::monitor::backoff::least_total;
use protocol::endpoint::Endpoint::{self, CheckIn, Enroll};
use results::Micros;
use scenario::fault::Fault;
use serde_json::json;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep};

use super::bench::{Bench, problem};
use super::catalog::Sample;
use crate::{Check, ensure, failed, untested};

/// The shortest outage of connections, in the agent's seconds. It spans two of the longest sync
/// intervals.
pub(super) const SHORT_OUTAGE_SECONDS: f64 = 70.0;

impl Bench {
    async fn close_port(&mut self) -> Check {
        self.clear();
        self.add_rule(json!({"fault": "refuse"}))?;
        let address = self.agent.node.url().trim_start_matches("https://");
        for _ in 0..100 {
            sleep(Duration::from_millis(50)).await;
            if TcpStream::connect(address).await.is_err() {
                return Ok(());
            }
        }
        Err(untested("the portal did not close its port"))
    }
}

/// Injects the samples in turn into `failures` connections, and waits for the recovery. A closed
/// port cannot count them, and stays closed until the deadline.
pub(super) async fn outage(
    bench: &mut Bench,
    samples: &[&Sample],
    endpoint: Endpoint,
    failures: u32,
    deadline: Instant,
) -> Check {
    if endpoint == Enroll {
        // This shows that the agent is running, and so meets the outage.
        bench.inject(Enroll, problem("internal"))?;
        bench.faulted(1).await?;
    }
    // Closing the port also drops the open connections, which a TLS fault would not affect.
    bench.close_port().await?;
    if samples[0].fault == Fault::Refuse {
        let deadline = deadline.max(Instant::now() + bench.scaled(SHORT_OUTAGE_SECONDS));
        bench.wait_until(deadline, |_, _| false).await?;
    } else {
        fail_handshakes(bench, samples, endpoint, failures, deadline).await?;
    }
    bench.clear();
    match endpoint {
        CheckIn => bench.not_modified().await.map(drop),
        _ => {
            bench
                .syncs_again(&format!(
                    "after its {} requests could not connect",
                    endpoint.label()
                ))
                .await
        }
    }
}

async fn fail_handshakes(
    bench: &mut Bench,
    samples: &[&Sample],
    endpoint: Endpoint,
    failures: u32,
    deadline: Instant,
) -> Check {
    bench.add_rule(json!({"fault": samples[0].written}))?;
    let since = bench.agent.elapsed();
    let mut attempts = 0;
    let mut timeout = Instant::now() + bench.timeout();
    while attempts < failures
        && (attempts == 0 || Instant::now() < deadline)
        && Instant::now() < timeout
    {
        let poll = Instant::now() + bench.scaled(2.0).max(Duration::from_millis(100));
        if let Some(exchange) = bench.wait_until(poll, |_, it| it.began > since).await? {
            return Err(failed("no request without a valid certificate", exchange));
        }
        let count = u32::try_from(bench.injections()).map_err(untested)?;
        if count > attempts {
            attempts = count;
            timeout = Instant::now() + bench.timeout();
            bench.add_rule(json!({"fault": samples[attempts as usize % samples.len()].written}))?;
        }
    }
    if attempts == 0 {
        return Err(untested(format!(
            "no connection met the fault: {}",
            bench.silence()
        )));
    }
    let least = bench.scaled(least_total(attempts - 1));
    let total = bench.agent.elapsed() - since;
    ensure(
        endpoint == CheckIn || total >= least,
        format!(
            "waits of at least {} in all, as a backoff after TLS errors (ANS-8)",
            Micros::from(least)
        ),
        format!("{attempts} connections within {}", Micros::from(total)),
    )
}
