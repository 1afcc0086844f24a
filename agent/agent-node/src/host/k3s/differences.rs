//! Compares the settings that k3s would start with, with those that the portal asked for and that
//! the agent needs (FILE-20). `review` collects the facts.
//!
//! A message names the key, its source and the remedy. It never has the value of a token or of an
//! S3 key, because it goes to the portal.

use std::collections::BTreeSet;
use std::path::Path;

use protocol::pbx::sync::IngressMode;
use protocol::text::mask_url;

use super::files::{CONFIG, DATA_DIR, JOINING, S3, S3_SECRET, S3_SECRET_NAME, Settings, Source};
use super::schedule::{DISABLED, SCHEDULE};
use crate::host::cluster::KUBECONFIG;

const RETENTION: &str = "etcd-snapshot-retention";
const DISABLE: &str = "disable";
const NODE_NAME: &str = "node-name";
const WRITE_KUBECONFIG: &str = "write-kubeconfig";
const SNAPSHOT_DIR: &str = "etcd-snapshot-dir";
const REMOVE: &str = "remove it there, and restart k3s";

pub(super) struct Facts<'a> {
    pub(super) settings: &'a Settings,
    /// The file that k3s reads instead of the agent's, and what says so.
    pub(super) other_config_file: Option<(String, Source)>,
    /// The snapshot settings of the portal, if it has sent some.
    pub(super) snapshots: Option<Settings>,
    pub(super) ingress: Option<IngressMode>,
    /// The name under which the agent looks for its Node.
    pub(super) node_name: &'a str,
    pub(super) host_name: Option<String>,
    pub(super) is_data_directory_hidden: bool,
    pub(super) is_snapshot_directory_missing: bool,
    /// The agent's kubeconfig leads to the file that `write-kubeconfig` names.
    pub(super) is_kubeconfig_linked: bool,
    /// The portal asked for a new cluster, and the `server` may be that of an earlier enrollment.
    pub(super) has_leftover_server: bool,
    pub(super) tokens: Tokens,
}

/// How k3s's tokens compare with the portal's.
pub(super) enum Tokens {
    /// Also after they have agreed once: a later rotation is the operator's decision.
    Agree,
    /// k3s has not started yet, and would get another value for these flags.
    Overridden(Vec<&'static str>),
    OtherInDatastore,
}

#[derive(Debug, PartialEq, Eq)]
pub(in crate::host) struct Difference {
    /// The key, or the name of an unreadable file.
    pub(in crate::host) subject: String,
    pub(in crate::host) message: String,
    /// It cannot be undone once k3s has started.
    pub(in crate::host) is_irreversible: bool,
}

impl Difference {
    fn new(key: &str, message: String) -> Self {
        Self {
            subject: key.to_owned(),
            message,
            is_irreversible: false,
        }
    }

    fn of_key(key: &str, source: Option<&Source>, effect: &str, remedy: &str) -> Self {
        let message = match source {
            Some(source) => format!("`{key}` in {source} {effect}; {remedy}"),
            None => format!("`{key}` {effect}; {remedy}"),
        };
        Self::new(key, message)
    }

    fn irreversible(self) -> Self {
        Self {
            is_irreversible: true,
            ..self
        }
    }
}

/// The files whose settings are unknown. One of them could override a token.
pub(super) fn unreadable_files(settings: &Settings) -> Vec<Difference> {
    let files = settings.unreadable.iter().map(|file| {
        let name = file.path.file_name().unwrap_or_default().to_string_lossy();
        Difference::new(&name, format!("{file}; correct or remove the file")).irreversible()
    });
    files.collect()
}

impl Facts<'_> {
    pub(super) fn differences(&self) -> Vec<Difference> {
        let identity = self.tokens().into_iter().chain(self.node_name());
        if let Some((path, source)) = &self.other_config_file {
            // The other differences only follow from this one.
            let effect = format!("makes k3s read {} instead of {CONFIG}", mask_url(path));
            let remedy = format!("move your settings to {CONFIG}.d/, {REMOVE}");
            let difference = Difference {
                is_irreversible: identity.into_iter().any(|it| it.is_irreversible),
                ..Difference::of_key("config", Some(source), &effect, &remedy)
            };
            return vec![difference];
        }
        identity
            .chain(self.server())
            .chain(self.schedule())
            .chain(self.bucket())
            .chain(self.ingress())
            .chain(self.paths())
            .collect()
    }

    fn of_setting(&self, key: &str, effect: &str, remedy: &str) -> Difference {
        Difference::of_key(key, self.settings.source(key), effect, remedy)
    }

    fn tokens(&self) -> Vec<Difference> {
        match &self.tokens {
            Tokens::Agree => Vec::new(),
            Tokens::Overridden(flags) => flags.iter().map(|it| self.overridden_token(it)).collect(),
            Tokens::OtherInDatastore => vec![Difference::new(
                "token",
                "the `token` of k3s's datastore is not the portal's, so the portal cannot restore this server's \
                 snapshots on another server; run `k3s token rotate --new-token` with the portal's token and take a \
                 new snapshot, or give the portal this server's token and enroll again"
                    .to_owned(),
            )],
        }
    }

    fn overridden_token(&self, flag: &str) -> Difference {
        let file_flag = format!("{flag}-file");
        let has_file = self.settings.text(&file_flag).is_some();
        let key = if has_file { &file_flag } else { flag };
        let difference = match self.settings.source(key) {
            Some(source) if !is_main_file(source) || has_file => {
                self.of_setting(key, "overrides the portal's token", "remove it there")
            }
            _ => self.of_setting(
                key,
                "is not the portal's token",
                "put that token back, or enroll again",
            ),
        };
        // A joining server creates no token, and its cluster rejects a wrong one.
        Difference {
            is_irreversible: self.settings.text("server").is_none(),
            ..difference
        }
    }

    fn node_name(&self) -> Option<Difference> {
        let wanted = self.node_name;
        let consequence = format!("but the portal and the agent know this server as {wanted}");
        if self.settings.is_on("with-node-id") {
            let effect = format!("adds a suffix to the Node's name, {consequence}");
            return Some(
                self.of_setting("with-node-id", &effect, REMOVE)
                    .irreversible(),
            );
        }

        // k3s lowers the case of either name.
        let configured = self.settings.text(NODE_NAME);
        let name = configured.as_ref().or(self.host_name.as_ref())?;
        if name.eq_ignore_ascii_case(wanted) {
            return None;
        }
        let effect = match configured {
            Some(_) => format!("names the Node {name}, {consequence}"),
            None => format!("is not set, so the Node has the host's name {name}, {consequence}"),
        };
        let remedy = format!(
            "set it to {wanted} if k3s has not started yet, or else enroll the server again as {name}"
        );
        Some(self.of_setting(NODE_NAME, &effect, &remedy).irreversible())
    }

    fn server(&self) -> Option<Difference> {
        let url = self.settings.text("server")?;
        let effect = format!(
            "makes k3s join {}, although the portal asked for a new cluster (`cluster-init`)",
            mask_url(&url)
        );
        let remedy = format!(
            "remove it if an earlier enrollment left it, or else move it to a file of your own in {CONFIG}.d/"
        );
        self.has_leftover_server
            .then(|| self.of_setting("server", &effect, &remedy))
    }

    fn schedule(&self) -> Vec<Difference> {
        let Some(asked) = &self.snapshots else {
            return Vec::new();
        };
        let mut found = Vec::new();
        if self.settings.is_on(DISABLED) {
            found.push(self.of_setting(DISABLED, "turns off the portal's snapshots", REMOVE));
        }
        for key in [SCHEDULE, RETENTION] {
            let actual = self.settings.text(key).unwrap_or_default();
            let wanted = asked.text(key).unwrap_or_default();
            if !actual.split_whitespace().eq(wanted.split_whitespace()) {
                let effect = format!("is `{actual}`, but the portal asked for `{wanted}`");
                found.push(self.of_setting(key, &effect, REMOVE));
            }
        }
        found
    }

    fn bucket(&self) -> Vec<Difference> {
        let settings = self.settings;
        let mut found = Vec::new();
        let has_secret = settings.text(S3_SECRET).as_deref() == Some(S3_SECRET_NAME);
        for (key, value, is_right) in [
            (S3, "true", settings.is_on(S3)),
            (S3_SECRET, S3_SECRET_NAME, has_secret),
        ] {
            if !is_right {
                let effect = format!("is not {value}, so no snapshot reaches the portal's bucket");
                let remedy = format!("set `{key}: {value}`, and restart k3s");
                found.push(self.of_setting(key, &effect, &remedy));
            }
        }

        // k3s reads the Secret only while all other flags have their defaults (`pkg/etcd/s3`).
        let has_default = |flag: &str, value: &str| {
            matches!(
                (flag, value),
                (S3 | S3_SECRET | "etcd-s3-retention", _)
                    | ("etcd-s3-endpoint", "s3.amazonaws.com")
                    | ("etcd-s3-region", "us-east-1")
                    | ("etcd-s3-timeout", "5m" | "5m0s" | "300s")
                    | ("etcd-s3-insecure" | "etcd-s3-skip-ssl-verify", "false")
            )
        };
        let flags: BTreeSet<_> = settings.flags().filter(|it| it.starts_with(S3)).collect();
        for flag in flags {
            if settings
                .text(flag)
                .is_some_and(|it| !has_default(flag, &it))
            {
                found.push(self.of_setting(flag, "makes k3s ignore the portal's bucket", REMOVE));
            }
        }
        found
    }

    fn ingress(&self) -> Option<Difference> {
        const HELM: &str = "disable-helm-controller";
        const TURNS_OFF: &str = "turns off Traefik, but the portal asked for the bundled ingress";
        let settings = self.settings;
        let disabled = settings.list(DISABLE);
        let is_disabled = |component: &str| disabled.iter().any(|it| it == component);
        match self.ingress.as_ref()? {
            IngressMode::Bundled if is_disabled("traefik") => {
                let source = settings.source_of_item(DISABLE, "traefik");
                let remedy = "remove `traefik` there, and restart k3s";
                Some(Difference::of_key(DISABLE, source, TURNS_OFF, remedy))
            }
            IngressMode::Bundled => settings
                .is_on(HELM)
                .then(|| self.of_setting(HELM, TURNS_OFF, REMOVE)),
            IngressMode::Addon => {
                // For one start, a joining server takes this list from its cluster.
                let source = settings.source_of_replacement(DISABLE);
                let mut components = ["traefik", "servicelb"].into_iter();
                let running = components.find(|it| !is_disabled(it));
                let running = running.filter(|_| !source.is_some_and(|it| is_file(it, JOINING)))?;
                let effect = format!("replaces the portal's list, so k3s runs {running}");
                let remedy = "write `disable+` there, and restart k3s";
                Some(Difference::of_key(DISABLE, source, &effect, remedy))
            }
            IngressMode::Unknown(_) => None,
        }
    }

    fn paths(&self) -> Vec<Difference> {
        const HIDDEN: &str = "that the agent can see (not in /home, /root or /tmp)";
        let mut found = Vec::new();
        if self.is_data_directory_hidden {
            let remedy = format!("move the directory to a place {HIDDEN}");
            found.push(self.of_setting(DATA_DIR, "is out of the agent's reach", &remedy));
        }

        let kubeconfig = self.settings.text(WRITE_KUBECONFIG);
        if let Some(path) = kubeconfig.filter(|it| it != KUBECONFIG && !self.is_kubeconfig_linked) {
            let effect = format!("is {path}, which the agent does not find through {KUBECONFIG}");
            let remedy = format!("remove it there or choose a path {HIDDEN}, and restart k3s");
            found.push(self.of_setting(WRITE_KUBECONFIG, &effect, &remedy));
        }

        let directory = self.settings.text(SNAPSHOT_DIR);
        if let Some(path) = directory.filter(|_| self.is_snapshot_directory_missing) {
            let effect = format!("is {path}, where the agent finds no directory");
            let remedy = format!("k3s does not create it, so create one {HIDDEN}");
            found.push(self.of_setting(SNAPSHOT_DIR, &effect, &remedy));
        }
        found
    }
}

fn is_main_file(source: &Source) -> bool {
    is_file(source, CONFIG)
}

/// The source's path can start with an alternative root.
fn is_file(source: &Source, node_path: &str) -> bool {
    let relative = Path::new(node_path.trim_start_matches('/'));
    matches!(source, Source::File(path) if path.ends_with(relative))
}
