//! What stands in the files: for a site with a bit of everything.

use std::collections::BTreeMap;

use agent_core::checkin::services::{Managed, Wanted};
use agent_core::checkin::task::Seen;
use protocol::checkin::{RawSnapshot, Service};
use serde_json::value::RawValue;

use crate::world::facts;

const SITE: &str = r#"{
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

fn seen(no_certificate: &[&str]) -> Seen {
    let missing = no_certificate.iter();
    let missing = missing.map(|domain| ((*domain).to_owned(), "it is not there".to_owned()));
    Seen {
        no_certificate: missing.collect(),
        nginx_build: "nginx version: nginx/1.26.3\n--with-http_v3_module --with-stream=dynamic"
            .to_owned(),
        nginx_modules: vec!["50-mod-stream.conf".to_owned()],
        ..Seen::default()
    }
}

pub(crate) fn wanted(service: Service, site: &str, seen: &Seen) -> Result<Wanted, String> {
    let raw = RawValue::from_string(site.to_owned()).unwrap();
    let managed = Managed::of(service);
    let snapshot = RawSnapshot::new(raw).unwrap();
    (managed.wants)(&snapshot, &facts(&[]), seen).map_err(|why| why.to_string())
}

fn nginx(site: &str, seen: &Seen) -> Wanted {
    wanted(Service::Nginx, site, seen).unwrap()
}

fn names(wanted: &Wanted) -> Vec<&str> {
    let lines = wanted.files[0].content.lines().map(str::trim);
    let names = lines.filter_map(|line| line.strip_prefix("server_name ")?.strip_suffix(';'));
    names.collect()
}

// rule SVC-10
#[test]
fn svc_10_dnsmasq_has_the_machines_and_containers_of_the_site() {
    let wanted = wanted(Service::Dnsmasq, SITE, &Seen::default()).unwrap();
    let files: BTreeMap<&str, &str> = (wanted.files.iter())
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
fn svc_10_nginx_has_a_server_for_each_name() {
    let all = nginx(SITE, &seen(&[]));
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
        "proxy_pass https://10.0.0.12:8443;",
        "auth_request /oauth2/auth;",
        "listen 2222;",
        "listen 2222 udp;",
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
fn svc_8_a_domain_without_a_certificate_takes_no_other_with_it() {
    let without = nginx(SITE, &seen(&["example.org"]));
    assert_eq!(
        names(&without),
        ["_", "_", "web.example.com", "*.example.com", "example.com"]
    );
    assert_eq!(
        without.lacking[1],
        "no certificate for example.org: it is not there"
    );

    // One that is served already stays: nginx has its certificate as long as it runs.
    let all = nginx(SITE, &seen(&[]));
    let mut later = seen(&["example.org"]);
    later.nginx_runs = true;
    let held = all.files[0].held();
    later.files.insert(all.files[0].path.clone(), held);
    let stays = nginx(SITE, &later);
    assert_eq!(stays.files, all.files);
    assert!(
        stays.lacking[1].contains("nginx keeps the loaded certificate"),
        "{:?}",
        stays.lacking
    );
    // It has none once it has ended, and would not start for want of one.
    let ended = Seen {
        nginx_runs: false,
        ..later.clone()
    };
    assert_eq!(names(&nginx(SITE, &ended)).len(), 5);
    // Until something else is to change, which cannot wait for it.
    let other = SITE.replace(
        "10.0.0.11\"}, \"externalHostname",
        "10.0.0.99\"}, \"externalHostname",
    );
    assert_eq!(names(&nginx(&other, &later)).len(), 5);
}

// rule SVC-7
#[test]
fn svc_7_a_value_that_would_change_more_than_its_place_is_named() {
    let hostile = SITE.replace(
        "\"externalHostname\": \"web\"",
        "\"externalHostname\": \"web; return 200\"",
    );
    assert_eq!(
        nginx(&hostile, &seen(&[])).lacking[0],
        "nginx.httpServices[0].externalHostname is \"web; return 200\", which is not a valid host name"
    );
}

// rule SVC-8: an entry that nginx would refuse the whole file for is left out and named.
#[test]
fn svc_8_a_service_that_cannot_be_served_takes_no_other_with_it() {
    let twice = SITE.replace(
        "\"externalHostname\": \"db\"",
        "\"externalHostname\": \"WEB\"",
    );
    let twice = twice.replace(
        "{\"name\": \"example.org\", \"authServer\"",
        "{\"name\": \"example.com\", \"authServer\"",
    );
    let wanted = nginx(&twice, &seen(&[]));
    assert_eq!(
        wanted.lacking[0],
        "nginx.httpServices[1].externalHostname: another service already uses web.example.com"
    );
    let no_port = SITE.replace("\"internalPort\": 3000", "\"internalPort\": 0");
    let wanted = nginx(&no_port, &seen(&[]));
    assert_eq!(
        wanted.lacking[0],
        "nginx.httpServices[0].internalPort is \"0\", which is not a valid port (web.example.com)"
    );
    assert!(names(&wanted).contains(&"db.example.org"));
}

#[test]
fn an_older_nginx_gets_what_it_understands() {
    let older = Seen {
        nginx_build: "nginx version: nginx/1.22.1\n--with-stream=dynamic".to_owned(),
        nginx_modules: Vec::new(),
        ..Seen::default()
    };
    let wanted = nginx(SITE, &older);
    let text = &wanted.files[0].content;
    assert!(text.contains("listen 443 ssl http2;"), "{text}");
    for newer in ["http2 on", "http3", "quic", "\nstream {"] {
        assert!(!text.contains(newer), "{newer}");
    }
    assert_eq!(wanted.lacking.len(), 1);
    assert!(wanted.lacking[0].contains("install libnginx-mod-stream"));
}

// rule SVC-8: nginx has a certificate from its start on, so a renewed one is a change of its configuration.
#[test]
fn a_renewed_certificate_is_loaded() {
    let with = |mark: &str| {
        let mut seen = seen(&[]);
        let marks = ["example.com", "example.org"].map(|it| (it.to_owned(), mark.to_owned()));
        seen.certificates = marks.into();
        seen
    };
    let before = nginx(SITE, &with("one"));
    assert_ne!(nginx(SITE, &with("two")).files, before.files);
    // One that is gone is not: what nginx has is still good.
    let mut gone = with("one");
    gone.certificates.remove("example.org");
    let why = ("example.org".to_owned(), "it is not there".to_owned());
    gone.no_certificate.extend([why]);
    gone.nginx_runs = true;
    gone.files
        .insert(before.files[0].path.clone(), before.files[0].held());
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
fn an_entry_of_any_json_type_leaves_all_others_served() {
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

fn corrupt_each_field(json: &str) {
    let entries = [
        ("/nginx/httpServices/0", "proxy_pass http://10.0.0.11:3000;"),
        (
            "/nginx/httpServices/1",
            "proxy_pass https://10.0.0.12:8443;",
        ),
        ("/nginx/streamServices/0", "proxy_pass 10.0.0.11:22;"),
        ("/nginx/streamServices/2", "listen 2222 udp;"),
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
                .map(|it| wanted(it, &corrupt, &seen(&[])).unwrap().files)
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
fn an_invalid_network_setting_keeps_its_previous_value() {
    let before = wanted(Service::Dnsmasq, SITE, &Seen::default())
        .unwrap()
        .files;
    let seen = Seen {
        files: before
            .iter()
            .map(|it| (it.path.clone(), it.held()))
            .collect(),
        ..Seen::default()
    };
    for (valid, invalid) in [
        ("one.internal", "a b"),
        ("10.0.0.200", "10.9.0.200"),
        ("255.255.255.0", "255.0.255.0"),
        ("10.0.0.1\"", "none\""),
        ("192.0.2.53, 192.0.2.54", ","),
    ] {
        let after = wanted(Service::Dnsmasq, &SITE.replace(valid, invalid), &seen).unwrap();
        assert_eq!(
            (&after.files, after.lacking.len()),
            (&before, 1),
            "{invalid}"
        );
    }
}

#[test]
fn a_site_with_only_invalid_services_does_not_expose_the_manager() {
    let site = SITE.replace("internalPort", "port");
    assert!(
        !nginx(&site, &seen(&[])).files[0]
            .content
            .contains("localhost:3000")
    );
}

#[test]
fn a_dns_outage_does_not_close_a_running_service() {
    let before = nginx(SITE, &seen(&[])).files;
    let mut seen = Seen {
        nginx_runs: true,
        bad_auth_servers: [(
            "http://10.0.0.9:4180".to_owned(),
            "host not found".to_owned(),
        )]
        .into(),
        ..seen(&[])
    };
    assert!(!nginx(SITE, &seen).files[0].content.contains(":8443"));
    seen.files.insert(before[0].path.clone(), before[0].held());
    assert_eq!(nginx(SITE, &seen).files, before);
}
