"""The comparison with the model, on defects for which no case was written."""

import json
import re
import shlex
import signal
import sqlite3
import subprocess
import sys
import time

import pytest
from test_conformance import FEW_SEQUENCES, check, edited_portal
from test_evidence import SOURCES, declare, variant

FAILED_THEN_SYNC = "--steps=queue.a1.0,queue.a1.0,fail.a1.0,sync.a1.0"
QUICK = ["--max-lag=1s", "--no-restart"]


@pytest.mark.parametrize(
    ("defect", "case", "step", "cause"),
    [
        ("RandomQueueOrder", "model-operations", "queue operation 2", "out of order"),
        ("FailureBlocksQueue", "model-operations", "ending in `failed`", "no operation"),
        ("UnsupportedBlocksQueue", "model-operations", "ending in `unsupported`", "no operation"),
        ("ReusesConsent", "model-consent", "with consent", "a consent, although none was given"),
        ("ManglesSecrets", "model-documents", '"$$"', "has another value"),
    ],
)
def test_a_difference_is_shrunk_and_replayed(lab, defect, case, step, cause):
    # The random order is right throughout the first sequence once in 960 checks.
    sequences = "--sequences=3" if defect == "RandomQueueOrder" else FEW_SEQUENCES
    options = ["--case", case, sequences, *QUICK, "--header=X-Request-Id: {request_id}", "--json"]
    [row] = json.loads(check(lab, *variant(lab, defect), *options, exits=1).stdout)["cases"]
    assert cause in row["finding"]["received"]
    assert len(row["steps"]) <= 12 and step in "\n".join(row["steps"])

    har, page = lab.read(row["evidence"]), lab.read("conformance-evidence/conformance.html")
    last = json.loads(har)["log"]["entries"][-1]
    assert last["_offending"] and last["request"]["url"].endswith("/sync") and last["_requestId"] in page
    assert "canary" not in har + page and "made-up" not in har + page

    # The random order is right in half of the attempts.
    attempts = (lab.call(*shlex.split(row["repeat"])) for _ in range(30 if defect == "RandomQueueOrder" else 1))
    [again] = json.loads(next(it for it in attempts if it.returncode == 1).stdout)["cases"]
    assert (again["steps"], again["repeat"]) == (row["steps"], row["repeat"])


def test_replayed_steps_pass_once_the_portal_is_right(lab):
    check(lab, *lab.reference().controlled, "--case=model-operations", FAILED_THEN_SYNC, exits=0)


def test_a_declared_failure_is_counted(lab):
    declaration = declare(lab, '[[expected_failure]]\ncase = "model-operations"\nreason = "Known."')
    options = ["--case=sync,model-operations", FAILED_THEN_SYNC, "--max-lag=1s", declaration]
    output = check(lab, *variant(lab, "FailureBlocksQueue"), *options, exits=0).stdout
    assert "xfail" in output and "1 expected failure (model-operations)" in output
    assert "remove the declaration" in check(lab, *lab.reference().controlled, *options, exits=0).stdout


def test_a_shared_secret_is_declared_as_for_a_run(lab):
    target, field = [*variant(lab, "SharedRegistrySecret"), "--case=secret-owners"], "addons.registry.secret_options.pull"
    assert f"received: {field} was also sent" in check(lab, *target, exits=1).stdout
    declaration = declare(lab, f'[[shared_secret]]\nfield = "{field}"\nreason = "One registry."')
    assert f"1 declared shared secret ({field})" in check(lab, *target, declaration, exits=0).stdout


def test_a_503_is_retried(lab):
    check(lab, *variant(lab, "Occasional503"), "--case=enroll,token-cluster,model", FEW_SEQUENCES, *QUICK, exits=0)


def test_a_portal_that_sheds_load_is_tested(lab):
    """nginx rejects requests above its limit with 503, unless it is told otherwise."""
    limit = "limit_req_zone $server_port zone=all:1m rate=20r/s; limit_req zone=all burst=2 nodelay;"
    target = edited_portal(lab, "access_log access.log", f"{limit} access_log limited.log").controlled
    check(lab, *target, "--case=token-race,rotate-race,replay,model-documents", "--sequences=4", *QUICK, exits=0)
    assert " 503 " in lab.read("limited.log")


def test_a_second_check_finds_a_cached_404_again(lab):
    ready = lab.start(
        sys.executable, SOURCES / "held_out_defects.py", ".", "--port=0", "--control-port=0", "--defect=CachesMissingRelease"
    )
    target = ["--portal", ready["portal"], "--ca-file=cert.pem", "--release-key=release.pub", "--control", ready["control"]]
    for _ in range(2):
        [row] = failures(check(lab, *target, "--case=model-releases", "--sequences=2", *QUICK, "--json", exits=1))
        assert "HTTP 404" in row["finding"]["received"] and "--steps" in row["repeat"]
    assert lab.call(*shlex.split(row["repeat"])).returncode == 1


def failures(done):
    return [it for it in json.loads(done.stdout)["cases"] if it["status"] == "fail"]


def test_a_503_for_one_input_fails(lab):
    target = lab.reference("--defect=RejectsLongMessages").controlled
    [row] = failures(check(lab, *target, "--case=model-events", FEW_SEQUENCES, *QUICK, "--json", exits=1))
    assert re.search(r"POST /agent/v1/operations/op_\w+/events", row["finding"]["expected"])
    assert "value too long for the column" in row["finding"]["received"]
    assert len(row["steps"]) <= 8 and "long values" in row["steps"][-1] and "--steps" in row["repeat"]
    assert json.loads(lab.read(row["evidence"]))["log"]["entries"][-1]["response"]["status"] == 503


def test_an_outage_is_untested(lab):
    target = lab.reference("--nginx-directives=location ~ /enroll$ { return 503; }").controlled
    assert "0 failed, 2 untested" in check(lab, *target, "--case=enroll,model-events", "--sequences=1", exits=5).stdout


def test_a_revocation_by_name_is_one_failure_that_replays(lab):
    target = lab.reference("--defect=RevokesByName").controlled
    [row] = failures(check(lab, *target, "--case=model", FEW_SEQUENCES, *QUICK, "--json", exits=1))
    assert any(step.startswith("revoke ") for step in row["steps"]) and not row["other_findings"]
    assert "--steps" in row["repeat"] and lab.call(*shlex.split(row["repeat"])).returncode == 1


def test_records_are_compared_directly_after_a_restart(lab):
    target = lab.reference("--defect=RequeuesAtStart").controlled
    options = [*target, "--case=model-storage", "--max-lag=1s", "--steps=queue.a1.0,progress.a1.0,restart.a1.0"]
    assert "restart the portal" in check(lab, *options, exits=1).stdout
    assert "do not allow the step restart" in check(lab, *options, "--no-restart", exits=5).stdout


def test_a_search_that_is_cut_short_does_not_pass(lab):
    options = ["--case=model-consent", "--max-rate=10", "--time-limit=1s", "--sequences=2"]
    output = check(lab, *variant(lab, "ReusesConsent"), *options, exits=5).stdout
    assert "the search reached --time-limit" in output and "the model covered 0 %" in output.splitlines()[-1]


def test_a_rate_limit_slows_the_search_without_changing_it(lab):
    options = ["--case=token-race,replay,model-documents", "--sequences=1", *QUICK, "--json"]
    fast = json.loads(check(lab, *lab.reference().controlled, *options, exits=0).stdout)
    limit = "limit_req_zone $server_port zone=all:1m rate=20r/s; limit_req zone=all burst=20 nodelay; limit_req_status 429;"
    target = edited_portal(lab, "access_log access.log", f"{limit} access_log limited.log").controlled
    assert json.loads(check(lab, *target, *options, exits=0).stdout)["coverage"] == fast["coverage"]
    log = lab.read("limited.log")
    assert log.count(" 429 ") < len(log.splitlines()) / 4


def test_max_rate_spaces_requests(lab):
    target, started = lab.reference().controlled, time.monotonic()
    check(lab, *target, "--case=replay", "--max-rate=10", exits=0)
    assert time.monotonic() - started > 2.4  # The case sends 24 replays.


def test_all_differences_are_listed(lab):
    target = lab.reference("--defect=ChangesTwoFields").controlled
    [row] = failures(check(lab, *target, "--case=model-documents", "--sequences=1", *QUICK, "--json", exits=1))
    found = [row, *row["other_findings"]]
    fields = sorted(it["finding"]["received"].split()[0] for it in found)
    assert fields == ["host.snapshot_retention", "maintenance_window.start"]
    assert all("--steps" in it["repeat"] and lab.read(it["evidence"]) for it in found)


def test_an_interrupt_reports_the_differences_and_cleans_up(lab):
    target = lab.reference("--defect=ChangesTwoFields", "--clean-up").controlled
    command = [lab.binaries / "loadgen", "conformance", "portal", *target, "--case=model", "--sequences=8", "--max-rate=50"]
    with subprocess.Popen(command, cwd=lab.directory, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        next(line for line in process.stderr if "2 differences" in line)
        process.send_signal(signal.SIGINT)
        output, _ = process.communicate(timeout=120)
    assert process.returncode == 130 and output.splitlines()[-1].startswith("ABORTED")
    assert "maintenance_window.start has another value" in output
    assert sqlite3.connect(lab.directory / "portal.db").execute("SELECT count(*) FROM tokens").fetchone() == (0,)


@pytest.mark.parametrize(("condition", "exits"), [('not token["agent"]', 0), ("True", 1), ("False", 1)])
def test_only_an_unused_token_expires(lab, condition, exits):
    token = "f\"{int(__import__('time').time()) + body.get('expires_in_seconds', 999)}_{secrets.token_urlsafe(24)}\""
    expiry = f"""if {condition} and time.time() > int(token["token"].split("_")[0]):
            raise Problem(401, "token_expired", "too late")
        used_with = json"""
    edits = {"secrets.token_urlsafe(24)": token, '"revoke", "report"': '"revoke", "report", "expiry"'}
    target = edited_portal(lab, "used_with = json", expiry, edits).controlled
    output = check(lab, *target, "--case=model-enrollment", "--steps=expire.a1.0,sync.a5.0", exits=exits).stdout
    assert ("token_expired" in output) == bool(exits)


def test_the_adapter_document_has_nothing_that_breaks_generated_servers():
    document = json.loads((SOURCES / "../../docs/openapi/adapter.json").read_text())
    assert {status for path in document["paths"].values() for it in path.values() for status in it["responses"]} == {"200"}
    assert all("type" in schema for schema in document["components"]["schemas"].values())
