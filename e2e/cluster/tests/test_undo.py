"""Restores and rejoins that k3s would not survive. The agent refuses those whose cause it knows, and undoes the others."""

import itertools
import json
import select
import socket
import socketserver
import threading
from contextlib import contextmanager, suppress

import pytest
from lab import Server
from node import BROKEN_API

from kube import SECRETS
from processes import run, until, write

TEMPO = "0.1"


@pytest.fixture(scope="module")
def kubeconfig(server):
    return server.issue("admin@example.org", "admin")


@pytest.fixture(scope="module")
def snapshot(server, kubeconfig):
    name = server.succeeds("snapshot.save", name="undo")["name"]
    server.kube.create(SECRETS, "later", stringData={"key": "value"})
    return name


@pytest.fixture(scope="module")
def second(lab, server):
    return Server(lab, 2, {"server": server.service.url})


@pytest.fixture(scope="module")
def stranger(lab):
    """The only server of another cluster."""
    stranger = Server(lab, 3, {})
    stranger.kube.create(SECRETS, "own", stringData={"key": "value"})
    return stranger


@pytest.fixture(scope="module")
def third(server, second, stranger):
    """With three voters, the verification may restart one."""
    stranger.outcome(stranger.post_rejoin(server), "succeeded")


def test_restore_names_a_setting_that_does_not_fit_the_snapshot(server, snapshot):
    invocation = server.service.invocation()
    for key, value in [("agent-token", "another"), ("cluster-cidr", "10.50.0.0/16")]:
        with server.edited({key: value}):
            assert f"`{key}`" in server.fails("cluster.restore", snapshot=snapshot, source="local")
    assert server.service.invocation() == invocation


@pytest.mark.parametrize(
    ("settings", "cause"),
    [
        ({"kube-controller-manager-arg": ["unknown-flag"]}, "k3s keeps exiting: controller-manager exited"),
        ({"future-token": "another"}, "passwd newer than datastore"),
    ],
)
def test_restore_that_k3s_does_not_survive_is_undone(server, snapshot, kubeconfig, settings, cause):
    config, members = server.k3s.config(), server.k3s.members()
    with server.edited(settings) as file:
        operation = server.post("cluster.restore", snapshot=snapshot, source="local")
        message = server.outcome(operation, "failed")
        assert server.k3s.config() == config
    assert cause in message and "k3s has its previous data again; it is running" in message
    assert message.endswith(f"kept in {file.name}.rejected-{operation}")
    assert json.loads(file.with_suffix(f".yaml.rejected-{operation}").read_text()) == settings
    assert (server.k3s.db / f"etcd-rejected-{operation}/member").exists()
    server.restart_k3s()
    assert (server.kube.secret("later"), server.k3s.members()) == ({"key": "value"}, members)
    assert server.accepts(kubeconfig)


def test_snapshot_directory(server):
    until(lambda: server.report()["k3s"]["api"] == "up")
    with server.edited({"etcd-snapshot-dir": "/my backups"}):
        assert server.fails("snapshot.save", name="lost").endswith("stat /my backups: no such file or directory")
        (server.root / "my backups").mkdir()
        name = server.succeeds("snapshot.save", name="elsewhere")["name"]
        assert (server.root / "my backups" / name).exists()
        server.succeeds("cluster.restore", snapshot=name, source="local")


def test_restore_is_not_undone_after_another_server_has_joined(lab):
    restored = Server(lab, 4, {})
    snapshot = restored.succeeds("snapshot.save", name="shared")["name"]
    operation = restored.post("cluster.restore", snapshot=snapshot, source="local")
    until(lambda: restored.status()["operation"] and restored.status()["operation"]["step"] == "wait_api")
    restored.stop_agent()
    restored.wait_until_ready()
    # With only one other voter, the verification would not restart k3s.
    joined, last = (Server(lab, number, {"server": restored.url}) for number in (5, 6))
    members = joined.k3s.members()
    with restored.edited(BROKEN_API):
        restored.restart_agent()
        assert "k3s keeps the new data" in restored.outcome(operation, "failed")
    until(joined.k3s.has_quorum)
    assert restored.k3s.member_name() in members and joined.k3s.members() == members
    for member in (restored, joined, last):
        member.power_off()


def test_rejoin_of_another_cluster_is_undone_and_leaves_it(server, stranger):
    # This voter never registers a Node, and its etcd ends with k3s.
    with stranger.edited(BROKEN_API):
        message = stranger.outcome(stranger.post_rejoin(server), "failed")
    assert "apiserver exited" in message and "k3s has its previous data again; it is running" in message
    # With a dead second member, that cluster would have no quorum.
    assert (stranger.kube.secret("own"), server.k3s.member_nodes()) == ({"key": "value"}, ["n-1"])


def test_rejoin_names_what_k3s_would_reject(server, second):
    members = server.k3s.members()
    for settings, named in [
        ({"agent-token": "another"}, "`agent-token`"),
        ({"disable-network-policy": True}, "`disable-network-policy` is true here and false there"),
        ({"cluster-cidr": "10.50.0.0/16"}, "`cluster-cidr` is 10.50.0.0/16 here and 10.42.0.0/16 there"),
    ]:
        with second.edited(settings):
            assert named in second.outcome(second.post_rejoin(server), "failed")
    without_user = f"K10{'0' * 64}::{server.k3s.config()['token']}"
    assert "the form of `token`" in second.outcome(second.post_rejoin(server, token=without_user), "failed")
    assert server.k3s.members() == members


def test_rejoin_that_fails_at_its_second_start_is_undone(server, second, stranger):
    with stranger.edited({"future-token": "another"}):
        message = stranger.outcome(stranger.post_rejoin(server), "failed")
    assert message.startswith("at its second start, ") and "k3s has its previous data again; it is running" in message
    assert (stranger.kube.secret("own"), sorted(server.k3s.member_nodes())) == ({"key": "value"}, ["n-1", "n-2"])


@pytest.mark.parametrize(
    ("settings", "cause"),
    [({"future-setting": True}, "configuration value mismatch"), ({"future-token": "another"}, "newer than datastore")],
)
def test_server_whose_member_was_removed_joins_again(server, second, third, settings, cause):
    members = server.k3s.members()
    with second.edited(settings):
        message = second.outcome(second.post_rejoin(server), "failed")
    assert cause in message and "joins its cluster again with its previous settings; it is running" in message
    assert [it[:3] for it in members.keys() ^ server.k3s.members().keys()] == ["n-2", "n-2"]
    second.restart_k3s()


@contextmanager
def load_balancer(servers):
    """Forwards connections to the servers in turn."""
    ports = itertools.cycle(it.service.supervisor.server_port for it in servers)

    class Handler(socketserver.BaseRequestHandler):
        def handle(self):
            with suppress(OSError), socket.create_connection(("127.0.0.1", next(ports))) as backend:
                peers = {self.request: backend, backend: self.request}
                while data := (source := select.select(peers, [], [])[0][0]).recv(65536):
                    peers[source].sendall(data)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler) as balancer:
        balancer.daemon_threads, balancer.block_on_close = True, False
        threading.Thread(target=balancer.serve_forever).start()
        try:
            yield f"https://127.0.0.1:{balancer.server_address[1]}"
        finally:
            balancer.shutdown()


def test_token_rotation_after_a_rejoin_through_a_load_balancer(lab, server, second):
    # The first connection fetches the CA, so the second one reaches the rejoining server itself.
    with load_balancer([server, second]) as url:
        lab.peers[url] = server.service
        second.outcome(second.post_rejoin(server, server_url=url), "succeeded")
    old, members = server.k3s.config()["token"], server.k3s.members()
    # Only this server has the new token in its files.
    run(second.root / "usr/local/bin/k3s", "token", "rotate", "--new-token=rotated")
    assert "`token` was rotated" in second.outcome(second.post_rejoin(server), "failed")
    assert "`token` was rotated" in server.outcome(server.post_rejoin(second), "failed")
    for it in (server, second):
        config = it.root / "etc/rancher/k3s/config.yaml"
        write(config, config.read_text().replace(f'\ntoken: "{old}"', '\ntoken: "rotated"'))
        it.restart_k3s()
    assert server.k3s.members() == members
