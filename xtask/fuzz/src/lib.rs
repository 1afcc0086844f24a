//! Fuzz targets for the parsers of external input, each with the properties that must hold for any
//! input.

use std::fs;

use agent_core::checkin::facts::BootFacts;
use agent_core::checkin::mail::MailSettings;
use agent_core::checkin::volumes::resolve_directory;
use agent_core::checkin::{HostState, MANAGED};
use agent_drive::files::Root;
use agent_node::checkin;
use agent_node::config::{Config, without_token};
use agent_node::records::Records;
use agent_node::state::StateDir;
// Must be linked whenever the workspace crates are built with coverage instrumentation.
#[cfg(feature = "libfuzzer")]
use libfuzzer_sys as _;
use protocol::checkin::snapshot::Volume;
use protocol::checkin::{self as site, Group, SiteId, VolumeId};
use protocol::dialect::{Dialect, Message};
use protocol::endpoint::Endpoint;
use protocol::pbx::cache::ReplyReader;
use protocol::pbx::call::{Reply, ResponseBody, read_reply};
use protocol::pbx::sync::DesiredState;
use protocol::sign::{SigningKey, VerifyingKey};
use protocol::time::Timestamp;
use protocol::verified::{ReleaseKeys, sign_manifest};
use serde_json::value::RawValue;

/// A fuzz target and the name of its directory in `corpus/`.
pub type Target = (&'static str, fn(&[u8]));

/// All fuzz targets.
pub const TARGETS: &[Target] = &[
    ("sync-answer", sync_response),
    ("manifest", manifest),
    ("config", config),
    ("state", |text| start_with("state.json", text)),
    ("identity", |text| start_with("identity.json", text)),
    ("retry-after", retry_after),
    ("snapshot", snapshot),
    ("site-state", site_state),
    ("mountinfo", mountinfo),
];

/// A sync response and the document in it.
fn sync_response(body: &[u8]) {
    translation(body);
    let headers = [("content-type", &b"application/json"[..])];
    let reply = read_reply(&Dialect::default(), Endpoint::Sync, 200, &headers, body);
    let mut reader = ReplyReader::default();
    for _ in 0..2 {
        let again = reader.read(&Dialect::default(), Endpoint::Sync, 200, &headers, body);
        assert_eq!(
            again, reply,
            "the result does not depend on earlier responses"
        );
    }
    if let Reply::Done(ResponseBody::Sync(response)) = reply
        && let Some(raw) = &response.desired
        && let Ok(document) = DesiredState::read(raw)
    {
        let again = DesiredState::read(&document.to_raw());
        assert_eq!(again.ok(), Some(document), "the document round-trips");
    }
}

/// Translating never makes invalid JSON valid or valid JSON unreadable, in either direction.
fn translation(body: &[u8]) {
    static DIALECT: std::sync::LazyLock<Dialect> = std::sync::LazyLock::new(|| {
        let file = r#"{
            "field_naming": "camelCase", "sealed_form": "{box}", "body_time_format": "unix_seconds",
            "fields": {"sync_response": {"desired": "state.spec", "desired.generation": "revision"}},
            "values": {"weekday": {"sun": "SUNDAY"}}
        }"#;
        serde_json::from_str(file).expect("a valid dialect")
    });
    let wire = DIALECT.to_wire(Message::SyncResponse, body.to_vec());
    for wire in [body, &wire] {
        if let Ok(canonical) = DIALECT.to_canonical(Message::SyncResponse, wire) {
            assert!(protocol::json::scan(wire).is_ok());
            assert!(serde_json::from_slice::<&RawValue>(&canonical).is_ok());
        }
        let reply = read_reply(&DIALECT, Endpoint::Sync, 200, &[], wire);
        let mut reader = ReplyReader::default();
        for _ in 0..2 {
            assert_eq!(reader.read(&DIALECT, Endpoint::Sync, 200, &[], wire), reply);
        }
    }
}

/// A manifest, both as an untrusted envelope and as a payload signed with a release key.
fn manifest(text: &[u8]) {
    let key = SigningKey::from_seed([7; 32]);
    let verifying_key = VerifyingKey::parse(&key.public()).expect("the key is not weak");
    let keys = ReleaseKeys::new([verifying_key]).expect("one key is within the limit");
    let release = "2026.12.1".parse().expect("a version");

    let headers = [("content-type", &b"application/json"[..])];
    let reply = read_reply(&Dialect::default(), Endpoint::Manifest, 200, &headers, text);
    if let Reply::Done(ResponseBody::Manifest(signed)) = reply {
        assert!(
            keys.verify(&signed, &release).is_err(),
            "an unsigned manifest must not verify"
        );
    }
    let _ = keys.verify(&sign_manifest(&key, text), &release);
}

/// A user-written `config.yaml`.
fn config(text: &[u8]) {
    let Ok(text) = std::str::from_utf8(text) else {
        return;
    };
    if Config::parse(text, &Dialect::default()).is_ok_and(|config| config.agent.token.is_some()) {
        let without = without_token(text).expect("the text was just parsed");
        let config = Config::parse(&without, &Dialect::default())
            .expect("the text still parses without its token");
        assert_eq!(config.agent.token, None);
    }
}

/// Opens an agent's state with this text in one of its files, as left by disk corruption, an older
/// binary or an administrator. Valid JSON is written as a record with a correct hash, and anything
/// else as the whole file.
fn start_with(name: &str, text: &[u8]) {
    let temp_dir = tempfile::tempdir().expect("create a temporary directory");
    let root = Root::new(temp_dir.path());
    let state_dir = StateDir::open(&root).expect("open an empty state directory");
    match serde_json::from_slice::<&RawValue>(text) {
        Ok(record) => {
            let (mut file, _) = state_dir.record(name).expect("open a new record");
            file.write(record).expect("write the record");
        }
        Err(_) => fs::write(state_dir.path().join(name), text).expect("write the file"),
    }
    // For any content, the agent either starts or returns an error.
    if let Ok((mut records, loaded)) = Records::open(&state_dir) {
        records.store(&loaded.durable).expect("store the state");
        assert!(
            Records::open(&state_dir).is_ok(),
            "the stored state can be opened again"
        );
    }
}

/// The `Retry-After`, `Date` and `Age` headers of an error response, one per line of the input.
fn retry_after(text: &[u8]) {
    let names = ["retry-after", "retry-after", "date", "age"];
    let lines = text.split(|byte| *byte == b'\n');
    let headers: Vec<(&str, &[u8])> = names.into_iter().zip(lines).collect();
    let reply = read_reply(&Dialect::default(), Endpoint::Sync, 429, &headers, b"");
    let Reply::Refused(error_response) = reply else {
        panic!("a 429 is an error response: {reply:?}");
    };
    let now = Timestamp::from_unix_ms(1_797_000_000_000);
    assert_ne!(
        error_response.retry_after.wait_seconds(now),
        Some(0),
        "the delay is never zero"
    );
}

/// A check-in response and the files rendered from it. No value may open or close a block.
fn snapshot(body: &[u8]) {
    let site::Reply::Snapshot { snapshot, .. } = site::read_reply(200, &[], body) else {
        return;
    };
    let facts = BootFacts {
        site: SiteId(1),
        groups: Group::ALL.to_vec(),
        is_with_manager: true,
        ca_file: None,
        mail: MailSettings::default(),
    };
    for service in MANAGED {
        if let Ok(desired) = (service.render)(&snapshot, &facts, &HostState::default()) {
            for file in desired
                .files
                .iter()
                .filter(|file| file.path.ends_with(".conf"))
            {
                let count = |brace| file.content.matches(brace).count();
                assert_eq!(count('{'), count('}'), "{}", file.content);
            }
        }
    }
}

/// A site host's `state.json` and `snapshot.json` with arbitrary content.
fn site_state(text: &[u8]) {
    let temp_dir = tempfile::tempdir().expect("create a temporary directory");
    let state_dir = StateDir::of("opensource-agent", temp_dir.path().to_owned(), 0o711);
    let state_dir = state_dir.expect("open an empty state directory");
    for name in ["state.json", "snapshot.json"] {
        match serde_json::from_slice::<&RawValue>(text) {
            Ok(record) => {
                let (mut file, _) = state_dir.record(name).expect("open a new record");
                file.write(record).expect("write the record");
            }
            Err(_) => fs::write(state_dir.path().join(name), text).expect("write the file"),
        }
    }
    let (mut records, durable, _) =
        checkin::records::Records::open(&state_dir).expect("damaged state never prevents a start");
    records.store(&durable).expect("store the state");
}

/// The first line is a volume's path, and the rest is the mount table.
fn mountinfo(text: &[u8]) {
    let text = String::from_utf8_lossy(text);
    let (path, mounts) = text.split_once('\n').unwrap_or((&text, ""));
    let volume = Volume {
        id: VolumeId(1),
        host_path: path.to_owned(),
        mode: "rw".to_owned(),
        uid: None,
        gid: None,
    };
    if let Ok(directory) = resolve_directory(mounts, &volume) {
        let escapes = |name: &String| matches!(&**name, "" | "." | "..") || name.contains('/');
        assert!(!directory.names.iter().any(escapes), "{directory:?}");
        assert!(!directory.names.is_empty(), "{directory:?}");
    }
}
