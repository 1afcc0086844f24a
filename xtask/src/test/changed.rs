//! `--changed`: selects the tiers whose subject differs from a commit.

use std::cmp::Reverse;
use std::path::Path;

use anyhow::Result;

use super::catalog::{Selection, TIERS, Tier};
use super::inputs::{self, Inputs};
use super::passes::Passes;
use super::schedule::Group;
use super::subjects::{self, Subject};

#[derive(Default)]
pub(super) struct Changes<'a> {
    /// In the order in which to start them.
    needed: Vec<Needed<'a>>,
    /// The selected tiers that have already passed with their current subject.
    pub(super) passed: Vec<&'a Tier>,
}

struct Needed<'a> {
    tier: &'a Tier,
    reason: String,
    /// The number of commits since its subject changed.
    age: usize,
}

impl<'a> Changes<'a> {
    pub(super) fn tiers(&self) -> impl Iterator<Item = &'a Tier> {
        self.needed.iter().map(|it| it.tier)
    }

    /// Why the tier must run, if it must.
    pub(super) fn reason(&self, tier: &Tier) -> Option<&str> {
        let needed = self.needed.iter().find(|it| it.tier.name == tier.name)?;
        Some(&needed.reason)
    }
}

pub(super) fn select<'a>(
    root: &Path,
    passes: &Passes,
    tiers: &[&'a Tier],
    revision: &str,
) -> Result<Changes<'a>> {
    let commit = inputs::commit(root, revision)?;
    let mut changes = Changes::default();
    for tier in tiers {
        let inputs = Inputs::resolve(root, tier.inputs)?;
        let files = inputs.changes(tier.subject, &commit)?;
        let reason = match (tier.subject, &files[..]) {
            (Subject::EveryChange, _) => "every change".to_owned(),
            (_, []) => continue,
            (_, [file]) => file.clone(),
            (_, [file, others @ ..]) => format!("{file} and {} more", others.len()),
        };
        if passes.contains(tier, inputs.subject_hash(tier.subject)?) {
            changes.passed.push(tier);
        } else {
            let age = inputs.age_of(&files)?;
            changes.needed.push(Needed { tier, reason, age });
        }
    }
    changes.needed.sort_by_key(|it| order(it.tier, it.age));
    Ok(changes)
}

/// The checks of every change come first, because they fail soonest. Of the others, the long ones
/// start while they still fit.
fn order(tier: &Tier, age: usize) -> Option<(usize, u8, Reverse<u64>)> {
    let rank = match tier.group {
        Group::Background | Group::Clusters | Group::Nodes => 0,
        Group::Exclusive => 1,
        Group::Alone => 2,
    };
    let is_first = matches!(tier.subject, Subject::EveryChange);
    (!is_first).then_some((age, rank, Reverse(tier.minutes)))
}

/// Whether a tier that `--changed` can select names this file or one of its directories.
pub(crate) fn is_a_subject(file: &str) -> bool {
    TIERS
        .iter()
        .any(|tier| tier.selection != Selection::ByName && tier.subject.names(file))
}

/// Each pattern that matches none of these files, after the name of its tier.
pub(crate) fn unmatched_subjects(files: &[&str]) -> Vec<(&'static str, &'static str)> {
    TIERS
        .iter()
        .flat_map(|tier| tier.subject.patterns().iter().map(|it| (tier.name, *it)))
        .filter(|(_, pattern)| !files.iter().any(|file| subjects::matches(pattern, file)))
        .collect()
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::super::inputs::Input;
    use super::super::schedule;
    use super::*;

    /// The tiers that a change to these product files selects, in their order.
    fn selected(files: &[&str]) -> Vec<&'static Tier> {
        let mut tiers: Vec<_> = TIERS
            .iter()
            .filter(|tier| {
                tier.selection != Selection::ByName && !matches!(tier.subject, Subject::Inputs)
            })
            .filter(|it| files.iter().any(|file| it.subject.contains(file)))
            .collect();
        tiers.sort_by_key(|it| order(it, 0));
        tiers
    }

    #[test]
    fn common_changes_take_the_declared_minutes_that_the_guide_gives() {
        let minutes = |files: &[&str]| schedule::minutes(selected(files));
        assert_eq!(minutes(&["dashboards/report/src/report.js"]), 14);
        let expectation = [
            "scenarios/verdict/src/search/capacity.rs",
            "scenarios/scenario/src/expect/expectation.rs",
            "scenarios/scenario/src/coverage/skip/processes.rs",
            "docs/scenario.md",
        ];
        assert_eq!(minutes(&expectation), 33);
        let fault = [
            "scenarios/scenario/src/fault/catalog.rs",
            "scenarios/scenario/src/fault/periods.rs",
            "mock-portal/portal-core/src/fault.rs",
            "loadgen/fleet/src/metrics/attribution.rs",
            "loadgen/fleet-conformance/src/agent/catalog.rs",
            "docs/faults.md",
        ];
        assert_eq!(minutes(&fault), 68);
    }

    #[test]
    fn change_to_a_restore_starts_with_the_real_servers() {
        let tiers = selected(&["agent/agent-node/src/host/recovery/fence.rs"]);
        let names: Vec<_> = tiers.iter().map(|it| it.name).collect();
        assert_eq!(names[6..], ["cluster", "real-node", "k3s"]);
    }

    #[test]
    fn tiers_are_selected_by_the_files_in_which_they_have_found_faults() {
        for (tier, file) in [
            ("cluster", "support/redaction/src/decode.rs"),
            ("findings", "results/src/diagnosis/drift.rs"),
            (
                "kubelet",
                "agent/agent-node/src/host/cluster/helm_errors.rs",
            ),
            ("own-agent", "loadgen/fleet-conformance/src/agent/runner.rs"),
            ("own-portal", "scenarios/verdict/src/search/capacity.rs"),
            ("real-node", "agent/agent-core/src/checkin/apply.rs"),
            ("real-node", "agent/packaging/opensource/deb/postinst"),
            ("shipped-scenarios", "loadgen/fleet/src/process/activity.rs"),
            ("shipped-scenarios", "mock-portal/src/node_services/s3.rs"),
        ] {
            assert!(
                selected(&[file]).iter().any(|it| it.name == tier),
                "{tier}: {file}"
            );
        }
    }

    #[test]
    fn tier_is_needed_until_it_has_passed_with_its_changed_subject() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        let passes = Passes::open(Some(root.join("passes"))).unwrap();
        let tier = Tier {
            inputs: &[Input::Files("in")],
            subject: Subject::Paths(&["in/a", "!in/a/not", "out"]),
            ..TIERS[0]
        };
        let after = |script: &str| {
            let script = format!(
                "commit() {{ git add in; git -c user.name=test -c user.email=test@example.com commit -qm change; }}; {script}"
            );
            let mut shell = Command::new("sh");
            shell
                .current_dir(root)
                .env("GIT_CONFIG_GLOBAL", "/dev/null");
            assert!(shell.args(["-ec", &script]).status().unwrap().success());
            let changes = select(root, &passes, &[&tier], "base").unwrap();
            changes.reason(&tier).unwrap_or_default().to_owned()
        };
        let record = |count| {
            let inputs = Inputs::resolve(root, tier.inputs).unwrap();
            let hash = inputs.subject_hash(tier.subject).unwrap();
            passes.record(&tier, hash, count).unwrap();
        };
        assert_eq!(
            after("git init -q; mkdir -p in/a; echo 1 > in/a/x; commit; git tag base"),
            ""
        );
        assert_eq!(after("touch in/ab in/a/not out"), "");
        assert_eq!(after("touch in/a.rs"), "in/a.rs");
        record(tier.min_count);
        assert_eq!(after("echo 2 > in/ab; commit"), "");
        record(0);
        assert_eq!(after("true"), "in/a.rs");
        assert_eq!(after("mv in/a/x in/x; commit"), "in/a.rs and 1 more");
        assert!(select(root, &passes, &[&tier], "unknown").is_err());
    }
}
