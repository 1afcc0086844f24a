"""New servers whose `server` setting names one that is lost. These tests also run with real k3s."""

import pytest
import yaml
from node import BROKEN_API

from processes import until

pytestmark = pytest.mark.chained

TEMPO = "0.1"


@pytest.fixture(scope="module")
def lost(new_server):
    """The URL of the lost server, and the name of its snapshot."""
    server = new_server(1, {})
    server.mark("precious")
    snapshot = server.succeeds("snapshot.save", name="last")["name"]
    server.power_off()
    return server.url, snapshot


@pytest.fixture(scope="module")
def replacement(new_server, lost):
    return waiting_server(new_server, 2, lost[0])


def waiting_server(new_server, number, url):
    server = new_server(number, {"server": url}, comes_up=False)
    server.wait_for_problem(f"cannot join the cluster through {url}")
    return server


def assert_start_creates_no_cluster(server):
    server.start_fails("failed to get CA certs")
    server.stop_k3s()
    assert not (server.k3s.db / "etcd/member").exists() and not (server.k3s.db / "state.db").exists()


def assert_enrolled(server):
    until(lambda: server.status()["enrolled"] and server.report()["document"]["result"] == "applied", 400)
    assert server.marks() == {"precious"}
    config = yaml.safe_load((server.root / "etc/rancher/k3s/config.yaml").read_text())
    assert (config["node-name"], config["etcd-s3"], server.k3s.config()["secrets-encryption"]) == (server.name, True, True)


def test_status_names_the_lost_server_and_its_snapshot_passes(replacement, lost):
    url, snapshot = lost
    alerts = {it["code"]: it["message"] for it in replacement.status()["conditions"] if it["severity"] != "info"}
    assert alerts.keys() == {"k3s_down", "enrolling"}
    assert f"cannot join the cluster through {url}" in alerts["enrolling"]
    assert "passes the checks" in replacement.run_agent("snapshot", "check", snapshot)


def test_failed_restore_creates_no_cluster(replacement, lost, pytestconfig):
    if not pytestconfig.getoption("--k3s"):
        pytest.skip("runs in the k3s tier: unlike k3s's etcd, etcd 3.4 keeps the lost server as a member of the restored data")
    with replacement.edited(BROKEN_API):
        assert "apiserver exited" in replacement.fails("cluster.restore", snapshot=lost[1], source="s3")
    assert_start_creates_no_cluster(replacement)


def test_restore_completes_the_enrollment(replacement, lost):
    replacement.succeeds("cluster.restore", snapshot=lost[1], source="s3")
    assert_enrolled(replacement)
    assert replacement.k3s.member_nodes() == ["n-2"]


def test_rejoin_completes_the_enrollment(new_server, replacement, lost):
    server = waiting_server(new_server, 3, lost[0])
    server.outcome(server.post_rejoin(replacement), "succeeded")
    assert_enrolled(server)
    assert replacement.k3s.member_nodes() == ["n-2", "n-3"]
