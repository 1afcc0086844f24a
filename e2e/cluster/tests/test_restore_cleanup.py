"""Restores beside a webhook without a backend, as a policy engine's is until its pods run again.

https://github.com/kyverno/kyverno/issues/16177
"""

import json
import re

import pytest
from lab import Server

from kube import LEASES, NODES
from processes import free_port, until
from webhook import WEBHOOKS

pytestmark = pytest.mark.chained

TEMPO = "0.1"
CONDITION = "restore_cleanup_incomplete"
ACCOUNTS = "/api/v1/namespaces/pbx-system/serviceaccounts"


def guard(server, name, resources):
    """Makes each deletion of these resources fail."""
    webhook = {
        "name": f"{name}.example.com",
        "clientConfig": {"url": f"https://127.0.0.1:{free_port()}"},
        "rules": [{"apiGroups": ["*"], "apiVersions": ["*"], "operations": ["DELETE"], "resources": resources}],
        "failurePolicy": "Fail",
        "admissionReviewVersions": ["v1"],
        "sideEffects": "None",
    }
    server.kube.create(WEBHOOKS, name, webhooks=[webhook])


def unguard(server, name):
    server.kube.delete(f"{WEBHOOKS}/{name}")


def problem(server):
    """The condition's message, which the portal must have too. `status` masks the query of a URL in it."""
    messages = [it["message"] for it in server.status()["conditions"] if it["code"] == CONDITION]
    reported = [it.split("?")[0] for it in server.report()["problems"]]
    return messages[0] if messages and messages[0].split("?")[0] in reported else None


def run_suggested_command(server, message):
    done = server.run_k3s(*re.findall("`k3s (kubectl [^`]+)`", message)[0].split())
    assert done.returncode == 0, done.stdout
    return done.stdout


def is_clean(server):
    return CONDITION not in str(server.status()["conditions"]) and "cleanup" not in str(server.report()["problems"])


def bindings(server):
    names = server.kubectl("get rolebindings,clusterrolebindings -A -o name").split()
    return {name for name in names if "pbx-access-" in name}


def node_names(server):
    return {node["metadata"]["name"] for node in server.kube.get(NODES)["items"]}


@pytest.fixture(scope="module")
def revoked(server):
    """Kubeconfigs that the snapshot would make valid again."""
    return {role: server.issue("leaver@example.org", role) for role in ("admin", "edit")}


def test_restore_deletes_what_it_can_and_reports_the_rest(server, revoked):
    for name in ("never-reports", "returns"):
        server.kube.create(NODES, name)
    guard(server, "accounts", ["serviceaccounts"])
    snapshot = server.succeeds("snapshot.save", name="guarded")["name"]
    unguard(server, "accounts")
    until(lambda: server.kube.call("DELETE", f"{ACCOUNTS}/default?dryRun=All"))
    server.succeeds("access.revoke", everyone=True)

    operation = server.post("cluster.restore", snapshot=snapshot, source="local")
    until(lambda: "forget_stale_nodes" in str(server.lab.control("GET", f"/operations/{operation}")["events"]))
    server.kube.create(LEASES.format("kube-node-lease"), "returns", spec={"renewTime": "2030-01-01T00:00:00.000000Z"})
    message = server.outcome(operation, "failed")
    print(message)
    assert message.startswith("the data was restored, but the cleanup is incomplete, so revoked access may still work")
    assert "cannot delete ServiceAccount pbx-system/pbx-access-" in message and "accounts.example.com" in message
    assert not server.accepts(revoked["admin"])
    assert (bindings(server), node_names(server)) == (set(), {"n-1", "returns"})
    assert "accounts.example.com" in until(lambda: problem(server))
    for text in (message, until(lambda: problem(server))):
        assert "accounts" in run_suggested_command(server, text)


def test_cleanup_survives_a_reboot_and_no_upkeep_binds_the_accounts_again(server):
    server.power_off()
    server.launch_k3s()
    server.wait_until_ready()
    server.restart_agent()
    server.wait_for_syncs(3)
    assert "accounts.example.com" in until(lambda: problem(server))
    # A binding that is created now would stay.
    guard(server, "bindings", ["clusterrolebindings", "rolebindings"])
    server.converge(secrets=server.lab.document["secrets"] | {"hcloud_network": "net-2"})
    server.wait_for_syncs(2)
    assert bindings(server) == set()
    unguard(server, "bindings")


@pytest.fixture(scope="module")
def second(lab, server):
    return Server(lab, 2, {"server": server.service.url})


def test_no_server_binds_a_restored_account_for_a_new_request(server, second, revoked):
    for issuer in (server, second):
        message = issuer.fails_to_issue("leaver@example.org", "admin")
        assert "revoked tokens would work again" in message
        assert "accounts" in run_suggested_command(issuer, message)
    assert not server.accepts(revoked["admin"])
    until(lambda: problem(second))


def test_access_that_another_server_issues_stays_under_the_same_name(server, second, revoked):
    newcomer = second.issue("newcomer@example.org", "admin")
    server.stop_agent()
    unguard(server, "accounts")
    until(lambda: second.kube.call("DELETE", f"{ACCOUNTS}/default?dryRun=All"))
    again = second.issue("leaver@example.org", "admin")
    # The second server finishes the cleanup, and the first one then repeats it.
    until(lambda: is_clean(second))
    server.restart_agent()
    server.wait_for_syncs(3)
    until(lambda: is_clean(server))
    assert server.accepts(newcomer) and server.accepts(again)
    until(lambda: not server.accepts(revoked["admin"]))
    assert sum("pbx-access-" in it["metadata"]["name"] for it in server.kube.get(ACCOUNTS)["items"]) == 2
    assert json.loads(server.k3s.etcdctl("get", "--write-out=json", "/pbx-agent/restore-cleanup")).get("kvs") is None


def test_node_of_a_server_that_has_rejoined_stays(server, second):
    guard(server, "nodes", ["nodes"])
    snapshot = server.succeeds("snapshot.save", name="nodes")["name"]
    second.stop_k3s()
    message = server.fails("cluster.restore", snapshot=snapshot, source="local")
    assert message.startswith("the data was restored, but the cleanup is incomplete; ")
    assert "cannot delete the stale Node n-2 and 1 more" in message
    assert "nodes.example.com" in until(lambda: problem(server))
    second.outcome(second.post_rejoin(server), "succeeded")
    uid = server.kube.get(f"{NODES}/n-2")["metadata"]["uid"]
    unguard(server, "nodes")
    until(lambda: is_clean(server) and is_clean(second))
    assert node_names(server) == {"n-1", "n-2"}
    assert server.kube.get(f"{NODES}/n-2")["metadata"]["uid"] == uid
    assert server.k3s.member_nodes() == ["n-1", "n-2"]
