//! Portal profiles: named sets of fault rules that are active from the start.
//!
//! `strict`, `friendly` and `faithful` have no rules. The others are TOML files in `profile/`. They
//! use the public rule format, so users can copy and adapt them.

use protocol::string_enum;
use serde_json::Value;

use super::rule::Injection;
use crate::format::form::leaf::impl_keyword;
use crate::format::form::{FromToml as _, Located, form, syntax, values};

string_enum! {
    /// A portal's behaviour profile.
    pub enum Profile ("profile") {
        /// Rejects everything that a portal or proxy might reject. No random faults.
        Strict = "strict",
        /// Accepts any valid HTTP/1.1. Protocol rules still apply.
        Friendly = "friendly",
        /// Strict, with late, lost, broken and misdirected responses, clock skew and TLS errors. A
        /// correct agent still converges.
        Hostile = "hostile",
        /// Strict, and each agent's first requests get 429, 503 and broken connections.
        Storm = "storm",
        /// Strict, and closes connections after 5 s of idle time as Node.js does, so every sync
        /// needs a new connection.
        Faithful = "faithful",
    }
}
impl_keyword!(Profile);

#[expect(
    clippy::derivable_impls,
    reason = "the macro that declares the enum cannot mark a default variant"
)]
impl Default for Profile {
    fn default() -> Self {
        Self::Strict
    }
}

form! {
    /// The rules with which a portal starts.
    struct Rules {
        /// The rules.
        fault: Vec<Located<Injection>>, required;
    }
}

impl Profile {
    /// The rules with which a portal of this profile starts. Random ones are omitted unless
    /// `include_random` is set.
    pub fn initial_rules(self, include_random: bool) -> Vec<Injection> {
        let text = match self {
            Self::Strict | Self::Friendly | Self::Faithful => return Vec::new(),
            Self::Hostile => include_str!("profile/hostile.toml"),
            Self::Storm => include_str!("profile/storm.toml"),
        };
        let mut rules = parse_rules(text);
        rules.retain(|injection| include_random || !injection.rule.is_random());
        rules
    }

    /// Whether the portal rejects HTTP that a real portal or proxy might reject.
    pub fn is_strict(self) -> bool {
        self != Self::Friendly
    }
}

/// Parses the rules of a built-in profile. A test checks that they are valid.
fn parse_rules(text: &str) -> Vec<Injection> {
    let mut reader = crate::format::form::Reader::default();
    let parsed = syntax::with_tree(text, syntax::BYTES_MAX, &mut reader, Rules::read);
    let rules = parsed.and_then(|rules| rules.fault.value());
    debug_assert!(reader.errors.is_empty(), "{:?}", reader.errors);
    values(rules.unwrap_or_default())
}

/// Describes all profiles for users: the help text, the lines from `behaviour` about the portal and
/// the Manager, and the initial rules.
pub fn describe_all(behaviour: impl Fn(Profile) -> Vec<String>) -> String {
    let mut text = String::new();
    for profile in Profile::ALL {
        let help = profile.help().replace("\n ", " ");
        text.push_str(&format!("{}\n  {help}\n", profile.word()));
        for line in behaviour(*profile) {
            text.push_str(&format!("    {line}\n"));
        }
        for Injection {
            rule,
            written: json,
        } in profile.initial_rules(true)
        {
            let when = match &json["when"] {
                Value::Null => String::new(),
                when => format!(", when {when}"),
            };
            text.push_str(&format!("    {}: {}{when}\n", rule.name, json["fault"]));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::fault::RuleDuration;

    #[test]
    fn profile_rules_are_valid_and_random_ones_can_be_omitted() {
        for (profile, min_rules) in [(Profile::Hostile, 20), (Profile::Storm, 3)] {
            let rules = profile.initial_rules(true);
            assert!(rules.len() >= min_rules, "{profile:?}: {}", rules.len());
            let names: BTreeSet<_> = rules.iter().map(|it| &it.rule.name).collect();
            assert_eq!(names.len(), rules.len(), "rule names are unique");
            let lasts = rules.iter().map(|it| it.rule.lasts);
            assert!(
                lasts
                    .into_iter()
                    .all(|lasts| lasts == RuleDuration::UntilCleared)
            );
            let deterministic = profile.initial_rules(false);
            assert!(deterministic.iter().all(|it| !it.rule.is_random()));
            assert!(deterministic.len() < rules.len());
        }
        let description = describe_all(|profile| vec![format!("manners of {profile:?}")]);
        assert!(description.contains("lost-events") && description.contains("manners of Friendly"));
    }
}
