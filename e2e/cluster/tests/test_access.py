"""Issued kubeconfigs, used by the real kubectl."""

import hashlib

import pytest

from processes import until


def can(server, kubeconfig, action):
    try:
        return server.kubectl(f"auth can-i {action}", kubeconfig) == "yes\n"
    except ChildProcessError:
        return False


@pytest.fixture(scope="module", autouse=True)
def namespaces(server):
    for name in ("operator", "chained", "monitoring"):
        server.kubectl(f"create namespace {name}")
    until(lambda: server.kube.get("/apis/rbac.authorization.k8s.io/v1/clusterroles/admin")["rules"])
    server.kubectl("create clusterrolebinding operator --clusterrole=cluster-admin --serviceaccount=operator:default")
    server.kubectl("-n operator create rolebinding chained --clusterrole=edit --serviceaccount=chained:default")
    server.kubectl("create clusterrolebinding monitoring --clusterrole=view --serviceaccount=monitoring:default")


@pytest.mark.parametrize("role", ["view", "edit", "admin"])
def test_role_permissions(server, role):
    kubeconfig = server.issue("user@example.org", role)
    expected = {
        "list pods -A": True,
        "create deployments -n default": role != "view",
        "get secrets -n monitoring": role != "view",
        "get secrets/hcloud -n kube-system": role == "admin",
        "create pods -n kube-system": role == "admin",
        "impersonate serviceaccounts -n pbx-system": role == "admin",
        "update leases -n pbx-system": role == "admin",
    } | {f"create serviceaccounts --subresource=token -n {it}": role == "admin" for it in ("pbx-system", "operator", "chained")}
    assert {action: can(server, kubeconfig, action) for action in expected} == expected


def test_revocation_ignores_letter_case(server):
    kubeconfig = server.issue("Ops@Example.org", "edit")
    server.kubectl("create configmap made-by-editor", kubeconfig)
    [account] = server.succeeds("access.revoke", subject="OPS@example.ORG ")["deleted"]
    with pytest.raises(ChildProcessError, match="Forbidden|Unauthorized"):
        server.kubectl("get configmaps", kubeconfig)
    assert account not in server.kubectl("get rolebindings,clusterrolebindings,serviceaccounts -A")


def test_editor_from_0_1_0_is_narrowed_and_can_be_revoked(server):
    account = f"pbx-access-{hashlib.sha256(b'Old@example.org').hexdigest()[:16]}-edit"
    server.kubectl(f"create clusterrolebinding {account} --clusterrole=edit --serviceaccount=pbx-system:{account}")
    server.kubectl(f"-n pbx-system create serviceaccount {account}")
    server.kubectl("create namespace later")
    server.converge()
    user = f"--as=system:serviceaccount:pbx-system:{account}"
    until(lambda: can(server, None, f"get secrets -n later {user}"))
    assert not can(server, None, f"get secrets -n kube-system {user}")
    assert server.succeeds("access.revoke", subject="Old@example.org")["deleted"] == [account]


def test_revoking_everyone_removes_bindings_without_an_account(server):
    for role in ("admin", "edit"):
        server.issue("gone@example.org", role)
    server.kubectl("-n pbx-system delete serviceaccounts --selector=pbx.io/access")
    assert "pbx-access-" in server.kubectl("get rolebindings -A")
    server.succeeds("access.revoke", everyone=True)
    assert "pbx-access-" not in server.kubectl("get rolebindings,clusterrolebindings -A")


def test_restore_does_not_bring_revoked_access_back(server):
    kubeconfig = server.issue("leaver@example.org", "admin")
    snapshot = server.succeeds("snapshot.save", name="access")["name"]
    deleted = server.succeeds("access.revoke", everyone=True)["deleted"]
    assert server.succeeds("cluster.restore", snapshot=snapshot, source="local")["revoked"] == deleted
    assert not can(server, kubeconfig, "list pods")
