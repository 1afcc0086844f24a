//! Profiles: how a portal treats its agents from the start, as fault rules that it begins with.
//!
//! `strict` and `friendly` have none. The others are files beside this one, in the form that everybody can write: whoever
//! wants a profile of their own copies one and changes it.

use serde_json::Value;

use super::Injection;
use crate::form::leaf::words;
use crate::form::{At, Written as _, form, syntax};

words! {
    /// How a portal treats its agents.
    pub enum Profile ("profile") {
        /// Rejects everything that a portal or proxy might reject. No random faults.
        Strict = "strict";
        /// Accepts any valid HTTP/1.1. Protocol rules still apply.
        Friendly = "friendly";
        /// Strict, with late, lost, broken and misdirected responses, clock skew and TLS errors. A correct agent still
        /// converges.
        Hostile = "hostile";
        /// Strict, and each agent's first requests get 429, 503 and broken connections.
        Storm = "storm";
        /// Strict, and closes connections after 5 s of idle time as Node.js does, so every sync needs a new connection.
        Faithful = "faithful";
    }
}

#[expect(
    clippy::derivable_impls,
    reason = "the macro that declares the words has no place for a default"
)]
impl Default for Profile {
    fn default() -> Self {
        Self::Strict
    }
}

form! {
    /// Rules that a portal begins with.
    struct Rules {
        /// The rules.
        fault: Vec<At<Injection>>, required;
    }
}

impl Profile {
    /// The rules that a portal of this profile begins with; without chance those alone that leave nothing to it.
    pub fn rules(self, chance: bool) -> Vec<Injection> {
        let text = match self {
            Self::Strict | Self::Friendly | Self::Faithful => return Vec::new(),
            Self::Hostile => include_str!("profile/hostile.toml"),
            Self::Storm => include_str!("profile/storm.toml"),
        };
        let mut rules = read(text);
        rules.retain(|injection| chance || !injection.rule.is_of_chance());
        rules
    }

    /// Whether HTTP that some portal or proxy may refuse is refused.
    pub fn is_strict(self) -> bool {
        self != Self::Friendly
    }
}

/// The rules of a shipped profile; that it has no mistake, a test says.
fn read(text: &str) -> Vec<Injection> {
    let mut reader = crate::form::Reader::default();
    let read = syntax::with_tree(text, &mut reader, Rules::read);
    let rules = read.and_then(|rules| rules.fault.value());
    debug_assert!(reader.found.is_empty(), "{:?}", reader.found);
    rules
        .unwrap_or_default()
        .into_iter()
        .map(|at| at.value)
        .collect()
}

/// All profiles told to people: what each does, what portal and Manager make of it, as `manners` has it, and the rules that it
/// begins with.
pub fn told(manners: impl Fn(Profile) -> Vec<String>) -> String {
    let mut text = String::new();
    for profile in Profile::ALL {
        let help = profile.help().replace("\n ", " ");
        text.push_str(&format!("{}\n  {help}\n", profile.word()));
        for line in manners(*profile) {
            text.push_str(&format!("    {line}\n"));
        }
        for Injection { rule, written } in profile.rules(true) {
            let when = match &written["when"] {
                Value::Null => String::new(),
                when => format!(", when {when}"),
            };
            text.push_str(&format!("    {}: {}{when}\n", rule.name, written["fault"]));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::fault::Lasting;

    #[test]
    fn profiles_have_rules_without_a_mistake_and_nothing_of_chance_where_none_is_wanted() {
        for (profile, least) in [(Profile::Hostile, 20), (Profile::Storm, 3)] {
            let rules = profile.rules(true);
            assert!(rules.len() >= least, "{profile:?}: {}", rules.len());
            let names: BTreeSet<_> = rules.iter().map(|it| &it.rule.name).collect();
            assert_eq!(names.len(), rules.len(), "each has a name of its own");
            let lasts = rules.iter().map(|it| it.rule.lasts);
            assert!(
                lasts
                    .into_iter()
                    .all(|lasts| lasts == Lasting::UntilCleared)
            );
            let certain = profile.rules(false);
            assert!(certain.iter().all(|it| !it.rule.is_of_chance()));
            assert!(certain.len() < rules.len());
        }
        let told = told(|profile| vec![format!("manners of {profile:?}")]);
        assert!(told.contains("lost-events") && told.contains("manners of Friendly"));
    }
}
