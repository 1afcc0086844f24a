//! Makes a rule's `share` select an exact number of a run's agents.
//!
//! A rule selects each agent whose random draw is below its `share`. A run knows all of its agents,
//! so it moves `share` to just above the last draw that is wanted. Every shard and every portal
//! then agrees on the selection, without a list of names.

use super::FaultSite;
use super::rule::{FaultRule, Injection};
use crate::setup::share::Share;

impl FaultRule {
    /// The rule's `share`, if a run knows in advance which agents the other conditions match. It
    /// does not know agent IDs, versions at a later time, or the source addresses of connections.
    pub(super) fn exact_share(&self) -> Option<Share> {
        let are_agents_known = self.when.agent.is_none()
            && self.when.agent_version.is_none()
            && self.fault.site() != FaultSite::Connection;
        self.when.share.filter(|_| are_agents_known)
    }

    /// Whether the number of agents that `share` selects in a run is left to chance.
    pub fn is_share_by_chance(&self) -> bool {
        self.when.share.is_some_and(|it| it != Share::ALL) && self.exact_share().is_none()
    }
}

impl Injection {
    /// The same rule, selecting the nearest whole number of `draws`, and at least one. `draws` has
    /// the [`FaultRule::share_draw`] of every agent that the rule matches.
    #[must_use]
    pub fn with_exact_share(mut self, draws: impl Iterator<Item = f64>) -> Self {
        let Some(share) = self.rule.exact_share() else {
            return self;
        };
        if let Some(limit) = limit_of_draws(share, draws.collect()) {
            self.rule.when.share = Share::new(limit);
            self.written["when"]["share"] = limit.into();
        }
        self
    }
}

/// A number between the last selected draw and the next, or `None` without draws.
fn limit_of_draws(share: Share, mut draws: Vec<f64>) -> Option<f64> {
    draws.sort_unstable_by(f64::total_cmp);
    // The servers of a cluster have the same draw for a fault of the Kubernetes API.
    draws.dedup();
    let selected = usize::try_from(share.nearest_of(draws.len() as u64)).ok()?;
    let last = draws.get(selected.checked_sub(1)?)?;
    Some(draws.get(selected).map_or(1.0, |next| last.midpoint(*next)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn selected(share: &str, agents: u64, seed: u64) -> Vec<u64> {
        let text = format!("name = 'x'\nfault = 503\nwhen.share = '{share}'");
        let written = Injection::parse("rule.toml", &text).unwrap();
        let node = |number| format!("nodes-{number}");
        let draws = (1..=agents).filter_map(|it| written.rule.share_draw(seed, "c", &node(it)));
        let exact = written.clone().with_exact_share(draws);
        // Portals and shards get the rule as JSON.
        let rule = Injection::from_json(&exact.written).unwrap().rule;
        let is_selected = |number: &u64| rule.selects_node(seed, "c", &node(*number));
        (1..=agents).filter(is_selected).collect()
    }

    #[test]
    fn selects_the_nearest_whole_number_and_at_least_one() {
        for (share, agents, expected) in [
            ("10%", 20, 2),
            ("10%", 14, 1),
            ("10%", 15, 2),
            ("1%", 3, 1),
            ("99%", 3, 3),
            ("100%", 7, 7),
            ("0.1%", 5_000, 5),
            ("50%", 0, 0),
        ] {
            for seed in 1..=8 {
                let count = selected(share, agents, seed).len();
                assert_eq!(count, expected, "{share} of {agents}, seed {seed}");
            }
        }
    }

    #[test]
    fn seed_decides_which_agents() {
        assert_eq!(selected("10%", 200, 1), selected("10%", 200, 1));
        assert_ne!(selected("10%", 200, 1), selected("10%", 200, 2));
    }
}
