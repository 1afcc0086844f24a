//! The words with which a summary shows an expectation.
//!
//! The text and the value of an evaluation cannot be improved, because they are JUnit names and
//! keys in declarations.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The parts of an expectation's line that differ from its stored text and value.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Caption {
    /// The index of the expectation.
    pub expectation: usize,
    /// What is required, such as `at least 10 % of the agents apply a new document within 15 s`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub requirement: Option<String>,
    /// A share of agents as a count, such as `15 of 20`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// The value with the words for what it counts, because a title need not say that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub measurement: Option<String>,
    /// The whole line of a `metric` expectation, whose unit the stored value may lack.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sentence: Option<String>,
}
