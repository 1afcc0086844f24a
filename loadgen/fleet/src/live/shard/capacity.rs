//! Commands for a shard in a capacity search.

use crate::metrics::collector::lock;
use crate::worker::Command;
use results::{Micros, Window};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::Shard;
use crate::live::agent::Size;

/// Makes agents wait for [`Resize`] instead of their arrival. Must precede [`Begin`](crate::live::shard::lifecycle::Begin).
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct StartPaused {
    /// Whether the search will inject outages.
    pub with_outages: bool,
}

impl Command<Shard> for StartPaused {
    type Response = ();

    async fn run(self, shard: &mut Shard) {
        shard
            .sizes
            .resize_with(shard.rosters.len(), watch::Sender::default);
        if self.with_outages {
            shard.allow_faults();
        }
    }
}

/// Sets the running part of each population.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Resize(pub(crate) Vec<Size>);

impl Command<Shard> for Resize {
    type Response = ();

    async fn run(self, shard: &mut Shard) {
        for (sender, size) in shard.sizes.iter().zip(self.0) {
            sender.send_replace(size);
        }
    }
}

/// Replaces the measurement window, and discards the statistics of the previous one.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct OpenWindow {
    pub window: Window,
    /// Whether to measure the recovery from its start.
    pub after_outage: bool,
}

impl Command<Shard> for OpenWindow {
    type Response = ();

    async fn run(self, shard: &mut Shard) {
        for collector in &shard.collectors {
            lock(collector).restart_window(self.window, self.after_outage);
        }
    }
}

/// Moves the end of the measurement window to this time.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct CloseWindow(pub Micros);

impl Command<Shard> for CloseWindow {
    type Response = ();

    async fn run(self, shard: &mut Shard) {
        for collector in &shard.collectors {
            lock(collector).end_window(self.0);
        }
    }
}

/// Counts the requests of the measurement window that are still in flight.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct UnfinishedRequests;

impl Command<Shard> for UnfinishedRequests {
    type Response = usize;

    async fn run(self, shard: &mut Shard) -> usize {
        shard
            .collectors
            .iter()
            .map(|it| lock(it).unfinished_requests())
            .sum()
    }
}
