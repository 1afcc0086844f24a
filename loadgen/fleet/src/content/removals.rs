//! Finds the values in a document that the run removed, or set only for other clusters.

use serde_json::Value;

use super::compare::field_path;

/// An add-on or option of `earlier` that is still in effect although `current` has dropped it.
/// Other extra values are the portal's defaults.
pub fn leftover(earlier: &Value, current: &Value, received: &Value) -> Option<String> {
    addons(received)
        .filter(|it| it["enabled"] == true)
        .find_map(|received| {
            let earlier = same_addon(earlier, received)?;
            let path = addon_path(received);
            let Some(current) = same_addon(current, received) else {
                return Some(format!("{path} was removed, but is still enabled"));
            };
            ["options", "secret_options"].into_iter().find_map(|map| {
                leftover_option(
                    &field_path(&path, map),
                    &earlier[map],
                    &current[map],
                    &received[map],
                )
            })
        })
}

fn leftover_option(
    path: &str,
    earlier: &Value,
    current: &Value,
    received: &Value,
) -> Option<String> {
    match earlier {
        Value::Object(fields) => fields.iter().find_map(|(name, earlier)| {
            leftover_option(
                &field_path(path, name),
                earlier,
                &current[name],
                &received[name],
            )
        }),
        Value::Null => None,
        _ => (current.is_null() && received == earlier)
            .then(|| format!("{path} was removed, but is still set")),
    }
}

/// The path and value of each secret option.
pub(super) fn secret_options(document: &Value) -> impl Iterator<Item = (String, &Value)> {
    addons(document).flat_map(|addon| {
        let path = field_path(&addon_path(addon), "secret_options");
        addon["secret_options"]
            .as_object()
            .into_iter()
            .flatten()
            .map(move |(name, value)| (field_path(&path, name), value))
    })
}

fn addons(document: &Value) -> impl Iterator<Item = &Value> {
    document["addons"].as_array().into_iter().flatten()
}

fn same_addon<'a>(document: &'a Value, addon: &Value) -> Option<&'a Value> {
    addons(document).find(|it| it["name"] == addon["name"])
}

fn addon_path(addon: &Value) -> String {
    field_path("addons", addon["name"].as_str().unwrap_or_default())
}
