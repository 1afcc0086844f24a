"""Dialects that add and omit fields, against a strict FastAPI portal, the mock portal and the embedded portal."""

import json
import re
import sys
from pathlib import Path

import pytest
from test_conformance import FEW_SEQUENCES, check
from test_external import ALL_OK, ENROLLED, RESULTS, SAVE, SAVED, SKEW, SKEWED, fault, scenario
from test_probe import PASSED, probe

SOURCES = Path(__file__).parent.parent
FILE = SOURCES / "other-fields.toml"
DIALECT = f"--dialect={FILE}"
PATHS = FILE.read_text().split("[query.all]")[0]
# These tests are about the content of requests, so a slow machine has the whole run to apply the document.
CONVERGED = 'convergence = { share = 1.0, within = "18s" }'
ROTATE = 'at = "5s", do.operation = { kind = "agent.rotate_key" }'
ROTATED = 'operations = { kind = "agent.rotate_key", state = "succeeded", exactly = "all" }'

# Every new setting at once, on top of renames, another naming, a wrapper and another base path.
EVERYTHING = """
base_path = "/api"
field_naming = "camelCase"
body_time_format = "unix_milliseconds"
signed_string = "{method}\\n{path}\\n{query}\\n{timestamp}\\n{body_sha256}"
labels = { zone = "a/b c&d", cores = "4" }
paths = { enroll = "/{cluster_id}/{node_name}/join", sync = "/zones/{labels.zone}/agents/{agent_id}" }
query = { all = { zone = "{labels.zone}", at = "{time}" }, signed = { agent = "{agent_id}" } }
fields.sync_request = { "." = "data" }
add.all = { apiKey = "do-not-print-this-1", meta = { cores = "{labels.cores:number}", since = 2027-01-01, note = "{null}" } }
add.sync_request = { "data.protocol" = "v1", "data.addons[].node" = "{node_name}" }
omit.enroll_request = ["cluster_id", "node_name", "server_id", "boot_image_sha256"]
omit.sync_request = ["protocol", "k3s", "document.message"]
omit.events_request = ["events[].message", "events[].log_tail"]
"""


def fastapi(lab):
    ready = lab.start(sys.executable, SOURCES / "fastapi_portal.py", ".", "--port=0", "--control-port=0")
    return ["--portal", ready["portal"], "--control", ready["control"], "--release-key=release.pub"]


def mock(lab, dialect=DIALECT):
    ready = lab.mock("serve", dialect)
    return ["--portal", ready.agents_url, "--control", ready.lab_url, "--release-key=ready.json"]


def embedded(lab, dialect=DIALECT):
    return []


def everything(lab):
    lab.write("everything.toml", EVERYTHING)
    return "--dialect=everything.toml"


def with_referees(text):
    return text.replace("referees = []", "")


def test_probe_prints_the_lines_that_make_it_pass(lab):
    target = [*fastapi(lab), "--dialect=found.toml"]
    text = PATHS
    lab.write("found.toml", text)
    expected = [
        ["[add.enroll_request]", 'tenant = "VALUE"', 'region = "VALUE"', "[omit]", 'enroll_request = ["arch"]'],
        ["[add.sync_request]", 'tenant = "VALUE"', 'sent_at = "VALUE"', "[omit]", 'sync_request = ["boot.entry", "problems"]'],
        [],
    ]
    omitted = []
    for endpoint, body_lines in zip(["enroll", "sync", "manifest"], expected, strict=True):
        printed = probe(lab, *target, exits=1).stdout.split("tables that it has:\n")[1]
        lines = [line.split("#")[0].strip() for line in printed.splitlines() if line.startswith("  ")]
        assert lines == [*body_lines, f"[query.{endpoint}]", 'api-version = "VALUE"']
        omitted += [line for line in lines if "_request = " in line]
        text += "".join(f"{line}\n" for line in lines if line != "[omit]" and line not in omitted)
        text = text.replace('version = "VALUE"', 'version = "2027-01-01"').replace('at = "VALUE"', 'at = "{time}"')
        lab.write("found.toml", "\n".join([text, "[omit]", *omitted]))
    assert probe(lab, *target, exits=0).verdict == PASSED


def test_probe_does_not_guess_from_an_error_about_a_value(lab):
    lab.write("wrong.toml", FILE.read_text().replace('tenant = "acme"', "tenant = 7"))
    report = json.loads(probe(lab, *fastapi(lab), "--dialect=wrong.toml", "--json", exits=1).stdout)["probe"]
    assert "HTTP 422" in report["steps"][0]["detail"]
    assert report["dialect_lines"] == []


@pytest.mark.parametrize("target", [fastapi, mock, embedded])
def test_a_run_with_operations_passes(lab, target):
    text = with_referees(scenario([ENROLLED, CONVERGED, ALL_OK, SAVED, ROTATED, RESULTS], [SAVE, ROTATE], seconds=20))
    assert lab.run(text, *target(lab), DIALECT, "--shards=2").verdict.startswith("PASS")


@pytest.mark.parametrize("target", [mock, embedded])
def test_every_setting_at_once_passes_under_faults(lab, target):
    dialect = everything(lab)
    lost = fault('{ reset = "after" }', 'when = { endpoint = "enroll", population = "nodes" }, times = 1', at="0s")
    steps = [lost.replace('"f"', '"lost"'), SAVE, SKEW]
    text = with_referees(scenario([ENROLLED, CONVERGED, SAVED, RESULTS, SKEWED], steps, seconds=20))
    run = lab.run(text, *target(lab, dialect), dialect)
    assert run.verdict.startswith("PASS")
    assert "do-not-print" not in run.stdout + run.stderr + lab.read("out/result.json")


def test_the_proxy_passes_the_requests_on_unchanged(lab):
    target = fastapi(lab)
    target[1] = lab.mock("proxy", "--upstream", target[1], DIALECT).agents_url
    assert probe(lab, *target, DIALECT, exits=0).verdict == PASSED


def test_a_population_overrides_a_label(lab):
    region = 'S\u00e3o "Paulo" \\ {x}'
    lab.run(scenario([ENROLLED], seconds=6) + f"labels.region = '{region}'\n", *fastapi(lab), DIALECT)
    assert (lab.directory / "regions.log").read_text(encoding="utf-8").splitlines() == [region] * 4


@pytest.mark.parametrize("target", [mock, embedded])
def test_a_label_without_a_value_stops_the_run(lab, target):
    lab.write("no-label.toml", FILE.read_text().split("[labels]")[0])
    run = lab.run(scenario([ENROLLED]), *target(lab), "--dialect=no-label.toml", exits=2)
    assert re.search("population `nodes`.*{labels.region}.*under \\[labels\\]", run.stderr)


def test_conformance_passes_against_the_mock(lab):
    cases = json.loads(check(lab, *mock(lab), DIALECT, FEW_SEQUENCES, "--json", exits=0).stdout)["cases"]
    assert {case["status"] for case in cases} == {"pass"}


def test_conformance_skips_the_cases_that_need_an_omitted_field(lab):
    dialect = everything(lab)
    done = lab.call("loadgen", "conformance", "portal", *mock(lab, dialect), dialect, FEW_SEQUENCES, "--json")
    others = {case["id"]: case["status"] for case in json.loads(done.stdout)["cases"] if case["status"] != "pass"}
    assert others == dict.fromkeys(["token-cluster", "token-node", "token-image", "old-protocol"], "untested")
    assert "do-not-print" not in done.stdout + done.stderr


def test_conformance_reports_that_the_strict_portal_rejects_unknown_fields(lab):
    target = [*fastapi(lab), DIALECT]
    check(lab, *target, "--case=enroll,enroll-repeat,signature-body,signature-key,replay,manifest", exits=0)
    assert "HTTP 422" in check(lab, *target, "--case=unknown-field", exits=1).stdout
