//! The released commands of a shard.

use std::io;

use fleet_base::released_commands;
use fleet_base::worker::{Service, Worker, serve_process};

use super::shard_setup::ShardSetup;
use crate::shard::{
    ActiveOperations, Begin, ClearAtNodes, CloseWindow, ClusterServers, CountOperations, CutPower,
    DocumentsSet, End, ExpectRevocation, Hold, Identify, InjectAtNodes, Living, Look, OnTheirWay,
    OpenWindow, Report, Resize, Scrape, Shard, ShardCommand, Show, SitesDescribed, StartPaused,
    Stop, Taken, UnfinishedRequests, UpdateRelay, UseExternal, Violations, Weigh,
};

released_commands! {
    /// A command for a shard.
    pub enum ShardOrder of Shard as ShardCommand {
        Begin,
        DocumentsSet,
        SitesDescribed,
        InjectAtNodes,
        ClearAtNodes,
        CutPower,
        Identify,
        Look,
        Show,
        Hold,
        Weigh,
        End,
        Living,
        Stop,
        Taken,
        OnTheirWay,
        Report,
        UseExternal,
        UpdateRelay,
        ExpectRevocation,
        ActiveOperations,
        CountOperations,
        Scrape,
        Violations,
        StartPaused,
        Resize,
        OpenWindow,
        CloseWindow,
        UnfinishedRequests,
    }
}

impl Worker for Shard {
    const NAME: &'static str = <Self as Service>::NAME;
    type Setup = ShardSetup;
    /// Its clusters, by population.
    type Ready = Vec<Vec<ClusterServers>>;
    type Order = ShardOrder;

    async fn begin(setup: ShardSetup) -> Result<(Self, Vec<Vec<ClusterServers>>), String> {
        let setup = setup.successor().map_err(|it| it.to_string())?;
        Self::launch(setup).await.map_err(|it| it.to_string())
    }

    async fn obey(&mut self, command: ShardOrder) -> serde_json::Result<String> {
        self.execute(command.successor()).await
    }

    fn serve_stdin() -> io::Result<()> {
        serve_process::<Self>()
    }
}
