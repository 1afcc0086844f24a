//! Turns signals into interruptions of a run.

use std::io;

use fleet::live::run::Interrupt;
use tokio::runtime::Runtime;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;

use crate::output::print_diagnostic;

/// Listens for SIGINT, SIGTERM and SIGHUP.
pub struct Interrupts {
    interrupt: Signal,
    terminate: Signal,
    /// `None` under `nohup`.
    hangup: Option<Signal>,
    /// Whether a signal came before any other request to end the run.
    has_ended_run: bool,
}

/// The effect of a signal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SignalEffect {
    /// Escalate from running to a graceful stop, and from there to an immediate one.
    Harder,
    /// End gracefully, even if repeated. Both the shell and the kernel signal a closed terminal,
    /// and `timeout` signals both a process and its group.
    Gently,
}

impl Interrupts {
    /// Installs the signal handlers.
    pub fn listen(runtime: &Runtime) -> io::Result<Self> {
        let _guard = runtime.enter();
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            hangup: if fleet::usage::is_hangup_ignored() {
                None
            } else {
                Some(signal(SignalKind::hangup())?)
            },
            has_ended_run: false,
        })
    }

    /// Waits for the next signal, and raises `interrupt` accordingly.
    pub async fn forward(&mut self, interrupt: &watch::Sender<Interrupt>) {
        let effect = self.next().await;
        self.has_ended_run |= *interrupt.borrow() == Interrupt::No;
        match effect {
            SignalEffect::Harder => escalate(interrupt),
            SignalEffect::Gently => raise_interrupt(interrupt, Interrupt::Gently),
        }
    }

    pub(crate) fn has_ended_run(&self) -> bool {
        self.has_ended_run
    }

    /// Waits for the next signal.
    pub async fn next(&mut self) -> SignalEffect {
        self.next_or_hangup().await.unwrap_or(SignalEffect::Gently)
    }

    /// Like [`Self::next`], but returns `None` for SIGHUP.
    pub async fn next_or_hangup(&mut self) -> Option<SignalEffect> {
        let hangup = async {
            match &mut self.hangup {
                Some(hangup) => hangup.recv().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            _ = self.interrupt.recv() => Some(SignalEffect::Harder),
            _ = self.terminate.recv() => Some(SignalEffect::Gently),
            _ = hangup => None,
        }
    }
}

fn escalate(interrupt: &watch::Sender<Interrupt>) {
    let next = match *interrupt.borrow() {
        Interrupt::No => Interrupt::Gently,
        Interrupt::Gently | Interrupt::AtOnce => Interrupt::AtOnce,
    };
    raise_interrupt(interrupt, next);
}

/// Raises `interrupt` to `level`, unless it is already at least that high.
pub fn raise_interrupt(interrupt: &watch::Sender<Interrupt>, level: Interrupt) {
    if level <= *interrupt.borrow() {
        return;
    }
    // Send before printing, so that a blocked stderr cannot delay it.
    interrupt.send_replace(level);
    print_diagnostic(match level {
        Interrupt::AtOnce => "interrupted: reporting immediately",
        _ => "interrupted: waiting for requests in flight; interrupt again to report immediately",
    });
}
