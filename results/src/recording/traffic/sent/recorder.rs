//! Records the requests of a part of the fleet, and remembers for each agent when it last had each
//! symptom.

use std::cell::OnceCell;

use protocol::endpoint::Endpoint;

use super::symptom::{ABORTED_WAIT_MIN, SLOW_LEVELS, Symptom, WrongResponses};
use super::track::{AgentCount, Ranking, Repeat, Track};
use super::{Ending, Origin, SentRequests};
use crate::base::micros::Micros;
use crate::recording::population::agents::AgentName;
use protocol::outcome::Outcome;

/// The agent that sent a request.
#[derive(Clone, Copy)]
pub struct Sender<'a> {
    /// Its index among the agents of this recorder.
    pub index: usize,
    /// Called only for a request with a symptom.
    pub name: &'a dyn Fn() -> AgentName,
}

struct SenderNames {
    agent: String,
    cluster: String,
}

/// One request with one symptom.
#[derive(Debug, Clone)]
pub struct Occurrence<'a> {
    pub endpoint: Endpoint,
    pub origin: Origin,
    pub symptom: Symptom,
    /// The code of an error, or what was wrong with a document. It may be empty, and must not
    /// contain a secret.
    pub detail: &'a str,
    pub sent_at: Micros,
}

#[derive(Debug, Clone, Default)]
struct AgentMarks {
    /// Empty until the agent has had a symptom.
    name: String,
    marks: Vec<Mark>,
}

/// An agent's requests with one symptom.
#[derive(Debug, Clone, Copy)]
struct Mark {
    /// An index into the tracks.
    track: u32,
    endpoint: Endpoint,
    count: u64,
    first_sent_at: Micros,
    /// When the latest one was sent.
    sent_at: Micros,
    /// The next successful request. It is normal unless the check of its content, which follows,
    /// finds the symptom again.
    success: Option<Success>,
}

#[derive(Debug, Clone, Copy)]
struct Success {
    sent_at: Micros,
    ended_at: Micros,
}

#[derive(Debug, Clone)]
struct Population {
    first_agent: usize,
    name: String,
}

/// Builds [`SentRequests`]. An agent's requests must be recorded in their order.
#[derive(Debug, Clone, Default)]
pub struct SentRecorder {
    /// Its tracks are in the order of their first requests, because marks refer to them.
    requests: SentRequests,
    /// By agent, up to the last one that has had a symptom.
    agents: Vec<AgentMarks>,
    /// In the order of their agents.
    populations: Vec<Population>,
    wrong_responses: WrongResponses,
}

impl SentRecorder {
    /// Sets the population of this agent. Agents must be passed in the order of their indexes.
    pub fn set_population(&mut self, agent: usize, name: &str) {
        if self.populations.last().is_none_or(|last| last.name != name) {
            self.populations.push(Population {
                first_agent: agent,
                name: name.to_owned(),
            });
        }
    }

    /// For the measurements that do not concern single requests.
    pub fn requests_mut(&mut self) -> &mut SentRequests {
        &mut self.requests
    }

    pub fn wrong_responses(&self) -> WrongResponses {
        self.wrong_responses
    }

    /// Records a request that has ended. `code` is the one in its error response.
    #[inline]
    pub fn record(
        &mut self,
        sender: Sender<'_>,
        ending: Ending,
        code: Option<&str>,
        sent_at: Micros,
        duration: Micros,
    ) {
        self.requests.record(ending, sent_at, duration);
        let is_success = ending.outcome.is_success();
        let over_limits = self.requests.over_limits(ending.endpoint);
        let is_slow =
            duration >= SLOW_LEVELS[0] || over_limits.first().is_some_and(|it| duration >= *it);
        if !is_success || ending.reconnected || is_slow {
            let names = OnceCell::new();
            for symptom in symptoms(ending, duration, over_limits) {
                let occurrence = Occurrence {
                    endpoint: ending.endpoint,
                    origin: ending.origin,
                    symptom,
                    detail: code.unwrap_or_default(),
                    sent_at,
                };
                self.count(sender, &names, occurrence);
            }
        }
        if is_success && let Some(agent) = self.agents.get_mut(sender.index) {
            let earlier = agent
                .marks
                .iter_mut()
                .filter(|it| it.endpoint == ending.endpoint && it.sent_at < sent_at);
            for mark in earlier {
                mark.success.get_or_insert(Success {
                    sent_at,
                    ended_at: sent_at + duration,
                });
            }
        }
    }

    /// Records a symptom of the agent's latest request. One of its content may be recorded before
    /// or after the request itself.
    pub fn record_symptom(&mut self, sender: Sender<'_>, occurrence: Occurrence<'_>) {
        self.count(sender, &OnceCell::new(), occurrence);
    }

    /// `names` is shared by the symptoms of one request.
    fn count(
        &mut self,
        sender: Sender<'_>,
        names: &OnceCell<SenderNames>,
        occurrence: Occurrence<'_>,
    ) {
        let Occurrence {
            endpoint,
            detail,
            sent_at,
            ..
        } = occurrence;
        self.wrong_responses.count(&occurrence.symptom, 1);
        let bucket = self.requests.bucket(sent_at);

        let track_index = self.track_index(occurrence);
        let previous = self.replace_mark(
            sender,
            Mark {
                track: track_index as u32,
                endpoint,
                count: 1,
                first_sent_at: sent_at,
                sent_at,
                success: None,
            },
        );

        let track = &mut self.requests.symptoms[track_index];
        let index = track.count(bucket, sent_at);
        if matches!(
            track.symptom,
            Symptom::Error { .. } | Symptom::Document { .. }
        ) {
            track.spells[index].names.details.insert(detail);
        }

        if let Some(previous) = previous {
            let earlier = track.spell_of(self.requests.width_seconds.bucket_of(previous.sent_at));
            let normal = previous.success.filter(|it| it.sent_at < sent_at);
            let spell = &mut track.spells[earlier];
            if let Some(normal) = normal {
                spell.recovered_by = spell.recovered_by.max(normal.ended_at);
            }
            // A spell counts each agent once.
            if earlier == index {
                return;
            }
            let repeat = Repeat {
                from: spell.start,
                agents: 1,
                unrecovered: normal.is_none().into(),
            };
            track.spells[index].add_repeat(repeat);
        }

        let spell = &mut track.spells[index];
        let names = names.get_or_init(|| {
            let name = (sender.name)();
            SenderNames {
                agent: name.to_string(),
                cluster: name.cluster,
            }
        });
        spell.agents += 1;
        spell.names.agents.insert(&names.agent);
        spell.names.clusters.insert(&names.cluster);
        let mut populations = self.populations.iter();
        if let Some(population) = populations.rfind(|it| it.first_agent <= sender.index) {
            spell.names.populations.insert(&population.name);
        }
    }

    /// The requests of a run that has ended.
    pub fn finish(self) -> SentRequests {
        let mut requests = self.requests;
        for AgentMarks { name, marks } in &self.agents {
            for mark in marks {
                let track = &mut requests.symptoms[mark.track as usize];
                track.ranking.insert(AgentCount {
                    agent: name.clone(),
                    count: mark.count,
                    first: mark.first_sent_at,
                    last: mark.sent_at,
                });

                let index = track.spell_of(requests.width_seconds.bucket_of(mark.sent_at));
                let spell = &mut track.spells[index];
                match mark.success {
                    Some(normal) => spell.recovered_by = spell.recovered_by.max(normal.ended_at),
                    None => spell.unrecovered += 1,
                }
            }
        }

        requests.symptoms.iter_mut().for_each(Track::normalize);
        requests
            .symptoms
            .sort_by(|one, other| one.key().cmp(&other.key()));
        requests
    }

    fn track_index(&mut self, occurrence: Occurrence<'_>) -> usize {
        let tracks = &mut self.requests.symptoms;
        let key = (occurrence.endpoint, occurrence.origin, &occurrence.symptom);
        if let Some(index) = tracks.iter().position(|it| it.key() == key) {
            return index;
        }
        tracks.push(Track {
            endpoint: occurrence.endpoint,
            origin: occurrence.origin,
            symptom: occurrence.symptom,
            spells: Vec::new(),
            ranking: Ranking::default(),
        });
        tracks.len() - 1
    }

    /// Returns the agent's previous mark of the same track.
    fn replace_mark(&mut self, sender: Sender<'_>, new: Mark) -> Option<Mark> {
        if self.agents.len() <= sender.index {
            self.agents
                .resize_with(sender.index + 1, AgentMarks::default);
        }
        let agent = &mut self.agents[sender.index];

        if let Some(known) = agent.marks.iter_mut().find(|it| it.track == new.track) {
            let next = Mark {
                count: known.count + 1,
                first_sent_at: known.first_sent_at,
                ..new
            };
            return Some(std::mem::replace(known, next));
        }

        if agent.marks.is_empty() {
            agent.name = (sender.name)().to_string();
        }
        agent.marks.reserve_exact(1);
        agent.marks.push(new);
        None
    }
}

/// The symptoms that show without looking at a response's content.
fn symptoms(ending: Ending, duration: Micros, over_limits: &[Micros]) -> Vec<Symptom> {
    if ending.outcome.is_success() {
        let levels = SLOW_LEVELS.iter().chain(over_limits).copied();
        levels
            .filter(|it| *it <= duration)
            .map(|at_least| Symptom::Slow { at_least })
            .chain(ending.reconnected.then_some(Symptom::Reconnect))
            .collect()
    } else if ending.outcome == Outcome::Aborted && duration < ABORTED_WAIT_MIN {
        Vec::new()
    } else {
        vec![Symptom::of_failure(ending.outcome, ending.status)]
    }
}
