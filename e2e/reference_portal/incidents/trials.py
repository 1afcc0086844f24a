"""Runs `loadgen` against a variant, and compares its incidents with the expected one and with the access log."""

import json
import subprocess
import sys
import time
from collections.abc import Iterator
from datetime import datetime
from pathlib import Path

from incidents import access_log
from incidents.catalog import VARIANTS
from incidents.witness import Witness
from portal import Json

AGENTS = 60
OUTAGES = {"portal-outage": (60, 90)}


class RunError(Exception):
    """A run has left no result."""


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
        for number, incident in enumerate(self.incidents, 1):
            for contradiction in Witness(incident, self.log, self.duration, outage).contradictions():
                yield f"incident {number}: {contradiction}"
        words = " ".join(self.output.split())
        yield from (f"the output says `{claim}`" for claim in self.variant.untrue_claims if claim in words)

    def deviations(self) -> Iterator[str]:
        """How the first incident differs from the expected one."""
        expected = self.variant.expected
        if expected is None:
            yield from (f"a healthy portal has an incident: {it['when']}" for it in self.incidents if it["origin"] == "target")
            return
        if not self.incidents:
            yield "there is no incident"
            return
        first = self.incidents[0]
        for field, allowed in [("origin", ("target",)), ("kind", expected.kinds), ("recovery", expected.recovery)]:
            if first[field] not in allowed:
                yield f"{field} is {first[field]}, not {' or '.join(allowed)}"
        if expected.endpoint not in first["endpoints"]:
            yield f"it does not name {expected.endpoint}"
        if expected.status and not (str(expected.status) in first.get("errors", {}) and str(expected.status) in first["text"]):
            yield f"it does not name HTTP {expected.status}"
        if expected.every and abs((first.get("every_s") or 0) - expected.every / self.speed) > 2:
            yield f"it does not repeat every {expected.every / self.speed:g} s"
        yield from self.check_time("begins", first["periods"][0]["from_s"], expected.begins)
        if expected.ends:
            yield from self.check_time("ends", first["periods"][-1]["until_s"], expected.ends)

    def check_time(self, verb: str, stated: int, allowed: tuple[float, float]) -> Iterator[str]:
        earliest, latest = (self.log[0].sent + seconds / self.speed for seconds in allowed)
        # Incidents are in whole seconds.
        if not earliest - 1 < stated < latest + 1:
            yield f"it {verb} at {stated} s, not between {earliest:.0f} s and {latest:.0f} s"
