//! Carries the messages of a shard's [`Exchange`]. Reports pass through the shard's result
//! ConfigMaps, and rulings through the status of shard 0.

use std::time::Duration;

use fleet::live::distributed::{Exchange, Goal, Message};
use futures_util::future::join_all;
use tokio::time::Instant;

use crate::cluster::Cluster;
use crate::error::ApiError;
use crate::parts;
use crate::state::{Phase, State, Status, StoredReport};

/// The rate at which all shards together may write periodic reports. etcd keeps every version for
/// several minutes.
const BYTES_PER_SECOND: u64 = 200_000;
/// How many reports shard 0 reads at once.
const READS_MAX: usize = 32;
/// How many lines stay in the status for the command to print.
const LINES_MAX: usize = 6;

pub(crate) struct Relay<'a> {
    cluster: &'a Cluster,
    run: &'a str,
    index: usize,
    exchange: Exchange,
    is_periodic: bool,
    unsent: Option<Message>,
    next_write_at: Instant,
    /// On shard 0, the round of each shard's latest delivered report.
    delivered: Vec<u64>,
}

impl<'a> Relay<'a> {
    pub(crate) fn new(
        cluster: &'a Cluster,
        run: &'a str,
        index: usize,
        exchange: Exchange,
        goal: Goal,
    ) -> Self {
        Self {
            cluster,
            run,
            index,
            exchange,
            is_periodic: matches!(goal, Goal::AbortOnFailure),
            unsent: None,
            next_write_at: Instant::now(),
            delivered: Vec::new(),
        }
    }

    /// Copies the ruling and the lines of shard 0 into its status. Returns whether that changed it.
    pub(crate) fn update(&self, status: &mut Status, log: fn(&str)) -> bool {
        let lines = self.exchange.take_lines();
        lines.iter().for_each(|it| log(it));
        if self.index > 0 {
            return false;
        }
        let has_changed = !lines.is_empty()
            || self.exchange.ruling().map(|it| it.round())
                != status.ruling.as_ref().map(Message::round);
        status.ruling = self.exchange.ruling();
        for line in lines {
            let number = status
                .lines
                .last_key_value()
                .map_or(0, |(last, _)| last + 1);
            status.lines.insert(number, line);
        }
        while status.lines.len() > LINES_MAX {
            status.lines.pop_first();
        }
        has_changed
    }

    /// Stores a new report, and announces it in `status`. Returns whether it did; after a failure,
    /// the next call tries again.
    pub(crate) async fn send(
        &mut self,
        state: &State,
        status: &mut Status,
    ) -> Result<bool, ApiError> {
        self.unsent = self.exchange.take_report().or(self.unsent.take());
        let is_due = Instant::now() >= self.next_write_at;
        let Some(report) = self.unsent.as_ref().filter(|_| is_due) else {
            return Ok(false);
        };
        let parts = parts::split(&serde_json::to_vec(report).expect("a message has a JSON form"));
        self.cluster
            .write_result(self.run, state, self.index, &parts)
            .await?;
        if self.is_periodic {
            let bytes = parts.iter().map(String::len).sum::<usize>() * state.shards.len();
            self.next_write_at =
                Instant::now() + Duration::from_secs(bytes as u64 / BYTES_PER_SECOND);
        }
        status.report = self.unsent.take().map(|it| StoredReport {
            round: it.round(),
            parts: parts.len(),
        });
        Ok(true)
    }

    /// Delivers the messages that `state` announces. After a failure, the next call tries again.
    pub(crate) async fn receive(&mut self, state: &State) {
        if self.index > 0 {
            if let Some(ruling) = state.shards[0].as_ref().and_then(|it| it.ruling.clone()) {
                self.exchange.deliver_ruling(ruling);
            }
            return;
        }
        self.delivered.resize(state.shards.len(), 0);
        let announced = state
            .shards
            .iter()
            .enumerate()
            .filter_map(|(shard, status)| {
                let status = status.as_ref().filter(|it| it.phase == Phase::Running)?;
                let report = status
                    .report
                    .filter(|it| it.round > self.delivered[shard])?;
                Some((shard, report.parts))
            });
        let mut announced: Vec<_> = announced.collect();
        announced.sort_by_key(|(shard, _)| self.delivered[*shard]);
        let cluster = self.cluster;
        let run = self.run;
        let reads = announced
            .into_iter()
            .take(READS_MAX)
            .map(async |(shard, parts)| {
                // This fails while the shard is replacing a report of several parts.
                let text = cluster.read_result(run, shard, parts).await.ok()?;
                Some((shard, serde_json::from_slice::<Message>(&text).ok()?))
            });
        for (shard, report) in join_all(reads).await.into_iter().flatten() {
            self.delivered[shard] = report.round();
            self.exchange.deliver_report(shard, report);
        }
    }

    /// Why this shard wants all shards to stop.
    pub(crate) fn stop_reason(&self) -> Option<String> {
        self.exchange.stop_reason()
    }
}
