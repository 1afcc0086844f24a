//! Fault rules and the portal's clock.

use portal_core::control::FaultView;
use scenario::fault::Injection;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::Serialize;

use crate::control_api::error::ControlApiError;
use crate::control_api::{
    CallResult, ControlApi, ControlRequest, json_response, json_with_changes, parse,
};

/// The response of `GET /faults`.
#[derive(Serialize, JsonSchema)]
pub(super) struct FaultsView {
    /// The rules, in order of creation.
    faults: Vec<DescribedFault>,
}

/// A fault rule with its description.
#[derive(Serialize, JsonSchema)]
struct DescribedFault {
    /// The rule and its state.
    #[serde(flatten)]
    view: FaultView,
    /// The rule's effect and selection in words. Names are in backticks.
    description: String,
}

impl FaultsView {
    fn new(faults: Vec<FaultView>) -> Self {
        let describe = |view: FaultView| DescribedFault {
            description: Injection::from_json(&view.rule)
                .map_or_else(|_| view.rule.to_string(), |it| it.rule.description()),
            view,
        };
        Self {
            faults: faults.into_iter().map(describe).collect(),
        }
    }
}

/// Returns the schema of a fault rule, as defined by the `scenario` crate.
pub(super) fn fault_rule(_: &mut SchemaGenerator) -> Schema {
    Schema::try_from(scenario::fault::FaultRule::input_schema()).expect("a schema is an object")
}

pub(super) fn fault_name(_: &mut SchemaGenerator) -> Schema {
    json_schema!({"type": "string", "pattern": "^[a-z0-9][a-z0-9-]{0,39}$"})
}

pub(super) fn add_fault(api: &ControlApi, request: &ControlRequest) -> CallResult {
    let rule_json = parse::any_object(&request.body)?;
    if !api.connection_gates.uses_tls() && !rule_json["fault"]["tls"].is_null() {
        return Err(ControlApiError::invalid(
            "fault: `tls` needs a portal that serves TLS",
            "start it with --tls",
        ));
    }
    let rule = api.control().add_fault(&rule_json)?;
    tracing::info!(fault = %rule.name, "fault rule added");
    json_response(&rule)
}

pub(super) fn faults(api: &ControlApi, _: &ControlRequest) -> CallResult {
    let faults = api.control().faults();
    json_response(&FaultsView::new(faults))
}

pub(super) fn clear_fault(api: &ControlApi, request: &ControlRequest) -> CallResult {
    let cleared = api.control().clear_fault(&request.id)?;
    tracing::info!(fault = %cleared.name, struck = cleared.struck, "fault rule cleared");
    json_response(&cleared)
}

pub(super) fn clear_faults(api: &ControlApi, _: &ControlRequest) -> CallResult {
    let faults = api.control().clear_faults();
    tracing::info!(rules = faults.len(), "all fault rules cleared");
    json_response(&FaultsView::new(faults))
}

pub(super) fn set_clock(api: &ControlApi, request: &ControlRequest) -> CallResult {
    let input = super::clock_input::read(&request.body)?;
    let (clock, changes) = api.control().set_clock(input);
    tracing::info!(
        offset_ms = clock.offset_ms,
        drift_ppm = clock.drift_ppm,
        "clock set"
    );
    json_with_changes(&clock, changes)
}

pub(super) fn clock(api: &ControlApi, _: &ControlRequest) -> CallResult {
    json_response(&api.control().clock())
}
