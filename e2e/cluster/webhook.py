"""An admission webhook that makes the real API server fail one update."""

import base64
import json
import ssl
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from kube import Kube

WEBHOOKS = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations"


@contextmanager
def failing_once(kube: Kube, resource: str, condition: str) -> Iterator[list[Any]]:
    """Responds 500 to the first update of `resource` that meets the CEL `condition`. Yields the objects of all such updates."""
    objects: list[Any] = []

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            review = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            request = review.pop("request")
            review["response"] = {"uid": request["uid"], "allowed": bool(objects), "status": {"code": 500}}
            objects.append(request["object"])
            self.send_response_only(200)
            self.send_header("Content-Type", "application/json")
            self.end_headers()
            self.wfile.write(json.dumps(review).encode())

    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(kube.pki / "server.crt", kube.pki / "server.key")
    server.socket = tls.wrap_socket(server.socket, server_side=True)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    ca = base64.b64encode((kube.pki / "ca.crt").read_bytes()).decode()
    webhook = {
        "name": "fail.example.com",
        "clientConfig": {"url": f"https://127.0.0.1:{server.server_port}", "caBundle": ca},
        "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["UPDATE"], "resources": [resource]}],
        "matchConditions": [{"name": "condition", "expression": condition}],
        "admissionReviewVersions": ["v1"],
        "sideEffects": "None",
    }
    kube.create(WEBHOOKS, "fail", webhooks=[webhook])
    try:
        yield objects
    finally:
        kube.delete(f"{WEBHOOKS}/fail")
        server.shutdown()
