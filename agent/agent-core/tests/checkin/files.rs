//! The content of the generated nginx and dnsmasq files, for a site that uses most features.

use std::collections::BTreeMap;

use agent_core::checkin::nginx::LIMITS;
use agent_core::checkin::task::File;
use agent_core::checkin::{DesiredFiles, HostState, LocalSettings, ManagedService};
use protocol::checkin::Service;
use protocol::checkin::snapshot::RawSnapshot;
use serde_json::value::RawValue;

use crate::world::facts;

pub(crate) const SITE: &str = r#"{
    "site": {"id": 1, "name": "One", "internalDomain": "one.internal", "dhcpRange": "10.0.0.100, 10.0.0.200",
        "subnetMask": "255.255.255.0", "gateway": "10.0.0.1", "dnsForwarders": "192.0.2.53, 192.0.2.54",
        "nodes": [
            {"name": "pve1", "ipv4Address": "10.0.0.2", "containers": [
                {"hostname": "web", "ipv4Address": "10.0.0.11", "macAddress": "BC:24:11:00:00:01"},
                {"hostname": "db", "ipv4Address": "10.0.0.12/24", "macAddress": null}]},
            {"name": "pve2", "ipv4Address": null, "containers": []}]},
    "nginx": {
        "httpServices": [
            {"internalPort": 3000, "container": {"ipv4Address": "10.0.0.11"}, "externalHostname": "web",
             "backendProtocol": "http", "authRequired": false, "externalDomain": {"name": "example.com", "authServer": null}},
            {"internalPort": 8443, "container": {"ipv4Address": "10.0.0.12/24"}, "externalHostname": "db",
             "backendProtocol": "https", "authRequired": true,
             "externalDomain": {"name": "example.org", "authServer": "http://10.0.0.9:4180"}}],
        "streamServices": [
            {"internalPort": 22, "container": {"ipv4Address": "10.0.0.11"}, "externalPort": 2222, "protocol": "tcp"},
            {"internalPort": 23, "container": {"ipv4Address": "10.0.0.12"}, "externalPort": 2222, "protocol": "tcp"},
            {"internalPort": 53, "container": {"ipv4Address": "10.0.0.12"}, "externalPort": 2222, "protocol": "udp"}],
        "externalDomains": [{"name": "example.com"}, {"name": "example.org"}]
    }
}"#;

pub(crate) fn host_state(no_certificate: &[&str]) -> HostState {
    let missing = no_certificate
        .iter()
        .map(|domain| ((*domain).to_owned(), "it is not there".to_owned()));
    HostState {
        no_certificate: missing.collect(),
        nginx_build: "nginx version: nginx/1.26.3\n--with-http_v3_module --with-stream=dynamic"
            .to_owned(),
        nginx_modules: vec!["50-mod-stream.conf".to_owned()],
        ..HostState::default()
    }
}

pub(crate) fn render(
    service: Service,
    site: &str,
    state: &HostState,
) -> Result<DesiredFiles, String> {
    let raw = RawValue::from_string(site.to_owned()).unwrap();
    let managed = ManagedService::of(service);
    let snapshot = RawSnapshot::new(raw).unwrap();
    (managed.render)(&snapshot, &facts(&[]), state).map_err(|reason| reason.to_string())
}

pub(crate) fn nginx(site: &str, state: &HostState) -> DesiredFiles {
    render(Service::Nginx, site, state).unwrap()
}

fn names(desired: &DesiredFiles) -> Vec<&str> {
    let lines = desired.files[0].content.lines().map(str::trim);
    let names = lines.filter_map(|line| line.strip_prefix("server_name ")?.strip_suffix(';'));
    names.collect()
}

// rule SVC-10
#[test]
fn svc_10_dnsmasq_lists_nodes_and_containers() {
    let desired = render(Service::Dnsmasq, SITE, &HostState::default()).unwrap();
    let files: BTreeMap<&str, &str> = desired
        .files
        .iter()
        .map(|file| (file.path.rsplit('/').next().unwrap(), &*file.content))
        .collect();
    assert!(
        files["dnsmasq.conf"].contains("\ndhcp-range=10.0.0.100,10.0.0.200,255.255.255.0,12h\n")
    );
    assert_eq!(files["dhcp-hosts"], "BC:24:11:00:00:01,10.0.0.11\n");
    let hosts =
        "10.0.0.2 pve1.one.internal\n10.0.0.11 web.one.internal\n10.0.0.12 db.one.internal\n";
    assert_eq!(files["hosts"], hosts);
    assert_eq!(files["dhcp-opts"], "option:router,10.0.0.1\n");
    assert_eq!(files["servers"], "server=192.0.2.53\nserver=192.0.2.54\n");
}

// rule SVC-10
#[test]
fn svc_10_nginx_has_one_server_per_name() {
    let all = nginx(SITE, &host_state(&[]));
    let expected = [
        "_",
        "_",
        "web.example.com",
        "db.example.org",
        "*.example.com",
        "example.com",
        "*.example.org",
        "example.org",
    ];
    assert_eq!(names(&all), expected);
    let text = &all.files[0].content;
    for line in [
        "proxy_pass http://10.0.0.11:3000;",
        "server 10.0.0.12:8443 max_fails=0;",
        "auth_request /oauth2/auth;",
        "listen 2222;",
        "listen 2222 udp reuseport;",
        "listen 443 quic default_server reuseport;",
    ] {
        assert!(text.contains(line), "{line} in {text}");
    }
    assert_eq!(text.matches('{').count(), text.matches('}').count());
    assert!(!text.contains("\n\n\n") && !text.contains(";  "), "{text}");
    assert_eq!(
        all.lacking,
        ["nginx.streamServices[1].externalPort is 2222, which another service already uses"]
    );
}

// rule SVC-8
#[test]
fn svc_8_missing_certificate_affects_only_its_domain() {
    let without = nginx(SITE, &host_state(&["example.org"]));
    assert_eq!(
        names(&without),
        ["_", "_", "web.example.com", "*.example.com", "example.com"]
    );
    assert_eq!(
        without.lacking[1],
        "no certificate for example.org: it is not there"
    );

    // A domain that is already served is retained, because a running nginx has its certificate in
    // memory.
    let all = nginx(SITE, &host_state(&[]));
    let mut later = host_state(&["example.org"]);
    later.nginx_runs = true;
    let stored_file = all.files[0].expected_state();
    later.files.insert(all.files[0].path.clone(), stored_file);
    let retained = nginx(SITE, &later);
    assert_eq!(retained.files, all.files);
    assert!(
        retained.lacking[1].contains("nginx keeps the loaded certificate"),
        "{:?}",
        retained.lacking
    );
    // A stopped nginx has lost the certificate, and would fail to start without it.
    let stopped = HostState {
        nginx_runs: false,
        ..later.clone()
    };
    assert_eq!(names(&nginx(SITE, &stopped)).len(), 5);
    // The domain is also dropped when another change is needed, which cannot wait for the
    // certificate.
    let other = SITE.replace(
        "10.0.0.11\"}, \"externalHostname",
        "10.0.0.99\"}, \"externalHostname",
    );
    assert_eq!(names(&nginx(&other, &later)).len(), 5);
}

// rule SVC-7
#[test]
fn svc_7_reports_value_that_would_inject_configuration() {
    let hostile = SITE.replace(
        "\"externalHostname\": \"web\"",
        "\"externalHostname\": \"web; return 200\"",
    );
    assert_eq!(
        nginx(&hostile, &host_state(&[])).lacking[0],
        "nginx.httpServices[0].externalHostname is \"web; return 200\", which is not a valid host name"
    );
}

// rule SVC-8: an entry that would make nginx reject the whole file is omitted and reported.
#[test]
fn svc_8_invalid_service_does_not_affect_others() {
    let duplicate = SITE.replace(
        "\"externalHostname\": \"db\"",
        "\"externalHostname\": \"WEB\"",
    );
    let duplicate = duplicate.replace(
        "{\"name\": \"example.org\", \"authServer\"",
        "{\"name\": \"example.com\", \"authServer\"",
    );
    let desired = nginx(&duplicate, &host_state(&[]));
    assert_eq!(
        desired.lacking[0],
        "nginx.httpServices[1].externalHostname: another service already uses web.example.com"
    );
    let no_port = SITE.replace("\"internalPort\": 3000", "\"internalPort\": 0");
    let desired = nginx(&no_port, &host_state(&[]));
    assert_eq!(
        desired.lacking[0],
        "nginx.httpServices[0].internalPort is \"0\", which is not a valid port (web.example.com)"
    );
    assert!(names(&desired).contains(&"db.example.org"));
}

#[test]
fn older_nginx_gets_only_supported_directives() {
    let older = HostState {
        nginx_build: "nginx version: nginx/1.22.1\n--with-stream=dynamic".to_owned(),
        nginx_modules: Vec::new(),
        ..HostState::default()
    };
    let desired = nginx(SITE, &older);
    let text = &desired.files[0].content;
    assert!(text.contains("listen 443 ssl http2;"), "{text}");
    for newer in ["http2 on", "http3", "quic", "\nstream {"] {
        assert!(!text.contains(newer), "{newer}");
    }
    assert_eq!(desired.lacking.len(), 1);
    assert!(desired.lacking[0].contains("install libnginx-mod-stream"));
}

// rule SVC-8: nginx reads a certificate only when it loads its configuration, so a renewal must
// change the configuration.
#[test]
fn renewed_certificate_changes_configuration() {
    let with_fingerprint = |fingerprint: &str| {
        let mut state = host_state(&[]);
        let fingerprints =
            ["example.com", "example.org"].map(|it| (it.to_owned(), fingerprint.to_owned()));
        state.certificates = fingerprints.into();
        state
    };
    let before = nginx(SITE, &with_fingerprint("one"));
    assert_ne!(nginx(SITE, &with_fingerprint("two")).files, before.files);
    // A deleted certificate is not a change, because the loaded one is still valid.
    let mut gone = with_fingerprint("one");
    gone.certificates.remove("example.org");
    let reason = ("example.org".to_owned(), "it is not there".to_owned());
    gone.no_certificate.extend([reason]);
    gone.nginx_runs = true;
    gone.files.insert(
        before.files[0].path.clone(),
        before.files[0].expected_state(),
    );
    assert_eq!(nginx(SITE, &gone).files, before.files);
}

/// The JSON pointers of a value and of everything in it.
fn pointers(root: &serde_json::Value, at: &str) -> Vec<String> {
    let fields = root
        .pointer(at)
        .unwrap()
        .as_object()
        .into_iter()
        .flat_map(|it| it.keys());
    fields
        .flat_map(|name| pointers(root, &format!("{at}/{name}")))
        .chain([at.to_owned()])
        .collect()
}

proptest::proptest! {
    #![proptest_config(proptest::test_runner::Config::with_cases(64))]

    // rule SVC-7
    #[test]
    fn corrupting_any_one_entry_leaves_all_others_served(text in r#"[ -~\n\x00ä]{0,8}[;\n {"'$#]INJECTED=1"#, number in 65_536u64..) {
        corrupt_each_field(&serde_json::to_string(&text).unwrap());
        corrupt_each_field(&number.to_string());
    }
}

#[test]
fn entry_of_any_json_type_leaves_all_others_served() {
    let long = format!("\"{}a\"", "a.".repeat(3_000));
    for json in [
        "null",
        "[]",
        "{}",
        "-1",
        "1e999",
        "\"\"",
        "\"\\ud800\"",
        "\"manual\"",
        &long,
    ] {
        corrupt_each_field(json);
    }
}

// rule SVC-20
#[test]
fn svc_20_operators_choice_of_the_server_name_stays() {
    for (settings, sends_name) in [
        ("", true),
        ("proxy_ssl_server_name on; proxy_ssl_verify off;", true),
        ("proxy_ssl_server_name Off;", false),
        ("proxy_ssl_name backend.internal;", false),
        (
            "proxy_ssl_verify on; proxy_ssl_trusted_certificate /ca.pem;",
            false,
        ),
    ] {
        let own = File::world_readable(
            LocalSettings::Nginx.path(),
            format!("http {{ {settings} }}"),
        );
        let mut state = host_state(&[]);
        state.files.insert(own.path.clone(), own.expected_state());
        let text = nginx(SITE, &state).files.remove(0).content;
        assert_eq!(
            text.contains("$opensource_backend_name"),
            sends_name,
            "{settings}"
        );
        assert_eq!(
            text.contains("proxy_pass https://10.0.0.12:8443;"),
            !sends_name
        );
    }
}

// rule SVC-19
#[test]
fn svc_19_drop_in_is_written_only_when_needed_and_lowers_no_limit() {
    let drop_in = |state: &HostState| nginx(SITE, state).files.get(1).map(|it| it.content.clone());
    let mut state = host_state(&[]);
    assert_eq!(drop_in(&state), None);
    let many_workers = HostState {
        cpus: 256,
        ..state.clone()
    };
    let released = File::world_readable(LIMITS, "[Service]\nLimitNOFILE=65535\n".to_owned());
    state
        .files
        .insert(released.path.clone(), released.expected_state());
    for state in [many_workers, state] {
        assert!(
            drop_in(&state)
                .unwrap()
                .ends_with("\nLimitNOFILE=infinity\n")
        );
    }
}

fn corrupt_each_field(json: &str) {
    let entries = [
        ("/nginx/httpServices/0", "proxy_pass http://10.0.0.11:3000;"),
        (
            "/nginx/httpServices/1",
            "server 10.0.0.12:8443 max_fails=0;",
        ),
        ("/nginx/streamServices/0", "proxy_pass 10.0.0.11:22;"),
        ("/nginx/streamServices/2", "listen 2222 udp reuseport;"),
        ("/nginx/externalDomains/0", "server_name example.com;"),
        ("/nginx/externalDomains/1", "server_name example.org;"),
        ("/site/nodes/0/name", "10.0.0.2 pve1."),
        ("/site/nodes/1", ""),
        ("/site/nodes/0/containers/0", "10.0.0.11 web."),
        ("/site/nodes/0/containers/1", "10.0.0.12 db."),
    ];
    let site: serde_json::Value = serde_json::from_str(SITE).unwrap();
    for (entry, _) in entries {
        for pointer in pointers(&site, entry) {
            let mut corrupt = site.clone();
            *corrupt.pointer_mut(&pointer).unwrap() = "HOLE".into();
            let corrupt = corrupt.to_string().replace("\"HOLE\"", json);
            let files = [Service::Nginx, Service::Dnsmasq]
                .map(|it| render(it, &corrupt, &host_state(&[])).unwrap().files)
                .concat();
            let text: String = files.into_iter().map(|it| it.content).collect();
            for (other, line) in entries {
                assert!(
                    other == entry || text.contains(line),
                    "{pointer} = {json} removes {other}"
                );
            }
            assert!(
                !text.to_lowercase().contains("injected"),
                "{pointer} = {json}"
            );
            assert!(
                !text.contains("10.0.0.12:8443") || text.contains("auth_request "),
                "{pointer} = {json} removes authentication"
            );
        }
    }
}

#[test]
fn invalid_network_setting_keeps_previous_value() {
    let before = render(Service::Dnsmasq, SITE, &HostState::default())
        .unwrap()
        .files;
    let state = HostState {
        files: before
            .iter()
            .map(|it| (it.path.clone(), it.expected_state()))
            .collect(),
        ..HostState::default()
    };
    for (valid, invalid) in [
        ("one.internal", "a b"),
        ("10.0.0.200", "10.9.0.200"),
        ("255.255.255.0", "255.0.255.0"),
        ("10.0.0.1\"", "none\""),
        ("192.0.2.53, 192.0.2.54", ","),
    ] {
        let after = render(Service::Dnsmasq, &SITE.replace(valid, invalid), &state).unwrap();
        assert_eq!(
            (&after.files, after.lacking.len()),
            (&before, 1),
            "{invalid}"
        );
    }
}

#[test]
fn dns_outage_does_not_close_running_service() {
    let before = nginx(SITE, &host_state(&[])).files;
    let mut state = HostState {
        nginx_runs: true,
        bad_auth_servers: [(
            "http://10.0.0.9:4180".to_owned(),
            "host not found".to_owned(),
        )]
        .into(),
        ..host_state(&[])
    };
    assert!(!nginx(SITE, &state).files[0].content.contains(":8443"));
    state
        .files
        .insert(before[0].path.clone(), before[0].expected_state());
    assert_eq!(nginx(SITE, &state).files, before);
}
