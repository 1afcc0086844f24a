"""Real causes of slowness on PostgreSQL get their findings, and healthy portals get none.

Run this file alone and without xdist: other tests would slow the portals down, which is a finding too.
"""

import re

import pytest

from performance import rates
from performance.causes import CAUSES, CONTROLS, ON_DISK
from performance.load import Load
from performance.trials import Trial, in_batches, run_together

AGENTS = 30
# A test needs causes that do not depend on the speed of the machine.
TESTED_CAUSES = [f"{name}-on-disk" if f"{name}-on-disk" in ON_DISK else name for name in CAUSES]
WITH_SERVER_TIMING = {"healthy-pair", "small-pool", "growing-table-on-disk"}


@pytest.fixture(scope="module")
def run_portals(pytestconfig, tmp_path_factory):
    postgres = pytestconfig.getoption("postgres")
    assert postgres, "install PostgreSQL, or name the directory of initdb with --postgres"

    def run(names):
        trials = [Trial(name, AGENTS, seed=1, server_timing=name in WITH_SERVER_TIMING) for name in names]
        loadgen = pytestconfig.getoption("binaries") / "loadgen"
        batches = in_batches(trials, Load(AGENTS).portals_at_a_time)
        runs = [run for batch in batches for run in run_together(batch, loadgen, postgres, tmp_path_factory.mktemp("runs"))]
        return {run.trial.portal: run for run in runs}

    return run


@pytest.fixture(scope="module")
def runs(run_portals):
    return run_portals([*CONTROLS, *TESTED_CAUSES])


@pytest.fixture
def passed_run(runs, run_portals, panic_watch):
    """Returns a portal's run. A test that is repeated because its run was overloaded gets a new one."""

    def get(name):
        run = runs[name] = runs.get(name) or run_portals([name])[name]
        print(run.output)
        panic_watch.record(run.output)
        if run.verdict.startswith("OVERLOADED"):
            del runs[name]
        assert run.verdict.startswith("PASS"), run.verdict
        return run

    return get


@pytest.mark.parametrize("cause", TESTED_CAUSES)
def test_a_cause_gets_its_finding(passed_run, cause):
    assert rates.has_right_finding(run := passed_run(cause)), rates.describe(run)


@pytest.mark.parametrize("control", CONTROLS)
def test_a_healthy_portal_gets_no_finding(passed_run, control):
    assert passed_run(control).findings == []


@pytest.mark.parametrize(("cause", "part"), [("small-pool", "pool"), ("growing-table-on-disk", "db")])
def test_server_timing_names_the_part_that_grew(passed_run, cause, part):
    texts = [finding["text"] for finding in passed_run(cause).findings]
    assert any(re.search(rf"Server-Timing.*\b{part}\b|\b{part}\b.*Server-Timing", text) for text in texts), texts
