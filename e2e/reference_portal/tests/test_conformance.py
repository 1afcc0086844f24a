"""`loadgen conformance portal` against correct portals, and against one wrong portal per case."""

import json
import shlex
from pathlib import Path
from xml.etree import ElementTree

import pytest

# For each case, an edit to the reference portal's source that it must detect.
EDITS = {
    "enroll": ("if token is None:", "if token:"),
    "enroll-repeat": ("not in (None, used_with)", "is not None"),
    "enroll-sealed": (', "agent_token"}', "}"),
    "enroll-shape": ('"manifests": []', '"manifests": 0'),
    "token-unknown": ('401, "invalid_token"', '500, "internal"'),
    "token-reuse": ('("signing_key", "sealing_key", "server_id")', '("signing_key", "server_id")'),
    "token-cluster": ('(request["cluster_id"],', '(token["cluster"],'),
    "token-node": ('request["node_name"])', 'token["node"])'),
    "token-image": ('if token["image"] not', 'if False and token["image"] not'),
    "weak-signing-key": ("not crypto_core_ed25519_is_valid_point", "not bool"),
    "weak-sealing-key": ('raise Problem(400, "invalid_key", "the sealing key is weak") from None', "pass"),
    "key-conflict": ('409, "conflict"', '401, "invalid_token"'),
    "sync": ("[method, path, at,", "[method, at,"),
    "document-sealed": (', "secret_options"}', "}"),
    "document-shape": ('"generation": row["generation"]', '"generation": str(row["generation"])'),
    "document-generation": ("previous[0] + 1", "previous[0]"),
    "manifest": ('f"DSSEv1 ', 'f"DSSEv2 '),
    "manifest-signature": ("  sender()\n", "  pass\n"),
    "manifest-unknown": ('404, "not_found", f"release', '500, "internal", f"release'),
    "revoked": ('if agent["revoked"]', "if False"),
    "revoked-order": ('message = "', 'self.check_revocation(agent); message = "'),
    "revoked-token": ('AND revoked"', 'AND 0"'),
    "operation": ("IN ('queued', 'running')", "= 'running'"),
    "operation-sealed": ('seal(json.loads(row["request"]), agent["sealing_key"])', 'json.loads(row["request"])'),
    "operation-serial": ("ORDER BY rowid", "ORDER BY rowid DESC"),
    "operation-repeat": ("IN ('queued', 'running')", "= 'queued'"),
    "operation-target": ('row["target"] == agent["node"]', "True"),
    "events-signature": ("self.events(sender()", "self.events(self.one('SELECT * FROM agents')"),
    "events-other-agent": ("AND target = ?", "AND ? NOT NULL"),
    "events-gap": ("== accepted + 1", "> accepted"),
    "events-repeat": ("== accepted + 1", "<= accepted + 1"),
    "rotate": ("uses_next_key = ", "uses_next_key = False and "),
    "rotate-signature": ("self.rotate(sender()", "self.rotate(self.one('SELECT * FROM agents')"),
    "rotate-sealed": (" sealing_key = next_sealing_key,", ""),
    "rotate-overlap": ("SET next_signing_key = ?", "SET signing_key = ?"),
    "rotate-retire": ("self.promote_key(agent) if", "agent if"),
    "rotate-repeat": ('if new != agent["signing_key"]', "if True"),
    "rotate-proof": ("if not verifies(new,", "if False and verifies(new,"),
    "rotate-bad-key": ('signing_key = ?", new)', 'id = ?", new)'),
    "size-allowed": ("client_max_body_size 256k", "client_max_body_size 100k"),
    "size-limit": ("client_max_body_size 256k", "client_max_body_size 1m"),
    "size-error": ("error_page 413 @too_large;", ""),
    "error-shape": ('else "application/problem+json"', 'else "text/html"'),
    "unknown-path": ('404, "not_found", "no such endpoint"', '401, "revoked", ""'),
    "method": ('405, "method_not_allowed"', '404, "not_found"'),
    "content-type": ("headers.get_content_type()", 'headers["Content-Type"]'),
    "query": ('if "?" in path', "if False"),
    "unknown-field": ("or depth(request)", "or len(request) > 17 or depth(request)"),
    "duplicate-field": (", object_pairs_hook=unique_fields", ""),
    "json-depth": ("> 32", "> 33"),
    "report-shape": ('report["leader"]', 'report.get("leader")'),
    "old-protocol": (", release=RELEASE", ""),
    "signature-missing": ("self.sync(sender()", "self.sync(self.one('SELECT * FROM agents')"),
    "signature-key": ("if not uses_next_key and", "if False and"),
    "signature-body": ("sha256(body)", "sha256(body.strip())"),
    "signature-route": ("if not uses_next_key and", "if False and"),
    "signature-time": ("if not uses_next_key and", "if False and"),
    "signature-strict": (
        "b64decode(signature, validate=True)",
        "(s := b64decode(signature))[:32] + __import__('nacl').bindings.crypto_core_ed25519_scalar_reduce(s[32:] + bytes(32))",
    ),
    "signature-headers": ("len(value) != 1", "not value"),
    "signature-order": ('message = "', 'self.check_clock(int(at)); message = "'),
    "unknown-agent": ('401, "unknown_agent"', '404, "not_found"'),
    "skew-allowed": ("> 60:", "> 30:"),
    "skew-boundary": ("> 60:", "> 61:"),
    "skew-past": ("abs(at - ", "(at - "),
    "skew-future": ("abs(at - ", "-(at - "),
    "skew-time": (", portal_time=timestamp()", ""),
    "skew-epoch": ("any(len(value) != 1", "any(len(value) != 1 or len(value[0]) < 10"),
    "replay": ("WHERE signature = ?", "WHERE signature = ? AND 0"),
    "replay-late": ("- 122", "- 60"),
    "replay-spelling": ("b64decode(signature).hex()", "signature"),
}

# The other cases, each with the class in defects.py that it must detect and the cause that it must name.
DEFECTS = {
    "document-content": ("DropsAddons", "addons.cert-manager is missing"),
    "document-update": ("OldContent", "has another value"),
    "document-cluster": ("OtherClustersSecrets", "secrets.s3.secret_key has another value"),
    "enroll-cluster": ("OtherClustersEnrollment", "secrets.hcloud_token has a value that was removed, or set for"),
    "document-order": ("LaggingReplica", "expected: generation 2 or higher"),
    "manifest-content": ("ChangesManifests", "addons.cert-manager is missing"),
    "operation-content": ("ChangesParameters", "params.bucket has another value"),
    "operation-cluster": ("OffersToEveryCluster", "of another cluster"),
    "events-stored": ("DropsProgress", "events has 1 items instead of"),
    "result-stored": ("DropsResults", "result is missing"),
    "secret-owners": ("SharedJoinToken", "k3s.agent_token was also sent to cluster clu_conformance-"),
    "join-token": ("JoinTokenPerServer", "other tokens for the second server"),
    "document-removal": ("MergesOptions", "was removed, but is still set"),
    "operation-added": ("AddsForce", "params.force was added"),
    "revoked-endpoints": ("RevokesOnlySyncs", "HTTP 401 for GET /agent/v1/releases/"),
    "report-text": ("StoresLatin1", "document.message has another value"),
    "events-text": ("TruncatesEventText", "message has another value"),
    "portal-time": ("LocalPortalTime", "check its time zone"),
    "token-race": ("RacesOnTokens", "HTTP 200 for one of 6 simultaneous requests"),
    "enroll-race": ("RacesOnIdentities", "expected: one agent_id"),
    "replay-race": ("RacesOnSignatures", "HTTP 200 for one of 6 simultaneous requests"),
    "rotate-race": ("SyncUndoesRotation", "HTTP 401 bad_signature"),
}
# The defects that the model finds, each with its case and the steps that show it. Replaying is much quicker than searching.
STEPS = {
    "document-cluster": ("model-documents", "document.b1.0,document.a1.182340,sync.a1.229060"),
    "document-content": ("model-documents", "document.a1.238340,sync.a1.613760"),
    "document-generation": ("model-documents", "document.a1.238340,document.a1.292840"),
    "document-removal": ("model-documents", "document.a1.182340,sync.a1.0,document.a1.436860,sync.a1.235740"),
    "document-update": ("model-documents", "document.a1.238340,sync.a1.613760,document.a1.292840,sync.a1.539840"),
    "enroll-cluster": ("model-enrollment", "document.b1.0,enroll.a1.681700"),
    "events-gap": ("model-events", "queue.a1.0,gap.a1.0"),
    "events-other-agent": ("model-events", "queue.a1.0,sync.a1.0,misdirect.a2.0"),
    "events-repeat": ("model-events", "queue.a1.0,finish.a1.0,resend.a1.0"),
    "events-stored": ("model-storage", "queue.a1.0,progress.a1.20,inspect.a1.0"),
    "events-text": ("model-storage", "queue.a1.0,finish.a1.4,inspect.a1.0"),
    "manifest-content": ("model-releases", "manifest.a1.20"),
    "operation": ("model-operations", "queue.a1.0,sync.a1.0"),
    "operation-added": ("model-operations", "queue.a1.160,queue.a1.420,queue.a1.680,finish.a1.0,finish.a1.0,finish.a1.0"),
    "operation-cluster": ("model-operations", "queue.b1.0,sync.a1.0"),
    "operation-content": ("model-operations", "queue.a1.120,sync.a1.0"),
    "operation-repeat": ("model-operations", "queue.a1.0,progress.a1.0,sync.a1.0"),
    "operation-sealed": ("model-sealed", "queue.a1.120,sync.a1.0"),
    "operation-serial": ("model-serial", "queue.a1.0,sync.a1.0,queue.a1.20,sync.a1.0"),
    "operation-target": ("model-operations", "queue.a2.0,sync.a1.0"),
    "result-stored": ("model-storage", "queue.a1.0,finish.a1.0,inspect.a1.0"),
    "revoked-order": ("model-revocation", "revoke.b1.839380,rotate.b1.369980.471"),
    "revoked-token": ("model-revocation", "revoke.b1.839380,enroll.b1.588880"),
}
CASES = [name for name in [*EDITS, *DEFECTS] if name not in STEPS]
# A sample of the search, for portals that other tests check in full.
FEW_SEQUENCES = "--sequences=1"


def check(lab, *options, exits):
    done = lab.call("loadgen", "conformance", "portal", *options)
    assert done.returncode == exits
    return done


def selection(name):
    case, steps = STEPS.get(name, (name, None))
    return ["--case", case, "--max-lag=1s", *(["--steps", steps] if steps else [])]


def edited_portal(lab, old, new, more=()):
    paths = Path(__file__).parent.parent.glob("*.py")
    other_portals = ("_defects", "slow_portal", "fastapi_portal", "replicas")
    sources = {path.name: path.read_text() for path in paths if not path.stem.endswith(other_portals)}
    for before, after in {old: new, **dict(more)}.items():
        assert sum(text.count(before) for text in sources.values()) == 1
        sources = {name: text.replace(before, after) for name, text in sources.items()}
    for name, text in sources.items():
        lab.write(name, text)
    return lab.reference(sources=lab.directory)


def test_the_reference_portal_passes(lab):
    result = json.loads(check(lab, *lab.reference("--workers=3", "--clean-up").controlled, "--json", exits=0).stdout)
    cases = result["cases"]
    assert "the model covered 100 %" in result["reason"] and "restarts" not in result["not_covered"]
    assert {case["status"] for case in cases} == {"pass"}
    untried = {case["id"] for case in cases} - set(CASES)
    assert len(untried) == 13 and all(case.startswith("model-") for case in untried)
    assert not (lab.directory / "conformance-evidence").exists()


def test_the_mock_passes_with_a_dialect(lab):
    lab.write("dialect.toml", 'base_path = "/v9"\nheader_signature = "X-Sig"\nmember_code = "error"')
    mock = lab.mock("serve", "--dialect=dialect.toml")
    target = ["--portal", mock.agents_url, "--control", mock.lab_url, "--release-key=ready.json", "--dialect=dialect.toml"]
    assert "PASS 82 passed" in check(lab, *target, FEW_SEQUENCES, exits=0).stdout


@pytest.mark.parametrize("case", EDITS)
def test_a_wrong_portal_fails_its_case(lab, case):
    done = check(lab, *edited_portal(lab, *EDITS[case]).controlled, *selection(case), exits=1)
    assert "0 passed, 1 failed, 0 untested" in done.stdout
    assert "made-up" not in done.stdout and "canary" not in done.stdout


@pytest.mark.parametrize("case", DEFECTS)
def test_a_defect_fails_its_case_with_the_cause(lab, case):
    defect, cause = DEFECTS[case]
    output = check(lab, *lab.reference("--defect", defect).controlled, *selection(case), exits=1).stdout
    assert cause in output and "canary" not in output


@pytest.mark.parametrize(
    ("defect", "sequential"),
    [("RacesOnTokens", "token-reuse,enroll-repeat"), ("RacesOnSignatures", "replay"), ("SyncUndoesRotation", "rotate")],
)
def test_a_race_passes_the_sequential_cases(lab, defect, sequential):
    check(lab, *lab.reference("--defect", defect).controlled, "--case", sequential, exits=0)


@pytest.mark.parametrize(
    ("defect", "case", "cause"),
    [
        ("CachesRevocation", "revoked", "HTTP 200 on connection 2; do all instances share this state?"),
        ("OtherTenantsAddon", "secret-owners", "secret_options.key was also sent to cluster"),
        ("LeaksInExtraField", "secret-owners", "sync.debug.join has a secret of cluster"),
    ],
)
def test_a_defect_behind_three_workers_fails(lab, defect, case, cause):
    output = check(lab, *lab.reference("--workers=3", "--defect", defect).controlled, *selection(case), exits=1).stdout
    assert cause in output and "made-up" not in output


def test_a_replica_may_lag(lab):
    lag = """seen = self.__dict__.setdefault(agent["id"], [(0, None)])
        seen.append((time.time(), row))
        row = [old for at, old in seen if at < time.time() - 1.5][-1]
        desired = row and"""
    options = [
        "--case=model-documents,document-order,rotate-sealed",
        "--steps=document.a1.0" + ",sync.a1.0" * 2,
        "--junit=junit.xml",
    ]
    check(lab, *edited_portal(lab, "desired = row and", lag).controlled, *options, exits=0)
    assert all(float(it.get("time")) > 1 for it in ElementTree.fromstring(lab.read("junit.xml")).iter("testcase"))


def test_the_steps_for_the_defects_pass_on_a_correct_portal(lab):
    cases, steps = zip(*STEPS.values(), strict=True)
    check(lab, *lab.reference().controlled, "--case", ",".join(sorted(set(cases))), "--steps", ",".join(steps), exits=0)


def test_a_forgotten_operation_fails(lab):
    target = lab.reference("--defect=ForgetsOperations").controlled
    steps = "--steps=queue.a2.159160,inspect.a2.126740,finish.a1.422720,inspect.a2.126740"
    output = check(lab, *target, "--case=model-storage", "--max-lag=1s", steps, exits=1).stdout
    assert "the portal forgot it" in output


def test_a_failure_can_be_repeated_and_shows_no_credentials(lab):
    target = edited_portal(lab, *EDITS["replay"]).controlled
    output = check(lab, *target, "--case=sync,replay", "--junit=junit.xml", exits=1).stdout
    assert "expected: HTTP 400 replayed for POST /agent/v1/sync" in output and "received: HTTP 200" in output
    assert len(ElementTree.fromstring(lab.read("junit.xml")).findall(".//failure")) == 1
    repeat = shlex.split(output.split("repeat:")[1].splitlines()[0])
    assert "0 passed, 1 failed" in lab.call(*repeat).stdout
    assert "hunter22" not in check(lab, *target, "--case=replay", "--header=X-Key: hunter22", exits=1).stdout


def test_a_portal_that_rejects_everything_passes_no_rejection_case(lab):
    target = edited_portal(lab, *EDITS["sync"]).controlled
    assert "0 passed, 0 failed, 3 untested" in check(lab, *target, "--case=signature-key,size-limit,revoked", exits=5).stdout


def test_missing_capabilities_and_used_tokens_leave_cases_untested(lab):
    mock = lab.mock("serve")
    lab.write("tokens", lab.call("mock-portal", "token", "--lab-url", mock.lab_url, "--cluster=c", "--node=n").stdout)
    target = ["--portal", mock.agents_url, "--tokens=tokens", "--case=replay,revoked,manifest"]
    output = check(lab, *target, exits=5).stdout
    assert "needs --control" in output and "needs --release-key" in output and "1 passed" in output
    assert "fresh tokens" in check(lab, *target, exits=5).stdout


def test_a_remote_target_needs_confirmation(lab):
    assert "--i-own-this-target" in check(lab, "--portal=https://portal.invalid", "--tokens=missing", exits=2).stderr
