"""Snapshots, restores, drains and upgrades on one server."""

import hashlib

from lab import FIRST_ENTRY, Lab, Server

from kube import NODES
from processes import until, write

# With shorter timeouts, a health check after a reboot fails on a busy machine.
TEMPO = "0.15"
CONFIG_MAPS = "/api/v1/namespaces/default/configmaps"


def test_s3_verify_checks_the_signature_and_the_endpoint(server, seaweedfs):
    _, access = seaweedfs
    assert server.succeeds("s3.verify", **access | {"folder": "empty"}) == {"objects_seen": 0}
    assert "SignatureDoesNotMatch" in server.fails("s3.verify", **access | {"secret_key": "another-key"})
    assert "without a path" in server.fails("s3.verify", **access | {"endpoint": access["endpoint"] + "s3"})


def test_restore_from_s3_brings_objects_back(server):
    server.kube.create(CONFIG_MAPS, "before", data={"key": "value"})
    snapshot = server.succeeds("snapshot.save", name="nightly")["name"]
    (server.k3s.db / "snapshots" / snapshot).unlink()
    server.kube.delete(f"{CONFIG_MAPS}/before")
    server.kube.create(CONFIG_MAPS, "after")
    old = [write(server.k3s.db / f"etcd-old-{time}/data", "") for time in (8, 9, 10)]
    server.succeeds("cluster.restore", snapshot=snapshot, source="s3")
    assert server.kube.get(f"{CONFIG_MAPS}/before")["data"] == {"key": "value"}
    assert not server.kube.get(f"{CONFIG_MAPS}/after")
    assert [it.exists() for it in old] == [False, True, True]


def test_deleted_server_that_is_still_listed_does_not_block_a_restore(server):
    metadata = {"labels": {"node-role.kubernetes.io/control-plane": "true"}, "finalizers": ["pbx.io/test"]}
    server.kube.create(NODES, "leaving", metadata, status={"conditions": [{"type": "Ready", "status": "True"}]})
    assert "still runs on leaving" in server.fails("cluster.restore", snapshot="none", source="local")
    server.kube.delete(f"{NODES}/leaving")
    assert "no snapshot none" in server.fails("cluster.restore", snapshot="none", source="local")
    server.kube.patch(f"{NODES}/leaving", metadata={"finalizers": None})


def test_snapshot_of_another_cluster_is_refused_while_k3s_runs(server):
    own = server.k3s.db / "snapshots" / server.succeeds("snapshot.save", name="own")["name"]
    pages = own.read_bytes()[:-32].replace(server.k3s.bootstrap_key().encode(), b"/bootstrap/0123456789ab")
    write(own.with_name("foreign"), pages + hashlib.sha256(pages).digest())
    invocation = server.service.invocation()
    assert "another token" in server.fails("cluster.restore", snapshot="foreign", source="local")
    assert server.service.invocation() == invocation


def test_only_uploaded_old_snapshots_are_pruned(server, seaweedfs):
    names = ["only-copy-1", "etcd-snapshot-n-1-2", *(f"old-{time}" for time in range(3, 9))]
    files = [write(server.k3s.db / "snapshots" / name, name) for name in names]
    for file in files[1:]:
        seaweedfs[0].fput_object("snapshots", f"c-1/{file.name}", str(file))
    server.succeeds("snapshot.save", name="new")
    assert [it.exists() for it in (*files[:4], files[-1])] == [True, True, False, False, True]


def test_drain_continues_past_obstacles_and_names_them(server):
    def owned(app, kind="ReplicaSet"):
        return {
            "labels": {"app": app},
            "ownerReferences": [{"apiVersion": "apps/v1", "kind": kind, "name": app, "uid": app, "controller": True}],
        }

    server.kubectl("create namespace closing")
    server.create_pod("closing", "leaving", owned("leaving"))
    server.create_pod("default", "bare")
    server.create_pod("default", "cache", owned("cache"), volumes=[{"name": "v", "emptyDir": {}}])
    server.create_pod("default", "daemon", owned("daemon", "DaemonSet"))
    for app, budgets in {"doubled": 2, "guarded": 1, "web": 0}.items():
        server.create_pod("default", app, owned(app))
        for index in range(budgets):
            server.kubectl(f"create pdb {app}-{index} --selector=app={app} --min-available=1")
    server.kube.delete("/api/v1/namespaces/closing")
    message = server.fails("node.drain", node="n-1", timeout_seconds=4)
    for part in ["nothing was evicted", "bare (no controller", "cache (its emptyDir"]:
        assert part in message
    assert "deletionTimestamp" not in server.kube.get("/api/v1/namespaces/default/pods/web")["metadata"]
    consent = {"force": True, "delete_emptydir_data": True}
    remaining, evicted = server.fails("node.drain", node="n-1", timeout_seconds=4, **consent).split("; evicted ")
    for part in ["doubled (This pod has more than one", "guarded (Cannot evict"]:
        assert part in remaining
    assert "default/web" not in remaining
    assert evicted.endswith("default/bare, default/cache, default/web")
    server.kubectl("delete pdb --all")
    assert "default/guarded" in server.succeeds("node.drain", node="n-1")["evicted"]
    assert server.kubectl("get pods -A -o name") == "pod/daemon\n"

    server.succeeds("node.drain", node="n-1", uncordon=True)
    assert "unschedulable" not in server.kube.get(f"{NODES}/n-1")["spec"]
    server.kubectl("cordon n-1")
    server.succeeds("node.drain", node="n-1")
    assert "kubectl uncordon" in server.fails("node.drain", node="n-1", uncordon=True)


def test_drain_leaves_a_pod_that_has_moved_under_its_name(server):
    """A budget holds the eviction back, and the pod moves meanwhile."""
    pod = "/api/v1/namespaces/default/pods/moving"
    server.create_pod("default", "moving", {"labels": {"app": "moving"}})
    server.kubectl("create pdb moving --selector=app=moving --min-available=1")
    operation = server.post("node.drain", node="n-1", force=True)
    until(lambda: "/moving/eviction" in (server.root / "audit.log").read_text())
    server.kube.delete(pod)
    server.create_pod("default", "moving", nodeName="n-2")
    server.outcome(operation, "succeeded")
    assert "deletionTimestamp" not in server.kube.get(pod)["metadata"]


def test_dry_run_and_ignored_parameters_are_named(server):
    server.kubectl("uncordon n-1")
    operation = server.post("node.drain", node="n-1", dry_run=True, selector="app=web")
    server.outcome(operation, "succeeded")
    assert server.final_message(operation).startswith("ignored parameters: selector; dry run: nothing was changed")
    assert "unschedulable" not in server.kube.get(f"{NODES}/n-1")["spec"]
    assert "not found" in server.fails("node.drain", node="absent", dry_run=True)
    assert "cannot be combined" in server.fails("node.drain", node="n-1", dry_run=True, uncordon=True)
    assert server.fails("cluster.restore", snapshot="none", source="local", force=True).startswith(
        "ignored parameters: force; "
    )


def test_forget_rotate_and_diagnose(server):
    server.kube.create(NODES, "dead")
    assert server.succeeds("node.forget", node="dead") == {"deleted": True}
    assert not server.kube.get(f"{NODES}/dead")
    key = server.at_portal()["keys"][0]["id"]
    assert server.succeeds("agent.rotate_key")["active_key_id"] != key
    assert server.succeeds("diag.collect")["bundle"]


def test_upgrade_checks_the_image_and_accepts_pods_on_other_nodes(server, lab):
    def upgrade(state, **image):
        operation = server.post(
            "cluster.upgrade", release=lab.publish(k3s_version=server.kube.get("/version")["gitVersion"], **image)
        )
        until((server.root / "run/pbx-agent/units/reboot.target").exists)
        server.reboot()
        return server.outcome(operation, state)

    server.create_available_deployment("coredns")
    server.create_pod("kube-system", "coredns", {"labels": {"app": "coredns"}}, nodeName="n-2")
    entry = upgrade("succeeded")["entry"]
    assert entry != FIRST_ENTRY
    assert "image_sha256" in upgrade("failed", image_sha256="0" * 64)
    assert entry.encode("utf-16-le") in server.variable("EntryDefault").read_bytes()


def test_upgrade_waits_only_for_deleted_deployments_that_the_cluster_needs(server: Server, lab: Lab) -> None:
    def create(name: str) -> None:
        server.create_available_deployment(name)
        server.create_pod("kube-system", name, {"labels": {"app": name}}, nodeName="n-2")

    def gate_reports(problem: str) -> None:
        until(lambda: problem in (server.root / "var/lib/pbx-agent/state.json").read_text())

    def restore(name: str) -> None:
        gate_reports(f"Deployment {name} no longer exists")
        server.create_available_deployment(name)

    # An earlier test may have left an image on trial.
    server.reboot()
    secret = "{apiVersion: v1, kind: Secret, metadata: {name: pbx-addon-shop, namespace: kube-system}, stringData: {a: b}}"
    health = {"deployments": [{"namespace": "kube-system", "name": "shop-web"}]}
    if not server.kube.get("/apis/apps/v1/namespaces/kube-system/deployments/coredns"):
        create("coredns")
    for name in ("metrics-server", "shop-web"):
        create(name)
    release = lab.publish([{"name": "shop", "template": secret, "health": health}])
    server.converge(release=release, addons=[{"name": "shop", "enabled": True}])

    operation = server.post("cluster.upgrade", release=lab.publish(k3s_version=server.kube.get("/version")["gitVersion"]))
    until((server.root / "run/pbx-agent/units/reboot.target").exists)
    server.kubectl("-n kube-system delete deployment coredns metrics-server shop-web")
    server.reboot()
    restore("coredns")
    restore("shop-web")
    server.outcome(operation, "succeeded")
    assert server.final_message(operation) == "Deployments removed from kube-system during the upgrade: metrics-server"
