//! Property tests: replaying the changes reproduces the state, and no input makes the portal panic.

use std::sync::Arc;

use portal_core::control::{ClockInput, OperationInput, TokenLine};
use portal_core::{Changes, Portal, PortalResponse, Snapshot, TypedCall};
use proptest::prelude::*;
use proptest::test_runner::TestCaseError;
use protocol::dialect::Dialect;
use protocol::id::OperationId;
use protocol::pbx::call::Request;
use protocol::pbx::operation::EventState;
use protocol::sign::SigningKey;
use protocol::time::{Timestamp, UnixSeconds};
use serde_json::json;

use crate::lab::*;

/// An action on the portal. Indices wrap around to the number of existing items.
#[derive(Debug, Clone)]
enum Event {
    Token {
        cluster: u8,
        node: u8,
    },
    Enroll {
        token: u8,
        keys: u8,
    },
    Sync {
        agent: u8,
        is_leader: bool,
        ahead_s: i64,
    },
    Replay,
    Rotate {
        agent: u8,
        keys: u8,
    },
    SwitchKeys {
        agent: u8,
    },
    Events {
        agent: u8,
        operation: u8,
        first: u64,
        count: u64,
        last: bool,
    },
    Manifest {
        agent: u8,
    },
    Desired {
        cluster: u8,
    },
    Operation {
        cluster: u8,
        kind: u8,
        target: Option<u8>,
    },
    Release {
        version: u8,
    },
    Revoke {
        agent: u8,
    },
    Clock {
        offset_ms: i64,
    },
    Hetzner {
        server: u8,
        reachable: bool,
    },
    Advance {
        seconds: u16,
    },
    Reset,
    Restart,
}

fn any_event() -> impl Strategy<Value = Event> {
    let small_index = 0_u8..6;
    prop_oneof![
        4 => (0_u8..3, small_index.clone()).prop_map(|(cluster, node)| Event::Token { cluster, node }),
        6 => (small_index.clone(), small_index.clone()).prop_map(|(token, keys)| Event::Enroll { token, keys }),
        16 => (small_index.clone(), any::<bool>(), prop_oneof![Just(0), -70_i64..70]).prop_map(|(agent, is_leader, ahead_s)| Event::Sync { agent, is_leader, ahead_s }),
        3 => Just(Event::Replay),
        4 => (small_index.clone(), 6_u8..12).prop_map(|(agent, keys)| Event::Rotate { agent, keys }),
        3 => small_index.clone().prop_map(|agent| Event::SwitchKeys { agent }),
        6 => (small_index.clone(), small_index.clone(), 1_u64..6, 0_u64..4, any::<bool>())
            .prop_map(|(agent, operation, first, count, last)| Event::Events { agent, operation, first, count, last }),
        2 => small_index.clone().prop_map(|agent| Event::Manifest { agent }),
        3 => (0_u8..3).prop_map(|cluster| Event::Desired { cluster }),
        4 => (0_u8..3, 0_u8..4, prop::option::of(small_index.clone())).prop_map(|(cluster, kind, target)| Event::Operation { cluster, kind, target }),
        1 => (0_u8..3).prop_map(|version| Event::Release { version }),
        2 => small_index.clone().prop_map(|agent| Event::Revoke { agent }),
        1 => (small_index, any::<bool>()).prop_map(|(server, reachable)| Event::Hetzner { server, reachable }),
        1 => (-200_000_i64..200_000).prop_map(|offset_ms| Event::Clock { offset_ms }),
        6 => prop_oneof![0_u16..5, 100_u16..300, Just(40_000)].prop_map(|seconds| Event::Advance { seconds }),
        1 => Just(Event::Reset),
        1 => Just(Event::Restart),
    ]
}

/// A portal, and the client-side state of the test.
struct World {
    lab: Lab,
    tokens: Vec<TokenLine>,
    agents: Vec<Agent>,
    next_keys: Vec<Option<Agent>>,
    operations: Vec<OperationId>,
    last_request: Option<TestRequest>,
    responses: Vec<PortalResponse>,
}

fn pick<T: Clone>(items: &[T], index: u8) -> Option<T> {
    (!items.is_empty()).then(|| items[usize::from(index) % items.len()].clone())
}

impl World {
    fn new() -> Self {
        let lab = Lab::new();
        Self {
            lab,
            tokens: vec![],
            agents: vec![],
            next_keys: vec![],
            operations: vec![],
            last_request: None,
            responses: vec![],
        }
    }

    fn send(&mut self, raw: TestRequest) {
        let response = self.lab.send(&raw);
        self.last_request = Some(raw);
        self.responses.push(response);
    }

    fn apply(&mut self, action: Event) {
        match action {
            Event::Token { cluster, node } => {
                let token = self
                    .lab
                    .token(&format!("clu_{cluster}"), &format!("n-{node}"));
                self.tokens.push(token);
            }
            Event::Enroll { token, keys } => {
                let Some(token) = pick(&self.tokens, token) else {
                    return;
                };
                let mut agent = Agent::new(&token, keys);
                self.send(TestRequest::unsigned(Request::Enroll(Arc::new(
                    agent.enrollment(&token.token),
                ))));
                if self
                    .responses
                    .last()
                    .is_some_and(|response| response.status() == 200)
                {
                    agent.enrolled = self.responses.last().map(expect_enrolled);
                    self.agents.push(agent);
                    self.next_keys.push(None);
                }
            }
            Event::Sync {
                agent,
                is_leader,
                ahead_s,
            } => {
                let Some(mut agent) = pick(&self.agents, agent) else {
                    return;
                };
                agent.leader = is_leader;
                let at = UnixSeconds(self.lab.seconds().0.saturating_add_signed(ahead_s));
                let request = Request::Sync(Arc::new(agent.report()));
                self.send(TestRequest::signed(&agent, &request, at));
            }
            Event::Replay => {
                if let Some(raw) = self.last_request.take() {
                    self.send(raw);
                }
            }
            Event::Rotate { agent, keys } => {
                let Some(old) = pick(&self.agents, agent) else {
                    return;
                };
                let new = old.with_keys(keys);
                let request = Request::RotateKey(Arc::new(old.rotation_to(&new)));
                let raw = self.lab.sign(&old, &request);
                self.send(raw);
                let index = usize::from(agent) % self.agents.len();
                self.next_keys[index] = Some(new);
            }
            Event::SwitchKeys { agent } => {
                if !self.agents.is_empty() {
                    let index = usize::from(agent) % self.agents.len();
                    if let Some(new) = self.next_keys[index].take() {
                        self.agents[index] = new;
                    }
                }
            }
            Event::Events {
                agent,
                operation,
                first,
                count,
                last,
            } => {
                let (Some(agent), Some(id)) =
                    (pick(&self.agents, agent), pick(&self.operations, operation))
                else {
                    return;
                };
                let mut events: Vec<_> = (first..first + count)
                    .map(|n| {
                        event(
                            n,
                            Some(protocol::pbx::operation::Step::Save),
                            EventState::Started,
                        )
                    })
                    .collect();
                if last {
                    events.push(final_event(first + count, json!({})));
                }
                let response = self.lab.events(&agent, &id, events);
                self.responses.push(response);
            }
            Event::Manifest { agent } => {
                let Some(agent) = pick(&self.agents, agent) else {
                    return;
                };
                let raw = self.lab.sign(
                    &agent,
                    &Request::Manifest("2026.11.1".parse().expect("the version is valid")),
                );
                self.send(raw);
            }
            Event::Desired { cluster } => {
                let id = cluster_id(&format!("clu_{cluster}"));
                if let Ok((_, changes)) = self
                    .lab
                    .portal
                    .control(self.lab.now)
                    .set_desired(&id, desired())
                {
                    self.lab.changes.push(changes);
                }
            }
            Event::Operation {
                cluster,
                kind,
                target,
            } => {
                let (kind, params) = [
                    ("snapshot.save", json!({"name": "x"})),
                    (
                        "server.rejoin",
                        json!({"server_url": "https://x", "token": "CANARY"}),
                    ),
                    ("agent.rotate_key", json!({})),
                    ("node.levitate", json!({"x": [1]})),
                ][usize::from(kind)]
                .clone();
                let input = json!({"kind": kind, "params": params, "target": target.map(|node| format!("n-{node}"))});
                let input: OperationInput =
                    serde_json::from_str(&input.to_string()).expect("the operation is valid");
                let id = cluster_id(&format!("clu_{cluster}"));
                if let Ok((posted, changes)) = self
                    .lab
                    .portal
                    .control(self.lab.now)
                    .post_operation(&id, input)
                {
                    self.lab.changes.push(changes);
                    self.operations.push(posted.id);
                }
            }
            Event::Release { version } => {
                let payload = json!({
                    "version": format!("2027.{version}"), "created_at": "2027-01-01T00:00:00Z", "floor": 14,
                    "template_engine": "minijinja", "agent": {"version": "2.0.0", "artifacts": []},
                    "image": {"k3s_version": "v1", "artifacts": []}, "addons": []});
                let control = self.lab.portal.control(self.lab.now);
                let (_, changes) = control
                    .publish_release(payload.to_string().as_bytes())
                    .expect("the manifest is valid");
                self.lab.changes.push(changes);
            }
            Event::Revoke { agent } => {
                let Some(agent) = pick(&self.agents, agent) else {
                    return;
                };
                if let Ok((_, changes)) = self.lab.portal.control(self.lab.now).revoke(agent.id()) {
                    self.lab.changes.push(changes);
                }
            }
            Event::Clock { offset_ms } => {
                let input = ClockInput {
                    offset_ms,
                    drift_ppm: offset_ms % 1000,
                };
                let (_, changes) = self.lab.portal.control(self.lab.now).set_clock(input);
                self.lab.changes.push(changes);
            }
            Event::Hetzner { server, reachable } => self
                .lab
                .set_hetzner_server(4200 + u64::from(server), json!({"reachable": reachable})),
            Event::Advance { seconds } => self.lab.advance_secs(i64::from(seconds)),
            Event::Reset => {
                let (_, changes) = self.lab.portal.control(self.lab.now).reset();
                self.lab.changes.push(changes);
            }
            Event::Restart => {
                let changes = self.lab.portal.control(self.lab.now).restart_without_data();
                self.lab.changes.push(changes);
            }
        }
    }
}

/// Serializes the recorded changes and replays them on a new portal.
fn restored(world: &World) -> Result<Portal, TestCaseError> {
    let portal = Portal::new(world.lab.portal.settings().clone());
    let mut last = 0;
    for changes in world
        .lab
        .changes
        .iter()
        .filter(|changes| !changes.changes.is_empty())
    {
        prop_assert_eq!(changes.sequence, last + 1, "sequence numbers have no gaps");
        last = changes.sequence;
        let json = serde_json::to_string(changes).expect("changes serialize");
        let parsed: Changes = serde_json::from_str(&json).expect("changes deserialize");
        prop_assert_eq!(&parsed, changes);
        portal.restore(&parsed);
    }
    Ok(portal)
}

/// Rebuilds the portal from a serialized snapshot of the first half of the changes, and replays the
/// second half.
fn restored_from_snapshot(world: &World) -> Portal {
    let settings = world.lab.portal.settings();
    let changes = &world.lab.changes;
    let (before, after) = changes.split_at(changes.len() / 2);
    let first = Portal::new(settings.clone());
    before.iter().for_each(|changes| first.restore(changes));
    let Snapshot {
        sequence,
        shards,
        shared,
    } = first.snapshot();
    assert_eq!(sequence, first.sequence());
    let parse = |text: String| serde_json::from_str(&text).expect("the shard deserializes");
    let shards = shards.iter().map(|shard| parse(to_json(shard))).collect();
    let shared = serde_json::from_str(&to_json(&shared)).expect("the shared state deserializes");
    let portal = Portal::new(settings.clone());
    let snapshot = Snapshot {
        sequence,
        shards,
        shared,
    };
    portal
        .load_snapshot(snapshot)
        .expect("the shard counts match");
    after.iter().for_each(|changes| portal.restore(changes));
    assert_eq!(portal.sequence(), world.lab.portal.sequence());
    let wall = Timestamp::from_unix_ms(0);
    assert_eq!(
        portal.latest_monotonic_ms(wall),
        world.lab.portal.latest_monotonic_ms(wall)
    );
    portal
}

fn to_json(value: &impl serde::Serialize) -> String {
    serde_json::to_string(value).expect("the snapshot serializes")
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    // rule SIGN-5, rule OPS-8, rule OPS-9: serializing and replaying the changes reproduces the
    // state.
    #[test]
    fn replaying_changes_reproduces_state(events in prop::collection::vec(any_event(), 1..120)) {
        let mut world = World::new();
        for event in events {
            world.apply(event);
        }
        let restored = restored(&world)?;
        prop_assert!(restored.has_same_state(&world.lab.portal));
        prop_assert!(restored_from_snapshot(&world).has_same_state(&restored));
        // The restored portal also responds like the original.
        let mut second = Lab { portal: restored, now: world.lab.now, changes: vec![] };
        world.lab.advance_secs(1);
        second.advance_secs(1);
        for agent in &world.agents {
            let mut one = agent.clone();
            let mut other = agent.clone();
            let one = world.lab.sync(&mut one);
            let other = second.sync(&mut other);
            prop_assert_eq!(outcome(&one), outcome(&other));
        }
    }

    // The same seed and calls yield identical responses, including the sealed boxes.
    #[test]
    fn same_seed_gives_same_responses(events in prop::collection::vec(any_event(), 1..40)) {
        let run = || {
            let mut world = World::new();
            for event in events.clone() {
                world.apply(event);
            }
            let encoded: Vec<_> = world.responses.iter().map(|response| response.encode(&Dialect::default())).collect();
            (encoded, world.lab.changes)
        };
        prop_assert_eq!(run(), run());
    }

    // Any body and headers get a response, and an unauthenticated request never gets 200.
    #[test]
    fn arbitrary_requests_do_not_panic(
        method in prop_oneof![Just("POST".to_owned()), Just("GET".to_owned()), any::<String>()],
        target in prop_oneof![
            Just("/agent/v1/enroll".to_owned()), Just("/agent/v1/sync".to_owned()), Just("/agent/v1/rotate-key".to_owned()),
            "/agent/v1/operations/[a-z/._%]{0,10}/events", "/agent/v1/releases/[a-z0-9/._%]{0,10}/manifest", any::<String>()
        ],
        id in prop_oneof![Just(None), "[a-zA-Z0-9_-]{1,64}".prop_map(Some), any::<String>().prop_map(Some)],
        at in prop_oneof![Just("1796000523".to_owned()), any::<String>()],
        signature in prop_oneof![Just("A".repeat(86) + "=="), any::<String>()],
        body in prop_oneof![prop::collection::vec(any::<u8>(), 0..300), "[\\[\\]{}\":,a0 ]{0,80}".prop_map(String::into_bytes)],
    ) {
        let mut lab = Lab::new();
        let agent = lab.agent("clu_a", "node-a", 1);
        let id = id.unwrap_or_else(|| agent.id().to_string());
        let mut headers = vec![("content-type".to_owned(), b"application/json".to_vec())];
        for (name, value) in [("pbx-agent-id", id), ("pbx-timestamp", at), ("pbx-signature", signature)] {
            headers.push((name.to_owned(), value.into_bytes()));
        }
        let response = lab.send(&TestRequest { method, target, headers, body, too_large: false });
        prop_assert_ne!(response.status(), 200);
        prop_assert_eq!(response.agent, None);
    }
}

// Concurrent syncs lose no report and get unique sequence numbers.
#[test]
fn concurrent_requests_lose_no_changes() {
    let mut lab = Lab::new();
    let agents: Vec<Agent> = (0..8)
        .map(|n| lab.agent(&format!("clu_{n}"), "n", n))
        .collect();
    let portal = &lab.portal;
    let now = lab.now;
    let sequences: Vec<u64> = std::thread::scope(|scope| {
        let threads: Vec<_> = agents
            .iter()
            .map(|agent| {
                scope.spawn(move || {
                    let mut agent = agent.clone();
                    let call = |n: u64, agent: &mut Agent| TypedCall {
                        agent: Some(agent.id().clone()),
                        key: agent.signing.public(),
                        at: UnixSeconds((START_MS / 1000) as u64),
                        fingerprint: u128::from(n).to_le_bytes(),
                        request: Request::Sync(Arc::new(agent.report())),
                    };
                    let calls = (0..200).map(|n| portal.respond_typed(call(n, &mut agent), now));
                    calls
                        .map(|(response, changes)| {
                            assert_eq!(response.status(), 200);
                            changes.sequence
                        })
                        .collect::<Vec<_>>()
                })
            })
            .collect();
        threads
            .into_iter()
            .flat_map(|thread| thread.join().unwrap())
            .collect()
    });
    let mut sorted = sequences.clone();
    sorted.sort_unstable();
    sorted.dedup();
    assert_eq!(sorted.len(), sequences.len(), "sequence numbers are unique");
    let page = portal.control(now).agents(&Default::default()).unwrap();
    assert_eq!(
        page.agents.iter().map(|agent| agent.reports).sum::<u64>(),
        1600
    );
}

// A typed call with the wrong key is rejected like a raw request.
#[test]
fn sign_6_typed_call_requires_agents_own_key() {
    let mut lab = Lab::new();
    let mut agent = lab.agent("clu_a", "node-a", 1);
    let request = Request::Sync(Arc::new(agent.report()));
    let at = lab.seconds();
    let valid = TypedCall {
        agent: Some(agent.id().clone()),
        key: agent.signing.public(),
        at,
        fingerprint: [1; 16],
        request,
    };
    let wrong_key = TypedCall {
        key: SigningKey::from_seed([8; 32]).public(),
        ..valid.clone()
    };
    let anonymous = TypedCall {
        agent: None,
        ..valid.clone()
    };
    let unknown = TypedCall {
        agent: Some("agt_unknown".parse().unwrap()),
        ..valid.clone()
    };
    for (call, expected) in [
        (wrong_key, "401 bad_signature"),
        (anonymous, "401 bad_signature"),
        (unknown, "401 unknown_agent"),
        (valid, "200"),
    ] {
        assert_eq!(outcome(&lab.send_typed(call)), expected);
    }
}
