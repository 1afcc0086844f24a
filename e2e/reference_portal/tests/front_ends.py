"""`loadgen run --client go` behind real nginx and Traefik, beside a program that uses Go's default client."""

import json
import os
import socket
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from front_end_servers import Nginx, Traefik, wait_until
from test_external import ALL_OK, ENROLLED, errors, fault, scenario

AGENTS = 20
LIKE_GO = ("HTTP/2.0", "gzip", "gzip", False)


@pytest.fixture(scope="session")
def programs(pytestconfig):
    return pytestconfig.getoption("front_ends") or pytest.fail("pass --front-ends, the directory with traefik and go")


@pytest.fixture(scope="session")
def go_program(programs, tmp_path_factory):
    program = tmp_path_factory.mktemp("go") / "go-client"
    environment = os.environ | {"CGO_ENABLED": "0", "GOTOOLCHAIN": "local", "GOROOT": ""}
    source = Path(__file__).parent / "go_client/main.go"
    subprocess.run([programs / "go", "build", "-o", program, source], env=environment, check=True)
    return program


class Site:
    """A mock portal behind one front end."""

    def __init__(self, lab, programs):
        self.lab = lab
        self.programs = programs
        self.portal = lab.mock("serve", "--log=error")
        self.upstream = self.portal.agents_url.removesuffix("/agent/v1")

    def behind(self, name, **options):
        if name == "nginx":
            self.front_end = Nginx(self.lab, self.upstream, **options)
        else:
            self.front_end = Traefik(self.lab, self.upstream, self.programs / "traefik")
        return self

    def run(self, text, *options, exits=0):
        target = ["--portal", self.front_end.url, "--ca-file=cert.pem", "--release-key=ready.json"]
        return self.lab.run(text, *target, "--control", self.portal.lab_url, *options, exits=exits)

    def start_go(self, program):
        environment = {"SSL_CERT_FILE": str(self.lab.directory / "cert.pem")}
        process = subprocess.Popen([program, f"{self.front_end.url}/unknown"], env=environment, stdin=subprocess.PIPE)
        self.lab.servers.append(process)

    def requests_of(self, user_agent):
        return [it for it in self.front_end.requests() if it.user_agent.startswith(user_agent)]

    def agent_requests(self, run):
        """The requests of the agents in the front end's log, which must be those that loadgen counted."""
        counted = sum(sum(it["requests"].values()) for it in run.result["details"]["clients"].values())
        preflight = len(run.result["details"]["clients"])
        wait_until(lambda: len(self.requests_of("loadgen")) >= preflight + counted, "the access log")
        logged = self.requests_of("loadgen")[preflight:]
        assert len(logged) == counted
        return logged


@pytest.fixture
def site(lab, programs):
    return Site(lab, programs)


def habits(requests):
    return {(it.protocol, it.accepted_encoding, it.encoding, it.is_resumed) for it in requests}


def connections(requests):
    return len({it.connection for it in requests})


def handshakes(run):
    """Those of the whole run. Each interval has the index of its first bucket, and then the buckets' counts."""
    return sum(sum(interval[1:]) for interval in run.result["details"]["breakdown"]["phases"]["tls"])


def incidents(run):
    return [it["kind"] for it in run.result["details"].get("incidents", [])]


@pytest.mark.parametrize("front_end", ["nginx", "traefik"])
def test_a_reload_under_load_looks_as_it_does_for_go(site, go_program, front_end):
    site.behind(front_end).start_go(go_program)
    text = scenario([ENROLLED, ALL_OK], seconds=25).replace("tempo = 0.05", "tempo = 0.02")
    with ThreadPoolExecutor() as pool:
        running = pool.submit(site.run, text, "--client=go", f"--agents={AGENTS}")
        wait_until(lambda: running.done() or len(site.requests_of("loadgen")) > 5 * AGENTS, "the first syncs")
        site.front_end.reload()
        run = running.result()
    ours, theirs = site.agent_requests(run), site.requests_of("Go-http-client")
    assert habits(ours) == habits(theirs) == {LIKE_GO}
    assert connections(theirs) == 2 and connections(ours) == 2 * AGENTS
    assert handshakes(run) == 2 * AGENTS
    assert run.result["fleet"]["responses"]["errors"] == []
    assert sum(it.body_bytes for it in ours) == sum(run.result["details"]["traffic"]["received"].values())
    assert f"client: go over HTTP/2; {len(ours)} responses in gzip" in run.stdout


def test_both_fall_back_to_http1(site, go_program):
    site.behind("nginx", protocol="", directives="keepalive_requests 3;").start_go(go_program)
    run = site.run(scenario([ENROLLED, ALL_OK], seconds=8), "--client=go")
    ours, theirs = site.agent_requests(run), site.requests_of("Go-http-client")
    assert habits(ours) == habits(theirs) == {("HTTP/1.1", "gzip", "gzip", False)}
    assert connections(ours) > 4 and connections(theirs) > 1
    assert "client: go over HTTP/1.1; " in run.stdout


@pytest.mark.parametrize("front_end", ["nginx", "traefik"])
def test_only_the_default_client_resumes_after_an_outage(site, front_end):
    text = scenario([ENROLLED], [fault('"refuse"', 'lasts = "2s"')], seconds=16)
    text += '\n[[population]]\nname = "go"\nclient = "go"\ncount = 4\ntempo = 0.05\nnode.boot_time = "10s"\n'
    run = site.behind(front_end).run(text, "--shards=2")
    ours = site.agent_requests(run)
    # Traefik would use Brotli for a request without `Accept-Encoding`.
    assert habits(ours) == {LIKE_GO, ("HTTP/1.1", "identity", "", False), ("HTTP/1.1", "identity", "", True)}
    assert handshakes(run) == connections(ours)
    assert connections([it for it in ours if it.protocol == "HTTP/2.0"]) > 4
    assert "client: default over HTTP/1.1\nclient: go over HTTP/2; " in run.stdout


def test_goaway_at_the_request_limit_is_no_incident(site):
    site.behind("nginx", directives="keepalive_requests 5;")
    text = scenario([ENROLLED, ALL_OK], seconds=15).replace("tempo = 0.05", "tempo = 0.02")
    run = site.run(text, "--client=go", f"--agents={AGENTS}")
    assert handshakes(run) == connections(site.agent_requests(run)) > 2 * AGENTS
    assert "reconnects" not in incidents(run)


def test_a_timeout_keeps_the_connection(site):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        hang = f"location = /agent/v1/sync {{ proxy_pass http://127.0.0.1:{silent.getsockname()[1]}; }}"
        run = site.behind("nginx", directives=hang).run(scenario([ALL_OK], seconds=40), "--client=go", exits=1)
    # The second sync of each agent follows its first timeout.
    assert errors(run) == {(False, None, "timed_out_answer"): 8}
    wait_until(lambda: len(site.requests_of("loadgen")) == 1 + 4 + 8, "the preflight, the enrollments and the syncs")
    assert handshakes(run) == connections(site.requests_of("loadgen")[1:]) == 4


def test_evidence_and_checks_see_the_exchange_as_it_was_sent(site):
    check = """check = [{ name = "plain", endpoint = "sync", that = "headers['content-encoding'] != 'gzip'" }]"""
    site.behind("nginx").run(scenario([ENROLLED], top=check, seconds=5), "--client=go", exits=1)
    entries = [it for file in site.lab.directory.glob("out/**/*.har") for it in json.loads(file.read_text())["log"]["entries"]]
    assert entries
    for entry in entries:
        request, response = entry["request"], entry["response"]
        assert request["httpVersion"] == response["httpVersion"] == "HTTP/2"
        assert {"name": "accept-encoding", "value": "gzip"} in request["headers"]
        assert {"name": "content-encoding", "value": "gzip"} in response["headers"]
        assert response["content"]["text"].startswith("{") and response["bodySize"] != response["content"]["size"]
