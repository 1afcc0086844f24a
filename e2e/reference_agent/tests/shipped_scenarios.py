"""Runs the shipped scenarios, side by side, against our agents and against the legal variants of the independent ones.

pytest collects this file only when it is named.
"""

import re
import shlex
import subprocess
import sys
import time
import tomllib
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path
from threading import Lock

import pytest

SOURCES = Path(__file__).parents[1]
DIRECTORY = Path(__file__).parents[3] / "scenarios"
SCENARIOS = {path.stem: tomllib.loads(path.read_text()) for path in sorted(DIRECTORY.glob("*.toml")) if path.stem != "Cargo"}
del SCENARIOS["soak"]  # It takes thirty days.
del SCENARIOS["overnight"]  # It takes eight hours.
del SCENARIOS["playground"]  # It waits thirty minutes for faults from the dashboard.
del SCENARIOS["deploy"]  # It tests a command of the portal's owner.
RUNS_MAX = 26
AGENTS = 6
PASS, FAIL, USAGE, OVERLOADED, NO_DATA = 0, 1, 2, 3, 5
# Six are too few for the shares or peaks in these.
LARGER = {"api-down": 10, "revocation-wave": 10, "portal-outage": 10, "replay-after-restart": 12, "wave-429": 17}
# A part of each needs a simulated node.
PARTIAL = {"damaged-servers", "failed-restores", "operations-mix", "operations-under-faults", "restore-and-upgrade"}
# The independent agent does not implement these operations, which is a true FAIL.
UNSUPPORTED = {"access.issue", "access.revoke", "diag.collect"}
# A limit on a share of a few requests can leave these undecided.
RANDOM = {"replay-after-restart", "revocation-wave", "rolling-deploy"}
VARIANTS = ["default", "full-jitter", "decorrelated-jitter", "uniform-jitter", "follows-portal-time"]
# In a mixed fleet, each node has the next variant. A variant has a fleet of its own where the scenario is about its choice.
RUNS = [(name, agent) for name in SCENARIOS for agent in ("ours", "mixed")]
RUNS += [("clock-skew", "follows-portal-time"), ("storm-426", "full-jitter")]
RUNS += [("portal-outage", variant) for variant in VARIANTS if "jitter" in variant]


def seconds(name):
    number, unit = re.fullmatch(r"(\d+)([sm])", SCENARIOS[name]["duration"]).groups()
    return int(number) * (60 if unit == "m" else 1)


def uses_check_in(name):
    return SCENARIOS[name]["population"][0].get("protocol") == "check-in"


def agent_options(name, agent, builds):
    is_check_in = uses_check_in(name)
    if agent == "ours":
        return ["--command=./opensource-agent --root {dir}" if is_check_in else f"--builds={builds}"]
    python = shlex.join([sys.executable, str(SOURCES / ("check_in.py" if is_check_in else "pbx_node.py"))])
    if agent == "mixed":
        return [f"--command=set -- {' '.join(VARIANTS)}; shift $((${{LAB_NODE##*-}} % $#)); exec {python} $1"]
    return [f"--command=exec {python} {agent}"]


@pytest.fixture(scope="module")
def runs(request, tmp_path_factory):
    binaries = request.config.getoption("binaries").resolve()
    builds = request.config.getoption("builds").resolve()
    directory, processes, starting = tmp_path_factory.mktemp("shipped"), [], Lock()
    # The "binary" of an independent agent is a file with its version.
    updates = []
    for launcher in builds.glob("pbx-agent-*"):
        version = launcher.name.removeprefix("pbx-agent-")
        (directory / version).write_text(version)
        updates.append(f"--update={version}={directory / version}")

    def run_once(name, agent):
        out = directory / f"{name}-{agent}"
        options = [f"--agents={LARGER.get(name, AGENTS)}", f"--out={out}", *agent_options(name, agent, builds)]
        with starting, out.with_suffix(".log").open("w") as log:
            # Many starts at once would overload the machine.
            time.sleep(1.5)
            command = [binaries / "loadgen", "run", name, *options, *([] if agent == "ours" else updates)]
            process, started = subprocess.Popen(command, cwd=binaries, stdout=log, stderr=log), time.monotonic()
            processes.append(process)
        code = process.wait()
        ratio = (time.monotonic() - started) / seconds(name)
        return code, out.with_suffix(".log").read_text(), ratio

    def run(name, agent):
        code, log, ratio = run_once(name, agent)
        is_busy = code == OVERLOADED and "the generator" in log and "panicked at" not in log
        return run_once(name, agent) if is_busy else (code, log, ratio)

    def finish(name, agent):
        for _ in range(50):
            if wait([futures[name, agent]], timeout=60).done:
                return futures[name, agent].result()
            # xtask ends a tier that prints nothing.
            print(f"waiting for {name}; {sum(not future.done() for future in futures.values())} runs remain", flush=True)
        raise TimeoutError(name)

    selected = [item.callspec.params for item in request.session.items if item.module is request.module]
    selected.sort(key=lambda params: -seconds(params["name"]))
    # The independent check-in agent starts Python for every run, so several such fleets would overload the machine.
    parallel, serial, futures = ThreadPoolExecutor(RUNS_MAX), ThreadPoolExecutor(1), {}
    for params in selected:
        pool = serial if uses_check_in(params["name"]) and params["agent"] != "ours" else parallel
        futures[params["name"], params["agent"]] = pool.submit(run, **params)
    yield finish
    for pool in (parallel, serial):
        pool.shutdown(wait=False, cancel_futures=True)
    for process in processes:
        process.kill()


@pytest.mark.parametrize(("name", "agent"), RUNS)
def test_shipped(runs, name, agent, capsys):
    with capsys.disabled():
        code, log, ratio = runs(name, agent)
        print(f" {name}, {agent}: exit code {code} after {ratio:.2f} times its duration", flush=True)
    lines = [line for line in log.splitlines() if "/s done" not in line]
    print(*lines, sep="\n")
    assert "panicked at" not in log
    is_hopeless = "this run cannot end in PASS" in log
    if any("wrong_images" in population for population in SCENARIOS[name]["population"]):
        assert code == USAGE and "need simulated nodes" in log
    elif (name, agent) == ("operations-mix", "mixed"):
        assert code == FAIL and set(re.findall(r"^fail +all `(.*?)` operations", log, re.MULTILINE)) == UNSUPPORTED
        assert len(re.findall(r"^fail ", log, re.MULTILINE)) == len(UNSUPPORTED)
    elif name in PARTIAL:
        assert code == NO_DATA and is_hopeless and "needs a simulated node" in log
    elif (name, agent) == ("muddled-portal", "mixed"):
        # One of its faults needs a restore in progress.
        assert code == NO_DATA and is_hopeless and "could reset a real cluster" in log
    else:
        assert not is_hopeless
        assert code == PASS or (name in RANDOM and code == NO_DATA and "in a fleet this small" in lines[-1])
