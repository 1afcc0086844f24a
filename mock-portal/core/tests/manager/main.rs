//! The Manager of the check-in protocol, asked as hosts ask it: what it answers, in which order it looks, what it remembers.

#![expect(
    clippy::unwrap_used,
    reason = "a test that unwraps fails with the line that was wrong"
)]

use std::net::IpAddr;
use std::sync::Arc;

use portal_core::manager::site::SiteInput;
use portal_core::manager::{Asked, KeyInput, Manners, Place, Said, VolumeState};
use portal_core::{Manager, Settings};
use protocol::checkin::SiteId;
use protocol::time::Timestamp;
use scenario::Profile;
use serde_json::{Value, json};

const NOW: Timestamp = Timestamp::from_unix_ms(1_771_234_560_000);
const LOCAL: [u8; 4] = [127, 0, 0, 1];
const REMOTE: [u8; 4] = [203, 0, 113, 7];

fn manager(profile: Profile) -> Manager {
    let seed = Settings::of_seed(1).seed;
    Manager::new(Manners::of(profile), seed, Arc::default())
}

fn site() -> SiteInput {
    serde_json::from_value(json!({
        "name": "One",
        "domains": [{"name": "example.com"}],
        "nodes": [{"name": "pve1", "containers": [
            {"hostname": "new", "services": [{"type": "tcp", "port": 22, "external_port": 2222}],
             "volumes": [{"id": 42, "host_path": "/mnt/v/a"}]},
            {"hostname": "web", "ipv4_address": "10.0.0.11",
             "services": [{"type": "http", "port": 80, "host": "web", "domain": "example.com"}]},
        ]}],
    }))
    .unwrap()
}

fn report(more: Value) -> Value {
    let mut report = json!({"siteId": 1, "hostname": "agent-a", "services": {}});
    report
        .as_object_mut()
        .unwrap()
        .extend(more.as_object().unwrap().clone());
    report
}

struct Call<'a> {
    place: Place,
    peer: [u8; 4],
    method: &'a str,
    headers: Vec<(&'a str, &'a str)>,
    body: String,
}

fn check_in(
    peer: [u8; 4],
    headers: &[(&'static str, &'static str)],
    body: &Value,
) -> Call<'static> {
    let mut all = vec![("content-type", "application/json")];
    all.extend(headers);
    Call {
        place: Place::Hosts,
        peer,
        method: "POST",
        headers: all,
        body: body.to_string(),
    }
}

impl Call<'_> {
    fn ask_at(&self, manager: &Manager, now: Timestamp) -> Said {
        let headers = self.headers.iter();
        let headers: Vec<_> = headers
            .map(|(name, value)| (*name, value.as_bytes()))
            .collect();
        let asked = Asked {
            place: self.place,
            peer: IpAddr::from(self.peer),
            method: self.method,
            headers: &headers,
            body: Some(self.body.as_bytes()),
        };
        manager.answer(&asked, now)
    }

    fn ask(&self, manager: &Manager) -> Said {
        self.ask_at(manager, NOW)
    }

    fn told(&self, manager: &Manager) -> String {
        let said = self.ask(manager);
        format!("{} {}", said.status, said.code.unwrap_or("ok"))
    }
}

fn header<'a>(said: &'a Said, name: &str) -> Option<&'a str> {
    let found = said.headers.iter().find(|(it, _)| *it == name);
    found.map(|(_, value)| value.as_str())
}

fn data(said: &Said) -> Value {
    let body: Value = serde_json::from_slice(&said.body).unwrap();
    body["data"].clone()
}

// rules MGR-1, MGR-2
#[test]
fn a_site_is_sent_once_and_then_only_when_it_has_changed() {
    let manager = manager(Profile::Strict);
    let unknown = check_in(LOCAL, &[], &report(json!({}))).ask(&manager);
    assert_eq!(
        (unknown.status, &data(&unknown)["site"]),
        (200, &Value::Null)
    );

    let view = manager.put_site(SiteId(1), site()).unwrap();
    let first = check_in(LOCAL, &[], &report(json!({}))).ask(&manager);
    assert_eq!(header(&first, "ETag"), Some(&*view.tag));
    let snapshot = data(&first);
    // What has no address yet has no ports, and its volume is waited for.
    assert_eq!(
        snapshot["site"]["nodes"][0]["containers"]
            .as_array()
            .unwrap()
            .len(),
        1
    );
    assert_eq!(snapshot["nginx"]["streamServices"], json!([]));
    assert_eq!(
        snapshot["nginx"]["httpServices"][0]["externalHostname"],
        "web"
    );
    assert_eq!(snapshot["site"]["volumes"][0]["id"], 42);

    let mut again = check_in(LOCAL, &[], &report(json!({})));
    again.headers.push(("if-none-match", &view.tag));
    let same = again.ask(&manager);
    assert_eq!((same.status, same.body.len()), (304, 0));
    let other = SiteInput {
        gateway: Some("10.0.0.1".to_owned()),
        ..site()
    };
    manager.put_site(SiteId(1), other).unwrap();
    assert_eq!(again.ask(&manager).status, 200);
    assert_eq!(manager.site(SiteId(1)).unwrap().agents.len(), 1);
}

// rule MGR-2: byte for byte as the original has it, or as RFC 9110 has it.
#[test]
fn mgr_2_tags_are_compared_in_two_ways() {
    for (profile, status) in [(Profile::Faithful, 200), (Profile::Strict, 304)] {
        let manager = manager(profile);
        let tag = manager.put_site(SiteId(1), site()).unwrap().tag;
        for sent in [format!("W/{tag}"), format!("\"x\", {tag}"), "*".to_owned()] {
            let mut call = check_in(LOCAL, &[], &report(json!({})));
            call.headers.push(("if-none-match", &sent));
            assert_eq!(call.ask(&manager).status, status, "{profile:?} {sent}");
        }
    }
}

// rules MGR-3, MGR-4, CHK-10
#[test]
fn who_asks_from_elsewhere_shows_an_administrators_key_and_nothing_else() {
    let manager = manager(Profile::Friendly);
    let admin = manager.make_key(KeyInput { admin: true }).key;
    let user = manager.make_key(KeyInput { admin: false }).key;
    assert_eq!(admin.len(), 43);
    let bearer = |key: &str| format!("Bearer {key}");
    let rows: [(&[(&str, &str)], &str); 7] = [
        (&[], "403 csrf_invalid"),
        (&[("authorization", "Basic abc")], "403 csrf_invalid"),
        (&[("authorization", "Bearer ")], "403 csrf_invalid"),
        (&[("authorization", "Bearer x")], "401 unauthorized"),
        (&[("authorization", &bearer(&user))], "403 forbidden"),
        (&[("authorization", &bearer(&admin))], "200 ok"),
        (
            &[
                ("authorization", &bearer(&admin)),
                ("cookie", "connect.sid=1"),
            ],
            "403 csrf_invalid",
        ),
    ];
    for (headers, told) in rows {
        let mut call = check_in(REMOTE, &[], &report(json!({})));
        call.headers.extend(headers);
        assert_eq!(call.told(&manager), told, "{headers:?}");
    }
}

// rule MGR-4: a header that whoever asks has written proves nothing, unless the original believes it.
#[test]
fn mgr_4_nobody_is_local_by_saying_so() {
    let through_a_proxy = [("x-forwarded-for", "127.0.0.1, 203.0.113.7")];
    let call = check_in(LOCAL, &through_a_proxy, &report(json!({})));
    assert_eq!(call.told(&manager(Profile::Faithful)), "200 ok");
    assert_eq!(call.told(&manager(Profile::Strict)), "403 csrf_invalid");
    let call = check_in(REMOTE, &[("x-real-ip", "127.0.0.1")], &report(json!({})));
    assert_eq!(call.told(&manager(Profile::Faithful)), "403 csrf_invalid");
}

// rule MGR-3: the tenth refusal closes the door to an address for five minutes, whoever else is behind it.
#[test]
fn mgr_3_ten_refusals_are_followed_by_429() {
    let manager = manager(Profile::Strict);
    let wrong = check_in(REMOTE, &[], &report(json!({})));
    for _ in 0..10 {
        assert_eq!(wrong.told(&manager), "403 csrf_invalid");
    }
    let said = wrong.ask(&manager);
    assert_eq!(
        (said.status, header(&said, "Retry-After")),
        (429, Some("300"))
    );
    assert_eq!(
        check_in(LOCAL, &[], &report(json!({}))).told(&manager),
        "200 ok"
    );
    let later = Timestamp::from_unix_ms(NOW.unix_ms() + 300_000);
    assert_eq!(wrong.ask_at(&manager, later).status, 403);
}

// rule MGR-3: who reads the body comes before who counts refusals.
#[test]
fn mgr_3_what_cannot_be_read_closes_no_door() {
    let manager = manager(Profile::Faithful);
    let mut broken = check_in(REMOTE, &[], &json!({}));
    broken.body = "{".to_owned();
    for _ in 0..11 {
        assert_eq!(broken.told(&manager), "400 error");
    }
    let wrong = check_in(REMOTE, &[], &report(json!({})));
    assert_eq!(wrong.told(&manager), "403 csrf_invalid");
}

// rule MGR-3: a number is what JavaScript takes for one.
#[test]
fn mgr_3_a_report_is_read_as_the_original_reads_it() {
    let manager = manager(Profile::Friendly);
    manager.put_site(SiteId(1), site()).unwrap();
    let rows = [
        (json!({"siteId": "1"}), "200 ok"),
        (json!({"siteId": null}), "200 ok"),
        (json!({"siteId": 1.5}), "422 validation_failed"),
        (json!({"siteId": "x"}), "422 validation_failed"),
        (json!({"hostname": ""}), "422 validation_failed"),
        (json!({"hostname": 5}), "422 validation_failed"),
        (json!({"ipv4Address": {"a": 1}}), "422 validation_failed"),
        (json!({"hostname": "h".repeat(300)}), "500 internal_error"),
        (json!({"padding": "x".repeat(150_000)}), "413 error"),
    ];
    for (more, told) in rows {
        let body = report(more.clone());
        assert_eq!(
            check_in(LOCAL, &[], &body).told(&manager),
            told,
            "{:.80}",
            more.to_string()
        );
    }
    let mut broken = check_in(LOCAL, &[], &json!({}));
    broken.body = "{".to_owned();
    assert_eq!(broken.told(&manager), "400 error");
}

// rule MGR-4
#[test]
fn mgr_4_a_host_is_known_by_its_first_key() {
    let manager = manager(Profile::Strict);
    manager.put_site(SiteId(1), site()).unwrap();
    let keys = [(); 2].map(|()| manager.make_key(KeyInput { admin: true }).key);
    let [first, second] = keys.map(|key| format!("Bearer {key}"));
    let told = |shown: &str, unpins: Option<u64>| {
        let mut call = check_in(REMOTE, &[], &report(json!({})));
        if let Some(host) = unpins {
            (call.place, call.method) = (Place::KeyPin(host), "DELETE");
        }
        call.headers.push(("authorization", shown));
        call.told(&manager)
    };
    assert_eq!(told(&first, None), "200 ok");
    assert_eq!(told(&second, None), "403 agent_key_mismatch");
    let is_pinned = || manager.site(SiteId(1)).unwrap().agents[0].has_api_key_pin;
    assert!(is_pinned());

    assert_eq!(told("Bearer x", Some(1)), "401 unauthorized");
    assert_eq!(told(&second, Some(7)), "404 not_found");
    assert_eq!(told(&second, Some(1)), "204 ok");
    assert!(!is_pinned());
    assert_eq!(told(&second, None), "200 ok");
    assert_eq!(told(&first, None), "403 agent_key_mismatch");

    let target = "/api/v1/agents/12/api-key-pin";
    assert_eq!(Place::of("DELETE", target), Some(Place::KeyPin(12)));
    for nothing in [
        "/api/v1/agents/x/api-key-pin",
        "/api/v1/agents/12",
        "/api/v1/agentsx",
    ] {
        assert_eq!(Place::of("DELETE", nothing), None, "{nothing}");
    }
}

// rule VOL-3: what a host says of its volumes, and nothing of those that it cannot know.
#[test]
fn vol_3_a_volume_is_ready_when_its_host_says_so() {
    let manager = manager(Profile::Strict);
    manager.put_site(SiteId(1), site()).unwrap();
    let state = || manager.site(SiteId(1)).unwrap().volumes[&42].clone();
    assert_eq!(state(), VolumeState::Pending);
    let results = json!({"42": {"applied": false, "message": "no room"}, "7": {"applied": true}});
    check_in(LOCAL, &[], &report(json!({"volumes": results}))).ask(&manager);
    let message = "no room".to_owned();
    assert_eq!(state(), VolumeState::Failed { message });
    let results = json!({"42": {"applied": true}});
    check_in(LOCAL, &[], &report(json!({"volumes": results}))).ask(&manager);
    assert_eq!(state(), VolumeState::Ready);
    assert_eq!(manager.site(SiteId(1)).unwrap().volumes.len(), 1);
    // What is known of it outlives a change of the site.
    manager.put_site(SiteId(1), site()).unwrap();
    assert_eq!(state(), VolumeState::Ready);
}

// rule VOL-3: as the original reads them, which takes what it knows and leaves the rest.
#[test]
fn vol_3_an_odd_result_keeps_no_other_from_being_heard() {
    let manager = manager(Profile::Strict);
    manager.put_site(SiteId(1), site()).unwrap();
    let failed = |message: &str| VolumeState::Failed {
        message: message.to_owned(),
    };
    let rows = [
        (
            json!({"42": {"applied": true}, "x": {"applied": true}}),
            VolumeState::Ready,
        ),
        (
            json!({"42": {"applied": false}, "7": 5}),
            failed("the host gave no reason"),
        ),
        (json!({"42": {"applied": "true"}}), VolumeState::Ready),
        (
            json!({"42": {"applied": 1, "message": "é".repeat(2_001)}}),
            failed(&"é".repeat(2_000)),
        ),
    ];
    for (results, state) in rows {
        check_in(LOCAL, &[], &report(json!({"volumes": results}))).ask(&manager);
        assert_eq!(manager.site(SiteId(1)).unwrap().volumes[&42], state);
    }
}

// rules MGR-5, MAIL-2
#[test]
fn mgr_5_one_host_has_the_mail() {
    let manager = manager(Profile::Strict);
    manager.put_site(SiteId(1), site()).unwrap();
    let told = |hostname: &str, groups: &[&str], missing: &[&str]| {
        let more =
            json!({"hostname": hostname, "enabledServices": groups, "missingBinaries": missing});
        let data = data(&check_in(LOCAL, &[], &report(more)).ask(&manager));
        let status = data["mailStatus"].as_str().unwrap_or("-").to_owned();
        assert_eq!(status == "holder", data.get("mail").is_some(), "{data}");
        status
    };
    assert_eq!(told("a", &["mail"], &[]), "unsupported", "there is none");
    let key = "-----BEGIN PRIVATE KEY-----\n-----END PRIVATE KEY-----\n";
    let domain = json!({"name": "example.com", "selector": "s1", "private_key": key});
    let view = manager.put_mail(serde_json::from_value(json!({"domains": [domain]})).unwrap());
    assert!(!json!(view).to_string().contains("PRIVATE"), "{view:?}");
    let rows: [(&str, &[&str], &[&str], &str); 7] = [
        ("a", &["nginx"], &[], "-"),
        ("a", &["mail"], &["dovecot"], "missing_packages"),
        ("b", &["mail"], &[], "holder"),
        ("a", &["mail"], &[], "conflict"),
        // Its mailboxes are there, whatever it lacks for a while.
        ("b", &["mail"], &["dovecot"], "missing_packages"),
        ("a", &["mail"], &[], "conflict"),
        ("b", &["mail"], &[], "holder"),
    ];
    for (hostname, groups, missing, status) in rows {
        assert_eq!(
            told(hostname, groups, missing),
            status,
            "{hostname} {missing:?}"
        );
    }
    assert_eq!(manager.mail().host.unwrap().hostname, "b");
    manager.release_mail();
    assert_eq!(told("a", &["mail"], &[]), "holder");
    assert_eq!(told("b", &["mail"], &[]), "conflict");
    assert_eq!(told("a", &["nginx"], &[]), "-", "it wants it no more");
    assert_eq!(told("b", &["mail"], &[]), "holder");
}
