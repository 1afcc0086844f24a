//! Changes that make a request invalid, or take it to a limit. The model decides which of the two
//! it is.

use http::Method;
use protocol::dialect::{Dialect, HeaderField};
use protocol::limits::{BODY_BYTES_MAX, JSON_DEPTH_MAX};
use serde_json::{Value, json};

use super::values::{Values, field_pointers};
use crate::enrollment::WEAK_KEY;
use crate::message::Request;
use crate::signatures::add_group_order;

/// The fields that a portal must read to respond, and whether each is a credential.
const DECISIVE: [(&str, bool); 12] = [
    ("/protocol", false),
    ("/server_id", false),
    ("/leader", false),
    ("/events", false),
    ("/events/0/sequence", false),
    ("/token", true),
    ("/cluster_id", true),
    ("/node_name", true),
    ("/boot_image_sha256", true),
    ("/signing_key", true),
    ("/sealing_key", true),
    ("/proof", true),
];
/// No request has more alterations.
pub(super) const ALTERATIONS_MAX: usize = 64;
/// Far enough that no delay of a request brings it within the limit.
const SKEW_SECONDS: i64 = 300;

/// The responses that the protocol allows besides the model's.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Tolerance {
    None,
    /// These codes with the model's status.
    Codes(&'static [&'static str]),
    AnyRejection,
    /// A portal that does not use the field may treat the request as unaltered.
    Ignorable,
}

/// Who signs a request, if not its sender.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Impostor {
    UnknownAgent,
    UnknownKey,
    /// The key of another enrolled agent.
    OtherAgent,
}

pub(super) struct Alteration {
    pub(super) description: String,
    pub(super) before_signing: Box<dyn Fn(&mut Request)>,
    pub(super) after_signing: fn(&mut Request),
    pub(super) skew: i64,
    pub(super) impostor: Option<Impostor>,
    pub(super) tolerance: Tolerance,
}

impl Alteration {
    pub(super) fn none() -> Self {
        Self::of("", |_| {})
    }

    pub(super) fn is_none(&self) -> bool {
        self.description.is_empty()
    }

    pub(super) fn of(description: impl ToString, change: impl Fn(&mut Request) + 'static) -> Self {
        Self {
            description: description.to_string(),
            before_signing: Box::new(change),
            after_signing: |_| {},
            skew: 0,
            impostor: None,
            tolerance: Tolerance::None,
        }
    }

    /// Replaces a field with `value`, or removes it.
    pub(super) fn of_field(
        description: impl ToString,
        pointer: &str,
        value: Option<Value>,
    ) -> Self {
        let pointer = pointer.to_owned();
        Self::of(description, move |request| {
            let mut body: Value = serde_json::from_str(&request.body).unwrap_or_default();
            let (parent, name) = pointer.rsplit_once('/').unwrap_or_default();
            if let Some(Value::Object(fields)) = body.pointer_mut(parent) {
                match value.clone() {
                    Some(value) => fields.insert(name.to_owned(), value),
                    None => fields.remove(name),
                };
            }
            request.body = body.to_string();
        })
    }

    fn of_first_field(description: impl ToString, field: String) -> Self {
        Self::of(description, move |it| {
            it.body.insert_str(1, &format!("{field},"));
        })
    }

    pub(super) fn allowing(self, tolerance: Tolerance) -> Self {
        Self { tolerance, ..self }
    }
}

/// Alterations of the signature, whose checks come in a documented order.
pub(super) fn of_signature() -> Vec<Alteration> {
    let signed = |description, after_signing: fn(&mut Request)| Alteration {
        after_signing,
        ..Alteration::of(description, |_| {})
    };
    let by = |description, impostor, skew| Alteration {
        impostor,
        skew,
        ..Alteration::of(description, |_| {})
    };

    vec![
        signed("without an agent ID", |it| it.agent_id = None),
        signed("without a timestamp", |it| it.timestamp = None),
        signed("without a signature", |it| it.signatures.clear()),
        signed("with two signatures", |it| {
            it.signatures.extend_from_within(..);
        }),
        signed("with a signature that is not base64", |it| {
            it.signatures[0].insert(8, '*');
        }),
        signed("with a short signature", |it| it.signatures[0].truncate(44)),
        signed("with an unreduced scalar in the signature", add_group_order),
        signed(
            "with a timestamp that was changed after signing",
            |request| {
                let at = request
                    .timestamp
                    .as_deref()
                    .and_then(|text| text.parse::<u64>().ok());
                request.timestamp = at.map(|at| (at - 1).to_string());
            },
        ),
        by("under an unknown agent ID", Some(Impostor::UnknownAgent), 0),
        by("signed with an unknown key", Some(Impostor::UnknownKey), 0),
        by(
            "signed with another agent's key",
            Some(Impostor::OtherAgent),
            0,
        ),
        by(
            "signed with an unknown key and a wrong clock",
            Some(Impostor::UnknownKey),
            SKEW_SECONDS,
        ),
        by("with a clock 5 minutes ahead", None, SKEW_SECONDS),
        by("with a clock 5 minutes behind", None, -SKEW_SECONDS),
        by("with a clock 20 s ahead", None, 20),
    ]
}

/// Alterations of everything but the signature and the meaning of credentials.
pub(super) fn of_request(
    request: &Request,
    dialect: &Dialect,
    values: &mut Values,
) -> Vec<Alteration> {
    let mut all = vec![
        Alteration::of("with a query", |it| it.path += "?a=1"),
        Alteration::of("with a query that has a `?`", |it| it.path += "?a=1?b"),
        Alteration::of("with a letter after the path", |it| it.path += "x"),
        Alteration::of("with a segment after the path", |it| it.path += "/x"),
        Alteration::of("with a segment before the path", |it| {
            it.path.insert_str(0, "/x");
        }),
    ];
    for method in [Method::GET, Method::POST, Method::PUT, Method::DELETE] {
        if method != request.method {
            all.push(Alteration::of(
                format!("with the method {method}"),
                move |altered| {
                    altered.method = method.clone();
                    let has_body = matches!(method, Method::POST | Method::PUT);
                    altered.body = if has_body { "{}" } else { "" }.to_owned();
                },
            ));
        }
    }

    let is_signed = request.path != "/enroll";
    for field in [HeaderField::AgentId, HeaderField::Timestamp] {
        if is_signed && dialect.header_with(field).is_some_and(|it| it.is_plain()) {
            let description = format!(
                "with the header {} twice",
                dialect.header_with(field).map_or("", |it| it.name())
            );
            all.push(Alteration::of(description, move |it| {
                it.repeated_header = Some(field);
            }));
        }
    }

    if let Ok(body) = serde_json::from_str(&request.body) {
        if is_signed {
            all.push(Alteration {
                after_signing: |it| it.body.push(' '),
                ..Alteration::of("with a space added after signing", |_| {})
            });
        }
        let is_translated = request.message.is_some_and(|it| dialect.translates(it));
        all.extend(of_syntax(&body, is_translated));
        all.extend(of_fields(&body, values));
    }
    all
}

fn of_syntax(body: &Value, is_translated: bool) -> Vec<Alteration> {
    let mut all = vec![
        Alteration::of("without a Content-Type", |it| it.content_type = ""),
        Alteration::of("with an empty body", |it| it.body.clear()),
        Alteration::of("with a truncated body", |it| _ = it.body.pop()),
        Alteration::of("with text after the body", |it| it.body.push('x')),
        Alteration::of("with an array as its body", |it| it.body = "[]".to_owned()),
        Alteration::of("with null as its body", |it| it.body = "null".to_owned()),
        Alteration::of("with whitespace in the body", |it| {
            it.body.insert_str(1, "\r\n\t ");
        }),
        Alteration::of_first_field(
            "with an unknown field",
            r#""later":{"a":[1,"é"],"b":{},"c":[]}"#.to_owned(),
        ),
        Alteration::of_first_field(
            "with a duplicate in an unknown field",
            r#""later":{"a":1,"a":1}"#.to_owned(),
        ),
    ];

    for kind in [
        "text/plain",
        "application/json-seq",
        "Application/JSON",
        "application/json; charset=utf-8",
    ] {
        all.push(Alteration::of(format!("as {kind}"), move |it| {
            it.content_type = kind;
        }));
    }
    for bytes in [BODY_BYTES_MAX, BODY_BYTES_MAX + 1] {
        all.push(Alteration::of(
            format!("padded to {bytes} bytes"),
            move |it| {
                it.body += &" ".repeat(bytes.saturating_sub(it.body.len()));
            },
        ));
    }

    if let Some((name, value)) = body.as_object().and_then(|it| it.iter().next()) {
        all.push(Alteration::of_first_field(
            format!("with `{name}` twice"),
            format!("\"{name}\":{value}"),
        ));
    }

    // A dialect may nest the message itself.
    for depth in JSON_DEPTH_MAX + usize::from(is_translated)..=JSON_DEPTH_MAX + 1 {
        for (open, core, close) in [
            ("[", "[]", "]"),
            ("{\"a\":", "{\"a\":1}", "}"),
            ("[0,", "[0]", ",[]]"),
        ] {
            let value = format!(
                "{}{core}{}",
                open.repeat(depth - 2),
                close.repeat(depth - 2)
            );
            all.push(Alteration::of_first_field(
                format!("nested {depth} deep"),
                format!("\"later\":{value}"),
            ));
        }
    }
    all
}

fn of_fields(body: &Value, values: &mut Values) -> Vec<Alteration> {
    let name = |pointer: &str| format!("`{}`", pointer[1..].replace('/', "."));
    let missing =
        |pointer: &str| Alteration::of_field(format!("without {}", name(pointer)), pointer, None);
    let set = |pointer: &str, value: Value| {
        Alteration::of_field(
            format!("with {value} as {}", name(pointer)),
            pointer,
            Some(value),
        )
    };

    // In a report, `node_name` only repeats the sender.
    let is_report = body.get("leader").is_some();
    let decisive: Vec<_> = DECISIVE
        .into_iter()
        .filter(|(pointer, is_credential)| {
            body.pointer(pointer).is_some() && !(is_report && *is_credential)
        })
        .collect();

    let mut all = vec![set("/protocol", json!(0))];
    for &(pointer, is_credential) in &decisive {
        all.push(missing(pointer));
        if is_credential {
            let value = values.pick(&[json!(7), json!(""), json!("AAAA")]);
            all.push(set(pointer, value).allowing(Tolerance::AnyRejection));
        }
        if pointer.ends_with("_key") {
            let key = values.pick(&[WEAK_KEY, "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA="]);
            all.push(Alteration::of_field(
                format!("with a {} of small order", name(pointer)),
                pointer,
                Some(json!(key)),
            ));
        }
    }

    let mut others = field_pointers(body);
    others.retain(|it| decisive.iter().all(|(pointer, _)| pointer != it));
    if !others.is_empty() {
        all.push(missing(&values.pick(&others)).allowing(Tolerance::Ignorable));
        all.push(set(&values.pick(&others), json!(0.5)).allowing(Tolerance::Ignorable));
    }
    all
}
