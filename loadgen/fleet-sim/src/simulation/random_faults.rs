//! Random faults: their kinds, their rates and the time at which they stop.
//!
//! This module only draws faults. The simulation applies them, and an agent cannot distinguish them
//! from real failures.

use std::collections::BTreeMap;

use agent_core::time::Monotonic;
use portal_core::{Content, EncodedResponse, Explanation, PortalResponse, Rejection};
use protocol::endpoint::Endpoint;
use protocol::id::ReleaseVersion;
use protocol::limits::BODY_BYTES_MAX;
use protocol::problem::{Problem, ProblemCode};
use protocol::time::Timestamp;

use super::rng::{Purpose, SeededRng};
use crate::disk::InFlight;
use crate::host::Interruption;

/// A single injected fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum RandomFault {
    /// The request does not reach the portal.
    Unreachable,
    /// The portal handles the request, but the response is lost.
    AnswerLost,
    /// The portal handles the request, but the response is corrupted.
    AnswerBroken,
    /// The request is rejected with this protocol error code without reaching the portal.
    Refused(ProblemCode),
    /// The node's wall clock jumps while a request is in flight.
    ClockJumps,
    /// A write reports failure. It may still have reached the disk.
    StoreFails,
    /// A host task fails without effects.
    TaskFails,
    /// A Lease request does not reach the API.
    LeaseUnheard,
    /// The API handles a Lease request, but the response is lost.
    LeaseAnswerLost,
    /// The cluster's API stops responding for a while.
    ApiPaused,
    /// The agent freezes for a while just after issuing an action. Its clocks keep running.
    Frozen(Site),
    /// The node crashes.
    Crash(Site, CrashTiming),
}

/// The kind of action at which a fault is injected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Site {
    /// A request to the portal.
    Call,
    /// A write of the stored state.
    Store,
    /// A host task.
    Task,
    /// A Lease request.
    Lease,
}

impl Site {
    /// In the order of their declaration.
    const ALL: [Self; 4] = [Self::Call, Self::Store, Self::Task, Self::Lease];
}

/// The timing of a crash relative to an action.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum CrashTiming {
    /// The action was issued but has not begun.
    Before,
    /// The action is in flight.
    Inside,
    /// The action has completed, but the agent has not received the result.
    After,
}

/// A crash at one specific point, for tests that enumerate all points.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CrashPoint {
    /// The kind of action to crash at.
    pub site: Site,
    /// The number of such actions to skip first.
    pub passes: u32,
    /// The timing relative to the action.
    pub timing: CrashTiming,
    /// The effect on the running task.
    pub leaves: Interruption,
    /// The effect on the write in flight.
    pub write: InFlight,
}

impl RandomFault {
    /// All kinds of fault.
    pub fn all() -> impl Iterator<Item = Self> {
        let plain = [
            Self::Unreachable,
            Self::AnswerLost,
            Self::AnswerBroken,
            Self::ClockJumps,
            Self::StoreFails,
            Self::TaskFails,
            Self::LeaseUnheard,
            Self::LeaseAnswerLost,
            Self::ApiPaused,
            Self::Frozen(Site::Task),
            Self::Frozen(Site::Lease),
        ];
        let rejections = ProblemCode::ALL.iter().copied().map(Self::Refused);
        let crashes = Site::ALL.into_iter().flat_map(|site| {
            [CrashTiming::Before, CrashTiming::Inside, CrashTiming::After]
                .map(|timing| Self::Crash(site, timing))
        });
        plain.into_iter().chain(rejections).chain(crashes)
    }

    /// The kind of action at which this fault can occur.
    pub fn site(self) -> Site {
        match self {
            Self::Unreachable
            | Self::AnswerLost
            | Self::AnswerBroken
            | Self::Refused(_)
            | Self::ClockJumps => Site::Call,
            Self::StoreFails => Site::Store,
            Self::TaskFails => Site::Task,
            Self::LeaseUnheard | Self::LeaseAnswerLost | Self::ApiPaused => Site::Lease,
            Self::Frozen(site) | Self::Crash(site, _) => site,
        }
    }
}

/// The rate of each fault per million actions, and the time at which faults stop. The default has
/// no faults.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RandomFaults {
    per_million: BTreeMap<RandomFault, u32>,
    until: Monotonic,
}

impl RandomFaults {
    /// An empty set whose faults, once added, stop at `end`.
    pub fn until(end: Monotonic) -> Self {
        Self {
            per_million: BTreeMap::new(),
            until: end,
        }
    }

    /// Adds a fault at this rate. If the rates of one site sum to more than a million, its last
    /// faults occur less often.
    #[must_use]
    pub fn with(mut self, fault: RandomFault, per_million: u32) -> Self {
        self.per_million.insert(fault, per_million);
        self
    }

    /// Derives a profile from a seed. Only some faults are enabled, each at a random rate, so that
    /// every fault also occurs without the others.
    pub fn from_seed(seed: u64, until: Monotonic) -> Self {
        let mut rng = SeededRng::new(seed, 0, Purpose::Profile);
        let mut faults = Self::until(until);
        for fault in RandomFault::all() {
            // Rejections get lower rates, because there are many codes and most abort the agent's
            // current work.
            let (percent, rates) = match fault {
                RandomFault::Refused(_) => (20, [2_000, 10_000, 50_000]),
                RandomFault::Crash(..) | RandomFault::Frozen(_) | RandomFault::ApiPaused => {
                    (30, [5_000, 30_000, 150_000])
                }
                _ => (50, [10_000, 50_000, 200_000]),
            };
            let is_enabled = rng.percent(percent);
            let rate = rng.pick(rates);
            if is_enabled {
                faults = faults.with(fault, rate);
            }
        }
        faults
    }

    /// The time at which faults stop.
    pub fn end(&self) -> Monotonic {
        self.until
    }

    /// The enabled faults and their rates per million.
    pub fn rates(&self) -> impl Iterator<Item = (RandomFault, u32)> {
        self.per_million.iter().map(|(fault, rate)| (*fault, *rate))
    }
}

/// The cumulative fault rates of each site, for sampling.
#[derive(Debug, Clone)]
pub(super) struct FaultTable {
    /// Indexed by [`Site`].
    by_site: [Vec<(u64, RandomFault)>; Site::ALL.len()],
    until: Monotonic,
}

impl FaultTable {
    pub(super) fn new(faults: &RandomFaults) -> Self {
        let cumulative = |site| {
            let mut threshold = 0;
            let rates = faults.rates().filter(|(fault, _)| fault.site() == site);
            rates
                .map(|(fault, rate)| {
                    threshold += u64::from(rate);
                    (threshold, fault)
                })
                .collect()
        };
        Self {
            by_site: Site::ALL.map(cumulative),
            until: faults.until,
        }
    }

    /// Draws the fault, if any, for one action.
    pub(super) fn draw(
        &self,
        site: Site,
        now: Monotonic,
        rng: &mut SeededRng,
    ) -> Option<RandomFault> {
        let table = &self.by_site[site as usize];
        if table.is_empty() || now >= self.until {
            return None;
        }
        let sample = rng.below(1_000_000);
        let hit = table.iter().find(|(threshold, _)| sample < *threshold);
        hit.map(|(_, fault)| *fault)
    }
}

/// An error response with this code and the extra fields that the protocol defines for it. Their
/// values may be wrong.
pub(super) fn error_response(
    code: ProblemCode,
    endpoint: Endpoint,
    time: Timestamp,
    rng: &mut SeededRng,
) -> PortalResponse {
    let mut problem = Problem::new(code, "rejected by an injected fault");
    match code {
        ProblemCode::ClockSkew => {
            let off_ms = rng.pick([0, 0, 61_000, -3_600_000, 315_576_000_000]);
            let portal_ms = time.unix_ms().saturating_add(off_ms);
            problem.portal_time = Some(Timestamp::from_unix_ms(portal_ms));
        }
        ProblemCode::ProtocolTooOld => {
            let release = ReleaseVersion::new("2026.12.1");
            problem.release = Some(release.expect("the version is valid"));
        }
        ProblemCode::TooManyRequests => {
            problem.retry_after_seconds = Some(rng.pick([1, 7, 30, 300]));
        }
        ProblemCode::Internal => {
            problem.retry_after_seconds = rng.pick([None, None, Some(1), Some(120)]);
        }
        _ => {}
    }
    let explanation = Explanation {
        rule: "none",
        expected: "nothing".to_owned(),
        came: "trouble".to_owned(),
        signature: None,
    };
    PortalResponse {
        endpoint: Some(endpoint),
        agent: None,
        content: Content::Refused(Box::new(Rejection {
            problem,
            allow: None,
            explanation,
        })),
    }
}

/// Corrupts a response.
pub(super) fn corrupt(mut response: EncodedResponse, rng: &mut SeededRng) -> EncodedResponse {
    match rng.below(6) {
        0 => response.body.clear(),
        1 => response.body.truncate(response.body.len() / 2),
        2 => response.body = b"[1, 2]".to_vec(),
        3 => response.body.resize(BODY_BYTES_MAX + 1, b' '),
        // A proxy's HTML page, with the proxy's status or the portal's.
        4 => {
            response.status = rng.pick([302, 401, 403, 404, 502, 504]);
            replace_with_html(&mut response);
        }
        _ => replace_with_html(&mut response),
    }
    response
}

fn replace_with_html(response: &mut EncodedResponse) {
    response.headers = vec![("Content-Type", "text/html".to_owned())];
    response.body = b"<html><body>Something went wrong</body></html>".to_vec();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn faults_occur_at_configured_rate_until_end() {
        let end = Monotonic::from_ms(1_000);
        let faults = RandomFaults::until(end)
            .with(RandomFault::AnswerLost, 100_000)
            .with(RandomFault::Unreachable, 300_000)
            .with(RandomFault::StoreFails, 1_000_000);
        let table = FaultTable::new(&faults);
        let mut rng = SeededRng::new(1, 1, Purpose::Trouble);
        let mut counts = BTreeMap::<_, u32>::new();
        for _ in 0..10_000 {
            let sample = table.draw(Site::Call, Monotonic::from_ms(999), &mut rng);
            *counts.entry(sample).or_default() += 1;
        }
        assert!((900..1_100).contains(&counts[&Some(RandomFault::AnswerLost)]));
        assert!((2_800..3_200).contains(&counts[&Some(RandomFault::Unreachable)]));
        assert_eq!(counts.len(), 3, "{counts:?}");
        let mut draw = |site, at| table.draw(site, Monotonic::from_ms(at), &mut rng);
        assert_eq!(draw(Site::Store, 999), Some(RandomFault::StoreFails));
        assert_eq!(draw(Site::Store, 1_000), None);
        assert_eq!(draw(Site::Task, 999), None);
    }

    #[test]
    fn each_seed_enables_different_subset_of_faults() {
        let profile = |seed| RandomFaults::from_seed(seed, Monotonic::from_ms(1));
        assert_eq!(profile(1), profile(1));
        let all = RandomFault::all().count();
        for seed in 0..20 {
            let enabled = profile(seed).rates().count();
            assert!(
                0 < enabled && enabled < all,
                "seed {seed}: {enabled} of {all}"
            );
            assert_ne!(profile(seed), profile(seed + 1));
        }
    }
}
