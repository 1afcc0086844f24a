use super::*;

const ENROLLMENT: &str = r#"{"agent_version":"1","arch":"amd64","node_name":"n","token":"t"}"#;
const REPORT: &str = r#"{"leader":false,"k3s":{"version":"1"},"document":{"message":null},"addons":[{"message":null}]}"#;

fn advice(endpoint: Endpoint, dialect: &str, sent: &str, response: &str) -> Advice {
    let dialect = toml::from_str(dialect).unwrap();
    Advice::new(
        endpoint,
        &dialect,
        sent.as_bytes(),
        422,
        response.as_bytes(),
    )
}

fn lines(endpoint: Endpoint, dialect: &str, sent: &str, response: &str) -> String {
    let advice = advice(endpoint, dialect, sent, response);
    advice.lines(&advice.dialect).join("\n")
}

#[test]
fn lines_are_a_valid_dialect() {
    let error = |kind: &str, location: Value| json!({"type": kind, "loc": location});
    let response = json!({"detail": [
        error("missing", json!(["body", "hostname"])),
        error("missing", json!(["body", "région"])),
        error("missing", json!(["body", "agentVersion"])),
        error("missing", json!(["query", "cluster_id"])),
        error("extra_forbidden", json!(["body", "agent_version"])),
        error("extra_forbidden", json!(["body", "arch"])),
    ]});
    let configured = "omit.enroll_request = ['protocol']";
    let text = lines(
        Endpoint::Enroll,
        configured,
        ENROLLMENT,
        &response.to_string(),
    );
    assert_eq!(
        text,
        format!(
            "[add.enroll_request]\nhostname = \"{{node_name}}\"\n\"région\" = {VALUE}\n\
             [fields.enroll_request]\nagent_version = \"agentVersion\"\n\
             [omit]\nenroll_request = [\"protocol\", \"arch\"]\n\
             [query.enroll]\ncluster_id = \"{{cluster_id}}\""
        )
    );
    toml::from_str::<Dialect>(&text).unwrap();
}

#[test]
fn complaint_that_does_not_fit_the_request_is_ignored() {
    for response in [
        "unknown field `never_sent`",
        "missing field `leader`",
        "Key: 'Report.Leader' Error:Field validation for 'Leader' failed on the 'required' tag",
    ] {
        assert!(
            advice(Endpoint::Sync, "", REPORT, response).is_empty(),
            "{response}"
        );
    }
    let dialect = Dialect::default();
    let response = b"missing field `tenant`";
    assert!(Advice::new(Endpoint::Sync, &dialect, REPORT.as_bytes(), 401, response).is_empty());
}

#[test]
fn bare_name_is_omitted_only_if_it_occurs_once() {
    assert_eq!(
        lines(
            Endpoint::Sync,
            "",
            REPORT,
            "json: unknown field \"version\""
        ),
        "[omit]\nsync_request = [\"k3s.version\"]"
    );
    let text = lines(
        Endpoint::Sync,
        "",
        REPORT,
        "json: unknown field \"message\"",
    );
    assert!(text.starts_with('#') && !text.contains('\n'), "{text}");
    assert!(
        text.contains("addons[].message, document.message"),
        "{text}"
    );
}

#[test]
fn lines_never_undo_or_break_the_dialect() {
    for (dialect, response, remedy) in [
        ("", "unknown field `token`", "[fields.enroll_request]"),
        (
            "omit.enroll_request = ['server_id']",
            "missing field `server_id`",
            "remove it from omit",
        ),
        (
            "omit.enroll_request = ['arch']\nadd.enroll_request.arch = 'x'",
            "unknown field `arch`",
            "remove it from [add]",
        ),
    ] {
        let text = lines(Endpoint::Enroll, dialect, ENROLLMENT, response);
        assert!(text.lines().all(|it| it.starts_with('#')), "{text}");
        assert!(text.contains(remedy), "{text}");
    }
}

#[test]
fn go_field_is_spelled_in_the_dialects_naming() {
    let response =
        "Key: 'Enroll.TenantID' Error:Field validation for 'TenantID' failed on the 'required' tag";
    for (dialect, line) in [
        ("", "\ntenant_id = "),
        ("field_naming = 'camelCase'", "\ntenantId = "),
    ] {
        let text = lines(Endpoint::Enroll, dialect, ENROLLMENT, response);
        assert!(text.contains(line) && text.contains("json tag"), "{text}");
    }
}

#[test]
fn advice_comes_from_the_naming_that_got_furthest() {
    let camel = r#"{"agentVersion":"1","arch":"amd64","nodeName":"n","token":"t"}"#;
    let best = |snake_response, camel_response| {
        let all = vec![
            advice(Endpoint::Enroll, "", ENROLLMENT, snake_response),
            advice(
                Endpoint::Enroll,
                "field_naming = 'camelCase'",
                camel,
                camel_response,
            ),
        ];
        Advice::best(all).map(|it| it.lines(&Dialect::default()).join("\n"))
    };
    let omit_arch = "[omit]\nenroll_request = [\"arch\"]";
    assert_eq!(
        best("unknown field `agent_version`", "unknown field `arch`").unwrap(),
        format!("field_naming = \"camelCase\"\n{omit_arch}")
    );
    assert_eq!(
        best("unknown field `arch`", "unknown field `agentVersion`").unwrap(),
        omit_arch
    );
    assert_eq!(best("unknown field `agent_version`", "invalid key"), None);
    assert_eq!(best("invalid tenant", "missing field `node_name`"), None);
}

#[test]
fn order_of_the_fields_in_a_variant_changes_no_other_setting() {
    let hex = r#"{"token":"t","node_name":"n","agent_version":"1","arch":"amd64"}"#;
    let camel = r#"{"token":"t","nodeName":"n","agentVersion":"1","arch":"amd64"}"#;
    for field in ["arch", "agent_version"] {
        let response = format!("unknown field `{field}`");
        let all = vec![
            advice(Endpoint::Enroll, "", ENROLLMENT, &response),
            advice(
                Endpoint::Enroll,
                "field_naming = 'camelCase'",
                camel,
                "unknown field `nodeName`",
            ),
            advice(Endpoint::Enroll, "key_encoding = 'hex'", hex, &response),
        ];
        let lines = Advice::best(all).unwrap().lines(&Dialect::default());
        assert_eq!(
            lines,
            [
                "[omit]".to_owned(),
                format!("enroll_request = [\"{field}\"]")
            ]
        );
    }
}

#[test]
fn missing_field_gets_a_line_only_if_the_request_confirms_its_path() {
    let missing = |location: Value| {
        json!({"detail": [{"type": "missing", "loc": location, "msg": "Field required"}]})
            .to_string()
    };
    for response in [
        // django-ninja names the view's parameter.
        missing(json!(["body", "payload", "tenant"])),
        missing(json!(["body", "payload", "nodeName"])),
        missing(json!(["body", "payload", "k3s", "tenant"])),
        missing(json!(["query", "filters", "tenant"])),
        "Key: 'Enroll.Embedded.Tenant' Error:Field validation for 'Tenant' failed on the 'required' tag".to_owned(),
    ] {
        for (endpoint, sent) in [(Endpoint::Enroll, ENROLLMENT), (Endpoint::Sync, REPORT)] {
            assert!(advice(endpoint, "", sent, &response).is_empty(), "{response}");
        }
    }
    let nested = missing(json!(["body", "k3s", "tenant"]));
    assert!(lines(Endpoint::Sync, "", REPORT, &nested).contains("\n\"k3s.tenant\" = "));

    let bare = "missing field `tenant`";
    assert_eq!(
        lines(Endpoint::Enroll, "", ENROLLMENT, bare),
        format!("[add.enroll_request]\ntenant = {VALUE}")
    );
    let text = lines(Endpoint::Sync, "", REPORT, bare);
    assert!(text.starts_with("# The portal requires a field tenant, but does not say where"));
    assert!(!text.contains('\n'), "{text}");
}

#[test]
fn keys_that_may_belong_to_the_response_give_no_advice() {
    let missing = json!(["Invalid input: expected string, received undefined"]);
    let advised = |response: Value| lines(Endpoint::Sync, "", REPORT, &response.to_string());
    for response in [
        // zod's `treeifyError`.
        json!({"errors": [], "properties": {"tenant": {"errors": missing}}}),
        json!({"errors": [], "properties": {"k3s": {"errors": [], "properties": {"tenant": {"errors": missing}}}}}),
        json!({"data": {"tenant": missing}}),
        json!({"problems": ["tenant is required"]}),
    ] {
        assert_eq!(advised(response), "");
    }
    for (response, line) in [
        (json!({"tenant": ["tenant is required"]}), "\ntenant = "),
        (json!({"k3s": {"tenant": missing}}), "\n\"k3s.tenant\" = "),
        (
            json!({"addons": [{"tenant": missing}]}),
            "\n\"addons[].tenant\" = ",
        ),
    ] {
        let text = advised(response);
        assert!(text.contains(line), "{text}");
    }
}
