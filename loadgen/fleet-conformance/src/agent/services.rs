//! Every server that a pbx agent needs besides the portal fails, and then works. The cases are each
//! use of a server with each fault.

use std::time::Duration;

use fleet::process::exchange::Exchange;
use http::StatusCode;
use mock_portal::tap::ServiceFault::{
    self, CloseBefore, CloseInBody, HangBefore, HangInBody, Page, WrongByte,
};
use mock_portal::tap::ServiceTap;
use protocol::endpoint::Endpoint::{Manifest, Sync};
use protocol::id::AgentVersion;
use protocol::pbx::sync::DocumentResult::Applied;
use protocol::pbx::sync::SyncReport;
use results::Micros;
use serde_json::json;
use tokio::time::Instant;

use super::AgentCase;
use super::bench::{BUSY_START, Bench, START_TIMEOUT, problem};
use super::faults::{REQUEST_TIMEOUT, with_context};
use crate::Basis::{self, Project, Public};
use crate::{Check, ensure, failed, untested};

super::cases! {
    "too-old-outage", Public, "ANS-6", "follows a 426 although the manifest is unavailable at first" => demanded_manifest();
    "api-outage", Project, "FAIL-2", "syncs while the Kubernetes API is down, and applies its document by the end" => api_outage();
}

/// An agent may leave a retry to its periodic apply (SYNC-3).
const RETRY_SECONDS: f64 = 600.0;
const OUTAGE_SECONDS: f64 = 600.0;
/// Allows five quick attempts in every sync cycle of an outage (WIRE-7).
const OUTAGE_ATTEMPTS_MAX: u32 = 150;

/// The public description requires a retry only after a 5xx or a network error.
const FAULTS: [(&str, ServiceFault, Basis); 9] = [
    ("page-503", Page(StatusCode::SERVICE_UNAVAILABLE), Public),
    ("close-before", CloseBefore, Public),
    ("close-body", CloseInBody, Public),
    ("page-200", Page(StatusCode::OK), Project),
    ("page-404", Page(StatusCode::NOT_FOUND), Project),
    ("page-429", Page(StatusCode::TOO_MANY_REQUESTS), Project),
    ("hang-before", HangBefore, Project),
    ("hang-body", HangInBody, Project),
    ("wrong-byte", WrongByte, Project),
];

/// Why an agent calls another server.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    ServerId,
    Update,
    DemandedUpdate,
}

impl Purpose {
    const ALL: [Self; 3] = [Self::ServerId, Self::Update, Self::DemandedUpdate];

    fn label(self) -> &'static str {
        match self {
            Self::ServerId => "metadata",
            Self::Update => "download",
            Self::DemandedUpdate => "download-426",
        }
    }

    fn rule(self) -> &'static str {
        match self {
            Self::ServerId => "ENR-2",
            Self::Update => "UPD-1",
            Self::DemandedUpdate => "ANS-6",
        }
    }

    fn request(self) -> &'static str {
        match self {
            Self::ServerId => "request for the server ID",
            Self::Update => "download of the document's version",
            Self::DemandedUpdate => "download of the version that a 426 names",
        }
    }

    fn tap(self, bench: &Bench) -> ServiceTap {
        match self {
            Self::ServerId => bench.agent.node.metadata.clone(),
            Self::Update | Self::DemandedUpdate => bench.downloads.tap.clone(),
        }
    }
}

pub(super) fn cases() -> Vec<AgentCase> {
    let mut cases = Vec::new();
    for purpose in Purpose::ALL {
        let label = purpose.label();
        // A 426 only starts the same download in another way.
        let faults = FAULTS
            .into_iter()
            .filter(|(.., basis)| purpose != Purpose::DemandedUpdate || *basis == Public);
        for (name, fault, basis) in faults {
            let source = (basis, purpose.rule());
            let summary = format!("repeats a {} after one failure", purpose.request());
            let once =
                AgentCase::generated(format!("{label}-{name}"), source, summary, move |bench| {
                    Box::pin(fails_once(bench, purpose, fault))
                });
            cases.push(AgentCase {
                may_update: purpose != Purpose::ServerId,
                ..once
            });
            if basis == Public && purpose != Purpose::DemandedUpdate {
                let id = format!("{label}-outage-{name}");
                let summary = format!(
                    "repeats a {} after 10 minutes of failures",
                    purpose.request()
                );
                cases.push(AgentCase::generated(id, source, summary, move |bench| {
                    Box::pin(recovers_from_outage(bench, purpose, fault))
                }));
            }
        }
    }
    cases
}

impl Bench {
    /// Makes the agent call the server. Returns the version that it can update to, if it
    /// `may_update` and the user gave one.
    async fn cause_request(
        &mut self,
        purpose: Purpose,
        may_update: bool,
    ) -> Check<Option<AgentVersion>> {
        if purpose == Purpose::ServerId {
            return Ok(None);
        }
        let running = self.with_document().await?.agent_version;
        let target = self
            .build
            .updates
            .keys()
            .find(|it| may_update && **it != running)
            .cloned();
        let unavailable = "999.0.0".parse().map_err(untested)?;
        let manifest = self.new_release(target.as_ref().unwrap_or(&unavailable))?;
        if purpose == Purpose::Update {
            self.roll_out(&manifest)?;
        } else {
            self.publish(&manifest)?;
            self.add_rule(json!({
                "name": "too-old",
                "fault": {"problem": {"code": "protocol_too_old", "release": manifest.version}},
                "when": {"endpoint": Sync, "agent_version": running},
            }))?;
        }
        Ok(target)
    }

    /// Waits for a condition that no request to the portal needs to accompany. Returns whether it
    /// became true.
    async fn poll(&mut self, timeout: Duration, is_done: impl Fn() -> bool) -> Check<bool> {
        let deadline = Instant::now() + timeout;
        while !is_done() && Instant::now() < deadline {
            let next = Instant::now() + Duration::from_millis(200);
            self.wait_until(next, |_, _| is_done()).await?;
        }
        Ok(is_done())
    }

    async fn first_failure(&mut self, purpose: Purpose) -> Check {
        let tap = purpose.tap(self);
        let has_failed = || tap.requests().failed > 0;
        self.poll(BUSY_START, has_failed).await?;
        self.starting = None;
        self.extra_timeout = START_TIMEOUT;
        if self.poll(self.timeout(), has_failed).await? {
            self.extra_timeout = Duration::ZERO;
            return Ok(());
        }
        Err(untested(format!(
            "the agent made no {}: {}",
            purpose.request(),
            self.silence()
        )))
    }

    async fn repeated_request(&mut self, purpose: Purpose) -> Check {
        let tap = purpose.tap(self);
        self.extra_timeout += self.scaled(RETRY_SECONDS);
        if self
            .poll(self.timeout(), || tap.requests().served > 0)
            .await?
        {
            self.extra_timeout = Duration::ZERO;
            return Ok(());
        }
        self.was_silent = true;
        let expected = format!(
            "another {} after {} failed",
            purpose.request(),
            tap.requests().failed
        );
        Err(failed(expected, self.silence()))
    }

    fn fail_service(&self, purpose: Purpose, fault: ServiceFault, times: u32) -> Check {
        self.needs_own_agent()?;
        if purpose == Purpose::ServerId {
            self.needs_command()?;
        }
        self.mark_faulted();
        purpose.tap(self).inject(fault, times);
        Ok(())
    }
}

async fn fails_once(bench: &mut Bench, purpose: Purpose, fault: ServiceFault) -> Check {
    bench.fail_service(purpose, fault, 1)?;
    let target = bench.cause_request(purpose, true).await?;
    bench.first_failure(purpose).await?;
    if matches!(fault, HangBefore | HangInBody) {
        bench.extra_timeout = REQUEST_TIMEOUT;
    }
    bench.repeated_request(purpose).await?;
    if let Some(target) = target {
        // The document would otherwise take the agent back to its first version.
        if purpose == Purpose::DemandedUpdate {
            bench.roll_out(&bench.new_release(&target)?)?;
        }
        let expected = format!(
            "a sync of version {target} with its document applied, after the second download"
        );
        let is_done = |it: &SyncReport| it.agent_version == target && it.document.result == Applied;
        bench.reported(&expected, is_done).await?;
    }
    resumes(bench, purpose).await
}

/// No update completes here, because a new process would hide what the outage has left behind.
async fn recovers_from_outage(bench: &mut Bench, purpose: Purpose, fault: ServiceFault) -> Check {
    bench.fail_service(purpose, fault, u32::MAX)?;
    bench.cause_request(purpose, false).await?;
    bench.first_failure(purpose).await?;
    let tap = purpose.tap(bench);
    let began = Instant::now();
    let is_flooding = || tap.requests().failed > OUTAGE_ATTEMPTS_MAX;
    ensure(
        !bench
            .poll(bench.scaled(OUTAGE_SECONDS), is_flooding)
            .await?,
        format!("a backoff after a failed {} (ANS-10)", purpose.request()),
        format!(
            "{} attempts within {}",
            tap.requests().failed,
            Micros::from(began.elapsed())
        ),
    )?;
    tap.clear();
    bench.repeated_request(purpose).await?;
    resumes(bench, purpose).await
}

async fn resumes(bench: &mut Bench, purpose: Purpose) -> Check {
    bench.clear();
    with_context(
        bench.still_works().await,
        &format!(", after a failed {}", purpose.request()),
    )
}

async fn demanded_manifest(bench: &mut Bench) -> Check {
    bench.needs_own_agent()?;
    bench.cause_request(Purpose::DemandedUpdate, false).await?;
    bench.inject_times(1, Manifest, problem("internal"))?;
    let has_downloaded = |bench: &Bench, _: &Exchange| bench.downloads.count() > 0;
    bench
        .expect(
            "a download of the agent after a 426 and one 503 for its manifest",
            has_downloaded,
        )
        .await
        .map(drop)
}

async fn api_outage(bench: &mut Bench) -> Check {
    bench.needs_own_agent()?;
    let version = bench.with_document().await?.agent_version;
    bench.mark_faulted();
    bench.agent.node.spec.kubernetes.set_down(true);
    let generation = bench.roll_out(&bench.new_release(&version)?)?;
    for _ in 0..6 {
        bench
            .syncs_again("while the Kubernetes API is down")
            .await?;
    }
    bench.agent.node.spec.kubernetes.set_down(false);
    bench.extra_timeout = bench.scaled(RETRY_SECONDS);
    let expected = format!("generation {generation} applied once the Kubernetes API is back");
    let is_applied = |it: &SyncReport| {
        it.document.applied_generation == generation && it.document.result == Applied
    };
    bench.reported(&expected, is_applied).await.map(drop)
}
