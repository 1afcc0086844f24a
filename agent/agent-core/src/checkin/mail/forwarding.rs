//! Mail forwarding and sender rewriting (MAIL-7).
//!
//! Nothing in a snapshot announces forwarding, and Postfix defers all mail if a lookup table fails.
//! Each run therefore probes the Manager's view and postsrsd, and configures only the parts that
//! exist. postsrsd is managed together with Postfix: its file is one of Postfix's, and the host
//! starts it first and stops it last. The inspection starts a postsrsd that is down, so Postfix
//! goes without it only if that has failed.

use std::collections::BTreeSet;

use protocol::checkin::snapshot::Mail;
use serde_json::json;

use super::database::SqlTables;
use crate::checkin::host_task::{HostState, InspectRequest};
use crate::checkin::mail_settings::MAIN_CF;
use crate::checkin::probe::{Probe, ProbeCause};
use crate::checkin::render::{RenderError, Template};
use crate::checkin::task::File;

static POSTSRSD_TEMPLATE: Template =
    Template::new("postsrsd", include_str!("../templates/postsrsd"));

const SRS_FORWARD_PORT: u16 = 10_001;
const SRS_REVERSE_PORT: u16 = 10_002;
/// postsrsd's loopback ports for rewriting a sender and for reversing that.
pub const SRS_PORTS: [u16; 2] = [SRS_FORWARD_PORT, SRS_REVERSE_PORT];
pub const POSTSRSD_UNIT: &str = "postsrsd.service";

const POSTSRSD: &str = "/etc/default/postsrsd";
const FORWARDS: &str = "/etc/postfix/sql/forwards.cf";
const FORWARD_ONLY: &str = "/etc/postfix/sql/forward-only.cf";

pub(crate) const VIEW: &str = "mail_forwards_v";
const FORWARDS_QUERY: &str = "SELECT destination FROM mail_forwards_v WHERE source = '%s'";
/// An account that keeps a copy has a row with its own address as the destination.
const FORWARD_ONLY_QUERY: &str = "SELECT 'OK' FROM mail_forwards_v WHERE source = '%s' \
    GROUP BY source HAVING COUNT(CASE WHEN destination = source THEN 1 END) = 0";

/// Whether a `main.cf` depends on postsrsd.
pub fn uses_postsrsd(main_cf: &str) -> bool {
    main_cf.contains(&format!("tcp:127.0.0.1:{SRS_FORWARD_PORT}"))
}

/// Requests the files and probes that [`Forwarding::plan`] depends on.
pub(super) fn add_inputs(request: &mut InspectRequest, mail: &Mail, tables: &SqlTables<'_>) {
    request
        .files
        .extend([POSTSRSD, FORWARDS, FORWARD_ONLY].map(str::to_owned));
    request.units.push(POSTSRSD_UNIT);
    request
        .probes
        .extend([tables.probe(FORWARDS_QUERY), Probe::PostsrsdUsable]);
    if mail.hostname.is_some() {
        request.probes.push(Probe::PostsrsdRuns);
    }
}

/// The parts of forwarding that this host and its Manager support.
#[derive(Default)]
pub(super) struct Forwarding<'a> {
    pub(super) is_enabled: bool,
    /// The domain of rewritten senders, if postsrsd should run.
    pub(super) srs_domain: Option<&'a str>,
    /// Senders are not rewritten, and bounces to rewritten ones are deferred.
    pub(super) postsrsd_is_down: bool,
    pub(super) files: Vec<File>,
    pub(super) problems: Vec<String>,
}

impl<'a> Forwarding<'a> {
    /// Senders in `own_domains` are not rewritten.
    pub(super) fn plan(
        hostname: Option<&'a str>,
        own_domains: &BTreeSet<String>,
        tables: &SqlTables<'_>,
        host_state: &HostState,
    ) -> Result<Self, RenderError> {
        let mut plan = Self::default();
        let was_enabled = host_state.text(MAIN_CF).contains(FORWARDS);
        plan.is_enabled = match host_state.probe_result(&tables.probe(FORWARDS_QUERY)) {
            Some(Ok(())) => true,
            Some(Err(error)) if error.cause == ProbeCause::ForwardsDenied => {
                let problem = format!("mail is not forwarded until {VIEW} is readable: {error}");
                plan.problems.push(problem);
                false
            }
            // An older Manager.
            Some(Err(error)) if error.cause == ProbeCause::ForwardsMissing => false,
            Some(Err(error)) => {
                let problem = format!("cannot query the mail database: {error}");
                plan.problems.push(problem);
                was_enabled
            }
            None => was_enabled,
        };
        if plan.is_enabled {
            plan.files.extend([
                tables.file(FORWARDS, FORWARDS_QUERY),
                tables.file(FORWARD_ONLY, FORWARD_ONLY_QUERY),
            ]);
        }

        let obstacle = match (hostname, host_state.probe_result(&Probe::PostsrsdUsable)) {
            (Some(domain), Some(Ok(()))) => {
                let own_domains = own_domains
                    .iter()
                    .map(String::as_str)
                    .collect::<Vec<_>>()
                    .join(",");
                let context =
                    json!({"domain": domain, "own_domains": own_domains, "ports": SRS_PORTS});
                let content = POSTSRSD_TEMPLATE.render(&context)?;
                plan.files.push(File::world_readable(POSTSRSD, content));
                let suspension = host_state.suspension(POSTSRSD_UNIT);
                plan.srs_domain = suspension.is_none().then_some(domain);
                suspension.map(|it| it.to_string())
            }
            (Some(_), Some(Err(error))) => Some(error.message),
            _ => None,
        };
        let mut obstacle = obstacle.filter(|_| plan.is_enabled);
        if plan.srs_domain.is_some()
            && let Some(Err(error)) = host_state.probe_result(&Probe::PostsrsdRuns)
        {
            plan.postsrsd_is_down = true;
            obstacle = Some(error.message);
        }
        if let Some(obstacle) = obstacle {
            plan.problems.push(format!(
                "forwarded mail keeps its sender and may fail SPF: {obstacle}"
            ));
        }

        Ok(plan)
    }
}
