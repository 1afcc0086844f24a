//! The registry of secrets, and the header options that feed it. The tests share it, so each has
//! its own values.

use agent_drive::client::{ClientOptions, ControlHeaders, read_headers};
use agent_drive::secrets::{
    add, add_command, add_credential, mask_command, redact, redact_known, redact_start, scrub,
};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use redaction::SecretSet;

#[test]
fn secret_is_found_in_each_encoding() {
    let secret = "Zq7 \"p'/&%41ü🚀";
    add(secret);
    let hex = secret.bytes().map(|it| format!("{it:02X}"));
    for form in [
        secret,
        r#"Zq7 \"p'\/\u0026%41\u00fc\ud83d\ude80"#,
        r#"Zq7 \\\"p'/&%41ü\\u{1f680}"#,
        r#"Zq7 "p\'/&%41\xc3\xbc\xf0\x9f\x9a\x80"#,
        r#"Zq7 "p'\''/&%41ü🚀"#,
        "Zq7+%22p%27%2f%26%2541%C3%BC%F0%9F%9A%80",
        "Zq7%2520%2522p'/%2526%252541ü🚀",
        "Zq7 &quot;p&#39;&#x2f;&amp;%41ü🚀",
        &URL_SAFE_NO_PAD.encode(secret),
        &hex.into_iter().collect::<String>(),
    ] {
        assert_eq!(redact_known(&format!("é <{form}> %")), "é <[redacted]> %");
    }
    for prefix in ["a", "ab", "abc"] {
        let shown = redact_known(&STANDARD.encode(format!("{prefix}{secret}")));
        assert!(
            shown.trim_end_matches('=').ends_with("[redacted]"),
            "{shown}"
        );
    }
}

#[test]
fn overlapping_secrets_leave_nothing() {
    ["abc123-def", "def-456xyz", "abc123"]
        .into_iter()
        .for_each(add);
    assert_eq!(redact("abc123-def-456xyz!"), "[redacted]!");
}

#[test]
fn unknown_secret_is_recognized_by_its_shape() {
    assert_eq!(
        redact("Y+cc12Dg66zk6yZf/E87WVRhAqDI1DB7lnAPPHjDt1X8 user=a password=b {'apiKey': 'c d'}"),
        "[redacted] user=a password=[redacted] {'apiKey': '[redacted]'}"
    );
}

#[test]
fn settings_inside_a_value_are_removed_with_it() {
    for (text, shown) in [
        ("token=token=token=x y", "token=[redacted] y"),
        ("token=key='a b' c", "token=[redacted]'[redacted]' c"),
        ("a=b=key=c&pw=d", "a=b=key=[redacted]&pw=[redacted]"),
        (
            "token= a \"key\": 1 pw=\"b c",
            "token= a \"key\": 1 pw=\"[redacted]",
        ),
    ] {
        assert_eq!(redact(text), shown);
    }
}

#[test]
fn no_cut_leaves_a_part_of_a_secret() {
    // Longer than the search reads beyond a cut.
    let long = "QX JZ/".repeat(80);
    let own_secret = "KV WY/KV WY";
    let mut own = SecretSet::default();
    own.extend([own_secret]);
    add(&long);
    let escaped: String = long.bytes().map(|it| format!("%25{it:02X}")).collect();
    for (before, form) in [
        ("", long.as_str()),
        ("", own_secret),
        ("", &escaped),
        ("", &STANDARD.encode(&long)),
        ("", "Y+cc12Dg66zk6yZf/E87WVRhAqDI1DB7lnAPPHjDt1X8"),
        ("pw='", "UNKNOWN PASSWORD"),
        ("http://", "ME:UNKNOWN@host"),
    ] {
        let start = format!("é {before}");
        let text = format!("{start}{form}");
        for length in (1..form.len()).filter(|it| *it < 40 || it % 101 == 0) {
            let shown = redact_start(&text, start.len() + length, &own);
            assert_eq!(shown, format!("{start}[redacted]…"), "{length} of {form}");
        }
    }
}

#[test]
fn cut_keeps_harmless_text() {
    add("unfinished-secret");
    let none = SecretSet::default();
    let text = "unfinished work at http://h/a is ünfinished";
    assert_eq!(redact_start(text, text.len(), &none), text);
    assert_eq!(
        redact_start(text, 34, &none),
        "unfinished work at http://h/a is …"
    );
    assert_eq!(redact_start("at http://h/a", 99, &none), "at http://h/a");
}

#[test]
fn header_credentials_are_registered_in_parts() {
    let basic = format!("Authorization: Basic {}", STANDARD.encode("me:part-one"));
    let lines = [
        &basic,
        r#"X-Auth: Token token="part-two", a=b"#,
        "Cookie: theme=1; sid=part%2Fthree",
        "X-Gate: part-four",
    ];
    read_headers("--header", &lines.map(str::to_owned)).unwrap();
    assert_eq!(
        redact("part-one part-two part/three part-four "),
        "[redacted] ".repeat(4)
    );
}

#[test]
fn part_of_a_harmless_name_does_not_exempt_a_header() {
    for name in [
        "X-Origin-Verify",
        "X-Host-Proof",
        "X-Env-Gate",
        "Accept-Code",
        "X-Cache-Bypass",
    ] {
        let value = format!(
            "value-of-{}",
            name.len() * 1_000 + usize::from(name.as_bytes()[2])
        );
        read_headers("--header", &[format!("{name}: {value}")]).unwrap();
        assert_eq!(redact(&value), "[redacted]", "{name}");
    }
}

#[test]
fn harmless_text_stays() {
    let lines = [
        "Authorization: Bearer 9f-harmless",
        "X-Api-Version: 2026-11",
        "Accept: text/plain",
        "X-Debug: 1",
    ];
    read_headers("--header", &lines.map(str::to_owned)).unwrap();
    add_command("PGPASSWORD=heal PGHOST=db.example ./adapter");
    add("redacted");
    for text in [
        "no healthy upstream at db.example",
        "expected 1 Bearer token: text/plain is not 2026-11",
        "POST /agent/v1/operations/op_0123456789abcdef/events still got HTTP 503",
        "addons[1].secret_options.acme_key is [redacted]",
        r"100% \u12 &#; %zz \",
    ] {
        assert_eq!(redact(text), text);
    }
}

#[test]
fn weak_password_does_not_damage_our_own_output() {
    ["exit_code", "86420975", "PASS", "Strong-pw\\"]
        .into_iter()
        .for_each(add_credential);
    let json = r#"{"exit_code":86420975,"verdict":"PASS","a":"Strong-pw\\"}"#;
    assert_eq!(scrub(json), json.replace(r"Strong-pw\\", "[redacted]"));
    assert_eq!(redact("bad 86420975"), "bad [redacted]");
}

#[test]
fn credential_stays_readable_only_as_a_part_of_our_own_path() {
    add_credential("night-run");
    for path in ["my results/night-run-1/result.json", "night-run"] {
        agent_drive::secrets::add_own_path(path.as_ref());
    }
    assert_eq!(
        scrub("my results/night-run-1/result.json: bad key night-run in other/night-run-1"),
        "my results/night-run-1/result.json: bad key [redacted] in other/[redacted]-1"
    );
}

#[test]
fn command_is_shown_without_its_credentials() {
    for masked in [
        "PGPASSWORD=… ./adapter",
        "export DB_PASS='…'; ./adapter",
        "./agent --api-key … --token {token}",
        "./agent --client-secret=\"…\" -v",
        "docker run -e AWS_SECRET_ACCESS_KEY=… image",
        "ssh host 'MYSQL_PWD=… ./adapter --all'",
        "psql 'host=db password=… user=me'",
        "sshpass -p … ssh -p 22 host",
        "curl -u me:… localhost",
        "curl -H 'Authorization: Bearer …' localhost",
        "curl -H X-Api-Key:… localhost",
        r#"curl -d '{"user":"me","password":"…"}' localhost"#,
    ] {
        for secret in ["x9", "made-up/pa55+word=="] {
            assert_eq!(mask_command(&masked.replace('…', secret)), masked);
        }
    }
    for (command, masked) in [
        (r"PW='it'\''s a; b' run", "PW='…' run"),
        ("mysql -uroot -pmade-up db", "mysql -uroot -p… db"),
        ("mysql -px9 db", "…"),
        ("PW='$ecret' run", "PW='…' run"),
        ("PW=ab\"cd\"ef run", "…"),
        ("psql postgres://me:p%40ss@db/x", "psql postgres://…@db/x"),
        ("run 0123456789abcdef0123456789abcdef", "run …"),
    ] {
        assert_eq!(mask_command(command), masked);
    }
}

#[test]
fn command_without_credentials_is_unchanged() {
    for command in [
        "agent --token {token} --key {dir}/key --api-key \"$LAB_API_KEY\"",
        "TOKEN=$(cat token) agent --token-file t --token-ttl 60 --no-auth run",
        "AUTH=true agent --key Cargo.toml --release-key 0123456789abcdef0123456789abcdef",
        "docker run -p 80:80 -u 1000:1000 auth:latest",
        "python3 -u manage.py make_token server-1",
        "it's unbalanced",
    ] {
        assert_eq!(mask_command(command), command);
    }
}

#[test]
fn misspelt_header_placeholder_is_named() {
    let load = |value: &str| {
        let headers = vec![format!("Accept: {value}")];
        ClientOptions {
            headers,
            ..ClientOptions::default()
        }
        .load()
    };
    for value in [
        "{request-id}",
        "{requestId}",
        "{ request_id }",
        "{{request_id}}",
        "${request_id}",
        "{request_id",
        "{uuid}",
    ] {
        assert!(load(value).unwrap_err().contains(value), "{value}");
    }
    for value in [
        r#"{"id":"{request_id}"}"#,
        "{3F2504E0-4F89}",
        "pa{ss}word",
        "{}",
        "a{traceparent}",
    ] {
        load(value).unwrap();
    }
    assert!(ControlHeaders::read(&["X-Id: {request_id}".to_owned()]).is_err());
}

#[test]
fn header_file_is_read_completely_or_rejected() {
    let file = tempfile::NamedTempFile::new().unwrap();
    for (text, count) in [
        ("# a\rA: 1\rA: 2\r", Some(2)),
        ("", None),
        ("\u{feff}\n# a\n", None),
    ] {
        std::fs::write(&file, text).unwrap();
        let headers = read_headers("--header", &[format!("@{}", file.path().display())]);
        assert_eq!(headers.ok().map(|it| it.len()), count, "{text:?}");
    }
}

const UUID: &str = "3f2b8c1e-7a4d-4b9e-9c55-0e1f2a3b4c5d";

#[test]
fn identifiers_that_explain_an_error_are_shown() {
    for text in [
        "duplicate key value violates unique constraint \"agents_node_cluster_id_name_5f0c2a1b_uniq\"",
        "violates foreign key constraint \"agents_token_cluster_id_9d2e41aa_fk_k3s_cluster_id\"",
        "Duplicate entry 'UUID' for key 'nodes.idx_on_cluster_id_boot_image_sha256_0a1b2c3d4e'",
        "index IX_AgentReports_ClusterId_Ipv4Address",
        "(PORTAL.UK_AGENT_REPORTS_CLUSTER_NODE_NAME_01) violated",
        "no partition agents_sync_report_history_p2026_11_30",
        "migration 20261130010203_add_index_to_agents is pending",
        "DETAIL: Key (cluster_id, name)=(UUID, n1) already exists.",
        "no cluster with primary key UUID",
        "größe: agt_UUID not found",
        "GET /clusters/UUID/nodes/UUID and nodes/UUID",
    ] {
        let text = text.replace("UUID", UUID);
        assert_eq!(redact(&text), text);
    }
}

#[test]
fn uuid_that_is_presented_as_a_credential_is_hidden() {
    for text in [
        "Authorization: Bearer UUID",
        "X-Api-Key: UUID",
        "the token is not valid: UUID",
        "invalid key (UUID)",
        "Key (token, name)=(UUID, n1) already exists.",
        "GET /tokens/UUID",
        "password=UUID",
        "sk-UUID",
        "secret_UUID",
        "pat-na1-UUID",
    ] {
        let shown = redact(&text.replace("UUID", UUID));
        assert!(!shown.contains("3f2b"), "{shown}");
    }
}

#[test]
fn known_secret_in_the_shape_of_an_identifier_is_hidden() {
    let name = "our_staging_portal_gate_5f0c2a1b_value";
    for (registered, quoted) in [
        (name, name),
        (
            "aaaa1111-9c1d-4e7f-8a2b-3c4d5e6f7a81",
            "aaaa1111-9c1d-4e7f-8a2b-3c4d5e6f7a81",
        ),
        (
            "BBBB2222-9C1D-4E7F-8A2B-3C4D5E6F7A82",
            "bbbb2222-9c1d-4e7f-8a2b-3c4d5e6f7a82",
        ),
        (
            "cccc33339c1d4e7f8a2b3c4d5e6f7a83",
            "cccc3333-9c1d-4e7f-8a2b-3c4d5e6f7a83",
        ),
    ] {
        assert_eq!(redact(quoted), quoted);
        let mut own = SecretSet::default();
        own.insert(registered);
        assert_eq!(redact_start(quoted, 99, &own), "[redacted]");
        add(registered);
        assert_eq!(redact(quoted), "[redacted]");
    }
}

#[test]
fn random_keys_are_not_taken_for_names() {
    let alphabet = b"0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ_-";
    let mut state = 1_u64;
    for base in [16, 36, 62, 64] {
        for (prefix, length) in [("", 32), ("sk_live_", 24), ("acme_portal_prod_", 24)] {
            for _ in 0..200 {
                let mut key = format!("{prefix}7");
                for _ in 1..length {
                    state = state
                        .wrapping_mul(6_364_136_223_846_793_005)
                        .wrapping_add(1);
                    key.push(alphabet[(state >> 33) as usize % base].into());
                }
                assert_eq!(redact(&key), "[redacted]");
            }
        }
    }
    assert_eq!(redact("correct-horse-battery-staple-again7"), "[redacted]");
}

#[test]
fn names_of_pods_and_hosts_are_shown() {
    for name in [
        "portal-api-server-7d9f8b6c5d-x2k4p",
        "auth-service-production-5b7f9c8d46-zq9wt",
        "prometheus-kube-prometheus-stack-prometheus-0",
        "nightly-database-backup-28934567-bx7kd",
        "gke-production-default-pool-1a2b3c4d-x9z8",
        "aks-generalpurpose-12345678-vmss000000",
        "k3s-control-plane-production-fsn1",
        "monitoring/portal-api-7d9f8b6c5d-x2k4p",
        "monitoring/portal-api-server-7d9f8b6c5d-x2k4p",
    ] {
        let text = format!("pod {name} is not ready");
        assert_eq!(redact(&text), text);
        assert_eq!(redact_start(name, 120, &SecretSet::default()), name);
    }
    let command = "kubectl exec portal-api-server-6c8e7a5b4d-w3j5n -- ./tokens";
    assert_eq!(mask_command(command), command);
}

#[test]
fn keys_with_hyphens_are_not_taken_for_names() {
    for key in [
        "xoxb-1234567890-1234567890123-abcdefgh",
        "acme-portal-production-0123456789abcdef",
        "k7f2q-9xw4m-b3n8z-t6r1c-v5h0d-j2p9s",
        "ACME-PORTAL-7D9F8-B6C5D-X2K4P-LICENCE",
    ] {
        assert_eq!(redact(key), "[redacted]");
    }
    let name = "our-gate-for-the-staging-portal-2027";
    assert_eq!(redact(name), name);
    assert_eq!(redact(&format!("key {name}")), "key [redacted]");
    add(name);
    assert_eq!(redact(name), "[redacted]");
}

#[test]
fn dialect_registers_its_credentials_and_not_its_syntax() {
    let file = r#"
        labels = { customer = "sent-as-Key-1", zone = "ordinary-zone-1", db_password = "named-Key-2" }
        query.all.access_token = "Bearer query-Key-3"
        [add.all]
        api_key = "{labels.customer}"
        zone = "{labels.zone}"
        auth = { pin = 90817263, proof = "literal-Key-4:{node_name}" }
        [headers]
        X-Api-Key = "header-Key-5"
        X-Gate = "header-Key-6:{timestamp}"
        Authorization = 'PBX-ED25519 token="lowercasekey", algorithm="ed25519-sha512", headers="date content-digest", sig="{signature}"'
    "#;
    agent_drive::secrets::add_dialect(&toml::from_str(file).unwrap());
    let population = [("customer".to_owned(), "population-Key-7".to_owned())];
    agent_drive::secrets::add_labels(&population.into());

    let keys = "sent-as-Key-1 named-Key-2 query-Key-3 90817263 literal-Key-4 header-Key-5 header-Key-6 lowercasekey population-Key-7";
    for key in keys.split(' ') {
        assert_eq!(redact_known(key), "[redacted]");
    }
    let syntax =
        "ordinary-zone-1 Bearer PBX-ED25519 ed25519-sha512 date content-digest signature node_name";
    assert_eq!(redact_known(syntax), syntax);
}
