//! Runs the heartbeat and writes the metrics beside the agent (CMD-11, CMD-12).

use std::path::Path;
use std::sync::Arc;

use agent_drive::files::Root;
use agent_node::status::{Heartbeat, StatusWriter};

use crate::cli::Monitoring;
use crate::status;

/// Runs `agent`, which must pass the writer to its driver.
pub(crate) async fn monitored<T>(
    root: &Root,
    options: &Monitoring,
    agent: impl AsyncFnOnce(StatusWriter) -> T,
) -> T {
    let heartbeat = Arc::new(Heartbeat::open(root, options.watchdog).await);
    let writer = StatusWriter::of(root).with_heartbeat(Arc::clone(&heartbeat));
    let mut has_warned = false;
    let after_beat = || {
        let Some(directory) = &options.metrics_dir else {
            return;
        };
        let result = write_metrics(root, directory);
        if let Err(error) = &result
            && !has_warned
        {
            tracing::warn!(
                "cannot write metrics to {}: {error:#}; check PBX_AGENT_METRICS_DIR",
                directory.display()
            );
        }
        has_warned = result.is_err();
    };
    tokio::select! {
        biased;
        never = heartbeat.run(after_beat) => match never {},
        result = Box::pin(agent(writer)) => result,
    }
}

fn write_metrics(root: &Root, directory: &Path) -> anyhow::Result<()> {
    Ok(status::read(root)?.publish_metrics(root, directory)?)
}
