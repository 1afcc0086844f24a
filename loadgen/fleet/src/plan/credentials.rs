//! Enrollment tokens and release keys for an external portal.
//!
//! Tokens come from a file, a command's output or an HTTP endpoint. Errors never quote them.

use std::error::Error;
use std::fmt::Display;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::str::FromStr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use agent_drive::client::Client;
use protocol::sign::{SigningPublicKey, VerifyingKey};
use protocol::text::{describe_compression, describe_redirect, mask_url, mask_urls};
use protocol::verified::ReleaseKeys;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process_group, waitid};
use serde::Deserialize;

use portal_core::control::TokenLine;

use crate::plan::token_file::{decode, parse_tokens};

/// How long an HTTP endpoint may take to answer with tokens.
const HTTP_SECONDS_MAX: u64 = 10;
/// What tokens may take for a fleet of any size, since there may be more of them than agents.
const TOKENS_BYTES: usize = 64 << 20;
/// What the token of one agent takes at most: a line has fewer bytes.
const TOKEN_BYTES_MAX: usize = 512;
/// Two keys and whatever is said about them.
const KEYS_BYTES_MAX: usize = 64 << 10;

/// Where tokens come from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TokenSource {
    /// `FILE`.
    File(PathBuf),
    /// `cmd:…`: what this command writes to its standard output.
    Command(String),
    /// `http:…` or `https:…`: what this URL answers.
    Url(String),
}

/// Tokens, keys or identities that cannot be had; says where, why and what is expected.
#[derive(Debug, thiserror::Error)]
#[error("{}: {why}", mask_urls(source_of))]
pub struct Unusable {
    source_of: String,
    why: String,
}

impl Unusable {
    pub(crate) fn new(source_of: impl Display, why: impl Display) -> Self {
        Self {
            source_of: source_of.to_string(),
            why: why.to_string(),
        }
    }
}

impl FromStr for TokenSource {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if let Some(command) = text.strip_prefix("cmd:") {
            return match command.trim() {
                "" => Err("the command after `cmd:` is missing".to_owned()),
                command => Ok(Self::Command(command.to_owned())),
            };
        }
        Ok(
            match text.starts_with("http:") || text.starts_with("https:") {
                true => Self::Url(text.to_owned()),
                false => Self::File(PathBuf::from(text)),
            },
        )
    }
}

impl TokenSource {
    /// Reads all tokens, for so many agents; a command is in `running` meanwhile. To be called outside of a runtime's
    /// threads: it waits.
    ///
    /// # Errors
    /// When they cannot be read, or a line is no token.
    pub fn read(&self, agents: u64, running: &TokenCommand) -> Result<Vec<TokenLine>, Unusable> {
        self.read_with(agents, running, &Client::default())
    }

    /// Like [`Self::read`]; a URL is fetched with the certificates and the proxy of `client`.
    pub(crate) fn read_with(
        &self,
        agents: u64,
        running: &TokenCommand,
        client: &Client,
    ) -> Result<Vec<TokenLine>, Unusable> {
        let agents = usize::try_from(agents).unwrap_or(usize::MAX);
        let bytes_max = agents
            .saturating_mul(TOKEN_BYTES_MAX)
            .saturating_add(TOKENS_BYTES);
        let (source_of, text) = match self {
            Self::File(path) => (path.display().to_string(), read_file(path, bytes_max)?),
            Self::Command(command) => (
                format!("cmd:{command}"),
                running.output_of(command, bytes_max)?,
            ),
            Self::Url(url) => (mask_url(url), body_of(url, bytes_max, client)?),
        };
        parse_tokens(&text).map_err(|why| Unusable { source_of, why })
    }
}

/// Reads to the end, which may never come: an error once there are more than `bytes_max`.
pub(crate) fn read_at_most(source: impl Read, bytes_max: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    source.take(bytes_max as u64 + 1).read_to_end(&mut bytes)?;
    match bytes.len() > bytes_max {
        true => Err(io::Error::other(too_large(bytes_max))),
        false => Ok(bytes),
    }
}

fn too_large(bytes_max: usize) -> String {
    format!("it is larger than {} KiB", bytes_max / 1024)
}

fn read_file(path: &Path, bytes_max: usize) -> Result<String, Unusable> {
    let unusable = |why: String| Unusable::new(path.display(), why);
    let bytes = File::open(path)
        .and_then(|file| read_at_most(file, bytes_max))
        .map_err(|error| unusable(error.to_string()))?;
    decode(&bytes).ok_or_else(|| unusable("it is not UTF-8".to_owned()))
}

/// The command that makes tokens, while it runs: nobody waits for it any more once the run is ended.
///
/// It has a process group of its own, so that whatever it has started ends with it.
#[derive(Debug, Clone, Default)]
pub struct TokenCommand(Arc<Mutex<Running>>);

#[derive(Debug, Default)]
enum Running {
    #[default]
    Nothing,
    /// The group of this process, which nobody has reaped yet.
    Group(Pid),
    /// Nothing is to run any more.
    Ended,
}

impl TokenCommand {
    /// Ends it with all that it has started, if it runs; from now on none begins.
    pub fn end(&self) {
        if let Running::Group(leader) = std::mem::replace(&mut *self.lock(), Running::Ended) {
            end_group(leader);
        }
    }

    /// Whether it is waited for.
    pub fn is_running(&self) -> bool {
        matches!(*self.lock(), Running::Group(_))
    }

    fn output_of(&self, command: &str, bytes_max: usize) -> Result<String, Unusable> {
        let unusable = |why: String| Unusable::new(format!("cmd:{command}"), why);
        let failed = |error: io::Error| unusable(error.to_string());
        let (mut child, leader) = self.start(command).map_err(failed)?;
        let stdout = child.stdout.take().expect("it was asked for");
        let output = read_at_most(stdout, bytes_max);
        if output.is_err() {
            // It would write for ever.
            end_group(leader);
        }
        let status = self.wait(&mut child, leader).map_err(failed)?;
        let output = output.map_err(failed)?;
        if !status.success() {
            return Err(unusable(format!("it ended with {status}")));
        }
        decode(&output).ok_or_else(|| unusable("its output is not UTF-8".to_owned()))
    }

    fn start(&self, command: &str) -> io::Result<(Child, Pid)> {
        // Held until the group is known: a run that is ended meanwhile would miss it.
        let mut running = self.lock();
        if let Running::Ended = *running {
            return Err(io::ErrorKind::Interrupted.into());
        }
        let child = Command::new("sh")
            .args(["-c", command])
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::inherit())
            .process_group(0)
            .spawn()?;
        let leader = Pid::from_child(&child);
        *running = Running::Group(leader);
        Ok((child, leader))
    }

    /// Waits for its end. The number may be another process's once it is reaped, so it is forgotten before.
    fn wait(&self, child: &mut Child, leader: Pid) -> io::Result<ExitStatus> {
        let unreaped = WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        rustix::io::retry_on_intr(|| waitid(WaitId::Pid(leader), unreaped))?;
        let mut running = self.lock();
        if let Running::Group(_) = *running {
            *running = Running::Nothing;
        }
        child.wait()
    }

    fn lock(&self) -> MutexGuard<'_, Running> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Gone already is as good.
pub(crate) fn end_group(leader: Pid) {
    let _ = kill_process_group(leader, Signal::KILL);
}

/// What went wrong, down to the cause that helps: the outer ones say no more than that something did.
fn causes(error: reqwest::Error) -> String {
    let error = error.without_url();
    let causes = std::iter::successors(Some(&error as &dyn Error), |error| (*error).source());
    let causes: Vec<String> = causes.map(|cause| cause.to_string()).collect();
    causes.join(": ")
}

/// An HTTP client for the token URL. It follows no redirect and reaches loopback without the proxy.
fn http_client(client: &Client, timeout: Duration) -> Result<reqwest::Client, String> {
    let mut builder = agent_drive::unmeasured::client_builder()
        .tls_backend_preconfigured(client.tls()?)
        .timeout(timeout);
    if let Some(proxy) = client.proxy()? {
        let proxy = reqwest::Proxy::https(proxy.to_string()).map_err(causes)?;
        builder = builder
            .proxy(proxy.no_proxy(reqwest::NoProxy::from_string("localhost,127.0.0.0/8,::1")));
    }
    builder.build().map_err(causes)
}

/// Sends a request and returns the body of a 200 response.
async fn fetch(request: reqwest::RequestBuilder, bytes_max: usize) -> Result<Vec<u8>, String> {
    let mut response = request.send().await.map_err(causes)?;
    let status = response.status().as_u16();
    let headers: Vec<(&str, &[u8])> = (response.headers().iter())
        .map(|(name, value)| (name.as_str(), value.as_bytes()))
        .collect();
    if status != 200 {
        let redirect = describe_redirect(status, &headers).map(|it| format!("; {it}"));
        return Err(format!(
            "HTTP {status}, expected 200{}",
            redirect.unwrap_or_default()
        ));
    }
    let compression = describe_compression(&headers);
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(causes)? {
        body.extend_from_slice(&chunk);
        if body.len() > bytes_max {
            return Err(too_large(bytes_max));
        }
    }
    match compression {
        Some(compression) if decode(&body).is_none() => Err(compression),
        _ => Ok(body),
    }
}

fn body_of(url: &str, bytes_max: usize, client: &Client) -> Result<String, Unusable> {
    let unusable = |why: String| Unusable {
        source_of: mask_url(url),
        why,
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| unusable(error.to_string()))?;
    let client = http_client(client, Duration::from_secs(HTTP_SECONDS_MAX)).map_err(unusable)?;
    let body = runtime
        .block_on(fetch(client.get(url), bytes_max))
        .map_err(unusable)?;
    decode(&body).ok_or_else(|| unusable("its response is not UTF-8".to_owned()))
}

/// Reads a file of release keys: one or two public keys in base64, one a line, where lines that begin with `#` say what
/// they are; or what the mock portal says about its own, its ready line and the `release.json` of `keys make`.
///
/// # Errors
/// When the file cannot be read, or holds something else.
pub fn read_release_keys(path: &Path) -> Result<Vec<SigningPublicKey>, Unusable> {
    let unusable = |why: String| Unusable {
        source_of: path.display().to_string(),
        why,
    };
    #[derive(Deserialize)]
    struct Said {
        release_keys: Vec<Key>,
    }
    #[derive(Deserialize)]
    struct Key {
        public: String,
    }
    let mut text = read_file(path, KEYS_BYTES_MAX)?;
    if let Ok(said) = serde_json::from_str::<Said>(&text) {
        let keys = said.release_keys.into_iter().map(|key| key.public);
        text = keys.collect::<Vec<_>>().join("\n");
    }
    let lines = text
        .lines()
        .enumerate()
        .map(|(at, line)| (at + 1, line.trim()))
        .filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
    let mut keys = Vec::new();
    for (number, line) in lines {
        let expected = "expected the 32 bytes of an Ed25519 public key in base64";
        let public: SigningPublicKey = line
            .parse()
            .map_err(|_| unusable(format!("line {number} is not a key: {expected}")))?;
        let key = VerifyingKey::parse(&public)
            .map_err(|why| unusable(format!("line {number} is not a key: {why}; {expected}")))?;
        keys.push(key);
    }
    if keys.is_empty() {
        return Err(unusable(
            "no key found: expected one or two public keys in base64".to_owned(),
        ));
    }
    let public = keys.iter().map(VerifyingKey::public).collect();
    // An agent has so many and no more.
    ReleaseKeys::new(keys).map_err(|why| unusable(why.to_string()))?;
    Ok(public)
}

#[cfg(test)]
mod tests {
    use protocol::sign::SigningKey;

    use super::*;

    const LINE: &str = r#"{"token":"pbxe_secret","cluster_id":"c","node_name":"n","server_id":7,"boot_image_sha256":null}"#;

    #[test]
    fn a_source_is_told_by_how_it_begins() {
        for (text, source) in [
            ("tokens.jsonl", TokenSource::File("tokens.jsonl".into())),
            (
                "cmd: make tokens",
                TokenSource::Command("make tokens".to_owned()),
            ),
            (
                "http://127.0.0.1/t",
                TokenSource::Url("http://127.0.0.1/t".to_owned()),
            ),
            (
                "https://example.com/t",
                TokenSource::Url("https://example.com/t".to_owned()),
            ),
        ] {
            assert_eq!(text.parse(), Ok(source));
        }
        assert!("cmd: ".parse::<TokenSource>().is_err());
    }

    #[test]
    fn tokens_are_lines_or_the_answer_of_the_control_api() {
        let other = LINE
            .replace("secret", "other")
            .replace("\"n\"", "\"m\"")
            .replace("null", &format!("\"{}\"", "a".repeat(64)));
        for (text, count) in [
            (format!("{LINE}\n\n{other}\n"), 2),
            (format!("{{\"tokens\": [{LINE}, {other}]}}"), 2),
            (LINE.to_owned(), 1),
        ] {
            let tokens = parse_tokens(&text).unwrap();
            assert_eq!(tokens.len(), count);
            assert_eq!(
                (tokens[0].server_id.unwrap().0, tokens[0].boot_image_sha256),
                (7, None)
            );
        }
    }

    #[test]
    fn a_line_that_is_none_is_named_and_not_quoted() {
        for (text, says) in [
            ("", "no token"),
            ("pbxe_secret", "line 1"),
            (&format!("{LINE}\n{{\"token\":\"pbxe_secret\"}}"), "line 2"),
            (&LINE.replace("\"c\"", "7"), "line 1"),
        ] {
            let why = parse_tokens(text).unwrap_err();
            assert!(
                why.contains(says) && !why.contains("secret"),
                "{text}: {why}"
            );
        }
    }

    #[test]
    fn a_commands_output_and_its_failure_are_seen() {
        let printed = TokenSource::Command(format!("echo '{LINE}'"))
            .read(1, &TokenCommand::default())
            .unwrap();
        assert_eq!(printed.len(), 1);
        let failed = TokenSource::Command("exit 3".to_owned())
            .read(1, &TokenCommand::default())
            .unwrap_err();
        assert!(failed.to_string().contains('3'), "{failed}");
        let missing = TokenSource::File("no/such/file".into())
            .read(1, &TokenCommand::default())
            .unwrap_err();
        assert!(missing.to_string().contains("no/such/file"), "{missing}");
    }

    #[test]
    fn what_has_no_end_is_not_read_to_it() {
        let output_of = |command| TokenCommand::default().output_of(command, 4096);
        for command in ["yes", "cat /dev/zero", "yes; exit 3"] {
            let why = output_of(command).unwrap_err().to_string();
            assert_eq!(why, format!("cmd:{command}: it is larger than 4 KiB"));
        }
        assert_eq!(output_of("printf %4096d 7").unwrap().len(), 4096);
        let why = read_file(Path::new("/dev/zero"), 4096).unwrap_err();
        assert_eq!(why.to_string(), "/dev/zero: it is larger than 4 KiB");
    }

    #[test]
    fn a_url_is_told_without_what_may_be_secret() {
        for (url, told) in [
            ("https://t.example/tokens", "https://t.example/tokens"),
            (
                "https://me:pw@t.example/a@b?key=pw",
                "https://…@t.example/a@b?…",
            ),
            ("http:pw@t.example?pw", "…@t.example?…"),
            ("https://a@pw@t.example", "https://…@t.example"),
        ] {
            assert_eq!(mask_url(url), told);
        }
    }

    #[test]
    fn release_keys_are_one_or_two_public_keys() {
        let key = |seed| SigningKey::from_seed([seed; 32]).public().to_string();
        let check = |text: &str| {
            let folder = tempfile::tempdir().unwrap();
            let file = folder.path().join("keys");
            std::fs::write(&file, text).unwrap();
            read_release_keys(&file)
                .map(|keys| keys.len())
                .map_err(|e| e.to_string())
        };
        assert_eq!(check(&format!("# ours\n{}\n", key(1))), Ok(1));
        assert_eq!(check(&format!("{}\n{}\n", key(1), key(2))), Ok(2));
        let said = format!(
            r#"{{"agents_url": "…", "release_keys": [{{"id": "…", "public": "{}"}}]}}"#,
            key(1)
        );
        assert_eq!(check(&said), Ok(1));
        for (text, says) in [
            ("# none\n".to_owned(), "no key"),
            ("AAAA\n".to_owned(), "line 1"),
            (format!("{}\n{}\n{}\n", key(1), key(2), key(3)), "3"),
            (
                "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=\n".to_owned(),
                "line 1",
            ),
        ] {
            let why = check(&text).unwrap_err();
            assert!(why.contains(says), "{why}");
        }
    }
}
