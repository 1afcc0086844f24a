//! The edits that make a scenario smaller, each list with the largest reduction first.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::{Value, json};

use super::time;
use scenario::draft::Draft;

/// A change to a scenario. The result may be invalid.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Edit {
    RemovePopulation(usize),
    SetCount {
        population: usize,
        count: u64,
    },
    RemoveSteps {
        first: usize,
        count: usize,
    },
    /// Removes the key at this JSON pointer, so that its default applies.
    RemoveKey(String),
    /// Sets the share at this JSON pointer to 1, so that it selects an agent of any fleet.
    SelectAll(String),
    /// Removes `length` from the period that ends at `end`.
    RemoveTime {
        end: Duration,
        length: Duration,
    },
}

impl Edit {
    pub(super) fn apply(&self, draft: &Draft) -> Draft {
        let mut draft = draft.clone();
        match self {
            Self::RemovePopulation(removed) => {
                draft.retain("population", |index, _| index != *removed);
            }
            Self::SetCount { population, count } => {
                draft.set_count(*population, *count);
                super::names::renumber(&mut draft, *population);
            }
            Self::RemoveSteps { first, count } => {
                remove_steps(&mut draft, |index, _| {
                    (*first..first + count).contains(&index)
                });
            }
            Self::RemoveKey(pointer) => draft.remove(pointer),
            Self::SelectAll(pointer) => {
                if let Some(share) = draft.value_mut(pointer) {
                    *share = json!(1.0);
                }
            }
            Self::RemoveTime { end, length } => time::remove(&mut draft, *end, *length),
        }
        draft
    }
}

/// Removes steps, and the `clear` steps of the faults among them.
fn remove_steps(draft: &mut Draft, is_removed: impl Fn(usize, &Value) -> bool) {
    let removed = draft
        .list("timeline")
        .iter()
        .enumerate()
        .filter(|(index, step)| is_removed(*index, step));
    let faults = removed.filter_map(|(_, step)| step.pointer("/do/inject/name").cloned());
    let faults: Vec<Value> = faults.collect();
    draft.retain("timeline", |index, step| {
        !is_removed(index, step) && !faults.contains(&step["do"]["clear"])
    });
}

pub(super) fn fewer_agents(draft: &Draft) -> Vec<Edit> {
    let mut edits = Vec::new();
    for (population, spec) in draft.list("population").iter().enumerate() {
        let now = spec["count"].as_u64().unwrap_or(1);
        let powers = (0..u64::BITS).map(|bit| 1 << bit);
        let powers = powers.take_while(|power| *power < now);
        let counts: BTreeSet<u64> = powers.flat_map(|power| [power, now - power]).collect();
        edits.push(Edit::RemovePopulation(population));
        edits.extend(
            counts
                .into_iter()
                .map(|count| Edit::SetCount { population, count }),
        );
    }
    edits
}

/// Removes each run of `count` steps.
pub(super) fn fewer_steps(draft: &Draft, count: usize) -> Vec<Edit> {
    let starts = (0..draft.steps()).step_by(count);
    starts
        .map(|first| Edit::RemoveSteps { first, count })
        .collect()
}

/// Restores defaults. With a deadline, only those that cannot make it harder to meet.
pub(super) fn fewer_settings(draft: &Draft, has_deadline: bool) -> Vec<Edit> {
    let pointers = |list: &str, keys: &[&str]| -> Vec<String> {
        let entries = 0..draft.list(list).len();
        let all = entries.flat_map(|it| keys.iter().map(move |key| format!("/{list}/{it}/{key}")));
        all.collect()
    };

    let mut keys = [
        "/optional",
        "/generator",
        "/portal",
        "/portal/document/addons",
    ]
    .map(str::to_owned)
    .to_vec();
    keys.extend(pointers("population", &["labels", "servers_per_cluster"]));
    keys.extend(pointers(
        "timeline",
        &["do/release/defect", "do/set_document/addons"],
    ));

    let mut shares = Vec::new();
    if !has_deadline {
        keys.extend(pointers("population", &["arrival", "node"]));
        keys.extend(pointers(
            "timeline",
            &[
                "once",
                "do/inject/when",
                "do/inject/when/share",
                "do/inject/when/probability",
                "do/operation/share",
                "do/operation/population",
                "do/set_document/host",
                "do/crash/lasts",
            ],
        ));
        shares = pointers("timeline", &["do/crash/share", "do/revoke/share"]);
    }

    let exists = |pointer: &String| draft.get(pointer).is_some();
    let removals = keys.into_iter().filter(exists).map(Edit::RemoveKey);
    removals
        .chain(shares.into_iter().filter(exists).map(Edit::SelectAll))
        .collect()
}

/// The scenario without its faults, as a control.
pub(super) fn without_faults(draft: &Draft) -> Draft {
    let mut draft = draft.clone();
    remove_steps(&mut draft, |_, step| {
        let faults = ["inject", "crash", "revoke", "restart_portal"];
        step["do"] == "reset_portal" || faults.iter().any(|it| step["do"].get(it).is_some())
    });
    without_defects(&draft)
}

/// The scenario with working releases, as a control.
pub(super) fn without_defects(draft: &Draft) -> Draft {
    let mut draft = draft.clone();
    for index in 0..draft.steps() {
        draft.remove(&format!("/timeline/{index}/do/release/defect"));
    }
    draft
}

/// Whether an edit leaves the agents a way to succeed: faults still end, releases that are in use
/// are still published, and the last document has not become one with a defective release.
pub(super) fn keeps_goal_reachable(before: &Draft, after: &Draft) -> bool {
    let values = |draft: &Draft, pointer: &str| -> Vec<Value> {
        draft
            .list("timeline")
            .iter()
            .filter_map(|it| it.pointer(pointer).cloned())
            .collect()
    };
    let is_lost = |pointer: &str, value: &Value| {
        let count = |draft| {
            values(draft, pointer)
                .iter()
                .filter(|it| *it == value)
                .count()
        };
        count(after) < count(before)
    };
    let ends_on_defect = |draft: &Draft| {
        let release_of = |step: &Value| {
            let pointers = ["/do/set_document/release", "/do/change_document/release"];
            pointers
                .iter()
                .find_map(|pointer| step.pointer(pointer))
                .cloned()
        };
        let last = draft.list("timeline").iter().rev().find_map(release_of);
        let releases = values(draft, "/do/release");
        releases
            .iter()
            .any(|it| it.get("defect").is_some() && it.get("version") == last.as_ref())
    };
    let releases_in_use = |draft| {
        [
            "/do/set_document/release",
            "/do/change_document/release",
            "/do/operation/params/release",
            "/do/inject/fault/problem/release",
        ]
        .map(|pointer| values(draft, pointer))
        .concat()
    };
    let releases = releases_in_use(after);
    let has_426 =
        |draft| values(draft, "/do/inject/fault/problem/code").contains(&json!("protocol_too_old"));
    let reaction = |key: &str| after.get(&format!("/expect/0/each_agent/then/{key}"));

    // An expected update needs its release as it is, and a step that leads to it.
    let loses_update = values(before, "/do/release").iter().any(|release| {
        let leads_to_it =
            |draft| releases_in_use(draft).contains(&release["version"]) || has_426(draft);
        (after.get("/expect/0/updated/to") == release.get("agent_version")
            || reaction("agent_version").is_some())
            && (is_lost("/do/release", release) || leads_to_it(before) && !leads_to_it(after))
    });
    let loses_operation = after.get("/expect/0/operations/kind").is_some_and(|kind| {
        is_lost("/do/operation/kind", kind) && !values(after, "/do/operation/kind").contains(kind)
    });

    // Agents cannot report an operation or a document that they never get.
    let loses_steps = |pointer: &str| values(after, pointer).len() < values(before, pointer).len();
    let loses_reaction = reaction("operation").is_some() && loses_steps("/do/operation")
        || reaction("document").is_some()
            && ["/do/set_document", "/do/change_document", "/do/set_site"]
                .into_iter()
                .any(loses_steps)
        || reaction("document").is_some()
            && before.get("/portal/document").is_some()
            && after.get("/portal/document").is_none();

    let faults = values(after, "/do/inject/name");
    let has_faults = !faults.is_empty() || after.get("/portal/profile").is_some();
    let is_blocked = loses_update
        || loses_operation
        || loses_reaction
        || faults.iter().any(|name| is_lost("/do/clear", name))
        || has_faults && is_lost("/do", &json!("clear_faults"))
        || releases.iter().any(|it| is_lost("/do/release/version", it))
        || ends_on_defect(after) && !ends_on_defect(before);
    !is_blocked
}
