//! Property tests: under any faults, no agent panics or loops, and all converge once the faults
//! stop.
//!
//! Each seed defines its own fleet and fault profile.

use std::collections::{BTreeMap, BTreeSet};

use agent_core::pbx::durable::Durable;
use agent_core::time::Monotonic;
use fleet_sim::clock::NodeClock;
use fleet_sim::invariants::NAMES;
use fleet_sim::simulation::schedule::{
    FAULT_MINUTES, OTHER_KINDS, RECOVERY_MINUTES, Work, is_checkable, workload,
};
use fleet_sim::simulation::{Digest, Nodes, RandomFault, RandomFaults, Settings, Wire};
use portal_core::control::{AgentsQuery, OperationStatus};
use protocol::id::ClusterId;
use protocol::pbx::operation::OperationKind;
use results::invariant::InvariantReport;
use scenario::timeline::Defect;
use serde_json::{Value, json};

use crate::lab::{Lab, MINUTE_MS, quirks};
use crate::seeds::{checks_key, for_each_seed, print_counts, seeds};

fn settings(seed: u64, wire: Wire) -> Settings {
    let end = Monotonic::from_ms(FAULT_MINUTES * MINUTE_MS);
    Settings {
        wire,
        random_faults: RandomFaults::from_seed(seed, end),
        ..Settings::new(seed)
    }
}

/// The defects of the agent version that a run's second document names.
const DEFECTS: [Option<Defect>; 5] = [
    None,
    Some(Defect::NeverSyncs),
    Some(Defect::DiesAtStart),
    Some(Defect::DoesNotRun),
    Some(Defect::OtherHash),
];

/// One to four nodes. Depending on the seed, their clocks are wrong and they form clusters of two
/// or three.
fn nodes(seed: u64) -> Nodes {
    Nodes {
        servers_per_cluster: [1, 1, 3, 2][usize::try_from(seed % 4).unwrap()],
        clock_offset_ms_max: [0, 50_000, 7_200_000][usize::try_from(seed % 3).unwrap()],
        clock_drift_ppm_max: 200,
        quirks: quirks(DEFECTS[usize::try_from(seed / 4 % 5).unwrap()]),
        ..Nodes::new(1 + u32::try_from(seed % 4).unwrap())
    }
}

/// Runs documents and every kind of operation under faults, followed by a fault-free recovery
/// period.
fn run_seed(seed: u64, wire: Wire) -> Lab {
    let mut lab = Lab::new(settings(seed, wire), &[nodes(seed)]);
    let run_to = |lab: &mut Lab, minute| lab.run_until_minute(minute).unwrap();
    for (minute, work) in workload(seed) {
        if lab.simulation.now() < Monotonic::from_ms(minute * MINUTE_MS) {
            run_to(&mut lab, minute);
        }
        match work {
            Work::Document => lab.set_document(),
            Work::Tamper(number) => lab.tamper(number),
            Work::Snapshot(name) => {
                lab.operate(OperationKind::SnapshotSave, |_, _| {
                    Some(json!({"name": name}))
                });
            }
            Work::RotateKey => lab.operate(OperationKind::AgentRotateKey, |_, _| Some(json!({}))),
            Work::Restore => lab.operate(OperationKind::ClusterRestore, restore_params),
            Work::OtherOperations(number) => lab.operate_other_kinds(number),
            other => panic!("{other:?} is not implemented"),
        }
    }
    run_to(&mut lab, FAULT_MINUTES);
    start_recovery(&mut lab);
    run_to(&mut lab, FAULT_MINUTES + RECOVERY_MINUTES);
    lab
}

/// The parameters to restore the cluster's latest snapshot.
pub(crate) fn restore_params(lab: &Lab, cluster: &ClusterId) -> Option<Value> {
    let snapshot = lab.snapshot_of(cluster)?;
    Some(json!({"snapshot": snapshot, "source": "local"}))
}

/// Starts the recovery period: sets a final document, and acts as an operator would on idle agents
/// and on a failed restore that left k3s stopped (FAIL-3).
pub(crate) fn start_recovery(lab: &mut Lab) {
    // Wait until everything in flight at the last fault has arrived, even at an agent that is still
    // frozen.
    let simulation = &mut lab.simulation;
    let faults = (0..simulation.agent_count()).filter_map(|agent| simulation.last_fault(agent));
    let last_fault = faults.fold(simulation.now(), Monotonic::max);
    simulation
        .run_until(last_fault.plus_ms(2 * MINUTE_MS))
        .unwrap();
    // A revoked agent sends one probe per boot (ANS-4). Its clock must be correct, or the only
    // response is a clock skew error.
    for agent in 0..lab.simulation.agent_count() {
        if lab.is_idle(agent) {
            let accurate = NodeClock::accurate(lab.simulation.settings().started_at);
            lab.simulation.set_clock(agent, accurate);
            lab.simulation.crash(agent);
        }
    }
    lab.stop_tampering();
    lab.set_last_document();
    lab.operate(OperationKind::ClusterRestore, |lab, cluster| {
        let mut agents = lab.agents_of(cluster);
        let has_failed = agents.any(|agent| lab.restore_has_failed(agent));
        has_failed.then(|| restore_params(lab, cluster))?
    });
}

/// The number of agents in each final state.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct EndStates {
    pub(crate) healthy: u32,
    idle: u32,
    stopped: u32,
}

/// Asserts that no agent looped, and that each has converged unless it has a valid reason to be
/// idle or stopped.
pub(crate) fn check(lab: &Lab) -> EndStates {
    let simulation = &lab.simulation;
    let mut end_states = EndStates::default();
    for agent in 0..simulation.agent_count() {
        let observer = simulation.watch(agent);
        assert!(
            observer.peak_calls <= 20,
            "{} calls in ten seconds",
            observer.peak_calls
        );
        let durable = simulation.durable(agent);
        if lab.is_idle(agent) {
            let faults = simulation.fault_counts(agent);
            let has_enrolled = durable.identity.is_some();
            // An agent with two keys probes with one of them (ANS-4), and the portal may know only
            // the other.
            let has_two_keys = durable
                .identity
                .as_ref()
                .is_some_and(|it| it.other.is_some());
            assert!(
                has_two_keys || !has_enrolled && faults.keys().any(|it| may_abort_enrollment(*it)),
                "{agent} is idle: {:?} after {faults:?}",
                durable.idle
            );
            end_states.idle += 1;
        } else if observer.k3s_is_stopped && lab.restore_has_failed(agent) {
            end_states.stopped += 1;
        } else {
            assert_converged(lab, agent, &durable);
            lab.check_convergence(agent);
            end_states.healthy += 1;
        }
    }
    let agents = simulation
        .control()
        .agents(&AgentsQuery::default())
        .unwrap()
        .agents;
    let identities = (0..simulation.agent_count())
        .filter_map(|agent| simulation.durable(agent).identity.clone());
    let identities: BTreeSet<_> = identities.map(|identity| identity.agent_id).collect();
    let known: BTreeSet<_> = agents.iter().map(|agent| agent.id.clone()).collect();
    assert!(identities.is_subset(&known));
    assert!(
        agents.len() <= simulation.agent_count(),
        "a node has two identities"
    );
    for (cluster, operation) in &lab.operations {
        let view = lab.operation(operation);
        let final_events = view.events.iter().filter(|event| event.is_final()).count();
        let is_exempt = lab.agents_of(cluster).any(|agent| lab.is_idle(agent));
        assert!(
            view.ended_at.is_some() || is_exempt,
            "{operation} has not ended: {:#?}",
            lab.operations_of(cluster).collect::<Vec<_>>()
        );
        if !is_exempt {
            lab.check_portal_results(operation, final_events as u64);
        }
    }
    let injected = fault_counts(lab);
    for report in lab.reports() {
        let InvariantReport {
            number,
            broken: violations,
            ..
        } = &report;
        if injected.keys().all(|fault| is_checkable(*number, *fault)) {
            assert_eq!(
                report.breaches, 0,
                "invariant {number}: {violations:?}, after {injected:?}"
            );
        }
    }
    end_states
}

/// Asserts that an agent is enrolled, has applied the last document and has no pending work.
fn assert_converged(lab: &Lab, agent: usize, durable: &Durable) {
    let enrollment = &durable.enrollment;
    assert!(
        enrollment.is_none(),
        "{agent} is still enrolling: {enrollment:?}"
    );
    let reached = durable.in_force && durable.applied_generation == lab.generation;
    assert!(
        reached,
        "{agent} has applied {} instead of {}: {}",
        durable.applied_generation,
        lab.generation,
        lab.simulation.watch(agent).last_report
    );
    let operation = &durable.operation;
    assert!(
        operation.is_none(),
        "{agent} still runs an operation: {operation:?}"
    );
    assert_addons_converged(lab, agent);
    let outbox = &durable.outbox;
    assert!(outbox.is_empty(), "{agent} still has events: {outbox:?}");
}

/// Asserts that the agent's report and the cluster match the add-ons of the last document.
fn assert_addons_converged(lab: &Lab, agent: usize) {
    let observer = lab.simulation.watch(agent);
    let Some(reported) = &observer.last_addons else {
        return;
    };
    let reported_states = reported.iter().map(|addon| match &addon.message {
        Some(message) => format!("{} {}: {message}", addon.name, addon.state),
        None => format!("{} {}", addon.name, addon.state),
    });
    let reported_states: Vec<String> = reported_states.collect();
    let cluster = lab.simulation.cluster(&observer.cluster).unwrap();
    let mut cluster = cluster.lock().unwrap();
    if let Ok(api) = cluster.addons() {
        let applications = api.applications();
        let existing: BTreeSet<String> = api.objects().map(|id| id.clone().into()).collect();
        let expected = lab.desired_addons.states(&existing, &applications);
        assert_eq!(
            reported_states, expected,
            "{agent}: {}",
            observer.last_report
        );
        lab.desired_addons
            .check_objects(&existing, &applications, &observer.cluster);
    }
}

/// Whether this fault can make an agent give up enrolling (ENR-7, ENR-8, ANS-2).
fn may_abort_enrollment(fault: RandomFault) -> bool {
    match fault {
        RandomFault::Refused(code) => matches!(code.status(), 400 | 401 | 409),
        _ => false,
    }
}

pub(crate) type FaultCounts = BTreeMap<RandomFault, u64>;

pub(crate) fn fault_counts(lab: &Lab) -> FaultCounts {
    let mut all = FaultCounts::new();
    for agent in 0..lab.simulation.agent_count() {
        for (fault, times) in lab.simulation.fault_counts(agent) {
            *all.entry(*fault).or_default() += times;
        }
    }
    all
}

/// The result of one seed.
struct SeedResult {
    digest: Digest,
    end_states: EndStates,
    fault_counts: FaultCounts,
    /// The number of checks per invariant.
    checks: BTreeMap<u8, u64>,
}

// Rerunning a seed gives the same digest.
// See https://github.com/tokio-rs/turmoil/issues/123
#[test]
fn agents_recover_from_random_faults_reproducibly() {
    let seeds = seeds(500);
    let is_full_run = seeds.end - seeds.start >= 200;
    let name = "agents_recover_from_random_faults_reproducibly";
    let results = for_each_seed(seeds, name, |seed| {
        let lab = run_seed(seed, Wire::Typed);
        let digest = lab.simulation.digest();
        let end_states = check(&lab);
        // Odd seeds rerun over JSON, which must also give the same run.
        let wire = if seed % 2 == 0 {
            Wire::Typed
        } else {
            Wire::Json
        };
        let rerun = run_seed(seed, wire).simulation.digest();
        assert_eq!(
            digest, rerun,
            "the same seed gave a different run over {wire:?}"
        );
        SeedResult {
            digest,
            end_states,
            fault_counts: fault_counts(&lab),
            checks: lab
                .reports()
                .iter()
                .map(|report| (report.number, report.judged))
                .collect(),
        }
    });
    let count = |field: fn(&EndStates) -> u32| {
        results
            .iter()
            .map(|result| field(&result.end_states))
            .sum::<u32>()
    };
    let healthy = count(|end_states| end_states.healthy);
    let idle = count(|end_states| end_states.idle);
    let stopped = count(|end_states| end_states.stopped);
    let mut counts: BTreeMap<String, u64> = [
        ("seeds", results.len() as u64),
        ("agents", u64::from(healthy + idle + stopped)),
        (
            "faults",
            results
                .iter()
                .flat_map(|result| result.fault_counts.values())
                .sum(),
        ),
    ]
    .map(|(name, count)| (name.to_owned(), count))
    .into();
    for result in &results {
        for (number, checks) in &result.checks {
            *counts.entry(checks_key(*number)).or_default() += checks;
        }
    }
    print_counts("small fleets with troubles of every kind", &counts);
    if !is_full_run {
        return;
    }
    for fault in RandomFault::all() {
        let times: u64 = results
            .iter()
            .filter_map(|result| result.fault_counts.get(&fault))
            .sum();
        assert!(times > 0, "{fault:?} never happened");
    }
    let digests: BTreeSet<Digest> = results.iter().map(|result| result.digest).collect();
    assert_eq!(digests.len(), results.len(), "two seeds gave the same run");
    for (number, name) in NAMES {
        let checks = counts.get(&checks_key(*number)).copied().unwrap_or(0);
        assert!(checks > 0, "invariant {number} was never checked: {name}");
    }
    assert!(
        idle > 0 && healthy > 3 * (idle + stopped),
        "{healthy} healthy, {idle} idle, {stopped} with k3s stopped by a failed restore"
    );
}

#[test]
fn signed_wire_gives_same_run_as_typed_wire() {
    let name = "signed_wire_gives_same_run_as_typed_wire";
    for_each_seed(seeds(10), name, |seed| {
        let typed = run_seed(seed, Wire::Typed);
        let signed = run_seed(seed, Wire::Signed);
        assert_eq!(typed.simulation.digest(), signed.simulation.digest());
    });
}

#[test]
fn everything_succeeds_without_faults() {
    let mut lab = Lab::new(Settings::new(1), &[Nodes::new(5)]);
    lab.run_until_minute(2).unwrap();
    lab.set_document();
    lab.run_until_minute(5).unwrap();
    lab.operate(OperationKind::SnapshotSave, |_, _| {
        Some(json!({"name": "nightly"}))
    });
    lab.operate(OperationKind::AgentRotateKey, |_, _| Some(json!({})));
    lab.run_until_minute(10).unwrap();
    lab.operate(OperationKind::ClusterRestore, |lab, cluster| {
        Some(json!({"snapshot": lab.snapshot_of(cluster)?, "source": "local"}))
    });
    lab.run_until_minute(20).unwrap();
    for round in 0..OTHER_KINDS {
        lab.operate_other_kinds(round);
    }
    lab.run_until_minute(90).unwrap();
    check(&lab);
    for (_, operation) in &lab.operations {
        let view = lab.operation(operation);
        // A single-node cluster has no other server to join and no other node to forget.
        let is_expected = match view.kind {
            OperationKind::ServerRejoin => view.state == OperationStatus::Failed,
            OperationKind::NodeForget => view.state != OperationStatus::Failed,
            OperationKind::ClusterUpgrade => {
                let last = view.events.last().and_then(|last| last.message.as_deref());
                view.state == OperationStatus::Succeeded
                    || last.is_some_and(|message| message.ends_with("already running"))
            }
            _ => view.state == OperationStatus::Succeeded,
        };
        assert!(is_expected, "{view:?}");
        // A rebooting node may miss the acknowledgement of its events.
        let may_repeat = view.kind == OperationKind::ClusterUpgrade;
        assert!(may_repeat || view.repeats == 0, "{view:?}");
        assert_eq!((view.different_repeats, view.beyond_a_gap), (0, 0));
    }
    assert!(fault_counts(&lab).is_empty());
    for agent in 0..5 {
        let observer = lab.simulation.watch(agent);
        // 90 minutes of syncs at intervals of 25 to 35 s, plus a few other calls.
        assert!(
            (150..400).contains(&observer.calls),
            "{} calls",
            observer.calls
        );
        assert!(observer.boots > 1, "an upgrade reboots the node");
        // Each reboot may have aborted one call.
        let unanswered = observer.calls - observer.responses;
        assert!(
            unanswered < observer.boots,
            "{unanswered} calls without a response, {} boots",
            observer.boots
        );
    }
}

// rule SYNC-5
#[test]
fn sync_5_k3s_restarts_for_drop_in_when_window_opens() {
    let mut lab = Lab::new(Settings::new(1), &[Nodes::new(3)]);
    lab.run_until_minute(2).unwrap();
    lab.set_document();
    // The window opens in the 17th minute.
    for (minute, pending) in [
        (16, "restart_pending: true"),
        (22, "restart_pending: false"),
    ] {
        lab.run_until_minute(minute).unwrap();
        for agent in 0..3 {
            let report = &lab.simulation.watch(agent).last_report;
            assert!(report.contains(pending), "minute {minute}: {report}");
        }
    }
    check(&lab);
    let checks = |number| {
        lab.reports()
            .iter()
            .find(|it| it.number == number)
            .unwrap()
            .judged
    };
    assert!(checks(8) > 0);
}
