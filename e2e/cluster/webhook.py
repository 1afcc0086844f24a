"""Admission webhooks that make the real API server fail one update, or hold one request."""

import base64
import json
import socket
import ssl
import threading
import uuid
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from kube import Kube
from processes import free_port, until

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


@contextmanager
def holding(kube: Kube, operation: str, resource: str, condition: str) -> Iterator[Callable[[], None]]:
    """Holds the agent's first request of this kind that meets the CEL `condition`. Yields a function that waits for it.

    After the block, the webhook's port is closed, which the API server ignores.
    """

    def webhook(port: int, operation: str, resource: str) -> dict[str, Any]:
        return {
            "name": f"{resource}.example.com",
            "clientConfig": {"url": f"https://127.0.0.1:{port}"},
            "rules": [{"apiGroups": ["*"], "apiVersions": ["*"], "operations": [operation], "resources": [resource]}],
            "admissionReviewVersions": ["v1"],
            "sideEffects": "None",
        }

    with ExitStack() as sockets:
        listener = sockets.enter_context(socket.create_server(("127.0.0.1", free_port())))
        listener.settimeout(150)
        expression = f"request.userInfo.username == 'agent' && {condition}"
        hold = webhook(listener.getsockname()[1], operation, resource) | {
            "failurePolicy": "Ignore",
            "matchConditions": [{"name": "condition", "expression": expression}],
        }
        # The second webhook shows when the API server has loaded both.
        marker = webhook(free_port(), "CREATE", "limitranges") | {"name": f"{uuid.uuid4().hex}.example.com"}
        kube.delete(f"{WEBHOOKS}/hold")
        kube.create(WEBHOOKS, "hold", webhooks=[hold, marker])
        trial = "/api/v1/namespaces/default/limitranges?dryRun=All"
        until(lambda: marker["name"] in kube.request("POST", trial, {"metadata": {"name": "trial"}}).text)

        def wait_for_request() -> None:
            sockets.enter_context(listener.accept()[0])

        yield wait_for_request
