"""Uploads to a bucket with a private CA, and the failures that k3s only logs."""

import os
import shutil
import time

import pytest
from lab import Server

from kube import SECRETS, issue_certificate
from processes import until


@pytest.fixture(scope="module")
def server(lab, private_s3):
    port, pki = private_s3
    secrets = lab.document["secrets"]
    lab.desire(secrets=secrets | {"s3": secrets["s3"] | {"endpoint": f"https://127.0.0.1:{port}", "folder": "private"}})
    return Server(lab, 1, {}, ca=(pki / "ca.crt").read_text() + (pki / "ca.key").read_text())


def has_problem(server, text):
    return until(lambda: [it for it in server.report()["problems"] if text in it])[0]


def recovers(server):
    until(lambda: server.report()["problems"] == [])


def test_k3s_gets_the_private_ca_only_if_the_bucket_needs_it(server, lab, private_s3):
    ca = private_s3[1] / "ca.crt"
    assert server.succeeds("s3.verify", **lab.document["secrets"]["s3"]) == {"objects_seen": 0}
    server.succeeds("snapshot.save", name="private")
    assert server.kube.secret("pbx-etcd-s3")["etcd-s3-endpoint-ca"] == ca.read_text()
    server.restart_agent(SSL_CERT_FILE=str(ca))
    until(lambda: "etcd-s3-endpoint-ca" not in server.kube.secret("pbx-etcd-s3"))
    server.restart_agent()
    until(lambda: "etcd-s3-endpoint-ca" in server.kube.secret("pbx-etcd-s3"))


def test_k3s_gets_a_renewed_ca_file_but_not_a_broken_one(server, lab):
    file = server.root / "etc/pbx-agent/ca.pem"
    original, before = file.read_text(), server.kube.secret("pbx-etcd-s3")["etcd-s3-endpoint-ca"]
    added = (lab.directory / "pki/ca.crt").read_text()
    file.write_text(original + added[:100])
    has_problem(server, "ca_file")
    server.converge(secrets=lab.document["secrets"] | {"hcloud_network": "net-2"})
    assert server.kube.secret("pbx-etcd-s3")["etcd-s3-endpoint-ca"] == before
    file.write_text(original + added)
    until(lambda: server.kube.secret("pbx-etcd-s3")["etcd-s3-endpoint-ca"] == before + added)
    recovers(server)


def test_bucket_retention_spares_on_demand_snapshots(server, seaweedfs):
    for at in range(15):
        seaweedfs[0].fput_object("snapshots", f"private/manual-n-1-{at}", __file__)
    server.succeeds("snapshot.save", name="manual")
    assert len(list(seaweedfs[0].list_objects("snapshots", "private/manual"))) == 16
    assert server.kube.secret("pbx-etcd-s3")["etcd-s3-retention"] == "14"


def test_retention_is_never_lowered_because_it_is_unknown(server):
    secrets = server.lab.document["secrets"]
    for number, (setting, expected) in enumerate([("20", "20"), ("many", "20")]):
        with server.edited({"etcd-snapshot-retention": setting}):
            server.converge(secrets=secrets | {"hcloud_network": f"other-{number}"})
            assert server.kube.secret("pbx-etcd-s3")["etcd-s3-retention"] == expected
    server.converge(secrets=secrets)
    assert server.kube.secret("pbx-etcd-s3")["etcd-s3-retention"] == "14"


def test_on_demand_snapshots_are_spared_without_a_retention_in_the_secret(server, seaweedfs):
    for at in range(6):
        seaweedfs[0].fput_object("snapshots", f"private/unset-n-1-{at}", __file__)
    server.kube.patch(f"{SECRETS}/pbx-etcd-s3", data={"etcd-s3-retention": None})
    server.succeeds("snapshot.save", name="unset")
    assert len(list(seaweedfs[0].list_objects("snapshots", "private/unset"))) == 7


def test_denied_upload_gives_the_reason_of_the_bucket(server):
    secrets = server.lab.document["secrets"]
    server.converge(secrets=secrets | {"s3": secrets["s3"] | {"access_key": "reader-id", "secret_key": "reader-key"}})
    assert server.fails("snapshot.save", name="denied").endswith("k3s did not upload it; k3s logged: Access Denied.")
    server.converge(secrets=secrets)
    server.succeeds("snapshot.save", name="allowed")


def test_missing_snapshots_are_reported(server, seaweedfs):
    now = int(time.time())
    os.utime(server.root / "etc/rancher/k3s/config.yaml.d/50-pbx-snapshots.yaml", (0, now - 3 * 86400))
    has_problem(server, "k3s takes no scheduled snapshots: none since")
    server.k3s.save(at=now - 7200)
    recovers(server)

    # The new keys are rejected, which k3s only logs.
    secrets = server.lab.document["secrets"]
    server.converge(secrets=secrets | {"s3": secrets["s3"] | {"secret_key": "revoked"}})
    lost = server.k3s.save(at=now - 3600)
    assert "403" in has_problem(server, "may not be reaching the bucket")
    server.converge(secrets=secrets)
    has_problem(server, f"s3://snapshots/private/{lost.name} is missing or incomplete; k3s logged: ")
    server.k3s.save(at=now - 1800)
    recovers(server)


@pytest.mark.parametrize(
    "name, remedy", [("server/tls/client-admin.crt", "restart k3s"), ("server/tls/server-ca.crt", "rotate-ca")]
)
def test_certificate_close_to_expiry_is_reported(server, name, remedy):
    def install(days):
        issued = issue_certificate(server.kube.pki, "dated", "/CN=dated", is_ca=name.endswith("-ca.crt"), days=days)
        shutil.copy(issued, server.root / "var/lib/rancher/k3s" / name)

    install(29)
    assert remedy in has_problem(server, f"{name} is valid until")
    install(31)
    recovers(server)
