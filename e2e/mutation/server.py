"""Serves a copy of the portal and its adapter over plain HTTP on loopback, until stdin closes.

Usage: server.py DIRECTORY SEED [VARIANT]. It writes release.pub to DIRECTORY and prints its URLs as one JSON line.
"""

import json
import sys
import threading
import time
from base64 import b64encode
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from instance import Request, Response
from variants import VARIANTS, Variant

LOCK = threading.Lock()


class Server(ThreadingHTTPServer):
    request_queue_size = 1024


def serve(respond: Callable[[Request], Response], variant: Variant | None = None) -> str:
    """Starts a server thread and returns its URL. `variant` determines delays, serialization and framing."""

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"
        disable_nagle_algorithm = True
        wbufsize = -1  # One write for each response.

        def reply(self) -> None:
            request = Request(
                self.command, self.path, self.headers, self.rfile.read(int(self.headers.get("Content-Length", 0)))
            )
            time.sleep(variant.delay() if variant else 0)
            with LOCK:
                response = respond(request)
            time.sleep(variant.delay() if variant else 0)
            if response.status == 502:
                print(request.method, request.path, response.body["detail"], file=sys.stderr)
            data = variant.serialize(response.body) if variant else json.dumps(response.body).encode()
            headers = {"Content-Type": "application/json" if response.status < 300 else "application/problem+json"}
            if variant and variant.chunked:
                headers["Transfer-Encoding"] = "chunked"
                chunks = [data[start : start + 500] for start in range(0, len(data), 500)]
                data = b"".join(b"%x\r\n%b\r\n" % (len(chunk), chunk) for chunk in [*chunks, b""])
            else:
                headers["Content-Length"] = str(len(data))
            self.send_response_only(response.status)
            for name, value in (headers | response.headers).items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(data)

        do_GET = do_POST = do_PUT = do_DELETE = reply

    server = Server(("127.0.0.1", 0), Handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return f"http://127.0.0.1:{server.server_port}"


def main() -> None:
    directory, seed = Path(sys.argv[1]), int(sys.argv[2])
    variant = (VARIANTS[sys.argv[3]] if sys.argv[3:] else Variant)(directory, seed)
    (directory / "release.pub").write_bytes(b64encode(variant.release_key) + b"\n")
    print(json.dumps({"portal": serve(variant.agent, variant), "control": serve(variant.control)}), flush=True)
    sys.stdin.read()


if __name__ == "__main__":
    main()
