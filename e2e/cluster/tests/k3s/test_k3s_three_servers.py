"""A real cluster of three servers, which loses one datastore and then its quorum."""

import pytest
from node import BROKEN_API

from processes import until

pytestmark = pytest.mark.chained


@pytest.fixture(scope="module")
def servers(new_server):
    first = new_server(1, {})
    return [first, *(new_server(number, {"server": first.url}) for number in (2, 3))]


@pytest.fixture(scope="module")
def snapshot(servers):
    servers[0].mark("saved")
    name = servers[0].succeeds("snapshot.save", name="three")["name"]
    servers[0].mark("later")
    return name


def assert_one_cluster(servers, marks):
    for server in servers:
        assert server.marks() == marks
        assert server.k3s.members().keys() == {it.k3s.member_name() for it in servers}


def test_restore_beside_running_servers_is_refused(servers, snapshot):
    third = servers[2]
    with third.untouched():
        assert "still runs on n-" in third.fails("cluster.restore", snapshot=snapshot, source="s3")


def test_restore_of_a_corrupt_server_beside_running_ones_is_refused(servers, snapshot):
    third = servers[2]
    third.corrupt_datastore()
    third.systemctl("restart", "pbx-agent")
    message = third.fails("cluster.restore", snapshot=snapshot, source="s3")
    assert "still runs on n-1" in message or "still runs on n-2" in message
    assert third.k3s.member_name() in servers[0].k3s.members()


def test_rejoin_repairs_the_corrupt_server(servers, snapshot):
    first, _, third = servers
    third.outcome(third.post_rejoin(first), "succeeded")
    assert_one_cluster(servers, {"saved", "later"})


def test_member_joins_again_after_its_rejoin_failed(servers, snapshot):
    first, _, third = servers
    with third.edited(BROKEN_API):
        message = third.outcome(third.post_rejoin(first), "failed")
    assert "apiserver exited" in message and "joins its cluster again with its previous settings; it is running" in message
    assert_one_cluster(servers, {"saved", "later"})


def test_token_that_a_third_server_rotated_costs_no_member(servers, snapshot):
    first, second, third = servers
    assert third.run_k3s("token", "rotate", "--new-token=rotated").returncode == 0
    with second.untouched():
        assert "`token` was rotated" in second.outcome(second.post_rejoin(first), "failed")
    assert_one_cluster(servers, {"saved", "later"})


def test_servers_that_are_gone_or_have_no_quorum_do_not_block_a_restore(servers, snapshot):
    first, second, third = servers
    # Its etcd keeps responding, also if k3s exits for lack of a quorum and starts again.
    first.configure({"token": "rotated"})
    third.power_off()
    second.stop_k3s()
    until(lambda: not first.k3s.has_quorum())
    assert second.succeeds("cluster.restore", snapshot=snapshot, source="s3")["forgotten_nodes"] == ["n-1", "n-3"]
    assert_one_cluster([second], {"saved"})
    # It would have a quorum again if the third came back.
    first.wait_for_problem("k3s is fenced")
    assert first.unit_property("MainPID") == "0"


def test_server_without_a_quorum_joins_the_restored_one(servers):
    first, second, _ = servers
    first.outcome(first.post_rejoin(second), "succeeded")
    assert_one_cluster([first, second], {"saved"})


def test_server_that_cannot_join_again_leaves_the_other_its_quorum(servers):
    first, second, _ = servers
    # An undo does not revert the unit.
    first.set_unit_flags("--kube-apiserver-arg=audit-policy-file=/missing")
    assert "k3s is stopped and disabled" in first.outcome(first.post_rejoin(second), "failed")
    assert (first.unit_property("MainPID"), first.unit_property("UnitFileState")) == ("0", "disabled")
    assert_one_cluster([second], {"saved"})
