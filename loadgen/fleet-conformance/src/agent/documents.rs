//! Documents, manifests and self-updates.

use protocol::endpoint::Endpoint::{self, Sync};
use protocol::hash::Sha256Hex;
use protocol::id::{AgentVersion, ClusterId, Generation};
use protocol::pbx::release::Manifest;
use protocol::pbx::sync::DocumentResult::{
    self, Applied, ManifestRejected, StaleDocument, UnopenableSecret, UnsealedSecret,
};
use protocol::pbx::sync::SyncReport;
use serde_json::{Value, json};

use super::bench::Bench;
use super::operations::UNKNOWN;
use crate::{Check, ensure, precondition, untested};

super::cases! {
    "document", Public, "ANS-1", "fetches the manifest, and applies each new document" => applies();
    "clear-secret", Public, "SEAL-2", "rejects a document with a secret in clear"
        => rejects(Sync, json!({"document": "clear_secret"}), UnsealedSecret);
    "manifest-key", Public, "SYNC-4", "rejects a manifest signed by another key" => rejects_manifest("other_key");
    "manifest-tampered", Public, "SYNC-4", "rejects a manifest changed after signing" => rejects_manifest("tampered");
    "too-old", Public, "ANS-6", "downloads the agent of the release that a 426 names" => too_old();
    "update-hash", Public, "UPD-1", "does not run a binary with another hash" => wrong_hash();
    "update", Public, "UPD-1", "updates itself to the document's version" => updates();
    "too-old-rejected", Project, "ANS-6", "does not fetch a rejected release again after each 426" => too_old_rejected();
    "manifest-release", Project, "UPD-6", "rejects the manifest of another release" => rejects_manifest("other_version");
    "foreign-secret", Project, "SEAL-3", "rejects a secret sealed to another key"
        => rejects(Sync, json!({"document": "other_key"}), UnopenableSecret);
    "stale-document", Project, "SYNC-7", "rejects an older document" => stale();
}

impl Bench {
    /// A release that the agent has not seen, and so has not cached.
    pub(super) fn new_release(&self, version: &AgentVersion) -> Check<Manifest> {
        let mut manifest = portal_core::first_release();
        let number = self.portal.control().releases().len();
        manifest.version = format!("2027.1.{number}").parse().map_err(untested)?;
        manifest.agent.version = version.clone();
        self.downloads.attach(&mut manifest);
        Ok(manifest)
    }

    pub(super) fn publish(&self, manifest: &Manifest) -> Check {
        let payload = serde_json::to_vec(manifest).map_err(untested)?;
        self.portal
            .control()
            .publish_release(&payload)
            .map(drop)
            .map_err(untested)
    }

    /// Publishes a release, and sets a document without add-ons that names it.
    pub(super) fn roll_out(&self, manifest: &Manifest) -> Check<Generation> {
        self.publish(manifest)?;
        self.set_document(&self.agent.node.spec.cluster, manifest, false)
    }

    /// Publishes a release, and responds to each sync with a 426 that names it.
    pub(super) fn demand(&self, manifest: &Manifest) -> Check {
        self.publish(manifest)?;
        let fault = json!({"problem": {"code": "protocol_too_old", "release": manifest.version}});
        self.inject(Sync, fault)
    }

    pub(super) fn set_document(
        &self,
        cluster: &ClusterId,
        manifest: &Manifest,
        has_addons: bool,
    ) -> Check<Generation> {
        self.set_document_from(cluster, manifest, has_addons, Generation(1))
    }

    /// Like [`Self::set_document`], with a generation of at least `least`.
    pub(super) fn set_document_from(
        &self,
        cluster: &ClusterId,
        manifest: &Manifest,
        has_addons: bool,
        least: Generation,
    ) -> Check<Generation> {
        let mut document = json!(self.scenario.portal.document);
        document["release"] = json!(manifest.version);
        document["agent_version"] = json!(manifest.agent.version);
        if !has_addons {
            document["addons"] = json!([]);
        }
        let input = serde_json::from_value(document).map_err(untested)?;
        let (set, _) = self
            .portal
            .control()
            .set_desired_from(cluster, input, least)
            .map_err(untested)?;
        Ok(set.generation)
    }

    /// Waits for the agent's decision on a document.
    pub(super) async fn decided(&mut self, generation: Generation) -> Check<SyncReport> {
        let is_decided = |report: &SyncReport| match report.document.result {
            Applied => report.document.applied_generation == generation,
            DocumentResult::Pending => false,
            _ => report.document.seen_generation == generation,
        };
        self.reported(&format!("a result for generation {generation}"), is_decided)
            .await
    }

    pub(super) async fn reports_stale_document(&mut self) -> Check {
        let is_stale = |report: &SyncReport| report.document.result == StaleDocument;
        self.reported("the result `stale_document`", is_stale)
            .await?;
        Ok(())
    }

    pub(super) fn ensure_result(&self, report: &SyncReport, expected: DocumentResult) -> Check {
        let result = &report.document.result;
        let message = report.document.message.as_deref().unwrap_or_default();
        let message = self.agent.monitor.redact(message);
        let received = format!("`{result}` {message:.300}").trim_end().to_owned();
        ensure(
            *result == expected,
            format!("the result `{expected}`"),
            received,
        )
    }

    pub(super) async fn apply(&mut self, version: &AgentVersion) -> Check<SyncReport> {
        let generation = self.roll_out(&self.new_release(version)?)?;
        let report = self.decided(generation).await?;
        if report.document.result == ManifestRejected {
            return Err(untested(
                "the agent rejects a valid manifest: make it trust LAB_RELEASE_KEY, or pass its key's secret half as --signing-key",
            ));
        }
        self.ensure_result(&report, Applied)?;
        Ok(report)
    }

    /// Rejecting a bad document proves nothing unless the agent accepts a good one.
    pub(super) async fn with_document(&mut self) -> Check<SyncReport> {
        let version = self.running().await?.agent_version;
        precondition("applying a valid document", self.apply(&version).await)
    }

    /// Checks that the agent applies a new document, and ends a new operation.
    pub(super) async fn still_works(&mut self) -> Check {
        let version = self
            .reported("a successful sync", |_| true)
            .await?
            .agent_version;
        let generation = self.roll_out(&self.new_release(&version)?)?;
        self.applies_if_trusted(generation).await?;
        self.reports_unsupported(&self.queue(UNKNOWN)?).await
    }

    pub(super) async fn applies_if_trusted(&mut self, generation: Generation) -> Check {
        let has_applied = |report: &SyncReport| report.document.applied_generation == generation;
        let is_decided = |report: &SyncReport| match report.document.result {
            // Without a trusted key, the agent rejects every document.
            ManifestRejected if report.document.applied_generation == Generation(0) => {
                report.document.seen_generation == generation
            }
            _ => has_applied(report),
        };
        let report = self
            .reported(
                &format!("generation {generation} applied afterwards"),
                is_decided,
            )
            .await?;
        // On a busy machine, a part of the apply can time out and succeed at the next attempt.
        let is_complete = |it: &SyncReport| has_applied(it) && it.document.result == Applied;
        if has_applied(&report) && !is_complete(&report) {
            self.reported("the result `applied`", is_complete).await?;
        }
        Ok(())
    }

    /// A version for which the user gave a binary.
    pub(super) async fn update_target(&mut self) -> Check<AgentVersion> {
        let running = self.with_document().await?.agent_version;
        let target = self.build.updates.keys().find(|it| **it != running);
        target.cloned().ok_or_else(|| {
            untested(format!(
                "pass a build of another version than {running} as --update VERSION=FILE"
            ))
        })
    }

    pub(super) async fn update_to(&mut self, target: &AgentVersion) -> Check {
        let generation = self.roll_out(&self.new_release(target)?)?;
        let is_done = |report: &SyncReport| {
            report.agent_version == *target
                && report.document.applied_generation == generation
                && report.document.result == Applied
        };
        let expected = format!("a sync of version {target} with its document applied");
        self.reported(&expected, is_done).await.map(drop)
    }

    pub(super) async fn downloaded(&mut self, manifest: &Manifest) -> Check {
        let expected = format!("a download of the agent of release {}", manifest.version);
        self.expect(&expected, |bench, _| {
            bench.downloads.was_requested(&manifest.version)
        })
        .await
        .map(drop)
    }
}

async fn applies(bench: &mut Bench) -> Check {
    let version = bench.running().await?.agent_version;
    bench.apply(&version).await?;
    bench.apply(&version).await.map(drop)
}

async fn rejects(
    bench: &mut Bench,
    endpoint: Endpoint,
    fault: Value,
    result: DocumentResult,
) -> Check {
    let before = bench.with_document().await?;
    bench.inject(endpoint, fault)?;
    let generation = bench.roll_out(&bench.new_release(&before.agent_version)?)?;
    let after = bench.decided(generation).await?;
    bench.ensure_result(&after, result)?;
    let before = before.document.applied_generation;
    let after = after.document.applied_generation;
    ensure(
        after == before,
        format!("generation {before} still applied"),
        format!("generation {after}"),
    )?;
    if bench.needs_own_agent().is_err() {
        return Ok(());
    }
    bench.watch_cycles().await?;
    bench.clear();
    bench.still_works().await
}

async fn rejects_manifest(bench: &mut Bench, defect: &str) -> Check {
    rejects(
        bench,
        Endpoint::Manifest,
        json!({"manifest": defect}),
        ManifestRejected,
    )
    .await
}

async fn stale(bench: &mut Bench) -> Check {
    let version = bench.with_document().await?.agent_version;
    precondition("applying a second document", bench.apply(&version).await)?;
    bench.inject(Sync, json!({"document": "stale"}))?;
    bench.reports_stale_document().await
}

async fn too_old(bench: &mut Bench) -> Check {
    bench.with_document().await?;
    let manifest = bench.new_release(&"999.0.0".parse().map_err(untested)?)?;
    bench.demand(&manifest)?;
    bench.downloaded(&manifest).await?;
    // The download does not match its hash, so the running version has to continue.
    bench.clear();
    bench.synced().await.map(drop)
}

async fn too_old_rejected(bench: &mut Bench) -> Check {
    let version = bench.with_document().await?.agent_version;
    // A release with the running version is of no use.
    let manifest = bench.new_release(&version)?;
    bench.demand(&manifest)?;
    let mut fetches = 0;
    for _ in 0..4 {
        bench
            .expect("another sync after a 426", |_, exchange| {
                fetches += u32::from(exchange.is(Endpoint::Manifest));
                exchange.is_injected()
            })
            .await?;
    }
    ensure(
        fetches <= 1,
        "one request for the manifest",
        format!("{fetches} requests"),
    )
}

async fn wrong_hash(bench: &mut Bench) -> Check {
    // The agent may refuse that version for hours afterwards.
    bench.needs_own_agent()?;
    let target = bench.update_target().await?;
    let mut manifest = bench.new_release(&target)?;
    for artifact in &mut manifest.agent.artifacts {
        artifact.sha256 = Sha256Hex::of(b"another file");
    }
    bench.roll_out(&manifest)?;
    precondition("the download", bench.downloaded(&manifest).await)?;
    for _ in 0..4 {
        let version = bench
            .reported("a sync of the previous version", |_| true)
            .await?
            .agent_version;
        ensure(
            version != target,
            "no update to a binary with another hash",
            format!("a report of version {version}"),
        )?;
    }
    Ok(())
}

pub(super) async fn updates(bench: &mut Bench) -> Check {
    let target = bench.update_target().await?;
    bench.update_to(&target).await
}
