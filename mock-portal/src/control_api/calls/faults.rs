//! Fault rules and the portal's clock.

use portal_core::control::{ClockInput, FaultView};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::Serialize;

use crate::control_api::reading::{self, Inside, Members};
use crate::control_api::{Asked, ControlApi, Done, Refusal, changed, done};

/// What `GET /faults` shows.
#[derive(Serialize, JsonSchema)]
pub(super) struct FaultsView {
    /// The rules, in order of creation.
    faults: Vec<FaultView>,
}

/// The form of a rule, as the crate that reads it describes it.
pub(super) fn fault_rule(_: &mut SchemaGenerator) -> Schema {
    Schema::try_from(scenario::FaultRule::schema()).expect("a schema is an object")
}

pub(super) fn fault_name(_: &mut SchemaGenerator) -> Schema {
    json_schema!({"type": "string", "pattern": "^[a-z0-9][a-z0-9-]{0,39}$"})
}

pub(super) fn add_fault(api: &ControlApi, asked: &Asked) -> Result<Done, Refusal> {
    let written = reading::any_object(&asked.body)?;
    if !api.doors.speak_tls() && written["fault"].get("tls").is_some() {
        return Err(Refusal::invalid(
            "fault: `tls` needs a portal that serves TLS",
            "start it with --tls",
        ));
    }
    let rule = api.control().add_fault(&written)?;
    tracing::info!(fault = %rule.name, "fault rule added");
    done(&rule)
}

pub(super) fn faults(api: &ControlApi, _: &Asked) -> Result<Done, Refusal> {
    let faults = api.control().faults();
    done(&FaultsView { faults })
}

pub(super) fn clear_fault(api: &ControlApi, asked: &Asked) -> Result<Done, Refusal> {
    let cleared = api.control().clear_fault(&asked.id)?;
    tracing::info!(fault = %cleared.name, struck = cleared.struck, "fault rule cleared");
    done(&cleared)
}

pub(super) fn clear_faults(api: &ControlApi, _: &Asked) -> Result<Done, Refusal> {
    let faults = api.control().clear_faults();
    tracing::info!(rules = faults.len(), "all fault rules cleared");
    done(&FaultsView { faults })
}

const CLOCK: Members = Members(&[("offset_ms", Inside::Free), ("drift_ppm", Inside::Free)]);

pub(super) fn set_clock(api: &ControlApi, asked: &Asked) -> Result<Done, Refusal> {
    let input: ClockInput = reading::body(&asked.body, &CLOCK)?;
    let (clock, changes) = api.control().set_clock(input);
    tracing::info!(
        offset_ms = clock.offset_ms,
        drift_ppm = clock.drift_ppm,
        "clock set"
    );
    changed(&clock, changes)
}

pub(super) fn clock(api: &ControlApi, _: &Asked) -> Result<Done, Refusal> {
    done(&api.control().clock())
}
