//! Console output: results go to stdout, and diagnostics to stderr. While a dashboard is displayed,
//! diagnostics are buffered for it and printed after it closes.
//!
//! The state is global, because logs come from every thread.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use agent_drive::secrets::{redact_known, scrub};
use command_line::StdoutError;
use protocol::text::{escape_controls_in_lines, mask_urls};
use results::Exit;

use crate::layout::Layout;

/// The further rows of a wrapped line are indented, so that text from a portal never starts a line.
const WRAP_INDENT: usize = 2;

/// The maximum number of buffered lines.
const BUFFERED_LINES_MAX: usize = 10_000;

/// The buffered lines, or `None` while there is no dashboard.
static BUFFER: Mutex<Option<LineBuffer>> = Mutex::new(None);

#[derive(Debug, Default)]
struct LineBuffer {
    lines: VecDeque<String>,
    /// The number of trailing lines that the dashboard has not shown yet.
    unseen: usize,
    /// The number of old lines that were evicted.
    evicted: u64,
}

impl LineBuffer {
    fn push(&mut self, line: &str) {
        if self.lines.len() == BUFFERED_LINES_MAX {
            self.lines.pop_front();
            self.evicted += 1;
        }
        self.lines.push_back(line.to_owned());
        self.unseen = (self.unseen + 1).min(BUFFERED_LINES_MAX);
    }

    fn take_new(&mut self) -> Vec<String> {
        let start = self.lines.len() - std::mem::take(&mut self.unseen);
        self.lines.range(start..).cloned().collect()
    }

    fn into_lines(self) -> impl Iterator<Item = String> {
        let notice = (self.evicted > 0).then(|| format!("{} lines omitted", self.evicted));
        notice.into_iter().chain(self.lines)
    }
}

fn lock_buffer() -> MutexGuard<'static, Option<LineBuffer>> {
    BUFFER.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Replaces control characters, so that untrusted text from a file or a portal is one line and
/// cannot control the terminal.
pub fn one_line(text: &str) -> String {
    let replace_control = |char: char| {
        if char.is_control() {
            char::REPLACEMENT_CHARACTER
        } else {
            char
        }
    };
    text.chars().map(replace_control).collect()
}

thread_local! {
    static LABEL: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Makes this thread's diagnostics start with the name of its run, which shares stderr with others.
pub fn set_diagnostic_label(label: Option<String>) {
    LABEL.set(label);
}

pub(crate) fn diagnostic_label() -> Option<String> {
    LABEL.with_borrow(Clone::clone)
}

/// Prints a diagnostic line to stderr, or buffers it. Write errors are ignored, because they cannot
/// be reported.
pub fn print_diagnostic(line: &str) {
    let label = diagnostic_label().map_or_else(String::new, |label| format!("{label}: "));
    let line = &escape_controls_in_lines(&mask_urls(&scrub(&format!("{label}{line}"))));
    match &mut *lock_buffer() {
        Some(buffer) => buffer.push(line),
        None => {
            let _ = writeln!(io::stderr(), "{line}");
        }
    }
}

/// Like [`print_diagnostic`], wrapped between words in a terminal.
pub(crate) fn print_wrapped_diagnostic(line: &str) {
    // The dashboard wraps its log itself.
    let layout = match *lock_buffer() {
        Some(_) => Layout::Pipe,
        None => Layout::of_stream(io::stderr()),
    };
    for row in layout.rows(line, WRAP_INDENT) {
        print_diagnostic(&row);
    }
}

/// Prints a progress line, unless a dashboard already shows the progress.
pub fn progress(line: &str) {
    if lock_buffer().is_none() {
        print_diagnostic(line);
    }
}

/// Starts buffering diagnostics for a dashboard.
pub fn start_buffering() {
    lock_buffer().get_or_insert_default();
}

/// The lines that were buffered since the last call.
pub fn take_new_lines() -> Vec<String> {
    lock_buffer()
        .as_mut()
        .map(LineBuffer::take_new)
        .unwrap_or_default()
}

/// Prints the buffered lines to stderr, and stops buffering.
pub fn stop_buffering() {
    let lines = lock_buffer()
        .take()
        .into_iter()
        .flat_map(LineBuffer::into_lines);
    for line in lines {
        let _ = writeln!(io::stderr(), "{line}");
    }
}

/// The writer for log events. It prints or buffers each event as a whole.
#[derive(Debug)]
pub struct LogWriter;

impl Write for LogWriter {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        // Agents log the portal's messages as they are.
        let text = redact_known(&String::from_utf8_lossy(event));
        match &mut *lock_buffer() {
            Some(buffer) => text.lines().for_each(|line| buffer.push(line)),
            None => io::stderr().write_all(text.as_bytes())?,
        }
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The first error in writing to stdout.
static STDOUT_ERROR: OnceLock<io::Error> = OnceLock::new();

/// Whether stdout was closed or a write to it failed.
static STDOUT_LOST: AtomicBool = AtomicBool::new(false);

/// Prints a line to stdout, with control characters replaced.
pub fn print_line(line: &str) {
    print_bytes(format!("{}\n", one_line(&scrub(line))).as_bytes());
}

/// Like [`print_line`], wrapped between words in a terminal.
pub fn print_wrapped_line(line: &str) {
    for row in Layout::of_stream(io::stdout()).rows(line, WRAP_INDENT) {
        print_line(&row);
    }
}

/// Writes bytes to stdout as they are, including any credentials.
pub fn print_bytes(bytes: &[u8]) {
    let is_written = command_line::print_if_open(bytes).unwrap_or_else(|error| {
        let _ = STDOUT_ERROR.set(error);
        false
    });
    if !is_written {
        STDOUT_LOST.store(true, Ordering::Relaxed);
    }
}

/// Whether output still reaches stdout. If not, callers may stop producing it.
pub fn is_stdout_open() -> bool {
    !STDOUT_LOST.load(Ordering::Relaxed)
}

/// Reports a failed write to stdout, which turns a pass into a failure.
pub(crate) fn check_stdout(exit: Exit) -> Exit {
    match STDOUT_ERROR.get() {
        Some(error) => {
            print_diagnostic(&StdoutError(error).to_string());
            match exit {
                Exit::Passed => Exit::Preflight,
                worse => worse,
            }
        }
        None => exit,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_line_is_shown_once_and_printed_once() {
        let mut buffer = LineBuffer::default();
        assert_eq!(buffer.take_new(), [""; 0]);
        buffer.push("one");
        buffer.push("two");
        assert_eq!(buffer.take_new(), ["one", "two"]);
        buffer.push("three");
        assert_eq!(buffer.take_new(), ["three"]);
        assert_eq!(
            buffer.into_lines().collect::<Vec<_>>(),
            ["one", "two", "three"]
        );
    }

    #[test]
    fn evicted_lines_are_counted() {
        let mut buffer = LineBuffer::default();
        for line in 0..BUFFERED_LINES_MAX + 2 {
            buffer.push(&line.to_string());
        }
        let lines: Vec<String> = buffer.into_lines().collect();
        assert_eq!(lines[..2], ["2 lines omitted", "2"]);
    }
}
