//! Black-box tests of add-ons: the objects that are applied and deleted, their order, and the
//! reported states (ADD-1 to ADD-17).
//!
//! The planner's decision table has its own unit tests. These tests add time, crashes and a
//! cluster.

use std::sync::Arc;

use agent_core::pbx::addon::object::{Content, Object};
use agent_core::pbx::addon::observed::{Fingerprint, Release, Status};
use agent_core::pbx::durable::Durable;
use agent_core::pbx::task::Uid;
use agent_core::pbx::{PlatformLookupFailure, Task};
use protocol::pbx::call::ResponseBody;
use protocol::pbx::release::{AddonTemplate, DeploymentRef, HealthCheck, Manifest, TemplateEngine};
use protocol::pbx::sync::{AddonSpec, AddonState, DesiredState, DocumentResult};
use protocol::seal::{Sealed, Secret};
use protocol::sign::SigningKey;
use protocol::verified::{ReleaseKeys, SignedManifest};
use serde_json::{Value, json};

use crate::world::{
    World, api_down, desired, document, facts, failure, healthy, manifest, release_keys, sealed,
    signed, signed_by,
};

/// A template with one HelmChart of this name.
fn chart(name: &str) -> String {
    format!(
        "apiVersion: helm.cattle.io/v1\nkind: HelmChart\nmetadata: {{name: {name}, namespace: kube-system}}\n\
         spec: {{chart: {name}, targetNamespace: {name}, valuesContent: '{{{{ options | tojson }}}}'}}\n"
    )
}

fn names(names: &[&str]) -> Vec<protocol::id::AddonName> {
    names.iter().map(|name| name.parse().unwrap()).collect()
}

/// An add-on with one chart of the same name.
fn addon(name: &str, requires: &[&str], conflicts: &[&str]) -> AddonTemplate {
    AddonTemplate {
        name: name.parse().unwrap(),
        requires: names(requires),
        conflicts: names(conflicts),
        template: chart(name),
        health: None,
    }
}

fn with_health(mut addon: AddonTemplate) -> AddonTemplate {
    let name = addon.name.to_string();
    let namespace = name.clone();
    addon.health = Some(HealthCheck {
        deployments: vec![DeploymentRef { namespace, name }],
    });
    addon
}

fn release(addons: Vec<AddonTemplate>) -> Manifest {
    Manifest {
        addons,
        ..manifest("2026.11.1", 1, "1.4.0")
    }
}

/// Parses a list of add-ons for a document: `a` is enabled and `-a` is disabled.
fn specs(list: &str) -> Vec<AddonSpec> {
    let spec = |item: &str| AddonSpec {
        name: item.trim_start_matches('-').parse().unwrap(),
        enabled: !item.starts_with('-'),
        options: serde_json::Map::new(),
        secret_options: std::collections::BTreeMap::new(),
    };
    list.split_whitespace().map(spec).collect()
}

impl World {
    /// Delivers a document with these add-ons and this release manifest.
    fn set_addons(&mut self, generation: u64, manifest: &Arc<SignedManifest>, list: &str) {
        self.deliver(generation, manifest, |desired| {
            desired.addons = specs(list);
        });
    }

    fn deliver(
        &mut self,
        generation: u64,
        manifest: &Arc<SignedManifest>,
        change: impl FnOnce(&mut DesiredState),
    ) {
        let mut desired = desired(generation);
        desired.release = "2026.11.1".parse().unwrap();
        change(&mut desired);
        self.sync();
        self.respond_to_sync(Some(&desired.to_raw()), None);
        if let Some(protocol::endpoint::Endpoint::Manifest) = self.in_flight_endpoint() {
            self.respond(ResponseBody::Manifest(Arc::clone(manifest)));
        }
        self.settle();
    }

    /// Completes a sync and returns the reported add-on states, as `a applied` or
    /// `a failed: reason`.
    fn states(&mut self) -> Vec<String> {
        let report = self.sync();
        let states = report
            .report()
            .addons
            .iter()
            .map(|addon| match &addon.message {
                Some(message) => format!("{} {}: {message}", addon.name, addon.state),
                None => format!("{} {}", addon.name, addon.state),
            });
        let states = states.collect();
        self.respond_to_sync(None, None);
        states
    }

    /// Describes the add-on tasks that were performed since the last call.
    fn addon_tasks(&mut self) -> Vec<String> {
        let tasks = self.node.performed.drain(..).filter_map(|task| {
            Some(match &*task {
                Task::LookAtAddons(_) => "look".to_owned(),
                Task::CheckCharts { charts, query } => {
                    let charts = charts.iter().map(|it| format!(" {}", it.name()));
                    let deployments = query
                        .deployments
                        .iter()
                        .map(|it| format!(" deployment/{}", it.name));
                    format!("check{}", charts.chain(deployments).collect::<String>())
                }
                Task::ApplyAddon { addon, objects } => format!("apply {addon} {}", ids(objects)),
                Task::EmptyPlatform(object) => format!("empty {}", object.id),
                Task::DeleteAddon { addon, objects } => {
                    let ids: Vec<_> = objects.iter().map(|it| it.id.to_string()).collect();
                    format!("delete {addon} {}", ids.join(" "))
                }
                Task::WriteSecrets(_) => "secrets".to_owned(),
                _ => return None,
            })
        });
        tasks.collect()
    }

    /// Runs the cycle that follows an apply and finds its charts deployed, and forgets the tasks so
    /// far.
    fn finish_install(&mut self) {
        self.states();
        self.addon_tasks();
    }

    /// The objects of all `ApplyAddon` tasks.
    fn applied(&self) -> Vec<Object> {
        let objects = self.node.performed.iter().filter_map(|task| match &**task {
            Task::ApplyAddon { objects, .. } => Some(objects.clone()),
            _ => None,
        });
        objects.flatten().collect()
    }

    /// Advances ten minutes, with syncs that bring no changes.
    fn run_ten_minutes(&mut self) {
        let end = self.now.monotonic.plus_ms(600_000);
        while self.now.monotonic < end {
            self.sync();
            self.respond_to_sync(None, None);
        }
    }
}

fn ids(objects: &[Object]) -> String {
    let ids: Vec<_> = objects.iter().map(|object| object.id.name()).collect();
    ids.join(" ")
}

fn signed_release(addons: Vec<AddonTemplate>) -> Arc<SignedManifest> {
    signed(&release(addons))
}

// rules SYNC-2, ADD-1, ADD-16: Secrets come first, then add-ons in dependency order.
#[test]
fn add_16_applies_add_ons_after_secrets_in_dependency_order() {
    let mut world = World::enrolled();
    let release = signed_release(vec![addon("a", &["b"], &[]), addon("b", &[], &[])]);
    world.set_addons(1, &release, "a b");
    assert_eq!(
        world.addon_tasks(),
        ["secrets", "look", "apply b b", "apply a a"]
    );
    assert!(world.disk.in_force);
    let report = world.sync().report().clone();
    assert_eq!(report.document.result, DocumentResult::Applied);
    assert_eq!(world.states(), ["a applied", "b applied"]);
}

// rule FILE-11: this happens on every server, leader or not, before anything is applied.
#[test]
fn file_11_skips_first_start_manifests_before_applying_add_ons() {
    let release = signed_release(vec![addon("a", &[], &[]), addon("b", &[], &[])]);
    for leader in [true, false] {
        let mut world = if leader {
            World::enrolled()
        } else {
            crate::leadership::with_real_polling()
        };
        if !leader {
            world.node.another_leads();
        }
        world.node.block_on = Some("LetGoOfManifests");
        world.set_addons(1, &release, "a -b");
        let task = &world.node.blocked.as_ref().unwrap().task;
        let Task::LetGoOfManifests(addons) = &**task else {
            panic!("{task:?}");
        };
        assert_eq!(*addons, names(&["a", "b"]));
        assert_eq!(
            world.addon_tasks(),
            [""; 0],
            "no add-on task runs before it"
        );
        world.unblock_ok();
        assert!(world.disk.in_force);
        assert_eq!(world.addon_tasks().is_empty(), !leader);
    }
}

// rule SYNC-3: every ten minutes, the agent inspects all objects and reapplies only those that were
// changed manually.
#[test]
fn sync_3_reapplies_only_manually_changed_objects() {
    let mut world = World::enrolled();
    let release = signed_release(vec![addon("a", &[], &[]), addon("b", &[], &[])]);
    world.set_addons(1, &release, "a b");
    world.run_ten_minutes();
    world.addon_tasks();
    let stores = world.stores;
    world.run_ten_minutes();
    assert_eq!(world.addon_tasks(), ["secrets", "look"]);
    assert_eq!(world.stores, stores);

    type ManualChange = fn(&mut World);
    let changes: [(&str, ManualChange); 4] = [
        ("changed", |world| {
            world.node.addons.find("HelmChart/b").unwrap().fingerprint = Fingerprint(7);
        }),
        ("deleted", |world| {
            let objects = &mut world.node.addons.observed.objects;
            objects.retain(|object| object.id.name() != "b");
        }),
        ("recreated", |world| {
            let uid = Uid("other".into());
            world.node.addons.find("HelmChart/b").unwrap().uid = uid;
        }),
        ("relabelled", |world| {
            world.node.addons.find("HelmChart/b").unwrap().addon = "c".to_owned();
        }),
    ];
    for (case, change) in changes {
        world.addon_tasks();
        change(&mut world);
        world.run_ten_minutes();
        assert_eq!(
            world.addon_tasks(),
            ["secrets", "look", "apply b b", "secrets", "look"],
            "{case}"
        );
        assert_eq!(world.states(), ["a applied", "b applied"], "{case}");
    }
}

// rule ADD-5: only labelled objects whose names were applied are deleted, by UID. An add-on counts
// as removed once two inspections find nothing.
#[test]
fn add_5_deletes_only_objects_of_disabled_add_on() {
    let mut world = World::enrolled();
    let release = signed_release(vec![addon("a", &[], &[]), addon("b", &[], &[])]);
    world.set_addons(1, &release, "a b");
    world.finish_install();
    // A user's object that has the add-on's labels.
    let mut foreign = world.node.addons.find("HelmChart/a").unwrap().clone();
    foreign.id = "HelmChart/mine".parse().unwrap();
    foreign.uid = Uid("mine".into());
    foreign.is_applied = false;
    world.node.addons.observed.objects.push(foreign);
    world.node.addons.charts_are_slow = true;
    world.set_addons(2, &release, "-a b");
    assert_eq!(
        world.addon_tasks(),
        ["secrets", "look", "delete a HelmChart kube-system/a"]
    );
    let pending = "a pending: waiting for its objects and releases to be removed";
    assert_eq!(world.states(), [pending, "b applied"]);
    assert_eq!(
        world.states(),
        [pending, "b applied"],
        "the object is still being deleted"
    );
    assert!(
        !world
            .addon_tasks()
            .iter()
            .any(|task| task.starts_with("delete"))
    );

    // The object is gone, but its release remains.
    let objects = &mut world.node.addons.observed.objects;
    objects.retain(|object| object.id.name() != "a");
    world.states();
    let states = world.states();
    let failed = "a failed: cannot uninstall release a: it remains after its HelmChart was deleted";
    assert!(states[0].starts_with(failed), "{states:?}");
    world
        .node
        .addons
        .observed
        .releases
        .retain(|it| it.name != "a");
    world.addon_tasks();
    world.states();
    assert_eq!(
        world.addon_tasks(),
        ["secrets", "look", "look"],
        "a second inspection confirms the removal"
    );
    assert_eq!(world.states(), ["a removed", "b applied"]);
    assert!(world.node.addons.find("HelmChart/mine").is_some());
    assert_eq!(world.states(), ["a removed", "b applied"]);
    assert_eq!(world.addon_tasks(), [""; 0], "no work remains");

    // A restore brings the object back. The agent knows its name and deletes it again.
    world.node.addons.charts_are_slow = false;
    let mut restored = world.node.addons.find("HelmChart/b").unwrap().clone();
    restored.id = "HelmChart/a".parse().unwrap();
    restored.addon = "a".to_owned();
    world.node.addons.observed.objects.push(restored);
    world.run_ten_minutes();
    let tasks = world.addon_tasks();
    assert!(
        tasks.contains(&"delete a HelmChart kube-system/a".to_owned()),
        "{tasks:?}"
    );
    assert_eq!(world.states(), ["a removed", "b applied"]);
}

// rules ADD-5, SYNC-6: this also applies if the document has no add-ons. The cluster is inspected
// once, and not again if it has none.
#[test]
fn add_5_deletes_previous_leaders_objects_without_any_add_ons() {
    let mut other = World::enrolled();
    other.set_addons(1, &signed_release(vec![addon("a", &[], &[])]), "a");
    let mut world = World::enrolled();
    world.node.addons = other.node.addons;
    world.set_addons(2, &signed_release(vec![]), "");
    let delete = "delete a HelmChart kube-system/a";
    assert_eq!(world.addon_tasks(), ["secrets", "look", delete]);

    let mut world = World::enrolled();
    world.set_addons(1, &signed_release(vec![]), "");
    assert_eq!(world.addon_tasks(), ["secrets", "look"]);
    world.run_ten_minutes();
    assert_eq!(
        world.addon_tasks(),
        ["secrets"],
        "the cluster had no add-ons"
    );
}

// rules ADD-5, SYNC-6: objects that a previous leader applied are deleted, even if neither the
// document nor the release has the add-on. Labelled objects that no agent applied are left alone.
#[test]
fn add_5_deletes_previous_leaders_objects() {
    let mut other = World::enrolled();
    let release = signed_release(vec![addon("a", &[], &[])]);
    other.set_addons(1, &release, "a");
    let mut world = World::enrolled();
    world.node.addons = other.node.addons;
    let mut user_object = world.node.addons.find("HelmChart/a").unwrap().clone();
    user_object.id = "HelmChart/mine".parse().unwrap();
    user_object.is_applied = false;
    world.node.addons.observed.objects.push(user_object);
    world.set_addons(2, &signed_release(vec![addon("b", &[], &[])]), "-b");
    assert_eq!(
        world.addon_tasks(),
        [
            "secrets",
            "look",
            "delete a HelmChart kube-system/a",
            "look"
        ]
    );
    world.states();
    assert_eq!(world.states(), ["b removed"]);
    assert!(world.node.addons.find("HelmChart/mine").is_some());
}

// rule ADD-5: an add-on that is missing from the document is disabled, and is reported until it is
// removed.
#[test]
fn add_5_deletes_add_on_missing_from_document() {
    let mut world = World::enrolled();
    let release = signed_release(vec![addon("a", &[], &[])]);
    world.set_addons(1, &release, "a");
    world.node.addons.charts_are_slow = true;
    world.set_addons(2, &signed_release(vec![]), "");
    let pending = "a pending: waiting for its objects and releases to be removed";
    assert_eq!(world.states(), [pending]);
    world.node.addons.clear();
    world.states();
    assert_eq!(world.states(), [""; 0]);
}

// rule ADD-6: a failing template leaves the existing objects in place and does not block other
// add-ons.
#[test]
fn add_6_failed_render_uninstalls_nothing() {
    let mut world = World::enrolled();
    let valid = vec![addon("a", &[], &[]), addon("b", &[], &[])];
    world.set_addons(1, &signed_release(valid.clone()), "a b");
    world.finish_install();
    let mut invalid = valid;
    invalid[0].template = "{{ options.missing }}".to_owned();
    invalid[1].template = chart("b").replace("chart: b", "chart: b, version: '2'");
    let mut second = release(invalid);
    second.version = "2026.12.1".parse().unwrap();
    world.deliver(2, &signed(&second), |desired| {
        desired.release = "2026.12.1".parse().unwrap();
        desired.addons = specs("a b");
    });
    assert_eq!(world.addon_tasks(), ["secrets", "look", "apply b b"]);
    let states = world.states();
    assert!(
        states[0].starts_with("a failed: template error: undefined value"),
        "{states:?}"
    );
    assert_eq!(states[1], "b applied");
    assert!(world.disk.in_force, "the document still counts as applied");
    assert!(world.node.addons.find("HelmChart/a").is_some());
}

// rule ADD-6: a failed apply leaves the existing objects in place, does not block other add-ons,
// and is retried in the next cycle.
#[test]
fn add_6_failed_apply_is_retried_without_blocking_others() {
    let mut world = World::enrolled();
    world.node.failures = vec![("ApplyAddon", failure("422: spec.chrt: field not declared"))];
    let release = signed_release(vec![addon("a", &[], &[]), addon("b", &[], &[])]);
    world.set_addons(1, &release, "a b");
    assert_eq!(
        world.addon_tasks(),
        ["secrets", "look", "apply a a", "apply b b"]
    );
    assert!(world.disk.in_force);
    let failed = "a failed: 422: spec.chrt: field not declared";
    assert_eq!(world.states(), [failed, "b applied"]);
    assert_eq!(world.addon_tasks(), ["secrets", "look", "apply a a"]);
    assert_eq!(world.states(), ["a applied", "b applied"]);
}

// rule ADD-12: the agent checks the add-on in every cycle until it is healthy, and evaluates that
// only after the change was observed.
#[test]
fn add_12_checks_every_cycle_until_health_check_passes() {
    let mut world = World::enrolled();
    world.node.addons.charts_are_slow = true;
    let release = signed_release(vec![
        with_health(addon("a", &[], &[])),
        addon("b", &["a"], &[]),
    ]);
    world.set_addons(1, &release, "a b");
    assert_eq!(world.addon_tasks(), ["secrets", "look", "apply a a"]);
    let states = world.states();
    assert_eq!(
        states,
        [
            "a pending: health check not passing yet",
            "b pending: waiting for add-on a"
        ]
    );
    assert_eq!(world.addon_tasks(), ["secrets", "look"]);
    world.node.addons.find("HelmChart/a").unwrap().fingerprint = Fingerprint(7);
    world.states();
    assert_eq!(
        world.addon_tasks(),
        ["check a deployment/a", "look", "apply a a"],
        "a manual change is overwritten immediately"
    );

    // The chart is deployed, but its Deployment is not available yet.
    let deployed = |world: &mut World| {
        world.node.addons.find("HelmChart/a").unwrap().status = Status::Chart {
            is_deployed: true,
            failed: None,
            namespace: "a".to_owned(),
        };
    };
    deployed(&mut world);
    let down = DeploymentRef {
        namespace: "a".to_owned(),
        name: "a".to_owned(),
    };
    world.node.addons.observed.unavailable = vec![down];
    world.states();
    assert_eq!(world.states()[0], "a pending: health check not passing yet");
    world.addon_tasks();
    world.node.addons.observed.unavailable.clear();
    world.states();
    assert_eq!(
        world.addon_tasks(),
        ["check a deployment/a", "look", "apply b b"]
    );
    world.node.addons.find("HelmChart/b").unwrap().status = Status::Chart {
        is_deployed: true,
        failed: None,
        namespace: "b".to_owned(),
    };
    assert_eq!(world.states(), ["a applied", "b applied"]);
    world.addon_tasks();
    world.states();
    assert_eq!(world.addon_tasks(), [""; 0], "no work remains");
}

// rules ADD-12, SYNC-3: the checks do not postpone the periodic reapply.
#[test]
fn add_12_checks_only_the_add_on_that_waits_for_helm() {
    let mut world = World::enrolled();
    let release = signed_release(vec![
        addon("slow", &[], &[]),
        with_health(addon("done", &[], &[])),
    ]);
    world.set_addons(1, &release, "done");
    world.finish_install();
    world.node.addons.charts_are_slow = true;
    world.set_addons(2, &release, "done slow");
    world.finish_install();
    world.states();
    assert_eq!(world.addon_tasks(), ["check slow"]);

    world.run_ten_minutes();
    let mut tasks = world.addon_tasks();
    tasks.dedup();
    assert_eq!(tasks[..3], ["check slow", "secrets", "look"]);
    assert!(tasks[3..].iter().all(|it| it == "check slow"), "{tasks:?}");
}

// rules ADD-9, ADD-10: conflicting add-ons are never installed at the same time.
#[test]
fn add_10_waits_for_removal_of_conflicting_add_on() {
    let mut world = World::enrolled();
    // Only one of the two declares the conflict.
    let release = signed_release(vec![addon("x", &[], &["c"]), addon("c", &[], &[])]);
    world.set_addons(1, &release, "c");
    world.set_addons(2, &release, "x c");
    assert_eq!(
        world.states(),
        [
            "x failed: conflicts with add-on c; switch that off first",
            "c applied"
        ]
    );
    world.node.addons.charts_are_slow = true;
    world.set_addons(3, &release, "x -c");
    let states = world.states();
    assert_eq!(states[0], "x pending: waiting for add-on c to be removed");
    world.node.addons.charts_are_slow = false;
    world.node.addons.clear();
    world.states();
    assert_eq!(world.states(), ["x applied", "c removed"]);
}

fn platform() -> AddonTemplate {
    let platform = "apiVersion: platform.pbx.io/v1alpha1\nkind: Platform\nmetadata: {name: '{{ platform_name }}'}\n\
                    spec: {components: [database]}\n";
    let mut template = addon("platform", &[], &[]);
    template.template = format!("{}---\n{platform}", template.template);
    template
}

// rule ADD-17
#[test]
fn failed_lookup_holds_up_the_removal_only_if_a_platform_may_exist() {
    for (was_enabled, may_hide_platform, group, is_held) in [
        (true, false, "platform.pbx.io", true),
        (true, false, "metrics.k8s.io", false),
        (true, true, "metrics.k8s.io", true),
        (false, true, "metrics.k8s.io", true),
        (false, false, "platform.pbx.io", false),
    ] {
        let release = signed_release(vec![platform()]);
        let mut world = World::enrolled();
        if was_enabled {
            world.set_addons(1, &release, "platform");
            world.states();
            assert_eq!(world.states(), ["platform applied"]);
            world.node.addons.clear();
        }
        let failure = Some(PlatformLookupFailure {
            cause: "it is down".to_owned(),
            may_hide_platform,
            unavailable_groups: vec![group.to_owned()],
        });
        world.node.addons.lookup_failure.clone_from(&failure);
        world.set_addons(2, &release, "-platform");
        let expected = if is_held {
            "removes nothing: it is down"
        } else {
            "platform removed"
        };
        let states = world.states();
        assert!(states[0].ends_with(expected), "{states:?}");

        world.node.addons.lookup_failure = None;
        world.states();
        assert_eq!(world.states(), ["platform removed"]);
        world.node.addons.lookup_failure = failure;
        world.set_addons(3, &release, "-platform");
        assert_eq!(world.states(), ["platform removed"]);
    }
}

// rules ADD-15, ADD-17
#[test]
fn add_15_disables_platform_in_two_steps() {
    let release = signed_release(vec![platform()]);
    let mut world = World::enrolled();
    world.set_addons(1, &release, "platform");
    world.states();
    assert_eq!(world.states(), ["platform applied"]);
    world.addon_tasks();

    let applications = |world: &mut World, names: &[&str]| {
        let names = names.iter().map(|name| (*name).to_owned());
        world.node.addons.observed.applications = names.collect();
    };
    applications(&mut world, &["shop/web", "shop/api"]);
    world.set_addons(2, &release, "-platform");
    assert_eq!(world.addon_tasks(), ["secrets", "look"], "nothing changes");
    let blocked = "platform failed: SaaSApplications exist: shop/web, shop/api; delete them first";
    assert_eq!(world.states(), [blocked]);

    // An application that appears between the inspection and the apply is caught by a fresh read.
    applications(&mut world, &[]);
    world.node.block_on = Some("EmptyPlatform");
    world.states();
    applications(&mut world, &["shop/late"]);
    world.unblock_ok();
    let blocked = "platform failed: SaaSApplications exist: shop/late; delete them first";
    assert_eq!(world.states(), [blocked]);

    applications(&mut world, &[]);
    world.addon_tasks();
    world.states();
    assert_eq!(
        world.addon_tasks(),
        ["secrets", "look", "empty Platform clu-1"]
    );
    let clearing = "platform pending: waiting for Flux to remove the platform's components";
    assert_eq!(world.states(), [clearing]);
    assert!(
        !world
            .addon_tasks()
            .iter()
            .any(|task| task.starts_with("delete"))
    );

    let status = |is_cleared, blocker: Option<&str>| Status::Platform {
        is_empty: true,
        is_cleared,
        refuses: blocker.map(str::to_owned),
    };
    let blocker = Some("database orders needs a part of it");
    world.node.addons.find("Platform/clu-1").unwrap().status = status(false, blocker);
    world.states();
    assert_eq!(
        world.states(),
        ["platform failed: database orders needs a part of it"]
    );
    assert!(
        !world
            .addon_tasks()
            .iter()
            .any(|task| task.starts_with("delete"))
    );

    world.node.addons.find("Platform/clu-1").unwrap().status = status(true, None);
    world.states();
    let deleted = "delete platform Platform clu-1".to_owned();
    assert!(world.addon_tasks().contains(&deleted));
    world.states();
    world.states();
    assert_eq!(world.states(), ["platform removed"]);
}

// rule ADD-18
#[test]
fn objects_are_installed_in_their_order_and_removed_in_reverse() {
    let mut template = platform();
    template.template.push_str(
        "---\napiVersion: v1\nkind: Secret\nmetadata: {name: '{{ secret_name }}', namespace: kube-system}\n\
         stringData: {values: a}\n",
    );
    let release = signed_release(vec![template]);
    let mut world = World::enrolled();
    let changes = |world: &mut World| {
        for _ in 0..3 {
            world.states();
        }
        let mut tasks = world.addon_tasks();
        tasks.retain(|task| task.starts_with("apply") || task.starts_with("delete"));
        tasks
    };
    world.node.addons.charts_are_slow = true;
    world.set_addons(1, &release, "platform");
    let waiting =
        "platform pending: waiting for Helm to deploy its charts before the Platform is applied";
    assert_eq!(world.states(), [waiting]);
    assert_eq!(
        changes(&mut world),
        ["apply platform platform pbx-addon-platform"]
    );
    assert_eq!(world.states(), [waiting]);

    world.node.addons.find("HelmChart/platform").unwrap().status = Status::Chart {
        is_deployed: true,
        failed: None,
        namespace: "platform".to_owned(),
    };
    assert_eq!(changes(&mut world), ["apply platform clu-1"]);
    assert_eq!(world.states(), ["platform applied"]);

    // The Platform's controller, which the chart installs, has yet to remove its finalizer.
    world.set_addons(2, &release, "-platform");
    let platform = world.node.addons.find("Platform/clu-1").unwrap();
    platform.is_deleting = true;
    platform.status = Status::Platform {
        is_empty: true,
        is_cleared: true,
        refuses: None,
    };
    assert_eq!(changes(&mut world), [""; 0]);

    let remove = |world: &mut World, name: &str| {
        let objects = &mut world.node.addons.observed.objects;
        objects.retain(|object| object.id.name() != name);
    };
    remove(&mut world, "clu-1");
    assert_eq!(
        changes(&mut world),
        ["delete platform HelmChart kube-system/platform"]
    );
    remove(&mut world, "platform");
    assert_eq!(
        changes(&mut world),
        ["delete platform Secret kube-system/pbx-addon-platform"]
    );
}

// rule ADD-12: a change between the two inspections of a round is handled in the next round.
#[test]
fn add_12_handles_change_found_by_second_inspection() {
    let release = signed_release(vec![platform(), addon("x", &[], &[])]);
    let mut world = World::enrolled();
    world.set_addons(1, &release, "platform x");
    world.states();
    world.set_addons(2, &release, "-x -platform");
    world.addon_tasks();
    // The Platform becomes cleared between the first inspection and the second, which confirms that
    // x is gone.
    world.node.block_on = Some("LookAtAddons");
    world.states();
    world.unblock_ok_and_block(Some("LookAtAddons"));
    let object = world.node.addons.find("Platform/clu-1").unwrap();
    object.status = Status::Platform {
        is_empty: true,
        is_cleared: true,
        refuses: None,
    };
    world.unblock_ok();
    assert_eq!(world.addon_tasks(), ["secrets", "look", "look"]);
    world.states();
    let deleted = "delete platform Platform clu-1";
    assert_eq!(world.addon_tasks(), ["secrets", "look", deleted]);
}

// rule SYNC-6: losing the Lease discards a round's observations, so the round ends without a result
// and a new one begins.
#[test]
fn sync_6_repeats_round_after_losing_leadership() {
    let mut world = crate::leadership::with_real_polling();
    let release = signed_release(vec![addon("a", &[], &[]), addon("b", &[], &[])]);
    world.node.block_on = Some("ApplyAddon");
    world.set_addons(1, &release, "a b");
    world.node.another_leads();
    world.states();
    world.states();
    world.node.remove_other_servers();
    world.states();
    world.states();
    world.node.block_on = None;
    world.addon_tasks();
    world.unblock_ok();
    let repeated = ["apply a a", "secrets", "look", "apply a a", "apply b b"];
    assert_eq!(world.addon_tasks(), repeated);
    assert_eq!(world.states(), ["a applied", "b applied"]);
}

// rule SYNC-6: a follower neither changes nor reports add-ons, and a new leader reconciles them
// immediately.
#[test]
fn sync_6_only_leader_manages_add_ons() {
    let mut world = crate::leadership::with_real_polling();
    world.node.another_leads();
    let release = signed_release(vec![addon("a", &[], &[])]);
    world.set_addons(1, &release, "a");
    assert!(world.disk.in_force);
    assert_eq!(world.states(), [""; 0]);
    assert_eq!(world.addon_tasks(), [""; 0]);
    world.node.remove_other_servers();
    world.states();
    world.states();
    assert_eq!(
        world.addon_tasks(),
        ["secrets", "look", "apply a a", "secrets", "look"]
    );
    assert_eq!(world.states(), ["a applied"]);
    world.node.another_leads();
    world.states();
    assert_eq!(world.states(), [""; 0]);
    world.run_ten_minutes();
    assert_eq!(world.addon_tasks(), [""; 0]);
}

// After a k3s restart or a restore, the cluster's state may be outdated, so it is inspected as soon
// as the API is back (rule SYNC-3).
#[test]
fn sync_3_inspects_add_ons_when_api_recovers() {
    let mut world = World::enrolled();
    let release = signed_release(vec![addon("a", &[], &[])]);
    world.set_addons(1, &release, "a");
    world.states();
    world.node.observation = api_down();
    world.states();
    world.addon_tasks();
    world.node.addons.clear();
    world.node.observation = healthy();
    world.states();
    assert_eq!(world.addon_tasks(), ["secrets", "look", "apply a a"]);
}

// rules ADD-5, OPS-2: a crash during any write or task leads to the same cluster and the same
// states.
#[test]
fn add_5_crash_at_any_point_leaves_no_orphans() {
    let release = signed_release(vec![addon("a", &["b"], &[]), addon("b", &[], &[])]);
    for crash_at in 1..40 {
        for is_persisted in [false, true] {
            let mut world = World::enrolled();
            let crash = |world: &mut World| {
                if world.has_crashed() {
                    world.crash();
                }
            };
            world.crash_in_store = Some((crash_at, is_persisted));
            let deliver = |world: &mut World, generation: u64, list: &str| {
                let mut target = desired(generation);
                target.addons = specs(list);
                let raw = target.to_raw();
                for _ in 0..8 {
                    let Some(sent) = world.next_call() else {
                        crash(world);
                        continue;
                    };
                    match sent.endpoint() {
                        protocol::endpoint::Endpoint::Sync => {
                            world.respond_to_sync(Some(&raw), None);
                        }
                        _ => world.respond(ResponseBody::Manifest(Arc::clone(&release))),
                    }
                    crash(world);
                }
            };
            deliver(&mut world, 1, "a b");
            deliver(&mut world, 2, "-a -b");
            assert_eq!(
                world.node.addons.observed.objects,
                [],
                "{crash_at} {is_persisted}"
            );
            assert_eq!(
                world.states(),
                ["a removed", "b removed"],
                "{crash_at} {is_persisted}"
            );
        }
    }
}

// A HelmChart's settings ensure that a failure neither uninstalls a running release nor retries
// forever.
#[test]
fn failing_chart_is_never_reinstalled_once_deployed() {
    let policy = |world: &World| {
        let applied = world.applied();
        let Content::Spec(spec) = &applied.last().unwrap().content else {
            panic!("{applied:?}");
        };
        assert_eq!(
            (&spec["backOffLimit"], &spec["timeout"]),
            (&json!(5), &json!("10m0s"))
        );
        spec["failurePolicy"].as_str().unwrap().to_owned()
    };
    let release = signed_release(vec![addon("a", &[], &[])]);
    let mut world = World::enrolled();
    world.node.addons.observed.offers_retry = false;
    world.node.addons.charts_are_slow = true;
    world.set_addons(1, &release, "a");
    assert_eq!(policy(&world), "reinstall");
    world.node.addons.find("HelmChart/a").unwrap().status = Status::Chart {
        is_deployed: true,
        failed: None,
        namespace: "a".to_owned(),
    };
    world.run_ten_minutes();
    assert_eq!(policy(&world), "abort");
    // The policy persists regardless of the chart's current state.
    world.node.addons.find("HelmChart/a").unwrap().fingerprint = Fingerprint(7);
    world.run_ten_minutes();
    assert_eq!(policy(&world), "abort");

    let mut world = World::enrolled();
    world.set_addons(1, &release, "a");
    assert_eq!(policy(&world), "retry");
    world.node.addons.find("HelmChart/a").unwrap().status = Status::Chart {
        is_deployed: false,
        failed: Some("job failed".to_owned()),
        namespace: "a".to_owned(),
    };
    world.run_ten_minutes();
    assert_eq!(
        world.states(),
        ["a failed: release a is failed, needs retry: job failed"]
    );
}

// rule ADD-13: a portal seals secret options again for each document, so the objects are applied
// again although nothing has changed.
#[test]
fn add_13_failed_release_stays_failed_when_its_objects_are_applied_again() {
    let release = signed_release(vec![addon("a", &[], &[]), addon("b", &["a"], &[])]);
    let mut world = World::enrolled();
    world.set_addons(1, &release, "a");
    world.finish_install();
    let chart = world.node.addons.find("HelmChart/a").unwrap();
    chart.fingerprint = Fingerprint(7);
    chart.status = Status::Chart {
        is_deployed: false,
        failed: Some("job failed".to_owned()),
        namespace: "a".to_owned(),
    };
    world.set_addons(2, &release, "a b");
    assert_eq!(world.addon_tasks(), ["secrets", "look", "apply a a"]);
    assert_eq!(
        world.states(),
        [
            "a failed: release a is failed, needs retry: job failed",
            "b pending: waiting for add-on a"
        ]
    );
    assert_eq!(world.states(), ["a applied", "b applied"]);
}

// rule ADD-13: without a health check it is `applied` at once, but a failure need not wait for the
// next periodic reapply.
#[test]
fn add_13_chart_is_inspected_in_every_cycle_until_helm_has_finished() {
    let mut world = World::enrolled();
    world.node.addons.charts_are_slow = true;
    world.set_addons(1, &signed_release(vec![addon("a", &[], &[])]), "a");
    assert_eq!([world.states(), world.states()], [["a applied"]; 2]);
    world.node.addons.find("HelmChart/a").unwrap().status = Status::Chart {
        is_deployed: false,
        failed: Some("job failed".to_owned()),
        namespace: "a".to_owned(),
    };
    world.states();
    assert_eq!(
        world.states(),
        ["a failed: release a is failed, needs retry: job failed"]
    );
}

// rules ADD-13, SYNC-6: the HelmChart is gone, so a new leader has no object to adopt.
#[test]
fn add_13_new_leader_reports_a_release_that_was_not_uninstalled() {
    let mut renamed = addon("a", &[], &[]);
    renamed.template = chart("x");
    let mut needs_options = addon("b", &[], &[]);
    needs_options.template.push_str("# {{ options.missing }}");
    let others = [addon("c", &[], &[]), addon("rival", &[], &["a"])];
    let release = signed_release([[renamed, needs_options], others].concat());
    let mut world = World::enrolled();
    world.node.addons.observed.releases = [("x", "x"), ("b", "b"), ("c", "of-a-user")]
        .map(|(name, namespace)| Release {
            name: name.to_owned(),
            namespace: namespace.to_owned(),
        })
        .into();
    world.set_addons(1, &release, "-a -c rival");
    let states = world.states();
    assert!(
        states[0].starts_with("a failed: cannot uninstall release x"),
        "{states:?}"
    );
    assert!(
        states[0].ends_with("`helm uninstall --no-hooks -n x x`"),
        "{states:?}"
    );
    assert_eq!(
        states[1..3],
        [
            "c removed",
            "rival pending: waiting for add-on a to be removed"
        ]
    );
    assert!(
        states[3].starts_with("b failed: cannot uninstall release b"),
        "{states:?}"
    );
    world.node.addons.observed.releases.clear();
    world.states();
    assert_eq!(world.states(), ["a removed", "c removed", "rival applied"]);
}

/// The applied specs of a chart and its configuration that have these additional fields.
fn applied_specs(offers_retry: bool, chart: &str, config: &str) -> Vec<Value> {
    let object = |kind: &str, fields: &str| {
        format!(
            "---\napiVersion: helm.cattle.io/v1\nkind: {kind}\nmetadata: {{name: a, namespace: kube-system}}\nspec: {{ {fields} }}\n"
        )
    };
    let mut template = addon("a", &[], &[]);
    template.template = object("HelmChart", chart) + &object("HelmChartConfig", config);
    let mut world = World::enrolled();
    world.node.addons.observed.offers_retry = offers_retry;
    world.set_addons(1, &signed_release(vec![template]), "a");
    let specs = world
        .applied()
        .into_iter()
        .map(|object| match object.content {
            Content::Spec(spec) => Value::Object(spec),
            Content::Secret { .. } => panic!("{object:?}"),
        });
    specs.collect()
}

#[test]
fn conflicts_are_forced_where_helm_controller_and_the_template_allow_it() {
    let rows = [
        (true, "", "", json!([true, true])),
        (false, "", "", json!([null, null])),
        (true, "forceConflicts: false", "", json!([null, null])),
        (true, "", "forceConflicts: false", json!([null, false])),
        (true, "", "serverSide: 'false'", json!([null, null])),
    ];
    for (offers_retry, chart, config, expected) in rows {
        let specs = applied_specs(offers_retry, chart, config);
        let forced: Value = specs
            .iter()
            .map(|it| it["forceConflicts"].clone())
            .collect();
        assert_eq!(forced, expected, "{offers_retry} {chart} {config}");
    }
}

// rule SYNC-3: otherwise helm-controller's rewrite of a new chart counts as a manual change.
#[test]
fn sync_3_chart_is_applied_in_the_form_that_helm_controller_writes() {
    for (timeout, expected) in [
        ("45s", "45s"),
        ("300s", "5m0s"),
        ("1.5h", "1h30m0s"),
        ("1h5s", "1h0m5s"),
    ] {
        let chart = format!(
            "timeout: {timeout}, backOffLimit: 0, bootstrap: false, version: '', set: {{}}, securityContext: {{}}, \
             valuesSecrets: [{{name: s, keys: [], ignoreUpdates: false}}]"
        );
        assert_eq!(
            applied_specs(false, &chart, "")[0],
            json!({
                "timeout": expected, "backOffLimit": 0, "securityContext": {}, "valuesSecrets": [{"name": "s"}],
                "failurePolicy": "reinstall",
            })
        );
    }
}

// rule ADD-6: template changes that would harm a running chart are rejected.
#[test]
fn add_6_template_cannot_drop_or_move_existing_objects() {
    let rows = [
        (
            chart("other"),
            "the template no longer contains HelmChart kube-system/a; the object is kept",
        ),
        (
            chart("a").replace("targetNamespace: a", "targetNamespace: b"),
            "its template moves the release of HelmChart kube-system/a from namespace a to b; it is kept where it is",
        ),
        (
            format!("{}---\n{}", chart("a"), chart("b")),
            "HelmChart kube-system/b belongs to add-on b",
        ),
    ];
    for (template, expected) in rows {
        let mut world = World::enrolled();
        let valid = vec![addon("a", &[], &[]), addon("b", &[], &[])];
        world.set_addons(1, &signed_release(valid.clone()), "a b");
        world.finish_install();
        let mut invalid = valid;
        invalid[0].template = template;
        let mut second = release(invalid);
        second.version = "2026.12.1".parse().unwrap();
        world.deliver(2, &signed(&second), |desired| {
            desired.release = "2026.12.1".parse().unwrap();
            desired.addons = specs("a b");
        });
        assert_eq!(world.addon_tasks(), ["secrets", "look"]);
        assert_eq!(
            world.states(),
            [format!("a failed: {expected}"), "b applied".to_owned()]
        );
    }
}

// rule WIRE-5: an unknown template engine fails only the add-ons.
#[test]
fn wire_5_unknown_template_engine_fails_only_add_ons() {
    let mut world = World::enrolled();
    let mut unknown = release(vec![addon("a", &[], &[])]);
    unknown.template_engine = TemplateEngine::Unknown("gotmpl".into());
    world.set_addons(1, &signed(&unknown), "a b");
    assert!(world.disk.in_force);
    let states = world.states();
    assert_eq!(
        states,
        [
            "a failed: its template is written for gotmpl, which this agent does not know",
            "b failed: the release has no such add-on",
        ]
    );
    assert_eq!(
        world.sync().report().document.result,
        DocumentResult::Applied
    );
}

// rule ADD-4: a secret option reaches the host sealed and only in the Secret. It appears neither in
// reports nor on disk.
#[test]
fn add_4_secret_option_reaches_host_sealed() {
    let secret = "---\napiVersion: v1\nkind: Secret\nmetadata: {name: '{{ secret_name }}', namespace: kube-system}\n\
                  stringData:\n  values.yaml: |\n    key: {{ secret_options.key }}\n";
    let mut template = addon("a", &[], &[]);
    template.template.push_str(secret);
    let release = signed_release(vec![template]);
    let mut world = World::enrolled();
    world.deliver(1, &release, |desired| {
        desired.addons = specs("a");
        let options = &mut desired.addons[0].secret_options;
        options.insert("key".to_owned(), sealed("the box of the key"));
    });
    let objects = world.applied();
    assert_eq!(ids(&objects), "a pbx-addon-a");
    let Content::Secret { data, .. } = &objects[1].content else {
        panic!("{objects:?}");
    };
    let open = |sealed: &Sealed| {
        assert_eq!(sealed.as_bytes(), b"the box of the key");
        Some(Secret::from("opened".to_owned()))
    };
    let text = data["values.yaml"].open(open).unwrap();
    assert_eq!(text.expose_text(), Some("key: \"opened\"\n"));
    assert_eq!(world.states(), ["a applied"]);
}

// rule SYNC-4: if the stored manifest no longer verifies because the agent's release keys changed,
// the agent changes nothing, not even disabled add-ons.
#[test]
fn sync_4_manifest_that_no_longer_verifies_changes_nothing() {
    let mut world = World::enrolled();
    let release = signed_release(vec![addon("a", &[], &[]), addon("b", &[], &[])]);
    world.set_addons(1, &release, "a b");
    let disk: Durable = (*world.disk).clone();
    let observed = world.node.addons.observed.clone();
    let mut other_keys = facts();
    let key = SigningKey::from_seed([77; 32]).public();
    let key = protocol::sign::VerifyingKey::parse(&key).unwrap();
    other_keys.release_keys = Arc::new(ReleaseKeys::new([key]).unwrap());
    let document = disk.document.as_ref().unwrap().raw.clone();
    let mut world = World::with_facts(disk, other_keys, 5);
    world.node.addons.observed = observed;
    world.node.addons.find("HelmChart/a").unwrap().fingerprint = Fingerprint(7);
    world.states();
    let reported = world.sync().report().document.clone();
    assert_eq!(reported.result, DocumentResult::ManifestRejected);
    let reason = "no signature matches a release key built into this agent";
    assert_eq!(reported.message.as_deref(), Some(reason));
    world.respond_to_sync(None, None);
    world.run_ten_minutes();
    assert_eq!(
        world.addon_tasks(),
        [""; 0],
        "not even its Secrets are written"
    );

    // The portal now serves a manifest that is signed with one of the new keys.
    world.sync();
    world.respond_to_sync(Some(&document), None);
    assert_eq!(
        world.in_flight_endpoint(),
        Some(protocol::endpoint::Endpoint::Manifest)
    );
    let manifest = Manifest::clone(
        &release_keys()
            .verify(&release, &"2026.11.1".parse().unwrap())
            .unwrap(),
    );
    let signed = signed_by(&SigningKey::from_seed([77; 32]), &manifest);
    world.respond(ResponseBody::Manifest(signed));
    world.states();
    assert!(world.addon_tasks().contains(&"apply a a".to_owned()));
    assert_eq!(world.states(), ["a applied", "b applied"]);
}

// rule ADD-7: a report has one state for each add-on, in document order. A document without add-ons
// needs only the initial inspection.
#[test]
fn add_7_report_has_one_state_per_add_on() {
    let mut world = World::enrolled();
    world.apply_document(&document(1));
    assert_eq!(world.addon_tasks(), ["secrets", "look"]);
    assert_eq!(world.states(), [""; 0]);
    let release = signed_release(vec![
        addon("a", &[], &[]),
        addon("b", &["c"], &[]),
        addon("c", &[], &[]),
    ]);
    let mut world = World::enrolled();
    world.set_addons(1, &release, "b -c a x a");
    let states = world.states();
    assert_eq!(
        states,
        [
            "b failed: requires add-on c, which is off",
            "c failed: still required",
            "a failed: the document names it twice",
            "x failed: the release has no such add-on",
        ]
    );
    let report = world.sync().report().clone();
    assert!(
        report
            .addons
            .iter()
            .all(|addon| addon.state == AddonState::Failed)
    );
}
