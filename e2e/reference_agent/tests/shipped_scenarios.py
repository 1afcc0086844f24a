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


@pytest.fixture(scope="module")
def runs(request, tmp_path_factory):
    binaries = request.config.getoption("binaries").resolve()
    agents = (request.config.getoption("released") or binaries).resolve()
    directory, processes = tmp_path_factory.mktemp("shipped"), {}
    for name in [item.callspec.params["name"] for item in request.session.items if item.module is request.module]:
        is_check_in = SCENARIOS[name]["population"][0].get("protocol") == "check-in"
        command = "./opensource-agent --root {dir}" if is_check_in else "./pbx-agent --root {dir} run"
        arguments = ["run", name, f"--agents={AGENTS}", f"--out={directory / name}", "--command", command]
        with (directory / f"{name}.log").open("w") as log:
            processes[name] = subprocess.Popen([binaries / "loadgen", *arguments], cwd=agents, stdout=log, stderr=log)
    yield lambda name: (processes[name].wait(timeout=3000), (directory / f"{name}.log").read_text())
    for process in processes.values():
        process.kill()
        process.wait()


@pytest.mark.parametrize("name", SCENARIOS)
def test_shipped(runs, name):
    code, log = runs(name)
    lines = [line for line in log.splitlines() if "/s done" not in line]
    print(*lines, sep="\n")
    assert code == (5 if "this run cannot end in PASS" in log else 0)
