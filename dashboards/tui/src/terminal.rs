//! Takes over the terminal for the dashboard, and restores it on every exit path.
//!
//! The terminal is restored when a [`Terminal`] is dropped, before any thread's panic message is
//! printed, and before a signal stops or terminates the process. After a release or a hangup, calls
//! return an error and never panic. A process that resumes in the foreground takes the terminal
//! again and redraws everything; in the background it leaves the terminal alone. Ctrl-C, Ctrl-Z and
//! Ctrl-\ still raise their signals. This module reads no environment variables and never waits for
//! a reply from the terminal.

use std::fmt;
use std::fs::{File, OpenOptions};
use std::io::{self, BufWriter, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::OpenOptionsExt as _;
use std::sync::{Condvar, Mutex, MutexGuard, Once, PoisonError};
use std::time::Duration;

use nix::unistd::{getpgrp, getsid, tcgetpgrp};
use ratatui::backend::{Backend, ClearType, CrosstermBackend, WindowSize};
use ratatui::buffer::Cell;
use ratatui::crossterm::cursor::{Hide, Show};
use ratatui::crossterm::event::{DisableBracketedPaste, EnableBracketedPaste};
use ratatui::crossterm::execute;
use ratatui::crossterm::style::{Attribute, SetAttribute};
use ratatui::crossterm::terminal::{EnterAlternateScreen, LeaveAlternateScreen};
use ratatui::layout::{Position, Size};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::OFlags;
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr, ttyname};
use signal_hook::consts::{SIGABRT, SIGCONT, SIGQUIT, SIGTSTP};
use signal_hook::iterator::Signals;
use signal_hook::low_level::emulate_default_handler;

use crate::key::{Input, Key, KeyDecoder};
use crate::screen::Screen;

/// The acquired terminal. There is at most one per process.
static ACTIVE: Mutex<Option<ActiveTerminal>> = Mutex::new(None);
/// Notified when [`ACTIVE`] may have changed.
static CHANGED: Condvar = Condvar::new();
/// Installs the panic hook that restores the terminal.
static PANIC_HOOK: Once = Once::new();
/// Whether the signal thread has been started.
static HAS_SIGNAL_THREAD: Mutex<bool> = Mutex::new(false);

/// Large enough for a whole frame, so that it is written at once.
const FRAME_BYTES: usize = 1 << 16;
/// How long to wait for the rest of a paste when draining input.
const DRAIN_TIMEOUT: Timespec = Timespec {
    tv_sec: 0,
    tv_nsec: 20_000_000,
};
/// The maximum number of reads when draining input, in case a paste does not end.
const DRAIN_READS_MAX: usize = 256;

/// The state needed to restore a terminal and to take it again.
struct ActiveTerminal {
    tty: File,
    modes: Termios,
    visibility: Visibility,
}

/// Whether the dashboard is displayed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Visibility {
    /// The process is stopped or in the background.
    Hidden,
    /// The process has resumed after a stop, so the terminal may have been changed.
    Unknown,
    Visible,
}

/// A guard for the terminal that displays the dashboard. Dropping it restores the terminal.
pub struct Terminal {
    tty: File,
    decoder: KeyDecoder,
    screen: ratatui::Terminal<Tty>,
    /// Whether the terminal's content may differ from the last frame.
    is_stale: bool,
}

impl Terminal {
    /// Switches the terminal at `fd` to the alternate screen and raw input.
    ///
    /// # Errors
    /// If `fd` is not a terminal, has no size, is already in use, or has another job in its
    /// foreground.
    pub fn acquire(fd: impl AsFd) -> io::Result<Self> {
        let tty = reopen(&fd)?;
        let modes = tcgetattr(&tty)?;
        // Changing a terminal's modes from the background would stop the process.
        if !is_foreground(&tty) {
            return Err(io::Error::other("another job is in its foreground"));
        }
        let size = size_of(&tty)?;
        if size.width == 0 || size.height == 0 {
            return Err(io::Error::other("it has no size"));
        }
        let writer = BufWriter::with_capacity(FRAME_BYTES, FrameWriter);
        let screen = ratatui::Terminal::new(Tty {
            size: tty.try_clone()?,
            backend: CrosstermBackend::new(writer),
        })?;

        PANIC_HOOK.call_once(|| {
            let previous_hook = std::panic::take_hook();
            std::panic::set_hook(Box::new(move |panic| {
                release();
                previous_hook(panic);
            }));
        });
        spawn_signal_thread()?;
        let mut active = lock_active();
        if active.is_some() {
            return Err(io::Error::other("it is already in use"));
        }
        let terminal_state = active.insert(ActiveTerminal {
            tty: tty.try_clone()?,
            modes,
            visibility: Visibility::Hidden,
        });
        let terminal = Self {
            tty,
            decoder: KeyDecoder::default(),
            screen,
            is_stale: false,
        };
        let result = terminal_state.show();
        drop(active);
        result.map(|()| terminal)
    }

    /// Draws `screen` at the terminal's current size. Does nothing while the process is in the
    /// background.
    ///
    /// # Errors
    /// If the terminal is closed or was released.
    pub fn draw(&mut self, screen: &Screen) -> io::Result<()> {
        if !self.ensure_visible()? {
            return Ok(());
        }
        if std::mem::take(&mut self.is_stale) {
            self.screen.clear()?;
        }
        self.screen.draw(|frame| screen.draw(frame))?;
        Ok(())
    }

    /// Whether a full redraw is needed, because the process was stopped or in the background.
    pub fn is_stale(&self) -> bool {
        self.is_stale
    }

    /// The current size. Fails if the terminal is closed.
    pub fn size(&self) -> io::Result<Size> {
        size_of(&self.tty)
    }

    /// Waits up to `wait` for keys.
    ///
    /// # Errors
    /// If the terminal is closed or was released.
    pub fn keys(&mut self, wait: Duration) -> io::Result<Vec<Key>> {
        let bytes = self.read(wait)?;
        Ok(self.decoder.read(&bytes))
    }

    /// Like [`Self::keys`], with pastes.
    pub fn inputs(&mut self, wait: Duration) -> io::Result<Vec<Input>> {
        let bytes = self.read(wait)?;
        Ok(self.decoder.read_input(&bytes))
    }

    /// Waits up to `wait` for input, and reads once.
    fn read(&mut self, wait: Duration) -> io::Result<Vec<u8>> {
        if !self.ensure_visible()? {
            // Reading a terminal from the background would stop the process.
            let _ = CHANGED.wait_timeout(lock_active(), wait);
            return Ok(Vec::new());
        }
        let wait = Timespec::try_from(wait).map_err(io::Error::other)?;
        let mut fds = [PollFd::new(&self.tty, PollFlags::IN)];
        match poll(&mut fds, Some(&wait)) {
            Ok(0) | Err(rustix::io::Errno::INTR) => return Ok(Vec::new()),
            Ok(_) => {}
            Err(error) => return Err(error.into()),
        }
        if fds[0].revents() != PollFlags::IN {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        // The process may have been stopped and moved to the background during the poll.
        if !self.ensure_visible()? {
            return Ok(Vec::new());
        }
        let mut bytes = [0; 4_096];
        match rustix::io::read(&self.tty, &mut bytes) {
            // The count is zero if another process read the input first.
            Ok(count) => Ok(bytes[..count].to_vec()),
            Err(rustix::io::Errno::INTR) => Ok(Vec::new()),
            Err(error) => Err(error.into()),
        }
    }

    /// Shows the dashboard again if the process is in the foreground, and returns whether it is
    /// displayed.
    fn ensure_visible(&mut self) -> io::Result<bool> {
        let mut active = lock_active();
        let Some(active) = &mut *active else {
            return Err(io::Error::other("it was released"));
        };
        match (is_foreground(&active.tty), active.visibility) {
            (true, Visibility::Visible) => {}
            (true, Visibility::Hidden | Visibility::Unknown) => {
                active.show()?;
                self.is_stale = true;
            }
            (false, _) => active.visibility = Visibility::Hidden,
        }
        Ok(active.visibility == Visibility::Visible)
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        release();
    }
}

impl fmt::Debug for Terminal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Terminal").finish_non_exhaustive()
    }
}

impl ActiveTerminal {
    /// Enters raw mode and the alternate screen.
    fn show(&mut self) -> io::Result<()> {
        let modes = raw_modes(self.modes.clone());
        tcsetattr(&self.tty, OptionalActions::Now, &modes)?;
        self.visibility = Visibility::Visible;
        execute!(self.tty, EnterAlternateScreen, EnableBracketedPaste, Hide)
    }

    /// Restores the terminal. Errors are ignored, because they cannot be reported anywhere.
    fn restore(&mut self) {
        let previous = std::mem::replace(&mut self.visibility, Visibility::Hidden);
        if previous == Visibility::Hidden || !is_foreground(&self.tty) {
            return;
        }
        let reset = SetAttribute(Attribute::Reset);
        let _ = execute!(
            self.tty,
            reset,
            Show,
            DisableBracketedPaste,
            LeaveAlternateScreen
        );
        // Drain pending input, including the rest of a paste, so that it does not reach the shell.
        for _ in 0..DRAIN_READS_MAX {
            let mut fds = [PollFd::new(&self.tty, PollFlags::IN)];
            let mut bytes = [0; 4_096];
            match poll(&mut fds, Some(&DRAIN_TIMEOUT)) {
                Ok(1..) if matches!(rustix::io::read(&self.tty, &mut bytes), Ok(1..)) => {}
                _ => break,
            }
        }
        let _ = tcsetattr(&self.tty, OptionalActions::Flush, &self.modes);
        let _ = self.tty.flush();
    }
}

/// Restores and releases the acquired terminal, if any.
fn release() {
    if let Some(mut active) = lock_active().take() {
        active.restore();
    }
    CHANGED.notify_all();
}

fn lock_active() -> MutexGuard<'static, Option<ActiveTerminal>> {
    ACTIVE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Starts a thread, once per process, that restores the terminal before a signal stops or
/// terminates the process.
fn spawn_signal_thread() -> io::Result<()> {
    let mut is_started = HAS_SIGNAL_THREAD
        .lock()
        .unwrap_or_else(PoisonError::into_inner);
    if *is_started {
        return Ok(());
    }
    let mut signals = Signals::new([SIGTSTP, SIGCONT, SIGQUIT, SIGABRT])?;
    let builder = std::thread::Builder::new().name("signals".to_owned());
    builder.spawn(move || signals.forever().for_each(handle_signal))?;
    *is_started = true;
    Ok(())
}

/// Restores the terminal, and then performs the signal's default action.
fn handle_signal(signal: i32) {
    // Hold the lock until the process has stopped, or the drawing thread would take the terminal
    // again at once.
    let mut active = lock_active();
    match (signal, &mut *active) {
        (SIGCONT, Some(active)) if active.visibility == Visibility::Visible => {
            active.visibility = Visibility::Unknown;
        }
        (SIGCONT, _) => {}
        // Without a shell, the process could never be resumed. The kernel does not stop such a
        // process either.
        (SIGTSTP, _) if is_without_shell() => return,
        (_, Some(active)) => active.restore(),
        (_, None) => {}
    }
    // This fails only for unknown signals. For a terminating signal it does not return.
    let _ = emulate_default_handler(signal);
    drop(active);
    CHANGED.notify_all();
}

/// Whether this process is in the session leader's process group, which means that no job-control
/// shell started it. Both IDs are 0 if they belong to another PID namespace, which may contain such
/// a shell.
fn is_without_shell() -> bool {
    let job = getpgrp();
    job.as_raw() != 0 && getsid(None) == Ok(job)
}

/// Whether this process may use the terminal. It may if the terminal controls no process and so has
/// no foreground job, or if that job is in another PID namespace (ID 0) and cannot be identified.
fn is_foreground(tty: &File) -> bool {
    tcgetpgrp(tty).map_or(true, |job| job.as_raw() == 0 || job == getpgrp())
}

/// Reopens the terminal by name for reading and writing, regardless of the mode of `fd`. Falls back
/// to a duplicate of `fd`.
fn reopen(fd: &impl AsFd) -> io::Result<File> {
    let name = ttyname(fd, Vec::new())?;
    let name = name.to_str().map_err(io::Error::other)?;
    let flags = i32::try_from(OFlags::NOCTTY.bits()).map_err(io::Error::other)?;
    let mut options = OpenOptions::new();
    options.read(true).write(true).custom_flags(flags);
    options.open(name).or_else(|_| {
        let duplicate: OwnedFd = fd.as_fd().try_clone_to_owned()?;
        Ok(duplicate.into())
    })
}

fn size_of(tty: &File) -> io::Result<Size> {
    let size = tcgetwinsize(tty)?;
    Ok(Size::new(size.ws_col, size.ws_row))
}

/// Raw mode without echo, except that signal keys still work and reads do not block.
fn raw_modes(mut modes: Termios) -> Termios {
    use rustix::termios::{LocalModes, SpecialCodeIndex};
    modes.make_raw();
    modes.special_codes[SpecialCodeIndex::VMIN] = 0;
    modes.local_modes |= LocalModes::ISIG;
    modes
}

/// Writes to the terminal while the dashboard is displayed, and discards the output otherwise.
struct FrameWriter;

impl Write for FrameWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match &mut *lock_active() {
            None => Err(io::Error::other("it was released")),
            Some(active) if active.visibility == Visibility::Visible => active.tty.write(bytes),
            Some(_) => Ok(bytes.len()),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The ratatui backend. [`Terminal`] manages the cursor's visibility, and the size comes from the
/// kernel.
struct Tty {
    size: File,
    backend: CrosstermBackend<BufWriter<FrameWriter>>,
}

impl Backend for Tty {
    type Error = io::Error;

    fn draw<'a, I>(&mut self, content: I) -> io::Result<()>
    where
        I: Iterator<Item = (u16, u16, &'a Cell)>,
    {
        self.backend.draw(content)
    }

    fn hide_cursor(&mut self) -> io::Result<()> {
        Ok(())
    }

    fn show_cursor(&mut self) -> io::Result<()> {
        Ok(())
    }

    fn get_cursor_position(&mut self) -> io::Result<Position> {
        Ok(Position::ORIGIN)
    }

    fn set_cursor_position<P: Into<Position>>(&mut self, position: P) -> io::Result<()> {
        self.backend.set_cursor_position(position)
    }

    fn clear(&mut self) -> io::Result<()> {
        self.backend.clear()
    }

    fn clear_region(&mut self, region: ClearType) -> io::Result<()> {
        self.backend.clear_region(region)
    }

    fn size(&self) -> io::Result<Size> {
        size_of(&self.size)
    }

    fn window_size(&mut self) -> io::Result<WindowSize> {
        Ok(WindowSize {
            columns_rows: size_of(&self.size)?,
            pixels: Size::ZERO,
        })
    }

    fn flush(&mut self) -> io::Result<()> {
        Backend::flush(&mut self.backend)
    }
}
