"""An etcd over its quota, which serves reads and `/readyz` but takes no writes: https://github.com/rancher/k3k/issues/815"""

import json

import pytest

from kube import CHARTS
from processes import until

CHART = "apiVersion: helm.cattle.io/v1\nkind: HelmChart\nmetadata: {name: web, namespace: kube-system}\nspec: {chart: web}\n"
QUOTA_BYTES = 6 << 20
NO_SPACE = "database space exceeded"


def exceed_quota(server, monkeypatch):
    original = server.k3s.write_etcd_config

    def with_quota(cluster):
        config = original(cluster)
        config.write_text(f"{config.read_text()}quota-backend-bytes: {QUOTA_BYTES}\n")
        return config

    monkeypatch.setattr(server.k3s, "write_etcd_config", with_quota)
    server.restart_k3s()
    server.wait_for_syncs(2)
    until(lambda: server.report()["leader"])
    with pytest.raises(ChildProcessError, match=NO_SPACE):
        for _ in range(200):
            server.k3s.etcdctl("put", "filler", "x" * 100_000)


def free_space(server):
    revision = json.loads(server.k3s.etcdctl("get", "filler", "--keys-only", "--write-out=json"))["header"]["revision"]
    server.k3s.etcdctl("compact", "--physical", revision)
    server.k3s.etcdctl("defrag", "--command-timeout=60s")
    server.k3s.etcdctl("alarm", "disarm")


def test_cluster_that_takes_no_writes_is_reported_until_it_recovers(server, lab, monkeypatch):
    server.converge(release=lab.publish([{"name": "web", "template": CHART}]))
    exceed_quota(server, monkeypatch)
    server.wait_for_problem(NO_SPACE)
    until(lambda: not server.report()["leader"])

    lab.desire(addons=[{"name": "web", "enabled": True}])
    until(lambda: server.report()["document"]["seen_generation"] == lab.generation)
    server.wait_for_syncs(5)
    report = server.report()
    assert report["k3s"]["api"] == "up"
    assert (report["document"]["result"], report["document"]["applied_generation"]) == ("pending", lab.generation - 1)
    [condition] = [it for it in server.status()["conditions"] if it["subject"] == "lease"]
    assert condition["code"] == "duty_failing" and NO_SPACE in condition["message"]

    free_space(server)
    until(lambda: server.report()["document"]["applied_generation"] == lab.generation)
    assert server.kube.get(f"{CHARTS}/web")["spec"]["chart"] == "web"
    until(lambda: server.report()["problems"] == [])
