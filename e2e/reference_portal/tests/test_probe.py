"""`loadgen probe` against portals whose dialect it knows, can find, and cannot find."""

import json
import re
from pathlib import Path

import pytest
from test_conformance import FEW_SEQUENCES, check, edited_portal
from test_external import ALL_OK, CONVERGED, ENROLLED, RESULTS, SAVE, SAVED, control, scenario

try:
    import tomllib
except ModuleNotFoundError:  # On Python 3.10, pytest depends on tomli.
    import tomli as tomllib

SOURCES = Path(__file__).parent.parent
PROPOSAL = "proposed-dialect.toml"
PASSED = "PASS enroll, sync, manifest passed"
FOUND = "FOUND the portal has another dialect; with the proposed one, enroll, sync, manifest passed"


def probe(lab, *options, exits):
    done = lab.call("loadgen", "probe", *options)
    assert done.returncode == exits
    done.verdict = done.stdout.splitlines()[-1] if done.stdout else ""
    done.requests = len(re.findall(r"^\d+\. ", done.stdout, re.MULTILINE))
    assert not re.search("made-up|canary|do-not-print|[\x00-\x09\x0b-\x1f\x7f-\x9f]", done.stdout + done.stderr)
    return done


def proposal(lab):
    return tomllib.loads(lab.read(PROPOSAL)) if (lab.directory / PROPOSAL).exists() else None


def mock(lab, dialect=""):
    lab.write("mock.toml", dialect)
    ready = lab.mock("serve", "--dialect=mock.toml")
    return ["--portal", ready.agents_url, "--control", ready.lab_url, "--release-key=ready.json"]


def token(lab, portal):
    made = control(portal.control, "POST", "/tokens", {"cluster_id": "c1", "node_name": "n1"})["tokens"][0]
    lab.write("tokens", json.dumps(made))
    return made["token"]


@pytest.mark.parametrize("target", [lambda lab: lab.reference().controlled, mock], ids=["reference", "mock"])
def test_the_default_dialect_passes_in_three_requests(lab, target):
    done = probe(lab, *target(lab), exits=0)
    assert (done.verdict, done.requests, proposal(lab)) == (PASSED, 3, None)
    at = re.search(r"Pbx-Timestamp: (\d+)", done.stdout)[1]
    assert re.search(rf'signed string: "POST\\n/agent/v1/sync\\n{at}\\n[0-9a-f]{{64}}"', done.stdout)


def test_the_camel_case_and_hex_dialect_is_found_and_works(lab):
    target = lab.reference("--variant=camel-hex").controlled
    done = probe(lab, *target, exits=1)
    assert (done.verdict, done.requests) == (f"{FOUND}; use --dialect {PROPOSAL}", 5)
    assert 'signature_encoding is "hex", not "base64"' in done.stdout
    assert proposal(lab) == {"field_naming": "camelCase", "signature_encoding": "hex"}
    target.append(f"--dialect={PROPOSAL}")
    assert probe(lab, *target, exits=0).verdict == PASSED
    lab.run(scenario([ENROLLED, ALL_OK, CONVERGED, SAVED, RESULTS], [SAVE]), *target)
    check(lab, *target, FEW_SEQUENCES, exits=0)


@pytest.mark.parametrize(
    "dialect",
    [
        r'signed_string = "{timestamp}\n{method}\n{path}\n{body_sha256}"' + '\nsignature_encoding = "base64url"',
        'header_time_format = "unix_milliseconds"\nbody_time_format = "unix_seconds"\nenvelope_encoding = "hex"',
        'key_encoding = "hex"\nsealed_form = "enc:{box}"\nsealed_encoding = "hex"\nsuccess_statuses.enroll = [201]',
        """sealed_form = { alg = "x25519", ciphertext = "{box}" }
        fields.enroll_response = { "." = "data", agent_id = "data.id" }
        fields.sync_response = { desired = "desired_state", portal_time = "now" }
        fields.manifest.created_at = "createdAt"
        """,
    ],
    ids=["signing", "times", "encodings", "names"],
)
def test_other_dialects_are_found(lab, dialect):
    assert probe(lab, *mock(lab, dialect), exits=1).verdict.startswith(FOUND)
    assert proposal(lab) == tomllib.loads(dialect)


def test_a_naming_that_only_the_response_shows_is_confirmed_with_another_enrollment(lab):
    for path in SOURCES.glob("*.py"):
        lab.write(path.name, path.read_text().replace(' if "_" not in key}', "}"))
    done = probe(lab, *lab.reference("--variant=camel-hex", sources=lab.directory).controlled, exits=1)
    assert re.findall(r"< HTTP (\d+)", done.stdout) == ["200", "200", "401", "200", "200"]
    assert proposal(lab) == {"field_naming": "camelCase", "signature_encoding": "hex"}


def test_the_all_different_variant_needs_its_dialect_file(lab):
    target = lab.reference("--variant=all-different").controlled
    assert probe(lab, *target, exits=1).verdict == "FAIL enroll failed; sync, manifest untested"
    assert probe(lab, *target, f"--dialect={SOURCES / 'all-different.toml'}", exits=0).verdict == PASSED


def test_a_given_dialect_is_extended_and_no_file_is_replaced(lab):
    given = 'base_path = "/v2"\nheader_signature = "X-Sig"\n'
    target = mock(lab, given + 'signature_encoding = "hex"')
    done = probe(lab, *target, exits=1)
    assert done.requests == 1 and "set base_path" in done.stdout and proposal(lab) is None
    lab.write("mine.toml", given)
    done = probe(lab, *target, "--dialect=mine.toml", "--proposal=mine.toml", exits=1)
    assert lab.read("mine.toml") == given
    assert "mine.toml was not written" in done.verdict and '  signature_encoding = "hex"' in done.stdout
    for _ in range(2):
        output = json.loads(probe(lab, *target, "--dialect=mine.toml", "--json", exits=1).stdout)
        assert (output["result"], output["probe"]["requests"]) == (PROPOSAL, 4)
    assert proposal(lab) == tomllib.loads(lab.read("mock.toml"))


def test_an_unknown_signature_fails_after_a_bounded_number_of_requests(lab):
    done = probe(lab, *mock(lab, 'signed_prefix = "v2:"'), exits=1)
    assert (done.verdict, done.requests, proposal(lab)) == ("FAIL enroll passed; sync failed; manifest untested", 25, None)
    assert "HTTP 401 bad_signature" in done.stdout and "in 24 attempts" in done.stdout


def test_an_unknown_enrollment_fails_after_a_bounded_number_of_requests(lab):
    done = probe(lab, *mock(lab, 'fields.enroll_request.token = "join"'), exits=1)
    assert (done.verdict, done.requests) == ("FAIL enroll failed; sync, manifest untested", 6)


def test_a_document_under_an_unknown_name_is_named_and_is_no_pass(lab):
    done = probe(lab, *mock(lab, 'fields.sync_response.desired = "wanted"'), exits=1)
    assert "unmapped sync_response.wanted" in done.stdout and "sync_response has no desired" in done.stdout
    assert done.verdict == "FAIL enroll, manifest passed; sync failed; unmapped response fields: 1"


def test_unchecked_steps_are_no_pass(lab):
    portal = lab.reference()
    done = probe(lab, *portal.target, "--control", portal.control, exits=5)
    assert done.verdict == "NO_DATA enroll, sync passed; manifest untested" and "needs --release-key" in done.stdout
    token(lab, portal)
    target = [*portal.target, "--tokens=tokens", "--release-key=release.pub"]
    assert probe(lab, *target, exits=5).verdict == "NO_DATA enroll, manifest passed; sync untested"
    done = probe(lab, *target, exits=5)
    assert done.requests == 1 and "needs a fresh token" in done.stdout


@pytest.mark.parametrize(
    ("defect", "cause"),
    [
        ("ClearSecret", "secrets.hcloud_token"),
        ("WrongSealingKey", "secrets.hcloud_token, which does not open"),
        ("UnreadableDocument", "snapshot_retention"),
        ("WrongReleaseKey", "no signature matches"),
    ],
)
def test_a_defect_is_not_taken_for_a_dialect(lab, defect, cause):
    done = probe(lab, *lab.reference(f"--defect={defect}").controlled, exits=1)
    assert re.search(f"^fail .*{cause}", done.stdout, re.MULTILINE) and proposal(lab) is None


@pytest.mark.parametrize("options", [[], ["--json"]])
def test_no_secret_is_printed(lab, options):
    leak = r'"join": "do-not-print", "detail": request["token"] + " hunter22 \x1b[2J\x9b", "\x1b[31m": 1, '
    portal = edited_portal(lab, '**seal(self.bootstrap(token), request["sealing_key"])', leak + "**self.bootstrap(token)")
    secret = token(lab, portal)
    done = probe(lab, *portal.target, "--tokens=tokens", "--header=X-Key: hunter22", *options, exits=1)
    output = done.stdout + done.stderr
    assert secret not in output and "hunter22" not in output
    assert "k3s.token is a secret that is not sealed" in output and r'"[redacted] [redacted] \\u001b[2J\\u009b"' in output


def test_sealed_values_are_masked(lab):
    assert set(re.findall(r'"sealed":"([^"]*)"', probe(lab, *mock(lab), exits=0).stdout)) == {"[redacted]"}


def test_usage_errors(lab):
    assert "--i-own-this-target" in probe(lab, "--portal=https://portal.invalid", "--tokens=missing", exits=2).stderr
    assert "--control or --tokens" in probe(lab, "--portal=http://127.0.0.1:1", exits=2).stderr
    assert "--portal" in probe(lab, exits=2).stderr
