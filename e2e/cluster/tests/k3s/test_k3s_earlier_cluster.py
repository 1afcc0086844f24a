"""Real servers that had a cluster before their enrollment."""

import shutil

import pytest
import yaml

from kube import NODES
from processes import until, write

pytestmark = pytest.mark.chained

CONFIG = "etc/rancher/k3s/config.yaml"
FIRST_CHART = "/apis/helm.cattle.io/v1/namespaces/kube-system/helmcharts/hcloud-ccm"


@pytest.fixture(scope="module")
def installed(new_server):
    """As after its install script, k3s runs with SQLite and a random token, and the agent comes later."""
    server = new_server(1, {}, comes_up=False, has_agent=False)
    server.start_k3s()
    server.mark("precious")
    return server


@pytest.fixture(scope="module")
def replacement(new_server):
    """It cannot join, so it has the portal's tokens and no data."""
    server = new_server(2, {"server": "https://127.0.0.1:1"}, comes_up=False)
    server.wait_for_problem("cannot join the cluster")
    return server


def main_file(server):
    return yaml.safe_load((server.root / CONFIG).read_text())


def test_token_of_the_datastore_is_named_and_stays(installed):
    token = (installed.k3s.server / "token").read_text()
    installed.reinstall_agent()
    installed.wait_until_enrolled()
    installed.wait_for_problem("the `token` of k3s's datastore is not the portal's")
    assert installed.differences().keys() == {"token"}
    assert not installed.is_healthy()
    assert ((installed.k3s.server / "token").read_text(), installed.marks()) == (token, {"precious"})


def test_snapshot_is_restored_elsewhere_after_the_remedy(installed, replacement):
    before = installed.succeeds("snapshot.save", name="before")["name"]
    assert installed.run_k3s("token", "rotate", f"--new-token={main_file(replacement)['token']}").returncode == 0
    assert installed.differences() == {}
    installed.restart_k3s()
    until(installed.is_healthy)
    after = installed.succeeds("snapshot.save", name="after")["name"]
    installed.power_off()

    assert "another token" in replacement.fails("cluster.restore", snapshot=before, source="s3")
    replacement.succeeds("cluster.restore", snapshot=after, source="s3")
    replacement.wait_until_enrolled()
    # With another agent token than the snapshot's, only the second start would fail.
    replacement.restart_k3s()
    assert (replacement.marks(), replacement.differences()) == ({"precious"}, {})


def test_emptied_server_gets_a_new_cluster(replacement):
    replacement.stop_agent()
    replacement.stop_k3s()
    shutil.rmtree(replacement.root / "var/lib/rancher/k3s")
    replacement.configure({}, "10-image")
    replacement.enroll_again()
    replacement.wait_until_enrolled()
    assert (replacement.marks(), replacement.differences()) == (set(), {})
    assert [it["metadata"]["name"] for it in replacement.kube.get(NODES)["items"]] == ["n-2"]
    config = replacement.k3s.config()
    assert config["secrets-encryption"] and config["agent-token"] and "server" not in config
    replacement.power_off()


def test_new_cluster_gets_its_manifests_once_a_leftover_server_is_removed(new_server, lab):
    leftover = "server: https://127.0.0.1:1\n"
    config = write(lab.directory / "n-3" / CONFIG, f"{leftover}secrets-encryption: true\n")
    server = new_server(3, {}, comes_up=False)
    server.wait_for_problem("although the portal asked for a new cluster")
    # The unit is still enabled from the earlier cluster, so systemd keeps restarting it.
    server.start_fails("failed to get CA certs")

    write(config, config.read_text().replace(leftover, ""))
    server.wait_until_enrolled()
    until(lambda: server.kube.request("GET", FIRST_CHART).ok)
    assert server.differences() == {}
