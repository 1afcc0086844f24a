//! Merges the operator's own settings into the managed files (SVC-15).
//!
//! They are copied, not included, so that a change is tested, loaded and rolled back like any
//! other, and a rejected one cannot keep a daemon from starting at the next boot.

use std::collections::BTreeSet;

use super::host_task::HostState;
use super::task::File;
use super::values::InvalidValue;

/// A file with the operator's settings. The agent only reads it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LocalSettings {
    Nginx,
    Dovecot,
    PostfixMain,
    PostfixMaster,
}

impl LocalSettings {
    pub const ALL: [Self; 4] = [
        Self::Nginx,
        Self::Dovecot,
        Self::PostfixMain,
        Self::PostfixMaster,
    ];
    pub const POSTFIX: [Self; 2] = [Self::PostfixMain, Self::PostfixMaster];

    pub fn path(self) -> &'static str {
        match self {
            Self::Nginx => "/etc/opensource-agent/nginx.conf",
            Self::Dovecot => "/etc/opensource-agent/dovecot.conf",
            Self::PostfixMain => "/etc/opensource-agent/postfix-main.cf",
            Self::PostfixMaster => "/etc/opensource-agent/postfix-master.cf",
        }
    }

    /// The paths of the files that an inspection has found.
    pub(super) fn found(host_state: &HostState) -> Vec<&'static str> {
        Self::ALL
            .map(Self::path)
            .into_iter()
            .filter(|it| host_state.files.contains_key(*it))
            .collect()
    }

    /// Whether the operator's settings for Dovecot or Postfix differ between the installed `file`
    /// and the new one. Both daemons accept a reload with a setting that they then ignore or cannot
    /// start with.
    pub(super) fn need_restart(file: &File, host_state: &HostState) -> bool {
        let installed = host_state.text(&file.path);
        [Self::Dovecot, Self::PostfixMain, Self::PostfixMaster]
            .iter()
            .any(|settings| {
                let heading = settings.heading();
                let own_part =
                    |text: &str| text.split_once(&heading).map(|(_, part)| part.to_owned());
                own_part(&installed) != own_part(&file.content)
            })
    }

    /// Precedes the operator's settings in a managed file.
    pub(super) fn heading(self) -> String {
        format!("\n# From {}\n", self.path())
    }

    /// The file's lines without comments.
    pub(super) fn read(self, host_state: &HostState) -> Result<String, InvalidValue> {
        let text = host_state.text(self.path()).replace("\r\n", "\n");
        let lines = (1..).zip(text.trim_start_matches('\u{feff}').split(['\n', '\r']));
        let mut settings = String::new();
        for (number, line) in lines.filter(|(_, line)| !is_comment(line)) {
            let invalid = |expected| InvalidValue {
                field: format!("line {number} of {}", self.path()),
                // The rest of the line may be a secret.
                value: format!(
                    "{:.40}…",
                    line.trim()
                        .split([' ', '\t', '='])
                        .next()
                        .unwrap_or_default()
                ),
                expected,
            };
            if line.contains(['\0', char::REPLACEMENT_CHARACTER]) {
                return Err(invalid("line of UTF-8 text"));
            }
            // An indented first line would continue the agent's last entry.
            if Self::POSTFIX.contains(&self) && (settings.is_empty() || !is_continuation(line)) {
                self.postfix_key(line).map_err(invalid)?;
            }
            settings.extend([line, "\n"]);
        }
        Ok(settings)
    }

    /// Appends the settings of a mail daemon's file to the agent's.
    pub(super) fn merge(
        self,
        managed: String,
        host_state: &HostState,
    ) -> Result<String, InvalidValue> {
        let settings = self.read(host_state)?;
        if settings.is_empty() {
            return Ok(managed);
        }
        // Every Postfix process would log a warning for a repeated entry.
        let entries = settings.lines().filter(|_| Self::POSTFIX.contains(&self));
        let replaced: BTreeSet<_> = entries
            .filter_map(|line| self.postfix_key(line).ok())
            .collect();
        let mut is_replaced = false;
        let unreplaced = managed.split_inclusive('\n').filter(|line| {
            if !is_continuation(line) {
                is_replaced = self
                    .postfix_key(line)
                    .is_ok_and(|it| replaced.contains(&it));
            }
            !is_replaced
        });
        Ok([unreplaced.collect(), self.heading(), settings.clone()].concat())
    }

    /// The name of a parameter, or the name and type of a service. The error is the expected form.
    fn postfix_key(self, line: &str) -> Result<Vec<&str>, &'static str> {
        let is_service = self == Self::PostfixMaster;
        let key = if is_service {
            line
        } else {
            line.split_once('=').map_or("", |(name, _)| name)
        };
        let words: Vec<_> = key.split_whitespace().take(2).collect();
        let expected_words = if is_service { 2 } else { 1 };
        if words.len() == expected_words && !is_continuation(line) {
            Ok(words)
        } else if is_service {
            Err("service; start the line with its name and type")
        } else {
            Err("parameter; start the line with `NAME =`")
        }
    }
}

fn is_comment(line: &str) -> bool {
    matches!(line.trim_start().chars().next(), None | Some('#'))
}

fn is_continuation(line: &str) -> bool {
    line.starts_with([' ', '\t'])
}
