"""Reads the `timing` format of the access log of nginx."""

from dataclasses import dataclass
from pathlib import Path

from incidents.application import endpoint_of

# The client closed the connection first: after a timeout, or at the end of the run.
CLIENT_CLOSED = 499


@dataclass(frozen=True)
class Request:
    # Seconds since the start of the run.
    sent: float
    seconds: float
    status: int
    endpoint: str
    agent: str
    is_reconnect: bool

    @property
    def ended(self) -> float:
        return self.sent + self.seconds

    @property
    def is_success(self) -> bool:
        return self.status == 200


def read(path: Path, started_at: float) -> list[Request]:
    """The requests of a run that started at this Unix time, in the order in which they were sent."""
    requests = []
    for line in path.read_text().splitlines():
        ended, seconds, status, on_connection, agent, uri = line.split(" ", 5)
        sent = float(ended) - float(seconds) - started_at
        # An agent opens its first connection to enroll, when it has no ID yet.
        is_reconnect = on_connection == "1" and agent != "-"
        # Preflight checks precede the start.
        if uri.startswith("/agent/") and sent > -0.01:
            requests.append(Request(max(0, sent), float(seconds), int(status), endpoint_of(uri), agent, is_reconnect))
    return sorted(requests, key=lambda request: request.sent)
