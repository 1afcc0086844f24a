"""The manual's restore of three servers on real ones, twice at one address."""

import pytest

from kube import NODES
from processes import until

pytestmark = pytest.mark.chained

TAINT = {"key": "dedicated", "value": "media", "effect": "NoSchedule"}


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


@pytest.fixture(scope="module")
def saved(servers):
    """A snapshot, and the settings of the Nodes in it."""
    first, _, third = servers
    first.kube.patch(f"{NODES}/n-1", metadata={"labels": {"role": "media"}}, spec={"taints": [TAINT]})
    first.mark("saved")
    until(lambda: len(settings(first)) == len(servers))
    nodes = settings(first)
    assert nodes["n-1"][:2] == ("media", True)
    return third.succeeds("snapshot.save", name="three")["name"], nodes


def restore(server, snapshot):
    assert server.succeeds("cluster.restore", snapshot=snapshot, source="local")["forgotten_nodes"] == ["n-1", "n-2"]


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


def test_documented_procedure(servers, saved):
    (first, second, third), (snapshot, nodes) = servers, saved
    first.mark("later")
    for server in (first, second):
        server.systemctl("disable", "--now", "k3s")
    first.reboot()
    restore(third, snapshot)
    rejoin_in_reverse_order(servers, nodes)


def test_second_restore_fences_servers_that_were_only_stopped(servers, saved, lab):
    (first, second, third), (snapshot, _) = servers, saved
    first.mark("later")
    for server in (first, second):
        server.stop_k3s()
    # This needs a restart, and the maintenance window is open.
    lab.desire(host=lab.document["host"] | {"snapshot_retention": 7})
    restore(third, snapshot)
    until(lambda: not third.report()["restart_pending"] and third.is_ready(), 400)
    with third.untouched():
        for server in (first, second):
            server.wait_for_problem("k3s is fenced")
            server.reboot()
        for server in (first, second):
            with pytest.raises(ChildProcessError):
                server.systemctl("start", "k3s")
            server.wait_for_syncs(2)
            assert server.unit_property("ExecMainStartTimestampMonotonic") == "0"
    assert third.marks() == {"saved"}


def test_rejoin_lifts_the_fence(servers, saved):
    rejoin_in_reverse_order(servers, saved[1])
