//! The trial of a new version, from its start to its first successful sync or its rollback (UPD-2,
//! UPD-3).

use std::time::Duration;

use protocol::id::AgentVersion;
use results::Micros;

use super::{Checks, Exchange, Recent};
use results::invariant::Invariant;

const BAN: Duration = Duration::from_hours(6);

#[derive(Default)]
pub(super) struct Trials {
    ban: Duration,
    /// The version that synced last.
    proven: Option<AgentVersion>,
    /// A later one that has only attempted to, and when it last did.
    on_trial: Option<(AgentVersion, Duration)>,
    tried: Recent<AgentVersion, ()>,
    /// The latest trial that ended in a rollback.
    rolled_back: Option<(AgentVersion, Duration)>,
}

impl Trials {
    pub(super) fn new(tempo: f64) -> Self {
        Self {
            ban: BAN.mul_f64(tempo),
            ..Self::default()
        }
    }

    pub(super) fn is_running(&self) -> bool {
        self.on_trial.is_some()
    }

    pub(super) fn has_tried(&self, version: &AgentVersion) -> bool {
        self.tried.get(version).is_some()
    }

    /// An agent exits in order to start the version that it was offered.
    pub(super) fn exited(&mut self, offered: Option<&AgentVersion>) {
        if let Some(version) = offered {
            self.tried.entry(version.clone());
        }
    }

    pub(super) fn observe(&mut self, exchange: &Exchange, checks: &mut Checks) {
        let Some(report) = exchange.report() else {
            return;
        };
        let version = &report.agent_version;
        for tried in report.update.rolled_back_from.iter().chain([version]) {
            self.tried.entry(tried.clone());
        }
        if let Some((_, at)) = self.rolled_back.take_if(|(banned, _)| banned == version) {
            let waited = exchange.began.saturating_sub(at);
            checks.ensure(
                Invariant::Pacing,
                waited >= self.ban,
                format_args!(
                    "no new attempt at a version for {} after its rollback (UPD-3)",
                    Micros::from(self.ban)
                ),
                format_args!("version {version} again after {}", Micros::from(waited)),
            );
        }
        let previous = self.on_trial.take();
        if self.proven.get_or_insert_with(|| version.clone()) == version {
            self.rolled_back = previous.or(self.rolled_back.take());
        } else if exchange.outcome.is_success() {
            self.proven = Some(version.clone());
        } else {
            self.on_trial = Some((version.clone(), exchange.began));
        }
    }
}
