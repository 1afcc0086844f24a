//! Renders a template from the signed release into an add-on's objects (ADD-1 to ADD-4).
//!
//! A template can access only its options: no files, other templates, clock or randomness. Its
//! instruction count, memory and output size are bounded. The output is parsed as YAML without
//! anchors, duplicate keys or tags. One object outside the allowlist of ADD-2 fails the whole
//! add-on. This module neither applies nor compares objects.
//!
//! **Secret options.** A template receives a placeholder for each, such as
//! `{{ secret_options.acme_key }}`, so it can neither print a secret nor let it alter the YAML. A
//! placeholder is allowed only in `stringData` of the Secret `{{ secret_name }}` (ADD-4). As the
//! whole value of a key, it becomes the secret's bytes. As a quoted or unquoted value in embedded
//! YAML, it becomes a JSON string. The host substitutes the secrets.
//!
//! Objects must be in `kube-system`, because helm-controller reads Secrets only from the chart's
//! namespace. Its defaults are overridden because they uninstall a release after a failed upgrade
//! and retry 1,000 times.
//!
//! A value can have 4 MiB when printed, and 64 levels. An expression or a chain of `elif` can have
//! 256 links, and `tojson` indents by at most 16.

mod bounded;
mod cache;
mod instrument;

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error as _;

use minijinja::Value as TemplateValue;
use minijinja::value::Serde;
use protocol::id::{AddonName, ClusterId, ReleaseVersion};
use protocol::pbx::release::{AddonTemplate, Manifest};
use protocol::pbx::sync::AddonSpec;
use protocol::seal::Sealed;
use serde_json::{Map, Value};

use super::object::{
    Content, InvalidObjectId, NAMESPACE, Object, ObjectId, ObjectKind, PLATFORM_ADDON, Piece,
    SecretForm, SecretText, labels_of, platform_name, secret_name,
};

/// The maximum size of a template's output.
const TEXT_BYTES_MAX: usize = 128 * 1024;
/// The maximum number of objects per add-on.
const OBJECTS_MAX: usize = 32;
/// The maximum nesting depth of an object, and the maximum number of YAML nodes in all objects.
const DEPTH_MAX: usize = 32;
const NODES_MAX: usize = 20_000;

/// Delimiters of a secret option's placeholder, from Unicode's private use area.
const PLACEHOLDER_BEGIN: char = '\u{e000}';
const PLACEHOLDER_END: char = '\u{e001}';

/// The inputs for rendering one add-on.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Inputs<'a> {
    pub addon: &'a AddonName,
    pub template: &'a str,
    /// The options from the document.
    pub options: &'a Map<String, Value>,
    pub secret_options: &'a BTreeMap<String, Sealed>,
    pub cluster: &'a ClusterId,
    /// The release that contains the template.
    pub release: &'a ReleaseVersion,
}

/// Rendering an add-on failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum RenderError {
    /// The template failed to compile or run.
    #[error("template error: {0}")]
    Template(String),
    /// The output is not acceptable YAML.
    #[error("the template's output is not a YAML object: {0}")]
    Yaml(String),
    /// The object's kind is not allowed.
    #[error("its template writes {what}, which an add-on may not have (rule ADD-2)")]
    NotAllowed { what: String },
    /// The object's name is not allowed.
    #[error("its template writes an object that an add-on may not have: {0}")]
    Name(#[from] InvalidObjectId),
    /// An object has missing, invalid or unexpected fields.
    #[error("its template writes {object} with {what}")]
    Shape {
        object: String,
        /// The problem.
        what: String,
    },
    /// A secret option is used where it would be exposed or could alter the surrounding text.
    #[error("its template writes a secret option into {place}; {advice} (rule ADD-4)")]
    Secret {
        place: String,
        /// How to fix the template.
        advice: String,
    },
}

/// Renders an add-on's objects with their labels, in the template's order. Fails if any of them is
/// invalid.
pub(crate) fn render(inputs: Inputs<'_>) -> Result<Vec<Object>, RenderError> {
    let documents = cache::documents(inputs)?;
    if documents.len() > OBJECTS_MAX {
        let count = documents.len();
        return Err(RenderError::Yaml(format!(
            "{count} objects, and an add-on has at most {OBJECTS_MAX}"
        )));
    }
    let mut ids = BTreeSet::new();
    let mut objects = Vec::with_capacity(documents.len());
    for document in documents {
        let object = parse_object(inputs, document)?;
        if !ids.insert(object.id.clone()) {
            return Err(shape_error(&object.id, "the same name as another one"));
        }
        objects.push(object);
    }
    Ok(objects)
}

/// Renders a template with the document's options, or with none if the document omits the add-on.
pub(in crate::pbx) fn render_template(
    cluster: &ClusterId,
    manifest: &Manifest,
    template: &AddonTemplate,
    spec: Option<&AddonSpec>,
) -> Result<Vec<Object>, RenderError> {
    render(Inputs {
        addon: &template.name,
        template: &template.template,
        options: spec.map_or(&Map::new(), |spec| &spec.options),
        secret_options: spec.map_or(&BTreeMap::new(), |spec| &spec.secret_options),
        cluster,
        release: &manifest.version,
    })
}

/// Runs the template and returns its output.
fn run_template(inputs: Inputs<'_>) -> Result<String, RenderError> {
    let placeholders: BTreeMap<_, _> = inputs
        .secret_options
        .keys()
        .enumerate()
        .map(|(index, name)| {
            (
                name.clone(),
                format!("{PLACEHOLDER_BEGIN}{index}{PLACEHOLDER_END}"),
            )
        })
        .collect();
    let context = BTreeMap::from([
        ("addon", TemplateValue::from(inputs.addon.as_str())),
        ("cluster_id", TemplateValue::from(inputs.cluster.as_str())),
        (
            "platform_name",
            TemplateValue::from(platform_name(inputs.cluster)),
        ),
        ("release", TemplateValue::from(inputs.release.as_str())),
        ("options", TemplateValue::from(Serde(inputs.options))),
        ("secret_options", TemplateValue::from(Serde(&placeholders))),
        (
            "secret_name",
            TemplateValue::from(secret_name(inputs.addon)),
        ),
    ]);

    let rendered = bounded::render(inputs.addon.as_str(), inputs.template, context.into());
    let text = rendered.map_err(|error| {
        let mut message = error.to_string();
        let mut source = error.source();
        while let Some(cause) = source {
            message.push_str(": ");
            message.push_str(&cause.to_string());
            source = cause.source();
        }
        RenderError::Template(one_line(&message))
    })?;

    if text.len() > TEXT_BYTES_MAX {
        let message = format!("it writes more than {TEXT_BYTES_MAX} bytes");
        return Err(RenderError::Template(message));
    }
    Ok(text)
}

fn read_yaml(text: &str) -> Result<Vec<Value>, RenderError> {
    let options = serde_saphyr::options! {
        budget: serde_saphyr::budget! {
            max_aliases: 0,
            max_anchors: 0,
            max_depth: DEPTH_MAX,
            max_nodes: NODES_MAX,
            max_documents: OBJECTS_MAX + 1,
            max_merge_keys: 0,
        },
        duplicate_keys: serde_saphyr::options::DuplicateKeyPolicy::Error,
        strict_booleans: true,
        reject_unsupported_tags: true,
        with_snippet: false,
    };
    serde_saphyr::from_multiple_with_options(text, options)
        .map_err(|error| RenderError::Yaml(one_line(&error.to_string())))
}

/// Collapses external text to one line and truncates it for use in a message.
fn one_line(text: &str) -> String {
    const CHARS_MAX: usize = 300;
    let words: Vec<&str> = text.split_whitespace().collect();
    words.join(" ").chars().take(CHARS_MAX).collect()
}

fn shape_error(object: &ObjectId, problem: impl Into<String>) -> RenderError {
    RenderError::Shape {
        object: object.to_string(),
        what: problem.into(),
    }
}

/// Checks one object against the allowlist (ADD-2) and adds the labels of ADD-3.
fn parse_object(inputs: Inputs<'_>, document: Value) -> Result<Object, RenderError> {
    let Value::Object(mut fields) = document else {
        return Err(RenderError::Yaml("a document is not a mapping".to_owned()));
    };
    let api_version = take_string(&mut fields, "apiVersion")?;
    let kind = take_string(&mut fields, "kind")?;
    let kind = allowed_kind(inputs.addon, &api_version, &kind)?;

    let Some(Value::Object(mut metadata)) = fields.remove("metadata") else {
        return Err(RenderError::Yaml(format!(
            "a {} has no metadata",
            kind.name()
        )));
    };
    let Some(Value::String(name)) = metadata.remove("name") else {
        let kind = kind.name();
        return Err(RenderError::Yaml(format!("a {kind} has no name")));
    };
    let id = ObjectId::new(kind, &name)?.served_at(&api_version);
    if kind == ObjectKind::Platform && name != platform_name(inputs.cluster) {
        let expected_name = platform_name(inputs.cluster);
        return Err(shape_error(
            &id,
            format!("a name other than the cluster's, {expected_name}"),
        ));
    }
    let namespace = metadata.remove("namespace");
    if namespace.as_ref().and_then(Value::as_str) != kind.namespace() {
        let advice = match kind.namespace() {
            Some(NAMESPACE) => "a namespace other than kube-system",
            _ => "a namespace, and it is cluster-wide",
        };
        return Err(shape_error(&id, advice));
    }

    let mut labels = take_string_map(&id, &mut metadata, "labels")?;
    let annotations = take_string_map(&id, &mut metadata, "annotations")?;
    if let Some(other) = metadata.keys().next() {
        return Err(shape_error(&id, format!("metadata.{}", one_line(other))));
    }
    labels.extend(labels_of(inputs.addon));

    let content = match kind {
        ObjectKind::Secret => parse_secret(inputs, &id, &mut fields)?,
        ObjectKind::HelmChart | ObjectKind::HelmChartConfig | ObjectKind::Platform => {
            match fields.remove("spec") {
                Some(Value::Object(spec)) => Content::Spec(spec),
                _ => return Err(shape_error(&id, "no spec")),
            }
        }
    };
    if let Some(other) = fields.keys().next() {
        return Err(shape_error(
            &id,
            format!("an unexpected field {}", one_line(other)),
        ));
    }

    let object = Object {
        id,
        labels,
        annotations,
        content,
    };
    reject_misplaced_secrets(inputs, &object)?;
    Ok(object)
}

fn take_string(fields: &mut Map<String, Value>, field: &str) -> Result<String, RenderError> {
    match fields.remove(field) {
        Some(Value::String(text)) => Ok(text),
        _ => Err(RenderError::Yaml(format!("an object has no {field}"))),
    }
}

/// Looks a kind up in the allowlist (ADD-2). Only the platform add-on may create a Platform.
fn allowed_kind(
    addon: &AddonName,
    api_version: &str,
    kind: &str,
) -> Result<ObjectKind, RenderError> {
    ObjectKind::ALL
        .into_iter()
        .find(|it| it.name() == kind && it.allows(api_version))
        .filter(|it| *it != ObjectKind::Platform || addon.as_str() == PLATFORM_ADDON)
        .ok_or_else(|| RenderError::NotAllowed {
            what: one_line(&format!("a {kind} of {api_version}")),
        })
}

/// Rejects a secret option in an object's spec, labels or annotations (ADD-4).
fn reject_misplaced_secrets(inputs: Inputs<'_>, object: &Object) -> Result<(), RenderError> {
    let id = &object.id;
    if let Content::Spec(spec) = &object.content
        && spec
            .iter()
            .any(|(key, value)| contains_placeholder(key) || value_contains_placeholder(value))
    {
        return Err(misplaced_secret(inputs, id.to_string()));
    }

    let mut plain = object.labels.iter().chain(&object.annotations);
    if plain.any(|(key, value)| contains_placeholder(key) || contains_placeholder(value)) {
        return Err(misplaced_secret(inputs, format!("the metadata of {id}")));
    }
    Ok(())
}

/// Removes and returns the labels or annotations.
fn take_string_map(
    id: &ObjectId,
    metadata: &mut Map<String, Value>,
    field: &str,
) -> Result<BTreeMap<String, String>, RenderError> {
    let entries = match metadata.remove(field) {
        None | Some(Value::Null) => return Ok(BTreeMap::new()),
        Some(Value::Object(entries)) => entries,
        Some(_) => return Err(shape_error(id, format!("{field} that are not a mapping"))),
    };
    let text = |(key, value)| match value {
        Value::String(text) => Ok((key, text)),
        _ => Err(shape_error(id, format!("{field} that are not strings"))),
    };
    entries.into_iter().map(text).collect()
}

/// Parses a Secret's body. Templates must use `stringData`, because a base64-encoded placeholder
/// cannot be recognized. The result is applied as `data`, because fields applied as `stringData`
/// have no field manager.
fn parse_secret(
    inputs: Inputs<'_>,
    id: &ObjectId,
    fields: &mut Map<String, Value>,
) -> Result<Content, RenderError> {
    if fields.contains_key("data") {
        return Err(shape_error(id, "data; use stringData instead"));
    }
    let kind = match fields.remove("type") {
        None => "Opaque".to_owned(),
        Some(Value::String(kind)) if !contains_placeholder(&kind) => kind,
        Some(_) => return Err(shape_error(id, "a type that is not a string")),
    };
    let entries = match fields.remove("stringData") {
        None | Some(Value::Null) => Map::new(),
        Some(Value::Object(texts)) => texts,
        Some(_) => return Err(shape_error(id, "stringData that is not a mapping")),
    };
    let allows_secrets = id.name() == secret_name(inputs.addon);
    let mut data = BTreeMap::new();
    for (key, value) in entries {
        let Value::String(text) = value else {
            return Err(shape_error(id, "stringData values that are not strings"));
        };
        if contains_placeholder(&key) || contains_placeholder(&text) && !allows_secrets {
            return Err(misplaced_secret(inputs, id.to_string()));
        }
        data.insert(key, secret_text(inputs, id, &text)?);
    }
    Ok(Content::Secret { kind, data })
}

fn contains_placeholder(text: &str) -> bool {
    text.contains([PLACEHOLDER_BEGIN, PLACEHOLDER_END])
}

fn value_contains_placeholder(value: &Value) -> bool {
    match value {
        Value::String(text) => contains_placeholder(text),
        Value::Array(items) => items.iter().any(value_contains_placeholder),
        Value::Object(fields) => fields
            .iter()
            .any(|(key, value)| contains_placeholder(key) || value_contains_placeholder(value)),
        Value::Null | Value::Bool(_) | Value::Number(_) => false,
    }
}

fn misplaced_secret(inputs: Inputs<'_>, location: String) -> RenderError {
    let advice = format!(
        "it is allowed only in stringData of the Secret {}",
        secret_name(inputs.addon)
    );
    RenderError::Secret {
        place: location,
        advice,
    }
}

/// Splits a Secret's value into literal text and the secrets that its placeholders refer to.
fn secret_text(inputs: Inputs<'_>, id: &ObjectId, text: &str) -> Result<SecretText, RenderError> {
    let secret_error = |advice: &str| RenderError::Secret {
        place: id.to_string(),
        advice: advice.to_owned(),
    };
    let altered = || secret_error("its placeholder was altered; use the option without filters");

    let mut pieces = Vec::new();
    let mut rest = text;
    let mut previous = None;
    while let Some((plain, tail)) = rest.split_once(PLACEHOLDER_BEGIN) {
        let (number, tail) = tail.split_once(PLACEHOLDER_END).ok_or_else(altered)?;
        let index: usize = number.parse().map_err(|_| altered())?;
        let sealed = inputs
            .secret_options
            .values()
            .nth(index)
            .ok_or_else(altered)?;

        if plain.contains(PLACEHOLDER_END) {
            return Err(altered());
        }
        let left = plain.chars().next_back().or(previous);
        let form = match (left, tail.chars().next()) {
            (None, None) => SecretForm::Whole,
            (Some('"'), Some('"')) => SecretForm::WithinQuotes,
            (left, right)
                if left.is_none_or(is_value_boundary) && right.is_none_or(is_value_boundary) =>
            {
                SecretForm::Quoted
            }
            _ => {
                return Err(secret_error("it must be the entire value"));
            }
        };

        if !plain.is_empty() {
            pieces.push(Piece::Text(plain.to_owned()));
        }
        pieces.push(Piece::Secret {
            sealed: sealed.clone(),
            form,
        });
        rest = tail;
        previous = Some(PLACEHOLDER_END);
    }

    if rest.contains(PLACEHOLDER_END) {
        return Err(altered());
    }
    if !rest.is_empty() {
        pieces.push(Piece::Text(rest.to_owned()));
    }
    Ok(SecretText(pieces))
}

/// Whether this character can precede or follow a YAML or JSON value.
fn is_value_boundary(char: char) -> bool {
    char.is_ascii_whitespace() || matches!(char, ',' | '[' | ']' | '{' | '}')
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const CHART: &str = "apiVersion: helm.cattle.io/v1
kind: HelmChart
metadata: {name: x, namespace: kube-system}
spec: {chart: x, valuesContent: '{{ options | tojson }}'}
";

    fn render_as(addon: &str, template: &str, options: Value) -> Result<Vec<Object>, RenderError> {
        let secret_options = BTreeMap::from([
            ("acme_key".to_owned(), Sealed::from_bytes(*b"box 1")),
            ("token".to_owned(), Sealed::from_bytes(*b"box 2")),
        ]);
        let Value::Object(options) = options else {
            panic!("options are an object");
        };
        render(Inputs {
            addon: &addon.parse().unwrap(),
            template,
            options: &options,
            secret_options: &secret_options,
            cluster: &"clu_01J9".parse().unwrap(),
            release: &"2026.11.1".parse().unwrap(),
        })
    }

    fn render_x(template: &str) -> Result<Vec<Object>, RenderError> {
        render_as("x", template, json!({"replicas": 2}))
    }

    // rule ADD-1, rule ADD-3
    #[test]
    fn add_1_template_renders_objects_from_options() {
        let objects = render_x(CHART).unwrap();
        let [chart] = &objects[..] else {
            panic!("{objects:?}");
        };
        assert_eq!(chart.id.to_string(), "HelmChart kube-system/x");
        let Content::Spec(spec) = &chart.content else {
            panic!("{chart:?}");
        };
        assert_eq!(spec["valuesContent"], json!(r#"{"replicas": 2}"#));
        let labels = [("pbx.io/addon", "x"), ("pbx.io/managed", "true")];
        let labels = labels.map(|(key, value)| (key.to_owned(), value.to_owned()));
        assert_eq!(chart.labels, BTreeMap::from(labels));
        assert_eq!(render_x(CHART).unwrap()[0].hash(), chart.hash());
        let other = render_as("x", CHART, json!({"replicas": 3})).unwrap();
        assert_ne!(other[0].hash(), chart.hash());
    }

    // rule ADD-3: the template cannot override them.
    #[test]
    fn add_3_agent_labels_override_the_template() {
        let template = CHART.replace(
            "namespace: kube-system",
            "namespace: kube-system, labels: {pbx.io/addon: y, pbx.io/managed: 'no', team: a}",
        );
        let labels = &render_x(&template).unwrap()[0].labels;
        assert_eq!(labels["pbx.io/addon"], "x");
        assert_eq!(labels["pbx.io/managed"], "true");
        assert_eq!(labels["team"], "a");
    }

    // rules ADD-2, ADD-17: one object outside the allowlist fails the whole add-on.
    #[test]
    fn add_2_disallowed_object_fails_the_whole_addon() {
        let object = |api: &str, kind: &str, name: &str, namespace: &str| {
            format!(
                "apiVersion: {api}\nkind: {kind}\nmetadata: {{name: {name}{namespace}}}\nspec: {{a: 1}}\n"
            )
        };
        let kube_system = ", namespace: kube-system";
        let rows = [
            (
                "x",
                object("helm.cattle.io/v1", "HelmChart", "y", kube_system),
                "",
            ),
            (
                "x",
                object(
                    "helm.cattle.io/v1",
                    "HelmChartConfig",
                    "traefik",
                    kube_system,
                ),
                "",
            ),
            (
                "platform",
                object("platform.pbx.io/v1alpha1", "Platform", "clu-01j9", ""),
                "",
            ),
            (
                "platform",
                object("paas.example.com/v2beta1", "Platform", "clu-01j9", ""),
                "",
            ),
            (
                "platform",
                object("v1", "Platform", "clu-01j9", ""),
                "a Platform of",
            ),
            (
                "platform",
                object("apps/v1", "Platform", "clu-01j9", ""),
                "a Platform of",
            ),
            (
                "platform",
                object("a.b/v1/../../apps/v1", "Platform", "clu-01j9", ""),
                "a Platform of",
            ),
            (
                "platform",
                object("a.b/", "Platform", "clu-01j9", ""),
                "a Platform of",
            ),
            (
                "x",
                object("platform.pbx.io/v1alpha1", "Platform", "clu-01j9", ""),
                "a Platform of",
            ),
            (
                "platform",
                object("platform.pbx.io/v1alpha1", "Platform", "other", ""),
                "the cluster's",
            ),
            (
                "platform",
                object(
                    "platform.pbx.io/v1alpha1",
                    "Platform",
                    "clu-01j9",
                    kube_system,
                ),
                "cluster-wide",
            ),
            (
                "x",
                object("apps/v1", "Deployment", "y", kube_system),
                "a Deployment of apps/v1",
            ),
            (
                "x",
                object("helm.cattle.io/v2", "HelmChart", "y", kube_system),
                "a HelmChart of helm.cattle.io/v2",
            ),
            (
                "x",
                object("v1", "Secret", "hcloud", kube_system),
                "Secret hcloud is not allowed",
            ),
            (
                "x",
                object("v1", "Secret", "pbx-etcd-s3", kube_system),
                "Secret pbx-etcd-s3 is not",
            ),
            (
                "x",
                object("v1", "ConfigMap", "pbx-addon-x", kube_system),
                "a ConfigMap of v1",
            ),
            (
                "x",
                object("v1", "Secret", "pbx-addon-x", ", namespace: default"),
                "kube-system",
            ),
            (
                "x",
                object("helm.cattle.io/v1", "HelmChart", "y", ""),
                "kube-system",
            ),
            (
                "x",
                object("helm.cattle.io/v1", "HelmChart", "y", ", namespace: a"),
                "kube-system",
            ),
            (
                "x",
                object(
                    "helm.cattle.io/v1",
                    "HelmChart",
                    "y",
                    ", namespace: kube-system, finalizers: [a]",
                ),
                "metadata.finalizers",
            ),
            (
                "x",
                format!("{CHART}status: {{}}\n"),
                "an unexpected field status",
            ),
            ("x", format!("{CHART}---\n{CHART}"), "the same name"),
            ("x", "- a\n".to_owned(), "not a mapping"),
            ("x", "kind: HelmChart\n".to_owned(), "no apiVersion"),
        ];
        for (addon, template, expected_error) in rows {
            // Add an allowed object as well.
            let both = format!("{}---\n{template}", CHART.replace("name: x", "name: z"));
            match render_as(addon, &both, json!({})) {
                Ok(objects) => {
                    assert_eq!((objects.len(), expected_error), (2, ""), "{template}");
                }
                Err(error) => {
                    let error = error.to_string();
                    assert!(
                        !expected_error.is_empty() && error.contains(expected_error),
                        "{template}\n{error}"
                    );
                }
            }
        }
    }

    const SECRET: &str = "apiVersion: v1
kind: Secret
metadata: {name: '{{ secret_name }}', namespace: kube-system}
stringData:
";

    fn secret_values(template: &str) -> Result<BTreeMap<String, String>, String> {
        let objects = render_x(template).map_err(|error| error.to_string())?;
        let Content::Secret { data, .. } = &objects[0].content else {
            panic!("{objects:?}");
        };
        let open = |sealed: &Sealed| {
            let name = match sealed.as_bytes() {
                b"box 1" => "the \"key\"",
                _ => "the token",
            };
            Some(protocol::seal::Secret::from(name.to_owned()))
        };
        let opened = data.iter().map(|(key, text)| {
            let text = text.open(open).unwrap();
            (key.clone(), text.expose_text().unwrap().to_owned())
        });
        Ok(opened.collect())
    }

    // rule ADD-4: a secret option may appear in the add-on's own Secret, and only the host decrypts
    // it.
    #[test]
    fn add_4_secret_option_is_allowed_in_the_addon_secret() {
        let rows = [
            ("{{ secret_options.acme_key }}", r#"the "key""#),
            (
                "\"key: {{ secret_options.acme_key }}\"",
                r#"key: "the \"key\"""#,
            ),
            (
                "'{key: \"{{ secret_options.acme_key }}\", t: {{ secret_options.token }}}'",
                r#"{key: "the \"key\"", t: "the token"}"#,
            ),
            (
                "'{{ secret_options | tojson }}'",
                r#"{"acme_key": "the \"key\"", "token": "the token"}"#,
            ),
            ("plain", "plain"),
        ];
        for (source, expected) in rows {
            let template = format!("{SECRET}  k: {source}\n");
            assert_eq!(secret_values(&template).unwrap()["k"], expected, "{source}");
        }
    }

    // rule ADD-4: every other use is rejected, and the secret is never exposed.
    #[test]
    fn add_4_secret_option_is_rejected_elsewhere() {
        let in_secret = |text: &str| format!("{SECRET}  k: {text}\n");
        let rows = [
            (
                CHART.replace("options | tojson", "secret_options.acme_key"),
                "into HelmChart kube-system/x",
            ),
            (
                CHART.replace("options | tojson", "secret_options | tojson"),
                "into HelmChart kube-system/x",
            ),
            (
                CHART.replace(
                    "chart: x",
                    "chart: x, set: {'{{ secret_options.token }}': 1}",
                ),
                "into HelmChart kube-system/x",
            ),
            (
                CHART.replace(
                    "name: x,",
                    "name: x, annotations: {a: '{{ secret_options.token }}'},",
                ),
                "into the metadata",
            ),
            (
                in_secret("{{ secret_options.token }}")
                    .replace("'{{ secret_name }}'", "pbx-addon-y"),
                "into Secret kube-system/pbx-addon-y",
            ),
            (
                format!("{SECRET}  '{{{{ secret_options.token }}}}': a\n"),
                "into Secret kube-system/pbx-addon-x",
            ),
            (
                in_secret("Bearer{{ secret_options.token }}"),
                "the entire value",
            ),
            (
                in_secret("'{{ secret_options.token }}{{ secret_options.token }}'"),
                "the entire value",
            ),
            (
                in_secret("'{{ secret_options.token | first }}'"),
                "was altered",
            ),
            (
                in_secret("'{{ secret_options.token | last }}'"),
                "was altered",
            ),
            (
                in_secret("'{{ secret_options.token | replace(\"1\", \"7\") }}'"),
                "was altered",
            ),
        ];
        for (template, expected_error) in rows {
            let error = render_x(&template).unwrap_err().to_string();
            assert!(error.contains(expected_error), "{template}\n{error}");
        }
        // A template can only measure the placeholder, not the secret.
        let template = CHART.replace("options | tojson", "secret_options.token | length");
        assert!(format!("{:?}", render_x(&template).unwrap()).contains("\"3\""));
    }

    // rule ADD-6: a failing template reports the cause and produces no objects.
    #[test]
    fn add_6_template_is_bounded_and_sandboxed() {
        let rows = [
            ("{{ options.missing }}", "`options.missing` is undefined"),
            ("{{ options.a.b | tojson }}", "`options.a` is undefined"),
            ("{% if unknown %}{% endif %}", "`unknown` is undefined"),
            (
                "{% set t = 'a' * 1000 %}{{ ([[t] * 1000] * 1000) | tojson }}",
                "a value is larger than",
            ),
            (
                "{% set n = namespace(x=1) %}{% for i in range(40) %}{% set n.x = {'a': n.x, 'b': n.x} %}{% endfor %}{{ n.x == n.x }}",
                "a value is larger than",
            ),
            (
                "{% set n = namespace(x=1) %}{% for i in range(999) %}{% set n.x = [n.x] %}{% endfor %}",
                "a value is nested",
            ),
            (
                "{% set n = namespace() %}{% set n.x = n %}{{ n }}",
                "a value is nested",
            ),
            (
                "{% set big = [[1] * 200] * 200 %}{% for i in range(999) %}{% set copy = big %}{% endfor %}",
                "too many values",
            ),
            ("{{ [[1]] | tojson(indent=2000000000) }}", "indent"),
            ("{{ [[[1]]] | map('tojson', 2000000000) | list }}", "indent"),
            (&format!("{{{{ 1{} }}}}", " + 1".repeat(50_000)), "nested"),
            (&format!("{{{{ {}1 }}}}", "not ".repeat(50_000)), "nested"),
            (
                &format!(
                    "{{% if false %}}{}{{% endif %}}",
                    "{% elif false %}".repeat(50_000)
                ),
                "nested",
            ),
            ("{% include 'other' %}", "unknown statement include"),
            ("{% import 'other' as o %}", "unknown statement import"),
            ("{% if %}", "syntax error"),
            (
                "{% for a in range(9999) %}{% for b in range(9999) %}{% endfor %}{% endfor %}",
                "fuel",
            ),
            (
                "{% set x = 'a' * 1000000 %}{% for i in range(100) %}{% set y = x ~ x ~ i %}{% endfor %}",
                "fuel",
            ),
            ("{{ 'a' * 200000 }}", "more than 131072 bytes"),
            ("{% macro m() %}{{ m() }}{% endmacro %}{{ m() }}", ""),
            ("{{ now() }}", "now"),
        ];
        for (template, expected_error) in rows {
            let error = render_x(template).unwrap_err();
            assert!(
                matches!(error, RenderError::Template(_)),
                "{template:.200}: {error}"
            );
            let error = error.to_string();
            assert!(
                error.contains(expected_error) && error.len() < 400,
                "{template:.200}: {error}"
            );
        }
    }

    #[test]
    fn yaml_rejects_anchors_duplicate_keys_and_tags() {
        let deep = format!("a: {}1{}", "[".repeat(40), "]".repeat(40));
        let many = "- a\n".repeat(30_000);
        let rows = [
            "a: &a 1\nb: *a\n",
            "a: 1\na: 2\n",
            "a: !!python/object 1\n",
            "a: {b: 1\n",
            "a: .inf\n",
            &deep,
            &many,
        ];
        for text in rows {
            let error = render_x(text).unwrap_err();
            assert!(matches!(error, RenderError::Yaml(_)), "{text}: {error}");
            assert!(error.to_string().len() < 400);
        }
        assert_eq!(render_x("").unwrap(), []);
        assert_eq!(render_x("---\n# nothing\n---\n").unwrap(), []);
    }

    // An option that injects YAML into an object's name or kind must not bypass the allowlist.
    #[test]
    fn yaml_injection_cannot_bypass_the_allowlist() {
        let options = json!({"name": "x\n  namespace: kube-system\n---\napiVersion: v1\nkind: Pod\nmetadata:\n  name: y"});
        let template = "apiVersion: helm.cattle.io/v1\nkind: HelmChart\nmetadata:\n  name: {{ options.name }}\nspec: {}\n";
        let error = render_as("x", template, options).unwrap_err();
        assert!(
            matches!(
                error,
                RenderError::Shape { .. } | RenderError::NotAllowed { .. }
            ),
            "{error}"
        );
    }
}
