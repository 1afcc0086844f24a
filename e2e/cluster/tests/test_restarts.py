"""A restart of the API server, of k3s or of the bucket is harmless, whatever the agent is doing."""

import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from urllib.parse import urlsplit

import pytest

from kube import NODES, SECRETS
from processes import free_port, until
from webhook import holding

pytestmark = pytest.mark.chained

# An operation waits a minute for the API then.
TEMPO = "0.2"
ADDON = """
apiVersion: v1
kind: Secret
metadata: {name: pbx-addon-web, namespace: kube-system}
stringData: {values: original}
"""
# These describe the outage truthfully, and their alerts wait for 15 minutes or more.
PASSING_CONDITIONS = {"k3s_down", "document_not_applied", "addon_pending", "not_synced"}


@pytest.fixture(scope="module", autouse=True)
def release(lab):
    lab.desire(release=lab.publish([{"name": "web", "template": ADDON}]))


def issue(server):
    assert server.accepts(server.issue("user@example.org", "admin"))


def revoke(server):
    assert len(server.succeeds("access.revoke", everyone=True)["deleted"]) == 1
    assert "pbx-access-" not in server.kubectl("get clusterrolebindings,serviceaccounts -A")


def drain(server):
    server.succeeds("node.drain", node=server.name)
    assert server.kube.get(f"{NODES}/{server.name}")["spec"]["unschedulable"]


def save_snapshot(server):
    server.succeeds("snapshot.save", name="interrupted")
    assert server.kube.secret("pbx-etcd-s3")["etcd-s3-retention"] == "14"


def change_document(server):
    secrets = server.lab.document["secrets"] | {"hcloud_network": "net-2"}
    server.converge(secrets=secrets, addons=[{"name": "web", "enabled": True}])
    server.addon_reaches("web", "applied")
    assert server.kube.secret("hcloud")["network"] == "net-2" and server.kube.get(f"{SECRETS}/pbx-addon-web")


def restart_api(server):
    server.service.start_api()


def restart_k3s(server):
    """Also restarts etcd, and rewrites the kubeconfig."""
    server.stop_k3s()
    until(lambda: server.report()["k3s"]["api"] == "down")
    server.launch_k3s()


# The restart, the work, and the request of the work that the restart cuts off.
EVENTS = {
    "idle": (restart_api, None, None),
    "idle, all of k3s": (restart_k3s, None, None),
    "access.issue": (restart_api, issue, ("CREATE", "clusterrolebindings", "true")),
    "access.revoke": (restart_api, revoke, ("DELETE", "serviceaccounts", "true")),
    "node.drain": (restart_api, drain, ("UPDATE", "nodes", "true")),
    "snapshot.save": (restart_api, save_snapshot, ("UPDATE", "secrets", "object.data['etcd-s3-retention'] == 'MA=='")),
    "document": (restart_api, change_document, ("CREATE", "secrets", "!request.dryRun")),
}


def warnings(server):
    return {it["code"] for it in server.status()["conditions"] if it["severity"] != "info"}


@pytest.mark.parametrize(("restart", "work", "held_request"), EVENTS.values(), ids=EVENTS)
def test_restart_is_harmless(server, restart, work, held_request):
    seen = set()

    def has(condition):
        seen.update(warnings(server))
        assert server.report()["document"]["result"] != "failed"
        return condition()

    agent = server.agent
    with ThreadPoolExecutor() as pool:
        if work:
            with holding(server.kube, *held_request) as wait_for_request:
                done = pool.submit(work, server)
                wait_for_request()
                server.service.stop_api()
        restart(server)
        until(partial(has, server.is_ready), pause=0.5)
        if work:
            until(partial(has, done.done), pause=0.5)
            done.result()

    syncs = server.at_portal()["reports"]
    until(partial(has, lambda: server.at_portal()["reports"] > syncs and not warnings(server)), pause=0.5)
    assert seen <= PASSING_CONDITIONS
    assert agent.poll() is None


@contextmanager
def relay(port, endpoint):
    """Closes its connections when it ends, as a server that restarts does."""
    target = urlsplit(endpoint)

    def copy(source, sink):
        with suppress(OSError):
            while data := source.recv(4096):
                sink.sendall(data)

    def accept():
        with suppress(OSError):
            while True:
                client = sockets.enter_context(listener.accept()[0])
                sockets.callback(client.shutdown, socket.SHUT_RDWR)
                upstream = sockets.enter_context(socket.create_connection((target.hostname, target.port)))
                for pair in [(client, upstream), (upstream, client)]:
                    threading.Thread(target=copy, args=pair, daemon=True).start()

    with ExitStack() as sockets:
        listener = sockets.enter_context(socket.create_server(("127.0.0.1", port)))
        sockets.callback(listener.shutdown, socket.SHUT_RDWR)
        threading.Thread(target=accept, daemon=True).start()
        yield


def test_bucket_is_reached_again_after_its_restart(server, seaweedfs):
    port, access = free_port(), seaweedfs[1]
    for _ in range(2):
        with relay(port, access["endpoint"]):
            server.succeeds("s3.verify", **access | {"endpoint": f"http://127.0.0.1:{port}"})
