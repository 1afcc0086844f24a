"""Certificates for a cluster, and a small client for the test's own requests."""

import base64
import json
from pathlib import Path
from typing import Any

import requests

from processes import run, write

SYSTEM = "namespaces/kube-system"
SECRETS = f"/api/v1/{SYSTEM}/secrets"
CHARTS = f"/apis/helm.cattle.io/v1/{SYSTEM}/helmcharts"
JOBS = f"/apis/batch/v1/{SYSTEM}/jobs"
NODES = "/api/v1/nodes"
LEASES = "/apis/coordination.k8s.io/v1/namespaces/{}/leases"


def issue_certificate(
    pki: Path, name: str, subject: str, is_ca: bool = False, days: int = 365, address: str = "10.96.0.1"
) -> Path:
    new = ["req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", days]
    leaf: list[object] = ["-CA", pki / "ca.crt", "-CAkey", pki / "ca.key", "-addext", "basicConstraints=CA:FALSE"]
    leaf += ["-addext", f"subjectAltName=IP:127.0.0.1,IP:{address},DNS:localhost"]
    extensions = ["-addext", "keyUsage=keyCertSign,digitalSignature"] if is_ca else leaf
    run("openssl", *new, "-subj", subject, "-keyout", pki / f"{name}.key", "-out", pki / f"{name}.crt", *extensions)
    return pki / f"{name}.crt"


def make_pki(pki: Path, address: str = "10.96.0.1") -> None:
    """A CA, three certificates that it signs, and `stranger`, which it does not."""
    pki.mkdir()
    for name in ["ca", "stranger", "server", "agent", "test"]:
        issue_certificate(pki, name, f"/O=system:masters/CN={name}", is_ca=name in ("ca", "stranger"), address=address)


class Kube:
    def __init__(self, url: str, pki: Path) -> None:
        self.url, self.pki = url, pki
        self.session = requests.Session()
        self.session.trust_env = False
        self.session.verify = str(pki / "ca.crt")
        self.session.cert = (str(pki / "test.crt"), str(pki / "test.key"))

    def server_flags(self, etcd: str, port: int) -> dict[str, Any]:
        """The flags of a kube-apiserver on loopback that trusts this client."""
        return {
            "etcd-servers": etcd,
            "bind-address": "127.0.0.1",
            "secure-port": port,
            "advertise-address": "127.0.0.1",
            "endpoint-reconciler-type": "none",
            "service-cluster-ip-range": "10.43.0.0/16",
            "authorization-mode": "RBAC",
            "tls-cert-file": self.pki / "server.crt",
            "tls-private-key-file": self.pki / "server.key",
            "client-ca-file": self.pki / "ca.crt",
            "service-account-issuer": "https://kubernetes.default.svc",
            "service-account-key-file": self.pki / "server.crt",
            "service-account-signing-key-file": self.pki / "server.key",
        }

    def request(self, method: str, path: str, body: Any = None, kind: str = "json") -> requests.Response:
        return self.session.request(
            method, self.url + path, json=body, headers={"Content-Type": f"application/{kind}"}, timeout=20
        )

    def call(self, method: str, path: str, body: Any = None, kind: str = "json") -> Any:
        response = self.request(method, path, body, kind)
        if response.status_code == 404 and method in ("GET", "DELETE"):
            return {}
        if not response.ok:
            raise OSError(f"{method} {path}: {response.text}")
        return response.json()

    def get(self, path: str) -> Any:
        return self.call("GET", path)

    def create(self, collection: str, name: str, metadata: Any = None, **fields: Any) -> Any:
        return self.call("POST", collection, {"metadata": {"name": name, **(metadata or {})}, **fields})

    def patch(self, path: str, **fields: Any) -> Any:
        return self.call("PATCH", path, fields, "merge-patch+json")

    def delete(self, path: str) -> None:
        self.call("DELETE", path, {"gracePeriodSeconds": 0, "propagationPolicy": "Background"})

    def secret(self, name: str) -> dict[str, str]:
        return {key: base64.b64decode(value).decode() for key, value in self.get(f"{SECRETS}/{name}")["data"].items()}

    def define(self, group: str, version: str, kind: str, spec: Any, scope: str = "Namespaced", plural: str = "") -> None:
        """Installs a CustomResourceDefinition."""
        crds, plural = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", plural or f"{kind.lower()}s"
        status = {"type": "object", "x-kubernetes-preserve-unknown-fields": True}
        schema = {
            "openAPIV3Schema": {
                "type": "object",
                "properties": {"spec": {"type": "object", "properties": spec}, "status": status},
            }
        }
        served = {"name": version, "served": True, "storage": True, "schema": schema, "subresources": {"status": {}}}
        definition = {"group": group, "scope": scope, "names": {"kind": kind, "plural": plural}, "versions": [served]}
        if not self.get(f"{crds}/{plural}.{group}"):
            self.create(crds, f"{plural}.{group}", spec=definition)

    def write_kubeconfig(self, path: Path, user: str) -> Path:
        def data(name: str) -> str:
            return base64.b64encode((self.pki / name).read_bytes()).decode()

        credentials = {"client-certificate-data": data(f"{user}.crt"), "client-key-data": data(f"{user}.key")}
        config = {
            "current-context": "default",
            "contexts": [{"name": "default", "context": {"cluster": "default", "user": "default"}}],
            "clusters": [{"name": "default", "cluster": {"server": self.url, "certificate-authority-data": data("ca.crt")}}],
            "users": [{"name": "default", "user": credentials}],
        }
        return write(path, json.dumps(config))
