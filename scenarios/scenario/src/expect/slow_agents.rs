//! Decides whether a failed latency expectation is about particular agents, or about the portal as
//! a whole.
//!
//! Agents are named only if at most half of all requests were slow, and the slow requests came from
//! at most a third as many agents as a random selection of requests would have.

/// How many times more agents would have had a slow request, if each had hit one at random.
const CONCENTRATION_MIN: f64 = 3.0;

/// The requests above a latency limit, and the agents that sent them.
#[derive(Debug, Clone, Copy)]
pub(super) struct SlowRequests {
    pub(super) slow: u64,
    pub(super) requests: u64,
    pub(super) slow_agents: u64,
    pub(super) agents: u64,
}

impl SlowRequests {
    /// Whether the slow requests keep hitting the same few agents.
    pub(super) fn are_concentrated(self) -> bool {
        if self.agents <= 1 {
            return true;
        }
        // If most requests are slow, the other agents may merely have sent none.
        if self.slow > self.requests / 2 {
            return false;
        }
        let agents = self.agents as f64;
        let by_chance = agents * (1.0 - (1.0 - 1.0 / agents).powf(self.slow as f64));
        self.slow_agents as f64 * CONCENTRATION_MIN <= by_chance
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn agents_stand_out_only_if_they_are_slow_again_and_again() {
        for (slow, requests, slow_agents, agents, stand_out) in [
            // One agent is always slow, alone or beside some noise.
            (16, 480, 1, 30, true),
            (120, 16_000, 21, 1_000, true),
            (10, 40, 1, 4, true),
            (1, 1, 1, 1, true),
            // A single slow request, a few stalls, and a portal that is slow for all.
            (1, 480, 1, 30, false),
            (15, 480, 12, 30, false),
            (15, 480, 5, 30, false),
            (200, 480, 30, 30, false),
            // Only five agents use the endpoint.
            (50, 50, 5, 100, false),
        ] {
            let counts = SlowRequests {
                slow,
                requests,
                slow_agents,
                agents,
            };
            assert_eq!(counts.are_concentrated(), stand_out, "{counts:?}");
        }
    }
}
