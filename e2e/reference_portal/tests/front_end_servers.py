"""Real nginx and Traefik in front of a mock portal, with what each of them saw of its clients."""

import json
import os
import select
import shutil
import signal
import socket
import socketserver
import subprocess
import threading
import time
from contextlib import suppress
from dataclasses import dataclass

NGINX = """
daemon off;
pid nginx.pid;
events {{}}
http {{
    log_format requests escape=json '["$http_user_agent", "$server_protocol", "$http_accept_encoding", '
        '"$sent_http_content_encoding", "$ssl_session_reused", "$connection", $body_bytes_sent]';
    access_log access.log requests;
    client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp; scgi_temp_path tmp; uwsgi_temp_path tmp;
    gzip on; gzip_types *; gzip_min_length 1;
    server {{
        listen 127.0.0.1:{port} ssl {protocol};
        ssl_protocols TLSv1.2 TLSv1.3;
        ssl_certificate cert.pem;
        ssl_certificate_key key.pem;
        ssl_session_ticket_key ticket.key;
        {directives}
        location / {{ proxy_pass {upstream}; proxy_http_version 1.1; }}
    }}
}}
"""

TRAEFIK = """
[http.routers.portal]
rule = "PathPrefix(`/`)"
service = "portal"
middlewares = ["compress"]
tls = {{}}

[http.middlewares.compress.compress]
defaultEncoding = "br"
minResponseBodyBytes = 1

[http.services.portal.loadBalancer]
servers = [{{ url = "{upstream}" }}]

[tls.stores.default.defaultCertificate]
certFile = "cert.pem"
keyFile = "key.pem"
"""

PRE_SHARED_KEY = 41


@dataclass(frozen=True)
class Request:
    user_agent: str
    protocol: str
    accepted_encoding: str
    encoding: str
    is_resumed: bool
    connection: str
    body_bytes: int


def wait_until(condition, what):
    deadline = time.monotonic() + 120
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.1)


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


def accepts(port):
    with socket.socket() as client:
        return client.connect_ex(("127.0.0.1", port)) == 0


def make_certificate(lab):
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key.pem -out cert.pem"
    names = "-subj /CN=localhost -addext subjectAltName=IP:127.0.0.1"
    subprocess.run(f"{request} {names}".split(), cwd=lab.directory, check=True, capture_output=True)


def log_entries(lab):
    """The complete lines of the access log."""
    return [json.loads(line) for line in lab.read("access.log").split("\n")[:-1]]


class Nginx:
    def __init__(self, lab, upstream, protocol="http2", directives=""):
        self.lab = lab
        port = free_port()
        self.url = f"https://127.0.0.1:{port}"
        make_certificate(lab)
        # With a fixed key, sessions survive a reload.
        (lab.directory / "ticket.key").write_bytes(os.urandom(80))
        lab.write("nginx.conf", NGINX.format(port=port, protocol=protocol, directives=directives, upstream=upstream))
        nginx = shutil.which("nginx", path=f"{os.environ['PATH']}:/usr/sbin")
        self.process = subprocess.Popen([nginx, "-p", lab.directory, "-c", "nginx.conf", "-e", "stderr"])
        lab.servers.append(self.process)
        wait_until(lambda: accepts(port), "nginx")

    def reload(self):
        self.process.send_signal(signal.SIGHUP)

    def requests(self):
        entries = log_entries(self.lab)
        return [Request(*entry[:4], entry[4] == "r", *entry[5:]) for entry in entries]


def resumes_session(server_hello):
    """Whether the first record of a TLS 1.3 server accepts a session ticket."""
    session_id_length = 43
    at = session_id_length + 1 + server_hello[session_id_length] + 5
    while at < len(server_hello):
        if int.from_bytes(server_hello[at : at + 2]) == PRE_SHARED_KEY:
            return True
        at += 4 + int.from_bytes(server_hello[at + 2 : at + 4])
    return False


class Relay(socketserver.BaseRequestHandler):
    """Forwards a TCP connection to the current Traefik. Its log does not show resumption, so this reads the ServerHello."""

    def handle(self):
        traefik = self.server.traefik
        with socket.create_connection(("127.0.0.1", traefik.port)) as upstream, suppress(OSError):
            address = f"127.0.0.1:{upstream.getsockname()[1]}"
            peers = {self.request: upstream, upstream: self.request}
            upstream.sendall(self.request.recv(1 << 16))
            hello = upstream.recv(5, socket.MSG_WAITALL)
            hello += upstream.recv(int.from_bytes(hello[3:]), socket.MSG_WAITALL)
            traefik.resumed[address] = len(hello) > 50 and resumes_session(hello)
            self.request.sendall(hello)
            while peers:
                for source in select.select(list(peers), [], [])[0]:
                    if data := source.recv(1 << 16):
                        peers[source].sendall(data)
                    else:
                        peers.pop(source).shutdown(socket.SHUT_WR)


class Traefik:
    def __init__(self, lab, upstream, program):
        self.lab = lab
        self.program = program
        self.resumed = {}
        make_certificate(lab)
        lab.write("routes.toml", TRAEFIK.format(upstream=upstream))
        self.process, self.port = self.start()
        self.relay = socketserver.ThreadingTCPServer(("127.0.0.1", 0), Relay)
        self.relay.daemon_threads = True
        self.relay.traefik = self
        self.url = f"https://127.0.0.1:{self.relay.server_address[1]}"
        threading.Thread(target=self.relay.serve_forever, daemon=True).start()

    def start(self):
        port = free_port()
        options = f"""
            --entryPoints.agents.address=127.0.0.1:{port} --providers.file.filename=routes.toml
            --global.checkNewVersion=false --global.sendAnonymousUsage=false
            --accessLog.filePath=access.log --accessLog.format=json --accessLog.fields.headers.defaultMode=keep
        """
        process = subprocess.Popen([self.program, *options.split()], cwd=self.lab.directory)
        self.lab.servers.append(process)

        def has_routes():
            # The certificate is loaded together with the routes.
            check = f"openssl s_client -verify_return_error -CAfile cert.pem -connect 127.0.0.1:{port}"
            return subprocess.run(check.split(), cwd=self.lab.directory, input="", capture_output=True).returncode == 0

        wait_until(has_routes, "Traefik")
        return process, port

    def reload(self):
        """Replaces the process, as a rolling update does. A change of its routes would not touch any connection."""
        previous = self.process
        self.process, self.port = self.start()
        previous.terminate()

    def requests(self):
        return [
            Request(
                entry.get("request_User-Agent", ""),
                entry["RequestProtocol"],
                entry.get("request_Accept-Encoding", ""),
                entry.get("downstream_Content-Encoding", ""),
                self.resumed[entry["ClientAddr"]],
                entry["ClientAddr"],
                entry["DownstreamContentSize"],
            )
            for entry in log_entries(self.lab)
        ]
