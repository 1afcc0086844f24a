//! The state of a chart, read from its HelmChart, helm-controller's Job and Helm's release Secrets.
//!
//! An add-on is `failed` while its highest finished revision, its Job or its uninstall Job has
//! failed. So is one whose revision stays pending for a minute without a running Job, or for an
//! hour with one. The message shows an exit code only while Helm has given no reason. An add-on
//! without a health check is `applied` while Helm first runs, and is checked in every cycle until
//! Helm has finished.

use agent_core::pbx::addon::observed::{Release, Status};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::batch::v1::{Job, JobCondition};
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::ResourceExt as _;
use kube::api::{Api, ApiResource, DynamicObject};

use super::addons::condition;
use super::helm_jobs::{Attempts, paused_at};
use super::managed::applied_at;
use super::{Cluster, Result};
use crate::host::support::items;

/// By then helm-controller has seen a change, so a Job that it did not replace is still current.
const SETTLED_AFTER: SignedDuration = SignedDuration::from_secs(60);
/// A revision that is pending for this long is stuck, even though a Job is running.
const STUCK_AFTER: SignedDuration = SignedDuration::from_hours(1);

/// One revision of a release.
pub(super) struct Revision {
    pub(super) release: Release,
    pub(super) number: u64,
    pub(super) status: String,
    pub(super) created_at: Timestamp,
    changed_at: Timestamp,
}

impl Revision {
    /// Whether Helm began an action on it and has not recorded the end.
    fn is_pending(&self) -> bool {
        self.status.starts_with("pending-") || self.status == "uninstalling"
    }
}

/// The highest finished revision of a release, if it failed. The one before it is still labelled
/// `deployed`.
pub(super) fn failed_revision<'a>(
    release: &Release,
    revisions: &'a [Revision],
) -> Option<&'a Revision> {
    revisions
        .iter()
        .filter(|it| it.release == *release && !it.is_pending())
        .max_by_key(|it| it.number)
        .filter(|it| it.status == "failed")
}

impl Cluster {
    /// Fetches metadata only, because each release Secret contains a whole chart.
    pub(super) async fn revisions(&self) -> Result<Vec<Revision>> {
        let secrets = self
            .list_metadata::<Secret>(
                &self.all().await?,
                "owner=helm,status notin (superseded,uninstalled)",
            )
            .await?;
        Ok(secrets
            .into_iter()
            .filter_map(|secret| {
                let mut labels = secret.labels?;
                let created_at = secret.creation_timestamp.map(|at| at.0).unwrap_or_default();
                let changed_at = ["modifiedAt", "createdAt"]
                    .iter()
                    .find_map(|key| Timestamp::from_second(labels.get(*key)?.parse().ok()?).ok());
                Some(Revision {
                    created_at,
                    changed_at: changed_at.unwrap_or(created_at),
                    release: Release {
                        name: labels.remove("name")?,
                        namespace: secret.namespace?,
                    },
                    number: labels
                        .get("version")
                        .and_then(|it| it.parse().ok())
                        .unwrap_or(0),
                    status: labels.remove("status")?,
                })
            })
            .collect())
    }

    /// Whether helm-controller supports the failure policy `retry`.
    pub(super) async fn offers_retry(&self) -> Result<bool> {
        let resource = ApiResource::erase::<CustomResourceDefinition>(&());
        let api = Api::<DynamicObject>::all_with(self.client().await?, &resource);
        let Some(crd) = self.find(&api, "helmcharts.helm.cattle.io").await? else {
            return Ok(false);
        };
        let mut policies = items(&crd.data["spec"]["versions"]).flat_map(|version| {
            let spec = &version["schema"]["openAPIV3Schema"]["properties"]["spec"];
            items(&spec["properties"]["failurePolicy"]["enum"])
        });
        Ok(policies.any(|policy| policy == "retry"))
    }

    /// The names of running Helm Jobs.
    pub(in crate::host) async fn helm_jobs(&self) -> Result<Vec<String>> {
        let jobs = self
            .list::<Job>(&self.all().await?, "helmcharts.helm.cattle.io/chart")
            .await?;
        let active = jobs
            .iter()
            .filter(|job| job.status.as_ref().is_some_and(|it| it.active > Some(0)));
        Ok(active.map(Job::name_any).collect())
    }
}

pub(super) fn release_of(chart: &DynamicObject) -> Release {
    let target = chart.data["spec"]["targetNamespace"]
        .as_str()
        .filter(|it| !it.is_empty());
    Release {
        name: chart.name_any(),
        namespace: target
            .map(str::to_owned)
            .or(chart.namespace())
            .unwrap_or_default(),
    }
}

pub(super) fn job_name(chart: &DynamicObject) -> Option<&str> {
    chart.data["status"]["jobName"]
        .as_str()
        .filter(|it| !it.is_empty())
}

pub(super) fn job_condition<'a>(job: &'a Job, kind: &str) -> Option<&'a JobCondition> {
    job.status
        .as_ref()?
        .conditions
        .as_ref()?
        .iter()
        .find(|it| it.type_ == kind && it.status == "True")
}

/// Only the highest revision counts: after a failed upgrade the previous one is still labelled
/// `deployed`.
pub(super) fn chart_status(
    chart: &DynamicObject,
    jobs: &[Job],
    revisions: &[Revision],
    now: Timestamp,
) -> Status {
    let release = release_of(chart);
    let latest = revisions
        .iter()
        .filter(|it| it.release == release)
        .max_by_key(|it| it.number);

    let applied = applied_at(chart).unwrap_or_default();
    let is_current = |job: &&Job| {
        job.creation_timestamp().is_some_and(|at| at.0 >= applied)
            || now.duration_since(applied) >= SETTLED_AFTER
    };
    let any_job = jobs
        .iter()
        .find(|job| job.metadata.name.as_deref() == job_name(chart));
    let job = any_job.filter(is_current);
    let is_complete = job.is_some_and(|job| job_condition(job, "Complete").is_some());
    let is_running =
        any_job.is_some_and(|job| job.status.as_ref().is_some_and(|it| it.active > Some(0)));

    let exhausted = |job: &Job| {
        let failed = job_condition(job, "Failed")?;
        let message = failed
            .message
            .as_deref()
            .unwrap_or("it ran out of attempts");
        Some(format!("Job {} failed: {message}", job.name_any()))
    };
    let attempts = Attempts::of(chart);
    let cause = if chart.metadata.deletion_timestamp.is_some() {
        any_job
            .filter(|job| job.name_any().starts_with("helm-delete-"))
            .and_then(exhausted)
    } else {
        let stuck_after = if is_running {
            STUCK_AFTER
        } else {
            SETTLED_AFTER
        };
        let is_stuck = latest
            .is_some_and(|it| it.is_pending() && now.duration_since(it.changed_at) >= stuck_after);
        job.and_then(exhausted)
            .or_else(|| condition(chart, "Failed", "True"))
            .or_else(|| is_stuck.then(|| "Helm did not finish".to_owned()))
            .or_else(|| {
                Some(format!(
                    "revision {} failed",
                    failed_revision(&release, revisions)?.number
                ))
            })
            .or_else(|| {
                let has_succeeded =
                    any_job.is_some_and(|job| job_condition(job, "Complete").is_some());
                (attempts.was_exhausted && !has_succeeded)
                    .then(|| "the previous Job failed".to_owned())
            })
    };

    let failed = cause.map(|cause| {
        let state = match latest {
            Some(it) => format!("{} (revision {})", it.status, it.number),
            None => "not installed".to_owned(),
        };
        let attempts = attempts.describe(any_job.and_then(paused_at).is_some());
        format!("{cause}; release status: {state}{attempts}")
    });
    Status::Chart {
        is_deployed: is_complete && latest.is_some_and(|it| it.status == "deployed"),
        failed,
        namespace: release.namespace,
    }
}
