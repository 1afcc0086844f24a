"""Six problems from public reports, for developing the detection of incidents.

Twelve were chosen, and their sorted names shuffled with `random.Random(1)`. These are the first six; the others are held out.
A variant models its report's symptom on a time scale that fits into a run. The expected incidents are model-labelled.
"""

import time

from incidents.application import UNRECOVERED, Application, Expected, hang, server_error
from portal import Problem


class PoisonedPool(Application):
    """Returning agents break most database connections for good. https://github.com/LanternOps/breeze/issues/1105"""

    scenario = "portal-outage"
    expected = Expected(("errors",), "sync", (85, 125), None, UNRECOVERED, status=500)

    def disturb(self, endpoint: str, agent: str, now: float) -> None:
        self.count += self.absence(agent) > 20
        if self.count > 15 and self.random.random() < 0.7:
            raise server_error("the database closed the connection")


class SigningStampede(Application):
    """For 20 s, every sync queues for one signer. https://github.com/spiffe/spire/issues/2639"""

    expected = Expected(("slow",), "sync", (68, 75), (85, 95))

    def disturb(self, endpoint: str, agent: str, now: float) -> None:
        if endpoint == "sync" and 70 <= now < 90:
            with self.lock:
                time.sleep(0.15)


class Compaction(Application):
    """A periodic compaction slows all requests down. https://github.com/kubernetes/kubernetes/issues/66785"""

    expected = Expected(("slow",), "sync", (27, 32), (102, 107), every=35)

    def disturb(self, endpoint: str, agent: str, now: float) -> None:
        if now % 35 >= 29:
            time.sleep(self.random.uniform(0.3, 0.7))


class PoolDeadlock(Application):
    """All requests wait for a connection that is never returned. https://github.com/fleetdm/fleet/issues/8555"""

    expected = Expected(("no_response",), "sync", (73, 77), None, ("not_recovered",))

    def disturb(self, endpoint: str, agent: str, now: float) -> None:
        if now >= 75:
            hang()


class LockedResults(Application):
    """Only the writes of results wait for a lock, and then fail. https://github.com/fleetdm/fleet/issues/35484"""

    expected = Expected(("errors",), "events", (43, 53), (57, 67), status=500)

    def disturb(self, endpoint: str, agent: str, now: float) -> None:
        if endpoint == "events" and 45 <= now < 65:
            time.sleep(0.5)
            raise server_error("lock wait timeout exceeded")


class OversizedReports(Application):
    """The reports of every tenth agent outgrow a size limit. https://github.com/elastic/docs-content/issues/5694"""

    expected = Expected(("errors",), "sync", (48, 57), None, UNRECOVERED, status=413)

    def disturb(self, endpoint: str, agent: str, now: float) -> None:
        if endpoint == "sync" and now >= 50 and agent in list(self.synced_at)[::10]:
            raise Problem(413, "body_too_large", "the report is too large")


VARIANTS: dict[str, type[Application]] = {
    "poisoned-pool": PoisonedPool,
    "signing-stampede": SigningStampede,
    "compaction": Compaction,
    "pool-deadlock": PoolDeadlock,
    "locked-results": LockedResults,
    "oversized-reports": OversizedReports,
}
