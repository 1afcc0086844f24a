"""Portals that must have no incident of their own."""

import time

from incidents.application import Application


class AfterOutage(Application):
    """The only incident is the one that the scenario injects."""

    scenario = "portal-outage"


class Fast(Application):
    """Syncs take so little time that any delay on the machine is a multiple of it."""

    sync_seconds = 0


class Uneven(Application):
    """Response times have a long tail, and enrollment is much slower than a sync."""

    def disturb(self, endpoint: str, agent: str, now: float) -> None:
        time.sleep((0.2 if endpoint == "enroll" else 0.02) * self.random.lognormvariate(0, 0.6))


class Computing(Application):
    """A quarter of a sync is CPU time, so other programs slow it down."""

    sync_seconds = 0.015

    def disturb(self, endpoint: str, agent: str, now: float) -> None:
        until = time.thread_time() + self.sync_seconds / 3
        while endpoint == "sync" and time.thread_time() < until:
            pass


class ComputingTwice(Computing):
    """Twice the work in each sync: no incident, but a regression for `loadgen compare`."""

    sync_seconds = 2 * Computing.sync_seconds


class ShortKeepalive(Application):
    """nginx closes each connection after ten requests, and announces that. All agents reconnect at about the same time."""

    nginx_settings = "keepalive_requests 10;"


VARIANTS: dict[str, type[Application]] = {
    "healthy": Application,
    "healthy-after-outage": AfterOutage,
    "healthy-fast": Fast,
    "healthy-uneven": Uneven,
    "healthy-computing": Computing,
    "healthy-computing-twice": ComputingTwice,
    "healthy-short-keepalive": ShortKeepalive,
}
