//! The worker mode, in which the binary runs one part of a multi-process run.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use fleet::live::serve_as_shard;
use fleet::targets::embedded::EmbeddedPortal;
use fleet::worker::Program;
use results::Exit;

use crate::Usage;
use crate::options::{WorkerOptions, WorkerPart};
use crate::output::print_diagnostic;

/// Describes how to start this binary as a worker: its name, and the arguments that select worker
/// mode.
pub fn program(name: &str, arguments: &[&str]) -> Program {
    Program {
        path: own_binary(),
        name: name.to_owned(),
        arguments: arguments.iter().copied().map(str::to_owned).collect(),
        log: print_diagnostic,
    }
}

fn own_binary() -> PathBuf {
    // This is the running binary even if its file has since been replaced.
    let link = PathBuf::from("/proc/self/exe");
    let path = std::env::current_exe();
    let inode = |path: &Path| path.metadata().map(|it| (it.dev(), it.ino())).ok();
    match (inode(&link), path) {
        // Under Valgrind, the link leads to Valgrind.
        (linked, Ok(path)) if inode(&path).is_some_and(|it| Some(it) != linked) => path,
        (Some(_), _) => link,
        (None, path) => {
            path.unwrap_or_else(|_| std::env::args_os().next().unwrap_or_default().into())
        }
    }
}

/// Serves the coordinator until the run ends.
///
/// # Errors
/// If the process was not started by a run.
pub fn work(options: WorkerOptions) -> Result<Exit, Usage> {
    let result = match options.part {
        WorkerPart::Agents => serve_as_shard(),
        WorkerPart::Portal => EmbeddedPortal::serve_process(),
    };
    result.map(|()| Exit::Passed).map_err(|error| {
        Usage(format!(
            "{error}; `worker` is an internal command that `--shards` starts"
        ))
    })
}
