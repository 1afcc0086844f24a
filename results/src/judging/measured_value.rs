//! The one value that an expectation measured. Summaries, tables, charts, comparisons and JUnit
//! reports all show this, and so need not know the kinds of expectation.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::evaluation::{Bound, Quantity};
use crate::population::AgentName;

/// What an expectation measured, in the unit of its limit. For a deadline, this is a time, whereas
/// `figure` is the share of the agents that met it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct MeasuredValue {
    /// A short name that is unique in the run, such as `recovery` or `sync p95`. It does not depend
    /// on the scenario's parameters.
    pub name: String,
    pub value: Quantity,
    /// Whether the true value is higher, for example because an agent never recovered.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub is_lower_bound: bool,
    /// The limit as the scenario has it.
    pub limit: Bound,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub worst_agent: Option<AgentName>,
    /// The value in words, if it is not the `figure`, such as `the slowest took 3 min 58 s`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub text: Option<String>,
}

impl MeasuredValue {
    pub fn new(name: String, value: Quantity, limit: Bound) -> Self {
        Self {
            name,
            value,
            is_lower_bound: false,
            limit,
            worst_agent: None,
            text: None,
        }
    }

    /// Such as `3 min 58 s`, or `over 13 min` for a lower bound.
    pub fn shown(&self) -> String {
        let value = self.value.beside(self.limit);
        if self.is_lower_bound {
            format!("over {value}")
        } else {
            value
        }
    }

    /// The unformatted value. A lower bound starts with `>`, so that no program calculates with it.
    pub fn stored(&self) -> String {
        let prefix = if self.is_lower_bound { ">" } else { "" };
        format!("{prefix}{}", self.value.stored())
    }

    /// The name for programs, with the unit of [`Quantity::stored`], such as `sync_p95_us`.
    pub fn key(&self) -> String {
        let words = self.name.split(|it: char| !it.is_alphanumeric());
        let words = words.chain([self.value.stored_unit()]);
        let words: Vec<_> = words.filter(|word| !word.is_empty()).collect();
        words.join("_")
    }

    /// How much of its limit the value uses: above 1 if it exceeds it. It is zero for a value that
    /// equals its limit, because that is usually `all` or `none` and leaves no margin to watch.
    pub fn strain(&self) -> f64 {
        let value = self.value.number();
        let limit = self.limit.limit().number();
        match self.limit {
            _ if value == limit => 0.0,
            Bound::AtMost(_) => value / limit,
            Bound::AtLeast(_) => limit / value,
            Bound::Exactly(_) => f64::INFINITY,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Micros;

    fn time(name: &str, ms: u64, limit_ms: u64) -> MeasuredValue {
        let [value, limit] = [ms, limit_ms].map(|it| Quantity::Micros(Micros::from_ms(it)));
        MeasuredValue::new(name.to_owned(), value, Bound::AtMost(limit))
    }

    #[test]
    fn key_has_only_words_and_the_unit() {
        assert_eq!(time("sync p99.9 (old)", 1, 2).key(), "sync_p99_9_old_us");
    }

    #[test]
    fn failed_value_never_looks_like_its_limit() {
        assert_eq!(time("a", 270_200, 270_000).shown(), "270.2 s");
        assert_eq!(time("a", 269_800, 270_000).shown(), "4 min 30 s");
    }

    #[test]
    fn strain_exceeds_one_only_beyond_the_limit() {
        let strains = [50, 100, 200].map(|ms| time("a", ms, 100).strain());
        assert_eq!(strains, [0.5, 0.0, 2.0]);
    }
}
