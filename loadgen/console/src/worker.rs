//! This program as a part of a run that is split into processes.

use std::path::PathBuf;

use fleet::embedded::EmbeddedPortal;
use fleet::shard::Shard;
use fleet::worker::{Program, serve};
use record::Exit;

use crate::Usage;
use crate::options::{WorkerOptions, WorkerPart};
use crate::told::tell;

/// How a run starts this program as a part of itself: its name, and the words that make a worker of it.
pub fn program(name: &str, words: &[&str]) -> Program {
    Program {
        // The program that runs, whatever has been put in its place meanwhile.
        path: PathBuf::from("/proc/self/exe"),
        name: name.to_owned(),
        arguments: words.iter().copied().map(str::to_owned).collect(),
        tell,
    }
}

/// Works until there is nothing more to do.
///
/// # Errors
/// When somebody else than a run has called it.
pub fn work(options: WorkerOptions) -> Result<Exit, Usage> {
    let worked = match options.part {
        WorkerPart::Agents => serve::<Shard>(),
        WorkerPart::Portal => serve::<EmbeddedPortal>(),
    };
    worked.map(|()| Exit::Held).map_err(|error| {
        Usage(format!(
            "{error}; `worker` is an internal command that `--shards` starts"
        ))
    })
}
