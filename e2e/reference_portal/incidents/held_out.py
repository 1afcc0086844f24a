"""The six problems that the shuffle in development.py set aside."""

import os
import signal
import time

from incidents.application import UNRECOVERED, Application, Expected, server_error


class EnrollmentDeadlocks(Application):
    """While the fleet arrives, enrollments deadlock. https://github.com/fleetdm/fleet/issues/8498"""

    expected = Expected(("errors",), "enroll", (-2, 6), (14, 22), status=500)

    def disturb(self, endpoint: str, agent: str, now: float) -> None:
        if endpoint == "enroll" and now < 20 and self.random.random() < 0.4:
            raise server_error("deadlock found when trying to get a lock")


class ReadOnlyDatabase(Application):
    """After a failover, the portal keeps writing to a replica. https://github.com/fleetdm/fleet/issues/39228"""

    expected = Expected(("errors",), "sync", (68, 72), None, ("not_recovered",), status=500)

    def disturb(self, endpoint: str, agent: str, now: float) -> None:
        if now >= 70 and endpoint != "manifest":
            raise server_error("the database is read-only")


class GrowingKeyList(Application):
    """Each sync reads a list of keys that is never pruned. https://github.com/spiffe/spire/issues/4429"""

    expected = Expected(("slow",), "sync", (42, 70), None, UNRECOVERED)

    def disturb(self, endpoint: str, agent: str, now: float) -> None:
        self.count += endpoint == "rotate-key"
        if endpoint == "sync":
            time.sleep(0.008 * self.count)


class CrashLoop(Application):
    """The workers are killed again soon after each start. https://github.com/ansible/awx-operator/issues/1336"""

    expected = Expected(("errors",), "sync", (38, 42), (84, 88), status=502)

    def disturb(self, endpoint: str, agent: str, now: float) -> None:
        if any(killed <= now < killed + 5 for killed in (40, 51, 69, 81)):
            raise ConnectionAbortedError


class ProxyReload(Application):
    """A reload of nginx closes the connection of every agent. https://github.com/rancher/rancher/issues/16301"""

    expected = Expected(("reconnects",), "sync", (83, 88), (88, 95))

    def disturb(self, endpoint: str, agent: str, now: float) -> None:
        with self.lock:
            if now >= 85 and self.count == 0 and self.nginx_pid:
                self.count = 1
                os.kill(self.nginx_pid, signal.SIGHUP)


class CronDeadlocks(Application):
    """While a periodic scan runs, half of the syncs deadlock. https://github.com/fleetdm/fleet/issues/16562"""

    expected = Expected(("errors",), "sync", (25, 30), (93, 98), status=500, every=32)

    def disturb(self, endpoint: str, agent: str, now: float) -> None:
        if endpoint == "sync" and now % 32 >= 27 and self.random.random() < 0.5:
            raise server_error("deadlock found when trying to get a lock")


VARIANTS: dict[str, type[Application]] = {
    "enrollment-deadlocks": EnrollmentDeadlocks,
    "read-only-database": ReadOnlyDatabase,
    "growing-key-list": GrowingKeyList,
    "crash-loop": CrashLoop,
    "proxy-reload": ProxyReload,
    "cron-deadlocks": CronDeadlocks,
}
