//! The requests with and without one symptom, over the whole run.

use std::ops::Range;

use super::periods::Counts;
use super::requests::{Buckets, Requests, sum};
use crate::recording::traffic::latencies::CompactBins;
use crate::recording::traffic::sent::{ABORTED_WAIT_MIN, Ending, Origin, Spell, Symptom, Track};
use protocol::outcome::Outcome;

/// Consecutive spells of a track, by their indexes. It is never empty.
pub(super) type Period = Range<usize>;

/// Each column has a count for every bucket.
pub(super) struct SymptomSeries<'a> {
    pub(super) requests: &'a Requests<'a>,
    pub(super) track: &'a Track,
    pub(super) affected: Vec<u64>,
    /// The successes without the symptom. A request that failed in another way does not show that
    /// the symptom had ended.
    pub(super) normal: Vec<u64>,
    pub(super) sent: Vec<u64>,
}

impl<'a> SymptomSeries<'a> {
    pub(super) fn new(requests: &'a Requests<'a>, track: &'a Track) -> Self {
        let affected = track.by_bucket(requests.len);
        let normal = match track.symptom {
            Symptom::NoResponse | Symptom::Error { .. } => {
                requests.successes_without(track.endpoint, &|_| false)
            }
            Symptom::Slow { .. }
            | Symptom::Reconnect
            | Symptom::Document { .. }
            | Symptom::FailedCheck { .. } => {
                requests.successes_without(track.endpoint, &|it| *it == track.symptom)
            }
        };
        Self {
            requests,
            track,
            affected,
            normal,
            sent: requests.by_bucket(&|it| is_counted(track, it)),
        }
    }

    pub(super) fn spells(&self, period: &Period) -> &'a [Spell] {
        &self.track.spells[period.clone()]
    }

    pub(super) fn buckets(&self, period: &Period) -> Buckets {
        let spells = &self.track.spells;
        spells[period.start].start..spells[period.end - 1].buckets().end
    }

    pub(super) fn count(&self, period: &Period) -> u64 {
        sum(&self.affected, &self.buckets(period))
    }

    pub(super) fn counts(&self, buckets: &Buckets) -> Counts {
        Counts {
            affected: sum(&self.affected, buckets),
            normal: sum(&self.normal, buckets),
        }
    }

    /// The durations of the affected requests. Empty for a symptom of the content.
    pub(super) fn durations(&self, buckets: &Buckets) -> CompactBins {
        let track = self.track;
        let of = |selects: &dyn Fn(Ending) -> bool| {
            self.requests.durations(buckets, &|ending| {
                ending.endpoint == track.endpoint
                    && ending.origin == track.origin
                    && selects(ending)
            })
        };
        match track.symptom {
            Symptom::NoResponse => {
                let aborted = of(&|it| it.outcome == Outcome::Aborted);
                let timed_out =
                    of(&|ending| ending.has_no_response() && ending.outcome != Outcome::Aborted);
                let mut all = aborted.at_least(ABORTED_WAIT_MIN);
                all.add_all(&timed_out);
                all
            }
            Symptom::Error { outcome, status } => {
                of(&|it| it.outcome == outcome && it.status == status)
            }
            Symptom::Slow { at_least } => of(&|it| it.outcome.is_success()).at_least(at_least),
            Symptom::Reconnect => of(&|it| it.reconnected),
            Symptom::Document { .. } | Symptom::FailedCheck { .. } => CompactBins::default(),
        }
    }

    /// The requests that a crash or the end of the run cut off before they could count as having no
    /// response.
    pub(super) fn undecided(&self, buckets: &Buckets) -> u64 {
        let is_aborted = |it: Ending| is_counted(self.track, it) && it.outcome == Outcome::Aborted;
        let aborted = self.requests.durations(buckets, &is_aborted);
        aborted.count() - aborted.count_from(ABORTED_WAIT_MIN)
    }

    /// The agents of `earlier` whose next request with the symptom is in `later`, without a normal
    /// one in between.
    pub(super) fn carried_over(&self, earlier: &Period, later: &Period) -> u64 {
        let buckets = self.buckets(earlier);
        let repeats = self.spells(later).iter().flat_map(|it| &it.repeats);
        repeats
            .filter(|it| buckets.contains(&it.from))
            .map(|it| it.unrecovered)
            .fold(0, u64::saturating_add)
    }

    /// The number of different agents in a period.
    pub(super) fn agents(&self, period: &Period) -> u64 {
        let start = self.buckets(period).start;
        let new_agents = |spell: &Spell| {
            let known = spell.repeats.iter().filter(|it| it.from >= start);
            known.fold(spell.agents, |agents, it| agents.saturating_sub(it.agents))
        };
        self.spells(period)
            .iter()
            .map(new_agents)
            .fold(0, u64::saturating_add)
    }
}

/// The target cannot have had a symptom in a request that a fault kept from it.
fn is_counted(track: &Track, ending: Ending) -> bool {
    ending.endpoint == track.endpoint
        && (track.origin == Origin::Injected
            || ending.origin != Origin::Injected
            || ending.outcome.is_success()
            || matches!(track.symptom, Symptom::FailedCheck { .. }))
}
