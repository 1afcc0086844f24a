"""Two real servers that begin as separate clusters with the same tokens. Once joined, each needs the other's vote."""

import pytest
from node import BROKEN_API

from kube import NODES
from members import REMOVE
from processes import until

pytestmark = pytest.mark.chained


@pytest.fixture(scope="module")
def servers(new_server):
    servers = [new_server(number, {}) for number in (1, 2)]
    for server in servers:
        server.mark(server.name)
    return servers


def assert_separate_and_working(servers):
    for server in servers:
        assert (server.marks(), server.k3s.member_nodes()) == ({server.name}, [server.name])


def test_rejoin_that_cannot_succeed_changes_nothing(servers):
    first, second = servers
    with second.untouched():
        assert "rejects the token" in second.outcome(second.post_rejoin(first, token="mistyped"), "failed")
        with second.edited({"cluster-cidr": "10.50.0.0/16"}):
            assert "`cluster-cidr`" in second.outcome(second.post_rejoin(first), "failed")
    assert_separate_and_working(servers)


def test_failed_learner_leaves_no_member(servers):
    first, second = servers
    rule = ["to", first.machine.address, "dport", 2380, "prohibit"]
    second.machine.run("ip", "rule", "add", *rule)
    message = second.outcome(second.post_rejoin(first), "failed")
    second.machine.run("ip", "rule", "delete", *rule)
    assert "cannot fetch cluster info" in message and "k3s has its previous data again; it is running" in message
    assert_separate_and_working(servers)


def test_failed_voter_leaves_before_its_rejoin_is_undone(servers):
    first, second = servers
    config = second.k3s.config()
    with second.edited(BROKEN_API):
        message = second.outcome(second.post_rejoin(first), "failed")
    assert "apiserver exited" in message and "k3s has its previous data again; it is running" in message
    assert second.k3s.config() == config
    assert_separate_and_working(servers)


def test_voter_that_cannot_leave_keeps_voting_until_it_can(servers):
    first, second = servers
    seen = len(second.k3s_log())
    with second.edited(BROKEN_API):
        operation = second.post_rejoin(first)
        # The agent is paused, so that the other server goes down between the promotion and the undo.
        until(lambda: len(first.k3s.members()) == 2)
        second.systemctl("kill", "--signal=STOP", "pbx-agent")
        until(lambda: "apiserver exited" in second.k3s_log()[seen:], pause=1)
        voter = second.k3s.member_name()
        first.stop_k3s()
        second.systemctl("kill", "--signal=CONT", "pbx-agent")
        assert "keeps the new data and runs only etcd" in second.outcome(operation, "failed")
        assert second.k3s.member_name() == voter
        until(lambda: "runs only etcd" in str(second.report()["problems"]))
        first.start_k3s()
        assert_separate_and_working(servers)
    until(lambda: "runs only etcd" not in str(second.report()["problems"]))


def test_rejoin_of_another_cluster(servers):
    first, second = servers
    second.outcome(second.post_rejoin(first), "succeeded")
    assert [it.marks() for it in servers] == [{"n-1"}] * 2
    assert first.k3s.member_nodes() == ["n-1", "n-2"]


def test_removed_server_restores_once_the_other_is_gone(servers):
    first, second = servers
    snapshot = first.succeeds("snapshot.save", name="two")["name"]
    first.mark("later")
    # A removed k3s exits if it held a Lease, and would then join again by itself.
    with second.edited({"server": ""}):
        first.kube.patch(f"{NODES}/n-2", metadata={"annotations": {REMOVE: "true"}})
        until((second.k3s.db / "etcd/tombstone").exists)
        until(first.k3s.has_quorum)
        assert "still runs on n-1" in second.fails("cluster.restore", snapshot=snapshot, source="s3")
        first.power_off()
    assert second.succeeds("cluster.restore", snapshot=snapshot, source="s3")["forgotten_nodes"] == ["n-1"]
    assert (second.marks(), second.k3s.member_nodes()) == ({"n-1"}, ["n-2"])
