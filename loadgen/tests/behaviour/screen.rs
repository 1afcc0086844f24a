//! Tests of the live screen on a pseudoterminal: when it is shown, terminal restoration and the
//! final report.

mod injection;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read as _, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Duration;

use protocol::endpoint::Endpoint;
use protocol::outcome::Outcome;
use results::snapshot::Snapshot;
use results::{Micros, RunResult};
use rustix::fs::{Mode, OFlags};
use rustix::io::ioctl_fionread;
use rustix::process::{Pid, Signal, WaitOptions, waitpid};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use rustix::termios::{Winsize, tcgetattr, tcsetwinsize};

use super::portal::{Message, Portal, Proxy, ProxyAction};
use super::program::{
    ENROLLED, RunningProcess, TestDir, assert_counters_consistent, assert_no_panic,
    scenario_expecting,
};

/// The escape sequences that enter and leave the alternate screen.
const ENTER_SCREEN: &str = "\u{1b}[?1049h";
const LEAVE_SCREEN: &str = "\u{1b}[?1049l";
/// Longer than any screen update takes, even on a busy machine.
const HANG_TIMEOUT: Duration = Duration::from_secs(60);

/// A pseudoterminal, from the user's side.
struct Pty {
    primary: File,
    secondary: OwnedFd,
    output: Receiver<Vec<u8>>,
    text: String,
    modes: String,
    expects_panic: bool,
}

impl Pty {
    fn new(columns: u16, rows: u16) -> Self {
        Self::open(columns, rows, true)
    }

    /// Opens a terminal whose output is never read, so that writes eventually block.
    fn stalled(columns: u16, rows: u16) -> Self {
        Self::open(columns, rows, false)
    }

    fn open(columns: u16, rows: u16, is_read: bool) -> Self {
        // The child must not inherit this end, or closing it here would not hang up the terminal.
        let primary =
            openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC).unwrap();
        grantpt(&primary).unwrap();
        unlockpt(&primary).unwrap();
        let name = ptsname(&primary, Vec::new()).unwrap();
        let flags = OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC;
        let secondary = rustix::fs::open(name, flags, Mode::empty()).unwrap();
        let modes = format!("{:?}", tcgetattr(&secondary).unwrap());
        let primary_file = File::from(primary);
        let mut screen = primary_file.try_clone().unwrap();
        let (sender, output) = channel();
        std::thread::spawn(move || {
            let mut bytes = [0; 4_096];
            // Once the child's end is closed, reading returns an error instead of EOF.
            while is_read && let Ok(count @ 1..) = screen.read(&mut bytes) {
                if sender.send(bytes[..count].to_vec()).is_err() {
                    break;
                }
            }
        });
        let pty = Self {
            primary: primary_file,
            secondary,
            output,
            text: String::new(),
            modes,
            expects_panic: false,
        };
        pty.resize(columns, rows);
        pty
    }

    fn resize(&self, columns: u16, rows: u16) {
        let size = Winsize {
            ws_col: columns,
            ws_row: rows,
            ws_xpixel: 0,
            ws_ypixel: 0,
        };
        tcsetwinsize(&self.secondary, size).unwrap();
    }

    /// Starts `command` with `TERM` set, stderr on this terminal and stdout on a pipe. It gets its
    /// own process group, as in a shell with job control.
    fn start(&self, command: &mut Command) -> Running {
        let secondary = self.secondary.try_clone().unwrap();
        let child = command
            .process_group(0)
            .env("TERM", "xterm-256color")
            .stdout(Stdio::piped())
            .stderr(Stdio::from(secondary))
            .spawn()
            .unwrap();
        // Otherwise `command` would keep the child's end open.
        command.stderr(Stdio::null());
        Running(child)
    }

    fn press(&mut self, keys: &str) {
        self.primary.write_all(keys.as_bytes()).unwrap();
    }

    /// Waits until the raw output contains `part`.
    fn wait_for_output(&mut self, part: &str) {
        while !self.text.contains(part) {
            self.read(part);
        }
    }

    /// Waits until the rendered screen contains `part`.
    fn wait_for_screen(&mut self, part: &str) {
        while !render(&self.text).contains(part) {
            self.read(part);
        }
    }

    /// Asserts that the alternate screen was left and the terminal modes were restored.
    fn assert_restored(&mut self) {
        self.wait_for_output(LEAVE_SCREEN);
        assert_eq!(
            format!("{:?}", tcgetattr(&self.secondary).unwrap()),
            self.modes
        );
    }

    /// Discards the output received so far.
    fn clear_output(&mut self) {
        self.text.clear();
    }

    fn read(&mut self, part: &str) {
        match self.output.recv_timeout(HANG_TIMEOUT) {
            Ok(bytes) => self.text.push_str(&String::from_utf8_lossy(&bytes)),
            Err(RecvTimeoutError::Timeout | RecvTimeoutError::Disconnected) => {
                panic!("{part:?} is not in {:?}", self.text)
            }
        }
        if !self.expects_panic {
            assert_no_panic(&self.text);
        }
    }

    /// Asserts that the terminal was restored, and returns the output written after leaving the
    /// alternate screen.
    fn finish(mut self) -> String {
        self.wait_for_output(LEAVE_SCREEN);
        assert_eq!(
            format!("{:?}", tcgetattr(&self.secondary).unwrap()),
            self.modes
        );
        drop((self.secondary, self.primary));
        for bytes in self.output {
            self.text.push_str(&String::from_utf8_lossy(&bytes));
        }
        if !self.expects_panic {
            assert_no_panic(&self.text);
        }
        let entered = self.text.find(ENTER_SCREEN).unwrap();
        let left = self.text.find(LEAVE_SCREEN).unwrap();
        assert!(entered < left, "{:?}", self.text);
        let after = self.text.split_off(left + LEAVE_SCREEN.len());
        assert!(!after.contains(ENTER_SCREEN), "{after:?}");
        after
    }
}

/// Renders terminal output as text. Handles cursor movement, overwriting and clearing, and ignores
/// other escape sequences.
fn render(text: &str) -> String {
    let mut rows = vec![Vec::new(); 100];
    let mut row = 0;
    let mut column = 0;
    let mut chars = text.chars();
    while let Some(char) = chars.next() {
        match char {
            '\u{1b}' => {
                chars.next();
                let mut sequence = String::new();
                let terminator = chars.find(|char| {
                    sequence.push(*char);
                    char.is_ascii_alphabetic()
                });
                match terminator {
                    Some('H') => {
                        let mut position = sequence.trim_end_matches('H').split(';');
                        let mut next = || position.next().and_then(|n| n.parse().ok()).unwrap_or(1);
                        row = next() - 1;
                        column = next() - 1;
                    }
                    Some('J') => rows.iter_mut().for_each(Vec::clear),
                    _ => {}
                }
            }
            '\r' => column = 0,
            '\n' => row = (row + 1).min(rows.len() - 1),
            char => {
                let cells: &mut Vec<char> = &mut rows[row];
                cells.resize(cells.len().max(column + 1), ' ');
                cells[column] = char;
                column += 1;
            }
        }
    }
    let rows = rows.iter().map(|row| row.iter().collect::<String>() + "\n");
    rows.collect()
}

/// A running process, which is killed on drop.
struct Running(Child);

impl Running {
    fn signal(&self, signal: &str) {
        let id = self.0.id().to_string();
        let status = Command::new("sh")
            .args(["-c", "kill $0 $1", signal, &id])
            .status()
            .unwrap();
        assert!(status.success(), "{signal}");
    }

    /// Waits until the process is stopped or killed, and returns the signal.
    fn wait_for_signal(&self) -> Option<i32> {
        let id = Pid::from_child(&self.0);
        let (_, status) = waitpid(Some(id), WaitOptions::UNTRACED).unwrap().unwrap();
        status.stopping_signal().or(status.terminating_signal())
    }

    /// Waits for the process to exit. Returns its exit code and the last line of stdout, which must
    /// be plain text.
    fn wait(self) -> (Option<i32>, String) {
        let (code, text) = self.wait_with_stdout();
        (code, text.lines().last().unwrap_or_default().to_owned())
    }

    fn wait_with_stdout(mut self) -> (Option<i32>, String) {
        let mut text = String::new();
        let mut stdout = self.0.stdout.take().unwrap();
        stdout.read_to_string(&mut text).unwrap();
        assert!(!text.contains('\u{1b}'), "{text}");
        (self.0.wait().unwrap().code(), text)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Starts a ten-minute run with the screen enabled.
fn start_long_run() -> (TestDir, Pty, Running) {
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED).replace("\"2s\"", "\"10m\""));
    let pty = Pty::new(80, 24);
    let running = pty.start(&mut dir.loadgen(&RUN));
    (dir, pty, running)
}

const RUN: [&str; 6] = ["run", "s.toml", "--out", "out", "--screen", "on"];
const INTERRUPTED: &str = "ABORTED interrupted; the report is partial";
const QUIT: &str = "ABORTED you stopped the run at ";

// After a key press, a signal or a hang-up, all terminal modes are restored and no output
// is lost.
// See https://github.com/vfarcic/dot-agent-deck/issues/1162
#[test]
fn interrupt_restores_terminal_and_prints_report_130() {
    let check = |trigger: &str| {
        let (dir, mut pty, running) = start_long_run();
        pty.wait_for_screen("[1 Overview]");
        pty.wait_for_screen("1 s of 10 min");
        match trigger.strip_prefix('-') {
            Some(_) => running.signal(trigger),
            None => pty.press(trigger),
        }
        let (code, last) = running.wait();
        let is_signal = trigger.starts_with('-');
        assert_eq!(code, Some(130), "{trigger}");
        assert!(
            last.starts_with(if is_signal { INTERRUPTED } else { QUIT }),
            "{trigger}: {last}"
        );
        // Messages that were buffered while the screen was active are printed afterwards.
        let after = pty.finish();
        assert_eq!(
            after.contains("interrupted: "),
            is_signal,
            "{trigger}: {after:?}"
        );
        assert!(
            after.contains("result: out/result.json"),
            "{trigger}: {after:?}"
        );
        assert!(dir.result().interrupted);
        assert_eq!(dir.result().reason, "interrupted; the report is partial");
    };
    std::thread::scope(|scope| {
        for trigger in ["q", "Q", "-INT", "-TERM", "-HUP"] {
            scope.spawn(move || check(trigger));
        }
    });
}

// Suspending the process releases the terminal, and resuming it redraws the whole screen.
// See https://github.com/vfarcic/dot-agent-deck/issues/1162
#[test]
fn suspend_restores_terminal_and_resume_redraws() {
    let check = |signal: &str, is_catchable: bool| {
        let (_dir, mut pty, running) = start_long_run();
        pty.wait_for_screen("1 s of 10 min");
        pty.press("2");
        pty.wait_for_screen("[2 ");
        for _ in 0..2 {
            running.signal(signal);
            assert_eq!(
                running.wait_for_signal(),
                Some(Signal::STOP.as_raw()),
                "{signal}"
            );
            if is_catchable {
                pty.assert_restored();
            }
            pty.clear_output();
            running.signal("-CONT");
            pty.wait_for_output(ENTER_SCREEN);
            pty.wait_for_screen(" of 10 min");
            pty.wait_for_screen("[2 ");
            pty.clear_output();
        }
        pty.press("Q");
        let (code, last) = running.wait();
        assert!(
            code == Some(130) && last.starts_with(QUIT),
            "{signal}: {last}"
        );
        pty.assert_restored();
    };
    std::thread::scope(|scope| {
        scope.spawn(move || check("-TSTP", true));
        scope.spawn(move || check("-STOP", false));
    });
}

// Signals that kill the process without a report also restore the terminal.
// See https://github.com/vfarcic/dot-agent-deck/issues/1162
#[test]
fn fatal_signals_restore_terminal() {
    for (name, signal) in [("-QUIT", Signal::QUIT), ("-ABRT", Signal::ABORT)] {
        let (_dir, mut pty, running) = start_long_run();
        pty.wait_for_screen("1 s of 10 min");
        running.signal(name);
        assert_eq!(running.wait_for_signal(), Some(signal.as_raw()), "{name}");
        pty.assert_restored();
    }
}

// Pasted text is not treated as key presses, and none of it is left for the next program
// to read.
// See https://github.com/vfarcic/dot-agent-deck/issues/1162
#[test]
fn pasted_text_is_discarded() {
    let (_dir, mut pty, running) = start_long_run();
    pty.wait_for_output("\u{1b}[?2004h");
    pty.wait_for_screen("1 s of 10 min");
    // This exceeds the terminal's input buffer.
    let pasted = "q2\rQ\n".repeat(3_000);
    pty.press(&format!("\u{1b}[200~{pasted}\u{1b}[201~"));
    pty.press("3");
    pty.wait_for_screen("[3 ");
    pty.wait_for_screen(" of 10 min");
    pty.press("Qrm everything\r");
    let (code, last) = running.wait();
    assert!(code == Some(130) && last.starts_with(QUIT), "{last}");
    pty.wait_for_output("\u{1b}[?2004l");
    assert_eq!(ioctl_fionread(&pty.secondary).unwrap(), 0);
    pty.finish();
}

// A panic in the screen does not end the run, but prevents a PASS. Only debug builds have the
// option that triggers one.
// See https://github.com/vfarcic/dot-agent-deck/issues/1162
#[cfg(debug_assertions)]
#[test]
fn screen_panic_restores_terminal_and_run_continues_3() {
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED).replace("\"2s\"", "\"4s\""));
    let mut pty = Pty::new(80, 24);
    pty.expects_panic = true;
    let mut arguments = RUN.to_vec();
    arguments.extend(["--screen-breaks-at", "2"]);
    let running = pty.start(&mut dir.loadgen(&arguments));
    let (code, last) = running.wait();
    assert_eq!(code, Some(3), "{last}");
    assert!(
        last.starts_with("OVERLOADED the load generator has a bug: ")
            && last.contains("injected panic"),
        "{last}"
    );
    assert_eq!(dir.result().run.window.until.as_seconds(), 4.0);
    let after = pty.finish();
    assert!(
        after.contains("injected panic in the dashboard"),
        "{after:?}"
    );
    assert!(after.contains("result: out/result.json"), "{after:?}");
}

// A closed terminal, which cannot be restored, does not affect the run.
// See https://github.com/vfarcic/dot-agent-deck/issues/1162
#[test]
fn closed_terminal_does_not_end_run_0() {
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED).replace("\"2s\"", "\"4s\""));
    let mut pty = Pty::new(80, 24);
    let running = pty.start(&mut dir.loadgen(&RUN));
    pty.wait_for_screen(" 1 s of 4 s");
    drop(pty);
    let (code, last) = running.wait();
    assert_eq!((code, &last[..5]), (Some(0), "PASS "), "{last}");
    assert!(!dir.result().interrupted);
}

// Writes to a stalled terminal block, but the result file must still be written.
#[test]
fn stalled_terminal_does_not_block_result_file() {
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
    let pty = Pty::stalled(200, 60);
    let running = pty.start(&mut dir.loadgen(&RUN));
    let wait_command = "until [ -e out/result.json ]; do sleep 0.1; done";
    let status = dir
        .shell(&format!("timeout 60 sh -c '{wait_command}'"))
        .status();
    assert!(status.unwrap().success(), "no result");
    assert_eq!(dir.result().fleet.enrolled, 5);
    drop(running);
}

#[test]
fn snapshot_key_saves_file_next_to_result() {
    let (dir, mut pty, running) = start_long_run();
    pty.wait_for_screen("1 s of 10 min");
    // The confirmation appears both in the current view and in the log.
    pty.press("s");
    pty.wait_for_screen("s.json is in out");
    pty.press("6");
    pty.wait_for_screen("out/snapshot-");
    pty.press("Q");
    running.wait();
    pty.finish();
    let names = dir.entries();
    let snapshot = names.iter().find(|name| name.contains("snapshot-"));
    let text = std::fs::read(dir.path(snapshot.unwrap())).unwrap();
    let snapshot: Snapshot = serde_json::from_slice(&text).unwrap();
    assert_eq!(snapshot.agents, 5);
}

// Uses two shards, each of which contributes part of the agent list.
#[test]
fn follows_agent_and_pauses_arrivals() {
    let scenario = scenario_expecting(ENROLLED).replace("\"2s\"", "\"10m\"");
    let dir = TestDir::with_scenario(&scenario.replace(
        "count = 5",
        "count = 5\narrival = { ramp = { over = \"8m\" } }",
    ));
    let mut pty = Pty::new(80, 24);
    let running = pty.start(&mut dir.loadgen(&[&RUN[..], &["--shards", "2"]].concat()));
    pty.wait_for_screen("1 s of 10 min");
    pty.press("4");
    pty.wait_for_screen("Agents: 5");
    // This agent is in the second shard.
    pty.press("/des-5\r");
    pty.wait_for_screen("Agents: 1 with /des-5");
    pty.press("\r");
    pty.wait_for_screen("Events of nodes-5");
    pty.press("/\u{7f}\u{7f}\u{7f}\u{7f}\u{7f}\u{7f}\r");
    pty.wait_for_screen("Agents: 5 ");
    pty.press("\r");
    pty.wait_for_screen("Events of nodes-1");
    pty.wait_for_screen("s sync: ok (");
    pty.press("p");
    pty.wait_for_screen("RAMP-UP PAUSED");
    pty.press("pQ");
    running.wait();
    pty.finish();
    let notes = dir.result().notes;
    let is_pause_note = |note: &String| note.starts_with("agent starts were paused manually at ");
    assert!(notes.iter().any(is_pause_note), "{notes:?}");
}

#[test]
fn fault_is_shown_live_and_in_replay() {
    let steps = r#"
        [[timeline]]
        at = "1s"
        do.inject = { name = "dark", fault = "partition", when = { node = ["nodes-1", "nodes-2"] }, lasts = "5m" }
    "#;
    let dir = TestDir::with_scenario(
        &(scenario_expecting(ENROLLED).replace("\"2s\"", "\"10m\"") + steps),
    );
    let mut pty = Pty::new(160, 24);
    let running = pty.start(&mut dir.loadgen(&RUN));
    pty.wait_for_screen("Timeline: 1 fault active");
    pty.wait_for_screen(" left  2 agents  portal unreachable");
    pty.press("3");
    pty.wait_for_screen("ACTIVE, 4 min");
    pty.press("1");
    pty.wait_for_screen(" left  2 agents  portal unreachable");
    pty.press("Q");
    running.wait();
    pty.finish();
    let mut pty = Pty::new(80, 24);
    let running = pty.start(&mut dir.loadgen(&["view", "out", "--screen", "on"]));
    pty.wait_for_screen("Timeline: no fault active");
    pty.wait_for_screen(" portal unreachable");
    pty.press("q");
    running.wait();
    pty.finish();
}

/// Runs until the live dashboard has shown each of `parts`, and then looks for them in the replay.
fn assert_shown_live_and_in_replay(scenario: &str, parts: &[&str]) {
    let dir = TestDir::with_scenario(&format!(
        "name = 's'\nduration = '10m'\n\
         population = [{{ name = 'nodes', count = 4, tempo = 0.02, node = {{ boot_time = '0s', task_cost = '1ms' }} }}]\n\
         portal.document = {{ release = '2026.11.1', agent_version = '1.4.0' }}\n{scenario}"
    ));
    let live = [&RUN[..], &["--shards", "2"]].concat();
    for arguments in [&live[..], &["view", "out", "--screen", "on"]] {
        let mut pty = Pty::new(80, 50);
        let running = pty.start(&mut dir.loadgen(arguments));
        for part in parts {
            pty.wait_for_screen(part);
        }
        pty.press("q");
        running.wait();
        pty.finish();
    }
}

#[test]
fn proxy_errors_and_titles_are_shown_live_and_in_replay() {
    let scenario = "\
        [[timeline]]\nat = '1s'\ndo.inject = { name = 'a', fault.page = 502, when.node = 'nodes-1', lasts = '5m' }\n\
        [[timeline]]\nat = '1s'\ndo.inject = { name = 'b', fault.page = 504, when.node = 'nodes-4', lasts = '5m' }\n\
        [[expect]]\ntitle = 'no twins'\nduplicate_identities.at_most = 0\n\
        [[expect]]\neach_agent = { after.outcome = 502, never.agent_version = '1.5.0', for = '1s' }\n";
    // Only the legend has a marker before the status.
    let parts = [
        "•HTTP 502 ",
        "•HTTP 504 ",
        " HTTP 502 from a proxy",
        " no twins: 0",
        " none of 1 agent ran 1.5.0 ",
    ];
    assert_shown_live_and_in_replay(scenario, &parts);
}

#[test]
fn wrong_responses_have_a_banner_live_and_in_replay() {
    let scenario = "\
        timeline = [{ at = '2s', do.inject = { name = 'x', fault.document = 'stale', lasts = '5m' } }]\n\
        check = [{ name = 'etag', that = 'headers.etag is defined' }]\n\
        expect = [{ enrolled.exactly = 'all' }]";
    assert_shown_live_and_in_replay(scenario, &[" STALE document", " FAILED checks so far"]);
}

// A replay shows the timeline as it was at the displayed second.
#[test]
fn timeline_is_shown_live_and_in_replay_0() {
    let steps = "[[timeline]]\nat = \"4s\"\ndo.revoke = { share = 1.0 }\n";
    let dir = TestDir::with_scenario(
        &(scenario_expecting(ENROLLED).replace("\"2s\"", "\"10m\"") + steps),
    );
    let mut pty = Pty::new(80, 24);
    let running = pty.start(&mut dir.loadgen(&RUN));
    pty.press("3");
    pty.wait_for_screen("Timeline: 0 of 1 begun, the next in ");
    pty.wait_for_screen("Timeline: 1 of 1 begun");
    pty.press("6");
    pty.wait_for_screen("timeline, 4 s: all agents are revoked: applied to all 5");
    // The filter also matches an agent's state.
    pty.press("4/revoked\r");
    pty.wait_for_screen("Agents: 5 with /revoked");
    pty.press("Q");
    running.wait();
    pty.finish();
    let mut pty = Pty::new(80, 24);
    let running = pty.start(&mut dir.loadgen(&["view", "out", "--screen", "on"]));
    pty.press("3");
    pty.wait_for_screen("Timeline: 1 of 1 begun");
    pty.press("\u{1b}[H");
    pty.wait_for_screen("Timeline: 0 of 1 begun, the next in 3 s");
    pty.press("q");
    running.wait();
    pty.finish();
}

#[test]
fn redraws_after_resize() {
    let (_dir, mut pty, running) = start_long_run();
    pty.wait_for_screen("[1 Overview]");
    pty.resize(40, 12);
    pty.wait_for_screen(" 1-6 Tab i e p f s q Q  ? help");
    pty.resize(200, 60);
    pty.wait_for_screen("i inject fault  e end faults");
    pty.press("Q");
    running.wait();
    pty.finish();
}

/// The ways to display a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DisplayMode {
    Lines,
    Logs,
    Screen,
    Nowhere,
}

/// Runs against a portal that treats each agent alike. It delays the first sync by over three
/// seconds, drops the second response, rejects the third, and then sends a `Retry-After` that
/// outlasts the run.
///
/// Returns the exit code, the last line if stdout was captured, and the result.
fn run_scripted(mode: DisplayMode) -> (Option<i32>, Option<String>, RunResult) {
    let dir = TestDir::new();
    let portal = Portal::plain();
    let share = r#"share = { endpoint = "sync", outcome = "ok", at_least = 0.9 }"#;
    dir.write(
        "s.toml",
        scenario_expecting(share).replace("\"2s\"", "\"9s\""),
    );
    dir.write("tokens", portal.tokens(5));
    let syncs = Mutex::new(BTreeMap::<String, u64>::new());
    let proxy = Proxy::start(portal.address(), move |_, request| {
        if request.endpoint() != "sync" {
            return ProxyAction::Forward;
        }
        let retry_after = "text/plain\r\nretry-after: 60";
        let agent = request.header("pbx-agent-id").unwrap().to_owned();
        let mut syncs = syncs.lock().unwrap();
        let count = syncs.entry(agent).or_default();
        *count += 1;
        match *count {
            1 => ProxyAction::Delay(SYNC_DELAY),
            2 => ProxyAction::DropResponse,
            3 => ProxyAction::Respond(Message::response(503, "text/plain", "")),
            _ => ProxyAction::Respond(Message::response(429, retry_after, "")),
        }
    });
    let mut arguments = vec!["run", "s.toml", "--out", "out", "--tokens", "tokens"];
    arguments.extend(["--portal", &proxy.url]);
    let screen = [
        "--screen",
        if mode == DisplayMode::Screen {
            "on"
        } else {
            "off"
        },
    ];
    arguments.extend(screen);
    if mode == DisplayMode::Logs {
        arguments.extend(["--log", "info", "--log-format", "json"]);
    }
    let mut command = dir.loadgen(&arguments);
    let (code, last) = match mode {
        DisplayMode::Lines | DisplayMode::Logs => {
            let output = RunningProcess::start(&mut command).wait();
            let last = output.stdout.lines().last().map(str::to_owned);
            (output.status.code(), last)
        }
        DisplayMode::Screen => {
            let pty = Pty::new(80, 24);
            let (code, last) = pty.start(&mut command).wait();
            pty.finish();
            (code, Some(last))
        }
        DisplayMode::Nowhere => {
            command.stdout(Stdio::null()).stderr(Stdio::null());
            (command.status().unwrap().code(), None)
        }
    };
    (code, last, dir.result())
}

const SYNC_DELAY: Duration = Duration::from_millis(3_500);

// The display mode does not affect the samples, the verdict or the exit code.
// See https://github.com/hatoo/oha/issues/857
// See https://github.com/goss-org/goss/issues/1109
// Each request is exactly one sample, even if it spans three progress updates.
// See https://github.com/scylladb/scylla-bench/issues/46
// See https://github.com/wg/wrk/issues/438
// See https://github.com/artilleryio/artillery/issues/415
#[test]
fn display_mode_does_not_affect_result() {
    let modes = [
        DisplayMode::Lines,
        DisplayMode::Logs,
        DisplayMode::Screen,
        DisplayMode::Nowhere,
    ];
    let runs = std::thread::scope(|scope| {
        let run = |mode| scope.spawn(move || run_scripted(mode));
        modes.map(run).map(|run| run.join().unwrap())
    });
    let fast_outcomes = [
        Outcome::StaleConnection,
        Outcome::Status5xx,
        Outcome::Problem(protocol::problem::ProblemCode::TooManyRequests),
    ];
    for (mode, (code, last, result)) in modes.into_iter().zip(&runs) {
        assert_counters_consistent(result);
        let expected = "FAIL only 25 % of syncs succeeded (expected 90 %)";
        assert_eq!(*code, Some(1), "{mode:?}");
        assert_eq!(result.exit_code, 1, "{mode:?}");
        // The incident that follows depends on the machine's timing.
        let last = last.as_deref().unwrap_or(expected).get(..expected.len());
        assert_eq!(last, Some(expected), "{mode:?}");
        let mut samples = 0;
        for (endpoint, outcome, cell) in result.samples.cells() {
            let context = format!("{mode:?}: {endpoint} {outcome}: {cell:?}");
            assert_eq!((cell.count, cell.service.count()), (5, 5), "{context}");
            assert_eq!(cell.response.count(), 5, "{context}");
            samples += cell.count;
        }
        assert_eq!(samples, 25, "{mode:?}");
        assert_eq!(result.samples.lateness.count(), 25, "{mode:?}");
        assert_eq!(result.account, runs[0].2.account, "{mode:?}");
        let sync = |outcome| result.samples.cell(Endpoint::Sync, outcome).unwrap();
        let threshold = Micros::from_ms(3_400);
        assert_eq!(sync(Outcome::Ok).service.count_within(threshold), 0);
        for outcome in fast_outcomes {
            assert_eq!(sync(outcome).service.count_within(threshold), 5, "{mode:?}");
        }
    }
}

/// The screen is enabled by default if stdout and stderr are a terminal. The report is printed
/// after the screen closes.
#[test]
fn screen_is_default_on_capable_terminals() {
    let cases = [
        (&["--ascii"][..], "xterm", true),
        (&["--screen", "off"], "xterm", false),
        (&[], "dumb", false),
        (&["--screen", "on"], "dumb", false),
    ];
    let check = |(extra, term, is_shown): (&[&str], &str, bool)| {
        let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
        let mut pty = Pty::new(80, 24);
        let mut arguments = vec!["run", "s.toml", "--out", "out"];
        arguments.extend(extra);
        let mut command = dir.loadgen(&arguments);
        command
            .env("TERM", term)
            .stdout(Stdio::from(pty.secondary.try_clone().unwrap()))
            .stderr(Stdio::from(pty.secondary.try_clone().unwrap()));
        let mut running = Running(command.spawn().unwrap());
        drop(command);
        assert_eq!(running.0.wait().unwrap().code(), Some(0));
        pty.wait_for_output("PASS 1 expectation passed");
        let before_pass = pty.text.split("PASS 1").next().unwrap();
        assert_eq!(
            before_pass.contains(LEAVE_SCREEN),
            is_shown,
            "{extra:?} {term}: {before_pass:?}"
        );
        if is_shown {
            assert!(pty.text.is_ascii(), "{:?}", pty.text);
            pty.finish();
        } else {
            assert!(!pty.text.contains('\u{1b}'), "{:?}", pty.text);
        }
    };
    std::thread::scope(|scope| {
        for case in cases {
            scope.spawn(move || check(case));
        }
    });
}

// Without a screen too, a hang-up ends the run with a report.
// See https://github.com/artilleryio/artillery/issues/3406
#[test]
fn hangup_ends_run_with_report_130() {
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED).replace("\"2s\"", "\"10m\""));
    let mut process = dir.start(&[]);
    process.wait_for_line("5 s of 10 min:");
    // Both the kernel and the shell send SIGHUP, so the second one must not force an immediate
    // exit.
    process.signal("-HUP");
    process.signal("-HUP");
    let output = process.wait();
    assert_eq!(output.assert_verdict(130, "ABORTED"), INTERRUPTED);
    assert!(
        !output.stderr.contains("reporting immediately"),
        "{output:#?}"
    );
    assert!(dir.result().interrupted);
}

#[test]
fn ignored_sighup_does_not_end_run_0() {
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED).replace("\"2s\"", "\"6s\""));
    let program = env!("CARGO_BIN_EXE_loadgen");
    let line = format!("trap '' HUP; exec {program} run s.toml --out out");
    let mut process = RunningProcess::start(&mut dir.shell(&line));
    process.wait_for_line("5 s of 6 s:");
    process.signal("-HUP");
    process.wait().assert_verdict(0, "PASS");
}

/// Completes a run and opens its replay on a terminal.
fn start_replay(columns: u16, rows: u16) -> (TestDir, Pty, Running) {
    let dir = TestDir::with_scenario(&scenario_expecting(ENROLLED));
    dir.run(&["--seed", "7"]).assert_verdict(0, "PASS");
    let pty = Pty::new(columns, rows);
    let running = pty.start(&mut dir.loadgen(&["view", "out", "--screen", "on"]));
    (dir, pty, running)
}

#[test]
fn replay_starts_paused_at_end() {
    let (_dir, mut pty, running) = start_replay(80, 24);
    pty.wait_for_screen("PAUSED 2 s of 2 s");
    pty.wait_for_screen("Expectations: PASS 1 expectation passed");
    pty.wait_for_screen("all agents are enrolled");
    pty.press(" ");
    pty.wait_for_screen("PLAYING 1 s of 2 s");
    // Playback pauses at the end.
    pty.wait_for_screen("PAUSED 2 s of 2 s");
    pty.press("\u{1b}[H");
    pty.wait_for_screen("PAUSED 1 s of 2 s");
    pty.press("\u{1b}[C?");
    pty.wait_for_screen("play and pause");
    // The first key only closes the help, and the second takes effect.
    pty.press("66\u{1b}[5~");
    pty.wait_for_screen("seed    7");
    pty.press("q");
    let (code, last) = running.wait();
    assert_eq!((code, last.as_str()), (Some(0), ""));
    assert_eq!(pty.finish(), "");
}

#[test]
fn interrupting_replay_restores_terminal() {
    for signal in ["-INT", "-TERM", "-HUP"] {
        let (_dir, mut pty, running) = start_replay(40, 12);
        pty.wait_for_screen("PAUSED");
        running.signal(signal);
        assert_eq!(running.wait().0, Some(130), "{signal}");
        assert_eq!(pty.finish(), "");
    }
}
