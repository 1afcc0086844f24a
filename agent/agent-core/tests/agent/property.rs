//! Property test with random portal responses and node faults. The agent must never panic, spin or
//! repeat a request too often, and must converge once the faults stop. A failing seed is printed.

use std::collections::HashMap;
use std::sync::Arc;

use agent_core::machine::{Evidence, Unreachable};
use agent_core::pbx::TaskOutput;
use agent_core::seed::{Purpose, Seed, SeededRng};
use agent_core::time::Monotonic;
use protocol::dialect::Dialect;
use protocol::endpoint::Endpoint;
use protocol::json::RawJson;
use protocol::pbx::call::{ErrorResponse, Reply, Request, ResponseBody, RetryAfter};
use protocol::pbx::operation::{
    ClusterRestoreParams, EventsResponse, NoParams, OperationKind, OperationOffer, Params,
    SnapshotSource,
};
use protocol::pbx::rotate::RotateKeyResponse;
use protocol::pbx::sync::{DesiredState, SyncResponse};
use protocol::problem::ProblemCode;
use protocol::sign::SigningKey;
use protocol::time::Timestamp;
use serde_json::value::RawValue;

use crate::operations::save;
use crate::world::{
    SentRequest, World, api_down, broken_reply, desired, document, enroll_response,
    error_with_status, failure, healthy, keys, manifest, offer, proxy_page, signed, signed_by,
};

struct FaultGenerator {
    rng: SeededRng,
}

impl FaultGenerator {
    fn below(&mut self, count: u64) -> u64 {
        self.rng.between(0, count - 1)
    }

    fn happens(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }

    fn pick<T: Clone>(&mut self, from: &[T]) -> T {
        from[usize::try_from(self.below(from.len() as u64)).unwrap()].clone()
    }

    fn error_response(&mut self) -> ErrorResponse {
        let code = self.pick(ProblemCode::ALL);
        let status = if self.happens(80) {
            code.status()
        } else {
            self.pick(&[204, 302, 400, 401, 404, 409, 426, 429, 500, 503])
        };
        let time = Timestamp::from_unix_ms(i64::try_from(self.below(4_000_000_000_000)).unwrap());
        let seconds = self.pick(&[0, 1, 7, 90, u64::MAX]);
        let retry_after = self.pick(&[
            RetryAfter::Absent,
            RetryAfter::Absent,
            RetryAfter::Unreadable("soon".into()),
            RetryAfter::Seconds(seconds),
            RetryAfter::At(time),
            RetryAfter::Longer {
                seconds,
                until: time,
            },
        ]);
        let portal_time = if self.happens(50) { Some(time) } else { None };
        let is_json = self.happens(90);
        let code = if is_json && self.happens(90) {
            Some(code)
        } else {
            None
        };
        ErrorResponse {
            portal_time,
            retry_after,
            date: if self.happens(30) { Some(time) } else { None },
            has_age: self.happens(20),
            is_json,
            is_empty: !is_json && self.happens(50),
            ..error_with_status(status, code)
        }
    }

    fn document(&mut self) -> RawJson {
        let generation = 1 + self.below(4);

        match self.below(5) {
            0 => DesiredState {
                release: "2026.12.1".parse().unwrap(),
                ..desired(generation)
            }
            .to_raw(),
            1 => {
                let unsealed = document(generation).get().replace("sealed", "opened");
                RawValue::from_string(unsealed).unwrap().into()
            }
            2 => RawJson::of(&[1, 2]),
            _ => document(generation),
        }
    }

    fn operation(&mut self) -> OperationOffer {
        let id = format!("op_{}", self.below(4));
        let snapshot = "nightly".parse().unwrap();
        match self.below(4) {
            0 => save(&id),
            1 => offer(&id, &Params::AgentRotateKey(NoParams {})),
            2 => offer(
                &id,
                &Params::ClusterRestore(ClusterRestoreParams {
                    snapshot,
                    source: SnapshotSource::Local,
                    token_hash: None,
                }),
            ),
            _ => OperationOffer {
                kind: OperationKind::Unknown("x".into()),
                ..save(&id)
            },
        }
    }

    /// A 200 response with random content.
    fn success_body(&mut self, world: &World, call: &SentRequest) -> ResponseBody {
        match &call.call.request {
            Request::Enroll(_) => ResponseBody::Enroll(Arc::new(enroll_response())),
            Request::Sync(_) => ResponseBody::Sync(Arc::new(SyncResponse {
                portal_time: world.time(),
                desired: if self.happens(60) {
                    Some(self.document())
                } else {
                    None
                },
                operation: if self.happens(60) {
                    Some(self.operation())
                } else {
                    None
                },
            })),
            Request::Events { .. } => ResponseBody::Events(EventsResponse {
                accepted_sequence: self.below(12),
            }),
            Request::Manifest(release) => {
                let valid = manifest(release.as_str(), self.below(3), "1.4.0");
                ResponseBody::Manifest(match self.below(3) {
                    0 => signed_by(&SigningKey::from_seed([3; 32]), &valid),
                    _ => signed(&valid),
                })
            }
            Request::RotateKey(request) => {
                let key = if self.happens(80) {
                    request.signing_key
                } else {
                    keys(99).signing
                };
                ResponseBody::RotateKey(RotateKeyResponse {
                    active_key_id: key.key_id(),
                })
            }
        }
    }

    fn response(&mut self, world: &World, call: &SentRequest) -> Result<Reply, Unreachable> {
        match self.below(10) {
            0 => Err(Unreachable {
                why: "reset".into(),
            }),
            1 => Ok(broken_reply()),
            2 => Ok(Reply::Refused(proxy_page(
                self.pick(&[302, 401, 403, 404, 502]),
            ))),
            3 | 4 => Ok(Reply::Refused(self.error_response())),
            // Revocations must stay rare, or the agent would be idle for most of the run.
            5 => Ok(Reply::Refused(error_with_status(
                400,
                Some(self.pick(&[ProblemCode::Replayed, ProblemCode::InvalidRequest])),
            ))),
            _ => Ok(Reply::Done(self.success_body(world, call))),
        }
    }

    fn inject_fault(&mut self, world: &mut World) {
        match self.below(12) {
            0 => world.crash(),
            1 => {
                world.crash_in_store = Some((
                    world.stores + 1 + usize::try_from(self.below(3)).unwrap(),
                    self.happens(50),
                ));
            }
            2 => world.shift_wall_clock(self.pick(&[-86_400_000, -1_000, 5_000, 7_200_000])),
            3 => world.disk_is_full = true,
            4 => world.disk_is_full = false,
            5 => world.node.observation = self.pick(&[api_down(), healthy()]),
            6 => world.node.failures.push((
                self.pick(&["WriteSecrets", "SaveSnapshot", "MakeKeys", "StopK3s"]),
                failure("no"),
            )),
            7 => world.node.undecryptable = self.pick(&[None, Some("secrets.hcloud_token")]),
            _ => {}
        }
        let evidence = [
            Evidence::NotStarted,
            Evidence::Completed(TaskOutput::Plain),
            Evidence::Unclear("half".into()),
        ];
        world.node.evidence = Some(self.pick(&evidence));
    }
}

/// Checks the invariants that are visible in the agent's requests.
#[derive(Default)]
struct RequestChecker {
    rejections: HashMap<(String, Vec<u8>), u32>,
    failed_at: Option<Monotonic>,
    calls: Vec<Monotonic>,
}

impl RequestChecker {
    fn on_request(&mut self, call: &SentRequest) {
        let now = call.at.monotonic;
        // rule ANS-10
        if let Some(failed_at) = self.failed_at {
            assert!(
                now.since(failed_at).as_millis() >= 1_000,
                "again after {:?}",
                now.since(failed_at)
            );
        }
        self.calls.push(now);
        let recent = self
            .calls
            .iter()
            .rev()
            .take_while(|at| now.since(**at).as_secs() < 10)
            .count();
        assert!(recent <= 20, "{recent} calls in ten seconds");
        // rule ANS-2
        let times = self
            .rejections
            .get(&request_key(call))
            .copied()
            .unwrap_or(0);
        assert!(times < 3, "rejected {times} times: {:?}", call.call.request);
    }

    fn on_response(
        &mut self,
        world: &World,
        call: &SentRequest,
        response: &Result<Reply, Unreachable>,
    ) {
        self.failed_at = if matches!(response, Ok(Reply::Done(_))) {
            None
        } else {
            Some(world.now.monotonic)
        };
        if matches!(response, Ok(Reply::Refused(error)) if error.status == 400) {
            *self.rejections.entry(request_key(call)).or_default() += 1;
        }
    }

    fn reset(&mut self) {
        *self = Self::default();
    }
}

fn request_key(call: &SentRequest) -> (String, Vec<u8>) {
    (call.call.request.path(&Dialect::default()), call.body())
}

fn run_seed(seed: u64) {
    let mut faults = FaultGenerator {
        rng: Seed(seed).child(Purpose::Tickets),
    };
    let mut world = if faults.happens(30) {
        World::fresh()
    } else {
        World::enrolled()
    };
    let mut checker = RequestChecker::default();
    for _ in 0..60 {
        let boots = world.boots();
        faults.inject_fault(&mut world);
        // With a full disk, an enrollment never makes a request, so limit the number of wakes.
        let call = world.next_call_in(20);
        if world.has_crashed() {
            world.crash();
        }
        if world.boots() != boots {
            checker.reset();
        }
        let Some(call) = call.filter(|_| world.in_flight_endpoint().is_some()) else {
            if world.agent.is_idle() {
                world.crash();
                checker.reset();
            }
            continue;
        };
        checker.on_request(&call);
        let response = faults.response(&world, &call);
        checker.on_response(&world, &call, &response);
        world.advance_ms(faults.below(3_000));
        checker.failed_at = checker.failed_at.map(|_| world.now.monotonic);
        world.reply(response);
    }
    // rule ANS-2: after its third 400, a manifest is requested again only after a restart.
    let manifest_path = Request::Manifest(desired(9).release).path(&Dialect::default());
    if checker
        .rejections
        .iter()
        .any(|((path, _), times)| *path == manifest_path && *times >= 3)
    {
        world.crash();
    }
    assert_converges(&mut world);
}

/// Stops all faults, and checks that an agent that is not idle applies the newest document and
/// delivers all events.
fn assert_converges(world: &mut World) {
    world.disk_is_full = false;
    world.node.observation = healthy();
    world.node.failures.clear();
    world.node.undecryptable = None;
    world.crash_in_store = None;
    if world.has_crashed() {
        world.crash();
    }
    world.node.evidence = Some(Evidence::NotStarted);
    let newest = document(9);
    for _ in 0..120 {
        let Some(call) = world.next_call() else {
            assert!(
                world.agent.is_idle(),
                "the agent sends nothing but is not idle"
            );
            return;
        };
        match call.call.request {
            Request::Sync(_) => world.respond_to_sync(Some(&newest), None),
            Request::Manifest(ref release) => {
                let signed = signed(&manifest(release.as_str(), 100, "1.4.0"));
                world.respond(ResponseBody::Manifest(signed));
            }
            _ => world.respond_ok(),
        }
    }
    world.settle();
    let disk = &world.disk;
    assert!(
        disk.in_force && disk.applied_generation.0 == 9,
        "{:?}",
        disk.document
    );
    assert!(
        disk.operation.is_none() && disk.outbox.is_empty(),
        "{:?} {:?}",
        disk.operation,
        disk.outbox
    );
    assert!(
        disk.identity
            .as_ref()
            .is_some_and(|identity| identity.agent_id.as_str() == "agt_1")
    );
}

// rules ANS-2, ANS-10, OPS-2, OPS-8
// A bad binary was downloaded in a loop: https://github.com/elastic/elastic-agent/issues/3914
#[test]
fn ans_10_random_faults_cause_no_tight_loop_or_stall() {
    for seed in 0..2_000 {
        let outcome = std::panic::catch_unwind(|| run_seed(seed));
        assert!(outcome.is_ok(), "seed {seed} fails: run run_seed({seed})");
    }
}

/// The random responses lead the agent to request every endpoint.
#[test]
fn random_portal_covers_all_endpoints() {
    let mut requested = std::collections::HashSet::new();
    for seed in 0..50 {
        let mut faults = FaultGenerator {
            rng: Seed(seed).child(Purpose::Tickets),
        };
        let mut world = World::fresh();
        for _ in 0..60 {
            let Some(call) = world.next_call() else { break };
            requested.insert(call.endpoint());
            let body = faults.success_body(&world, &call);
            world.respond(body);
        }
    }
    for endpoint in [
        Endpoint::Enroll,
        Endpoint::Sync,
        Endpoint::Events,
        Endpoint::Manifest,
        Endpoint::RotateKey,
    ] {
        assert!(requested.contains(&endpoint), "{endpoint}");
    }
}
