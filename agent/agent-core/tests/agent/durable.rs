//! Compatibility of the durable record: data from an older version is read, and a newer schema is
//! rejected.

use agent_core::pbx::durable::{Durable, EnrollStep, LoadStateError, SCHEMA, StepData};
use protocol::id::Generation;
use protocol::pbx::operation::Step;

use crate::operations::save;
use crate::world::{World, document};

/// Schema 1 as it was first written, plus unknown fields that a newer version with the same schema
/// could leave after a rollback.
const SCHEMA_1: &str = include_str!("schema-1.json");

#[test]
fn resumes_from_record_of_older_version() {
    let durable = Durable::read(SCHEMA_1.as_bytes()).unwrap();
    assert_eq!(
        durable.identity.as_ref().unwrap().agent_id.as_str(),
        "agt_1"
    );
    assert_eq!(
        (durable.applied_generation, durable.in_force, durable.floor),
        (Generation(18), true, 12)
    );
    let running = durable.operation.as_ref().unwrap();
    assert_eq!(
        (running.step, running.attempt, running.next_sequence),
        (Step::ConfirmS3, 1, 4)
    );
    assert!(
        matches!(&running.data, StepData::SnapshotSave { saved: Some(name), confirmed: None } if name.as_str() == "nightly-fsn1-1")
    );
    assert_eq!(
        (durable.outbox[0].events.len(), durable.finished.len()),
        (2, 1)
    );

    let mut world = World::with(durable, 1);
    let request = world.sync();
    assert_eq!(request.report().document.applied_generation, Generation(18));
    let events = world.run_operation();
    assert_eq!(
        events
            .iter()
            .map(|event| event.sequence)
            .collect::<Vec<_>>(),
        [2, 3, 4, 5, 6, 7]
    );
}

#[test]
fn all_fields_except_schema_are_optional() {
    let durable = Durable::read(br#"{"schema": 1}"#).unwrap();
    assert!(
        durable.identity.is_none() && durable.enrollment.is_none() && durable.finished.is_empty()
    );
}

#[test]
fn rejects_newer_schema() {
    let newer = SCHEMA_1.replacen("\"schema\": 1", "\"schema\": 2", 1);
    let error = Durable::read(newer.as_bytes()).unwrap_err();
    assert!(matches!(error, LoadStateError::NewerSchema { found: 2 }));
    assert!(error.to_string().contains("schema 2"), "{error}");
    assert!(matches!(
        Durable::read(b"").unwrap_err(),
        LoadStateError::Unreadable(_)
    ));
    assert!(matches!(
        Durable::read(b"{}").unwrap_err(),
        LoadStateError::Unreadable(_)
    ));
}

#[test]
fn record_round_trips() {
    let mut world = World::fresh();
    world.call();
    let json = world.disk.to_json();
    let restored = Durable::read(&json).unwrap();
    assert_eq!(restored.enrollment.as_ref().unwrap().step, EnrollStep::Ask);
    assert_eq!(restored.to_json(), json);

    let mut world = World::enrolled();
    world.apply_document(&document(1));
    world.offer(&save("op_1"));
    world.settle();
    let json = world.disk.to_json();
    let restored = Durable::read(&json).unwrap();
    assert_eq!(
        restored.document.as_ref().unwrap().raw.get(),
        document(1).get(),
        "byte for byte"
    );
    assert_eq!(restored.to_json(), json);
    assert_eq!(restored.schema, SCHEMA);
}

// The token is the only secret that the engine ever has in plaintext.
#[test]
fn record_contains_no_token() {
    let mut world = World::fresh();
    world.call();
    world.respond_ok();
    world.call();
    let json = String::from_utf8(world.disk.to_json()).unwrap();
    assert!(!json.contains("pbxe_token"), "{json}");
}
