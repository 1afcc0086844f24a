//! Tests of the mock Manager from a host's point of view: its responses, the order of its checks
//! and its state.

#![expect(
    clippy::unwrap_used,
    reason = "in tests, a panic points to the failing line"
)]

use std::net::IpAddr;
use std::sync::Arc;

use portal_core::Settings;
use portal_core::manager::{
    KeyInput, Manager, ManagerRequest, ManagerResponse, ManagerRoute, ManagerSettings, SiteInput,
    VolumeState,
};
use protocol::checkin::SiteId;
use protocol::time::Timestamp;
use scenario::fault::profile::Profile;
use serde_json::{Value, json};

const NOW: Timestamp = Timestamp::from_unix_ms(1_771_234_560_000);
const LOCAL: [u8; 4] = [127, 0, 0, 1];
const REMOTE: [u8; 4] = [203, 0, 113, 7];

fn manager(profile: Profile) -> Manager {
    let seed = Settings::of_seed(1).seed;
    Manager::new(ManagerSettings::of(profile), seed, Arc::default())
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

fn report(extra: Value) -> Value {
    let mut report = json!({"siteId": 1, "hostname": "agent-a", "services": {}});
    report
        .as_object_mut()
        .unwrap()
        .extend(extra.as_object().unwrap().clone());
    report
}

struct Call<'a> {
    route: ManagerRoute,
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
    let mut all_headers = vec![("content-type", "application/json")];
    all_headers.extend(headers);
    Call {
        route: ManagerRoute::Hosts,
        peer,
        method: "POST",
        headers: all_headers,
        body: body.to_string(),
    }
}

impl Call<'_> {
    fn send_at(&self, manager: &Manager, now: Timestamp) -> ManagerResponse {
        let headers: Vec<_> = self
            .headers
            .iter()
            .map(|(name, value)| (*name, value.as_bytes()))
            .collect();
        let request = ManagerRequest {
            place: self.route,
            peer: IpAddr::from(self.peer),
            method: self.method,
            headers: &headers,
            body: Some(self.body.as_bytes()),
        };
        manager.respond(&request, now)
    }

    fn send(&self, manager: &Manager) -> ManagerResponse {
        self.send_at(manager, NOW)
    }

    fn outcome(&self, manager: &Manager) -> String {
        let response = self.send(manager);
        format!("{} {}", response.status, response.code.unwrap_or("ok"))
    }
}

fn header<'a>(response: &'a ManagerResponse, name: &str) -> Option<&'a str> {
    let entry = response.headers.iter().find(|(it, _)| *it == name);
    entry.map(|(_, value)| value.as_str())
}

fn data(response: &ManagerResponse) -> Value {
    let body: Value = serde_json::from_slice(&response.body).unwrap();
    body["data"].clone()
}

// rules MGR-1, MGR-2
#[test]
fn site_is_resent_only_after_change() {
    let manager = manager(Profile::Strict);
    let unknown = check_in(LOCAL, &[], &report(json!({}))).send(&manager);
    assert_eq!(
        (unknown.status, &data(&unknown)["site"]),
        (200, &Value::Null)
    );

    let view = manager.put_site(SiteId(1), site()).unwrap();
    let first = check_in(LOCAL, &[], &report(json!({}))).send(&manager);
    assert_eq!(header(&first, "ETag"), Some(&*view.tag));
    let snapshot = data(&first);
    // A container without an address has no ports yet, but its volume is listed.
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

    let mut conditional = check_in(LOCAL, &[], &report(json!({})));
    conditional.headers.push(("if-none-match", &view.tag));
    let unchanged = conditional.send(&manager);
    assert_eq!((unchanged.status, unchanged.body.len()), (304, 0));
    let other = SiteInput {
        gateway: Some("10.0.0.1".to_owned()),
        ..site()
    };
    manager.put_site(SiteId(1), other).unwrap();
    assert_eq!(conditional.send(&manager).status, 200);
    assert_eq!(manager.site(SiteId(1)).unwrap().agents.len(), 1);
}

// rule MGR-2: tags are compared byte for byte like the original, or according to RFC 9110.
#[test]
fn mgr_2_tag_comparison_depends_on_profile() {
    for (profile, status) in [(Profile::Faithful, 200), (Profile::Strict, 304)] {
        let manager = manager(profile);
        let tag = manager.put_site(SiteId(1), site()).unwrap().tag;
        for if_none_match in [format!("W/{tag}"), format!("\"x\", {tag}"), "*".to_owned()] {
            let mut call = check_in(LOCAL, &[], &report(json!({})));
            call.headers.push(("if-none-match", &if_none_match));
            assert_eq!(
                call.send(&manager).status,
                status,
                "{profile:?} {if_none_match}"
            );
        }
    }
}

// rules MGR-3, MGR-4, CHK-10
#[test]
fn remote_client_needs_admin_key_and_no_cookie() {
    let manager = manager(Profile::Friendly);
    let admin = manager.make_key(KeyInput { admin: true }).key;
    let user = manager.make_key(KeyInput { admin: false }).key;
    assert_eq!(admin.len(), 43);
    let bearer = |key: &str| format!("Bearer {key}");
    let cases: [(&[(&str, &str)], &str); 7] = [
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
    for (headers, expected) in cases {
        let mut call = check_in(REMOTE, &[], &report(json!({})));
        call.headers.extend(headers);
        assert_eq!(call.outcome(&manager), expected, "{headers:?}");
    }
}

// rule MGR-4: client-supplied forwarding headers are trusted only when imitating the original.
#[test]
fn mgr_4_forwarding_headers_do_not_prove_local_origin() {
    let via_proxy = [("x-forwarded-for", "127.0.0.1, 203.0.113.7")];
    let call = check_in(LOCAL, &via_proxy, &report(json!({})));
    assert_eq!(call.outcome(&manager(Profile::Faithful)), "200 ok");
    assert_eq!(call.outcome(&manager(Profile::Strict)), "403 csrf_invalid");
    let call = check_in(REMOTE, &[("x-real-ip", "127.0.0.1")], &report(json!({})));
    assert_eq!(
        call.outcome(&manager(Profile::Faithful)),
        "403 csrf_invalid"
    );
}

// rule MGR-3: the tenth rejection rate-limits the whole address for five minutes.
#[test]
fn mgr_3_returns_429_after_ten_rejections() {
    let manager = manager(Profile::Strict);
    let unauthenticated = check_in(REMOTE, &[], &report(json!({})));
    for _ in 0..10 {
        assert_eq!(unauthenticated.outcome(&manager), "403 csrf_invalid");
    }
    let response = unauthenticated.send(&manager);
    assert_eq!(
        (response.status, header(&response, "Retry-After")),
        (429, Some("300"))
    );
    assert_eq!(
        check_in(LOCAL, &[], &report(json!({}))).outcome(&manager),
        "200 ok"
    );
    let later = Timestamp::from_unix_ms(NOW.unix_ms() + 300_000);
    assert_eq!(unauthenticated.send_at(&manager, later).status, 403);
}

// rule MGR-3: the body is parsed before rejections are counted.
#[test]
fn mgr_3_unparsable_bodies_do_not_count_toward_rate_limit() {
    let manager = manager(Profile::Faithful);
    let mut malformed = check_in(REMOTE, &[], &json!({}));
    malformed.body = "{".to_owned();
    for _ in 0..11 {
        assert_eq!(malformed.outcome(&manager), "400 error");
    }
    let unauthenticated = check_in(REMOTE, &[], &report(json!({})));
    assert_eq!(unauthenticated.outcome(&manager), "403 csrf_invalid");
}

// rule MGR-3: numbers follow JavaScript's coercion rules.
#[test]
fn mgr_3_validates_reports_like_the_original() {
    let manager = manager(Profile::Friendly);
    manager.put_site(SiteId(1), site()).unwrap();
    let cases = [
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
    for (extra, expected) in cases {
        let body = report(extra.clone());
        assert_eq!(
            check_in(LOCAL, &[], &body).outcome(&manager),
            expected,
            "{:.80}",
            extra.to_string()
        );
    }
    let mut malformed = check_in(LOCAL, &[], &json!({}));
    malformed.body = "{".to_owned();
    assert_eq!(malformed.outcome(&manager), "400 error");
}

// rule MGR-4
#[test]
fn mgr_4_pins_host_to_its_first_key() {
    let manager = manager(Profile::Strict);
    manager.put_site(SiteId(1), site()).unwrap();
    let keys = [(); 2].map(|()| manager.make_key(KeyInput { admin: true }).key);
    let [first, second] = keys.map(|key| format!("Bearer {key}"));
    let outcome = |authorization: &str, unpin_host: Option<u64>| {
        let mut call = check_in(REMOTE, &[], &report(json!({})));
        if let Some(host) = unpin_host {
            call.route = ManagerRoute::KeyPin(host);
            call.method = "DELETE";
        }
        call.headers.push(("authorization", authorization));
        call.outcome(&manager)
    };
    assert_eq!(outcome(&first, None), "200 ok");
    assert_eq!(outcome(&second, None), "403 agent_key_mismatch");
    let is_pinned = || manager.site(SiteId(1)).unwrap().agents[0].has_api_key_pin;
    assert!(is_pinned());

    assert_eq!(outcome("Bearer x", Some(1)), "401 unauthorized");
    assert_eq!(outcome(&second, Some(7)), "404 not_found");
    assert_eq!(outcome(&second, Some(1)), "204 ok");
    assert!(!is_pinned());
    assert_eq!(outcome(&second, None), "200 ok");
    assert_eq!(outcome(&first, None), "403 agent_key_mismatch");

    let target = "/api/v1/agents/12/api-key-pin";
    assert_eq!(
        ManagerRoute::of("DELETE", target),
        Some(ManagerRoute::KeyPin(12))
    );
    for path in [
        "/api/v1/agents/x/api-key-pin",
        "/api/v1/agents/12",
        "/api/v1/agentsx",
    ] {
        assert_eq!(ManagerRoute::of("DELETE", path), None, "{path}");
    }
}

// rule VOL-3: results for the site's volumes are recorded, and results for other volumes are
// ignored.
#[test]
fn vol_3_volume_state_follows_host_report() {
    let manager = manager(Profile::Strict);
    manager.put_site(SiteId(1), site()).unwrap();
    let state = || manager.site(SiteId(1)).unwrap().volumes[&42].clone();
    assert_eq!(state(), VolumeState::Pending);
    let results = json!({"42": {"applied": false, "message": "no room"}, "7": {"applied": true}});
    check_in(LOCAL, &[], &report(json!({"volumes": results}))).send(&manager);
    let message = "no room".to_owned();
    assert_eq!(state(), VolumeState::Failed { message });
    let results = json!({"42": {"applied": true}});
    check_in(LOCAL, &[], &report(json!({"volumes": results}))).send(&manager);
    assert_eq!(state(), VolumeState::Ready);
    assert_eq!(manager.site(SiteId(1)).unwrap().volumes.len(), 1);
    // The volume's state survives an update of the site.
    manager.put_site(SiteId(1), site()).unwrap();
    assert_eq!(state(), VolumeState::Ready);
}

// rule VOL-3: like the original, the Manager uses the results that it understands and ignores the
// rest.
#[test]
fn vol_3_malformed_result_does_not_affect_others() {
    let manager = manager(Profile::Strict);
    manager.put_site(SiteId(1), site()).unwrap();
    let failed = |message: &str| VolumeState::Failed {
        message: message.to_owned(),
    };
    let cases = [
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
    for (results, state) in cases {
        check_in(LOCAL, &[], &report(json!({"volumes": results}))).send(&manager);
        assert_eq!(manager.site(SiteId(1)).unwrap().volumes[&42], state);
    }
}

// rules MGR-5, MAIL-2
#[test]
fn mgr_5_only_one_host_holds_mail_claim() {
    let manager = manager(Profile::Strict);
    manager.put_site(SiteId(1), site()).unwrap();
    let mail_status = |hostname: &str, groups: &[&str], missing: &[&str]| {
        let extra =
            json!({"hostname": hostname, "enabledServices": groups, "missingBinaries": missing});
        let data = data(&check_in(LOCAL, &[], &report(extra)).send(&manager));
        let status = data["mailStatus"].as_str().unwrap_or("-").to_owned();
        assert_eq!(status == "holder", data.get("mail").is_some(), "{data}");
        status
    };
    assert_eq!(
        mail_status("a", &["mail"], &[]),
        "unsupported",
        "mail is not configured"
    );
    let key = "-----BEGIN PRIVATE KEY-----\n-----END PRIVATE KEY-----\n";
    let domain = json!({"name": "example.com", "selector": "s1", "private_key": key});
    let view = manager.set_mail(serde_json::from_value(json!({"domains": [domain]})).unwrap());
    assert!(!json!(view).to_string().contains("PRIVATE"), "{view:?}");
    let cases: [(&str, &[&str], &[&str], &str); 7] = [
        ("a", &["nginx"], &[], "-"),
        ("a", &["mail"], &["dovecot"], "missing_packages"),
        ("b", &["mail"], &[], "holder"),
        ("a", &["mail"], &[], "conflict"),
        // The holder has the mailboxes, so it keeps the claim while a program is missing.
        ("b", &["mail"], &["dovecot"], "missing_packages"),
        ("a", &["mail"], &[], "conflict"),
        ("b", &["mail"], &[], "holder"),
    ];
    for (hostname, groups, missing, status) in cases {
        assert_eq!(
            mail_status(hostname, groups, missing),
            status,
            "{hostname} {missing:?}"
        );
    }
    assert_eq!(manager.mail_config().host.unwrap().hostname, "b");
    manager.release_mail_claim();
    assert_eq!(mail_status("a", &["mail"], &[]), "holder");
    assert_eq!(mail_status("b", &["mail"], &[]), "conflict");
    assert_eq!(
        mail_status("a", &["nginx"], &[]),
        "-",
        "the host disabled mail"
    );
    assert_eq!(mail_status("b", &["mail"], &[]), "holder");
}

// rule MGR-8
#[test]
fn mgr_8_last_access_needs_authorization_and_a_known_service() {
    let manager = manager(Profile::Faithful);
    manager.put_site(SiteId(1), site()).unwrap();
    let key = format!("Bearer {}", manager.make_key(KeyInput { admin: true }).key);
    let with_key = [("authorization", key.as_bytes())];
    for (service, peer, headers, status) in [
        (2, REMOTE, &[][..], 403),
        (3, REMOTE, &with_key, 404),
        (2, REMOTE, &with_key, 204),
        (2, LOCAL, &[], 204),
    ] {
        let response = manager.record_last_access(service, peer.into(), headers, NOW);
        assert_eq!(response.status, status);
    }
    let [entry] = &manager.last_access()[..] else {
        panic!("expected one service");
    };
    assert_eq!(
        (entry.service, entry.reports, entry.last_accessed_at),
        (2, 2, NOW)
    );
}
