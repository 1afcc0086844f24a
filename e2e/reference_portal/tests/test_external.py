"""`loadgen run` and `mock-portal proxy` against separately started portals."""

import json
import select
import socket
import socketserver
import subprocess
import threading
import urllib.request

import pytest

ENROLLED = 'enrolled = { exactly = "all" }'
ALL_OK = 'share = { endpoint = "sync", outcome = "ok", at_least = 1.0 }'
CONVERGED = 'convergence = { share = 1.0, within = "6s" }'
SAVED = 'operations = { kind = "snapshot.save", state = "succeeded", exactly = "all" }'
RESULTS = 'results = { once = "all" }'
REVOKED = 'count = { outcome = "revoked", exactly = 2 }'
SKEWED = 'count = { outcome = "clock_skew", exactly = 4 }'

SAVE = 'at = "2s", do.operation = { kind = "snapshot.save", params = { name = "nightly" } }'
REVOKE = 'at = "8s", do.revoke = { share = 0.5 }'
DOCUMENT = 'portal.document = { release = "2026.11.1", agent_version = "1.4.0" }'


def fault(kind, rule="", at="4s"):
    return f'at = "{at}", do.inject = {{ name = "f", fault = {kind}{rule and ", "}{rule} }}'


SKEW = fault("{ clock = { offset_ms = 90_000 } }")
LOST_ENROLLMENT = fault('{ reset = "after" }', 'when.endpoint = "enroll", times = 1', at="0s")


def scenario(expect, steps=(), top=DOCUMENT, seconds=12, protocol="pbx"):
    """Four agents that sync every 1.5 s."""
    return f"""
name = "test"
duration = "{seconds}s"
referees = []
generator.lateness_p99_at_most = "5s"
{top}
timeline = [{", ".join(f"{{ {step} }}" for step in steps)}]
expect = [{", ".join(f"{{ {it} }}" for it in expect)}]

[[population]]
name = "nodes"
protocol = "{protocol}"
count = 4
tempo = 0.05
node = {{ boot_time = "10s"{', task_cost = "20ms"' if protocol == "pbx" else ""} }}
"""


def control(url, method, path, body):
    request = urllib.request.Request(url + path, json.dumps(body).encode(), {"Content-Type": "application/json"}, method=method)
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request) as response:
        return json.load(response)


def tokens(lab, portal):
    """Writes a CSV file of tokens whose names differ from the scenario's."""
    made = [control(portal.control, "POST", "/tokens", {"cluster_id": f"c{n}", "node_name": "server"}) for n in range(4)]
    rows = ["{token},{cluster_id},{node_name}".format(**it["tokens"][0]) for it in made]
    lab.write("tokens.csv", "\n".join(["token,cluster_id,node_name", *rows]))
    return [*portal.target, "--tokens", "tokens.csv"]


def errors(run):
    listed = run.result["fleet"]["responses"]["errors"]
    return {(it["injected"], it["status"], it["outcome"]): it["count"] for it in listed}


@pytest.mark.parametrize("adapter", ["http", "command", "mock", "shards"])
def test_state_changes_go_through_the_adapter(lab, adapter):
    if adapter == "mock":
        lab.write("dialect.toml", 'base_path = "/v2"\nheader_signature = "X-Sig"\nmember_portal_time = "now"\n')
        mock = lab.mock("serve", "--dialect=dialect.toml", "--lab-token=correct-horse")
        options = ["--portal", mock.agents_url, "--control", mock.lab_url, "--release-key=ready.json", "--dialect=dialect.toml"]
        assert "--control-header" in lab.run(scenario([ENROLLED]), *options, exits=4).verdict
        options.append("--control-header=Authorization: Bearer correct-horse")
    else:
        options = lab.reference().controlled
        if adapter == "command":
            options[-1] = lab.command_adapter
        if adapter == "shards":
            options.append("--shards=2")
    run = lab.run(scenario([CONVERGED, SAVED, RESULTS, REVOKED, SKEWED], [SAVE, SKEW, REVOKE]), *options)
    assert run.verdict == "PASS 5 expectations passed"
    assert run.stdout.split()[:8] == ["endpoint", "requests", "rate", "errors", "p50", "p95", "p99", "max"]
    assert errors(run) == {(False, 409, "clock_skew"): 4, (False, 401, "revoked"): 2}


@pytest.mark.parametrize(
    ("defect", "expect", "steps", "exits", "cause"),
    [
        ("ClearSecret", ALL_OK, [], 6, "secret in clear text: sync.desired.secrets.hcloud_token"),
        ("ClearSecret", ALL_OK, [fault('{ document = "clear_secret" }', at="0s")], 6, "secret in clear text"),
        ("WrongSealingKey", ALL_OK, [], 6, "the agent cannot decrypt"),
        ("UnreadableDocument", ALL_OK, [], 6, "unreadable document: host.snapshot_retention"),
        ("WrongReleaseKey", ALL_OK, [], 6, "release 2026.11.1: no signature matches --release-key"),
        ("MisnamedDocument", CONVERGED, [], 1, "unknown response fields: sync.desired_state"),
        ("AcceptsAnyClock", SKEWED, [SKEW], 1, "end as `clock_skew`: 0"),
        ("WithholdsOperations", SAVED, [SAVE], 1, "end as `succeeded`: 0 of 4"),
        ("StoresEventsTwice", RESULTS, [SAVE], 6, "reach the portal exactly once: 0 of 4"),
        ("RejectsRepeatedEnrollment", ENROLLED, [LOST_ENROLLMENT], 1, "HTTP 401 token_used: token [redacted] was already"),
    ],
)
def test_a_wrong_portal_fails_with_the_cause(lab, defect, expect, steps, exits, cause):
    run = lab.run(scenario([expect], steps), *lab.reference("--defect", defect).controlled, exits=exits)
    assert run.verdict.startswith("FAIL")
    assert cause in run.stdout + run.stderr
    assert "do-not-print-this" not in run.stdout + run.stderr + lab.read("out/result.json")


@pytest.mark.parametrize(
    "kind",
    [
        '{ document = "clear_secret" }',
        '{ document = "other_key" }',
        '{ manifest = "tampered" }',
        '{ operation = "unknown" }',
        '{ json = "unknown_members" }',
    ],
)
def test_injected_content_is_not_blamed_on_the_portal(lab, kind):
    run = lab.run(scenario([ALL_OK], [fault(kind, "times = 1", at="0s")], seconds=7), *lab.reference().controlled)
    assert run.result["timeline"][0]["became"]["done"]["struck"] == 4
    assert run.result["fleet"]["responses"] == {"errors": [], "violations": {}, "unknown_fields": [], "agents_with_document": 4}


@pytest.mark.parametrize(
    ("kind", "status", "outcome", "reaches_portal"),
    [
        ("{ page = 429 }", 429, "too_many_requests", False),
        ('{ problem = { code = "protocol_too_old" } }', 426, "protocol_too_old", False),
        ('"revoke"', 401, "revoked", False),
        ('{ reset = "before" }', None, "reset", False),
        ('{ reset = "after" }', None, "reset", True),
    ],
)
def test_injected_errors_are_counted_apart(lab, kind, status, outcome, reaches_portal):
    step = fault(kind, 'when = { endpoint = "sync", node = ["nodes-1", "nodes-3"] }, times = 1')
    run = lab.run(scenario(["enrolled = { at_least = 2 }"], [step], seconds=8), *tokens(lab, lab.reference()))
    assert errors(run) == {(True, status, outcome): 2}
    assert run.result["samples"]["cells"]["sync"][outcome]["injected"] == 2
    succeeded = run.result["account"]["sync"]["ended"]["ok"]
    assert lab.read("access.log").count("/sync") == succeeded + 2 * reaches_portal
    assert "lost" not in run.result["fleet"]


def test_an_outage_needs_no_control(lab):
    expect = ['count = { outcome = "connect_refused", at_least = 4 }', 'recovery = { after = "6s", within = "6s" }', ALL_OK]
    run = lab.run(scenario(expect, [fault('"refuse"', 'lasts = "2s"')]), *tokens(lab, lab.reference()), exits=1)
    assert run.verdicts == ["pass", "pass", "fail"]


def test_an_injected_delay_is_not_the_portals_latency(lab):
    latency = 'latency = { of = "response", endpoint = "sync", percentile = 100, at_most = "3s" }'
    steps = [fault('{ delay = "4s" }', "times = 1")]
    run = lab.run(scenario([latency, 'staleness = { at_most = "4s" }'], steps), *tokens(lab, lab.reference()), exits=1)
    assert run.verdicts == ["pass", "fail"]


@pytest.mark.parametrize(("optional", "exits"), [("", 5), ('optional = ["document", "operation", "release_key"]', 0)])
def test_steps_are_skipped_without_control(lab, optional, exits):
    text = scenario([ENROLLED, SAVED, CONVERGED], [SAVE], f"{DOCUMENT}\n{optional}", seconds=6)
    run = lab.run(text, *tokens(lab, lab.reference()), exits=exits)
    assert run.verdicts == ["pass", "skipped", "skipped"]
    assert "skipped step at 2s: operation `snapshot.save` for all clusters (needs --control)" in run.stderr
    assert "no agent ever received a document" in run.stderr


@pytest.mark.parametrize("method", ["POST", "GET"])
def test_a_failing_control_call_is_neither_a_pass_nor_the_portals_failure(lab, method):
    options = lab.reference().controlled
    options[-1] = lab.command_adapter.replace("cmd:", f"cmd:sed -u '/{method}/s/operations/broken/' | ")
    run = lab.run(scenario([ENROLLED, SAVED], [SAVE], 'optional = ["operation"]', seconds=6), *options, exits=5)
    assert run.verdicts == ["pass", "skipped"]
    assert "status 404: no such call" in run.verdict


@pytest.mark.parametrize(("command", "cause"), [("true", "the command exited"), ("yes", "log to stderr")])
def test_a_broken_adapter_is_reported_at_preflight(lab, command, cause):
    assert cause in lab.run(scenario([ENROLLED]), *lab.reference().target, f"--control=cmd:{command}", exits=4).verdict


def test_convergence_follows_the_portals_own_documents(lab):
    portal = lab.reference()
    options = [*tokens(lab, portal), "--release-key=release.pub"]
    lab.run(scenario([ENROLLED], seconds=3), *options, "--control", portal.control)
    expect = [CONVERGED, 'agents = { state = "converged", at_least = 1.0, from = "9s" }']
    assert lab.run(scenario(expect, top=""), *options).verdicts == ["pass", "pass"]


def test_adapter_tells_the_servers_of_earlier_runs_from_real_ones(lab):
    portal = lab.reference()

    def run(cluster, node, top, exits=0, **fields):
        [token] = control(portal.control, "POST", "/tokens", {"cluster_id": cluster, "node_name": node})["tokens"]
        lab.write("tokens.json", json.dumps(token | fields))
        text = scenario([ENROLLED], top=top, seconds=3)
        return lab.run(text, *portal.controlled, "--tokens=tokens.json", "--agents=1", exits=exits)

    run("test", "n1", top="")
    run("test", "n2", top=DOCUMENT)
    run("prod", "n1", top="", server_id=112_233_445)
    assert 'has the server "n1"' in run("prod", "n2", top=DOCUMENT, exits=4).verdict


def test_fresh_and_reused_tokens_enroll(lab):
    portal, text = lab.reference(), scenario([ENROLLED], seconds=3)
    for _ in range(2):
        options = tokens(lab, portal)
        lab.run(text, *options)
    lab.run(text, *options)
    assert lab.read("access.log").count("200 /agent/v1/enroll") == 12


def test_a_manager_gets_faults_and_sites(lab):
    mock = lab.mock("serve")
    steps = [fault("{ page = 502 }", "times = 1"), 'at = "5s", do.set_site = { services = 5 }']
    text = scenario([ENROLLED, CONVERGED], steps, top="", protocol="check-in")
    run = lab.run(text, "--manager", mock.manager_url, "--control", mock.lab_url)
    assert errors(run) == {(True, 502, "other_5xx"): 4}
    assert run.result["figures"]["convergence"]["reached"] == 8
    run = lab.run(scenario([CONVERGED], top="", seconds=7, protocol="check-in"), "--manager", mock.manager_url)
    assert run.result["figures"]["convergence"]["reached"] == 4


def test_client_options_pass_a_gateway(lab):
    request = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=loadgen -keyout client.key -out client.pem"
    subprocess.run(request.split(), cwd=lab.directory, check=True, capture_output=True)
    gateway = 'ssl_verify_client on; ssl_client_certificate client.pem; if ($http_x_gate != "open") { return 403; }'
    options = [*lab.reference("--nginx-directives", gateway).controlled, "--client-cert=client.pem", "--client-key=client.key"]
    assert "enroll HTTP 403" in lab.run(scenario([ENROLLED], seconds=3), *options, exits=1).stdout
    lab.run(scenario([ENROLLED], seconds=3), *options, "--header=X-Gate: open", "--source-address=127.0.9.1,127.0.9.2")
    accepted = [line.split() for line in lab.read("access.log").splitlines() if " 200 " in line]
    assert {(it[0], it[3][:9]) for it in accepted} == {("127.0.9.1", '"loadgen/'), ("127.0.9.2", '"loadgen/')}


def test_agents_connect_through_a_proxy(lab):
    portal, requests = lab.reference(), []
    port = int(portal.portal.rsplit(":")[-1])

    class Tunnel(socketserver.BaseRequestHandler):
        def handle(self):
            requests.append(self.request.recv(4096).decode().split()[:2])
            with socket.create_connection(("127.0.0.1", port)) as upstream:
                self.request.sendall(b"HTTP/1.1 200 OK\r\n\r\n")
                peers = {self.request: upstream, upstream: self.request}
                while data := (ready := select.select(list(peers), [], [])[0][0]).recv(65536):
                    peers[ready].sendall(data)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Tunnel) as proxy:
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        lab.run(scenario([ENROLLED], seconds=3), *portal.controlled, f"--proxy=http://127.0.0.1:{proxy.server_address[1]}")
        proxy.shutdown()
    # The preflight check and four agents.
    assert requests == [["CONNECT", f"127.0.0.1:{port}"]] * 5


def test_mock_portal_proxy_injects_faults(lab):
    portal = lab.reference()
    proxy = lab.mock("proxy", "--upstream", portal.portal, "--ca-file=cert.pem")
    for rule in [
        {"name": "lost", "fault": {"reset": "after"}, "when": {"endpoint": "enroll"}},
        {"name": "busy", "fault": {"page": 429}, "when": {"endpoint": "sync", "node": "nodes-2"}},
    ]:
        control(proxy.lab_url, "POST", "/faults", {**rule, "times": 1})
    run = lab.run(scenario([ENROLLED, CONVERGED, SAVED], [SAVE]), "--portal", proxy.agents_url, *portal.controlled[4:])
    assert errors(run) == {(False, None, "reset"): 4, (False, 429, "too_many_requests"): 1}
    assert lab.read("access.log").count("200 /agent/v1/enroll") == 8
    skew = lab.call("mock-portal", "fault", "add", "skew", "clock = { offset_ms = 90000 }", "--lab-url", proxy.lab_url)
    assert "portal_time_offset_ms = 90000" in skew.stderr
    token = lab.call("mock-portal", "token", "--cluster=c", "--node=n", "--lab-url", proxy.lab_url)
    assert "only the /faults calls" in token.stderr
