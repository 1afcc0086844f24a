//! The files that k3s reads: its configuration, drop-ins and first-start manifests (FILE-9,
//! FILE-10, FILE-11).
//!
//! The agent writes only its own file names, so that files from the image stay untouched (R43).

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use agent_core::pbx::task::DropIns;
use agent_drive::crash_point;
use agent_drive::files::{Durability, Root, replace};
use protocol::id::AddonName;
use protocol::pbx::enroll::EnrollResponse;
use protocol::seal::{Sealed, Secret};
use serde_json::{Map, Value};
use zeroize::Zeroizing;

pub(super) const UNIT: &str = "k3s.service";
pub(super) const KUBECONFIG: &str = "/etc/rancher/k3s/k3s.yaml";

pub(super) const ENCRYPTION: &str = "secrets-encryption";

const CONFIG: &str = "/etc/rancher/k3s/config.yaml";
pub(super) const DROP_INS: &str = "/etc/rancher/k3s/config.yaml.d";
/// Overrides `disable` for the start at which a server joins.
const JOINING: &str = "/etc/rancher/k3s/config.yaml.d/99-pbx-joining.yaml";
const MANIFESTS: &str = "/var/lib/rancher/k3s/server/manifests";
/// Holds the ID of the k3s invocation that predates the current drop-ins. Like that invocation, it
/// does not survive a reboot.
const UNREAD: &str = "/run/pbx-agent/drop-ins-unread-by";

#[derive(Debug, thiserror::Error)]
pub(super) enum K3sFileError {
    #[error("{}: {error}", .path.display())]
    Io { path: PathBuf, error: io::Error },
    /// A token is sealed to a key that this node does not have.
    #[error("k3s.{0} in bootstrap.json cannot be decrypted")]
    Undecryptable(&'static str),
}

/// k3s's files on a node.
#[derive(Debug, Clone)]
pub(super) struct K3sFiles(Root);

impl K3sFiles {
    pub(super) fn of(root: &Root) -> Self {
        Self(root.clone())
    }

    /// The settings as k3s reads them: the main file, then the drop-ins by name. Unreadable files are left to k3s to report.
    pub(super) fn settings(&self) -> Map<String, Value> {
        self.entries().into_iter().collect()
    }

    /// The keys and values of all files, in k3s's order.
    fn entries(&self) -> Vec<(String, Value)> {
        let drop_ins = fs::read_dir(self.0.path(DROP_INS))
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| entry.path());
        let mut files: Vec<PathBuf> = drop_ins
            .filter(|path| {
                path.extension()
                    .is_some_and(|it| it == "yaml" || it == "yml")
            })
            .collect();
        files.sort();
        files.insert(0, self.0.path(CONFIG));
        let read =
            |path| match serde_saphyr::from_str(&Zeroizing::new(fs::read_to_string(path).ok()?)) {
                Ok(Value::Object(settings)) => Some(settings),
                _ => None,
            };
        files.iter().filter_map(read).flatten().collect()
    }

    /// The components that k3s is configured to disable. `disable+` appends, and a value may be a list or contain commas.
    fn disabled(&self) -> Vec<String> {
        let mut disabled = Vec::new();
        for (key, value) in self.entries() {
            match key.as_str() {
                "disable" => disabled.clear(),
                "disable+" => {}
                _ => continue,
            }
            let values = value
                .as_array()
                .map_or(std::slice::from_ref(&value), Vec::as_slice);
            let names = values
                .iter()
                .filter_map(Value::as_str)
                .flat_map(|it| it.split(','));
            disabled.extend(names.map(|it| it.trim().to_owned()));
        }
        disabled
    }

    /// Makes the next start of k3s use the cluster's ServiceLB setting, without which it cannot join.
    pub(super) fn adopt_servicelb(&self, is_disabled: bool) -> Result<(), K3sFileError> {
        const SERVICELB: &str = "servicelb";
        let mut disabled = self.disabled();
        if disabled.iter().any(|it| it == SERVICELB) == is_disabled {
            return Ok(());
        }
        disabled.retain(|it| it != SERVICELB);
        disabled.extend(is_disabled.then(|| SERVICELB.to_owned()));
        let text = format!("disable: {}\n", Value::from(disabled));
        write(
            &self.0.path(JOINING),
            text.as_bytes(),
            Durability::PowerLoss,
        )
    }

    /// Returns to the server's own settings, which k3s compares only when it joins. `invocation`
    /// then needs a restart (SYNC-5).
    pub(super) fn end_join(&self, invocation: Option<&str>) -> Result<(), K3sFileError> {
        let path = self.0.path(JOINING);
        if !path.exists() {
            return Ok(());
        }
        if let Some(invocation) = invocation {
            write(
                &self.0.path(UNREAD),
                invocation.as_bytes(),
                Durability::ProgramEnd,
            )?;
        }
        fs::remove_file(&path).map_err(|error| K3sFileError::Io { path, error })
    }

    /// The server token that a reset would use. A rejoin or a rotation may have replaced the one from the enrollment.
    pub(super) fn token(&self) -> Option<Zeroizing<String>> {
        match self.settings().remove("token") {
            Some(Value::String(token)) if !token.is_empty() => Some(token),
            _ => fs::read_to_string(self.0.path("/var/lib/rancher/k3s/server/token")).ok(),
        }
        .map(Zeroizing::new)
    }

    /// Whether k3s was configured.
    pub(super) fn is_configured(&self) -> bool {
        self.0.path(CONFIG).exists()
    }

    /// Writes the first-start manifests and then the configuration, whose presence shows that all
    /// files are complete.
    pub(super) fn write(
        &self,
        response: &EnrollResponse,
        open: impl Fn(&Sealed) -> Option<Secret>,
    ) -> Result<(), K3sFileError> {
        let directory = self.0.path(MANIFESTS);
        for manifest in &response.manifests {
            let file = directory.join(manifest.name.as_str());
            write_if_changed(&file, manifest.content.as_bytes())?;
            crash_point!("k3s.manifest");
        }
        let token = |name, sealed| open(sealed).ok_or(K3sFileError::Undecryptable(name));
        let text = config(
            response,
            &token("token", &response.k3s.token)?,
            &token("agent_token", &response.k3s.agent_token)?,
        );
        write_if_changed(&self.0.path(CONFIG), text.as_bytes())?;
        crash_point!("k3s.config");
        Ok(())
    }

    /// Writes the drop-ins that differ (FILE-16). `invocation` identifies the running k3s, which
    /// will not have read them.
    pub(super) fn write_drop_ins(
        &self,
        drop_ins: &DropIns,
        invocation: Option<&str>,
    ) -> Result<(), K3sFileError> {
        let directory = self.0.path(DROP_INS);
        for drop_in in drop_ins.files() {
            let file = directory.join(drop_in.name);
            if has_content(&file, drop_in.content.as_bytes()) {
                continue;
            }
            // Record the pending restart first, so that a crash cannot lose it.
            if let Some(invocation) = invocation {
                let unread = self.0.path(UNREAD);
                write(&unread, invocation.as_bytes(), Durability::ProgramEnd)?;
            }
            crash_point!("k3s.drop_in.noted");
            write(&file, drop_in.content.as_bytes(), Durability::PowerLoss)?;
        }
        Ok(())
    }

    /// Whether this invocation of k3s predates a change to the drop-ins (SYNC-5).
    pub(super) fn needs_restart(&self, invocation: Option<&str>) -> bool {
        let recorded = fs::read_to_string(self.0.path(UNREAD)).ok();
        recorded.is_some() && recorded.as_deref() == invocation
    }

    /// Writes a `.skip` file next to each add-on's first-start manifest. Returns whether any was
    /// new (FILE-11).
    pub(super) fn skip_manifests(&self, addons: &[AddonName]) -> Result<bool, K3sFileError> {
        let directory = self.0.path(MANIFESTS);
        let mut created_any = false;
        for addon in addons {
            let manifest = directory.join(format!("pbx-{addon}.yaml"));
            let skip = directory.join(format!("pbx-{addon}.yaml.skip"));
            if manifest.exists() && !skip.exists() {
                write(&skip, b"", Durability::PowerLoss)?;
                created_any = true;
            }
        }
        Ok(created_any)
    }
}

/// Renders k3s's configuration with one key per line. The values are JSON, which is valid YAML.
fn config(response: &EnrollResponse, token: &Secret, agent_token: &Secret) -> Zeroizing<String> {
    let mut text = Zeroizing::new(String::new());
    let mut line = |key: &str, value: &str| {
        for part in [key, ": ", value, "\n"] {
            text.push_str(part);
        }
    };
    // k3s ignores the S3 Secret if any other `etcd-s3*` option is set (FILE-17).
    let is_ours = |key: &str| key == "token" || key == "agent-token" || key.starts_with("etcd-s3");
    for (key, value) in response.k3s.config.iter().filter(|(key, _)| !is_ours(key)) {
        line(&Value::from(key.as_str()).to_string(), &value.to_string());
    }
    line("etcd-s3", "true");
    line("etcd-s3-config-secret", "pbx-etcd-s3");
    for (key, secret) in [("token", token), ("agent-token", agent_token)] {
        let text = secret.expose_text().unwrap_or_default();
        let quoted = Zeroizing::new(Value::from(text).to_string());
        line(key, &quoted);
    }
    text
}

fn has_content(file: &Path, content: &[u8]) -> bool {
    fs::read(file).is_ok_and(|current| current == content)
}

fn write_if_changed(file: &Path, content: &[u8]) -> Result<(), K3sFileError> {
    match has_content(file, content) {
        true => Ok(()),
        false => write(file, content, Durability::PowerLoss),
    }
}

fn write(file: &Path, content: &[u8], outlives: Durability) -> Result<(), K3sFileError> {
    let created = file.parent().map_or(Ok(()), fs::create_dir_all);
    let written = created.and_then(|()| replace(file, 0o600, content, outlives));
    written.map_err(|error| K3sFileError::Io {
        path: file.to_owned(),
        error,
    })
}
