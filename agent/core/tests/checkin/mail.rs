//! The mail: what stands in its files, and what becomes of its services with the claim.

use std::collections::BTreeMap;

use agent_core::checkin::note::Ending;
use agent_core::checkin::task::{File, Seen};
use protocol::checkin::{Group, RawSnapshot, Service};
use serde_json::{Value, json};

use crate::files::wanted;
use crate::pass::NETWORK;
use crate::world::{NOT_MODIFIED, World, snapshot};

const KEY: &str = "-----BEGIN PRIVATE KEY-----\nY2FuYXJ5\n-----END PRIVATE KEY-----\n";

fn site(change: impl FnOnce(&mut Value)) -> String {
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

fn files(service: Service, site: &str, seen: &Seen) -> BTreeMap<String, File> {
    let wanted = wanted(service, site, seen).unwrap();
    assert!(wanted.lacking.is_empty(), "{:?}", wanted.lacking);
    let files = wanted.files.into_iter();
    files.map(|file| (file.path.clone(), file)).collect()
}

// rules SVC-1, MAIL-5, MAIL-6
#[test]
fn mail_5_each_service_has_its_files() {
    let site = site(|_| {});
    let mut seen = Seen::default();
    seen.certificates
        .insert("example.com".to_owned(), "one".to_owned());

    let opendkim = files(Service::Opendkim, &site, &seen);
    let folder = "/var/lib/opensource-agent/mail";
    let key = &opendkim[&format!("{folder}/dkim/example.com.private")];
    assert_eq!(
        (&*key.content, key.mode, key.owner),
        (KEY, 0o600, "opendkim:opendkim")
    );
    assert_eq!(
        opendkim[&format!("{folder}/opendkim-keytable")].content,
        format!("s1._domainkey.example.com example.com:s1:{folder}/dkim/example.com.private\n")
    );
    assert_eq!(
        opendkim[&format!("{folder}/opendkim-signingtable")].content,
        "*@example.com s1._domainkey.example.com\n"
    );

    let dovecot = &files(Service::Dovecot, &site, &seen)["/etc/dovecot/dovecot.conf"];
    for line in [
        "pgsql 10.0.0.5 {",
        "    port = 5432",
        "local_name example.com {",
    ] {
        let mut lines = dovecot.content.lines();
        assert!(lines.any(|it| it == line), "{line} in {}", dovecot.content);
    }

    let postfix = files(Service::Postfix, &site, &seen);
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
    let of = |name: &str| &*postfix[&format!("/etc/postfix/{name}")].content;
    assert!(of("main.cf").contains("\nmessage_size_limit = 26214400\n"));
    assert!(
        of("main.cf").contains("= unix:mail-helper/milter.sock, unix:opendkim/opendkim.sock\n"),
        "the signature covers what the helper adds"
    );
    assert_eq!(
        of("sasl_passwd"),
        "[relay.example.net]:587 site:canary relay\n"
    );
    assert_eq!(of("vdomains"), "example.com ok\nexample.org ok\n");
    let pair = "/etc/ssl/private/example.com.key /etc/ssl/certs/example.com.crt";
    assert_eq!(of("sni_map"), format!("# one\nexample.com {pair}\n"));

    let helper = files(Service::MailHelper, &site, &seen);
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
fn svc_7_a_secret_is_checked_and_never_told() {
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
            mail["db"]["dialect"] = "mysql".into();
        }),
    ];
    for (service, field, change) in rows {
        let refused = wanted(service, &site(change), &Seen::default())
            .map_or_else(|error| error, |it| it.lacking.concat());
        assert!(refused.starts_with(field), "{refused}");
        assert!(!refused.contains("canary"), "{refused}");
    }
    let raw = serde_json::value::RawValue::from_string(site(|_| {})).unwrap();
    let raw = RawSnapshot::new(raw).unwrap();
    let told = format!("{raw:?} {:?}", raw.mail());
    assert!(
        !told.contains("canary") && !told.contains("BEGIN"),
        "{told}"
    );
}

const MAIL: [Service; 4] = [
    Service::Opendkim,
    Service::Dovecot,
    Service::Postfix,
    Service::MailHelper,
];

fn switched(world: &World, verb: &str) -> Vec<Service> {
    let services = MAIL.iter().copied();
    let done = |service: &Service| world.done.contains(&format!("{verb} {service}"));
    services.filter(done).collect()
}

/// A host that has the mail.
fn holder() -> World {
    let mut world = World::new([snapshot("\"m1\"", &site(|_| {}))]);
    world.groups = vec![Group::Mail];
    assert_eq!(world.run(), Some(Ending::Finished));
    for service in MAIL {
        assert_eq!(world.last_report(service), "success");
    }
    assert_eq!(switched(&world, "enable"), MAIL);
    world.done.clear();
    world
}

// rules MAIL-1, MAIL-3
#[test]
fn mail_3_the_services_come_and_go_with_the_claim() {
    let mut world = holder();
    world.run();
    assert!(world.done.is_empty(), "{:?}", world.done);

    // Somebody has ended one.
    world.running.remove(&Service::Dovecot);
    world.run();
    assert_eq!(world.done, ["enable dovecot"]);

    let before = world.files.clone();
    world.answers = [snapshot("\"m2\"", NETWORK)].into();
    world.run();
    assert_eq!(switched(&world, "disable"), MAIL);
    assert_eq!(
        world.last_report(Service::Postfix),
        "success",
        "there is nothing to do"
    );
    assert_eq!(world.files, before);
    world.done.clear();
    world.run();
    assert!(world.done.is_empty(), "{:?}", world.done);

    // The claim comes back, to files that are there already.
    world.answers = [snapshot("\"m3\"", &site(|_| {}))].into();
    world.run();
    assert_eq!(switched(&world, "enable"), MAIL);
    assert_eq!(world.done.len(), MAIL.len());

    // Nobody wants mail here any more, and the Manager is not asked for it.
    world.done.clear();
    world.groups = vec![Group::Dnsmasq];
    world.answers = [NOT_MODIFIED].into();
    world.run();
    assert_eq!(switched(&world, "disable"), MAIL);
}

// rule MAIL-3: a run that is cut off leaves no service behind that only the next one starts.
#[test]
fn mail_3_what_never_ran_is_not_started_by_the_way_back() {
    let mut taken_back = 0;
    for after in 0.. {
        let mut world = World::new([snapshot("\"m1\"", &site(|_| {}))]);
        world.groups = vec![Group::Mail];
        world.ends_after = Some(after);
        if world.run().is_some() {
            break;
        }
        taken_back += world.disk.underway.len();
        let before = world.running.clone();
        world.ends_after = None;
        world.groups = vec![Group::Dnsmasq];
        world.answers = [snapshot("\"m2\"", NETWORK)].into();
        world.run();
        world.running.remove(&Service::Dnsmasq);
        assert!(world.running.is_subset(&before), "after {after}");
    }
    assert!(taken_back >= 4, "{taken_back} times");
}

// rules SVC-2, SVC-6: what has to be made out of the files is made out of the old ones again.
#[test]
fn svc_2_the_way_back_settles_as_well() {
    let mut world = holder();
    let before = world.files.clone();
    let other = site(|mail| mail["messageSizeLimitMb"] = 50.into());
    world.answers = [snapshot("\"m2\"", &other)].into();
    world.fails.insert("postfix command");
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
    assert_eq!(world.done, all);
    assert_eq!(world.files, before);
    assert_eq!(
        world.last_report(Service::Postfix),
        "failure postfix command fails"
    );
}
