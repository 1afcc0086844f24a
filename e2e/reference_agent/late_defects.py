"""Defects of the reference agent that need time to show: `python FILE DEFECT`.

Each defect is adapted from a public report. Thresholds are chosen so that it shows within an hour of agent time.
"""

import random
import sys
import time
from ctypes import c_int32
from unittest.mock import patch

import pbx
from common import TEMPO, Json, Response


class GenerationOverflows(pbx.Agent):
    """Breaks ANS-1, because the generation is read as a signed 32-bit integer, so a document from 2^31 on appears stale
    (https://github.com/weibocom/nginx-upsync-module/issues/139).
    """

    def call(self, path: str, message: Json | None = None) -> Response:
        response = super().call(path, message)
        if path == "sync" and (document := response.body.get("desired")):
            document["generation"] = c_int32(document["generation"]).value
        return response


class EventsAccumulate(pbx.Agent):
    """Breaks OPS-8, because the event buffer is never cleared, so an operation reports the results of earlier ones as its own
    (https://github.com/osquery/osquery/issues/1962).
    """

    def call(self, path: str, message: Json | None = None) -> Response:
        if path.startswith("operations/"):
            events = [event for batch in self.state["events"].values() for event in batch]
            message = {"events": [{**event, "sequence": sequence} for sequence, event in enumerate(events, 1)]}
        return super().call(path, message)


class ReportGrows(pbx.Agent):
    """Breaks WIRE-2, because each cycle with a rejected document adds 4 KiB to all later reports, until they exceed 256 KiB
    (https://github.com/elastic/beats/issues/23846).
    """

    rejections = 0

    def report(self) -> Json:
        self.rejections += self.result != "applied"
        report = super().report()
        if self.rejections:
            report["error_log"] = ["cannot apply the document; " * 150] * self.rejections
        return report


class UpdateFlagStaysSet(pbx.Agent):
    """Breaks UPD-1 and UPD-8, because a failed update leaves its in-progress flag set, so no later update is downloaded
    (https://github.com/elastic/elastic-agent/pull/10042).
    """

    is_updating = False

    def follow(self, release: str) -> str:
        download = pbx.download

        def download_unless_updating(url: str) -> bytes:
            if self.is_updating:
                return b""
            self.is_updating = True
            return download(url)

        with patch.object(pbx, "download", download_unless_updating):
            return super().follow(release)


class RejectionNeverClears(pbx.Agent):
    """Breaks SYNC-11, because reports still have a rejected document's result after a valid document has been applied
    (https://github.com/elastic/elastic-agent/issues/2954).
    """

    def apply(self, document: Json) -> None:
        previous = self.result
        super().apply(document)
        if self.result == "applied":
            self.result = previous


class RestartRevertsKey(pbx.Agent):
    """Breaks OP-9 and FILE-5, because a rotated key lasts only until the next restart, which loads the retired key
    (https://github.com/LanternOps/breeze/issues/2621).
    """

    def __init__(self) -> None:
        super().__init__()
        self.state["seed"] = self.state.get("stored_seed", self.state["seed"])

    def rotate(self) -> None:
        self.state.setdefault("stored_seed", self.state["seed"])
        super().rotate()


class SyncTimerLeaks(pbx.Agent):
    """Breaks SYNC-1, because each outage of three or more failures leaves a timer that sends one more sync in every cycle
    (https://github.com/Kraigie/nostrum/issues/93).
    """

    leaked_timers = 0

    def back_off(self) -> None:
        super().back_off()
        self.leaked_timers += self.failures == 3

    def call(self, path: str, message: Json | None = None) -> Response:
        leaked_timers = self.leaked_timers
        response = super().call(path, message)
        if path == "sync" and response.status == 200:
            for _ in range(leaked_timers):
                time.sleep(random.uniform(3, 5) * TEMPO)
                response = super().call(path, self.report())
        return response


class DownloadsUntilHashMatches(pbx.Agent):
    """Breaks SYNC-1 and UPD-8, because a binary with a wrong hash is downloaded again without limit, and syncs stop meanwhile
    (https://github.com/chef-cookbooks/chef_client_updater/issues/51).
    """

    def follow(self, release: str) -> str:
        while (result := super().follow(release)) == "failed":
            time.sleep(2 * TEMPO)
        return result


DEFECTS: dict[str, type[pbx.Agent]] = {
    "generation-overflows": GenerationOverflows,
    "events-accumulate": EventsAccumulate,
    "report-grows": ReportGrows,
    "update-flag-stays-set": UpdateFlagStaysSet,
    "rejection-never-clears": RejectionNeverClears,
    "restart-reverts-key": RestartRevertsKey,
    "sync-timer-leaks": SyncTimerLeaks,
    "downloads-until-hash-matches": DownloadsUntilHashMatches,
}

if __name__ == "__main__":
    DEFECTS[sys.argv[1]]().run()
