//! Workers, such as a shard's agents or its portal, that run in this process or in a subprocess
//! behind the same interface.
//!
//! A subprocess is another instance of this binary. It reads its setup and then one command per
//! line from standard input, and writes one response line for each. It exits when its input closes,
//! so it never outlives the run. It writes a panic as a line of its own, at once, because it may
//! not survive it.
//!
//! Shard processes use no transparent huge pages. With 12,000 agents, those would save about 6 % of
//! the CPU time, and cost 15 % more memory. The generator and an embedded portal can each use all
//! cores. With 12,000 agents, one thread for each (`TOKIO_WORKER_THREADS=1`) saves about a fifth of
//! the CPU time, because fewer threads wake up. But the highest sync rate on two cores does not
//! rise, and an overload is harder to see: the p99 of lateness is 5 ms instead of about 40 ms.
//!
//! To add a command, implement `Command`, and add the type to `ShardCommand` or `PortalCommand`.

use std::fmt::Display;
use std::io::{self, BufRead as _, Write as _};
use std::os::unix::process::ExitStatusExt as _;
use std::path::PathBuf;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use results::run::Panic;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout};
use tokio::runtime::Runtime;
use tokio::time::timeout;

use crate::panics::{self, PanicLog};
use crate::usage::{self, ProcessUsage};

/// The timeout for a response. The slowest response is the final report, which adds up all metrics.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// The exit code of a worker that cannot start its threads.
const EXIT_NO_THREADS: i32 = 1;
/// The signal with which the kernel ends a process when memory runs out.
const SIGKILL: i32 = 9;
/// How long a process may take to exit after its output has closed.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);
/// Starts an output line that is a [`Panic`] instead of a response. No JSON value starts with it.
const PANIC_TAG: char = '!';

/// A worker: a component that executes commands, in this process or in a subprocess.
#[expect(
    async_fn_in_trait,
    reason = "only this workspace uses it, with concrete types"
)]
pub trait Service: Sized + Send {
    /// The argument that selects this worker in a subprocess, and the name of its threads.
    const NAME: &'static str;
    type Setup: Serialize + DeserializeOwned;
    /// The value that the worker returns once it has started.
    type Ready: Serialize + DeserializeOwned;
    /// Why the worker did not start.
    type Error: Display;
    /// The enum of all commands that the worker accepts.
    type Commands: Serialize + DeserializeOwned;

    async fn launch(setup: Self::Setup) -> Result<(Self, Self::Ready), Self::Error>;

    /// Executes a command, and returns its response as JSON.
    async fn execute(&mut self, command: Self::Commands) -> serde_json::Result<String>;
}

/// A command for the worker `W`.
pub trait Command<W>: Send {
    type Response: Serialize + DeserializeOwned;

    fn run(self, worker: &mut W) -> impl Future<Output = Self::Response> + Send;
}

/// Defines a worker's command enum, with one variant for each [`Command`].
macro_rules! worker_commands {
    ($(#[$doc:meta])* $visibility:vis enum $Commands:ident of $Worker:ty { $($Command:ident),+ $(,)? }) => {
        $(#[$doc])*
        #[derive(serde::Serialize, serde::Deserialize)]
        $visibility enum $Commands {
            $($Command($Command)),+
        }

        $(impl From<$Command> for $Commands {
            fn from(command: $Command) -> Self {
                Self::$Command(command)
            }
        })+

        impl $Commands {
            async fn run(self, worker: &mut $Worker) -> serde_json::Result<String> {
                match self {
                    $(Self::$Command(command) => {
                        serde_json::to_string(&$crate::worker::Command::run(command, worker).await)
                    })+
                }
            }
        }
    };
}
pub(crate) use worker_commands;

/// A worker's process did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("the {worker}: {source}")]
    Spawn { worker: String, source: io::Error },
    #[error(transparent)]
    Lost(#[from] WorkerLost),
    /// The process reported this [`Service::Error`].
    #[error("the {worker}: {message}")]
    Setup { worker: String, message: String },
}

/// A worker exited or stopped responding during a run. Its metrics are lost.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the {worker} is lost: {reason}")]
pub struct WorkerLost {
    worker: String,
    reason: String,
}

impl WorkerLost {
    /// The error for an unresponsive worker of `shard`.
    pub(crate) fn in_shard(shard: usize, reason: &str) -> Self {
        Self {
            worker: format!("shard {shard}"),
            reason: reason.to_owned(),
        }
    }
}

/// How to start this binary as a worker.
#[derive(Debug, Clone)]
pub struct Program {
    /// The path of the binary.
    pub path: PathBuf,
    /// The value of `argv[0]`.
    pub name: String,
    /// The arguments that precede the worker's name.
    pub arguments: Vec<String>,
    /// Receives each line of the worker's standard error.
    pub log: fn(&str),
}

/// A handle for sending commands to a worker.
#[derive(Debug)]
pub(crate) enum WorkerHandle<W> {
    /// The worker runs in this process.
    Here(W),
    /// The worker runs in a subprocess.
    There(Box<WorkerProcess>),
}

/// A worker's process.
#[derive(Debug)]
pub(crate) struct WorkerProcess {
    label: String,
    process: Child,
    commands: ChildStdin,
    responses: Lines<BufReader<ChildStdout>>,
    /// The log of the run that started it.
    panics: Option<PanicLog>,
}

impl<W> WorkerHandle<W> {
    /// Sends a command, and waits for its response.
    pub(crate) async fn send<C: Command<W>>(
        &mut self,
        command: C,
    ) -> Result<C::Response, WorkerLost>
    where
        W: Service<Commands: From<C>>,
    {
        match self {
            Self::Here(worker) => Ok(command.run(worker).await),
            Self::There(process) => process.send(W::Commands::from(command)).await,
        }
    }

    /// The resource usage of the worker's subprocess, or `None` for an in-process worker.
    pub(crate) async fn process(
        &mut self,
        count_files: bool,
    ) -> Result<Option<ProcessUsage>, WorkerLost> {
        match self {
            Self::Here(_) => Ok(None),
            Self::There(process) => process
                .request(&InputLine::<()>::Usage { count_files })
                .await
                .map(Some),
        }
    }

    /// Stops the worker. A subprocess is waited for, so that external tools attribute its resource
    /// usage to the run.
    pub(crate) async fn end(self) {
        if let Self::There(worker) = self {
            let WorkerProcess {
                mut process,
                commands,
                ..
            } = *worker;
            drop(commands);
            // A process that does not exit in time is killed when it is dropped.
            let _ = timeout(EXIT_TIMEOUT, process.wait()).await;
        }
    }
}

/// A line that a worker process reads after its setup.
#[derive(Serialize, Deserialize)]
enum InputLine<C> {
    /// A command for the worker.
    Order(C),
    /// A request for the process's resource usage.
    Usage {
        /// Whether to count open files, which is slow.
        count_files: bool,
    },
}

/// The usage of this worker process. Its code is the coordinator's, so that the sum of their memory
/// counts it once.
fn worker_usage(count_files: bool) -> ProcessUsage {
    let process = usage::process(count_files);
    ProcessUsage {
        rss_bytes: process.rss_bytes.saturating_sub(usage::file_backed_bytes()),
        ..process
    }
}

/// Environment variables of a worker process that is one of `shards` on a machine with `cores`.
fn environment(shards: usize, cores: usize) -> Vec<(&'static str, String)> {
    if shards <= 1 {
        return Vec::new();
    }
    vec![
        // More threads than cores cost wake-ups, and each has its own heap and metrics collector.
        ("TOKIO_WORKER_THREADS", cores.div_ceil(shards).to_string()),
        // Partly used huge pages take about 30 MiB in each process.
        ("MIMALLOC_ALLOW_THP", "0".to_owned()),
    ]
}

impl WorkerProcess {
    /// Starts the worker of shard `number`, which is one of `shards` on this machine.
    pub(crate) async fn launch<S: Service>(
        program: &Program,
        (number, shards): (usize, usize),
        setup: &S::Setup,
    ) -> Result<(Box<Self>, S::Ready), StartError> {
        let worker = format!("{} of shard {number}", S::NAME);
        let environment = environment(shards, usage::runtime_threads());
        let mut process = match Self::spawn(program, S::NAME, &worker, environment) {
            Ok(process) => process,
            Err(source) => return Err(StartError::Spawn { worker, source }),
        };
        match process.request::<Result<S::Ready, String>>(setup).await? {
            Ok(ready) => Ok((Box::new(process), ready)),
            Err(message) => Err(StartError::Setup { worker, message }),
        }
    }

    pub(crate) async fn send<T: DeserializeOwned>(
        &mut self,
        command: impl Serialize,
    ) -> Result<T, WorkerLost> {
        self.request(&InputLine::Order(command)).await
    }

    fn spawn(
        program: &Program,
        name: &str,
        label: &str,
        environment: Vec<(&str, String)>,
    ) -> io::Result<Self> {
        let mut process = tokio::process::Command::new(&program.path)
            .arg0(&program.name)
            .args(&program.arguments)
            .arg(name)
            .envs(environment)
            // Ctrl-C in a terminal must reach only the run, which stops its workers after they have
            // reported.
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let no_streams = || io::Error::other("it has no standard streams");
        let commands = process.stdin.take();
        let responses = process.stdout.take();
        let stderr = process.stderr.take().ok_or_else(no_streams)?;
        let log = program.log;
        let prefix = label.to_owned();
        tokio::spawn(async move {
            let mut lines = BufReader::new(stderr).lines();
            while let Ok(Some(line)) = lines.next_line().await {
                log(&format!("{prefix}: {line}"));
            }
        });
        Ok(Self {
            label: label.to_owned(),
            process,
            commands: commands.ok_or_else(no_streams)?,
            responses: BufReader::new(responses.ok_or_else(no_streams)?).lines(),
            panics: PanicLog::current(),
        })
    }

    async fn request<T: DeserializeOwned>(
        &mut self,
        line: &impl Serialize,
    ) -> Result<T, WorkerLost> {
        let line = serde_json::to_string(line).map_err(|error| self.lost_error(error))?;
        let response = self.request_text(line).await?;
        parse_line(&response).map_err(|error| self.lost_error(error))
    }

    async fn request_text(&mut self, line: String) -> Result<String, WorkerLost> {
        match timeout(RESPONSE_TIMEOUT, self.exchange(line)).await {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(error)) => {
                let reason = self
                    .wait_for_exit()
                    .await
                    .unwrap_or_else(|| error.to_string());
                Err(self.lost_error(reason))
            }
            Err(_) => Err(self.lost_error(format!(
                "it did not respond within {} s",
                RESPONSE_TIMEOUT.as_secs()
            ))),
        }
    }

    async fn exchange(&mut self, mut text: String) -> io::Result<String> {
        text.push('\n');
        self.commands.write_all(text.as_bytes()).await?;
        loop {
            let line = self.responses.next_line().await?;
            let line = line.ok_or(io::ErrorKind::UnexpectedEof)?;
            let Some(panic) = line.strip_prefix(PANIC_TAG) else {
                return Ok(line);
            };
            if let Some(log) = &self.panics {
                log.record(Panic {
                    worker: Some(self.label.clone()),
                    ..parse_line(panic)?
                });
            }
        }
    }

    fn lost_error(&self, reason: impl Display) -> WorkerLost {
        WorkerLost {
            worker: self.label.clone(),
            reason: reason.to_string(),
        }
    }

    /// Describes how the process exited, or returns `None` if it is still running.
    async fn wait_for_exit(&mut self) -> Option<String> {
        let status = timeout(EXIT_TIMEOUT, self.process.wait())
            .await
            .ok()?
            .ok()?;
        Some(format!("its process exited ({})", describe_exit(status)))
    }
}

/// Parses bytes, as `results` does. `from_str` would compile a second deserializer for each of its
/// types.
fn parse_line<T: DeserializeOwned>(line: &str) -> serde_json::Result<T> {
    serde_json::from_slice(line.as_bytes())
}

fn describe_exit(status: ExitStatus) -> String {
    match status.signal() {
        Some(SIGKILL) => "killed, possibly out of memory".to_owned(),
        _ => status.to_string(),
    }
}

/// Runs this process as a worker until its input closes. Its threads have the worker's name, which
/// is how their CPU time is attributed.
///
/// # Errors
/// If threads cannot be started, an input line is not a command, or a response cannot be written.
pub fn serve_process<W: Service>() -> io::Result<()> {
    // Sets the name that `ps` shows, because the process was not started under its own name.
    #[cfg(target_os = "linux")]
    if let Ok(name) = std::ffi::CString::new(format!("loadgen-{}", W::NAME)) {
        let _ = rustix::thread::set_name(&name);
    }
    usage::check_thread_capacity(usage::runtime_threads() + 1)?;
    // If a thread still cannot be started, tokio panics and then waits for its other threads. Exit
    // instead.
    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(|panic| {
        eprintln!("{panic}");
        std::process::exit(EXIT_NO_THREADS);
    }));
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .thread_name(W::NAME)
        .enable_all()
        .build()?;
    std::panic::set_hook(default_hook);
    panics::report_all(write_panic);
    let named = std::thread::Builder::new().name(W::NAME.to_owned());
    let serving = named.spawn(move || {
        let result = serve_lines::<W>(&runtime);
        // Agents that still run end with the process.
        runtime.shutdown_background();
        result
    })?;
    match serving.join() {
        Ok(result) => result,
        Err(panic) => std::panic::resume_unwind(panic),
    }
}

fn serve_lines<W: Service>(runtime: &Runtime) -> io::Result<()> {
    let mut lines = io::stdin().lock().lines();
    let Some(setup) = lines.next() else {
        return Ok(());
    };
    let mut worker = match runtime.block_on(W::launch(parse_line(&setup?)?)) {
        Ok((worker, ready)) => {
            write_line(&serde_json::to_string(&Ok::<_, String>(ready))?)?;
            worker
        }
        Err(error) => return write_line(&serde_json::to_string(&Err::<(), _>(error.to_string()))?),
    };
    for line in lines {
        let response = match parse_line(&line?)? {
            InputLine::Order(command) => runtime.block_on(worker.execute(command)),
            InputLine::Usage { count_files } => serde_json::to_string(&worker_usage(count_files)),
        };
        write_line(&response?)?;
    }
    Ok(())
}

fn write_panic(panic: &Panic) {
    if let Ok(json) = serde_json::to_string(panic) {
        // If the output is closed, the run has ended.
        let _ = write_line(&format!("{PANIC_TAG}{json}"));
    }
}

fn write_line(response: &str) -> io::Result<()> {
    let mut stdout = io::stdout().lock();
    writeln!(stdout, "{response}")?;
    stdout.flush()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn panic_lines_are_recorded_whether_or_not_the_process_survives() {
        let script = r#"
            read command; echo '!{"message": "in a task", "location": "a.rs:1:1"}'; echo 7
            read command; echo '!{"message": "fatal", "location": "b.rs:2:2"}'; exit 101
        "#;
        let program = Program {
            path: "sh".into(),
            name: "sh".to_owned(),
            arguments: vec!["-c".to_owned(), script.to_owned()],
            log: |_| {},
        };
        let log = PanicLog::default();
        let _attachment = log.attach_temporarily();
        let mut process =
            WorkerProcess::spawn(&program, "portal", "portal of shard 1", Vec::new()).unwrap();
        assert_eq!(process.send::<u64>(()).await, Ok(7));
        let lost = process.send::<u64>(()).await.unwrap_err();
        assert!(lost.to_string().contains("101"), "{lost}");
        assert_eq!(
            log.redacted()
                .iter()
                .map(ToString::to_string)
                .collect::<Vec<_>>(),
            [
                "the load generator has a bug: the portal of shard 1 panicked at a.rs:1:1: in a task",
                "the load generator has a bug: the portal of shard 1 panicked at b.rs:2:2: fatal",
            ]
        );
    }
}
