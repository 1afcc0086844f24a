//! Describes a fault rule in words: what happens, with its main parameter, and to which requests or
//! nodes.

use std::time::Duration;

use results::{Micros, describe_offset, grouped, pluralize};

use super::FaultSite;
use super::catalog::Fault;
use super::catalog::{
    Bit, Clock, Cut, Disk, Document, Fetch, K3s, Manifest, Nginx, Operation, Problem, ResponsePart,
    RetryAfter, Snapshot, Task, TaskPhase, Tls,
};
use super::pattern::Pattern;
use super::rule::FaultRule;
use crate::fault::pattern::NamePatterns;
use crate::format::validation::sanitize;
use crate::setup::node::Cost;

/// Longer lists of names are abbreviated.
const NAMES_MAX: usize = 3;

impl FaultRule {
    /// Only the effect, which several rules may share: `HTTP 426 protocol_too_old`. Names are in
    /// backticks.
    pub fn summary(&self) -> String {
        match &self.fault {
            Fault::Problem(problem) => status_and_code(problem),
            fault => effect(fault),
        }
    }

    /// The rule's effect and selection, without its name and duration:
    /// `HTTP 426 protocol_too_old on sync requests`. Names are in backticks.
    pub fn description(&self) -> String {
        let when = &self.when;
        let mut text = effect(&self.fault);
        if let Some(endpoint) = when.endpoint {
            text += &format!(" on {} requests", endpoint.label());
        }
        if let Some(step) = &when.step {
            text += &format!(" in step `{step}`");
        }

        let labels = when
            .label
            .iter()
            .flatten()
            .map(|(key, value)| format!("{key}={value}"));
        let targets = [
            when.share.map(|it| format!("about {it} of the agents")),
            when.agent.as_ref().map(|it| format!("agent `{it}`")),
            when.agent_version.as_ref().map(ToString::to_string),
            when.population
                .as_ref()
                .map(|it| format!("population `{it}`")),
            when.node.as_ref().map(|it| patterns("node", it)),
            when.label
                .is_some()
                .then(|| format!("nodes labelled {}", list(labels.collect()))),
            when.cluster.as_ref().map(|it| patterns("cluster", it)),
        ];
        let targets: Vec<_> = targets.into_iter().flatten().collect();
        if !targets.is_empty() {
            text += &format!(" for {}", targets.join(" among "));
        }

        let event = match self.fault.site() {
            _ if matches!(self.fault, Fault::K3s(it) if it.precedes_operation()) => "operation",
            _ if matches!(self.fault, Fault::K3s(_)) => "new datastore",
            _ if matches!(self.fault, Fault::Nginx(_)) => "test",
            FaultSite::Task => "task",
            FaultSite::Fetch => "download",
            FaultSite::File => "write",
            FaultSite::Start => "boot",
            _ => "request",
        };
        let limits = [
            match (when.from.unwrap_or(1), when.to) {
                (1, None) => None,
                (from, None) => Some(format!("from {event} {from} on")),
                (from, Some(to)) if from == to => Some(format!("only {event} {from}")),
                (from, Some(to)) => Some(format!("{event}s {from} to {to}")),
            },
            when.every
                .filter(|it| *it > 1)
                .map(|it| format!("1 in {it} {event}s")),
            when.probability.map(|it| format!("with probability {it}")),
            self.times.map(|times| match times {
                1 => "once per agent".to_owned(),
                _ => format!("up to {} times per agent", grouped(times)),
            }),
            (!when.after.is_zero()).then(|| format!("starting after {}", span(when.after))),
        ];
        for limit in limits.into_iter().flatten() {
            text += &format!(", {limit}");
        }
        text
    }
}

fn effect(fault: &Fault) -> String {
    let fixed = match fault {
        Fault::Delay(cost) => return format!("delay of {}", delay(*cost)),
        Fault::BootDelay(cost) => return format!("boot delay of {}", delay(*cost)),
        Fault::Reset(at) => return format!("connection reset {}", position(*at)),
        Fault::Close(at) => return format!("connection closed {}", position(*at)),
        Fault::Hang(at) => return format!("connection stalled {}", position(*at)),
        Fault::Slow(slow) => {
            let part = match slow.part {
                ResponsePart::All => "response",
                ResponsePart::Head => "response headers",
                ResponsePart::Body => "response body",
            };
            let piece = pluralize(slow.bytes, "byte");
            let every = span(slow.every);
            return format!("slow {part} ({piece} every {every})");
        }
        Fault::FlipBit(Bit::OfByte(byte)) => return format!("flipped bit in response byte {byte}"),
        Fault::FlipBit(Bit::Behind(share)) => {
            return format!("flipped bit after {share} of the response");
        }
        Fault::Framing(it) => return format!("invalid HTTP response (`{}`)", it.word()),
        Fault::Http(it) => return format!("unusual but valid HTTP response (`{}`)", it.word()),
        Fault::Json(it) => return format!("altered response JSON (`{}`)", it.word()),
        Fault::Problem(it) => return problem(it),
        Fault::Page(status) => return format!("HTTP {status} from a proxy"),
        Fault::Redirect(it) => return format!("HTTP {} redirect", it.status),
        Fault::ContentType(it) if it.is_empty() => "response without Content-Type",
        Fault::ContentType(it) => return format!("response with Content-Type `{}`", sanitize(it)),
        Fault::Clock(it) => return format!("portal clock {}", clock(it)),
        Fault::NodeClock(it) => return format!("node clock {}", clock(it)),
        Fault::DateOffsetMs(ms) => return format!("Date header {}", describe_offset(*ms)),
        Fault::FlipBit(Bit::Anywhere) => "flipped bit in a random response byte",
        Fault::Refuse => "portal refuses connections",
        Fault::Revoke => "agent revoked",
        Fault::Pause => "response withheld",
        Fault::Partition => "portal unreachable",
        Fault::ApiDown => "Kubernetes API down",
        Fault::Unhealthy => "workloads unavailable after booting a new image",
        Fault::Tls(Tls::Expired) => "expired TLS certificate",
        Fault::Tls(Tls::NotYetValid) => "TLS certificate not yet valid",
        Fault::Tls(Tls::OtherName) => "TLS certificate for another name",
        Fault::Tls(Tls::UnknownAuthority) => "TLS certificate from an unknown CA",
        Fault::Tls(Tls::Closed) => "connection closed during the TLS handshake",
        Fault::Tls(Tls::Plain) => "plain HTTP on the TLS port",
        Fault::Document(Document::Stale) => "document with an older generation",
        Fault::Document(Document::Ahead) => "document with a future generation",
        Fault::Document(Document::Foreign) => "another cluster's document",
        Fault::Document(Document::ClearSecret) => "document with a plaintext secret",
        Fault::Document(Document::OtherKey) => "document with a secret sealed to another key",
        Fault::Document(Document::UnknownAddon) => "document with an unknown add-on",
        Fault::Operation(Operation::Again) => "finished operation assigned again",
        Fault::Operation(Operation::Second) => "second operation assigned while one is running",
        Fault::Operation(Operation::Withdrawn) => "running operation withdrawn",
        Fault::Operation(Operation::Unknown) => "operation of an unknown kind",
        Fault::Operation(Operation::WeakKey) => "access request with a weak key",
        Fault::Manifest(Manifest::OtherKey) => "manifest signed by an unknown key",
        Fault::Manifest(Manifest::Tampered) => "tampered manifest",
        Fault::Manifest(Manifest::OtherVersion) => "manifest of another release",
        Fault::Snapshot(Snapshot::FlappingTag) => "snapshot with a new ETag every time",
        Fault::Snapshot(Snapshot::OddTag) => "snapshot with punctuation in its ETag",
        Fault::Snapshot(Snapshot::WeakTag) => "snapshot with a weak ETag",
        Fault::Snapshot(Snapshot::NoNginx) => "snapshot without the nginx section",
        Fault::Snapshot(Snapshot::OtherSite) => "another site's snapshot",
        Fault::Task(Task::Fails) => "node task fails",
        Fault::Task(Task::Repeats) => "node task runs twice",
        Fault::Nginx(Nginx::TestFails) => "`nginx -t` fails",
        Fault::K3s(K3s::WorkloadsNeverReady) => "workloads never become ready with a new datastore",
        Fault::K3s(K3s::CorruptDatastore) => "corrupt datastore before a restore or rejoin",
        Fault::K3s(K3s::SeparateCluster) => "separate etcd cluster before a rejoin",
        Fault::K3s(K3s::OthersStopped) => "k3s stopped on the other servers before a restore",
        Fault::K3s(K3s::ExitsAfterReady) => "k3s exits after it is ready with a new datastore",
        Fault::K3s(K3s::FailsAtNextStart) => "k3s fails at its second start with a new datastore",
        Fault::Crash(TaskPhase::Before) => "power loss before a task",
        Fault::Crash(TaskPhase::Inside) => "power loss during a task",
        Fault::Crash(TaskPhase::After) => "power loss after a task",
        Fault::Fetch(Fetch::OtherHash) => "download with the wrong SHA-256",
        Fault::Disk(Disk::Full) => "disk full",
        Fault::Disk(Disk::ReadOnly) => "disk read-only",
    };
    fixed.to_owned()
}

fn status_and_code(problem: &Problem) -> String {
    format!("HTTP {} {}", problem.code.status(), problem.code.as_str())
}

fn problem(problem: &Problem) -> String {
    let details = [
        problem.release.as_ref().map(|it| format!("release {it}")),
        problem
            .retry_after
            .as_ref()
            .map(|retry_after| match retry_after {
                RetryAfter::Lines(lines) if lines.is_empty() => "no Retry-After".to_owned(),
                RetryAfter::Lines(lines) => format!("Retry-After {}", list(lines.clone())),
                RetryAfter::Date(..) => "Retry-After as a date".to_owned(),
            }),
        (problem.portal_time_offset_ms != 0).then(|| {
            format!(
                "portal time {}",
                describe_offset(problem.portal_time_offset_ms)
            )
        }),
        problem.empty.then(|| "no body".to_owned()),
    ];
    let details: Vec<_> = details.into_iter().flatten().collect();
    let response = status_and_code(problem);
    if details.is_empty() {
        response
    } else {
        format!("{response} ({})", details.join(", "))
    }
}

fn delay(cost: Cost) -> String {
    match cost {
        Cost::Fixed(duration) => span(duration),
        Cost::Uniform { from, to } => format!("{} to {}", span(from), span(to)),
        Cost::Normal(quantiles) | Cost::LogNormal(quantiles) => {
            let median = span(quantiles.median);
            let p99 = span(quantiles.p99);
            format!("about {median} (p99 {p99})")
        }
    }
}

fn position(cut: Cut) -> String {
    match cut {
        Cut::Before => "before processing".to_owned(),
        Cut::After => "after processing".to_owned(),
        Cut::Anywhere => "at a random point of the response".to_owned(),
        Cut::Byte(count) => format!("after {} of the response", pluralize(count, "byte")),
        Cut::Part(share) => format!("after {share} of the response"),
    }
}

/// A duration in a sentence, in the same form as the times of a run.
fn span(duration: Duration) -> String {
    Micros::from(duration).format_elapsed()
}

fn clock(clock: &Clock) -> String {
    match (clock.offset_ms, clock.drift_ppm) {
        (ms, 0) => describe_offset(ms),
        (0, ppm) => drift(ppm),
        (ms, ppm) => format!("{} and {}", describe_offset(ms), drift(ppm)),
    }
}

/// Uses the shortest period in which the clock gains or loses a second.
fn drift(ppm: i64) -> String {
    let change = |seconds: u64| Micros(ppm.unsigned_abs().saturating_mul(seconds));
    let (period, seconds) = [("second", 1), ("minute", 60), ("hour", 3_600)]
        .into_iter()
        .find(|(_, seconds)| change(*seconds) >= Micros::from_seconds(1))
        .unwrap_or(("day", 86_400));
    let verb = if ppm < 0 { "losing" } else { "gaining" };
    format!("{verb} {} per {period}", change(seconds))
}

fn patterns(noun: &str, patterns: &NamePatterns) -> String {
    let names = patterns.0.iter().map(Pattern::text);
    let plural = if patterns.count() == Some(1) { "" } else { "s" };
    format!("{noun}{plural} {}", list(names.collect()))
}

fn list(names: Vec<String>) -> String {
    let shown = names.iter().take(NAMES_MAX);
    let shown: Vec<_> = shown.map(|it| format!("`{}`", sanitize(it))).collect();
    match names.len() - shown.len() {
        0 => shown.join(", "),
        more => format!("{} and {more} more", shown.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use crate::fault::rule::Injection;

    #[test]
    fn describes_effect_and_selection() {
        let rows = [
            (
                "fault.problem.code = 'protocol_too_old'\nwhen.endpoint = 'sync'",
                "HTTP 426 protocol_too_old on sync requests",
            ),
            (
                "fault.problem = { code = 'too_many_requests', retry_after = '7', empty = true }\ntimes = 1",
                "HTTP 429 too_many_requests (Retry-After `7`, no body), once per agent",
            ),
            (
                "fault = 'refuse'\nwhen.after = '5s'",
                "portal refuses connections, starting after 5 s",
            ),
            (
                "fault.page = 502\nwhen = { share = 0.5, node = 'a-*', probability = 0.1 }",
                "HTTP 502 from a proxy for about 50 % of the agents among nodes `a-*`, with probability 10 %",
            ),
            (
                "fault.delay.uniform = ['1s', '90s']\nwhen = { from = 2, to = 9, every = 3 }",
                "delay of 1 s to 90 s, requests 2 to 9, 1 in 3 requests",
            ),
            (
                "fault.reset.byte = 1\nwhen.cluster = ['a', 'b', 'c#', 'd', 'e']",
                "connection reset after 1 byte of the response for clusters `a`, `b`, `c#` and 2 more",
            ),
            (
                "fault.node_clock = { offset_ms = -90000, drift_ppm = 50 }\nwhen.node = 'a-1'",
                "node clock 90 s behind and gaining 4.32 s per day for node `a-1`",
            ),
            (
                "fault.node_clock.drift_ppm = 5000000",
                "node clock gaining 5 s per second",
            ),
            (
                "fault.clock.drift_ppm = -100000",
                "portal clock losing 6 s per minute",
            ),
            (
                "fault.disk = 'full'\nwhen.from = 3\ntimes = 2",
                "disk full, from write 3 on, up to 2 times per agent",
            ),
        ];
        for (rule, expected) in rows {
            let rule = Injection::parse("rule", &format!("name = 'x'\n{rule}"))
                .unwrap()
                .rule;
            assert_eq!(rule.description(), expected);
            assert_eq!(rule.text(), format!("fault `x`: {expected}, for 10 min"));
        }
    }

    #[test]
    fn names_cannot_control_a_terminal() {
        let rule = "name = 'x'\nfault = 'pause'\nwhen.node = \"a\\u001b[2J\"";
        let text = Injection::parse("rule", rule).unwrap().rule.description();
        assert!(text.contains("[2J") && !text.contains('\u{1b}'), "{text}");
    }
}
