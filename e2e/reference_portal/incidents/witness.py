"""Checks the fields of an incident against the access log. Its sentences are not parsed.

nginx sees a request a little later than the generator sends it, and for a little less time. So each count is compared with a
range: from the requests that certainly belong to it, to those that may.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from itertools import pairwise

from incidents.access_log import CLIENT_CLOSED, Request
from portal import Json

# How far the two sides may differ on when a request was sent, and on how long it took.
SEND_TOLERANCE = 0.15
DURATION_TOLERANCE = 0.05
# The resolution of the generator's response times over time.
HISTOGRAM_ERROR = 0.0625
# A period must have an affected request this near to each of its ends.
EDGE_SECONDS = 3
# A request that was open for this long at the end certainly counts as having no response.
LONG_WAIT_SECONDS = 9

Filter = Callable[[Request], bool]


@dataclass(frozen=True)
class Witness:
    incident: Json
    log: list[Request]
    duration: float
    # When the scenario refuses connections inside the generator, so that no request reaches nginx.
    outage: tuple[float, float] | None

    def contradictions(self) -> list[str]:
        match self.incident["origin"]:
            case "injected":
                return [*self.check_counts(), *self.check_injection(), *self.check_recovery()]
            case "generator":
                # nginx cannot see how long a request waited inside the generator.
                return list(self.check_errors())
        return [*self.check_counts(), *self.check_times(), *self.check_recovery()]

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

    def may_be_slow(self, request: Request) -> bool:
        return request.is_success and request.seconds >= self.slow_seconds * (1 - HISTOGRAM_ERROR) - DURATION_TOLERANCE

    def is_affected(self, request: Request) -> bool:
        if self.incident["kind"] == "reconnects":
            return request.is_reconnect
        return not request.is_success or self.may_be_slow(request)

    def check_count(
        self, name: str, stated: int, certain: Filter, possible: Filter | None = None, unseen: int = 0
    ) -> Iterator[str]:
        least = sum(map(certain, self.within(-SEND_TOLERANCE)))
        most = sum(map(possible or certain, self.within(SEND_TOLERANCE))) + unseen
        if not least <= stated <= most:
            yield f"{name} is {stated}, but the log allows {least} to {most}"

    def check_status(self, status: int) -> Iterator[str]:
        stated = self.incident.get("errors", {}).get(str(status), 0)
        return self.check_count(f"HTTP {status}", stated, lambda it: it.status == status)

    def check_errors(self) -> Iterator[str]:
        stated = {int(name) for name in self.incident.get("errors", {}) if name.isdigit()}
        for status in sorted(stated | {it.status for it in self.requests} - {200, CLIENT_CLOSED}):
            yield from self.check_status(status)

    def check_counts(self) -> Iterator[str]:
        incident = self.incident
        transport_errors = sum(count for name, count in incident.get("errors", {}).items() if not name.isdigit())
        yield from self.check_count("sent", incident["sent"], lambda _: True, unseen=transport_errors)
        yield from self.check_errors()
        yield from self.check_count(
            "no_response",
            incident.get("no_response", 0),
            lambda it: it.status == CLIENT_CLOSED and it.seconds >= LONG_WAIT_SECONDS,
            lambda it: it.status == CLIENT_CLOSED,
        )
        # `slow_ms` is the lowest of the endpoints' thresholds, so only that of a single endpoint is known.
        certainly_slow = self.slow_seconds * (1 + HISTOGRAM_ERROR) if len(incident["endpoints"]) == 1 else LONG_WAIT_SECONDS
        yield from self.check_count(
            "slow",
            incident.get("slow", 0),
            lambda it: it.is_success and it.seconds >= certainly_slow,
            self.may_be_slow,
        )
        if incident["kind"] == "reconnects":
            yield from self.check_count(
                "reconnects",
                incident["reconnects"],
                lambda it: it.is_reconnect and it.is_success and not self.may_be_slow(it),
                lambda it: it.is_reconnect,
            )

    def check_times(self) -> Iterator[str]:
        affected = [it.sent for it in self.requests if self.is_affected(it)]
        for edge in (edge for period in self.periods for edge in period):
            if edge < self.duration and not any(abs(sent - edge) <= EDGE_SECONDS for sent in affected):
                yield f"the log has no affected request near {edge} s"
        if every := self.incident.get("every_s"):
            gaps = [later[0] - earlier[0] for earlier, later in pairwise(self.periods)]
            if not gaps or any(abs(gap - every) > EDGE_SECONDS for gap in gaps):
                yield f"every_s is {every}, but the periods are {gaps} s apart"

    def check_injection(self) -> Iterator[str]:
        for start, end in self.periods:
            if not (self.outage and self.outage[0] - EDGE_SECONDS <= start and end <= self.outage[1] + EDGE_SECONDS):
                yield f"no fault was injected for all of {start} s to {end} s"

    def check_recovery(self) -> Iterator[str]:
        end = self.periods[-1][1]
        later = [it for it in self.requests if it.sent >= end]
        failed_at = {it.agent: it.sent for it in self.within(-SEND_TOLERANCE) if not it.is_success and it.agent != "-"}
        if self.incident["origin"] == "injected" and self.outage:
            failed_at = {it.agent: self.outage[1] - 1 for it in self.log if it.agent != "-"}
        by = self.incident.get("recovered_s") or float("inf")
        back = {it.agent for it in self.log if it.is_success and it.sent > failed_at.get(it.agent, 0) and it.ended <= by + 1}
        missing = failed_at.keys() - back
        match self.incident["recovery"]:
            case "recovered" if missing:
                yield f"it recovered, but {len(missing)} agents had no success by {min(by, self.duration):g} s"
            case "recovered" if not any(it.is_success and it.sent >= end for it in self.log):
                yield f"it recovered, but no request succeeded after {end} s"
            case "not_recovered" | "partial" if later and not missing and not any(map(self.is_affected, later)):
                if later[-1].sent - end > 2 * EDGE_SECONDS:
                    yield f"it did not recover, but all {len(later)} requests after {end} s were normal"
