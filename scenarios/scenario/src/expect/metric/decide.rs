//! Decides whether the reads of a series are enough to judge it.
//!
//! One read beyond a limit proves a failure, whatever else is missing. A pass, and any verdict on
//! growth, needs reads throughout the time range.

use results::run::{
    Doubt, Growth, MetricLimit, MetricReads, MetricValue, ObservedMetrics, ObservedTarget,
    SeveralProcesses,
};
use results::{Micros, Window};

/// How long after its time a read can arrive.
pub const LATEST_READ: Micros = Micros::from_seconds(5);
/// A gap up to this length is always allowed. One read that times out leaves a shorter one.
pub(super) const SHORT_GAP: Micros = Micros::from_seconds(10);
/// A longer gap may last one part in this many of the range.
const RANGE_PER_GAP: u64 = 20;
/// The longest gap for a limit on every read, which any gap can hide a violation of.
const LIMIT_GAP_MAX: Micros = Micros::from_seconds(60);
const VALUES_MIN: u64 = 3;
const VALUES_PER_MINIMUM_MIN: u64 = 2;
/// The ranges in which a read every 2 s gives those numbers of values.
pub const LIMIT_RANGE_MIN: Micros = Micros::from_seconds(6);
const GROWTH_RANGE_MIN: Micros = Micros::from_seconds(16);

/// The reads of the expected series at one URL.
#[derive(Debug, Clone, Copy)]
pub(super) struct Source<'a> {
    pub(super) target: &'a ObservedTarget,
    pub(super) reads: &'a MetricReads,
}

#[derive(Debug)]
pub(super) enum Finding<'a> {
    /// The highest value for `at_most`, or the lowest for `at_least`.
    Extreme(Source<'a>, MetricValue),
    Growth(Source<'a>, Growth),
    Missing(Missing<'a>),
}

/// Why there is no verdict.
#[derive(Debug)]
pub(super) enum Missing<'a> {
    NotObserved,
    ShortRange {
        length: Micros,
        needed: Micros,
    },
    /// No read of this URL succeeded, so it may have the series that the user meant.
    Unreadable(&'a ObservedTarget),
    /// A merge left out URLs, which may have the series too.
    OmittedUrls,
    /// No page had the series. `is_certain` if all were read throughout the range.
    NoSeries {
        is_certain: bool,
    },
    SeveralSeries(Source<'a>),
    SeveralUrls(&'a ObservedTarget, &'a ObservedTarget),
    MixedWorkers(SeveralProcesses),
    ErraticCounter,
    Doubt(Doubt),
    Restart(Micros),
    /// The range has not ended. It has the values so far, if a series matched.
    Incomplete(Option<Source<'a>>),
    Gap(Source<'a>, Window),
    FewReads {
        source: Source<'a>,
        period: Window,
        count: u64,
        needed: u64,
    },
}

impl<'a> Finding<'a> {
    /// `is_complete` if the run has lasted until the end of `range`.
    pub(super) fn of(
        index: usize,
        limit: MetricLimit,
        range: Window,
        observed: &'a ObservedMetrics,
        is_complete: bool,
    ) -> Self {
        let finding = Self::measure(index, limit, range, observed, is_complete);
        finding.unwrap_or_else(Self::Missing)
    }

    fn measure(
        index: usize,
        limit: MetricLimit,
        range: Window,
        observed: &'a ObservedMetrics,
        is_complete: bool,
    ) -> Result<Self, Missing<'a>> {
        let source = only_source(index, observed, is_complete)?;
        let reads = source.reads;
        if let Some(sign) = source.target.several_processes {
            return Err(Missing::MixedWorkers(sign));
        }
        if reads.is_erratic {
            return Err(Missing::ErraticCounter);
        }
        if let (Some(_), Some(extreme)) = (reads.violations, source.extreme()) {
            return Ok(Self::Extreme(source, extreme));
        }

        if let Some(doubt) = reads.doubt {
            return Err(Missing::Doubt(doubt));
        }

        let is_growth = matches!(limit, MetricLimit::GrowsAtMost(_));
        if let Some(at) = reads.restart_at.filter(|_| is_growth) {
            return Err(Missing::Restart(at));
        }
        if !is_complete {
            return Err(Missing::Incomplete(Some(source)));
        }
        let missing = Missing::in_range(limit, range)
            .or_else(|| Missing::in_urls(observed))
            .or_else(|| source.shortage());
        if let Some(missing) = missing {
            return Err(missing);
        }

        let finding = if is_growth {
            reads.growth().map(|growth| Self::Growth(source, growth))
        } else {
            source.extreme().map(|it| Self::Extreme(source, it))
        };
        finding.ok_or(Missing::Gap(source, range))
    }
}

/// The one series that matches, among those of all URLs.
fn only_source(
    index: usize,
    observed: &ObservedMetrics,
    is_complete: bool,
) -> Result<Source<'_>, Missing<'_>> {
    let mut sources = Vec::new();
    for target in &observed.targets {
        let reads = target.expected.iter().find(|it| it.expectation == index);
        sources.extend(reads.map(|reads| Source { target, reads }));
    }
    if sources.is_empty() {
        return Err(Missing::NotObserved);
    }

    let mut matching = sources.iter().filter(|it| !it.reads.matches.is_empty());
    match (matching.next(), matching.next()) {
        (Some(first), Some(second)) => Err(Missing::SeveralUrls(first.target, second.target)),
        (Some(only), None) if only.reads.matches.len() > 1 => Err(Missing::SeveralSeries(*only)),
        (Some(only), None) => Ok(*only),
        (None, _) if observed.targets.iter().all(|it| it.reads == 0) && !is_complete => {
            Err(Missing::Incomplete(None))
        }
        (None, _) => Err(Missing::in_urls(observed).unwrap_or_else(|| {
            let is_covered =
                |it: &Source<'_>| it.shortage().is_none() && it.target.several_processes.is_none();
            Missing::NoSeries {
                is_certain: is_complete && sources.iter().all(is_covered),
            }
        })),
    }
}

impl<'a> Source<'a> {
    /// The value that is nearest to the limit, or furthest beyond it. `None` for growth.
    pub(super) fn extreme(self) -> Option<MetricValue> {
        match self.reads.limit {
            MetricLimit::AtMost(_) => self.reads.highest,
            MetricLimit::AtLeast(_) => self.reads.lowest(),
            MetricLimit::GrowsAtMost(_) => None,
        }
    }

    /// Where the reads do not cover the range.
    fn shortage(self) -> Option<Missing<'a>> {
        let reads = self.reads;
        let is_growth = matches!(reads.limit, MetricLimit::GrowsAtMost(_));

        let mut gap_max = Micros(reads.range.length().0 / RANGE_PER_GAP).max(SHORT_GAP);
        if !is_growth {
            gap_max = gap_max.min(LIMIT_GAP_MAX);
        }
        let gap = reads.longest_gap_until(reads.range.until);
        if gap.length() > gap_max {
            return Some(Missing::Gap(self, gap));
        }

        let few = |period, count, needed| {
            (count < needed).then_some(Missing::FewReads {
                source: self,
                period,
                count,
                needed,
            })
        };
        let in_quarter = |index: usize| {
            let period = reads.quarter(index);
            let quarter = reads.quarters[index];
            let planned = period.length().0 / self.target.interval_us.0.max(1);
            let is_compared = is_growth
                && [MetricReads::BASELINE_QUARTER, MetricReads::LAST_QUARTER].contains(&index);
            let values_min = if is_compared {
                VALUES_PER_MINIMUM_MIN
            } else {
                0
            };
            few(period, quarter.values, values_min)
                .or_else(|| few(period, quarter.reads, planned / 2))
        };
        let in_quarters = (0..reads.quarters.len()).find_map(in_quarter);
        let end = Window {
            from: reads.last_read_at.unwrap_or(reads.range.from),
            until: reads.range.until,
        };
        in_quarters
            .or_else(|| few(reads.range, reads.values(), VALUES_MIN))
            .or_else(|| reads.awaits_last_read.then_some(Missing::Gap(self, end)))
    }
}

impl<'a> Missing<'a> {
    /// Whether the range is too short, even if every read succeeds.
    pub(super) fn in_range(limit: MetricLimit, range: Window) -> Option<Self> {
        let needed = match limit {
            MetricLimit::AtMost(_) | MetricLimit::AtLeast(_) => LIMIT_RANGE_MIN,
            MetricLimit::GrowsAtMost(_) => GROWTH_RANGE_MIN,
        };
        let length = range.length();
        (length < needed).then_some(Self::ShortRange { length, needed })
    }

    /// Whether it is unknown which series some URL has.
    fn in_urls(observed: &'a ObservedMetrics) -> Option<Self> {
        let is_unread = |target: &&ObservedTarget| {
            target.reads == target.failed_reads.map_or(0, |failed| failed.count)
        };
        let unreadable = observed.targets.iter().find(is_unread);
        let omitted = (observed.omitted_targets > 0).then_some(Self::OmittedUrls);
        unreadable.map(Self::Unreadable).or(omitted)
    }

    /// Whether later reads can still give a verdict.
    pub(super) fn may_change(&self) -> bool {
        match self {
            Self::Incomplete(_) | Self::Unreadable(_) | Self::NoSeries { .. } => true,
            Self::NotObserved
            | Self::ShortRange { .. }
            | Self::OmittedUrls
            | Self::SeveralSeries(_)
            | Self::SeveralUrls(..)
            | Self::MixedWorkers(_)
            | Self::ErraticCounter
            | Self::Doubt(_)
            | Self::Restart(_)
            | Self::Gap(..)
            | Self::FewReads { .. } => false,
        }
    }
}
