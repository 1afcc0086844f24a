//! The content of documents, operations, events and reports, drawn from a step's seed.
//!
//! Every free-form value has a tag that occurs nowhere else. A tag in the wrong message thus shows
//! a value that is stale, or belongs to another cluster or operation.

use agent_core::seed::{Seed, SeededRng};
use fleet::targets::external::ownership::TAG_PREFIX;
use protocol::hash::Sha256Hex;
use protocol::limits::{LOG_LINE_BYTES_MAX, LOG_TAIL_LINES_MAX};
use protocol::pbx::operation::OperationKind;
use protocol::pbx::release::Manifest;
use protocol::time::Timestamp;
use serde_json::{Map, Value, json};
use twox_hash::XxHash3_64;

use crate::message::Keys;

const TAG_DIGITS: usize = 9;
/// The add-ons that the [`LARGE`] variant adds to a document.
const EXTRA_ADDONS: usize = 30;
/// The start of every generated secret.
pub(super) const SECRET_PREFIX: &str = "canary-zq7";
const NUL: &str = "\0";
const LONG: &str = "long";

/// Text that templates, shells, escaping, trimming, normalizing or a narrow column would change. A
/// step uses one of them.
const AWKWARD: [&str; 20] = [
    "",
    "",
    "$$",
    "$1 ${HOME} `id`",
    "&",
    "<nil> &amp; >",
    "\"",
    "'",
    "\\n\\",
    "%s %2F + =",
    "{{ x }} {0}",
    " ",
    "\n",
    "\r\n\t",
    "Zo\u{eb} Zoe\u{308} \u{65e5}\u{672c}",
    "\u{1f680} \u{2028} \u{fffd}",
    "\u{1b}[31mMixedCase",
    "# a: b, c; --",
    LONG,
    NUL,
];

pub(super) const TEXTS: u32 = AWKWARD.len() as u32;
/// A step's value also selects a variant, such as the kind of an operation.
pub(super) const VARIANTS: u32 = 2 * KINDS;
pub(super) const KINDS: u32 = 13;
/// The kind `diag.collect` with a consent. The next one has none.
pub(super) const WITH_CONSENT: u32 = 11;
/// The variant with the most add-ons or events, or the oldest request.
pub(super) const LARGE: u32 = VARIANTS - 1;
/// The number of releases that steps publish.
pub(super) const RELEASES: u32 = 11;

/// A seed near `value` with this variant, and with plain text.
pub(super) fn with_variant(value: u32, variant: u32) -> u32 {
    value - value % (TEXTS * VARIANTS) + variant * TEXTS
}

/// The seed of the same choices with plain text.
pub(super) fn plain(value: u32) -> u32 {
    value - value % TEXTS
}

/// The tags in `text`.
pub(super) fn tags(text: &str) -> impl Iterator<Item = &str> {
    text.match_indices(TAG_PREFIX)
        .filter_map(|(at, _)| text.get(at..at + TAG_PREFIX.len() + TAG_DIGITS))
        .filter(|tag| {
            tag[TAG_PREFIX.len()..]
                .bytes()
                .all(|it| it.is_ascii_hexdigit())
        })
}

/// A release that is older than the sample release, with awkward text in a template.
///
/// No call deletes a release, so each `scope` has its own versions. Their last part fits into 31
/// bits.
pub(super) fn old_release(scope: &str, number: u32) -> Manifest {
    let series = 1_000_000 + XxHash3_64::oneshot(scope.as_bytes()) % 9_000_000;
    let mut release = portal_core::first_release();
    release.version = format!("2020.1.{series}{number}")
        .parse()
        .expect("the version is valid");
    let text: String = AWKWARD.iter().copied().filter(|it| *it != NUL).collect();
    release.addons[0].template += &format!("\n{{# {text} #}}\n");
    release
}

pub(super) struct Values {
    pub(super) variant: u32,
    rng: SeededRng,
    awkward: &'static str,
    /// Keeps the tags of different steps and sequences apart.
    scope: String,
    tags: u32,
}

impl Values {
    pub(super) fn new(value: u32, scope: String) -> Self {
        Self {
            variant: value / TEXTS % VARIANTS,
            rng: Seed(plain(value).into()).stream(),
            awkward: AWKWARD[value as usize % AWKWARD.len()],
            scope,
            tags: 0,
        }
    }

    /// Names the awkward text, for the description of a step.
    pub(super) fn note(&self) -> String {
        match self.awkward {
            "" => String::new(),
            LONG => ", with long values".to_owned(),
            text => format!(", with {text:?} in its values"),
        }
    }

    pub(super) fn below(&mut self, count: usize) -> usize {
        self.rng.between(0, count.saturating_sub(1) as u64) as usize
    }

    pub(super) fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }

    /// # Panics
    /// If there are no choices.
    pub(super) fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())].clone()
    }

    fn hash(&mut self) -> Sha256Hex {
        self.tags += 1;
        Sha256Hex::of(format!("{} {}", self.scope, self.tags).as_bytes())
    }

    pub(super) fn keys(&mut self) -> Keys {
        Keys(*self.hash().as_bytes())
    }

    /// A tag, which is also valid as any name.
    pub(super) fn name(&mut self) -> String {
        format!("{TAG_PREFIX}{}", &self.hash().to_string()[..TAG_DIGITS])
    }

    /// Agents send no NUL, and only a sealed box is sure to carry one.
    fn text(&mut self) -> String {
        let name = self.name();
        match self.awkward {
            NUL => name,
            LONG => format!("{name}{}", " long".repeat(180)),
            text => format!("{text}{name}{text}"),
        }
    }

    /// It is long enough to look like a key, so it is redacted if an error message quotes it.
    fn secret(&mut self) -> String {
        let name = self.name() + "-generated-secret";
        match self.awkward {
            LONG => format!("canary-{name}{}", "-long".repeat(800)),
            text => format!("{text}canary-{name}{text}"),
        }
    }

    fn maybe(&mut self, value: impl FnOnce(&mut Self) -> Value) -> Value {
        if self.one_in(2) {
            value(self)
        } else {
            Value::Null
        }
    }

    /// Optional text, which is always present if it is awkward.
    fn message(&mut self) -> Value {
        json!((self.one_in(2) || !self.awkward.is_empty()).then(|| self.text()))
    }

    /// A corrected clock or a rebuilt event makes times go backwards.
    fn event_time(&mut self, now: Timestamp) -> Timestamp {
        Timestamp::from_unix_ms((now.unix_ms() - self.pick(&[0, 0, 0, 45_000])).max(0))
    }

    fn list(&mut self, count_max: usize, item: fn(&mut Self) -> String) -> Vec<String> {
        (0..self.below(count_max + 1)).map(|_| item(self)).collect()
    }

    /// A random subset, in a random rotation.
    fn some<T: Copy>(&mut self, all: &[T]) -> Vec<T> {
        let first = self.below(all.len());
        let rotated = all[first..].iter().chain(&all[..first]);
        rotated.copied().filter(|_| self.one_in(2)).collect()
    }

    fn any_json(&mut self, depth: u8) -> Value {
        match self.below(if depth < 2 { 8 } else { 5 }) {
            0 => json!(self.one_in(2)),
            1 => json!(self.pick(&[0_i64, -1, 7, 1 << 31, (1 << 53) - 1])),
            2 => self.pick(&[
                json!(0.5),
                json!(""),
                json!("007"),
                json!("true"),
                json!("null"),
            ]),
            3 | 4 => json!(self.text()),
            5 => (0..self.below(3))
                .map(|_| self.any_json(depth + 1))
                .collect(),
            _ => self.options(depth + 1).into(),
        }
    }

    /// Some names are those of secrets or of other fields, and some would change with a naming
    /// convention.
    fn options(&mut self, depth: u8) -> Map<String, Value> {
        let names = self.some(&["token", "name", "replicaCount", "log_level", "a.b/c"]);
        names
            .into_iter()
            .map(|name| (name.to_owned(), self.any_json(depth)))
            .collect()
    }

    fn s3(&mut self) -> Value {
        json!({
            "endpoint": format!("https://{}.invalid{}", self.name(), self.pick(&["", ":9000"])),
            "region": self.name(), "bucket": self.name(), "folder": self.text(),
            "access_key": self.secret(), "secret_key": self.secret(),
        })
    }

    /// The body of `PUT /clusters/{id}/desired`.
    pub(super) fn document(&mut self, release: &str) -> Value {
        let names = self.some(&["cert-manager", "external-dns", "metrics"]);
        let addon = |name| {
            let secrets: Map<_, _> = self
                .some(&["acme_key", "apiToken", "tls.key"])
                .into_iter()
                .map(|it| (it.to_owned(), json!(self.secret())))
                .collect();
            json!({"name": name, "enabled": !self.one_in(4), "options": self.options(0), "secret_options": secrets})
        };
        let mut addons: Vec<_> = names.into_iter().map(addon).collect();
        if self.variant == LARGE {
            for number in 0..EXTRA_ADDONS {
                addons.push(json!({
                    "name": format!("extra-{number}"),
                    "enabled": true,
                    "options": {},
                    "secret_options": {},
                }));
            }
        }

        let mut days = self.some(&["mon", "tue", "wed", "thu", "fri", "sat", "sun"]);
        if days.is_empty() {
            days.push("sun");
        }

        let mut document = json!({
            "release": release, "agent_version": "1.4.0", "addons": addons,
            "host": {
                "snapshot_schedule": self.pick(&["0 */6 * * *", "30 2 * * 1-5", "5,35 * * * *"]),
                "snapshot_retention": self.pick(&[1, 7, 14, 365]),
                "ingress_mode": self.pick(&["bundled", "addon"]),
            },
            "maintenance_window": {
                "days": days, "start": self.pick(&["00:00", "02:00", "09:05", "23:59"]),
                "duration_minutes": self.pick(&[30, 95, 120, 1440]),
                "time_zone": self.pick(&["UTC", "Europe/Berlin", "America/St_Johns", "Asia/Kathmandu"]),
            },
            "secrets": {"hcloud_token": self.secret(), "s3": self.s3()},
        });
        if self.one_in(2) {
            document["secrets"]["hcloud_network"] = json!(self.name());
        }
        document
    }

    /// The body of `POST /clusters/{id}/operations`, without a target.
    pub(super) fn operation(&mut self, node: &str, release: &str, now: Timestamp) -> Value {
        let mut consent = Value::Null;
        let (kind, params) = match self.variant % KINDS {
            0 => ("snapshot.save", json!({"name": self.name()})),
            1 => (
                "cluster.restore",
                json!({"snapshot": self.name(), "source": self.pick(&["local", "s3"])}),
            ),
            2 => ("cluster.upgrade", json!({"release": release})),
            3 => (
                "access.issue",
                json!({
                    "subject": self.text(), "role": self.pick(&["admin", "edit", "view"]),
                    "recipient_key": self.keys().sealing().public(), "lifetime_seconds": self.pick(&[600, 3_600, 86_400]),
                }),
            ),
            4 => {
                if self.one_in(3) {
                    ("access.revoke", json!({"everyone": true}))
                } else {
                    ("access.revoke", json!({"subject": self.text()}))
                }
            }
            5 => ("agent.rotate_key", json!({})),
            6 => ("s3.verify", self.s3()),
            7 => (
                "server.rejoin",
                json!({"server_url": format!("https://{}.invalid:6443", self.name()), "token": self.secret()}),
            ),
            8 => {
                let mut params = json!({"node": node});
                for flag in self.some(&["force", "delete_emptydir_data", "dry_run"]) {
                    params[flag] = json!(self.one_in(2));
                }
                for limit in self.some(&["timeout_seconds", "grace_period_seconds"]) {
                    params[limit] = json!(self.pick(&[1, 30, 600]));
                }
                ("node.drain", params)
            }
            9 => ("node.forget", json!({"node": self.name()})),
            10 => ("future.kind", json!({"note": self.text()})),
            WITH_CONSENT => {
                consent = json!({"by": self.text(), "at": now, "text": self.text()});
                ("diag.collect", json!({}))
            }
            _ => ("diag.collect", json!({})),
        };
        json!({"kind": kind, "target": null, "params": params, "consent": consent})
    }

    /// The event of a step, which does not end the operation whatever its state. None for an
    /// unknown kind.
    pub(super) fn step_event(
        &mut self,
        kind: &OperationKind,
        sequence: usize,
        at: Timestamp,
    ) -> Option<Value> {
        let step = kind.steps().get(self.below(kind.steps().len()))?;
        let state = self.pick(&["started", "started", "succeeded", "failed"]);
        Some(json!({
            "sequence": sequence,
            "at": self.event_time(at),
            "step": step,
            "state": state,
            "message": self.message(),
        }))
    }

    /// `operation` is the body that queued it.
    pub(super) fn final_event(
        &mut self,
        operation: &Value,
        state: &str,
        sequence: usize,
        at: Timestamp,
    ) -> Value {
        let mut event = json!({
            "sequence": sequence,
            "at": self.event_time(at),
            "step": null,
            "state": state,
            "message": self.message(),
        });
        match state {
            "succeeded" => event["result"] = self.result(operation, at),
            "refused" => event["reason"] = json!("api_down"),
            "failed" if self.awkward == LONG => {
                let mut lines = vec![self.name(); LOG_TAIL_LINES_MAX];
                lines[0] = "x".repeat(LOG_LINE_BYTES_MAX);
                event["log_tail"] = json!(lines);
            }
            "failed" => event["log_tail"] = json!(self.list(3, Self::text)),
            _ => {}
        }
        event
    }

    fn result(&mut self, operation: &Value, now: Timestamp) -> Value {
        let params = &operation["params"];
        match operation["kind"].as_str().unwrap_or_default() {
            "snapshot.save" => json!({
                "name": params["name"], "size": self.pick(&[0, 4_096, 5_u64 << 30]), "sha256": self.hash(), "location": self.text(),
            }),
            "cluster.restore" => json!({
                "snapshot": params["snapshot"], "forgotten_nodes": self.list(2, Self::name), "revoked": self.list(2, Self::text),
            }),
            "cluster.upgrade" => {
                json!({"release": params["release"], "entry": self.name(), "k3s_version": "v1.34.1+k3s1"})
            }
            "access.issue" => {
                json!({"sealed_kubeconfig": {"sealed": self.hash()}, "expires_at": now})
            }
            "access.revoke" => json!({"deleted": self.list(3, Self::text)}),
            "agent.rotate_key" => json!({"active_key_id": self.keys().signing().public().key_id()}),
            "s3.verify" => json!({"objects_seen": self.pick(&[0, 41])}),
            "diag.collect" => {
                let blocks = self.pick(&[1, 1, 1_000]);
                json!({"bundle": self.hash().to_string().repeat(blocks), "truncated": self.one_in(2)})
            }
            "server.rejoin" => json!({"node": self.name()}),
            "node.drain" => {
                json!({"evicted": self.list(3, Self::text), "left": self.list(1, Self::text)})
            }
            _ => json!({"deleted": self.one_in(2)}),
        }
    }

    /// Changes the fields of a report that do not affect the response.
    pub(super) fn vary_report(&mut self, report: &mut Value) {
        let addon = |name| {
            let state = self.pick(&["applied", "pending", "failed", "removed"]);
            json!({"name": name, "state": state, "message": self.maybe(|it| json!(it.text()))})
        };
        let addons: Vec<_> = ["cert-manager", "metrics"].into_iter().map(addon).collect();
        if report["leader"] == true {
            report["addons"] = json!(self.some(&[&addons[0], &addons[1]]));
        }
        report["problems"] = json!(self.list(2, Self::text));
        report["document"]["message"] = self.message();
        report["document"]["result"] = json!(self.pick(&[
            "applied",
            "applied",
            "pending",
            "failed",
            "manifest_rejected"
        ]));
        report["k3s"]["api"] = json!(self.pick(&["up", "up", "down"]));
        report["agent_version"] = json!(self.pick(&["1.4.0", "1.4.0", "1.10.0"]));
        report["update"]["running"] = report["agent_version"].clone();
        report["restart_pending"] = json!(self.one_in(2));
        report["clock_offset_ms"] = json!(self.pick(&[0, -1_500, 90_000]));
        report["last_error"] =
            self.maybe(|it| json!({"code": "invalid_request", "count": it.below(3) + 1}));
        report["update"]["rolled_back_from"] = self.maybe(|_| json!("1.5.0"));
        report["k3s"]["version"] = self.maybe(|_| json!("v1.34.1+k3s1"));
    }
}

/// The JSON pointers of all fields of objects in `value`, parents first.
pub(super) fn field_pointers(value: &Value) -> Vec<String> {
    let fields = value.as_object().into_iter().flatten();
    let with_children = |(name, child): (&String, &Value)| {
        let pointer = format!("/{name}");
        let children: Vec<_> = field_pointers(child)
            .iter()
            .map(|it| format!("{pointer}{it}"))
            .collect();
        std::iter::once(pointer).chain(children)
    };
    fields.flat_map(with_children).collect()
}

#[cfg(test)]
mod tests {
    use protocol::pbx::operation::{Kind, OperationEvents, OperationResult};

    use super::*;

    /// The kinds that no step queues, in the order of [`Kind::ALL`]. Each needs a comment with the
    /// reason.
    const LEFT_OUT: &[Kind] = &[];

    #[test]
    fn every_operation_kind_is_generated_or_left_out() {
        let mut missing = Kind::ALL.to_vec();
        for variant in 0..KINDS {
            let mut values = Values::new(with_variant(0, variant), String::new());
            let operation = values.operation("n1", "2026.11.1", Timestamp::from_unix_ms(0));
            missing.retain(|kind| operation["kind"] != kind.as_str());
        }

        assert_eq!(
            missing, LEFT_OUT,
            "add a new kind to `Values::operation`, or to `LEFT_OUT` with the reason"
        );
    }

    #[test]
    fn final_events_are_valid_for_every_kind() {
        let now = Timestamp::from_unix_ms(0);
        for value in (0..6_000).step_by(7) {
            let mut values = Values::new(value, String::new());
            let operation = values.operation("n1", "2026.11.1", now);
            let kind = serde_json::from_value(operation["kind"].clone()).unwrap();
            for state in ["succeeded", "failed", "refused", "unsupported"] {
                let body = json!({"events": [values.final_event(&operation, state, 1, now)]});
                let events: OperationEvents =
                    protocol::json::parse(body.to_string().as_bytes()).unwrap();
                if let Some(result) = &events.events()[0].result {
                    OperationResult::read(&kind, result).unwrap();
                }
            }
        }
    }

    #[test]
    fn tags_differ_between_scopes_and_are_found_in_awkward_text() {
        let secret = |scope: &str| Values::new(14, scope.to_owned()).secret();
        assert_ne!(secret("a"), secret("b"));
        assert_eq!(tags(&secret("a")).count(), 1);
        assert!(secret("a").contains(SECRET_PREFIX));
        assert!(!agent_drive::secrets::redact(&secret("a")).contains(TAG_PREFIX));
    }
}
