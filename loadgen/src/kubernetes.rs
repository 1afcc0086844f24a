//! `loadgen kubernetes`: runs a scenario's shards as an Indexed Job, and merges their results.

mod options;

use std::path::{Path, PathBuf};

use agent_drive::files::{Durability, replace};
use console::Usage;
use console::options::fleet_options;
use console::output::{one_line, print_bytes, print_diagnostic};
use console::run::{
    Interrupts, RESULTS, SavedResult, check_result_directory, conclude, create_listener,
    create_result_directory, interrupted, interrupted_before_start, not_started, prepare,
    set_result_aside,
};
use fleet::credentials::TokenCommand;
use fleet::distributed::{assign, merge, run_id};
use fleet::run::{Interrupt, NotStarted};
use fleet::worker::Program;
use fleet_kubernetes::{Cluster, Outcome, manifests, run_name, run_shard, yaml};
use record::{Exit, RunResult};
use serde_json::Value;
use tokio::sync::watch;

use self::options::{CollectOptions, Command, RunOptions};
pub(crate) use self::options::{EXAMPLES, Options, PodOptions};
use crate::merge::directory_name;
use crate::run::{COMMIT, VERSION};

/// The size of Linux's default range of ephemeral ports.
const SOURCE_PORTS: u64 = 28_000;

/// Text from the cluster or a portal may contain anything.
fn log(line: &str) {
    print_diagnostic(&one_line(line));
}

pub(crate) fn command(options: Options, program: Program) -> Result<Exit, Usage> {
    match options.command {
        Command::Run(options) => run(*options, program),
        Command::Collect(options) => Ok(collect(options)),
    }
}

fn run(mut options: RunOptions, program: Program) -> Result<Exit, Usage> {
    let (scenario, source) = console::read::scenario_with_source(&options.run.scenario)?;
    let (json, out) = (options.run.json, options.run.out.take());
    let shards = options.run.shards.take().unwrap_or(1);
    let job = options
        .job
        .into_options(|| run_name(&scenario.name, &run_id()));
    let token_command = TokenCommand::default();
    let (fleet, external) = options.run.into_options(
        fleet_options(VERSION, COMMIT, program),
        token_command.clone(),
    );
    if fleet
        .portal
        .as_ref()
        .is_some_and(|it| it.identities.is_some())
        || !external.client.source_addresses.is_empty()
    {
        return Err(Usage(
            "--identities and --source-address refer to this machine, so pods cannot use them"
                .to_owned(),
        ));
    }
    let writable = match options.print {
        true => Ok(()),
        false => prepare_output(out.as_deref()),
    };
    let listener = match writable.and_then(|()| create_listener()) {
        Ok(listener) => listener,
        Err(error) => return Ok(not_started(vec![one_line(&error)], json)),
    };
    let is_external = fleet.portal.is_some();
    let assign_shards = {
        let scenario = scenario.clone();
        move || assign(&scenario, &source, &fleet, &external, shards)
    };
    let Some((assigned, (mut signals, runtime))) = prepare(listener, &token_command, assign_shards)
    else {
        return Ok(interrupted_before_start(json));
    };
    let assignments = match assigned {
        Ok(assignments) => assignments,
        Err(NotStarted::Usage(errors)) => return Err(Usage(errors.join("\n"))),
        Err(NotStarted::Preflight(missing)) => return Ok(not_started(missing, json)),
    };
    if assignments.iter().any(|it| it.targets_loopback()) {
        print_diagnostic(
            "warning: the target is a loopback address, which each pod resolves to itself",
        );
    }
    if is_external && scenario.agents() / shards > SOURCE_PORTS {
        print_diagnostic(&format!(
            "warning: a pod has about {SOURCE_PORTS} source ports for each target address; use more --shards"
        ));
    }
    let mut objects = manifests(&job, &scenario, &assignments);
    if options.print {
        for object in &mut objects {
            if let Some(namespace) = &options.cluster.namespace {
                object["metadata"]["namespace"] = namespace.as_str().into();
            }
        }
        print_bytes(yaml(&objects).map_err(Usage)?.as_bytes());
        print_diagnostic(&format!(
            "after `kubectl create`, get the verdict with: loadgen kubernetes collect {}",
            job.name
        ));
        return Ok(Exit::Held);
    }

    let (interrupt, _) = watch::channel(Interrupt::No);
    let outcome = runtime.block_on(async {
        let cluster = Cluster::connect(options.cluster.context, options.cluster.namespace).await?;
        launch(&cluster, &job.name, objects, &mut signals, &interrupt).await
    });
    Ok(finish(
        outcome,
        *interrupt.borrow() != Interrupt::No,
        out,
        json,
    ))
}

/// Checks before the run that its result can be written.
fn prepare_output(out: Option<&Path>) -> Result<(), String> {
    check_result_directory(out.unwrap_or(Path::new(RESULTS)))?;
    out.into_iter().for_each(set_result_aside);
    Ok(())
}

/// Creates the run, follows it, and deletes it however it ends.
async fn launch(
    cluster: &Cluster,
    name: &str,
    mut objects: Vec<Value>,
    signals: &mut Interrupts,
    interrupt: &watch::Sender<Interrupt>,
) -> Result<Outcome, String> {
    // Not interruptible: the Job could otherwise be created after its deletion.
    let job = cluster
        .create_job(objects.pop().unwrap_or_default())
        .await?;
    let namespace = cluster.namespace();
    print_diagnostic(&format!(
        "created the Job {name} in the namespace {namespace}"
    ));
    let run_job = async {
        cluster.start_job(&job, objects).await?;
        cluster.follow(name, interrupt.subscribe(), log).await
    };
    let second_interrupt = async {
        while *interrupt.borrow() != Interrupt::AtOnce {
            signals.forward(interrupt).await;
        }
    };
    let outcome = tokio::select! {
        outcome = run_job => outcome,
        () = second_interrupt => Ok(Outcome::default()),
    };
    match cluster.delete(name).await {
        Ok(()) => {
            let is_deleted = tokio::select! {
                is_deleted = cluster.is_deleted(name) => is_deleted,
                _ = signals.next() => false,
            };
            print_diagnostic(match is_deleted {
                true => "deleted the Job and its objects",
                false => "Kubernetes is still deleting the Job and its objects",
            });
        }
        Err(error) => log(&format!(
            "cannot delete the Job: {error}; get its results with `loadgen kubernetes collect {name} -n {namespace}`, and remove it \
             with `kubectl delete job {name} -n {namespace}`"
        )),
    }
    outcome
}

fn collect(options: CollectOptions) -> Exit {
    let mut is_interrupted = false;
    let outcome = prepare_output(options.out.as_deref()).and_then(|()| {
        let (mut signals, runtime) = create_listener()?;
        runtime.block_on(async {
            let cluster = Cluster::connect(options.cluster.context, options.cluster.namespace).await?;
            tokio::select! {
                outcome = cluster.follow(&options.name, watch::channel(Interrupt::No).1, log) => outcome,
                _ = signals.next() => {
                    is_interrupted = true;
                    Ok(Outcome::default())
                }
            }
        })
    });
    finish(outcome, is_interrupted, options.out, options.json)
}

/// Stores the shards' results and their merge, and prints the verdict.
fn finish(
    outcome: Result<Outcome, String>,
    is_interrupted: bool,
    out: Option<PathBuf>,
    json: bool,
) -> Exit {
    let Outcome {
        mut results,
        problems,
    } = outcome.unwrap_or_else(|error| Outcome {
        results: Vec::new(),
        problems: vec![error],
    });
    let aborted =
        |problems: Vec<String>| not_started(problems.iter().map(|it| one_line(it)).collect(), json);
    let Some(first) = results.first() else {
        return match is_interrupted {
            true => interrupted("interrupted before any shard had a result", json),
            false => aborted(problems),
        };
    };
    let out = match create_result_directory(out, &directory_name(&first.run.scenario)) {
        Ok(out) => out,
        Err(error) => return aborted(vec![error]),
    };
    for result in &mut results {
        if is_interrupted {
            (result.interrupted, result.stopped) = (true, None);
        }
        if let Err(error) = store_shard(result, &out.join("shards")) {
            print_diagnostic(&format!(
                "{}: cannot store a shard's result: {error}",
                out.display()
            ));
        }
    }
    match merge(results) {
        Ok((mut result, decision)) => {
            result.notes.extend(problems);
            conclude(
                &result,
                Some(SavedResult::write(&result, &out)),
                decision,
                json,
            )
        }
        Err(error) => aborted(vec![error]),
    }
}

fn store_shard(result: &RunResult, directory: &Path) -> std::io::Result<()> {
    let index = result.shard.as_ref().map_or(0, |it| it.id.index);
    std::fs::create_dir_all(directory)?;
    replace(
        &directory.join(format!("{index}.json")),
        0o666,
        result.to_text().as_bytes(),
        Durability::ProgramEnd,
    )
}

/// The entry point of a pod. Its exit code says whether it stored a result, regardless of the
/// verdict.
pub(crate) fn pod(options: &PodOptions, program: Program) -> Result<Exit, Usage> {
    let (mut signals, runtime) = create_listener().map_err(Usage)?;
    let result = runtime
        .block_on(Cluster::connect(None, None))
        .and_then(|cluster| {
            let shard = (options.run.as_str(), options.index, options.pod.as_str());
            let terminated = async {
                signals.next().await;
            };
            run_shard(
                &runtime,
                &cluster,
                shard,
                fleet_options(VERSION, COMMIT, program),
                terminated,
                log,
            )
        });
    // The preparation may still be waiting for the target.
    runtime.shutdown_background();
    Ok(result
        .inspect_err(|error| log(error))
        .map_or(Exit::Preflight, |()| Exit::Held))
}
