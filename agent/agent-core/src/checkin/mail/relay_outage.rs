//! Finds an outage of the relay in Postfix's record of deferred mail (MAIL-8). The agent never
//! connects to the relay itself, because relays ban clients that send nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use protocol::time::Timestamp;
use serde::{Deserialize, Serialize};

use crate::checkin::ca_file::CA_FILE_VARIABLE;
use crate::checkin::values::{relay_address, relay_host};

/// An attempt must have failed this long after mail arrived. The time since the arrival proves
/// nothing, because Postfix waits five minutes after a single failure.
const OUTAGE_SECONDS_MIN: i64 = 3 * 60;

/// Precedes the reason for mail that Postfix did not try, because other mail had just failed.
const SUSPENDED: &str = "delivery temporarily suspended: ";
const NOT_VERIFIED: &str = "Server certificate not";
/// How Postfix's SMTP client starts its reason if it got no usable session.
const SESSION_FAILURES: [&str; 9] = [
    "connect to ",
    "Host or domain name not found",
    "unable to look up host",
    "lost connection with ",
    "conversation with ",
    "TLS is required",
    "Cannot start TLS",
    NOT_VERIFIED,
    "SASL authentication failed",
];

/// A line of `postqueue -j`.
#[derive(Debug, Deserialize)]
pub struct QueuedMessage {
    pub queue_id: String,
    queue_name: String,
    /// In Unix seconds.
    arrival_time: i64,
    recipients: Vec<Recipient>,
}

#[derive(Debug, Deserialize)]
struct Recipient {
    /// Absent before the first attempt, and during each later one.
    delay_reason: Option<String>,
}

impl QueuedMessage {
    fn reasons(&self) -> impl Iterator<Item = &str> {
        let reasons = self.recipients.iter().flat_map(|it| &it.delay_reason);
        reasons.map(|it| it.trim_start_matches(SUSPENDED))
    }
}

/// The relays in a `main.cf`, which may be the operator's.
#[derive(Debug)]
pub struct Relays<'a>(Vec<&'a str>);

impl<'a> Relays<'a> {
    /// `None` if mail is delivered directly.
    pub fn of(main_cf: &'a str) -> Option<Self> {
        let mut parameters = main_cf.lines().filter_map(|line| line.split_once('='));
        let (_, value) = parameters.rfind(|(name, _)| name.trim_end() == "relayhost")?;
        let relays = value.split([',', ' ', '\t']).filter(|it| !it.is_empty());
        let relays: Vec<_> = relays.collect();
        (!relays.is_empty()).then_some(Self(relays))
    }

    /// Whether Postfix deferred mail because it got no usable session with one of these relays.
    fn have_caused(&self, reason: &str) -> bool {
        let is_session_failure = SESSION_FAILURES.iter().any(|it| reason.starts_with(it))
            || reason.starts_with("host ") && reason.contains("] refused to talk to me");
        is_session_failure && peer(reason).is_none_or(|(name, address)| self.include(name, address))
    }

    fn include(&self, name: &str, address: &str) -> bool {
        // A local socket, such as Dovecot's.
        if address.contains('/') {
            return false;
        }
        self.0.iter().any(|relay| {
            // Without brackets, MX records may lead to any name.
            !relay.starts_with('[')
                || relay_host(relay).eq_ignore_ascii_case(name)
                || relay_address(relay).is_some_and(|it| address.parse() == Ok(it))
        })
    }
}

/// The first `NAME[ADDRESS]` in a reason.
fn peer(reason: &str) -> Option<(&str, &str)> {
    let (before, after) = reason.split_once('[')?;
    Some((before.rsplit(' ').next()?, after.split_once(']')?.0))
}

/// Mail that has been waiting for the relay for several minutes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RelayOutage {
    since: Timestamp,
    reason: String,
    queue_ids: BTreeSet<String>,
}

impl RelayOutage {
    /// `failed_at` has the Unix time of each message's last failed attempt. `previous` is the
    /// result of the last run, which stands while Postfix tries its messages again.
    pub fn find(
        relays: &Relays<'_>,
        queue: &[QueuedMessage],
        failed_at: &BTreeMap<String, i64>,
        previous: Option<Self>,
    ) -> Option<Self> {
        let queue = || queue.iter().filter(|it| it.queue_name != "hold");
        let failures: Vec<_> = queue()
            .filter_map(|it| Some((it, it.reasons().find(|it| relays.have_caused(it))?)))
            .collect();
        let is_retrying = |outage: &Self| {
            queue().any(|it| outage.queue_ids.contains(&it.queue_id) && it.reasons().count() == 0)
        };
        Self::of_failures(&failures, failed_at).or_else(|| previous.filter(is_retrying))
    }

    fn of_failures(
        failures: &[(&QueuedMessage, &str)],
        failed_at: &BTreeMap<String, i64>,
    ) -> Option<Self> {
        let since = failures.iter().map(|(it, _)| it.arrival_time).min()?;
        let attempts = failures
            .iter()
            .filter_map(|(it, reason)| Some((*failed_at.get(&it.queue_id)?, reason)));
        let (latest, reason) = attempts.max()?;
        (latest.saturating_sub(since) >= OUTAGE_SECONDS_MIN).then(|| Self {
            since: Timestamp::from_unix_ms(since.saturating_mul(1_000)),
            reason: (*reason).to_owned(),
            queue_ids: failures.iter().map(|(it, _)| it.queue_id.clone()).collect(),
        })
    }
}

impl fmt::Display for RelayOutage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { since, reason, .. } = self;
        write!(
            f,
            "mail has been waiting for the relay since {since}: {reason}; "
        )?;
        if reason.starts_with(NOT_VERIFIED) {
            write!(
                f,
                "the relay needs a valid certificate for its name in the Manager; \
                 for a private CA or a self-signed certificate, set {CA_FILE_VARIABLE}"
            )
        } else {
            f.write_str("when the relay works again, run `postqueue -f`")
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const MAIN_CF: &str = "relayhost = [Relay.example.net]:587, [ipv6:2001:db8:0::9]\n";
    const REFUSED: &str = "connect to relay.example.net[192.0.2.1]:587: Connection refused";

    /// One message that arrived at time 0.
    fn find(
        queue_name: &str,
        reason: Option<&str>,
        failed_at: i64,
        previous: Option<RelayOutage>,
    ) -> Option<RelayOutage> {
        let message = json!({
            "queue_name": queue_name, "queue_id": "A1", "arrival_time": 0,
            "recipients": [{"address": "far@example.org", "delay_reason": reason}],
        });
        let queue = [serde_json::from_value(message).unwrap()];
        let failed_at = [("A1".to_owned(), failed_at)].into();
        RelayOutage::find(&Relays::of(MAIN_CF).unwrap(), &queue, &failed_at, previous)
    }

    // rule MAIL-8
    #[test]
    fn mail_8_only_a_failed_session_with_the_relay_counts() {
        for (reason, counts) in [
            (REFUSED, true),
            (&format!("{SUSPENDED}{REFUSED}"), true),
            ("connect to 2001:db8::9[2001:db8::9]:25: timed out", true),
            ("Server certificate not verified", true),
            ("Cannot start TLS: handshake failure", true),
            ("host relay.example.net[::1] refused to talk to me", true),
            ("host relay.example.net[::1] said: 450 connect to x", false),
            ("connect to mx.example.org[192.0.2.7]:25: timed out", false),
            ("connect to relay.example.net[private/dovecot-lmtp]", false),
        ] {
            let outage = find("deferred", Some(reason), 300, None);
            assert_eq!(outage.is_some(), counts, "{reason}");
        }
        assert!(Relays::of("biff = no\n").is_none());
        assert!(Relays::of(&format!("{MAIN_CF}relayhost =\n")).is_none());
    }

    // rule MAIL-8
    #[test]
    fn mail_8_outage_lasts_from_a_late_failure_until_the_relay_responds() {
        assert_eq!(find("deferred", Some(REFUSED), 30, None), None);
        let outage = find("deferred", Some(REFUSED), 300, None);
        assert!(outage.is_some());
        assert_eq!(find("active", None, 300, outage.clone()), outage);
        assert_eq!(find("active", None, 300, None), None);
        assert_eq!(find("hold", Some(REFUSED), 300, outage.clone()), None);
        let greylisted = Some("host relay.example.net[::1] said: 450 later");
        assert_eq!(find("deferred", greylisted, 600, outage), None);
    }
}
