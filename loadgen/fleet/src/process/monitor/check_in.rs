//! Check-ins: their fields, their tags and their number in a run.

use std::time::Duration;

use protocol::checkin::{Reply, SiteId};
use scenario::fault::{Fault, Snapshot};

use super::{Checks, Exchange, Recent};
use results::invariant::Invariant;

/// Five passes and a closing check-in (CHK-5).
const PER_RUN_MAX: u32 = 6;
/// Where the process is not visible, this silence separates two runs.
const RUN_GAP: Duration = Duration::from_secs(15);
/// Allows a wrong time zone, but no other unit.
const CLOCK_ERROR_SECONDS_MAX: u64 = 86_400;

pub(super) struct CheckIns {
    site: SiteId,
    /// `None` once the start of a process has been seen.
    run_gap: Option<Duration>,
    /// The check-ins of the current run.
    pub(super) count: u32,
    last_at: Duration,
    received: Recent<String, ()>,
    /// The tag that the agent certainly has.
    current: Option<String>,
    content: Option<serde_json::Value>,
    /// Whether it has just received a changed snapshot.
    must_report: bool,
    /// Whether a fault may have changed the latest tag on its way.
    is_tag_garbled: bool,
}

impl CheckIns {
    pub(super) fn new(site: SiteId, tempo: f64) -> Self {
        Self {
            site,
            run_gap: Some(RUN_GAP.mul_f64(tempo)),
            count: 0,
            last_at: Duration::ZERO,
            received: Recent::default(),
            current: None,
            content: None,
            must_report: false,
            is_tag_garbled: false,
        }
    }

    pub(super) fn restarted(&mut self) {
        // A run that was killed during an apply may not have stored the tag.
        self.current.take_if(|_| self.must_report);
        self.count = 0;
        self.run_gap = None;
        self.must_report = false;
    }

    pub(super) fn exited(&self, description: &str, checks: &mut Checks) {
        checks.ensure(
            Invariant::ValidRequests,
            !self.must_report,
            "another check-in in the same run, to report the apply (CHK-1)",
            format_args!("the run ended with {description}"),
        );
    }

    pub(super) fn observe(&mut self, exchange: &Exchange, checks: &mut Checks) {
        if self
            .run_gap
            .is_some_and(|gap| exchange.began > self.last_at + gap)
        {
            self.count = 0;
        }
        self.count += 1;
        self.last_at = exchange.ended;
        checks.ensure(
            Invariant::Pacing,
            self.count <= PER_RUN_MAX,
            "at most six check-ins in a run (CHK-5)",
            format_args!("check-in {}", self.count),
        );
        if exchange.messages.response.is_some() {
            self.check_request(exchange, checks);
        }

        self.must_report = false;
        if exchange.entry.status == 200 {
            let is_flipped = exchange.has_fault(|it| matches!(it, Fault::FlipBit(_)));
            self.is_tag_garbled = is_flipped || (self.is_tag_garbled && exchange.is_injected());
            self.current = None;
        }
        if let Some(tag) = exchange.received_tag() {
            let is_unusable = |fault: &Fault| {
                matches!(
                    fault,
                    Fault::Snapshot(Snapshot::NoNginx | Snapshot::OtherSite)
                        | Fault::Json(_)
                        | Fault::ContentType(_)
                )
            };
            let content = exchange
                .messages
                .response
                .as_ref()
                .and_then(|it| serde_json::from_slice(&it.body).ok());
            let has_changed = std::mem::replace(&mut self.content, content) != self.content;
            let has_site = match &exchange.manager_reply {
                Some(Reply::Snapshot { snapshot, .. }) => matches!(snapshot.site(), Ok(Some(_))),
                _ => false,
            };
            // The response to the closing check-in is discarded.
            self.must_report = has_changed
                && self.count < PER_RUN_MAX
                && !exchange.has_fault(is_unusable)
                && has_site;
            self.current = self.must_report.then(|| tag.to_owned());
            self.received.entry(tag.to_owned());
        }
    }

    fn check_request(&self, exchange: &Exchange, checks: &mut Checks) {
        let mut ensure = |holds, expected: &str, received: String| {
            checks.ensure(Invariant::ValidRequests, holds, expected, received);
        };
        let report = match exchange.check_in() {
            Ok(report) => report,
            Err(error) => {
                // The Manager ignores unknown fields, but one may be the missing field.
                let unknown = exchange.entry.unknown_members.iter();
                let unknown: String = unknown.map(|it| format!("; {it} is unknown")).collect();
                return ensure(
                    false,
                    "the fields and types of a check-in (CHK-2)",
                    format!("{error}{unknown}"),
                );
            }
        };
        ensure(
            report.site_id == self.site,
            &format!("siteId {} (CHK-2)", self.site),
            report.site_id.to_string(),
        );
        let now = exchange.entry.at.unix_seconds().unsigned_abs();
        ensure(
            report.current_time.abs_diff(now) <= CLOCK_ERROR_SECONDS_MAX,
            &format!("currentTime in Unix seconds, about {now} (CHK-2)"),
            report.current_time.to_string(),
        );

        let defect = match (exchange.sent_tag(), self.current.as_deref()) {
            _ if self.is_tag_garbled => None,
            (Some(sent), _) if self.received.get(&sent.to_owned()).is_none() => {
                Some(format!("a tag that no 200 had: {sent:.16}…"))
            }
            (Some(sent), Some(current)) if sent != current => Some("an earlier tag".to_owned()),
            // The original agent drops its tag to retry a volume.
            (None, Some(_)) if report.volumes.values().all(|it| it.applied) => {
                Some("no If-None-Match".to_owned())
            }
            _ => None,
        };
        ensure(
            defect.is_none(),
            "the last snapshot's ETag in If-None-Match, byte for byte (CHK-3)",
            defect.unwrap_or_default(),
        );
    }
}
