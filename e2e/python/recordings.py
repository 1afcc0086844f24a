#!/usr/bin/env python3
"""Compares ours with recordings of the original: its Manager's answers, its agent's reactions, what its nginx served.

    python3 recordings.py --recordings DIR --portal-binary mock-portal --agent-binary opensource-agent

Where ours is different on purpose, the difference has a name here and a row in `docs/differences.md`. One line per comparison; exit 1
when one of them fails. The agent must be static: what it serves is asked for in a container with nginx.
"""

import argparse
import concurrent.futures
import copy
import http.client
import http.server
import json
import os
import pathlib
import re
import signal
import socket
import socketserver
import ssl
import subprocess
import sys
import tempfile
import threading
import time
import urllib.parse

import client

HERE = pathlib.Path(__file__).resolve().parent
PROJECT = HERE.parent.parent
PAGE = (PROJECT / "docs" / "differences.md").read_text()
PATH = "/api/v1/agents"
HOST_IMAGE = ["site-host", "trixie", "nginx,libnginx-mod-stream,libnginx-mod-http-js,dnsmasq,ssl-cert,openssl,curl"]
SECONDS_MAX = 120


class Compared(client.Checks):
    """Comparisons. What is different on purpose is named, and held to be as the page has it."""

    def __init__(self):
        super().__init__()
        self.named = set()

    def differs(self, name):
        if f"| `{name}` |" not in PAGE:
            self.equal(f"docs/differences.md tells of `{name}`", "no", "yes")
        self.named.add(name)


# rule MGR-7

# --- the Manager ------------------------------------------------------------------------------------

def described(data):
    """The description of a site that such a snapshot becomes of."""
    site, nginx = data["site"], data["nginx"]
    servers = {s["externalDomain"]["name"]: s["externalDomain"]["authServer"] for s in nginx["httpServices"]}
    services = {}
    for it in nginx["httpServices"]:
        services.setdefault(it["container"]["ipv4Address"], []).append({
            "type": "http", "port": it["internalPort"], "host": it["externalHostname"], "domain": it["externalDomain"]["name"],
            "https": it["backendProtocol"] == "https", "auth_required": it["authRequired"]})
    for it in nginx["streamServices"]:
        services.setdefault(it["container"]["ipv4Address"], []).append({
            "type": it["protocol"], "port": it["internalPort"], "external_port": it["externalPort"]})
    nodes = [{"name": node["name"], "ipv4_address": node["ipv4Address"], "containers": [
        {"hostname": it["hostname"], "ipv4_address": it["ipv4Address"], "mac_address": it["macAddress"],
         "services": services.pop(it["ipv4Address"], [])} for it in node["containers"]]} for node in site["nodes"]]
    return {"name": site["name"], "internal_domain": site["internalDomain"], "dhcp_range": site["dhcpRange"],
            "subnet_mask": site["subnetMask"], "gateway": site["gateway"], "dns_forwarders": site["dnsForwarders"],
            "domains": [{"name": it["name"], "auth_server": servers.get(it["name"])} for it in nginx["externalDomains"]],
            "nodes": nodes, "older": True}


class Manager:
    """Ours, as faithful as it can be."""

    def __init__(self, binary):
        command = [binary, "serve", "--listen", "127.0.0.1:0", "--lab", "127.0.0.1:0", "--profile", "faithful"]
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True)
        ready = json.loads(self.process.stdout.readline())
        self.lab = urllib.parse.urlsplit(ready["lab_url"])
        self.agents = urllib.parse.urlsplit(ready["manager_url"])

    def control(self, method, path, body):
        connection = http.client.HTTPConnection(self.lab.netloc)
        connection.request(method, f"{self.lab.path}{path}", json.dumps(body), {"Content-Type": "application/json"})
        answer = connection.getresponse()
        text = answer.read()
        if answer.status != 200:
            raise SystemExit(f"{method} {path}: {answer.status} {text[:400]!r}")
        return json.loads(text)

    def begin(self, sites):
        """Forgets everything, the limit of refusals included, and knows these sites; the keys that stand for recorded ones."""
        self.control("POST", "/reset", {})
        for site, data in sites.items():
            self.control("PUT", f"/sites/{site}", described(data))
        keys = {name: self.control("POST", "/api-keys", {"admin": admin})["key"]
                for name, admin in (("NON-ADMIN-KEY", False), ("ADMIN-KEY", True))}
        return keys

    def ask(self, method, path, headers, body):
        connection = http.client.HTTPConnection(self.agents.netloc)
        connection.putrequest(method, path, skip_accept_encoding=True)
        for name, value in headers:
            if name.lower() not in ("host", "content-length", "connection"):
                connection.putheader(name, value)
        connection.putheader("Content-Length", str(len(body)))
        connection.endheaders(body)
        answer = connection.getresponse()
        return answer.status, {name.lower(): value for name, value in answer.getheaders()}, answer.read()


def compare_answer(check, what, answer, recorded, body_bytes=None):
    """Everything that an agent can see: status, the tag of a snapshot, the body's bytes or what they mean."""
    status, headers, body = answer
    line = recorded.get("line") or recorded["status_line"]
    wanted = {name.lower(): value for name, value in recorded["headers"]}
    check.equal(f"{what}: status", status, int(line.split()[1]))
    for name in ("content-type", "x-ratelimit-limit"):
        if name in wanted:
            check.equal(f"{what}: {name}", headers.get(name), wanted[name])
    if status in (200, 304) and not wanted.get("etag", "W/").startswith("W/"):
        check.equal(f"{what}: tag", headers.get("etag"), wanted["etag"])
    if "set-cookie" in wanted:
        check.equal(f"{what}: cookie", headers.get("set-cookie", "")[:12], wanted["set-cookie"][:12])
    if status == 304:
        check.equal(f"{what}: body", body, b"")
    elif body_bytes is not None and status == 200:
        check.equal(f"{what}: body", body.decode(), body_bytes)
    else:
        check.equal(f"{what}: body", json.loads(body), recorded["body"])


def manager(check, folder, binary):
    ours = Manager(binary)
    try:
        probes = json.loads((folder / "manager-probes.json").read_text())
        exchanges = {path.stem: json.loads(path.read_text())["exchanges"] for path in sorted((folder / "wire").glob("[01]*.json"))}
        snapshots = {}
        for answer in [p["response"] for p in probes] + [e["response"] for all in exchanges.values() for e in all]:
            data = answer["body"].get("data") if isinstance(answer.get("body"), dict) else None
            if isinstance(data, dict):
                snapshots[dict((n.lower(), v) for n, v in answer["headers"])["etag"]] = data
        sites = {data["site"]["id"]: data for data in snapshots.values() if data["site"]}
        sites[1] = snapshots[dict(map(lambda h: (h[0].lower(), h[1]), probes[0]["response"]["headers"]))["etag"]]

        for probe in probes:
            request, name = probe["request"], probe["name"]
            keys = ours.begin(sites)
            headers = [(n, v.replace("ADMIN-KEY", keys["ADMIN-KEY"])) for n, v in request["headers"]]
            body = request.get("body") or ""
            if body.endswith(" bytes)"):
                body = json.dumps({"siteId": 1, "hostname": "a", "padding": "x" * 150_000})
            answer = ours.ask(request["method"], request["path"], headers, body.encode())
            if name == "GET list as admin":
                # Ours knows one host by now, or none; what is told of one is what counts.
                ours.ask("POST", PATH, [("Content-Type", "application/json")], b'{"siteId": 1, "hostname": "agent", "services": {}}')
                row = json.loads(ours.ask(request["method"], request["path"], headers, b"")[2])["data"][0]
                missing = [key for key in probe["response"]["body"]["data"][0] if key not in row]
                check.equal(f"{name}: what is told of a host", missing, [])
                continue
            compare_answer(check, name, answer, probe["response"])

        for name, all in exchanges.items():
            for at, exchange in enumerate(all):
                request, recorded = exchange["request"], exchange["response"]
                headers = dict((n.lower(), v) for n, v in request["headers"])
                # The state that the Manager was in: what it answered, or what the host had already.
                tag = dict((n.lower(), v) for n, v in recorded["headers"]).get("etag")
                data = snapshots.get(tag) or snapshots.get(headers.get("if-none-match"))
                site = data["site"]
                keys = ours.begin({site["id"]: data} if site else {})
                shown = headers.get("authorization", "")
                for word, key in keys.items():
                    shown = re.sub(rf"Bearer {word}$", f"Bearer {key}", shown)
                told = [(n, shown if n.lower() == "authorization" else v) for n, v in request["headers"]]
                if "remote" in name:
                    told.append(("X-Forwarded-For", "203.0.113.7"))
                answer = ours.ask("POST", PATH, told, request["body_bytes"].encode())
                compare_answer(check, f"{name}, request {at + 1}", answer, recorded, recorded.get("body_bytes"))
    finally:
        ours.process.send_signal(signal.SIGTERM)
        ours.process.wait(SECONDS_MAX)


# --- the agent --------------------------------------------------------------------------------------

class Scripted(socketserver.ThreadingTCPServer):
    """A Manager that answers from a list, the last answer over and over, and keeps what it was asked."""

    daemon_threads = allow_reuse_address = True

    def __init__(self, answers, address="127.0.0.1"):
        super().__init__((address, 0), Connection)
        self.answers, self.asked = answers, []
        threading.Thread(target=self.serve_forever, daemon=True).start()

    @property
    def port(self):
        return self.server_address[1]


class Connection(socketserver.StreamRequestHandler):
    def handle(self):
        while True:
            line = self.rfile.readline(1 << 16)
            if not line.startswith(b"POST "):
                return
            headers = {}
            while (header := self.rfile.readline().decode().strip()):
                name, _, value = header.partition(":")
                headers[name.lower()] = value.strip()
            body = self.rfile.read(int(headers.get("content-length", 0)))
            asked = self.server.asked
            answer = self.server.answers[min(len(asked), len(self.server.answers) - 1)]
            asked.append((headers, body))
            time.sleep(answer.get("delay", 0))
            text = json.dumps(answer["body"]).encode() if "body" in answer else b""
            told = dict(answer.get("headers", {}))
            if not answer.get("nolen"):
                told["Content-Length"] = len(text)
            lines = "".join(f"{name}: {value}\r\n" for name, value in told.items())
            try:
                self.wfile.write(f"HTTP/1.1 {answer['status']} x\r\n{lines}\r\n".encode() + text)
            except OSError:
                return
            if answer.get("nolen"):
                return


NGINX = """#!/bin/sh
if [ "$1" = -V ]; then echo "nginx version: nginx/1.26.3 --with-stream" >&2; exit; fi
"""
NOTHING = {"status": 304}
EMPTY = {"site": None, "nginx": {"httpServices": [], "streamServices": [], "externalDomains": []}}
MOUNTS = "1 0 0:1 / / rw - ext4 a rw\n2 1 0:2 / /mnt/pve/cephfs/volumes rw - ceph b rw\n"

# Runs whose host had a systemd; tests of `opensource-agent` in a container come to the same points.
ON_A_HOST = {"cidr-stream-nocert", "cidr-stream", "pre", "dnsmasq-stopped-aux", "nginx-stopped", "nginx-port-busy", "nginx-masked",
             "n_trav", "n_holder"}

# What ours does instead, and the name of the difference.
INSTEAD = {
    "s301": ("redirects", 1, [None]), "s302": ("redirects", 1, [None]), "s307": ("redirects", 1, [None]),
    "flap": ("tag-alone", 0, [None, '"f0"']),
    "noext": ("part-missing", 0, None), "nonodes": ("part-missing", 0, None), "nostreams": ("part-missing", 0, None),
    "noenv": ("settings", 2, []), "siteid-12abc": ("settings", 2, []), "siteid-neg": ("settings", 2, []),
    "siteid-float": ("settings", 2, []), "url-noscheme": ("settings", 2, []), "url-empty": ("settings", 2, []),
    "url-userinfo": ("settings", 2, []), "n_bogus": ("settings", 2, []),
    "state-null": ("state", 0, [None]), "state-etagnum": ("state", 0, [None]), "state-etagnl": ("state", 0, [None]),
    "n_vol_bad": ("volume-broken", 0, None),
}


def host(folder, state=None):
    """A host whose programs take everything."""
    for name, text in (("nginx", NGINX), ("dnsmasq", "#!/bin/sh\n")):
        program = folder / "usr/sbin" / name
        program.parent.mkdir(parents=True, exist_ok=True)
        program.write_text(text)
        program.chmod(0o755)
    (folder / "proc/self").mkdir(parents=True)
    (folder / "proc/self/mountinfo").write_text(MOUNTS)
    (folder / "mnt/pve/cephfs/volumes").mkdir(parents=True)
    if state is not None:
        place = folder / "var/lib/opensource-agent"
        place.mkdir(parents=True)
        (place / "state.json").write_text(state)


def settings(name, port):
    """What the environment said in a recorded run."""
    url = f"http://127.0.0.1:{port}"
    given = {"SITE_ID": "1", "MANAGER_URL": url}
    given.update({
        "noenv": {"SITE_ID": "", "MANAGER_URL": ""}, "siteid-12abc": {"SITE_ID": "12abc"}, "siteid-neg": {"SITE_ID": "-3"},
        "siteid-float": {"SITE_ID": "1.9"}, "url-slashes": {"MANAGER_URL": f"{url}///"},
        "url-noscheme": {"MANAGER_URL": f"127.0.0.1:{port}"}, "url-empty": {"MANAGER_URL": ""},
        "url-userinfo": {"MANAGER_URL": f"http://u:p@127.0.0.1:{port}"}, "refused": {"MANAGER_URL": "http://127.0.0.1:1"},
        "dnsfail": {"MANAGER_URL": "http://nope.invalid:3998"}, "tlsplain": {"MANAGER_URL": f"https://127.0.0.1:{port}"},
        "apikey": {"API_KEY": "key"}, "loglevel-error": {"LOG_LEVEL": "error"}, "statedir": {"STATE_DIRECTORY": "/elsewhere"},
        "n_bogus": {"AGENT_SERVICES": "bogus"}, "n_mail304": {"AGENT_SERVICES": "mail,nginx"},
    }.get(name, {}))
    return given


STATES = {"state-corrupt": "{nonsense", "state-null": "null", "state-etagnum": '{"etag": 5}', "state-etagnl": '{"etag": "a\\nb"}'}


def started(binary, folder, port, name, more=None):
    environment = {**settings(name, port), **(more or {}), "PATH": os.environ["PATH"]}
    return subprocess.run([binary, "--root", folder], env=environment, capture_output=True, text=True, timeout=SECONDS_MAX)


def snapshot_of(name, folder):
    """Snapshots that a recording has only the name of: the full site, with what the run was about."""
    if name == "n_vol_bad":
        data = read_snapshot(folder, "newer-volumes-2-nodes")
        data["site"]["volumes"].append({"id": 99, "hostPath": "/srv/not-mounted/x", "mode": "rw", "uid": 100000, "gid": 100000})
        return data
    data = read_snapshot(folder, "head-full-2-nodes")
    if name == "noext":
        del data["nginx"]["httpServices"][0]["externalDomain"]
    elif name == "nonodes":
        del data["site"]["nodes"]
    elif name == "nostreams":
        del data["nginx"]["streamServices"]
    return data


def read_snapshot(folder, name):
    data = json.loads((folder / "snapshots" / f"{name}.json").read_text())
    return data.get("data", data)


def reaction(check, lock, folder, binary, run):
    name = run["name"]
    answers = copy.deepcopy(run.get("scripted_answers")) or [NOTHING]
    for answer in answers:
        if answer.get("body") == "(snapshot)":
            answer["body"] = {"data": snapshot_of(name, folder)}
    with tempfile.TemporaryDirectory() as place:
        host(pathlib.Path(place), STATES.get(name))
        with Scripted(answers) as server:
            done = started(binary, place, server.port, name)
            tags = [headers.get("if-none-match") for headers, _ in server.asked]
            keys = [headers.get("authorization") for headers, _ in server.asked]
            server.shutdown()
    recorded = [None if tag == "None" else tag for tag in run["if_none_match"]]
    code = run["exit_code"]
    with lock:
        if name in INSTEAD:
            difference, code, other = INSTEAD[name]
            check.differs(difference)
            recorded = tags[:2] if other is None else other
        # Runs that began with the state of the one before began with a tag; these begin anew.
        if len(recorded) == len(tags) and tags[:1] == [None]:
            recorded = [None, *recorded[1:]]
        check.equal(f"reaction {name}: exit code; {done.stderr[-300:]!r}" if done.returncode != code else f"reaction {name}: exit code",
                    done.returncode, code)
        check.equal(f"reaction {name}: tags of its requests", tags, recorded)
        if name == "apikey":
            check.equal(f"reaction {name}: its key", keys, ["Bearer key"])


def shape(value):
    """Members in their order, and of which kind each is."""
    if isinstance(value, dict):
        return {name: shape(inside) for name, inside in value.items()}
    return [shape(inside) for inside in value] if isinstance(value, list) else type(value).__name__


def requests(check, folder, binary):
    """What a Manager sees of a host: the members of a report, in their order, and what the agent says in headers."""
    for path in sorted((folder / "wire").glob("2*.json")):
        exchanges = json.loads(path.read_text())["exchanges"]
        answers = [e["scripted_response"] for e in exchanges]
        asked = exchanges[0]["request"]["body"]["enabledServices"]
        with tempfile.TemporaryDirectory() as place:
            host(pathlib.Path(place))
            with Scripted(answers) as server:
                started(binary, place, server.port, path.stem, {"API_KEY": "ADMIN-KEY", "AGENT_SERVICES": ",".join(asked)})
                server.shutdown()
        broken = "failed" in path.stem
        if broken:
            check.differs("volume-broken")
        for at, (exchange, (headers, body)) in enumerate(zip(exchanges, server.asked)):
            what, recorded = f"{path.stem}, request {at + 1}", exchange["request"]
            ours = json.loads(body)
            for service in ours["services"].values():
                if service.pop("detail", None) is not None:
                    check.differs("detail")
            if "opensource-mail-helper" in ours["missingBinaries"]:
                ours["missingBinaries"].remove("opensource-mail-helper")
                check.differs("helper-missing")
            theirs = recorded["body"]
            for report in (ours, theirs):
                report["ipv4Address"] = "any"
            check.equal(f"{what}: members", json.dumps(shape(ours)), json.dumps(shape(theirs)))
            for member in ("siteId", "enabledServices", "missingBinaries"):
                check.equal(f"{what}: {member}", ours.get(member), theirs.get(member))
            if not broken:
                check.equal(f"{what}: volumes", ours.get("volumes"), theirs.get("volumes"))
            wanted = {name.lower(): value for name, value in recorded["headers"]}
            for name in ("content-type", "authorization") + (() if broken else ("if-none-match",)):
                check.equal(f"{what}: {name}", headers.get(name), wanted.get(name))


# --- what is served ---------------------------------------------------------------------------------

class Backend(http.server.BaseHTTPRequestHandler):
    """A container of the site, and the server that knows its people."""

    protocol_version = "HTTP/1.1"

    def answer(self):
        body = self.rfile.read(int(self.headers.get("Content-Length") or 0)).decode()
        name, status, more = self.server.name, 200, {}
        if name == "oauth2-proxy" and self.path.startswith("/oauth2/auth"):
            cookie = self.headers.get("Cookie", "")
            status = 202 if "s=good" in cookie else 403 if "s=forbid" in cookie else 401
            more = {"User": "u1", "Preferred-Username": "pu1", "Groups": "g1,g2", "Email": "u1@example.com", "Access-Token": "tok"}
            text = ""
        elif name == "oauth2-proxy":
            text = f"{name} {self.path}"
        elif self.path.startswith("/status/"):
            status = int(self.path.rsplit("/", 1)[1])
            text = f"backend {status}"
        else:
            text = json.dumps({"backend": name, "method": self.command, "path": self.path,
                               "headers": list(self.headers.items()), "body": body})
        self.send_response_only(status)
        for header, value in more.items():
            self.send_header(f"X-Auth-Request-{header}", value)
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text.encode())

    do_GET = do_POST = answer

    def log_message(self, *_):
        pass


def backends(data, pair):
    """Serves as the containers of a site; says when they are there, and ends with its standard input."""
    places = {(it["container"]["ipv4Address"].split("/")[0], it["internalPort"]): (it["externalHostname"], it["backendProtocol"])
              for it in data["nginx"]["httpServices"]}
    for it in data["nginx"]["httpServices"]:
        if it["externalDomain"]["authServer"]:
            server = urllib.parse.urlsplit(it["externalDomain"]["authServer"])
            places[(server.hostname, server.port)] = ("oauth2-proxy", "http")
    for place, (name, protocol) in places.items():
        server = http.server.ThreadingHTTPServer(place, Backend)
        server.name = name
        if protocol == "https":
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(pair)
            server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, daemon=True).start()
    for it in data["nginx"]["streamServices"]:
        place = (it["container"]["ipv4Address"].split("/")[0], it["internalPort"])
        threading.Thread(target=stream, args=(place, it["protocol"]), daemon=True).start()
    print("ready", flush=True)
    sys.stdin.read()


def stream(place, protocol):
    if protocol == "udp":
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as udp:
            udp.bind(place)
            while True:
                text, peer = udp.recvfrom(1 << 16)
                udp.sendto(b"udp:" + text, peer)
    with socket.create_server(place) as tcp:
        while True:
            connection, _ = tcp.accept()
            with connection:
                connection.sendall(f"hello from {place[1]}\n".encode())


CONNECTS = """
import socket, sys
port, udp = int(sys.argv[1]), sys.argv[2] == "udp"
with socket.socket(socket.AF_INET, socket.SOCK_DGRAM if udp else socket.SOCK_STREAM) as it:
    it.settimeout(10)
    it.connect(("127.0.0.1", port))
    if udp: it.send(b"ping")
    print(it.recv(100).decode(), end="")
"""


def docker(*words, **more):
    done = subprocess.run(["docker", *words], capture_output=True, text=True, timeout=SECONDS_MAX, **more)
    if done.returncode:
        raise SystemExit(f"docker {words}: {done.stderr}")
    return done.stdout.strip()


def served(check, folder, binary):
    data = read_snapshot(folder, "head-full-2-nodes")
    box = json.loads((folder / "blackbox" / "nginx-head-full-2-nodes.json").read_text())
    image = subprocess.run(["sh", PROJECT / "e2e/container/image.sh", *HOST_IMAGE], capture_output=True, text=True, check=True)
    container = docker("run", "--detach", "--cap-add", "SYS_ADMIN", "--cap-add", "NET_ADMIN", "--cgroupns=private",
                       "--security-opt", "apparmor=unconfined", "--tmpfs", "/run",
                       "--tmpfs", "/run/lock", "--tmpfs", "/tmp", image.stdout.strip())
    stubs = []
    try:
        serve(check, data, box, container, binary, stubs)
    finally:
        for process in stubs:
            process.kill()
        docker("rm", "--force", "--volumes", container)


def serve(check, data, box, container, binary, stubs):
    def sh(script):
        return docker("exec", container, "sh", "-c", script)

    until = time.monotonic() + SECONDS_MAX
    while "running" not in sh("systemctl is-system-running || true") and "degraded" not in sh("systemctl is-system-running || true"):
        if time.monotonic() > until:
            raise SystemExit("systemd does not come up")
        time.sleep(0.2)
    # One of the containers has its port.
    sh("systemctl disable --now --quiet dnsmasq")
    addresses = {it["container"]["ipv4Address"].split("/")[0] for kind in ("httpServices", "streamServices") for it in data["nginx"][kind]}
    addresses |= {urllib.parse.urlsplit(it["externalDomain"]["authServer"]).hostname for it in data["nginx"]["httpServices"]
                  if it["externalDomain"]["authServer"]}
    sh("; ".join(f"ip address add {address}/32 dev lo" for address in sorted(addresses)))
    for domain in data["nginx"]["externalDomains"]:
        name = domain["name"]
        sh(f"openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN={name} "
           f"-keyout /etc/ssl/private/{name}.key -out /etc/ssl/certs/{name}.crt 2> /dev/null")
    docker("cp", binary, f"{container}:/usr/bin/opensource-agent")
    docker("cp", str(PROJECT / "agent/packaging/opensource/share"), f"{container}:/usr/share/opensource-agent")
    inside = ["nsenter", "--target", docker("inspect", "--format", "{{.State.Pid}}", container), "--net", sys.executable]
    with tempfile.TemporaryDirectory() as place:
        pair = pathlib.Path(place) / "pair.pem"
        name = data["nginx"]["externalDomains"][0]["name"]
        pair.write_text(sh(f"cat /etc/ssl/private/{name}.key /etc/ssl/certs/{name}.crt") + "\n")
        (pathlib.Path(place) / "site.json").write_text(json.dumps(data))
        stub = subprocess.Popen([*inside, __file__, "--backends", place], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        stubs.append(stub)
        check.equal("the containers of the site are there", stub.stdout.readline(), "ready\n")

        gateway = docker("inspect", "--format", "{{.NetworkSettings.Gateway}}", container)
        with Scripted([{"status": 200, "headers": {"ETag": '"e1"'}, "body": {"data": data}}, NOTHING], gateway) as server:
            url = f"http://{gateway}:{server.port}"
            docker("exec", "--env", "SITE_ID=1", "--env", "AGENT_SERVICES=nginx", "--env", f"MANAGER_URL={url}", container, "opensource-agent")
            report = json.loads(server.asked[-1][1])["services"]
            server.shutdown()
        check.equal("the site is served", report, {"nginx": {"state": "active", "lastApply": "success"}})

        for probe in box["http"]:
            compare_page(check, container, probe)
        for name, said in box["streams"].items():
            protocol, port = name.split()
            answer = subprocess.run([*inside, "-c", CONNECTS, port, protocol], capture_output=True, text=True, timeout=SECONDS_MAX)
            check.equal(f"served {name}", answer.stdout, said)


SAFETY = ("strict-transport-security", "x-frame-options", "x-content-type-options", "x-xss-protection")


def compare_page(check, container, probe):
    """Status, where it leads, the headers of every answer, and what the container behind it was asked."""
    name = urllib.parse.urlsplit(probe["url"]).hostname
    resolve = [word for port in (80, 443) for word in ("--resolve", f"{name}:{port}:127.0.0.1")]
    told = docker("exec", container, "curl", "--silent", "--insecure", "--include", "--max-time", "20", *resolve, *probe["args"], probe["url"])
    head, _, body = told.replace("\r\n", "\n").partition("\n\n")
    lines = head.split("\n")
    headers = dict((name.lower(), value) for name, _, value in (line.partition(": ") for line in lines[1:]))
    recorded = {name.lower(): value for name, value in probe["headers"]}
    what = f"served {probe['name']}"
    if probe["name"] == "bare domain":
        check.differs("landing-page")
        check.equal(f"{what}: a page", (lines[0].split()[1], headers.get("content-type")), ("200", "text/html"))
        return
    check.equal(f"{what}: status", lines[0].split()[1], probe["status_line"].split()[1])
    check.equal(f"{what}: location", headers.get("location"), recorded.get("location"))
    check.equal(f"{what}: safety", {it: headers.get(it) for it in SAFETY}, {it: recorded.get(it) for it in SAFETY})
    if "alt-svc" in recorded and "alt-svc" not in headers:
        check.differs("http3-silent")
    if "backend" in probe["body"]:
        asked, wanted = json.loads(body), copy.deepcopy(probe["body"])
        for request in (asked, wanted):
            request["headers"] = {name.lower(): value for name, value in request["headers"] if name.lower() != "user-agent"}
        if wanted["headers"].get("connection") == "upgrade" and "upgrade" not in wanted["headers"]:
            check.differs("plain-connection")
            wanted["headers"]["connection"] = "close"
        check.equal(f"{what}: what its container was asked", asked, wanted)
    elif probe["body"]["text"]:
        check.equal(f"{what}: body", body, probe["body"]["text"])
    else:
        check.differs("own-pages")
        check.equal(f"{what}: a page", headers.get("content-type", "").split(";")[0], recorded["content-type"].split(";")[0])


def main():
    if sys.argv[1:2] == ["--backends"]:
        place = pathlib.Path(sys.argv[2])
        return backends(json.loads((place / "site.json").read_text()), place / "pair.pem")
    parser = argparse.ArgumentParser(description=__doc__.split("\n")[0])
    parser.add_argument("--recordings", required=True, type=pathlib.Path, help="folder with the recordings")
    parser.add_argument("--portal-binary", required=True, help="path of the mock-portal program")
    parser.add_argument("--agent-binary", required=True, help="path of the opensource-agent program, static")
    options = parser.parse_args()
    check, lock = Compared(), threading.Lock()
    runs = json.loads((options.recordings / "agent-reactions.json").read_text())
    with concurrent.futures.ThreadPoolExecutor(8) as pool:
        # Some answers take half a minute.
        slow_first = sorted((run for run in runs if run["name"] not in ON_A_HOST), key=lambda run: -run["wall_s"])
        reactions = [pool.submit(reaction, check, lock, options.recordings, options.agent_binary, run) for run in slow_first]
        manager(check, options.recordings, options.portal_binary)
        requests(check, options.recordings, options.agent_binary)
        served(check, options.recordings, options.agent_binary)
        for done in reactions:
            done.result()
    listed = set(re.findall(r"^\| `([a-z0-9-]+)` \|", PAGE, re.MULTILINE))
    check.equal("docs/differences.md tells of no difference that nobody has met", sorted(listed - check.named), [])
    print(check.summary())
    return 1 if check.failed else 0


if __name__ == "__main__":
    sys.exit(main())
