"""The comparison with the model, on defects for which no case was written."""

import json
import shlex

import pytest
from test_conformance import FEW_SEQUENCES, check
from test_evidence import declare, variant

FAILED_THEN_SYNC = "--steps=queue.a1.566540,queue.a1.521640,finish.a1.552440,sync.a1.708540"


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
    options = ["--case", case, FEW_SEQUENCES, "--max-lag=1s", "--header=X-Request-Id: {request_id}", "--json"]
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
    check(lab, *variant(lab, "Occasional503"), "--case=enroll,token-cluster,model", FEW_SEQUENCES, exits=0)
