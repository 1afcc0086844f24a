//! Reads the settings of `opensource-agent` from environment variables (ENV-1, ENV-2). All errors
//! are reported together, and never include the value of a secret.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

use agent_core::checkin::CA_FILE_VARIABLE;
use agent_core::checkin::facts::BootFacts;
use agent_core::checkin::mail::{MailSettings, QUEUE};
use agent_drive::BaseUrl;
use agent_drive::files::Root;
use protocol::checkin::snapshot::PlaintextSecret;
use protocol::checkin::{Group, SiteId};
use protocol::seal::Secret;
use tracing::Level;

/// The services that are managed by default.
const DEFAULT_GROUPS: &str = "nginx,dnsmasq";

/// The validated settings of `opensource-agent`.
#[derive(Debug)]
pub struct Settings {
    /// The engine's configuration: the site, the managed services and the mail paths.
    pub facts: BootFacts,
    pub manager: BaseUrl,
    /// The key for authenticating to the Manager. The Manager's own host needs none (ENV-3).
    pub api_key: Option<Secret>,
    pub state: PathBuf,
    /// The log level.
    pub level: Level,
}

/// The variables in the host's `/etc/environment` (pam_env(8)). systemd passes them to the agent,
/// but a manual invocation may lack them.
pub fn of_host(root: &Root) -> BTreeMap<String, String> {
    super::environment::shared_variables(root)
}

/// One message for each invalid or missing variable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ValidationErrors(pub Vec<String>);

impl fmt::Display for ValidationErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.join("\n"))
    }
}

impl std::error::Error for ValidationErrors {}

impl Settings {
    /// Reads the settings, using `variable` to look up each environment variable.
    ///
    /// # Errors
    /// Returns all missing and invalid variables.
    pub fn read(variable: impl Fn(&str) -> Option<String>) -> Result<Self, ValidationErrors> {
        let mut errors = Vec::new();
        let non_empty = |name: &str| {
            let value = variable(name).map(|value| value.trim().to_owned());
            value.filter(|value| !value.is_empty())
        };
        let mut report = |name: &str, reason: &str| errors.push(format!("{name}: {reason}"));

        let site =
            non_empty("SITE_ID").ok_or("not set; expected the site's ID in the Manager".to_owned());
        let site = site.and_then(|text| match text.parse() {
            Ok(number) if number > 0 => Ok(SiteId(number)),
            _ => Err(format!("{text:?} is not a positive integer")),
        });
        if let Err(reason) = &site {
            report("SITE_ID", reason);
        }

        let manager = non_empty("MANAGER_URL")
            .ok_or(
                "not set; expected the Manager's URL, such as http://192.168.1.10:3000".to_owned(),
            )
            .and_then(|url| BaseUrl::parse_manager(&url).map_err(|error| error.why));
        if let Err(reason) = &manager {
            report("MANAGER_URL", reason);
        }

        let api_key = non_empty("API_KEY");
        let is_printable = |key: &String| key.bytes().all(|byte| byte.is_ascii_graphic());
        if !api_key.iter().all(is_printable) {
            let reason = "a key must be printable ASCII without spaces";
            report("API_KEY", reason);
        }

        let groups = groups(&variable("AGENT_SERVICES").unwrap_or_default());
        if let Err(error) = &groups {
            report("AGENT_SERVICES", &error.to_string());
        }

        let ca_file = non_empty(CA_FILE_VARIABLE);
        if let Some(reason) = ca_file.as_deref().and_then(path_problem) {
            report(CA_FILE_VARIABLE, &reason);
        }

        let level = log_level(&non_empty("LOG_LEVEL").unwrap_or_default()).unwrap_or(Level::INFO);

        let has_mail = groups.as_ref().is_ok_and(|it| it.contains(&Group::Mail));
        let mail = mail(&non_empty, &mut |name, reason| {
            if has_mail || name == "STATE_DIRECTORY" {
                report(name, reason);
            }
        });

        match (site, manager, groups) {
            (Ok(site), Ok(manager), Ok(groups)) if errors.is_empty() => Ok(Self {
                state: PathBuf::from(&mail.state),
                facts: BootFacts {
                    site,
                    groups,
                    is_with_manager: manager.is_loopback(),
                    ca_file,
                    mail: MailSettings {
                        manager: manager.to_string(),
                        ..mail
                    },
                },
                manager,
                api_key: api_key.map(Secret::from),
                level,
            }),
            _ => Err(ValidationErrors(errors)),
        }
    }
}

/// The level that `LOG_LEVEL` names. Other programs use the variable too, so an unknown value is
/// not an error.
pub fn log_level(text: &str) -> Option<Level> {
    Some(match text.trim().to_ascii_lowercase().as_str() {
        "error" | "fatal" | "critical" => Level::ERROR,
        "warn" | "warning" => Level::WARN,
        "" | "info" | "notice" => Level::INFO,
        "debug" | "trace" | "verbose" => Level::DEBUG,
        _ => return None,
    })
}

/// Reads the mail settings and passes errors to `report`. Unset variables default to the values
/// that the packages use.
fn mail(
    non_empty: &impl Fn(&str) -> Option<String>,
    report: &mut impl FnMut(&str, &str),
) -> MailSettings {
    let mut mail = MailSettings::default();
    // systemd may name several state directories; the first one is ours.
    let state =
        non_empty("STATE_DIRECTORY").and_then(|all| all.split(':').next().map(str::to_owned));
    let mailboxes = non_empty("VMAIL_DIR");
    if let Some(mailboxes) = &mailboxes {
        mail.unclaimed = format!("{}/.gc-state.json", mailboxes.trim_end_matches('/'));
    }

    let paths = [
        ("STATE_DIRECTORY", state, &mut mail.state),
        (
            "MAIL_HELPER_DIR",
            non_empty("MAIL_HELPER_DIR"),
            &mut mail.helper,
        ),
        ("VMAIL_DIR", mailboxes, &mut mail.mailboxes),
        (
            "GC_STATE_FILE",
            non_empty("GC_STATE_FILE"),
            &mut mail.unclaimed,
        ),
        (
            "MAIL_HELPER_SOCKET_DIR",
            non_empty("MAIL_HELPER_SOCKET_DIR"),
            &mut mail.helper_socket,
        ),
        (
            "OPENDKIM_SOCKET_DIR",
            non_empty("OPENDKIM_SOCKET_DIR"),
            &mut mail.opendkim_socket,
        ),
    ];
    for (name, value, field) in paths {
        let Some(path) = value else {
            continue;
        };
        let is_socket = name.ends_with("_SOCKET_DIR");
        if let Some(reason) = path_problem(&path) {
            report(name, &reason);
        } else if is_socket && !path.starts_with(&format!("{QUEUE}/")) {
            let reason =
                format!("{path} is not in {QUEUE}, the only directory that Postfix can reach");
            report(name, &reason);
        } else {
            *field = path.trim_end_matches('/').to_owned();
        }
    }

    mail.postfix_password = non_empty("MAIL_POSTFIX_DB_PASSWORD").map(PlaintextSecret);
    mail.dovecot_password = non_empty("MAIL_DOVECOT_DB_PASSWORD").map(PlaintextSecret);
    if let Some(text) = non_empty("GC_RETENTION_MS") {
        match text.parse::<u64>() {
            Ok(ms) if ms > 0 => mail.retention = ms.div_ceil(1_000),
            _ => report(
                "GC_RETENTION_MS",
                &format!("{text:?} is not a number of milliseconds"),
            ),
        }
    }
    mail
}

/// Why a path cannot be written into a daemon's configuration.
fn path_problem(path: &str) -> Option<String> {
    let in_alphabet = |byte: u8| byte.is_ascii_alphanumeric() || b"/._-".contains(&byte);
    let is_path = path.starts_with('/') && path.bytes().all(in_alphabet);
    (!is_path).then(|| format!("{path:?} is not an absolute path of letters, digits and `._-`"))
}

/// Parses a comma-separated list of service groups. A lone `,` means none.
fn groups(text: &str) -> Result<Vec<Group>, <Group as FromStr>::Err> {
    let text = if text.trim().is_empty() {
        DEFAULT_GROUPS
    } else {
        text
    };
    let names = text.split(',').map(|name| name.trim().to_ascii_lowercase());
    let mut groups = Vec::new();
    for name in names.filter(|name| !name.is_empty()) {
        let group: Group = name.parse()?;
        if !groups.contains(&group) {
            groups.push(group);
        }
    }
    Ok(groups)
}

#[cfg(test)]
mod tests {
    use super::*;

    const REQUIRED: [(&str, &str); 2] =
        [("SITE_ID", "1"), ("MANAGER_URL", "http://localhost:3000/")];

    fn read(overrides: &[(&str, &str)]) -> Result<Settings, ValidationErrors> {
        // Later entries override earlier ones.
        let all = REQUIRED.iter().chain(overrides);
        Settings::read(|name| {
            let last = all.clone().rfind(|(it, _)| *it == name)?;
            Some(last.1.to_owned())
        })
    }

    // rule ENV-1
    #[test]
    fn env_1_only_site_and_manager_are_required() {
        let settings = read(&[]).unwrap();
        assert_eq!(settings.facts.site, SiteId(1));
        assert_eq!(settings.manager.to_string(), "http://localhost:3000");
        assert_eq!(settings.facts.groups, [Group::Nginx, Group::Dnsmasq]);
        assert_eq!(settings.state, PathBuf::from("/var/lib/opensource-agent"));
        assert!(settings.api_key.is_none());
        assert_eq!(settings.level, Level::INFO);
    }

    // rule ENV-1
    #[test]
    fn env_1_ca_file_is_an_absolute_path() {
        let ca_file = |path| read(&[("AGENT_CA_FILE", path)]).map(|it| it.facts.ca_file);
        assert_eq!(ca_file(" "), Ok(None));
        assert_eq!(ca_file("/etc/ca.pem"), Ok(Some("/etc/ca.pem".to_owned())));
        for path in ["ca.pem", "/etc/a;b"] {
            let error = ca_file(path).unwrap_err().to_string();
            assert!(error.starts_with("AGENT_CA_FILE: "), "{error}");
        }
    }

    #[test]
    fn parses_enabled_services_as_list() {
        let rows: [(&str, &[Group]); 5] = [
            ("nginx,mail", &[Group::Nginx, Group::Mail]),
            (" Dnsmasq , nginx,dnsmasq", &[Group::Dnsmasq, Group::Nginx]),
            ("nginx", &[Group::Nginx]),
            (",", &[]),
            ("  ", &[Group::Nginx, Group::Dnsmasq]),
        ];
        for (text, groups) in rows {
            let settings = read(&[("AGENT_SERVICES", text)]).unwrap();
            assert_eq!(settings.facts.groups, groups, "{text:?}");
        }
    }

    // rule ENV-1
    #[test]
    fn env_1_mail_paths_are_configurable() {
        let settings = read(&[
            ("VMAIL_DIR", "/srv/mail/"),
            ("GC_RETENTION_MS", "1500"),
            ("MAIL_DOVECOT_DB_PASSWORD", "secret"),
            ("STATE_DIRECTORY", "/srv/state:/srv/other"),
        ]);
        let Settings { facts, state, .. } = settings.unwrap();
        let mail = facts.mail;
        assert_eq!((&*mail.mailboxes, mail.retention), ("/srv/mail", 2));
        assert_eq!(mail.unclaimed, "/srv/mail/.gc-state.json");
        assert_eq!(
            mail.dovecot_password,
            Some(PlaintextSecret("secret".to_owned()))
        );
        assert_eq!(
            (mail.state.as_str(), &*state),
            ("/srv/state", "/srv/state".as_ref())
        );
        assert_eq!(mail.manager, "http://localhost:3000");

        let ValidationErrors(lines) = read(&[
            ("AGENT_SERVICES", "mail"),
            ("OPENDKIM_SOCKET_DIR", "/run/opendkim"),
            ("VMAIL_DIR", "/srv/a b"),
            ("MAIL_POSTFIX_DB_PASSWORD", "can%ary"),
            ("GC_RETENTION_MS", "30d"),
        ])
        .unwrap_err();
        assert_eq!(lines.len(), 3, "{lines:?}");
        assert!(!lines.concat().contains("can%ary"), "{lines:?}");
    }

    // rule ENV-2: the original agent parses `12abc` as 12.
    #[test]
    fn env_2_reports_all_errors_without_secrets() {
        let errors = read(&[
            ("SITE_ID", "12abc"),
            ("MANAGER_URL", "localhost:3000"),
            ("API_KEY", "can ary"),
            ("AGENT_SERVICES", "nginx,apache"),
            ("LOG_LEVEL", "loud"),
        ]);
        let ValidationErrors(lines) = errors.unwrap_err();
        let names: Vec<&str> = lines
            .iter()
            .map(|it| it.split(':').next().unwrap())
            .collect();
        let all = ["SITE_ID", "MANAGER_URL", "API_KEY", "AGENT_SERVICES"];
        assert_eq!(names, all, "{lines:?}");
        assert!(!lines.concat().contains("can ary"), "{lines:?}");
        for site in ["0", "-3", "1.9", "0x10", ""] {
            assert!(read(&[("SITE_ID", site)]).is_err(), "{site:?}");
        }
    }
}
