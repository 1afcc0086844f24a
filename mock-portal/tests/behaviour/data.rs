//! Tests of `--data FILE`: acknowledged changes survive a kill, and unrelated files are not
//! modified.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use mock_portal::clock::Clock;
use mock_portal::store::{self, Data, PersistError, SCHEMA};
use mock_portal::{Config, Server, keys};
use portal_core::control::ClockInput;
use portal_core::{Changes, Portal, PortalNow, Settings};
use protocol::sign::SigningKey;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use redb::{Database, TableDefinition};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::net::TcpStream;
use tokio::sync::Notify;

use crate::client::*;
use crate::program::{PROGRAM, PortalProcess, run_failing};

/// The number of concurrent agents, and the number per cluster.
const AGENTS: usize = 24;
const AGENTS_PER_CLUSTER: usize = 3;
/// The number of times that the portal is killed.
const KILLS: usize = 6;

/// The state that the portal has acknowledged to one agent, plus changes whose response may have
/// been lost.
#[derive(Debug, Clone)]
struct AgentModel {
    agent: Agent,
    /// The enrollment request, once the agent has a token.
    enrollment: Option<Message>,
    enrolled: bool,
    /// The number of syncs that got a 200.
    syncs: u64,
    /// The last successful sync, exactly as sent.
    last_sync: Option<Message>,
    /// A pending rotation: the new key, and whether the portal acknowledged it.
    rotation: Option<(SigningKey, bool)>,
    /// The number of completed rotations.
    rotations: u64,
    /// Acknowledged events by operation.
    events: BTreeMap<String, u64>,
}

/// The changes that the control API has acknowledged.
#[derive(Debug, Default)]
struct Acknowledged {
    generations: BTreeMap<String, u64>,
    operations: BTreeSet<String>,
    unused_tokens: BTreeSet<(String, String, String)>,
}

type Disconnected = io::Error;

/// Sends a request and reads the response. An error means that the portal was killed.
async fn send(stream: &mut TcpStream, message: &Message) -> Result<TestResponse, Disconnected> {
    exchange(stream, message)
        .await
        .ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
}

fn lab_call(method: &'static str, path: &str, body: &Value) -> Message {
    Message {
        method,
        path: format!("/_lab/v1{path}"),
        headers: vec![],
        body: if method == "GET" {
            vec![]
        } else {
            body.to_string().into_bytes()
        },
    }
}

impl AgentModel {
    fn new(number: usize) -> Self {
        let mut agent = Agent::new(&format!("n{number}"));
        agent.cluster = format!("c{}", number / AGENTS_PER_CLUSTER);
        Self {
            agent,
            enrollment: None,
            enrolled: false,
            syncs: 0,
            last_sync: None,
            rotation: None,
            rotations: 0,
            events: BTreeMap::new(),
        }
    }

    /// Gets a token and enrolls. After a kill, the same token is retried whether or not it was used
    /// (ENR-10).
    async fn enroll(
        &mut self,
        agents: &mut TcpStream,
        lab: &mut TcpStream,
    ) -> Result<(), Disconnected> {
        if self.enrollment.is_none() {
            let input = json!({"cluster_id": self.agent.cluster, "node_name": self.agent.node});
            let response = send(lab, &lab_call("POST", "/tokens", &input)).await?;
            let token = response.json()["tokens"][0]["token"]
                .as_str()
                .unwrap()
                .parse();
            self.enrollment = Some(self.agent.enrollment(&token.unwrap()));
        }
        let response = send(agents, self.enrollment.as_ref().unwrap()).await?;
        assert_eq!(response.status, 200, "{response:?}");
        let id = response.json()["agent_id"].as_str().unwrap().to_owned();
        assert!(
            !self.enrolled || id == self.agent.id,
            "the same token produced a different agent"
        );
        self.agent.id = id;
        self.enrolled = true;
        Ok(())
    }

    /// Syncs with the key that the portal has registered. A new key whose registration may have
    /// been lost is tried first.
    async fn sync(
        &mut self,
        agents: &mut TcpStream,
        sync_count: &AtomicU64,
    ) -> Result<Option<String>, Disconnected> {
        if let Some((new, is_registered)) = self.rotation.clone() {
            let old = std::mem::replace(&mut self.agent.key, new);
            let response = send(agents, &self.agent.sync()).await?;
            match response.status_and_code() {
                (200, _) => {
                    self.rotation = None;
                    self.rotations += 1;
                }
                (401, code) => {
                    assert_eq!(code, "bad_signature");
                    assert!(!is_registered, "an acknowledged key was lost");
                    self.agent.key = old;
                    self.rotation = None;
                }
                other => panic!("{other:?}"),
            }
        }
        let request = self.agent.sync();
        let response = send(agents, &request).await?;
        assert_eq!(response.status, 200, "{response:?}");
        self.syncs += 1;
        self.last_sync = Some(request);
        sync_count.fetch_add(1, Relaxed);
        let operation = response.json()["operation"]["id"]
            .as_str()
            .map(str::to_owned);
        Ok(operation)
    }

    async fn rotate(
        &mut self,
        agents: &mut TcpStream,
        rng: &mut StdRng,
    ) -> Result<(), Disconnected> {
        let new = SigningKey::from_seed(rng.random());
        let request = self.agent.rotation(&new);
        self.rotation = Some((new.clone(), false));
        let response = send(agents, &request).await?;
        assert_eq!(response.status, 200, "{response:?}");
        self.rotation = Some((new, true));
        Ok(())
    }

    /// Sends the next events of an operation, sometimes including the final one.
    async fn report(
        &mut self,
        agents: &mut TcpStream,
        operation: &str,
        rng: &mut StdRng,
    ) -> Result<(), Disconnected> {
        let first = self.events.get(operation).copied().unwrap_or(0) + 1;
        // Identical requests within one second would be rejected as replays.
        let message = format!("{:x}", rng.random::<u64>());
        let step = |sequence| json!({"sequence": sequence, "at": "2026-11-30T01:02:03Z", "step": "save", "state": "started", "message": message});
        let mut events: Vec<Value> = (first..first + rng.random_range(1..3)).map(step).collect();
        if rng.random_bool(0.3) {
            let sequence = first + events.len() as u64;
            events.push(json!({"sequence": sequence, "at": "2026-11-30T01:02:03Z", "state": "succeeded", "result": {}}));
        }
        let body = json!({ "events": events }).to_string().into_bytes();
        let path = format!("/agent/v1/operations/{operation}/events");
        let response = send(agents, &self.agent.signed("POST", &path, body)).await?;
        assert_eq!(response.status, 200, "{response:?}");
        let accepted = response.json()["accepted_sequence"].as_u64().unwrap();
        self.events.insert(operation.to_owned(), accepted);
        Ok(())
    }
}

/// Generates load until the portal is killed. Returns only acknowledged changes.
async fn run_agent(
    model: &mut AgentModel,
    urls: (String, String),
    seed: u64,
    sync_count: Arc<AtomicU64>,
    progress: Arc<Notify>,
) -> (Acknowledged, Disconnected) {
    let mut acknowledged = Acknowledged::default();
    let mut rng = StdRng::seed_from_u64(seed);
    let disconnected = agent_loop(
        model,
        &urls,
        &mut rng,
        &sync_count,
        &progress,
        &mut acknowledged,
    )
    .await;
    (acknowledged, disconnected.unwrap_err())
}

async fn agent_loop(
    model: &mut AgentModel,
    (agents, lab): &(String, String),
    rng: &mut StdRng,
    sync_count: &AtomicU64,
    progress: &Notify,
    acknowledged: &mut Acknowledged,
) -> Result<std::convert::Infallible, Disconnected> {
    let mut agents = TcpStream::connect(address(agents)).await?;
    let mut lab = TcpStream::connect(address(lab)).await?;
    if !model.enrolled {
        model.enroll(&mut agents, &mut lab).await?;
    }
    loop {
        let cluster = model.agent.cluster.clone();
        if let Some(operation) = model.sync(&mut agents, sync_count).await? {
            model.report(&mut agents, &operation, rng).await?;
        }
        progress.notify_one();
        match rng.random_range(0..20) {
            0 => model.rotate(&mut agents, rng).await?,
            1 => {
                let call = lab_call("PUT", &format!("/clusters/{cluster}/desired"), &document());
                let response = send(&mut lab, &call).await?;
                let generation = response.json()["generation"].as_u64().unwrap();
                acknowledged.generations.insert(cluster, generation);
            }
            2 => {
                let input = json!({"kind": "snapshot.save", "params": {"name": "x"}});
                let call = lab_call("POST", &format!("/clusters/{cluster}/operations"), &input);
                let response = send(&mut lab, &call).await?;
                acknowledged
                    .operations
                    .insert(response.json()["id"].as_str().unwrap().to_owned());
            }
            3 => {
                let node = format!("spare-{}", rng.random::<u64>());
                let input = json!({"cluster_id": cluster, "node_name": node});
                let response = send(&mut lab, &lab_call("POST", "/tokens", &input)).await?;
                let token = response.json()["tokens"][0]["token"]
                    .as_str()
                    .unwrap()
                    .to_owned();
                acknowledged.unused_tokens.insert((token, cluster, node));
            }
            _ => {}
        }
    }
}

fn document() -> Value {
    json!({
        "release": "2026.11.1", "agent_version": "1.4.0",
        "host": {"snapshot_schedule": "0 */6 * * *", "snapshot_retention": 14, "ingress_mode": "bundled"},
        "maintenance_window": {"days": ["sun"], "start": "02:00", "duration_minutes": 120, "time_zone": "Europe/Berlin"},
        "secrets": {"hcloud_token": "in clear", "s3": {"endpoint": "https://s3.example", "region": "r", "bucket": "b",
            "folder": "f", "access_key": "in clear", "secret_key": "in clear"}},
    })
}

/// Asserts that the portal still has every acknowledged change.
async fn verify(portal: &PortalProcess, fleet: &mut [AgentModel], acknowledged: &Acknowledged) {
    let mut agents = TcpStream::connect(address(portal.url("agents_url")))
        .await
        .unwrap();
    let mut lab = TcpStream::connect(address(portal.url("lab_url")))
        .await
        .unwrap();
    for model in fleet.iter_mut().filter(|model| model.enrolled) {
        let id = &model.agent.id;
        let view = send(
            &mut lab,
            &lab_call("GET", &format!("/agents/{id}"), &Value::Null),
        )
        .await
        .unwrap();
        assert_eq!(view.status, 200, "agent {id} was lost");
        let reports = view.json()["reports"].as_u64().unwrap();
        assert!(
            reports >= model.syncs,
            "{id}: only {reports} of {} reports were stored",
            model.syncs
        );
        // rule SIGN-5: a request that was answered before the kill is still a replay after it.
        if let Some(request) = &model.last_sync {
            let response = send(&mut agents, request).await.unwrap();
            let switched = model.rotation.is_some() || response.status == 401;
            assert!(
                switched || response.status_and_code() == (400, "replayed".to_owned()),
                "{response:?}"
            );
        }
        // rule ENR-10: the token still belongs to this agent, and the original keys get the
        // original response.
        let response = send(&mut agents, model.enrollment.as_ref().unwrap())
            .await
            .unwrap();
        assert_eq!(response.json()["agent_id"], *id, "{response:?}");
        for (operation, accepted) in &model.events {
            let view = send(
                &mut lab,
                &lab_call("GET", &format!("/operations/{operation}"), &Value::Null),
            )
            .await
            .unwrap();
            let stored = view.json()["accepted_sequence"].as_u64().unwrap();
            assert!(
                stored >= *accepted,
                "operation {operation}: only {stored} of {accepted} events were stored"
            );
        }
        model.sync(&mut agents, &AtomicU64::new(0)).await.unwrap();
    }
    for (cluster, generation) in &acknowledged.generations {
        let view = send(
            &mut lab,
            &lab_call("GET", &format!("/clusters/{cluster}/desired"), &Value::Null),
        )
        .await
        .unwrap();
        assert!(
            view.json()["generation"].as_u64().unwrap() >= *generation,
            "{cluster}"
        );
    }
    for operation in &acknowledged.operations {
        let view = send(
            &mut lab,
            &lab_call("GET", &format!("/operations/{operation}"), &Value::Null),
        )
        .await
        .unwrap();
        assert_eq!(view.status, 200, "operation {operation} was lost");
    }
}

/// Returns the seed from `PBX_LAB_SEED`, or a random one.
#[expect(
    clippy::disallowed_methods,
    reason = "tests have no options, and all randomized tests read this variable"
)]
fn seed() -> u64 {
    match std::env::var("PBX_LAB_SEED") {
        Ok(seed) => seed.parse().unwrap(),
        Err(_) => u64::from_le_bytes(keys::settings().unwrap().seed[..8].try_into().unwrap()),
    }
}

/// Repeatedly kills and restarts the portal under a mix of all agent and operator actions. The
/// printed seed reproduces the fleet and the response counts at which kills happen, but not the
/// requests in flight.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn kill_under_load_loses_no_acknowledged_change() {
    let seed = seed();
    eprintln!("PBX_LAB_SEED={seed}");
    let mut rng = StdRng::seed_from_u64(seed);
    let directory = TempDir::new().unwrap();
    let file = directory.path().join("portal.data");
    let options = [
        "--log",
        "warn",
        "--data",
        file.to_str().unwrap(),
        "--data-checkpoint",
        "256",
    ];
    let mut fleet: Vec<AgentModel> = (0..AGENTS).map(AgentModel::new).collect();
    let mut all_acknowledged = Acknowledged::default();
    let mut release_keys = None;
    let sync_count = Arc::new(AtomicU64::new(0));
    for kill in 0..KILLS {
        let portal = PortalProcess::on_free_ports(&options);
        let keys = release_keys.get_or_insert_with(|| portal.ready["release_keys"].clone());
        assert_eq!(
            portal.ready["release_keys"], *keys,
            "the release key survives restarts"
        );
        verify(&portal, &mut fleet, &all_acknowledged).await;

        let progress = Arc::new(Notify::new());
        let kill_at = sync_count.load(Relaxed) + rng.random_range(50..1500);
        let mut tasks = tokio::task::JoinSet::new();
        for (number, mut model) in fleet.drain(..).enumerate() {
            let urls = (
                portal.url("agents_url").to_owned(),
                portal.url("lab_url").to_owned(),
            );
            let sync_count = Arc::clone(&sync_count);
            let progress = Arc::clone(&progress);
            let seed = rng.random();
            tasks.spawn(async move {
                let (acknowledged, disconnected) =
                    run_agent(&mut model, urls, seed, sync_count, progress).await;
                (number, model, acknowledged, disconnected)
            });
        }
        while sync_count.load(Relaxed) < kill_at {
            progress.notified().await;
        }
        drop(portal); // sends SIGKILL
        let mut finished = BTreeMap::new();
        while let Some(joined) = tasks.join_next().await {
            let (number, model, acknowledged, _) = joined.unwrap();
            finished.insert(number, model);
            for (cluster, generation) in acknowledged.generations {
                let highest = all_acknowledged.generations.entry(cluster).or_default();
                *highest = generation.max(*highest);
            }
            all_acknowledged.operations.extend(acknowledged.operations);
            all_acknowledged
                .unused_tokens
                .extend(acknowledged.unused_tokens);
        }
        fleet = finished.into_values().collect();
        let syncs: u64 = fleet.iter().map(|model| model.syncs).sum();
        eprintln!(
            "kill {kill} after {syncs} syncs, {} operations",
            all_acknowledged.operations.len()
        );
    }

    let portal = PortalProcess::on_free_ports(&options);
    verify(&portal, &mut fleet, &all_acknowledged).await;
    // Unused tokens must still be valid.
    let mut agents = TcpStream::connect(address(portal.url("agents_url")))
        .await
        .unwrap();
    assert!(
        !all_acknowledged.unused_tokens.is_empty()
            && !all_acknowledged.operations.is_empty()
            && !all_acknowledged.generations.is_empty()
    );
    assert!(
        fleet.iter().any(|model| model.rotations > 0)
            && fleet.iter().any(|model| !model.events.is_empty())
    );
    for (token, cluster, node) in &all_acknowledged.unused_tokens {
        let mut agent = Agent::new(node);
        agent.cluster.clone_from(cluster);
        let response = send(&mut agents, &agent.enrollment(&token.parse().unwrap()))
            .await
            .unwrap();
        assert_eq!(response.status, 200, "{response:?}");
    }
    let (status, stderr) = portal.stop("-TERM");
    assert!(status.success(), "{stderr}");
}

// rule KEY-4: a full disk is reported immediately and stops the portal, and acknowledged changes
// survive.
#[tokio::test]
async fn key_4_full_disk_stops_portal_without_losing_acknowledged_changes() {
    let directory = TempDir::new().unwrap();
    let file = directory.path().join("portal.data");
    let data = ["--log", "warn", "--data", file.to_str().unwrap()];
    // Limit the file size, in blocks of 512 bytes. Ignoring SIGXFSZ makes writes fail as on a full
    // disk.
    let limited = "trap '' XFSZ; ulimit -f 3072; exec \"$0\" \"$@\"";
    let mut command = Command::new("sh");
    command
        .args(["-c", limited, PROGRAM, "serve"])
        .args(["--listen", "127.0.0.1:0", "--lab", "127.0.0.1:0"])
        .args(data)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let portal = PortalProcess::start(&mut command);
    let mut agents = TcpStream::connect(address(portal.url("agents_url")))
        .await
        .unwrap();
    let mut lab = TcpStream::connect(address(portal.url("lab_url")))
        .await
        .unwrap();
    let mut model = AgentModel::new(0);
    model.enroll(&mut agents, &mut lab).await.unwrap();
    // Send reports close to the size limit to fill the disk quickly.
    let last_response = loop {
        let mut report = model.agent.report();
        report["problems"] = json!(vec!["x".repeat(1000); 200]);
        let request = model
            .agent
            .signed("POST", SYNC, report.to_string().into_bytes());
        match send(&mut agents, &request).await {
            Ok(response) if response.status == 200 => model.syncs += 1,
            last_response => break last_response,
        }
        assert!(model.syncs < 100, "the disk never filled up");
    };
    // The response may be lost when the portal exits, but if it arrives it must be a 503.
    if let Ok(last_response) = last_response {
        assert_eq!(
            last_response.status_and_code(),
            (503, "internal".to_owned())
        );
    }
    let (status, stderr) = portal.wait();
    assert_eq!(status.code(), Some(1), "{stderr}");
    assert!(stderr.contains("cannot be written"), "{stderr}");
    assert!(stderr.contains("free some space"), "{stderr}");
    assert!(model.syncs > 0);

    let portal = PortalProcess::on_free_ports(&data);
    verify(&portal, &mut [model], &Acknowledged::default()).await;
    portal.stop("-TERM");
}

fn config(file: &Path) -> Config {
    let mut config = Config::new(Settings::of_seed(7));
    config.data = Some(Data::new(file));
    config
}

// rule SIGN-5: the replay cache and the clock survive a restart, and entries are retained no longer
// than necessary.
#[tokio::test]
async fn sign_5_replay_cache_and_clock_survive_restart() {
    let directory = TempDir::new().unwrap();
    let file = directory.path().join("portal.data");
    let mut agent = Agent::new("n1");
    let mut last: Option<Message> = None;
    let mut monotonic_ms = 0;
    for checkpoint_bytes in [0, u64::MAX, 0] {
        let mut config = config(&file);
        config.data.as_mut().unwrap().checkpoint_bytes = checkpoint_bytes;
        let running = Server::start(config).await.unwrap();
        let mut stream = TcpStream::connect(address(&running.agents_url))
            .await
            .unwrap();
        assert!(
            running
                .portal
                .latest_monotonic_ms(Clock::start().now().wall)
                >= monotonic_ms
        );
        if let Some(last) = &last {
            let response = send(&mut stream, last).await.unwrap();
            assert_eq!(response.status_and_code(), (400, "replayed".to_owned()));
            assert_eq!(running.control().clock().offset_ms, 40_000);
        } else {
            let control = running.control();
            let input = serde_json::from_value(json!({"offset_ms": 40_000})).unwrap();
            let (_, changes) = control.set_clock(input);
            running.persist(&changes).await.unwrap();
            let input =
                serde_json::from_value(json!({"cluster_id": "c1", "node_name": "n1"})).unwrap();
            let (created, changes) = control.make_tokens(&input).unwrap();
            running.persist(&changes).await.unwrap();
            let request = agent.enrollment(&created.tokens[0].token);
            let response = send(&mut stream, &request).await.unwrap();
            agent.id = response.json()["agent_id"].as_str().unwrap().to_owned();
        }
        let sync = agent.sync();
        let response = send(&mut stream, &sync).await.unwrap();
        assert_eq!(response.status, 200, "{response:?}");
        monotonic_ms = running
            .portal
            .latest_monotonic_ms(Clock::start().now().wall);
        last = Some(sync);
        running.shutdown().await;
    }
}

// rule SIGN-5: if the clock restarted at 0, restored signatures would be retained for the length of
// the previous run.
#[tokio::test]
async fn sign_5_monotonic_clock_continues_after_restart() {
    let directory = TempDir::new().unwrap();
    let file = directory.path().join("portal.data");
    let a_day_ms = 24 * 60 * 60 * 1000;
    let running = Server::start(config(&file)).await.unwrap();
    let later = PortalNow {
        monotonic_ms: a_day_ms,
        ..Clock::start().now()
    };
    let (_, changes) = running
        .portal
        .control(later)
        .set_clock(ClockInput::default());
    running.persist(&changes).await.unwrap();
    running.shutdown().await;

    let running = Server::start(config(&file)).await.unwrap();
    let (_, changes) = running.control().set_clock(ClockInput::default());
    running.persist(&changes).await.unwrap();
    let now = running
        .portal
        .latest_monotonic_ms(Clock::start().now().wall);
    assert!((a_day_ms..a_day_ms + 60_000).contains(&now), "{now}");
    running.shutdown().await;
}

/// Polls a future once and returns whether it is ready.
async fn is_ready(future: &mut (impl Future<Output = Result<(), PersistError>> + Unpin)) -> bool {
    tokio::select! {
        biased;
        result = future => { result.unwrap(); true }
        () = std::future::ready(()) => false,
    }
}

// The delay would outlast the test, so only the other request and the shutdown can end it.
#[tokio::test]
async fn delayed_changes_are_committed_with_urgent_ones_and_at_the_end() {
    let directory = TempDir::new().unwrap();
    let data = Data::new(directory.path().join("portal.data"));
    let open = || {
        let mut settings = Settings::of_seed(7);
        let opened = store::open(&data, &mut settings).unwrap();
        let portal = Arc::new(Portal::new(settings));
        (opened.start(&portal).unwrap(), portal)
    };
    let (store, portal) = open();
    let change = || {
        let control = portal.control(Clock::start().now());
        control.set_clock(ClockInput::default()).1
    };
    let delay = std::time::Duration::from_hours(1);

    let delayed = store.persist_within(&portal, &change(), delay);
    store.persist(&portal, &change()).await.unwrap();
    delayed.await.unwrap();

    let last = store.persist_within(&portal, &change(), delay);
    store.close().await;
    last.await.unwrap();
    let (_, restored) = open();
    assert_eq!(restored.sequence(), 3);
}

// A response may reveal a change that another request has not submitted yet, so it must wait for
// that change too.
#[tokio::test]
async fn response_waits_for_earlier_changes() {
    let directory = TempDir::new().unwrap();
    let file = directory.path().join("portal.data");
    let mut settings = Settings::of_seed(7);
    let opened = store::open(&Data::new(&file), &mut settings).unwrap();
    let portal = Arc::new(Portal::new(settings));
    let store = opened.start(&portal).unwrap();
    let no_changes = Changes::default();
    store.persist(&portal, &no_changes).await.unwrap();

    let control = portal.control(Clock::start().now());
    let (_, first) = control.set_clock(ClockInput::default());
    let (_, second) = control.set_clock(ClockInput::default());
    let mut read = Box::pin(store.persist(&portal, &no_changes));
    let mut later = Box::pin(store.persist(&portal, &second));
    assert!(
        !is_ready(&mut read).await,
        "a read did not wait for earlier changes"
    );
    assert!(
        !is_ready(&mut later).await,
        "the second change was written before the first"
    );
    store.persist(&portal, &first).await.unwrap();
    later.await.unwrap();
    read.await.unwrap();
    store.close().await;
    // Changes submitted after closing are not acknowledged.
    let (_, third) = control.set_clock(ClockInput::default());
    assert_eq!(store.persist(&portal, &third).await, Err(PersistError));
}

#[tokio::test]
async fn restart_does_not_reuse_tokens() {
    let directory = TempDir::new().unwrap();
    let file = directory.path().join("portal.data");
    let mut issued = BTreeSet::new();
    for _ in 0..3 {
        let running = Server::start(config(&file)).await.unwrap();
        let input = serde_json::from_value(json!({"cluster_id": "c1", "node_name": "n1"})).unwrap();
        let (created, changes) = running.control().make_tokens(&input).unwrap();
        // Reset, so that the portal cannot avoid the token by checking for duplicates.
        let (_, reset_changes) = running.control().reset();
        running.persist(&changes).await.unwrap();
        running.persist(&reset_changes).await.unwrap();
        assert!(
            issued.insert(created.tokens[0].token.expose().to_owned()),
            "{issued:?}"
        );
        running.shutdown().await;
    }
}

const ABOUT: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("about");
const OTHER: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("other");

fn database(file: &Path, table: TableDefinition<'_, &str, &[u8]>, about: &Value) {
    let database = Database::create(file).unwrap();
    let write = database.begin_write().unwrap();
    let text = about.to_string();
    write
        .open_table(table)
        .unwrap()
        .insert("about", text.as_bytes())
        .unwrap();
    write.commit().unwrap();
}

#[test]
fn unusable_data_file_is_rejected_unmodified() {
    let newer = SCHEMA + 1;
    type CreateFile = fn(&Path);
    let rows: &[(&str, CreateFile, i32, &[&str])] = &[
        (
            "a text file",
            |file| std::fs::write(file, "# my notes").unwrap(),
            2,
            &["is not a mock-portal data file", "choose another file"],
        ),
        (
            "another database",
            |file| database(file, OTHER, &json!({})),
            2,
            &["another application's database"],
        ),
        (
            "another program's data file",
            |file| database(file, ABOUT, &json!({"program": "x", "schema": 1})),
            2,
            &["it belongs to \"x\""],
        ),
        (
            "a newer version's data file",
            |file| {
                database(
                    file,
                    ABOUT,
                    &json!({"program": "mock-portal", "schema": SCHEMA + 1, "new": true}),
                );
            },
            2,
            &[
                "written by a newer mock-portal",
                &format!("schema is {newer}"),
            ],
        ),
        (
            "a directory",
            |file| std::fs::create_dir(file).unwrap(),
            2,
            &["it is not a regular file", "choose another file"],
        ),
        (
            "a pipe",
            |file| rustix::fs::mkfifoat(rustix::fs::CWD, file, 0o600.into()).unwrap(),
            2,
            &["it is not a regular file"],
        ),
        (
            "a file truncated within the magic number",
            |file| std::fs::write(file, b"redb").unwrap(),
            2,
            &["is damaged: it is truncated", "keep it for inspection"],
        ),
        (
            "a truncated file",
            |file| {
                database(file, OTHER, &json!({}));
                let original = std::fs::read(file).unwrap();
                std::fs::write(file, &original[..300]).unwrap();
            },
            2,
            &["is damaged"],
        ),
        (
            "a file with a partial magic number",
            |file| std::fs::write(file, "redbrick houses").unwrap(),
            2,
            &["is not a mock-portal data file"],
        ),
    ];
    for (label, create_file, code, fragments) in rows {
        let directory = TempDir::new().unwrap();
        let file = directory.path().join("portal.data");
        create_file(&file);
        let read = || file.is_file().then(|| std::fs::read(&file).unwrap());
        let before = read();
        let (exit_code, stderr) = run_failing(&[
            "serve",
            "--listen",
            "127.0.0.1:0",
            "--lab",
            "127.0.0.1:0",
            "--data",
            file.to_str().unwrap(),
        ]);
        assert_eq!(exit_code, Some(*code), "{label}: {stderr}");
        for fragment in *fragments {
            assert!(
                stderr.contains(fragment),
                "{label}: {fragment:?} is not in {stderr:?}"
            );
        }
        assert!(read() == before, "{label} was changed");
    }
}

/// Zeroes each page in turn. redb may hit `unreachable!` on such a file, which must be reported as
/// damage.
#[tokio::test]
async fn zeroed_page_is_reported_as_damage() {
    const PAGE: usize = 4096;
    let directory = TempDir::new().unwrap();
    let file = directory.path().join("portal.data");
    let running = Server::start(config(&file)).await.unwrap();
    let input = serde_json::from_value(json!({"cluster_id": "c1", "node_name": "n", "count": 500}));
    let (_, changes) = running.control().make_tokens(&input.unwrap()).unwrap();
    running.persist(&changes).await.unwrap();
    running.shutdown().await;
    let original = std::fs::read(&file).unwrap();
    let mut damaged = 0;
    for page in 0..original.len() / PAGE {
        let mut corrupted = original.clone();
        corrupted[page * PAGE..(page + 1) * PAGE].fill(0);
        std::fs::write(&file, &corrupted).unwrap();
        match Server::start(config(&file)).await {
            // The page was unused.
            Ok(running) => running.shutdown().await,
            Err(error) => {
                let message = error.to_string();
                let is_reported = message.contains("is damaged")
                    || page == 0 && message.contains("is not a mock-portal data file");
                assert!(is_reported, "page {page}: {message}");
                damaged += 1;
            }
        }
    }
    assert!(damaged > 0);
}

/// Wherever the first start is interrupted, the next one either uses the file or creates it again.
#[test]
fn killed_first_start_does_not_block_next_start() {
    for _ in 0..20 {
        let directory = TempDir::new().unwrap();
        let file = directory.path().join("portal.data");
        let data = ["--data", file.to_str().unwrap()];
        let serve_args = ["serve", "--listen", "127.0.0.1:0", "--lab", "127.0.0.1:0"];
        let mut first = Command::new(env!("CARGO_BIN_EXE_mock-portal"))
            .args([&serve_args[..], &data].concat())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        // Kill the portal as soon as it has created any file.
        while std::fs::read_dir(directory.path())
            .unwrap()
            .next()
            .is_none()
        {
            std::thread::yield_now();
        }
        first.kill().unwrap();
        first.wait().unwrap();
        PortalProcess::on_free_ports(&data).stop("-TERM");
    }
}

#[test]
fn data_file_is_exclusive_and_retains_release_key() {
    use std::os::unix::fs::PermissionsExt as _;
    let directory = TempDir::new().unwrap();
    let file = directory.path().join("portal.data");
    let data = ["--data", file.to_str().unwrap()];
    // Create the file beforehand, readable by other users.
    std::fs::write(&file, "").unwrap();
    let portal = PortalProcess::on_free_ports(&data);
    let mode = std::fs::metadata(&file).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600, "the file contains plaintext secrets");
    let serve_args = ["serve", "--listen", "127.0.0.1:0", "--lab", "127.0.0.1:0"];
    let (code, stderr) = run_failing(&[&serve_args[..], &data].concat());
    assert_eq!(code, Some(1), "{stderr}");
    assert!(stderr.contains("in use by another portal"), "{stderr}");

    let first = portal.ready["release_keys"].clone();
    portal.stop("-TERM");
    let portal = PortalProcess::on_free_ports(&data);
    assert_eq!(portal.ready["release_keys"], first);
    portal.stop("-TERM");

    let key = directory.path().join("release.key");
    std::fs::write(&key, keys::write(&SigningKey::from_seed([9; 32])).as_str()).unwrap();
    let key_args = ["--release-key", key.to_str().unwrap()];
    let (code, stderr) = run_failing(&[&serve_args[..], &data, &key_args].concat());
    assert_eq!(code, Some(2), "{stderr}");
    assert!(stderr.contains("omit --release-key"), "{stderr}");
}
