//! The terms of k6, Toxiproxy and similar tools, each with our form.
//!
//! They are not accepted, because their units or their meaning differ from ours. Their errors show
//! what to write.

use serde_json::Value;
use toml::de::DeValue;

use super::notation::Notation;
use super::schema::{is_percentile_limit, is_rule};
use super::walk::{Field, Forms, Walk, path_of};
use crate::format::form::Node;
use crate::format::form::leaf::read_duration;
use crate::format::validation::Suggestion;

pub(super) struct Term {
    /// Separated by spaces, in lower case and without hyphens or underscores.
    words: &'static str,
    /// Our form in TOML.
    example: &'static str,
    /// Continues the sentence "write EXAMPLE".
    purpose: &'static str,
}

const fn term(words: &'static str, example: &'static str, purpose: &'static str) -> Term {
    Term {
        words,
        example,
        purpose,
    }
}

impl Term {
    /// Whether our form is an HTTP status.
    pub(super) fn is_status(&self) -> bool {
        self.example
            .trim_start_matches("fault = ")
            .parse::<u16>()
            .is_ok()
    }

    pub(super) fn suggestion(&self, notation: Notation) -> Suggestion {
        Suggestion::Write(format!("{} {}", notation.show(self.example), self.purpose))
    }
}

pub(super) fn find_term(terms: &'static [Term], written: &str) -> Option<&'static Term> {
    // k6 selects with tags, as in `http_req_duration{status:200}`.
    let name = written.split('{').next()?;
    terms.iter().find(|term| has_word(term.words, name))
}

fn has_word(words: &str, written: &str) -> bool {
    let name = written.replace(['-', '_'], "").to_ascii_lowercase();
    words.split(' ').any(|word| word == name)
}

/// Names of faults.
#[rustfmt::skip]
pub(super) const FAULTS: &[Term] = &[
    term("latency lag sleep wait fixeddelay delayms latencyms fixeddelaymilliseconds", r#"fault = { delay = "200ms" }"#, "to delay each request"),
    term("jitter randomdelay", r#"fault = { delay = { uniform = ["150ms", "250ms"] } }"#, "for a delay that varies"),
    term("timeout timeouts blackhole stall freeze noresponse", r#"fault = { hang = "before" }"#, "for a request that gets no response"),
    term("resetpeer rst tcpreset connectionreset connreset econnreset abort disconnect", r#"fault = { reset = "before" }"#, "to reset the connection"),
    term("drop loss packetloss flaky", r#"fault = { reset = "after" }, when = { probability = "10%" }"#, "to lose some responses"),
    term("down disable disabled outage offline refused connectionrefused econnrefused", r#"fault = "refuse", lasts = "30s""#, "to close the portal's port"),
    term("bandwidth throttle rate slicer trickle slowbody slowread", r#"fault = { slow = { bytes = 1000, every = "100ms" } }"#, "to send responses in pieces, here at 10 kB/s"),
    term("limitdata truncate truncated partial", "fault = { close = { byte = 100 } }", "to close the connection within the response"),
    term("slowclose", r#"fault = { hang = "after" }"#, "to keep the connection open without a response"),
    term("eof emptyresponse", r#"fault = { close = "after" }"#, "to close the connection without a response"),
    term("corrupt garbage malformed", r#"fault = { flip_bit = "anywhere" }"#, "to corrupt responses"),
    term("badjson invalidjson malformedjson", r#"fault = { json = "half" }"#, "for invalid JSON"),
    term("ratelimit ratelimited retryafter", r#"fault = { problem = { code = 429, retry_after = "30s" } }"#, "for a rate limit"),
    term("5xx error errors fail failure code status statuscode httperror httpstatus unavailable serviceunavailable servererror", "fault = 503", "for a server error"),
    term("4xx badrequest", "fault = 400", "for a client error"),
    term("badgateway", "fault = 502", "for a proxy's error page"),
    term("gatewaytimeout", "fault = 504", "for a proxy's error page"),
    term("forbidden", "fault = 403", "for a proxy's error page"),
    term("upgraderequired tooold", "fault = 426", "to reject the agent as too old"),
    term("unauthorized", r#"fault = "bad_signature""#, "for one of the errors with status 401"),
    term("skew clockskew clockoffset timeskew time offset", r#"fault = { clock = "5m" }"#, "to shift the portal's clock"),
    term("drift clockdrift", "fault = { clock = { drift_ppm = 1000 } }", "to let the portal's clock drift"),
    term("reboot restart kill powercut poweroff powerloss", r#"fault = { crash = "before" }"#, "to cut a node's power at its next task; the step `do.crash` does so at a given time"),
    term("ssl cert certificate badcert expiredcert certexpired", r#"fault = { tls = "expired" }"#, "for a TLS error"),
];

/// Keys of a rule and of its `when`.
#[rustfmt::skip]
const RULE_KEYS: &[Term] = &[
    term("toxicity probability chance percent percentage rate ratio", r#"when = { probability = "30%" }"#, "to affect a share of the requests"),
    term("share agents vus", r#"when = { share = "30%" }"#, "to affect a share of the agents"),
    term("duration for ttl expires until end stop length last lasting", r#"lasts = "30s""#, "for the time that the rule is active"),
    term("enabled active", r#"lasts = "until_cleared""#, "for a rule that stays active until you clear it"),
    term("count limit max repeat", "times = 3", "to limit the injections per agent"),
    term("endpoint path url route method proxy match", r#"when = { endpoint = "sync" }"#, "to select requests"),
    term("node nodes host", r#"when = { node = "edge-*" }"#, "to select nodes"),
    term("stream upstream downstream direction", r#"fault = { reset = "after" }"#, "to cut a response; `before` cuts the request"),
    term("jitter", r#"fault = { delay = { uniform = ["150ms", "250ms"] } }"#, "for a delay that varies"),
    term("retryafter", r#"fault = { problem = { code = 429, retry_after = "30s" } }"#, "to set Retry-After"),
];

/// Words for the start of a fault. Its step has the time, not the rule.
const START_WORDS: &str = "at start starts starttime startat begin begins since time";

/// Keys at the top of a scenario, and of a population.
#[rustfmt::skip]
const SCENARIO_KEYS: &[Term] = &[
    term("vus vusmax maxvus preallocatedvus users agents clients concurrency replicas scenarios executor options", r#"population = [{ name = "nodes", count = 10 }]"#, "to set the number of agents"),
    term("stages ramp rampup startvus", r#"arrival = { ramp = { over = "30s" } }"#, "in a [[population]] to start its agents gradually"),
    term("thresholds threshold slo assert assertions", r#"expect = [{ latency = { endpoint = "sync", p95 = "200ms" } }]"#, "for a limit that decides the verdict"),
    term("iterations maxduration", r#"duration = "2m""#, "at the top; agents sync until the run ends"),
    term("rps rate sleep thinktime interval", "tempo = 0.2", "in a [[population]] for five times the real request rate"),
    term("faults fault toxics toxic inject chaos", r#"timeline = [{ at = "30s", do.inject = { name = "errors", fault = 503, lasts = "10s" } }]"#, "to inject a fault"),
    term("tags", r#"labels = { site = "fsn1" }"#, "in a [[population]]"),
    term("url baseurl host target", "--portal URL", "on the command line"),
    term("description", r#"about = "One sentence.""#, "at the top"),
];

/// Keys of a stage of an arrival.
#[rustfmt::skip]
const STAGE_KEYS: &[Term] = &[
    term("duration target vus", r#"stages = [{ over = "30s", count = 20 }]"#, "with the agents that each stage adds"),
];

/// Keys of a timeline step, and its actions.
#[rustfmt::skip]
const STEP_KEYS: &[Term] = &[
    term("fault toxic action type", r#"do.inject = { name = "errors", fault = 503, lasts = "10s" }"#, "to inject a fault"),
    term("duration lasts for", r#"do.inject = { name = "errors", fault = 503, lasts = "10s" }"#, "for a fault that ends"),
    term("updatedocument patchdocument editdocument modifydocument mergedocument", "do.change_document = { host.snapshot_retention = 7 }", "to change some settings of the current document"),
    term("start starts starttime startat begin begins from time after", r#"at = "30s""#, "for the time of the step"),
    term("reboot kill powercut poweroff powerloss powercycle shutdown rebootnode restartnode restartagent restartagents killagent killagents", r#"do.crash = { share = "10%" }"#, "to cut the power of nodes, which then reboot"),
    term("restart", r#"do.crash = { share = "10%" }"#, "to reboot nodes, or do.restart_portal = { with_data = true } for the portal"),
    term("rebootportal killportal crashportal restartserver", "do.restart_portal = { with_data = true }", "to restart the portal"),
    term("heal recover removefault endfault stopfault", r#"do.clear = "NAME""#, "to end a fault"),
];

/// Kinds of expectation.
#[rustfmt::skip]
const EXPECTATIONS: &[Term] = &[
    term("latency httpreqduration httpreqwaiting responsetime duration p50 p90 p95 p99", r#"latency = { endpoint = "sync", p95 = "200ms" }"#, "to limit the response time"),
    term("httpreqconnecting httpreqtlshandshaking", r#"latency = { of = "connect", p95 = "200ms" }"#, "to limit the time to connect"),
    term("httpreqfailed errorrate errors failed failures failurerate", r#"share = { endpoint = "sync", outcome = "error", at_most = "1%" }"#, "to limit the error rate"),
    term("share successrate success availability checks", r#"share = { endpoint = "sync", outcome = "success", at_least = "99%" }"#, "for a success rate"),
    term("throughput httpreqs rps rate", r#"throughput = { endpoint = "sync", at_least = 100 }"#, "for requests per second"),
    term("count requests iterations status", "count = { outcome = 503, at_most = 0 }", "to limit a number of requests"),
    term("enrolled vus", r#"enrolled = { exactly = "all" }"#, "for the number of agents"),
    term("syncdeficit droppediterations", r#"sync_deficit = { at_most = "2%" }"#, "to limit the missing syncs"),
    term("convergence", r#"convergence = { share = "100%", within = "30s" }"#, "for the time to apply a document"),
    term("recovery", r#"recovery = { after = "30s", within = "20s" }"#, "for the time to sync again"),
    term("abortonfail", "--abort-on-failure", "on the command line"),
];

/// Keys of a limit on a percentile.
#[rustfmt::skip]
const PERCENTILE_KEYS: &[Term] = &[
    term("avg average mean med median", r#"p50 = "200ms""#, "for the median; a mean cannot be limited"),
    term("max maximum", r#"p100 = "200ms""#, "for the slowest one, or p99 for a percentile"),
    term("threshold limit below under lt", r#"p99 = "200ms""#, "for a percentile and its limit"),
];

/// Keys of any table, by the key that they stand for.
const SYNONYMS: &[(&str, &[&str])] = &[
    (
        "at_least",
        &["min", "minimum", "above", "over", "gt", "gte"],
    ),
    (
        "at_most",
        &["max", "maximum", "below", "under", "lt", "lte", "limit"],
    ),
    ("exactly", &["equals", "eq", "is"]),
    ("outcome", &["status", "code"]),
    ("code", &["status"]),
    ("endpoint", &["path", "url", "route"]),
];

/// The path of a table without its indices, such as `population.arrival`.
fn kind_of(table: &Node<'_>) -> String {
    let keys = table
        .path
        .split('.')
        .filter_map(|key| key.split('[').next());
    keys.collect::<Vec<_>>().join(".")
}

/// Whether a table of this kind is the `when` of a rule.
fn is_selection(kind: &str) -> bool {
    matches!(kind, "when" | "timeline.do.inject.when")
}

impl Walk<'_> {
    fn how_to_start(&self) -> Suggestion {
        Suggestion::Write(match self.notation {
            Notation::FaultOption => "at=40s for the time at which the fault starts".to_owned(),
            Notation::Toml => r#"at = "40s" in the step, before `do`"#.to_owned(),
            Notation::Json | Notation::CommandLine => {
                let after = self.notation.show(r#"when = { after = "40s" }"#);
                format!("{after} to let the rule wait")
            }
        })
    }

    /// Shows our form for a known key whose text has another meaning, such as `from = "40s"` or
    /// `do = "reboot"`.
    pub(super) fn misused_key(&mut self, table: &Node<'_>, field: &Field<'_>) {
        let DeValue::String(text) = field.node.value else {
            return;
        };
        let kind = kind_of(table);
        let is_time = is_selection(&kind) && read_duration(text).is_ok();
        let term = |terms, word| find_term(terms, word).map(|it| it.suggestion(self.notation));
        let advice = match field.key {
            "from" if is_time => Some(("counts requests", self.how_to_start())),
            "to" if is_time => term(RULE_KEYS, "until").map(|it| ("counts requests", it)),
            "do" if kind == "timeline" => term(STEP_KEYS, text).map(|it| ("unknown action", it)),
            _ => None,
        };
        if let Some((message, suggestion)) = advice {
            self.advise(&field.node, message, suggestion);
        }
    }

    /// Shows our form for a key of `table` that is a known term, or that belongs in a nested table.
    pub(super) fn unknown_key(&mut self, table: &Node<'_>, field: &Field<'_>, schema: &Value) {
        let kind = kind_of(table);
        if (is_rule(schema) || is_selection(&kind)) && has_word(START_WORDS, field.key) {
            return self.advise(&field.at_key(), "unknown key", self.how_to_start());
        }
        if is_rule(schema) {
            return self.unknown_rule_key(table, field, schema);
        }
        let terms = match kind.trim_start_matches("timeline.do.inject.") {
            "" | "population" => SCENARIO_KEYS,
            "population.arrival.stages" | "population.arrival.ramp" => STAGE_KEYS,
            "timeline" | "timeline.do" => STEP_KEYS,
            "expect" => EXPECTATIONS,
            "when" => RULE_KEYS,
            _ if is_percentile_limit(schema) => PERCENTILE_KEYS,
            _ => &[],
        };
        let keys = Forms::of(schema).keys();
        let suggestion = find_term(terms, field.key).map(|term| term.suggestion(self.notation));
        let suggestion = suggestion.or_else(|| match kind.as_str() {
            "population" | "timeline" => nested_key(field.key, &keys),
            // It has synonyms of its own.
            "expect.each_agent" => None,
            _ => synonym(field.key, &keys),
        });
        if let Some(suggestion) = suggestion {
            // The term stands in for the required keys of its example.
            let is_in_example = |key: &&str| suggestion.to_string().contains(&format!("{key} = "));
            let missing = missing_keys(table, schema);
            let missing = missing.filter(|key| is_percentile_limit(schema) || is_in_example(key));
            let paths: Vec<_> = missing.map(|key| path_of(table, key)).collect();
            self.advise_instead_of(&paths, &field.at_key(), "unknown key", suggestion);
        }
    }

    fn unknown_rule_key(&mut self, rule: &Node<'_>, field: &Field<'_>, schema: &Value) {
        let faults = Forms::of(&schema["properties"]["fault"]);
        let is_fault = faults.keys().iter().any(|(key, _)| *key == field.key);
        let fault_name = match (field.key, field.node.value) {
            // Toxiproxy's `type` names the fault, and its `attributes` have the parameters.
            ("type" | "kind" | "toxic", DeValue::String(name)) => Some(name.as_ref()),
            ("status" | "code", _) => Some(self.written(&field.node.span)),
            (key, _) if is_fault || key == "latency" => Some(key),
            _ => None,
        };
        if let Some(name) = fault_name {
            let (_, mut suggestion) = self.explain_fault(name, None, &faults);
            if let Suggestion::DidYouMean(nearest) = &suggestion {
                (_, suggestion) = self.explain_fault(nearest, None, &faults);
            }
            let mut paths = vec![path_of(rule, "attributes")];
            if rule.value.get("fault").is_none() {
                paths.push(path_of(rule, "fault"));
            }
            self.advise_instead_of(&paths, &field.at_key(), "unknown key", suggestion);
            return;
        }
        let suggestion = find_term(RULE_KEYS, field.key).map(|term| term.suggestion(self.notation));
        let when = [("when", &schema["properties"]["when"])];
        if let Some(suggestion) = suggestion.or_else(|| nested_key(field.key, &when)) {
            self.advise(&field.at_key(), "unknown key", suggestion);
        }
    }

    /// Provides an example for a known key whose value has the wrong shape, such as
    /// `latency = "p(95)<200"`, or lacks a key.
    pub(super) fn add_example(&mut self, table: &Node<'_>, field: &Field<'_>, schema: &Value) {
        let example = match (kind_of(table).as_str(), field.key) {
            ("expect", key) => find_term(EXPECTATIONS, key).map(|term| term.example),
            ("population.arrival", "ramp") => Some(r#"ramp = { over = "30s" }"#),
            ("timeline.do", "inject") => Some(r#"inject = { name = "errors", fault = 503 }"#),
            ("timeline.do", "crash") => Some(r#"crash = { share = "10%" }"#),
            ("timeline.do", "revoke") => Some(r#"revoke = { share = "10%" }"#),
            _ => None,
        };
        let Some(example) = example else {
            return;
        };
        let node = &field.node;
        let paths = if node.value.is_table() {
            missing_keys(node, schema)
                .map(|key| path_of(node, key))
                .collect()
        } else {
            vec![node.path.clone()]
        };
        let examples = paths.into_iter().map(|path| (path, example.to_owned()));
        self.findings.examples.extend(examples);
    }
}

/// The required keys that `table` lacks.
fn missing_keys<'s>(table: &Node<'_>, schema: &'s Value) -> impl Iterator<Item = &'s str> {
    schema["required"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(Value::as_str)
        .filter(|key| table.value.get(*key).is_none())
}

/// Suggests `parent.key` if one of the `parents` has this key.
fn nested_key(key: &str, parents: &[(&str, &Value)]) -> Option<Suggestion> {
    let has_key = |schema| Forms::of(schema).keys().iter().any(|(it, _)| *it == key);
    let (parent, _) = parents.iter().find(|(_, schema)| has_key(schema))?;
    Some(Suggestion::DidYouMean(format!("{parent}.{key}")))
}

fn synonym(written: &str, keys: &[(&str, &Value)]) -> Option<Suggestion> {
    let is_known = |meant: &str| keys.iter().any(|(key, _)| *key == meant);
    let mut synonyms = SYNONYMS.iter();
    let (meant, _) = synonyms.find(|(meant, words)| words.contains(&written) && is_known(meant))?;
    Some(Suggestion::DidYouMean((*meant).to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fault::rule::Injection;
    use crate::scenario::validated::Scenario;

    #[test]
    fn examples_of_rules_work_in_toml_and_json() {
        for term in FAULTS.iter().chain(RULE_KEYS) {
            let mut keys = term.example.to_owned();
            if !keys.starts_with("fault") {
                keys += ", fault = 503";
            }
            let json = format!("{{\"name\": \"r\", {}}}", Notation::Json.show(&keys));
            let rule = Injection::from_json(&serde_json::from_str(&json).expect(&json));
            rule.expect(term.example);
        }
    }

    #[test]
    fn guessed_steps_show_our_form() {
        let parse = |step: &str| {
            let text = format!(
                "name = 's'\nduration = '1m'\npopulation = [{{ name = 'a', count = 1 }}]\n\
                 expect = [{{ enrolled.exactly = 'all' }}]\n[[timeline]]\nat = '1s'\n{step}"
            );
            Scenario::parse("s", &text)
        };
        let inject = |keys| format!("do.inject = {{ name = 'x', fault = 503, {keys} }}");
        for (step, expected) in [
            ("do.reboot = { share = '100%' }", "write do.crash = "),
            ("do.kill = { share = '100%' }", "write do.crash = "),
            ("do = 'reboot'", "write do.crash = "),
            ("do.restart = {}", "do.restart_portal"),
            (&inject("start = '9s'"), "write at = "),
            (&inject("when.from = '9s'"), "write at = "),
        ] {
            let error = parse(step).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
        parse(&inject("when = { from = 2, to = 3, after = '1s' }")).unwrap();
    }

    #[test]
    fn examples_of_expectations_and_steps_work() {
        let expectations = EXPECTATIONS.iter().map(|term| term.example);
        let expectations = expectations.filter(|example| !example.starts_with("--"));
        let mut text =
            "name = 's'\nduration = '1m'\npopulation = [{ name = 'a', count = 1 }]\n".to_owned();
        text += &format!("[[timeline]]\nat = '1s'\n{}\n", STEP_KEYS[0].example);
        for example in expectations {
            text += &format!("[[expect]]\n{example}\n");
        }
        Scenario::parse("s", &text).unwrap();
    }
}
