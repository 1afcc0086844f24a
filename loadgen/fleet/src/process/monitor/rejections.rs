//! The responses after which an agent must stop: a third 400, a 401, and a rejected token or image.

use std::time::Duration;

use protocol::endpoint::Endpoint;
use protocol::hash::Sha256Hex;
use protocol::problem::ProblemCode;
use results::population::IdleWhy;

use super::{Checks, Exchange, Recent};
use results::invariant::Invariant;

const ATTEMPTS_MAX: u32 = 3;
/// How long a request to another endpoint may already have been on its way.
const IN_TRANSIT: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Rejections {
    bad_requests: Recent<Sha256Hex, u32>,
    last_manifest: Option<Sha256Hex>,
    /// Rejections of the token, or 401s in a row.
    unauthorized: u32,
    stop: Option<Stop>,
    /// A new process may send one more request.
    may_probe: bool,
}

/// The response after which the agent must send nothing more.
#[derive(Clone, Copy)]
struct Stop {
    reason: IdleWhy,
    endpoint: Option<Endpoint>,
    at: Duration,
}

impl Rejections {
    pub(super) fn restarted(&mut self) {
        self.bad_requests = Recent::default();
        self.may_probe = true;
    }

    pub(super) fn idle(&self) -> Option<IdleWhy> {
        self.stop.map(|stop| stop.reason)
    }

    pub(super) fn observe(&mut self, exchange: &Exchange, has_two_keys: bool, checks: &mut Checks) {
        use ProblemCode::{ImageMismatch, InvalidToken, ServerMismatch, TokenExpired, TokenUsed};

        self.check_attempts(exchange, checks);
        let may_probe = std::mem::take(&mut self.may_probe);
        if let Some(Stop {
            reason,
            endpoint,
            at,
        }) = self.stop
        {
            let was_in_transit =
                endpoint != exchange.entry.endpoint && exchange.began < at + IN_TRANSIT;
            let expected = match reason {
                IdleWhy::TokenRefused => "at most three attempts with a rejected token (ENR-7)",
                IdleWhy::ImageMismatch => "no request after `image_mismatch` (ENR-8)",
                _ => "no request after a 401 (ANS-4)",
            };
            checks.ensure(
                Invariant::StopWhenRejected,
                may_probe || was_in_transit,
                expected,
                exchange,
            );
        }
        let is_past_revocation_check = exchange
            .code()
            .is_some_and(ProblemCode::is_behind_revocation);
        if exchange.outcome.is_success() || is_past_revocation_check {
            self.stop = None;
        }
        if exchange.outcome.is_success() {
            self.unauthorized = 0;
        }
        let Some(error) = exchange.error() else {
            return;
        };
        let is_from_portal = error.is_empty || (error.is_json && error.code.is_some());
        let (reason, limit) = match (exchange.is(Endpoint::Enroll), error.code) {
            (true, Some(ImageMismatch)) => (IdleWhy::ImageMismatch, 1),
            (true, Some(InvalidToken | TokenUsed | TokenExpired | ServerMismatch)) => {
                (IdleWhy::TokenRefused, ATTEMPTS_MAX)
            }
            (false, _) if error.status == 401 && is_from_portal => {
                (IdleWhy::Revoked, 1 + u32::from(has_two_keys))
            }
            _ => return,
        };
        self.unauthorized += 1;
        if self.unauthorized >= limit {
            self.stop = Some(Stop {
                reason,
                endpoint: exchange.entry.endpoint,
                at: exchange.ended,
            });
            checks.0.push((Invariant::StopWhenRejected, None));
        }
    }

    fn check_attempts(&mut self, exchange: &Exchange, checks: &mut Checks) {
        let attempts = self.bad_requests.entry(exchange.digest);
        // A manifest may be requested again after another release was named.
        if exchange.is(Endpoint::Manifest)
            && self.last_manifest.replace(exchange.digest) != Some(exchange.digest)
        {
            *attempts = 0;
        }
        if *attempts > 0 {
            checks.ensure(
                Invariant::RetryLimit,
                *attempts < ATTEMPTS_MAX,
                "at most three attempts of a request that gets 400 (ANS-2)",
                format_args!(
                    "attempt {} of the same {} request",
                    *attempts + 1,
                    exchange.name()
                ),
            );
        }
        match exchange.error() {
            Some(error) if error.status == 400 => *attempts += 1,
            None if exchange.outcome.is_success() => *attempts = 0,
            _ => {}
        }
    }
}
