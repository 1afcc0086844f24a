//! `/etc/pbx-agent/config.yaml` (FILE-1, FILE-15): written by cloud-init, read at each start, and changed once, when the
//! enrollment token has been used (ENR-5).
//!
//! The file holds a secret, so nothing that is said of it repeats what stands in it: a mistake is told by its line and its
//! key. What serde and YAML libraries say would quote the value that they did not like.

use std::fmt;
use std::path::PathBuf;

use agent_drive::BaseUrl;
use protocol::dialect::Dialect;
use protocol::id::{ClusterId, EnrollmentToken, NodeName};
use serde_json::{Map, Value};

/// Where it lies.
pub const PATH: &str = "/etc/pbx-agent/config.yaml";

/// More than this is no configuration, in bytes.
const BYTES_MAX: usize = 64 * 1024;

const BOM: char = '\u{feff}';

const TOKEN: &str = "enrollment_token";

/// The configuration of an agent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// The portal that it calls.
    pub portal: BaseUrl,
    /// What the engine needs of it.
    pub agent: agent_core::pbx::facts::Config,
    /// A file with further certificates that the portal's may be signed by, for a private one.
    pub ca_file: Option<PathBuf>,
    /// A proxy for calls to the portal. The environment's is never used.
    pub proxy: Option<String>,
    /// Another address of the provider's metadata service.
    pub metadata_url: Option<String>,
}

/// Why a configuration is not taken. Never repeats what stands in the file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConfigRefused {
    /// Longer than any configuration.
    #[error(
        "the file is larger than {BYTES_MAX} bytes; check that it is the agent's configuration"
    )]
    TooLong,
    /// No YAML, or a member twice.
    #[error("{0}invalid YAML; write `key: value` lines, each key once")]
    Syntax(Place),
    /// Something else than `key: value` lines.
    #[error("expected `key: value` lines; {} are required", listed(&["portal", "cluster_id", "node_name"]))]
    Shape,
    /// A key that means nothing.
    #[error("unknown key `{key}`: the keys are {}", listed(KEYS))]
    UnknownKey {
        /// The key.
        key: String,
    },
    /// A key that must be there.
    #[error("`{0}` is missing")]
    Missing(&'static str),
    /// A value that a key cannot have.
    #[error("invalid `{key}`: {why}")]
    Value {
        /// The key.
        key: &'static str,
        /// What it must be.
        why: &'static str,
    },
}

/// A line of the file, from 1, where it is known.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Place(Option<u64>);

impl fmt::Display for Place {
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
];

/// Its value is never told: somebody may have written a password into it.
fn proxy(text: String) -> Result<String, ConfigRefused> {
    let url = reqwest::Url::parse(&text).ok();
    let is_plain = |url: &reqwest::Url| {
        url.scheme() == "http"
            && url.has_host()
            && url.username().is_empty()
            && url.password().is_none()
    };
    match url.is_some_and(|url| is_plain(&url)) {
        true => Ok(text),
        false => Err(ConfigRefused::Value {
            key: "proxy",
            why: "it must be http://HOST:PORT, without a name and a password",
        }),
    }
}

fn metadata_url(text: String) -> Result<String, ConfigRefused> {
    let url = reqwest::Url::parse(&text).ok();
    let is_right = |url: &reqwest::Url| matches!(url.scheme(), "http" | "https") && url.has_host();
    match url.is_some_and(|url| is_right(&url)) {
        true => Ok(text),
        false => Err(ConfigRefused::Value {
            key: "metadata_url",
            why: "it must be the full URL that returns the server ID, such as http://169.254.169.254/…",
        }),
    }
}

fn listed(keys: &[&str]) -> String {
    let keys: Vec<String> = keys.iter().map(|key| format!("`{key}`")).collect();
    keys.join(", ")
}

impl Config {
    /// Reads the file's text.
    ///
    /// # Errors
    /// The first thing that is wrong with it.
    pub fn parse(text: &str) -> Result<Self, ConfigRefused> {
        Self::parse_for(text, &Dialect::default())
    }

    /// Like [`Config::parse`], for a portal whose URL may end in the base path of `dialect`.
    ///
    /// # Errors
    /// The first thing that is wrong with it.
    pub fn parse_for(text: &str, dialect: &Dialect) -> Result<Self, ConfigRefused> {
        let mut members = members(text)?;
        let unknown = members.keys().find(|key| !KEYS.contains(&key.as_str()));
        if let Some(key) = unknown {
            let key = key.chars().take(40).collect();
            return Err(ConfigRefused::UnknownKey { key });
        }
        let mut word = |key: &'static str| match members.remove(key) {
            None | Some(Value::Null) => Ok(None),
            Some(Value::String(word)) => Ok(Some(word)),
            Some(_) => Err(ConfigRefused::Value {
                key,
                why: "it must be a string; put the value in quotes",
            }),
        };
        let portal = word("portal")?.ok_or(ConfigRefused::Missing("portal"))?;
        let portal =
            BaseUrl::parse(&portal, dialect).map_err(|_| ConfigRefused::Value {
                key: "portal",
                why: match portal {
                    _ if portal.contains('@') => "it must have no user name and no password",
                    _ if portal.contains(['?', '#']) => "it must end with its path",
                    _ => {
                        "it must be a URL such as https://agents.example.com; http:// is allowed for loopback only"
                    }
                },
            })?;
        let cluster_id = required("cluster_id", word("cluster_id")?, |text| {
            text.parse::<ClusterId>().ok()
        })?;
        let node_name = required("node_name", word("node_name")?, |text| {
            text.parse::<NodeName>().ok()
        })?;
        let token = word(TOKEN)?.map(|text| {
            required(TOKEN, Some(text), |text| {
                text.parse::<EnrollmentToken>().ok()
            })
        });
        let token = token.transpose()?;
        if token.is_some() {
            // Told before it is spent, and not when it cannot be deleted (ENR-5).
            without_token(text)?;
        }
        Ok(Self {
            portal,
            agent: agent_core::pbx::facts::Config {
                cluster_id,
                node_name,
                token,
            },
            ca_file: word("ca_file")?.map(PathBuf::from),
            proxy: word("proxy")?.map(proxy).transpose()?,
            metadata_url: word("metadata_url")?.map(metadata_url).transpose()?,
        })
    }
}

fn required<T>(
    key: &'static str,
    word: Option<String>,
    read: impl FnOnce(&str) -> Option<T>,
) -> Result<T, ConfigRefused> {
    let word = word.ok_or(ConfigRefused::Missing(key))?;
    read(&word).ok_or(ConfigRefused::Value {
        key,
        why: match key {
            "cluster_id" => "it must be a cluster's ID, as the portal shows it",
            "node_name" => "it must be a node's name: a-z, 0-9, `-` and `.`",
            _ => "it must be the token as the portal issued it",
        },
    })
}

fn members(text: &str) -> Result<Map<String, Value>, ConfigRefused> {
    if text.len() > BYTES_MAX {
        return Err(ConfigRefused::TooLong);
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
        Ok(Value::Object(members)) => Ok(members),
        Ok(_) => Err(ConfigRefused::Shape),
        Err(error) => Err(ConfigRefused::Syntax(Place(
            error
                .location()
                .map(|at| at.line())
                .filter(|line| *line > 0),
        ))),
    }
}

/// The same text without the enrollment token (ENR-5). Comments, other keys and their order stay.
///
/// # Errors
/// When the text is no configuration, or the token stands there in a way that cannot be removed.
pub fn without_token(text: &str) -> Result<String, ConfigRefused> {
    let mut due = members(text)?;
    let Some(token) = due.remove(TOKEN) else {
        return Ok(text.to_owned());
    };
    // An edit is used only if the result parses to the same settings without the token.
    let is_flow = text
        .lines()
        .any(|line| line.trim_start_matches([BOM, ' ', '-']).starts_with('{'));
    let entries = without_token_entry(text, token.as_str().unwrap_or_default()).filter(|_| is_flow);
    let mut edits = entries.chain([without_token_lines(text)]);
    edits
        .find(|edit| members(edit).map_or(due.is_empty(), |left| left == due))
        .ok_or(ConfigRefused::Value {
            key: TOKEN,
            why: "it must be on its own line, as `enrollment_token: …`, so that it can be removed after use",
        })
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
    fn file_15_the_configuration_says_where_and_who() {
        let config = Config::parse(TEXT).unwrap();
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

    // rule FILE-1: an unknown key is named, and nothing that stands in the file is repeated.
    #[test]
    fn file_1_a_mistake_is_told_without_what_stands_there() {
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
        for (text, told) in rows {
            let refused = Config::parse(&text).unwrap_err().to_string();
            assert!(refused.contains(told), "{refused}");
            assert!(!refused.contains("canary"), "{refused}");
        }
    }

    #[test]
    fn a_proxy_is_an_address_without_a_password_and_is_never_told() {
        let with = |proxy: &str| {
            Config::parse(&format!(
                "portal: https://a.example\ncluster_id: c\nnode_name: n\nproxy: '{proxy}'\n"
            ))
        };
        assert!(with("http://proxy.example:3128").is_ok());
        for wrong in ["u:canary@@:::", "http://u:canary@proxy.example", "canary"] {
            let told = with(wrong).unwrap_err().to_string();
            assert!(
                told.contains("`proxy`") && !told.contains("canary"),
                "{told}"
            );
        }
    }

    // rule ENR-5: the token goes, and everything else stays as somebody has written it.
    #[test]
    fn enr_5_the_token_is_taken_out_and_comments_stay() {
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
    fn the_token_is_removed_from_indented_json_and_bom_files() {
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
            assert!(Config::parse(&fill(text)).unwrap().agent.token.is_some());
            assert_eq!(without_token(&fill(text)), Ok(fill(expected)));
        }
    }
}
