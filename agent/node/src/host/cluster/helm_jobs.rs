//! Supervises the Helm Jobs of add-ons: keeps their last error, and paces and bounds their retries (ADD-13).
//!
//! With the policy `retry`, klipper-helm exits 0 even if the upgrade fails. helm-controller then
//! finds a complete Job and a failed release, and immediately replaces the Job, in an endless loop.
//! It leaves an unfinished Job alone until the configuration changes, so the agent suspends the
//! replacement, and deletes it when the next retry is due.

use std::io::Read as _;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use agent_core::machine::LogLine;
use agent_core::pbx::addon::object::ObjectKind;
use agent_core::pbx::diagnostics::without_secret;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use flate2::read::GzDecoder;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{Pod, Secret};
use kube::api::{DynamicObject, LogParams, Patch, PatchParams};
use kube::{Api, ResourceExt as _};
use protocol::text::printable;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::helm::{Revision, failed_revision, job_condition, job_name, release_of};
use super::managed::applied_at;
use super::{ApiError, Cluster, FIELD_MANAGER, KUBE_SYSTEM, Kind, Result, uid, with_probe_timeout};
use crate::host::now;

/// The HelmChart's annotation that holds [`Attempts`], so that they outlive the Job and the leader.
pub(super) const ATTEMPTS: &str = "pbx.io/helm-attempts";
/// An annotation of a Job that the agent has suspended.
const PAUSED_AT: &str = "pbx.io/paused-at";
/// helm-controller's hash of a chart, its configuration and its values, on the Job's pod template.
const CONFIG_HASH: &str = "helmcharts.helm.cattle.io/configHash";
const RETRY_AFTER: SignedDuration = SignedDuration::from_mins(10);
/// How long a new Job is checked in every cycle: until the leader's next periodic maintenance.
const WATCH_SECONDS: u64 = 660;
/// Short, because the check delays a sync.
const WATCH_TIMEOUT: Duration = Duration::from_secs(5);
const RETRIES_MAX: u32 = 5;
/// Only the start of a release is read, because its description precedes its chart.
const RELEASE_BYTES_MAX: u64 = 64 * 1024;

/// The attempts to apply one configuration of a chart.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Attempts {
    /// The Job's name and configuration hash. A change starts the count again.
    config: String,
    /// The UID of the Job that may run, or `None` to allow the next Job.
    job: Option<String>,
    retries: u32,
    /// The last failed revision whose description was read.
    revision: u64,
    error: Option<String>,
}

#[derive(Debug, PartialEq)]
enum Action {
    Wait,
    Suspend,
    /// helm-controller creates the Job again.
    Delete,
}

impl Attempts {
    pub(super) fn of(chart: &DynamicObject) -> Self {
        let stored = chart.annotations().get(ATTEMPTS);
        stored
            .and_then(|it| serde_json::from_str(it).ok())
            .unwrap_or_default()
    }

    /// The end of a failed add-on's message.
    pub(super) fn describe(&self, is_paused: bool) -> String {
        let retries = match (is_paused, self.retries) {
            (false, _) => String::new(),
            (true, RETRIES_MAX..) => {
                format!("; gave up after {RETRIES_MAX} retries, until the add-on changes")
            }
            (true, retries) => format!("; waiting for retry {} of {RETRIES_MAX}", retries + 1),
        };
        match &self.error {
            Some(error) => format!("{retries}; last error: {error}"),
            None => retries,
        }
    }

    fn decide(&mut self, job: &Job, is_release_failed: bool, now: Timestamp) -> Action {
        let is_due = |since| now.duration_since(since) >= RETRY_AFTER;
        let is_replacement = *self.job.get_or_insert_with(|| uid(job).0) != uid(job).0;
        if let Some(failed) = job_condition(job, "Failed") {
            if failed
                .last_transition_time
                .as_ref()
                .is_some_and(|at| !is_due(at.0))
            {
                return Action::Wait;
            }
        } else if let Some(since) = paused_at(job) {
            // A release that was repaired by hand need not wait.
            if is_release_failed && (self.retries >= RETRIES_MAX || !is_due(since)) {
                return Action::Wait;
            }
            self.retries = self.retries.saturating_add(1);
        } else if is_replacement && is_release_failed && job_condition(job, "Complete").is_none() {
            return Action::Suspend;
        } else {
            return Action::Wait;
        }
        self.job = None;
        Action::Delete
    }
}

/// When the agent suspended a Job, if it still is suspended.
pub(super) fn paused_at(job: &Job) -> Option<Timestamp> {
    let since = job.annotations().get(PAUSED_AT)?.parse().ok()?;
    job.spec.as_ref()?.suspend?.then_some(since)
}

fn config_of(job: &Job) -> String {
    let template = job
        .spec
        .as_ref()
        .and_then(|it| it.template.metadata.as_ref());
    let hash = template.and_then(|it| it.annotations.as_ref()?.get(CONFIG_HASH));
    format!("{} {}", job.name_any(), hash.map_or("", String::as_str))
}

impl Cluster {
    /// Supervises the Jobs for a while after a chart was applied. The engine does not poll an
    /// add-on without a health check, and its Job can fail and lose its log between two maintenance
    /// runs. The next maintenance run reports any errors.
    pub(in crate::host) async fn watch_new_helm_jobs(&self) {
        if now()
            .as_second()
            .abs_diff(self.chart_applied_at.load(Relaxed))
            < WATCH_SECONDS
        {
            let _ = tokio::time::timeout(WATCH_TIMEOUT, self.supervise_helm_jobs()).await;
        }
    }

    pub(in crate::host) async fn supervise_helm_jobs(&self) -> Result<()> {
        let api = self.api_of(ObjectKind::HelmChart).await?;
        let mut charts = self.list(&api, "").await?;
        charts.retain(|chart| applied_at(chart).is_some());
        if charts.is_empty() {
            return Ok(());
        }
        let (jobs, revisions) = (self.namespaced(KUBE_SYSTEM).await?, self.revisions().await?);
        for chart in &charts {
            let Some(name) = job_name(chart) else {
                continue;
            };
            let Some(job) = self.find(&jobs, name).await? else {
                continue;
            };
            let failed = failed_revision(&release_of(chart), &revisions)
                .filter(|_| chart.metadata.deletion_timestamp.is_none());
            let stored = Attempts::of(chart);
            let mut attempts = Attempts::default();
            let mut action = Action::Wait;
            if failed.is_some() || job_condition(&job, "Complete").is_none() {
                attempts.config = config_of(&job);
                if attempts.config == stored.config {
                    attempts = stored.clone();
                }
                self.record_error(&mut attempts, &job, failed).await;
                action = attempts.decide(&job, failed.is_some(), now());
            }
            if failed.is_none() && attempts.error.is_none() {
                attempts = Attempts::default();
            }
            if attempts != stored {
                let text = (attempts != Attempts::default()).then(|| json!(attempts).to_string());
                // The version keeps two supervisors from acting on the same attempt.
                let metadata = json!({"annotations": {ATTEMPTS: text}, "resourceVersion": chart.resource_version()});
                if !self
                    .merge(&api, chart, json!({"metadata": metadata}))
                    .await?
                {
                    continue;
                }
            }
            match action {
                Action::Wait => {}
                Action::Suspend => {
                    let patch = json!({"metadata": {"annotations": {PAUSED_AT: now().to_string()}}, "spec": {"suspend": true}});
                    self.merge(&jobs, &job, patch).await?;
                }
                Action::Delete => self.delete(&jobs, name, &uid(&job)).await?,
            }
        }
        Ok(())
    }

    /// Patches an object, unless it is gone or has been replaced. Returns whether it did.
    async fn merge<K: Kind>(&self, api: &Api<K>, object: &K, mut patch: Value) -> Result<bool> {
        patch["metadata"]["uid"] = uid(object).0.into();
        let params = PatchParams::apply(FIELD_MANAGER);
        match self.checked(
            api.patch(&object.name_any(), &params, &Patch::Merge(patch))
                .await,
        ) {
            Err(ApiError::Status {
                code: 404 | 409, ..
            }) => Ok(false),
            Err(ApiError::Status { code: 422, message }) if message.contains("metadata.uid") => {
                Ok(false)
            }
            patched => patched.map(|_| true),
        }
    }

    /// Keeps the newest error that can be read. Kubernetes deletes a Job's pod, and so its log, when the Job fails.
    async fn record_error(&self, attempts: &mut Attempts, job: &Job, failed: Option<&Revision>) {
        let mut error = self.pod_error(job).await;
        if let Some(failed) = failed.filter(|it| it.number != attempts.revision) {
            attempts.revision = failed.number;
            if error.is_none() {
                error = self.description(failed).await;
            }
        }
        if let Some(error) = error {
            attempts.error = Some(format!(
                "{:.500}",
                printable(&without_secret(LogLine::new(error)))
            ));
        }
    }

    async fn pod_error(&self, job: &Job) -> Option<String> {
        let api = self.namespaced::<Pod>(KUBE_SYSTEM).await.ok()?;
        let selector = format!("batch.kubernetes.io/controller-uid={}", uid(job).0);
        let pod = self
            .list(&api, &selector)
            .await
            .ok()?
            .into_iter()
            .max_by_key(Pod::creation_timestamp)?;
        let container = pod.status.as_ref()?.container_statuses.as_ref()?.first()?;
        let state = container.state.as_ref()?;
        let previous = container
            .last_state
            .as_ref()
            .and_then(|it| it.terminated.as_ref());
        let Some(terminated) = state.terminated.as_ref().or(previous) else {
            // For example, the image cannot be pulled.
            return state.waiting.as_ref()?.message.clone();
        };
        let params = LogParams {
            container: Some(container.name.clone()),
            previous: state.running.is_some(),
            tail_lines: Some(50),
            limit_bytes: Some(64 * 1024),
            ..LogParams::default()
        };
        // A kubelet that cannot be reached is reported as a status, so it does not discard the client.
        let log =
            with_probe_timeout(async { self.checked(api.logs(&pod.name_any(), &params).await) })
                .await;
        // The other lines trace the script's commands, which contain values.
        let from_helm = log
            .unwrap_or_default()
            .lines()
            .rfind(|it| it.starts_with("Error: "))
            .map(str::to_owned);
        from_helm.or_else(|| {
            let last = terminated
                .message
                .as_deref()
                .and_then(|it| it.lines().next_back());
            (terminated.exit_code != 0).then(|| match last {
                Some(line) => format!("exit code {} after: {line}", terminated.exit_code),
                None => format!("exit code {}", terminated.exit_code),
            })
        })
    }

    /// Helm's description of a revision. The release is stored as base64 of gzipped JSON.
    async fn description(&self, revision: &Revision) -> Option<String> {
        let api = self
            .namespaced::<Secret>(&revision.release.namespace)
            .await
            .ok()?;
        let name = format!(
            "sh.helm.release.v1.{}.v{}",
            revision.release.name, revision.number
        );
        let encoded = self
            .find(&api, &name)
            .await
            .ok()??
            .data?
            .remove("release")?;
        let mut start = Vec::new();
        GzDecoder::new(&BASE64.decode(encoded.0).ok()?[..])
            .take(RELEASE_BYTES_MAX)
            .read_to_end(&mut start)
            .ok()?;
        let text = String::from_utf8_lossy(&start);
        let (_, value) = text.split_once("\"description\":")?;
        String::deserialize(&mut serde_json::Deserializer::from_str(value)).ok()
    }
}
