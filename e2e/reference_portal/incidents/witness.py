"""Checks the fields of an incident against the access log. Its sentences are not parsed.

nginx sees a request a little later than the generator sends it, and for a little less time. So each count is compared with a
range: from the requests that certainly belong to it, to those that may.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import pairwise

from incidents.access_log import CLIENT_CLOSED, Request
from portal import Json

# How far the two sides may differ on when a request was sent, and on how long it took.
SEND_TOLERANCE = 0.15
DURATION_TOLERANCE = 0.05
# A period must have an affected request this near to each of its ends.
EDGE_SECONDS = 3
# A request that was open for this long at the end certainly counts as having no response.
LONG_WAIT_SECONDS = 9


@dataclass(frozen=True)
class Witness:
    incident: Json
    log: list[Request]
    duration: float
    # When the scenario refuses connections inside the generator, so that no request reaches nginx.
    outage: tuple[float, float] | None
    # Requests that failed before they reached nginx. The new connection after each one only looks like a symptom in the log.
    unlogged_failures: int = 0

    def contradictions(self) -> list[str]:
        match self.incident["origin"]:
            case "injected":
                return [*self.check_counts(), *self.check_injection(), *self.check_recovery()]
            case "generator":
                # nginx cannot see how long a request waited inside the generator.
                return []
        return [*self.check_counts(), *self.check_agents(), *self.check_times(), *self.check_recovery()]

    @property
    def periods(self) -> list[tuple[int, int]]:
        return [(period["from_s"], period["until_s"]) for period in self.incident["periods"]]

    @property
    def requests(self) -> list[Request]:
        return [request for request in self.log if request.endpoint in self.incident["endpoints"]]

    @property
    def slow_seconds(self) -> float:
        return float(self.incident.get("slow_ms") or "inf") / 1000

    def within(self, margin: float) -> list[Request]:
        periods = self.periods
        return [it for it in self.requests if any(start - margin <= it.sent < end + margin for start, end in periods)]

    @property
    def status(self) -> int | None:
        status: int | None = self.incident["measured"]["symptom"].get("status")
        return status

    @property
    def is_visible(self) -> bool:
        """Whether the log can show the symptom. It has neither bodies nor the connections that failed."""
        return self.status is not None or self.incident["kind"] in ("no_response", "slow", "reconnects")

    def may_be_affected(self, request: Request) -> bool:
        match self.incident["kind"]:
            case "no_response":
                return request.status == CLIENT_CLOSED
            case "slow":
                return request.is_success and request.seconds >= self.slow_seconds - DURATION_TOLERANCE
            case "reconnects":
                return request.is_success and request.is_reconnect
        return request.status == self.status

    def is_affected(self, request: Request) -> bool:
        match self.incident["kind"]:
            case "no_response":
                return request.status == CLIENT_CLOSED and request.seconds >= LONG_WAIT_SECONDS
            case "slow":
                return request.is_success and request.seconds >= self.slow_seconds + DURATION_TOLERANCE
            case "reconnects":
                # A new connection after a failure is no symptom of its own.
                earlier = [it for it in self.log if it.agent == request.agent and it.sent < request.sent]
                return self.may_be_affected(request) and all(it.is_success for it in earlier[-1:])
        return request.status == self.status

    @property
    def excused(self) -> int:
        """How many of the requests that look affected may not be."""
        return self.unlogged_failures if self.incident["kind"] == "reconnects" else 0

    def check_count(self, name: str, stated: int, least: int, most: int) -> Iterator[str]:
        if not least <= stated <= most:
            yield f"{name} is {stated}, but the log allows {least} to {most}"

    def check_counts(self) -> Iterator[str]:
        incident = self.incident
        certain = self.within(-SEND_TOLERANCE)
        possible = self.within(SEND_TOLERANCE)
        affected = incident["measured"]["affected"]
        unseen = 0 if self.is_visible else affected
        yield from self.check_count("sent", incident["sent"], len(certain), len(possible) + unseen)
        if self.is_visible:
            least = sum(map(self.is_affected, certain)) - self.excused
            yield from self.check_count("affected", affected, least, sum(map(self.may_be_affected, possible)))

    def check_agents(self) -> Iterator[str]:
        # An agent has no ID while it enrolls.
        if not self.is_visible or self.incident["endpoints"] == ["enroll"]:
            return
        agents = self.incident["measured"]["agents"]
        certain = {it.agent for it in self.within(-SEND_TOLERANCE) if self.is_affected(it)}
        possible = {it.agent for it in self.within(SEND_TOLERANCE) if self.may_be_affected(it)}
        least = 0 if agents.get("is_lower_bound") else len(certain) - self.excused
        yield from self.check_count("agents", agents["count"], least, len(possible))

    def check_times(self) -> Iterator[str]:
        affected = [it.sent for it in self.requests if self.may_be_affected(it)]
        for edge in (edge for period in self.periods for edge in period):
            if self.is_visible and edge < self.duration and not any(abs(sent - edge) <= EDGE_SECONDS for sent in affected):
                yield f"the log has no affected request near {edge} s"
        if every := self.incident.get("every_s"):
            gaps = [later[0] - earlier[0] for earlier, later in pairwise(self.periods)]
            if not gaps or any(abs(gap - every) > max(EDGE_SECONDS, every / 10 + 1) for gap in gaps):
                yield f"every_s is {every}, but the periods are {gaps} s apart"

    def check_injection(self) -> Iterator[str]:
        for start, end in self.periods:
            if not (self.outage and self.outage[0] - EDGE_SECONDS <= start and end <= self.outage[1] + EDGE_SECONDS):
                yield f"no fault was injected for all of {start} s to {end} s"

    def check_recovery(self) -> Iterator[str]:
        match self.incident["recovery"]:
            case "recovered":
                yield from self.check_return_of_agents()
                yield from self.check_normal_time()
            case "not_recovered" if self.is_visible:
                last = max((it.sent for it in self.requests if self.may_be_affected(it)), default=0)
                agents = {it.agent for it in self.within(SEND_TOLERANCE) if self.may_be_affected(it)}
                later = [it for it in self.requests if it.sent > last and it.is_success and it.agent in agents]
                if agents == {it.agent for it in later}:
                    yield f"it did not recover, but every affected agent had a normal request after {last:.0f} s"

    def check_return_of_agents(self) -> Iterator[str]:
        end = self.periods[-1][1]
        failures = [it for it in self.within(-SEND_TOLERANCE) if self.is_affected(it) and not it.is_success]
        failed_at = {it.agent: it.sent for it in failures if it.agent != "-"}
        if self.incident["origin"] == "injected" and self.outage and self.incident["endpoints"] == ["sync"]:
            failed_at = {it.agent: self.outage[1] - 1 for it in self.log if it.agent != "-"}
        by = self.incident["recovered_s"]
        successes = [it for it in self.requests if it.is_success]
        back = {it.agent for it in successes if it.sent > failed_at.get(it.agent, 0) and it.ended <= by + 1}
        if missing := failed_at.keys() - back:
            yield f"it recovered, but {len(missing)} agents had no success by {by} s"
        if not any(it.sent >= end for it in successes):
            yield f"it recovered, but no request succeeded after {end} s"

    def check_normal_time(self) -> Iterator[str]:
        if normal := self.incident["measured"].get("normal"):
            start, end = normal["from_s"] + SEND_TOLERANCE, normal["until_s"] - SEND_TOLERANCE
            # A crash or the end of the run can abort a request that was fine so far.
            requests = [it for it in self.requests if it.status != CLIENT_CLOSED or it.seconds >= LONG_WAIT_SECONDS]
            if failures := [it for it in requests if start <= it.sent < end and not it.is_success]:
                yield f"it was normal from {normal['from_s']} s, but {len(failures)} requests failed then"
