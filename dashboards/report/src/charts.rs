//! Selects the data and the marks of each chart.

mod errors;
mod observed;
mod overview;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use protocol::endpoint::Endpoint;
use protocol::label::Label as _;
use results::capacity::{Capacity, Measurement};
use results::diagnosis::Incident;
use results::summary::finding_title;
use results::traffic::{Gauge, LatencyKind};
use results::{Micros, RunResult, Window, pluralize};
use serde_json::Value;

use crate::marks::{Kind, Mark};
use crate::palette::{COLORS, Meaning};
use crate::plot::{Axis, Line, Plot, Unit, Zeros};
use crate::{FaultBand, distribution, faults};

/// Sparse series are averaged until a point covers this many requests, or only [`POINTS_MIN`]
/// points remain.
const REQUESTS_PER_POINT: u64 = 20;
const POINTS_MIN: usize = 60;
/// The percentile axis ends at p99.99.
const NINES: f64 = 4.0;
/// The number of intervals between the points on that axis.
const PERCENTILE_STEPS: usize = 80;
/// The axis of fleet sizes ends a little after the largest one.
const AGENTS_HEADROOM: f64 = 1.05;
/// The lines of a latency chart, each with its name and quantile.
const QUANTILES: [(&str, f64); 3] = [("p50", 0.5), ("p95", 0.95), ("p99", 0.99)];

/// Draws the charts whose horizontal axis is the time of a run.
pub(crate) struct TimeCharts<'a> {
    result: &'a RunResult,
    /// The whole run, including the warm-up.
    run: Window,
    /// The marks that every chart has.
    marks: Vec<Mark>,
    /// The times at which a fault began or ended.
    fault_edges: BTreeSet<Micros>,
}

impl<'a> TimeCharts<'a> {
    pub(crate) fn new(result: &'a RunResult, faults: &[FaultBand]) -> Self {
        let run = Window {
            from: Micros::ZERO,
            ..result.run.window
        };
        let mut charts = Self {
            result,
            run,
            marks: Vec::new(),
            fault_edges: faults
                .iter()
                .flat_map(|it| [it.window.from, it.window.until])
                .collect(),
        };
        let mut marks = Vec::new();
        if let Some(capacity) = &result.capacity {
            marks.extend(capacity.steps.iter().map(|it| charts.measurement(it)));
        } else if result.run.window.from > Micros::ZERO {
            let warm_up = run.truncated_at(result.run.window.from);
            marks.push(charts.mark(Kind::WarmUp, "warm-up".to_owned(), &[warm_up]));
        }
        for (name, periods) in faults::by_name(faults) {
            marks.push(charts.mark(Kind::Fault, name.to_owned(), &periods));
        }
        charts.marks = marks;
        charts
    }

    fn mark(&self, kind: Kind, name: String, periods: &[Window]) -> Mark {
        Mark::during(kind, name, periods, self.run.until.as_seconds())
    }

    fn measurement(&self, step: &Measurement) -> Mark {
        let kind = if step.passed() {
            Kind::Measurement
        } else {
            Kind::Failure
        };
        let name = format!("{}: {}", pluralize(step.agents, "agent"), step.verdict);
        self.mark(kind, name, &[step.window])
    }

    /// The response time of each endpoint that has any, the busiest first, with the findings that
    /// concern it.
    pub(crate) fn by_endpoint(&self) -> Vec<Value> {
        let details = &self.result.details;
        let successes = |endpoint| self.result.account.endpoint(endpoint).successes();
        let mut endpoints = Endpoint::ALL.to_vec();
        endpoints.sort_by_key(|it| Reverse(successes(*it)));
        let chart = |endpoint: Endpoint| {
            let mut marks = self.marks.clone();
            for (index, finding) in details.findings.iter().enumerate() {
                if finding.endpoint.is_none_or(|it| it == endpoint) {
                    // The findings start with the incidents.
                    let incident = details.incidents.get(index);
                    let title = incident.map_or_else(|| finding_title(finding), Incident::label);
                    let name = format!("{}. {}", index + 1, title.replace('`', ""));
                    marks.push(self.mark(Kind::Finding, name, &finding.periods));
                }
            }
            let kind = LatencyKind::Response(Some(endpoint));
            self.percentiles(endpoint.label(), kind, successes(endpoint), &marks)
        };
        let charts = endpoints.into_iter().map(chart);
        charts.filter(|it| it.get("lines").is_some()).collect()
    }

    /// Requests, errors, agent states, versions and clock offsets, and the generator's lateness.
    pub(crate) fn load(&self) -> Vec<Value> {
        let series = &self.result.series;
        let requests = self.result.account.total().started;
        let steps: Vec<_> = series.steps(self.run).collect();
        let points = group(&steps, steps.len(), requests);
        let means = match points.first().map(Window::length) {
            Some(length) if length > Micros::from_seconds(1) => format!(" (means over {length})"),
            _ => String::new(),
        };

        let rates = Endpoint::ALL.iter().map(|endpoint| {
            let started = |bucket| series.started_in(bucket, *endpoint);
            self.rate(endpoint.label(), &points, started)
        });
        let title = format!("Requests per second{means}");
        let rates = self.time_plot(title, &points, Unit::Number, rates.collect(), &self.marks);
        let mut charts = vec![
            rates.lay_out(),
            self.errors(format!("Errors per second{means}"), &points),
            self.states(&steps),
        ];

        for (title, groups) in self.result.details.composition.charts() {
            let newest = groups.len().saturating_sub(COLORS.len());
            let lines = groups[newest..].iter().map(|(name, sizes)| Line {
                name,
                values: sizes
                    .before(steps.iter().map(|step| step.until))
                    .map(|size| Some(size as f64))
                    .collect(),
            });
            let title = title.to_owned();
            let plot = self.time_plot(title, &steps, Unit::Number, lines.collect(), &self.marks);
            charts.push(plot.lay_out());
        }

        if !self.result.is_virtual() {
            let kind = LatencyKind::Lateness;
            charts.push(self.percentiles("Generator lateness", kind, requests, &self.marks));
        }
        charts
    }

    fn percentiles(&self, title: &str, kind: LatencyKind, requests: u64, marks: &[Mark]) -> Value {
        let latencies = self.result.series.latencies();
        let steps: Vec<_> = latencies.steps(self.run).collect();
        let medians = steps
            .iter()
            .filter_map(|it| latencies.quantile(kind, *it, 0.5));
        let points = group(&steps, medians.count(), requests);
        let lines = QUANTILES.map(|(name, quantile)| {
            let times = points
                .iter()
                .map(|it| latencies.quantile(kind, *it, quantile));
            let values = times.map(|it| it.map(micros)).collect();
            Line { name, values }
        });
        self.time_plot(title.to_owned(), &points, Unit::Micros, lines.into(), marks)
            .lay_out()
    }

    /// The buckets of the series that a point covers.
    fn buckets(&self, point: Window) -> Range<usize> {
        let bucket = |at: Micros| (at.0 / 1_000_000 / self.result.series.width_seconds()) as usize;
        bucket(point.from)..bucket(point.until)
    }

    /// `count` gives the events in a bucket of the series.
    fn rate(
        &self,
        name: &'static str,
        points: &[Window],
        count: impl Fn(usize) -> u64,
    ) -> Line<'static> {
        let rate = |it: &Window| it.rate(self.buckets(*it).map(&count).sum());
        let values = points.iter().map(rate).collect();
        Line { name, values }
    }

    fn states(&self, steps: &[Window]) -> Value {
        let result = self.result;
        // In a capacity search, the paused agents would dwarf the running ones.
        let is_shown = |state: &Gauge| *state != Gauge::Waiting || result.capacity.is_none();
        let line = |state: Gauge| {
            let name = match state {
                Gauge::ToldToWait => "rate_limited",
                _ => state.label(),
            };
            let shares = steps
                .iter()
                .map(|it| result.series.shares_during(*it, state).next());
            let values = shares
                .map(|share| Some(share? * result.fleet.agents as f64))
                .collect();
            Line { name, values }
        };
        let states: Vec<Gauge> = Gauge::STATES.into_iter().filter(is_shown).collect();
        let lines = states.iter().copied().map(line).collect();
        let title = "Agents by state".to_owned();
        let mut plot = self.time_plot(title, steps, Unit::Number, lines, &self.marks);
        plot.meanings = states.into_iter().map(meaning_of_state).collect();
        plot.lay_out()
    }

    /// A chart whose lines are neither good nor bad.
    fn time_plot<'p>(
        &self,
        title: String,
        points: &[Window],
        unit: Unit,
        lines: Vec<Line<'p>>,
        marks: &'p [Mark],
    ) -> Plot<'p> {
        let step = points.first().map_or(1.0, |it| it.length().as_seconds());
        let middle = |it: &Window| (it.from + it.until).as_seconds() / 2.0;
        let started_at_ms =
            (!self.result.is_virtual()).then(|| self.result.run.started_at.unix_ms());
        Plot {
            title,
            axis: Axis::Time {
                step,
                started_at_ms,
            },
            end: self.run.until.as_seconds(),
            positions: points.iter().map(middle).collect(),
            unit,
            meanings: vec![Meaning::Neutral; lines.len()],
            lines,
            zeros: Zeros::Omitted,
            marks,
        }
    }
}

fn meaning_of_state(state: Gauge) -> Meaning {
    match state {
        Gauge::Healthy => Meaning::Success,
        Gauge::BackingOff | Gauge::ToldToWait | Gauge::Idle => Meaning::Error,
        Gauge::Waiting
        | Gauge::Enrolling
        | Gauge::Updating
        | Gauge::Down
        | Gauge::Connected
        | Gauge::InFlight
        | Gauge::Operating
        | Gauge::Converged
        | Gauge::Enrolled => Meaning::Neutral,
    }
}

/// Joins neighbouring `steps` into the periods of a chart's points. The `requests` fall into
/// `occupied` of the steps.
fn group(steps: &[Window], occupied: usize, requests: u64) -> Vec<Window> {
    let needed = (REQUESTS_PER_POINT * occupied as u64).div_ceil(requests.max(1));
    let size = (needed as usize).min(steps.len() / POINTS_MIN).max(1);
    let period = |chunk: &[Window]| Window {
        from: chunk[0].from,
        until: chunk[chunk.len() - 1].until,
    };
    steps.chunks(size).map(period).collect()
}

fn micros(time: Micros) -> f64 {
    time.0 as f64
}

/// Each endpoint's response time by percentile, as far into the tail as its samples reach.
pub(crate) fn by_percentile(result: &RunResult) -> Value {
    let nines: [f64; PERCENTILE_STEPS + 1] =
        std::array::from_fn(|index| index as f64 * NINES / PERCENTILE_STEPS as f64);
    let line = |endpoint: &Endpoint| {
        let histogram = distribution::successes(result, Some(*endpoint));
        let reach = (histogram.count() as f64).log10();
        let times = histogram.quantiles(nines.map(|it| 1.0 - 10_f64.powf(-it)));
        let value = |index: usize| (nines[index] <= reach).then_some(micros(times?[index]));
        Line {
            name: endpoint.label(),
            values: (0..nines.len()).map(value).collect(),
        }
    };
    let plot = Plot {
        title: "Response time by percentile".to_owned(),
        axis: Axis::Percentile,
        end: NINES,
        positions: nines.into(),
        unit: Unit::Micros,
        lines: Endpoint::ALL.iter().map(line).collect(),
        meanings: vec![Meaning::Neutral; Endpoint::ALL.len()],
        zeros: Zeros::Omitted,
        marks: &[],
    };
    plot.lay_out()
}

/// The latest measurement of each fleet size in a capacity search.
pub(crate) fn by_agents(capacity: &Capacity) -> Vec<Value> {
    let sizes: BTreeMap<u64, _> = capacity.steps.iter().map(|it| (it.agents, it)).collect();
    let line = |name, value: &dyn Fn(&Measurement) -> Option<f64>| Line {
        name,
        values: sizes.values().copied().map(value).collect(),
    };
    let latency = vec![
        line("p50", &|it| Some(micros(it.response?.p50))),
        line("p95", &|it| Some(micros(it.response?.p95))),
        line("p99", &|it| Some(micros(it.response?.p99))),
        line("generator lateness, p99", &|it| it.lateness_p99.map(micros)),
    ];
    let errors = vec![line("errors", &|it| Some(it.error_share? * 100.0))];

    let largest = sizes.keys().last().map_or(1, |agents| *agents.max(&1));
    let end = AGENTS_HEADROOM * largest as f64;
    let beyond = |agents: u64| {
        Mark::new(
            Kind::Failure,
            "beyond the capacity".to_owned(),
            [agents as f64, end],
        )
    };
    let marks: Vec<_> = capacity.upper_bound.map(beyond).into_iter().collect();

    let chart = |title: &str, unit, meaning, lines: Vec<Line<'_>>| {
        let plot = Plot {
            title: title.to_owned(),
            axis: Axis::Agents,
            end,
            positions: sizes.keys().map(|it| *it as f64).collect(),
            unit,
            meanings: vec![meaning; lines.len()],
            lines,
            zeros: Zeros::Omitted,
            marks: &marks,
        };
        plot.lay_out()
    };
    vec![
        chart(
            "Response time against agents",
            Unit::Micros,
            Meaning::Neutral,
            latency,
        ),
        chart(
            "Failed requests against agents (%)",
            Unit::Number,
            Meaning::Error,
            errors,
        ),
    ]
}
