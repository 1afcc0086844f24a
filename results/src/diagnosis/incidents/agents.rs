//! Says which agents an incident affected.

use protocol::endpoint::Endpoint;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::episodes::Episode;
use super::periods::SIGNIFICANCE_LEVEL;
use super::requests::{is_periodic, sum};
use super::symptom_series::{Period, SymptomSeries};
use crate::base::micros::Micros;
use crate::diagnosis::comparison::poisson_tail_bound;
use crate::recording::population::population_part::{PopulationPart, Protocol};
use crate::recording::traffic::sent::{AgentCount, Ranking, Spell, SpellNames};

/// The same agents are affected each time if they have this many affected requests on average, and
/// if chance would have spread those over this many times as many agents.
pub(super) const REPEATS_MIN: u64 = 3;
const CONCENTRATION_MIN: f64 = 1.4;
/// Agents are affected alike if their counts are within this factor.
const ALIKE_FACTOR: u64 = 4;
/// Up to this many agents are all named if the symptom kept affecting them. Otherwise only a few
/// are.
pub(super) const AGENTS_NAMED_MAX: u64 = 10;
pub(super) const EXAMPLES_MAX: usize = 3;

/// The agents that sent the affected requests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AffectedAgents {
    pub count: u64,
    /// Whether there may have been more. That is possible only if other incidents with the same
    /// symptom lie between its periods.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub is_lower_bound: bool,
    /// The agents of the run that use this endpoint's protocol.
    pub of: u64,
    /// Whether the symptom kept affecting the same agents, and spared the others.
    pub are_same: bool,
    /// Up to 11 of them.
    pub names: Vec<String>,
    /// Their clusters, if there are at most three.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub clusters: Vec<String>,
    /// Their populations, if there are at most eight.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub populations: Vec<String>,
    /// Those that had no normal request to the endpoint after the incident, until the run ended or
    /// the symptom affected them again.
    pub unrecovered: u64,
    /// When the last of the others had finished one, in microseconds.
    pub recovered_by_us: Micros,
}

/// The least and the greatest possible number of different agents.
struct AgentBounds {
    least: u64,
    most: u64,
}

impl AffectedAgents {
    /// Whether some of them may be in `population` and among `violators`. `None` and an empty list
    /// stand for any agent.
    pub fn may_include(&self, population: Option<&String>, violators: &[String]) -> bool {
        let is_in_population = population
            .is_none_or(|name| self.populations.is_empty() || self.populations.contains(name));
        let may_be_violator = violators.is_empty()
            || self.count > self.names.len() as u64
            || self.names.iter().any(|name| violators.contains(name));
        is_in_population && may_be_violator
    }

    pub(super) fn of(episode: &Episode<'_>) -> Self {
        let series = episode.series;
        let names = names(series, &episode.periods);
        let fleet = populations(series).map(PopulationPart::agent_count).sum();
        let AgentBounds { least, most } = match names.agents.all() {
            Some(all) => AgentBounds {
                least: all.len() as u64,
                most: all.len() as u64,
            },
            None => bounds(episode, names.agents.first().len() as u64),
        };
        let is_lower_bound = least < most.min(fleet);
        let last = episode.last_period();
        let later = last.end..series.track.spells.len();
        let never = spells(series, &episode.periods).map(|it| it.unrecovered);
        let carried_over = episode
            .periods
            .iter()
            .map(|it| series.carried_over(it, &later));
        let recoveries = spells(series, &episode.periods).map(|it| it.recovered_by);
        Self {
            count: least,
            is_lower_bound,
            of: fleet,
            are_same: !is_lower_bound
                && are_concentrated(episode, least, fleet)
                && are_affected_alike(&series.track.ranking),
            names: names.agents.first().to_vec(),
            clusters: names.clusters.all().unwrap_or_default().to_vec(),
            populations: names.populations.all().unwrap_or_default().to_vec(),
            unrecovered: never.chain(carried_over).fold(0, u64::saturating_add),
            recovered_by_us: recoveries.max().unwrap_or_default(),
        }
    }

    /// Whether the symptom spared far more agents than chance would. Unlike `are_same`, this allows
    /// some that had it only by chance.
    pub(super) fn are_concentrated(&self, episode: &Episode<'_>) -> bool {
        !self.is_lower_bound && are_concentrated(episode, self.count, self.of)
    }

    /// The agents that had the symptom far more often in the whole run than chance explains, the
    /// most affected first. Without such agents, it returns examples if the symptom spared the
    /// others.
    pub(super) fn most_affected<'a>(&self, episode: &Episode<'a>) -> &'a [AgentCount] {
        let series = episode.series;
        let fleet = self.of.max(1) as f64;
        let mean = sum(&series.affected, &(0..series.requests.len)) as f64 / fleet;
        let stands_out = |it: &AgentCount| {
            it.count >= REPEATS_MIN
                && fleet * poisson_tail_bound(it.count, mean) < SIGNIFICANCE_LEVEL
        };
        let ranking = &series.track.ranking.most;
        let len = match ranking.partition_point(stands_out) {
            0 if !self.are_concentrated(episode) => 0,
            0 if self.count <= AGENTS_NAMED_MAX => {
                ranking.partition_point(|it| ALIKE_FACTOR * it.count >= ranking[0].count)
            }
            0 | Ranking::LEN_MAX => EXAMPLES_MAX.min(ranking.len()),
            len => len,
        };

        // The agents of another incident with this symptom say nothing about this one.
        let agents = &ranking[..len];
        let overlaps = |it: &AgentCount| it.first <= episode.last() && episode.first() <= it.last;
        let is_main_incident = 2.0 * episode.count() as f64 > mean * fleet;
        let belong = agents.iter().all(|it| episode.includes(it))
            || is_main_incident && agents.iter().all(overlaps);
        if belong { agents } else { &[] }
    }
}

impl Episode<'_> {
    /// Whether it has all of the agent's requests with its symptom.
    pub(super) fn includes(&self, agent: &AgentCount) -> bool {
        let is_unbroken = self.periods.windows(2).all(|it| it[0].end == it[1].start);
        is_unbroken && self.first() <= agent.first && agent.last <= self.last()
    }
}

/// False if some agents had the symptom much more rarely than others, as by a stray slow response.
fn are_affected_alike(ranking: &Ranking) -> bool {
    let most = ranking.most.first().map_or(0, |it| it.count);
    ranking
        .fewest
        .is_some_and(|fewest| fewest > 1 && ALIKE_FACTOR * fewest >= most)
}

/// The populations that use the endpoint of this series.
pub(super) fn populations<'a>(
    series: &SymptomSeries<'a>,
) -> impl Iterator<Item = &'a PopulationPart> {
    let protocol = if series.track.endpoint == Endpoint::CheckIn {
        Protocol::CheckIn
    } else {
        Protocol::Pbx
    };
    series
        .requests
        .observed
        .populations
        .iter()
        .filter(move |it| it.protocol == protocol)
}

pub(super) fn names(series: &SymptomSeries<'_>, periods: &[Period]) -> SpellNames {
    let mut names = SpellNames::default();
    for spell in spells(series, periods) {
        names.add(&spell.names);
    }
    names
}

fn spells<'a>(series: &SymptomSeries<'a>, periods: &[Period]) -> impl Iterator<Item = &'a Spell> {
    periods.iter().flat_map(|it| series.spells(it))
}

/// The possible numbers of different agents. There is only one unless other spells lie between the
/// periods.
fn bounds(episode: &Episode<'_>, named: u64) -> AgentBounds {
    let series = episode.series;
    let most = series.agents(&(episode.periods[0].start..episode.last_period().end));
    let between = episode.periods.windows(2).map(|it| it[0].end..it[1].start);
    let others: u64 = between
        .filter(|it| !it.is_empty())
        .map(|it| series.agents(&it))
        .sum();
    let each = episode.periods.iter().map(|it| series.agents(it));
    let least = each.fold(most.saturating_sub(others).max(named), u64::max);
    AgentBounds { least, most }
}

fn are_concentrated(episode: &Episode<'_>, agents: u64, fleet: u64) -> bool {
    let affected = episode.count();
    let sent = episode.sent();
    let series = episode.series;
    // Otherwise the other agents may merely have sent nothing.
    let have_all_sent = is_periodic(series.track.endpoint)
        && episode.last().since(episode.first()).0 / 2 >= series.requests.interval.0;
    if !have_all_sent || affected / REPEATS_MIN < agents || affected >= sent {
        return false;
    }
    let spared = (1.0 - affected as f64 / sent as f64).powf(sent as f64 / fleet as f64);
    agents as f64 * CONCENTRATION_MIN <= fleet as f64 * (1.0 - spared)
}
