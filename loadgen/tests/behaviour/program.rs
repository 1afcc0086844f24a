//! Test helpers that run the `loadgen` binary in a temporary directory and inspect its output and
//! files.

use std::collections::BTreeSet;
use std::fs;
use std::io::{BufRead as _, BufReader, Read};
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use results::RunResult;
use tempfile::TempDir;

use super::pauses::ProgramPanicked;
use super::portal::Portal;

/// Longer than any test run takes, even on a busy machine. A run that exceeds this is considered
/// hung.
pub(crate) const HANG_TIMEOUT: Duration = Duration::from_secs(180);

/// The common start of all scenarios: five accelerated agents, and lateness limits that tolerate a
/// busy machine.
const SCENARIO_HEADER: &str = r#"
name = "small"
duration = "2s"
referees = [6, 12]
generator = { lateness_p99_at_most = "30s", dropped_share_at_most = 1.0 }

[[population]]
name = "nodes"
count = 5
tempo = 0.01
node = { boot_time = "0s" }
"#;

/// A document whose canary secrets must never appear in any output.
pub(crate) const DOCUMENT: &str = r#"
[portal.document]
release = "2026.11.1"
agent_version = "1.4.0"
host = { snapshot_schedule = "0 */6 * * *", snapshot_retention = 14, ingress_mode = "bundled" }
maintenance_window = { days = ["sun"], start = "02:00", duration_minutes = 120, time_zone = "Europe/Berlin" }

[portal.document.secrets]
hcloud_token = "canary-hcloud"
s3 = { endpoint = "https://s3.example", region = "r", bucket = "b", folder = "f", access_key = "canary-a", secret_key = "canary-s" }

"#;

/// A two-second scenario with five agents, followed by `extra`.
pub(crate) fn small_scenario(extra: &str) -> String {
    format!("{SCENARIO_HEADER}\n{extra}")
}

/// A small scenario with one expectation.
pub(crate) fn scenario_expecting(expected: &str) -> String {
    small_scenario(&format!("[[expect]]\n{expected}\n"))
}

/// An expectation that every healthy run passes.
pub(crate) const ENROLLED: &str = r#"enrolled = { exactly = "all" }"#;

/// A temporary working directory for `loadgen`, which is removed on drop.
pub(crate) struct TestDir(TempDir);

impl TestDir {
    pub(crate) fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    /// Creates a directory that contains `scenario` as `s.toml`.
    pub(crate) fn with_scenario(scenario: &str) -> Self {
        let dir = Self::new();
        dir.write("s.toml", scenario);
        dir
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub(crate) fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        fs::write(self.path(name), content).unwrap();
    }

    /// The relative paths of all files and directories. Directories end with `/`.
    pub(crate) fn entries(&self) -> BTreeSet<String> {
        let mut entries = BTreeSet::new();
        let mut pending = vec![self.0.path().to_owned()];
        while let Some(directory) = pending.pop() {
            for entry in fs::read_dir(directory).unwrap() {
                let path = entry.unwrap().path();
                let name = path.strip_prefix(self.0.path()).unwrap();
                let name = name.to_str().unwrap().to_owned();
                if path.is_dir() {
                    entries.insert(format!("{name}/"));
                    pending.push(path);
                } else {
                    entries.insert(name);
                }
            }
        }
        entries
    }

    /// A `loadgen` command in this directory, with a clean environment.
    pub(crate) fn loadgen(&self, arguments: &[&str]) -> Command {
        let mut command = self.clean_command(env!("CARGO_BIN_EXE_loadgen"));
        command.args(arguments);
        command
    }

    /// A shell command in this directory, with a clean environment.
    pub(crate) fn shell(&self, line: &str) -> Command {
        let mut command = self.clean_command("sh");
        command.args(["-c", line]);
        command
    }

    fn clean_command(&self, program: &str) -> Command {
        // Children would inherit an ignored SIGHUP if the tests run under nohup.
        let mut command = Command::new("env");
        command
            .args(["--default-signal=HUP", program])
            .current_dir(self.0.path())
            .env_clear()
            .env("PATH", "/usr/bin:/bin")
            // `summary.rs` tests the compact form.
            .env("LOADGEN_SUMMARY", "full")
            .stdin(Stdio::null());
        command
    }

    /// Starts `loadgen run s.toml --out out` with extra arguments.
    pub(crate) fn start(&self, extra: &[&str]) -> RunningProcess {
        let mut arguments = vec!["run", "s.toml", "--out", "out"];
        arguments.extend(extra);
        RunningProcess::start(&mut self.loadgen(&arguments))
    }

    /// Like `start`, but waits for the process to exit.
    pub(crate) fn run(&self, extra: &[&str]) -> ProcessOutput {
        self.start(extra).wait()
    }

    /// Runs against `portal`, storing the identities in the directory `kept`.
    pub(crate) fn run_with_identities(&self, portal: &Portal, extra: &[&str]) -> ProcessOutput {
        let url = &portal.running.manager_url;
        self.run(&[&["--portal", url, "--identities", "kept"], extra].concat())
    }

    /// Runs `loadgen` with exactly these arguments and waits for it to exit.
    pub(crate) fn call(&self, arguments: &[&str]) -> ProcessOutput {
        RunningProcess::start(&mut self.loadgen(arguments)).wait()
    }

    /// Reads `out/result.json`.
    pub(crate) fn result(&self) -> RunResult {
        RunResult::read(&fs::read(self.path("out/result.json")).unwrap()).unwrap()
    }
}

/// A running process, which is killed on drop. The test fails if the process or one of its children
/// has panicked.
pub(crate) struct RunningProcess {
    child: Child,
    started: Instant,
    stdout: Option<Receiver<String>>,
    stderr: Receiver<String>,
    stderr_text: String,
}

/// The exit status and output of a finished process.
#[derive(Debug)]
pub(crate) struct ProcessOutput {
    pub(crate) status: ExitStatus,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
    pub(crate) elapsed: Duration,
}

impl RunningProcess {
    pub(crate) fn start(command: &mut Command) -> Self {
        let mut child = command
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let (stdout_sender, stdout) = channel();
        let (stderr_sender, stderr) = channel();
        let mut stdout_pipe = child.stdout.take().unwrap();
        let lines = BufReader::new(child.stderr.take().unwrap());
        std::thread::spawn(move || {
            let mut text = String::new();
            stdout_pipe.read_to_string(&mut text).unwrap();
            let _ = stdout_sender.send(text);
        });
        std::thread::spawn(move || {
            for line in lines.lines() {
                let _ = stderr_sender.send(line.unwrap());
            }
        });
        Self {
            child,
            started: now(),
            stdout: Some(stdout),
            stderr,
            stderr_text: String::new(),
        }
    }

    /// Waits for a line on stderr that contains `part`, and returns it.
    pub(crate) fn wait_for_line(&mut self, part: &str) -> String {
        loop {
            match self.stderr.recv_timeout(HANG_TIMEOUT) {
                Ok(line) => {
                    self.stderr_text.push_str(&line);
                    self.stderr_text.push('\n');
                    if line.contains(part) {
                        return line;
                    }
                }
                Err(_) => panic!("{part:?} never appeared on stderr:\n{}", self.stderr_text),
            }
        }
    }

    /// Waits for the embedded portal's URL on stderr.
    pub(crate) fn embedded_portal_url(&mut self) -> String {
        let line = self.wait_for_line("portal: embedded, ");
        line.rsplit(' ').next().unwrap().to_owned()
    }

    /// Interrupts a long run once this many agents have enrolled.
    ///
    /// With `--identities`, this prepares a short run on any machine: its agents only have to start
    /// a request before the end.
    pub(crate) fn interrupt_once_enrolled(mut self, agents: u64) {
        self.wait_for_line(&format!(" {agents}/{agents} enrolled"));
        self.signal("-INT");
        self.wait().assert_verdict(130, "ABORTED");
    }

    pub(crate) fn id(&self) -> u32 {
        self.child.id()
    }

    pub(crate) fn signal(&self, signal: &str) {
        let status = Command::new("sh")
            .args(["-c", "kill $0 $1", signal, &self.child.id().to_string()])
            .status()
            .unwrap();
        assert!(status.success(), "{signal}");
    }

    /// Waits for the process to exit, and for its children, which inherit its stderr.
    pub(crate) fn wait(mut self) -> ProcessOutput {
        let stdout = match self.stdout.take().unwrap().recv_timeout(HANG_TIMEOUT) {
            Ok(stdout) => stdout,
            Err(RecvTimeoutError::Timeout | RecvTimeoutError::Disconnected) => {
                panic!("the process hangs; stderr:\n{}", self.stderr_text)
            }
        };
        let status = self.child.wait().unwrap();
        let elapsed = now() - self.started;
        loop {
            match self.stderr.recv_timeout(HANG_TIMEOUT) {
                Ok(line) => {
                    self.stderr_text.push_str(&line);
                    self.stderr_text.push('\n');
                }
                Err(RecvTimeoutError::Disconnected) => break,
                Err(RecvTimeoutError::Timeout) => {
                    panic!(
                        "a child process is still running; stderr:\n{}",
                        self.stderr_text
                    )
                }
            }
        }
        let output = ProcessOutput {
            status,
            stdout,
            stderr: std::mem::take(&mut self.stderr_text),
            elapsed,
        };
        assert_no_panic(&output.stderr);
        // Without a terminal, the output never contains escape sequences.
        // See https://github.com/grafana/k6/issues/1580
        assert!(
            !output.stdout.contains('\u{1b}') && !output.stderr.contains('\u{1b}'),
            "{output:#?}"
        );
        output
    }
}

impl Drop for RunningProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if !std::thread::panicking() {
            self.stderr_text
                .extend(self.stderr.try_iter().map(|line| line + "\n"));
            assert_no_panic(&self.stderr_text);
        }
    }
}

impl ProcessOutput {
    /// Asserts the exit code and the verdict at the start of the last line. Returns the verdict
    /// with its whole reason.
    pub(crate) fn assert_verdict(&self, code: i32, verdict: &str) -> &str {
        let last = self.stdout.lines().last().unwrap_or_default();
        assert_eq!(self.status.code(), Some(code), "{self:#?}");
        let reason = last.strip_prefix(verdict).unwrap_or_default();
        assert!(reason.starts_with(' '), "{verdict} expected: {self:#?}");
        let whole = self
            .stdout
            .lines()
            .find_map(|it| it.strip_prefix("reason: "));
        let last = whole.unwrap_or(last);
        // Nearly every test has a tempo. `tempo.rs` checks this last clause.
        last.split("; at the real pace, ").next().unwrap_or(last)
    }

    /// Asserts a usage error: exit code 2, no stdout, and exactly one stderr line containing each
    /// of `lines`.
    pub(crate) fn assert_usage_error(&self, lines: &[&str]) {
        assert_eq!(self.status.code(), Some(2), "{self:#?}");
        assert_eq!(self.stdout, "", "{self:#?}");
        let actual: Vec<&str> = self.stderr.lines().collect();
        assert_eq!(actual.len(), lines.len(), "{self:#?}");
        for (line, expected) in actual.iter().zip(lines) {
            assert!(line.contains(expected), "{expected:?} is not in {line:?}");
        }
    }
}

/// Asserts that the request counters are consistent, and that they match the portal's if those are
/// known.
pub(crate) fn assert_counters_consistent(result: &RunResult) {
    let errors = result.counter_errors();
    assert!(errors.is_empty(), "{errors:?}");
}

#[expect(
    clippy::disallowed_methods,
    reason = "measures the real duration of a process"
)]
pub(super) fn now() -> Instant {
    Instant::now()
}

/// Fails if a program's output has the message of a panic. A task's panic need not change the exit
/// code.
pub(super) fn assert_no_panic(output: &str) {
    if output.contains("panicked at") {
        eprintln!("the program panicked:\n{output}");
        std::panic::panic_any(ProgramPanicked);
    }
}
