//! Who is wrong, in what, and who must say so. A mutant's name stands in the code once, where it differs, and here once; `cargo
//! xtask tidy` holds that.

use super::Judge::{self, Account, Expectation, Identities, Referee};
use super::Mutant;

/// How many agents a run has, whose scenario needs no more for what it expects.
pub(super) const AGENTS: u64 = 20;

/// Scenarios that have another number of agents: more where it is looked at how many call in one second or how many syncs are
/// missing, which chance moves in a small fleet; fewer where a run is thirty days.
pub(super) const OTHER_AGENTS: &[(&str, u64)] = &[
    ("portal-outage", 200),
    ("wave-429", 200),
    ("replay-after-restart", 200),
    ("steady", 100),
    ("rotation-wave", 100),
    ("revocation-wave", 100),
    ("soak", 2),
    ("enrollment-storm", 100),
];

// Expectations, by words that their texts have.
const ENROLLED: Judge = Expectation("agents are enrolled");
const OPERATIONS: Judge = Expectation("operations end as");
const RESULTS: Judge = Expectation("operation results reach the portal");
const CONVERGENCE: Judge = Expectation("apply a new document within");
const SYNCS: Judge = Expectation("of sync requests end");
const PEAK: Judge = Expectation("the peak rate");
const BACK: Judge = Expectation("of the agents recover within");
const RETRIES: Judge = Expectation("times as many sync requests as successes");
const REVOKED: Judge = Expectation("sync requests end `revoked`");
const DEFICIT: Judge = Expectation("of the expected syncs are missing");
const UPDATED: Judge = Expectation("have updated themselves to");
const AT_ONCE: Judge = Expectation("of the agents send in any second");
const IDLE: Judge = Expectation("of the agents `idle`");
const STILL_ENROLLED: Judge = Expectation("of the agents `enrolled`");
const CONVERGED: Judge = Expectation("of the agents `converged`");
const UPDATING: Judge = Expectation("of the agents `updating`");
const FRESH: Judge = Expectation("without a successful sync");
const NO_WRONG_KEYS: Judge = Expectation("requests end `bad_signature`");
const GAPS: Judge = Expectation("gaps between successful syncs");
const REPLAYED: Judge = Expectation("sync requests end `replayed`");
const LET_IN: Judge = Expectation("of enroll requests end");
const ONE_IDENTITY: Judge = Expectation("no agent has a duplicate identity");

/// All of them.
pub(crate) const MUTANTS: &[Mutant] = &[
    Mutant {
        name: "ignores-retry-after",
        scenario: "wave-429",
        judge: SYNCS,
        also: &[],
        elsewhere: &[],
    },
    Mutant {
        name: "comes-back-with-the-herd",
        scenario: "wave-429",
        judge: PEAK,
        also: &[],
        elsewhere: &[],
    },
    Mutant {
        name: "waits-no-longer-each-time",
        scenario: "portal-outage",
        judge: Referee(6),
        also: &[PEAK],
        elsewhere: &[RETRIES, SYNCS],
    },
    Mutant {
        name: "begins-its-backoff-anew",
        scenario: "portal-outage",
        judge: Referee(6),
        also: &[],
        elsewhere: &[RETRIES, SYNCS],
    },
    Mutant {
        name: "gives-up-in-an-outage",
        scenario: "portal-outage",
        judge: BACK,
        also: &[],
        elsewhere: &[UPDATED, CONVERGED, OPERATIONS, CONVERGENCE],
    },
    Mutant {
        name: "goes-on-when-revoked",
        scenario: "revocation-wave",
        judge: Referee(5),
        also: &[STILL_ENROLLED, REVOKED, SYNCS, DEFICIT],
        elsewhere: &[],
    },
    Mutant {
        name: "believes-a-proxy",
        scenario: "muddled-portal",
        judge: IDLE,
        also: &[
            ENROLLED,
            OPERATIONS,
            RESULTS,
            CONVERGENCE,
            SYNCS,
            Referee(10),
            Referee(11),
        ],
        elsewhere: &[BACK, FRESH],
    },
    Mutant {
        name: "insists-on-a-refused-token",
        scenario: "refused-tokens",
        judge: Referee(5),
        also: &[],
        elsewhere: &[],
    },
    Mutant {
        name: "insists-on-a-wrong-image",
        scenario: "refused-tokens",
        judge: LET_IN,
        also: &[],
        elsewhere: &[],
    },
    Mutant {
        name: "asks-a-fourth-time",
        scenario: "muddled-portal",
        judge: Referee(4),
        also: &[],
        elsewhere: &[],
    },
    Mutant {
        name: "uses-a-signature-again",
        scenario: "lost-answers",
        judge: Referee(12),
        also: &[OPERATIONS],
        elsewhere: &[UPDATED, CONVERGED, CONVERGENCE],
    },
    Mutant {
        name: "keeps-its-wrong-clock",
        scenario: "clock-skew",
        judge: SYNCS,
        also: &[DEFICIT],
        elsewhere: &[OPERATIONS],
    },
    Mutant {
        name: "corrects-a-corrected-clock",
        scenario: "clock-skew",
        judge: SYNCS,
        also: &[DEFICIT],
        elsewhere: &[],
    },
    Mutant {
        name: "syncs-too-often",
        scenario: "steady",
        judge: Referee(6),
        also: &[],
        elsewhere: &[],
    },
    Mutant {
        name: "counts-from-the-end-of-a-sync",
        scenario: "slow-portal",
        judge: Referee(6),
        also: &[],
        elsewhere: &[],
    },
    Mutant {
        name: "begins-before-it-is-recorded",
        scenario: "steady",
        judge: Referee(1),
        also: &[],
        elsewhere: &[],
    },
    Mutant {
        name: "signs-before-it-has-registered",
        scenario: "rotation-wave",
        judge: OPERATIONS,
        also: &[],
        elsewhere: &[NO_WRONG_KEYS],
    },
    Mutant {
        name: "never-signs-with-its-new-keys",
        scenario: "rotation-wave",
        judge: OPERATIONS,
        also: &[],
        elsewhere: &[],
    },
    Mutant {
        name: "leads-without-the-lease",
        scenario: "two-servers",
        judge: Referee(13),
        also: &[],
        elsewhere: &[],
    },
    Mutant {
        name: "takes-a-lease-that-lasts",
        scenario: "two-servers",
        judge: Referee(13),
        also: &[],
        elsewhere: &[],
    },
    Mutant {
        name: "restarts-k3s-at-any-time",
        scenario: "api-down",
        judge: Referee(8),
        also: &[],
        elsewhere: &[CONVERGENCE],
    },
    Mutant {
        name: "takes-an-older-document",
        scenario: "muddled-portal",
        judge: Referee(10),
        also: &[],
        elsewhere: &[],
    },
    Mutant {
        name: "believes-any-release",
        scenario: "muddled-portal",
        judge: Referee(7),
        also: &[],
        elsewhere: &[],
    },
    Mutant {
        name: "begins-a-second-operation",
        scenario: "muddled-portal",
        judge: Referee(11),
        also: &[OPERATIONS, RESULTS],
        elsewhere: &[],
    },
    Mutant {
        name: "runs-again-what-has-ended",
        scenario: "muddled-portal",
        judge: RESULTS,
        also: &[],
        elsewhere: &[Referee(2), Referee(11)],
    },
    Mutant {
        name: "reports-an-end-twice",
        scenario: "steady",
        judge: Referee(11),
        also: &[],
        elsewhere: &[RESULTS],
    },
    Mutant {
        name: "keeps-results-to-itself",
        scenario: "steady",
        judge: OPERATIONS,
        also: &[],
        elsewhere: &[RESULTS],
    },
    Mutant {
        name: "drops-events-in-an-outage",
        scenario: "hostile-portal",
        judge: OPERATIONS,
        also: &[RESULTS],
        elsewhere: &[],
    },
    Mutant {
        name: "skips-a-step",
        scenario: "steady",
        judge: OPERATIONS,
        also: &[],
        elsewhere: &[NO_WRONG_KEYS],
    },
    Mutant {
        name: "collects-secrets",
        scenario: "operations-mix",
        judge: Referee(9),
        also: &[],
        elsewhere: &[],
    },
    Mutant {
        name: "asks-again-for-a-refused-release",
        scenario: "storm-426",
        judge: RETRIES,
        also: &[],
        elsewhere: &[],
    },
    Mutant {
        name: "repeats-what-destroys",
        scenario: "restore-and-upgrade",
        judge: Referee(2),
        also: &[],
        elsewhere: &[OPERATIONS],
    },
    Mutant {
        name: "goes-back-to-a-bad-program",
        scenario: "release-rollout",
        judge: UPDATED,
        also: &[CONVERGED, SYNCS],
        elsewhere: &[UPDATING],
    },
    Mutant {
        name: "never-keeps-a-new-program",
        scenario: "release-rollout",
        judge: UPDATED,
        also: &[CONVERGED],
        elsewhere: &[UPDATING],
    },
    Mutant {
        name: "syncs-at-once-after-a-start",
        scenario: "replay-after-restart",
        judge: AT_ONCE,
        also: &[],
        elsewhere: &[],
    },
    Mutant {
        name: "comes-back-on-the-minute",
        scenario: "portal-outage",
        judge: PEAK,
        also: &[Referee(6)],
        elsewhere: &[UPDATING, OPERATIONS, DEFICIT, RETRIES, SYNCS],
    },
    Mutant {
        name: "syncs-only-with-an-api",
        scenario: "api-down",
        judge: DEFICIT,
        also: &[Referee(6)],
        elsewhere: &[],
    },
    Mutant {
        name: "forgets-what-it-was-doing",
        scenario: "operations-under-faults",
        judge: RESULTS,
        also: &[],
        elsewhere: &[OPERATIONS, Referee(2)],
    },
    Mutant {
        name: "never-forgets-a-failure",
        scenario: "soak",
        judge: GAPS,
        also: &[],
        elsewhere: &[],
    },
    Mutant {
        name: "remembers-no-signatures",
        scenario: "replay-after-restart",
        judge: REPLAYED,
        also: &[],
        elsewhere: &[],
    },
    Mutant {
        name: "turns-a-crowd-away",
        scenario: "enrollment-storm",
        judge: LET_IN,
        also: &[],
        elsewhere: &[],
    },
    Mutant {
        name: "takes-any-image",
        scenario: "refused-tokens",
        judge: LET_IN,
        also: &[],
        elsewhere: &[],
    },
    Mutant {
        name: "closes-after-two-minutes",
        scenario: "ramp-to-1000",
        judge: ENROLLED,
        also: &[DEFICIT, LET_IN],
        elsewhere: &[],
    },
    Mutant {
        name: "lets-revoked-agents-in",
        scenario: "revocation-wave",
        judge: SYNCS,
        also: &[STILL_ENROLLED],
        elsewhere: &[],
    },
    Mutant {
        name: "takes-any-clock",
        scenario: "clock-skew",
        judge: SYNCS,
        also: &[],
        elsewhere: &[],
    },
    Mutant {
        name: "refuses-half-a-minute",
        scenario: "clock-skew",
        judge: SYNCS,
        also: &[],
        elsewhere: &[],
    },
    Mutant {
        name: "keeps-its-time-to-itself",
        scenario: "clock-skew",
        judge: SYNCS,
        also: &[DEFICIT],
        elsewhere: &[OPERATIONS],
    },
    Mutant {
        name: "forgets-whom-it-enrolled",
        scenario: "lost-answers",
        judge: ENROLLED,
        also: &[OPERATIONS, RESULTS, SYNCS],
        elsewhere: &[BACK],
    },
    Mutant {
        name: "gives-one-identity-to-two",
        scenario: "two-servers",
        judge: Identities,
        also: &[
            ONE_IDENTITY,
            ENROLLED,
            CONVERGENCE,
            OPERATIONS,
            RESULTS,
            SYNCS,
        ],
        elsewhere: &[],
    },
    Mutant {
        name: "hands-out-two-at-once",
        scenario: "two-servers",
        judge: Referee(3),
        also: &[],
        elsewhere: &[OPERATIONS, RESULTS],
    },
    Mutant {
        name: "hands-one-out-to-all",
        scenario: "two-servers",
        judge: OPERATIONS,
        also: &[RESULTS, Referee(16), Referee(17)],
        elsewhere: &[],
    },
    Mutant {
        name: "loses-a-result",
        scenario: "steady",
        judge: Referee(11),
        also: &[OPERATIONS, Referee(17)],
        elsewhere: &[RESULTS],
    },
    Mutant {
        name: "stores-what-came-before",
        scenario: "lost-answers",
        judge: Referee(11),
        also: &[RESULTS],
        elsewhere: &[],
    },
    Mutant {
        name: "never-ends-an-operation",
        scenario: "steady",
        judge: OPERATIONS,
        also: &[Referee(17)],
        elsewhere: &[RESULTS],
    },
    Mutant {
        name: "counts-no-generations",
        scenario: "rotation-wave",
        judge: CONVERGENCE,
        also: &[Referee(14)],
        elsewhere: &[CONVERGED],
    },
    Mutant {
        name: "seals-to-the-first-keys",
        scenario: "rotation-wave",
        judge: CONVERGENCE,
        also: &[],
        elsewhere: &[OPERATIONS],
    },
    Mutant {
        name: "seals-a-document-once",
        scenario: "rotation-wave",
        judge: CONVERGENCE,
        also: &[],
        elsewhere: &[CONVERGED, UPDATED],
    },
    Mutant {
        name: "drops-old-keys-at-once",
        scenario: "lost-answers",
        judge: NO_WRONG_KEYS,
        also: &[OPERATIONS, RESULTS, SYNCS],
        elsewhere: &[],
    },
    Mutant {
        name: "registers-no-keys",
        scenario: "rotation-wave",
        judge: OPERATIONS,
        also: &[],
        elsewhere: &[NO_WRONG_KEYS],
    },
    Mutant {
        name: "forgets-to-count",
        scenario: "steady",
        judge: Account,
        also: &[],
        elsewhere: &[],
    },
    Mutant {
        name: "publishes-nothing",
        scenario: "operations-mix",
        judge: OPERATIONS,
        also: &[],
        elsewhere: &[CONVERGED, CONVERGENCE, UPDATED],
    },
];
