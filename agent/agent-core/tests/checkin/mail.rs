//! The mail services: the content of their files, and how they follow the mail claim.

use std::collections::BTreeMap;

use agent_core::checkin::log_event::RunOutcome;
use agent_core::checkin::mail::forwarding::POSTSRSD_UNIT;
use agent_core::checkin::probe::{Probe, ProbeFailure};
use agent_core::checkin::task::File;
use agent_core::checkin::{
    Activity, CertificateDetails, Enablement, HostState, ManagedService, UnitStatus,
};
use protocol::checkin::snapshot::RawSnapshot;
use protocol::checkin::{Group, Service, VolumeId};
use protocol::time::Timestamp;
use serde_json::{Value, json};

use crate::files::render;
use crate::runs::{MOUNTS, NETWORK};
use crate::world::{NOT_MODIFIED, World, facts, snapshot};

const KEY: &str = "-----BEGIN PRIVATE KEY-----\nY2FuYXJ5\n-----END PRIVATE KEY-----\n";

pub(crate) fn site(change: impl FnOnce(&mut Value)) -> String {
    let mut site: Value = serde_json::from_str(NETWORK).unwrap();
    site["mailStatus"] = "holder".into();
    site["mail"] = json!({
        "hostname": "mail.example.com",
        "relayhost": {"host": "[relay.example.net]:587", "username": "site", "password": "canary relay"},
        "messageSizeLimitMb": 25, "defaultQuotaMb": 1024,
        "dkim": [{"domain": "example.com", "selector": "s1", "privateKey": KEY}],
        "receiveDomains": ["example.com", "example.org"], "mailboxIds": ["a1"],
        "db": {"dialect": "postgres", "host": "10.0.0.5", "port": null, "database": "cc",
            "dovecotUser": "mail_dovecot", "postfixUser": "mail_postfix"},
        "unsubscribe": {"baseUrl": null, "keys": [{"kid": "k1", "secret": "canary link", "active": true}]},
    });
    change(&mut site["mail"]);
    site.to_string()
}

fn files(service: Service, site: &str, state: &HostState) -> BTreeMap<String, File> {
    let desired = render(service, site, state).unwrap();
    assert!(desired.lacking.is_empty(), "{:?}", desired.lacking);
    desired
        .files
        .into_iter()
        .map(|file| (file.path.clone(), file))
        .collect()
}

// rules SVC-1, MAIL-5, MAIL-6
#[test]
fn mail_5_each_service_has_its_files() {
    let site = site(|_| {});
    let mut state = HostState::default();
    state
        .certificates
        .insert("example.com".to_owned(), "one".to_owned());

    let opendkim = files(Service::Opendkim, &site, &state);
    let directory = "/var/lib/opensource-agent/mail";
    let key = &opendkim[&format!("{directory}/dkim/example.com.private")];
    assert_eq!(
        (&*key.content, key.mode, key.owner),
        (KEY, 0o600, "opendkim:opendkim")
    );
    assert_eq!(
        opendkim[&format!("{directory}/opendkim-keytable")].content,
        format!("s1._domainkey.example.com example.com:s1:{directory}/dkim/example.com.private\n")
    );
    assert_eq!(
        opendkim[&format!("{directory}/opendkim-signingtable")].content,
        "*@example.com s1._domainkey.example.com\n"
    );

    let dovecot = &files(Service::Dovecot, &site, &state)["/etc/dovecot/dovecot.conf"];
    for line in [
        "pgsql 10.0.0.5 {",
        "    port = 5432",
        "local_name example.com {",
    ] {
        let mut lines = dovecot.content.lines();
        assert!(lines.any(|it| it == line), "{line} in {}", dovecot.content);
    }

    let postfix = files(Service::Postfix, &site, &state);
    let names: Vec<_> = postfix
        .keys()
        .map(|path| path.trim_start_matches("/etc/postfix/"))
        .collect();
    let all = [
        "main.cf",
        "master.cf",
        "sasl_passwd",
        "sni_map",
        "sql/mailboxes.cf",
        "sql/senders.cf",
        "vdomains",
    ];
    assert_eq!(names, all);
    let content = |name: &str| &*postfix[&format!("/etc/postfix/{name}")].content;
    assert!(content("main.cf").contains("\nmessage_size_limit = 26214400\n"));
    assert!(
        content("main.cf")
            .contains("= unix:mail-helper/milter.sock, unix:opendkim/opendkim.sock\n"),
        "the DKIM signature covers the helper's additions"
    );
    assert_eq!(
        content("sasl_passwd"),
        "[relay.example.net]:587 site:canary relay\n"
    );
    assert_eq!(content("vdomains"), "example.com ok\nexample.org ok\n");
    let pair = "/etc/ssl/private/example.com.key /etc/ssl/certs/example.com.crt";
    assert_eq!(content("sni_map"), format!("# one\nexample.com {pair}\n"));

    let helper = files(Service::MailHelper, &site, &state);
    let helper = &helper["/opt/opensource-server/mail-helper/config.local.json"];
    let helper: Value = serde_json::from_str(&helper.content).unwrap();
    assert_eq!(
        helper["unsubscribe"]["baseUrl"],
        "https://manager.example.com"
    );
    assert_eq!(helper["unsubscribe"]["keys"][0]["secret"], "canary link");
}

// rule SVC-7
#[test]
fn svc_7_validates_secrets_without_revealing_them() {
    type Change = fn(&mut Value);
    let rows: [(Service, &str, Change); 4] = [
        (Service::Opendkim, "mail.dkim[0].privateKey", |mail| {
            mail["dkim"][0]["privateKey"] = "canary".into();
        }),
        (Service::Postfix, "mail.relayhost.password", |mail| {
            mail["relayhost"]["password"] = "canary\nother:line".into();
        }),
        (Service::Postfix, "mail.receiveDomains[1]", |mail| {
            mail["receiveDomains"][1] = "a b".into();
        }),
        (Service::Dovecot, "mail.db.dialect", |mail| {
            mail["db"]["dialect"] = "sqlite".into();
        }),
    ];
    for (service, field, change) in rows {
        let error = render(service, &site(change), &HostState::default())
            .map_or_else(|error| error, |it| it.lacking.concat());
        assert!(error.starts_with(field), "{error}");
        assert!(!error.contains("canary"), "{error}");
    }
    let raw = serde_json::value::RawValue::from_string(site(|_| {})).unwrap();
    let raw = RawSnapshot::new(raw).unwrap();
    let debug_output = format!("{raw:?} {:?}", raw.mail());
    assert!(
        !debug_output.contains("canary") && !debug_output.contains("BEGIN"),
        "{debug_output}"
    );
}

#[test]
fn relays_share_the_tls_mode_of_the_first() {
    for (hosts, used, is_implicit, skipped) in [
        ("[a.example]:465", "[a.example]:465", true, 0),
        (
            "a.example:submissions, b.example",
            "a.example:submissions",
            true,
            1,
        ),
        (
            "a.example:4650, b.example:smtps",
            "a.example:4650",
            false,
            1,
        ),
    ] {
        let site = site(|mail| mail["relayhost"]["host"] = hosts.into());
        let desired = render(Service::Postfix, &site, &HostState::default()).unwrap();
        let main = &desired.files[0].content;
        assert!(main.contains(&format!("\nrelayhost = {used}\n")), "{main}");
        assert_eq!(main.contains("smtp_tls_wrappermode = yes"), is_implicit);
        assert_eq!(desired.lacking.len(), skipped, "{hosts}");
    }
}

// rule MAIL-8
#[test]
fn mail_8_only_a_relay_with_a_password_is_verified() {
    let with_password = |host| json!({"host": host, "username": "site", "password": "secret"});
    for (relay, level, sends_name) in [
        (with_password("[a.example]:587"), "secure", true),
        (with_password("a.example:465"), "secure", true),
        (with_password("[a.example], [ipv6:::1]"), "secure", false),
        (json!({"host": "[a.example]:465"}), "encrypt", false),
        (json!({"host": "[a.example]", "username": ""}), "may", false),
        (Value::Null, "may", false),
    ] {
        let site = site(|mail| mail["relayhost"] = relay);
        let files = files(Service::Postfix, &site, &HostState::default());
        let main = &files["/etc/postfix/main.cf"].content;
        let line = format!("\nsmtp_tls_security_level = {level}\n");
        assert!(main.contains(&line), "{main}");
        assert_eq!(main.contains("smtp_tls_servername"), sends_name, "{main}");
    }
}

// rule MAIL-7
#[test]
fn mail_7_database_outage_does_not_switch_forwarding() {
    let site = site(|_| {});
    let raw = serde_json::value::RawValue::from_string(site.clone()).unwrap();
    let inputs = ManagedService::of(Service::Postfix).inputs;
    let request = inputs(&RawSnapshot::new(raw).unwrap(), &facts(&[]));
    let request = request.unwrap().unwrap();
    let lookup = request
        .probes
        .into_iter()
        .find(|it| matches!(it, Probe::SqlLookup { .. }));
    let lookup = lookup.unwrap();
    let mut state = HostState::default();
    for (error, forwards, problems) in [
        (Some("Connection refused"), false, 1),
        (None, true, 0),
        (Some("Connection refused"), true, 1),
        (Some("permission denied for view mail_forwards_v"), false, 1),
        (
            Some("relation \"mail_forwards_v\" does not exist"),
            false,
            0,
        ),
    ] {
        let result = error.map_or(Ok(()), |it| Err(ProbeFailure::of_postmap(it)));
        state.probes.insert(lookup.clone(), result);
        let desired = render(Service::Postfix, &site, &state).unwrap();
        let main = &desired.files[0];
        assert_eq!(
            (
                main.content.contains("virtual_alias_maps"),
                desired.lacking.len()
            ),
            (forwards, problems),
            "{error:?}"
        );
        assert!(
            desired
                .files
                .iter()
                .all(|file| request.files.contains(&file.path))
        );
        state.files.insert(main.path.clone(), main.expected_state());
    }
}

const MAIL: [Service; 4] = [
    Service::Opendkim,
    Service::Dovecot,
    Service::Postfix,
    Service::MailHelper,
];

fn switched(world: &World, verb: &str) -> Vec<Service> {
    let services = MAIL.iter().copied();
    let was_switched = |service: &Service| world.performed.contains(&format!("{verb} {service}"));
    services.filter(was_switched).collect()
}

/// A host that holds the mail claim.
fn holder() -> World {
    let mut world = World::new([snapshot("\"m1\"", &site(|_| {}))]);
    world.groups = vec![Group::Mail];
    assert_eq!(world.run(), Some(RunOutcome::Finished));
    for service in MAIL {
        assert_eq!(world.last_report(service), "success");
    }
    assert_eq!(switched(&world, "enable"), MAIL);
    world.performed.clear();
    world
}

// rules MAIL-1, MAIL-3
#[test]
fn mail_3_services_follow_claim() {
    let mut world = holder();
    world.run();
    assert!(world.performed.is_empty(), "{:?}", world.performed);

    world.take_down(Service::Dovecot, Activity::Failed, Enablement::Enabled);
    world.run();
    assert_eq!(world.performed, ["enable dovecot"]);

    let before = world.files.clone();
    world.responses = [snapshot("\"m2\"", NETWORK)].into();
    world.run();
    assert_eq!(switched(&world, "disable"), MAIL);
    assert_eq!(
        world.last_report(Service::Postfix),
        "success",
        "there is nothing to do"
    );
    assert_eq!(world.files, before);
    world.performed.clear();
    world.run();
    assert!(world.performed.is_empty(), "{:?}", world.performed);

    // The claim returns, and the files are still in place.
    world.responses = [snapshot("\"m3\"", &site(|_| {}))].into();
    world.run();
    assert_eq!(switched(&world, "enable"), MAIL);
    assert_eq!(world.performed.len(), MAIL.len());

    // Mail is disabled in the settings, so the host no longer requests the claim.
    world.performed.clear();
    world.groups = vec![Group::Dnsmasq];
    world.responses = [NOT_MODIFIED].into();
    world.run();
    assert_eq!(switched(&world, "disable"), MAIL);
}

// rule MAIL-3: after an interrupted run, the rollback does not start a service that was not
// running.
#[test]
fn mail_3_rollback_does_not_start_stopped_services() {
    let mut rollbacks = 0;
    for after in 0.. {
        let mut world = World::new([snapshot("\"m1\"", &site(|_| {}))]);
        world.groups = vec![Group::Mail];
        world.interrupt_after = Some(after);
        if world.run().is_some() {
            break;
        }
        rollbacks += world.disk.underway.len();
        let before = world.running.clone();
        world.interrupt_after = None;
        world.groups = vec![Group::Dnsmasq];
        world.responses = [snapshot("\"m2\"", NETWORK)].into();
        world.run();
        world.running.remove(&Service::Dnsmasq);
        assert!(world.running.is_subset(&before), "after {after}");
    }
    assert!(rollbacks >= 4, "{rollbacks} times");
}

// rules SVC-2, SVC-6: a rollback also regenerates derived files from the restored ones.
#[test]
fn svc_2_rollback_regenerates_derived_files() {
    let mut world = holder();
    let before = world.files.clone();
    let other = site(|mail| mail["messageSizeLimitMb"] = 50.into());
    world.responses = [snapshot("\"m2\"", &other)].into();
    world.failing_tasks.insert("postfix command");
    world.run();
    let all = [
        "stage",
        "replace",
        "postmap",
        "postfix",
        "postfix command",
        "put back",
        "postmap",
        "postfix",
        "postfix command",
        "clear",
    ];
    assert_eq!(world.performed, all);
    assert_eq!(world.files, before);
    assert_eq!(
        world.last_report(Service::Postfix),
        "failure postfix command fails; the next run tries again"
    );
}

// rule VOL-3
#[test]
fn vol_3_new_volume_is_reported_before_mail_is_applied() {
    let with_volume = |size: u32| {
        let volume = r#""volumes":[{"id":7,"hostPath":"/mnt/v/a","mode":"rw"}],"nodes""#;
        site(|mail| mail["messageSizeLimitMb"] = size.into()).replace("\"nodes\"", volume)
    };
    let mut world = holder();
    world.mounts = MOUNTS.to_owned();
    world.requests.clear();
    world.responses = [snapshot("\"m2\"", &with_volume(50))].into();
    world.failing_tasks.insert("postfix command");
    world.run();
    let reports = world.requests.iter().map(|it| &it.report);
    let reports = reports.map(|report| {
        let postfix = report.services[&Service::Postfix].last_apply.to_string();
        (report.volumes.contains_key(&VolumeId(7)), postfix)
    });
    let expected = [(false, "success"), (true, "success"), (false, "failure")];
    assert_eq!(
        reports.collect::<Vec<_>>(),
        expected.map(|(a, b)| (a, b.to_owned()))
    );

    // A known volume needs no check-in of its own.
    world.requests.clear();
    world.responses = [snapshot("\"m3\"", &with_volume(60))].into();
    world.run();
    assert_eq!(world.requests.len(), 2);

    // The check-in for the volume may deliver a newer snapshot, or fail.
    for (response, bytes) in [
        (snapshot("\"m3\"", &with_volume(2)), 2 << 20),
        (crate::world::rejected(503), 1 << 20),
    ] {
        let mut world = holder();
        world.mounts = MOUNTS.to_owned();
        world.responses = [snapshot("\"m2\"", &with_volume(1)), response].into();
        world.run();
        let main = world.files["/etc/postfix/main.cf"].content.clone().unwrap();
        let line = format!("message_size_limit = {bytes}\n");
        assert!(String::from_utf8(main).unwrap().contains(&line));
    }
}

// rule SVC-13
#[test]
fn svc_13_new_dkim_selector_is_reloaded_beside_the_old_key() {
    let mut world = holder();
    let first = "/var/lib/opensource-agent/mail/dkim/example.com.private";
    let before = world.files[first].clone();
    let rotated = site(|mail| {
        mail["dkim"][0]["selector"] = "s2".into();
        mail["dkim"][0]["privateKey"] = KEY.replace("Y2Fu", "bmV3").into();
    });
    world.responses = [snapshot("\"m2\"", &rotated)].into();
    world.run();
    world.run();
    assert_eq!(
        world.performed,
        ["stage", "replace", "opendkim", "opendkim command", "clear"]
    );
    assert_eq!(world.files[first], before);
    let second = first.replace("example.com", "s2._domainkey.example.com");
    assert!(world.files.contains_key(&second));
}

// rule MAIL-9
#[test]
fn mail_9_expired_certificate_fails_only_while_it_is_served() {
    let site = site(|_| {});
    for (expired, is_served) in [
        (&["example.com"][..], false),
        (&["example.org"], false),
        (&["example.com", "mail.example.com"], true),
    ] {
        let mut state = HostState::default();
        for domain in ["example.com", "example.org", "mail.example.com"] {
            let details = CertificateDetails {
                names: vec![domain.to_owned(), format!("*.{domain}")],
                expired_at: expired
                    .contains(&domain)
                    .then(|| Timestamp::from_unix_ms(0)),
            };
            state
                .certificates
                .insert(domain.to_owned(), "mark".to_owned());
            state.certificate_details.insert(domain.to_owned(), details);
        }
        for service in [Service::Dovecot, Service::Postfix] {
            let desired = render(service, &site, &state).unwrap();
            let path = format!("/etc/ssl/certs/{}.crt", expired[0]);
            let is_used = desired.files.iter().any(|it| it.content.contains(&path));
            let is_reported = desired.lacking.iter().any(|it| it.contains(&path));
            assert_eq!(
                (is_used, is_reported),
                (is_served, is_served),
                "{expired:?}"
            );
            assert_eq!(desired.lacking.is_empty(), !is_served);
        }
    }
}

// rule MAIL-9
#[test]
fn mail_9_half_of_a_pair_is_reported() {
    let mut state = HostState::default();
    for domain in ["example.org", "mail.example.com"] {
        let reason = format!("/etc/ssl/private/{domain}.key: not found");
        state.no_certificate.insert(domain.to_owned(), reason);
    }
    state.absent_certificates.insert("example.org".to_owned());
    for service in [Service::Dovecot, Service::Postfix] {
        assert_eq!(
            render(service, &site(|_| {}), &state).unwrap().lacking,
            [
                "no certificate for mail.example.com: /etc/ssl/private/mail.example.com.key: not found"
            ]
        );
    }
}

// rules SVC-4, MAIL-7
#[test]
fn mail_7_suspended_postsrsd_does_not_stop_mail() {
    let mut state = HostState::default();
    state.probes.insert(Probe::PostsrsdUsable, Ok(()));
    for (activity, is_used) in [(Activity::Failed, true), (Activity::Stopped, false)] {
        let status = UnitStatus {
            activity,
            enablement: Enablement::Enabled,
            awaits_agent: false,
        };
        state.units.insert(POSTSRSD_UNIT, status);
        let files = files(Service::Postfix, &site(|_| {}), &state);
        let main = &files["/etc/postfix/main.cf"].content;
        assert_eq!(main.contains("sender_canonical_maps"), is_used);
        assert!(files.contains_key("/etc/default/postsrsd"));
    }
}
