//! What the environment of `opensource-agent` says (ENV-1, ENV-2). All mistakes are told at once, and no value of a key.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::{fmt, fs};

use agent_core::checkin::facts::BootFacts;
use agent_core::checkin::mail::{MailSettings, QUEUE};
use agent_drive::base_url::BaseUrl;
use agent_drive::files::Root;
use protocol::checkin::snapshot::PlaintextSecret;
use protocol::checkin::{Group, SiteId};
use protocol::seal::Secret;

/// What is looked after, unless somebody says.
const GROUPS: &str = "nginx,dnsmasq";

/// The settings.
#[derive(Debug)]
pub struct Settings {
    /// What the engine is told: the site, what is looked after, and where the mail's things are.
    pub facts: BootFacts,
    /// The site's Manager.
    pub manager: BaseUrl,
    /// What the Manager is shown; its own machine needs none (ENV-3).
    pub api_key: Option<Secret>,
    /// The state directory.
    pub state: PathBuf,
    /// What is logged: a level.
    pub level: &'static str,
}

/// What `/etc/environment` of a host sets (pam_env(8)): systemd starts the agent with that, and people call it without.
pub fn of_host(root: &Root) -> BTreeMap<String, String> {
    let bytes = fs::read(root.path("/etc/environment")).unwrap_or_default();
    // Other programs' lines may be in any encoding.
    let text = String::from_utf8_lossy(&bytes);
    let set = |line: &str| {
        let (name, value) = line
            .trim_start_matches('\u{feff}')
            .trim()
            .trim_start_matches("export ")
            .split_once('=')?;
        let value = value.trim().trim_matches(['"', '\'']);
        Some((name.trim().to_owned(), value.to_owned()))
    };
    text.split(['\n', '\r']).filter_map(set).collect()
}

/// What is wrong with the environment: a line a mistake.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mistakes(pub Vec<String>);

impl fmt::Display for Mistakes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.join("\n"))
    }
}

impl std::error::Error for Mistakes {}

impl Settings {
    /// Reads them; `variable` says what stands in one.
    ///
    /// # Errors
    /// All that is missing or wrong.
    pub fn read(variable: impl Fn(&str) -> Option<String>) -> Result<Self, Mistakes> {
        let mut mistakes = Vec::new();
        let set = |name: &str| {
            let value = variable(name).map(|value| value.trim().to_owned());
            value.filter(|value| !value.is_empty())
        };
        let mut taken = |name: &str, value: Result<(), String>| {
            if let Err(why) = value {
                mistakes.push(format!("{name}: {why}"));
            }
        };

        let site =
            set("SITE_ID").ok_or("not set; expected the site's ID in the Manager".to_owned());
        let site = site.and_then(|text| match text.parse() {
            Ok(number) if number > 0 => Ok(SiteId(number)),
            _ => Err(format!("{text:?} is not a positive integer")),
        });
        taken("SITE_ID", site.as_ref().map(drop).map_err(Clone::clone));

        let manager = set("MANAGER_URL")
            .ok_or(
                "not set; expected the Manager's URL, such as http://192.168.1.10:3000".to_owned(),
            )
            .and_then(|url| BaseUrl::parse_manager(&url).map_err(|refused| refused.why));
        taken(
            "MANAGER_URL",
            manager.as_ref().map(drop).map_err(Clone::clone),
        );

        let api_key = set("API_KEY");
        let is_printable = |key: &String| key.bytes().all(|byte| byte.is_ascii_graphic());
        if !api_key.iter().all(is_printable) {
            let why = "a key must be printable ASCII without spaces";
            taken("API_KEY", Err(why.to_owned()));
        }

        let groups = groups(&variable("AGENT_SERVICES").unwrap_or_default());
        taken(
            "AGENT_SERVICES",
            groups.as_ref().map(drop).map_err(Clone::clone),
        );

        let level = log_level(&set("LOG_LEVEL").unwrap_or_default()).unwrap_or("info");

        let has_mail = groups.as_ref().is_ok_and(|it| it.contains(&Group::Mail));
        let mail = mail(&set, &mut |name, value| {
            if has_mail || name == "STATE_DIRECTORY" {
                taken(name, value);
            }
        });

        match (site, manager, groups) {
            (Ok(site), Ok(manager), Ok(groups)) if mistakes.is_empty() => Ok(Self {
                state: PathBuf::from(&mail.state),
                facts: BootFacts {
                    site,
                    groups,
                    is_with_manager: manager.is_loopback(),
                    mail: MailSettings {
                        manager: manager.to_string(),
                        ..mail
                    },
                },
                manager,
                api_key: api_key.map(Secret::from),
                level,
            }),
            _ => Err(Mistakes(mistakes)),
        }
    }
}

/// The level that `LOG_LEVEL` names. Other programs use the variable too, so an unknown value is no error.
pub fn log_level(text: &str) -> Option<&'static str> {
    Some(match text.trim().to_ascii_lowercase().as_str() {
        "error" | "fatal" | "critical" => "error",
        "warn" | "warning" => "warn",
        "" | "info" | "notice" => "info",
        "debug" | "trace" | "verbose" => "debug",
        _ => return None,
    })
}

/// Reads what the mail needs besides; what is wrong is told to `taken`, and what is not set is as the packages have it.
fn mail(
    set: &impl Fn(&str) -> Option<String>,
    taken: &mut impl FnMut(&str, Result<(), String>),
) -> MailSettings {
    let mut mail = MailSettings::default();
    // systemd may name several state directories; the first one is ours.
    let state = set("STATE_DIRECTORY").and_then(|all| all.split(':').next().map(str::to_owned));
    let mailboxes = set("VMAIL_DIR");
    if let Some(mailboxes) = &mailboxes {
        mail.unclaimed = format!("{}/.gc-state.json", mailboxes.trim_end_matches('/'));
    }
    let folders = [
        ("STATE_DIRECTORY", state, &mut mail.state),
        ("MAIL_HELPER_DIR", set("MAIL_HELPER_DIR"), &mut mail.helper),
        ("VMAIL_DIR", mailboxes, &mut mail.mailboxes),
        ("GC_STATE_FILE", set("GC_STATE_FILE"), &mut mail.unclaimed),
        (
            "MAIL_HELPER_SOCKET_DIR",
            set("MAIL_HELPER_SOCKET_DIR"),
            &mut mail.helper_socket,
        ),
        (
            "OPENDKIM_SOCKET_DIR",
            set("OPENDKIM_SOCKET_DIR"),
            &mut mail.opendkim_socket,
        ),
    ];
    for (name, value, place) in folders {
        let Some(path) = value else {
            continue;
        };
        let in_alphabet = |byte: u8| byte.is_ascii_alphanumeric() || b"/._-".contains(&byte);
        let is_path = path.starts_with('/') && path.bytes().all(in_alphabet);
        let is_socket = name.ends_with("_SOCKET_DIR");
        if !is_path {
            let why = format!("{path:?} is not an absolute path of letters, digits and `._-`");
            taken(name, Err(why));
        } else if is_socket && !path.starts_with(&format!("{QUEUE}/")) {
            let why =
                format!("{path} is not in {QUEUE}, the only directory that Postfix can reach");
            taken(name, Err(why));
        } else {
            *place = path.trim_end_matches('/').to_owned();
        }
    }
    let passwords = [
        ("MAIL_POSTFIX_DB_PASSWORD", &mut mail.postfix_password),
        ("MAIL_DOVECOT_DB_PASSWORD", &mut mail.dovecot_password),
    ];
    for (name, place) in passwords {
        *place = set(name).map(PlaintextSecret);
        // In the files of both these would be more than characters.
        let means_more = |byte: u8| !byte.is_ascii_graphic() || b"\"'\\%$#{}<".contains(&byte);
        if place.iter().any(|it| it.0.bytes().any(means_more)) {
            let why = "it contains a character that is special to Postfix or Dovecot; use letters, digits and `-_.~!*+=/`";
            taken(name, Err(why.to_owned()));
        }
    }
    if let Some(text) = set("GC_RETENTION_MS") {
        match text.parse::<u64>() {
            Ok(ms) if ms > 0 => mail.retention = ms.div_ceil(1_000),
            _ => taken(
                "GC_RETENTION_MS",
                Err(format!("{text:?} is not a number of milliseconds")),
            ),
        }
    }
    mail
}

/// Reads names that are separated by commas; `,` alone means none.
fn groups(text: &str) -> Result<Vec<Group>, String> {
    let text = if text.trim().is_empty() { GROUPS } else { text };
    let names = text.split(',').map(|name| name.trim().to_ascii_lowercase());
    let mut groups = Vec::new();
    for name in names.filter(|name| !name.is_empty()) {
        let group: Group = name.parse().map_err(|unknown| format!("{unknown}"))?;
        if !groups.contains(&group) {
            groups.push(group);
        }
    }
    Ok(groups)
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEAST: [(&str, &str); 2] = [("SITE_ID", "1"), ("MANAGER_URL", "http://localhost:3000/")];

    fn read(more: &[(&str, &str)]) -> Result<Settings, Mistakes> {
        // What is said later counts.
        let all = LEAST.iter().chain(more);
        Settings::read(|name| {
            let last = all.clone().rfind(|(it, _)| *it == name)?;
            Some(last.1.to_owned())
        })
    }

    // rule ENV-1
    #[test]
    fn env_1_a_site_and_its_manager_are_enough() {
        let settings = read(&[]).unwrap();
        assert_eq!(settings.facts.site, SiteId(1));
        assert_eq!(settings.manager.to_string(), "http://localhost:3000");
        assert_eq!(settings.facts.groups, [Group::Nginx, Group::Dnsmasq]);
        assert_eq!(settings.state, PathBuf::from("/var/lib/opensource-agent"));
        assert!(settings.api_key.is_none());
        assert_eq!(settings.level, "info");
    }

    #[test]
    fn what_is_enabled_is_a_list_of_names() {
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
    fn env_1_the_mails_things_may_be_elsewhere() {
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

        let Mistakes(lines) = read(&[
            ("AGENT_SERVICES", "mail"),
            ("OPENDKIM_SOCKET_DIR", "/run/opendkim"),
            ("VMAIL_DIR", "/srv/a b"),
            ("MAIL_POSTFIX_DB_PASSWORD", "can%ary"),
            ("GC_RETENTION_MS", "30d"),
        ])
        .unwrap_err();
        assert_eq!(lines.len(), 4, "{lines:?}");
        assert!(!lines.concat().contains("can%ary"), "{lines:?}");
    }

    // rule ENV-2: the original takes `12abc` for 12.
    #[test]
    fn env_2_all_mistakes_are_told_at_once_and_no_key() {
        let mistakes = read(&[
            ("SITE_ID", "12abc"),
            ("MANAGER_URL", "localhost:3000"),
            ("API_KEY", "can ary"),
            ("AGENT_SERVICES", "nginx,apache"),
            ("LOG_LEVEL", "loud"),
        ]);
        let Mistakes(lines) = mistakes.unwrap_err();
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
