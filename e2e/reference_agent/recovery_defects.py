"""Defects that show after something has failed and works again, and legal habits that resemble them: `python FILE NAME`."""

import http.client
import sys
import time
from collections.abc import Callable
from unittest.mock import patch
from urllib.error import HTTPError

import check_in
import pbx
from common import STATE, Json, Response, planted, send

DOWNLOAD_ERRORS = (OSError, http.client.HTTPException)


class NeverRepeatsDownload(pbx.Agent):
    """Marks a version as tried before its download."""

    tried = ""

    def install(self, agent: Json) -> str:
        if self.tried == agent["version"]:
            return "failed"
        self.tried = agent["version"]
        return super().install(agent)


class KeepsPartialDownload(pbx.Agent):
    """Appends a download to the remains of an earlier one."""

    partial = b""

    def install(self, agent: Json) -> str:
        download = pbx.download
        try:
            with patch.object(pbx, "download", lambda url: self.partial + download(url)):
                return super().install(agent)
        except http.client.IncompleteRead as error:
            self.partial += error.partial
            raise


class DownloadsWithoutBackoff(pbx.Agent):
    def install(self, agent: Json) -> str:
        while True:
            try:
                return super().install(agent)
            except DOWNLOAD_ERRORS:
                continue


class LeaksFailedDownloads(pbx.Agent):
    """Keeps each error with its unread response, whose connection the server has closed."""

    errors: tuple[HTTPError, ...] = ()

    def install(self, agent: Json) -> str:
        try:
            return super().install(agent)
        except HTTPError as error:
            self.errors += (error,)
            raise


class ReadsMetadataOnce(pbx.Agent):
    def enroll(self) -> None:
        try:
            super().enroll()
        except DOWNLOAD_ERRORS:
            if planted("exits-without-metadata"):
                sys.exit("no server ID")
            pbx.idle()


class DropsInterruptedDocument(pbx.Agent):
    """Repeats a failed request for a manifest, but has already marked its document as failed."""

    has_failed = False

    def back_off(self) -> None:
        self.has_failed = True
        super().back_off()

    def follow(self, release: str) -> str:
        self.has_failed = False
        result = super().follow(release)
        return "failed" if self.has_failed else result

    def apply(self, document: Json) -> None:
        if document["generation"] > self.seen:
            super().apply(document)


class StaysSlower(pbx.Agent):
    def back_off(self) -> None:
        pbx.INTERVAL = (48, 58)
        super().back_off()


class KeepsLongBackoff(pbx.Agent):
    """A success resets the backoff only until that has reached its limit."""

    is_at_limit = False

    def back_off(self) -> None:
        self.is_at_limit |= self.failures >= 6
        self.failures = 6 if self.is_at_limit else self.failures
        super().back_off()


def keep_connections(is_kept: Callable[[int], bool], seconds: float = float("inf")) -> None:
    """Leaves a connection open for `seconds` if its status `is_kept`. The status is 0 without a response."""
    kept: dict[object, float] = {}
    statuses: list[int] = []
    connection_type = http.client.HTTPSConnection
    getresponse, close = connection_type.getresponse, connection_type.close

    def note_status(connection: http.client.HTTPSConnection) -> http.client.HTTPResponse:
        response = getresponse(connection)
        statuses.append(response.status)
        return response

    def close_or_keep(connection: http.client.HTTPSConnection) -> None:
        for expired in [socket for socket, until in kept.items() if until < time.monotonic()]:
            del kept[expired]
        if is_kept(statuses.pop() if statuses else 0) and connection.sock:
            kept[connection.sock], connection.sock = time.monotonic() + seconds, None
        close(connection)

    with patch.multiple(connection_type, getresponse=note_status, close=close_or_keep):
        pbx.Agent().run()


def check_in_once() -> bool:
    """Returns whether a check-in of this run or an earlier one has failed."""
    marker = STATE.with_name("has-failed")

    def send_and_mark(method: str, path: str, body: bytes, headers: dict[str, str]) -> Response:
        response = send(method, path, body, headers)
        if response.status not in (200, 304):
            marker.touch()
            if planted("forgets-result"):
                STATE.write_text(STATE.read_text().replace("success", "unknown"))
        return response

    with patch.object(check_in, "send", send_and_mark):
        check_in.main()
    return marker.exists()


AGENTS: dict[str, Callable[[], object]] = {
    "never-repeats-download": lambda: NeverRepeatsDownload().run(),
    "keeps-partial-download": lambda: KeepsPartialDownload().run(),
    "downloads-without-backoff": lambda: DownloadsWithoutBackoff().run(),
    "leaks-failed-downloads": lambda: LeaksFailedDownloads().run(),
    "reads-metadata-once": lambda: ReadsMetadataOnce().run(),
    "drops-interrupted-document": lambda: DropsInterruptedDocument().run(),
    "stays-slower": lambda: StaysSlower().run(),
    "keeps-long-backoff": lambda: KeepsLongBackoff().run(),
    "leaks-after-5xx": lambda: keep_connections(lambda status: status >= 500),
    "leaks-after-reset": lambda: keep_connections(lambda status: status == 0),
    "checks-in-twice": lambda: check_in_once() and check_in_once(),
    "forgets-result": check_in_once,
    # These are legal.
    "exits-without-metadata": lambda: ReadsMetadataOnce().run(),
    "closes-idle-connections": lambda: keep_connections(lambda status: status >= 500, seconds=90),
}

if __name__ == "__main__":
    AGENTS[sys.argv[1]]()
