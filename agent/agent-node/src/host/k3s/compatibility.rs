//! Compares this server's settings and tokens with those of the cluster that it is to join or
//! restore.
//!
//! k3s compares its critical settings only once the old etcd member is gone, and names none in its
//! last line. It notices another token only at the second start.
//!
//! The agent reads its own settings from k3s's files and from `ExecStart` of the unit. If that
//! contains a variable, unset settings are not compared. A joining server adopts
//! `secrets-encryption` and `disable: servicelb`. It returns to its own ServiceLB setting at the
//! second start of a rejoin, or else in the next maintenance window.

use std::net::IpAddr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use ipnet::IpNet;
use serde_json::{Map, Value};
use zeroize::Zeroizing;

use super::encryption::bootstrap_file;
use super::files::{ENCRYPTION, Settings, Token};

/// The switches in k3s's `CriticalControlArgs`, with their fields. All are off by default.
const SWITCHES: [(&str, &str); 8] = [
    ("disable-cloud-controller", "DisableCCM"),
    ("disable-helm-controller", "DisableHelmController"),
    ("disable-network-policy", "DisableNPC"),
    ("embedded-registry", "EmbeddedRegistry"),
    ("flannel-external-ip", "FlannelExternalIP"),
    ("flannel-ipv6-masq", "FlannelIPv6Masq"),
    (ENCRYPTION, "EncryptSecrets"),
    ("supervisor-metrics", "SupervisorMetrics"),
];

/// A setting in `CriticalControlArgs` whose value is text.
struct TextSetting {
    key: &'static str,
    field: &'static str,
    default: &'static str,
}

const TEXTS: [TextSetting; 4] = [
    TextSetting {
        key: "cluster-domain",
        field: "ClusterDomain",
        default: "cluster.local",
    },
    TextSetting {
        key: "egress-selector-mode",
        field: "EgressSelectorMode",
        default: "agent",
    },
    TextSetting {
        key: "flannel-backend",
        field: "FlannelBackend",
        default: "vxlan",
    },
    TextSetting {
        key: "secrets-encryption-provider",
        field: "EncryptProvider",
        default: "aescbc",
    },
];

/// The default of an address range on a node with IPv4, and on one with only IPv6.
struct DefaultRange {
    ipv4: &'static str,
    ipv6: &'static str,
}

const POD_RANGES: DefaultRange = DefaultRange {
    ipv4: "10.42.0.0/16",
    ipv6: "fd00:42::/56",
};
const SERVICE_RANGES: DefaultRange = DefaultRange {
    ipv4: "10.43.0.0/16",
    ipv6: "fd00:43::/112",
};

/// Describes each critical setting that differs from the response of `/v1-k3s/config`. Fields that
/// the other server's release lacks are left out, as are those that an unreadable file may set.
pub(in crate::host) fn differences(own: &Settings, cluster: &Map<String, Value>) -> Vec<String> {
    let mut found = Vec::new();
    let mut compare = |key: &str, set: Option<String>, default: String, theirs: Option<String>| {
        let ours = set.or(Some(default).filter(|_| own.unreadable.is_empty()));
        if let Some((ours, theirs)) = ours.zip(theirs).filter(|(a, b)| a != b && !b.is_empty()) {
            found.push(format!("`{key}` is {ours} here and {theirs} there"));
        }
    };

    let switch = |field| Some(cluster.get(field)?.as_bool()?.to_string());
    for (key, field) in SWITCHES {
        let set = own.switch(key).map(|it| it.to_string());
        compare(key, set, false.to_string(), switch(field));
    }
    let disables_servicelb = own.list("disable").iter().any(|it| it == "servicelb");
    let set = disables_servicelb.then(|| true.to_string());
    let theirs = switch("DisableServiceLB");
    compare("disable: servicelb", set, false.to_string(), theirs);

    for TextSetting {
        key,
        field,
        default,
    } in TEXTS
    {
        let theirs = cluster.get(field).and_then(Value::as_str);
        compare(key, own.text(key), default.into(), theirs.map(Into::into));
    }

    let items = |field| cluster.get(field).and_then(Value::as_array).into_iter();
    let ranges = |field| -> Vec<IpNet> { items(field).flatten().filter_map(go_range).collect() };
    let services = ranges("ServiceIPRanges");
    for (key, theirs, defaults) in [
        ("cluster-cidr", &ranges("ClusterIPRanges"), POD_RANGES),
        ("service-cidr", &services, SERVICE_RANGES),
    ] {
        let is_ipv6 = matches!(theirs[..], [IpNet::V6(_)]);
        let default = if is_ipv6 {
            defaults.ipv6
        } else {
            defaults.ipv4
        };
        let set = normalized(own, key, |it| Some(it.parse::<IpNet>().ok()?.trunc()));
        compare(key, set, default.to_owned(), Some(joined(theirs)));
    }

    let set = normalized(own, "cluster-dns", |it| it.parse::<IpAddr>().ok());
    let theirs = items("ClusterDNSs").flatten().filter_map(Value::as_str);
    let default = joined(services.iter().filter_map(tenth_address));
    compare("cluster-dns", set, default, Some(joined(theirs)));
    found
}

/// The first of the `wanted` settings that a flag on k3s's command line would override.
pub(super) fn overriding_flag(
    flags: &Settings,
    wanted: &[(&'static str, Value)],
) -> Option<&'static str> {
    let is_overridden = |(key, value): &&(&str, Value)| match (*key, value, flags.text(key)) {
        // A `server` takes precedence over it.
        ("cluster-init", ..) | (.., None) => false,
        ("token", Value::String(token), Some(flag)) => {
            Token::parse(token).password != Token::parse(&flag).password
        }
        (_, Value::Bool(is_on), _) => flags.is_on(key) != *is_on,
        // The reset clears `server` itself, and k3s joins no other server once it has data.
        (_, value, Some(flag)) => *value != "" && *value != flag,
    };
    wanted.iter().find(is_overridden).map(|(key, _)| *key)
}

fn joined(items: impl IntoIterator<Item = impl ToString>) -> String {
    let items: Vec<_> = items.into_iter().map(|it| it.to_string()).collect();
    items.join(",")
}

/// A list in the form in which k3s compares it. An invalid item stays as it is, and so differs.
fn normalized<T: ToString>(
    own: &Settings,
    key: &str,
    parse: fn(&str) -> Option<T>,
) -> Option<String> {
    let items = own
        .list(key)
        .into_iter()
        .map(|it| parse(&it).map_or(it, |it| it.to_string()));
    Some(joined(items)).filter(|it| !it.is_empty())
}

/// Go's `net.IPNet` as JSON.
fn go_range(range: &Value) -> Option<IpNet> {
    let mask = BASE64.decode(range["Mask"].as_str()?).ok()?;
    let length: u32 = mask.iter().map(|byte| byte.count_ones()).sum();
    IpNet::new(range["IP"].as_str()?.parse().ok()?, length.try_into().ok()?).ok()
}

/// k3s's default for `cluster-dns` in a service range.
fn tenth_address(range: &IpNet) -> Option<IpAddr> {
    Some(match range.network() {
        IpAddr::V4(it) => IpAddr::V4(it.to_bits().checked_add(10)?.into()),
        IpAddr::V6(it) => IpAddr::V6(it.to_bits().checked_add(10)?.into()),
    })
}

/// A pod range that `cluster-cidr` does not contain. k3s's controllers would not start with such a
/// Node.
pub(super) fn foreign_pod_range<'a>(own: &Settings, pod_ranges: &'a [String]) -> Option<&'a str> {
    let mut allowed = own.list("cluster-cidr");
    if allowed.is_empty() {
        if !own.unreadable.is_empty() {
            return None;
        }
        allowed = vec![POD_RANGES.ipv4.to_owned(), POD_RANGES.ipv6.to_owned()];
    }
    let allowed: Vec<IpNet> = allowed.iter().filter_map(|it| it.parse().ok()).collect();
    let is_foreign = |range: IpNet| !allowed.iter().any(|it| it.contains(&range));
    let mut ranges = pod_ranges.iter().map(String::as_str);
    ranges.find(|it| it.parse().is_ok_and(is_foreign))
}

/// `cred/passwd` in a cluster's bootstrap data. k3s rewrites its own copy from the configuration at
/// each start, and refuses the next start if that differs.
pub(in crate::host) struct Passwords(Zeroizing<Vec<u8>>);

impl Passwords {
    pub(super) fn of_bootstrap(data: &[u8]) -> std::io::Result<Self> {
        Ok(Self(
            bootstrap_file(data, "PasswdFile")?.unwrap_or_default(),
        ))
    }

    /// Whether the file has another password for this user. Its CSV rows are
    /// `password,user,user,role`.
    fn rejects(&self, user: &str, token: &str) -> bool {
        let text = String::from_utf8_lossy(&self.0);
        let columns = format!(",{user},{user},");
        let mut stored = text.lines().filter_map(|it| it.rsplit_once(&columns));
        stored.any(|(field, _)| {
            let quoted = field.strip_prefix('"').and_then(|it| it.strip_suffix('"'));
            let stored = Zeroizing::new(quoted.map_or(field.into(), |it| it.replace("\"\"", "\"")));
            *stored != Token::parse(token).password && *stored != token
        })
    }

    pub(super) fn rejects_token(&self, token: &str) -> bool {
        self.rejects("server", token)
    }

    pub(super) fn rejects_agent_token(&self, token: &str, agent_token: &str) -> bool {
        let effective = if agent_token.is_empty() {
            token
        } else {
            agent_token
        };
        self.rejects("node", effective)
    }
}

#[cfg(test)]
mod tests {
    use agent_drive::files::Root;
    use serde_json::json;

    use super::*;
    use crate::host::k3s::files::{K3sFiles, UnreadableFile};
    use crate::host::systemd::Launch;

    fn settings(entries: Value) -> Settings {
        Settings::new(entries.as_object().unwrap().clone())
    }

    /// The critical fields of a k3s with its defaults.
    fn default_cluster() -> Map<String, Value> {
        let cluster = json!({
            "ClusterDNSs": ["10.43.0.10"], "ClusterDomain": "cluster.local",
            "ClusterIPRanges": [{"IP": "10.42.0.0", "Mask": "//8AAA=="}], "ServiceIPRanges": [{"IP": "10.43.0.0", "Mask": "//8AAA=="}],
            "DisableCCM": false, "DisableHelmController": false, "DisableNPC": false, "DisableServiceLB": false,
            "EncryptSecrets": false, "EncryptProvider": "aescbc", "EmbeddedRegistry": false, "FlannelBackend": "vxlan",
            "FlannelIPv6Masq": false, "FlannelExternalIP": false, "EgressSelectorMode": "agent", "SupervisorMetrics": false,
        });
        cluster.as_object().unwrap().clone()
    }

    // rule OP-12
    #[test]
    fn every_critical_setting_is_named() {
        let cluster = default_cluster();
        let same = json!({"cluster-cidr": "10.42.0.1/16", "cluster-dns": ["10.43.0.10"], "embedded-registry": "false"});
        assert_eq!(differences(&settings(same), &cluster), [""; 0]);
        let changes = SWITCHES
            .iter()
            .map(|it| (it.0, "true"))
            .chain(TEXTS.iter().map(|it| (it.key, "other")))
            .chain([
                ("disable", "traefik,servicelb"),
                ("cluster-cidr", "10.42.0.0/16,fd00:42::/56"),
                ("service-cidr", "10.43.0.0/17"),
                ("cluster-dns", "10.43.0.11"),
            ]);
        for (key, value) in changes {
            let own = settings(json!({key: value}));
            let found = differences(&own, &cluster);
            assert!(
                found.len() == 1 && found[0][1..].starts_with(key),
                "{found:?}"
            );
            assert_eq!(differences(&own, &Map::new()), [""; 0], "{key}");
        }
    }

    #[test]
    fn unset_setting_has_its_default_unless_an_unreadable_file_may_set_it() {
        let mut cluster = default_cluster();
        cluster["FlannelBackend"] = "none".into();
        let mut own = Settings::default();
        assert_eq!(
            differences(&own, &cluster),
            ["`flannel-backend` is vxlan here and none there"]
        );
        own.unreadable
            .push(UnreadableFile::new("k3s.env".as_ref(), &"denied"));
        assert_eq!(differences(&own, &cluster), [""; 0]);
    }

    // rule OP-3
    #[test]
    fn pod_ranges_must_lie_in_the_cluster_range() {
        let ranges = ["10.42.0.0/24", "10.42.200.0/24"].map(str::to_owned);
        for (own, expected) in [
            (json!({}), None),
            (json!({"cluster-cidr": "10.0.0.0/8"}), None),
            (
                json!({"cluster-cidr": "10.42.0.0/17"}),
                Some("10.42.200.0/24"),
            ),
        ] {
            assert_eq!(foreign_pod_range(&settings(own), &ranges), expected);
        }
    }

    #[test]
    fn passwords_are_compared_in_any_form_of_the_tokens() {
        let file = "\"a,\"\"b\",node,node,k3s:agent\ns,server,server,k3s:server\n";
        let data = json!({"PasswdFile": {"Content": BASE64.encode(file)}});
        let passwords = Passwords::of_bootstrap(data.to_string().as_bytes()).unwrap();
        assert!(!passwords.rejects_token("K10ab::server:s") && passwords.rejects_token("old"));
        for (agent_token, is_rejected) in [
            ("a,\"b", false),
            ("K10ab::node:a,\"b", false),
            ("c", true),
            ("", true),
        ] {
            assert_eq!(passwords.rejects_agent_token("s", agent_token), is_rejected);
        }
    }

    #[test]
    fn flag_that_defeats_a_setting_is_named() {
        for (line, key, value, is_overridden) in [
            ("-s https://a", "server", Value::from("https://b"), true),
            ("--server=https://b", "server", "https://b".into(), false),
            ("--server=https://a", "server", "".into(), false),
            ("-t old", "token", "new".into(), true),
            ("--token new", "token", "K10ab::server:new".into(), false),
            ("--secrets-encryption", ENCRYPTION, false.into(), true),
            ("--secrets-encryption", ENCRYPTION, true.into(), false),
            ("--cluster-init", "cluster-init", false.into(), false),
            ("--debug", "token", "new".into(), false),
        ] {
            let words = ["k3s", "server"].into_iter().chain(line.split(' '));
            let k3s = K3sFiles::of(&Root::new("/absent"));
            k3s.set_unit(&Launch {
                command_line: words.map(str::to_owned).collect(),
                ..Launch::default()
            });
            let flags = k3s.unit().flags();
            assert_eq!(
                overriding_flag(&flags, &[(key, value)]),
                is_overridden.then_some(key),
                "{line}"
            );
        }
    }
}
