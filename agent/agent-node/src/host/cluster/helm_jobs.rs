//! Supervises the Helm Jobs of add-ons: keeps their last error, and paces and bounds their retries
//! (ADD-13).
//!
//! With the policy `retry`, klipper-helm exits 0 even if the upgrade fails. helm-controller then
//! finds a complete Job and a failed release, and immediately replaces the Job, in an endless loop.
//! It leaves an unfinished Job alone until the configuration changes, so the agent suspends the
//! replacement, and deletes it when the next retry is due.
//!
//! The suspension takes up to about a minute. A suspended Job does not hold up `cluster.upgrade`.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use agent_core::pbx::addon::object::ObjectKind;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::batch::v1::Job;
use kube::api::DynamicObject;
use kube::{Api, ResourceExt as _};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::helm::{Revision, failed_revision, job_condition, job_name, release_of};
use super::helm_errors::{ErrorSource, Origin, PodError};
use super::managed::applied_at;
use super::{ApiError, Cluster, KUBE_SYSTEM, Kind, Result, uid};
use crate::host::support::now;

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

/// The attempts to apply one configuration of a chart.
///
/// Do not reuse the names `error` and `revision`: version 0.2.0 stored an error that can contain a
/// secret under them.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Attempts {
    /// The Job's name and configuration hash. A change starts the count again.
    config: String,
    /// The UID of the Job that may run, or `None` to allow the next Job.
    job: Option<String>,
    retries: u32,
    /// The last failed revision whose description was read.
    described_revision: u64,
    redacted_error: Option<String>,
    is_helm_error: bool,
    /// Whether a Job has run out of attempts and none has completed since, with any configuration.
    pub(super) was_exhausted: bool,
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
        let retries = if !is_paused {
            String::new()
        } else if self.retries >= RETRIES_MAX {
            format!("; gave up after {RETRIES_MAX} retries, until the add-on changes")
        } else {
            format!("; waiting for retry {} of {RETRIES_MAX}", self.retries + 1)
        };
        match &self.redacted_error {
            Some(error) => format!("{retries}; last error: {error}"),
            None => retries,
        }
    }

    /// An exit status never replaces Helm's own error. A log can lack that error for many reasons:
    /// the kubelet reports a lost log as text with status 200, and Kubernetes kills the last
    /// attempt before Helm has printed anything.
    fn store_error(&mut self, error: PodError) {
        if error.origin != Origin::ExitStatus || !self.is_helm_error {
            self.is_helm_error = error.origin == Origin::Helm;
            self.redacted_error = Some(error.text);
        }
    }

    fn decide(&mut self, job: &Job, is_release_failed: bool, now: Timestamp) -> Action {
        let is_due = |since| now.duration_since(since) >= RETRY_AFTER;
        let is_replacement = *self.job.get_or_insert_with(|| uid(job).0) != uid(job).0;
        if let Some(failed) = job_condition(job, "Failed") {
            let failed_at = failed.last_transition_time.as_ref();
            if failed_at.is_some_and(|at| !is_due(at.0)) {
                return Action::Wait;
            }
        } else if let Some(since) = paused_at(job) {
            // A release that was repaired by hand need not wait.
            if is_release_failed && (self.retries >= RETRIES_MAX || !is_due(since)) {
                return Action::Wait;
            }
            self.retries = self.retries.saturating_add(1);
        } else if job.spec.as_ref().and_then(|it| it.suspend) == Some(true) {
            // helm-controller creates a Job suspended, and would resume it even if the agent had
            // suspended it too.
            return Action::Wait;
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
    /// Supervises the Jobs in each cycle for a while after a chart was applied, even while the
    /// document's tasks are failing or waiting, because a Job loses its log when it fails. The next
    /// maintenance run reports any errors. This is not needed in a cycle that checked the waiting
    /// charts.
    pub(in crate::host) async fn watch_new_helm_jobs(&self) {
        let applied_at = self.chart_applied_at.load(Relaxed);
        if !self.has_checked_charts.swap(false, Relaxed)
            && now().as_second().abs_diff(applied_at) < WATCH_SECONDS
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
        let revisions = self.revisions().await?;
        for chart in &charts {
            let job = self.job_of(chart).await?;
            self.supervise(chart, job.as_ref(), &revisions).await?;
        }
        Ok(())
    }

    pub(super) async fn job_of(&self, chart: &DynamicObject) -> Result<Option<Job>> {
        match job_name(chart) {
            Some(name) => self.find(&self.namespaced(KUBE_SYSTEM).await?, name).await,
            None => Ok(None),
        }
    }

    /// Records a chart's attempts, and suspends or deletes its Job if that is due.
    pub(super) async fn supervise(
        &self,
        chart: &DynamicObject,
        job: Option<&Job>,
        revisions: &[Revision],
    ) -> Result<()> {
        let (attempts, action) = match job {
            Some(job) => self.review(chart, job, revisions).await,
            None => (Attempts::of(chart), Action::Wait),
        };
        let text = (attempts != Attempts::default()).then(|| json!(attempts).to_string());
        // Comparing the text also removes the fields of other versions.
        if chart.annotations().get(ATTEMPTS) != text.as_ref() {
            // The version keeps two supervisors from acting on the same attempt.
            let metadata = json!({
                "annotations": {ATTEMPTS: text},
                "resourceVersion": chart.resource_version(),
            });
            let api = self.api_of(ObjectKind::HelmChart).await?;
            let patch = json!({"metadata": metadata});
            if !self.merge(&api, chart, patch).await? {
                return Ok(());
            }
        }
        let jobs = self.namespaced(KUBE_SYSTEM).await?;
        match (action, job) {
            (Action::Suspend, Some(job)) => {
                let patch = json!({
                    "metadata": {"annotations": {PAUSED_AT: now().to_string()}},
                    "spec": {"suspend": true},
                });
                self.merge(&jobs, job, patch).await.map(drop)
            }
            (Action::Delete, Some(job)) => self.delete(&jobs, &job.name_any(), &uid(job)).await,
            (Action::Wait, _) | (_, None) => Ok(()),
        }
    }

    /// Updates a chart's attempts from its Job, and decides what to do with the Job.
    async fn review(
        &self,
        chart: &DynamicObject,
        job: &Job,
        revisions: &[Revision],
    ) -> (Attempts, Action) {
        let failed = failed_revision(&release_of(chart), revisions)
            .filter(|_| chart.metadata.deletion_timestamp.is_none());
        let is_complete = job_condition(job, "Complete").is_some();
        if failed.is_none() && is_complete {
            return (Attempts::default(), Action::Wait);
        }
        let mut attempts = Attempts::of(chart);
        let config = config_of(job);
        let was_exhausted =
            !is_complete && (attempts.was_exhausted || job_condition(job, "Failed").is_some());
        if attempts.config != config {
            attempts = Attempts {
                config,
                ..Attempts::default()
            };
        }
        attempts.was_exhausted = was_exhausted;
        let source = ErrorSource {
            chart,
            job,
            revisions,
        };
        self.record_error(&mut attempts, source, failed).await;
        let action = attempts.decide(job, failed.is_some(), now());
        if failed.is_none() && attempts.redacted_error.is_none() && !was_exhausted {
            attempts = Attempts::default();
        }
        (attempts, action)
    }

    /// Patches an object, unless it is gone or has been replaced. Returns whether it did.
    async fn merge<K: Kind>(&self, api: &Api<K>, object: &K, mut patch: Value) -> Result<bool> {
        patch["metadata"]["uid"] = uid(object).0.into();
        match self.merge_patch(api, &object.name_any(), &patch).await {
            Err(ApiError::Status {
                code: 404 | 409, ..
            }) => Ok(false),
            Err(ApiError::Status { code: 422, message }) if message.contains("metadata.uid") => {
                Ok(false)
            }
            patched => patched.map(|_| true),
        }
    }

    /// Keeps the newest error that can be read. Kubernetes deletes a Job's pod, and so its log,
    /// when the Job fails. An error that cannot be read or redacted now is tried again in the next
    /// cycle.
    async fn record_error(
        &self,
        attempts: &mut Attempts,
        source: ErrorSource<'_>,
        failed: Option<&Revision>,
    ) {
        let Ok(error) = self.pod_error(source).await else {
            return;
        };
        let is_from_helm = error.as_ref().is_some_and(|it| it.origin == Origin::Helm);
        if let Some(error) = error {
            attempts.store_error(error);
        }
        let Some(failed) = failed.filter(|it| it.number != attempts.described_revision) else {
            return;
        };
        if !is_from_helm {
            let Ok(description) = self.revision_error(source, failed).await else {
                return;
            };
            if let Some(text) = description {
                let origin = Origin::Helm;
                attempts.store_error(PodError { text, origin });
            }
        }
        attempts.described_revision = failed.number;
    }
}

#[cfg(test)]
mod tests {
    use super::Origin::{ExitStatus, Helm, Kubelet};
    use super::*;

    #[test]
    fn newest_error_is_kept_except_an_exit_status_after_helms_error() {
        let rows: [(&[Origin], &str); 6] = [
            (&[Helm, ExitStatus, ExitStatus], "0"),
            (&[Helm, ExitStatus, Helm], "2"),
            (&[ExitStatus, Helm], "1"),
            (&[ExitStatus, ExitStatus], "1"),
            (&[Kubelet, ExitStatus], "1"),
            (&[Helm, Kubelet], "1"),
        ];
        for (origins, kept) in rows {
            let mut attempts = Attempts::default();
            for (number, &origin) in origins.iter().enumerate() {
                let text = number.to_string();
                attempts.store_error(PodError { text, origin });
            }
            assert_eq!(attempts.redacted_error.unwrap(), kept, "{origins:?}");
        }
    }
}
