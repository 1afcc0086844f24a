//! The dashboard's state: the received data, the selected view and the key handling. This module
//! has no I/O and no clock.

use std::collections::VecDeque;

use ratatui::Frame;
use results::Dashboard;
use results::diagnosis::{Finding, INCIDENTS_SHOWN};
use results::population::AgentQuery;
use results::snapshot::{Arrivals, Snapshot};
use results::summary::finding_title;

use crate::fault::Fault;
use crate::fault_dialog::{FaultChoice, FaultDialog, FaultPreview, FaultRequest, InjectionError};
use crate::history::History;
use crate::key::Key;
use crate::outline::Outline;
use crate::paste::Paste;
use crate::text::Scroll;
use crate::theme::Theme;
use crate::trend::Trend;
use crate::views::{self, AgentBrowser, KeyHints, View};

/// The maximum number of log lines.
pub(crate) const LOG_LINES_MAX: usize = 1_000;
/// The number of rows that Page Up and Page Down scroll.
const PAGE: usize = 10;
/// How long the status bar shows a message, in seconds of the run. The next key clears it earlier.
const MESSAGE_SECONDS: u8 = 5;

/// A user's command that the caller must carry out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UserCommand {
    /// Stop after the requests in flight.
    Quit,
    /// Stop immediately.
    QuitAtOnce,
    /// Save the current snapshot to a file.
    SnapshotNow,
    /// Pause or resume starting new agents.
    HoldArrivals,
    /// A playback key, to be passed to the replay.
    Replay(Key),
}

/// The state of the dashboard.
#[derive(Debug, Clone)]
pub struct Screen {
    theme: Theme,
    key_hints: &'static KeyHints,
    view: View,
    /// The scroll position of the help, if it is open.
    help: Option<Scroll>,
    /// The list of the fault dialog, or the reason why this run takes no faults.
    fault_choices: Result<Vec<FaultChoice>, InjectionError>,
    fault_dialog: Option<FaultDialog>,
    /// The request of the latest key.
    fault_request: Option<FaultRequest>,
    /// The label before the time in the title bar, such as `ENDING` or `PAUSED`.
    status: String,
    /// A message that replaces the key hints, with its remaining seconds.
    message: Option<(String, u8)>,
    browser: AgentBrowser,
    /// The scroll position of each view.
    scrolls: [Scroll; View::ALL.len()],
    log: VecDeque<String>,
    /// Whether the log belongs to the end of the run, and is hidden until a replay gets there.
    hide_log_until_end: bool,
    /// Each finding with its title. They are shown at the end of the run.
    findings: Vec<String>,
    outline: Outline,
    data: RunData,
    /// The data to show while the display is frozen. The log stays live, because it reports the
    /// effects of keys.
    frozen: Option<Box<RunData>>,
}

/// The latest snapshot, the history and the faults.
#[derive(Debug, Clone, Default)]
pub(crate) struct RunData {
    pub(crate) now: Snapshot,
    pub(crate) history: History,
    trend: Trend,
    details: Dashboard,
    faults: Vec<Fault>,
}

impl Screen {
    /// An empty screen for a live run.
    pub fn new(theme: Theme) -> Self {
        Screen::with_keys(theme, &views::RUN_KEYS)
    }

    /// An empty screen for a finished run, with the playback keys.
    pub fn for_replay(theme: Theme) -> Self {
        Screen {
            hide_log_until_end: true,
            fault_choices: Err(InjectionError::Replay),
            ..Screen::with_keys(theme, &views::REPLAY_KEYS)
        }
    }

    fn with_keys(theme: Theme, key_hints: &'static KeyHints) -> Self {
        Screen {
            theme,
            key_hints,
            view: View::Overview,
            help: None,
            fault_choices: Err(InjectionError::Unsupported),
            fault_dialog: None,
            fault_request: None,
            status: String::new(),
            message: None,
            browser: AgentBrowser::default(),
            scrolls: Default::default(),
            log: VecDeque::new(),
            hide_log_until_end: false,
            findings: Vec::new(),
            outline: Outline::default(),
            data: RunData::default(),
            frozen: None,
        }
    }

    /// Adds the next second's snapshot.
    pub fn update(&mut self, snapshot: Snapshot) {
        self.data.history.push(&snapshot);
        let statuses = &self.data.details.error_statuses;
        self.data.trend.push(&snapshot, statuses);
        if let Some(page) = &snapshot.agents_shown {
            self.browser.update(page);
        }
        self.data.now = snapshot;
        self.message = self.message.take().and_then(|(message, seconds)| {
            let remaining = seconds.checked_sub(1)?;
            Some((message, remaining))
        });
    }

    /// Replaces the run's faults. Each is displayed from its start on, so a replay sets them once.
    pub fn set_faults(&mut self, mut faults: Vec<Fault>) {
        for fault in &mut faults {
            fault.name = strip_controls(&fault.name);
            fault.effect = strip_controls(&fault.effect);
            fault.summary = strip_controls(&fault.summary);
        }
        faults.sort_by_key(|fault| fault.window.from);
        self.data.faults = faults;
    }
    pub fn set_outline(&mut self, outline: Outline) {
        self.outline = outline;
    }

    /// Call it before [`Self::update`], which divides the snapshot's errors by these statuses.
    pub fn set_details(&mut self, details: Dashboard) {
        self.data.details = details;
    }
    pub fn set_findings(&mut self, findings: &[Finding]) {
        let text = |it: &Finding| strip_controls(&format!("{}: {}", finding_title(it), it.text));
        let (incidents, others): (Vec<_>, Vec<_>) =
            findings.iter().partition(|it| it.kind.is_incident());
        let hidden = incidents.len().saturating_sub(INCIDENTS_SHOWN);
        let shown = incidents.into_iter().take(INCIDENTS_SHOWN).map(text);
        self.findings = shown
            .chain((hidden > 0).then(|| format!("more incidents in the report: {hidden}")))
            .chain(others.into_iter().map(text))
            .collect();
    }

    /// Appends a log line, without its control characters and escape sequences.
    pub fn log(&mut self, line: &str) {
        if self.log.len() == LOG_LINES_MAX {
            self.log.pop_front();
        }
        self.log.push_back(strip_controls(line));
    }

    /// Discards all snapshots.
    pub fn clear(&mut self) {
        self.data = RunData {
            faults: std::mem::take(&mut self.data.faults),
            details: std::mem::take(&mut self.data.details),
            ..RunData::default()
        };
    }

    /// Shows that the run is ending. There may be no further snapshots.
    pub fn set_ending(&mut self) {
        self.set_status("ENDING");
    }

    /// Sets the label before the time in the title bar.
    pub fn set_status(&mut self, status: &str) {
        status.clone_into(&mut self.status);
    }

    /// Shows the result of a key in the status bar of every view.
    pub fn show_message(&mut self, text: &str) {
        self.message = Some((strip_controls(text), MESSAGE_SECONDS));
    }

    /// The query to send to the fleet while the Agents view is open.
    pub fn agents_query(&self) -> Option<AgentQuery> {
        (self.view == View::Agents).then(|| self.browser.query())
    }

    /// Sets the list of the fault dialog, or the reason why this run takes no faults.
    pub fn offer_faults(&mut self, choices: Result<Vec<FaultChoice>, InjectionError>) {
        self.fault_choices = choices;
    }

    /// Call it after each key.
    pub fn take_fault_request(&mut self) -> Option<FaultRequest> {
        self.fault_request.take()
    }

    /// Shows what the dialog's text would do, or why it was rejected.
    pub fn describe_fault(&mut self, response: Result<FaultPreview, InjectionError>) {
        if let Some(dialog) = &mut self.fault_dialog {
            dialog.response = Some(response);
        }
    }
    pub fn close_fault_dialog(&mut self) {
        self.fault_dialog = None;
    }

    /// Handles a key, and returns a command if the caller must act.
    pub fn press(&mut self, key: Key) -> Option<UserCommand> {
        self.message = None;
        if let Some(help) = self.help.take() {
            // The help consumes all keys while it is open.
            if apply_scroll_key(&help, key) {
                self.help = Some(help);
            }
            return None;
        }
        if let Some(dialog) = &mut self.fault_dialog {
            match key {
                Key::Escape => self.close_fault_dialog(),
                key => self.fault_request = dialog.press(key),
            }
            return None;
        }

        // While the user types a filter, letters are text instead of commands.
        if self.view == View::Agents && self.browser.is_typing() && self.press_in_browser(key) {
            return None;
        }

        let is_replay = self.key_hints.is_replay();
        match key {
            Key::Char('q') => return Some(UserCommand::Quit),
            Key::Char('Q') => return Some(UserCommand::QuitAtOnce),
            Key::Char('s') if !is_replay => return Some(UserCommand::SnapshotNow),
            Key::Char('p') if !is_replay => return self.toggle_arrivals(),
            Key::Char('i' | 'e') => self.press_fault_key(key),
            Key::Char('?') => self.help = Some(Scroll::default()),
            Key::Char('f') => {
                self.frozen = match self.frozen {
                    Some(_) => None,
                    None => Some(Box::new(self.data.clone())),
                };
            }
            Key::Char(' ' | '+' | '=' | '-') | Key::Left | Key::Right | Key::Home | Key::End
                if is_replay =>
            {
                return Some(UserCommand::Replay(key));
            }
            key if self.view == View::Agents && self.press_in_browser(key) => {}
            Key::Char(digit) => self.view = View::from_key(digit).unwrap_or(self.view),
            Key::Tab => self.view = self.view.next(1),
            Key::BackTab => self.view = self.view.next(View::ALL.len() - 1),
            // The log scrolls from the bottom, where its newest line is.
            key if self.view == View::Log => {
                apply_scroll_key(self.scroll(), reverse_scroll_key(key));
            }
            key => {
                apply_scroll_key(self.scroll(), key);
            }
        }
        None
    }

    /// Enters a paste into the open text field. Call [`Self::take_fault_request`] afterwards.
    pub fn paste(&mut self, paste: &Paste) {
        self.message = None;
        if let Some(dialog) = &mut self.fault_dialog {
            self.fault_request = dialog.paste(paste);
            return;
        }
        if self.view == View::Agents && self.browser.is_typing() {
            if let Err(error) = self.browser.paste(paste) {
                self.show_message(&error.to_string());
            }
            return;
        }

        self.show_message(match self.fault_choices {
            Ok(_) => "pasted text ignored; to paste a fault, press i first",
            Err(_) => "pasted text ignored",
        });
    }

    fn press_fault_key(&mut self, key: Key) {
        match self.fault_choices.clone() {
            Err(error) => self.show_message(&error.to_string()),
            Ok(_) if key == Key::Char('e') => self.fault_request = Some(FaultRequest::EndAll),
            Ok(choices) => {
                self.fault_dialog = FaultDialog::new(&choices);
                self.fault_request = self.fault_dialog.as_ref().map(FaultDialog::preview_request);
            }
        }
    }

    /// Pauses or resumes arrivals, unless all agents have started.
    fn toggle_arrivals(&mut self) -> Option<UserCommand> {
        match self.data.now.arrivals {
            Arrivals::GoOn | Arrivals::Held => Some(UserCommand::HoldArrivals),
            Arrivals::Over => {
                self.show_message("all agents have started; nothing to pause");
                None
            }
        }
    }

    fn press_in_browser(&mut self, key: Key) -> bool {
        let displayed = self.frozen.as_deref().unwrap_or(&self.data);
        !views::has_histories(&displayed.now)
            && self.browser.press(key, displayed.now.agents_shown.as_ref())
    }

    fn scroll(&self) -> &Scroll {
        &self.scrolls[self.view as usize]
    }

    /// Draws the screen at the frame's size.
    pub fn draw(&self, frame: &mut Frame<'_>) {
        let area = frame.area();
        views::draw(&self.scene(), frame.buffer_mut(), area);
        self.theme.finish(frame.buffer_mut());
    }

    /// The fleet's states and request counts as plain text, for output without a terminal.
    pub fn text_summary(&self) -> Vec<String> {
        views::text_summary(&self.scene())
    }

    fn scene(&self) -> views::Scene<'_> {
        static EMPTY_LOG: VecDeque<String> = VecDeque::new();
        let displayed = self.frozen.as_deref().unwrap_or(&self.data);
        let is_log_hidden = self.hide_log_until_end && displayed.now.end.is_none();
        views::Scene {
            theme: self.theme,
            key_hints: self.key_hints,
            view: self.view,
            help: self.help.as_ref(),
            fault_dialog: self.fault_dialog.as_ref(),
            frozen: self.frozen.is_some(),
            status: &self.status,
            message: self.message.as_ref().map(|(message, _)| message.as_str()),
            browser: &self.browser,
            scroll: self.scroll(),
            now: &displayed.now,
            history: &displayed.history,
            trend: &displayed.trend,
            details: &displayed.details,
            faults: &displayed.faults,
            outline: &self.outline,
            findings: if displayed.now.end.is_some() {
                &self.findings
            } else {
                &[]
            },
            log: if is_log_hidden { &EMPTY_LOG } else { &self.log },
        }
    }
}

/// Applies a scroll key, and returns whether `key` is one.
fn apply_scroll_key(scroll: &Scroll, key: Key) -> bool {
    match key {
        Key::Up => scroll.back(1),
        Key::Down => scroll.forward(1),
        Key::PageUp => scroll.back(PAGE),
        Key::PageDown => scroll.forward(PAGE),
        Key::Home => scroll.back(usize::MAX),
        Key::End => scroll.forward(usize::MAX),
        _ => return false,
    }
    true
}

/// Reverses a scroll key, for content that scrolls from the bottom.
const fn reverse_scroll_key(key: Key) -> Key {
    match key {
        Key::Up => Key::Down,
        Key::Down => Key::Up,
        Key::PageUp => Key::PageDown,
        Key::PageDown => Key::PageUp,
        Key::Home => Key::End,
        Key::End => Key::Home,
        key => key,
    }
}

/// Removes control characters and escape sequences.
pub(crate) fn strip_controls(line: &str) -> String {
    let mut text = String::with_capacity(line.len());
    let mut chars = line.chars();
    while let Some(char) = chars.next() {
        match char {
            '\u{1b}' => {
                if chars.next() == Some('[') {
                    chars.find(|end| ('@'..='~').contains(end));
                }
            }
            '\t' => text.push(' '),
            char if char.is_control() => {}
            char => text.push(char),
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strips_control_sequences_from_log_lines() {
        let rows = [
            ("plain", "plain"),
            (
                "\u{1b}[32m INFO\u{1b}[0m booted\tonce\r",
                " INFO booted once",
            ),
            ("\u{1b}]0;title\u{7}x", "0;titlex"),
            ("\u{1b}", ""),
            ("\u{1b}[", ""),
        ];
        for (line, text) in rows {
            assert_eq!(strip_controls(line), text, "{line:?}");
        }
    }
}
