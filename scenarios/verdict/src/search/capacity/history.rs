//! What the steps of a search show about the portal.
//!
//! Paused agents stay enrolled, and an overload can leave a backlog, so a failed size can spoil the
//! steps after it. A *control* detects that: it repeats the *baseline*, an early size that passed.
//! Every other step is a *trial*.
//!
//! A control runs after a failure if the fleet has grown by more than a fifth since the baseline.
//! An abnormal control is repeated up to four times in a row, and once more before the
//! confirmation. A control is slower if its median grew by 25 %, or by 10 % in step with the fleet,
//! and also by 2 ms, by two standard errors and by the generator's p99 lateness.

use std::collections::BTreeMap;
use std::ops::Deref;

use results::capacity::{Measurement, Purpose};
use results::{Micros, Verdict};

use super::median::{Median, SAMPLES_MIN, is_slower};

/// Two fleets within this factor make about the same load.
const SAME_LOAD: f64 = 1.25;
/// A slowdown by this factor counts whatever its cause.
const SLOWER: f64 = 1.25;
/// A slowdown by this factor counts if it followed the size of the fleet.
const SLIGHTLY_SLOWER: f64 = 1.1;
/// A control is worth its time once the enrolled fleet exceeds the baseline by more than this
/// factor.
const GROWN: f64 = 1.2;
/// The most controls in a row while a backlog may be draining.
const CONTROLS_MAX: usize = 4;

/// A measurement, and the largest fleet up to then.
#[derive(Debug, Clone, Copy)]
pub(super) struct Step<'a> {
    pub(super) measurement: &'a Measurement,
    pub(super) enrolled: u64,
}

impl Deref for Step<'_> {
    type Target = Measurement;

    fn deref(&self) -> &Measurement {
        self.measurement
    }
}

/// How the latest control compares with the baseline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Condition {
    /// There has been no control since the last enrollment.
    Unknown,
    Unchanged,
    /// Slower, in step with the enrolled fleet.
    FleetGrowth,
    /// Slower, and it kept slowing down without new enrollments.
    Drift,
    /// Slower or failing, for a reason that the steps do not show.
    Degraded,
}

/// The largest size that passes, and the next larger one that does not.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Bracket {
    pub(super) lower: Option<u64>,
    pub(super) upper: Option<u64>,
}

/// The steps of a search, by their role.
#[derive(Debug, Default)]
pub(super) struct History<'a> {
    pub(super) trials: Vec<Step<'a>>,
    /// The controls since the last enrollment, in series of consecutive ones.
    pub(super) controls: Vec<Vec<Step<'a>>>,
    pub(super) enrolled: u64,
    ends_with_control: bool,
}

impl<'a> History<'a> {
    pub(super) fn new(steps: &'a [Measurement]) -> Self {
        let mut history = Self::default();
        for measurement in steps {
            history.push(measurement);
        }
        history
    }

    fn push(&mut self, measurement: &'a Measurement) {
        if measurement.agents > self.enrolled {
            self.enrolled = measurement.agents;
            self.controls.clear();
        }
        let step = Step {
            measurement,
            enrolled: self.enrolled,
        };
        let is_control = step.purpose == Purpose::Recheck
            && self.ascent().any(|passed| passed.agents == step.agents);
        match self.controls.last_mut() {
            _ if !is_control => self.trials.push(step),
            Some(series) if self.ends_with_control => series.push(step),
            _ => self.controls.push(vec![step]),
        }
        self.ends_with_control = is_control;
    }

    /// The sizes that passed while no further agents were enrolled, in ascending order.
    pub(super) fn ascent(&self) -> impl DoubleEndedIterator<Item = Step<'a>> {
        self.trials.iter().copied().filter(|step| {
            step.passed() && step.agents == step.enrolled && step.purpose != Purpose::Confirm
        })
    }

    /// The smallest size of the ascent that has a reliable median, or else its first.
    pub(super) fn baseline(&self) -> Option<Step<'a>> {
        let smaller = || self.ascent().filter(|step| step.agents < self.enrolled);
        smaller()
            .find(|step| step.response.is_some_and(|it| it.count >= SAMPLES_MIN))
            .or_else(|| smaller().next())
    }

    pub(super) fn last_control(&self) -> Option<Step<'a>> {
        self.controls.last()?.last().copied()
    }

    /// The latest trial of a size.
    pub(super) fn trial(&self, agents: u64) -> Option<Step<'a>> {
        self.trials.iter().rfind(|it| it.agents == agents).copied()
    }

    /// The largest size that has ever passed.
    pub(super) fn best(&self) -> Option<Step<'a>> {
        let passed = self.trials.iter().filter(|it| it.passed());
        passed.max_by_key(|it| it.agents).copied()
    }

    pub(super) fn condition(&self) -> Condition {
        let Some((baseline, control)) = self.baseline().zip(self.last_control()) else {
            return Condition::Unknown;
        };
        let has_backlog = self.backlog().is_some();
        let follows_fleet = !has_backlog && self.follows_fleet(baseline, control);
        if !follows_fleet && !is_abnormal(baseline, control) {
            Condition::Unchanged
        } else if !has_backlog && self.drift_test().is_some_and(|it| it.has_drifted()) {
            Condition::Drift
        } else if follows_fleet {
            Condition::FleetGrowth
        } else {
            Condition::Degraded
        }
    }

    /// A control that was abnormal, and the next one, which was not.
    pub(super) fn backlog(&self) -> Option<[Step<'a>; 2]> {
        let baseline = self.baseline()?;
        let pairs = self.controls.iter().flat_map(|series| series.windows(2));
        pairs.map(|pair| [pair[0], pair[1]]).find(|[first, next]| {
            is_abnormal(baseline, *first)
                && !is_abnormal(baseline, *next)
                && !self.follows_fleet(baseline, *next)
        })
    }

    /// Whether `control` is slower than the baseline, and the larger sizes showed their part of
    /// that before any overload.
    fn follows_fleet(&self, baseline: Step<'a>, control: Step<'a>) -> bool {
        let Some((before, after)) = Median::of(&baseline).zip(Median::of(&control)) else {
            return false;
        };
        let per_agent = (after.seconds - before.seconds) / (self.enrolled - baseline.agents) as f64;
        // A third leaves room for noise, and for a cost that grows faster than the fleet.
        let shows_its_part = |step: &Step<'a>| {
            let part = per_agent * (step.agents - baseline.agents) as f64 / 3.0;
            Median::of(step).is_some_and(|it| it.seconds - before.seconds >= part)
        };
        let larger = self
            .ascent()
            .filter(|step| step.agents > baseline.agents && 2 * step.agents >= self.enrolled);
        let larger: Vec<_> = larger.collect();
        let showing = larger.iter().filter(|it| shows_its_part(it)).count();
        after.exceeds(before, SLIGHTLY_SLOWER) && showing > 0 && 4 * showing >= 3 * larger.len()
    }

    /// Compares two controls between which time passed and requests were made, but no agent
    /// enrolled.
    pub(super) fn drift_test(&self) -> Option<DriftTest> {
        let [first, .., last] = &self.controls[..] else {
            return None;
        };
        let baseline = self.baseline()?;
        let first = first.last()?;
        let last = last.last()?;
        let requests = |from: Micros, until: Micros| -> f64 {
            let steps = self.trials.iter().chain(self.controls.iter().flatten());
            steps
                .filter(|step| (from..until).contains(&step.window.from))
                .map(|step| step.requests_per_second * step.window.length().as_seconds())
                .sum()
        };
        let start = baseline.window.from;
        let middle = first.window.from;
        let end = last.window.from;
        let by_time = end.since(middle).as_seconds() / middle.since(start).as_seconds();
        let by_requests = requests(middle, end) / requests(start, middle);
        let before = Median::of(first)?;
        let after = Median::of(last)?;
        let slowdown = before.seconds - Median::of(&baseline)?.seconds;
        Some(DriftTest {
            observed: after.seconds - before.seconds,
            expected: slowdown * by_time.min(by_requests),
            error: after.error_against(before),
        })
    }

    /// The size of the control that must follow the last step, if one must.
    pub(super) fn due_control(&self) -> Option<u64> {
        let baseline = self.baseline()?;
        let is_due = if self.ends_with_control {
            self.may_be_draining()
        } else {
            let last = self.trials.last()?;
            let is_informative = self.has_grown(baseline) || last.agents < self.enrolled;
            let is_first = self.controls.is_empty() && is_informative;
            !last.passed() && (is_first || self.backlog().is_some())
        };
        is_due.then_some(baseline.agents)
    }

    /// Whether a backlog can explain the last control, so that another one may look different.
    fn may_be_draining(&self) -> bool {
        let Some(series) = self.controls.last() else {
            return false;
        };
        let follows_overload = self.trials.last().is_some_and(|it| !it.passed());
        let is_closing = self.controls.len() > 1 && self.backlog().is_none();
        if !follows_overload || is_closing || series.len() >= CONTROLS_MAX {
            return false;
        }
        match (self.condition(), &series[..]) {
            (Condition::Unknown | Condition::Unchanged, _) => false,
            (Condition::FleetGrowth, [.., previous, last]) => {
                is_slower(previous, last, SLIGHTLY_SLOWER)
            }
            _ => true,
        }
    }

    /// The size of the control that precedes the confirmation. It tells fleet growth from drift, or
    /// in a search without a failure, from the cost of requests.
    pub(super) fn closing_control(&self) -> Option<u64> {
        let baseline = self.baseline()?;
        let is_due = match self.condition() {
            Condition::Unknown => {
                let best = self.best()?;
                self.has_grown(baseline) && is_slower(&best, &baseline, SLOWER)
            }
            Condition::FleetGrowth | Condition::Degraded => {
                self.controls.len() == 1 && !self.ends_with_control
            }
            Condition::Unchanged | Condition::Drift => false,
        };
        is_due.then_some(baseline.agents)
    }

    fn has_grown(&self, baseline: Step<'a>) -> bool {
        self.enrolled as f64 > GROWN * baseline.agents as f64
    }

    /// The latest trial of each size counts, except that with fleet growth, a failure does not
    /// refute a pass among fewer enrolled agents.
    pub(super) fn bracket(&self) -> Bracket {
        let condition = self.condition();
        let mut sizes = BTreeMap::<u64, Step<'a>>::new();
        for step in &self.trials {
            let passed_among_fewer = sizes
                .get(&step.agents)
                .is_some_and(|earlier| earlier.passed() && earlier.enrolled < step.enrolled);
            if step.passed() {
                sizes.retain(|size, earlier| *size > step.agents || earlier.passed());
            } else if passed_among_fewer && condition == Condition::FleetGrowth {
                continue;
            }
            sizes.insert(step.agents, *step);
        }
        if matches!(condition, Condition::Drift | Condition::Degraded) {
            let failed = self.last_control().filter(|it| has_failed(it));
            sizes.extend(failed.map(|control| (control.agents, control)));
        }
        let lower = sizes.values().take_while(|it| it.passed()).last();
        Bracket {
            lower: lower.map(|it| it.agents),
            upper: sizes.values().find(|it| !it.passed()).map(|it| it.agents),
        }
    }

    /// The step in which the upper end of the bracket did not pass.
    pub(super) fn failure(&self) -> Option<Step<'a>> {
        let upper = self.bracket().upper?;
        let mut steps = self.trial(upper).into_iter().chain(self.last_control());
        steps.find(|step| step.agents == upper && !step.passed())
    }

    /// A pass, and the later failure of a clearly smaller fleet.
    pub(super) fn contradiction(&self) -> Option<[Step<'a>; 2]> {
        let best = self.best()?;
        let failure = self.failure().filter(|it| has_failed(it))?;
        (best.agents as f64 >= SAME_LOAD * failure.agents as f64).then_some([best, failure])
    }

    /// Whether the portal has changed so much that a smaller fleet would say nothing about its
    /// capacity.
    pub(super) fn has_collapsed(&self) -> bool {
        matches!(self.condition(), Condition::Drift | Condition::Degraded)
            && self.contradiction().is_some()
    }

    /// Whether the failures of sizes below the enrolled fleet may be due to the larger sizes before
    /// them.
    pub(super) fn may_have_aftereffects(&self) -> bool {
        !matches!(self.condition(), Condition::Unknown | Condition::Unchanged)
            || self.contradiction().is_some()
    }
}

/// The growth of the median between two controls, in seconds.
#[derive(Debug, Clone, Copy)]
pub(super) struct DriftTest {
    observed: f64,
    /// The growth if the slowdown up to the first control was drift.
    expected: f64,
    error: f64,
}

impl DriftTest {
    fn has_drifted(self) -> bool {
        self.observed > f64::max(self.expected / 2.0, 2.0 * self.error)
    }

    /// Whether drift would have shown.
    pub(super) fn excludes_drift(self) -> bool {
        self.expected - self.observed > 2.0 * self.error
    }
}

/// Whether the portal, and not the generator, kept a size from passing.
fn has_failed(step: &Measurement) -> bool {
    !matches!(step.verdict, Verdict::Pass | Verdict::Overloaded)
}

fn is_abnormal(baseline: Step<'_>, control: Step<'_>) -> bool {
    has_failed(&control) || is_slower(&control, &baseline, SLOWER)
}
