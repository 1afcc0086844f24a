"""`loadgen kubernetes` in real pods: sidecars, limits, a restarting API server, and whole capacity searches."""

import json
import signal
import socket
import ssl
import threading
import time
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from types import SimpleNamespace
from urllib.parse import urlsplit

import pytest
from load_user import SCENARIO, SEARCH, User, end, verdict, wait_for

from isolate import NODE_IP
from jobs import CORE, IMAGE, NAMESPACE
from kube import issue_certificate
from processes import run, until, write
from real_kubelet import BUSYBOX, import_image

# Its name sorts before `loadgen`, and it ignores SIGTERM.
SIDECAR = {
    "name": "envoy",
    "image": BUSYBOX,
    "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
}


@pytest.fixture(scope="module")
def cluster(server, pytestconfig):
    """The namespace's administrator has a token, as the pods do."""
    loadgen, kube = Path(pytestconfig.option.loadgen).resolve(), server.kube
    import_image(f"docker.io/library/{IMAGE}", loadgen, ["loadgen"], ("/etc/ssl/certs/ca-certificates.crt",))
    kube.create("/api/v1/namespaces", NAMESPACE, {"labels": {"pod-security.kubernetes.io/enforce": "restricted"}})
    kube.create(f"{CORE}/serviceaccounts", "user")
    server.kubectl(f"-n {NAMESPACE} create rolebinding user --clusterrole=admin --serviceaccount={NAMESPACE}:user")
    config = json.loads((server.root / "admin.yaml").read_text())
    config["users"][0]["user"] = {"token": server.kubectl(f"-n {NAMESPACE} create token user --duration=2h").strip()}
    config["contexts"][0]["context"]["namespace"] = NAMESPACE
    return SimpleNamespace(kube=kube, loadgen=loadgen, kubeconfig=write(server.root / "user.json", json.dumps(config)))


@pytest.fixture
def user(cluster, tmp_path, pytestconfig):
    with User(cluster, tmp_path, pytestconfig.option.portal) as user:
        user.job_options = ["--shards=2", "--cpu=0.02"]
        yield user
    until(lambda: not user.objects())


def limited_portal(user, limit):
    """Options for the portal behind a TLS proxy on the node, which rejects syncs above `limit` open connections."""
    connections, pki, url = set(), user.cluster.kube.pki, urlsplit(user.portal["agents_url"])

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def forward(self):
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            status, headers, content = 503, [], b""
            if self.path.endswith("/sync"):
                connections.add(self)
            if len(connections) <= limit or self not in connections:
                portal = HTTPConnection(url.netloc)
                portal.request(self.command, self.path, body, dict(self.headers))
                response = portal.getresponse()
                status, headers, content = response.status, response.getheaders(), response.read()
                portal.close()
            self.send_response_only(status)
            for name, value in headers or [("Content-Length", "0")]:
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(content)

        do_GET = do_POST = forward

        def finish(self):
            connections.discard(self)

    proxy = ThreadingHTTPServer((NODE_IP, 0), Handler)
    proxy.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(issue_certificate(pki, "portal", "/CN=portal", address=NODE_IP), pki / "portal.key")
    proxy.socket = tls.wrap_socket(proxy.socket, server_side=True)
    threading.Thread(target=proxy.serve_forever, daemon=True).start()
    user.callback(proxy.shutdown)
    portal = f"--portal=https://{NODE_IP}:{proxy.server_port}{url.path}"
    return [portal, f"--ca-file={pki / 'ca.crt'}", user.tokens(12)[-1], "--i-own-this-target"]


def with_sidecar(job):
    pod = job["spec"]["template"]["spec"]
    pod["containers"].append(SIDECAR)
    pod["terminationGracePeriodSeconds"] = 1


def test_a_run_fits_a_quota_exactly(user):
    kube, quota = user.cluster.kube, f"{CORE}/resourcequotas/exact"
    # One ConfigMap is the cluster's CA.
    kube.create(f"{CORE}/resourcequotas", "exact", spec={"hard": {"configmaps": "4", "pods": "2", "limits.memory": "2Gi"}})
    user.callback(kube.delete, quota)
    until(lambda: kube.get(quota)["status"]["used"]["configmaps"] == "1")
    process = user.start(*limited_portal(user, 12), "--memory-limit=1Gi", duration="10s")
    assert verdict(process, 0).startswith("PASS")
    assert user.result()["fleet"]["enrolled"] == len(user.control("GET", "/agents").json()["agents"]) == 12


def test_a_run_outlasts_an_outage_and_401s_of_the_api_server(user, server):
    """The shards finish during the outage."""
    process = user.start(duration="60s")
    wait_for(process, "12/12 enrolled")
    try:
        server.service.stop_api()
        time.sleep(100)
        # With another key, it rejects every token.
        server.service.start_api({"service-account-key-file": user.cluster.kube.pki / "stranger.crt"})
        wait_for(process, "responded with 401")
        until(lambda: sum("responded with 401" in it.read_text() for it in Path("/var/log/pods").glob("*/loadgen/0.log")) == 2)
    finally:
        server.service.start_api()
    assert verdict(process, 0).startswith("PASS")


def test_a_run_finishes_although_its_sidecars_run_on(user):
    user.create(change=with_sidecar, duration="4s")
    assert verdict(user.collect("own"), 0).startswith("PASS")
    assert [it["status"]["phase"] for it in user.cluster.kube.get(f"{CORE}/pods")["items"]] == ["Running"] * 2


def test_a_killed_shard_is_noticed_beside_its_sidecar(user):
    user.create(change=with_sidecar)
    process = user.collect("own")
    wait_for(process, "12/12 enrolled")
    statuses = user.cluster.kube.get(f"{CORE}/pods/{user.pod(1)}")["status"]["containerStatuses"]
    assert [it["name"] for it in statuses] == ["envoy", "loadgen"]
    run("ctr", "--namespace=k8s.io", "tasks", "kill", "--signal=KILL", statuses[1]["containerID"].split("//")[1])
    stdout, stderr = end(process, 3)
    assert "6 of 12 agents of `nodes` are missing" in stdout
    assert "shard 1 is lost: its pod ended with exit code 137" in stderr


def test_a_cpu_limit_is_named_as_the_cause_of_an_overload(user):
    scenario = SCENARIO.replace('"30s"', '"20ms"')
    line = verdict(user.start("--cpu-limit=0.05", "--agents=60", duration="10s", scenario=scenario), 3)
    assert line.startswith("OVERLOADED the generator could not keep up") and "its CPU limit of 0.05 throttled it" in line


def test_a_limit_range_is_checked_at_preflight(user):
    limits = f"{CORE}/limitranges"
    user.cluster.kube.create(limits, "low", spec={"limits": [{"type": "Container", "default": {"memory": "8Mi"}}]})
    user.callback(user.cluster.kube.delete, f"{limits}/low")
    assert "less than or equal to memory limit" in verdict(user.start(), 4)


def test_a_search_finds_a_limit_that_no_single_pod_reaches(user, server):
    """The API server is down for a part of the search, and the command is cut off."""
    user.callback(user.kubectl, "delete", "job", "search")
    process = user.start(*limited_portal(user, 11), "--name=search", "--start=10", command="capacity", scenario=SEARCH)
    wait_for(process, "measuring 11 agents")
    try:
        server.service.stop_api()
        wait_for(process, "retrying")
        time.sleep(10)
    finally:
        server.service.start_api()
    wait_for(process, "responds again")
    process.send_signal(signal.SIGHUP)
    end(process, 130)
    line = verdict(user.collect("search"), 0)
    assert line == "PASS capacity is 11 agents; 12 do not pass (at least 80 % of sync requests end as `ok`: 0 %)"
    result = user.result()
    steps = [(it["agents"], it["verdict"]) for it in result["capacity"]["steps"]]
    assert steps == [(10, "pass"), (12, "fail"), (11, "pass"), (12, "fail"), (11, "pass")]
    assert result["account"]["enroll"]["started"] == 12
    assert verdict(user.loadgen("merge", "out/shards/0.json", "out/shards/1.json", "--out=again"), 0) == line
    assert "agents are missing" in verdict(user.loadgen("merge", "out/shards/0.json", "--out=part"), 3)


def test_a_search_repeats_a_window_that_a_shard_missed(user):
    process = user.start("--start=12", "--outage=2s", "--settle=8s", command="capacity", scenario=SEARCH)
    wait_for(process, "measuring 12 agents")
    name = user.pod(0).rsplit("-", 2)[0]
    until(lambda: "ruling" in user.cluster.kube.get(f"{CORE}/configmaps/{name}")["data"]["shard-0"])
    [status] = user.cluster.kube.get(f"{CORE}/pods/{user.pod(1)}")["status"]["containerStatuses"]
    container = status["containerID"].split("//")[1]
    run("ctr", "--namespace=k8s.io", "tasks", "pause", container)
    time.sleep(12)
    run("ctr", "--namespace=k8s.io", "tasks", "resume", container)
    wait_for(process, "shard 1 missed the measurement window; measuring again")
    assert verdict(process, 0).startswith("PASS capacity after an outage of 2 s is at least 12 agents")
    assert [it["verdict"] for it in user.result()["capacity"]["steps"]] == ["pass", "pass"]
