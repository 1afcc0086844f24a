use protocol::outcome::Outcome;
use protocol::problem::ProblemCode;
use results::traffic::{ErrorKind, Occurrences};

use super::*;

/// A Manager at 127.0.0.1 on Linux, with a key, after `change`.
fn access(change: impl FnOnce(&mut ManagerAccess)) -> ManagerAccess {
    let mut access = ManagerAccess {
        given_addresses: Vec::new(),
        has_key: true,
        has_wrong_keys: false,
        has_proxy: false,
        is_loopback: true,
        has_loopback_range: true,
        has_ipv4: true,
    };
    change(&mut access);
    access
}

fn given(addresses: &[&str]) -> ManagerAccess {
    access(|it| it.given_addresses = addresses.iter().map(|it| it.parse().unwrap()).collect())
}

fn first_three_addresses(access: &ManagerAccess) -> [String; 3] {
    [1, 2, 3].map(|site| {
        let address = access.addresses().of_host(SiteId(site));
        address.map(|it| it.to_string()).unwrap_or_default()
    })
}

/// Responses with seven errors of this status.
fn errors(status: u16, injected: bool) -> Responses {
    let kind = ErrorKind {
        injected,
        endpoint: Endpoint::CheckIn,
        outcome: Outcome::Problem(ProblemCode::TooManyRequests),
        status: Some(status),
        code: None,
    };
    let occurrences = Occurrences {
        count: 7,
        example: None,
    };
    let mut responses = Responses::default();
    responses.error(kind, &occurrences);
    responses
}

#[test]
fn each_host_keeps_one_address() {
    assert_eq!(
        first_three_addresses(&access(|_| {})),
        ["127.0.0.2", "127.0.0.3", "127.0.0.4"]
    );
    assert_eq!(
        first_three_addresses(&access(|it| it.has_wrong_keys = true)),
        ["127.0.0.2"; 3]
    );
    assert_eq!(
        first_three_addresses(&given(&["10.0.0.1", "10.0.0.2"])),
        ["10.0.0.1", "10.0.0.2", "10.0.0.1"]
    );
}

#[test]
fn system_chooses_the_address_where_another_would_not_work() {
    for (access, cause) in [
        (access(|it| it.has_key = false), SharingCause::NoKey),
        (access(|it| it.has_proxy = true), SharingCause::Proxy),
        (access(|it| it.has_ipv4 = false), SharingCause::Ipv6Only),
        (
            access(|it| it.is_loopback = false),
            SharingCause::RemoteManager,
        ),
        (
            access(|it| it.has_loopback_range = false),
            SharingCause::NoLoopbackRange,
        ),
    ] {
        assert_eq!(access.addresses(), HostAddresses::SystemDefault(cause));
        assert_eq!(first_three_addresses(&access), [""; 3]);
        let note = access.rate_limit_note(&errors(429, false), 9, 3).unwrap();
        assert!(
            note.starts_with("7 of 9 check-ins got HTTP 429 while 3 hosts shared one source"),
            "{note}"
        );
        assert!(note.contains("--source-address"), "{note}");
    }
}

#[test]
fn rate_limit_note_needs_real_429s_and_a_shared_address() {
    let shared = access(|it| it.has_key = false);
    let limited = errors(429, false);
    assert_eq!(shared.rate_limit_note(&errors(429, true), 9, 3), None);
    assert_eq!(shared.rate_limit_note(&errors(503, false), 9, 3), None);
    assert_eq!(shared.rate_limit_note(&limited, 9, 1), None);
    assert_eq!(access(|_| {}).rate_limit_note(&limited, 9, 3), None);

    let mut two = given(&["10.0.0.1", "10.0.0.2", "10.0.0.2"]);
    assert_eq!(two.rate_limit_note(&limited, 9, 2), None);
    let note = two.rate_limit_note(&limited, 9, 3).unwrap();
    assert!(note.contains("3 hosts shared 2 source addresses"), "{note}");

    two.has_proxy = true;
    let note = two.rate_limit_note(&limited, 9, 2).unwrap();
    assert!(note.contains("remove --proxy"), "{note}");
}

#[test]
fn cost_note_appears_only_if_no_key_is_verified() {
    let note = access(|it| it.has_key = false).cost_note().unwrap();
    assert!(note.ends_with("add --api-key-file"), "{note}");
    for trusted in [
        access(|it| it.has_ipv4 = false),
        access(|it| it.has_loopback_range = false),
        given(&["127.0.0.1"]),
        given(&["::1"]),
    ] {
        let note = trusted.cost_note().unwrap();
        assert!(note.contains("where no API key is verified"), "{note}");
    }
    for other in [
        access(|_| {}),
        access(|it| it.has_wrong_keys = true),
        access(|it| it.is_loopback = false),
        access(|it| it.has_proxy = true),
        given(&["127.0.0.9"]),
    ] {
        assert_eq!(other.cost_note(), None, "{other:?}");
    }
}
