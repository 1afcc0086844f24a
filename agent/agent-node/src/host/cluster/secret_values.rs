//! Finds the values in a Secret that other programs may quote, and removes them from the API
//! server's errors (ADD-4).

use agent_core::pbx::addon::object::{ADDON_LABEL, ObjectKind, secret_name};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use kube::ResourceExt as _;
use kube::api::DynamicObject;
use serde_json::Value;
use zeroize::Zeroizing;

use super::{ApiError, Cluster, Result};
use crate::redact::Redactor;

/// How deeply a text is searched for embedded files, such as a configuration file in a values file.
const NESTING_MAX: u32 = 3;

pub(super) type Values = Vec<Zeroizing<Vec<u8>>>;

impl Cluster {
    /// Redacts the error of a request that writes or deletes `object`. An admission check can quote
    /// both the new and the stored content of a Secret.
    pub(super) async fn redact_error<T>(
        &self,
        object: &DynamicObject,
        mut result: Result<T>,
    ) -> Result<T> {
        let kind = ObjectKind::Secret;
        if let Err(ApiError::Status { message, .. } | ApiError::Unexpected(message)) = &mut result
            && object
                .types
                .as_ref()
                .is_some_and(|it| it.kind == kind.name())
        {
            let stored = self
                .find(&self.api_of(kind).await?, &object.name_any())
                .await?;
            let values = stored.iter().chain([object]).flat_map(values_of_secret);
            *message = Redactor::new(values).redact(message);
        }
        result
    }
}

/// The name of the Secret with the secret options of the add-on that `object` belongs to.
pub(super) fn addon_secret_name(object: &DynamicObject) -> Option<String> {
    Some(secret_name(
        &object.labels().get(ADDON_LABEL)?.parse().ok()?,
    ))
}

/// Each entry of a Secret, and the values inside it.
pub(super) fn values_of_secret(secret: &DynamicObject) -> Values {
    let entries = secret.data["data"].as_object().into_iter().flatten();
    let mut values = Values::new();
    for bytes in entries.filter_map(|(_, it)| BASE64.decode(it.as_str()?).ok()) {
        if let Ok(text) = str::from_utf8(&bytes) {
            collect_embedded(text, NESTING_MAX, &mut values);
        }
        values.push(bytes.into());
    }
    values
}

/// The strings and numbers in `value`, and the values inside those strings.
pub(super) fn values_in(value: &Value) -> Values {
    let mut values = Values::new();
    collect(value, NESTING_MAX, &mut values);
    values
}

fn collect(value: &Value, nesting: u32, values: &mut Values) {
    match value {
        Value::Null | Value::Bool(_) => {}
        Value::Number(number) => values.push(number.to_string().into_bytes().into()),
        Value::String(text) => {
            values.push(text.as_bytes().to_vec().into());
            if let Some(nesting) = nesting.checked_sub(1) {
                collect_embedded(text, nesting, values);
            }
        }
        Value::Array(items) => items.iter().for_each(|it| collect(it, nesting, values)),
        Value::Object(fields) => fields.values().for_each(|it| collect(it, nesting, values)),
    }
}

/// Searches a YAML or JSON file. In any other text, a secret option is embedded as a JSON string.
fn collect_embedded(text: &str, nesting: u32, values: &mut Values) {
    if let Ok(file @ (Value::Array(_) | Value::Object(_))) = serde_saphyr::from_str(text) {
        return collect(&file, nesting, values);
    }
    let mut rest = text;
    while let Some(start) = rest.find('"') {
        let mut strings = serde_json::Deserializer::from_str(&rest[start..]).into_iter::<Value>();
        let length = match strings.next() {
            Some(Ok(string)) => {
                collect(&string, nesting, values);
                strings.byte_offset()
            }
            _ => 1,
        };
        rest = &rest[start + length..];
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::managed::empty_object;
    use super::*;

    #[test]
    fn short_value_is_found_in_each_kind_of_entry() {
        let entries = [
            "4711",
            "auth:\n  pin: \"4711\"\n",
            "pins: [4711]",
            r#"{"pin": "\u0034711"}"#,
            "# a stray \" quote\n[auth]\nuser = \"a\\\"b\", pin = \"4711\"",
            "config: |\n  pin = \"4711\"\n",
        ];
        for entry in entries {
            let secret = empty_object(ObjectKind::Secret, "s")
                .data(json!({"data": {"key": BASE64.encode(entry)}}));
            let redactor = Redactor::new(values_of_secret(&secret));
            assert_eq!(redactor.redact("got 4711!"), "got [redacted]!", "{entry}");
        }
    }
}
