//! A scenario as it is written: the form of the file, key by key.
//!
//! The comments here are what the JSON Schema says to an editor. What the values mean for a run, the modules of the valid
//! types say.

use protocol::endpoint::Endpoint;
use protocol::id::{AddonName, AgentVersion, ReleaseVersion};
use protocol::pbx::operation::{OperationKind, Step};
use protocol::pbx::sync::{IngressMode, TimeOfDay, Weekday};
use record::fleet::OperationEnd;
use record::outcome::Outcome;
use record::result::Protocol;
use record::series::Gauge;
use record::timeline::Capability;

use crate::expect::{Headcount, Time};
use crate::fault::{Injection, Profile};
use crate::form::leaf::{
    ByName, ByWord, Count, JsonTable, Name, Percentile, Positive, Rate, Ratio, Span,
};
use crate::form::{At, choice, form};
use crate::node::{Cost, Spread};
use crate::portal::ClearText;
use crate::share::Share;
use crate::timeline::{Condition, Defect, ServerOf};

/// How many there may be of something that a run counts.
pub(crate) type Number = Count<0, { i64::MAX }>;

form! {
    /// A scenario: what a run does, and what is expected of it.
    pub(crate) struct Scenario {
        /// Its name.
        name: Name, required;
        /// What it shows, in a sentence.
        about: String, optional;
        /// Where all chance comes from. Default 1.
        seed: Number, optional;
        /// How long it runs.
        duration: Positive, required;
        /// How long from the start nothing is judged, but for counts and the fleet's figures. Default 0s.
        warm_up: Span, optional;
        /// The referees that it owes: one that judges nothing leaves the run without data. Default: of 6, 9 and 12 those that
        /// the scenario gives something to judge (`loadgen explain` tells which).
        referees: Vec<At<Count<1, 13>>>, optional;
        /// Capabilities that an external target may lack. Steps and expectations that need them are skipped, and the run can
        /// still pass. Default none: anything skipped makes the verdict NO_DATA.
        optional: Vec<At<Capability>>, optional;
        /// Who the agents are.
        population: Vec<At<Population>>, required;
        /// The portal that the run starts itself.
        portal: Portal, optional;
        /// What happens when.
        timeline: Vec<At<Entry>>, optional;
        /// What is expected. Without it there would be nothing to judge.
        expect: Vec<At<Expect>>, required;
        /// What the generator itself must keep, or the run is overloaded and nothing is judged.
        generator: Generator, optional;
    }
}

form! {
    /// Agents of one kind.
    pub(crate) struct Population {
        /// Its name, unique in the scenario. Its nodes are called NAME-1, NAME-2 and so on, their clusters clu_NAME-1 and so on.
        name: Name, required;
        /// What its agents speak. Default pbx.
        protocol: Protocol, optional;
        /// How many agents it has.
        count: Count<1, 1_000_000>, required;
        /// Servers that share one cluster. Default 1.
        servers_per_cluster: Count<1, 100>, optional;
        /// Words by which faults can pick it, as {role = "edge"}.
        labels: ByName<String>, optional;
        /// When its agents begin. Default all at once.
        arrival: Arrival, optional;
        /// Scales every agent-side duration, never the wire's limits: 0.2 is five times the real pace. Default 1.
        tempo: Ratio, optional;
        /// The part of its agents that shows a key which nobody knows. Of those that check in only. Default 0.
        wrong_keys: Share, optional;
        /// The part of its agents whose nodes booted another image than their tokens name (ENR-8). Of `pbx` only. Default 0.
        wrong_images: Share, optional;
        /// The simulated nodes under its agents.
        node: NodeModel, optional;
    }
}

choice! {
    /// When agents begin.
    pub(crate) enum Arrival {
        words {
            /// All at the start.
            AllAtOnce = "all_at_once";
        }
        tables {
            /// One after the other, evenly.
            Ramp(Ramp) = "ramp";
            /// Stage after stage; the counts add up to the population's, or the shares to 1.
            Stages(Vec<At<Stage>>) = "stages";
        }
    }
}

form! {
    /// One after the other, evenly.
    pub(crate) struct Ramp {
        /// How long until all have begun.
        over: Positive, required;
    }
}

form! {
    /// A stage of an arrival.
    pub(crate) struct Stage {
        /// How many agents begin in it.
        count: Count<1, 1_000_000>, optional;
        /// Which share of the population's agents begins in it.
        share: Share, optional;
        /// How long it takes; 0s for all at once.
        over: Span, required;
    }
}

form! {
    /// The simulated nodes of a population. A cost is a duration, or {uniform = ["1s", "3s"]}.
    pub(crate) struct NodeModel {
        /// From power on, or from a crash, to the agent's start.
        boot_time: Cost, optional;
        /// What each task of the host takes that is no step of an operation. Default what it takes on a small server.
        task_cost: Cost, optional;
        /// What steps of operations take, by name. Default what each takes on a small server.
        step_cost: ByWord<Step, Cost>, optional;
        /// The part of a step's runs, in all operations together, that fail; by the step's name.
        failure_share: ByWord<Step, Share>, optional;
        /// How far the clock is off, in milliseconds, or {uniform = [-500, 500]}.
        clock_offset_ms: Spread, optional;
        /// How fast the clock drifts, in microseconds a second.
        clock_drift_ppm: Spread, optional;
        /// The part of the agents that crash once during the run.
        crash_share: Share, optional;
    }
}

form! {
    /// The portal that the run starts itself.
    pub(crate) struct Portal {
        /// How it treats its agents. Default strict.
        profile: Profile, optional;
        /// Whether the profile may leave anything to chance. Default true.
        chance: bool, optional;
        /// The document that every cluster has from the start.
        document: Document, optional;
        /// What is in the site of each agent that checks in. Default three services.
        site: Site, optional;
        /// Whether agents that check in have to show a key, as those do that are not on the Manager's own machine. Default false.
        check_in_keys: bool, optional;
    }
}

form! {
    /// The site of an agent that checks in: each has one to itself.
    pub(crate) struct Site {
        /// Web servers behind names of their own. Default 3.
        services: Count<0, 10_000>, optional;
        /// Whether one of their names cannot stand in a configuration: agents keep what they have, and say so. Default false.
        broken: bool, optional;
    }
}

form! {
    /// A document: the state that nodes should have. Secrets in clear; the portal seals them.
    pub(crate) struct Document {
        /// The release that the nodes are to run.
        release: ReleaseVersion, required;
        /// The agent's version in that release.
        agent_version: AgentVersion, required;
        /// Settings of the host. Default a snapshot every six hours, of which 14 are kept, and the bundled ingress.
        host: Host, optional;
        /// When k3s may be restarted. Default two hours from 02:00 on Sundays in Berlin.
        maintenance_window: MaintenanceWindow, optional;
        /// Secrets of the cluster. Default made-up ones, to be found in no text.
        secrets: Secrets, optional;
        /// Add-ons. Default none.
        addons: Vec<At<Addon>>, optional;
    }
}

form! {
    /// Settings of the host.
    pub(crate) struct Host {
        /// When snapshots are taken, as cron says it.
        snapshot_schedule: String, required;
        /// How many snapshots are kept.
        snapshot_retention: Count<1, 1_000>, required;
        /// Who answers the cluster's ingress.
        ingress_mode: IngressMode, required;
    }
}

form! {
    /// When k3s may be restarted.
    pub(crate) struct MaintenanceWindow {
        /// The days on which it begins.
        days: Vec<At<Weekday>>, required;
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
        /// Its URL.
        endpoint: String, required;
        /// Its region.
        region: String, required;
        /// Its name.
        bucket: String, required;
        /// The folder in it.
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
        /// Its name in the release.
        name: AddonName, required;
        /// Whether it is on. Default true.
        enabled: bool, optional;
        /// What its template is rendered with.
        options: JsonTable, optional;
        /// What its chart reads from a Secret.
        secret_options: ByName<ClearText>, optional;
    }
}

/// A moment, or a condition, and what happens then. Not a [`form!`]: its key `do` is a word of Rust.
#[derive(Debug, Clone)]
pub(crate) struct Entry {
    pub(crate) at: crate::form::Slot<Span>,
    pub(crate) once: crate::form::Slot<Condition>,
    pub(crate) action: crate::form::Slot<Action>,
}

choice! {
    /// What happens.
    pub(crate) enum Action {
        words {
            /// The portal forgets everything but its addresses and keys.
            ResetPortal = "reset_portal";
            /// Nothing goes wrong any more: every fault rule is taken back.
            ClearFaults = "clear_faults";
        }
        tables {
            /// Every cluster gets this document.
            SetDocument(Box<Document>) = "set_document";
            /// The site of each agent that checks in is described anew.
            SetSite(Site) = "set_site";
            /// A share of the clusters gets an operation.
            Operation(Box<Operation>) = "operation";
            /// A share of the agents is revoked.
            Revoke(Revoke) = "revoke";
            /// The portal ends and starts again.
            RestartPortal(Restart) = "restart_portal";
            /// A release is published.
            Release(Release) = "release";
            /// Something goes wrong from now on.
            Inject(Box<Injection>) = "inject";
            /// The fault rule of this name is taken back.
            Clear(Name) = "clear";
            /// A share of the nodes loses its power, and gets it back.
            Crash(Crash) = "crash";
        }
    }
}

form! {
    /// An operation for a share of the clusters.
    pub(crate) struct Operation {
        /// What is to be done.
        kind: OperationKind, required;
        /// Its parameters, secrets in clear. Default none.
        params: JsonTable, optional;
        /// Which share of the clusters that it can be for: the same ones for each operation. Default 1.
        share: Share, optional;
        /// The clusters of this population. Default all.
        population: Name, optional;
        /// The server of each cluster that is to run it: first or last. Default the portal's choice.
        target: ServerOf, optional;
        /// The server of each cluster that it is about, for a kind with a parameter `node`: first or last.
        node: ServerOf, optional;
        /// Who agreed to it. Agents refuse `diag.collect` without.
        consent: Consent, optional;
    }
}

form! {
    /// Who agreed to an operation.
    pub(crate) struct Consent {
        /// The person.
        by: String, required;
        /// What the person agreed to.
        text: String, required;
    }
}

form! {
    /// A share of the agents is revoked.
    pub(crate) struct Revoke {
        /// Which share of all agents. Each time others are chosen, until everybody has had a turn.
        share: Share, required;
    }
}

form! {
    /// A share of the nodes loses its power, and gets it back.
    pub(crate) struct Crash {
        /// Which share of all agents. Each time others are chosen, until everybody has had a turn.
        share: Share, required;
        /// How long they are without. Default 0s.
        lasts: Span, optional;
    }
}

form! {
    /// The portal ends and starts again.
    pub(crate) struct Restart {
        /// Whether it still knows what it knew.
        with_data: bool, required;
    }
}

form! {
    /// A release to publish.
    pub(crate) struct Release {
        /// Its version.
        version: ReleaseVersion, required;
        /// The agent's version in it.
        agent_version: AgentVersion, required;
        /// Its floor. Default the highest of the releases that there are.
        floor: Number, optional;
        /// The add-ons that it has. Default none.
        addons: Vec<At<AddonName>>, optional;
        /// What is wrong with the agent's program in it. Default nothing.
        defect: Defect, optional;
    }
}

form! {
    /// What the generator itself must keep, or the run is overloaded and nothing is judged.
    pub(crate) struct Generator {
        /// How late 99 % of the requests may be started. Default 100ms.
        lateness_p99_at_most: Positive, optional;
        /// Which share of all requests that are due may be left undone. Default 0.001.
        dropped_share_at_most: Share, optional;
    }
}

choice! {
    /// Something that is expected.
    pub(crate) enum Expect {
        words {}
        tables {
            /// A percentile of a duration.
            Latency(Box<Latency>) = "latency";
            /// How many requests ended in some way, over the whole run or a part of it.
            Count(CountOf) = "count";
            /// Which share of an endpoint's requests ended in some way.
            Share(ShareOf) = "share";
            /// Successes per second.
            Throughput(Throughput) = "throughput";
            /// How many agents are enrolled at the end; whoever was revoked or forgotten counts until the portal has told it.
            Enrolled(Enrolled) = "enrolled";
            /// How fast documents reach the fleet.
            Convergence(Convergence) = "convergence";
            /// How long agents are without a successful sync.
            Staleness(Staleness) = "staleness";
            /// Which part of the expected syncs is missing.
            SyncDeficit(SyncDeficit) = "sync_deficit";
            /// How operations of a kind stand at the end.
            Operations(Box<Operations>) = "operations";
            /// How many agents have updated themselves to a version, and have left it for no other.
            Updated(Updated) = "updated";
            /// How many results of operations the portal has exactly once.
            Results(Results) = "results";
            /// How soon everybody is back after a moment, as the end of an outage.
            Recovery(Recovery) = "recovery";
            /// How many agents are in a state, at any time.
            Agents(Agents) = "agents";
            /// How many requests there are for each that succeeds.
            Retries(Retries) = "retries";
            /// The busiest second against the mean one, or against the fleet.
            Peak(Box<Peak>) = "peak";
            /// Identities beyond one an agent.
            DuplicateIdentities(DuplicateIdentities) = "duplicate_identities";
        }
    }
}

form! {
    /// A percentile of a duration.
    pub(crate) struct Latency {
        /// Which of the four times: lateness, connect, service, response.
        of: Time, required;
        /// Of service and response: whose. Default all.
        endpoint: Endpoint, optional;
        /// Of service and response: of requests that ended so. Default ok.
        outcome: Outcome, optional;
        /// The percentile, as 99 or 99.9.
        percentile: Percentile, required;
        /// The longest it may be.
        at_most: Positive, required;
        /// Judges a part of the run: from this moment on, in whole seconds. Default the end of the warm-up.
        from: Span, optional;
        /// Up to this moment. Default the end of the run.
        to: Positive, optional;
        /// Whether it holds when there is nothing to judge. Default false.
        allow_empty: bool, optional;
        /// Evaluates only the agents of this population. Default: the whole fleet.
        population: Name, optional;
    }
}

form! {
    /// How many requests ended in some way, over the whole run or a part of it.
    pub(crate) struct CountOf {
        /// Whose. Default all.
        endpoint: Endpoint, optional;
        /// How they ended.
        outcome: Outcome, required;
        /// No fewer requests, of all agents together.
        at_least: Number, optional;
        /// No more requests, of all agents together.
        at_most: Number, optional;
        /// So many requests, of all agents together.
        exactly: Number, optional;
        /// Judges a part of the run: from this moment on, in whole seconds. Default the start.
        from: Span, optional;
        /// Up to this moment. Default the end of the run.
        to: Positive, optional;
        /// Whether it holds when there is nothing to judge. Default false.
        allow_empty: bool, optional;
        /// Evaluates only the agents of this population. Default: the whole fleet.
        population: Name, optional;
    }
}

form! {
    /// Which share of an endpoint's requests ended in some way.
    pub(crate) struct ShareOf {
        /// Whose.
        endpoint: Endpoint, required;
        /// How they ended.
        outcome: Outcome, required;
        /// No less of all agents' requests.
        at_least: Share, optional;
        /// No more of all agents' requests.
        at_most: Share, optional;
        /// Judges a part of the run: from this moment on, in whole seconds. Default the end of the warm-up.
        from: Span, optional;
        /// Up to this moment. Default the end of the run.
        to: Positive, optional;
        /// Whether it holds when there is nothing to judge. Default false.
        allow_empty: bool, optional;
        /// Evaluates only the agents of this population. Default: the whole fleet.
        population: Name, optional;
    }
}

form! {
    /// Successes per second.
    pub(crate) struct Throughput {
        /// Whose.
        endpoint: Endpoint, required;
        /// No fewer a second, of all agents together.
        at_least: Rate, optional;
        /// No more a second, of all agents together.
        at_most: Rate, optional;
        /// Judges a part of the run: from this moment on, in whole seconds. Default the end of the warm-up.
        from: Span, optional;
        /// Up to this moment. Default the end of the run.
        to: Positive, optional;
        /// Whether it holds when there is nothing to judge. Default false.
        allow_empty: bool, optional;
        /// Evaluates only the agents of this population. Default: the whole fleet.
        population: Name, optional;
    }
}

form! {
    /// How many agents are enrolled at the end.
    pub(crate) struct Enrolled {
        /// No fewer agents: a number, or "all".
        at_least: Headcount, optional;
        /// So many agents: a number, or "all".
        exactly: Headcount, optional;
        /// Whether it holds when there is nothing to judge. Default false.
        allow_empty: bool, optional;
        /// Evaluates only the agents of this population. Default: the whole fleet.
        population: Name, optional;
    }
}

form! {
    /// How fast documents reach the fleet.
    pub(crate) struct Convergence {
        /// Which share of the agents, for each document that is set; who is revoked or has given up owes none.
        share: Share, required;
        /// Within which time of the document's being set. An agent has it once it has reported so, with its next sync.
        within: Positive, required;
        /// Whether it holds when there is nothing to judge. Default false.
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
        /// The longest it may be. Who is revoked or has given up is not waited for.
        at_most: Positive, required;
        /// Judges a part of the run: from this moment on, in whole seconds. A gap that reaches into it counts from its own
        /// beginning. Default the start.
        from: Span, optional;
        /// Up to this moment. Default the end of the run.
        to: Positive, optional;
        /// Whether it holds when there is nothing to judge. Default false.
        allow_empty: bool, optional;
        /// Evaluates only the agents of this population. Default: the whole fleet.
        population: Name, optional;
    }
}

form! {
    /// Which part of the expected syncs is missing.
    pub(crate) struct SyncDeficit {
        /// No more of the syncs that all agents together owe: each from its enrollment on, also while its node is down, until it
        /// is revoked or gives up. Who is told to wait owes none meanwhile.
        at_most: Share, required;
        /// Judges a part of the run: from this moment on, in whole seconds. Default the end of the warm-up.
        from: Span, optional;
        /// Up to this moment. Default the end of the run.
        to: Positive, optional;
        /// Whether it holds when there is nothing to judge. Default false.
        allow_empty: bool, optional;
        /// Evaluates only the agents of this population. Default: the whole fleet.
        population: Name, optional;
    }
}

form! {
    /// How operations of a kind stand at the end.
    pub(crate) struct Operations {
        /// Which kind.
        kind: OperationKind, required;
        /// In which state.
        state: OperationEnd, required;
        /// No fewer operations, of all clusters together: a number, or "all" of that kind.
        at_least: Headcount, optional;
        /// No more operations, of all clusters together.
        at_most: Headcount, optional;
        /// So many operations, of all clusters together: a number, or "all" of that kind.
        exactly: Headcount, optional;
        /// Whether it holds when there is nothing to judge. Default false.
        allow_empty: bool, optional;
        /// Evaluates only the agents of this population. Default: the whole fleet.
        population: Name, optional;
    }
}

form! {
    /// How many agents have updated themselves to a version, and it stayed: none that was put back counts.
    pub(crate) struct Updated {
        /// The agent's version.
        to: AgentVersion, required;
        /// No fewer agents: a number, or "all".
        at_least: Headcount, optional;
        /// No more agents.
        at_most: Headcount, optional;
        /// So many agents: a number, or "all".
        exactly: Headcount, optional;
        /// Whether it holds when there is nothing to judge. Default false.
        allow_empty: bool, optional;
        /// Evaluates only the agents of this population. Default: the whole fleet.
        population: Name, optional;
    }
}

form! {
    /// How many results of operations the portal has exactly once: none is lost, none told twice.
    pub(crate) struct Results {
        /// Of so many operations that ended: a number, or "all".
        once: Headcount, required;
        /// Whether it holds when there is nothing to judge. Default false.
        allow_empty: bool, optional;
        /// Evaluates only the agents of this population. Default: the whole fleet.
        population: Name, optional;
    }
}

form! {
    /// How soon everybody is back after a moment, as the end of an outage.
    pub(crate) struct Recovery {
        /// The moment, from the start of the run. Who has not begun by then, or is idle, has not to come back.
        after: Span, required;
        /// Which share of the agents has a successful sync in time. Default 1: all of them.
        share: Share, optional;
        /// Within which time of that moment.
        within: Positive, required;
        /// Whether it holds when there is nothing to judge. Default false.
        allow_empty: bool, optional;
        /// Evaluates only the agents of this population. Default: the whole fleet.
        population: Name, optional;
    }
}

form! {
    /// How many agents are in a state, in each second of a run of up to two hours.
    pub(crate) struct Agents {
        /// The state, in the words that `once.agents` of the time line explains.
        state: Gauge, required;
        /// At no time a smaller share of all agents.
        at_least: Share, optional;
        /// At no time a larger share of all agents.
        at_most: Share, optional;
        /// Judges a part of the run: from this moment on, in whole seconds. Default the end of the warm-up.
        from: Span, optional;
        /// Up to this moment. Default the end of the run.
        to: Positive, optional;
        /// Whether it holds when there is nothing to judge. Default false.
        allow_empty: bool, optional;
        /// Evaluates only the agents of this population. Default: the whole fleet.
        population: Name, optional;
    }
}

form! {
    /// How many requests there are for each that succeeds.
    pub(crate) struct Retries {
        /// Whose. Default all.
        endpoint: Endpoint, optional;
        /// How many times as many requests as successes there may be: 1 where nothing fails.
        at_most: Ratio, required;
        /// Judges a part of the run: from this moment on, in whole seconds. Default the end of the warm-up.
        from: Span, optional;
        /// Up to this moment. Default the end of the run.
        to: Positive, optional;
        /// Whether it holds when there is nothing to judge. Default false.
        allow_empty: bool, optional;
        /// Evaluates only the agents of this population. Default: the whole fleet.
        population: Name, optional;
    }
}

form! {
    /// The busiest second against the mean one, or against the fleet.
    pub(crate) struct Peak {
        /// How many times the mean it may be; what chance adds to it in a small fleet is not held against it.
        at_most: Ratio, optional;
        /// Which part of the agents may call in it, but for chance as well; one that calls twice counts twice.
        at_most_of_fleet: Share, optional;
        /// The part of the run whose mean second it is held against. Default all that is judged.
        steady: Steady, optional;
        /// Judges a part of the run: from this moment on, in whole seconds. Default the end of the warm-up.
        from: Span, optional;
        /// Up to this moment. Default the end of the run.
        to: Positive, optional;
        /// Whether it holds when there is nothing to judge. Default false.
        allow_empty: bool, optional;
        /// Evaluates only the agents of this population. Default: the whole fleet.
        population: Name, optional;
    }
}

form! {
    /// A part of the run in which nothing happens.
    pub(crate) struct Steady {
        /// From this moment on, in whole seconds. Default the end of the warm-up.
        from: Span, optional;
        /// Up to this moment. Default the end of the run.
        to: Positive, optional;
    }
}

form! {
    /// Identities beyond one an agent.
    pub(crate) struct DuplicateIdentities {
        /// No more identities, of all agents together.
        at_most: Number, required;
        /// Whether it holds when there is nothing to judge. Default false.
        allow_empty: bool, optional;
        /// Evaluates only the agents of this population. Default: the whole fleet.
        population: Name, optional;
    }
}

impl crate::form::Written for Entry {
    fn read(node: &crate::form::Node<'_>, reader: &mut crate::form::Reader) -> Option<Self> {
        let table = crate::form::Table::open(node, &["at", "once", "do"], reader)?;
        Some(Entry {
            at: match table.has("once") {
                true => table.optional("at", reader),
                false => table.required("at", reader),
            },
            once: table.optional("once", reader),
            action: table.required("do", reader),
        })
    }

    fn schema() -> serde_json::Value {
        crate::form::table_schema(
            "A moment, or a condition, and what happens then.",
            vec![
                (
                    "at",
                    Span::schema(),
                    "When, from the start of the run. With `once`, from when on; default 0s.",
                    false,
                ),
                (
                    "once",
                    Condition::schema(),
                    "What must be so first. It is looked at each second.",
                    false,
                ),
                ("do", Action::schema(), "What happens.", true),
            ],
        )
    }
}
