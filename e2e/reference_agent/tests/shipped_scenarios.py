"""Runs the shipped scenarios against agents without the `lab` feature. They run side by side in real time, for 45 minutes.

pytest collects this file only when it is named.
"""

import subprocess
import tomllib
from pathlib import Path

import pytest

DIRECTORY = Path(__file__).parents[3] / "scenarios"
SCENARIOS = {path.stem: tomllib.loads(path.read_text()) for path in sorted(DIRECTORY.glob("*.toml")) if path.stem != "Cargo"}
del SCENARIOS["soak"]  # It takes thirty days.
AGENTS = 6
OVERLOADED = 3
# The others need a simulated node, a release key or a larger fleet for a part of their expectations.
COMPLETE = {"bad-config", "check-in-fleet", "clock-skew", "config-rollout", "enrollment-storm", "flapping-etag", "large-fleet"}
COMPLETE |= {"ramp-to-1000", "slow-portal", "wrong-key-lockout"}


@pytest.fixture(scope="module")
def runs(request, tmp_path_factory):
    binaries = request.config.getoption("binaries").resolve()
    agents = (request.config.getoption("released") or binaries).resolve()
    directory, processes = tmp_path_factory.mktemp("shipped"), {}

    def start(name):
        is_check_in = SCENARIOS[name]["population"][0].get("protocol") == "check-in"
        command = "./opensource-agent --root {dir}" if is_check_in else "./pbx-agent --root {dir} run"
        arguments = ["run", name, f"--agents={AGENTS}", f"--out={directory / name}", "--command", command]
        with (directory / f"{name}.log").open("w") as log:
            processes[name] = subprocess.Popen([binaries / "loadgen", *arguments], cwd=agents, stdout=log, stderr=log)

    def wait(name):
        for minute in range(1, 51):
            try:
                return processes[name].wait(timeout=60)
            except subprocess.TimeoutExpired:
                # xtask ends a tier that stays silent.
                print(f"waited {minute} min for {name}", flush=True)
        pytest.fail(f"{name} does not end")

    def finish(name):
        if wait(name) == OVERLOADED:
            start(name)
        return wait(name), (directory / f"{name}.log").read_text()

    for name in [item.callspec.params["name"] for item in request.session.items if item.module is request.module]:
        start(name)
    yield finish
    for process in processes.values():
        process.kill()
        process.wait()


@pytest.mark.parametrize("name", SCENARIOS)
def test_shipped(runs, name, capsys):
    with capsys.disabled():
        code, log = runs(name)
    lines = [line for line in log.splitlines() if "/s done" not in line]
    print(*lines, sep="\n")
    if name in COMPLETE:
        assert code == 0
    elif any("wrong_images" in population for population in SCENARIOS[name]["population"]):
        assert code == 2 and "need simulated nodes" in log
    else:
        assert code in (0, 5)
        assert code == 0 or "this run cannot end in PASS" in log or "in a fleet this small" in lines[-1]
