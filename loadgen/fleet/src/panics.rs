//! Collects the panics of a run's threads, including those in tasks whose results are never read.
//!
//! One process-wide hook records a panic in the log that its thread is attached to, and then calls
//! the previous hook. A thread without a log is ignored, so a panic elsewhere in the calling
//! program, or in another run, does not affect a run.

use std::cell::RefCell;
use std::panic::{self, PanicHookInfo};
use std::sync::{Arc, Mutex, MutexGuard, Once, PoisonError};

use agent_drive::secrets::redact;
use results::run::Panic;

/// The number of source locations whose first panic is kept.
const PANICS_MAX: usize = 8;
/// The length of a message before it is redacted, which must exceed the final one by more than any
/// secret.
const RAW_MESSAGE_BYTES_MAX: usize = 4_096;
const MESSAGE_CHARS_MAX: usize = 300;

thread_local! {
    static CURRENT: RefCell<Option<PanicLog>> = const { RefCell::new(None) };
}

/// The panics of one run.
#[derive(Debug, Clone, Default)]
pub struct PanicLog(Arc<Mutex<Vec<Panic>>>);

/// Restores the thread's previous log when it is dropped.
pub struct Attachment(Option<PanicLog>);

impl PanicLog {
    /// The log that this thread is attached to.
    pub(crate) fn current() -> Option<Self> {
        // A thread-local destructor can panic after this value is gone.
        CURRENT.try_with(|it| it.borrow().clone()).ok().flatten()
    }

    /// Records this thread's panics from now on.
    pub fn attach(&self) {
        install_hook();
        CURRENT.set(Some(self.clone()));
    }

    /// Like [`Self::attach`], for a thread that belongs to the caller.
    #[must_use]
    pub fn attach_temporarily(&self) -> Attachment {
        let previous = Attachment(Self::current());
        self.attach();
        previous
    }

    /// Adds a panic, unless the log is full or has one from the same location. Returns whether it
    /// was added.
    pub fn record(&self, panic: Panic) -> bool {
        let mut panics = lock(&self.0);
        let is_added =
            panics.len() < PANICS_MAX && panics.iter().all(|it| it.location != panic.location);
        if is_added {
            panics.push(panic);
        }
        is_added
    }
    pub fn is_empty(&self) -> bool {
        lock(&self.0).is_empty()
    }

    /// The panics in order, without secrets. The hook cannot redact, because the panicking thread
    /// may have locked the secrets.
    pub fn redacted(&self) -> Vec<Panic> {
        let mut panics = lock(&self.0).clone();
        for Panic { message, .. } in &mut panics {
            *message = redact(message).chars().take(MESSAGE_CHARS_MAX).collect();
        }
        panics
    }
}

/// Locks a mutex, even if another thread panicked while it held the lock.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Drop for Attachment {
    fn drop(&mut self) {
        CURRENT.set(self.0.take());
    }
}

/// Returns a function that attaches another thread to the log of this one, if it has one.
pub fn inherit() -> impl Fn() + Send + Sync + 'static {
    let log = PanicLog::current();
    move || log.iter().for_each(PanicLog::attach)
}

/// Passes the panics of all threads to `report`, once per location. It is for a process that does
/// nothing but a run's work.
pub(crate) fn report_all(report: fn(&Panic)) {
    let reported = PanicLog::default();
    add_hook(move |info| {
        let panic = describe(info);
        if reported.record(panic.clone()) {
            report(&panic);
        }
    });
}

fn install_hook() {
    static INSTALLED: Once = Once::new();
    INSTALLED.call_once(|| {
        add_hook(|info| {
            if let Some(log) = PanicLog::current() {
                log.record(describe(info));
            }
        });
    });
}

fn add_hook(hook: impl Fn(&PanicHookInfo<'_>) + Send + Sync + 'static) {
    let previous = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        hook(info);
        previous(info);
    }));
}

fn describe(info: &PanicHookInfo<'_>) -> Panic {
    let message = info.payload_as_str().unwrap_or("no message");
    Panic {
        message: message[..message.floor_char_boundary(RAW_MESSAGE_BYTES_MAX)].to_owned(),
        location: info.location().map(ToString::to_string),
        thread: std::thread::current().name().map(str::to_owned),
        worker: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn panic_with(message: &str) {
        assert!(panic::catch_unwind(|| panic!("{message}")).is_err());
    }

    #[test]
    fn records_each_location_once_and_only_while_attached() {
        let log = PanicLog::default();
        drop(log.attach_temporarily());
        panic_with("after the attachment");
        assert!(log.is_empty());

        let _attachment = log.attach_temporarily();
        std::thread::spawn(|| panic_with("unrelated"))
            .join()
            .unwrap();
        assert!(log.is_empty());

        let attach = inherit();
        let child = std::thread::Builder::new().name("child".to_owned());
        let child = child.spawn(move || {
            attach();
            panic_with("first\nline");
            panic_with("second");
        });
        child.unwrap().join().unwrap();
        let [panic] = &log.redacted()[..] else {
            panic!("{log:?}")
        };
        assert_eq!(panic.thread.as_deref(), Some("child"));
        assert!(panic.location.as_ref().unwrap().starts_with(file!()));
        assert!(panic.message.starts_with("first") && !panic.message.contains('\n'));
    }
}
