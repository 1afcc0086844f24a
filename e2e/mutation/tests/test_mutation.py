import json
from pathlib import Path

import pytest

from conformance import Result, Runner, Target, read_result
from mutants import SAMPLES, candidates, draw, generate, temporary_copy
from visibility import DOES_NOT_START, NOT_VISIBLE, VISIBLE, classify, observe_original

SOURCES = Path(__file__).parents[2] / "reference_portal"
PROGRAM = "".join(f"def f{number}(a: int) -> bool:\n    return a + {number} > 3 or a == 3\n" for number in range(10))


def mutants_of(directory, text):
    (directory / "program.py").write_text(text)
    return generate(directory / "program.py")


def test_mutants_differ_and_stay_in_their_copy(tmp_path):
    mutants = mutants_of(tmp_path, PROGRAM)
    assert len({mutant.id for mutant in mutants}) == len({mutant.source for mutant in mutants}) == 70
    with temporary_copy(tmp_path, mutants[0]) as copy:
        assert (copy / "program.py").read_text() == mutants[0].source != PROGRAM
    assert (tmp_path / "program.py").read_text() == PROGRAM


def test_samples_are_disjoint_and_survive_an_edit(tmp_path):
    before, after = mutants_of(tmp_path, PROGRAM), mutants_of(tmp_path, "LIMIT = 1 + 2\n" + PROGRAM)
    learning, fresh = ([mutant.id for mutant in candidates(before, 1, sample)] for sample in SAMPLES)
    assert sorted(learning + fresh) == sorted(mutant.id for mutant in before)
    assert [mutant.id for mutant in draw(after, 1, "fresh", 10, lambda mutant: mutant.line > 1)] == fresh[:10]
    assert [mutant.id for mutant in candidates(before, 2, "fresh")] != fresh


@pytest.fixture(scope="module")
def original():
    with temporary_copy(SOURCES) as copy:
        return observe_original(copy)


@pytest.mark.parametrize(
    ("old", "new", "kind", "difference"),
    [
        ("no such endpoint", "other text", NOT_VISIBLE, ""),
        ("agt_", "AGENT-", NOT_VISIBLE, ""),
        ('"server_mismatch"', '"invalid_token"', NOT_VISIBLE, ""),
        ('{"accepted_sequence"', '{"extra": 1, "accepted_sequence"', NOT_VISIBLE, ""),
        ("agt_", "agt/", VISIBLE, "agent_id"),
        ("> 60", ">= 60", VISIBLE, "timestamp off by -60 s"),
        ("ORDER BY rowid", "ORDER BY rowid DESC", VISIBLE, "queue: "),
        ("secret.encode()", 'secret.replace("$$", "$").encode()', VISIBLE, "desired.secrets.s3.secret_key"),
        ("import store", "import missing", DOES_NOT_START, "missing"),
    ],
)
def test_classification(original, old, new, kind, difference):
    with temporary_copy(SOURCES) as copy:
        source = (copy / "portal.py").read_text()
        assert old in source
        (copy / "portal.py").write_text(source.replace(old, new))
        classification = classify(copy, original)
    assert classification.kind == kind
    assert difference in classification.difference


@pytest.mark.parametrize(
    ("exit_code", "cases", "outcome"),
    [
        (1, {"always": "fail", "new": "fail"}, "found"),
        (1, {"always": "fail", "new": "pass"}, "missed"),
        (1, {"always": "fail", "new": "untested"}, "untested"),
        (5, {"new": "untested"}, "untested"),
        (0, {"new": "pass"}, "missed"),
        (4, {"new": "fail"}, "error"),
    ],
)
def test_only_a_new_failure_is_found(exit_code, cases, outcome):
    output = json.dumps({"cases": [{"id": name, "status": status} for name, status in cases.items()]})
    assert read_result(exit_code, output).outcome(Result("fail", ["always"])) == outcome


def test_a_check_that_hangs_is_a_timeout(tmp_path):
    loadgen = tmp_path / "loadgen"
    loadgen.write_text("#!/bin/sh\nexec sleep 600\n")
    loadgen.chmod(0o755)
    assert Runner(SOURCES, loadgen, [], tmp_path, timeout=0.1, jobs=1).run(Target("hangs")) == Result("timeout")
