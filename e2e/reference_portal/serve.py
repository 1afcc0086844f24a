"""Runs the reference portal behind nginx on loopback, until SIGTERM or Ctrl-C.

It writes cert.pem and release.pub to DIRECTORY, and prints its URLs as one JSON line when it is ready.
"""

import argparse
import json
import multiprocessing
import os
import resource
import selectors
import shutil
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Callable
from email.message import Message
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from multiprocessing.process import BaseProcess
from multiprocessing.synchronize import Event
from pathlib import Path
from typing import Any

import adapter
import metrics
import store
from defects import DEFECTS
from dialects import VARIANTS, Variant
from portal import Portal, Problem

NGINX_CONFIG = """
daemon off;
pid nginx.pid;
events {{ worker_connections 4096; }}
http {{
    log_format agents '$remote_addr $status $uri "$http_user_agent" $request_id $http_traceparent';
    log_format timing '$msec $request_time $status $connection_requests $http_pbx_agent_id $uri';
    add_header X-Request-Id $request_id always;
    access_log access.log agents;
    client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp; scgi_temp_path tmp; uwsgi_temp_path tmp;
    upstream portal {{ {upstream} keepalive 1024; }}
    server {{
        listen 127.0.0.1:{port} ssl backlog=4096;
        ssl_protocols TLSv1.2 TLSv1.3;
        ssl_certificate cert.pem;
        ssl_certificate_key key.pem;
        client_max_body_size 256k; client_body_buffer_size 512k; proxy_max_temp_file_size 0;
        error_page 413 @too_large;
        location @too_large {{ default_type {error_type}; return 413 '{too_large}'; }}
        {extra}
        location / {{ proxy_pass http://portal; proxy_http_version 1.1; proxy_set_header Connection ""; }}
    }}
}}
"""


class Server(ThreadingHTTPServer):
    """A thread for each connection, which lets the defects with races show."""


class SerialServer(Server):
    """Serves all connections from one thread. In a burst, hundreds of threads would mostly contend for the GIL."""

    def serve_forever(self, poll_interval: float = 0.5) -> None:
        selector = selectors.DefaultSelector()
        selector.register(self.socket, selectors.EVENT_READ)
        while True:
            for key, _ in selector.select():
                if key.data is None:
                    connection, address = self.get_request()
                    selector.register(connection, selectors.EVENT_READ, (connection, address))
                elif not self.serve_one(*key.data):
                    selector.unregister(key.fileobj)
                    self.shutdown_request(key.data[0])

    def serve_one(self, connection: socket.socket, address: Any) -> bool:
        """Handles one request, and returns whether the connection stays open."""
        try:
            handler_type: Any = self.RequestHandlerClass
            handler = handler_type(connection, address, self)
        except Exception:
            self.handle_error(connection, address)
            return False
        return not handler.close_connection


def serve_json(
    listener: socket.socket,
    respond: Callable[[str, str, Message, bytes], tuple[int, Any]],
    variant: Variant | None = None,
    threads: bool = False,
    extra_headers: Callable[[], dict[str, str]] = dict,
) -> None:
    """Serves `respond` forever. `extra_headers` is called after it, on the same thread. A body of bytes is a metrics page."""

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"
        disable_nagle_algorithm = listener.family != socket.AF_UNIX
        wbufsize = -1  # One write for each response.

        def handle(self) -> None:
            if threads:
                super().handle()
            else:
                self.handle_one_request()

        def reply(self) -> None:
            request = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            try:
                status, body = respond(self.command, self.path, self.headers, request)
            except Problem as problem:
                status, body = problem.status, problem.body
            except ConnectionAbortedError:
                self.close_connection = True
                return
            except (KeyError, TypeError, ValueError) as error:
                status, body = 400, Problem(400, "invalid_request", repr(error)).body
            content_type = "application/json" if status < 300 else "application/problem+json"
            if variant and status >= 400:
                content_type, body = variant.error_type, variant.write_error(body)
            if isinstance(body, bytes):
                content_type, data = metrics.CONTENT_TYPE, body
            else:
                data = json.dumps(body).encode()
            self.send_response_only(status)
            self.send_header("Content-Type", content_type)
            self.send_header("Content-Length", str(len(data)))
            for name, value in extra_headers().items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(data)

        do_GET = do_POST = do_PUT = do_DELETE = reply

    server = (Server if threads else SerialServer)(listener.getsockname(), Handler, bind_and_activate=False)
    server.socket = listener
    server.serve_forever()


def listen(port: int) -> socket.socket:
    return socket.create_server(("127.0.0.1", port), backlog=4096)


def address(listener: socket.socket) -> str:
    return f"127.0.0.1:{listener.getsockname()[1]}"


def serve_agents(options: argparse.Namespace, listener: socket.socket, ready: Event) -> None:
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    db = store.connect(options.directory)
    variant, portal_type = VARIANTS.get(options.variant), DEFECTS.get(options.defect, Portal)
    portal = variant.create(portal_type, db) if variant else portal_type(db)

    def agent_api(method: str, path: str, headers: Message, body: bytes) -> tuple[int, Any]:
        if (method, path) == ("GET", "/metrics"):
            return 200, metrics.page()
        with store.transaction(options.directory, db):
            if variant:
                return variant.respond(portal, method, path, headers, body)
            return 200, portal.handle(method, path, headers, body)

    ready.set()
    serve_json(listener, agent_api, variant, threads=options.defect is not None)


class Worker:
    """A process that serves the agent API. Its socket outlives a restart."""

    def __init__(self, options: argparse.Namespace) -> None:
        self.options = options
        self.listener = listen(0)
        self.process = self.start()

    def start(self) -> BaseProcess:
        context = multiprocessing.get_context("spawn")
        ready = context.Event()
        process = context.Process(target=serve_agents, args=(self.options, self.listener, ready), daemon=True)
        process.start()
        if not ready.wait(60):
            sys.exit("a worker did not start")
        return process

    def restart(self) -> None:
        self.process.terminate()
        self.process.join()
        self.process = self.start()


def start_nginx(
    directory: Path,
    listener: socket.socket,
    upstreams: list[socket.socket],
    extra: str = "",
    variant: Variant | None = None,
    balancing: str = "",
) -> subprocess.Popen[bytes]:
    """Starts nginx on a socket that already listens, so that the port is known and usable at once."""
    nginx = shutil.which("nginx", path=f"{os.environ['PATH']}:/usr/sbin") or sys.exit("nginx is not installed")
    if not (directory / "cert.pem").exists():
        request = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=localhost -keyout key.pem -out cert.pem"
        subprocess.run(request.split(), cwd=directory, check=True, capture_output=True)
    too_large = {"status": 413, "code": "body_too_large"}
    config = NGINX_CONFIG.format(
        port=listener.getsockname()[1],
        upstream=balancing + " ".join(f"server {address(upstream)} max_fails=0;" for upstream in upstreams),
        extra=extra,
        error_type=(variant or Variant).error_type,
        too_large=json.dumps(variant.write_error(too_large) if variant else too_large),
    )
    (directory / "nginx.conf").write_text(config)
    listener.setblocking(False)
    command = [nginx, "-p", str(directory.resolve()), "-c", "nginx.conf", "-e", "stderr", "-g", "error_log stderr;"]
    return subprocess.Popen(command, env={"NGINX": f"{listener.fileno()};"}, pass_fds=[listener.fileno()])


def announce_and_wait(nginx: subprocess.Popen[bytes], listener: socket.socket, control: socket.socket) -> int:
    """Prints the URLs, and returns the exit code of nginx, which SIGTERM or Ctrl-C stops."""
    for stop in (signal.SIGTERM, signal.SIGINT):
        signal.signal(stop, lambda *_: nginx.terminate())
    print(json.dumps({"portal": f"https://{address(listener)}", "control": f"http://{address(control)}"}), flush=True)
    return nginx.wait()


def raise_open_files_limit() -> None:
    _, open_files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (open_files_max, open_files_max))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory", type=Path, help="directory for the database, keys and logs")
    parser.add_argument("--port", type=int, default=8443, help="HTTPS port for agents; 0 picks a free one")
    parser.add_argument("--control-port", type=int, default=8444, help="HTTP port of the control adapter")
    parser.add_argument("--workers", type=int, default=1, help="number of processes behind nginx")
    parser.add_argument("--clean-up", action="store_true", help="let each run delete its clusters")
    parser.add_argument("--defect", choices=DEFECTS, help="run a deliberately wrong variant")
    parser.add_argument("--variant", choices=VARIANTS, help="use another wire format; NAME.toml is its dialect file")
    parser.add_argument("--nginx-directives", default="", help="extra directives for nginx's server block")
    options = parser.parse_args()

    raise_open_files_limit()
    options.directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    db = store.connect(options.directory)
    (options.directory / "release.pub").write_text(store.encode(bytes(store.release_key(db).verify_key)) + "\n")
    workers = [Worker(options) for _ in range(options.workers)]
    adapter.CAPABILITIES += ["restart", "clean_up"] if options.clean_up else ["restart"]

    def control_api(method: str, path: str, _: Message, body: bytes) -> tuple[int, Any]:
        if (method, path) == ("POST", "/restart"):
            for worker in workers:
                worker.restart()
            return 200, {}
        with store.transaction(options.directory, db):
            return adapter.handle(db, method, path, json.loads(body or b"null"))

    control, listener = listen(options.control_port), listen(options.port)
    threading.Thread(target=serve_json, args=(control, control_api), daemon=True).start()
    upstreams = [worker.listener for worker in workers]
    nginx = start_nginx(options.directory, listener, upstreams, options.nginx_directives, VARIANTS.get(options.variant))
    sys.exit(announce_and_wait(nginx, listener, control))


if __name__ == "__main__":
    main()
