//! Detects periods in which the portal stopped responding, and their rhythm.
//!
//! A stall of a given length holds every request that arrives during it, and releases them together. It is therefore recognized by
//! the number of long responses that end at about the same time, which a few independent slow requests do not reach.

use super::comparison::{Period, chance_of, from_seconds};
use super::history::{History, Interval, TIMEOUT};
use super::{Effect, Finding, FindingKind, server_timing};
use crate::latencies::CompactBins;
use crate::micros::{Micros, Window};

/// The shortest stall, and how many times the usual response time it must last.
const PERIODIC_MIN: (Micros, u64) = (Micros::from_ms(100), 4);
/// The same for stalls without a rhythm. Shorter hiccups occur on any shared machine.
const IRREGULAR_MIN: (Micros, u64) = (Micros::from_ms(700), 10);
/// The share of the requests in the first half of a stall that must have been held. The rest allows for chance.
const HELD_SHARE_MIN: f64 = 0.4;
/// The usual response time and request rate come from this many intervals on each side.
const NEIGHBOURS: usize = 15;
/// The most stalls whose times are listed.
const LISTED_MAX: usize = 4;

#[derive(Debug, Clone, Copy)]
struct Stall {
    /// Accurate to one interval.
    end: Micros,
    length: Micros,
    /// The median response time around it.
    usual: Micros,
    /// The probability that slow responses which are independent of each other look like this.
    chance: f64,
    /// Whether the scenario's own load may have caused it.
    is_excused: bool,
}

impl Stall {
    fn window(&self) -> Window {
        Window {
            from: self.end.since(self.length),
            until: self.end,
        }
    }

    fn lasts(&self, (length, factor): (Micros, u64)) -> bool {
        self.length >= length && self.length.0 / factor >= self.usual.0
    }
}

pub(super) fn diagnose(history: &History<'_>) -> Option<Finding> {
    let width = history.intervals.first()?.window.length();
    let candidates = candidates(history);
    let chance_max = 1e-3 / history.intervals.len() as f64;
    let is_certain = |stall: &Stall| stall.chance < chance_max;
    let longest = candidates
        .iter()
        .filter(|it| is_certain(it))
        .map(|it| it.length)
        .max();
    // Small hiccups between the long stalls would hide their rhythm.
    let long = |stall: &&Stall| stall.length.0 >= longest.unwrap_or_default().0 / 3;
    let selections = [
        Vec::from_iter(candidates.iter().filter(long).copied()),
        Vec::from_iter(candidates.iter().filter(long).copied().filter(is_certain)),
        candidates.clone(),
    ];
    for stalls in selections {
        // A step that repeats makes its own rhythm, so stalls during its load only add to a rhythm that also occurs without it.
        let unexcused = stalls.iter().filter(|stall| !stall.is_excused);
        let chance: f64 = unexcused.map(|stall| stall.chance).product();
        if chance < chance_max
            && let Some(period) = period(&stalls, width)
        {
            return Some(finding(history, &stalls, Some(period)));
        }
    }
    let mut stalls = candidates;
    stalls.retain(|stall| !stall.is_excused && is_certain(stall) && stall.lasts(IRREGULAR_MIN));
    (!stalls.is_empty()).then(|| finding(history, &stalls, None))
}

/// The possible stalls in order, without those that a fault or the generator explains.
fn candidates(history: &History<'_>) -> Vec<Stall> {
    let mut stalls: Vec<Stall> = Vec::new();
    let intervals = &history.intervals;
    let responses = Vec::from_iter(intervals.iter().map(responses_with_timeouts));
    let found = Vec::from_iter(
        (0..intervals.len())
            .filter_map(|index| Some((index, stall_ending_in(history, &responses, index)?))),
    );
    // Other stalls are not part of the background against which a stall has to stand out.
    let mut background = CompactBins::default();
    for (index, interval) in intervals.iter().enumerate() {
        let is_near = |(end, stall): &(usize, Stall)| {
            (*end..=end + reach(interval, stall.length)).contains(&(index + 1)) || *end == index
        };
        if !interval.is_delayed && !found.iter().any(is_near) {
            background.add_all(&responses[index]);
        }
    }
    for (index, mut stall) in found {
        let half = Micros(stall.length.0 / 2);
        let release = &responses[index
            ..intervals
                .len()
                .min(index + reach(&intervals[index], stall.length))];
        let slow_share = (background.count_from(half) + 1) as f64 / (background.count() + 1) as f64;
        let all: u64 = release.iter().map(CompactBins::count).sum();
        let held = release.iter().map(|bins| bins.count_from(half)).sum();
        stall.chance = chance_of(held, slow_share * all as f64);
        if stall.chance > 0.01 {
            continue;
        }
        let width = intervals[index].window.length();
        // After a timeout, agents wait before they try again.
        let has_timed_out = |last: &Stall| last.length >= Micros(TIMEOUT.0 * 9 / 10);
        let gap_max = |last: &Stall| {
            if has_timed_out(last) {
                width + history.cycle + history.cycle
            } else {
                width
            }
        };
        match stalls.last_mut() {
            // The backlog of a stall can take several intervals, and a long stall outlasts the timeout.
            Some(last) if stall.window().from <= last.end + gap_max(last) => {
                if stall.length > last.length || has_timed_out(last) {
                    let from = last.window().from.min(stall.window().from);
                    last.length = stall.length.max(stall.end.since(from + width));
                    last.end = stall.end;
                }
                last.chance = last.chance.min(stall.chance);
            }
            _ => stalls.push(stall),
        }
    }
    stalls
}

fn responses_with_timeouts(interval: &Interval) -> CompactBins {
    let mut responses = interval.responses.clone();
    responses.record_many(TIMEOUT, interval.timed_out.try_into().unwrap_or(u32::MAX));
    responses
}

/// The number of intervals in which the requests of a stall's first half are released.
fn reach(interval: &Interval, length: Micros) -> usize {
    2 + (length.0 / 2 / interval.window.length().0) as usize
}

/// The longest stall that the responses of an interval and the following ones support.
fn stall_ending_in(
    history: &History<'_>,
    responses: &[CompactBins],
    index: usize,
) -> Option<Stall> {
    let intervals = &history.intervals;
    let interval = &intervals[index];
    if interval.is_delayed || responses[index].at(1.0) < PERIODIC_MIN.0 {
        return None;
    }
    let nearby =
        &intervals[index.saturating_sub(NEIGHBOURS)..intervals.len().min(index + NEIGHBOURS + 1)];
    // Each interval has one vote, because a stall can hold most of the requests.
    let mut medians = Vec::from_iter(nearby.iter().filter_map(|it| it.responses.quantile(0.5)));
    medians.sort();
    // Near a long stall, most of the few responses are its own.
    let usual = if 4 * medians.len() > 3 * nearby.len() {
        medians[medians.len() / 2]
    } else {
        history.median
    };
    let rate = Period::of(nearby).started_rate();
    let width = interval.window.length();
    let stalls = responses[index].bins().rev().map(|(length, _)| Stall {
        end: interval.window.from + Micros(width.0 / 2),
        length,
        usual,
        chance: 1.0,
        is_excused: !interval.is_quiet
            || interval.window.from.since(length) < history.observed.window.from,
    });
    let mut stalls = stalls.take_while(|stall| stall.lasts(PERIODIC_MIN));
    let stall = stalls.find(|stall| {
        let half = Micros(stall.length.0 / 2);
        let release = responses[index..]
            .iter()
            .take(reach(interval, stall.length));
        let held: u64 = release.map(|bins| bins.count_from(half)).sum();
        let expected = (rate * half.as_seconds()).min(interval.active);
        held >= 2 && held as f64 >= HELD_SHARE_MIN * expected
    })?;
    // A generator that was paused makes the requests in flight look slow, and starts the following ones late.
    let around = intervals.iter().filter(|other| {
        other.window.until + width > stall.window().from
            && other.window.from <= interval.window.until
    });
    let lateness = around.map(|other| other.lateness.at(1.0)).max()?;
    let is_generator = lateness.0 >= stall.length.0 / 4;
    let is_fault = history.observed.is_disturbed(Effect::Delay, stall.window());
    (!is_generator && !is_fault).then_some(stall)
}

/// The time from one stall to the next, if at least three keep a rhythm. Some may have gone unnoticed.
fn period(stalls: &[Stall], width: Micros) -> Option<Micros> {
    let gaps = stalls
        .windows(2)
        .map(|pair| pair[1].end.since(pair[0].end).as_seconds());
    let mut gaps = Vec::from_iter(gaps);
    gaps.sort_by(f64::total_cmp);
    let guess = *gaps.get(gaps.len().checked_sub(2)? / 2)?;
    let tolerance = (1.1 * width.as_seconds()).max(0.08 * guess);
    if guess < 3.0 * tolerance {
        return None;
    }
    let mut regular = 0;
    let mut seconds = 0.0;
    let mut cycles = 0.0;
    for gap in &gaps {
        let multiple = (gap / guess).round();
        if (1.0..=3.0).contains(&multiple) && (gap - multiple * guess).abs() <= multiple * tolerance
        {
            regular += 1;
            seconds += gap;
            cycles += multiple;
        }
    }
    let is_periodic =
        regular >= 2 && 4 * regular >= 3 * gaps.len() && cycles <= 1.5 * regular as f64;
    is_periodic.then(|| from_seconds((seconds / cycles).round()))
}

fn finding(history: &History<'_>, stalls: &[Stall], period: Option<Micros>) -> Finding {
    let noun = history.noun();
    let mut lengths = Vec::from_iter(stalls.iter().map(|stall| stall.length));
    lengths.sort();
    let longest = lengths.last().copied().unwrap_or_default();
    let mut times = Vec::from_iter(stalls.iter().take(LISTED_MAX).map(|stall| {
        Micros::from_seconds(stall.window().from.as_seconds().round() as u64).format_elapsed()
    }));
    if stalls.len() > LISTED_MAX {
        times.push("later".to_owned());
    }
    let times = match times.split_last() {
        Some((last, others @ [_, ..])) => format!("{} and {last}", others.join(", ")),
        _ => times.concat(),
    };
    let count = stalls.len();
    let (when, causes) = match period {
        Some(period) => (
            format!(
                "every {period} for about {}, {count} times in all (at {times})",
                rounded(lengths[lengths.len() * 2 / 3])
            ),
            "The usual causes are a scheduled job that holds a lock, a database checkpoint, and garbage collection.",
        ),
        None if count == 1 => (
            format!("once, for about {} at {times}", rounded(longest)),
            "The usual causes are a long transaction that holds a lock, a restart, and a slow disk; a longer `--duration` shows whether it recurs.",
        ),
        None => (
            format!("{count} times for up to {} (at {times})", rounded(longest)),
            "The usual causes are long transactions that hold a lock, workers that restart, and a slow disk; a longer `--duration` shows whether they have a period.",
        ),
    };
    let width = history.intervals[0].window.length();
    let releases = Vec::from_iter(stalls.iter().map(|stall| Window {
        from: stall.end.since(Micros(width.0 / 2)),
        until: stall.end + Micros(width.0 / 2),
    }));
    let timing = server_timing::growth(history, &[history.observed.window], &releases);
    let usual = stalls
        .iter()
        .map(|stall| stall.usual)
        .min()
        .unwrap_or_default();
    let text =
        format!("The portal stalled {when}, while a {noun} usually took {usual}{timing}. {causes}");
    let periods = stalls.iter().map(Stall::window).collect();
    Finding::new(FindingKind::Stalls, history.endpoint, periods, text)
}

/// Two significant digits, since a stall's length is known only from the requests that met it.
fn rounded(time: Micros) -> Micros {
    let unit = 10_u64.pow(time.0.max(10).ilog10() - 1);
    Micros((time.0 + unit / 2) / unit * unit)
}
