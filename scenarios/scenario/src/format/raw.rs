//! The scenario file as parsed, before validation across fields.
//!
//! The doc comments in the macros are the descriptions in the JSON Schema. The modules of the
//! validated types explain how a run uses the values.

use protocol::client::HttpClient;
use protocol::endpoint::Endpoint;
use protocol::id::{AddonName, AgentVersion, ReleaseVersion};
use protocol::pbx::operation::{OperationKind, Step};
use protocol::pbx::sync::{IngressMode, TimeOfDay, Weekday};
use results::population::{OperationEnd, Protocol};
use results::traffic::Gauge;

use crate::coverage::skip::selection::OptionalPart;
use crate::expect::Time;
use crate::expect::each_agent::parse::EachAgentForm;
use crate::expect::limit::Headcount;
use crate::expect::metric::parse::MetricForm;
use crate::expect::outcomes::{Outcomes, OutcomesOrAll};
use crate::expect::shared_keys::{expectation_choice, expectation_form};
use crate::expect::written::WrittenExpectation;
use crate::fault::profile::Profile;
use crate::format::form::leaf::{
    ByKeyword, ByName, Count, JsonTable, Name, Percentile, Positive, Rate, Ratio, Span,
};
use crate::format::form::scenario_name::ScenarioName;
use crate::format::form::time::{EndTime, StartTime};
use crate::format::form::{
    FieldSchema, FromToml, Located, Node, Reader, Slot, Table, choice, form, size_of_value,
    table_schema,
};
use crate::scenario::validated::GeneratorLimits;
use crate::setup::node::{Cost, DriftSpread, OffsetSpread};
use crate::setup::portal::{AddonSpec, SecretsSpec};
use crate::setup::share::Share;
use crate::setup::version::VersionRange;
use crate::timeline::document_change::{DocumentChange, WholeDocument};
use crate::timeline::entry::{ConsentSpec, FleetCondition};
use crate::timeline::inject::Inject;
use crate::timeline::scope::Scoped;
use crate::timeline::{Defect, ServerSelector};

/// A non-negative count.
pub(crate) type Number = Count<0, { i64::MAX }>;

form! {
    /// A scenario: the agents, the timeline and the expectations of a run.
    pub(crate) struct Scenario {
        /// The scenario's name, such as "PBX-1234 slow restore".
        name: ScenarioName, required;
        /// A one-sentence description.
        about: String, optional;
        /// Seed for the random number generator. Default 1.
        seed: Number, optional;
        /// The duration of the run, or its end relative to a step, such as "outage.end + 10m".
        duration: EndTime, required;
        /// The time at the start of the run that shares, rates and latencies leave out. Counts and
        /// fleet statistics include this time. Default 0s.
        warm_up: StartTime, optional;
        /// The invariants that the run must check, by name or number. If the run never gets to
        /// check one of them, the verdict is NO_DATA. Default: `pacing`, `no-secret-leak` and
        /// `unique-signatures`, where they apply to the scenario. `loadgen explain` lists them.
        invariants: Vec<Located<crate::checks::invariants::InvariantId>>, optional;
        /// The earlier name of `invariants`.
        referees: Vec<Located<crate::checks::invariants::InvariantId>>, optional;
        /// The control calls that your own portal or its adapter may lack. The run skips the steps
        /// and expectations that need a missing call, and can still pass. Default none: anything
        /// skipped makes the verdict NO_DATA. With `observe`, a run without `--observe` skips the
        /// `metric` expectations. With `enrollment`, a run whose agents all come from
        /// `--identities` skips the expectations about enroll requests.
        optional: Vec<Located<OptionalPart>>, optional;
        /// Names and defaults of values that `--set NAME=VALUE` can change. Use one as a whole
        /// value, such as `count = "${nodes}"`.
        _parameters as "parameters": crate::format::parameters::declarations::Declarations, optional;
        /// The groups of agents.
        population: Vec<Located<Population>>, required;
        /// The settings of the mock portal that `loadgen` starts for the run.
        portal: Portal, optional;
        /// The steps that happen during the run, such as faults and new documents.
        timeline: Vec<Located<Entry>>, optional;
        /// The expectations that decide the verdict. An expectation may have a `title` that says
        /// what should be true, such as "agents update after a 426". To reword a title without
        /// changing its JUnit name, add `shown_as`. It may also have an `on_failure` text, such as
        /// "did not update after a 426", which starts the message if the expectation fails.
        expect: Vec<Located<WrittenExpectation>>, required;
        /// Your own checks on the status, headers and body of responses. They count in the verdict
        /// too.
        check: Vec<Located<crate::checks::response_checks::RawCheck>>, optional;
        /// Limits on how far `loadgen` itself may fall behind its schedule. Exceeding a limit makes
        /// the verdict OVERLOADED.
        generator: GeneratorLimits, optional;
        /// Up to four response headers, each of which becomes a column of the `requests.csv` that
        /// `--requests` writes. Values are redacted, and cut at 128 bytes.
        record_headers: Vec<Located<crate::setup::recorded_header::RecordedHeader>>, optional;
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
        /// The number of servers in each cluster. Default 1.
        servers_per_cluster: Count<1, 100>, optional;
        /// Labels that fault rules can select, such as {role = "edge"}.
        labels: ByName<String>, optional;
        /// When the agents start. Default: all at once.
        arrival: Arrival, optional;
        /// The factor on the agents' waits: with 0.2, agents act five times as often as real
        /// agents. The protocol's time limits stay the same. Default 1.
        tempo: Ratio, optional;
        /// The share of agents that have an invalid API key. Only for the protocol `check-in`.
        /// Default 0.
        wrong_keys: Share, optional;
        /// The share of nodes that run another image than their enrollment token names (ENR-8).
        /// Only for the protocol `pbx`. Default 0.
        wrong_images: Share, optional;
        /// How fast and how reliable the simulated nodes are.
        node: NodeModel, optional;
        /// How the agents use HTTP and TLS in a live run. With `go`, they behave like Go's default
        /// HTTP client.
        client: HttpClient, optional;
    }
}

choice! {
    /// When agents start.
    pub(crate) enum Arrival {
        words {
            /// All agents start when the run starts.
            AllAtOnce = "all_at_once";
        }
        tables {
            /// The agents start at a constant rate.
            Ramp(Ramp) = "ramp";
            /// The agents start in stages, one stage after another. The stages' counts must add up
            /// to the population's `count`, or their shares to 100 %.
            Stages(Vec<Located<Stage>>) = "stages";
        }
    }
}

form! {
    /// The agents start at a constant rate.
    pub(crate) struct Ramp {
        /// The time from the start of the run until all agents have started.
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
        /// The stage's duration. With 0s, the stage's agents all start at once.
        over: Span, required;
    }
}

form! {
    /// The simulated nodes of a population. A cost is a duration, or {uniform = ["1s", "3s"]}.
    pub(crate) struct NodeModel {
        /// The time from power-on or a crash until the agent starts. Default: 10 to 30 s.
        boot_time: Cost, optional;
        /// The duration of each task on the node that is not part of an operation. Default: typical
        /// for a small server.
        task_cost: Cost, optional;
        /// The duration of each operation step, by the step's name, such as { save = "5s" }.
        /// Default: typical for a small server.
        step_cost: ByKeyword<Step, Cost>, optional;
        /// The share of attempts in which an operation step fails, by the step's name, such as {
        /// save = "10%" }. The steps `register` and `report` do no work on the node, so they cannot
        /// be listed.
        failure_share: ByKeyword<Step, Share>, optional;
        /// How far each node's clock is ahead: milliseconds, a duration, or a range such as {
        /// uniform = ["-5m", "5m"] }.
        clock_offset_ms: OffsetSpread, optional;
        /// How fast each node's clock gains time, in parts per million: a number or a range. A
        /// negative value loses time.
        clock_drift_ppm: DriftSpread, optional;
        /// The share of agents that crash once during the run. The number of agents is rounded
        /// down.
        crash_share: Share, optional;
    }
}

form! {
    /// The settings of the mock portal that `loadgen` starts for the run.
    pub(crate) struct Portal {
        /// How strict the portal is, and which fault rules it starts with. Default `strict`.
        profile: Profile, optional;
        /// Whether the profile's random faults are enabled. Default true.
        chance: bool, optional;
        /// The document that every cluster has from the start.
        document: Document, optional;
        /// The site configuration that each check-in agent gets. Default: three services.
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
        /// The version of the agent binary in that release.
        agent_version: AgentVersion, required;
        /// The settings of k3s on each node. Default: a snapshot every six hours, 14 snapshots
        /// kept, and the bundled ingress.
        host: Host, optional;
        /// When the agent may restart k3s. Default: Sundays from 02:00 to 04:00, Berlin time.
        maintenance_window: MaintenanceWindow, optional;
        /// The cluster's secrets, as plain text. Default: generated values that differ for each
        /// cluster and document, so that a leak into any output can be detected.
        secrets: SecretsSpec, optional;
        /// Add-ons. Default none.
        addons: Vec<Located<AddonSpec>>, optional;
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
        /// The days on which the window begins.
        days: Vec<Located<Weekday>>, required;
        /// The time at which the window begins, as HH:MM.
        start: TimeOfDay, required;
        /// The length of the window, in minutes.
        duration_minutes: Count<1, 1_440>, required;
        /// The IANA time zone of `start`, such as "Europe/Berlin".
        time_zone: String, required;
    }
}

/// A time or condition, and the action that it triggers. It cannot use [`form!`], because
/// `at` is required only without `once`.
#[derive(Debug, Clone)]
pub(crate) struct Entry {
    pub(crate) name: Slot<Name>,
    pub(crate) at: Slot<StartTime>,
    pub(crate) repeat: Slot<Repeat>,
    pub(crate) once: Slot<FleetCondition>,
    pub(crate) action: Slot<Action>,
    /// The approximate size of the action, which limits how often it can repeat.
    pub(crate) action_bytes: u64,
}

impl Entry {
    /// The step's `name`, or else the name of its command.
    pub(crate) fn name_or_command(&self) -> Option<Located<&str>> {
        let action = self.action.valid();
        match (self.name.valid(), action.map(|it| (it, &it.value))) {
            (Some(name), _) => Some(name.with_value(&*name.value.0)),
            (None, Some((action, Action::Command(name)))) => Some(action.with_value(&*name.0)),
            (None, _) => None,
        }
    }
}

form! {
    /// Repeats a step. All repeated steps together may expand to 10,000 steps.
    pub(crate) struct Repeat {
        /// The interval from one repetition's start to the next.
        every: Positive, required;
        /// The number of times that the step runs, including the first time.
        times: Count<1, 10_000>, optional;
        /// No repetition starts at or after this time. A time such as "end - 5m" counts back from
        /// the end of the run, and so suits any `--duration`. Default: the end of the run.
        until: EndTime, optional;
        /// Whether the repetitions of an `operation` divide its clusters among them, so that each
        /// cluster gets it once. Default false.
        split: bool, optional;
    }
}

choice! {
    /// An action.
    pub(crate) enum Action {
        words {
            /// The portal forgets its state, including all enrolled agents. It keeps its addresses
            /// and keys.
            ResetPortal = "reset_portal";
            /// Removes all fault rules.
            ClearFaults = "clear_faults";
        }
        tables {
            /// Sets the document of every cluster, or of the clusters of one population. A setting
            /// that you omit returns to its default.
            SetDocument(Box<Scoped<WholeDocument>>) = "set_document";
            /// Changes some settings of the current document, and keeps the others. The current
            /// document is that of `portal.document` or of an earlier step.
            ChangeDocument(Box<Scoped<DocumentChange>>) = "change_document";
            /// Replaces the site of every check-in agent, or of the check-in agents of one
            /// population.
            SetSite(Scoped<Site>) = "set_site";
            /// Queues an operation for a share of the clusters.
            Operation(Box<Operation>) = "operation";
            /// Revokes a share of the agents.
            Revoke(Revoke) = "revoke";
            /// Restarts the portal.
            RestartPortal(Restart) = "restart_portal";
            /// Publishes a release.
            Release(Release) = "release";
            /// Adds a fault rule.
            Inject(Box<Inject>) = "inject";
            /// Removes the named fault rule.
            Clear(Name) = "clear";
            /// A share of the nodes loses power and reboots.
            Crash(Crash) = "crash";
            /// Starts the command that `--step-command NAME=COMMAND` supplies for this name, and
            /// does not wait for it. The step has that name too, unless it sets `name`.
            Command(Name) = "command";
        }
    }
}

form! {
    /// An operation for a share of the clusters.
    pub(crate) struct Operation {
        /// The operation kind.
        kind: OperationKind, required;
        /// The operation's parameters, with secrets as plain text. Default none.
        params: JsonTable, optional;
        /// The share of the eligible clusters that get the operation. Steps with the same share
        /// select the same clusters. Default 1.
        share: Share, optional;
        /// Selects only among the clusters of this population. Default: all clusters.
        population: Name, optional;
        /// The server of each cluster that runs the operation. Default: the portal chooses.
        target: ServerSelector, optional;
        /// The server of each cluster that the operation's `node` parameter names, as in
        /// `node.drain`.
        node: ServerSelector, optional;
        /// The user's consent, required for `diag.collect`.
        consent: ConsentSpec, optional;
    }
}

form! {
    /// Revokes a share of the agents.
    pub(crate) struct Revoke {
        /// The share of the agents. Each such step selects other agents than the earlier steps,
        /// until every agent has been selected once.
        share: Share, required;
        /// Selects only among the agents of this population. Default: the whole fleet.
        population: Name, optional;
    }
}

form! {
    /// A share of the nodes loses power and reboots.
    pub(crate) struct Crash {
        /// The share of the agents. Each such step selects other agents than the earlier steps,
        /// until every agent has been selected once.
        share: Share, required;
        /// Selects only among the agents of this population. Default: the whole fleet.
        population: Name, optional;
        /// How long the nodes stay without power. Default 0s.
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
        /// The release's floor, a whole number. An agent that has accepted floor 2 rejects every
        /// release with floor 1. Default: the highest floor so far.
        floor: Number, optional;
        /// The names of the release's add-ons. Default none.
        addons: Vec<Located<AddonName>>, optional;
        /// A defect in the release's agent binary. Default none.
        defect: Defect, optional;
    }
}

expectation_choice! {
    /// An expectation.
    pub(crate) enum Expect {
        /// What each agent does, or does not do, after a trigger such as a 426.
        EachAgent(Box<EachAgentForm>) = "each_agent";
        /// How long requests take, at a percentile.
        Latency(Box<Latency>) = "latency";
        /// The number of requests with an outcome.
        Count(CountOf) = "count";
        /// The share of an endpoint's requests with an outcome.
        Share(ShareOf) = "share";
        /// Requests per second.
        Throughput(Throughput) = "throughput";
        /// The number of enrolled agents at the end. A revoked agent counts until it learns of the
        /// revocation.
        Enrolled(Enrolled) = "enrolled";
        /// How fast the agents apply a new document.
        Convergence(Convergence) = "convergence";
        /// How long agents are without a successful sync.
        Staleness(Staleness) = "staleness";
        /// The share of the expected syncs that did not succeed.
        SyncDeficit(SyncDeficit) = "sync_deficit";
        /// The final states of operations of one kind.
        Operations(Box<Operations>) = "operations";
        /// The number of agents that updated to a version and stayed on it.
        Updated(Updated) = "updated";
        /// How many operations have their result stored in the portal exactly once.
        Results(Results) = "results";
        /// How fast agents sync again after a point in time, such as the end of an outage.
        Recovery(Recovery) = "recovery";
        /// The share of the agents that are in a state, throughout the evaluated window.
        Agents(Agents) = "agents";
        /// The number of requests that the agents send for each successful request.
        Retries(Retries) = "retries";
        /// The peak request rate, relative to the mean rate or the fleet size.
        Peak(Box<Peak>) = "peak";
        /// How often one agent has several agent IDs, or several agents share one agent ID.
        DuplicateIdentities(DuplicateIdentities) = "duplicate_identities";
        /// A limit on one of the target's own metrics, or on its growth. It needs `--observe`.
        Metric(Box<MetricForm>) = "metric";
    }
}

expectation_form! {
    /// How long requests take, at a percentile.
    pub(crate) struct Latency {
        /// The time to measure. `lateness` runs from a request's scheduled start to its actual
        /// start. `connect` covers DNS, TCP and TLS. `service` runs from the first byte sent to the
        /// last byte received. `response` runs from the scheduled start to the last byte received.
        /// Default `response`.
        of: Time, required;
        /// Measures only the requests to this endpoint. Applies to `service` and `response`.
        /// Default: all endpoints.
        endpoint: Endpoint, optional;
        /// Measures only the requests with this outcome. Applies to `service` and `response`.
        /// Default: `ok`. With the default, a request that times out or fails later than the limit
        /// also counts as too slow.
        outcome: Outcomes, optional;
        /// The percentile, such as 99 or 99.9. A key such as `p99 = "200ms"` replaces this key and
        /// `at_most`.
        percentile: Percentile, required;
        /// The longest time that is allowed at the percentile.
        at_most: Positive, required;
        /// The start of the evaluated window, in whole seconds. Default: the end of the warm-up.
        from: StartTime, optional;
        /// The end of the evaluated window. Default: the end of the run.
        to: EndTime, optional;
    }
    followed by {
        /// Evaluates only the requests of agents that report this version. It may also be a range,
        /// such as { below = "1.5.0" }.
        agent_version: VersionRange, optional;
    }
}

expectation_form! {
    /// The number of requests.
    pub(crate) struct CountOf {
        /// Counts only the requests to this endpoint. Default: all endpoints.
        endpoint: Endpoint, optional;
        /// Counts only the requests with this outcome, with a class such as "success", "error" or
        /// "5xx", or with an HTTP status such as 426. Default "all", which counts every request.
        outcome: OutcomesOrAll, optional;
        /// The minimum number of requests, fleet-wide.
        at_least: Number, optional;
        /// The maximum number of requests, fleet-wide.
        at_most: Number, optional;
        /// The exact number of requests, fleet-wide.
        exactly: Number, optional;
        /// The maximum number of requests of any one agent.
        at_most_per_agent: Number, optional;
        /// The time for which `at_most_per_agent` is written. A longer window multiplies the limit
        /// by the number of such periods that begin in it. Default: the whole window.
        per: Positive, optional;
        /// The start of the evaluated window, in whole seconds. Default: the start of the run.
        from: StartTime, optional;
        /// The end of the evaluated window. Default: the end of the run.
        to: EndTime, optional;
    }
    followed by {
        /// Evaluates only the requests of agents that report this version. It may also be a range,
        /// such as { below = "1.5.0" }.
        agent_version: VersionRange, optional;
    }
}

expectation_form! {
    /// The share of an endpoint's requests with an outcome.
    pub(crate) struct ShareOf {
        /// Counts only the requests to this endpoint. Default: all endpoints.
        endpoint: Endpoint, optional;
        /// The request outcome, a class such as "success", "error" or "5xx", or an HTTP status such
        /// as 426.
        outcome: Outcomes, required;
        /// The minimum share of requests, fleet-wide.
        at_least: Share, optional;
        /// The maximum share of requests, fleet-wide.
        at_most: Share, optional;
        /// The start of the evaluated window, in whole seconds. Default: the end of the warm-up.
        from: StartTime, optional;
        /// The end of the evaluated window. Default: the end of the run.
        to: EndTime, optional;
    }
    followed by {
        /// Evaluates only the requests of agents that report this version. It may also be a range,
        /// such as { below = "1.5.0" }.
        agent_version: VersionRange, optional;
    }
}

expectation_form! {
    /// Requests per second.
    pub(crate) struct Throughput {
        /// Counts only the requests to this endpoint.
        endpoint: Endpoint, required;
        /// Counts only the requests with this outcome, as in `count`. "all" counts every request,
        /// which is the whole load on the portal. Default: the successful requests.
        outcome: OutcomesOrAll, optional;
        /// The minimum requests per second, fleet-wide.
        at_least: Rate, optional;
        /// The maximum requests per second, fleet-wide.
        at_most: Rate, optional;
        /// The start of the evaluated window, in whole seconds. Default: the end of the warm-up.
        from: StartTime, optional;
        /// The end of the evaluated window. Default: the end of the run.
        to: EndTime, optional;
    }
    followed by {
        /// Evaluates only the requests of agents that report this version. It may also be a range,
        /// such as { below = "1.5.0" }.
        agent_version: VersionRange, optional;
    }
}

expectation_form! {
    /// How many agents are enrolled at the end.
    pub(crate) struct Enrolled {
        /// The minimum number of agents, or "all".
        at_least: Headcount, optional;
        /// The exact number of agents, or "all".
        exactly: Headcount, optional;
    }
}

expectation_form! {
    /// How fast the agents apply a new document.
    pub(crate) struct Convergence {
        /// The share of agents that must apply each document. If an agent rejected a document,
        /// applying a later document does not make up for it. Agents that the scenario revokes, or
        /// makes the portal reject, are left out. Nodes without power are counted.
        share: Share, required;
        /// The time limit from setting the document until an agent reports it as applied.
        within: Positive, required;
    }
}

expectation_form! {
    /// How long agents are without a successful sync.
    pub(crate) struct Staleness {
        /// The percentile of the gaps that must be within `at_most`. Default 100: every gap.
        percentile: Percentile, optional;
        /// The longest allowed gap between an agent's successful syncs. Agents that the scenario
        /// revokes, or makes the portal reject, are left out. Nodes without power are counted.
        at_most: Positive, required;
        /// The start of the evaluated window, in whole seconds. A gap that is partly in the window
        /// counts with its whole length. Default: the start of the run.
        from: StartTime, optional;
        /// The end of the evaluated window. Default: the end of the run.
        to: EndTime, optional;
    }
}

expectation_form! {
    /// The share of the expected syncs that did not succeed.
    pub(crate) struct SyncDeficit {
        /// The maximum share of the expected syncs that may be missing, fleet-wide. Syncs are
        /// expected from each agent's enrollment on, even while its node is down. No syncs are
        /// expected after a revocation or rejection that the scenario intended, or during a
        /// `Retry-After` wait that the scenario caused.
        at_most: Share, required;
        /// The start of the evaluated window, in whole seconds. Default: the end of the warm-up.
        from: StartTime, optional;
        /// The end of the evaluated window. Default: the end of the run.
        to: EndTime, optional;
    }
}

expectation_form! {
    /// The final states of operations of one kind.
    pub(crate) struct Operations {
        /// The operation kind.
        kind: OperationKind, required;
        /// The state of the operations at the end of the run.
        state: OperationEnd, required;
        /// The minimum number of operations, fleet-wide, or "all" of that kind.
        at_least: Headcount, optional;
        /// The maximum number of operations, fleet-wide.
        at_most: Headcount, optional;
        /// The exact number of operations, fleet-wide, or "all" of that kind.
        exactly: Headcount, optional;
    }
}

expectation_form! {
    /// The number of agents that updated to a version and did not roll back.
    pub(crate) struct Updated {
        /// The version to which the agents must update.
        to: AgentVersion, required;
        /// The minimum number of agents, or "all".
        at_least: Headcount, optional;
        /// The maximum number of agents.
        at_most: Headcount, optional;
        /// The exact number of agents, or "all".
        exactly: Headcount, optional;
    }
}

expectation_form! {
    /// The number of operation results that reach the portal exactly once.
    pub(crate) struct Results {
        /// The number of operations whose result the portal must have exactly once. "all" means
        /// every queued operation, even an operation that never ran.
        once: Headcount, required;
    }
}

expectation_form! {
    /// How fast agents sync again after a point in time, such as the end of an outage.
    pub(crate) struct Recovery {
        /// The time from which recovery is measured, such as "90s" or "outage.end". Agents that
        /// start later are left out, and so are agents that the scenario revokes or makes the
        /// portal reject. Nodes without power are counted.
        after: StartTime, required;
        /// Whether to evaluate after every repetition of the step that `after` names. Default
        /// false.
        each: bool, optional;
        /// The share of agents that must sync in time. Default 1.
        share: Share, optional;
        /// The time after `after` in which an agent must have a successful sync.
        within: Positive, required;
    }
}

expectation_form! {
    /// How many agents are in a state, in each second of a run of up to two hours.
    pub(crate) struct Agents {
        /// The agents' state. `timeline.once.agents` explains the states.
        state: Gauge, required;
        /// The minimum share of all agents that must be in the state, throughout the window.
        at_least: Share, optional;
        /// The maximum share of all agents that may be in the state at the same time.
        at_most: Share, optional;
        /// The start of the evaluated window, in whole seconds. Default: the end of the warm-up.
        from: StartTime, optional;
        /// The end of the evaluated window. Default: the end of the run.
        to: EndTime, optional;
    }
    followed by {
        /// Counts an agent only while it reports this version, or a version in a range such as {
        /// below = "1.5.0" }. `at_least` and `at_most` are still shares of all agents, whatever
        /// their version.
        agent_version: VersionRange, optional;
    }
}

expectation_form! {
    /// The number of requests that the agents send for each successful request.
    pub(crate) struct Retries {
        /// Counts only the requests to this endpoint. Default: all endpoints.
        endpoint: Endpoint, optional;
        /// The maximum ratio of all requests to successful requests. 1 allows no failed request.
        at_most: Ratio, required;
        /// The start of the evaluated window, in whole seconds. Default: the end of the warm-up.
        from: StartTime, optional;
        /// The end of the evaluated window. Default: the end of the run.
        to: EndTime, optional;
    }
    followed by {
        /// Evaluates only the requests of agents that report this version. It may also be a range,
        /// such as { below = "1.5.0" }.
        agent_version: VersionRange, optional;
    }
}

expectation_form! {
    /// The peak request rate, relative to the mean rate or the fleet size.
    pub(crate) struct Peak {
        /// The maximum ratio of the peak request rate to the mean rate. The limit is raised for
        /// small fleets, whose rate varies more by chance.
        at_most: Ratio, optional;
        /// The maximum number of requests in one second, as a share of the number of agents: "10%"
        /// allows about 100 requests from 1,000 agents. The limit is raised for small fleets.
        at_most_of_fleet: Share, optional;
        /// The period in which the mean rate is measured. Default: the evaluated window.
        steady: Steady, optional;
        /// The start of the evaluated window, in whole seconds. Default: the end of the warm-up.
        from: StartTime, optional;
        /// The end of the evaluated window. Default: the end of the run.
        to: EndTime, optional;
    }
}

form! {
    /// The baseline period for the mean rate.
    pub(crate) struct Steady {
        /// The start, in whole seconds. Default: the end of the warm-up.
        from: StartTime, optional;
        /// The end of the evaluated window. Default: the end of the run.
        to: EndTime, optional;
    }
}

expectation_form! {
    /// How often one agent has several agent IDs, or several agents share one agent ID.
    pub(crate) struct DuplicateIdentities {
        /// The maximum number of duplicate identities, fleet-wide.
        at_most: Number, required;
    }
}

impl FromToml for Entry {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        let table = Table::open(node, &["name", "at", "repeat", "once", "do"], reader)?;
        Some(Entry {
            name: table.optional("name", reader),
            repeat: table.optional("repeat", reader),
            action_bytes: size_of_value(node.value),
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
        table_schema(
            "A time or condition, and the action that it triggers.",
            vec![
                FieldSchema::optional(
                    "at",
                    StartTime::schema(),
                    "When the step runs: a time since the start of the run, or a time relative to a named step or fault, such as \
                     \"outage.end + 30s\". With `once`, this is the earliest time, and the default is 0s.",
                ),
                FieldSchema::optional(
                    "name",
                    Name::schema(),
                    "The step's name, by which other steps and expectations refer to its time, as in \"NAME.start\". A step that \
                     injects a fault can also be referred to by the fault's name.",
                ),
                FieldSchema::optional(
                    "repeat",
                    Repeat::schema(),
                    "Repeats the step, starting at `at`.",
                ),
                FieldSchema::optional(
                    "once",
                    FleetCondition::schema(),
                    "The step waits until this condition is true. The condition is checked every second.",
                ),
                FieldSchema::required("do", Action::schema(), "The action to perform."),
            ],
        )
    }
}
