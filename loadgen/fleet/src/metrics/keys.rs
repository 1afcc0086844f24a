//! Finds out whether a Manager rejects the API key of every host.
//!
//! The Manager locks out an address after a few failures, so a 429 can follow a rejection, or
//! replace it for hosts that share an address.

use results::{Micros, pluralize};
use serde::{Deserialize, Serialize};

use super::sites::{CONFIRMATION_TIME, lowest};

/// What the Manager's own responses to some hosts show about their key.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct KeyCounts {
    /// The hosts that have got a success. A later rejection is a failure of the Manager, which the
    /// run must go on to measure.
    accepted: u64,
    /// The hosts that have got a 401 or 403, and since then only those or 429.
    rejected: u64,
    /// The other hosts whose latest response is a 429.
    limited: u64,
    first_rejection: Option<Micros>,
    /// The time of the latest 401, 403 or 429.
    latest: Micros,
}

impl KeyCounts {
    /// The counts of one host after another response.
    pub(crate) fn after_response(self, status: u16, at: Micros) -> Self {
        match status {
            _ if self.accepted > 0 => self,
            200..=299 | 304 => Self {
                accepted: 1,
                ..Self::default()
            },
            401 | 403 => Self {
                accepted: 0,
                rejected: 1,
                limited: 0,
                first_rejection: self.first_rejection.or(Some(at)),
                latest: at,
            },
            429 => Self {
                limited: 1 - self.rejected,
                latest: at,
                ..self
            },
            _ => Self::default(),
        }
    }

    pub(super) fn add(&mut self, other: &Self) {
        self.accepted += other.accepted;
        self.rejected += other.rejected;
        self.limited += other.limited;
        self.first_rejection = lowest(self.first_rejection, other.first_rejection);
        self.latest = self.latest.max(other.latest);
    }

    /// Describes the rejection of `key`, once it has lasted and has reached all `hosts`.
    /// `wrong_keys` of them have another key on purpose, and can have caused the others' lockout.
    pub(crate) fn describe_rejection(
        &self,
        key: &str,
        hosts: u64,
        wrong_keys: u64,
    ) -> Option<String> {
        let has_lasted = self.latest.since(self.first_rejection?) >= CONFIRMATION_TIME;
        let is_intended = wrong_keys > 0 && (wrong_keys == hosts || self.limited > 0);
        if !has_lasted || is_intended || self.rejected + self.limited < hosts {
            return None;
        }
        let others = match self.limited {
            0 => String::new(),
            limited => format!(", and sent HTTP 429 to the other {limited}"),
        };
        Some(format!(
            "the Manager rejected {} {key}{others}",
            pluralize(self.rejected, "host")
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each host gets its statuses 3 s apart.
    fn stops(hosts: &[&[u16]], wrong_keys: u64) -> bool {
        let mut total = KeyCounts::default();
        for statuses in hosts {
            let mut counts = KeyCounts::default();
            for (number, status) in (0..).zip(*statuses) {
                counts = counts.after_response(*status, Micros::from_seconds(3 * number));
            }
            total.add(&counts);
        }
        total
            .describe_rejection("", hosts.len() as u64, wrong_keys)
            .is_some()
    }

    #[test]
    fn only_a_lasting_rejection_of_every_host_stops_a_run() {
        let rejected: &[u16] = &[401, 401, 401];
        assert!(stops(&[rejected, &[403]], 0));
        assert!(stops(&[&[401, 429, 429], &[429]], 0));
        assert!(stops(&[rejected, rejected], 1));

        assert!(!stops(&[&[401, 401]], 0));
        assert!(!stops(&[&[429, 429, 429]], 0));
        assert!(!stops(&[&[401, 503, 401]], 0));
        for other in [&[][..], &[200], &[401, 304], &[200, 401], &[404]] {
            assert!(!stops(&[rejected, other], 0), "{other:?}");
        }
        assert!(!stops(&[rejected, &[429]], 1));
        assert!(!stops(&[rejected], 1));
    }
}
