//! The scenario file as parsed, before validation across fields.
//!
//! The doc comments in the macros are the descriptions in the JSON Schema. The modules of the
//! validated types explain how a run uses the values.

use protocol::endpoint::Endpoint;
use protocol::id::{AddonName, AgentVersion, ReleaseVersion};
use protocol::pbx::operation::{OperationKind, Step};
use protocol::pbx::sync::{IngressMode, TimeOfDay, Weekday};
use record::fleet::OperationEnd;
use record::internal::HttpClient;
use record::result::Protocol;
use record::series::Gauge;
use record::timeline::Capability;

use crate::expect::each_agent::parse::EachAgentForm;
use crate::expect::outcomes::{Outcomes, OutcomesOrAll};
use crate::expect::written::WrittenExpectation;
use crate::expect::{Headcount, Time};
use crate::fault::Profile;
use crate::form::leaf::{
    ByKeyword, ByName, Count, JsonTable, Name, Percentile, Positive, Rate, Ratio, Span,
};
use crate::form::time::{EndTime, StartTime};
use crate::form::{Located, choice, form};
use crate::node::{Cost, DriftSpread, OffsetSpread};
use crate::portal::ClearText;
use crate::share::Share;
use crate::timeline::entry::Condition;
use crate::timeline::inject::Inject;
use crate::timeline::scope::Scoped;
use crate::timeline::{Defect, ServerSelector};
use crate::version::VersionRange;

/// A non-negative count.
pub(crate) type Number = Count<0, { i64::MAX }>;

form! {
    /// A scenario: the agents, the timeline and the expectations of a run.
    pub(crate) struct Scenario {
        /// The scenario's name.
        name: Name, required;
        /// A one-sentence description.
        about: String, optional;
        /// Seed for the random number generator. Default 1.
        seed: Number, optional;
        /// The duration of the run.
        duration: Positive, required;
        /// The initial period excluded from evaluation, except for counts and fleet statistics. Default 0s.
        warm_up: StartTime, optional;
        /// Required invariants, by name or number. One that is never checked makes the verdict NO_DATA. Default: those of
        /// `pacing`, `no-secret-leak` and `unique-signatures` that apply (see `loadgen explain`).
        invariants: Vec<Located<crate::invariants::InvariantId>>, optional;
        /// The earlier name of `invariants`.
        referees: Vec<Located<crate::invariants::InvariantId>>, optional;
        /// Capabilities that an external target may lack. Steps and expectations that need them are skipped, and the run can
        /// still pass. Default none: anything skipped makes the verdict NO_DATA.
        optional: Vec<Located<Capability>>, optional;
        /// The groups of agents.
        population: Vec<Located<Population>>, required;
        /// Settings of the embedded portal.
        portal: Portal, optional;
        /// Actions during the run.
        timeline: Vec<Located<Entry>>, optional;
        /// The expectations that decide the verdict. Each may have a `title`, such as "updates after a 426", which is
        /// always shown, and a key `on_failure`, such as "did not update after a 426", with
        /// which the message of its failure starts.
        expect: Vec<Located<WrittenExpectation>>, required;
        /// Your own checks on the status, headers and body of responses. They count in the verdict too.
        check: Vec<Located<crate::response_checks::RawCheck>>, optional;
        /// Limits on the generator's own performance. Exceeding one makes the verdict OVERLOADED.
        generator: Generator, optional;
    }
}

form! {
    /// Agents of one kind.
    pub(crate) struct Population {
        /// A name that is unique in the scenario. Nodes are named NAME-1, NAME-2 and so on, and
        /// their clusters clu_NAME-1 and so on.
        name: Name, required;
        /// The agents' protocol. Default pbx.
        protocol: Protocol, optional;
        /// The number of agents.
        count: Count<1, 1_000_000>, required;
        /// Servers that share one cluster. Default 1.
        servers_per_cluster: Count<1, 100>, optional;
        /// Labels that fault rules can select, such as {role = "edge"}.
        labels: ByName<String>, optional;
        /// When the agents start. Default: all at once.
        arrival: Arrival, optional;
        /// The time scale of agent-side durations: 0.2 is five times real speed. Protocol limits do not scale. Default 1.
        tempo: Ratio, optional;
        /// The share of agents with an invalid API key. Check-in only. Default 0.
        wrong_keys: Share, optional;
        /// The share of nodes that booted an image other than their token's (ENR-8). `pbx` only. Default 0.
        wrong_images: Share, optional;
        /// The model of the simulated nodes.
        node: NodeModel, optional;
        /// How the agents use HTTP and TLS in a live run: `default`, or `go` to behave like Go's default client.
        client: HttpClient, optional;
    }
}

choice! {
    /// When agents start.
    pub(crate) enum Arrival {
        words {
            /// All at the start.
            AllAtOnce = "all_at_once";
        }
        tables {
            /// Start at a constant rate.
            Ramp(Ramp) = "ramp";
            /// Consecutive stages. The counts add up to the population's, or the shares to 1.
            Stages(Vec<Located<Stage>>) = "stages";
        }
    }
}

form! {
    /// Start at a constant rate.
    pub(crate) struct Ramp {
        /// The time until all have started.
        over: Positive, required;
    }
}

form! {
    /// A stage of an arrival.
    pub(crate) struct Stage {
        /// The number of agents that start in this stage.
        count: Count<1, 1_000_000>, optional;
        /// The share of the population's agents that start in this stage.
        share: Share, optional;
        /// The stage's duration; 0s starts all at once.
        over: Span, required;
    }
}

form! {
    /// The simulated nodes of a population. A cost is a duration, or {uniform = ["1s", "3s"]}.
    pub(crate) struct NodeModel {
        /// The time from power-on or a crash until the agent starts.
        boot_time: Cost, optional;
        /// The duration of each host task outside operations. Default: typical for a small server.
        task_cost: Cost, optional;
        /// Durations of operation steps, by name. Default: typical for a small server.
        step_cost: ByKeyword<Step, Cost>, optional;
        /// The failure rate of operation steps, by name. `register` and `report` do no work on the node, and cannot have one.
        failure_share: ByKeyword<Step, Share>, optional;
        /// The clock offset: milliseconds, a duration, or a range such as {uniform = ["-5m", "5m"]}.
        clock_offset_ms: OffsetSpread, optional;
        /// The clock drift in parts per million.
        clock_drift_ppm: DriftSpread, optional;
        /// The share of agents that crash once during the run, rounded down.
        crash_share: Share, optional;
    }
}

form! {
    /// Settings of the embedded portal.
    pub(crate) struct Portal {
        /// The behaviour profile. Default strict.
        profile: Profile, optional;
        /// Whether the profile's random faults are enabled. Default true.
        chance: bool, optional;
        /// The document that every cluster has from the start.
        document: Document, optional;
        /// The site of each check-in agent. Default: three services.
        site: Site, optional;
        /// Whether check-in agents need an API key, as remote hosts do. Default false.
        check_in_keys: bool, optional;
    }
}

form! {
    /// The site of a check-in agent. Each agent has its own.
    pub(crate) struct Site {
        /// The number of HTTP services. Default 3.
        services: Count<0, 10_000>, optional;
        /// Whether one service has an invalid name, which agents report. Default false.
        broken: bool, optional;
    }
}

form! {
    /// A document: the desired state of the nodes. Secrets are plain text, and the portal seals
    /// them.
    pub(crate) struct Document {
        /// The release that the nodes are to run.
        release: ReleaseVersion, required;
        /// The agent's version in that release.
        agent_version: AgentVersion, required;
        /// Settings of the host. Default a snapshot every six hours, of which 14 are kept, and the bundled ingress.
        host: Host, optional;
        /// When k3s may be restarted. Default two hours from 02:00 on Sundays in Berlin.
        maintenance_window: MaintenanceWindow, optional;
        /// The cluster's secrets. Default: canary values that differ for each cluster and document, and must appear in no output.
        secrets: Secrets, optional;
        /// Add-ons. Default none.
        addons: Vec<Located<Addon>>, optional;
    }
}

form! {
    /// Settings of the host.
    pub(crate) struct Host {
        /// The snapshot schedule, as a cron expression.
        snapshot_schedule: String, required;
        /// How many snapshots are kept.
        snapshot_retention: Count<1, 1_000>, required;
        /// The ingress provider.
        ingress_mode: IngressMode, required;
    }
}

form! {
    /// When k3s may be restarted.
    pub(crate) struct MaintenanceWindow {
        /// The days on which it begins.
        days: Vec<Located<Weekday>>, required;
        /// When it begins, as HH:MM.
        start: TimeOfDay, required;
        /// How long it is, in minutes.
        duration_minutes: Count<1, 1_440>, required;
        /// The IANA time zone of its start.
        time_zone: String, required;
    }
}

form! {
    /// Secrets of the cluster.
    pub(crate) struct Secrets {
        /// The Hetzner token.
        hcloud_token: ClearText, required;
        /// The bucket for snapshots.
        s3: S3, required;
    }
}

form! {
    /// A bucket and its keys.
    pub(crate) struct S3 {
        /// The endpoint URL.
        endpoint: String, required;
        /// The bucket's region.
        region: String, required;
        /// The bucket's name.
        bucket: String, required;
        /// The key prefix within the bucket.
        folder: String, required;
        /// The access key.
        access_key: ClearText, required;
        /// The secret key.
        secret_key: ClearText, required;
    }
}

form! {
    /// An add-on.
    pub(crate) struct Addon {
        /// The add-on's name in the release.
        name: AddonName, required;
        /// Whether the add-on is enabled. Default true.
        enabled: bool, optional;
        /// Options for its template.
        options: JsonTable, optional;
        /// Options that its chart reads from a Secret.
        secret_options: ByName<ClearText>, optional;
    }
}

/// A time or condition, and the action that it triggers. It cannot use [`form!`], because its key
/// `do` is a Rust keyword.
#[derive(Debug, Clone)]
pub(crate) struct Entry {
    pub(crate) name: crate::form::Slot<Name>,
    pub(crate) at: crate::form::Slot<StartTime>,
    pub(crate) repeat: crate::form::Slot<Repeat>,
    pub(crate) once: crate::form::Slot<Condition>,
    pub(crate) action: crate::form::Slot<Action>,
    /// The approximate size of the action, which limits how often it can repeat.
    pub(crate) action_bytes: u64,
}

form! {
    /// Repeats a step. All repeated steps together may expand to 10,000 steps.
    pub(crate) struct Repeat {
        /// The interval from one repetition's start to the next.
        every: Positive, required;
        /// The number of steps that it expands to, including the first.
        times: Count<1, 10_000>, optional;
        /// The time before which the last repetition starts. Default: the end of the run.
        until: EndTime, optional;
        /// Whether the repetitions of an `operation` divide its clusters among them, so that each cluster gets it once. Default false.
        split: bool, optional;
    }
}

choice! {
    /// An action.
    pub(crate) enum Action {
        words {
            /// Clears the portal's state, except its addresses and keys.
            ResetPortal = "reset_portal";
            /// Removes all fault rules.
            ClearFaults = "clear_faults";
        }
        tables {
            /// Every cluster, or those of one population, gets this document.
            SetDocument(Box<Scoped<Document>>) = "set_document";
            /// Replaces the site of every check-in agent, or of those of one population.
            SetSite(Scoped<Site>) = "set_site";
            /// A share of the clusters gets an operation.
            Operation(Box<Operation>) = "operation";
            /// A share of the agents is revoked.
            Revoke(Revoke) = "revoke";
            /// Restarts the portal.
            RestartPortal(Restart) = "restart_portal";
            /// A release is published.
            Release(Release) = "release";
            /// Adds a fault rule.
            Inject(Box<Inject>) = "inject";
            /// Removes the named fault rule.
            Clear(Name) = "clear";
            /// A share of the nodes loses power and reboots.
            Crash(Crash) = "crash";
        }
    }
}

form! {
    /// An operation for a share of the clusters.
    pub(crate) struct Operation {
        /// The operation kind.
        kind: OperationKind, required;
        /// Its parameters, with secrets as plain text. Default none.
        params: JsonTable, optional;
        /// The share of eligible clusters; the same ones for each operation. Default 1.
        share: Share, optional;
        /// The clusters of this population. Default all.
        population: Name, optional;
        /// The server of each cluster that is to run it: first or last. Default the portal's choice.
        target: ServerSelector, optional;
        /// For kinds with a `node` parameter, that server: first or last.
        node: ServerSelector, optional;
        /// The user's consent, required for `diag.collect`.
        consent: Consent, optional;
    }
}

form! {
    /// A user's consent to an operation.
    pub(crate) struct Consent {
        /// The consenting user.
        by: String, required;
        /// The statement that the user agreed to.
        text: String, required;
    }
}

form! {
    /// A share of the agents is revoked.
    pub(crate) struct Revoke {
        /// The share of the agents. Successive steps select different agents until all have had a turn.
        share: Share, required;
        /// Selects only among the agents of this population. Default: the whole fleet.
        population: Name, optional;
    }
}

form! {
    /// A share of the nodes loses power and reboots.
    pub(crate) struct Crash {
        /// The share of the agents. Successive steps select different agents until all have had a turn.
        share: Share, required;
        /// Selects only among the agents of this population. Default: the whole fleet.
        population: Name, optional;
        /// The duration of the outage. Default 0s.
        lasts: Span, optional;
    }
}

form! {
    /// Restarts the portal.
    pub(crate) struct Restart {
        /// Whether the portal keeps its state.
        with_data: bool, required;
    }
}

form! {
    /// A release to publish.
    pub(crate) struct Release {
        /// The release version.
        version: ReleaseVersion, required;
        /// The agent's version in the release.
        agent_version: AgentVersion, required;
        /// Its rollback floor. Default: the highest so far.
        floor: Number, optional;
        /// The add-ons that it has. Default none.
        addons: Vec<Located<AddonName>>, optional;
        /// A defect of its agent binary. Default none.
        defect: Defect, optional;
    }
}

form! {
    /// Limits on the generator's own performance. Exceeding one makes the verdict OVERLOADED.
    pub(crate) struct Generator {
        /// The limit on the 99th percentile of request start delays. Default 100ms.
        lateness_p99_at_most: Positive, optional;
        /// The share of scheduled requests that may be dropped. Default 0.001.
        dropped_share_at_most: Share, optional;
    }
}

choice! {
    /// An expectation.
    pub(crate) enum Expect {
        words {}
        tables {
            /// What each agent does, or does not do, after a trigger such as a 426.
            EachAgent(Box<EachAgentForm>) = "each_agent";
            /// A percentile of a duration.
            Latency(Box<Latency>) = "latency";
            /// The number of requests with an outcome.
            Count(CountOf) = "count";
            /// The share of an endpoint's requests with an outcome.
            Share(ShareOf) = "share";
            /// Requests per second.
            Throughput(Throughput) = "throughput";
            /// The number of enrolled agents at the end. A revoked agent counts until it learns of the revocation.
            Enrolled(Enrolled) = "enrolled";
            /// How fast documents reach the fleet.
            Convergence(Convergence) = "convergence";
            /// How long agents are without a successful sync.
            Staleness(Staleness) = "staleness";
            /// The share of expected syncs that is missing.
            SyncDeficit(SyncDeficit) = "sync_deficit";
            /// The final states of operations of one kind.
            Operations(Box<Operations>) = "operations";
            /// The number of agents that updated to a version and stayed on it.
            Updated(Updated) = "updated";
            /// How many results of operations the portal has exactly once.
            Results(Results) = "results";
            /// How fast agents sync again after a point in time, such as the end of an outage.
            Recovery(Recovery) = "recovery";
            /// How many agents are in a state, at any time.
            Agents(Agents) = "agents";
            /// Requests per success.
            Retries(Retries) = "retries";
            /// The peak request rate, relative to the mean rate or the fleet size.
            Peak(Box<Peak>) = "peak";
            /// The number of duplicate identities.
            DuplicateIdentities(DuplicateIdentities) = "duplicate_identities";
        }
    }
}

form! {
    /// A percentile of a duration.
    pub(crate) struct Latency {
        /// The measured time: lateness, connect, service or response. Default response.
        of: Time, required;
        /// For service and response, the endpoint. Default all.
        endpoint: Endpoint, optional;
        /// For service and response, measures only requests with this outcome. Default: `ok`, and a request that
        /// times out or fails after the limit has exceeded it too.
        outcome: Outcomes, optional;
        /// The percentile, such as 99 or 99.9. A key such as `p99 = "200ms"` replaces this key and `at_most`.
        percentile: Percentile, required;
        /// The upper limit.
        at_most: Positive, required;
        /// The start of the evaluated window, in whole seconds. Default: the end of the warm-up.
        from: StartTime, optional;
        /// The end of the window. Default: the end of the run.
        to: EndTime, optional;
        /// Whether it passes without data. Default false.
        allow_empty: bool, optional;
        /// Evaluates only the agents of this population. Default: the whole fleet.
        population: Name, optional;
        /// Evaluates only the requests of agents that report this version, or one in a range such as { below = "1.5.0" }.
        agent_version: VersionRange, optional;
    }
}

form! {
    /// The number of requests with an outcome.
    pub(crate) struct CountOf {
        /// The endpoint. Default all.
        endpoint: Endpoint, optional;
        /// The request outcome, a class such as "success", "error" or "5xx", or an HTTP status such as 426.
        outcome: Outcomes, required;
        /// The minimum number of requests, fleet-wide.
        at_least: Number, optional;
        /// The maximum number of requests, fleet-wide.
        at_most: Number, optional;
        /// The exact number of requests, fleet-wide.
        exactly: Number, optional;
        /// The maximum number of requests of any one agent.
        at_most_per_agent: Number, optional;
        /// The start of the evaluated window, in whole seconds. Default: the start of the run.
        from: StartTime, optional;
        /// The end of the window. Default: the end of the run.
        to: EndTime, optional;
        /// Whether it passes without data. Default false.
        allow_empty: bool, optional;
        /// Evaluates only the agents of this population. Default: the whole fleet.
        population: Name, optional;
        /// Evaluates only the requests of agents that report this version, or one in a range such as { below = "1.5.0" }.
        agent_version: VersionRange, optional;
    }
}

form! {
    /// The share of an endpoint's requests with an outcome.
    pub(crate) struct ShareOf {
        /// The endpoint.
        endpoint: Endpoint, required;
        /// The request outcome, a class such as "success", "error" or "5xx", or an HTTP status such as 426.
        outcome: Outcomes, required;
        /// The minimum share of requests, fleet-wide.
        at_least: Share, optional;
        /// The maximum share of requests, fleet-wide.
        at_most: Share, optional;
        /// The start of the evaluated window, in whole seconds. Default: the end of the warm-up.
        from: StartTime, optional;
        /// The end of the window. Default: the end of the run.
        to: EndTime, optional;
        /// Whether it passes without data. Default false.
        allow_empty: bool, optional;
        /// Evaluates only the agents of this population. Default: the whole fleet.
        population: Name, optional;
        /// Evaluates only the requests of agents that report this version, or one in a range such as { below = "1.5.0" }.
        agent_version: VersionRange, optional;
    }
}

form! {
    /// Requests per second.
    pub(crate) struct Throughput {
        /// The endpoint.
        endpoint: Endpoint, required;
        /// An outcome as in `count`, or "all" to limit the load on the portal. Default: successes.
        outcome: OutcomesOrAll, optional;
        /// The minimum requests per second, fleet-wide.
        at_least: Rate, optional;
        /// The maximum requests per second, fleet-wide.
        at_most: Rate, optional;
        /// The start of the evaluated window, in whole seconds. Default: the end of the warm-up.
        from: StartTime, optional;
        /// The end of the window. Default: the end of the run.
        to: EndTime, optional;
        /// Whether it passes without data. Default false.
        allow_empty: bool, optional;
        /// Evaluates only the agents of this population. Default: the whole fleet.
        population: Name, optional;
        /// Evaluates only the requests of agents that report this version, or one in a range such as { below = "1.5.0" }.
        agent_version: VersionRange, optional;
    }
}

form! {
    /// How many agents are enrolled at the end.
    pub(crate) struct Enrolled {
        /// The minimum number of agents, or "all".
        at_least: Headcount, optional;
        /// The exact number of agents, or "all".
        exactly: Headcount, optional;
        /// Whether it passes without data. Default false.
        allow_empty: bool, optional;
        /// Evaluates only the agents of this population. Default: the whole fleet.
        population: Name, optional;
    }
}

form! {
    /// How fast documents reach the fleet.
    pub(crate) struct Convergence {
        /// The share of agents that must apply each document. A document that an agent rejected does not count as applied, even after
        /// a later one. Agents that the scenario revokes or has rejected are excluded; nodes without power are not.
        share: Share, required;
        /// The time limit from setting the document until an agent reports it as applied.
        within: Positive, required;
        /// Whether it passes without data. Default false.
        allow_empty: bool, optional;
        /// Evaluates only the agents of this population. Default: the whole fleet.
        population: Name, optional;
    }
}

form! {
    /// How long agents are without a successful sync.
    pub(crate) struct Staleness {
        /// The percentile of the gaps. Default 100: every one of them.
        percentile: Percentile, optional;
        /// The longest allowed gap. Agents that the scenario revokes or has rejected are excluded; nodes without power are not.
        at_most: Positive, required;
        /// The start of the evaluated window, in whole seconds. A gap that overlaps it counts in full. Default: the start of
        /// the run.
        from: StartTime, optional;
        /// The end of the window. Default: the end of the run.
        to: EndTime, optional;
        /// Whether it passes without data. Default false.
        allow_empty: bool, optional;
        /// Evaluates only the agents of this population. Default: the whole fleet.
        population: Name, optional;
    }
}

form! {
    /// The share of expected syncs that is missing.
    pub(crate) struct SyncDeficit {
        /// The maximum missing share, fleet-wide. Syncs are expected from enrollment on, even while a node is down, except
        /// after a revocation or rejection that the scenario intended, and during its `Retry-After` waits.
        at_most: Share, required;
        /// The start of the evaluated window, in whole seconds. Default: the end of the warm-up.
        from: StartTime, optional;
        /// The end of the window. Default: the end of the run.
        to: EndTime, optional;
        /// Whether it passes without data. Default false.
        allow_empty: bool, optional;
        /// Evaluates only the agents of this population. Default: the whole fleet.
        population: Name, optional;
    }
}

form! {
    /// The final states of operations of one kind.
    pub(crate) struct Operations {
        /// The operation kind.
        kind: OperationKind, required;
        /// The operation state.
        state: OperationEnd, required;
        /// The minimum number of operations, fleet-wide, or "all" of that kind.
        at_least: Headcount, optional;
        /// The maximum number of operations, fleet-wide.
        at_most: Headcount, optional;
        /// The exact number of operations, fleet-wide, or "all" of that kind.
        exactly: Headcount, optional;
        /// Whether it passes without data. Default false.
        allow_empty: bool, optional;
        /// Evaluates only the agents of this population. Default: the whole fleet.
        population: Name, optional;
    }
}

form! {
    /// The number of agents that updated to a version and did not roll back.
    pub(crate) struct Updated {
        /// The agent's version.
        to: AgentVersion, required;
        /// The minimum number of agents, or "all".
        at_least: Headcount, optional;
        /// The maximum number of agents.
        at_most: Headcount, optional;
        /// The exact number of agents, or "all".
        exactly: Headcount, optional;
        /// Whether it passes without data. Default false.
        allow_empty: bool, optional;
        /// Evaluates only the agents of this population. Default: the whole fleet.
        population: Name, optional;
    }
}

form! {
    /// The number of operation results that reach the portal exactly once.
    pub(crate) struct Results {
        /// The number of operations, or "all" that were queued, including those that never ran.
        once: Headcount, required;
        /// Whether it passes without data. Default false.
        allow_empty: bool, optional;
        /// Evaluates only the agents of this population. Default: the whole fleet.
        population: Name, optional;
    }
}

form! {
    /// How fast agents sync again after a point in time, such as the end of an outage.
    pub(crate) struct Recovery {
        /// The point in time, such as "90s" or "outage.end". Agents that start later, or that the scenario revokes or has
        /// rejected, are excluded; nodes without power are not.
        after: StartTime, required;
        /// Whether to evaluate after every repetition of the step that `after` names. Default false.
        each: bool, optional;
        /// The share of agents that must sync in time. Default 1.
        share: Share, optional;
        /// The time limit after that point.
        within: Positive, required;
        /// Whether it passes without data. Default false.
        allow_empty: bool, optional;
        /// Evaluates only the agents of this population. Default: the whole fleet.
        population: Name, optional;
    }
}

form! {
    /// How many agents are in a state, in each second of a run of up to two hours.
    pub(crate) struct Agents {
        /// The state, as in the timeline's `once.agents`.
        state: Gauge, required;
        /// The minimum share of all agents at any time.
        at_least: Share, optional;
        /// The maximum share of all agents at any time.
        at_most: Share, optional;
        /// The start of the evaluated window, in whole seconds. Default: the end of the warm-up.
        from: StartTime, optional;
        /// The end of the window. Default: the end of the run.
        to: EndTime, optional;
        /// Whether it passes without data. Default false.
        allow_empty: bool, optional;
        /// Evaluates only the agents of this population. Default: the whole fleet.
        population: Name, optional;
        /// Counts an agent only while it reports this version, or one in a range such as { below = "1.5.0" }.
        /// Shares stay those of all agents.
        agent_version: VersionRange, optional;
    }
}

form! {
    /// Requests per success.
    pub(crate) struct Retries {
        /// The endpoint. Default all.
        endpoint: Endpoint, optional;
        /// The maximum ratio of requests to successes; 1 means no failures.
        at_most: Ratio, required;
        /// The start of the evaluated window, in whole seconds. Default: the end of the warm-up.
        from: StartTime, optional;
        /// The end of the window. Default: the end of the run.
        to: EndTime, optional;
        /// Whether it passes without data. Default false.
        allow_empty: bool, optional;
        /// Evaluates only the agents of this population. Default: the whole fleet.
        population: Name, optional;
        /// Evaluates only the requests of agents that report this version, or one in a range such as { below = "1.5.0" }.
        agent_version: VersionRange, optional;
    }
}

form! {
    /// The peak request rate, relative to the mean rate or the fleet size.
    pub(crate) struct Peak {
        /// The maximum ratio of peak to mean, with an allowance for randomness in small fleets.
        at_most: Ratio, optional;
        /// The maximum requests in one second as a share of the fleet, with the same allowance.
        at_most_of_fleet: Share, optional;
        /// The baseline period for the mean. Default: the evaluated window.
        steady: Steady, optional;
        /// The start of the evaluated window, in whole seconds. Default: the end of the warm-up.
        from: StartTime, optional;
        /// The end of the window. Default: the end of the run.
        to: EndTime, optional;
        /// Whether it passes without data. Default false.
        allow_empty: bool, optional;
        /// Evaluates only the agents of this population. Default: the whole fleet.
        population: Name, optional;
    }
}

form! {
    /// The baseline period for the mean rate.
    pub(crate) struct Steady {
        /// The start, in whole seconds. Default: the end of the warm-up.
        from: StartTime, optional;
        /// The end of the window. Default: the end of the run.
        to: EndTime, optional;
    }
}

form! {
    /// The number of duplicate identities.
    pub(crate) struct DuplicateIdentities {
        /// The maximum number of identities, fleet-wide.
        at_most: Number, required;
        /// Whether it passes without data. Default false.
        allow_empty: bool, optional;
        /// Evaluates only the agents of this population. Default: the whole fleet.
        population: Name, optional;
    }
}

impl crate::form::FromToml for Entry {
    fn read(node: &crate::form::Node<'_>, reader: &mut crate::form::Reader) -> Option<Self> {
        let table =
            crate::form::Table::open(node, &["name", "at", "repeat", "once", "do"], reader)?;
        Some(Entry {
            name: table.optional("name", reader),
            repeat: table.optional("repeat", reader),
            action_bytes: crate::form::size_of_value(node.value),
            at: if table.has("once") {
                table.optional("at", reader)
            } else {
                table.required("at", reader)
            },
            once: table.optional("once", reader),
            action: table.required("do", reader),
        })
    }

    fn schema() -> serde_json::Value {
        crate::form::table_schema(
            "A time or condition, and the action that it triggers.",
            vec![
                (
                    "at",
                    StartTime::schema(),
                    "Time since the start of the run, or relative to a named step or fault, such as \"outage.end + 30s\". \
                     With `once`, the earliest time; default 0s.",
                    false,
                ),
                (
                    "name",
                    Name::schema(),
                    "A name for times such as \"NAME.start\". A fault's name works too.",
                    false,
                ),
                (
                    "repeat",
                    Repeat::schema(),
                    "Repeats the step, starting at `at`.",
                    false,
                ),
                (
                    "once",
                    Condition::schema(),
                    "A condition to wait for, checked every second.",
                    false,
                ),
                ("do", Action::schema(), "The action to perform.", true),
            ],
        )
    }
}
