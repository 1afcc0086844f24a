//! The user's own checks on responses: the `[[check]]` tables of a scenario, and their expressions.

mod arguments;
mod compare;
mod error;
mod evaluate;
mod methods;
mod names;
mod syntax;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use minijinja::Value;
use minijinja::value::{Enumerator, Object, Serde};
use protocol::endpoint::Endpoint;
use results::invariant::Invariant;
use results::{Bound, CheckCounts, Evaluation, Quantity, Verdict, ViolationDetails};

use self::evaluate::is_true;
use self::syntax::{ExpressionError, Node, Parser};
use crate::format::form::leaf::Name;
use crate::format::form::{Located, Reader, Slot, form};
use crate::format::validation::sanitize;
use crate::setup::share::Share;

const CHECKS_MAX: usize = 50;
const EXPRESSION_CHARS_MAX: usize = 1_000;
/// Keeps a rounding error from raising the required count: 0.7 of 10 responses are 7, not 8.
const ROUNDING_TOLERANCE: f64 = 1e-9;
/// Shown in place of the period if a check has no data.
const NOTHING_SELECTED: &str = "it selected no response; only the simulated agents of a live run are checked, \
    so use `loadgen run`, or widen its `endpoint` and `when`";

form! {
    /// A check on the responses of a live run (docs/response-checks.md).
    pub(crate) struct RawCheck {
        /// A name that is unique in the scenario.
        name: Name, required;
        /// The endpoint whose responses are checked. Default: all.
        endpoint: Endpoint, optional;
        /// An expression that selects responses, such as "status == 200". Default: all, including
        /// errors.
        when: String, optional;
        /// A minijinja expression that must be true. It can use status, headers, body, text,
        /// request, endpoint, node and cluster.
        that: String, required;
        /// The share of the responses that must pass, among those selected. Default 1.
        at_least: Share, optional;
        /// Whether the run can pass if no response was selected. Default false.
        allow_empty: bool, optional;
    }
}

/// A validated `[[check]]` table.
#[derive(Debug, Clone, PartialEq)]
pub struct ResponseCheck {
    pub name: String,
    endpoint: Option<Endpoint>,
    when: Option<String>,
    that: String,
    at_least: Share,
    pub allow_empty: bool,
}

pub(crate) fn parse_checks(
    raw: Slot<Vec<Located<RawCheck>>>,
    reader: &mut Reader,
) -> Option<Vec<ResponseCheck>> {
    if let Some(list) = raw.valid().filter(|it| it.value.len() > CHECKS_MAX) {
        reader.report_at(list, format!("has more than {CHECKS_MAX} checks"), None);
        return None;
    }
    let mut names = BTreeSet::new();
    let parse = |Located { value: raw, .. }: Located<RawCheck>| {
        if let Some(name) = raw.name.valid() {
            if Invariant::from_name(&name.value.0).is_some() {
                reader.report_at(name, "is the name of an invariant; choose another", None);
            } else if !names.insert(name.value.0.clone()) {
                reader.report_at(
                    name,
                    format!("there are two checks `{}`", name.value.0),
                    None,
                );
            }
        }
        if let Some(share) = raw.at_least.valid().filter(|it| it.value.get() == 0.0) {
            reader.report_at(share, "must be above 0, or the check cannot fail", None);
        }
        for expression in raw.when.valid().into_iter().chain(raw.that.valid()) {
            validate(expression, reader);
        }
        Some(ResponseCheck {
            name: raw.name.value()?.0,
            endpoint: raw.endpoint.optional()?,
            when: raw.when.optional()?,
            that: raw.that.value()?,
            at_least: raw.at_least.or(Share::ALL)?,
            allow_empty: raw.allow_empty.or(false)?,
        })
    };
    // All checks are parsed before the first failure is returned, so that every error is reported.
    let checks: Vec<_> = raw.or(Vec::new())?.into_iter().map(parse).collect();
    checks.into_iter().collect()
}

fn validate(source: &Located<String>, reader: &mut Reader) {
    if source.value.chars().count() > EXPRESSION_CHARS_MAX {
        let message = format!("is longer than {EXPRESSION_CHARS_MAX} characters; split the check");
        return reader.report_at(source, message, None);
    }
    match Parser::default().parse(&source.value) {
        Ok(_) => {}
        Err(ExpressionError::UnknownName { kind, name, known }) => {
            reader.report_unknown(source, kind, &sanitize(&name), known);
        }
        Err(ExpressionError::Other(message)) => reader.report_at(source, message, None),
    }
}

impl ResponseCheck {
    /// A description, such as ``check `json`: all `sync` responses satisfy `status == 200` ``.
    pub fn text(&self) -> String {
        let code = |source: &str| source.split_whitespace().collect::<Vec<_>>().join(" ");
        let share = if self.tolerates_failures() {
            format!("at least {} of the", Quantity::Share(self.at_least.get()))
        } else {
            "all".to_owned()
        };
        let endpoint = self.endpoint.map(|it| format!("{it} "));
        let when = self.when.as_ref().map(|it| format!(" with `{}`", code(it)));
        protocol::text::escape_controls(&format!(
            "check `{}`: {share} {}responses{} satisfy `{}`",
            self.name,
            endpoint.unwrap_or_default(),
            when.unwrap_or_default(),
            code(&self.that)
        ))
    }

    /// Whether the check can still pass after one failure.
    pub fn tolerates_failures(&self) -> bool {
        self.at_least.get() < 1.0
    }

    pub fn evaluate(&self, counts: Option<&CheckCounts>) -> Evaluation {
        let counts = counts.cloned().unwrap_or_default();
        let total = counts.passed.saturating_add(counts.failed);
        let required = (self.at_least.get() * total as f64 - ROUNDING_TOLERANCE).ceil() as u64;
        let bound = Bound::AtLeast(Quantity::Count(required));
        let figure = (total > 0).then_some(Quantity::Count(counts.passed));
        let verdict = bound.verdict(figure);
        let first = counts.first_failure.filter(|_| verdict == Verdict::Fail);
        let period = if total == 0 {
            NOTHING_SELECTED
        } else {
            "whole run"
        };
        Evaluation {
            text: self.text(),
            verdict,
            figure,
            of: figure.map(|_| total),
            bound,
            place: period.to_owned(),
            broke: first.and_then(|(at, agent, cause)| {
                Some(ViolationDetails::new(Some(at), (vec![agent], 1))?.with_cause(Some(cause)))
            }),
            measured: None,
        }
    }
}

/// A response as it was on the wire, with its request.
pub struct CheckedResponse<'a> {
    pub endpoint: Endpoint,
    pub status: u16,
    /// With names in lower case.
    pub headers: Vec<(&'a str, &'a [u8])>,
    pub body: &'a [u8],
    pub request: &'a [u8],
    pub node: &'a str,
    pub cluster: &'a str,
}

impl CheckedResponse<'_> {
    fn variable(&self, name: &str) -> Value {
        let json = |body| match serde_json::from_slice::<serde_json::Value>(body) {
            Ok(json) => Value::from(Serde(&json)),
            Err(_) => Value::UNDEFINED,
        };
        match name {
            "status" => self.status.into(),
            "headers" => {
                let mut headers = BTreeMap::<&str, Vec<_>>::new();
                for (name, value) in &self.headers {
                    let value = String::from_utf8_lossy(value);
                    headers.entry(name).or_default().push(value);
                }
                let joined = headers
                    .into_iter()
                    .map(|(name, it)| (name.to_owned(), it.join(", ").into()));
                Value::from_object(Headers(joined.collect()))
            }
            "body" => json(self.body),
            "text" => String::from_utf8_lossy(self.body).into_owned().into(),
            "request" => json(self.request),
            "endpoint" => self.endpoint.label().into(),
            "node" => self.node.into(),
            _ => self.cluster.into(),
        }
    }
}

/// Headers by name in lower case. A lookup ignores case, and accepts `_` for `-`.
#[derive(Debug)]
struct Headers(BTreeMap<String, Value>);

impl Object for Headers {
    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        let name = key.as_str()?.to_ascii_lowercase();
        self.0
            .get(&name)
            .or_else(|| self.0.get(&name.replace('_', "-")))
            .cloned()
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        Enumerator::Values(self.0.keys().map(|it| it.as_str().into()).collect())
    }
}

/// The checks of a scenario, ready to run.
#[derive(Debug)]
pub struct CompiledChecks(Vec<Compiled>);

#[derive(Debug)]
struct Compiled {
    name: String,
    endpoint: Option<Endpoint>,
    when: Option<Node>,
    that: Node,
    /// Only these are computed, so that a check on the status does not parse the body.
    variables: BTreeSet<&'static str>,
    names: BTreeSet<String>,
}

impl CompiledChecks {
    pub fn new(checks: &[ResponseCheck]) -> Self {
        let compile = |check: &ResponseCheck| {
            let mut parser = Parser::default();
            let mut parse = |source: &String| {
                parser
                    .parse(source)
                    .expect("expressions are validated when the scenario is parsed")
            };
            let when = check.when.as_ref().map(&mut parse);
            let that = parse(&check.that);
            Compiled {
                name: check.name.clone(),
                endpoint: check.endpoint,
                variables: parser.variables,
                names: parser.names,
                when,
                that,
            }
        };
        Self(checks.iter().map(compile).collect())
    }

    /// The strings in all expressions, which include the names of the headers and fields that they
    /// read.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.0.iter().flat_map(|it| &it.names).map(String::as_str)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The name of each check that selects the response, with the cause if it fails. A cause never
    /// quotes the response.
    pub fn run(&self, response: &CheckedResponse<'_>) -> Vec<(&str, Result<(), String>)> {
        let checks = || {
            self.0
                .iter()
                .filter(|it| it.endpoint.is_none_or(|it| it == response.endpoint))
        };
        let used: BTreeSet<_> = checks()
            .flat_map(|it| it.variables.iter().copied())
            .collect();
        let context: BTreeMap<_, _> = used
            .into_iter()
            .map(|it| (it, response.variable(it)))
            .collect();
        let outcomes = checks().filter_map(|check| {
            let outcome = match check.when.as_ref().map(|it| is_true(it, &context)) {
                Some(Ok(false)) => return None,
                Some(Err(cause)) => Err(format!("`when` {cause}")),
                Some(Ok(true)) | None => match is_true(&check.that, &context) {
                    Ok(true) => Ok(()),
                    Ok(false) => Err("`that` is false".to_owned()),
                    Err(cause) => Err(format!("`that` {cause}")),
                },
            };
            let status = response.status;
            let endpoint = response.endpoint;
            let locate = |cause| format!("for an HTTP {status} response to {endpoint}, {cause}");
            Some((check.name.as_str(), outcome.map_err(locate)))
        });
        outcomes.collect()
    }
}

#[cfg(test)]
mod tests {
    use crate::scenario::validated::Scenario;

    use super::*;

    fn parse(
        check: &str,
    ) -> Result<Vec<ResponseCheck>, crate::format::validation::ValidationErrors> {
        let text = format!(
            "name = 's'\nduration = '1m'\npopulation = [{{ name = 'n', count = 1 }}]\n\
             expect = [{{ enrolled = {{ exactly = 'all' }} }}]\n[[check]]\nname = 'c'\n{check}"
        );
        let scenario = Scenario::parse("s", &text);
        scenario.map(|it| it.checks)
    }

    #[test]
    fn expressions_see_status_headers_and_bodies() {
        let response = CheckedResponse {
            endpoint: Endpoint::Sync,
            status: 200,
            headers: vec![("vary", b"a"), ("vary", b"b")],
            body: br#"{"desired": {"generation": 2, "name": "hunter2"}, "operation": null}"#,
            request: br#"{"node_name": "n1", "version": "1.10.0-rc.1", "ratio": "1.10"}"#,
            node: "n1",
            cluster: "c1",
        };
        for (check, expected) in [
            (
                "that = 'status == 200 and headers.vary == \"a, b\"'",
                "pass",
            ),
            (
                "that = 'body.operation is none and request.node_name == node'",
                "pass",
            ),
            (
                "that = '\"desired\" in text and headers.etag is undefined'",
                "pass",
            ),
            (
                "that = 'status == 1'\nwhen = 'status >= 500'",
                "not selected",
            ),
            ("that = 'status == 1'\nendpoint = 'enroll'", "not selected"),
            ("that = 'body.desired.generation > 2'", "`that` is false"),
            ("that = 'body.desired.typo != 1'", "missing field"),
            (
                "that = 'status == 200'\nwhen = 'body.typo == 1'",
                "`when` uses a missing",
            ),
            ("that = 'body.desired.name'", "instead of true or false"),
            (
                "that = 'body.desired.name | int > 0'",
                "cannot be evaluated",
            ),
            ("that = '(text * 1000000) | length > 0'", "cost limit"),
            ("that = \"'Vary' not in headers.keys()\"", "`that` is false"),
            ("that = \"'VARY' is in (headers | list | sort)\"", "pass"),
            ("that = \"'A, B' not in headers.values()\"", "pass"),
            (
                "that = \"endpoint in ['sync', 'enroll'] and endpoint.startswith('sy')\"",
                "pass",
            ),
            (
                "that = \"request.version > '1.9.0' and request.version < 'v1.10.0'\"",
                "pass",
            ),
            ("that = \"request.version < '1.9'\"", "`that` is false"),
            ("that = \"request.ratio < '1.9'\"", "orders numbers as text"),
            (
                "that = \"[request.version, '1.9.0'] | max == '1.9.0'\"",
                "sorts numbers or versions as text",
            ),
            (
                "that = \"[request.version, '1.11.0'] | max == '1.11.0'\"",
                "pass",
            ),
        ] {
            let checks = CompiledChecks::new(&parse(check).unwrap());
            let outcome = match checks.run(&response).pop() {
                None => "not selected".to_owned(),
                Some((_, Ok(()))) => "pass".to_owned(),
                Some((_, Err(cause))) => cause,
            };
            assert!(
                outcome.contains(expected) && !outcome.contains("hunter2"),
                "{check}: {outcome}"
            );
        }
    }

    #[test]
    fn invalid_checks_are_reported_before_the_run() {
        for (check, expected) in [
            ("that = 'status = 200'", "not a valid expression"),
            ("that = ''", "not a valid expression"),
            ("that = 'staus == 200'", "no variable `staus`"),
            ("that = 'body.a.b | lenght > 0'", "lenght"),
            ("that = \"endpoint not in ['synk']\"", "no endpoint `synk`"),
            ("that = \"'Sync' != endpoint\"", "no endpoint `Sync`"),
            (
                "that = \"not endpoint.startswith('synk')\"",
                "false for every endpoint",
            ),
            (
                "that = \"endpoint | upper != 'sync'\"",
                "true for every endpoint",
            ),
            (
                "that = \"headers | select('eq', 'Server') | list == []\"",
                "in lower case",
            ),
            (
                "that = \"['Server', 'a'] not in headers.items()\"",
                "in lower case",
            ),
            (
                "that = \"'Server' not in headers.keys() | join(',')\"",
                "in lower case",
            ),
            ("that = 'true'", "does not depend on the response"),
            ("that = 'status == 200'\nat_least = 0", "cannot fail"),
            (
                "that = 'status > 0'\n[[check]]\nname = 'c'\nthat = 'status > 0'",
                "two checks",
            ),
        ] {
            let error = parse(check).unwrap_err().to_string();
            assert!(error.contains(expected), "{check}: {error}");
        }
    }

    #[test]
    fn share_decides_the_verdict() {
        let check = parse("that = 'status == 200'\nat_least = 0.7")
            .unwrap()
            .remove(0);
        for (passed, failed, verdict) in [
            (7, 3, Verdict::Pass),
            (69, 30, Verdict::Fail),
            (0, 0, Verdict::NoData),
        ] {
            let counts = CheckCounts {
                passed,
                failed,
                first_failure: None,
            };
            assert_eq!(check.evaluate(Some(&counts)).verdict, verdict);
        }
    }
}
