"""Restores on another machine, with Secrets that the API server really encrypts, and restores that must not begin."""

import base64
import json

import pytest
from lab import Server

from bootstrap import KEY_FILE, KEY_STATE
from kube import SECRETS
from processes import run, until, write

UNSTORED_KEY = "snapshots cannot be restored on another machine"


@pytest.fixture(scope="module")
def old(lab):
    return Server(lab, 1, {"secrets-encryption": False})


@pytest.fixture(scope="module")
def new(lab):
    """A replacement machine, which has founded an encrypted cluster of its own."""
    return Server(lab, 2, {})


def snapshot_with_secret(server, name):
    server.kube.create(SECRETS, name, stringData={"key": name})
    return server.succeeds("snapshot.save", name=name)["name"]


def restore(server, snapshot):
    server.succeeds("cluster.restore", snapshot=snapshot, source="s3")
    until(lambda: server.service.ready)


def refused_restore(server, snapshot):
    invocation = server.service.invocation()
    message = server.fails("cluster.restore", snapshot=snapshot, source="s3")
    assert server.service.invocation() == invocation
    return message


def is_encrypted(server, name):
    stored = json.loads(server.k3s.etcdctl("get", "--write-out=json", f"/registry/secrets/kube-system/{name}"))
    return base64.b64decode(stored["kvs"][0]["value"]).startswith(b"k8s:enc:aescbc:")


def test_restore_follows_the_encryption_of_the_snapshot(old, new):
    plain, encrypted = snapshot_with_secret(old, "plain"), snapshot_with_secret(new, "encrypted")
    key = (new.k3s.server / KEY_FILE).read_text()
    restore(new, plain)
    restore(old, encrypted)
    assert (new.kube.secret("plain"), old.kube.secret("encrypted")) == ({"key": "plain"}, {"key": "encrypted"})
    for server in (old, new):
        server.kube.create(SECRETS, "later", stringData={"key": "value"})
    assert (is_encrypted(old, "later"), is_encrypted(new, "later")) == (True, False)
    assert [it.read_text() for it in new.k3s.server.glob("cred-before-*/encryption-config.json")] == [key]
    for server in (old, new):
        server.wait_for_syncs(5)
        assert UNSTORED_KEY not in str(server.report()["problems"])
        assert not list(server.root.glob("etc/systemd/system/pbx-restore-*"))


def test_key_that_is_in_no_snapshot_is_reported_and_checked(old, new):
    # The state that earlier agents left after such a restore.
    new.stop_k3s()
    (new.k3s.server / KEY_FILE).unlink()
    (new.root / "etc/rancher/k3s/config.yaml.d/60-pbx-join.yaml").unlink()
    new.start_k3s()
    until(lambda: UNSTORED_KEY in str(new.report()["problems"]))
    snapshot = snapshot_with_secret(new, "stranded")
    assert "from the server that took the snapshot" in refused_restore(old, snapshot)
    assert "cannot give to other servers" in old.fails(
        "server.rejoin", server_url=new.service.url, token=new.k3s.config()["token"]
    )
    # As on a machine to which the key file was copied.
    write(new.k3s.server / KEY_STATE, "start-of-another-key")
    restore(new, snapshot)
    assert new.kube.secret("stranded") == {"key": "stranded"}
    run(new.root / "usr/local/bin/k3s", "secrets-encrypt", "rotate-keys")
    until(lambda: UNSTORED_KEY not in str(new.report()["problems"]))


def test_failed_reset_returns_to_the_previous_data(old, new):
    snapshot = new.succeeds("snapshot.save", name="other")["name"]
    old.kube.create(SECRETS, "current", stringData={"key": "value"})
    k3s, config = old.root / "usr/local/bin/k3s", old.k3s.config()
    script = k3s.read_text()
    reason = f'level=fatal msg="no space for the token {config["token"]}"'
    damage = f"mv etcd etcd-old-1; mkdir etcd; cp {new.k3s.server / KEY_FILE} ../cred"
    write(k3s, f"#!/bin/sh\ncd {old.k3s.db}; {damage}; echo '{reason}' >&2; exit 1")
    operation = old.post("cluster.restore", snapshot=snapshot, source="s3")
    message = old.outcome(operation, "failed")
    write(k3s, script)
    assert "no space for the token [redacted]; k3s has its previous data again; it is running" in message
    events = str(old.lab.control("GET", f"/operations/{operation}"))
    assert 'msg="no space for the token [redacted]' in events and config["token"] not in events
    until(lambda: old.service.ready)
    assert (old.k3s.config(), old.kube.secret("current")) == (config, {"key": "value"})


def test_rejoin_that_fails_after_the_stop_starts_k3s_again(old, new):
    config, starts = old.k3s.config(), len(old.service.starts)
    # The rejoin cannot write its configuration.
    blocker = old.root / "etc/rancher/k3s/config.yaml.d/60-pbx-join.yaml.new"
    blocker.mkdir()
    message = old.fails("server.rejoin", server_url=new.service.url, token=config["token"])
    blocker.rmdir()
    assert message.endswith("k3s keeps its previous data; it is running")
    until(lambda: len(old.service.starts) > starts and old.service.ready)
    assert (old.service.starts[-1], old.kube.secret("current")) == (config, {"key": "value"})


def test_token_from_before_a_rotation_stops_nothing(old, lab):
    run(old.root / "usr/local/bin/k3s", "token", "rotate", "--new-token=rotated")
    snapshot = old.k3s.save("rotated")
    assert old.k3s.bootstrap_key().encode() in snapshot.read_bytes()
    assert "k3s token rotate" in refused_restore(old, snapshot.name)
    assert "not authorized" in old.fails("snapshot.save", name="after")
    invocation = old.service.invocation()
    lab.desire(host=lab.document["host"] | {"snapshot_retention": 3})
    for problem in ("the k3s token is outdated", "the k3s restart is waiting: k3s would not start"):
        until(lambda problem=problem: problem in str(old.report()["problems"]))
    assert old.service.invocation() == invocation
