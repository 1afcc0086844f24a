"""Drains and Helm Jobs on a node with a real kubelet, container runtime and scheduler."""

import json
from pathlib import Path

import pytest

from kube import CHARTS, JOBS, NODES
from processes import run, until, write
from real_kubelet import BUSYBOX

PODS = "/api/v1/namespaces/default/pods"
APPS = "/apis/apps/v1/namespaces/default"
EVERY_TAINT = [{"operator": "Exists"}]
# As process 1, a container ignores SIGTERM unless it has a handler.
POLITE = ["busybox", "sh", "-c", "trap exit TERM; busybox sleep 9999 & wait"]
STUBBORN = ["busybox", "sleep", "9999"]


@pytest.fixture(autouse=True)
def empty_node(server):
    yield
    server.kubectl("delete deployments,statefulsets,daemonsets,pdb --all")
    server.kubectl("delete pods --all --wait=false")
    until(lambda: not pods(server))
    server.kubectl("uncordon n-1")


def pod_spec(command=POLITE, **more):
    return {"containers": [{"name": "c", "image": BUSYBOX, "command": command}], "terminationGracePeriodSeconds": 3} | more


def pods(server):
    return {it["metadata"]["name"]: it for it in server.kube.get(PODS)["items"]}


def running(server, app):
    """The UIDs of an application's ready pods, by name."""

    def is_ready(pod):
        return "deletionTimestamp" not in pod["metadata"] and pod["status"].get("containerStatuses", [{}])[0].get("ready")

    return {name: it["metadata"]["uid"] for name, it in pods(server).items() if name.startswith(app) and is_ready(it)}


def deploy(server, kind, app, **spec):
    template = {"metadata": {"labels": {"app": app}}, "spec": pod_spec(**spec)}
    server.kube.create(f"{APPS}/{kind}", app, spec={"selector": {"matchLabels": {"app": app}}, "template": template})
    [name] = until(lambda: running(server, app))
    return name


def evictions(server, pod):
    """The number of the agent's evictions of a pod that the API server carried out."""
    calls = [json.loads(line) for line in (server.root / "audit.log").read_text().split("\n")[:-1]]
    return sum(it["requestURI"].rstrip("?") == f"{PODS}/{pod}/eviction" and it["responseStatus"]["code"] == 201 for it in calls)


def is_cordoned(server):
    return server.kube.get(f"{NODES}/n-1")["spec"].get("unschedulable", False)


def test_drain_evicts_each_pod_once(server):
    """The pods that tolerate the cordon return at once, one of them under its old name."""
    names = [
        deploy(server, "deployments", "web"),
        deploy(server, "deployments", "tolerant", tolerations=EVERY_TAINT),
        deploy(server, "statefulsets", "named", tolerations=EVERY_TAINT),
        deploy(server, "deployments", "slow", command=STUBBORN, terminationGracePeriodSeconds=600),
    ]
    deploy(server, "daemonsets", "daemon")
    before = running(server, "")
    result = server.succeeds("node.drain", node="n-1", grace_period_seconds=8, timeout_seconds=60)
    assert result == {"evicted": sorted(f"default/{it}" for it in names), "left": []}
    assert [evictions(server, it) for it in names] == [1] * 4
    until(lambda: running(server, "tolerant") and running(server, "named"))
    assert set(before.values()) & {it["metadata"]["uid"] for it in pods(server).values()} == {
        *running(server, "daemon").values()
    }
    assert is_cordoned(server) and not running(server, "web")
    server.kubectl("delete deployment slow --cascade=foreground")
    server.succeeds("node.drain", node="n-1", uncordon=True)
    until(lambda: running(server, "web"))


def test_grace_period_applies_to_a_terminating_pod(server):
    """The API server takes a shorter period. The kubelet keeps the first one once it has begun to stop the container."""

    def drain_fails(grace):
        message = server.fails("node.drain", node="n-1", grace_period_seconds=grace, timeout_seconds=3)
        return message, pods(server)["stuck"]["metadata"]["deletionGracePeriodSeconds"], evictions(server, "stuck")

    server.kube.create(PODS, "stuck", spec=pod_spec(STUBBORN, terminationGracePeriodSeconds=300))
    until(lambda: running(server, "stuck"))
    server.kubectl("delete pod stuck --wait=false")
    message, grace, count = drain_fails(900)
    assert "evicted, but still terminating" in message and (grace, count) == (300, 0)
    message, grace, count = drain_fails(200)
    assert "the kubelet may keep the first one" in message and (grace, count) == (200, 1)
    assert server.succeeds("node.drain", node="n-1", grace_period_seconds=0) == {"evicted": ["default/stuck"], "left": []}


def test_protected_pod_stops_the_drain_before_any_eviction(server):
    deploy(server, "deployments", "app")
    deploy(server, "deployments", "cache", volumes=[{"name": "v", "emptyDir": {}}])
    server.kube.create(PODS, "bare", spec=pod_spec())
    until(lambda: running(server, "bare"))
    before = running(server, "")
    message = server.fails("node.drain", node="n-1")
    assert "nothing was evicted" in message and "bare (no controller" in message and "(its emptyDir" in message
    assert running(server, "") == before
    assert len(server.succeeds("node.drain", node="n-1", force=True, delete_emptydir_data=True)["evicted"]) == 3


def test_dry_run_predicts_a_drain_that_a_budget_blocks(server):
    free, guarded = (deploy(server, "deployments", it) for it in ("free", "guarded"))
    before = running(server, "")
    assert server.succeeds("node.drain", node="n-1", dry_run=True)["evicted"] == [f"default/{free}", f"default/{guarded}"]
    server.kubectl("create pdb guarded --selector=app=guarded --min-available=1")
    assert f"{guarded} (Cannot evict" in server.fails("node.drain", node="n-1", dry_run=True)
    assert running(server, "") == before and not is_cordoned(server)
    message = server.fails("node.drain", node="n-1", timeout_seconds=20)
    assert f"evicted 1 pod(s): default/{free}" in message and f"{guarded} (Cannot evict" in message
    assert running(server, "") == {guarded: before[guarded]}


def test_restarted_agent_leaves_a_replacement_alone(server):
    name = deploy(server, "statefulsets", "resumed", tolerations=EVERY_TAINT)
    deploy(server, "deployments", "held")
    server.kubectl("create pdb held --selector=app=held --min-available=1")
    original = running(server, name)
    operation = server.post("node.drain", node="n-1")
    until(lambda: running(server, name) not in ({}, original))
    replacement = running(server, name)
    server.restart_agent()
    server.kubectl("delete pdb held")
    assert len(server.outcome(operation, "succeeded")["evicted"]) == 2
    assert running(server, name) == replacement and evictions(server, name) == 1


def test_error_of_a_helm_job_outlives_its_pod(server, lab):
    """The test creates the Job in place of helm-controller. Kubernetes deletes the pod, and its log, when the Job fails."""
    chart = (
        "{apiVersion: helm.cattle.io/v1, kind: HelmChart, metadata: {name: web, namespace: kube-system}, spec: {chart: web}}"
    )
    server.converge(release=lab.publish([{"name": "web", "template": chart}]), addons=[{"name": "web", "enabled": True}])
    until(lambda: server.kube.get(f"{CHARTS}/web"))
    # Like Helm, it takes a while. On a busy machine, the kubelet loses the log of a container that exits at once.
    script = "busybox sleep 5; echo 'Error: INSTALLATION FAILED: chart web not found'; echo '+ exit'; exit 1"
    pod = pod_spec(["busybox", "sh", "-c", script], restartPolicy="OnFailure")
    server.kube.create(JOBS, "helm-install-web", spec={"backoffLimit": 3, "template": {"spec": pod}})
    server.kube.patch(f"{CHARTS}/web/status", status={"jobName": "helm-install-web"})
    until(lambda: "chart web not found" in str(server.kube.get(f"{CHARTS}/web")["metadata"].get("annotations")))

    def pod_is_gone():
        """Prolongs the time in which the log is gone, and the kubelet responds with its own error and status 200."""
        for log in Path("/var/log/pods").glob("kube-system_helm-install-web-*/c/*.log"):
            log.unlink(missing_ok=True)
        return not server.kube.get("/api/v1/namespaces/kube-system/pods")["items"]

    until(pod_is_gone)
    server.restart_agent()
    server.wait_for_syncs(3)
    assert "Error: INSTALLATION FAILED: chart web not found" in server.addon_reaches("web", "failed", "backoff limit")


def test_nearly_full_disk_is_reported(server):
    """It is here because a small file system needs root."""
    state = server.root / "var/lib/rancher/k3s/agent"
    state.mkdir(parents=True, exist_ok=True)
    run("mount", "-t", "tmpfs", "-o", "size=10m", "tmpfs", state)
    filler = write(state / "filler", bytes(9_700_000))
    until(lambda: f"the disk is nearly full: {state} has" in str(server.report()["problems"]))
    filler.unlink()
    until(lambda: server.report()["problems"] == [])
