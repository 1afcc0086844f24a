"""Classifies mutants of the portal by replaying fixed requests against the original and the mutant, without loadgen."""

import json
import os
import signal
from contextlib import closing
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

import coverage

from client import Client, Recorder
from instance import Instance
from mutants import Mutant, digest, temporary_copy
from observation import first_difference
from replay import SECTIONS, first_contact

MUTATED_FILE = "portal.py"
CPU_SECONDS = 20
RULE_FILES = ("client.py", "instance.py", "observation.py", "replay.py", "visibility.py")
VISIBLE, NOT_VISIBLE, DOES_NOT_START = "visible", "not visible", "does not start"


class ReferenceMismatch(Exception):
    """The unmutated portal does not respond as the protocol requires."""


class Difference(BaseException):
    """Ends a replay. The portal's exception handlers do not catch it."""


@dataclass
class Classification:
    kind: str
    difference: str = ""
    # A plain enrollment or the first sync differs, which almost any test would notice.
    obvious: bool = False


def replay(instance: Instance, record: Recorder) -> None:
    client = Client(instance, lambda name, status, observation: record(f"{section.__name__}: {name}", status, observation))
    with closing(instance.db), client.simulated_clock():
        for section in SECTIONS:
            section(client)


def observe_original(directory: Path) -> list[Any]:
    observations: list[Any] = []

    def record(name: str, status: int, observation: Any) -> None:
        if observation["status"] != status or "malformed" in observation:
            raise ReferenceMismatch(f"the unmutated portal fails {name!r}: expected status {status}, observed {observation}")
        observations.append(observation)

    replay(Instance(directory), record)
    return observations


def classify(directory: Path, original: list[Any]) -> Classification:
    expected = iter(original)

    def compare(name: str, _: int, observation: Any) -> None:
        if difference := first_difference(next(expected), observation):
            raise Difference(f"{name}: {difference}")

    def interrupt(*_: object) -> None:
        raise Difference(f"no response after {CPU_SECONDS} s of CPU time")

    signal.signal(signal.SIGVTALRM, interrupt)
    signal.setitimer(signal.ITIMER_VIRTUAL, CPU_SECONDS)
    try:
        try:
            instance = Instance(directory)
        except (Exception, Difference) as error:
            return Classification(DOES_NOT_START, repr(error))
        replay(instance, compare)
    except Difference as difference:
        return Classification(VISIBLE, str(difference), obvious=str(difference).startswith(first_contact.__name__))
    finally:
        signal.setitimer(signal.ITIMER_VIRTUAL, 0)
    return Classification(NOT_VISIBLE)


def describe_coverage(sources: Path) -> str:
    """Reports how much of the mutated file the requests execute."""
    with temporary_copy(sources) as directory:
        path = str(directory / MUTATED_FILE)
        measurement = coverage.Coverage(data_file=None, config_file=False, branch=True, include=[path])
        with measurement.collect():
            requests = len(observe_original(directory))
        _, statements, _, missing, missing_text = measurement.analysis2(path)
        branches = measurement.branch_stats(path).values()
    return (
        f"{requests} requests execute {len(statements) - len(missing)} of {len(statements)} statements and "
        f"{sum(taken for _, taken in branches)} of {sum(total for total, _ in branches)} branches of {MUTATED_FILE}"
        + (f" (not lines {missing_text})" if missing else "")
    )


class Classifier:
    """Caches classifications under `cache`. A change to the portal or to the rule invalidates them."""

    def __init__(self, sources: Path, cache: Path) -> None:
        self.sources = sources
        files = [*sorted(sources.glob("*.py")), *(Path(__file__).with_name(name) for name in RULE_FILES)]
        self.cache = cache / digest(*(path.read_bytes() for path in files))[:16]
        self.cache.mkdir(parents=True, exist_ok=True)
        with temporary_copy(sources) as directory:
            self.original = observe_original(directory)

    def classify(self, mutant: Mutant) -> Classification:
        path = self.cache / f"{mutant.id}.json"
        if not path.exists():
            with temporary_copy(self.sources, mutant) as directory:
                classification = classify(directory, self.original)
            partial = path.with_suffix(f".{os.getpid()}")
            partial.write_text(json.dumps(asdict(classification)))
            partial.replace(path)
        return Classification(**json.loads(path.read_text()))

    def is_visible(self, mutant: Mutant) -> bool:
        return self.classify(mutant).kind == VISIBLE
