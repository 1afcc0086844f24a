//! Defective releases for agent processes that do not use the stand-in node's rollback timer.
//!
//! A script can stand in only for an executable. Any build can be kept from syncing, though, if the
//! portal drops its requests.

use std::collections::BTreeSet;

use protocol::id::AgentVersion;
use serde_json::json;

use super::processes::NodeUse;
use crate::fault::rule::Injection;
use crate::scenario::validated::Scenario;
use crate::timeline::Defect;
use crate::timeline::entry::{Action, TimelineEntry};

impl Scenario {
    /// The versions that the processes have to roll back by their own means.
    pub fn own_rollbacks(&self) -> BTreeSet<AgentVersion> {
        if !self.processes.are_in(None) || self.processes.node_use == NodeUse::Whole {
            return BTreeSet::new();
        }
        let defective = self
            .releases()
            .filter(|it| matches!(it.defect, Some(Defect::NeverSyncs | Defect::DiesAtStart)));
        defective.map(|it| it.agent_version.clone()).collect()
    }

    /// Adds a fault that drops every sync of `version`, unless a release of that version is meant
    /// to do anything else than never sync.
    ///
    /// # Errors
    /// If no fault rule can select the version.
    pub fn cut_off(&mut self, version: &AgentVersion) -> Result<(), String> {
        let has_other_role = self
            .releases()
            .any(|it| it.agent_version == *version && it.defect != Some(Defect::NeverSyncs));
        if has_other_role || *version == self.first_agent_version() {
            return Ok(());
        }
        let injection = Injection::from_json(&json!({
            "name": rule_name(self.processes.cut_off.len()),
            "fault": {"reset": "before"},
            "when": {"endpoint": "sync", "agent_version": version},
            "lasts": "until_cleared",
        }));
        let injection = injection.map_err(|error| error.to_string())?;
        let mut is_published = false;
        for step in std::mem::take(&mut self.timeline) {
            let publishes =
                matches!(&step.action, Action::Release(it) if it.agent_version == *version);
            is_published |= publishes;
            let may_clear = matches!(step.action, Action::Clear(_) | Action::ResetPortal);
            let added = (publishes || (is_published && may_clear)).then(|| TimelineEntry {
                at: step.at,
                name: None,
                once: step.once.clone(),
                action: Action::Inject(Box::new(injection.clone())),
            });
            self.timeline.push(step);
            self.timeline.extend(added);
        }
        self.processes.cut_off.insert(version.clone());
        Ok(())
    }

    /// Whether [`Self::cut_off`] added the step. Its fault need not trigger, since the user's build
    /// may be defective itself.
    pub fn is_cut_off(&self, action: &Action) -> bool {
        let mut names = (0..self.processes.cut_off.len()).map(rule_name);
        matches!(action, Action::Inject(it) if names.any(|name| name == it.rule.name))
    }

    pub(super) fn rollback_notices(&self) -> impl Iterator<Item = String> {
        self.own_rollbacks().into_iter().filter_map(|version| {
            let substitute = if self.processes.cut_off.contains(&version) {
                format!("the portal drops every sync of your build of version {version}")
            } else if self.processes.is_installed {
                format!("a shell script stands in for the defective version {version}")
            } else {
                return None;
            };
            Some(format!("{substitute}; the agent has to install it, and to roll it back without a systemd timer"))
        })
    }
}

fn rule_name(index: usize) -> String {
    format!("never-syncs-{}", index + 1)
}
