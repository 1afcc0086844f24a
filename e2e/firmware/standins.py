"""One HTTP server for everything around the guest except the portal: Kubernetes API, bucket, metadata and downloads."""

import json
import threading
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.parse import parse_qs, urlsplit

K3S_VERSION = "v1.36.3+k3s1"
NODE = "n-1"
SNAPSHOT = b"snapshot"


class StandIns(ThreadingHTTPServer):
    def __init__(self, address: str) -> None:
        super().__init__((address, 0), Handler)
        self.url = f"http://{address}:{self.server_port}"
        self.files = {"/server-id": b"1", "/readyz": b"ok", "/readyz/etcd": b"ok"}
        self.objects: dict[str, Any] = {"/version": {"gitVersion": K3S_VERSION}}
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def register_node(self, boot_id: str) -> None:
        """The guest's k3s.service calls this at each start, as a kubelet would."""
        self.objects[f"/api/v1/nodes/{NODE}"] = {
            "metadata": {"name": NODE, "labels": {"node-role.kubernetes.io/control-plane": "true"}},
            "status": {
                "conditions": [{"type": "Ready", "status": "True"}],
                "nodeInfo": {"bootID": boot_id, "kubeletVersion": K3S_VERSION},
            },
        }


class Handler(BaseHTTPRequestHandler):
    server: StandIns

    def respond(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        status, content = self.route(body)
        if not isinstance(content, bytes):
            content = json.dumps(content).encode()
        # The guest may lose power at any time.
        with suppress(ConnectionError):
            self.send_response(status)
            self.send_header("Content-Length", str(len(content)))
            self.send_header("Connection", "close")
            self.end_headers()
            if self.command != "HEAD":
                self.wfile.write(content)

    do_GET = do_HEAD = do_POST = do_PUT = do_PATCH = do_DELETE = respond

    def route(self, body: bytes) -> tuple[int, Any]:
        url, objects = urlsplit(self.path), self.server.objects
        path = url.path
        if path in self.server.files:
            return 200, self.server.files[path]
        if path == "/register":
            self.server.register_node(parse_qs(url.query)["boot"][0])
            return 200, b""
        if path.rstrip("/") == "/bucket":
            return 200, b"<ListBucketResult><IsTruncated>false</IsTruncated></ListBucketResult>"
        if path.startswith("/bucket/"):
            return 200, SNAPSHOT
        if self.command in ("POST", "PUT", "PATCH"):
            written = json.loads(body)
            path += f"/{written['metadata']['name']}" if self.command == "POST" else ""
            written.setdefault("metadata", {}).update(uid=path, resourceVersion="1")
            objects[path] = objects.get(path, {}) | written
        if path in objects:
            return 200, objects.pop(path) if self.command == "DELETE" else objects[path]
        # After the API version, a collection has an odd number of segments.
        if len(path.partition("/v1/")[2].split("/")) % 2:
            return 200, {"metadata": {}, "items": [it for key, it in list(objects.items()) if key.rpartition("/")[0] == path]}
        return 404, {"kind": "Status", "status": "Failure", "reason": "NotFound", "message": path, "code": 404}

    def log_message(self, format: str, *args: Any) -> None:
        pass
