//! `cluster.upgrade`: installs an image in the node's second slot, boots it once, and commits it
//! only if the node is healthy and has synced with the portal (OP-5, OP-6).
//!
//! The old entry stays the default until `commit`, so a reboot rolls back. The node does this
//! without the agent: a timer that is armed before the reboot triggers it unless the upgrade is
//! committed within 20 minutes of the boot. The agent then finds the old entry running, fails the
//! operation with `returned`, and never retries automatically.
//!
//! An upgrade starts only from the default entry, so that an unverified image never becomes the
//! fallback. The reboot is recorded before the one-shot entry is set: a power cut may fail an
//! untried upgrade, but never repeats one. A return across a k3s minor version is reported
//! separately, because the new k3s may have changed the datastore.

pub(in crate::pbx) mod contact;
mod deployments;

use protocol::id::{Arch, ReleaseVersion, SnapshotName};
use protocol::pbx::call::Request;
use protocol::pbx::operation::{
    ClusterUpgradeParams, ClusterUpgradeResult, OperationResult, Params, ParamsError, Reason, Step,
};
use protocol::pbx::release::Manifest;
use protocol::verified::ManifestRejected;

use super::common::{Progress, StepAction, StepFailure, bucket, unexpected_output};
use super::snapshot;
use crate::limits::{HEALTH_PASSES, Limits, PREFLIGHT_LOOKS_MAX};
use crate::pbx::addon::AddonDeployments;
use crate::pbx::host::boot::{Booted, Health, Image, NodeFacts, UNKNOWN_ENTRY};
use crate::pbx::host::facts::BootFacts;
use crate::pbx::host::host_task::{Task, TaskOutput};
use crate::pbx::operations::events::OperationOutcome;
use crate::pbx::release::manifest::boot_entry;
use crate::pbx::state::durable::{Durable, PreUpgradeState, RunningOperation, StepData, Upgrade};

const UNIDENTIFIED: &str = "cannot identify the booted image; see the node's problems";

/// Rejects the upgrade if there are no release keys, since nothing could be verified (rule UPD-4).
pub(super) fn begin(facts: &BootFacts) -> Result<StepData, OperationOutcome> {
    if facts.release_keys.is_empty() {
        let message = ManifestRejected::NoReleaseKeys.to_string();
        return Err(OperationOutcome::refused(message, Reason::ManifestRejected));
    }
    Ok(StepData::ClusterUpgrade(Box::default()))
}

pub(super) fn next_action(
    durable: &Durable,
    step: Step,
    params: ClusterUpgradeParams,
    data: &StepData,
    limits: &Limits,
) -> Option<StepAction> {
    let StepData::ClusterUpgrade(upgrade) = data else {
        return None;
    };
    let Some(image) = &upgrade.image else {
        return Some(StepAction::Call(Request::Manifest(params.release)));
    };
    let entry = image.entry.clone();
    Some(StepAction::Task(match step {
        Step::Preflight => Task::InspectNode,
        Step::PreSnapshot => match &upgrade.saved {
            None => Task::SaveSnapshot {
                name: snapshot_name(&params.release)?,
            },
            Some(name) => Task::ConfirmSnapshot {
                name: name.clone(),
                s3: bucket(durable),
            },
        },
        Step::FetchImage => Task::FetchImage(Box::new(image.clone())),
        Step::StageSlot => Task::StageSlot {
            image: Box::new(image.clone()),
            keep: upgrade.from.as_ref()?.booted.entry.clone(),
        },
        Step::Reboot => Task::Reboot {
            entry,
            return_after_ms: limits.return_after_ms,
        },
        Step::HealthGate => Task::CheckHealth,
        Step::Commit => Task::Commit { entry },
        _ => return None,
    }))
}

/// The name of the pre-upgrade snapshot.
fn snapshot_name(release: &ReleaseVersion) -> Option<SnapshotName> {
    SnapshotName::new(format!("pbx-pre-upgrade-{release}")).ok()
}

/// The release whose manifest the running operation still needs.
pub(in crate::pbx) fn needed_manifest(running: &RunningOperation) -> Option<ReleaseVersion> {
    match (&running.data, Params::of(&running.offer)) {
        (StepData::ClusterUpgrade(upgrade), Ok(Params::ClusterUpgrade(params)))
            if upgrade.image.is_none() =>
        {
            Some(params.release)
        }
        _ => None,
    }
}

/// Selects this node's image from a verified manifest.
pub(in crate::pbx) fn image_of(manifest: &Manifest, arch: Arch) -> Result<Image, StepFailure> {
    let release = &manifest.version;
    let artifacts = &mut manifest.image.artifacts.iter();
    let Some(artifact) = artifacts.find(|artifact| artifact.arch == arch) else {
        return Err(rejected(format!(
            "release {release} has no image for {arch}"
        )));
    };
    let expected = boot_entry(release, arch);
    if artifact.entry.as_str() != expected {
        let message = format!("its boot entry is {}, not {expected}", artifact.entry);
        return Err(rejected(message));
    }
    Ok(Image {
        entry: artifact.entry.clone(),
        url: artifact.url.clone(),
        sha256: artifact.sha256,
        size: artifact.size,
        image_sha256: artifact.image_sha256,
        k3s_version: manifest.image.k3s_version.clone(),
    })
}

pub(in crate::pbx) fn rejected(message: String) -> StepFailure {
    StepFailure {
        message,
        reason: Some(Reason::ManifestRejected),
    }
}

/// The message of a preflight that passes although the node may not return by itself.
pub(in crate::pbx) fn warning(output: &TaskOutput) -> Option<String> {
    let TaskOutput::Inspected {
        deadline_obstacle: Some(obstacle),
        ..
    } = output
    else {
        return None;
    };
    Some(format!(
        "the running image cannot take a deadline from the ESP ({obstacle}); if the new image cannot either, empties /etc and \
         stops before its hooks run, only a reset returns the node"
    ))
}

/// `sync_problem` is set until this process has synced with the portal.
pub(super) fn handle_output(
    step: Step,
    upgrade: &mut Upgrade,
    output: TaskOutput,
    sync_problem: Option<String>,
    addons: impl FnOnce() -> Option<AddonDeployments>,
    limits: &Limits,
) -> Result<Progress, StepFailure> {
    let Some(image) = &upgrade.image else {
        return Err(unexpected_output(&output));
    };

    match (step, output) {
        (Step::Preflight, TaskOutput::Inspected { facts, .. }) => {
            check_preconditions(&facts, image)?;
            if let Some(problem) = temporary_blocker(&facts) {
                upgrade.looks += 1;
                if upgrade.looks >= PREFLIGHT_LOOKS_MAX {
                    return Err(problem.into());
                }
                return Ok(Progress::ContinueAfter(limits.health_look_ms));
            }

            upgrade.looks = 0;
            let rollouts = facts.deployments.iter();
            let helm_releases = rollouts
                .filter_map(|it| Some((it.name.clone(), it.helm_release.clone()?)))
                .collect();
            let deployments = facts.deployments.into_iter().map(|it| it.name);
            upgrade.from = Some(PreUpgradeState {
                booted: facts.booted,
                k3s_version: facts.k3s_version,
                deployments: deployments.collect(),
                helm_releases: Some(helm_releases),
            });
            Ok(Progress::Complete)
        }
        (Step::PreSnapshot, TaskOutput::SnapshotSaved { name }) if upgrade.saved.is_none() => {
            upgrade.saved = Some(name);
            Ok(Progress::Continue)
        }
        (Step::PreSnapshot, output) => {
            let name = upgrade
                .saved
                .clone()
                .ok_or_else(|| unexpected_output(&output))?;
            snapshot::confirmation(name, output).map(|_| Progress::Complete)
        }
        (Step::FetchImage | Step::StageSlot, TaskOutput::Plain) => Ok(Progress::Complete),
        // The ESP may not be mounted yet. The health gate waits for it.
        (Step::Reboot, TaskOutput::Booted(booted)) if is_unknown(&booted) => Ok(Progress::Complete),
        (Step::HealthGate, TaskOutput::Health(health)) if is_unknown(&health.booted) => {
            wait_for_entry(&health.booted, upgrade, limits)
        }
        (Step::Commit, TaskOutput::Booted(booted)) if is_unknown(&booted) => {
            wait_for_entry(&booted, upgrade, limits)
        }
        (Step::Reboot, TaskOutput::Booted(booted)) => match check_new_entry(&booted, upgrade) {
            Ok(()) => Ok(Progress::Complete),
            Err(mut failure) => {
                failure.message += "; the agent did not start on the new image";
                Err(failure)
            }
        },
        (Step::Commit, TaskOutput::Booted(booted)) => {
            check_new_entry(&booted, upgrade).map(|()| Progress::Complete)
        }
        (Step::HealthGate, TaskOutput::Health(health)) => {
            check_new_entry(&health.booted, upgrade)?;
            record_health_check(&health, sync_problem, addons, upgrade);
            if upgrade.passes >= HEALTH_PASSES && upgrade.unwell.is_none() {
                Ok(Progress::Complete)
            } else {
                Ok(Progress::ContinueAfter(limits.health_look_ms))
            }
        }
        (_, output) => Err(unexpected_output(&output)),
    }
}

fn is_unknown(booted: &Booted) -> bool {
    booted.entry.as_str() == UNKNOWN_ENTRY
}

/// Waits for the host to identify the image, for as long as a trial and the boot after it can last.
fn wait_for_entry(
    booted: &Booted,
    upgrade: &mut Upgrade,
    limits: &Limits,
) -> Result<Progress, StepFailure> {
    upgrade.passes = 0;
    upgrade.looks += 1;
    // After a rollback, the failure must still name the cause from the new image.
    upgrade
        .unwell
        .get_or_insert_with(|| UNIDENTIFIED.to_owned());
    if has_outlasted_trial(upgrade, limits) {
        check_new_entry(booted, upgrade)?;
    }
    Ok(Progress::ContinueAfter(limits.health_look_ms))
}

/// Counts a health check that timed out or gave an error as failed. If none passes, the node's
/// timer ends the trial (OP-6).
pub(super) fn record_incomplete_check(
    cause: &str,
    upgrade: &mut Upgrade,
    limits: &Limits,
) -> Result<Progress, StepFailure> {
    let problem = format!("cannot check the node's health: {cause}");
    upgrade.passes = 0;
    upgrade.looks += 1;
    if has_outlasted_trial(upgrade, limits) {
        return Err(problem.into());
    }
    upgrade.unwell = Some(problem);
    Ok(Progress::ContinueAfter(limits.health_look_ms))
}

/// Whether the checks that did not show the running image have taken longer than a trial and the
/// boot after it.
fn has_outlasted_trial(upgrade: &Upgrade, limits: &Limits) -> bool {
    u64::from(upgrade.looks) * limits.health_look_ms > limits.return_after_ms * 2
}

/// Fails unless the new entry is running. Only the entry from before the upgrade counts as a
/// rollback (OP-6).
fn check_new_entry(booted: &Booted, upgrade: &Upgrade) -> Result<(), StepFailure> {
    let (Some(image), Some(from)) = (&upgrade.image, &upgrade.from) else {
        return Ok(());
    };
    if booted.entry == image.entry {
        return Ok(());
    }
    let mut message = format!("the node runs {}, not {}", booted.entry, image.entry);
    if booted.entry != from.booted.entry {
        return Err(StepFailure {
            message: format!(
                "{message} or {}; the default entry is unchanged, and an uncommitted image reboots at its deadline",
                from.booted.entry
            ),
            reason: Some(Reason::Unclear),
        });
    }
    if let Some(problem) = &upgrade.unwell {
        message = format!("{message}; last health check: {problem}");
    }
    let is_same_minor = minor_of(&image.k3s_version) == minor_of(&from.k3s_version);
    let reason = if is_same_minor {
        Reason::Returned
    } else {
        Reason::ReturnedMinorChanged
    };
    Err(StepFailure {
        message,
        reason: Some(reason),
    })
}

/// Checks the preconditions that waiting cannot fix (OP-5).
fn check_preconditions(facts: &NodeFacts, image: &Image) -> Result<(), StepFailure> {
    if !facts.variables_persist {
        return Err(StepFailure {
            message: "the firmware does not persist EFI variables".to_owned(),
            reason: Some(Reason::NoPersistentEfiVariables),
        });
    }
    let margin = image.size / 10;
    let needed = image.size.saturating_add(margin);
    let message = if !facts.knows_one_shot {
        "the boot loader does not support one-shot entries".to_owned()
    } else if is_unknown(&facts.booted) {
        // The remaining checks need the ESP, which the upgrade waits for.
        return Ok(());
    } else if facts.booted.entry == image.entry && facts.default_entry == image.entry {
        format!("{} is already running", image.entry)
    } else if facts.boot_bytes_free < needed {
        let free = facts.boot_bytes_free;
        format!("the boot partition has {free} bytes free, and the image needs {needed}")
    } else {
        return check_version_step(&facts.k3s_version, &image.k3s_version);
    };
    Err(message.into())
}

/// Returns a temporary condition that the upgrade waits for, such as a recently started node that
/// is not Ready yet.
fn temporary_blocker(facts: &NodeFacts) -> Option<String> {
    let missing = facts.deployments.iter().filter(|it| !it.available);
    let missing: Vec<&str> = missing.map(|it| it.name.as_str()).collect();
    if is_unknown(&facts.booted) {
        Some(UNIDENTIFIED.to_owned())
    } else if facts.default_entry != facts.booted.entry {
        // The running entry would become the fallback, although it never passed a health check.
        Some(format!(
            "{} runs for this boot only, and the default entry is {}; reboot, or keep the running image with `bootctl set-default @current`",
            facts.booted.entry, facts.default_entry
        ))
    } else if let Some(job) = facts.helm_jobs.first() {
        Some(format!("{job} is running"))
    } else if !facts.node_ready {
        Some("the node is not Ready".to_owned())
    } else if !missing.is_empty() {
        Some(format!(
            "not available in kube-system: {}",
            missing.join(", ")
        ))
    } else {
        None
    }
}

/// Allows only the same or the next k3s minor version. Other changes are unsupported and cannot be
/// undone.
fn check_version_step(from: &str, to: &str) -> Result<(), StepFailure> {
    match (minor_of(from), minor_of(to)) {
        (Some((major, minor)), Some(next))
            if next == (major, minor) || next == (major, minor + 1) =>
        {
            Ok(())
        }
        _ => Err(format!(
            "k3s cannot go from {from} to {to}: only to the same minor version or the next"
        )
        .into()),
    }
}

/// The major and minor numbers of a version such as `v1.34.1+k3s1`.
pub(in crate::pbx) fn minor_of(version: &str) -> Option<(u32, u32)> {
    let mut numbers = version.strip_prefix('v')?.split('.');
    let major = numbers.next()?.parse().ok()?;
    let minor = numbers.next()?.parse().ok()?;
    Some((major, minor))
}

/// Counts a passed health check, or resets the count after a failed one (OP-6). Checks also count
/// before the first sync, which is delayed at random.
fn record_health_check(
    health: &Health,
    sync_problem: Option<String>,
    addons: impl FnOnce() -> Option<AddonDeployments>,
    upgrade: &mut Upgrade,
) {
    let mut problem = node_problem(health, upgrade);
    if let (None, Some(from)) = (&problem, &upgrade.from) {
        match deployments::check(from, health.deployments.as_deref(), addons) {
            Ok(removed) => upgrade.removed_deployments = removed,
            Err(error) => problem = Some(error.to_string()),
        }
    }
    upgrade.passes = match problem {
        None => upgrade.passes + 1,
        Some(_) => 0,
    };
    let problems = problem.into_iter().chain(sync_problem);
    upgrade.unwell = problems.reduce(|first, second| format!("{first}, and {second}"));
}

/// The first failing health condition of the node itself, if any.
fn node_problem(health: &Health, upgrade: &Upgrade) -> Option<String> {
    let image = upgrade.image.as_ref()?;
    if !health.api_ready {
        return Some("the Kubernetes API is not ready".to_owned());
    }
    if health.node_boot_id.as_ref() != Some(&health.booted.boot_id) {
        return Some("the Node status is from an earlier boot".to_owned());
    }
    if !health.node_ready {
        return Some("the Node is not Ready".to_owned());
    }
    if health.kubelet_version.as_deref() != Some(&*image.k3s_version) {
        let version = health.kubelet_version.as_deref().unwrap_or("nothing");
        return Some(format!(
            "the kubelet is {version}, not {}",
            image.k3s_version
        ));
    }
    (!health.etcd_healthy).then(|| "etcd is not healthy".to_owned())
}

/// The message of a success that did not wait for every Deployment from before the upgrade.
pub(super) fn remark(upgrade: &Upgrade) -> Option<String> {
    let removed = &upgrade.removed_deployments;
    (!removed.is_empty()).then(|| {
        let names = removed.join(", ");
        format!("Deployments removed from kube-system during the upgrade: {names}")
    })
}

pub(super) fn result(
    params: Result<Params, ParamsError>,
    upgrade: &Upgrade,
) -> Option<OperationResult> {
    let (Ok(Params::ClusterUpgrade(params)), Some(image)) = (params, &upgrade.image) else {
        return None;
    };
    Some(OperationResult::ClusterUpgrade(ClusterUpgradeResult {
        release: params.release,
        entry: image.entry.clone(),
        k3s_version: image.k3s_version.clone(),
    }))
}

#[cfg(test)]
mod tests {
    use protocol::hash::Sha256Hex;
    use protocol::id::EntryName;

    use super::*;
    use crate::pbx::host::boot::{BootId, Rollout};

    /// For an agent that has synced.
    fn handle_output(
        step: Step,
        upgrade: &mut Upgrade,
        output: TaskOutput,
        limits: &Limits,
    ) -> Result<Progress, StepFailure> {
        let addons = || Some(AddonDeployments::default());
        super::handle_output(step, upgrade, output, None, addons, limits)
    }

    fn entry(name: &str) -> EntryName {
        EntryName::new(name).unwrap()
    }

    fn image() -> Image {
        Image {
            entry: entry("pbx-2026.12.1-amd64.efi"),
            url: "https://artifacts.invalid/image".into(),
            sha256: Sha256Hex::of(b"download"),
            size: 1_000,
            image_sha256: Sha256Hex::of(b"booted"),
            k3s_version: "v1.35.0+k3s1".into(),
        }
    }

    fn rollouts() -> Vec<Rollout> {
        ["coredns", "metrics-server"]
            .map(|name| Rollout {
                name: name.to_owned(),
                helm_release: None,
                available: true,
                of_this_boot: true,
            })
            .into()
    }

    fn facts() -> NodeFacts {
        NodeFacts {
            booted: Booted {
                boot_id: BootId("one".into()),
                entry: entry("pbx-2026.11.1-amd64.efi"),
            },
            default_entry: entry("pbx-2026.11.1-amd64.efi"),
            k3s_version: "v1.34.1+k3s1".into(),
            variables_persist: true,
            knows_one_shot: true,
            boot_bytes_free: 1_100,
            helm_jobs: Vec::new(),
            node_ready: true,
            deployments: rollouts(),
        }
    }

    // rule OP-5: each precondition is checked before anything changes.
    // A full boot partition caused a reboot loop: https://github.com/coreos/zincati/issues/1314
    // The loader kept booting a bad entry: https://github.com/systemd/systemd/issues/33504
    #[test]
    fn op_5_upgrade_requires_a_node_that_can_roll_back() {
        type Row = (fn(&mut NodeFacts), Option<&'static str>);
        let rows: [Row; 9] = [
            (|_| (), None),
            (|it| it.k3s_version = "v1.35.9+k3s1".into(), None),
            (|it| it.variables_persist = false, Some("does not persist")),
            (|it| it.knows_one_shot = false, Some("one-shot entries")),
            (|it| it.boot_bytes_free = 1_099, Some("needs 1100")),
            (
                |it| (it.booted.entry, it.default_entry) = (image().entry, image().entry),
                Some("already running"),
            ),
            (
                |it| it.k3s_version = "v1.36.0+k3s1".into(),
                Some("cannot go"),
            ),
            (
                |it| it.k3s_version = "v1.33.0+k3s1".into(),
                Some("cannot go"),
            ),
            (|it| it.k3s_version = "unknown".into(), Some("cannot go")),
        ];
        for (change, expected) in rows {
            let mut facts = facts();
            change(&mut facts);
            match (check_preconditions(&facts, &image()), expected) {
                (Ok(()), None) => {}
                (Err(failure), Some(part)) => {
                    assert!(failure.message.contains(part), "{failure:?}");
                }
                (actual, _) => panic!("{actual:?}, expected {expected:?}: {facts:?}"),
            }
        }
        let failure = check_preconditions(
            &NodeFacts {
                variables_persist: false,
                ..facts()
            },
            &image(),
        );
        let reason = failure.unwrap_err().reason;
        assert_eq!(reason, Some(Reason::NoPersistentEfiVariables));
    }

    // rule OP-5: temporary conditions are waited for, up to a limit.
    #[test]
    fn op_5_starting_node_gets_five_minutes() {
        type Row = (fn(&mut NodeFacts), &'static str);
        let rows: [Row; 6] = [
            (
                |it| (it.booted.entry, it.boot_bytes_free) = (entry(UNKNOWN_ENTRY), 0),
                "cannot identify",
            ),
            (
                |it| it.default_entry = entry("pbx-2026.10.9-amd64.efi"),
                "for this boot only",
            ),
            // An abandoned upgrade is still running. This one can start once that has rolled back.
            (|it| it.booted.entry = image().entry, "for this boot only"),
            (
                |it| it.helm_jobs = vec!["helm-install-x".into()],
                "helm-install-x",
            ),
            (|it| it.node_ready = false, "not Ready"),
            (|it| it.deployments[1].available = false, "metrics-server"),
        ];
        for (change, expected) in rows {
            let mut facts = facts();
            change(&mut facts);
            let mut upgrade = Upgrade {
                image: Some(image()),
                ..Upgrade::default()
            };
            let mut check = || {
                let output = TaskOutput::Inspected {
                    facts: Box::new(facts.clone()),
                    deadline_obstacle: None,
                };
                handle_output(Step::Preflight, &mut upgrade, output, &Limits::REAL)
            };
            for _ in 1..PREFLIGHT_LOOKS_MAX {
                assert_eq!(check(), Ok(Progress::ContinueAfter(10_000)));
            }
            let failure = check().unwrap_err();
            assert!(failure.message.contains(expected), "{failure:?}");
        }
    }

    fn upgrade() -> Upgrade {
        Upgrade {
            image: Some(image()),
            from: Some(PreUpgradeState {
                booted: facts().booted,
                k3s_version: facts().k3s_version,
                deployments: vec!["coredns".into(), "metrics-server".into()],
                helm_releases: None,
            }),
            ..Upgrade::default()
        }
    }

    fn health() -> Health {
        let boot_id = BootId("two".into());
        Health {
            booted: Booted {
                boot_id: boot_id.clone(),
                entry: image().entry,
            },
            api_ready: true,
            node_ready: true,
            node_boot_id: Some(boot_id),
            kubelet_version: Some(image().k3s_version),
            etcd_healthy: true,
            deployments: Some(rollouts()),
        }
    }

    // rule OP-6: three consecutive checks must pass, and a failed one resets the count.
    #[test]
    fn op_6_health_gate_needs_three_consecutive_passes() {
        type Row = (fn(&mut Health), &'static str);
        fn listed(health: &mut Health) -> &mut Vec<Rollout> {
            health.deployments.as_mut().unwrap()
        }
        let rows: [Row; 10] = [
            (|it| it.api_ready = false, "API"),
            (|it| it.node_ready = false, "not Ready"),
            (|it| it.node_boot_id = None, "earlier boot"),
            (
                |it| it.node_boot_id = Some(BootId("one".into())),
                "earlier boot",
            ),
            (
                |it| it.kubelet_version = Some("v1.34.1+k3s1".into()),
                "kubelet",
            ),
            (|it| it.etcd_healthy = false, "etcd"),
            (|it| listed(it)[1].available = false, "metrics-server"),
            (|it| listed(it)[1].of_this_boot = false, "metrics-server"),
            (|it| drop(listed(it).remove(0)), "coredns no longer exists"),
            (|it| it.deployments = None, "cannot list"),
        ];
        let check = |upgrade: &mut Upgrade, health: Health| {
            let output = TaskOutput::Health(Box::new(health));
            handle_output(Step::HealthGate, upgrade, output, &Limits::REAL).unwrap()
        };
        let retry = Progress::ContinueAfter(10_000);
        for (change, expected) in rows {
            let mut upgrade = upgrade();
            assert_eq!(check(&mut upgrade, health()), retry);
            assert_eq!(check(&mut upgrade, health()), retry);
            let mut unhealthy = health();
            change(&mut unhealthy);
            assert_eq!(check(&mut upgrade, unhealthy), retry);
            assert!(
                upgrade.unwell.as_deref().unwrap().contains(expected),
                "{upgrade:?}"
            );
            assert_eq!(check(&mut upgrade, health()), retry);
            assert_eq!(check(&mut upgrade, health()), retry);
            assert_eq!(check(&mut upgrade, health()), Progress::Complete);
        }
    }

    // rule OP-6
    #[test]
    fn op_6_removed_deployment_is_named_and_not_waited_for() {
        let mut upgrade = upgrade();
        let mut health = health();
        health.deployments.as_mut().unwrap().pop();
        let progress = [(); 3].map(|()| {
            let output = TaskOutput::Health(Box::new(health.clone()));
            handle_output(Step::HealthGate, &mut upgrade, output, &Limits::REAL)
        });
        assert_eq!(progress[2], Ok(Progress::Complete));
        assert!(remark(&upgrade).unwrap().ends_with(": metrics-server"));
    }

    // rule OP-6
    #[test]
    fn check_that_times_out_is_a_failed_check() {
        let retry = || Ok(Progress::ContinueAfter(10_000));
        let time_out =
            |upgrade: &mut Upgrade| record_incomplete_check("timed out", upgrade, &Limits::REAL);
        let check = |upgrade: &mut Upgrade, health: Health| {
            let output = TaskOutput::Health(Box::new(health));
            handle_output(Step::HealthGate, upgrade, output, &Limits::REAL)
        };

        let mut slow = upgrade();
        for _ in 0..2 {
            assert_eq!(check(&mut slow, health()), retry());
            assert_eq!(check(&mut slow, health()), retry());
            assert_eq!(time_out(&mut slow), retry());
        }
        assert_eq!(check(&mut slow, health()), retry());
        assert_eq!(check(&mut slow, health()), retry());
        assert_eq!(check(&mut slow, health()), Ok(Progress::Complete));

        let mut hung = upgrade();
        for _ in 0..240 {
            assert_eq!(time_out(&mut hung), retry());
        }
        assert!(
            time_out(&mut hung)
                .unwrap_err()
                .message
                .contains("timed out")
        );
    }

    // rule OP-6
    #[test]
    fn foreign_entry_is_not_a_rollback() {
        let booted = TaskOutput::Booted(Booted {
            entry: entry("debian.efi"),
            ..health().booted
        });
        let failure = handle_output(Step::Reboot, &mut upgrade(), booted, &Limits::REAL);
        assert_eq!(failure.unwrap_err().reason, Some(Reason::Unclear));
    }

    // rule OP-6: the ESP may be mounted after the agent starts.
    #[test]
    fn unidentified_image_is_waited_for_but_never_passes() {
        let mut unknown = health();
        unknown.booted.entry = entry(UNKNOWN_ENTRY);
        let booted = TaskOutput::Booted(unknown.booted.clone());
        let unknown = TaskOutput::Health(Box::new(unknown));
        let known = TaskOutput::Health(Box::new(health()));
        let retry = || Progress::ContinueAfter(10_000);
        let mut late = upgrade();
        for (step, output, expected) in [
            (Step::Reboot, &booted, Progress::Complete),
            (Step::HealthGate, &unknown, retry()),
            (Step::HealthGate, &known, retry()),
            (Step::HealthGate, &known, retry()),
            (Step::HealthGate, &known, Progress::Complete),
            (Step::Commit, &booted, retry()),
        ] {
            let progress = handle_output(step, &mut late, output.clone(), &Limits::REAL);
            assert_eq!(progress, Ok(expected), "{step}");
        }

        let mut never = upgrade();
        let mut check =
            || handle_output(Step::HealthGate, &mut never, unknown.clone(), &Limits::REAL);
        for _ in 0..240 {
            assert_eq!(check(), Ok(retry()));
        }
        assert_eq!(check().unwrap_err().reason, Some(Reason::Unclear));
    }

    // rule OP-6: finding the old entry at any step means that the node rolled back.
    #[test]
    fn op_6_rollback_fails_the_upgrade() {
        let old = || facts().booted;
        let unhealthy = || {
            Box::new(Health {
                booted: old(),
                ..health()
            })
        };
        let rows = [
            (Step::Reboot, TaskOutput::Booted(old())),
            (Step::HealthGate, TaskOutput::Health(unhealthy())),
            (Step::Commit, TaskOutput::Booted(old())),
        ];
        for (step, output) in rows {
            for (k3s, reason) in [
                ("v1.35.0+k3s2", Reason::Returned),
                ("v1.34.1+k3s1", Reason::ReturnedMinorChanged),
            ] {
                let mut upgrade = upgrade();
                upgrade.unwell = Some("coredns".to_owned());
                upgrade.from.as_mut().unwrap().k3s_version = k3s.to_owned();
                let failure =
                    handle_output(step, &mut upgrade, output.clone(), &Limits::REAL).unwrap_err();
                assert_eq!(failure.reason, Some(reason), "{step}");
                assert!(failure.message.contains("coredns"), "{failure:?}");
            }
        }
    }
}
