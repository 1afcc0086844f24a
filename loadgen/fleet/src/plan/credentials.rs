//! Enrollment tokens and release keys for an external portal.
//!
//! Tokens come from a file, a command's output or an HTTP endpoint. Errors never quote them.

use std::fmt::Display;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::str::FromStr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use agent_drive::client::Client;
use agent_drive::error_chain;
use agent_drive::secrets::{self, mask_command};
use protocol::key_file::{MOCK_KEY_HEADING, PemKey, key_file_text};
use protocol::sign::{SigningPublicKey, VerifyingKey};
use protocol::text::{describe_compression, describe_redirect, mask_url, mask_urls};
use protocol::verified::ReleaseKeys;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process_group, waitid};
use serde::Deserialize;

use portal_core::control::TokenLine;

use crate::panics::lock;
use crate::plan::command_log::CommandLog;
use crate::plan::token_file::{decode, parse_tokens};

/// The timeout for fetching tokens over HTTP.
const HTTP_SECONDS_MAX: u64 = 10;
/// The base size limit for any fleet, since a source may have more tokens than there are agents.
const TOKENS_BASE_BYTES_MAX: usize = 64 << 20;
/// The additional size limit per agent, which exceeds the length of a token line.
const TOKEN_BYTES_MAX: usize = 512;
/// The size limit for a file with two keys and their comments.
const KEYS_BYTES_MAX: usize = 64 << 10;

/// A source of enrollment tokens.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TokenSource {
    /// `FILE`.
    File(PathBuf),
    /// `cmd:…`: the standard output of this command.
    Command(String),
    /// `http:…` or `https:…`: the response body of this URL.
    Url(String),
}

/// An error in loading tokens, keys or identities. It names the source, the cause and the expected
/// format.
#[derive(Debug, thiserror::Error)]
#[error("{}: {reason}", mask_urls(origin))]
pub struct CredentialError {
    origin: String,
    reason: String,
}

impl CredentialError {
    pub(crate) fn new(origin: impl Display, reason: impl Display) -> Self {
        Self {
            origin: origin.to_string(),
            reason: reason.to_string(),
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
        Ok(if text.starts_with("http:") || text.starts_with("https:") {
            Self::Url(text.to_owned())
        } else {
            Self::File(PathBuf::from(text))
        })
    }
}

impl TokenSource {
    /// Reads all tokens. `agents` determines the size limit, and `running` lets another thread kill
    /// a token command.
    ///
    /// Blocks, so it must not be called from an async runtime.
    ///
    /// # Errors
    /// If the source cannot be read, or a line is not a valid token.
    pub fn read(
        &self,
        agents: u64,
        running: &TokenCommand,
    ) -> Result<Vec<TokenLine>, CredentialError> {
        self.read_with(agents, running, &Client::default())
    }

    /// Like [`Self::read`]; a URL is fetched with the certificates and the proxy of `client`.
    pub(crate) fn read_with(
        &self,
        agents: u64,
        running: &TokenCommand,
        client: &Client,
    ) -> Result<Vec<TokenLine>, CredentialError> {
        let agents = usize::try_from(agents).unwrap_or(usize::MAX);
        let bytes_max = agents
            .saturating_mul(TOKEN_BYTES_MAX)
            .saturating_add(TOKENS_BASE_BYTES_MAX);
        let (origin, text) = match self {
            Self::File(path) => {
                let name = path.display().to_string();
                // It may be a command without its `cmd:`.
                if !path.exists() {
                    secrets::add_command(&name);
                }
                (name, read_file(path, bytes_max)?)
            }
            Self::Command(command) => (
                format!("cmd:{}", mask_command(command)),
                running.run_command(command, bytes_max)?,
            ),
            Self::Url(url) => (mask_url(url), fetch_text(url, bytes_max, client)?),
        };
        parse_tokens(&text).map_err(|error| CredentialError::new(origin, error))
    }
}

/// Reads a source that may be endless, and fails once it exceeds `bytes_max`.
pub(crate) fn read_at_most(source: impl Read, bytes_max: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    source.take(bytes_max as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > bytes_max {
        Err(io::Error::other(too_large(bytes_max)))
    } else {
        Ok(bytes)
    }
}

fn too_large(bytes_max: usize) -> String {
    format!("it is larger than {} KiB", bytes_max / 1024)
}

fn read_file(path: &Path, bytes_max: usize) -> Result<String, CredentialError> {
    let to_error = |reason: String| CredentialError::new(path.display(), reason);
    let bytes = File::open(path)
        .and_then(|file| read_at_most(file, bytes_max))
        .map_err(|error| to_error(error.to_string()))?;
    decode(&bytes).ok_or_else(|| to_error("it is not UTF-8".to_owned()))
}

/// A handle to the running token command, so that cancelling the run can kill it.
///
/// The command has its own process group, so its child processes are killed with it.
#[derive(Debug, Clone, Default)]
pub struct TokenCommand(Arc<Mutex<CommandState>>);

#[derive(Debug, Default)]
enum CommandState {
    #[default]
    Idle,
    /// The process group of a command that has not been reaped yet.
    Group(Pid),
    /// The run was cancelled, and no command may start.
    Cancelled,
}

impl TokenCommand {
    /// Kills the running command and its children, and prevents any further command from starting.
    pub fn end(&self) {
        if let CommandState::Group(leader) =
            std::mem::replace(&mut *lock(&self.0), CommandState::Cancelled)
        {
            kill_group(leader);
        }
    }

    pub fn is_running(&self) -> bool {
        matches!(*lock(&self.0), CommandState::Group(_))
    }

    fn run_command(&self, command: &str, bytes_max: usize) -> Result<String, CredentialError> {
        let to_error =
            |reason: String| CredentialError::new(format!("cmd:{}", mask_command(command)), reason);
        let failed = |error: io::Error| to_error(error.to_string());
        secrets::add_command(command);
        let (_log, stderr) = CommandLog::start().map_err(failed)?;
        let (mut child, leader) = self.start(command, stderr.into()).map_err(failed)?;
        let stdout = child.stdout.take().expect("stdout is piped");
        let output = read_at_most(stdout, bytes_max);
        if output.is_err() {
            // The command might never stop writing.
            kill_group(leader);
        }
        let status = self.wait(&mut child, leader).map_err(failed)?;
        let output = output.map_err(failed)?;
        if !status.success() {
            return Err(to_error(format!("it ended with {status}")));
        }
        decode(&output).ok_or_else(|| to_error("its output is not UTF-8".to_owned()))
    }

    fn start(&self, command: &str, stderr: Stdio) -> io::Result<(Child, Pid)> {
        // The lock is held until the group is recorded, or a concurrent cancellation would miss it.
        let mut running = lock(&self.0);
        if let CommandState::Cancelled = *running {
            return Err(io::ErrorKind::Interrupted.into());
        }
        let child = Command::new("sh")
            .args(["-c", command])
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(stderr)
            .process_group(0)
            .spawn()?;
        let leader = Pid::from_child(&child);
        *running = CommandState::Group(leader);
        Ok((child, leader))
    }

    /// Waits for the command to exit. Its PID can be reused once it is reaped, so the group is
    /// cleared first.
    fn wait(&self, child: &mut Child, leader: Pid) -> io::Result<ExitStatus> {
        let unreaped = WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        rustix::io::retry_on_intr(|| waitid(WaitId::Pid(leader), unreaped))?;
        let mut running = lock(&self.0);
        if let CommandState::Group(_) = *running {
            *running = CommandState::Idle;
        }
        child.wait()
    }
}

/// Kills a process group. It is not an error if the group has already exited.
pub(crate) fn kill_group(leader: Pid) {
    let _ = kill_process_group(leader, Signal::KILL);
}

/// The tokens could not be fetched from their URL.
#[derive(Debug, thiserror::Error)]
enum FetchError {
    /// The functions of [`Client`] return only a message.
    #[error("{message}")]
    ClientOptions { message: String },
    #[error("{}", error_chain(.0))]
    Http(reqwest::Error),
    #[error("HTTP {status}, expected 200")]
    Status { status: u16 },
    #[error("HTTP {status}, expected 200; {description}")]
    Redirect { status: u16, description: String },
    #[error("{}", too_large(*bytes_max))]
    TooLarge { bytes_max: usize },
    #[error("{description}")]
    Compressed { description: String },
}

impl From<reqwest::Error> for FetchError {
    /// Removes the URL, because it may contain credentials.
    fn from(error: reqwest::Error) -> Self {
        Self::Http(error.without_url())
    }
}

/// An HTTP client for the token URL. It follows no redirect and reaches loopback without the proxy.
fn http_client(client: &Client, timeout: Duration) -> Result<reqwest::Client, FetchError> {
    let invalid_options = |message| FetchError::ClientOptions { message };
    let mut builder = agent_drive::unmeasured::client_builder()
        .tls_backend_preconfigured(client.tls().map_err(invalid_options)?)
        .timeout(timeout);
    if let Some(proxy) = client.proxy().map_err(invalid_options)? {
        let proxy = reqwest::Proxy::https(proxy.to_string())?;
        builder = builder
            .proxy(proxy.no_proxy(reqwest::NoProxy::from_string("localhost,127.0.0.0/8,::1")));
    }
    Ok(builder.build()?)
}

/// Sends a request and returns the body of a 200 response.
async fn fetch(request: reqwest::RequestBuilder, bytes_max: usize) -> Result<Vec<u8>, FetchError> {
    let mut response = request.send().await?;
    let status = response.status().as_u16();
    let headers: Vec<(&str, &[u8])> = response
        .headers()
        .iter()
        .map(|(name, value)| (name.as_str(), value.as_bytes()))
        .collect();
    if status != 200 {
        return Err(match describe_redirect(status, &headers) {
            Some(description) => FetchError::Redirect {
                status,
                description,
            },
            None => FetchError::Status { status },
        });
    }
    let compression = describe_compression(&headers);
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await? {
        body.extend_from_slice(&chunk);
        if body.len() > bytes_max {
            return Err(FetchError::TooLarge { bytes_max });
        }
    }
    match compression {
        Some(description) if decode(&body).is_none() => Err(FetchError::Compressed { description }),
        _ => Ok(body),
    }
}

fn fetch_text(url: &str, bytes_max: usize, client: &Client) -> Result<String, CredentialError> {
    secrets::add_url(url);
    let to_error = |reason: String| CredentialError {
        origin: mask_url(url),
        reason,
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| to_error(error.to_string()))?;
    let client = http_client(client, Duration::from_secs(HTTP_SECONDS_MAX))
        .map_err(|error| to_error(error.to_string()))?;
    let body = runtime
        .block_on(fetch(client.get(url), bytes_max))
        .map_err(|error| to_error(error.to_string()))?;
    decode(&body).ok_or_else(|| to_error("its response is not UTF-8".to_owned()))
}

/// Reads one or two release keys from a file.
///
/// The file has one base64 public key per line, and `#` starts a comment line. The mock portal's
/// ready line and the `release.json` of `keys make` are also accepted, and so is either half of a
/// key in PEM or DER.
pub(crate) fn read_release_keys(path: &Path) -> Result<Vec<SigningPublicKey>, CredentialError> {
    let to_error = |reason: String| CredentialError {
        origin: path.display().to_string(),
        reason,
    };

    #[derive(Deserialize)]
    struct KeyList {
        release_keys: Vec<Key>,
    }

    #[derive(Deserialize)]
    struct Key {
        public: String,
    }

    let content = File::open(path)
        .and_then(|file| read_at_most(file, KEYS_BYTES_MAX))
        .map_err(|error| to_error(error.to_string()))?;
    // Unlike `key_file_text`, `decode` reads UTF-16.
    let content = decode(&content).map_or(content, String::into_bytes);
    let mut text = key_file_text(&content)
        .map_err(|error| to_error(error.to_string()))?
        .to_string();

    if let Ok(key_list) = serde_json::from_str::<KeyList>(&text) {
        let keys = key_list.release_keys.into_iter().map(|key| key.public);
        text = keys.collect::<Vec<_>>().join("\n");
    } else if PemKey::recognizes(&text) || text.starts_with(MOCK_KEY_HEADING) {
        let key = PemKey::parse(&text).map_err(|error| to_error(error.to_string()))?;
        text = key.public().to_string();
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
            .map_err(|_| to_error(format!("line {number} is not a key: {expected}")))?;
        let key = VerifyingKey::parse(&public).map_err(|reason| {
            to_error(format!("line {number} is not a key: {reason}; {expected}"))
        })?;
        keys.push(key);
    }

    if keys.is_empty() {
        return Err(to_error(
            "no key found: expected one or two public keys in base64".to_owned(),
        ));
    }
    let public = keys.iter().map(VerifyingKey::public).collect();
    // Enforces the agent's limit on the number of keys.
    ReleaseKeys::new(keys).map_err(|reason| to_error(reason.to_string()))?;
    Ok(public)
}

#[cfg(test)]
mod tests {
    use protocol::sign::SigningKey;

    use super::*;

    const LINE: &str = r#"{"token":"pbxe_secret","cluster_id":"c","node_name":"n","server_id":7,"boot_image_sha256":null}"#;

    #[test]
    fn parses_source_by_prefix() {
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
    fn parses_json_lines_and_control_api_response() {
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
    fn invalid_line_is_numbered_but_not_quoted() {
        for (text, expected) in [
            ("", "no token"),
            ("pbxe_secret", "line 1"),
            (&format!("{LINE}\n{{\"token\":\"pbxe_secret\"}}"), "line 2"),
            (&LINE.replace("\"c\"", "7"), "line 1"),
        ] {
            let error = parse_tokens(text).unwrap_err().to_string();
            assert!(
                error.contains(expected) && !error.contains("secret"),
                "{text}: {error}"
            );
        }
    }

    #[test]
    fn reads_command_output_and_reports_failures() {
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
    fn endless_source_fails_at_size_limit() {
        let run_command = |command| TokenCommand::default().run_command(command, 4096);
        for command in ["yes", "cat /dev/zero", "yes; exit 3"] {
            let error = run_command(command).unwrap_err().to_string();
            assert_eq!(error, format!("cmd:{command}: it is larger than 4 KiB"));
        }
        assert_eq!(run_command("printf %4096d 7").unwrap().len(), 4096);
        let error = read_file(Path::new("/dev/zero"), 4096).unwrap_err();
        assert_eq!(error.to_string(), "/dev/zero: it is larger than 4 KiB");
    }

    #[test]
    fn masks_credentials_and_query_in_url() {
        for (url, expected) in [
            ("https://t.example/tokens", "https://t.example/tokens"),
            (
                "https://me:pw@t.example/a@b?key=pw",
                "https://…@t.example/a@b?…",
            ),
            ("http:pw@t.example?pw", "…@t.example?…"),
            ("https://a@pw@t.example", "https://…@t.example"),
        ] {
            assert_eq!(mask_url(url), expected);
        }
    }

    #[test]
    fn release_keys_are_one_or_two_public_keys() {
        let key = |seed| SigningKey::from_seed([seed; 32]).public().to_string();
        let check = |text: &str| {
            let directory = tempfile::tempdir().unwrap();
            let file = directory.path().join("keys");
            std::fs::write(&file, text).unwrap();
            read_release_keys(&file)
                .map(|keys| keys.len())
                .map_err(|e| e.to_string())
        };
        assert_eq!(check(&format!("# ours\n{}\n", key(1))), Ok(1));
        assert_eq!(check(&format!("{}\n{}\n", key(1), key(2))), Ok(2));
        let ready_line = format!(
            r#"{{"agents_url": "…", "release_keys": [{{"id": "…", "public": "{}"}}]}}"#,
            key(1)
        );
        assert_eq!(check(&ready_line), Ok(1));
        // The examples of RFC 8410.
        let pem = |label: &str, body: &str| {
            format!("-----BEGIN {label}-----\r\n{body}\r\n-----END {label}-----\r\n")
        };
        let public = "MCowBQYDK2VwAyEAGb9ECWmEzf6FQbrBZ9w7lshQhqowtrbLDFw4rXAxZuE=";
        let private = "MC4CAQAwBQYDK2VwBCIEINTuctv5E1hK1bbY8fdp+K06/nwoy/HU++CXqI9EdVhC";
        assert_eq!(check(&pem("PUBLIC KEY", public)), Ok(1));
        assert_eq!(check(&pem("PRIVATE KEY", private)), Ok(1));
        let mock_key = mock_portal::keys::write(&SigningKey::from_seed([1; 32]));
        for (text, expected) in [
            (
                pem("OPENSSH PRIVATE KEY", private),
                "an OpenSSH private key",
            ),
            (pem("PRIVATE KEY", public), "damaged"),
            (mock_key.to_string(), "its public half is in release.json"),
            ("# none\n".to_owned(), "no key"),
            ("AAAA\n".to_owned(), "line 1"),
            (format!("{}\n{}\n{}\n", key(1), key(2), key(3)), "3"),
            (
                "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=\n".to_owned(),
                "line 1",
            ),
        ] {
            let error = check(&text).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
