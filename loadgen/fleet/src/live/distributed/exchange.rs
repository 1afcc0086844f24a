//! The messages through which shard 0 evaluates the whole fleet during a run, for a capacity search
//! or `--abort-on-failure`.
//!
//! Every other shard sends reports to shard 0, which sends rulings to all of them. Only the latest
//! message of a sender matters, and it may arrive late or several times. A transport polls the
//! [`Exchange`] about once a second.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};

/// The body of a message does not have the expected form.
#[derive(Debug, thiserror::Error)]
#[error("cannot read a message from another shard: {0}")]
pub(crate) struct MessageError(serde_json::Error);

/// A report or a ruling.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Message {
    round: u64,
    body: Box<RawValue>,
}

impl Message {
    fn new(round: u64, body: &impl Serialize) -> Self {
        let body = to_raw_value(body).expect("a message has a JSON form");
        Self { round, body }
    }

    /// Increases with each message of a sender, from 1.
    pub fn round(&self) -> u64 {
        self.round
    }

    fn body<T: DeserializeOwned>(&self) -> Result<T, MessageError> {
        serde_json::from_slice(self.body.get().as_bytes()).map_err(MessageError)
    }
}

/// The mailbox between a shard's coordinator and its transport.
#[derive(Debug, Clone, Default)]
pub struct Exchange(Arc<Mutex<Contents>>);

#[derive(Debug, Default)]
struct Contents {
    outgoing: Option<Message>,
    /// On shard 0, the unread reports by shard.
    incoming: BTreeMap<usize, Message>,
    ruling: Option<Message>,
    lines: Vec<String>,
    stop: Option<String>,
}

impl Exchange {
    fn lock(&self) -> MutexGuard<'_, Contents> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes this shard's latest report, which the transport must deliver unless a newer one
    /// follows.
    pub fn take_report(&self) -> Option<Message> {
        self.lock().outgoing.take()
    }

    /// On shard 0, receives the report of another shard.
    pub fn deliver_report(&self, shard: usize, report: Message) {
        self.lock().incoming.insert(shard, report);
    }

    /// The latest ruling of shard 0.
    pub fn ruling(&self) -> Option<Message> {
        self.lock().ruling.clone()
    }

    /// Receives a ruling of shard 0.
    pub fn deliver_ruling(&self, ruling: Message) {
        self.lock().ruling = Some(ruling);
    }

    /// Takes the new lines for the user.
    pub fn take_lines(&self) -> Vec<String> {
        std::mem::take(&mut self.lock().lines)
    }

    /// Why this shard wants all shards to stop.
    pub fn stop_reason(&self) -> Option<String> {
        self.lock().stop.clone()
    }

    pub(crate) fn report(&self, round: u64, report: &impl Serialize) {
        let report = Message::new(round, report);
        self.lock().outgoing = Some(report);
    }

    pub(crate) fn rule(&self, round: u64, ruling: &impl Serialize) {
        self.deliver_ruling(Message::new(round, ruling));
    }

    /// The ruling for `round`, once it has arrived.
    pub(crate) fn ruling_for<T: DeserializeOwned>(
        &self,
        round: u64,
    ) -> Result<Option<T>, MessageError> {
        let ruling = self.ruling().filter(|it| it.round == round);
        ruling.map(|it| it.body()).transpose()
    }

    pub(crate) fn log(&self, line: String) {
        self.lock().lines.push(line);
    }

    pub(crate) fn stop(&self, reason: String) {
        self.lock().stop = Some(reason);
    }
}

/// A report that adds up over shards.
pub(crate) trait Summable: Serialize + DeserializeOwned {
    fn add(&mut self, other: Self);
}

impl Summable for () {
    fn add(&mut self, (): ()) {}
}

/// On shard 0, the sum of one report from each other shard. Reports are added as they arrive, so
/// that memory does not grow with the number of shards.
#[derive(Debug)]
pub(crate) struct ReportSum<R> {
    shards: BTreeSet<usize>,
    sum: Option<R>,
}

impl<R> Default for ReportSum<R> {
    fn default() -> Self {
        Self {
            shards: BTreeSet::new(),
            sum: None,
        }
    }
}

impl<R: Summable> ReportSum<R> {
    /// Adds the new reports from `first_round` on, and returns whether all of the `count` shards
    /// but shard 0 are included.
    pub(crate) fn receive(
        &mut self,
        exchange: &Exchange,
        first_round: u64,
        count: u64,
    ) -> Result<bool, MessageError> {
        let incoming = std::mem::take(&mut exchange.lock().incoming);
        for (shard, message) in incoming {
            if message.round >= first_round && self.shards.insert(shard) {
                let report = message.body()?;
                match &mut self.sum {
                    None => self.sum = Some(report),
                    Some(sum) => sum.add(report),
                }
            }
        }
        Ok(self.shards.len() as u64 + 1 == count)
    }

    /// Adds the report of shard 0, returns the sum, and starts a new one.
    pub(crate) fn finish(&mut self, mut own: R) -> R {
        if let Some(others) = std::mem::take(self).sum {
            own.add(others);
        }
        own
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Summable for u64 {
        fn add(&mut self, other: u64) {
            *self += other;
        }
    }

    #[test]
    fn sum_has_exactly_one_current_report_of_each_shard() {
        let exchange = Exchange::default();
        let mut sum = ReportSum::<u64>::default();
        let mut deliver = |shard, round, value: u64| {
            exchange.deliver_report(shard, Message::new(round, &value));
            sum.receive(&exchange, 2, 3).unwrap()
        };
        assert!(!deliver(1, 2, 10));
        assert!(!deliver(1, 2, 10));
        assert!(!deliver(2, 1, 5_000));
        assert!(deliver(2, 2, 100));
        assert_eq!(sum.finish(1), 111);
        assert!(!sum.receive(&exchange, 3, 3).unwrap());
    }

    #[test]
    fn earlier_ruling_is_not_taken_for_the_current_one() {
        let exchange = Exchange::default();
        exchange.rule(1, &7);
        assert_eq!(exchange.ruling_for::<u64>(2).unwrap(), None);
        assert_eq!(exchange.ruling_for::<u64>(1).unwrap(), Some(7));
    }
}
