//! The stages of a request, and the functions that belong to each.

pub(crate) const SIGNATURE: &str = "Ed25519";
pub(crate) const BODY_HASH: &str = "Body hash and signed string";
pub(crate) const OTHER: &str = "Other";

/// Each stage with parts of function names. The first match applies.
const STAGES: &[(&str, &[&str])] = &[
    (
        SIGNATURE,
        &[
            "ED25519_",
            "ed25519_",
            "protocol::sign::",
            "fleet_sim::signing",
        ],
    ),
    (BODY_HASH, &["dialect::signed::", "::signed_bytes"]),
    (
        "Sealed boxes",
        &[
            "fleet_sim::sealing::",
            "protocol::seal::Sealing",
            "aws_lc_rs::agreement",
            "crypto_secretbox::",
        ],
    ),
    (
        "Setup, progress reports and result",
        &[
            "fleet::worker",
            "fleet::live::shard",
            "fleet::live::coordinator",
            "fleet::live::run",
            "fleet::metrics::sum",
            "fleet::targets::embedded",
            "fleet_cli::",
            "loadgen::",
        ],
    ),
    ("TLS", &["rustls::", "webpki::"]),
    (
        "HTTP",
        &[
            "hyper::",
            "agent_drive::transport",
            "agent_drive::http_portal",
            "CachingPortal",
            "mock_portal::wire",
            "mock_portal::serve::",
            "mock_portal::agent_api",
        ],
    ),
    (
        "JSON messages",
        &[
            "protocol::pbx::cache",
            "protocol::pbx::call",
            "protocol::json::",
        ],
    ),
    (
        "Evidence and journal",
        &["fleet::evidence", "::tap::", "mock_portal::journal"],
    ),
    (
        "Content checks and invariants",
        &[
            "fleet::content",
            "fleet_sim::invariants",
            "fleet_sim::trace",
        ],
    ),
    ("Metrics and histories", &["fleet::metrics", "ContentWatch"]),
    ("Simulated node", &["fleet_sim::", "fleet::live::node"]),
    (
        "Driver, timers and sockets",
        &[
            "agent_drive::driver",
            "agent_drive::clock",
            "fleet::live::agent",
            "tokio::",
        ],
    ),
    ("Decisions", &["agent_core::", "portal_core::"]),
];

pub(crate) fn stage_of(function: &str) -> Option<&'static str> {
    let matches = |parts: &[&str]| parts.iter().any(|part| function.contains(part));
    let (stage, _) = STAGES.iter().find(|(_, parts)| matches(parts))?;
    Some(stage)
}
