//! `loadgen kubernetes`: runs a scenario's shards as an Indexed Job, and merges their results.

mod launch;
mod log;
mod options;
mod verdict;

use std::path::Path;

use fleet::live::capacity::Plan;
use fleet::live::distributed::{Goal, assign_shards};
use fleet::live::run::Interrupt;
use fleet::plan::NotStarted;
use fleet::plan::credentials::TokenCommand;
use fleet::setup::external::run_id;
use fleet::worker::Program;
use fleet_cli::Usage;
use fleet_cli::options::fleet_options;
use fleet_cli::output::{one_line, print_bytes, print_diagnostic};
use fleet_cli::read::{LoadedScenario, load_for_live_run};
use fleet_cli::run::{
    RESULTS, check_result_directory, create_listener, interrupted_before_start, not_started,
    prepare,
};
use fleet_kubernetes::{Cluster, Outcome, manifests, run_name, run_shard, yaml};
use results::Exit;
use tokio::sync::watch;

use self::launch::launch;
use self::log::log;
use self::options::{ClusterArgs, CollectOptions, Command, RunOptions};
pub(crate) use self::options::{EXAMPLES, Options, PodOptions};
use self::verdict::Verdict;
use crate::version::{COMMIT, VERSION};

/// The size of Linux's default range of ephemeral ports.
const SOURCE_PORTS: u64 = 28_000;

impl Options {
    /// The values of `--out` and `--json`, if the command stores a result there.
    pub(crate) fn output(&self) -> Option<(&Path, bool)> {
        let options = match &self.command {
            Command::Run(options) => &options.common,
            Command::Capacity(options) => &options.common,
            Command::Collect(options) => return Some((options.out.as_deref()?, options.json)),
        };
        let output = &options.live.output;
        (!options.print).then_some((output.out.as_deref()?, output.json))
    }
}

pub(crate) fn command(options: Options, program: Program) -> Result<Exit, Usage> {
    match options.command {
        Command::Run(options) => {
            let goal = if options.abort_on_failure {
                Goal::AbortOnFailure
            } else {
                Goal::Run
            };
            run(options.common, goal, program)
        }
        Command::Capacity(options) => {
            let settings = options.search.settings(&options.common.live.scenario)?;
            run(options.common, Goal::Capacity(settings), program)
        }
        Command::Collect(options) => Ok(collect(options)),
    }
}

fn run(mut options: RunOptions, goal: Goal, program: Program) -> Result<Exit, Usage> {
    if options.live.output.requests {
        return Err(Usage(
            "--requests: pods return only their results, so their rows would be lost; use \
             `loadgen run --shard` on each machine"
                .to_owned(),
        ));
    }
    let LoadedScenario {
        mut scenario,
        source,
    } = load_for_live_run(&options.live)?;
    if let Goal::Capacity(settings) = goal {
        let (_, planned, lines) =
            Plan::for_scenario(scenario, settings).map_err(|error| Usage(error.to_string()))?;
        scenario = planned;
        lines.iter().for_each(|line| print_diagnostic(line));
    }
    let limits = options.job.limits();
    let json = options.live.output.json;
    let out = options.live.output.out.take();
    let shards = options.live.processes.shards.take().unwrap_or(1);
    let job = options
        .job
        .into_options(|| run_name(&scenario.name, &run_id()));
    let token_command = TokenCommand::default();
    let base = fleet_options(VERSION, COMMIT, program);
    let converted = options.live.into_options(base, token_command.clone());
    let (fleet, external) = converted.map_err(|error| match error {
        NotStarted::Usage(lines) | NotStarted::Preflight(lines) => Usage(lines.join("\n")),
    })?;
    let stores_identities = fleet
        .portal
        .as_ref()
        .is_some_and(|portal| portal.identities.is_some());
    if stores_identities || !external.client.source_addresses.is_empty() {
        return Err(Usage(
            "--identities and --source-address refer to this machine, so pods cannot use them"
                .to_owned(),
        ));
    }
    let writable = if options.print {
        Ok(())
    } else {
        prepare_output(out.as_deref())
    };
    let listener = match writable.and_then(|()| create_listener()) {
        Ok(listener) => listener,
        Err(error) => return Ok(not_started(vec![one_line(&error)], json)),
    };
    let is_external = fleet.portal.is_some();
    let assign_shards = {
        let scenario = scenario.clone();
        move || assign_shards(&scenario, &source, &fleet, &external, shards)
    };
    let Some((assigned, (mut signals, runtime))) = prepare(listener, &token_command, assign_shards)
    else {
        return Ok(interrupted_before_start(json));
    };
    let mut assignments = match assigned {
        Ok(assignments) => assignments,
        Err(NotStarted::Usage(errors)) => return Err(Usage(errors.join("\n"))),
        Err(NotStarted::Preflight(missing)) => return Ok(not_started(missing, json)),
    };
    assignments
        .iter_mut()
        .for_each(|shard| shard.set_goal(goal));
    if assignments.iter().any(|shard| shard.targets_loopback()) {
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
    limits.apply(&mut objects).map_err(Usage)?;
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
        return Ok(Exit::Passed);
    }

    let verdict = runtime.block_on(async {
        match Cluster::connect(options.cluster.context, options.cluster.namespace).await {
            Ok(cluster) => launch(&cluster, &job.name, objects, &mut signals, out).await,
            Err(error) => Verdict::Aborted(vec![error]),
        }
    });
    Ok(verdict.print(json))
}

/// Checks before the run that its result can be written.
fn prepare_output(out: Option<&Path>) -> Result<(), String> {
    check_result_directory(out.unwrap_or(Path::new(RESULTS)))
}

fn collect(options: CollectOptions) -> Exit {
    let mut is_interrupted = false;
    let outcome = prepare_output(options.out.as_deref()).and_then(|()| {
        let (mut signals, runtime) = create_listener()?;
        runtime.block_on(async {
            let ClusterArgs { context, namespace } = options.cluster;
            let cluster = Cluster::connect(context, namespace).await?;
            let (_, interrupt) = watch::channel(Interrupt::No);
            tokio::select! {
                outcome = cluster.follow_run(&options.name, interrupt, log) => outcome,
                _ = signals.next() => {
                    is_interrupted = true;
                    Ok(Outcome::default())
                }
            }
        })
    });
    Verdict::store(outcome, is_interrupted, options.out).print(options.json)
}

/// The entry point of a pod. Its exit code says whether it stored a result, regardless of the
/// verdict.
pub(crate) fn pod(options: &PodOptions, program: Program) -> Result<Exit, Usage> {
    let (mut signals, runtime) = create_listener().map_err(Usage)?;
    let result = runtime
        .block_on(Cluster::connect(None, None))
        .and_then(|cluster| {
            let shard = (options.run.as_str(), options.index, options.pod.as_str());
            // Kubernetes ends a pod with SIGTERM, never with SIGHUP.
            let terminated = async { while signals.next_or_hangup().await.is_none() {} };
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
        .map_or(Exit::Preflight, |()| Exit::Passed))
}
