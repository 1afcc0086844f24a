"""Runs the shipped scenarios against agents without the `lab` feature. They run side by side in real time, for 45 minutes.

pytest collects this file only when it is named.
"""

import subprocess
import tomllib
from contextlib import suppress
from pathlib import Path

import pytest

DIRECTORY = Path(__file__).parents[3] / "scenarios"
SCENARIOS = {path.stem: tomllib.loads(path.read_text()) for path in sorted(DIRECTORY.glob("*.toml")) if path.stem != "Cargo"}
del SCENARIOS["soak"]  # It takes thirty days.
AGENTS = 6
OVERLOADED = 3
# Six are too few for the shares in these.
LARGER = {"api-down": 10, "revocation-wave": 10}
# A part of each needs a simulated node.
PARTIAL = {"damaged-servers", "failed-restores", "operations-mix", "operations-under-faults", "restore-and-upgrade"}
# A limit on a share of a few requests can leave these undecided.
RANDOM = {"replay-after-restart", "revocation-wave", "rolling-deploy"}


@pytest.fixture(scope="module")
def runs(request, tmp_path_factory):
    binaries = request.config.getoption("binaries").resolve()
    builds = request.config.getoption("builds").resolve()
    directory, processes = tmp_path_factory.mktemp("shipped"), {}

    def start(name):
        is_check_in = SCENARIOS[name]["population"][0].get("protocol") == "check-in"
        agent = "--command=./opensource-agent --root {dir}" if is_check_in else f"--builds={builds}"
        arguments = ["run", name, f"--agents={LARGER.get(name, AGENTS)}", f"--out={directory / name}", agent]
        with (directory / f"{name}.log").open("w") as log:
            processes[name] = subprocess.Popen([binaries / "loadgen", *arguments], cwd=binaries, stdout=log, stderr=log)

    def wait(name: str) -> int:
        for _ in range(50):
            with suppress(subprocess.TimeoutExpired):
                return processes[name].wait(timeout=60)
            # xtask ends a tier that prints nothing.
            print(f"waiting for {name}; {sum(it.poll() is None for it in processes.values())} still run", flush=True)
        raise TimeoutError(name)

    def read_log(name):
        log = (directory / f"{name}.log").read_text()
        assert "panicked at" not in log, log
        return log

    def finish(name):
        if wait(name) == OVERLOADED and "the generator could not keep up" in read_log(name):
            start(name)
        return wait(name), read_log(name)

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
    if name in PARTIAL:
        assert code == 5 and "this run cannot end in PASS" in log and "needs a simulated node" in log
    elif any("wrong_images" in population for population in SCENARIOS[name]["population"]):
        assert code == 2 and "need simulated nodes" in log
    else:
        assert "this run cannot end in PASS" not in log
        assert code == 0 or (name in RANDOM and code == 5 and "in a fleet this small" in lines[-1])
