//! Creates a run, follows it, and deletes it once nothing can be lost by that.

use std::cell::Cell;
use std::path::PathBuf;

use fleet::live::run::Interrupt;
use fleet_cli::output::print_diagnostic;
use fleet_cli::run::{Interrupts, SignalEffect, raise_interrupt};
use fleet_kubernetes::{Cluster, Outcome};
use serde_json::Value;
use tokio::sync::watch;

use super::log::log;
use super::verdict::Verdict;

pub(super) async fn launch(
    cluster: &Cluster,
    name: &str,
    mut objects: Vec<Value>,
    signals: &mut Interrupts,
    out: Option<PathBuf>,
) -> Verdict {
    let checked = tokio::select! {
        checked = cluster.check_quotas(&objects, log) => checked,
        _ = signals.next() => return Verdict::Interrupted("interrupted before the run started".to_owned()),
    };
    if let Err(problems) = checked {
        return Verdict::Aborted(problems);
    }
    // This step is not interruptible, because the Job could otherwise be created after its
    // deletion.
    let job = match cluster.create_job(objects.pop().unwrap_or_default()).await {
        Ok(job) => job,
        Err(error) => return Verdict::Aborted(vec![error]),
    };
    let collect = cluster.collect_command(name);
    print_diagnostic(&format!(
        "created the Job {name}; if this command is cut off, get the verdict with `{collect}`"
    ));

    let (interrupt, _) = watch::channel(Interrupt::No);
    let (hangup, mut has_hung_up) = watch::channel(false);
    let is_started = Cell::new(false);
    // This gives `None` if a hangup leaves the Job running unattended, which it can do once all its
    // objects exist.
    let run_job = async {
        if let Err(error) = cluster.start_job(&job, objects).await {
            return Some(Err(error));
        }
        is_started.set(true);
        tokio::select! {
            outcome = cluster.follow_run(name, interrupt.subscribe(), log) => Some(outcome),
            _ = has_hung_up.wait_for(|it| *it) => None,
        }
    };
    let second_interrupt = async {
        while *interrupt.borrow() != Interrupt::AtOnce {
            let signal = signals.next_or_hangup().await;
            let level = *interrupt.borrow();
            match (signal, level) {
                (None, Interrupt::No) => drop(hangup.send_replace(true)),
                (Some(SignalEffect::Harder), Interrupt::Gently) => {
                    raise_interrupt(&interrupt, Interrupt::AtOnce);
                }
                _ => raise_interrupt(&interrupt, Interrupt::Gently),
            }
        }
    };
    let outcome = tokio::select! {
        outcome = run_job => outcome,
        () = second_interrupt => Some(Ok(Outcome::default())),
    };
    let outcome = match outcome {
        None => {
            return Verdict::Interrupted(format!(
                "the terminal was closed, and the run continues; get its verdict with `{collect}`"
            ));
        }
        Some(Err(error)) if is_started.get() => return Verdict::Aborted(vec![error]),
        Some(outcome) => outcome,
    };

    let has_results = outcome.as_ref().is_ok_and(|it| !it.results.is_empty());
    let is_interrupted = *interrupt.borrow() != Interrupt::No;
    let verdict = Verdict::store(outcome, is_interrupted, out);
    if has_results && !verdict.is_stored() {
        print_diagnostic(&format!(
            "the Job keeps the results; get them with `{collect}`"
        ));
    } else {
        delete(cluster, name, signals).await;
    }
    verdict
}

async fn delete(cluster: &Cluster, name: &str, signals: &mut Interrupts) {
    if let Err(error) = cluster.delete(name).await {
        let namespace = cluster.namespace();
        return log(&format!(
            "cannot delete the Job: {error}; remove it with `kubectl delete job {name} -n {namespace}`"
        ));
    }
    let is_deleted = tokio::select! {
        is_deleted = cluster.is_deleted(name) => is_deleted,
        _ = signals.next() => false,
    };
    print_diagnostic(if is_deleted {
        "deleted the Job and its objects"
    } else {
        "Kubernetes is still deleting the Job and its objects"
    });
}
