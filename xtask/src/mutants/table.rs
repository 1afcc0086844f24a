//! The mutants and the checks that must detect them. Each name also occurs in the source at the
//! defect; the `mutants` tier checks that the build contains all of them.

use super::Check::{self, Expectation, FaultsTriggered, Identities, Invariant, RequestCounters};
use super::Mutant;

/// The scenario for defects that only the habits of our own engine reveal. It is a file beside this one.
pub(super) const OWN_HABITS: &str = "own-habits";

/// The default fleet size.
pub(super) const DEFAULT_AGENTS: u64 = 20;

/// Fleet sizes of other scenarios. Peak rates and missing syncs vary too much in a small fleet, and
/// a 30-day run needs a smaller one.
pub(super) const AGENTS_BY_SCENARIO: &[(&str, u64)] = &[
    ("portal-outage", 200),
    ("wave-429", 200),
    ("replay-after-restart", 200),
    (OWN_HABITS, 210),
    ("steady", 100),
    ("rotation-wave", 100),
    ("revocation-wave", 100),
    ("soak", 2),
    ("playground", 4),
    ("enrollment-storm", 100),
    // One host in a hundred has a wrong key.
    ("wrong-key-lockout", 200),
    // Their rarest faults would miss a smaller fleet with some seeds, which gives NO_DATA.
    ("operations-under-faults", 80),
    ("restore-and-upgrade", 80),
];

// Expectations, identified by a substring of their text.
const ENROLLED: Check = Expectation("agents are enrolled");
const OPERATIONS: Check = Expectation("` operation");
const UNFINISHED: Check = Expectation("operations end as `unfinished`");
const RESULTS: Check = Expectation("operation results reach the portal");
const CONVERGENCE: Check = Expectation("apply a new document within");
const SYNCS: Check = Expectation("of sync requests end");
const PEAK: Check = Expectation("the peak rate");
const RECOVERY: Check = Expectation("agents recover within");
const RETRIES: Check = Expectation("times as many sync requests as successes");
const SILENT_AFTER_401: Check = Expectation("no agent sends a sync after a 401");
const REJECTED: Check = Expectation("each agent gets a 401");
const DEFICIT: Check = Expectation("of the expected syncs are missing");
const UPDATED: Check = Expectation("have updated themselves to");
const BURST: Check = Expectation("of the agents send in any second");
const RETRY_AFTER_PROXY_401: Check = Expectation("goes on after a proxy's 401");
const CONVERGED: Check = Expectation("`converged` at a");
const UPDATING: Check = Expectation("`updating` at a");
const FRESH: Check = Expectation("without a successful sync");
const NO_WRONG_KEYS: Check = Expectation("requests end as `bad_signature`");
const GAPS: Check = Expectation("gaps between successful syncs");
const REPLAYED: Check = Expectation("ends as `replayed`");
const SKEWED: Check = Expectation("requests end as `clock_skew`");
const MANIFESTS: Check = Expectation("manifest requests end");
const NO_EARLY_SYNCS: Check = Expectation("Retry-After ignored");
const WAIT_AFTER_429: Check = Expectation("of a 429");
const BACKOFF_AFTER_426: Check = Expectation("retry floods for a missing release");
const ENROLL_REQUESTS: Check = Expectation("enroll requests end");
const ONE_WRONG_IMAGE: Check = Expectation("after a 409 `image_mismatch`");
const FEW_WRONG_TOKENS: Check = Expectation("401 `invalid_token`");
const CLOCK_CORRECTED: Check = Expectation("of a 409 `clock_skew`");
const UPDATE_AFTER_426: Check = Expectation("each agent runs 1.5.0");
const ONE_IDENTITY: Check = Expectation("no agent has a duplicate identity");

pub(crate) const MUTANTS: &[Mutant] = &[
    Mutant {
        name: "ignores-retry-after",
        scenario: "wave-429",
        detected_by: NO_EARLY_SYNCS,
        also_allowed: &[WAIT_AFTER_429],
        allowed_elsewhere: &[],
    },
    Mutant {
        name: "comes-back-with-the-herd",
        scenario: "wave-429",
        detected_by: PEAK,
        also_allowed: &[],
        allowed_elsewhere: &[],
    },
    Mutant {
        name: "waits-no-longer-each-time",
        scenario: "portal-outage",
        detected_by: Invariant(6),
        also_allowed: &[PEAK],
        allowed_elsewhere: &[RETRIES, SYNCS, BACKOFF_AFTER_426],
    },
    Mutant {
        name: "begins-its-backoff-anew",
        scenario: "portal-outage",
        detected_by: Invariant(6),
        also_allowed: &[],
        allowed_elsewhere: &[RETRIES, SYNCS],
    },
    Mutant {
        name: "gives-up-in-an-outage",
        scenario: "portal-outage",
        detected_by: RECOVERY,
        also_allowed: &[],
        allowed_elsewhere: &[UPDATED, CONVERGED, OPERATIONS, CONVERGENCE, GAPS, RESULTS],
    },
    Mutant {
        name: "goes-on-when-revoked",
        scenario: "revocation-wave",
        detected_by: Invariant(5),
        also_allowed: &[SILENT_AFTER_401, SYNCS, DEFICIT],
        allowed_elsewhere: &[],
    },
    Mutant {
        name: "believes-a-proxy",
        scenario: "muddled-portal",
        detected_by: RETRY_AFTER_PROXY_401,
        also_allowed: &[
            ENROLLED,
            OPERATIONS,
            RESULTS,
            CONVERGENCE,
            SYNCS,
            Invariant(10),
            Invariant(11),
        ],
        allowed_elsewhere: &[RECOVERY, FRESH],
    },
    Mutant {
        name: "insists-on-a-refused-token",
        scenario: "refused-tokens",
        detected_by: Invariant(5),
        also_allowed: &[FEW_WRONG_TOKENS],
        allowed_elsewhere: &[],
    },
    Mutant {
        name: "insists-on-a-wrong-image",
        scenario: "refused-tokens",
        detected_by: ONE_WRONG_IMAGE,
        also_allowed: &[],
        allowed_elsewhere: &[],
    },
    Mutant {
        name: "asks-a-fourth-time",
        scenario: "muddled-portal",
        detected_by: Invariant(4),
        also_allowed: &[],
        allowed_elsewhere: &[],
    },
    Mutant {
        name: "uses-a-signature-again",
        scenario: "lost-answers",
        detected_by: Invariant(12),
        also_allowed: &[OPERATIONS],
        allowed_elsewhere: &[UPDATED, CONVERGED, CONVERGENCE],
    },
    Mutant {
        name: "keeps-its-wrong-clock",
        scenario: "clock-skew",
        detected_by: SYNCS,
        also_allowed: &[CLOCK_CORRECTED, DEFICIT],
        allowed_elsewhere: &[OPERATIONS, RESULTS, GAPS],
    },
    Mutant {
        name: "corrects-a-corrected-clock",
        scenario: "clock-skew",
        detected_by: SYNCS,
        also_allowed: &[CLOCK_CORRECTED, DEFICIT],
        allowed_elsewhere: &[],
    },
    Mutant {
        name: "syncs-too-often",
        scenario: "steady",
        detected_by: Invariant(6),
        also_allowed: &[],
        allowed_elsewhere: &[],
    },
    Mutant {
        name: "counts-from-the-end-of-a-sync",
        scenario: "slow-portal",
        detected_by: Invariant(6),
        also_allowed: &[],
        allowed_elsewhere: &[],
    },
    Mutant {
        name: "begins-before-it-is-recorded",
        scenario: "steady",
        detected_by: Invariant(1),
        also_allowed: &[],
        allowed_elsewhere: &[],
    },
    Mutant {
        name: "signs-before-it-has-registered",
        scenario: "rotation-wave",
        detected_by: OPERATIONS,
        also_allowed: &[],
        allowed_elsewhere: &[NO_WRONG_KEYS],
    },
    Mutant {
        name: "never-signs-with-its-new-keys",
        scenario: "rotation-wave",
        detected_by: OPERATIONS,
        also_allowed: &[],
        allowed_elsewhere: &[],
    },
    Mutant {
        name: "leads-without-the-lease",
        scenario: "two-servers",
        detected_by: Invariant(13),
        also_allowed: &[],
        allowed_elsewhere: &[],
    },
    Mutant {
        name: "takes-a-lease-that-lasts",
        scenario: "two-servers",
        detected_by: Invariant(13),
        also_allowed: &[],
        allowed_elsewhere: &[],
    },
    Mutant {
        name: "restarts-k3s-at-any-time",
        scenario: "api-down",
        detected_by: Invariant(8),
        also_allowed: &[],
        allowed_elsewhere: &[CONVERGENCE],
    },
    Mutant {
        name: "takes-an-older-document",
        scenario: "muddled-portal",
        detected_by: Invariant(10),
        also_allowed: &[],
        allowed_elsewhere: &[],
    },
    Mutant {
        name: "believes-any-release",
        scenario: "muddled-portal",
        detected_by: Invariant(7),
        also_allowed: &[],
        allowed_elsewhere: &[],
    },
    Mutant {
        name: "begins-a-second-operation",
        scenario: "muddled-portal",
        detected_by: Invariant(3),
        // The interrupted restore is offered again.
        also_allowed: &[Invariant(2), OPERATIONS, RESULTS],
        allowed_elsewhere: &[],
    },
    Mutant {
        name: "runs-again-what-has-ended",
        scenario: "muddled-portal",
        detected_by: RESULTS,
        also_allowed: &[],
        allowed_elsewhere: &[Invariant(2), Invariant(11), UNFINISHED],
    },
    Mutant {
        name: "reports-an-end-twice",
        scenario: "steady",
        detected_by: Invariant(11),
        also_allowed: &[],
        allowed_elsewhere: &[RESULTS],
    },
    Mutant {
        name: "keeps-results-to-itself",
        scenario: "steady",
        detected_by: OPERATIONS,
        also_allowed: &[],
        allowed_elsewhere: &[RESULTS],
    },
    Mutant {
        name: "drops-events-in-an-outage",
        scenario: "hostile-portal",
        detected_by: OPERATIONS,
        also_allowed: &[RESULTS],
        allowed_elsewhere: &[],
    },
    Mutant {
        name: "skips-a-step",
        scenario: "steady",
        detected_by: OPERATIONS,
        also_allowed: &[],
        // A fault in a skipped step cannot trigger.
        allowed_elsewhere: &[NO_WRONG_KEYS, FaultsTriggered, RESULTS],
    },
    Mutant {
        name: "collects-secrets",
        scenario: "operations-mix",
        detected_by: Invariant(9),
        also_allowed: &[],
        allowed_elsewhere: &[],
    },
    Mutant {
        name: "asks-again-for-a-refused-release",
        scenario: OWN_HABITS,
        detected_by: MANIFESTS,
        also_allowed: &[],
        allowed_elsewhere: &[],
    },
    Mutant {
        name: "ignores-a-corrected-426",
        scenario: "corrected-426",
        detected_by: UPDATED,
        also_allowed: &[],
        allowed_elsewhere: &[],
    },
    Mutant {
        name: "repeats-what-destroys",
        scenario: "restore-and-upgrade",
        detected_by: Invariant(2),
        also_allowed: &[],
        allowed_elsewhere: &[OPERATIONS],
    },
    Mutant {
        name: "skips-the-undo",
        scenario: "failed-restores",
        detected_by: Invariant(21),
        also_allowed: &[OPERATIONS],
        allowed_elsewhere: &[],
    },
    Mutant {
        name: "skips-the-second-start",
        scenario: "failed-restores",
        detected_by: Invariant(21),
        also_allowed: &[OPERATIONS, Invariant(25)],
        allowed_elsewhere: &[],
    },
    Mutant {
        name: "abandons-its-etcd-member",
        scenario: "damaged-servers",
        detected_by: Invariant(21),
        also_allowed: &[],
        allowed_elsewhere: &[],
    },
    Mutant {
        name: "undoes-a-restore-that-works",
        scenario: "damaged-servers",
        detected_by: Invariant(25),
        also_allowed: &[OPERATIONS],
        allowed_elsewhere: &[],
    },
    Mutant {
        name: "restores-beside-running-servers",
        scenario: "damaged-servers",
        detected_by: Invariant(24),
        also_allowed: &[],
        allowed_elsewhere: &[],
    },
    Mutant {
        name: "starts-a-stopped-k3s",
        scenario: "damaged-servers",
        detected_by: Invariant(24),
        also_allowed: &[],
        allowed_elsewhere: &[],
    },
    Mutant {
        name: "leaves-replaced-servers-unfenced",
        scenario: "damaged-servers",
        detected_by: Invariant(24),
        also_allowed: &[],
        allowed_elsewhere: &[],
    },
    Mutant {
        name: "goes-back-to-a-bad-program",
        scenario: "release-rollout",
        detected_by: UPDATED,
        also_allowed: &[CONVERGED, SYNCS],
        allowed_elsewhere: &[UPDATING],
    },
    Mutant {
        name: "never-keeps-a-new-program",
        scenario: "release-rollout",
        detected_by: UPDATED,
        also_allowed: &[CONVERGED],
        allowed_elsewhere: &[UPDATING],
    },
    Mutant {
        name: "syncs-at-once-after-a-start",
        scenario: "replay-after-restart",
        detected_by: BURST,
        also_allowed: &[],
        allowed_elsewhere: &[],
    },
    Mutant {
        name: "comes-back-on-the-minute",
        scenario: "portal-outage",
        detected_by: PEAK,
        also_allowed: &[Invariant(6)],
        allowed_elsewhere: &[
            UPDATING,
            OPERATIONS,
            DEFICIT,
            RETRIES,
            SYNCS,
            UPDATE_AFTER_426,
            RETRY_AFTER_PROXY_401,
            UPDATED,
        ],
    },
    Mutant {
        name: "syncs-only-with-an-api",
        scenario: "api-down",
        detected_by: DEFICIT,
        also_allowed: &[Invariant(6)],
        allowed_elsewhere: &[],
    },
    Mutant {
        name: "forgets-what-it-was-doing",
        scenario: "operations-under-faults",
        detected_by: RESULTS,
        also_allowed: &[],
        allowed_elsewhere: &[OPERATIONS, Invariant(2), Invariant(11)],
    },
    Mutant {
        name: "never-forgets-a-failure",
        scenario: "soak",
        detected_by: GAPS,
        also_allowed: &[],
        allowed_elsewhere: &[],
    },
    Mutant {
        name: "remembers-no-signatures",
        scenario: OWN_HABITS,
        detected_by: REPLAYED,
        also_allowed: &[],
        allowed_elsewhere: &[],
    },
    Mutant {
        name: "turns-a-crowd-away",
        scenario: "enrollment-storm",
        detected_by: ENROLL_REQUESTS,
        also_allowed: &[],
        allowed_elsewhere: &[],
    },
    Mutant {
        name: "takes-any-image",
        scenario: "refused-tokens",
        detected_by: ENROLL_REQUESTS,
        also_allowed: &[ONE_WRONG_IMAGE],
        allowed_elsewhere: &[],
    },
    Mutant {
        name: "closes-after-two-minutes",
        scenario: "ramp-to-1000",
        detected_by: ENROLLED,
        also_allowed: &[DEFICIT, ENROLL_REQUESTS],
        allowed_elsewhere: &[],
    },
    Mutant {
        name: "lets-revoked-agents-in",
        scenario: "revocation-wave",
        detected_by: Invariant(20),
        also_allowed: &[REJECTED, SYNCS],
        allowed_elsewhere: &[],
    },
    Mutant {
        name: "takes-any-clock",
        scenario: OWN_HABITS,
        detected_by: SKEWED,
        also_allowed: &[],
        allowed_elsewhere: &[CLOCK_CORRECTED],
    },
    Mutant {
        name: "refuses-half-a-minute",
        scenario: "clock-skew",
        detected_by: SYNCS,
        also_allowed: &[],
        allowed_elsewhere: &[],
    },
    Mutant {
        name: "keeps-its-time-to-itself",
        scenario: "clock-skew",
        detected_by: SYNCS,
        also_allowed: &[CLOCK_CORRECTED, DEFICIT],
        allowed_elsewhere: &[OPERATIONS, RESULTS, GAPS],
    },
    Mutant {
        name: "forgets-whom-it-enrolled",
        scenario: "lost-answers",
        detected_by: ENROLLED,
        also_allowed: &[OPERATIONS, RESULTS, SYNCS],
        allowed_elsewhere: &[RECOVERY],
    },
    Mutant {
        name: "gives-one-identity-to-two",
        scenario: "two-servers",
        detected_by: Identities,
        also_allowed: &[
            ONE_IDENTITY,
            ENROLLED,
            CONVERGENCE,
            OPERATIONS,
            RESULTS,
            SYNCS,
        ],
        allowed_elsewhere: &[],
    },
    Mutant {
        name: "hands-out-two-at-once",
        scenario: "two-servers",
        detected_by: Invariant(3),
        also_allowed: &[],
        allowed_elsewhere: &[OPERATIONS, RESULTS],
    },
    Mutant {
        name: "hands-one-out-to-all",
        scenario: "two-servers",
        detected_by: OPERATIONS,
        also_allowed: &[RESULTS, Invariant(16), Invariant(17)],
        allowed_elsewhere: &[],
    },
    Mutant {
        name: "loses-a-result",
        scenario: "steady",
        detected_by: Invariant(11),
        also_allowed: &[OPERATIONS, Invariant(17)],
        allowed_elsewhere: &[RESULTS],
    },
    Mutant {
        name: "stores-what-came-before",
        scenario: "lost-answers",
        detected_by: Invariant(11),
        also_allowed: &[RESULTS],
        allowed_elsewhere: &[],
    },
    Mutant {
        name: "never-ends-an-operation",
        scenario: "steady",
        detected_by: OPERATIONS,
        also_allowed: &[Invariant(17)],
        allowed_elsewhere: &[RESULTS],
    },
    Mutant {
        name: "counts-no-generations",
        scenario: "rotation-wave",
        detected_by: CONVERGENCE,
        also_allowed: &[Invariant(14)],
        allowed_elsewhere: &[CONVERGED],
    },
    Mutant {
        name: "seals-to-the-first-keys",
        scenario: "rotation-wave",
        detected_by: CONVERGENCE,
        also_allowed: &[],
        allowed_elsewhere: &[OPERATIONS],
    },
    Mutant {
        name: "seals-a-document-once",
        scenario: "rotation-wave",
        detected_by: CONVERGENCE,
        also_allowed: &[],
        allowed_elsewhere: &[CONVERGED, UPDATED],
    },
    Mutant {
        name: "drops-old-keys-at-once",
        scenario: "lost-answers",
        detected_by: NO_WRONG_KEYS,
        also_allowed: &[OPERATIONS, RESULTS, SYNCS],
        allowed_elsewhere: &[],
    },
    Mutant {
        name: "registers-no-keys",
        scenario: "rotation-wave",
        detected_by: OPERATIONS,
        also_allowed: &[],
        allowed_elsewhere: &[NO_WRONG_KEYS],
    },
    Mutant {
        name: "forgets-to-count",
        scenario: "steady",
        detected_by: RequestCounters,
        also_allowed: &[],
        allowed_elsewhere: &[],
    },
    Mutant {
        name: "publishes-nothing",
        scenario: "operations-mix",
        detected_by: OPERATIONS,
        also_allowed: &[],
        // Without a release no node boots a new image, so a fault after that boot cannot trigger.
        allowed_elsewhere: &[
            CONVERGED,
            CONVERGENCE,
            UPDATED,
            UPDATE_AFTER_426,
            FaultsTriggered,
        ],
    },
];
