"""Add-on states and hand changes."""

import json

import pytest

from controllers import LONG_AGO
from klipper import revisions
from kube import CHARTS, JOBS, SECRETS
from processes import until

CHART = """
apiVersion: helm.cattle.io/v1
kind: HelmChart
metadata: {name: NAME, namespace: kube-system}
spec:
  chart: NAME
  version: {{ options.version | tojson }}
"""
CONFIG_AND_SECRET = """---
apiVersion: helm.cattle.io/v1
kind: HelmChartConfig
metadata: {name: web, namespace: kube-system}
spec: {valuesContent: "a: 1"}
---
apiVersion: v1
kind: Secret
metadata: {name: pbx-addon-web, namespace: kube-system}
stringData: {values: original}
"""
WEB, WEB_SECRET, WEB_CONFIG = f"{CHARTS}/web", f"{SECRETS}/pbx-addon-web", f"{CHARTS[:-1]}configs/web"


@pytest.fixture(scope="module", autouse=True)
def release(lab):
    def addon(name, more="", **fields):
        return {"name": name, "template": CHART.replace("NAME", name) + more, **fields}

    health = {"deployments": [{"namespace": "kube-system", "name": "shop"}]}
    addons = [
        addon("web", CONFIG_AND_SECRET),
        addon("shop", requires=["web"], health=health),
        addon("rival", conflicts=["web"]),
        addon("typo", "  chrat: x"),
    ]
    lab.desire(release=lab.publish(addons))


def want(server, **versions):
    """Sets the add-ons' versions. None switches one off."""
    server.converge(
        addons=[{"name": name, "enabled": bool(version), "options": {"version": version}} for name, version in versions.items()]
    )


def reaches(server, name, state, message=""):
    return server.addon_reaches(name, state, message)


def test_first_addon_is_applied_with_a_safe_failure_policy(server):
    want(server, web="1")
    reaches(server, "web", "applied")
    assert [server.kube.get(path)["spec"]["failurePolicy"] for path in (WEB, WEB_CONFIG)] == ["retry", "retry"]


def test_hand_changes_are_reverted_without_a_new_document(server):
    kube = server.kube
    want(server, web="1")
    until(lambda: kube.get(WEB)["metadata"]["finalizers"])

    def contents():
        objects = [kube.get(path) for path in (WEB, WEB_CONFIG, WEB_SECRET, f"{SECRETS}/hcloud", f"{SECRETS}/pbx-etcd-s3")]
        keys = ("spec", "data", "type", "immutable", "labels", "annotations", "finalizers")
        return [{key: (it | it["metadata"]).get(key) for key in keys} for it in objects]

    original = contents()
    kube.patch(
        WEB, spec={"version": "9", "set": {"a": "b"}}, metadata={"annotations": {"helmcharts.helm.cattle.io/unmanaged": ""}}
    )
    kube.patch(WEB_CONFIG, metadata={"labels": {"pbx.io/managed": None, "mine": "yes"}})
    kube.patch(f"{SECRETS}/pbx-etcd-s3", stringData={"etcd-s3-skip-ssl-verify": "true"})
    kube.patch(WEB_SECRET, stringData={"values": "edited"}, immutable=True)
    kube.delete(f"{SECRETS}/hcloud")
    kube.create(SECRETS, "hcloud", type="example.com/other")
    until(lambda: contents() == original)


def test_removed_means_gone_even_without_labels(server):
    want(server, web="1")
    for path in (WEB, WEB_CONFIG):
        server.kube.patch(path, metadata={"labels": None})
    server.kube.delete(WEB_SECRET)
    server.kube.create(SECRETS, "pbx-addon-web", type="example.com/other")
    want(server, web=None)
    reaches(server, "web", "removed")
    assert [server.kube.get(path) for path in (WEB, WEB_CONFIG, WEB_SECRET)] == [{}] * 3


def test_requirements_conflicts_and_health(server):
    want(server, shop="1", typo="1")
    reaches(server, "shop", "failed", "requires add-on web")
    reaches(server, "typo", "failed", "chrat")
    want(server, web="1", shop="1", rival="1")
    reaches(server, "rival", "failed", "conflicts with add-on web")
    reaches(server, "shop", "pending", "health check")
    server.create_available_deployment("shop")
    reaches(server, "shop", "applied")
    want(server, web=None, shop="1")
    reaches(server, "web", "failed", "still required")
    assert server.kube.get(WEB)


def test_failed_upgrade_is_reported_and_an_exhausted_job_is_retried(server):
    want(server, web="broken")
    reaches(server, "web", "failed", "release web")
    want(server, web="2")
    reaches(server, "web", "applied")
    want(server, web="missing")
    reaches(server, "web", "failed", "release web")
    path = f"{JOBS}/helm-install-web"
    job = server.kube.get(path)
    server.wait_for_syncs(2)
    assert server.kube.get(path)["metadata"]["uid"] == job["metadata"]["uid"], "a recent failure is not retried yet"
    server.kube.patch(
        f"{path}/status", status={"conditions": [it | {"lastTransitionTime": LONG_AGO} for it in job["status"]["conditions"]]}
    )
    until(lambda: server.kube.get(path)["metadata"]["uid"] != job["metadata"]["uid"])


def test_retries_of_a_broken_chart_are_paced_and_bounded(server):
    kube, path = server.kube, f"{JOBS}/helm-install-web"

    def let_ten_minutes_pass():
        kube.patch(path, metadata={"annotations": {"pbx.io/paused-at": LONG_AGO}})

    def stays_paused():
        until(lambda: not kube.get(path)["status"].get("active"))
        before = revisions(kube, "web")
        server.wait_for_syncs(4)
        return revisions(kube, "web") == before and kube.get(path)["spec"]["suspend"]

    want(server, web="broken")
    message = reaches(server, "web", "failed", "waiting for retry 1 of 5")
    assert "release status: failed (revision" in message
    assert message.endswith('last error: Upgrade "web" failed: pre-upgrade hooks failed')
    assert stays_paused()
    server.restart_agent()
    for expected in [*(f"waiting for retry {it} of 5" for it in range(2, 6)), "gave up after 5 retries"]:
        before = len(revisions(kube, "web"))
        let_ten_minutes_pass()
        reaches(server, "web", "failed", expected)
        assert len(revisions(kube, "web")) > before
    let_ten_minutes_pass()
    assert stays_paused()
    want(server, web="3")
    reaches(server, "web", "applied")
    until(lambda: "pbx.io/helm-attempts" not in kube.get(WEB)["metadata"]["annotations"])


def test_cycle_reads_only_the_addon_that_waits_for_helm(server):
    def calls_per_cycle():
        """Without the probes and the Lease, which an idle cycle has too."""
        events = [json.loads(line) for line in (server.root / "audit.log").read_text().split("\n")[:-1]]
        calls = [f"{it['verb']} {it['requestURI'].split('?')[0]}" for it in events]
        calls = [it for it in calls if not it.endswith(("/version", "/nodes", "/pbx-agent-leader"))]
        return [cycle.splitlines() for cycle in "\n".join(calls).split("get /readyz\n")[-8:-1]]

    if not server.kube.get("/apis/apps/v1/namespaces/kube-system/deployments/shop"):
        server.create_available_deployment("shop")
    want(server, web="3", shop="1")
    reaches(server, "shop", "applied")
    want(server, web="3", shop="hanging")
    reaches(server, "shop", "failed", "Helm did not finish")
    server.wait_for_syncs(10)
    cycles = calls_per_cycle()
    expected = [
        "list /api/v1/secrets",
        f"get {CHARTS}/shop",
        f"get {JOBS}/helm-install-shop",
        "list /api/v1/namespaces/kube-system/pods",
        "get /apis/apps/v1/namespaces/kube-system/deployments/shop",
    ]
    # The periodic reapply can span two cycles, and the one after it also looks at the Jobs of all charts.
    assert cycles.count(expected) >= 4, cycles
    want(server, web="3", shop="2")
    reaches(server, "shop", "applied")
    want(server, web="3", shop=None)
    reaches(server, "shop", "removed")


def test_stuck_upgrade_and_exhausted_uninstall_are_failures(server):
    want(server, web="hanging")
    reaches(server, "web", "failed", "Helm did not finish; release status: pending-upgrade")
    want(server, web="permanent")
    until(lambda: revisions(server.kube, "web")[-1]["status"] == "deployed")
    want(server, web=None)
    reaches(server, "web", "failed", "cannot uninstall release web: Job helm-delete-web failed: Job has reached")
    server.kube.patch(WEB, spec={"version": "4"})
    reaches(server, "web", "removed")
