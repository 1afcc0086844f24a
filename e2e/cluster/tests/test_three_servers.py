"""Three servers, each with its own etcd member and API server."""

import time

import pytest
from lab import Server

from bootstrap import SHARED
from kube import NODES
from members import MEMBER, REMOVE, REMOVED
from processes import until, write

TEMPO = "0.1"
TAINT = {"key": "dedicated", "effect": "NoSchedule"}


@pytest.fixture(scope="module")
def servers(lab):
    # Clusters founded by version 0.1.0 do not encrypt Secrets.
    first = Server(lab, 1, {"secrets-encryption": False})
    return [first, *(Server(lab, number, {"server": first.service.url}) for number in (2, 3))]


def rejoin(server, target):
    server.succeeds("server.rejoin", server_url=target.service.url, token=target.k3s.config()["token"])
    until(lambda: server.service.ready)


def test_servers_join_an_unencrypted_cluster_and_one_leads(servers):
    assert [it.k3s.config()["secrets-encryption"] for it in servers] == [False] * 3
    assert [it.service.manifests[0] for it in servers] == [["pbx-hcloud-ccm.yaml"], [], []]
    [leader] = until(lambda: [it for it in servers if it.report()["leader"]])
    leader.running.close()
    until(lambda: sum(it.report()["leader"] for it in servers if it is not leader) == 1)
    leader.restart_agent()


def test_servers_restart_one_at_a_time(servers, lab):
    def is_up(server):
        try:
            # The restart of another server can cause an election, during which the checks of etcd fail.
            return server.service.ready or server.kube.request("GET", "/readyz?exclude=etcd&exclude=etcd-readiness").ok
        except OSError:
            return False

    def all_restarted():
        down = [it for it in servers if not is_up(it)]
        assert len(down) < 2 or any(is_up(it) for it in down)
        return all(it.service.ready and it.service.starts[-1]["etcd-snapshot-retention"] == 7 for it in servers)

    lab.desire(host=lab.document["host"] | {"snapshot_retention": 7})
    until(all_restarted, 400)
    assert [len(it.service.starts) for it in servers] == [2, 2, 2]


def test_bucket_keeps_the_promised_snapshots_of_every_server(servers, seaweedfs):
    until(lambda: servers[0].kube.secret("pbx-etcd-s3")["etcd-s3-retention"] == "21")
    taken = [it.k3s.save(at=int(time.time()) - 100 + turn).name for turn in range(8) for it in servers]
    kept = {it.object_name for it in seaweedfs[0].list_objects("snapshots", "c-1/etcd-snapshot")}
    assert kept == {f"c-1/{name}" for name in taken[3:]}


def test_rejoin_that_cannot_succeed_changes_nothing(servers):
    first, _, third = servers
    config, members, invocation = third.k3s.config(), first.k3s.members(), third.service.invocation()
    for target, token, cause in [
        (first, "mistyped", "rejects the token"),
        (first, config["agent-token"], "rejects the token"),
        (first, f"K10{'0' * 64}::server:{config['token']}", "does not match the hash in the token"),
        (third, config["token"], "is this server itself"),
    ]:
        assert cause in third.fails("server.rejoin", server_url=target.service.url, token=token)
        assert (third.k3s.config(), first.k3s.members(), third.service.invocation()) == (config, members, invocation)
    assert not list(third.k3s.server.glob("*-before-*"))


def test_rejoin_with_the_credentials_and_settings_of_another_cluster(servers):
    first, _, third = servers
    directory = third.k3s.db.parent
    for file in SHARED.values():
        write(directory / file, "of another cluster")
    own = write(third.root / "etc/rancher/k3s/config.yaml.d/70-own.yaml", "disable: [traefik]")
    starts = len(third.service.starts)
    rejoin(third, first)
    assert [it.read_text() for it in directory.glob("*-before-*/*.*") if it.suffix != ".json"] == ["of another cluster"] * 2
    assert third.service.starts[starts]["disable"] == ["traefik", "servicelb"]
    # Its second start has its own setting again.
    until(lambda: third.service.starts[-1]["disable"] == ["traefik"] and third.service.ready)
    own.unlink()
    third.wait_for_syncs(2)


def test_rejoin_replaces_the_etcd_member(servers):
    first, _, third = servers
    before = first.k3s.members().keys()
    rejoin(third, first)
    assert [name[:3] for name in before ^ first.k3s.members().keys()] == ["n-3", "n-3"]


def test_restore_on_a_joined_server_and_rejoin_of_the_others(servers):
    first, second, third = servers
    config_maps = "/api/v1/namespaces/default/configmaps"
    first.kube.create(config_maps, "precious")
    first.kube.patch(f"{NODES}/n-1", metadata={"labels": {"role": "media"}}, spec={"taints": [TAINT]})
    kubeconfig = first.issue("leaver@example.org", "admin")
    snapshot = first.succeeds("snapshot.save", name="three")["name"]
    assert second.accepts(kubeconfig)
    [account] = first.succeeds("access.revoke", subject="leaver@example.org")["deleted"]
    first.kube.delete(f"{config_maps}/precious")
    assert "stop it there first" in second.fails("cluster.restore", snapshot=snapshot, source="s3")
    for other in (first, third):
        other.stop_k3s()
    result = second.succeeds("cluster.restore", snapshot=snapshot, source="s3")
    assert (result["forgotten_nodes"], result["revoked"]) == (["n-1", "n-3"], [account])
    assert not second.accepts(kubeconfig)
    third.wait_for_problem("k3s is fenced")
    third.enroll_again()
    for other in (first, third):
        other.wait_for_problem("k3s is fenced")
        rejoin(other, second)
    # The stand-in's API has another URL than the one that servers join, so the Node is completed after the join.
    node = second.kube.get(f"{NODES}/n-1")
    assert node["metadata"]["labels"]["role"] == "media" and TAINT in node["spec"]["taints"]
    assert all(it.kube.get(f"{config_maps}/precious") for it in servers)
    assert len(second.k3s.members()) == len(second.kube.get(NODES)["items"]) == 3
    assert [it.service.manifests[-1] for it in servers] == [[]] * 3


def test_forget_frees_the_name_of_a_server_that_once_rejoined(servers):
    _, second, third = servers
    second.kube.patch(f"{NODES}/n-3", metadata={"annotations": {REMOVE: "true"}})
    until((third.k3s.db / "etcd/tombstone").exists)
    rejoin(third, second)
    assert {MEMBER, REMOVED} <= second.kube.get(f"{NODES}/n-3")["metadata"]["annotations"].keys()
    third.stop_k3s()
    assert second.succeeds("node.forget", node="n-3") == {"deleted": True}
    assert sorted(name[:3] for name in second.k3s.members()) == ["n-1", "n-2"]


def test_forget_names_a_member_that_outlived_its_node(servers):
    first, second, _ = servers
    until(lambda: second.report()["k3s"]["api"] == "up")
    second.kube.patch(f"{NODES}/n-1", metadata={"annotations": {REMOVED: "n-1-earlier"}})
    second.kube.delete(f"{NODES}/n-1")
    until(lambda: not second.kube.get(f"{NODES}/n-1"))
    assert "etcd still has its member n-1-" in second.fails("node.forget", node="n-1")
    # A rejoin needs no Node to remove the member.
    stale = first.k3s.member_name()
    rejoin(first, second)
    assert stale not in second.k3s.members() and second.k3s.member_nodes() == ["n-1", "n-2"]
