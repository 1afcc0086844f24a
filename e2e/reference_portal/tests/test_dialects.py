"""Dialect files against portals with other wire formats: the Python variants, and the mock portal."""

import json
import subprocess
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest
from test_conformance import CASES, FEW_SEQUENCES, check
from test_external import ALL_OK, CONVERGED, ENROLLED, RESULTS, SAVE, SAVED, SKEW, SKEWED, control, fault, scenario

SOURCES = Path(__file__).parent.parent
DIALECT = f"--dialect={SOURCES / 'all-different.toml'}"


def variant(lab, *options):
    return [*lab.reference("--variant=all-different", *options).controlled, DIALECT]


def mock(lab, dialect=DIALECT):
    ready = lab.mock("serve", dialect)
    return ["--portal", ready.agents_url, "--control", ready.lab_url, "--release-key=ready.json", dialect]


def camel_hex(lab):
    return [*lab.reference("--variant=camel-hex").controlled, f"--dialect={SOURCES / 'camel-hex.toml'}"]


@pytest.mark.parametrize("target", [variant, camel_hex, mock])
def test_conformance_passes(lab, target):
    cases = json.loads(check(lab, *target(lab), FEW_SEQUENCES, "--json", exits=0).stdout)["cases"]
    assert {case["status"] for case in cases} == {"pass"}


@pytest.mark.parametrize("is_mock", [False, True])
def test_rfc_9421_signatures_pass(lab, is_mock):
    dialect = f"--dialect={SOURCES / 'rfc9421.toml'}"
    target = mock(lab, dialect) if is_mock else [*lab.reference("--variant=rfc9421").controlled, dialect]
    cases = [it for it in CASES if it.startswith(("sign", "skew", "replay", "rotate", "manifest")) and it != "replay-late"]
    check(lab, *target, "--case", ",".join(cases), exits=0)
    assert lab.run(scenario([CONVERGED, SAVED, SKEWED], [SAVE, SKEW]), *target).verdict.startswith("PASS")


def test_conformance_fails_without_the_dialect(lab):
    assert "1 failed" in check(lab, *variant(lab)[:-1], "--case=enroll", exits=1).stdout


@pytest.mark.parametrize(
    ("defect", "case"),
    [("IgnoresRevocation", "revoked"), ("WrongReleaseKey", "manifest"), ("AcceptsAnyClock", "skew-past")],
)
def test_conformance_detects_a_defect_in_the_variant(lab, defect, case):
    output = check(lab, *variant(lab, f"--defect={defect}"), "--case", case, exits=1).stdout
    assert "0 passed, 1 failed" in output


def test_a_run_detects_a_bare_secret_in_clear(lab):
    run = lab.run(scenario([ENROLLED]), *variant(lab, "--defect=ClearSecret"), exits=6)
    assert "sync.desired.secrets.hcloud_token" in run.stdout and "do-not-print-this" not in run.stdout + run.stderr


@pytest.mark.parametrize("target", [variant, mock])
def test_a_run_with_an_operation_and_clock_skew_passes(lab, target):
    text = scenario([CONVERGED, SAVED, RESULTS, SKEWED], [SAVE, SKEW]).replace("referees = []", "")
    assert lab.run(text, *target(lab), "--shards=2").verdict.startswith("PASS")


def test_a_426_updates_the_agents(lab):
    release = 'at = "2s", do.release = { version = "2026.12.1", agent_version = "1.5.0", floor = 13 }'
    too_old = fault('{ problem = { code = "protocol_too_old", release = "2026.12.1" } }', 'when.endpoint = "sync", times = 1')
    document = 'at = "8s", do.set_document = { release = "2026.12.1", agent_version = "1.5.0" }'
    expect = ['count = { outcome = "protocol_too_old", exactly = 4 }', 'updated = { to = "1.5.0", exactly = "all" }']
    assert set(lab.run(scenario(expect, [release, too_old, document], seconds=16), *variant(lab)).verdicts) == {"pass"}


@pytest.mark.parametrize("target", [variant, mock])
@pytest.mark.parametrize(
    ("kind", "converged"),
    [
        ('{ document = "clear_secret" }', "at_most = 0"),
        ('{ manifest = "tampered" }', "at_most = 0"),
        ('{ operation = "weak_key" }', "at_least = 1.0"),
    ],
)
def test_content_faults_reach_the_agents_and_are_not_blamed_on_the_portal(lab, target, kind, converged):
    expect = [ALL_OK, f'agents = {{ state = "converged", {converged}, from = "8s" }}']
    run = lab.run(scenario(expect, [fault(kind, at="0s")], seconds=10), *target(lab))
    assert run.verdicts == ["pass", "pass"]
    assert run.result["timeline"][0]["became"]["done"]["struck"] >= 4
    responses = run.result["fleet"]["responses"]
    assert (responses["violations"], responses["unknown_fields"]) == ({}, [])


def test_the_proxy_injects_faults_in_the_dialect(lab):
    portal = lab.reference("--variant=all-different")
    proxy = lab.mock("proxy", "--upstream", portal.portal, "--ca-file=cert.pem", DIALECT)
    control(proxy.lab_url, "POST", "/faults", {"name": "clear", "fault": {"document": "clear_secret"}})
    target = ["--portal", proxy.agents_url, "--control", portal.control, "--release-key=release.pub", DIALECT]
    assert "sync.desired.secrets.hcloud_token" in lab.run(scenario([ENROLLED]), *target, exits=6).stdout


class NodeServices(BaseHTTPRequestHandler):
    """The metadata service, and a Kubernetes API that is ready and stores nothing."""

    def do_GET(self):
        version = dict.fromkeys(["major", "minor", "gitCommit", "gitTreeState", "buildDate", "goVersion", "compiler"], "1")
        version.update(gitVersion="v1.34.1+k3s1", platform="linux/amd64")
        body = {"/id": "42", "/readyz": "ok", "/version": json.dumps(version)}.get(self.path.partition("?")[0], "")
        self.reply(200 if body else 404, body or '{"status": "Failure", "reason": "NotFound", "code": 404}')

    def do_PATCH(self):
        self.reply(200, self.rfile.read(int(self.headers["Content-Length"])).decode())

    do_POST = do_PUT = do_PATCH

    def reply(self, status, body):
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body.encode())


def test_a_real_agent_enrolls_and_syncs(lab):
    portal = lab.reference("--variant=all-different")
    token = control(portal.control, "POST", "/tokens", {"cluster_id": "c-1", "node_name": "n-1"})["tokens"][0]["token"]
    services = ThreadingHTTPServer(("127.0.0.1", 0), NodeServices)
    threading.Thread(target=services.serve_forever, daemon=True).start()
    (lab.directory / "node/etc/pbx-agent").mkdir(parents=True)
    lab.write("node/etc/pbx-agent/ca.pem", lab.read("cert.pem"))
    config = {
        "portal": portal.portal,
        "ca_file": "/etc/pbx-agent/ca.pem",
        "metadata_url": f"http://127.0.0.1:{services.server_port}/id",
        "cluster_id": "c-1",
        "node_name": "n-1",
        "enrollment_token": token,
    }
    lab.write("node/etc/pbx-agent/config.yaml", "".join(f"{key}: '{value}'\n" for key, value in config.items()))
    # The agent syncs only once the Kubernetes API is ready.
    k3s = lab.directory / "node/etc/rancher/k3s"
    k3s.mkdir(parents=True)
    kubeconfig = {
        "current-context": "it",
        "clusters": [{"name": "it", "cluster": {"server": f"http://127.0.0.1:{services.server_port}"}}],
        "contexts": [{"name": "it", "context": {"cluster": "it", "user": "it"}}],
        "users": [{"name": "it", "user": {}}],
    }
    (k3s / "k3s.yaml").write_text(json.dumps(kubeconfig))
    command = [lab.binaries / "pbx-agent", f"--root={lab.directory / 'node'}"]
    agent = subprocess.Popen([*command, "run", DIALECT])
    try:
        deadline = time.monotonic() + 120
        while not json.loads(subprocess.run([*command, "status"], capture_output=True).stdout or "{}").get("last_sync"):
            assert agent.poll() is None and time.monotonic() < deadline
            time.sleep(0.2)
    finally:
        agent.terminate()
        agent.wait(timeout=30)
        services.shutdown()
    written = "".join(path.read_text() for path in k3s.rglob("*") if path.is_file())
    assert "made-up-server-" in written and "etcd-s3-config-secret" in written
    assert "201 /api/v2/fleet/nodes" in lab.read("access.log") and "200 /api/v2/fleet/heartbeat" in lab.read("access.log")
