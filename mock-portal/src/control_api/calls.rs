//! All calls of the control API, and what each does: reads what is asked, calls the portal's verb, shows what it says.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use axum::routing::MethodFilter;
use portal_core::control::{
    AgentDetail, AgentSummary, AgentsPage, AgentsQuery, AgentsState, ClockInput, ClockView,
    CounterLine, Counters, DesiredInput, DesiredSet, DesiredView, FaultView, HetznerServer,
    OperationInput, OperationPosted, OperationView, ReleaseKeyView, ReleasePublished, ReleaseView,
    TokensInput, TokensMade,
};
use portal_core::manager::mail::{MailInput, MailView};
use portal_core::manager::site::SiteInput;
use portal_core::manager::{KeyInput, KeyMade, SiteView};
use portal_core::{Changes, ControlError};
use protocol::checkin::SiteId;
use protocol::endpoint::Endpoint;
use protocol::id::{AgentId, ClusterId, OperationId, ServerId};
use protocol::pbx::release::Manifest;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use serde_json::{Map, Value};

use super::reading::{self, Inside, Members};
use super::{Answer, Asked, BASE_PATH, ControlApi, Done, Refusal, answered, changed, done, later};
use crate::journal::export::{self, Format};
use crate::journal::verify::{Expected, Found};
use crate::journal::{Fill, Filter, Match, Oddities, Page};
use crate::latency::LatencyLine;
use crate::openapi::{self, Api};

/// A call of the control API.
pub struct Call {
    /// Its method.
    pub verb: Verb,
    /// Its path below [`BASE_PATH`]; `{id}` stands for an ID.
    pub path: &'static str,
    /// What `{id}` must be, where the path has one.
    pub id: Option<SchemaOf>,
    /// What its query may have, in groups.
    pub query: &'static [&'static [Parameter]],
    /// What its body is.
    pub body: Body,
    /// What it does, in a line.
    pub does: &'static str,
    /// What it answers.
    pub answer: SchemaOf,
    pub(super) run: fn(&ControlApi, &Asked) -> Result<Done, Refusal>,
}

/// Makes the JSON Schema of a type, and of what it is made of.
pub type SchemaOf = fn(&mut SchemaGenerator) -> Schema;

fn schema_of<T: JsonSchema>(generator: &mut SchemaGenerator) -> Schema {
    generator.subschema_for::<T>()
}

/// A member of a query.
#[derive(Debug)]
pub struct Parameter {
    /// Its name.
    pub name: &'static str,
    /// What it must be.
    pub schema: SchemaOf,
    /// A description.
    pub does: &'static str,
}

pub(crate) const fn parameter<T: JsonSchema>(name: &'static str, does: &'static str) -> Parameter {
    Parameter {
        name,
        schema: schema_of::<T>,
        does,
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
    parameter::<AgentId>(
        "cursor",
        "The next_cursor of the previous page.",
    ),
];

const SINCE: Parameter = parameter::<u64>(
    "since",
    "Only entries with a higher number; use next from the previous page.",
);

const PAGE_QUERY: &[Parameter] = &[
    SINCE,
    Parameter {
        name: "limit",
        schema: |_| json_schema!({"type": "integer", "minimum": 1, "maximum": JOURNAL_LIMIT_MAX}),
        does: "Maximum number of items. Default: 100.",
    },
    parameter::<bool>("bodies", "Include the stored bodies."),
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

/// A method of the control API.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verb {
    /// Asks.
    Get,
    /// Does something once more.
    Post,
    /// Sets something.
    Put,
    /// Takes something back.
    Delete,
}

/// What a call's body is.
#[derive(Debug, Clone, Copy)]
pub enum Body {
    /// There is none.
    None,
    /// A JSON object.
    Json {
        /// One that is taken.
        example: &'static str,
        /// What it must be.
        schema: SchemaOf,
    },
}

impl Verb {
    /// The method's name.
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

/// All of them.
pub const CALLS: &[Call] = &[
    Call {
        verb: Verb::Get,
        path: "",
        id: None,
        query: &[],
        body: Body::None,
        does: "lists all calls",
        answer: schema_of::<Index>,
        run: index,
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
        run: make_tokens,
    },
    Call {
        verb: Verb::Get,
        path: "/agents",
        id: None,
        query: &[AGENTS_QUERY],
        body: Body::None,
        does: "lists the fleet; state is active, rotating or revoked; the next page begins at cursor=next_cursor",
        answer: schema_of::<AgentsPage>,
        run: agents,
    },
    Call {
        verb: Verb::Get,
        path: "/agents/{id}",
        id: Some(schema_of::<AgentId>),
        query: &[],
        body: Body::None,
        does: "shows an agent with its keys, last report and request anomalies",
        answer: schema_of::<AgentView>,
        run: agent,
    },
    Call {
        verb: Verb::Post,
        path: "/agents/{id}/revoke",
        id: Some(schema_of::<AgentId>),
        query: &[],
        body: Body::None,
        does: "revokes an agent",
        answer: schema_of::<AgentSummary>,
        run: revoke,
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
        run: set_desired,
    },
    Call {
        verb: Verb::Get,
        path: "/clusters/{id}/desired",
        id: Some(schema_of::<ClusterId>),
        query: &[],
        body: Body::None,
        does: "shows a cluster's document without its secrets",
        answer: schema_of::<DesiredView>,
        run: desired,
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
        run: post_operation,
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
        run: put_hetzner_server,
    },
    Call {
        verb: Verb::Put,
        path: "/sites/{id}",
        id: Some(site_id),
        query: &[],
        body: Body::Json {
            example: r#"{"name": "One", "internal_domain": "one.internal", "dhcp_range": "10.0.0.100,10.0.0.200", "subnet_mask": "255.255.255.0", "gateway": "10.0.0.1", "dns_forwarders": "192.0.2.53", "domains": [{"name": "apps.example.com", "auth_server": null}], "nodes": [{"name": "pve1", "ipv4_address": "10.0.0.2", "containers": [{"hostname": "web", "ipv4_address": "10.0.0.11", "mac_address": null, "services": [{"type": "http", "port": 3000, "host": "web", "domain": "apps.example.com"}, {"type": "tcp", "port": 22, "external_port": 2222}], "volumes": [{"id": 42, "host_path": "/mnt/volumes/web", "read_only": false}]}]}]}"#,
            schema: schema_of::<SiteInput>,
        },
        does: "creates or replaces a site; its hosts receive it at their next check-in",
        answer: schema_of::<SiteView>,
        run: put_site,
    },
    Call {
        verb: Verb::Get,
        path: "/sites/{id}",
        id: Some(site_id),
        query: &[],
        body: Body::None,
        does: "shows a site, its volume states and its hosts' last reports",
        answer: schema_of::<SiteView>,
        run: site,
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
        run: put_mail,
    },
    Call {
        verb: Verb::Get,
        path: "/mail",
        id: None,
        query: &[],
        body: Body::None,
        does: "shows the mail configuration without secrets, and the host that holds the claim",
        answer: schema_of::<MailView>,
        run: mail,
    },
    Call {
        verb: Verb::Delete,
        path: "/mail/host",
        id: None,
        query: &[],
        body: Body::None,
        does: "releases the mail claim for the next capable host",
        answer: schema_of::<MailView>,
        run: release_mail,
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
        run: make_api_key,
    },
    Call {
        verb: Verb::Get,
        path: "/operations/{id}",
        id: Some(schema_of::<OperationId>),
        query: &[],
        body: Body::None,
        does: "shows an operation with its events",
        answer: schema_of::<OperationView>,
        run: operation,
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
        run: publish_release,
    },
    Call {
        verb: Verb::Get,
        path: "/releases",
        id: None,
        query: &[],
        body: Body::None,
        does: "lists the releases and the keys that sign them",
        answer: schema_of::<ReleasesView>,
        run: releases,
    },
    Call {
        verb: Verb::Post,
        path: "/faults",
        id: None,
        query: &[],
        body: Body::Json {
            example: r#"{"name": "storm", "when": {"endpoint": "sync", "share": 0.3}, "fault": {"problem": {"code": "too_many_requests", "retry_after": "30"}}, "times": 5, "lasts": "2m"}"#,
            schema: fault_rule,
        },
        does: "adds a fault rule in the form of a scenario's do.inject, replacing any rule with the same name",
        answer: schema_of::<FaultView>,
        run: add_fault,
    },
    Call {
        verb: Verb::Get,
        path: "/faults",
        id: None,
        query: &[],
        body: Body::None,
        does: "lists the fault rules, including expired ones, with their injection counts",
        answer: schema_of::<FaultsView>,
        run: faults,
    },
    Call {
        verb: Verb::Delete,
        path: "/faults/{id}",
        id: Some(fault_name),
        query: &[],
        body: Body::None,
        does: "removes a fault rule by number or name",
        answer: schema_of::<FaultView>,
        run: clear_fault,
    },
    Call {
        verb: Verb::Delete,
        path: "/faults",
        id: None,
        query: &[],
        body: Body::None,
        does: "removes all fault rules",
        answer: schema_of::<FaultsView>,
        run: clear_faults,
    },
    Call {
        verb: Verb::Put,
        path: "/clock",
        id: None,
        query: &[],
        body: Body::Json {
            example: r#"{"offset_ms": -90000, "drift_ppm": 0}"#,
            schema: schema_of::<ClockInput>,
        },
        does: "sets the offset of the portal's clock",
        answer: schema_of::<ClockView>,
        run: set_clock,
    },
    Call {
        verb: Verb::Get,
        path: "/clock",
        id: None,
        query: &[],
        body: Body::None,
        does: "shows the portal's clock",
        answer: schema_of::<ClockView>,
        run: clock,
    },
    Call {
        verb: Verb::Get,
        path: "/counters",
        id: None,
        query: &[],
        body: Body::None,
        does: "shows response counts by endpoint, status and code, with latencies and connections",
        answer: schema_of::<CountersView>,
        run: counters,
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
        run: journal,
    },
    Call {
        verb: Verb::Post,
        path: "/journal/verify",
        id: None,
        query: &[],
        body: Body::Json {
            example: r#"{"match": {"endpoint": "rotate-key", "agent": null, "node": "n1", "cluster": "c1", "code": "ok", "status": null, "rule": null, "flag": null}, "exactly": 1, "at_least": null, "at_most": null}"#,
            schema: schema_of::<VerifyInput>,
        },
        does: "checks the number of matching requests (default: at least one); a 409 response lists the nearest matches",
        answer: schema_of::<Found>,
        run: verify,
    },
    Call {
        verb: Verb::Post,
        path: "/journal/wait",
        id: None,
        query: &[],
        body: Body::Json {
            example: r#"{"match": {"endpoint": "sync", "node": "n1"}, "count": 2, "since": null, "timeout_seconds": 30}"#,
            schema: schema_of::<WaitInput>,
        },
        does: "waits for count matching requests, from now or after since; returns 409 on timeout",
        answer: schema_of::<Found>,
        run: wait,
    },
    Call {
        verb: Verb::Get,
        path: "/journal/export",
        id: None,
        query: &[Match::QUERY, EXPORT_QUERY],
        body: Body::None,
        does: "exports the journal without secrets as JSON Lines, or as HAR with format=har",
        answer: export::har_schema,
        run: export_journal,
    },
    Call {
        verb: Verb::Get,
        path: "/openapi.json",
        id: None,
        query: &[OPENAPI_QUERY],
        body: Body::None,
        does: "returns the OpenAPI 3.1 document of this API, or of the agent API with api=agent",
        answer: schema_of::<Map<String, Value>>,
        run: openapi,
    },
    Call {
        verb: Verb::Post,
        path: "/reset",
        id: None,
        query: &[],
        body: Body::None,
        does: "clears all state except addresses and release keys, and returns the final counters",
        answer: schema_of::<CountersView>,
        run: reset,
    },
];

impl Call {
    /// Whether it says that something is so, and 409 where it is not.
    pub fn judges(&self) -> bool {
        matches!(self.path, "/journal/verify" | "/journal/wait")
    }

    /// The type of its answer's content where that can be lines instead of one JSON value.
    pub fn lines(&self) -> Option<&'static str> {
        (self.path == "/journal/export").then_some(Format::Jsonl.content_type())
    }
}

#[derive(Serialize, JsonSchema)]
struct Index {
    /// All of them.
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

fn index(_: &ControlApi, _: &Asked) -> Result<Done, Refusal> {
    let line = |call: &Call| IndexLine {
        call: format!("{} {BASE_PATH}{}", call.verb.as_str(), call.path),
        query: call.query_names(),
        body: match call.body {
            Body::None => None,
            Body::Json { example, .. } => RawValue::from_string(example.to_owned()).ok(),
        },
        does: call.does,
    };
    done(&Index {
        calls: CALLS.iter().map(line).collect(),
    })
}

const TOKENS: Members = Members(&[
    ("cluster_id", Inside::Free),
    ("node_name", Inside::Free),
    ("server_id", Inside::Free),
    ("boot_image_sha256", Inside::Free),
    ("expires_in_seconds", Inside::Free),
    ("count", Inside::Free),
    ("first", Inside::Free),
    ("servers_per_cluster", Inside::Free),
]);

fn make_tokens(api: &ControlApi, asked: &Asked) -> Result<Done, Refusal> {
    let input: TokensInput = reading::body(&asked.body, &TOKENS)?;
    let (made, changes) = api.control().make_tokens(&input)?;
    tracing::info!(tokens = made.tokens.len(), cluster = %input.cluster_id, "tokens created");
    changed(&made, changes)
}

fn agents(api: &ControlApi, asked: &Asked) -> Result<Done, Refusal> {
    let query = AgentsQuery {
        state: asked.query.word::<AgentsState>("state")?,
        cluster: asked.query.get("cluster")?,
        limit: asked.query.get("limit")?,
        cursor: asked.query.get("cursor")?,
    };
    done(&api.control().agents(&query)?)
}

/// What `GET /agents/{id}` shows.
#[derive(Serialize, JsonSchema)]
struct AgentView {
    /// What the portal knows of it.
    #[serde(flatten)]
    detail: AgentDetail,
    /// What the journal does.
    #[serde(flatten)]
    oddities: Oddities,
}

fn agent(api: &ControlApi, asked: &Asked) -> Result<Done, Refusal> {
    let id = asked.id()?;
    done(&AgentView {
        detail: api.control().agent(&id)?,
        oddities: api.journal.oddities(&id),
    })
}

fn revoke(api: &ControlApi, asked: &Asked) -> Result<Done, Refusal> {
    let (agent, changes) = api.control().revoke(&asked.id()?)?;
    tracing::info!(agent = %agent.id, node = %agent.node_name, "agent revoked");
    changed(&agent, changes)
}

const DESIRED: Members = Members(&[
    ("release", Inside::Free),
    ("agent_version", Inside::Free),
    ("host", Inside::Object(&HOST)),
    ("maintenance_window", Inside::Object(&WINDOW)),
    ("secrets", Inside::Object(&SECRETS)),
    ("addons", Inside::Each(&ADDON)),
]);
const HOST: Members = Members(&[
    ("snapshot_schedule", Inside::Free),
    ("snapshot_retention", Inside::Free),
    ("ingress_mode", Inside::Free),
]);
const WINDOW: Members = Members(&[
    ("days", Inside::Free),
    ("start", Inside::Free),
    ("duration_minutes", Inside::Free),
    ("time_zone", Inside::Free),
]);
const SECRETS: Members = Members(&[
    ("hcloud_token", Inside::Free),
    ("hcloud_network", Inside::Free),
    ("s3", Inside::Object(&S3)),
]);
const S3: Members = Members(&[
    ("endpoint", Inside::Free),
    ("region", Inside::Free),
    ("bucket", Inside::Free),
    ("folder", Inside::Free),
    ("access_key", Inside::Free),
    ("secret_key", Inside::Free),
]);
const ADDON: Members = Members(&[
    ("name", Inside::Free),
    ("enabled", Inside::Free),
    ("options", Inside::Free),
    ("secret_options", Inside::Free),
]);

fn set_desired(api: &ControlApi, asked: &Asked) -> Result<Done, Refusal> {
    let cluster = asked.id()?;
    let input: DesiredInput = reading::body(&asked.body, &DESIRED)?;
    let (set, changes) = api.control().set_desired(&cluster, input)?;
    tracing::info!(%cluster, generation = %set.generation, "document set");
    changed(&set, changes)
}

fn desired(api: &ControlApi, asked: &Asked) -> Result<Done, Refusal> {
    done(&api.control().desired(&asked.id()?)?)
}

const OPERATION: Members = Members(&[
    ("kind", Inside::Free),
    ("target", Inside::Free),
    ("params", Inside::Free),
    ("consent", Inside::Object(&CONSENT)),
]);
const CONSENT: Members = Members(&[
    ("by", Inside::Free),
    ("at", Inside::Free),
    ("text", Inside::Free),
]);

fn post_operation(api: &ControlApi, asked: &Asked) -> Result<Done, Refusal> {
    let cluster = asked.id()?;
    let input: OperationInput = reading::body(&asked.body, &OPERATION)?;
    let kind = input.kind.clone();
    let (posted, changes) = api.control().post_operation(&cluster, input)?;
    tracing::info!(%cluster, operation = %posted.id, %kind, "operation queued");
    changed(&posted, changes)
}

const HETZNER_SERVER: Members = Members(&[
    ("label", Inside::Free),
    ("name", Inside::Free),
    ("reachable", Inside::Free),
]);

fn put_hetzner_server(api: &ControlApi, asked: &Asked) -> Result<Done, Refusal> {
    let server_id = ServerId(asked.id()?);
    let input: HetznerServer = reading::body(&asked.body, &HETZNER_SERVER)?;
    let (server, changes) = api.control().put_hetzner_server(server_id, input)?;
    tracing::info!(server = %server_id, reachable = server.reachable, "Hetzner server set");
    changed(&server, changes)
}

fn site_id(_: &mut SchemaGenerator) -> Schema {
    json_schema!({"type": "integer", "minimum": 1})
}

const SITE: Members = Members(&[
    ("name", Inside::Free),
    ("internal_domain", Inside::Free),
    ("dhcp_range", Inside::Free),
    ("subnet_mask", Inside::Free),
    ("gateway", Inside::Free),
    ("dns_forwarders", Inside::Free),
    (
        "domains",
        Inside::Each(&Members(&[
            ("name", Inside::Free),
            ("auth_server", Inside::Free),
        ])),
    ),
    (
        "nodes",
        Inside::Each(&Members(&[
            ("name", Inside::Free),
            ("ipv4_address", Inside::Free),
            ("containers", Inside::Each(&CONTAINER)),
        ])),
    ),
    ("older", Inside::Free),
]);

const CONTAINER: Members = Members(&[
    ("hostname", Inside::Free),
    ("ipv4_address", Inside::Free),
    ("mac_address", Inside::Free),
    (
        "services",
        Inside::Each(&Members(&[
            ("type", Inside::Free),
            ("port", Inside::Free),
            ("external_port", Inside::Free),
            ("host", Inside::Free),
            ("domain", Inside::Free),
            ("https", Inside::Free),
            ("auth_required", Inside::Free),
        ])),
    ),
    (
        "volumes",
        Inside::Each(&Members(&[
            ("id", Inside::Free),
            ("host_path", Inside::Free),
            ("read_only", Inside::Free),
        ])),
    ),
]);

fn put_site(api: &ControlApi, asked: &Asked) -> Result<Done, Refusal> {
    let id = SiteId(asked.id::<NonZeroU64>()?.get());
    let input: SiteInput = reading::body(&asked.body, &SITE)?;
    let put = api.manager.put_site(id, input);
    let view = put.map_err(|mistake| {
        Refusal::invalid(
            mistake.to_string(),
            "nothing was changed; correct the description",
        )
    })?;
    tracing::info!(site = %id, tag = view.tag, "site set");
    done(&view)
}

fn site(api: &ControlApi, asked: &Asked) -> Result<Done, Refusal> {
    let id = SiteId(asked.id::<NonZeroU64>()?.get());
    let view = api.manager.site(id).ok_or_else(|| {
        Refusal::not_found(format!("there is no site {id}"), "create it with PUT")
    })?;
    done(&view)
}

const MAIL: Members = Members(&[
    ("hostname", Inside::Free),
    (
        "domains",
        Inside::Each(&Members(&[
            ("name", Inside::Free),
            ("selector", Inside::Free),
            ("private_key", Inside::Free),
        ])),
    ),
    ("accounts", Inside::Free),
    (
        "database",
        Inside::Object(&Members(&[
            ("host", Inside::Free),
            ("port", Inside::Free),
            ("name", Inside::Free),
        ])),
    ),
    (
        "relay",
        Inside::Object(&Members(&[
            ("host", Inside::Free),
            ("username", Inside::Free),
            ("password", Inside::Free),
        ])),
    ),
]);

fn put_mail(api: &ControlApi, asked: &Asked) -> Result<Done, Refusal> {
    let input: MailInput = reading::body(&asked.body, &MAIL)?;
    let view = api.manager.put_mail(input);
    let domains = view.mail.as_ref().map(|mail| mail.domains.len());
    tracing::info!(domains, "mail set");
    done(&view)
}

fn mail(api: &ControlApi, _: &Asked) -> Result<Done, Refusal> {
    done(&api.manager.mail())
}

fn release_mail(api: &ControlApi, _: &Asked) -> Result<Done, Refusal> {
    let view = api.manager.release_mail();
    tracing::info!("mail host released");
    done(&view)
}

fn make_api_key(api: &ControlApi, asked: &Asked) -> Result<Done, Refusal> {
    let input: KeyInput = reading::body(&asked.body, &Members(&[("admin", Inside::Free)]))?;
    let made = api.manager.make_key(input);
    tracing::info!(key = made.id, admin = input.admin, "API key created");
    done(&made)
}

fn operation(api: &ControlApi, asked: &Asked) -> Result<Done, Refusal> {
    done(&api.control().operation(&asked.id()?)?)
}

fn publish_release(api: &ControlApi, asked: &Asked) -> Result<Done, Refusal> {
    let (published, changes) = api.control().publish_release(&asked.body)?;
    tracing::info!(release = %published.version, "release published");
    changed(&published, changes)
}

/// What `GET /releases` shows.
#[derive(Serialize, JsonSchema)]
struct ReleasesView {
    /// The releases.
    releases: Vec<ReleaseView>,
    /// The keys that sign them.
    release_keys: Vec<ReleaseKeyView>,
}

fn releases(api: &ControlApi, _: &Asked) -> Result<Done, Refusal> {
    let control = api.control();
    done(&ReleasesView {
        releases: control.releases(),
        release_keys: control.release_keys(),
    })
}

/// What `GET /faults` shows.
#[derive(Serialize, JsonSchema)]
struct FaultsView {
    /// The rules, in order of creation.
    faults: Vec<FaultView>,
}

/// The form of a rule, as the crate that reads it describes it.
fn fault_rule(_: &mut SchemaGenerator) -> Schema {
    Schema::try_from(scenario::FaultRule::schema()).expect("a schema is an object")
}

fn fault_name(_: &mut SchemaGenerator) -> Schema {
    json_schema!({"type": "string", "pattern": "^[a-z0-9][a-z0-9-]{0,39}$"})
}

fn add_fault(api: &ControlApi, asked: &Asked) -> Result<Done, Refusal> {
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

fn faults(api: &ControlApi, _: &Asked) -> Result<Done, Refusal> {
    let faults = api.control().faults();
    done(&FaultsView { faults })
}

fn clear_fault(api: &ControlApi, asked: &Asked) -> Result<Done, Refusal> {
    let cleared = api.control().clear_fault(&asked.id)?;
    tracing::info!(fault = %cleared.name, struck = cleared.struck, "fault rule cleared");
    done(&cleared)
}

fn clear_faults(api: &ControlApi, _: &Asked) -> Result<Done, Refusal> {
    let faults = api.control().clear_faults();
    tracing::info!(rules = faults.len(), "all fault rules cleared");
    done(&FaultsView { faults })
}

const CLOCK: Members = Members(&[("offset_ms", Inside::Free), ("drift_ppm", Inside::Free)]);

fn set_clock(api: &ControlApi, asked: &Asked) -> Result<Done, Refusal> {
    let input: ClockInput = reading::body(&asked.body, &CLOCK)?;
    let (clock, changes) = api.control().set_clock(input);
    tracing::info!(
        offset_ms = clock.offset_ms,
        drift_ppm = clock.drift_ppm,
        "clock set"
    );
    changed(&clock, changes)
}

fn clock(api: &ControlApi, _: &Asked) -> Result<Done, Refusal> {
    done(&api.control().clock())
}

/// The response of `GET /counters` and `POST /reset`.
#[derive(Debug, Serialize, JsonSchema)]
pub struct CountersView {
    /// What became of each request, at the portal and at the Manager beside it.
    #[serde(flatten)]
    pub counters: Counters,
    /// The portal's processing times.
    pub latencies: Vec<LatencyLine>,
    /// The journal's fill level.
    pub journal: Fill,
    /// Accepted requests with anomalies, by flag.
    pub flagged: BTreeMap<&'static str, u64>,
    /// The agents' connections, from the start of the server.
    pub connections: ConnectionsView,
}

/// Connection counters.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
#[expect(missing_docs, reason = "each is the field of that name there")]
pub struct ConnectionsView {
    pub accepted: u64,
    pub open: u64,
    pub tls_full: u64,
    pub tls_resumed: u64,
    pub tls_failed: u64,
    pub broken: u64,
    pub out_of_descriptors: u64,
}

impl CountersView {
    /// What stands beside the portal's own counters now.
    fn of(api: &ControlApi, mut counters: Counters) -> Self {
        let check_ins = api.check_ins.by_status().into_iter();
        counters
            .answers
            .extend(check_ins.map(|(status, count)| CounterLine {
                endpoint: Some(Endpoint::CheckIn),
                status,
                code: None,
                count,
            }));
        let connections = &api.connections;
        Self {
            counters,
            latencies: api.latencies.lines(),
            journal: api.journal.fill(),
            flagged: api.journal.flagged(),
            connections: ConnectionsView {
                accepted: connections.accepted.load(Relaxed),
                open: connections.open.load(Relaxed),
                tls_full: connections.tls_full.load(Relaxed),
                tls_resumed: connections.tls_resumed.load(Relaxed),
                tls_failed: connections.tls_failed.load(Relaxed),
                broken: connections.broken.load(Relaxed),
                out_of_descriptors: connections.out_of_descriptors.load(Relaxed),
            },
        }
    }
}

fn counters(api: &ControlApi, _: &Asked) -> Result<Done, Refusal> {
    done(&CountersView::of(api, api.control().counters()))
}

/// Entries of the journal in an answer, where nobody says how many.
const JOURNAL_LIMIT: usize = 100;
/// Entries of the journal in an answer at most.
const JOURNAL_LIMIT_MAX: usize = 1000;

fn journal(api: &ControlApi, asked: &Asked) -> Result<Done, Refusal> {
    let limit = asked.query.get("limit")?.unwrap_or(JOURNAL_LIMIT);
    if !(1..=JOURNAL_LIMIT_MAX).contains(&limit) {
        return Err(Refusal::invalid(
            format!("limit={limit} is invalid: it must be 1 to {JOURNAL_LIMIT_MAX}"),
            "ask for the next page with since=next",
        ));
    }
    let filter = Filter {
        matching: Match::read(&asked.query)?,
        since: asked.query.get("since")?,
        limit,
        bodies: asked.query.get("bodies")?.unwrap_or(false),
    };
    done(&api.journal.page(&filter))
}

/// `POST /journal/verify`.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct VerifyInput {
    /// The request filter.
    #[serde(rename = "match")]
    matching: Match,
    /// The exact number of matches.
    exactly: Option<u64>,
    /// The minimum number of matches.
    at_least: Option<u64>,
    /// The maximum number of matches.
    at_most: Option<u64>,
}

const VERIFY: Members = Members(&[
    ("match", Inside::Object(&Match::MEMBERS)),
    ("exactly", Inside::Free),
    ("at_least", Inside::Free),
    ("at_most", Inside::Free),
]);

fn verify(api: &ControlApi, asked: &Asked) -> Result<Done, Refusal> {
    let input: VerifyInput = reading::body(&asked.body, &VERIFY)?;
    let (at_least, at_most) = match (input.exactly, input.at_least, input.at_most) {
        (None, None, None) => (1, None),
        (Some(exactly), None, None) => (exactly, Some(exactly)),
        (None, least, most) if most.is_none_or(|most| least.unwrap_or(0) <= most) => {
            (least.unwrap_or(0), most)
        }
        (None, ..) => {
            return Err(Refusal::invalid(
                "at_least is greater than at_most",
                "change one of them, or leave it out",
            ));
        }
        (Some(_), ..) => {
            return Err(Refusal::invalid(
                "exactly cannot be combined with at_least or at_most",
                "use either exactly or the other two",
            ));
        }
    };
    let expected = Expected { at_least, at_most };
    done(&expected.judge(api.journal.find(&input.matching, 0))?)
}

/// `POST /journal/wait`.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct WaitInput {
    /// The request filter.
    #[serde(rename = "match")]
    matching: Match,
    /// The number of matches to wait for. Default: 1.
    count: Option<NonZeroU64>,
    /// Count entries after this number (`next` of a page). Default: new requests only.
    since: Option<u64>,
    /// The timeout in seconds, 0 to 300. Default: 30.
    #[schemars(range(max = 300))]
    timeout_seconds: Option<u64>,
}

const WAIT: Members = Members(&[
    ("match", Inside::Object(&Match::MEMBERS)),
    ("count", Inside::Free),
    ("since", Inside::Free),
    ("timeout_seconds", Inside::Free),
]);

/// How long a call waits for a request, where nobody says it.
const WAIT_SECONDS: u64 = 30;
/// How long a call waits for a request at most.
const WAIT_SECONDS_MAX: u64 = 300;

fn wait(api: &ControlApi, asked: &Asked) -> Result<Done, Refusal> {
    let input: WaitInput = reading::body(&asked.body, &WAIT)?;
    let seconds = input.timeout_seconds.unwrap_or(WAIT_SECONDS);
    if seconds > WAIT_SECONDS_MAX {
        return Err(Refusal::invalid(
            format!("timeout_seconds: {seconds} is invalid; it must be 0 to {WAIT_SECONDS_MAX}"),
            "after a timeout, wait again with the same since",
        ));
    }
    let count = input.count.unwrap_or(NonZeroU64::MIN);
    // From this moment on, not from when the answer's turn comes.
    let waiting = api.journal.wait(input.matching, count, input.since);
    let patience = Duration::from_secs(seconds);
    later(async move { waiting.within(patience).await.map_err(Refusal::from) })
}

fn export_journal(api: &ControlApi, asked: &Asked) -> Result<Done, Refusal> {
    let format: Format = asked.query.word("format")?.unwrap_or_default();
    let matching = Match::read(&asked.query)?;
    let since = asked.query.get("since")?.unwrap_or(0);
    let file = export::file(Arc::clone(&api.journal), matching, since, format);
    let body = axum::body::Body::new(file);
    Ok(Done {
        answer: Answer::Now(answered(format.content_type(), body)),
        changes: Changes::default(),
    })
}

fn openapi(api: &ControlApi, asked: &Asked) -> Result<Done, Refusal> {
    let document = match asked.query.word::<Api>("api")?.unwrap_or(Api::Lab) {
        Api::Lab => openapi::lab(),
        Api::Agent => openapi::agent(&api.portal.settings().dialect),
    };
    done(&document)
}

fn reset(api: &ControlApi, _: &Asked) -> Result<Done, Refusal> {
    let (counters, changes) = api.control().reset();
    api.manager.reset();
    let view = CountersView::of(api, counters);
    api.journal.clear();
    api.latencies.clear();
    api.check_ins.clear();
    tracing::info!("reset");
    changed(&view, changes)
}

impl ControlApi {
    /// The portal's verbs, now.
    pub(super) fn control(&self) -> portal_core::Control<'_> {
        self.portal.control(self.clock.now())
    }
}

impl Asked {
    /// The ID in the path.
    fn id<T>(&self) -> Result<T, Refusal>
    where
        T: std::str::FromStr,
        T::Err: std::fmt::Display,
    {
        self.id.parse().map_err(|error| {
            Refusal::invalid(format!("the path: {error}"), "correct the ID in the path")
        })
    }
}

impl From<ControlError> for Refusal {
    fn from(error: ControlError) -> Self {
        const AGAIN: &str = "nothing was changed; correct it and send it again";
        let text = error.to_string();
        let (detail, hint) = match &error {
            // Each has its own hint.
            ControlError::Fault(mistakes) if mistakes.len() > 1 => (text.as_str(), AGAIN),
            _ => text.split_once("; ").unwrap_or((&text, AGAIN)),
        };
        match error.status() {
            404 => Self::not_found(detail, hint),
            _ => Self::invalid(detail, hint),
        }
    }
}
