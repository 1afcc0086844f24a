//! The mutants and the checks that must detect them. Each name also occurs in the source at the
//! defect; the `mutants` tier checks that the build contains all of them.
//!
//! To add a mutant, write `mutant!("name")` at the line to break, and name the scenario and the
//! check here. If no check detects it, improve a check. If other correct agents could fail that
//! check, put it into `own-habits.toml`.

use super::Check::{self, Expectation, FaultsTriggered, Identities, Invariant, RequestCounters};
use super::Mutant;

/// The scenario for defects that only the habits of our own engine reveal. It is a file beside this
/// one.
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

/// A mutant that `detected_by` must detect in `scenario`, and for which no other check may fail.
const fn mutant(name: &'static str, scenario: &'static str, detected_by: Check) -> Mutant {
    Mutant {
        name,
        scenario,
        detected_by,
        also_allowed: &[],
        allowed_elsewhere: &[],
    }
}

impl Mutant {
    const fn also_allowed(mut self, checks: &'static [Check]) -> Self {
        self.also_allowed = checks;
        self
    }

    const fn allowed_elsewhere(mut self, checks: &'static [Check]) -> Self {
        self.allowed_elsewhere = checks;
        self
    }
}

pub(crate) const MUTANTS: &[Mutant] = &[
    mutant("ignores-retry-after", "wave-429", NO_EARLY_SYNCS).also_allowed(&[WAIT_AFTER_429]),
    mutant("comes-back-with-the-herd", "wave-429", PEAK),
    mutant("waits-no-longer-each-time", "portal-outage", Invariant(6))
        .also_allowed(&[PEAK])
        .allowed_elsewhere(&[RETRIES, SYNCS, BACKOFF_AFTER_426]),
    mutant("begins-its-backoff-anew", "portal-outage", Invariant(6))
        .allowed_elsewhere(&[RETRIES, SYNCS]),
    mutant("gives-up-in-an-outage", "portal-outage", RECOVERY).allowed_elsewhere(&[
        UPDATED,
        CONVERGED,
        OPERATIONS,
        CONVERGENCE,
        GAPS,
        RESULTS,
    ]),
    mutant("goes-on-when-revoked", "revocation-wave", Invariant(5)).also_allowed(&[
        SILENT_AFTER_401,
        SYNCS,
        DEFICIT,
    ]),
    mutant("believes-a-proxy", "muddled-portal", RETRY_AFTER_PROXY_401)
        .also_allowed(&[
            ENROLLED,
            OPERATIONS,
            RESULTS,
            CONVERGENCE,
            SYNCS,
            Invariant(10),
            Invariant(11),
        ])
        .allowed_elsewhere(&[RECOVERY, FRESH]),
    mutant("insists-on-a-refused-token", "refused-tokens", Invariant(5))
        .also_allowed(&[FEW_WRONG_TOKENS]),
    mutant(
        "insists-on-a-wrong-image",
        "refused-tokens",
        ONE_WRONG_IMAGE,
    ),
    mutant("asks-a-fourth-time", "muddled-portal", Invariant(4)),
    mutant("uses-a-signature-again", "lost-answers", Invariant(12))
        .also_allowed(&[OPERATIONS])
        .allowed_elsewhere(&[UPDATED, CONVERGED, CONVERGENCE]),
    mutant("keeps-its-wrong-clock", "clock-skew", SYNCS)
        .also_allowed(&[CLOCK_CORRECTED, DEFICIT])
        .allowed_elsewhere(&[OPERATIONS, RESULTS, GAPS]),
    mutant("corrects-a-corrected-clock", "clock-skew", SYNCS)
        .also_allowed(&[CLOCK_CORRECTED, DEFICIT]),
    mutant("syncs-too-often", "steady", Invariant(6)),
    mutant("counts-from-the-end-of-a-sync", "slow-portal", Invariant(6)),
    mutant("begins-before-it-is-recorded", "steady", Invariant(1)),
    mutant(
        "signs-before-it-has-registered",
        "rotation-wave",
        OPERATIONS,
    )
    .allowed_elsewhere(&[NO_WRONG_KEYS]),
    mutant("never-signs-with-its-new-keys", "rotation-wave", OPERATIONS),
    mutant("leads-without-the-lease", "two-servers", Invariant(13)),
    mutant("takes-a-lease-that-lasts", "two-servers", Invariant(13)),
    mutant("restarts-k3s-at-any-time", "api-down", Invariant(8)).allowed_elsewhere(&[CONVERGENCE]),
    mutant("takes-an-older-document", "muddled-portal", Invariant(10)),
    mutant("believes-any-release", "muddled-portal", Invariant(7)),
    mutant("begins-a-second-operation", "muddled-portal", Invariant(3))
        // The interrupted restore is offered again.
        .also_allowed(&[Invariant(2), OPERATIONS, RESULTS]),
    mutant("runs-again-what-has-ended", "muddled-portal", RESULTS).allowed_elsewhere(&[
        Invariant(2),
        Invariant(11),
        UNFINISHED,
    ]),
    mutant("reports-an-end-twice", "steady", Invariant(11)).allowed_elsewhere(&[RESULTS]),
    mutant("keeps-results-to-itself", "steady", OPERATIONS).allowed_elsewhere(&[RESULTS]),
    mutant("drops-events-in-an-outage", "hostile-portal", OPERATIONS).also_allowed(&[RESULTS]),
    mutant("skips-a-step", "steady", OPERATIONS)
        // A fault in a skipped step cannot trigger.
        .allowed_elsewhere(&[NO_WRONG_KEYS, FaultsTriggered, RESULTS]),
    mutant("collects-secrets", "operations-mix", Invariant(9)),
    mutant("asks-again-for-a-refused-release", OWN_HABITS, MANIFESTS),
    mutant("ignores-a-corrected-426", "corrected-426", UPDATED),
    mutant("repeats-what-destroys", "restore-and-upgrade", Invariant(2))
        .allowed_elsewhere(&[OPERATIONS]),
    mutant("skips-the-undo", "failed-restores", Invariant(21)).also_allowed(&[OPERATIONS]),
    mutant("skips-the-second-start", "failed-restores", Invariant(21))
        .also_allowed(&[OPERATIONS, Invariant(25)]),
    mutant("abandons-its-etcd-member", "damaged-servers", Invariant(21)),
    mutant(
        "undoes-a-restore-that-works",
        "damaged-servers",
        Invariant(25),
    )
    .also_allowed(&[OPERATIONS]),
    mutant(
        "restores-beside-running-servers",
        "damaged-servers",
        Invariant(24),
    ),
    mutant("starts-a-stopped-k3s", "damaged-servers", Invariant(24)),
    mutant(
        "leaves-replaced-servers-unfenced",
        "damaged-servers",
        Invariant(24),
    ),
    mutant("goes-back-to-a-bad-program", "release-rollout", UPDATED)
        .also_allowed(&[CONVERGED, SYNCS])
        .allowed_elsewhere(&[UPDATING]),
    mutant("never-keeps-a-new-program", "release-rollout", UPDATED)
        .also_allowed(&[CONVERGED])
        .allowed_elsewhere(&[UPDATING]),
    mutant("syncs-at-once-after-a-start", "replay-after-restart", BURST),
    mutant("comes-back-on-the-minute", "portal-outage", PEAK)
        .also_allowed(&[Invariant(6)])
        .allowed_elsewhere(&[
            UPDATING,
            OPERATIONS,
            DEFICIT,
            RETRIES,
            SYNCS,
            UPDATE_AFTER_426,
            RETRY_AFTER_PROXY_401,
            UPDATED,
        ]),
    mutant("syncs-only-with-an-api", "api-down", DEFICIT).also_allowed(&[Invariant(6)]),
    mutant(
        "forgets-what-it-was-doing",
        "operations-under-faults",
        RESULTS,
    )
    .allowed_elsewhere(&[OPERATIONS, Invariant(2), Invariant(11)]),
    mutant("never-forgets-a-failure", "soak", GAPS),
    mutant("remembers-no-signatures", OWN_HABITS, REPLAYED),
    mutant("turns-a-crowd-away", "enrollment-storm", ENROLL_REQUESTS),
    mutant("takes-any-image", "refused-tokens", ENROLL_REQUESTS).also_allowed(&[ONE_WRONG_IMAGE]),
    mutant("closes-after-two-minutes", "ramp-to-1000", ENROLLED)
        .also_allowed(&[DEFICIT, ENROLL_REQUESTS]),
    mutant("lets-revoked-agents-in", "revocation-wave", Invariant(20))
        .also_allowed(&[REJECTED, SYNCS]),
    mutant("takes-any-clock", OWN_HABITS, SKEWED).allowed_elsewhere(&[CLOCK_CORRECTED]),
    mutant("refuses-half-a-minute", "clock-skew", SYNCS),
    mutant("keeps-its-time-to-itself", "clock-skew", SYNCS)
        .also_allowed(&[CLOCK_CORRECTED, DEFICIT])
        .allowed_elsewhere(&[OPERATIONS, RESULTS, GAPS]),
    mutant("forgets-whom-it-enrolled", "lost-answers", ENROLLED)
        .also_allowed(&[OPERATIONS, RESULTS, SYNCS])
        .allowed_elsewhere(&[RECOVERY]),
    mutant("gives-one-identity-to-two", "two-servers", Identities).also_allowed(&[
        ONE_IDENTITY,
        ENROLLED,
        CONVERGENCE,
        OPERATIONS,
        RESULTS,
        SYNCS,
    ]),
    mutant("hands-out-two-at-once", "two-servers", Invariant(3))
        .allowed_elsewhere(&[OPERATIONS, RESULTS]),
    mutant("hands-one-out-to-all", "two-servers", OPERATIONS).also_allowed(&[
        RESULTS,
        Invariant(16),
        Invariant(17),
    ]),
    mutant("loses-a-result", "steady", Invariant(11))
        .also_allowed(&[OPERATIONS, Invariant(17)])
        .allowed_elsewhere(&[RESULTS]),
    mutant("stores-what-came-before", "lost-answers", Invariant(11)).also_allowed(&[RESULTS]),
    mutant("never-ends-an-operation", "steady", OPERATIONS)
        .also_allowed(&[Invariant(17)])
        .allowed_elsewhere(&[RESULTS]),
    mutant("counts-no-generations", "rotation-wave", CONVERGENCE)
        .also_allowed(&[Invariant(14)])
        .allowed_elsewhere(&[CONVERGED]),
    mutant("seals-to-the-first-keys", "rotation-wave", CONVERGENCE)
        .allowed_elsewhere(&[OPERATIONS]),
    mutant("seals-a-document-once", "rotation-wave", CONVERGENCE)
        .allowed_elsewhere(&[CONVERGED, UPDATED]),
    mutant("drops-old-keys-at-once", "lost-answers", NO_WRONG_KEYS)
        .also_allowed(&[OPERATIONS, RESULTS, SYNCS]),
    mutant("registers-no-keys", "rotation-wave", OPERATIONS).allowed_elsewhere(&[NO_WRONG_KEYS]),
    mutant("forgets-to-count", "steady", RequestCounters),
    mutant("publishes-nothing", "operations-mix", OPERATIONS)
        // Without a release no node boots a new image, so a fault after that boot cannot trigger.
        .allowed_elsewhere(&[
            CONVERGED,
            CONVERGENCE,
            UPDATED,
            UPDATE_AFTER_426,
            FaultsTriggered,
        ]),
];
