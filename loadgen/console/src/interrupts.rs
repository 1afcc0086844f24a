//! Turns signals into interruptions of a run.

use std::{fs, io};

use fleet::run::Interrupt;
use tokio::runtime::Runtime;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;

use crate::told::tell;

/// Listens for SIGINT, SIGTERM and SIGHUP.
pub struct Interrupts {
    interrupt: Signal,
    terminate: Signal,
    /// None under `nohup`.
    hangup: Option<Signal>,
}

/// The effect of a signal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Wanted {
    /// Escalate to the next way of ending.
    Harder,
    /// End gracefully, even if repeated. Both the shell and the kernel signal a closed terminal, and `timeout` signals both a
    /// process and its group.
    Gently,
}

impl Interrupts {
    /// Listens from now on.
    ///
    /// # Errors
    /// If the signal handlers cannot be installed.
    pub fn listen(runtime: &Runtime) -> io::Result<Self> {
        let _inside = runtime.enter();
        let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            hangup: match ignores_hangup(&status) {
                true => None,
                false => Some(signal(SignalKind::hangup())?),
            },
        })
    }

    /// Waits for the next signal, and raises `interrupt` accordingly.
    pub async fn forward(&mut self, interrupt: &watch::Sender<Interrupt>) {
        match self.next().await {
            Wanted::Harder => harder(interrupt),
            Wanted::Gently => end(interrupt, Interrupt::Gently),
        }
    }

    /// Waits for the next signal.
    pub async fn next(&mut self) -> Wanted {
        let hangup = async {
            match &mut self.hangup {
                Some(hangup) => hangup.recv().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            _ = self.interrupt.recv() => Wanted::Harder,
            _ = self.terminate.recv() => Wanted::Gently,
            _ = hangup => Wanted::Gently,
        }
    }
}

/// Whether a process with this `/proc` status ignores SIGHUP, the lowest bit of its mask.
fn ignores_hangup(status: &str) -> bool {
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    ignored
        .and_then(|hex| u64::from_str_radix(hex.trim(), 16).ok())
        .is_some_and(|ignored| ignored & 1 == 1)
}

fn harder(interrupt: &watch::Sender<Interrupt>) {
    let next = match *interrupt.borrow() {
        Interrupt::No => Interrupt::Gently,
        Interrupt::Gently | Interrupt::AtOnce => Interrupt::AtOnce,
    };
    end(interrupt, next);
}

/// Raises `interrupt` to `how`, unless it is already there.
pub fn end(interrupt: &watch::Sender<Interrupt>, how: Interrupt) {
    if how <= *interrupt.borrow() {
        return;
    }
    tell(match how {
        Interrupt::AtOnce => "interrupted: reporting immediately",
        _ => "interrupted: waiting for requests in flight; interrupt again to report immediately",
    });
    interrupt.send_replace(how);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ignored_hangup_is_detected() {
        let rows = [
            ("Name:\tx\nSigIgn:\t0000000000000001\nSigCgt:\t0\n", true),
            ("SigIgn:\t0000000000001003\n", true),
            ("SigIgn:\t0000000000001000\n", false),
            ("", false),
        ];
        for (status, ignores) in rows {
            assert_eq!(ignores_hangup(status), ignores, "{status:?}");
        }
    }
}
