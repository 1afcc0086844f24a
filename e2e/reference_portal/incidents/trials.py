"""Runs `loadgen` against a variant, and compares its incidents with the expected one and with the access log."""

import json
import subprocess
import sys
import time
from collections.abc import Iterator
from datetime import datetime
from pathlib import Path

from incidents import access_log
from incidents.application import Expected
from incidents.catalog import VARIANTS
from incidents.pairs import Pair
from incidents.witness import Witness
from portal import Json

AGENTS = 60
OUTAGES = {"portal-outage": (60, 90)}


class RunError(Exception):
    """A run has left no result that can be checked."""


def run(name: str, loadgen: Path, directory: Path, scenario: str | None = None, speed: float = 1) -> None:
    """Leaves output.txt, result.json, the reports and access.log in `directory`, which must not exist."""
    directory = directory.resolve()
    directory.mkdir(parents=True)
    serve = [sys.executable, "-m", "incidents.server", str(directory), name, f"--speed={speed}"]
    with (
        (directory / "portal.log").open("w") as log,
        (directory / "output.txt").open("w") as output,
        subprocess.Popen(serve, cwd=Path(__file__).parent.parent, stdout=subprocess.PIPE, stderr=log) as server,
    ):
        try:
            if not (line := server.stdout and server.stdout.readline()):
                raise RunError(f"the portal did not start; see {log.name}")
            ready = json.loads(line)
            command = [str(loadgen.resolve()), "run", scenario or VARIANTS[name].scenario, f"--agents={AGENTS}", "--out=."]
            command += ["--portal", ready["portal"], "--control", ready["control"]]
            command += ["--ca-file=cert.pem", "--release-key=release.pub"]
            subprocess.run(command, cwd=directory, stdin=subprocess.DEVNULL, stdout=output, stderr=output, timeout=600)
            # nginx logs a request that was still open only when it notices the closed connection.
            time.sleep(1)
        finally:
            server.terminate()


class Trial:
    """A finished run."""

    def __init__(self, name: str, directory: Path, speed: float = 1) -> None:
        if not (directory / "result.json").exists():
            raise RunError(f"there is no result; see {directory / 'output.txt'}")
        self.variant = VARIANTS[name]
        self.speed = speed
        self.output = (directory / "output.txt").read_text()
        self.result = json.loads((directory / "result.json").read_text())
        self.incidents: list[Json] = self.result.get("details", {}).get("incidents", [])
        self.duration = self.result["run"]["window"]["until"] / 1e6
        started_at = datetime.fromisoformat(self.result["run"]["started_at"].replace("Z", "+00:00"))
        self.log = access_log.read(directory / "access.log", started_at.timestamp())

    def untrue_statements(self) -> Iterator[str]:
        outage = OUTAGES.get(self.result["run"]["scenario"])
        errors = [it["measured"] for it in self.incidents if it["kind"] == "errors"]
        unlogged = sum(it["affected"] for it in errors if it["symptom"]["outcome"] == "stale_connection")
        for number, incident in enumerate(self.incidents, 1):
            for contradiction in Witness(incident, self.log, self.duration, outage, unlogged).contradictions():
                yield f"incident {number}: {contradiction}"
        words = " ".join(self.output.split())
        yield from (f"the output says `{claim}`" for claim in self.variant.untrue_claims if claim in words)

    def deviations(self) -> Iterator[str]:
        """How the incidents differ from the expected ones."""
        if issubclass(self.variant, Pair):
            yield from self.invisible_problems(self.variant)
        elif self.variant.expected:
            yield from self.check_problem(self.variant.expected)
        else:
            yield from (f"a healthy portal has an incident: {it['when']}" for it in self.incidents if it["origin"] == "target")

    def incidents_of(self, expected: Expected) -> list[Json]:
        """Those with the problem's symptom, in the order of their times."""
        found = [
            it
            for it in self.incidents
            if it["origin"] == "target"
            and it["kind"] in expected.kinds
            and it["endpoints"] == [expected.endpoint]
            and (not expected.status or f"HTTP {expected.status}" in it["text"])
        ]
        return sorted(found, key=lambda it: it["periods"][0]["from_s"])

    def check_problem(self, expected: Expected) -> Iterator[str]:
        # A busy machine can add slow responses at any time.
        found = [it for it in self.incidents_of(expected) if self.is_during(it, expected)]
        if not found:
            yield f"no incident has {' or '.join(expected.kinds)} at {expected.endpoint}"
            return
        last = max(found, key=lambda it: it["periods"][-1]["until_s"])
        if last["recovery"] not in expected.recovery:
            yield f"recovery is {last['recovery']}, not {' or '.join(expected.recovery)}"
        if expected.every and all(abs(it.get("every_s", 0) - expected.every / self.speed) > 2 for it in found):
            yield f"it does not repeat every {expected.every / self.speed:g} s"
        if not self.is_within(begins := found[0]["periods"][0]["from_s"], expected.begins):
            yield f"it begins at {begins} s"
        if expected.ends and not self.is_within(ends := last["periods"][-1]["until_s"], expected.ends):
            yield f"it ends at {ends} s"

    def invisible_problems(self, pair: type[Pair]) -> Iterator[str]:
        """A problem is visible if it has its own incident, or is the worst part of the other's."""
        shown = [self.parts_showing(problem.expected) for problem in pair.problems if problem.expected]
        for problem, parts in zip(pair.problems, shown, strict=True):
            if not parts:
                yield f"{problem.__name__} is not visible"
        if all(shown) and len(shown[0] | shown[1]) == 1:
            yield "both problems are one incident"

    def parts_showing(self, expected: Expected) -> set[str]:
        parts = set()
        for incident in self.incidents_of(expected):
            name = f"{incident['when']}: {incident['brief']}"
            if self.is_during(incident, expected):
                parts.add(name)
            if (peak := incident["measured"].get("peak")) and self.is_during({"periods": [peak["period"]]}, expected):
                parts.add(f"the peak of {name}")
        return parts

    def is_during(self, incident: Json, expected: Expected) -> bool:
        start = self.run_time(expected.begins[0])
        end = self.run_time(expected.ends[1]) if expected.ends else self.duration
        return any(it["from_s"] <= end and start <= it["until_s"] for it in incident["periods"])

    def is_within(self, stated: int, allowed: tuple[float, float]) -> bool:
        # Incidents are in whole seconds.
        return self.run_time(allowed[0]) - 1 < stated < self.run_time(allowed[1]) + 1

    def run_time(self, application_time: float) -> float:
        return self.log[0].sent + application_time / self.speed
