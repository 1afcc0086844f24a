//! The route table of the control API, which also generates its OpenAPI document. Handlers are in
//! one submodule per resource.

mod agents;
mod clock_input;
mod clusters;
pub(crate) mod connection;
mod counters;
mod faults;
mod journal;
mod manager;
mod releases;

use axum::routing::MethodFilter;
use portal_core::control::{
    AgentSummary, AgentsPage, AgentsState, ClockView, ClusterView, ControlError, DesiredInput,
    DesiredSet, DesiredView, FaultView, HetznerServer, OperationInput, OperationPosted,
    OperationView, ReleasePublished, SignedReleasePublished, TokensInput, TokensMade,
};
use portal_core::manager::{KeyInput, KeyMade, MailInput, MailView, SiteInput, SiteView};
use protocol::id::{AgentId, ClusterId, OperationId, ReleaseVersion, ServerId};
use protocol::pbx::release::Manifest;
use protocol::verified::SignedManifest;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::Serialize;
use serde_json::value::RawValue;
use serde_json::{Map, Value};

pub use self::connection::ConnectionView;
use self::counters::CountersView;
use super::{BASE_PATH, CallResult, ControlApi, ControlRequest, json_response};
use crate::control_api::error::ControlApiError;
use crate::journal::export::{self, Format};
use crate::journal::verify::MatchResult;
use crate::journal::{Match, Page};
use crate::openapi::{self, Api};

/// One route of the control API.
pub struct Call {
    pub verb: Verb,
    /// The path below [`BASE_PATH`]. `{id}` is a path parameter.
    pub path: &'static str,
    /// The schema of `{id}`, if the path has that parameter.
    pub id: Option<SchemaOf>,
    /// The accepted query parameters, in groups.
    pub query: &'static [&'static [Parameter]],
    pub body: Body,
    /// A one-line description.
    pub does: &'static str,
    /// The schema of the response.
    pub answer: SchemaOf,
    pub(super) handler: fn(&ControlApi, &ControlRequest) -> CallResult,
}

/// Generates the JSON Schema of a type and registers the types that it refers to.
pub type SchemaOf = fn(&mut SchemaGenerator) -> Schema;

fn schema_of<T: JsonSchema>(generator: &mut SchemaGenerator) -> Schema {
    generator.subschema_for::<T>()
}

/// A query parameter.
#[derive(Debug)]
pub struct Parameter {
    pub name: &'static str,
    pub schema: SchemaOf,
    /// The description.
    pub does: &'static str,
}

pub(crate) const fn parameter<T: JsonSchema>(
    name: &'static str,
    description: &'static str,
) -> Parameter {
    Parameter {
        name,
        schema: schema_of::<T>,
        does: description,
    }
}

const AGENTS_QUERY: &[Parameter] = &[
    parameter::<AgentsState>("state", "Only agents in that state."),
    parameter::<ClusterId>("cluster", "Only agents of that cluster."),
    Parameter {
        name: "limit",
        schema: |_| json_schema!({"type": "integer", "minimum": 1, "maximum": 1000}),
        does: "Maximum number of items. Default: 100.",
    },
    parameter::<AgentId>("cursor", "The next_cursor of the previous page."),
];

const SINCE: Parameter = parameter::<u64>(
    "since",
    "Only entries with a higher number; use next from the previous page.",
);

const PAGE_QUERY: &[Parameter] = &[
    SINCE,
    Parameter {
        name: "limit",
        schema: |_| json_schema!({"type": "integer", "minimum": 1, "maximum": journal::JOURNAL_LIMIT_MAX}),
        does: "Maximum number of items. Default: 100.",
    },
    parameter::<bool>("bodies", "Include the stored bodies."),
    parameter::<bool>(
        "in_flight",
        "List only the requests that have not ended, oldest first.",
    ),
];

const EXPORT_QUERY: &[Parameter] = &[
    parameter::<Format>(
        "format",
        "jsonl (JSON Lines, the default) or har (HTTP Archive 1.2).",
    ),
    SINCE,
];

const OPENAPI_QUERY: &[Parameter] = &[parameter::<Api>(
    "api",
    "The API to describe. Default: the control API.",
)];

/// An HTTP method of the control API.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verb {
    Get,
    Post,
    Put,
    Delete,
}

/// The request body that a call expects.
#[derive(Debug, Clone, Copy)]
pub enum Body {
    None,
    Json {
        /// A valid example.
        example: &'static str,
        schema: SchemaOf,
    },
}

impl Verb {
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Get => "GET",
            Self::Post => "POST",
            Self::Put => "PUT",
            Self::Delete => "DELETE",
        }
    }

    pub(super) const fn filter(self) -> MethodFilter {
        match self {
            Self::Get => MethodFilter::GET,
            Self::Post => MethodFilter::POST,
            Self::Put => MethodFilter::PUT,
            Self::Delete => MethodFilter::DELETE,
        }
    }
}

/// The response of `GET /capabilities`.
#[derive(Serialize, JsonSchema)]
struct Capabilities {
    /// The groups of adapter calls that this API has.
    capabilities: &'static [&'static str],
}

fn capabilities(_: &ControlApi, _: &ControlRequest) -> CallResult {
    json_response(&Capabilities {
        capabilities: &[
            "document",
            "operation",
            "release",
            "revoke",
            "site",
            "report",
            "inspect",
        ],
    })
}

/// All routes of the control API.
pub const CALLS: &[Call] = &[
    Call {
        verb: Verb::Get,
        path: "",
        id: None,
        query: &[],
        body: Body::None,
        does: "lists all calls",
        answer: schema_of::<Index>,
        handler: index,
    },
    Call {
        verb: Verb::Get,
        path: "/capabilities",
        id: None,
        query: &[],
        body: Body::None,
        does: "lists what this API can do as the adapter of loadgen --control",
        answer: schema_of::<Capabilities>,
        handler: capabilities,
    },
    Call {
        verb: Verb::Post,
        path: "/tokens",
        id: None,
        query: &[],
        body: Body::Json {
            example: r#"{"cluster_id": "c1", "node_name": "n1", "server_id": null, "boot_image_sha256": null, "expires_in_seconds": null, "count": null, "first": null, "servers_per_cluster": null}"#,
            schema: schema_of::<TokensInput>,
        },
        does: "creates enrollment tokens; count numbers the nodes n1-1, n1-2 …, and servers_per_cluster the clusters c1-1, c1-2 …",
        answer: schema_of::<TokensMade>,
        handler: agents::create_tokens,
    },
    Call {
        verb: Verb::Get,
        path: "/agents",
        id: None,
        query: &[AGENTS_QUERY],
        body: Body::None,
        does: "lists the fleet; state is active, rotating or revoked; the next page begins at cursor=next_cursor",
        answer: schema_of::<AgentsPage>,
        handler: agents::agents,
    },
    Call {
        verb: Verb::Get,
        path: "/agents/{id}",
        id: Some(schema_of::<AgentId>),
        query: &[],
        body: Body::None,
        does: "shows an agent with its keys, last report and request anomalies",
        answer: schema_of::<agents::AgentView>,
        handler: agents::agent,
    },
    Call {
        verb: Verb::Post,
        path: "/agents/{id}/revoke",
        id: Some(schema_of::<AgentId>),
        query: &[],
        body: Body::None,
        does: "revokes an agent",
        answer: schema_of::<AgentSummary>,
        handler: agents::revoke,
    },
    Call {
        verb: Verb::Get,
        path: "/clusters/{id}",
        id: Some(schema_of::<ClusterId>),
        query: &[],
        body: Body::None,
        does: "shows a cluster's servers, and its document without the secrets",
        answer: schema_of::<ClusterView>,
        handler: clusters::cluster,
    },
    Call {
        verb: Verb::Put,
        path: "/clusters/{id}/desired",
        id: Some(schema_of::<ClusterId>),
        query: &[],
        body: Body::Json {
            example: r#"{"release": "2026.11.1", "agent_version": "1.4.0", "host": {"snapshot_schedule": "0 */6 * * *", "snapshot_retention": 14, "ingress_mode": "bundled"}, "maintenance_window": {"days": ["sun"], "start": "02:00", "duration_minutes": 120, "time_zone": "Europe/Berlin"}, "secrets": {"hcloud_token": "in clear", "s3": {"endpoint": "https://s3.example", "region": "r", "bucket": "b", "folder": "c1", "access_key": "in clear", "secret_key": "in clear"}}, "addons": [{"name": "cert-manager", "enabled": true, "options": {}, "secret_options": {}}]}"#,
            schema: schema_of::<DesiredInput>,
        },
        does: "sets a cluster's desired state; secrets are sent as plain text and sealed for each agent",
        answer: schema_of::<DesiredSet>,
        handler: clusters::set_desired,
    },
    Call {
        verb: Verb::Get,
        path: "/clusters/{id}/desired",
        id: Some(schema_of::<ClusterId>),
        query: &[],
        body: Body::None,
        does: "shows a cluster's document without its secrets",
        answer: schema_of::<DesiredView>,
        handler: clusters::desired,
    },
    Call {
        verb: Verb::Post,
        path: "/clusters/{id}/operations",
        id: Some(schema_of::<ClusterId>),
        query: &[],
        body: Body::Json {
            example: r#"{"kind": "snapshot.save", "target": null, "params": {"name": "nightly"}, "consent": null}"#,
            schema: schema_of::<OperationInput>,
        },
        does: "queues an operation; secrets are sent as plain text; without target the portal chooses the node",
        answer: schema_of::<OperationPosted>,
        handler: clusters::post_operation,
    },
    Call {
        verb: Verb::Put,
        path: "/hetzner/servers/{id}",
        id: Some(schema_of::<ServerId>),
        query: &[],
        body: Body::Json {
            example: r#"{"label": "c1", "name": "n1", "reachable": true}"#,
            schema: schema_of::<HetznerServer>,
        },
        does: "sets a server's record in the simulated Hetzner API; omitted fields match the token",
        answer: schema_of::<HetznerServer>,
        handler: agents::put_hetzner_server,
    },
    Call {
        verb: Verb::Put,
        path: "/sites/{id}",
        id: Some(manager::site_id),
        query: &[],
        body: Body::Json {
            example: r#"{"name": "One", "internal_domain": "one.internal", "dhcp_range": "10.0.0.100,10.0.0.200", "subnet_mask": "255.255.255.0", "gateway": "10.0.0.1", "dns_forwarders": "192.0.2.53", "domains": [{"name": "apps.example.com", "auth_server": null}], "nodes": [{"name": "pve1", "ipv4_address": "10.0.0.2", "containers": [{"hostname": "web", "ipv4_address": "10.0.0.11", "mac_address": null, "services": [{"type": "http", "port": 3000, "host": "web", "domain": "apps.example.com"}, {"type": "tcp", "port": 22, "external_port": 2222}], "volumes": [{"id": 42, "host_path": "/mnt/volumes/web", "read_only": false}]}]}]}"#,
            schema: schema_of::<SiteInput>,
        },
        does: "creates or replaces a site; its hosts receive it at their next check-in",
        answer: schema_of::<SiteView>,
        handler: manager::put_site,
    },
    Call {
        verb: Verb::Get,
        path: "/sites/{id}",
        id: Some(manager::site_id),
        query: &[],
        body: Body::None,
        does: "shows a site, its volume states and its hosts' last reports",
        answer: schema_of::<SiteView>,
        handler: manager::site,
    },
    Call {
        verb: Verb::Get,
        path: "/last-access",
        id: None,
        query: &[],
        body: Body::None,
        does: "lists the services that hosts have reported as used",
        answer: schema_of::<Vec<portal_core::manager::last_access::LastAccess>>,
        handler: manager::last_access,
    },
    Call {
        verb: Verb::Put,
        path: "/mail",
        id: None,
        query: &[],
        body: Body::Json {
            example: r#"{"hostname": "mail.example.com", "domains": [{"name": "example.com", "selector": "s1", "private_key": "-----BEGIN PRIVATE KEY-----\n…\n-----END PRIVATE KEY-----\n"}], "accounts": ["0d6e1b1e-0000-4000-8000-000000000001"], "database": {"host": "10.0.0.5", "port": 5432, "name": "cluster_manager"}, "relay": {"host": "[relay.example.net]:587", "username": "site", "password": "in clear"}}"#,
            schema: schema_of::<MailInput>,
        },
        does: "sets the mail configuration; the first capable mail host claims it",
        answer: schema_of::<MailView>,
        handler: manager::put_mail,
    },
    Call {
        verb: Verb::Get,
        path: "/mail",
        id: None,
        query: &[],
        body: Body::None,
        does: "shows the mail configuration without secrets, and the host that holds the claim",
        answer: schema_of::<MailView>,
        handler: manager::mail,
    },
    Call {
        verb: Verb::Delete,
        path: "/mail/host",
        id: None,
        query: &[],
        body: Body::None,
        does: "releases the mail claim for the next capable host",
        answer: schema_of::<MailView>,
        handler: manager::release_mail,
    },
    Call {
        verb: Verb::Post,
        path: "/api-keys",
        id: None,
        query: &[],
        body: Body::Json {
            example: r#"{"admin": true}"#,
            schema: schema_of::<KeyInput>,
        },
        does: "creates a Manager API key; loopback clients need none",
        answer: schema_of::<KeyMade>,
        handler: manager::create_api_key,
    },
    Call {
        verb: Verb::Get,
        path: "/operations/{id}",
        id: Some(schema_of::<OperationId>),
        query: &[],
        body: Body::None,
        does: "shows an operation with its events",
        answer: schema_of::<OperationView>,
        handler: clusters::operation,
    },
    Call {
        verb: Verb::Post,
        path: "/releases",
        id: None,
        query: &[],
        body: Body::Json {
            example: r#"{"version": "2026.12.1", "created_at": "2026-12-01T00:00:00Z", "floor": 13, "template_engine": "minijinja", "agent": {"version": "1.5.0", "artifacts": []}, "image": {"k3s_version": "v1.34.2+k3s1", "artifacts": []}, "addons": []}"#,
            schema: schema_of::<Manifest>,
        },
        does: "signs and publishes a release manifest, byte for byte",
        answer: schema_of::<ReleasePublished>,
        handler: releases::publish_release,
    },
    Call {
        verb: Verb::Post,
        path: "/releases/signed",
        id: None,
        query: &[],
        body: Body::Json {
            example: r#"{"payloadType": "application/vnd.pbx.release+json", "payload": "eyJ2ZXJzaW9uIjoiMjAyNi4xMi4xIiwiY3JlYXRlZF9hdCI6IjIwMjYtMTItMDFUMDA6MDA6MDBaIiwiZmxvb3IiOjEzLCJ0ZW1wbGF0ZV9lbmdpbmUiOiJtaW5pamluamEiLCJhZ2VudCI6eyJ2ZXJzaW9uIjoiMS41LjAiLCJhcnRpZmFjdHMiOltdfSwiaW1hZ2UiOnsiazNzX3ZlcnNpb24iOiJ2MS4zNC4yK2szczEiLCJhcnRpZmFjdHMiOltdfSwiYWRkb25zIjpbXX0=", "signatures": []}"#,
            schema: schema_of::<SignedManifest>,
        },
        does: "publishes a manifest that was signed elsewhere, without verifying its signatures",
        answer: schema_of::<SignedReleasePublished>,
        handler: releases::publish_signed_release,
    },
    Call {
        verb: Verb::Get,
        path: "/releases",
        id: None,
        query: &[],
        body: Body::None,
        does: "lists the releases and the keys that sign them",
        answer: schema_of::<releases::ReleasesView>,
        handler: releases::releases,
    },
    Call {
        verb: Verb::Get,
        path: "/releases/{id}",
        id: Some(schema_of::<ReleaseVersion>),
        query: &[],
        body: Body::None,
        does: "shows a release's manifest",
        answer: schema_of::<Manifest>,
        handler: releases::release,
    },
    Call {
        verb: Verb::Post,
        path: "/faults",
        id: None,
        query: &[],
        body: Body::Json {
            example: r#"{"name": "storm", "when": {"endpoint": "sync", "share": 0.3}, "fault": {"problem": {"code": "too_many_requests", "retry_after": "30"}}, "times": 5, "lasts": "2m"}"#,
            schema: faults::fault_rule,
        },
        does: "adds a fault rule in the form of a scenario's do.inject, replacing any rule with the same name",
        answer: schema_of::<FaultView>,
        handler: faults::add_fault,
    },
    Call {
        verb: Verb::Get,
        path: "/faults",
        id: None,
        query: &[],
        body: Body::None,
        does: "lists the fault rules, including expired ones, with their injection counts",
        answer: schema_of::<faults::FaultsView>,
        handler: faults::faults,
    },
    Call {
        verb: Verb::Delete,
        path: "/faults/{id}",
        id: Some(faults::fault_name),
        query: &[],
        body: Body::None,
        does: "removes a fault rule by number or name",
        answer: schema_of::<FaultView>,
        handler: faults::clear_fault,
    },
    Call {
        verb: Verb::Delete,
        path: "/faults",
        id: None,
        query: &[],
        body: Body::None,
        does: "removes all fault rules",
        answer: schema_of::<faults::FaultsView>,
        handler: faults::clear_faults,
    },
    Call {
        verb: Verb::Put,
        path: "/clock",
        id: None,
        query: &[],
        body: Body::Json {
            example: r#"{"offset_ms": -90000, "drift_ppm": 0}"#,
            schema: clock_input::schema,
        },
        does: "sets the offset of the portal's clock",
        answer: schema_of::<ClockView>,
        handler: faults::set_clock,
    },
    Call {
        verb: Verb::Get,
        path: "/clock",
        id: None,
        query: &[],
        body: Body::None,
        does: "shows the portal's clock",
        answer: schema_of::<ClockView>,
        handler: faults::clock,
    },
    Call {
        verb: Verb::Get,
        path: "/connection",
        id: None,
        query: &[],
        body: Body::None,
        does: "shows the URL, the CA and the dialect that agents need",
        answer: schema_of::<ConnectionView>,
        handler: connection::connection,
    },
    Call {
        verb: Verb::Get,
        path: "/counters",
        id: None,
        query: &[],
        body: Body::None,
        does: "shows response counts by endpoint, status and code, with latencies and connections",
        answer: schema_of::<CountersView>,
        handler: counters::counters,
    },
    Call {
        verb: Verb::Get,
        path: "/journal",
        id: None,
        query: &[Match::QUERY, PAGE_QUERY],
        body: Body::None,
        does: "lists requests with the reasons for rejections: the newest limit (100), or those after since=next; code is an error \
         code, ok or refused",
        answer: schema_of::<Page>,
        handler: journal::journal,
    },
    Call {
        verb: Verb::Post,
        path: "/journal/verify",
        id: None,
        query: &[],
        body: Body::Json {
            example: r#"{"match": {"endpoint": "rotate-key", "agent": null, "node": "n1", "cluster": "c1", "code": "ok", "status": null, "rule": null, "flag": null}, "exactly": 1, "at_least": null, "at_most": null}"#,
            schema: schema_of::<journal::VerifyInput>,
        },
        does: "checks the number of matching requests (default: at least one); a 409 response lists the nearest matches",
        answer: schema_of::<MatchResult>,
        handler: journal::verify,
    },
    Call {
        verb: Verb::Post,
        path: "/journal/wait",
        id: None,
        query: &[],
        body: Body::Json {
            example: r#"{"match": {"endpoint": "sync", "node": "n1"}, "count": 2, "since": null, "timeout_seconds": 30}"#,
            schema: schema_of::<journal::WaitInput>,
        },
        does: "waits for count matching requests, from now or after since; returns 409 on timeout",
        answer: schema_of::<MatchResult>,
        handler: journal::wait,
    },
    Call {
        verb: Verb::Get,
        path: "/journal/export",
        id: None,
        query: &[Match::QUERY, EXPORT_QUERY],
        body: Body::None,
        does: "exports the journal without secrets as JSON Lines, or as HAR with format=har",
        answer: export::har_schema,
        handler: journal::export_journal,
    },
    Call {
        verb: Verb::Get,
        path: "/openapi.json",
        id: None,
        query: &[OPENAPI_QUERY],
        body: Body::None,
        does: "returns the OpenAPI 3.1 document of this API, or of the agent API with api=agent",
        answer: schema_of::<Map<String, Value>>,
        handler: openapi,
    },
    Call {
        verb: Verb::Post,
        path: "/reset",
        id: None,
        query: &[],
        body: Body::None,
        does: "ends the requests in flight, clears all state except addresses and release keys, and returns the final counters",
        answer: schema_of::<CountersView>,
        handler: counters::reset,
    },
];

impl Call {
    /// Returns whether the call checks an assertion, and responds with 409 if it fails.
    pub(crate) fn is_assertion(&self) -> bool {
        matches!(self.path, "/journal/verify" | "/journal/wait")
    }

    /// Returns whether the call must run while no agent request is in flight.
    pub(super) fn is_reset(&self) -> bool {
        self.path == "/reset"
    }

    /// Returns the content type of the JSON Lines form of the response, if the call has one.
    pub fn lines(&self) -> Option<&'static str> {
        (self.path == "/journal/export").then_some(Format::Jsonl.content_type())
    }
}

#[derive(Serialize, JsonSchema)]
struct Index {
    /// All calls.
    calls: Vec<IndexLine>,
}

/// A call.
#[derive(Serialize, JsonSchema)]
struct IndexLine {
    /// Method and path.
    call: String,
    /// Its query parameters.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    query: Vec<&'static str>,
    /// An example body.
    #[serde(skip_serializing_if = "Option::is_none")]
    body: Option<Box<RawValue>>,
    /// A description.
    does: &'static str,
}

fn index(_: &ControlApi, _: &ControlRequest) -> CallResult {
    let line = |call: &Call| IndexLine {
        call: format!("{} {BASE_PATH}{}", call.verb.as_str(), call.path),
        query: call.query_names(),
        body: match call.body {
            Body::None => None,
            Body::Json { example, .. } => RawValue::from_string(example.to_owned()).ok(),
        },
        does: call.does,
    };
    json_response(&Index {
        calls: CALLS.iter().map(line).collect(),
    })
}

fn openapi(api: &ControlApi, request: &ControlRequest) -> CallResult {
    let document = match request.query.get_enum::<Api>("api")?.unwrap_or(Api::Lab) {
        Api::Lab => openapi::lab(),
        Api::Agent => openapi::agent(&api.portal.settings().dialect),
    };
    json_response(&document)
}

impl ControlApi {
    /// Returns the portal's control interface at the current time.
    pub(super) fn control(&self) -> portal_core::control::Control<'_> {
        self.portal.control(self.clock.now())
    }
}

impl ControlRequest {
    /// Parses the `{id}` path parameter.
    fn id<T>(&self) -> Result<T, ControlApiError>
    where
        T: std::str::FromStr,
        T::Err: std::fmt::Display,
    {
        self.id.parse().map_err(|error| {
            ControlApiError::invalid(format!("the path: {error}"), "correct the ID in the path")
        })
    }
}

impl From<ControlError> for ControlApiError {
    fn from(error: ControlError) -> Self {
        const RETRY_HINT: &str = "nothing was changed; correct it and send it again";
        let (detail, hint) = error.detail_and_hint();
        let hint = hint.as_deref().unwrap_or(RETRY_HINT);
        match error.status() {
            404 => Self::not_found(detail, hint),
            _ => Self::invalid(detail, hint),
        }
    }
}
