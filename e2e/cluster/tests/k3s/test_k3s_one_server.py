"""Restores of a single real server: one for each row of the rule that decides whether to keep or undo."""

import shutil
from contextlib import contextmanager

import pytest
from node import BROKEN_API

from kube import NODES
from processes import run, until, write

pytestmark = pytest.mark.chained

WEBHOOKS = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations"
WEBHOOK = {
    "name": "policy.example.org",
    "admissionReviewVersions": ["v1"],
    "sideEffects": "None",
    "failurePolicy": "Fail",
    "clientConfig": {"service": {"namespace": "default", "name": "absent"}},
    "namespaceSelector": {
        "matchExpressions": [{"key": "kubernetes.io/metadata.name", "operator": "NotIn", "values": ["kube-system"]}]
    },
    "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods", "serviceaccounts"]}],
}


@pytest.fixture(scope="module")
def disk(lab):
    """The file system of k3s's data, whose size a test can change."""
    (directory := lab.directory / "n-1/var/lib/rancher").mkdir(parents=True)
    run("mount", "-t", "tmpfs", "-o", "size=4g", "tmpfs", directory)
    lab.callback(run, "umount", directory)
    return directory


@pytest.fixture(scope="module")
def server(new_server, disk):
    return new_server(1, {})


@pytest.fixture(scope="module")
def snapshot(server):
    # Any `cluster-cidr` fits a snapshot from before this.
    until(lambda: server.kube.get(f"{NODES}/n-1")["spec"]["podCIDR"])
    server.mark("saved")
    server.kube.create(WEBHOOKS, "policy", webhooks=[WEBHOOK])
    name = server.succeeds("snapshot.save", name="one")["name"]
    server.mark("later")
    return name


def restore(server, snapshot):
    return server.post("cluster.restore", snapshot=snapshot, source="local")


def test_failed_snapshot_names_the_cause_from_the_log(server):
    with server.edited({"etcd-snapshot-dir": "/var/absent"}):
        assert "/var/absent: no such file or directory" in server.fails("snapshot.save", name="lost")


@pytest.mark.parametrize(("key", "value"), [("agent-token", "another"), ("cluster-cidr", "10.50.0.0/16")])
def test_setting_that_does_not_fit_the_snapshot_is_refused(server, snapshot, key, value):
    with server.edited({key: value}), server.untouched():
        assert f"`{key}`" in server.outcome(restore(server, snapshot), "failed")


def test_disk_without_space_for_the_log_of_etcd_is_refused(server, snapshot, disk):
    run("mount", "-o", f"remount,size={shutil.disk_usage(disk).used + 60_000_000}", disk)
    with server.untouched():
        assert "bytes are free" in server.outcome(restore(server, snapshot), "failed")
    run("mount", "-o", "remount,size=4g", disk)


def test_failed_restore_of_a_working_server_is_undone(server, snapshot):
    members = server.k3s.members()
    with server.edited(BROKEN_API):
        message = server.outcome(restore(server, snapshot), "failed")
    assert "apiserver exited" in message and "k3s has its previous data again; it is running" in message
    assert (server.marks(), server.k3s.members()) == ({"saved", "later"}, members)


@contextmanager
def failing_restore(server, snapshot):
    """The block runs between the failure of k3s and the undo, while the agent is paused."""
    seen = len(server.k3s_log())
    server.configure(BROKEN_API)
    operation = restore(server, snapshot)
    until(lambda: "Starting k3s v1." in server.k3s_log()[seen:], 400)
    server.systemctl("kill", "--signal=STOP", "pbx-agent")
    until(lambda: "apiserver exited" in server.k3s_log()[seen:], pause=1)
    yield operation
    server.systemctl("kill", "--signal=CONT", "pbx-agent")


def test_undo_repeats_a_start_that_systemd_rejects(server, snapshot):
    with failing_restore(server, snapshot) as operation:
        drop_in = write(server.root / "etc/systemd/system/k3s.service.d/refuse.conf", "[Unit]\nRefuseManualStart=yes\n")
        server.systemctl("daemon-reload")
    message = server.outcome(operation, "failed")
    assert "cannot undo the operation" in message and "may be requested by dependency only" in message
    drop_in.unlink()
    server.systemctl("daemon-reload")
    assert server.marks() == {"saved", "later"}


def test_undo_gives_up_the_start_of_a_masked_k3s(server, snapshot):
    until(lambda: server.report()["k3s"]["api"] == "up")
    with failing_restore(server, snapshot) as operation:
        server.systemctl("mask", "k3s")
    assert "k3s has its previous data again; it does not work" in server.outcome(operation, "failed")
    server.systemctl("unmask", "k3s")
    server.wait_for_syncs(3)
    assert server.unit_property("ActiveState") in ("inactive", "failed")
    server.start_k3s()
    assert server.marks() == {"saved", "later"}


def test_failed_restore_of_a_stopped_server_is_undone(server, snapshot):
    name = server.k3s.member_name()
    server.stop_k3s()
    with server.edited(BROKEN_API):
        assert "k3s has its previous data again; it stays stopped" in server.outcome(restore(server, snapshot), "failed")
    assert server.k3s.member_name() == name
    assert server.unit_property("ActiveState") in ("inactive", "failed")


def test_failed_restore_of_a_failing_server_keeps_both_datastores(server, snapshot):
    name = server.k3s.member_name()
    server.corrupt_datastore()
    with server.edited(BROKEN_API):
        message = server.outcome(restore(server, snapshot), "failed")
    assert "apiserver exited" in message and "k3s keeps the new data" in message
    [previous] = [it.parent for it in server.k3s.server.glob("db*/*/name") if it.read_text() == name]
    assert previous.name in message and (previous / "member/snap/db").read_bytes().startswith(b"corrupt!")
    assert server.marks() == {"saved"}


def test_working_restore_stays_without_its_webhook_and_network(server, snapshot):
    server.mark("later")
    server.corrupt_datastore()
    shutil.rmtree(server.root / "etc/cni/net.d")
    server.systemctl("restart", "containerd")
    # Only the unit has the right agent token. A reset without its flags leaves a k3s that never starts.
    server.set_unit_flags(f"--agent-token {server.k3s.config()['agent-token']} --node-ip={server.machine.address}")
    server.configure({"agent-token": "another"})
    server.outcome(operation := restore(server, snapshot), "succeeded")
    assert server.marks() == {"saved"}
    assert {it["type"]: it["status"] for it in server.kube.get(f"{NODES}/n-1")["status"]["conditions"]}["Ready"] != "True"
    for finding in ("has no backend", "Node n-1 is not Ready"):
        assert finding in server.final_message(operation)
        until(lambda finding=finding: finding in str(server.report()["problems"]))
    server.kube.delete(f"{WEBHOOKS}/policy")
    until(lambda: "has no backend" not in str(server.report()["problems"]))


def test_revoked_agent_leaves_k3s_running(server, snapshot, lab):
    marks, invocation = server.marks(), server.invocation()
    operation = server.post("cluster.restore", snapshot=snapshot, source="s3")
    until(lambda: lab.control("GET", f"/operations/{operation}")["events"], pause=0.05)
    lab.control("POST", f"/agents/{server.at_portal()['id']}/revoke")
    until(lambda: "idle" in server.agent_log())
    until(lambda: server.invocation() != invocation, 400)
    # The 401 can arrive before the reset or during it.
    assert server.marks() in (marks, {"saved"})
    checkpoint = server.root / "var/lib/pbx-agent/checkpoint.json"
    until(lambda: not checkpoint.exists() or '"is_complete":true' in checkpoint.read_text(), 400)
    server.wait_until_ready()
