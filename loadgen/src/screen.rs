//! The terminal dashboard of a live or finished run: when to show it, its draw loop and its key
//! handling.
//!
//! The live dashboard has its own thread, so that a slow terminal delays neither agents nor
//! interrupts. If the terminal disappears or the dashboard panics, the run continues without it.

mod injection;
#[cfg(test)]
mod pictures;

use std::io::{self, IsTerminal as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use agent_drive::files::{Durability, replace};
use fleet::live::FaultControl;
use fleet::live::run::{DashboardRequest, Interrupt, Run};
use fleet_cli::output::{self, print_diagnostic};
use results::snapshot::Snapshot;
use results::{Dashboard, RunResult, replay};
use scenario::Scenario;
use tokio::sync::watch;
use tokio::time::Instant;
use tui::{FaultRequest, InjectionError, Input, Replay, Screen, Terminal, Theme, UserCommand};

use crate::cli::{ScreenChoice, ScreenOptions, TerminalOptions};
use crate::faults::{self, FaultTracker};

/// The minimum time between redraws, and the maximum time between polls for updates.
const REDRAW_INTERVAL: Duration = Duration::from_millis(250);
/// The name of the dashboard thread. Benchmarks use it to find the thread's CPU time.
const THREAD_NAME: &str = "screen";

/// Whether to show the dashboard, and in which style.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ScreenConfig {
    choice: ScreenChoice,
    is_dumb: bool,
    style: Theme,
}

impl ScreenConfig {
    pub(crate) fn new(options: &ScreenOptions, terminal: &TerminalOptions) -> Self {
        Self {
            choice: options.screen,
            is_dumb: terminal.is_dumb(),
            style: Theme {
                color: terminal.has_colors(),
                ascii: options.ascii,
            },
        }
    }

    pub(crate) fn style(&self) -> Theme {
        self.style
    }

    /// Takes over the terminal if the dashboard is enabled. A failure is reported only with
    /// `--screen on`.
    fn terminal(&self) -> Option<Terminal> {
        let all_terminals = io::stdout().is_terminal() && io::stderr().is_terminal();
        if !self.is_enabled(all_terminals) {
            return None;
        }
        Terminal::acquire(io::stderr())
            .inspect_err(|error| {
                if self.choice == ScreenChoice::On {
                    print_diagnostic(&format!("screen: cannot use stderr: {error}"));
                }
            })
            .ok()
    }

    fn is_enabled(&self, all_terminals: bool) -> bool {
        match self.choice {
            ScreenChoice::Off => false,
            ScreenChoice::On => !self.is_dumb,
            ScreenChoice::Auto => !self.is_dumb && all_terminals,
        }
    }
}

/// Starts the dashboard thread for a live run, if the dashboard is enabled and a terminal is
/// available.
pub(crate) fn spawn_live(
    config: ScreenConfig,
    run: &Run,
    out: &Path,
    panic_at: Option<Duration>,
) -> Option<JoinHandle<()>> {
    let terminal = config.terminal()?;
    let mut screen = Screen::new(config.style);
    let scenario = run.running_scenario();
    screen.set_outline(faults::outline(&scenario));
    let fault_control = run.fault_control();
    screen.offer_faults(match &fault_control {
        Ok(_) => Ok(injection::choices(&scenario)),
        Err(reason) => Err(InjectionError::Rejected(reason.to_string())),
    });
    let live = LiveSource {
        snapshots: run.snapshots(),
        details: run.dashboard(),
        faults: FaultTracker::new(Arc::clone(&scenario)),
        scenario,
        fault_control: fault_control.ok(),
        controls: run.dashboard_requests(),
        interrupt: run.interrupt(),
        out: out.to_owned(),
        panic_at,
    };
    output::start_buffering();
    let builder = std::thread::Builder::new().name(THREAD_NAME.to_owned());
    let panics = run.panic_log();
    let spawned = builder.spawn(move || {
        panics.attach();
        // Must be dropped after the terminal, or the buffered lines would disappear with the
        // alternate screen.
        let _output_guard = OutputGuard;
        // The run continues even if the dashboard fails.
        let _ = event_loop(terminal, screen, live);
    });
    match spawned {
        Ok(thread) => Some(thread),
        Err(error) => {
            output::stop_buffering();
            print_diagnostic(&format!("screen: cannot start its thread: {error}"));
            None
        }
    }
}

/// Replays a finished run until a key or `stop` ends it. Returns `false` if the dashboard is
/// disabled or unavailable.
pub(crate) fn replay_result(
    config: ScreenConfig,
    result: &RunResult,
    log: &[String],
    stop: &Arc<AtomicBool>,
) -> bool {
    let Some(terminal) = config.terminal() else {
        return false;
    };
    let (mut screen, mut replay) = load_replay(config.style, result);
    log.iter().for_each(|line| screen.log(line));
    replay.show(&mut screen);
    let source = ReplaySource {
        replay,
        polled_at: Instant::now(),
        stop: Arc::clone(stop),
    };
    // An error means that the terminal is gone, so it cannot be reported.
    let _ = event_loop(terminal, screen, source);
    true
}

/// A screen with a finished run's faults, and the replay that supplies its snapshots.
fn load_replay(style: Theme, result: &RunResult) -> (Screen, Replay) {
    let mut screen = Screen::for_replay(style);
    // A result whose scenario this version cannot parse is shown without faults and titles.
    if let Ok(scenario) = Scenario::of_run(&result.run) {
        screen.set_outline(faults::outline(&scenario));
        screen.set_faults(faults::of_result(scenario, result));
    }
    screen.set_findings(&result.details.findings);
    let mut details = Dashboard::of_result(result);
    details.sentences = result.details.sentences();
    details.captions.clone_from(&result.details.captions);
    screen.set_details(details);
    (screen, Replay::new(replay::snapshots(result)))
}

/// Sends output to stderr again when dropped.
struct OutputGuard;

impl Drop for OutputGuard {
    fn drop(&mut self) {
        output::stop_buffering();
    }
}

/// The data source of a dashboard.
trait Source {
    /// Carries out a user command that affects more than the display, and shows its outcome on
    /// `screen`.
    fn handle_command(&mut self, command: UserCommand, screen: &mut Screen);

    /// Responds to the fault dialog. Only a live run offers it.
    fn handle_fault_request(&mut self, _: FaultRequest, _: &mut Screen) {}

    /// Passes any new data to `screen`.
    fn poll(&mut self, screen: &mut Screen) -> SourceStatus;
}

/// The result of polling a source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SourceStatus {
    Unchanged,
    Updated,
    /// The source has ended.
    Finished,
}

/// Handles keys and redraws on changes until the source ends.
fn event_loop(
    mut terminal: Terminal,
    mut screen: Screen,
    mut source: impl Source,
) -> io::Result<()> {
    let mut next_draw = Instant::now();
    let mut size = terminal.size()?;
    let mut needs_redraw = true;
    loop {
        let now = Instant::now();
        if needs_redraw && now >= next_draw {
            terminal.draw(&screen)?;
            next_draw = now + REDRAW_INTERVAL;
            needs_redraw = false;
        }
        let wait = if needs_redraw {
            next_draw - now
        } else {
            REDRAW_INTERVAL
        };
        for input in terminal.inputs(wait)? {
            needs_redraw = true;
            match input {
                Input::Key(key) => {
                    if let Some(command) = screen.press(key) {
                        source.handle_command(command, &mut screen);
                    }
                }
                Input::Paste(paste) => screen.paste(&paste),
            }
            if let Some(request) = screen.take_fault_request() {
                source.handle_fault_request(request, &mut screen);
            }
        }
        match source.poll(&mut screen) {
            SourceStatus::Unchanged => {}
            SourceStatus::Updated => needs_redraw = true,
            SourceStatus::Finished => return Ok(()),
        }
        let size_now = terminal.size()?;
        needs_redraw |= std::mem::replace(&mut size, size_now) != size_now || terminal.is_stale();
    }
}

/// The source for a run in progress.
struct LiveSource {
    snapshots: watch::Receiver<Snapshot>,
    details: watch::Receiver<Dashboard>,
    scenario: Arc<Scenario>,
    faults: FaultTracker,
    fault_control: Option<FaultControl>,
    controls: watch::Sender<DashboardRequest>,
    interrupt: watch::Sender<Interrupt>,
    out: PathBuf,
    panic_at: Option<Duration>,
}

impl Source for LiveSource {
    fn handle_command(&mut self, command: UserCommand, screen: &mut Screen) {
        match command {
            UserCommand::Quit => {
                self.stop(Interrupt::Gently);
                screen.show_message("waiting for the requests in flight; Q stops at once");
            }
            UserCommand::QuitAtOnce => self.stop(Interrupt::AtOnce),
            UserCommand::SnapshotNow => screen.show_message(&self.save_snapshot()),
            UserCommand::HoldArrivals => {
                self.controls
                    .send_modify(|controls| controls.held = !controls.held);
            }
            // Replay commands do not apply to a live run.
            UserCommand::Replay(_) => {}
        }
    }

    fn handle_fault_request(&mut self, request: FaultRequest, screen: &mut Screen) {
        let now = self.snapshots.borrow().at;
        if let Some(control) = &self.fault_control
            && let Some(changed) = injection::respond(request, control, &self.scenario, now, screen)
        {
            screen.set_outline(faults::outline(&changed));
            self.faults = FaultTracker::new(Arc::clone(&changed));
            self.scenario = changed;
        }
    }

    fn poll(&mut self, screen: &mut Screen) -> SourceStatus {
        let mut status = SourceStatus::Unchanged;
        let requested_agents = screen.agents_query();
        self.controls.send_if_modified(|controls| {
            let is_new = controls.agents != requested_agents;
            controls.agents = requested_agents;
            is_new
        });
        match self.snapshots.has_changed() {
            Err(_) => return SourceStatus::Finished,
            Ok(false) => {}
            Ok(true) => {
                status = SourceStatus::Updated;
                self.panic_if_requested();
                let snapshot = self.snapshots.borrow_and_update().clone();
                if let Some(faults) = self.faults.update(&snapshot.timeline) {
                    screen.set_faults(faults);
                }
                screen.set_details(self.details.borrow().clone());
                screen.update(snapshot);
            }
        }
        for line in output::take_new_lines() {
            status = SourceStatus::Updated;
            screen.log(&line);
        }
        if *self.interrupt.borrow() != Interrupt::No {
            screen.set_ending();
        }
        status
    }
}

impl LiveSource {
    /// Unlike a signal, a key prints no line, because it is the normal end of an experiment.
    fn stop(&self, level: Interrupt) {
        self.interrupt
            .send_modify(|current| *current = level.max(*current));
    }

    /// Writes the latest snapshot to the output directory. Returns a short status message.
    fn save_snapshot(&self) -> String {
        let snapshot = self.snapshots.borrow().clone();
        let seconds = snapshot.at.as_seconds().floor();
        let name = format!("snapshot-{seconds}s.json");
        let file = self.out.join(&name);
        agent_drive::secrets::add_own_path(&file);
        let text = snapshot.to_text() + "\n";
        match replace(&file, 0o666, text.as_bytes(), Durability::ProgramEnd) {
            Ok(()) => {
                print_diagnostic(&format!("snapshot: {}", file.display()));
                format!("{name} is in {}", self.out.display())
            }
            Err(error) => {
                print_diagnostic(&format!(
                    "{}: the snapshot was not written: {error}",
                    file.display()
                ));
                format!("no snapshot: {error}: {}", file.display())
            }
        }
    }

    /// Panics at the time given by `--screen-breaks-at`, for tests.
    fn panic_if_requested(&self) {
        let at = Duration::from(self.snapshots.borrow().at);
        assert!(
            self.panic_at.is_none_or(|panic_at| at < panic_at),
            "injected panic in the dashboard"
        );
    }
}

/// The source for a finished run.
struct ReplaySource {
    replay: Replay,
    polled_at: Instant,
    /// Set by a quit key or a signal to end the replay.
    stop: Arc<AtomicBool>,
}

impl Source for ReplaySource {
    fn handle_command(&mut self, command: UserCommand, _: &mut Screen) {
        match command {
            UserCommand::Quit | UserCommand::QuitAtOnce => self.stop.store(true, Ordering::Relaxed),
            // The result file already has every snapshot, and no more agents start.
            UserCommand::SnapshotNow | UserCommand::HoldArrivals => {}
            UserCommand::Replay(key) => self.replay.press(key),
        }
    }

    fn poll(&mut self, screen: &mut Screen) -> SourceStatus {
        if self.stop.load(Ordering::Relaxed) {
            return SourceStatus::Finished;
        }
        let now = Instant::now();
        self.replay.advance(now - self.polled_at);
        self.polled_at = now;
        if self.replay.show(screen) {
            SourceStatus::Updated
        } else {
            SourceStatus::Unchanged
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dashboard_requires_capable_terminal() {
        use ScreenChoice::{Auto, Off, On};
        // Each row has the choice, `is_dumb`, whether stdout and stderr are terminals, and the
        // expected result.
        let rows = [
            (Auto, false, true, true),
            (Auto, false, false, false),
            (Auto, true, true, false),
            (On, false, false, true),
            (On, true, true, false),
            (Off, false, true, false),
        ];
        for (choice, is_dumb, all_terminals, expected) in rows {
            let style = Theme {
                color: true,
                ascii: false,
            };
            let config = ScreenConfig {
                choice,
                is_dumb,
                style,
            };
            assert_eq!(config.is_enabled(all_terminals), expected, "{config:?}");
        }
    }
}
