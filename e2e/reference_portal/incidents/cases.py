"""Problems for which version 0.4.0 had no finding, or a misleading one."""

import time

from incidents.application import UNRECOVERED, Application, Expected, hang
from portal import Problem


class HangingWorkers(Application):
    """From 55 s on, another thread hangs every 5 s."""

    expected = Expected(("no_response",), "sync", (53, 58), None, ("not_recovered",))
    untrue_claims = ("slow throughout",)

    def disturb(self, endpoint: str, agent: str, now: float) -> None:
        with self.lock:
            is_due = now >= 55 + 5 * self.count
            self.count += is_due
        if is_due:
            hang()


class StoppedApplication(Application):
    """The application drops every connection for 8 s, while nginx stays up."""

    expected = Expected(("errors",), "sync", (39, 43), (47, 51), status=502)
    untrue_claims = ("missing index",)

    def disturb(self, endpoint: str, agent: str, now: float) -> None:
        if 41 <= now < 49:
            raise ConnectionAbortedError


class LockTimeout(Application):
    """A sync holds one lock for 80 ms, and gets 503 after waiting 100 ms for it."""

    expected = Expected(("errors",), "sync", (-2, 30), None, UNRECOVERED, status=503)

    def disturb(self, endpoint: str, agent: str, now: float) -> None:
        if endpoint == "sync":
            if not self.lock.acquire(timeout=0.1):
                raise Problem(503, "unavailable", "timed out waiting for a lock")
            time.sleep(0.08)
            self.lock.release()


class ReturningHerd(Application):
    """The sync of an agent that was away for 20 s holds one lock for 1 s."""

    scenario = "portal-outage"
    expected = Expected(("no_response", "slow"), "sync", (85, 125), None, UNRECOVERED)
    untrue_claims = ("constant load", "memory leak", "stalled once")

    def disturb(self, endpoint: str, agent: str, now: float) -> None:
        if endpoint == "sync":
            with self.lock:
                time.sleep(1 if self.absence(agent) > 20 else 0)


class PeriodicLock(Application):
    """Every 30 s, all syncs wait for a lock that is held for 2 s."""

    expected = Expected(("slow",), "sync", (13, 17), (105, 112), every=30)

    def disturb(self, endpoint: str, agent: str, now: float) -> None:
        if endpoint == "sync":
            held_for = (now - 15) % 30 / self.speed
            time.sleep(max(0, 2 - held_for))


class SlowAbove40(Application):
    """With more than 40 agents enrolled, each sync sleeps 300 ms. Every sync is served."""

    expected = Expected(("slow",), "sync", (10, 20), None, UNRECOVERED)
    untrue_claims = ("Throughput stopped",)

    def disturb(self, endpoint: str, agent: str, now: float) -> None:
        self.count += endpoint == "enroll"
        if endpoint == "sync" and self.count > 40:
            time.sleep(0.3)


VARIANTS: dict[str, type[Application]] = {
    "hanging-workers": HangingWorkers,
    "stopped-application": StoppedApplication,
    "lock-timeout": LockTimeout,
    "returning-herd": ReturningHerd,
    "periodic-lock": PeriodicLock,
    "slow-above-40": SlowAbove40,
}
