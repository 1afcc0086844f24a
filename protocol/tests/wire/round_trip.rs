//! Property tests: every message survives serialization and parsing, with any content.

#![expect(
    clippy::unwrap_used,
    reason = "a failed unwrap reports the offending line"
)]

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::str::FromStr;
use std::sync::Arc;

use proptest::collection::{btree_map, vec};
use proptest::option::of;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use protocol::dialect::{Dialect, Message};
use protocol::hash::Sha256Hex;
use protocol::id::{Arch, EnrollmentToken, Generation, KeyId, ServerId};
use protocol::json;
use protocol::json::RawJson;
use protocol::pbx::ProtocolVersion;
use protocol::pbx::cache::{LastReport, RequestWriter};
use protocol::pbx::call::Request;
use protocol::pbx::enroll::{
    BootstrapSecrets, EnrollRequest, EnrollResponse, FirstManifest, K3sBootstrap, S3Access,
};
use protocol::pbx::operation::{
    AccessIssueParams, AccessIssueResult, AccessRevokeParams, AccessRevokeResult,
    AgentRotateKeyResult, Bundle, ClusterRestoreParams, ClusterRestoreResult, ClusterUpgradeParams,
    ClusterUpgradeResult, Consent, DiagCollectResult, DrainParams, EventState, EventsResponse,
    NoParams, NodeDrainResult, NodeForgetResult, NodeParams, OperationEvent, OperationEvents,
    OperationKind, OperationOffer, OperationResult, Params, Reason, Role, S3VerifyResult,
    ServerRejoinParams, ServerRejoinResult, SnapshotSaveParams, SnapshotSaveResult, SnapshotSource,
    Step,
};
use protocol::pbx::release::{
    AddonTemplate, AgentArtifact, AgentRelease, DeploymentRef, HealthCheck, ImageArtifact,
    ImageRelease, Manifest, TemplateEngine,
};
use protocol::pbx::rotate::{RotateKeyRequest, RotateKeyResponse};
use protocol::pbx::sync::{
    AddonReport, AddonSpec, AddonState, ApiState, BootReport, DesiredState, DocumentReport,
    DocumentResult, HostConfig, IngressMode, K3sReport, LastError, MaintenanceWindow,
    OperationReport, OperationState, SyncReport, SyncResponse, TimeOfDay, UnitState, UpdateReport,
    Weekday,
};
use protocol::seal::{Sealed, SealingPublicKey};
use protocol::sign::{Signature, SigningPublicKey};
use protocol::time::Timestamp;
use protocol::verified::{ManifestSignature, SignedManifest};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

/// Checks the round trip with the strict parser, and with plain serde_json as used for state files.
fn assert_round_trip<T: Serialize + DeserializeOwned + PartialEq + Debug>(
    message: &T,
) -> Result<(), TestCaseError> {
    let text = serde_json::to_vec(message).unwrap();
    prop_assert_eq!(
        &json::parse::<T>(&text).map_err(|error| TestCaseError::fail(error.to_string()))?,
        message
    );
    prop_assert_eq!(&serde_json::from_slice::<T>(&text).unwrap(), message);
    Ok(())
}

/// Checks the round trip through a dialect that changes every message.
fn assert_dialect_round_trip(
    message: Message,
    value: &impl Serialize,
) -> Result<(), TestCaseError> {
    static DIALECT: std::sync::LazyLock<Dialect> = std::sync::LazyLock::new(|| {
        serde_json::from_str(
            r#"{
                "field_naming": "camelCase", "signature_encoding": "hex", "key_encoding": "base64url", "hash_encoding": "base64",
                "envelope_encoding": "hex", "bundle_encoding": "base64url_padded", "body_time_format": "unix_milliseconds",
                "sealed_form": {"alg": "x25519", "data": "v1:{box}"}, "sealed_encoding": "hex",
                "fields": {
                    "enroll_request": {"cluster_id": "node_name", "node_name": "cluster_id", "token": "auth.join.token"},
                    "enroll_response": {".": "data", "release": "release.version", "k3s": "data.secrets", "secrets": "data.k3s"},
                    "sync_request": {"boot.entry": "entry", "boot.image_sha256": "k3s.image", "last_error.code": "code",
                                     "last_error.count": "count", "addons[].state": "addons[].status.phase"},
                    "sync_response": {"desired": "a.b", "desired.host": "a.host", "operation.id": "id"},
                    "events_request": {"events": "log", "events[].result.size": "log[].size"},
                    "manifest": {"agent.artifacts": "binaries", "agent.artifacts[].url": "binaries[].from"}
                },
                "values": {"arch": {"amd64": "arm64", "arm64": "amd64"}, "weekday": {"sun": "0"}, "step": {"save": "SAVE"}}
            }"#,
        )
        .unwrap()
    });
    let canonical = serde_json::to_vec(value).unwrap();
    let wire = DIALECT.to_wire(message, canonical.clone());
    let back = DIALECT.to_canonical(message, &wire).unwrap();
    prop_assert_eq!(
        json::parse::<Value>(&back),
        json::parse::<Value>(&canonical)
    );
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn enroll_round_trips(request in enroll_request(), response in enroll_response()) {
        assert_round_trip(&request)?;
        assert_round_trip(&response)?;
        assert_dialect_round_trip(Message::EnrollRequest, &request)?;
        assert_dialect_round_trip(Message::EnrollResponse, &response)?;
    }

    #[test]
    fn sync_round_trips(report in sync_report(), response in sync_response()) {
        assert_round_trip(&report)?;
        assert_round_trip(&response)?;
        assert_dialect_round_trip(Message::SyncRequest, &report)?;
        assert_dialect_round_trip(Message::SyncResponse, &response)?;
    }

    /// `LastReport` must agree with normal serialization and parsing for any subsequent report.
    #[test]
    fn cached_report_matches_uncached(
        last in sync_report(),
        other in sync_report(),
        sequence in any::<u64>(),
        index in any::<Index>(),
        byte in select(&b"0179.e-, \"{}"[..]),
    ) {
        let json = |report: &SyncReport| Request::Sync(Arc::new(report.clone())).body();
        let last: SyncReport = json::parse(&json(&last)).unwrap(); // without U+0000
        let mut cache = LastReport::new(&last, &json(&last)).unwrap();
        let repeated = SyncReport { sequence, ..last };
        prop_assert_eq!(cache.write(&repeated), Some(json(&repeated)));
        prop_assert_eq!(cache.read(&json(&repeated)), Some(repeated.clone()));
        prop_assert_eq!(cache.write(&other), None);
        prop_assert_eq!(cache.read(&json(&other)), None);
        // Change one byte near the sequence number.
        let mut json = json(&repeated);
        let index = index.index(40.min(json.len()));
        json[index] = byte;
        if let Some(parsed) = cache.read(&json) {
            prop_assert_eq!(json::parse::<SyncReport>(&json), Ok(parsed));
        }
    }

    #[test]
    fn request_writer_matches_uncached(first in sync_report(), other in sync_report(), sequence in any::<u64>()) {
        let repeated = SyncReport { sequence, ..first.clone() };
        let changed = SyncReport { leader: !first.leader, ..first.clone() };
        let mut writer = RequestWriter::default();
        for report in [&first, &repeated, &repeated, &changed, &other, &first] {
            let request = Request::Sync(Arc::new(report.clone()));
            prop_assert_eq!(writer.body(&request), request.body());
        }
    }

    #[test]
    fn document_round_trips(desired in desired()) {
        assert_round_trip(&desired)?;
        assert_dialect_round_trip(Message::SyncResponse, &serde_json::json!({"desired": desired}))?;
        prop_assert_eq!(DesiredState::read(&desired.to_raw()), Ok(desired));
    }

    #[test]
    fn operation_round_trips(params in params(), result in result(), id in id(), target in name(), consent in of(consent())) {
        let kind = params.kind();
        let offer = OperationOffer { id, kind: kind.as_str().into(), target, params: params.to_raw(), consent };
        assert_round_trip(&offer)?;
        assert_dialect_round_trip(Message::SyncResponse, &serde_json::json!({"operation": offer}))?;
        assert_dialect_round_trip(Message::EventsRequest, &serde_json::json!({"events": [{"result": result.1.to_raw()}]}))?;
        prop_assert_eq!(Params::of(&offer), Ok(params));
        let (kind, result) = result;
        prop_assert_eq!(OperationResult::read(&kind, &result.to_raw()), Ok(Some(result)));
    }

    #[test]
    fn events_round_trip(events in vec(event(), 0..4), accepted_sequence in any::<u64>()) {
        let events = OperationEvents::new(events).unwrap();
        assert_round_trip(&events)?;
        assert_dialect_round_trip(Message::EventsRequest, &events)?;
        assert_round_trip(&EventsResponse { accepted_sequence })?;
    }

    #[test]
    fn key_rotation_round_trips(signing in bytes(), sealing in bytes(), proof in bytes::<64>(), active in bytes()) {
        assert_round_trip(&RotateKeyRequest {
            signing_key: SigningPublicKey(signing),
            sealing_key: SealingPublicKey(sealing),
            proof: Signature(proof),
        })?;
        assert_round_trip(&RotateKeyResponse { active_key_id: KeyId::of(&active) })?;
    }

    #[test]
    fn release_round_trips(manifest in manifest(), signed in signed_manifest()) {
        assert_round_trip(&manifest)?;
        assert_round_trip(&signed)?;
        assert_dialect_round_trip(Message::Manifest, &manifest)?;
        assert_dialect_round_trip(Message::ManifestResponse, &signed)?;
    }
}

// --- single values -------------------------------------------------------------------------------

fn text() -> impl Strategy<Value = String> {
    prop_oneof![any::<String>(), "[ -~]{0,20}"]
}

/// Generates an unknown enum value. The `?` suffix ensures that it never parses as a known one.
fn unknown<T: for<'a> From<&'a str> + Debug>() -> impl Strategy<Value = T> {
    "[a-z]{0,9}\\?".prop_map(|word| T::from(word.as_str()))
}

fn id<T: FromStr<Err: Debug> + Debug>() -> impl Strategy<Value = T> {
    "[A-Za-z0-9_-]{1,64}".prop_map(|text| text.parse().unwrap())
}

fn name<T: FromStr<Err: Debug> + Debug>() -> impl Strategy<Value = T> {
    "[A-Za-z0-9][A-Za-z0-9_-]{0,30}(\\.[A-Za-z0-9_-]{1,31})?".prop_map(|text| text.parse().unwrap())
}

fn bytes<const N: usize>() -> impl Strategy<Value = [u8; N]> {
    vec(any::<u8>(), N).prop_map(|bytes| bytes.try_into().unwrap())
}

fn hash() -> impl Strategy<Value = Sha256Hex> {
    bytes().prop_map(Sha256Hex::from_bytes)
}

fn time() -> impl Strategy<Value = Timestamp> {
    (Timestamp::MIN.unix_ms()..=Timestamp::MAX.unix_ms()).prop_map(Timestamp::from_unix_ms)
}

fn sealed<T: 'static>() -> impl Strategy<Value = Sealed<T>> {
    vec(any::<u8>(), 0..64).prop_map(Sealed::from_bytes)
}

fn object() -> impl Strategy<Value = Map<String, Value>> {
    let value = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        any::<i64>().prop_map(Value::from),
        text().prop_map(Value::from),
        vec(text(), 0..3).prop_map(Value::from),
    ];
    btree_map(text(), value, 0..4).prop_map(|fields| fields.into_iter().collect())
}

fn raw() -> impl Strategy<Value = RawJson> {
    object().prop_map(|object| RawJson::of(&object))
}

fn consent() -> impl Strategy<Value = Consent> {
    (text(), time(), text()).prop_map(|(by, index, text)| Consent {
        by,
        at: index,
        text,
    })
}

// --- enrollment ----------------------------------------------------------------------------------

fn enroll_request() -> impl Strategy<Value = EnrollRequest> {
    let names = (
        "[!-~]{1,64}",
        id(),
        name(),
        any::<u64>(),
        name(),
        select(Arch::ALL),
    );
    (names, bytes(), bytes(), hash()).prop_map(|(names, signing, sealing, boot_image_sha256)| {
        let (token, cluster_id, node_name, server_id, agent_version, arch) = names;
        EnrollRequest {
            protocol: ProtocolVersion::CURRENT,
            token: EnrollmentToken::new(token).unwrap(),
            cluster_id,
            node_name,
            server_id: ServerId(server_id),
            signing_key: SigningPublicKey(signing),
            sealing_key: SealingPublicKey(sealing),
            boot_image_sha256,
            agent_version,
            arch,
        }
    })
}

fn s3() -> impl Strategy<Value = S3Access> {
    (text(), text(), text(), text(), sealed(), sealed()).prop_map(
        |(endpoint, region, bucket, folder, access_key, secret_key)| S3Access {
            endpoint,
            region,
            bucket,
            folder,
            access_key,
            secret_key,
        },
    )
}

fn secrets() -> impl Strategy<Value = BootstrapSecrets> {
    (sealed(), of("[a-z0-9-]{1,12}"), s3()).prop_map(|(hcloud_token, hcloud_network, s3)| {
        BootstrapSecrets {
            hcloud_token,
            hcloud_network,
            s3,
        }
    })
}

fn enroll_response() -> impl Strategy<Value = EnrollResponse> {
    let k3s =
        (object(), sealed(), sealed()).prop_map(|(config, token, agent_token)| K3sBootstrap {
            config,
            token,
            agent_token,
        });
    let manifest = "pbx-[a-z0-9-]{1,20}\\.yaml".prop_map(|name| name.parse().unwrap());
    let manifests = vec(
        (manifest, text()).prop_map(|(name, content)| FirstManifest { name, content }),
        0..3,
    );
    (id(), time(), name(), k3s, secrets(), manifests).prop_map(
        |(agent_id, portal_time, release, k3s, secrets, manifests)| EnrollResponse {
            host: None,
            agent_id,
            portal_time,
            release,
            k3s,
            secrets,
            manifests,
        },
    )
}

// --- sync ----------------------------------------------------------------------------------------

fn kind() -> impl Strategy<Value = OperationKind> {
    prop_oneof![select(OperationKind::KNOWN), unknown()]
}

fn sync_report() -> impl Strategy<Value = SyncReport> {
    let node = (
        any::<u64>(),
        name(),
        select(Arch::ALL),
        name(),
        hash(),
        name(),
        any::<bool>(),
    );
    let k3s = (of(text()), select(UnitState::ALL), select(ApiState::ALL))
        .prop_map(|(version, unit, api)| K3sReport { version, unit, api });
    let document = (
        any::<u64>(),
        any::<u64>(),
        select(DocumentResult::ALL),
        of(text()),
    )
        .prop_map(
            |(applied_generation, seen_generation, result, message)| DocumentReport {
                applied_generation: Generation(applied_generation),
                seen_generation: Generation(seen_generation),
                result,
                message,
            },
        );
    let state = prop_oneof![select(AddonState::KNOWN), unknown()];
    let addon = (name(), state, of(text())).prop_map(|(name, state, message)| AddonReport {
        name,
        state,
        message,
    });
    let operation = (
        id(),
        kind(),
        of(select(Step::ALL)),
        select(OperationState::ALL),
    )
        .prop_map(|(id, kind, step, state)| OperationReport {
            id,
            kind,
            step,
            state,
        });
    let update = (name(), of(name())).prop_map(|(running, rolled_back_from)| UpdateReport {
        running,
        rolled_back_from,
    });
    let last_error = (text(), any::<u32>()).prop_map(|(code, count)| LastError { code, count });
    let rest = (
        any::<bool>(),
        any::<i64>(),
        time(),
        of(last_error),
        vec(text(), 0..3),
    );
    (
        node,
        k3s,
        document,
        vec(addon, 0..3),
        of(operation),
        update,
        rest,
    )
        .prop_map(|(node, k3s, document, addons, operation, update, rest)| {
            let (sequence, agent_version, arch, node_name, image_sha256, entry, leader) = node;
            let (restart_pending, clock_offset_ms, keys_created_at, last_error, problems) = rest;
            SyncReport {
                protocol: ProtocolVersion::CURRENT,
                sequence,
                agent_version,
                arch,
                node_name,
                boot: BootReport {
                    image_sha256,
                    entry,
                },
                k3s,
                leader,
                document,
                addons: addons.into(),
                operation,
                update,
                restart_pending,
                clock_offset_ms,
                keys_created_at,
                last_error,
                problems,
            }
        })
}

fn sync_response() -> impl Strategy<Value = SyncResponse> {
    let offer = (id(), kind(), name(), raw(), of(consent())).prop_map(
        |(id, kind, target, params, consent)| OperationOffer {
            id,
            kind,
            target,
            params,
            consent,
        },
    );
    (time(), of(raw()), of(offer)).prop_map(|(portal_time, desired, operation)| SyncResponse {
        portal_time,
        desired,
        operation,
    })
}

fn desired() -> impl Strategy<Value = DesiredState> {
    let mode = prop_oneof![select(IngressMode::KNOWN), unknown()];
    let host = (text(), any::<u32>(), mode).prop_map(
        |(snapshot_schedule, snapshot_retention, ingress_mode)| HostConfig {
            snapshot_schedule,
            snapshot_retention,
            ingress_mode,
        },
    );
    let start = (0..24, 0..60).prop_map(|(hour, minute)| {
        format!("{hour:02}:{minute:02}")
            .parse::<TimeOfDay>()
            .unwrap()
    });
    let window = (vec(select(Weekday::ALL), 0..7), start, any::<u32>(), text()).prop_map(
        |(days, start, duration_minutes, time_zone)| MaintenanceWindow {
            days,
            start,
            duration_minutes,
            time_zone,
        },
    );
    let secret_options = btree_map(text(), sealed(), 0..3);
    let addon = (name(), any::<bool>(), object(), secret_options).prop_map(
        |(name, enabled, options, secret_options): (_, _, _, BTreeMap<_, _>)| AddonSpec {
            name,
            enabled,
            options,
            secret_options,
        },
    );
    (
        any::<u64>(),
        name(),
        name(),
        host,
        window,
        secrets(),
        vec(addon, 0..3),
    )
        .prop_map(
            |(generation, release, agent_version, host, maintenance_window, secrets, addons)| {
                DesiredState {
                    generation: Generation(generation),
                    release,
                    agent_version,
                    host,
                    maintenance_window,
                    secrets,
                    addons,
                }
            },
        )
}

// --- operations ----------------------------------------------------------------------------------

fn params() -> impl Strategy<Value = Params> {
    let restore = (name(), select(SnapshotSource::ALL), of(text())).prop_map(
        |(snapshot, source, token_hash)| ClusterRestoreParams {
            snapshot,
            source,
            token_hash,
        },
    );
    let issue = (text(), select(Role::ALL), bytes(), any::<u64>()).prop_map(
        |(subject, role, recipient, lifetime_seconds)| AccessIssueParams {
            subject,
            role,
            recipient_key: SealingPublicKey(recipient),
            lifetime_seconds,
        },
    );
    let revoke = of(text()).prop_map(|subject| match subject {
        Some(subject) => AccessRevokeParams::Subject(subject),
        None => AccessRevokeParams::Everyone,
    });
    let rejoin =
        (text(), sealed()).prop_map(|(server_url, token)| ServerRejoinParams { server_url, token });
    let node = || name().prop_map(|node| NodeParams { node });
    prop_oneof![
        name().prop_map(|name| Params::SnapshotSave(SnapshotSaveParams { name })),
        restore.prop_map(Params::ClusterRestore),
        name().prop_map(|release| Params::ClusterUpgrade(ClusterUpgradeParams { release })),
        issue.prop_map(Params::AccessIssue),
        revoke.prop_map(Params::AccessRevoke),
        Just(Params::AgentRotateKey(NoParams {})),
        s3().prop_map(Params::S3Verify),
        Just(Params::DiagCollect(NoParams {})),
        rejoin.prop_map(Params::ServerRejoin),
        node().prop_map(|NodeParams { node }| Params::NodeDrain(DrainParams {
            node,
            options: Default::default(),
            eviction: Default::default()
        })),
        node().prop_map(Params::NodeForget),
    ]
}

fn result() -> impl Strategy<Value = (OperationKind, OperationResult)> {
    let texts = || vec(text(), 0..3);
    let of_kind = |kind: OperationKind| move |result: OperationResult| (kind.clone(), result);
    prop_oneof![
        (name(), any::<u64>(), hash(), text())
            .prop_map(|(name, size, sha256, location)| SnapshotSaveResult {
                name,
                size,
                sha256,
                location
            })
            .prop_map(OperationResult::SnapshotSave)
            .prop_map(of_kind(OperationKind::SnapshotSave)),
        (name(), vec(name(), 0..3), texts())
            .prop_map(
                |(snapshot, forgotten_nodes, revoked)| ClusterRestoreResult {
                    snapshot,
                    forgotten_nodes,
                    revoked
                }
            )
            .prop_map(OperationResult::ClusterRestore)
            .prop_map(of_kind(OperationKind::ClusterRestore)),
        (name(), name(), text())
            .prop_map(|(release, entry, k3s_version)| ClusterUpgradeResult {
                release,
                entry,
                k3s_version
            })
            .prop_map(OperationResult::ClusterUpgrade)
            .prop_map(of_kind(OperationKind::ClusterUpgrade)),
        (sealed(), time())
            .prop_map(|(sealed_kubeconfig, expires_at)| AccessIssueResult {
                sealed_kubeconfig,
                expires_at
            })
            .prop_map(OperationResult::AccessIssue)
            .prop_map(of_kind(OperationKind::AccessIssue)),
        texts()
            .prop_map(|deleted| OperationResult::AccessRevoke(AccessRevokeResult { deleted }))
            .prop_map(of_kind(OperationKind::AccessRevoke)),
        bytes()
            .prop_map(|key| AgentRotateKeyResult {
                active_key_id: KeyId::of(&key)
            })
            .prop_map(OperationResult::AgentRotateKey)
            .prop_map(of_kind(OperationKind::AgentRotateKey)),
        any::<u64>()
            .prop_map(|objects_seen| OperationResult::S3Verify(S3VerifyResult { objects_seen }))
            .prop_map(of_kind(OperationKind::S3Verify)),
        (vec(any::<u8>(), 0..64), any::<bool>())
            .prop_map(|(bundle, truncated)| DiagCollectResult {
                bundle: Bundle::new(bundle).unwrap(),
                truncated
            })
            .prop_map(OperationResult::DiagCollect)
            .prop_map(of_kind(OperationKind::DiagCollect)),
        name()
            .prop_map(|node| OperationResult::ServerRejoin(ServerRejoinResult { node }))
            .prop_map(of_kind(OperationKind::ServerRejoin)),
        (texts(), texts())
            .prop_map(
                |(evicted, left)| OperationResult::NodeDrain(NodeDrainResult { evicted, left })
            )
            .prop_map(of_kind(OperationKind::NodeDrain)),
        any::<bool>()
            .prop_map(|deleted| OperationResult::NodeForget(NodeForgetResult { deleted }))
            .prop_map(of_kind(OperationKind::NodeForget)),
    ]
}

fn event() -> impl Strategy<Value = OperationEvent> {
    let reason = prop_oneof![select(Reason::KNOWN), unknown()];
    let state_and_step = (select(EventState::ALL), select(Step::ALL), any::<bool>()).prop_map(
        |(state, step, is_final)| {
            let has_step = match state {
                EventState::Started => true,
                EventState::Unsupported | EventState::Refused => false,
                EventState::Succeeded | EventState::Failed => !is_final,
            };
            (state, has_step.then_some(step))
        },
    );
    (
        1..u64::MAX,
        time(),
        state_and_step,
        of(text()),
        of(vec(text(), 0..3)),
        of(reason),
        of(raw()),
    )
        .prop_map(
            |(sequence, index, (state, step), message, log_tail, reason, result)| OperationEvent {
                sequence,
                at: index,
                step,
                state,
                message,
                log_tail,
                reason,
                result,
            },
        )
}

// --- releases ------------------------------------------------------------------------------------

fn manifest() -> impl Strategy<Value = Manifest> {
    let download = || (select(Arch::ALL), text(), hash(), any::<u64>());
    let binary = download().prop_map(|(arch, url, sha256, size)| AgentArtifact {
        arch,
        url,
        sha256,
        size,
    });
    let image = (download(), name(), hash()).prop_map(
        |((arch, url, sha256, size), entry, image_sha256)| ImageArtifact {
            arch,
            url,
            sha256,
            size,
            entry,
            image_sha256,
        },
    );
    let agent = (name(), vec(binary, 0..3))
        .prop_map(|(version, artifacts)| AgentRelease { version, artifacts });
    let image = (text(), vec(image, 0..3)).prop_map(|(k3s_version, artifacts)| ImageRelease {
        k3s_version,
        artifacts,
    });
    let deployment =
        (text(), text()).prop_map(|(namespace, name)| DeploymentRef { namespace, name });
    let health = vec(deployment, 0..3).prop_map(|deployments| HealthCheck { deployments });
    let addon = (
        name(),
        vec(name(), 0..3),
        vec(name(), 0..3),
        text(),
        of(health),
    )
        .prop_map(
            |(name, requires, conflicts, template, health)| AddonTemplate {
                name,
                requires,
                conflicts,
                template,
                health,
            },
        );
    let engine = prop_oneof![select(TemplateEngine::KNOWN), unknown()];
    (
        name(),
        time(),
        any::<u64>(),
        engine,
        agent,
        image,
        vec(addon, 0..3),
    )
        .prop_map(
            |(version, created_at, floor, template_engine, agent, image, addons)| Manifest {
                version,
                created_at,
                floor,
                template_engine,
                agent,
                image,
                addons,
            },
        )
}

fn signed_manifest() -> impl Strategy<Value = SignedManifest> {
    let any_bytes = || vec(any::<u8>(), 0..80).prop_map(Arc::from);
    let signature =
        (of(text()), any_bytes()).prop_map(|(keyid, sig)| ManifestSignature { keyid, sig });
    (any_bytes(), text(), vec(signature, 0..3)).prop_map(|(payload, payload_type, signatures)| {
        SignedManifest {
            payload,
            payload_type,
            signatures,
        }
    })
}
