//! k3s's server token and agent token, and the files that hold them.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::Value;
use zeroize::Zeroizing;

use super::settings::{self, Settings, Source};
use super::{
    CONFIG, K3sFileError, K3sFiles, MEMBERSHIP, SERVER, read_settings, write_if_changed,
    write_setting,
};

/// k3s writes its token here at each start, and when the token is rotated.
const TOKEN_FILE: &str = "/var/lib/rancher/k3s/server/token";
pub(in crate::host) const OUTDATED_TOKEN: &str = "k3s would not start with the `token` in its configuration, which was rotated; \
                                                  set it to the one in /var/lib/rancher/k3s/server/token and restart k3s";

/// The length of a SHA-256 hash in hexadecimal.
const CA_HASH_CHARS: usize = 64;

/// The parts of `K10<hash>::<user>:<password>`, or a bare password.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::host) struct Token<'a> {
    pub(in crate::host) ca_hash: Option<&'a str>,
    pub(in crate::host) password: &'a str,
}

#[derive(Debug, thiserror::Error)]
#[error(
    "k3s would reject the form of `{0}`; use K10<CA hash>::<user>:<password>, or the password alone"
)]
pub(in crate::host) struct InvalidToken(&'static str);

impl<'a> Token<'a> {
    pub(in crate::host) fn parse(token: &'a str) -> Self {
        let (ca_hash, password) = match token.strip_prefix("K10").and_then(|it| it.split_once("::"))
        {
            Some((hash, login)) => (
                Some(hash).filter(|it| !it.is_empty()),
                login
                    .split_once(':')
                    .map_or(login, |(_, password)| password),
            ),
            None => (None, token),
        };
        Self { ca_hash, password }
    }

    /// Applies k3s's rules for the token of the setting `name`.
    pub(in crate::host) fn check(name: &'static str, token: &str) -> Result<(), InvalidToken> {
        let is_valid = match token.strip_prefix("K10") {
            None => !token.is_empty(),
            Some(rest) => {
                let (hash, login) = rest.split_once("::").unwrap_or(("", rest));
                let password = login.split_once(':').map(|(_, password)| password);
                matches!(hash.len(), 0 | CA_HASH_CHARS) && password.is_some_and(|it| !it.is_empty())
            }
        };
        is_valid.then_some(()).ok_or(InvalidToken(name))
    }
}

impl K3sFiles {
    /// k3s resolves relative paths in its data directory.
    pub(in crate::host::k3s) fn resolve(&self, path: &str) -> PathBuf {
        if Path::new(path).is_absolute() {
            self.root.path(path)
        } else {
            self.data_path(SERVER).join(path)
        }
    }

    /// The value of `token` or `agent-token`. The same key with `-file` takes precedence.
    pub(in crate::host) fn token_in(
        &self,
        settings: &Settings,
        key: &str,
    ) -> Option<Zeroizing<String>> {
        let text = Zeroizing::new(match settings.text(&format!("{key}-file")) {
            Some(file) => fs::read_to_string(self.resolve(&file)).ok()?,
            None => settings.text(key)?,
        });
        Some(Zeroizing::new(text.trim().to_owned()))
    }

    /// The server token that k3s would start with.
    pub(in crate::host) fn token(&self) -> Option<Zeroizing<String>> {
        self.token_with(&self.effective())
    }

    pub(in crate::host) fn token_with(&self, settings: &Settings) -> Option<Zeroizing<String>> {
        self.token_in(settings, "token")
            .or_else(|| self.stored_token())
    }

    /// Empty if none is set. The cluster then uses the server token's password.
    pub(in crate::host) fn agent_token(&self) -> Zeroizing<String> {
        self.token_in(&self.effective(), "agent-token")
            .unwrap_or_default()
    }

    /// Whether the agent token is set only where an enrollment writes it.
    pub(in crate::host) fn can_clear_agent_token(&self, settings: &Settings) -> bool {
        settings.text("agent-token-file").is_none()
            && settings.source("agent-token") == Some(&Source::File(self.root.path(CONFIG)))
    }

    /// A drop-in would override the operator's next change. Without the key, k3s would read
    /// `K3S_AGENT_TOKEN`.
    pub(in crate::host) fn clear_agent_token(&self) -> Result<(), K3sFileError> {
        write_setting(&self.root.path(CONFIG), "agent-token", &"".into())
    }

    pub(in crate::host) fn stored_token(&self) -> Option<Zeroizing<String>> {
        let text = Zeroizing::new(fs::read_to_string(self.data_path(TOKEN_FILE)).ok()?);
        Some(Zeroizing::new(text.trim().to_owned()))
    }

    /// The file in which the operator would change the token.
    fn token_source(&self) -> PathBuf {
        self.files()
            .into_iter()
            .rfind(|it| {
                *it != self.root.path(MEMBERSHIP) && read_settings(it).contains_key("token")
            })
            .unwrap_or_else(|| self.root.path(CONFIG))
    }

    /// Whether the configuration must change for k3s to use `token`.
    pub(in crate::host) fn needs_token(&self, token: &str) -> Result<bool, K3sFileError> {
        let new = Token::parse(token);
        let current = self.token_in(&self.merged(), "token");
        let current = current.as_deref().map(|it| Token::parse(it));
        let is_equivalent = |current: Token<'_>| {
            current == new || (current.password == new.password && current.ca_hash.is_none())
        };
        if current.is_some_and(is_equivalent) {
            return Ok(false);
        }
        let token_file = self.merged().text("token-file");
        match token_file.and(self.source_of("token-file")) {
            Some(path) => Err(K3sFileError::Overridden {
                path,
                key: "token-file",
            }),
            None => Ok(true),
        }
    }

    /// Changes the token where it is set. In a drop-in of the agent, it would override the
    /// operator's next change.
    pub(in crate::host) fn set_token(&self, token: &str) -> Result<(), K3sFileError> {
        if self.needs_token(token)? {
            self.write_token(token)?;
            self.drop_membership_token()?;
        }
        Ok(())
    }

    fn write_token(&self, token: &str) -> Result<(), K3sFileError> {
        write_setting(&self.token_source(), "token", &token.into())
    }

    fn drop_membership_token(&self) -> Result<(), K3sFileError> {
        let file = self.root.path(MEMBERSHIP);
        let mut remaining = read_settings(&file);
        match remaining.remove("token") {
            Some(_) => write_if_changed(&file, settings::render(&remaining).as_bytes()),
            None => Ok(()),
        }
    }

    /// The token that an earlier agent version wrote to its drop-in at a rejoin.
    pub(in crate::host) fn membership_token(&self) -> Option<Zeroizing<String>> {
        token_of(&self.root.path(MEMBERSHIP))
    }

    /// Removes that token from the drop-in. It replaces the one that it overrides, unless that
    /// `is_current`, because the operator has set it after a rotation.
    pub(in crate::host) fn move_membership_token(
        &self,
        is_current: impl FnOnce(&str) -> bool,
    ) -> Result<(), K3sFileError> {
        let source = self.token_source();
        let is_effective = self.source_of("token") != Some(source.clone());
        if let Some(token) = self.membership_token().filter(|_| is_effective) {
            let other = token_of(&source).unwrap_or_default();
            let is_rotated = Token::parse(&other).password != Token::parse(&token).password;
            if !(is_rotated && is_current(&other)) {
                self.write_token(&token)?;
            }
        }
        self.drop_membership_token()
    }

    /// Whether `k3s token rotate` has replaced the configured token. If the configuration is the
    /// newer of the two, it has the token of a rotation on another server.
    pub(in crate::host) fn has_outdated_token(&self) -> bool {
        let is_outdated = || {
            let configured = self.token()?;
            let stored = self.stored_token()?;
            let source = match self.merged().text("token-file") {
                Some(file) => self.resolve(&file),
                None => self.source_of("token")?,
            };
            let modified = |path| fs::metadata(path).and_then(|it| it.modified()).ok();
            Some(
                Token::parse(&configured).password != Token::parse(&stored).password
                    && modified(self.data_path(TOKEN_FILE))? > modified(source)?,
            )
        };
        is_outdated() == Some(true)
    }

    /// The credentials in k3s's files, including overridden ones.
    pub(in crate::host) fn secrets(&self) -> Zeroizing<Vec<String>> {
        const SUFFIXES: [&str; 5] = [
            "token",
            "access-key",
            "secret-key",
            "datastore-endpoint",
            "vpn-auth",
        ];
        let settings = self.effective();
        let configured = settings
            .entries()
            .filter(|(key, _)| {
                SUFFIXES
                    .iter()
                    .any(|suffix| key.trim_end_matches('+').ends_with(suffix))
            })
            .filter_map(|(_, value)| value.as_str().map(str::to_owned));
        let in_files = [self.stored_token(), self.token(), Some(self.agent_token())];
        let in_files = in_files.into_iter().flatten();
        Zeroizing::new(
            configured
                .chain(in_files.map(|it| it.to_string()))
                .filter(|it| !it.is_empty())
                .collect(),
        )
    }
}

fn token_of(file: &Path) -> Option<Zeroizing<String>> {
    match read_settings(file).remove("token")? {
        Value::String(token) => Some(Zeroizing::new(token)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{node, put};
    use super::*;

    #[test]
    fn token_needs_a_form_that_k3s_accepts() {
        let hash = "0".repeat(64);
        for (token, is_valid) in [
            (format!("K10{hash}::server:pass:word"), true),
            ("K10::server:password".to_owned(), true),
            ("password".to_owned(), true),
            (format!("K10{hash}::password"), false),
            (format!("K10{hash}::server:"), false),
            ("K10ab::server:password".to_owned(), false),
            ("K10password".to_owned(), false),
            (String::new(), false),
        ] {
            assert_eq!(Token::check("token", &token).is_ok(), is_valid, "{token}");
        }
    }

    // rule OP-12
    #[test]
    fn rejoin_sets_the_token_where_the_operator_would() {
        let (_directory, k3s) = node();
        let text = || fs::read_to_string(k3s.root.path(CONFIG)).unwrap();
        put(&k3s, CONFIG, "# ours\ntoken: old\n");
        k3s.set_token("K10ab::server:old").unwrap();
        assert_eq!(text(), "# ours\ntoken: old\n");
        k3s.set_token("new").unwrap();
        assert_eq!(text(), "# ours\ntoken: \"new\"\n");

        put(&k3s, CONFIG, "token: old\ntoken-file: secret\n");
        put(&k3s, &format!("{SERVER}/secret"), "filed\n");
        assert_eq!(*k3s.token().unwrap(), "filed");
        let error = k3s.set_token("new").unwrap_err().to_string();
        assert!(error.contains("sets `token-file`"), "{error}");
    }

    #[test]
    fn token_of_an_earlier_rejoin_stops_overriding_the_main_file() {
        for (configured, current, expected) in [
            ("enrolled", "joined", "joined"),
            ("joined", "joined", "joined"),
            ("rotated", "rotated", "rotated"),
        ] {
            let (_directory, k3s) = node();
            put(&k3s, CONFIG, &format!("token: {configured}\n"));
            put(&k3s, MEMBERSHIP, "server: \"a\"\ntoken: \"joined\"\n");
            k3s.move_membership_token(|it| it == current).unwrap();
            assert_eq!(*token_of(&k3s.root.path(CONFIG)).unwrap(), expected);
            let drop_in = fs::read_to_string(k3s.root.path(MEMBERSHIP)).unwrap();
            assert_eq!(drop_in, "server: \"a\"\n");
        }
    }
}
