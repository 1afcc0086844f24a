"""Runs `loadgen conformance portal` against temporary copies of the portal, and reads its verdicts."""

import json
import os
import shutil
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path

from mutants import Mutant, temporary_copy

VERDICTS = {0: "pass", 1: "fail", 5: "untested"}
# A check is busiest at its start.
START_INTERVAL_SECONDS = 1


@dataclass
class Target:
    name: str
    mutant: Mutant | None = None
    variant: str | None = None
    seed: int = 0


@dataclass
class Result:
    verdict: str  # One of VERDICTS, "error" or "timeout".
    failed: list[str] = field(default_factory=list)
    untested: list[str] = field(default_factory=list)

    @property
    def has_verdict(self) -> bool:
        return self.verdict in VERDICTS.values()

    def new_failures(self, baseline: "Result") -> list[str]:
        return [case for case in self.failed if case not in baseline.failed]

    def outcome(self, baseline: "Result") -> str:
        """The outcome for a mutant. Failed and untested cases count only if the unmutated portal does not have them."""
        if not self.has_verdict:
            return self.verdict
        if self.new_failures(baseline):
            return "found"
        return "untested" if set(self.untested) - set(baseline.untested) else "missed"


def read_result(exit_code: int, output: str) -> Result:
    try:
        verdict, cases = VERDICTS[exit_code], json.loads(output)["cases"]
        failed, untested = ([case["id"] for case in cases if case["status"] == status] for status in ("fail", "untested"))
    except (KeyError, TypeError, ValueError):
        return Result("error")
    if verdict == "fail":
        return Result(verdict, failed or ["(verdict)"], untested)
    return Result(verdict, [], untested or (["(verdict)"] if verdict == "untested" else []))


@dataclass
class Runner:
    sources: Path
    loadgen: Path
    arguments: list[str]
    output: Path
    timeout: float
    jobs: int

    def run_all(self, targets: list[Target]) -> list[Result]:
        pool = ThreadPoolExecutor(self.jobs)
        try:
            futures = []
            for target in targets:
                futures.append(pool.submit(self.run, target))
                time.sleep(START_INTERVAL_SECONDS)
            return [future.result() for future in futures]
        finally:
            pool.shutdown(cancel_futures=True)

    def run(self, target: Target) -> Result:
        """Checks one target, and replaces its directory under `output` with the diff and the logs."""
        started, output = time.monotonic(), self.output / target.name
        if output.exists():
            shutil.rmtree(output)
        output.mkdir(parents=True)
        if target.mutant:
            (output / "mutant.diff").write_text(target.mutant.diff(), encoding="utf-8")
        with temporary_copy(self.sources, target.mutant) as directory, (output / "portal.log").open("w") as log:
            command = [sys.executable, str(Path(__file__).with_name("server.py")), str(directory), str(target.seed)]
            command += [target.variant] if target.variant else []
            with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log) as server:
                try:
                    assert server.stdout
                    ready = server.stdout.readline()
                    result = self.check(json.loads(ready), directory, output) if ready else Result("error")
                finally:
                    server.kill()
        print(f"{target.name}: {result.verdict} after {time.monotonic() - started:.0f} s", file=sys.stderr)
        return result

    def check(self, urls: dict[str, str], directory: Path, output: Path) -> Result:
        command = [
            str(self.loadgen),
            "conformance",
            "portal",
            "--json",
            "--portal",
            urls["portal"],
            "--control",
            urls["control"],
        ]
        command += ["--release-key", str(directory / "release.pub"), *self.arguments]
        # LOADGEN_CASE and its like would change the measurement without showing in the command.
        environment = {name: value for name, value in os.environ.items() if not name.startswith("LOADGEN_")}
        report = output / "loadgen.json"
        with report.open("w") as stdout, (output / "loadgen.log").open("w") as stderr:
            try:
                done = subprocess.run(command, cwd=output, env=environment, stdout=stdout, stderr=stderr, timeout=self.timeout)
            except subprocess.TimeoutExpired:
                return Result("timeout")
        return read_result(done.returncode, report.read_text(encoding="utf-8"))
