//! Reads the two environment files of `opensource-agent`, so that a run by hand has the same
//! settings as its unit (ENV-2).
//!
//! PAM reads `/etc/environment` as root and exports it to every login, whatever its mode. Secrets
//! belong in the private file.
//!
//! The agent recognizes a variable of the container by its value, which equals that of process 1.
//! This works in the unit and under `docker exec`. A login from before a change of the files cannot
//! be recognized, so `retry` ignores the process's variables.

mod unit;

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::{fs, io};

use agent_drive::files::Root;

use super::settings::ValidationErrors;
use super::status::AGENT_UNIT;
use crate::environment_file::parse;

const SHARED: &str = "/etc/environment";
const PRIVATE: &str = "/etc/opensource-agent/environment";
/// In a container, the image's `ENV` and the options of `docker run`, which `docker exec` also
/// gives to its command.
const OF_INIT: &str = "/proc/1/environ";
/// This directory exists if systemd has booted the host (sd_booted(3)).
const SYSTEMD_RUNS: &str = "/run/systemd/system";
const SECRETS: [&str; 3] = [
    "API_KEY",
    "MAIL_POSTFIX_DB_PASSWORD",
    "MAIL_DOVECOT_DB_PASSWORD",
];

type Variables = BTreeMap<String, String>;

/// The variables in both files.
pub struct EnvironmentFiles {
    shared: Variables,
    private: io::Result<Variables>,
    /// The container's environment, which both files override in the unit.
    of_init: Variables,
}

impl EnvironmentFiles {
    pub fn read(root: &Root) -> Self {
        let path = root.path(PRIVATE);
        let private = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound && !path.is_symlink() => {
                Ok(Variables::new())
            }
            Ok(bytes) if bytes.contains(&0) => Err(io::Error::other("it has NUL bytes")),
            content => content.map(|bytes| parse(&bytes)),
        };
        Self {
            shared: shared_variables(root),
            private,
            of_init: init_variables(root),
        }
    }

    /// # Errors
    /// Fails if the private file exists but cannot be read. A default for `AGENT_SERVICES` would
    /// stop the mail services.
    pub fn ensure_readable(&self) -> Result<(), ValidationErrors> {
        let Err(error) = &self.private else {
            return Ok(());
        };
        let remedy = match error.kind() {
            io::ErrorKind::PermissionDenied => "run this as root",
            _ => "make it a UTF-8 text file, or delete it",
        };
        Err(ValidationErrors(vec![format!(
            "cannot read {PRIVATE}: {error}; {remedy}"
        )]))
    }

    /// The process's own value comes first, unless it is only a copy of the shared file or of the
    /// container's environment.
    pub fn resolve(&self, name: &str, of_process: Option<String>) -> Option<String> {
        let shared = self.shared.get(name);
        let private = self.private.as_ref().ok().and_then(|it| it.get(name));
        let is_inherited = [shared, self.of_init.get(name)].contains(&of_process.as_ref());
        match private.or(shared) {
            Some(of_file) if is_inherited || of_process.is_none() => Some(of_file.clone()),
            _ => of_process,
        }
    }

    /// A warning if the process's own value replaces that of a file. It omits both values, which
    /// may be secrets.
    pub fn override_warning(&self, name: &str, of_process: Option<String>) -> Option<String> {
        let private = self.private.as_ref().ok().and_then(|it| it.get(name));
        let (path, of_file) = match private {
            Some(value) => (PRIVATE, value),
            None => (SHARED, self.shared.get(name)?),
        };
        (self.resolve(name, of_process)? != *of_file).then(|| {
            format!("{name} from this shell overrides the value in {path}; to use the file's, run `unset {name}`")
        })
    }

    /// The variables that the timer's runs get. Without the unit, they are those of the files and
    /// the container. `None` if they name no site, so that only the process's variables can
    /// configure the agent.
    ///
    /// # Errors
    /// Fails if the unit or one of its files cannot be read.
    pub async fn of_unit(
        &self,
        root: &Root,
    ) -> Result<Option<BTreeMap<String, String>>, ValidationErrors> {
        self.ensure_readable()?;
        let of_systemd = if root.is_system_root() && root.path(SYSTEMD_RUNS).exists() {
            unit::variables(&self.of_init).await.map_err(|error| {
                ValidationErrors(vec![format!(
                    "cannot read the settings of {AGENT_UNIT}: {error}"
                )])
            })?
        } else {
            None
        };
        let variables = of_systemd.unwrap_or_else(|| {
            let sources = [&self.of_init, &self.shared]
                .into_iter()
                .chain(&self.private);
            sources.flat_map(Variables::clone).collect()
        });
        Ok(variables.contains_key("SITE_ID").then_some(variables))
    }
}

/// A warning for each file that gives a secret to other users.
pub(super) fn exposed_secrets(root: &Root) -> Vec<String> {
    let files = EnvironmentFiles::read(root);
    let mut warnings = Vec::new();
    if let Some(names) = secret_names(&files.shared) {
        warnings.push(format!(
            "{SHARED} has {names}, and PAM exports that file to every login; \
             move secrets to {PRIVATE} (mode 600), and change them"
        ));
    }
    if let Some(names) = files.private.as_ref().ok().and_then(secret_names)
        && fs::metadata(root.path(PRIVATE)).is_ok_and(|it| it.mode() & 0o004 != 0)
    {
        warnings.push(format!(
            "{PRIVATE} has {names}, and is world-readable; run `chmod 600 {PRIVATE}`, \
             and change its secrets"
        ));
    }
    warnings
}

fn secret_names(variables: &Variables) -> Option<String> {
    let is_set = |name: &&str| variables.get(*name).is_some_and(|it| !it.is_empty());
    let names: Vec<_> = SECRETS.into_iter().filter(is_set).collect();
    (!names.is_empty()).then(|| names.join(", "))
}

pub(super) fn shared_variables(root: &Root) -> Variables {
    parse(&fs::read(root.path(SHARED)).unwrap_or_default())
}

/// Empty if the agent is itself the container's first process, whose variables were set for this
/// run.
fn init_variables(root: &Root) -> Variables {
    if std::process::id() == 1 {
        return Variables::new();
    }
    let environment = fs::read(root.path(OF_INIT)).unwrap_or_default();
    String::from_utf8_lossy(&environment)
        .split('\0')
        .filter_map(|entry| entry.split_once('='))
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect()
}
