//! Adds an enrollment's settings to k3s's main configuration file, and keeps the operator's
//! (FILE-9).

use std::fs;
use std::path::{Path, PathBuf};

use agent_drive::crash_point;
use agent_drive::files::{Durability, replace};
use protocol::pbx::enroll::EnrollResponse;
use protocol::seal::{Sealed, Secret};
use serde_json::{Map, Value};
use zeroize::Zeroizing;

use super::document::{Document, Yaml};
use super::flags::flag_of;
use super::{
    CONFIG, ENCRYPTION, K3sFileError, K3sFiles, MANIFESTS, io_error, read_document,
    write_if_changed,
};
use crate::host::support::if_exists;

/// The prefix of the flags for the snapshot bucket. k3s ignores the S3 Secret if it gets any flag
/// beside these two (FILE-17).
pub(in crate::host::k3s) const S3: &str = "etcd-s3";
pub(in crate::host::k3s) const S3_SECRET: &str = "etcd-s3-config-secret";
pub(in crate::host::k3s) const S3_SECRET_NAME: &str = "pbx-etcd-s3";
pub(super) const TOKENS: [&str; 2] = ["token", "agent-token"];
/// Each overrides one of [`TOKENS`].
const TOKEN_FILES: [&str; 2] = ["token-file", "agent-token-file"];

/// The names of the keys that an enrollment changes.
#[derive(Default)]
struct Changes {
    added: Vec<String>,
    replaced: Vec<String>,
    removed: Vec<String>,
}

impl Changes {
    /// Empty if nothing changes.
    fn describe(&self) -> String {
        let groups = [
            ("adding", &self.added),
            ("replacing", &self.replaced),
            ("removing", &self.removed),
        ];
        let parts: Vec<String> = groups
            .iter()
            .filter(|(_, keys)| !keys.is_empty())
            .map(|(verb, keys)| format!("{verb} {}", keys.join(", ")))
            .collect();
        parts.join("; ")
    }
}

/// `tokens` has the values of [`TOKENS`]. It is `None` on a server with a datastore, which k3s can
/// open only with the tokens and the encryption that it has.
fn merge(
    document: &mut Document,
    portal: &Map<String, Value>,
    tokens: Option<[Yaml; 2]>,
) -> Changes {
    let is_allowed = |key: &str| {
        let flag = flag_of(key);
        let belongs_to_datastore = flag == ENCRYPTION || TOKEN_FILES.contains(&flag.as_str());
        let is_reserved = flag.starts_with(S3) || TOKENS.contains(&flag.as_str());
        !is_reserved && (tokens.is_some() || !belongs_to_datastore)
    };
    let mut wanted: Vec<(&str, Yaml)> = portal
        .iter()
        .filter(|(key, _)| is_allowed(key))
        .map(|(key, value)| (key.as_str(), value.into()))
        .collect();
    wanted.push((S3, Yaml::Plain("true".to_owned())));
    wanted.push((S3_SECRET, Yaml::Plain(S3_SECRET_NAME.to_owned())));
    let sets_tokens = tokens.is_some();
    wanted.extend(TOKENS.into_iter().zip(tokens.into_iter().flatten()));

    let removed = document.remove(|key| {
        let flag = flag_of(key);
        let defeats = flag.starts_with(S3) || (sets_tokens && TOKEN_FILES.contains(&flag.as_str()));
        defeats && !wanted.iter().any(|(wanted, _)| *wanted == key)
    });
    let mut changes = Changes {
        removed,
        ..Changes::default()
    };
    for (key, value) in wanted {
        let flag = flag_of(key);
        let existed = document.entries().any(|(other, _)| flag_of(other) == flag);
        if !document.set(key, value) {
            continue;
        }
        if existed {
            changes.replaced.push(key.to_owned());
        } else {
            changes.added.push(key.to_owned());
        }
    }
    changes
}

impl K3sFiles {
    /// Fails if an enrollment could not keep the settings in the main file.
    pub(in crate::host::k3s) fn check_main_syntax(&self) -> Result<(), K3sFileError> {
        read_document(&self.root.path(CONFIG)).map(drop)
    }

    /// Writes the first-start manifests, and then the configuration.
    pub(in crate::host::k3s) fn write_enrollment(
        &self,
        response: &EnrollResponse,
        has_datastore: bool,
        open: impl Fn(&Sealed) -> Option<Secret>,
    ) -> Result<(), K3sFileError> {
        let directory = self.data_path(MANIFESTS);
        for manifest in &response.manifests {
            let file = directory.join(manifest.name.as_str());
            write_if_changed(&file, manifest.content.as_bytes())?;
            crash_point!("k3s.manifest");
        }

        let token = |name, sealed| {
            let secret = open(sealed).ok_or(K3sFileError::Undecryptable(name))?;
            let text = secret.expose_text().unwrap_or_default();
            Ok(Yaml::Quoted(text.to_owned()))
        };
        let tokens = [
            token("token", &response.k3s.token)?,
            token("agent_token", &response.k3s.agent_token)?,
        ];
        self.update_main_file(&response.k3s.config, (!has_datastore).then_some(tokens))?;
        crash_point!("k3s.config");
        Ok(())
    }

    fn update_main_file(
        &self,
        portal: &Map<String, Value>,
        tokens: Option<[Yaml; 2]>,
    ) -> Result<(), K3sFileError> {
        let path = self.root.path(CONFIG);
        let mut document = read_document(&path)?.unwrap_or_default();
        let changes = merge(&mut document, portal, tokens);
        let description = changes.describe();
        if description.is_empty() {
            return Ok(());
        }

        // Record and log first: after a crash, the repeated step would find nothing to change.
        let is_changed = |key: &str| {
            changes
                .added
                .iter()
                .chain(&changes.replaced)
                .any(|it| it == key)
        };
        self.record_written_keys(document.entries().filter(|(key, _)| is_changed(key)))?;
        log_change(&path, &description)?;
        write_if_changed(&path, Zeroizing::new(document.text()).as_bytes())
    }
}

/// Keeps a copy of a file that is about to change, if it exists, and logs the change.
pub(super) fn log_change(path: &Path, description: &str) -> Result<(), K3sFileError> {
    if let Some(copy) = keep_copy(path)? {
        let copy = copy.display();
        tracing::info!(
            "{}: {description}; the previous file is {copy}",
            path.display()
        );
    }
    Ok(())
}

/// Copies a file to the first free name. A repeated step finds its earlier copy instead.
fn keep_copy(path: &Path) -> Result<Option<PathBuf>, K3sFileError> {
    let read = |path: &Path| {
        let content = if_exists(fs::read(path)).map_err(io_error(path))?;
        Ok(content.map(Zeroizing::new))
    };
    let Some(content) = read(path)? else {
        return Ok(None);
    };

    let mut number = 1;
    loop {
        let copy = path.with_added_extension(format!("before-enrollment-{number}"));
        match read(&copy)? {
            Some(earlier) if earlier == content => return Ok(Some(copy)),
            Some(_) => number += 1,
            None => {
                replace(&copy, 0o600, &content, Durability::PowerLoss).map_err(io_error(&copy))?;
                return Ok(Some(copy));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use serde_json::json;

    use super::super::tests::{node, put};
    use super::*;

    const BUCKET: &str = "etcd-s3: true\netcd-s3-config-secret: pbx-etcd-s3\n";

    fn tokens(token: &str) -> Option<[Yaml; 2]> {
        Some([token, "agent"].map(|text| Yaml::Quoted(text.to_owned())))
    }

    /// The new text, and the description of the changes.
    fn merged(text: &str, portal: &Value, tokens: Option<[Yaml; 2]>) -> (String, String) {
        let mut document = Document::parse(text).unwrap();
        let changes = merge(&mut document, portal.as_object().unwrap(), tokens);
        (document.text(), changes.describe())
    }

    // rules FILE-9, FILE-17
    #[test]
    fn new_server_keeps_the_keys_that_do_not_defeat_the_portal() {
        let own = "# Ours\ntls-san:\n  - a.example\nwrite-kubeconfig-mode: \"0644\"\n";
        let defeating = "etcd-s3-bucket: b\ns3-folder: f\netcd-s3+: false\ntoken-file: /t\n\
                         agent-token-file: /a\ncluster-cidr: 10.1.0.0/16\nt: old\n";
        let portal = json!({"cluster-cidr": "10.2.0.0/16", "etcd-s3-region": "r", "token": "x"});
        let (text, changes) = merged(&[own, defeating].concat(), &portal, tokens("new"));
        assert_eq!(
            text,
            format!(
                "{own}cluster-cidr: \"10.2.0.0/16\"\ntoken: \"new\"\n{BUCKET}agent-token: \"agent\"\n"
            )
        );
        assert_eq!(
            changes,
            "adding etcd-s3, etcd-s3-config-secret, agent-token; replacing cluster-cidr, token; \
             removing etcd-s3-bucket, s3-folder, etcd-s3+, token-file, agent-token-file"
        );
        assert_eq!(merged(&text, &portal, tokens("new")), (text, String::new()));
    }

    // rule FILE-9
    #[test]
    fn server_with_a_datastore_keeps_its_tokens_and_encryption() {
        let portal = json!({"secrets-encryption": true, "token-file": "/portal", "t": "x"});
        for own in [
            "",
            "token: own\nagent-token: own\nsecrets-encryption: false\n",
            "token-file: /t\nagent-token-file: /a\n",
        ] {
            let (text, _) = merged(&format!("{own}etcd-s3-bucket: b\n"), &portal, None);
            assert_eq!(text, [own, BUCKET].concat());
        }
    }

    // rule FILE-9
    #[test]
    fn each_changed_file_is_copied_once() {
        let (_directory, k3s) = node();
        let enroll = |token| k3s.update_main_file(&Map::new(), tokens(token)).unwrap();
        let copy = |number| {
            k3s.root
                .path(format!("{CONFIG}.before-enrollment-{number}"))
        };
        let read = |path| fs::read_to_string(path).ok();
        enroll("first");
        enroll("first");
        assert_eq!(read(copy(1)), None);

        put(&k3s, CONFIG, "token-file: /t\n");
        // The agent crashes between the copy and the change.
        keep_copy(&k3s.root.path(CONFIG)).unwrap();
        enroll("first");
        enroll("first");
        assert_eq!(copy(1).metadata().unwrap().mode() & 0o777, 0o600);
        assert_eq!(read(copy(2)), None);

        let first = read(k3s.root.path(CONFIG));
        enroll("second");
        assert_eq!(read(copy(1)).unwrap(), "token-file: /t\n");
        assert_eq!(read(copy(2)), first);
        assert_eq!(k3s.files(), [k3s.root.path(CONFIG)]);
    }
}
