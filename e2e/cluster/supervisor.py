"""The stand-in for k3s's own endpoints (pkg/server/handlers and pkg/cluster/bootstrap.go in k3s)."""

import base64
import json
import ssl
import threading
from collections.abc import Callable
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from bootstrap import password
from k3s import K3s


def bootstrap_data(k3s: K3s, token: str) -> bytes:
    """The datastore's copy. After any error, such as a rotated token, k3s sends the files on its disk."""
    with suppress(OSError):
        if stored := k3s.stored_bootstrap(token):
            return stored
    return k3s.shared_files().read()


def serve(k3s: K3s, running: Callable[[], dict[str, Any] | None]) -> ThreadingHTTPServer:
    """Responds while `running` returns a configuration. Other requests with a client certificate go to the API server."""
    kube = k3s.kube

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            if not (config := running()):
                return
            token, status, body = config["token"], 401, b""
            logins = {
                f"Basic {base64.b64encode(f'{user}:{password(secret)}'.encode()).decode()}": user
                for user, secret in [("node", config["agent-token"]), ("server", token)]
            }
            route = (self.path, logins.get(self.headers["Authorization"]))
            if self.path == "/cacerts":
                status, body = 200, (kube.pki / "ca.crt").read_bytes()
            elif route == ("/v1-k3s/config", "node"):
                settings = k3s.critical_settings(config) | {"ServerNodeName": config["node-name"]}
                status, body = 200, json.dumps(settings).encode()
            elif route == ("/v1-k3s/server-bootstrap", "server"):
                status, body = 200, bootstrap_data(k3s, token)
            elif route == ("/db/info", "server"):
                status, body = (200, json.dumps({"members": k3s.member_list()}).encode()) if k3s.has_quorum() else (500, b"")
            elif route[1]:
                status = 403
            elif self.request.getpeercert():
                sent = json.loads(self.rfile.read(int(self.headers.get("Content-Length", 0))) or "null")
                response = kube.request(self.command, self.path, sent, "merge-patch+json")
                status, body = response.status_code, response.content
            self.send_response(status)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        do_PATCH = do_GET

    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=kube.pki / "ca.crt")
    tls.verify_mode = ssl.CERT_OPTIONAL
    tls.load_cert_chain(kube.pki / "server.crt", kube.pki / "server.key")
    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    server.socket = tls.wrap_socket(server.socket, server_side=True)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return server
