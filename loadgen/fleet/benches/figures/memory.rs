//! Measures the memory of a connected agent (engine, node model, HTTP and TLS) and of its
//! connection at the portal.
//!
//! The result is the growth of resident memory when 1,000 agents join an initial 200. The fleet and
//! the portal run in separate processes, so that they can be measured separately.

use std::env;
use std::fs;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use fleet::credentials::{TokenCommand, TokenSource};
use fleet::embedded::{EmbeddedPortal, MakeTokens, PortalSetup, SetDocuments};
use fleet::run::ExternalPortal;
use fleet::usage::raise_files_limit;
use fleet::worker::WorkerHandle;
use record::result::IndexRange;
use scenario::{Arrival, Scenario, Stage};
use serde_json::json;

use crate::Measurements;
use crate::machine::resident_kib;
use crate::runs::{run, sync_only_scenario};

/// The initial agents absorb one-time allocations, such as histograms and code.
const INITIAL_AGENTS: u64 = 200;
const ADDED_AGENTS: u64 = 1_000;
/// The times at which the initial agents and all agents have settled. Each is five syncs of 3 s
/// after the last arrival, so that temporary memory for enrollment and the first add-on rounds has
/// been freed.
const INITIAL_SETTLED_SECONDS: f64 = 16.0;
const SETTLED_SECONDS: f64 = 36.0;
const TIME_SCALE: f64 = 0.1;

const TOKENS: &str = "tokens.jsonl";
const CA: &str = "ca.pem";
const RELEASE_KEYS: &str = "release.pub";
const PORTAL: &str = "portal";

/// Starts the portal and fleet processes and returns the fleet's measurements.
pub(crate) fn measure() -> Result<Measurements> {
    let directory = tempfile::tempdir()?;
    let own_exe = env::current_exe()?;
    let mut portal = Command::new(&own_exe)
        .arg("memory-portal")
        .arg(directory.path())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .context("start a portal")?;
    let mut ready = String::new();
    if let Some(output) = portal.stdout.take() {
        BufReader::new(output).read_line(&mut ready)?;
    }
    let fleet = Command::new(own_exe)
        .arg("memory-fleet")
        .arg(directory.path())
        .env("SSL_CERT_FILE", directory.path().join(CA))
        .stderr(Stdio::inherit())
        .output()
        .context("start a fleet")?;
    // The portal exits when its stdin closes.
    drop(portal.stdin.take());
    let status = portal.wait()?;
    ensure!(status.success(), "the portal ended with {status}");
    ensure!(
        fleet.status.success(),
        "the fleet ended with {}",
        fleet.status
    );
    let measurements: std::collections::BTreeMap<String, f64> =
        serde_json::from_slice(&fleet.stdout)?;
    let measurement = |name| {
        measurements
            .get(name)
            .copied()
            .with_context(|| format!("no {name}"))
    };
    Ok([
        ("agent_kib", measurement("agent_kib")?),
        ("portal_kib", measurement("portal_kib")?),
    ]
    .into())
}

/// Returns a fleet that arrives in two stages. It runs against an external portal.
fn scenario() -> Result<Scenario> {
    let stage = |count, seconds| Stage {
        count,
        over: Duration::from_secs(seconds),
    };
    let arrival = Arrival::Stages(vec![
        stage(INITIAL_AGENTS, 1),
        stage(0, 17),
        stage(ADDED_AGENTS, 3),
    ]);
    let mut scenario = sync_only_scenario(INITIAL_AGENTS + ADDED_AGENTS, arrival, TIME_SCALE)?;
    scenario.warm_up = Duration::ZERO;
    scenario.duration = Duration::from_secs_f64(SETTLED_SECONDS + 1.0);
    Ok(scenario)
}

/// The entry point of the portal process. Prints a line when ready and exits when stdin closes.
pub(crate) fn portal(directory: &Path) -> Result<()> {
    let scenario = scenario()?;
    let [population] = &scenario.populations[..] else {
        bail!("one population");
    };
    let document = scenario.portal.document.as_ref().context("a document")?;
    raise_files_limit();
    let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    let setup = PortalSetup::of(&scenario.portal, scenario.seed, 0);
    let (mut portal, ready) = runtime
        .block_on(WorkerHandle::<EmbeddedPortal>::in_process(setup))
        .map_err(|error| anyhow!(error))?;
    let all = IndexRange {
        first: 0,
        count: population.count,
    };
    let tokens = runtime.block_on(portal.request(MakeTokens::of(population, all)))??;
    let clusters = tokens.iter().map(|token| token.cluster_id.clone());
    let results =
        runtime.block_on(portal.request(SetDocuments::of(document, clusters.collect())))?;
    results.into_iter().collect::<Result<Vec<_>, _>>()?;
    let mut lines = String::new();
    for token in &tokens {
        let line = json!({
            "token": token.token, "cluster_id": token.cluster_id, "node_name": token.node_name,
            "server_id": token.server_id, "boot_image_sha256": token.boot_image_sha256,
        });
        lines.push_str(&format!("{line}\n"));
    }
    let keys: String = ready
        .release_keys
        .iter()
        .map(|key| format!("{key}\n"))
        .collect();
    fs::write(directory.join(TOKENS), lines)?;
    fs::write(directory.join(CA), ready.ca_pem)?;
    fs::write(directory.join(RELEASE_KEYS), keys)?;
    let portal_info = json!({"url": ready.base_url, "process": std::process::id().to_string()});
    fs::write(directory.join(PORTAL), portal_info.to_string())?;
    drop((tokens, scenario));
    writeln!(io::stdout(), "ready")?;
    io::stdin().read_to_end(&mut Vec::new())?;
    Ok(())
}

/// The entry point of the fleet process.
pub(crate) fn fleet(directory: &Path) -> Result<Measurements> {
    let portal_info: serde_json::Value =
        serde_json::from_slice(&fs::read(directory.join(PORTAL))?)?;
    let portal_field = |field: &str| portal_info[field].as_str().map(str::to_owned);
    let process = portal_field("process").context("the portal's process")?;
    let portal = ExternalPortal {
        url: portal_field("url").context("the portal's URL")?,
        is_manager: false,
        api_key: None,
        tokens: Some(TokenSource::File(directory.join(TOKENS))),
        token_command: TokenCommand::default(),
        identities: None,
        release_key: Some(directory.join(RELEASE_KEYS)),
    };
    let mut before = None;
    let mut after = None;
    run(scenario()?, Some(portal), |progress| {
        let is_at = |seconds: f64| progress.seconds.round() == seconds;
        let sample = || {
            anyhow::Ok((
                progress.connected,
                resident_kib("self")?,
                resident_kib(&process)?,
            ))
        };
        if is_at(INITIAL_SETTLED_SECONDS) {
            before = Some(sample());
        } else if is_at(SETTLED_SECONDS) {
            after = Some(sample());
        }
        false
    })?;
    let (connected, own_before, portal_before) = before.context("the run was too short")??;
    ensure!(
        connected == INITIAL_AGENTS,
        "{connected} of {INITIAL_AGENTS} first agents are connected"
    );
    let (connected, own_after, portal_after) = after.context("the run was too short")??;
    ensure!(
        connected == INITIAL_AGENTS + ADDED_AGENTS,
        "{connected} of {} agents are connected",
        INITIAL_AGENTS + ADDED_AGENTS
    );
    Ok([
        ("agent_kib", (own_after - own_before) / ADDED_AGENTS as f64),
        (
            "portal_kib",
            (portal_after - portal_before) / ADDED_AGENTS as f64,
        ),
    ]
    .into())
}
