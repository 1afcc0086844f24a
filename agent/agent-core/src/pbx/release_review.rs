//! Applies the agent's checks to a whole release before it is published. An agent applies each one
//! only when it uses that part.

use std::collections::{BTreeMap, BTreeSet};

use protocol::id::{AddonName, AgentVersion, Arch, ClusterId, ReleaseVersion};
use protocol::pbx::release::{AddonTemplate, Manifest};
use protocol::pbx::sync::AddonSpec;
use protocol::verified::{ReleaseKeys, SignedManifest};

use super::addon::Requirements;
use super::addon::object::{Object, ObjectId};
use super::addon::render::{RenderError, render_template};
use super::operations::steps::upgrade::{image_of, minor_of};
use super::release::manifest::{
    ManifestError, PROGRAM_BYTES_MAX, check_agent_version, check_floor, check_template_engine,
};
use super::release::update::trust;

/// The result of one check, as a message for users.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Finding {
    Passed(String),
    /// The check fails only in circumstances that the [`Rollout`] does not include.
    Warning(String),
    Rejected(String),
}

/// The agents that will receive a release, and their document.
#[derive(Debug, Clone, Copy)]
pub struct Rollout<'a> {
    pub cluster: &'a ClusterId,
    /// The highest rollback floor that they have seen.
    pub floor: u64,
    /// The architectures that the release must cover.
    pub archs: &'a [Arch],
    pub agent_version: Option<&'a AgentVersion>,
    /// Without a document, every add-on must render without options.
    pub addons: Option<&'a [AddonSpec]>,
}

impl Rollout<'_> {
    fn enabled(&self, name: &AddonName) -> Option<&AddonSpec> {
        let spec = self.addons?.iter().find(|it| it.name == *name);
        spec.filter(|it| it.enabled)
    }
}

/// Checks everything that needs neither the signatures, the downloads nor a cluster.
pub fn review(manifest: &Manifest, rollout: Rollout<'_>) -> Vec<Finding> {
    let mut rejections = Vec::new();
    if let Err(error) = check_floor(manifest.floor, rollout.floor) {
        rejections.push(error.to_string());
    }
    if let Some(required) = rollout.agent_version
        && let Err(error) = check_agent_version(manifest, required)
    {
        rejections.push(error.to_string());
    }
    rejections.extend(artifact_problems(manifest, rollout.archs));
    for spec in rollout.addons.unwrap_or_default() {
        if spec.enabled && !has_addon(manifest, &spec.name) {
            rejections.push(format!(
                "add-on {}: the release has no such add-on",
                spec.name
            ));
        }
    }
    let mut findings: Vec<_> = rejections.into_iter().map(Finding::Rejected).collect();
    if manifest.agent.artifacts.is_empty() {
        findings.push(Finding::Warning(
            "the release has no agent binary, so no agent can update to it".to_owned(),
        ));
    }
    findings.extend(review_addons(manifest, rollout));
    findings
}

/// Whether agents that trust `running` install a binary that trusts `new`, and that binary then
/// commits itself (UPD-7).
pub fn accepts_binary(
    running: &ReleaseKeys,
    new: &ReleaseKeys,
    release: &ReleaseVersion,
    signed: &SignedManifest,
) -> bool {
    trust::check_new(running, &new.ids().collect::<Vec<_>>(), signed).is_ok()
        && trust::check_own(new, release, Some(signed)).is_ok()
}

fn artifact_problems(manifest: &Manifest, required: &[Arch]) -> Vec<String> {
    let mut problems = Vec::new();
    let images = &manifest.image.artifacts;
    let k3s = &manifest.image.k3s_version;
    for &arch in Arch::ALL {
        let is_required = required.contains(&arch);
        match manifest.agent.artifacts.iter().find(|it| it.arch == arch) {
            None if is_required => problems.push(format!("the release has no agent for {arch}")),
            Some(binary) if binary.size > PROGRAM_BYTES_MAX => problems.push(format!(
                "agent for {arch}: it has {} bytes; the limit is {PROGRAM_BYTES_MAX}",
                binary.size
            )),
            _ => {}
        }
        // A release without any image is valid.
        if images.iter().any(|it| is_required || it.arch == arch)
            && let Err(failure) = image_of(manifest, arch)
        {
            problems.push(format!("image for {arch}: {}", failure.message));
        }
    }
    if !images.is_empty() && minor_of(k3s).is_none() {
        problems.push(format!(
            "the k3s version {k3s:?} does not have the form v1.34.1+k3s1"
        ));
    }
    problems
}

fn has_addon(manifest: &Manifest, name: &AddonName) -> bool {
    manifest.addons.iter().any(|it| it.name == *name)
}

fn review_addons(manifest: &Manifest, rollout: Rollout<'_>) -> Vec<Finding> {
    let requirements = Requirements::new(&manifest.addons);
    let mut names = BTreeSet::new();
    let mut owners: BTreeMap<ObjectId, &AddonName> = BTreeMap::new();
    let mut findings = Vec::new();

    for addon in &manifest.addons {
        let name = &addon.name;
        let about = |message: String| format!("add-on {name}: {message}");
        if !names.insert(name) {
            findings.push(Finding::Rejected(about(
                "it occurs twice, and agents ignore the second".to_owned(),
            )));
            continue;
        }

        let is_enabled = rollout.enabled(name).is_some();
        let mut problems = relation_problems(manifest, addon, rollout);
        if let Some(cycle) = requirements.cycle(name) {
            let cycle: Vec<_> = cycle.iter().map(AddonName::as_str).collect();
            problems.push(format!("dependency cycle: {}", cycle.join(" -> ")));
        }

        match render_addon(manifest, addon, rollout) {
            Ok(objects) => {
                for object in objects.iter().filter(|_| is_enabled) {
                    let owner = owners.insert(object.id.clone(), name);
                    problems.extend(
                        owner.map(|owner| format!("{} belongs to add-on {owner}", object.id)),
                    );
                }
                let ids: Vec<_> = objects.iter().map(|it| it.id.to_string()).collect();
                findings.push(Finding::Passed(about(format!(
                    "renders [{}]",
                    ids.join(", ")
                ))));
            }
            Err(error) if is_enabled => problems.push(error.to_string()),
            Err(error) if rollout.addons.is_none() => {
                problems.push(format!("without the options of a document: {error}"));
            }
            Err(error) => findings.push(Finding::Warning(about(format!(
                "not enabled, and fails without options: {error}"
            )))),
        }

        findings.extend(problems.into_iter().map(about).map(Finding::Rejected));
    }
    findings
}

/// The requirements and conflicts that stop an add-on from being applied (ADD-8, ADD-9).
fn relation_problems(
    manifest: &Manifest,
    addon: &AddonTemplate,
    rollout: Rollout<'_>,
) -> Vec<String> {
    let is_enabled = |name: &AddonName| rollout.enabled(name).is_some();
    let mut problems = Vec::new();
    for other in &addon.requires {
        if !has_addon(manifest, other) {
            problems.push(format!("it requires {other}, which the release lacks"));
        } else if is_enabled(&addon.name) && !is_enabled(other) {
            problems.push(format!("it requires {other}, which is not enabled"));
        }
    }
    for other in &addon.conflicts {
        if addon.requires.contains(other) || is_enabled(&addon.name) && is_enabled(other) {
            problems.push(format!("it conflicts with {other}"));
        }
    }
    problems
}

/// Why an add-on's template yields no objects.
#[derive(Debug, thiserror::Error)]
enum TemplateError {
    #[error(transparent)]
    Manifest(#[from] ManifestError),
    #[error(transparent)]
    Render(#[from] RenderError),
}

fn render_addon(
    manifest: &Manifest,
    addon: &AddonTemplate,
    rollout: Rollout<'_>,
) -> Result<Vec<Object>, TemplateError> {
    check_template_engine(manifest)?;
    let spec = rollout.enabled(&addon.name);
    Ok(render_template(rollout.cluster, manifest, addon, spec)?)
}
