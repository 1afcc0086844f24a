//! The order of version numbers, and the `agent_version` selector of faults and expectations.

use std::cmp::Ordering;
use std::fmt;

use protocol::id::AgentVersion;
use semver::Prerelease;
use serde_json::{Value, json};
use toml::de::DeValue;

use crate::format::form::{FromToml, Node, Reader, Slot, form};
use crate::format::validation::Suggestion;

/// A version in the order of Semantic Versioning. It may start with `v`, and have any number of
/// parts.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Version {
    /// Without trailing zeros, so that 1.5 equals 1.5.0.
    numbers: Vec<u64>,
    prerelease: Prerelease,
}

impl Version {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let text = text.strip_prefix('v').unwrap_or(text);
        let text = text.split_once('+').map_or(text, |(version, _)| version);
        let (core, prerelease) = text.split_once('-').unwrap_or((text, ""));
        let numbers = core.split('.').map(|number| number.parse().ok());
        let mut numbers: Vec<u64> = numbers.collect::<Option<_>>()?;
        while numbers.pop_if(|number| *number == 0).is_some() {}
        Some(Self {
            numbers,
            prerelease: Prerelease::new(prerelease).ok()?,
        })
    }
}

/// The agent versions that a fault or an expectation applies to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum VersionRange {
    Exactly(AgentVersion),
    /// At least one bound is set.
    Between {
        at_least: Option<AgentVersion>,
        below: Option<AgentVersion>,
    },
}

impl VersionRange {
    /// A version without numbers, such as `dev`, has no order and is in no range.
    pub fn contains(&self, version: &AgentVersion) -> bool {
        let order = |bound: &AgentVersion| {
            let version = Version::parse(version.as_str())?;
            Some(version.cmp(&Version::parse(bound.as_str())?))
        };
        match self {
            Self::Exactly(exact) => exact == version || order(exact).is_some_and(Ordering::is_eq),
            Self::Between { at_least, below } => {
                at_least
                    .iter()
                    .all(|bound| order(bound).is_some_and(Ordering::is_ge))
                    && below
                        .iter()
                        .all(|bound| order(bound).is_some_and(Ordering::is_lt))
            }
        }
    }

    /// Whether some version is in both ranges.
    pub(crate) fn intersects(&self, other: &Self) -> bool {
        // An intersection starts where one of the two does.
        let starts = [self.start(), other.start()];
        let is_in_both = |start: &&AgentVersion| self.contains(start) && other.contains(start);
        starts == [None, None] || starts.iter().flatten().any(is_in_both)
    }

    fn start(&self) -> Option<&AgentVersion> {
        match self {
            Self::Exactly(version) => Some(version),
            Self::Between { at_least, .. } => at_least.as_ref(),
        }
    }
}

impl fmt::Display for VersionRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Exactly(version) => write!(f, "agents of version {version}"),
            Self::Between { at_least, below } => {
                f.write_str("agents")?;
                if let Some(version) = at_least {
                    write!(f, " from version {version} on")?;
                }
                match (at_least, below) {
                    (None, Some(version)) => write!(f, " below version {version}"),
                    (Some(_), Some(version)) => write!(f, " and below {version}"),
                    (_, None) => Ok(()),
                }
            }
        }
    }
}

form! {
    /// A range of versions, ordered as in Semantic Versioning.
    struct Bounds {
        /// The lowest version in the range.
        at_least: AgentVersion, optional;
        /// The range contains only versions lower than this version.
        below: AgentVersion, optional;
    }
}

impl FromToml for VersionRange {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        const EXAMPLES: &str = r#""1.4.0", { below = "1.5.0" } or { at_least = "1.5.0" }"#;
        let examples = || Some(Suggestion::Write(EXAMPLES.to_owned()));
        match node.value {
            DeValue::Table(_) => {}
            DeValue::String(text)
                if !text.contains(['<', '>', '=', '*', '^', '~'])
                    && (reader.is_stored || !has_wildcard(text)) =>
            {
                return AgentVersion::read(node, reader).map(Self::Exactly);
            }
            _ => {
                reader.report(node, "is neither a version nor a range", examples());
                return None;
            }
        }
        let bounds = Bounds::read(node, reader)?;
        let at_least = ordered(bounds.at_least, reader);
        let below = ordered(bounds.below, reader);
        let range = Self::Between {
            at_least: at_least.optional()?,
            below: below.optional()?,
        };
        if let Self::Between {
            at_least: None,
            below: None,
        } = range
        {
            reader.report(node, "has no bound", examples());
            return None;
        }
        if range.start().is_some_and(|start| !range.contains(start)) {
            reader.report(
                node,
                "is empty: `at_least` must be lower than `below`",
                None,
            );
            return None;
        }
        Some(range)
    }

    fn schema() -> Value {
        json!({ "oneOf": [AgentVersion::schema(), Bounds::schema()] })
    }
}

/// As in `1.4.x`, which is a valid version, but not one that an agent reports.
fn has_wildcard(text: &str) -> bool {
    let numbers = text.split(['-', '+']).next().unwrap_or(text);
    numbers
        .split('.')
        .any(|part| part.eq_ignore_ascii_case("x"))
}

fn ordered(bound: Slot<AgentVersion>, reader: &mut Reader) -> Slot<AgentVersion> {
    bound.and_then(|bound| {
        if Version::parse(bound.value.as_str()).is_none() {
            let example = Suggestion::Write("numbers with dots, such as \"1.5.0\"".to_owned());
            reader.report_at(bound, "has no order among versions", Some(example));
            return None;
        }
        Some(bound.value.clone())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fault::rule::Injection;
    use crate::format::validation::ValidationErrors;

    fn range(written: &str) -> Result<VersionRange, ValidationErrors> {
        let rule = format!("name = 'r'\nfault = 'pause'\nwhen.agent_version = {written}");
        let parsed = Injection::parse("rule", &rule)?;
        Ok(parsed.rule.when.agent_version.unwrap())
    }

    #[test]
    fn versions_are_ordered_by_number() {
        let ascending = [
            "0.9",
            "v1.2.0",
            "1.9.0",
            "1.10.0-rc.2",
            "1.10.0-rc.10",
            "1.10.0+k3s1",
            "1.10.0.1",
            "10",
        ];
        assert!(
            ascending
                .map(|text| Version::parse(text).unwrap())
                .is_sorted_by(|a, b| a < b)
        );
    }

    #[test]
    fn ranges_select_versions() {
        let selected = |written: &str| {
            let range = range(written).unwrap();
            ["1.4.0", "1.5.0-rc.1", "1.5.0", "1.10.0", "dev"]
                .into_iter()
                .filter(|version| range.contains(&version.parse().unwrap()))
                .collect::<Vec<_>>()
        };
        assert_eq!(selected("{ below = '1.5.0' }"), ["1.4.0", "1.5.0-rc.1"]);
        assert_eq!(selected("{ at_least = '1.5' }"), ["1.5.0", "1.10.0"]);
        assert_eq!(
            selected("{ at_least = '1.5.0', below = '1.10.0' }"),
            ["1.5.0"]
        );
        assert_eq!(selected("'1.5'"), ["1.5.0"]);
        assert_eq!(selected("'dev'"), ["dev"]);
    }

    #[test]
    fn ranges_intersect_only_if_they_share_a_version() {
        let old = range("{ below = '1.5.0' }").unwrap();
        for (other, expected) in [
            ("{ below = '1.0' }", true),
            ("'1.4.0'", true),
            ("{ at_least = '1.5.0' }", false),
        ] {
            assert_eq!(old.intersects(&range(other).unwrap()), expected, "{other}");
        }
    }

    #[test]
    fn invalid_versions_get_a_remedy() {
        for (written, expected) in [
            ("'<1.5.0'", "{ below = \"1.5.0\" }"),
            ("1.5", "neither a version nor a range"),
            ("{}", "has no bound"),
            ("{ below = 'next' }", "has no order"),
            ("{ at_least = '1.10', below = '1.9' }", "is empty"),
        ] {
            let error = range(written).unwrap_err().to_string();
            assert!(error.contains(expected), "{written}: {error}");
        }
    }
}
