"""The behaviour that the variants change: nine threads, and syncs of about 25 ms. Variants sleep, so many can run at once."""

import random
import threading
import time
from dataclasses import dataclass

from portal import Problem

THREADS = 9
UNRECOVERED = ("not_recovered",)


@dataclass(frozen=True)
class Expected:
    """What the incidents of a problem say. Times are ranges of seconds on the application's clock."""

    kinds: tuple[str, ...]
    endpoint: str
    begins: tuple[float, float]
    # None if the problem lasts until the end of the run.
    ends: tuple[float, float] | None
    # A run cannot always tell, for example while some agents still back off.
    recovery: tuple[str, ...] = ("recovered", "unknown")
    status: int | None = None
    every: float | None = None


def endpoint_of(path: str) -> str:
    return path.rpartition("/")[2]


def hang() -> None:
    threading.Event().wait()


def server_error(detail: str) -> Problem:
    return Problem(500, "internal", detail)


class Application:
    """A healthy portal."""

    scenario = "steady"
    # None if the target must have no incident.
    expected: Expected | None = None
    # Text that would be untrue in a finding.
    untrue_claims: tuple[str, ...] = ()
    sync_seconds = 0.022
    # Directives for the `server` block of nginx.
    nginx_settings = ""

    def __init__(self, speed: float) -> None:
        self.speed = speed
        self.started_at: float | None = None
        self.nginx_pid: int | None = None
        self.random = random.Random(1)
        self.lock = threading.Lock()
        # A variant's own counter.
        self.count = 0
        # The time of each agent's latest sync, in the order of their first ones.
        self.synced_at: dict[str, float] = {}

    @property
    def now(self) -> float:
        """Seconds since the first enrollment, times `speed`."""
        self.started_at = self.started_at or time.monotonic()
        return (time.monotonic() - self.started_at) * self.speed

    def absence(self, agent: str) -> float:
        return self.now - self.synced_at.get(agent, self.now)

    def serve(self, endpoint: str, agent: str) -> None:
        """Runs on one of the threads, before the reference portal handles the request."""
        # The generator's preflight check must not start the clock.
        if self.started_at is None and endpoint != "enroll":
            return
        self.disturb(endpoint, agent, self.now)
        if endpoint == "sync":
            time.sleep(self.sync_seconds * self.random.uniform(0.8, 1.2))
            self.synced_at[agent] = self.now

    def disturb(self, endpoint: str, agent: str, now: float) -> None:
        """May wait, raise a `Problem`, or raise `ConnectionAbortedError`, for which nginx responds with 502."""
