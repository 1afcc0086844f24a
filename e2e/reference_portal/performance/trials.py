"""Runs `loadgen` against several portals at once, each with its own database on one PostgreSQL server.

Each portal and generator has its own session. Linux can divide CPU time among sessions, and every PostgreSQL backend starts
one, so a few busy backends would starve programs that share a session.
"""

import json
import math
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from performance.load import Load
from performance.postgres import StartError, create_database, temporary_server
from portal import Json

SOURCES = Path(__file__).resolve().parent.parent


@dataclass(frozen=True)
class Trial:
    """One run. `portal` names a cause or a healthy control."""

    portal: str
    agents: int
    seed: int
    server_timing: bool = False

    @property
    def name(self) -> str:
        return f"{self.portal}-{self.agents}-{self.seed}"


@dataclass(frozen=True)
class Run:
    """A finished trial. `result` is the content of result.json, and empty if loadgen wrote none."""

    trial: Trial
    output: str
    result: Json

    @property
    def is_valid(self) -> bool:
        """Whether it measured the portal: the verdict is PASS or FAIL, and some syncs succeeded."""
        return self.result.get("exit_code") in (0, 1) and bool(self.sync_percentiles)

    @property
    def verdict(self) -> str:
        return self.output.strip().rpartition("\n")[2]

    @property
    def findings(self) -> list[Json]:
        return list(self.result.get("details", {}).get("findings", []))

    @property
    def sync_percentiles(self) -> dict[str, float]:
        """The response times under the constant load, in milliseconds."""
        response = self.result.get("figures", {}).get("endpoints", {}).get("sync", {}).get("response")
        return {name: response[name] / 1000 for name in ("p50", "p95", "p99")} if response else {}


@contextmanager
def terminating(process: subprocess.Popen[bytes]) -> Iterator[subprocess.Popen[bytes]]:
    with process:
        try:
            yield process
        finally:
            process.terminate()


@contextmanager
def running_portal(trial: Trial, database: str, directory: Path) -> Iterator[Json]:
    """Yields the URLs of a portal. Its errors go to our stderr."""
    command = [sys.executable, "-m", "performance.server", str(directory), f"--database={database}"]
    command += [f"--cause={trial.portal}", f"--agents={trial.agents}", *(["--server-timing"] if trial.server_timing else [])]
    with terminating(subprocess.Popen(command, cwd=SOURCES, stdout=subprocess.PIPE, start_new_session=True)) as portal:
        if not (line := portal.stdout and portal.stdout.readline()):
            raise StartError(f"the portal of {trial.name} did not start")
        yield json.loads(line)


def start_loadgen(loadgen: Path, trial: Trial, urls: Json, directory: Path) -> subprocess.Popen[bytes]:
    (directory / "scenario.toml").write_text(Load(trial.agents).scenario())
    (directory / "result.json").unlink(missing_ok=True)
    command = [str(loadgen.resolve()), "run", "scenario.toml", "--out=.", f"--seed={trial.seed}", "--shards=1"]
    command += ["--portal", urls["portal"], "--control", urls["control"], "--ca-file=cert.pem", "--release-key=release.pub"]
    with (directory / "loadgen.log").open("w") as log:
        return subprocess.Popen(
            command, cwd=directory, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True
        )


def run_together(trials: list[Trial], loadgen: Path, postgres: Path, out: Path) -> list[Run]:
    """Runs the trials at the same time. Each leaves its logs and reports in a directory of its name in `out`."""
    directories = {trial: out.resolve() / trial.name for trial in trials}
    with ExitStack() as stack:
        server = stack.enter_context(temporary_server(postgres, out / "postgres.log"))
        # All portals are ready before the first run begins, so that their start does not delay its requests.
        urls = {
            trial: stack.enter_context(running_portal(trial, create_database(server, trial.name), directory))
            for trial, directory in directories.items()
        }
        generators = []
        for trial, directory in directories.items():
            generators.append(stack.enter_context(terminating(start_loadgen(loadgen, trial, urls[trial], directory))))
            # Runs with the same seed would otherwise send their requests at the same instants, and compete for the cores.
            time.sleep(0.7)
        for trial, generator in zip(trials, generators, strict=True):
            generator.wait(timeout=Load(trial.agents).seconds + 300)
    return [read_run(trial, directory) for trial, directory in directories.items()]


def in_batches(trials: list[Trial], size: int) -> list[list[Trial]]:
    """Neighbours in the list go into different batches. That separates the two causes that scan tables."""
    count = math.ceil(len(trials) / size)
    return [trials[first::count] for first in range(count)]


def read_run(trial: Trial, directory: Path) -> Run:
    result = directory / "result.json"
    return Run(trial, (directory / "loadgen.log").read_text(), json.loads(result.read_text()) if result.exists() else {})
