//! The operator's nginx settings, and the servers that nginx reaches by URL.

use agent_core::checkin::nginx::{IncludedFile, follow_includes};
use agent_core::checkin::probe::Probe;
use agent_core::checkin::task::File;
use agent_core::checkin::{DesiredFiles, HostState, LocalSettings, ManagedService};
use protocol::checkin::Service;
use protocol::checkin::snapshot::RawSnapshot;
use serde_json::value::RawValue;

use crate::files::{SITE, host_state, nginx};
use crate::world::facts;

const NEW_SITE: &str =
    r#"{"site": null, "nginx": {"httpServices": [], "streamServices": [], "externalDomains": []}}"#;
const CONF_D: &str = "/etc/nginx/conf.d/*.conf";

/// `included` has a pattern and a text for each file. The file `private` is not world-readable.
fn render(site: &str, settings: &str, included: &[(&str, &str)]) -> DesiredFiles {
    let own = File::world_readable(LocalSettings::Nginx.path(), settings.to_owned());
    let mut state = host_state(&[]);
    state.files.insert(own.path.clone(), own.expected_state());
    state.nginx_includes = follow_includes(&state, |pattern| {
        let matching = included.iter().filter(|(it, _)| *it == pattern);
        let files = matching.map(|(path, text)| IncludedFile {
            path: (*path).to_owned(),
            text: (*text).to_owned(),
            is_private: *path == "private",
        });
        files.collect()
    });
    nginx(site, &state)
}

fn content(settings: &str, included: &[(&str, &str)]) -> String {
    render(SITE, settings, included).files.remove(0).content
}

/// The lines of the default configuration that these settings remove, each once.
fn removed(settings: &str, included: &[(&str, &str)]) -> Vec<String> {
    let merged = content(settings, included);
    let mut lines: Vec<String> = content("", &[])
        .lines()
        .filter(|line| !merged.lines().any(|it| it == *line))
        .map(|line| {
            line.split_whitespace()
                .take(2)
                .collect::<Vec<_>>()
                .join(" ")
        })
        .collect();
    lines.sort();
    lines.dedup();
    lines
}

#[track_caller]
fn assert_order(text: &str, parts: &[&str]) {
    let positions: Vec<_> = parts.iter().map(|part| text.find(part).unwrap()).collect();
    assert!(positions.is_sorted(), "{parts:?} in {text}");
}

// rule SVC-15
#[test]
fn directive_replaces_the_agents_default_in_its_own_context() {
    let rows: [(&str, &[&str]); 11] = [
        ("user nginx; sendfile off;", &["user www-data;"]),
        ("http { sendfile off; }", &["sendfile on;"]),
        ("stream { ssl_protocols TLSv1.3; access_log /x; }", &[]),
        ("http { server { server_tokens on; } }", &[]),
        ("error_log /x; http { add_header a b; }", &[]),
        (
            "error_log /var/log/nginx/error.log warn;",
            &["error_log /var/log/nginx/error.log"],
        ),
        (
            "http { add_header x-frame-options DENY; }",
            &["add_header X-Frame-Options"],
        ),
        (
            "http { client_max_body_size 100m; }",
            &["client_max_body_size 2G;"],
        ),
        (
            "http { proxy_buffering on; http2 off; }",
            &["http2 on;", "proxy_buffering off;"],
        ),
        (
            "http { proxy_set_header X-Real-IP ''; }",
            &["proxy_set_header X-Real-IP"],
        ),
        (
            "stream { limit_conn_log_level warn; }",
            &["limit_conn_log_level info;"],
        ),
    ];
    for (settings, expected) in rows {
        assert_eq!(removed(settings, &[]), expected, "{settings}");
        assert_eq!(render(SITE, settings, &[]).warnings, [""; 0], "{settings}");
    }
}

// rule SVC-15
#[test]
fn includes_count_in_every_context() {
    let included = [
        ("main", "include more; include main;"),
        ("more", "user nginx;"),
        ("events", "worker_connections 402;"),
        ("stream", "proxy_timeout 5s;"),
        (CONF_D, "include nested;"),
        ("nested", "proxy_request_buffering on;"),
    ];
    let settings = "include main; events { include events; } stream { include stream; }";
    let text = content(settings, &included);
    for gone in ["user www", "worker_connections", "proxy_request_buffering"] {
        assert!(!text.contains(gone), "{gone} in {text}");
    }
    for part in [
        "include main;",
        "opensource_udp 100;",
        "proxy_timeout 5000ms;",
    ] {
        assert!(text.contains(part), "{part} in {text}");
    }
}

// rule SVC-15
#[test]
fn directives_that_depend_on_their_place_are_moved() {
    let included = [
        (
            "/etc/nginx/modules-enabled/*.conf",
            "load_module modules/enabled.so;",
        ),
        (
            "top",
            "load_module b.so; stream { map_hash_max_size 9; log_format main own; }",
        ),
    ];
    let settings = "http { gzip on; map_hash_bucket_size 128; }
        load_module /usr/lib/enabled.so; load_module a.so; include top; pcre_jit on;";
    let text = content(settings, &included);
    assert_order(
        &text,
        &[
            "modules-enabled",
            "load_module a.so;",
            "load_module b.so;",
            "\nevents {",
            "map_hash_bucket_size 128;",
            "conf.d",
            "proxy_pass",
            "gzip on;",
            "    map ",
            "\nstream {",
            "map_hash_max_size 9;",
            "log_format main own;",
            "stream-access.log",
            "pcre_jit",
        ],
    );
    assert!(
        !text.contains("enabled.so") && !text.contains("include top"),
        "{text}"
    );
    assert_eq!(text.matches("stream {").count(), 1);
    assert_eq!(text.matches("log_format main").count(), 2);

    // nginx reports these mistakes.
    for (settings, end) in [("stream { c;", "stream { c;\n"), ("} stream {}", "} \n")] {
        assert!(content(settings, &[]).ends_with(end), "{settings}");
    }
}

// rule SVC-15
#[test]
fn headers_reach_the_backends_and_private_ones_stay_private() {
    let header = "proxy_set_header X-Key 'a {\n}';";
    for (file, mode) in [("public", 0o644), ("private", 0o600)] {
        let settings = format!("http {{ include {file}; }}");
        let main = render(SITE, &settings, &[(file, header)]).files.remove(0);
        assert_eq!((main.content.matches(header).count(), main.mode), (2, mode));
    }
    let mode = |settings, text| render(SITE, settings, &[("private", text)]).files[0].mode;
    assert_eq!(mode("http { include private; }", "sendfile off;"), 0o644);
    assert_eq!(mode("include private;", "env A=b;"), 0o644);
    assert_eq!(mode("include private;", "stream { }"), 0o600);

    // The authenticated service keeps its visitor's identity.
    let text = content("http { proxy_set_header x-user own; }", &[]);
    assert_eq!(
        text.matches("        proxy_set_header x-user own;").count(),
        1
    );
    assert!(text.contains("X-User $opensource_user;"));
}

// rule SVC-15
#[test]
fn directive_that_loses_is_named_once_and_without_its_value() {
    let server = "server { listen 443 ssl; server_name canary web.example.com; }";
    for (settings, key) in [
        ("http { error_page 502 /canary; }", "error_page"),
        ("http { root /canary; }", "root"),
        ("http { ssl_certificate /canary; }", "ssl_certificate"),
        ("http { auth_request /canary; }", "auth_request"),
        (
            "http { proxy_set_header X-User canary; }",
            "proxy_set_header x-user",
        ),
        ("http { proxy_next_upstream off; }", "proxy_next_upstream"),
        ("http { limit_rate 1m; }", "limit_rate"),
        ("stream { proxy_timeout 1d; }", "proxy_timeout"),
        (
            &format!("http {{ {server} }}"),
            "server_name web.example.com",
        ),
    ] {
        let desired = render(SITE, settings, &[]);
        let start = format!("`{key}` in /etc/opensource-agent/nginx.conf is ineffective ");
        let [warning] = &desired.warnings[..] else {
            panic!("{settings}: {:?}", desired.warnings);
        };
        assert!(
            warning.starts_with(&start) && !warning.contains("canary"),
            "{warning}"
        );
    }
    for settings in [
        "http { index index.html; proxy_set_header Host $http_host; ssi off; }",
        "http { limit_rate 1m; proxy_buffering on; }",
        "http { server { listen 8443 ssl; server_name web.example.com; } }",
        "stream { proxy_timeout 1d; } udp_timeout 10m;",
        "stream { proxy_timeout 30s; }",
    ] {
        assert_eq!(render(SITE, settings, &[]).warnings, [""; 0], "{settings}");
    }
    assert_eq!(render(SITE, "", &[(CONF_D, server)]).warnings, [""; 0]);
}

// rule SVC-15
#[test]
fn service_that_conflicts_with_the_settings_is_skipped() {
    let skips_tcp = |settings| {
        let desired = render(SITE, settings, &[]);
        assert!(
            desired.files[0]
                .content
                .contains("listen 2222 udp reuseport;")
        );
        desired.lacking[0].ends_with("which a server in /etc/opensource-agent/nginx.conf uses")
    };
    assert!(skips_tcp("stream { server { listen 2200-2300; } }"));
    assert!(skips_tcp("http { server { listen 127.0.0.1:2222; } }"));
    assert!(!skips_tcp("stream { server { listen 127.0.0.1:2222; } }"));
    assert!(!skips_tcp(
        "http { server { listen [::]:2222; listen 2223; } }"
    ));

    let desired = render(
        SITE,
        "",
        &[("/etc/nginx/modules-enabled/*.conf", "stream { }")],
    );
    assert!(!desired.files[0].content.contains("stream {"));
    assert!(desired.lacking[0].contains("has a `stream` block; move it"));
}

// rule SVC-15
#[test]
fn verification_without_cas_skips_only_the_services_that_need_them() {
    const VERIFY: &str = "proxy_ssl_verify on;";
    const WITH_CAS: &str = "proxy_ssl_verify on; proxy_ssl_trusted_certificate /ca.pem;";
    for (settings, backend, auth_server, is_served) in [
        (VERIFY, "https", "http://10.0.0.9", false),
        (VERIFY, "http", "https://localhost:4180", false),
        (VERIFY, "http", "https://auth.example.org", true),
        (VERIFY, "http", "http://10.0.0.9", true),
        (WITH_CAS, "https", "https://localhost:4180", true),
        ("proxy_ssl_verify off;", "https", "http://10.0.0.9", true),
    ] {
        let site = SITE
            .replace(r#""https""#, &format!("{backend:?}"))
            .replace("http://10.0.0.9:4180", auth_server);
        let desired = render(&site, &format!("http {{ {settings} }}"), &[]);
        let text = &desired.files[0].content;
        let is_named = desired.lacking.concat().contains("db.example.org needs");
        assert!(text.contains("server_name web.example.com;"));
        assert_eq!(
            (text.contains("server_name db.example.org;"), is_named),
            (is_served, !is_served),
            "{settings} {backend} {auth_server}"
        );
    }
}

// rule SVC-21
#[test]
fn only_a_remote_https_auth_server_is_verified() {
    for (url, name) in [
        ("https://Auth.example.org.:8443/p", Some("Auth.example.org")),
        ("https://10.0.0.9", Some("10.0.0.9")),
        (
            "https://localhost.example.org",
            Some("localhost.example.org"),
        ),
        ("http://auth.example.org", None),
        ("https://localhost:4180", None),
        ("https://127.0.0.2", None),
        ("https://[::1]:4180", None),
    ] {
        let text = render(&SITE.replace("http://10.0.0.9:4180", url), "", &[])
            .files
            .remove(0)
            .content;
        assert_eq!(
            text.matches("proxy_ssl_verify on;").count(),
            usize::from(name.is_some()),
            "{url}"
        );
        assert!(
            name.is_none_or(|name| text.contains(&format!("proxy_ssl_name {name};"))),
            "{url}"
        );
    }
}

// rule SVC-22
#[test]
fn new_site_forwards_only_to_a_manager_on_this_host() {
    let target = |site: &str, manager: &str| {
        let snapshot = RawSnapshot::new(RawValue::from_string(site.to_owned()).unwrap()).unwrap();
        let mut facts = facts(&[]);
        facts.mail.manager = manager.to_owned();
        let state = HostState {
            probes: [
                (Probe::IsThisHost("own.test".to_owned()), Ok(())),
                (
                    Probe::IsThisHost("other.test".to_owned()),
                    Err(String::new().into()),
                ),
            ]
            .into(),
            ..host_state(&[])
        };
        let desired = (ManagedService::of(Service::Nginx).render)(&snapshot, &facts, &state);
        let text = desired.unwrap().files.remove(0).content;
        let (_, rest) = text.split_once("proxy_pass ")?;
        rest.split(';').next().map(str::to_owned)
    };
    for (manager, expected) in [
        ("http://localhost:3000", Some("http://localhost:3000")),
        (
            "http://[::1]:8080/manager",
            Some("http://[::1]:8080/manager/"),
        ),
        ("https://own.test:3443", Some("https://own.test:3443")),
        ("https://own.test", None),
        ("http://localhost", None),
        ("http://other.test:3000", None),
        ("http://unresolved.test:3000", None),
        ("http://localhost:3000/a;b", None),
    ] {
        assert_eq!(target(NEW_SITE, manager).as_deref(), expected, "{manager}");
    }
    let only_invalid = SITE.replace("internalPort", "port");
    assert_eq!(target(&only_invalid, "http://localhost:3000"), None);
}

// rules SVC-15, SVC-22
#[test]
fn new_site_forwards_to_an_https_manager_unless_verification_lacks_cas() {
    const VERIFY: &str = "http { proxy_ssl_verify on; }";
    for (settings, manager, forwards) in [
        (VERIFY, "https://localhost:3443", false),
        (VERIFY, "http://localhost:3000", true),
        ("", "https://localhost:3443", true),
    ] {
        let raw = RawValue::from_string(NEW_SITE.to_owned()).unwrap();
        let snapshot = RawSnapshot::new(raw).unwrap();
        let mut facts = facts(&[]);
        facts.mail.manager = manager.to_owned();
        let own = File::world_readable(LocalSettings::Nginx.path(), settings.to_owned());
        let mut state = host_state(&[]);
        state.files.insert(own.path.clone(), own.expected_state());

        let desired = (ManagedService::of(Service::Nginx).render)(&snapshot, &facts, &state);
        let text = desired.unwrap().files.remove(0).content;
        assert_eq!(text.contains("proxy_pass "), forwards, "{manager}");
    }
}
