//! A seeded model of a fleet and a portal with a pool of workers, which knows nothing of the
//! diagnosis.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use protocol::endpoint::Endpoint;
use protocol::outcome::Outcome;
use results::diagnosis::{Cause, Finding, Incident, Observed, diagnose};
use results::population::{AgentName, IndexRange, PopulationPart, Protocol};
use results::traffic::{
    AgentPace, Breakdown, ConnectTimes, Ending, Gauge, Origin, Recorder, ResponseSource, Sample,
    Sender, SentRecorder, TlsTimes,
};
use results::{Micros, Window};

/// SplitMix64.
pub(crate) struct Random(pub(crate) u64);

impl Random {
    pub(crate) fn unit(&mut self) -> f64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut bits = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (((bits ^ (bits >> 31)) >> 11) as f64 + 0.5) / (1_u64 << 53) as f64
    }

    pub(crate) fn between(&mut self, low: f64, high: f64) -> f64 {
        low + (high - low) * self.unit()
    }

    /// Uniform in the logarithm.
    pub(crate) fn scale(&mut self, low: f64, high: f64) -> f64 {
        self.between(low.ln(), high.ln()).exp()
    }

    fn normal(&mut self) -> f64 {
        (-2.0 * self.unit().ln()).sqrt() * (std::f64::consts::TAU * self.unit()).cos()
    }
}

/// How requests reach the slow one of two instances.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Routing {
    Address,
    Population,
    /// A load balancer keeps each agent's connection on one instance.
    Connection,
    /// A load balancer chooses for each request.
    Request,
}

/// All times are in seconds.
#[derive(Debug, Clone)]
pub(crate) struct Model {
    pub(crate) seed: u64,
    pub(crate) agents: u64,
    pub(crate) interval: f64,
    pub(crate) ramp: f64,
    pub(crate) warm_up: f64,
    pub(crate) duration: f64,
    /// The median time that a request holds a worker.
    pub(crate) work: f64,
    /// The deviation of its logarithm.
    pub(crate) spread: f64,
    /// The share of requests that take 3 to 30 times as long, without holding a worker.
    pub(crate) outliers: f64,
    /// The deviation of the machine's speed, which changes over about ten seconds.
    pub(crate) wander: f64,
    pub(crate) workers: usize,
    /// A request that would wait longer gets a 503.
    pub(crate) wait_max: f64,
    /// The share of requests that fail regardless of the load.
    pub(crate) errors: f64,
    /// Work that is added by the end of the run, in proportion to the requests so far.
    pub(crate) aging: f64,
    /// Work that is added for the whole fleet, in proportion to the enrolled agents.
    pub(crate) fleet_cost: f64,
    /// The start and length of the periods in which no request is served.
    pub(crate) locks: Vec<(f64, f64)>,
    /// The start and length of the periods in which the generator does not run.
    pub(crate) pauses: Vec<(f64, f64)>,
    /// The generator's lateness at the end of the run, to which it grows steadily.
    pub(crate) lateness: f64,
    pub(crate) slow_instance: Option<(Routing, f64)>,
    /// The work of an enrollment, as a multiple of a sync's.
    pub(crate) enrollment: f64,
    pub(crate) tls: f64,
    pub(crate) causes: Vec<Cause>,
}

pub(crate) struct Run {
    pub(crate) findings: Vec<Finding>,
    pub(crate) incidents: Vec<Incident>,
    pub(crate) samples: Vec<Sample>,
    /// The start and the response time of each successful sync.
    pub(crate) syncs: Vec<(f64, f64)>,
}

pub(crate) fn population(count: u64) -> PopulationPart {
    PopulationPart {
        name: "n".to_owned(),
        protocol: Protocol::Pbx,
        count,
        ranges: vec![IndexRange { first: 0, count }],
    }
}

pub(crate) fn micros(seconds: f64) -> Micros {
    Micros((seconds * 1e6) as u64)
}

/// The end of the period that contains `time`, or else `time`.
fn after(periods: &[(f64, f64)], time: f64) -> f64 {
    let current = periods
        .iter()
        .find(|(start, length)| (*start..start + length).contains(&time));
    current.map_or(time, |(start, length)| start + length)
}

impl Model {
    /// A healthy portal with 30 agents at five times the real pace.
    pub(crate) fn small() -> Self {
        Self {
            seed: 1,
            agents: 30,
            interval: 6.0,
            ramp: 15.0,
            warm_up: 25.0,
            duration: 120.0,
            work: 0.05,
            spread: 0.15,
            outliers: 0.0,
            wander: 0.0,
            workers: 64,
            wait_max: f64::INFINITY,
            errors: 0.0,
            aging: 0.0,
            fleet_cost: 0.0,
            locks: Vec::new(),
            pauses: Vec::new(),
            lateness: 0.0,
            slow_instance: None,
            enrollment: 1.5,
            tls: 0.004,
            causes: Vec::new(),
        }
    }

    /// Syncs per second, if the portal responds at once.
    pub(crate) fn rate(&self) -> f64 {
        self.agents as f64 / self.interval
    }

    pub(crate) fn run(&self) -> Run {
        let mut random = Random(self.seed);
        let window = Window {
            from: micros(self.warm_up),
            until: micros(self.duration),
        };
        let mut recorder = Recorder::new(window);
        let mut breakdown = Breakdown::default();
        let mut paces = vec![AgentPace::default(); self.agents as usize];
        let mut enrolled_at: Vec<f64> = Vec::new();
        let mut syncs = Vec::new();
        let mut samples = Vec::new();
        let mut senders = Vec::new();
        let mut speed = 0.0;
        let speeds: Vec<_> = (0..=self.duration as usize)
            .map(|_| {
                speed = 0.9 * speed + 0.436 * self.wander * random.normal();
                f64::exp(speed)
            })
            .collect();
        let mut workers = BinaryHeap::from(vec![Reverse(Micros::ZERO); self.workers]);
        let mut due: BinaryHeap<_> = (0..self.agents)
            .map(|agent| {
                let arrival =
                    self.ramp * agent as f64 / self.agents as f64 + random.between(0.0, 0.5);
                Reverse((micros(arrival), agent, Endpoint::Enroll))
            })
            .collect();
        let all_requests = self.rate() * (self.duration - self.ramp / 2.0);
        while let Some(Reverse((intended, agent, endpoint))) = due.pop() {
            let time = intended.as_seconds();
            if time >= self.duration {
                break;
            }
            let lateness = random.scale(5e-5, 1e-3) + self.lateness * time / self.duration;
            let started = after(&self.pauses, time) + lateness;
            let is_enrollment = endpoint == Endpoint::Enroll;
            let connect = is_enrollment.then(|| ConnectTimes {
                total: micros(self.tls),
                dns: None,
                tcp: Some(Micros(200)),
                tls: Some(TlsTimes {
                    took: micros(self.tls * random.between(0.8, 1.2)),
                    resumed: false,
                }),
            });
            let sent = started + if is_enrollment { self.tls } else { 0.0 };

            let (routing, slowdown) = self.slow_instance.unwrap_or((Routing::Address, 1.0));
            let is_second = match routing {
                Routing::Request => random.unit() < 0.5,
                _ => agent % 2 == 1,
            };
            let mut work = self.work
                + self.aging * samples.len() as f64 / all_requests
                + self.fleet_cost * enrolled_at.len() as f64 / self.agents as f64;
            work *= (self.spread * random.normal()).exp() * speeds[time as usize];
            work *= if is_enrollment { self.enrollment } else { 1.0 };
            work *= if is_second { slowdown } else { 1.0 };
            let free = workers.peek().map_or(0.0, |free| free.0.as_seconds());
            let begins = after(&self.locks, sent.max(free));
            let fails =
                !is_enrollment && (begins - sent > self.wait_max || random.unit() < self.errors);
            let mut ended = sent + 0.001;
            if !fails {
                workers.pop();
                workers.push(Reverse(micros(begins + work)));
                let is_outlier = random.unit() < self.outliers;
                ended = begins
                    + work
                        * if is_outlier {
                            random.scale(3.0, 30.0)
                        } else {
                            1.0
                        };
            }
            let timed_out = !is_enrollment && ended - sent > 30.0;
            let ended = after(&self.pauses, if timed_out { sent + 30.0 } else { ended });
            let outcome = match (fails, timed_out) {
                (true, _) => Outcome::Status5xx,
                (_, true) => Outcome::TimedOutAnswer,
                _ => Outcome::Ok,
            };
            senders.push(agent as usize);
            samples.push(Sample {
                endpoint,
                outcome,
                intended,
                started: micros(started),
                first_byte_out: Some(micros(sent)),
                ended: micros(ended),
                connect,
            });
            if let Some(times) = &connect {
                breakdown.record_connection(times, micros(ended));
            }
            if outcome == Outcome::Ok {
                let header = format!(
                    "wait;dur={:.2}, db;dur={:.2}",
                    1e3 * (begins - sent),
                    1e3 * work
                );
                let name = |kind, names: [&'static str; 2]| {
                    names[usize::from(is_second && routing == kind)]
                };
                let source = ResponseSource {
                    endpoint,
                    address: Some(name(Routing::Address, ["127.0.0.1", "127.0.0.2"])),
                    population: name(Routing::Population, ["small", "large"]),
                    server_timing: &[header.as_bytes()],
                };
                let duration = micros(ended - started);
                breakdown.record(&source, micros(ended), duration);
                if window.contains(intended) {
                    paces[agent as usize].record(endpoint, duration);
                }
                if !is_enrollment {
                    syncs.push((time, ended - time));
                }
            }
            let pause = if is_enrollment {
                enrolled_at.push(ended);
                random.between(0.0, 0.1)
            } else {
                random.between(0.9, 1.1)
            };
            due.push(Reverse((
                micros(ended.max(if is_enrollment { ended } else { time } + pause * self.interval)),
                agent,
                Endpoint::Sync,
            )));
        }

        let mut sent = SentRecorder::default();
        (0..self.agents).for_each(|_| sent.requests_mut().register(micros(self.interval)));
        for (sample, index) in samples.iter().zip(senders) {
            let ending = Ending {
                endpoint: sample.endpoint,
                outcome: sample.outcome,
                status: (sample.outcome == Outcome::Status5xx).then_some(503),
                origin: Origin::Target,
                reconnected: false,
            };
            let name = || AgentName {
                cluster: "c".to_owned(),
                node: format!("n-{index}"),
            };
            let duration = sample.ended.since(sample.started);
            let sender = Sender { index, name: &name };
            sent.record(sender, ending, None, sample.started, duration);
            recorder.started(sample.endpoint, sample.started);
        }
        samples.sort_by_key(|sample| sample.ended);
        samples.iter().for_each(|sample| recorder.ended(sample));
        enrolled_at.sort_by(f64::total_cmp);
        for second in 1..self.duration as u64 {
            let enrolled = enrolled_at.partition_point(|at| *at <= second as f64) as u64;
            let at = Micros::from_seconds(second);
            recorder.gauge(Gauge::Enrolled, at, enrolled);
            recorder.gauge(Gauge::Healthy, at, enrolled);
            recorder.gauge(Gauge::Waiting, at, self.agents - enrolled);
        }
        paces
            .into_iter()
            .for_each(|pace| breakdown.record_agent(pace));
        let diagnosis = diagnose(&Observed {
            commands: &[],
            sent: &sent.finish(),
            series: &recorder.metrics().series,
            breakdown: &breakdown,
            window,
            agents: self.agents,
            populations: &[population(self.agents)],
            started_at: None,
            side_effects: &[],
            failed_expectations: &[],
            causes: &self.causes,
            changes: &[],
            has_unknown_faults: false,
            has_real_times: true,
        });
        Run {
            findings: diagnosis.findings,
            incidents: diagnosis.incidents,
            samples,
            syncs,
        }
    }
}
