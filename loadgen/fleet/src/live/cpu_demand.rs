//! Predicts a run's use of the CPU over time, from the cost of an agent's start and of its sync. If
//! the run does not fit, this module finds a smaller fleet and a longer ramp that do.
//!
//! A new document, an operation, a reboot and a broken connection each count as a fixed share of an
//! agent's start. The mock portal's CPU time counts only if the run has one. A run does not fit if
//! its requests would wait more than five seconds for a core, or more than one second during 1 % of
//! the time after the warm-up.

use std::time::Duration;

use crate::outlook::count_selected_agents;
use crate::plan::forecast::{arrival_duration, sync_interval, sync_rate};
use crate::plan::preflight::describe_cores;
use results::population::Protocol;
use results::{Micros, grouped};
use scenario::fault::{Fault, FaultSite};
use scenario::timeline::Action;
use scenario::{AGENTS_MAX, Arrival, Population, Ramp, Scenario, Share, Stage};

/// A suggestion leaves room for the error of the forecast.
const SUGGESTION_MARGIN: f64 = 1.3;
/// Requests that wait for longer begin to time out, and their retries add to the load.
const BACKLOG_SECONDS_MAX: f64 = 5.0;
/// A shorter backlog is below the forecast's resolution, and shows mostly in the response times.
const BACKLOG_SECONDS_MIN: f64 = 1.0;
/// A run may be late for this share of its window, because its limit is on the 99th percentile of
/// lateness.
const LATE_SHARE_MAX: f64 = 0.01;
/// Rounding errors leave shorter periods, in which one slice has begun and its neighbour has not
/// ended.
const PERIOD_SECONDS_MIN: f64 = 1e-3;
/// The parts into which a stage and the range of boot times are divided.
const SLICES: u32 = 8;

/// The usual time from an enrollment to the first sync, as a share of the sync interval. k3s starts
/// meanwhile.
const FIRST_SYNC: f64 = 0.6;

/// What an agent does after a step, as shares of its start. They follow from the stages in
/// docs/benchmarks.md.
const NEW_CONNECTION: f64 = 0.25;
const NEW_DOCUMENT: f64 = 0.45;
const OPERATION: f64 = 0.5;
const REBOOT: f64 = 0.6;

/// The CPU time of one agent, in seconds.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(super) struct Costs {
    /// From its first request until it has applied its first document or snapshot.
    pub(super) start: f64,
    /// Of one sync or check-in.
    pub(super) sync: f64,
}

/// The costs on this machine, and the part of the fleet that runs here.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Machine {
    pub(super) cores: f64,
    pub(super) share_of_fleet: f64,
    pub(super) pbx: Costs,
    pub(super) check_in: Costs,
}

impl Machine {
    fn costs(&self, population: &Population) -> Costs {
        match population.protocol {
            Protocol::Pbx => self.pbx,
            Protocol::CheckIn => self.check_in,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Source {
    Syncs,
    Starts,
    Steps,
}

/// From `at` seconds on, `source` needs this many more cores.
struct Change {
    at: f64,
    source: Source,
    cores: f64,
}

/// The cores that each [`Source`] needs.
#[derive(Clone, Copy, Default)]
struct Cores {
    syncs: f64,
    starts: f64,
    steps: f64,
}

impl Cores {
    fn apply(&mut self, change: &Change) {
        match change.source {
            Source::Syncs => self.syncs += change.cores,
            Source::Starts => self.starts += change.cores,
            Source::Steps => self.steps += change.cores,
        }
    }
}

/// A period of constant demand.
struct Period {
    from: f64,
    until: f64,
    cores: Cores,
}

impl Period {
    fn total(&self) -> f64 {
        self.cores.syncs + self.cores.starts + self.cores.steps
    }

    /// Syncs are always there, so anything else that adds a tenth to them explains a peak.
    fn cause(&self) -> &'static str {
        let Cores {
            syncs,
            starts,
            steps,
        } = self.cores;
        if starts.max(steps) < 0.1 * syncs {
            "once all agents sync"
        } else if starts >= steps {
            "while agents start"
        } else {
            "after a timeline step"
        }
    }
}

/// The demand of a whole fleet, from the start of its run to the end.
struct Demand<'a> {
    scenario: &'a Scenario,
    periods: Vec<Period>,
}

impl<'a> Demand<'a> {
    fn new(scenario: &'a Scenario, machine: &Machine) -> Self {
        let mut changes = Changes::default();
        for population in &scenario.populations {
            changes.add_arrival(population, machine.costs(population));
        }
        changes.add_steps(scenario, machine);
        Self {
            scenario,
            periods: changes.into_periods(scenario.duration.as_secs_f64()),
        }
    }

    fn peak(&self) -> Option<&Period> {
        self.periods
            .iter()
            .max_by(|one, other| one.total().total_cmp(&other.total()))
    }

    /// Whether `cores` keep up with `scale` times this demand. The warm-up may be late, as long as
    /// nothing times out.
    fn fits(&self, cores: f64, scale: f64) -> bool {
        let warm_up = self.scenario.warm_up.as_secs_f64();
        let window = self.scenario.duration.as_secs_f64() - warm_up;
        let allowed = self
            .scenario
            .generator
            .lateness_p99_at_most
            .as_secs_f64()
            .max(BACKLOG_SECONDS_MIN);
        let mut backlog: f64 = 0.0;
        let mut late_seconds = 0.0;
        for period in &self.periods {
            let growth = scale * period.total() / cores - 1.0;
            let crosses_limit_at = (period.from + (allowed - backlog) / growth)
                .max(period.from)
                .min(period.until);
            let late = if growth > 0.0 {
                crosses_limit_at..period.until
            } else if backlog > allowed {
                period.from..crosses_limit_at
            } else {
                0.0..0.0
            };
            late_seconds += (late.end - late.start.max(warm_up)).max(0.0);
            backlog = (backlog + growth * (period.until - period.from)).max(0.0);
            if backlog > BACKLOG_SECONDS_MAX.max(allowed) {
                return false;
            }
        }
        late_seconds <= LATE_SHARE_MAX * window
    }

    /// The largest fleet that fits, rounded down to two digits.
    fn largest_fleet(&self, machine: &Machine) -> Option<u64> {
        let agents = self.scenario.agents();
        let scale =
            |count: u64| SUGGESTION_MARGIN * machine.share_of_fleet * count as f64 / agents as f64;
        let mut range = 0..agents;
        while range.end - range.start > 1 {
            let middle = range.start.midpoint(range.end);
            if self.fits(machine.cores, scale(middle)) {
                range.start = middle;
            } else {
                range.end = middle;
            }
        }
        let unit = 10_u64.pow(range.start.checked_ilog10()?.saturating_sub(1));
        Some(range.start / unit * unit)
            .filter(|count| *count >= self.scenario.populations.len() as u64)
    }

    /// The shortest round ramp with which the whole fleet fits.
    fn shortest_ramp(&self, machine: &Machine) -> Option<Ramp> {
        const SECONDS: [u64; 16] = [
            10, 20, 30, 60, 90, 120, 180, 240, 300, 420, 600, 900, 1200, 1800, 2700, 3600,
        ];
        let scenario = self.scenario;
        let longer = SECONDS
            .map(Duration::from_secs)
            .into_iter()
            .filter(|length| *length > arrival_duration(scenario));
        longer.flat_map(Ramp::try_from).find(|ramp| {
            let mut spec = scenario.spec.clone();
            spec.ramp = Some(*ramp);
            // A ramp that does not fit into `--duration` is no remedy.
            Scenario::parse_redacted(&scenario.name, &scenario.text, spec).is_ok_and(|changed| {
                Demand::new(&changed, machine)
                    .fits(machine.cores, SUGGESTION_MARGIN * machine.share_of_fleet)
            })
        })
    }
}

#[derive(Default)]
struct Changes(Vec<Change>);

impl Changes {
    /// Spreads `work` seconds of CPU time over `length` seconds, and over at least one, which is
    /// the unit of a peak.
    fn add_work(&mut self, source: Source, from: f64, length: f64, work: f64) {
        let length = length.max(1.0);
        let cores = work / length;
        self.0.push(Change {
            at: from,
            source,
            cores,
        });
        self.0.push(Change {
            at: from + length,
            source,
            cores: -cores,
        });
    }

    /// Like [`Self::add_work`], for nodes that are powered on in that time, and have to boot first.
    fn add_after_boot(
        &mut self,
        source: Source,
        population: &Population,
        from: f64,
        length: f64,
        work: f64,
    ) {
        for slice in 0..SLICES {
            let boot_time =
                |edge: u32| boot_seconds(population, f64::from(edge) / f64::from(SLICES));
            let early = boot_time(slice);
            let late = boot_time(slice + 1);
            let spread = length.max(late - early);
            self.add_work(
                source,
                from + early.midpoint(late) + (length - spread) / 2.0,
                spread,
                work / f64::from(SLICES),
            );
        }
    }

    fn add_arrival(&mut self, population: &Population, costs: Costs) {
        let stages = match &population.arrival {
            Arrival::Stages(stages) => stages.clone(),
            arrival => vec![Stage {
                count: population.count,
                over: arrival.length(),
            }],
        };
        let interval = sync_interval(population).as_secs_f64();
        let first_sync = boot_seconds(population, 0.5) + FIRST_SYNC * interval;
        let mut from = 0.0;
        for Stage { count, over } in stages {
            let length = over.as_secs_f64();
            let work = count as f64 * costs.start;
            self.add_after_boot(
                Source::Starts,
                population,
                from,
                length,
                (1.0 - NEW_DOCUMENT) * work,
            );
            // The first document comes with the first sync.
            let spread = length.max(FIRST_SYNC * interval);
            let delay = FIRST_SYNC * interval + (length - spread) / 2.0;
            self.add_after_boot(
                Source::Starts,
                population,
                from + delay,
                spread,
                NEW_DOCUMENT * work,
            );
            self.0.extend((0..SLICES).map(|slice| Change {
                at: from + first_sync + length * (f64::from(slice) + 0.5) / f64::from(SLICES),
                source: Source::Syncs,
                cores: sync_rate(population, count) * costs.sync / f64::from(SLICES),
            }));
            from += length;
        }
    }

    /// Agents learn of a step with their next sync. The largest population stands for the fleet's
    /// pace and boot time.
    fn add_steps(&mut self, scenario: &Scenario, machine: &Machine) {
        let populations = &scenario.populations;
        let Some(largest) = populations.iter().max_by_key(|population| population.count) else {
            return;
        };

        let starts =
            |population: &Population| population.count as f64 * machine.costs(population).start;
        let whole_fleet: f64 = populations.iter().map(starts).sum();
        let of_population = |index: Option<usize>| {
            index
                .and_then(|index| populations.get(index))
                .map_or(whole_fleet, starts)
        };
        let of_share = |share: &Share| selected_share(*share) * of_population(share.population());
        let interval = sync_interval(largest).as_secs_f64();

        for step in &scenario.timeline {
            let at = step.at.as_secs_f64();
            let work = match &step.action {
                Action::Crash { share, lasts } => {
                    self.add_after_boot(
                        Source::Steps,
                        largest,
                        at + lasts.as_secs_f64(),
                        0.0,
                        REBOOT * of_share(share),
                    );
                    continue;
                }
                Action::SetDocument { population, .. } | Action::SetSite { population, .. } => {
                    NEW_DOCUMENT * of_population(*population)
                }
                Action::Operation(operation) => {
                    let named = populations.iter().position(|population| {
                        Some(&population.name) == operation.population.as_ref()
                    });
                    OPERATION * selected_share(operation.share) * of_population(named)
                        / largest.servers_per_cluster as f64
                }
                Action::Inject(injection) if closes_connections(&injection.rule.fault) => {
                    let selected = count_selected_agents(scenario, injection).unwrap_or(0);
                    NEW_CONNECTION * whole_fleet * selected as f64 / scenario.agents() as f64
                }
                Action::ResetPortal | Action::RestartPortal { .. } | Action::Command(_) => {
                    NEW_CONNECTION * whole_fleet
                }
                Action::Inject(_)
                | Action::Clear(_)
                | Action::Revoke { .. }
                | Action::Release(_) => continue,
            };
            self.add_work(Source::Steps, at, interval, work);
        }
    }

    fn into_periods(mut self, end: f64) -> Vec<Period> {
        self.0.retain(|change| change.at < end);
        self.0.sort_by(|one, other| one.at.total_cmp(&other.at));
        let ends = self.0.iter().skip(1).map(|change| change.at).chain([end]);
        let mut cores = Cores::default();
        let periods = self.0.iter().zip(ends).map(|(change, until)| {
            cores.apply(change);
            Period {
                from: change.at,
                until,
                cores,
            }
        });
        periods
            .filter(|period| period.until - period.from > PERIOD_SECONDS_MIN)
            .collect()
    }
}

/// Unlike [`Share::get`], counts only this step's part of a split share.
fn selected_share(share: Share) -> f64 {
    share.of(AGENTS_MAX) as f64 / AGENTS_MAX as f64
}

fn closes_connections(fault: &Fault) -> bool {
    fault.site() == FaultSite::Connection
        || matches!(fault, Fault::Reset(_) | Fault::Close(_) | Fault::Hang(_))
}

/// The boot time below which this share of the nodes stays, without the tails of an unbounded
/// distribution.
fn boot_seconds(population: &Population, share: f64) -> f64 {
    population
        .node
        .boot_time
        .at(share.clamp(0.001, 0.999))
        .as_secs_f64()
        * population.tempo
}

/// The preflight's lines: the peak, and the remedies if the run does not fit.
pub(super) fn describe(scenario: &Scenario, machine: &Machine) -> Vec<String> {
    let demand = Demand::new(scenario, machine);
    let available = describe_cores(machine.cores);
    let Some(peak) = demand.peak() else {
        return vec![format!("CPU: under 1 % of a core, {available} available")];
    };
    let mut lines = vec![format!(
        "CPU: about {:.0} % of a core at the peak ({}, at {}), {available} available",
        (100.0 * machine.share_of_fleet * peak.total()).ceil(),
        peak.cause(),
        Micros::from_seconds(peak.from as u64).format_elapsed()
    )];
    if !demand.fits(machine.cores, machine.share_of_fleet) {
        let fleet = demand.largest_fleet(machine).map(|agents| {
            format!(
                "run at most {} agents (`--agents {agents}`)",
                grouped(agents)
            )
        });
        let ramp = demand
            .shortest_ramp(machine)
            .map(|ramp| format!("start the agents within {ramp} (`--ramp {ramp}`)"));
        let remedies: Vec<String> = fleet
            .into_iter()
            .chain(ramp)
            .chain(["use more cores".to_owned()])
            .collect();
        lines.push(format!(
            "this machine will probably not keep up: {}",
            remedies.join(", or ")
        ));
    }
    lines
}

#[cfg(test)]
mod tests {
    use scenario::RunSpec;

    use super::*;

    /// Two cores, on which a start takes `start_ms`, and a sync `sync_ms`.
    fn machine(start_ms: f64, sync_ms: f64) -> Machine {
        Machine {
            cores: 2.0,
            share_of_fleet: 1.0,
            pbx: Costs {
                start: start_ms / 1e3,
                sync: sync_ms / 1e3,
            },
            check_in: Costs::default(),
        }
    }

    fn large_fleet(agents: Option<u64>, ramp: Option<Ramp>) -> Scenario {
        let overrides = RunSpec {
            agents,
            ramp,
            ..RunSpec::default()
        };
        let text = scenario::shipped::find("large-fleet").unwrap().text;
        Scenario::parse_with("large-fleet", text, overrides).unwrap()
    }

    /// 3,000 agents with one sync each in 30 s, and a warm-up of a minute.
    fn fleet(arrival: &str, timeline: &str) -> Scenario {
        let text = format!(
            r#"name = "s"
            duration = "5m"
            warm_up = "60s"
            population = [{{ name = "a", count = 3000, node.boot_time = "0s", arrival = {arrival} }}]
            timeline = [{timeline}]
            expect = [{{ enrolled = {{ exactly = "all" }} }}]"#
        );
        Scenario::parse("s", &text).unwrap()
    }

    const RAMP: &str = r#"{ ramp.over = "30s" }"#;

    #[test]
    fn the_peak_includes_the_starts() {
        // 100 starts a second take 50 %, and three eighths of the fleet sync when the ramp ends.
        assert_eq!(
            describe(&fleet(RAMP, ""), &machine(5.0, 1.0)),
            [
                "CPU: about 54 % of a core at the peak (while agents start, at 27 s), 2 cores available"
            ]
        );
    }

    #[test]
    fn a_burst_may_saturate_the_warm_up_but_not_the_window() {
        let machine = machine(4.0, 0.1);
        assert_eq!(describe(&fleet(r#""all_at_once""#, ""), &machine).len(), 1);
        let crashes =
            r#"{ at = "70s", repeat = { every = "20s", times = 5 }, do.crash = { share = 1.0 } }"#;
        let lines = describe(&fleet(RAMP, crashes), &machine);
        assert!(lines[0].contains("after a timeline step"), "{lines:?}");
        assert!(
            lines[1].contains("`--agents ") && !lines[1].contains("--ramp"),
            "{lines:?}"
        );
    }

    #[test]
    fn both_remedies_make_the_run_fit() {
        let machine = machine(5.0, 0.3);
        let scenario = large_fleet(None, None);
        let demand = Demand::new(&scenario, &machine);
        assert!(!demand.fits(2.0, 1.0));
        let agents = demand.largest_fleet(&machine).unwrap();
        let ramp = demand.shortest_ramp(&machine).unwrap();
        assert!((50_000..100_000).contains(&agents), "{agents}");
        assert_eq!(
            describe(&large_fleet(Some(agents), None), &machine).len(),
            1
        );
        assert_eq!(describe(&large_fleet(None, Some(ramp)), &machine).len(), 1);
        let advice = &describe(&scenario, &machine)[1];
        assert!(
            advice.contains(&format!("`--agents {agents}`"))
                && advice.contains(&format!("`--ramp {ramp}`")),
            "{advice}"
        );
    }

    #[test]
    fn no_ramp_helps_if_the_syncs_alone_are_too_many() {
        let advice = &describe(&large_fleet(None, None), &machine(1.0, 0.8))[1];
        assert!(
            advice.contains("--agents") && !advice.contains("--ramp"),
            "{advice}"
        );
    }

    #[test]
    fn a_shard_needs_only_its_share() {
        let half = Machine {
            share_of_fleet: 0.5,
            ..machine(5.0, 0.3)
        };
        assert_eq!(describe(&large_fleet(None, None), &half).len(), 1);
    }

    #[test]
    fn a_quarter_of_a_core_is_not_a_whole_one() {
        let limited = Machine {
            cores: 0.25,
            ..machine(5.0, 1.0)
        };
        let lines = describe(&fleet(RAMP, ""), &limited);
        assert!(lines[0].ends_with("0.25 cores available"), "{lines:?}");
        assert!(lines[1].contains("not keep up"), "{lines:?}");
    }
}
