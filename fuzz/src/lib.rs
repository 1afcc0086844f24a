//! Fuzz targets for the parsers of external input, each with the properties that must hold for any input.

use std::fs;

use agent_core::checkin::facts::BootFacts;
use agent_core::checkin::mail::MailSettings;
use agent_core::checkin::services::MANAGED;
use agent_core::checkin::task::HostState;
use agent_core::checkin::volumes::resolve_directory;
use agent_drive::files::Root;
use agent_node::checkin;
use agent_node::config::{Config, without_token};
use agent_node::records::Records;
use agent_node::state::StateDir;
// Linked wherever our crates are built so that it sees where an input comes.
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

/// What reads something, by the name of its folder in `corpus/`.
pub type Target = (&'static str, fn(&[u8]));

/// All there are.
pub const TARGETS: &[Target] = &[
    ("sync-answer", sync_answer),
    ("manifest", manifest),
    ("config", config),
    ("state", |text| start_with("state.json", text)),
    ("identity", |text| start_with("identity.json", text)),
    ("retry-after", retry_after),
    ("snapshot", snapshot),
    ("site-state", site_state),
    ("mountinfo", mountinfo),
];

/// What a portal answers to a sync, and the document in it.
fn sync_answer(body: &[u8]) {
    translation(body);
    let headers = [("content-type", &b"application/json"[..])];
    let reply = read_reply(&Dialect::default(), Endpoint::Sync, 200, &headers, body);
    let mut reader = ReplyReader::default();
    for _ in 0..2 {
        let again = reader.read(&Dialect::default(), Endpoint::Sync, 200, &headers, body);
        assert_eq!(again, reply, "whatever came before");
    }
    if let Reply::Done(ResponseBody::Sync(answer)) = reply
        && let Some(raw) = &answer.desired
        && let Ok(document) = DesiredState::read(raw)
    {
        let again = DesiredState::read(&document.to_raw());
        assert_eq!(again.ok(), Some(document), "it is written as it was read");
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

/// A manifest: its envelope as anybody could send it, and a payload that a release key has signed.
fn manifest(text: &[u8]) {
    let key = SigningKey::from_seed([7; 32]);
    let known = VerifyingKey::parse(&key.public()).expect("it is not weak");
    let keys = ReleaseKeys::new([known]).expect("one is not too many");
    let release = "2026.12.1".parse().expect("a version");

    let headers = [("content-type", &b"application/json"[..])];
    let reply = read_reply(&Dialect::default(), Endpoint::Manifest, 200, &headers, text);
    if let Reply::Done(ResponseBody::Manifest(signed)) = reply {
        assert!(
            keys.verify(&signed, &release).is_err(),
            "nobody has signed it"
        );
    }
    let _ = keys.verify(&sign_manifest(&key, text), &release);
}

/// `config.yaml`, which people write.
fn config(text: &[u8]) {
    let Ok(text) = std::str::from_utf8(text) else {
        return;
    };
    if Config::parse(text).is_ok_and(|config| config.agent.token.is_some()) {
        let without = without_token(text).expect("it was read just now");
        let config = Config::parse(&without).expect("it can be read without its token");
        assert_eq!(config.agent.token, None);
    }
}

/// Starts an agent with this text as one of its records, as a disk, an older program or somebody with root may leave it: as the
/// whole file, or as a record whose hash is right.
fn start_with(name: &str, text: &[u8]) {
    let place = tempfile::tempdir().expect("a place for files");
    let root = Root::new(resolve_directory.path());
    let folder = StateDir::open(&root).expect("an empty one can be had");
    match serde_json::from_slice::<&RawValue>(text) {
        Ok(record) => {
            let (mut file, _) = folder.record(name).expect("there is none yet");
            file.write(record).expect("there is room");
        }
        Err(_) => fs::write(folder.path().join(name), text).expect("there is room"),
    }
    // Whatever it says: the agent starts, or says why it does not.
    if let Ok((mut records, remembered)) = Records::open(&folder) {
        records.store(&remembered.durable).expect("there is room");
        assert!(
            Records::open(&folder).is_ok(),
            "it starts with what it has written"
        );
    }
}

/// `Retry-After`, `Date` and the other headers of a refusal: each line of the text is one.
fn retry_after(text: &[u8]) {
    let names = ["retry-after", "retry-after", "date", "age"];
    let lines = text.split(|byte| *byte == b'\n');
    let headers: Vec<(&str, &[u8])> = names.into_iter().zip(lines).collect();
    let reply = read_reply(&Dialect::default(), Endpoint::Sync, 429, &headers, b"");
    let Reply::Refused(refusal) = reply else {
        panic!("a 429 is a refusal: {reply:?}");
    };
    let now = Timestamp::from_unix_ms(1_797_000_000_000);
    assert_ne!(
        refusal.retry_after.wait_seconds(now),
        Some(0),
        "there is always a wait"
    );
}

/// What a Manager answers to a check-in, and the files that become of it: whatever it says, no value opens or closes a block.
fn snapshot(body: &[u8]) {
    let site::Reply::Snapshot { snapshot, .. } = site::read_reply(200, &[], body) else {
        return;
    };
    let facts = BootFacts {
        site: SiteId(1),
        groups: Group::ALL.to_vec(),
        is_with_manager: true,
        mail: MailSettings::default(),
    };
    for service in MANAGED {
        if let Ok(wanted) = (service.wants)(&snapshot, &facts, &HostState::default()) {
            for file in wanted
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

/// `state.json` and `snapshot.json` of a site's host, as a disk may leave them.
fn site_state(text: &[u8]) {
    let place = tempfile::tempdir().expect("a place for files");
    let folder = StateDir::of(
        "opensource-agent",
        resolve_directory.path().to_owned(),
        0o711,
    );
    let folder = folder.expect("an empty one can be had");
    for name in ["state.json", "snapshot.json"] {
        match serde_json::from_slice::<&RawValue>(text) {
            Ok(record) => {
                let (mut file, _) = folder.record(name).expect("there is none yet");
                file.write(record).expect("there is room");
            }
            Err(_) => fs::write(folder.path().join(name), text).expect("there is room"),
        }
    }
    let (mut records, durable, _) = checkin::records::Records::open(&folder)
        .expect("nothing that is lost keeps it from beginning");
    records.store(&durable).expect("there is room");
}

/// The first line is a volume's path, the rest what the kernel says of mounts.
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
        let leads_out = |name: &String| matches!(&**name, "" | "." | "..") || name.contains('/');
        assert!(!directory.names.iter().any(leads_out), "{directory:?}");
        assert!(!directory.names.is_empty(), "{directory:?}");
    }
}
