//! The agent's self-update, with defective binaries and a crash at every point (UPD-1 to UPD-8).

use std::collections::BTreeMap;
use std::sync::Arc;

use agent_core::pbx::durable::BanReason;
use fleet_sim::disk::InFlight;
use fleet_sim::host::{CrashScope, Interruption};
use fleet_sim::simulation::{CrashPoint, CrashTiming, Nodes, Settings, Site};
use protocol::sign::{SigningKey, VerifyingKey};
use protocol::verified::ReleaseKeys;
use scenario::timeline::Defect;
use serde_json::json;

use crate::lab::{AGENTS, Lab, binary_hash, quirks};
use crate::seeds::print_counts;

/// A node that runs agent 1.4.0; the next document names 1.6.0, which may have a defect.
fn lab(defect: Option<Defect>) -> Lab {
    let nodes = Nodes {
        quirks: quirks(defect),
        ..Nodes::new(1)
    };
    let mut lab = Lab::new(Settings::new(11), &[nodes]);
    lab.run_until_minute(2).unwrap();
    lab.set_document();
    lab.run_until_minute(4).unwrap();
    lab
}

/// Runs to minute 45, asserts that the update has settled with no timer armed, and returns the
/// running version.
fn settled_version(lab: &mut Lab, case: &str) -> String {
    lab.run_until_minute(45).unwrap();
    let durable = lab.simulation.durable(0);
    let host = lab.simulation.host(0);
    assert_eq!(durable.update, None, "{case}");
    assert_eq!(host.rolls_back_at(), None, "{case}");
    assert!(durable.in_force, "{case}");
    let report = &lab.simulation.watch(0).last_report;
    let running = host.agent_version().to_string();
    assert!(report.contains(&running), "{case}: {report}");
    running
}

// rules UPD-1, UPD-2, UPD-3
#[test]
fn upd_3_defective_binary_is_rolled_back() {
    // Rows: the defect, the final version, and the reason that the new version is banned.
    let rows = [
        (None, "1.6.0", None),
        (
            Some(Defect::NeverSyncs),
            "1.4.0",
            Some(BanReason::RolledBack),
        ),
        (
            Some(Defect::DiesAtStart),
            "1.4.0",
            Some(BanReason::RolledBack),
        ),
        (
            Some(Defect::DoesNotRun),
            "1.4.0",
            Some(BanReason::DoesNotRun),
        ),
        (Some(Defect::OtherHash), "1.4.0", None),
    ];
    for (defect, version, ban_reason) in rows {
        let mut lab = lab(defect);
        lab.set_document();
        if defect == Some(Defect::OtherHash) {
            // The download is retried indefinitely without blocking other work.
            lab.run_until_minute(45).unwrap();
            let durable = lab.simulation.durable(0);
            assert!(durable.in_force && durable.applied_generation == lab.generation);
            assert_eq!(lab.simulation.host(0).agent_version().as_str(), version);
            continue;
        }
        let case = format!("{defect:?}");
        assert_eq!(settled_version(&mut lab, &case), version, "{case}");
        let durable = lab.simulation.durable(0);
        assert_eq!(
            durable.bans.first().map(|ban| ban.reason.clone()),
            ban_reason,
            "{case}"
        );
        let expected_text = format!("rolled_back_from: Some({:?})", "1.6.0");
        let report = &lab.simulation.watch(0).last_report;
        let was_rolled_back = ban_reason == Some(BanReason::RolledBack);
        assert_eq!(
            report.contains("rolled_back_from: Some"),
            was_rolled_back,
            "{case}: {expected_text}"
        );
    }
}

// rule UPD-5: a crash at any point leaves a binary that starts, and the rollback timer still
// applies.
#[test]
fn upd_5_crash_at_any_update_point_leaves_working_binary() {
    let mut points = 0_u64;
    for defect in [None, Some(Defect::NeverSyncs), Some(Defect::DiesAtStart)] {
        for site in [Site::Task, Site::Store, Site::Call] {
            for timing in [CrashTiming::Before, CrashTiming::Inside, CrashTiming::After] {
                for scope in [CrashScope::Program, CrashScope::Power] {
                    for (effects, write) in [
                        (0, InFlight::Lost),
                        (1, InFlight::Kept),
                        (2, InFlight::Lost),
                    ] {
                        // Only a crash inside an action can leave partial effects.
                        if timing != CrashTiming::Inside && effects > 0 {
                            continue;
                        }
                        for passes in 0.. {
                            let mut lab = lab(defect);
                            lab.set_document();
                            lab.simulation.crash_at(
                                0,
                                CrashPoint {
                                    site,
                                    passes,
                                    timing,
                                    leaves: Interruption {
                                        effects,
                                        fall: scope,
                                    },
                                    write,
                                },
                            );
                            lab.run_until_minute(6).unwrap();
                            if lab.simulation.has_pending_crash(0) {
                                break;
                            }
                            points += 1;
                            let case = format!(
                                "{defect:?}: {timing:?} {site:?} {passes}, {scope:?}, {effects} effects, {write:?}"
                            );
                            let version = settled_version(&mut lab, &case);
                            let expected = if defect.is_none() { "1.6.0" } else { "1.4.0" };
                            assert_eq!(version, expected, "{case}");
                        }
                    }
                }
            }
        }
    }
    let counts = BTreeMap::from([("points".to_owned(), points)]);
    print_counts("a crash at every point of the agent's own update", &counts);
    assert!(points > 150, "{points} points");
}

/// A node whose 1.6.0 trusts these keys: 0 is the portal's, and any other number is a foreign one.
fn lab_with_keys(numbers: &[u8]) -> Lab {
    let mut lab = lab(None);
    let keys = numbers.iter().map(|number| match number {
        0 => lab.simulation.control().release_keys()[0].public,
        _ => SigningKey::from_seed([*number; 32]).public(),
    });
    let keys = ReleaseKeys::new(keys.map(|it| VerifyingKey::parse(&it).unwrap())).unwrap();
    let keys = [(binary_hash("1.6.0"), Arc::new(keys))];
    lab.simulation.set_program_keys(0, Arc::new(keys.into()));
    lab
}

fn assert_invariants_hold(lab: &Lab) {
    for report in lab.reports() {
        assert_eq!(report.breaches, 0, "{report:?}");
    }
}

// rule UPD-7
#[test]
fn upd_7_no_update_is_the_last_one() {
    for keys in [&[][..], &[7], &[0], &[7, 0]] {
        let mut lab = lab_with_keys(keys);
        lab.set_document();
        lab.run_until_minute(10).unwrap();
        let is_installed = lab.simulation.host(0).agent_version().as_str() == "1.6.0";
        assert_eq!(is_installed, keys.contains(&0), "{keys:?}");
        let report = &lab.simulation.watch(0).last_report;
        assert_eq!(report.contains("trusts no key"), !is_installed, "{report}");
        lab.set_document();
        assert_eq!(settled_version(&mut lab, &format!("{keys:?}")), "1.5.0");
        assert_invariants_hold(&lab);
    }
}

// rules ANS-6, UPD-7, UPD-8
#[test]
fn upd_8_corrected_426_is_followed_after_any_crash() {
    let name = |lab: &Lab, release: &str| {
        let problem = json!({"code": "protocol_too_old", "release": release});
        let rule =
            json!({"name": "too-old", "fault": {"problem": problem}, "when": {"endpoint": "sync"}});
        lab.simulation.control().clear_faults();
        lab.simulation.control().add_fault(&rule).unwrap();
    };
    for defect in [Some(Defect::OtherHash), Some(Defect::DoesNotRun), None] {
        for site in [Site::Task, Site::Store, Site::Call] {
            for passes in 0..12 {
                let case = format!("{defect:?}, crash after {site:?} {passes}");
                let mut lab = defect.map_or_else(|| lab_with_keys(&[]), |_| lab(defect));
                let leaves = Interruption {
                    effects: 0,
                    fall: CrashScope::Program,
                };
                let point = CrashPoint {
                    site,
                    passes,
                    timing: CrashTiming::After,
                    leaves,
                    write: InFlight::Lost,
                };
                lab.simulation.crash_at(0, point);
                name(&lab, AGENTS[1].0);
                lab.run_until_minute(7).unwrap();
                assert_eq!(
                    lab.simulation.host(0).agent_version().as_str(),
                    "1.4.0",
                    "{case}"
                );
                name(&lab, AGENTS[2].0);
                let is_installed = (8..30).any(|minute| {
                    lab.run_until_minute(minute).unwrap();
                    lab.simulation.host(0).agent_version().as_str() == "1.5.0"
                });
                assert!(is_installed, "{case}");
                lab.simulation.control().clear_faults();
                assert_eq!(settled_version(&mut lab, &case), "1.5.0", "{case}");
                assert_invariants_hold(&lab);
            }
        }
    }
}
