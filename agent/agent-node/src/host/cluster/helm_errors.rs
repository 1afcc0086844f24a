//! Reads the errors of Helm Jobs, without the secrets that they quote (ADD-4).
//!
//! Helm can quote any value that it was given, and the API server the values of objects that an
//! earlier revision left. The known values are therefore those of the add-on's Secrets and of the
//! release's recent revisions. A text from before a Secret's last change is withheld, because its
//! values may be stored nowhere.
//!
//! The recent revisions are the deployed one and the three newest. Values are also recognized where
//! they are escaped, encoded or shortened. A text that contains a word such as `password` is
//! withheld.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io::{BufReader, Read as _};

use agent_core::machine::LogLine;
use agent_core::pbx::addon::object::ObjectKind;
use agent_core::pbx::diagnostics::without_secret;
use base64::engine::general_purpose::STANDARD as BASE64;
use base64::read::DecoderReader;
use flate2::read::GzDecoder;
use jiff::Timestamp;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{Pod, Secret};
use kube::api::{DynamicObject, LogParams};
use kube::{Api, ResourceExt as _};
use protocol::text::printable;
use serde::Deserialize;
use serde_json::Value;

use super::helm::{Revision, release_of};
use super::secret_values::{Values, addon_secret_name, values_in, values_of_secret};
use super::{ApiError, Cluster, KUBE_SYSTEM, Result, uid, with_probe_timeout};
use crate::redact::Redactor;

/// How many revisions are read in addition to the deployed one. Each contains a whole chart.
const RECENT_REVISIONS: usize = 3;
const RELEASE_BYTES_MAX: u64 = 64 << 20;
/// How much of the end of a container's log is searched for Helm's error.
const LOG_LINES_MAX: i64 = 50;
const LOG_BYTES_MAX: i64 = 64 * 1024;

/// A chart, its current Job, and the revisions of all releases.
#[derive(Clone, Copy)]
pub(super) struct ErrorSource<'a> {
    pub(super) chart: &'a DynamicObject,
    pub(super) job: &'a Job,
    pub(super) revisions: &'a [Revision],
}

/// Why a Job's pod fails.
pub(super) struct PodError {
    pub(super) text: String,
    pub(super) origin: Origin,
}

/// The author of an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    Helm,
    /// The kubelet, on a container that cannot start.
    Kubelet,
    /// The agent, which has found only the container's exit status.
    ExitStatus,
}

/// Helm's record of a revision.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Record {
    info: Info,
    /// The values that Helm was given.
    config: Value,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Info {
    description: Option<String>,
}

impl Cluster {
    /// The error of the Job's newest pod.
    pub(super) async fn pod_error(&self, source: ErrorSource<'_>) -> Result<Option<PodError>> {
        let api = self.namespaced::<Pod>(KUBE_SYSTEM).await?;
        let selector = format!("batch.kubernetes.io/controller-uid={}", uid(source.job).0);
        let pods = self.list(&api, &selector).await?;
        let Some(pod) = pods.into_iter().max_by_key(Pod::creation_timestamp) else {
            return Ok(None);
        };
        let Some(error) = self.container_error(&api, &pod).await else {
            return Ok(None);
        };
        let created_at = pod.creation_timestamp().map(|at| at.0).unwrap_or_default();
        let text = self.redact(source, &error.text, created_at).await?;
        Ok(text.map(|text| PodError { text, ..error }))
    }

    /// Helm's description of a failed revision.
    pub(super) async fn revision_error(
        &self,
        source: ErrorSource<'_>,
        revision: &Revision,
    ) -> Result<Option<String>> {
        match self.record(revision).await?.info.description {
            Some(description) => self.redact(source, &description, revision.created_at).await,
            None => Ok(None),
        }
    }

    async fn container_error(&self, api: &Api<Pod>, pod: &Pod) -> Option<PodError> {
        let container = pod.status.as_ref()?.container_statuses.as_ref()?.first()?;
        let state = container.state.as_ref()?;
        let previous = container
            .last_state
            .as_ref()
            .and_then(|it| it.terminated.as_ref());
        let Some(terminated) = state.terminated.as_ref().or(previous) else {
            // For example, the image cannot be pulled.
            return Some(PodError {
                text: state.waiting.as_ref()?.message.clone()?,
                origin: Origin::Kubelet,
            });
        };

        let params = LogParams {
            container: Some(container.name.clone()),
            previous: state.running.is_some(),
            tail_lines: Some(LOG_LINES_MAX),
            limit_bytes: Some(LOG_BYTES_MAX),
            ..LogParams::default()
        };
        // A kubelet that cannot be reached is reported as a status, so it does not discard the
        // client.
        let log =
            with_probe_timeout(async { self.checked(api.logs(&pod.name_any(), &params).await) })
                .await;
        let log = log.unwrap_or_default();

        // The other lines trace the script's commands, which contain values.
        if let Some(line) = log.lines().rfind(|line| line.starts_with("Error: ")) {
            return Some(PodError {
                text: line.to_owned(),
                origin: Origin::Helm,
            });
        }

        let code = terminated.exit_code;
        let message = terminated.message.as_deref().unwrap_or_default();
        (code != 0).then(|| PodError {
            text: match message.lines().next_back() {
                Some(line) => format!("exit code {code} after: {line}"),
                None => format!("exit code {code}"),
            },
            origin: Origin::ExitStatus,
        })
    }

    /// Prepares the error of a pod or revision for a message. Returns `None` if a Secret has
    /// changed since `created_at`.
    async fn redact(
        &self,
        source: ErrorSource<'_>,
        error: &str,
        created_at: Timestamp,
    ) -> Result<Option<String>> {
        let api = self.api_of(ObjectKind::Secret).await?;
        let mut secrets = mounted_secrets(source.job);
        if let Some(name) = addon_secret_name(source.chart) {
            secrets.entry(name).or_insert(true);
        }
        let mut values = Values::new();
        for (name, is_optional) in &secrets {
            match self.find(&api, name).await? {
                Some(secret) if changed_at(&secret) > created_at => return Ok(None),
                Some(secret) => values.extend(values_of_secret(&secret)),
                // Helm may have read it before it was deleted, so the error itself cannot be shown.
                None if !is_optional => {
                    return Ok(Some(format!("the Secret {name} does not exist")));
                }
                None => {}
            }
        }
        values.extend(self.earlier_values(source).await?);
        // The keywords catch secrets that the chart itself has generated or looked up.
        let line = LogLine::new(error);
        let text = match without_secret(line.clone()) {
            kept if kept == line.as_str() => {
                LogLine::new(Redactor::new(values).redact(error)).into_string()
            }
            placeholder => placeholder,
        };
        Ok(Some(format!("{:.500}", printable(&text))))
    }

    /// The values of the release's deployed and newest revisions, except those that the HelmChart
    /// shows anyway.
    async fn earlier_values(&self, source: ErrorSource<'_>) -> Result<Values> {
        let release = release_of(source.chart);
        let mut revisions: Vec<_> = source
            .revisions
            .iter()
            .filter(|it| it.release == release)
            .collect();
        revisions.sort_by_key(|it| Reverse(it.number));
        let mut values = Values::new();
        for (index, revision) in revisions.into_iter().enumerate() {
            if index < RECENT_REVISIONS || revision.status == "deployed" {
                values.extend(values_in(&self.record(revision).await?.config));
            }
        }
        let public = values_in(&source.chart.data["spec"]);
        values.retain(|value| !public.contains(value));
        Ok(values)
    }

    /// The record is stored as base64 of gzipped JSON.
    async fn record(&self, revision: &Revision) -> Result<Record> {
        let api = self
            .namespaced::<Secret>(&revision.release.namespace)
            .await?;
        let name = format!(
            "sh.helm.release.v1.{}.v{}",
            revision.release.name, revision.number
        );
        let secret = self.checked(api.get(&name).await)?;
        let encoded = secret
            .data
            .and_then(|mut it| it.remove("release"))
            .unwrap_or_default();
        let json =
            GzDecoder::new(DecoderReader::new(&encoded.0[..], &BASE64)).take(RELEASE_BYTES_MAX);
        // The parser's own error could quote a value.
        serde_json::from_reader(BufReader::new(json))
            .map_err(|_| ApiError::Unexpected(format!("the Secret {name} is not a Helm release")))
    }
}

/// The Secrets that a Job's pod mounts, and whether each is optional. helm-controller's copy of the
/// HelmChart's own values is left out.
fn mounted_secrets(job: &Job) -> BTreeMap<String, bool> {
    let pod = job.spec.iter().flat_map(|it| &it.template.spec);
    let volumes = pod.flat_map(|it| it.volumes.iter().flatten());
    volumes
        .flat_map(|volume| {
            let sources = volume
                .projected
                .iter()
                .flat_map(|it| it.sources.iter().flatten());
            let projected = sources.filter_map(|it| it.secret.as_ref());
            let direct = volume
                .secret
                .iter()
                .filter_map(|it| Some((it.secret_name.as_ref()?, it.optional)));
            projected.map(|it| (&it.name, it.optional)).chain(direct)
        })
        .filter(|(name, _)| !name.starts_with("chart-values-"))
        .map(|(name, optional)| (name.clone(), optional == Some(true)))
        .collect()
}

fn changed_at(secret: &DynamicObject) -> Timestamp {
    let writes = secret
        .managed_fields()
        .iter()
        .filter_map(|it| it.time.as_ref());
    let times = writes.chain(&secret.metadata.creation_timestamp);
    times.map(|at| at.0).max().unwrap_or_default()
}
