//! Requests that are still in flight after an unusually long time.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::base::micros::Micros;
use crate::base::text::pluralize;

const LONG: Micros = Micros::from_seconds(1);
/// Start times are rounded up to this, so that a wait is never overstated.
const SLOT: Micros = Micros::from_ms(100);

/// The requests that have been waiting for more than a second.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Waiting {
    requests: u64,
    longest: Micros,
}

impl Waiting {
    pub fn add(&mut self, other: Self) {
        self.requests += other.requests;
        self.longest = self.longest.max(other.longest);
    }

    pub fn is_empty(self) -> bool {
        self.requests == 0
    }
}

impl fmt::Display for Waiting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let requests = pluralize(self.requests, "request");
        let longest = Micros::from_seconds(self.longest.as_seconds().round() as u64);
        write!(f, "{requests} WAITING for up to {longest}")
    }
}

/// Counts the requests in flight by their start, so that a sample need not visit every agent.
#[derive(Debug, Clone, Default)]
pub struct InFlight {
    slots: Vec<Slot>,
}

/// The requests in flight that started in the same [`SLOT`] of time.
#[derive(Debug, Clone, Copy)]
struct Slot {
    /// The start of its requests, in multiples of [`SLOT`].
    number: u64,
    requests: u64,
}

impl InFlight {
    #[inline]
    pub fn start(&mut self, at: Micros) {
        let number = at.0.div_ceil(SLOT.0);
        match self.slots.last_mut() {
            Some(last) if last.number == number => last.requests += 1,
            _ => self.slots.push(Slot {
                number,
                requests: 1,
            }),
        }
    }

    #[inline]
    pub fn end(&mut self, started_at: Micros) {
        let number = started_at.0.div_ceil(SLOT.0);
        if let Some(index) = self.slots.iter().rposition(|slot| slot.number == number) {
            self.slots[index].requests -= 1;
            if self.slots[index].requests == 0 {
                self.slots.remove(index);
            }
        }
    }

    pub fn waiting(&self, now: Micros) -> Waiting {
        let mut waiting = Waiting::default();
        for &Slot { number, requests } in &self.slots {
            let longest = now.since(Micros(number * SLOT.0));
            if longest >= LONG {
                waiting.add(Waiting { requests, longest });
            }
        }
        waiting
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_only_unfinished_requests_that_are_older_than_a_second() {
        let mut in_flight = InFlight::default();
        for ms in [10, 2_010, 2_020, 1_990, 2_030, 8_500] {
            in_flight.start(Micros::from_ms(ms));
        }
        for ms in [10, 2_020] {
            in_flight.end(Micros::from_ms(ms));
        }
        let waiting = in_flight.waiting(Micros::from_seconds(9));
        assert_eq!(waiting.to_string(), "3 requests WAITING for up to 7 s");
    }
}
