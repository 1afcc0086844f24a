"""The manual's restore of three servers on real ones, twice at one address, and then abandoned."""

import json

import pytest
from real_server import SLEEP_IMAGE

from kube import NODES
from processes import until

pytestmark = pytest.mark.chained

TAINT = {"key": "dedicated", "value": "media", "effect": "NoSchedule"}
DATABASE = ["sleep", "1000000"]
FORGOTTEN = ["sleep", "2000000"]


@pytest.fixture(scope="module")
def servers(new_server):
    first = new_server(1, {})
    return [first, *(new_server(number, {"server": first.url}) for number in (2, 3))]


def settings(server):
    """The label, the taint and the pod ranges of each Node."""
    return {
        node["metadata"]["name"]: (
            node["metadata"]["labels"].get("role"),
            TAINT in node["spec"].get("taints", []),
            node["spec"]["podCIDRs"],
        )
        for node in server.kube.get(NODES)["items"]
    }


def pod_spec(command, **more):
    container = {"name": "c", "image": SLEEP_IMAGE, "command": command}
    return {"containers": [container], "hostNetwork": True, "tolerations": [{"operator": "Exists"}]} | more


def start_database(servers):
    """A StatefulSet whose only pod prefers the first server."""
    for server in servers:
        server.import_sleep_image()
    preference = {"weight": 100, "preference": {"matchExpressions": [{"key": "role", "operator": "Exists"}]}}
    affinity = {"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [preference]}}
    template = {"metadata": {"labels": {"app": "db"}}, "spec": pod_spec(DATABASE, affinity=affinity)}
    spec = {"selector": {"matchLabels": {"app": "db"}}, "template": template}
    servers[0].kube.create("/apis/apps/v1/namespaces/default/statefulsets", "db", spec=spec)
    until(lambda: servers[0].runs(DATABASE), pause=1)


@pytest.fixture(scope="module")
def kubeconfig(servers):
    return servers[0].issue("leaver@example.org", "admin")


@pytest.fixture(scope="module")
def saved(servers, kubeconfig):
    """A snapshot, and the settings of the Nodes in it."""
    first, _, third = servers
    first.kube.patch(f"{NODES}/n-1", metadata={"labels": {"role": "media"}}, spec={"taints": [TAINT]})
    first.mark("saved")
    start_database(servers)
    until(lambda: len(settings(first)) == len(servers))
    nodes = settings(first)
    assert nodes["n-1"][:2] == ("media", True)
    return third.succeeds("snapshot.save", name="three")["name"], nodes


def restore(server, snapshot):
    result = server.succeeds("cluster.restore", snapshot=snapshot, source="local")
    assert result["forgotten_nodes"] == ["n-1", "n-2"]
    return result


def check_snapshot(server, snapshot):
    """The first step, while all servers run."""
    command = ["/var/lib/pbx-agent/bin/pbx-agent", "snapshot"]
    with server.untouched():
        assert snapshot in server.machine.run(*command, "list")
        for source in ("local", "s3"):
            report = json.loads(server.machine.run(*command, "check", snapshot, f"--source={source}", "--json"))
            assert report["result"] == "restorable" and report["running_server"] in ("n-1", "n-2")


def shut_down(*servers):
    """Keeps k3s down, and ends the pods."""
    for server in servers:
        server.systemctl("disable", "--now", "k3s")
        server.reboot()


def rejoin_in_reverse_order(servers, nodes):
    first, second, third = servers
    with third.untouched():
        for server in (second, first):
            operation = server.post_rejoin(third)
            server.outcome(operation, "succeeded")
            assert "pod range" not in (server.final_message(operation) or "")
    for server in servers:
        assert server.marks() == {"saved"}
        assert server.k3s.members().keys() == {member.k3s.member_name() for member in servers}
        assert server.unit_property("UnitFileState") == "enabled"
    assert settings(third) == nodes
    for server in (first, second):
        until(lambda server=server: "fence" not in server.unit_property("DropInPaths"))


def test_documented_procedure(servers, saved, kubeconfig):
    (first, second, third), (snapshot, nodes) = servers, saved
    first.mark("later")
    assert third.accepts(kubeconfig)
    [account] = first.succeeds("access.revoke", subject="leaver@example.org")["deleted"]
    check_snapshot(third, snapshot)
    shut_down(first, second)
    assert restore(third, snapshot)["revoked"] == [account]
    assert not third.accepts(kubeconfig)
    until(lambda: third.runs(DATABASE), pause=1)
    assert not first.runs(DATABASE)
    rejoin_in_reverse_order(servers, nodes)


def test_second_restore_fences_servers_that_were_only_stopped(servers, saved, lab):
    (first, second, third), (snapshot, _) = servers, saved
    first.mark("later")
    first.kube.create("/api/v1/namespaces/default/pods", "forgotten", spec=pod_spec(FORGOTTEN, nodeName="n-1"))
    until(lambda: first.runs(FORGOTTEN), pause=1)
    for server in (first, second):
        server.stop_k3s()
    # This needs a restart, and the maintenance window is open.
    lab.desire(host=lab.document["host"] | {"snapshot_retention": 7})
    restore(third, snapshot)
    until(lambda: not third.report()["restart_pending"] and third.is_ready(), 400)
    first.wait_for_problem("default/forgotten), and the restored cluster may run them too")
    with third.untouched():
        for server in (first, second):
            server.wait_for_problem("k3s is fenced")
            server.reboot()
        for server in (first, second):
            with pytest.raises(ChildProcessError):
                server.systemctl("start", "k3s")
            server.wait_for_syncs(2)
            assert server.unit_property("ExecMainStartTimestampMonotonic") == "0"
            assert "pods still run" not in str(server.report()["problems"])
    assert third.marks() == {"saved"}


def test_fenced_server_enrolls_again_without_starting_k3s(servers):
    first = servers[0]
    first.enroll_again()
    first.wait_for_problem("k3s is fenced")
    assert first.unit_property("ExecMainStartTimestampMonotonic") == "0"


def test_rejoin_lifts_the_fence(servers, saved):
    rejoin_in_reverse_order(servers, saved[1])


def test_abandoned_restore(servers, saved):
    first, second, third = servers
    first.mark("later")
    shut_down(first, second)
    restore(third, saved[0])
    for server in (first, second):
        until((server.k3s.db / "etcd/pbx-fence").exists)
    shut_down(third)
    for server in (first, second):
        (server.k3s.db / "etcd/pbx-fence").unlink()
    first.systemctl("enable", "--now", "--no-block", "k3s")
    # The operator forgets to enable this one.
    second.start_k3s()
    second.wait_for_problem("would not start at boot")
    second.systemctl("enable", "k3s")
    first.wait_until_ready()
    third.outcome(third.post_rejoin(first), "succeeded")
    for server in servers:
        assert server.marks() == {"saved", "later"}
        assert server.unit_property("UnitFileState") == "enabled"
        assert "at boot" not in str(server.report()["problems"])
