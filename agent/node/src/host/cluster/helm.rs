//! The state of a chart, read from its HelmChart, helm-controller's Job and Helm's release Secrets.

use agent_core::pbx::addon::object::ObjectKind;
use agent_core::pbx::addon::seen::{Release, Status};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::batch::v1::{Job, JobCondition};
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::ResourceExt as _;
use kube::api::DynamicObject;

use super::addons::condition;
use super::managed::applied_at;
use super::{Cluster, KUBE_SYSTEM, Result, uid};
use crate::host::now;

/// By then helm-controller has seen a change, so a Job that it did not replace is still current.
const SETTLED_AFTER: SignedDuration = SignedDuration::from_secs(60);
const RETRY_AFTER: SignedDuration = SignedDuration::from_mins(10);

/// One revision of a release.
pub(super) struct Revision {
    pub(super) release: Release,
    number: u64,
    pub(super) status: String,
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
                Some(Revision {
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
        let crd = self
            .find::<CustomResourceDefinition>(&self.all().await?, "helmcharts.helm.cattle.io")
            .await?;
        let policies = crd
            .unwrap_or_default()
            .spec
            .versions
            .into_iter()
            .filter_map(|version| {
                version
                    .schema?
                    .open_api_v3_schema?
                    .properties?
                    .remove("spec")?
                    .properties?
                    .remove("failurePolicy")?
                    .enum_
            });
        Ok(policies.flatten().any(|policy| policy.0 == "retry"))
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

    /// Deletes add-on Jobs that ran out of attempts. helm-controller never retries one, but it recreates a deleted Job.
    pub(in crate::host) async fn retry_exhausted_jobs(&self) -> Result<()> {
        let jobs = self.namespaced(KUBE_SYSTEM).await?;
        for chart in self
            .list(&self.api_of(ObjectKind::HelmChart).await?, "")
            .await?
        {
            if applied_at(&chart).is_some()
                && let Some(name) = job_name(&chart)
                && let Some(job) = self.find(&jobs, name).await?
                && let Some(failed) = job_condition(&job, "Failed")
                && failed
                    .last_transition_time
                    .as_ref()
                    .is_none_or(|at| now().duration_since(at.0) >= RETRY_AFTER)
            {
                self.delete(&jobs, name, &uid(&job)).await?;
            }
        }
        Ok(())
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

fn job_name(chart: &DynamicObject) -> Option<&str> {
    chart.data["status"]["jobName"]
        .as_str()
        .filter(|it| !it.is_empty())
}

fn job_condition<'a>(job: &'a Job, kind: &str) -> Option<&'a JobCondition> {
    job.status
        .as_ref()?
        .conditions
        .as_ref()?
        .iter()
        .find(|it| it.type_ == kind && it.status == "True")
}

/// Only the highest revision counts: after a failed upgrade the previous one is still labelled `deployed`.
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
    let job = jobs
        .iter()
        .find(|job| job.metadata.name.as_deref() == job_name(chart))
        .filter(is_current);
    let is_complete = job.is_some_and(|job| job_condition(job, "Complete").is_some());
    let failed = condition(chart, "Failed", "True")
        .or_else(|| {
            Some(
                job_condition(job?, "Failed")?
                    .message
                    .clone()
                    .unwrap_or_default(),
            )
        })
        .or_else(|| {
            latest
                .filter(|it| it.status == "failed")
                .map(|it| format!("revision {} failed", it.number))
        });
    Status::Chart {
        is_deployed: is_complete && latest.is_some_and(|it| it.status == "deployed"),
        failed,
        namespace: release.namespace,
    }
}
