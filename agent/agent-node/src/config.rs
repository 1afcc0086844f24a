//! Parses `/etc/pbx-agent/config.yaml` (FILE-1, FILE-15). cloud-init writes the file and the agent
//! reads it at each start. The agent edits it once, to remove the used enrollment token (ENR-5).
//!
//! The file contains a secret, so errors give only a line number or a key. The messages of serde
//! and the YAML parser are discarded, because they quote the offending value.

use std::fmt;
use std::path::PathBuf;

use agent_drive::BaseUrl;
use protocol::dialect::Dialect;
use protocol::id::{ClusterId, EnrollmentToken, NodeName, ServerId};
use serde_json::{Map, Value};

pub const PATH: &str = "/etc/pbx-agent/config.yaml";

const BYTES_MAX: usize = 64 * 1024;

/// How much of an unknown key an error shows.
const SHOWN_KEY_CHARS_MAX: usize = 40;

const BOM: char = '\u{feff}';

const TOKEN: &str = "enrollment_token";

/// The configuration of `pbx-agent`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    pub portal: BaseUrl,
    /// The settings that the engine needs.
    pub agent: agent_core::pbx::facts::Config,
    /// A file with additional CA certificates, for a private portal.
    pub ca_file: Option<PathBuf>,
    /// A proxy for requests to the portal. Proxy environment variables are ignored.
    pub proxy: Option<String>,
    /// Overrides the URL of the provider's metadata service.
    pub metadata_url: Option<String>,
    /// Replaces the metadata service (ENR-2).
    pub server_id: Option<ServerId>,
}

/// An invalid configuration. The message never quotes a value from the file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    #[error(
        "the file is larger than {BYTES_MAX} bytes; check that it is the agent's configuration"
    )]
    TooLong,
    /// Invalid YAML or a duplicate key.
    #[error("{0}invalid YAML; write `key: value` lines, each key once")]
    Syntax(LineNumber),
    /// The document is not a mapping.
    #[error("expected `key: value` lines; {} are required", quoted_list(&["portal", "cluster_id", "node_name"]))]
    Shape,
    #[error("unknown key `{key}`: the keys are {}", quoted_list(KEYS))]
    UnknownKey { key: String },
    #[error("`{0}` is missing")]
    Missing(&'static str),
    #[error("invalid `{key}`: {why}")]
    Value {
        key: &'static str,
        /// The requirement that the value violates.
        why: &'static str,
    },
}

/// A 1-based line number, if known.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LineNumber(Option<u64>);

impl fmt::Display for LineNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(line) => write!(f, "line {line}: "),
            None => Ok(()),
        }
    }
}

const KEYS: &[&str] = &[
    "portal",
    "cluster_id",
    "node_name",
    TOKEN,
    "ca_file",
    "proxy",
    "metadata_url",
    "server_id",
];

fn invalid_portal(text: &str) -> ConfigError {
    let why = if text.contains('@') {
        "it must have no user name and no password"
    } else if text.contains(['?', '#']) {
        "it must end with its path"
    } else {
        "it must be a URL such as https://agents.example.com; http:// is allowed for loopback only"
    };
    ConfigError::Value { key: "portal", why }
}

/// The error omits the value, which may contain a password.
fn proxy(text: String) -> Result<String, ConfigError> {
    let url = reqwest::Url::parse(&text).ok();
    let is_plain = |url: &reqwest::Url| {
        url.scheme() == "http"
            && url.has_host()
            && url.username().is_empty()
            && url.password().is_none()
    };
    if url.is_some_and(|url| is_plain(&url)) {
        Ok(text)
    } else {
        Err(ConfigError::Value {
            key: "proxy",
            why: "it must be http://HOST:PORT, without a name and a password",
        })
    }
}

fn metadata_url(text: String) -> Result<String, ConfigError> {
    let url = reqwest::Url::parse(&text).ok();
    let is_valid = |url: &reqwest::Url| matches!(url.scheme(), "http" | "https") && url.has_host();
    if url.is_some_and(|url| is_valid(&url)) {
        Ok(text)
    } else {
        Err(ConfigError::Value {
            key: "metadata_url",
            why: "it must be the full URL that returns the server ID, such as http://169.254.169.254/…",
        })
    }
}

/// Accepts a quoted number too, because templates often quote every value. An empty value is an
/// error, so that a template's unset variable does not send the agent to the metadata service.
fn server_id(value: &Value) -> Result<ServerId, ConfigError> {
    let number = value.as_u64().or_else(|| value.as_str()?.parse().ok());
    number.map(ServerId).ok_or(ConfigError::Value {
        key: "server_id",
        why: "it must be a whole number that identifies this server at the portal, such as 1001",
    })
}

fn quoted_list(keys: &[&str]) -> String {
    let keys: Vec<String> = keys.iter().map(|key| format!("`{key}`")).collect();
    keys.join(", ")
}

impl Config {
    /// Parses the file's content, stopping at the first error. The portal's URL may end in the
    /// base path of `dialect`.
    pub fn parse(text: &str, dialect: &Dialect) -> Result<Self, ConfigError> {
        let mut fields = parse_fields(text)?;
        let unknown = fields.keys().find(|key| !KEYS.contains(&key.as_str()));
        if let Some(key) = unknown {
            let key = key.chars().take(SHOWN_KEY_CHARS_MAX).collect();
            return Err(ConfigError::UnknownKey { key });
        }

        let mut take_string = |key: &'static str| match fields.remove(key) {
            None | Some(Value::Null) => Ok(None),
            Some(Value::String(value)) => Ok(Some(value)),
            Some(_) => Err(ConfigError::Value {
                key,
                why: "it must be a string; put the value in quotes",
            }),
        };
        let portal = take_string("portal")?.ok_or(ConfigError::Missing("portal"))?;
        let portal = BaseUrl::parse(&portal, dialect).map_err(|_| invalid_portal(&portal))?;
        let cluster_id = required("cluster_id", take_string("cluster_id")?, |text| {
            text.parse::<ClusterId>().ok()
        })?;
        let node_name = required("node_name", take_string("node_name")?, |text| {
            text.parse::<NodeName>().ok()
        })?;

        let token = take_string(TOKEN)?.map(|text| {
            required(TOKEN, Some(text), |text| {
                text.parse::<EnrollmentToken>().ok()
            })
        });
        let token = token.transpose()?;
        if token.is_some() {
            // Check that the token can be removed now, before it is used up (ENR-5).
            without_token(text)?;
        }

        Ok(Self {
            portal,
            agent: agent_core::pbx::facts::Config {
                cluster_id,
                node_name,
                token,
            },
            ca_file: take_string("ca_file")?.map(PathBuf::from),
            proxy: take_string("proxy")?.map(proxy).transpose()?,
            metadata_url: take_string("metadata_url")?.map(metadata_url).transpose()?,
            server_id: fields.get("server_id").map(server_id).transpose()?,
        })
    }
}

fn required<T>(
    key: &'static str,
    value: Option<String>,
    read: impl FnOnce(&str) -> Option<T>,
) -> Result<T, ConfigError> {
    let value = value.ok_or(ConfigError::Missing(key))?;
    read(&value).ok_or(ConfigError::Value {
        key,
        why: match key {
            "cluster_id" => "it must be a cluster's ID, as the portal shows it",
            "node_name" => "it must be a node's name: a-z, 0-9, `-` and `.`",
            _ => "it must be the token as the portal issued it",
        },
    })
}

fn parse_fields(text: &str) -> Result<Map<String, Value>, ConfigError> {
    if text.len() > BYTES_MAX {
        return Err(ConfigError::TooLong);
    }
    let options = serde_saphyr::options! {
        budget: serde_saphyr::budget! {
            max_aliases: 0,
            max_anchors: 0,
            max_depth: 4,
            max_merge_keys: 0,
        },
        duplicate_keys: serde_saphyr::options::DuplicateKeyPolicy::Error,
        strict_booleans: true,
        reject_unsupported_tags: true,
        with_snippet: false,
    };
    match serde_saphyr::from_str_with_options(text.trim_start_matches(BOM), options) {
        Ok(Value::Object(fields)) => Ok(fields),
        Ok(_) => Err(ConfigError::Shape),
        Err(error) => Err(ConfigError::Syntax(LineNumber(
            error
                .location()
                .map(|at| at.line())
                .filter(|line| *line > 0),
        ))),
    }
}

/// Returns `text` without the enrollment token (ENR-5), preserving comments, the other keys and
/// their order.
///
/// # Errors
/// Fails if the text is not a valid mapping, or if the token is written in a form that cannot be
/// removed.
pub fn without_token(text: &str) -> Result<String, ConfigError> {
    let mut expected = parse_fields(text)?;
    let Some(token) = expected.remove(TOKEN) else {
        return Ok(text.to_owned());
    };
    // An edit is used only if the result parses to the same settings without the token.
    let is_flow = text
        .lines()
        .any(|line| line.trim_start_matches([BOM, ' ', '-']).starts_with('{'));
    let entries = without_token_entry(text, token.as_str().unwrap_or_default()).filter(|_| is_flow);
    let mut edits = entries.chain([without_token_lines(text)]);
    let is_correct = |edit: &String| match parse_fields(edit) {
        Ok(remaining) => remaining == expected,
        Err(_) => expected.is_empty(),
    };
    let unremovable = ConfigError::Value {
        key: TOKEN,
        why: "it must be on its own line, as `enrollment_token: …`, so that it can be removed after use",
    };
    edits.find(is_correct).ok_or(unremovable)
}

/// Block style: removes the token's line and the more deeply indented lines after it.
fn without_token_lines(text: &str) -> String {
    let mut token_indent = None;
    let lines = text.trim_start_matches(BOM).split_inclusive('\n');
    lines
        .filter(|line| {
            let indent = line.len() - line.trim_start().len();
            if !line.trim().is_empty() && token_indent.is_none_or(|it| indent <= it) {
                let key = line
                    .split_once(':')
                    .map(|(key, _)| key.trim().trim_matches(QUOTES));
                token_indent = (key == Some(TOKEN)).then_some(indent);
            }
            token_indent.is_none()
        })
        .collect()
}

const QUOTES: [char; 2] = ['"', '\''];

/// JSON and flow style: candidate edits that remove the token's entry with one adjacent comma.
fn without_token_entry(text: &str, token: &str) -> impl Iterator<Item = String> {
    text.match_indices(TOKEN).filter_map(move |(at, _)| {
        let before = text[..at].trim_end_matches(QUOTES);
        let value = text[at + TOKEN.len()..]
            .trim_start_matches(QUOTES)
            .trim_start()
            .strip_prefix(':')?;
        let after = value
            .trim_start()
            .trim_start_matches(QUOTES)
            .strip_prefix(token)?
            .trim_start_matches(QUOTES);
        Some(match after.trim_start().strip_prefix(',') {
            Some(after) => [before, after.trim_start()].concat(),
            None => [before.trim_end().strip_suffix(',').unwrap_or(before), after].concat(),
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Config, ConfigError> {
        Config::parse(text, &Dialect::default())
    }

    const TEXT: &str = "\
# written by cloud-init
portal: https://agents.example.com/agent/v1
cluster_id: clu_1  # the lab's
node_name: n-1
enrollment_token: canary-token
# for the private portal
ca_file: /etc/ssl/lab.pem
";

    #[test]
    fn file_15_parses_portal_and_node_identity() {
        let config = parse(TEXT).unwrap();
        let dialect = Dialect::default();
        assert_eq!(
            config.portal,
            BaseUrl::parse("https://agents.example.com", &dialect).unwrap()
        );
        assert_eq!(config.agent.cluster_id.as_str(), "clu_1");
        assert_eq!(config.agent.node_name.as_str(), "n-1");
        assert_eq!(config.agent.token.unwrap().expose(), "canary-token");
        assert_eq!(config.ca_file, Some(PathBuf::from("/etc/ssl/lab.pem")));
        assert_eq!((config.proxy, config.metadata_url), (None, None));
    }

    // rule FILE-1: an unknown key is named, but no value from the file is quoted.
    #[test]
    fn file_1_errors_do_not_quote_values() {
        let rows = [
            (
                TEXT.replace("node_name", "nodename"),
                "unknown key `nodename`: the keys are",
            ),
            (
                TEXT.replace("node_name: n-1\n", ""),
                "`node_name` is missing",
            ),
            (
                TEXT.replace("https", "http"),
                "invalid `portal`: it must be a URL such as",
            ),
            (
                TEXT.replace("//agents", "//user:canary@agents"),
                "invalid `portal`: it must have no user name",
            ),
            (
                format!("{TEXT}metadata_url: canary/number\n"),
                "invalid `metadata_url`: it must be the full URL",
            ),
            (
                TEXT.replace("canary-token", "[canary-token]"),
                "invalid `enrollment_token`: it must be a string",
            ),
            (
                TEXT.replace("canary-token", "\"canary-token\\u0007\""),
                "invalid `enrollment_token`: it must be the token",
            ),
            (
                TEXT.replace("n-1", "n-1\nnode_name: canary-token"),
                "invalid YAML",
            ),
            (
                TEXT.replace("canary-token", "\"canary-token"),
                "invalid YAML",
            ),
            (
                TEXT.replace("canary-token", "canary-token: canary-token"),
                "invalid YAML",
            ),
            ("canary-token".to_owned(), "expected `key: value` lines"),
            ("canary-token\n".repeat(10_000), "larger than 65536 bytes"),
            (String::new(), "expected `key: value` lines"),
        ];
        for (text, expected) in rows {
            let message = parse(&text).unwrap_err().to_string();
            assert!(message.contains(expected), "{message}");
            assert!(!message.contains("canary"), "{message}");
        }
    }

    #[test]
    fn rejects_proxy_with_password_without_quoting_it() {
        let parse_with_proxy = |proxy: &str| {
            parse(&format!(
                "portal: https://a.example\ncluster_id: c\nnode_name: n\nproxy: '{proxy}'\n"
            ))
        };
        assert!(parse_with_proxy("http://proxy.example:3128").is_ok());
        for invalid in ["u:canary@@:::", "http://u:canary@proxy.example", "canary"] {
            let message = parse_with_proxy(invalid).unwrap_err().to_string();
            assert!(
                message.contains("`proxy`") && !message.contains("canary"),
                "{message}"
            );
        }
    }

    // rule ENR-5: only the token is removed, and the rest of the file is unchanged.
    #[test]
    fn enr_5_token_removal_preserves_comments() {
        let without = TEXT.replace("enrollment_token: canary-token\n", "");
        let folded = TEXT.replace("canary-token", ">-\n  canary\n\n  token");
        let quoted = TEXT.replace("enrollment_token", "\"enrollment_token\"");
        for text in [TEXT, &folded, &quoted, &without] {
            assert_eq!(without_token(text).unwrap(), without);
        }
        assert_eq!(without_token("enrollment_token: a\n").unwrap(), "");
        let on_one_line = "{portal: a, enrollment_token: canary-token}\n";
        assert_eq!(without_token(on_one_line).unwrap(), "{portal: a}\n");
    }

    #[test]
    fn removes_token_from_indented_json_and_bom_files() {
        for (text, expected) in [
            (
                "  portal: P\n  enrollment_token: T\n  # note\n  cluster_id: c\n  node_name: n\n",
                "  portal: P\n  # note\n  cluster_id: c\n  node_name: n\n",
            ),
            (
                "\u{feff}enrollment_token: T\r\nportal: P\r\ncluster_id: c\r\nnode_name: n",
                "portal: P\r\ncluster_id: c\r\nnode_name: n",
            ),
            (
                r#"{"portal":"P","enrollment_token":"T","cluster_id":"c","node_name":"n"}"#,
                r#"{"portal":"P","cluster_id":"c","node_name":"n"}"#,
            ),
            (
                "{\"portal\": \"P\", \"cluster_id\": \"c\", \"node_name\": \"n\",\n\t\"enrollment_token\": \"T\"\n}",
                "{\"portal\": \"P\", \"cluster_id\": \"c\", \"node_name\": \"n\"\n}",
            ),
        ] {
            let fill = |text: &str| {
                text.replace('P', "https://a.example")
                    .replace('T', "pbx_enroll_0123456789abcdef")
            };
            assert!(parse(&fill(text)).unwrap().agent.token.is_some());
            assert_eq!(without_token(&fill(text)), Ok(fill(expected)));
        }
    }
}
