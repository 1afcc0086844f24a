"""Defects of the reference agent that need time to show: `python FILE DEFECT`.

Each defect is adapted from a public report. Thresholds are chosen so that it shows within an hour of agent time.
"""

import random
import sys
import time
from typing import NoReturn
from unittest.mock import patch

import pbx
from common import TEMPO


class BackoffNeverResets(pbx.Agent):
    """Breaks ANS-10, because a success does not reset the backoff, so each outage starts with a longer wait than the last
    (https://github.com/grafana/pdc-agent/issues/118).
    """

    attempts = 0

    def back_off(self) -> None:
        self.failures = self.attempts
        self.attempts += 1
        super().back_off()


class RetryDeadlineFromStart(pbx.Agent):
    """Breaks FAIL-1, because a retry deadline of 15 minutes counts from the process start, so any later failure stops the agent
    (https://github.com/comit-network/xmr-btc-swap/pull/305).
    """

    def __init__(self) -> None:
        super().__init__()
        self.retry_deadline = time.monotonic() + 900 * TEMPO

    def back_off(self) -> None:
        if time.monotonic() > self.retry_deadline:
            pbx.idle()
        super().back_off()


class OffsetFromCorrectedClock(pbx.Agent):
    """Breaks ANS-5, because the offset is computed from the corrected clock, so a second clock change is never corrected
    (https://github.com/aws-amplify/amplify-js/pull/12488).
    """

    used_offset = 0.0

    def headers(self, method: str, path: str, body: bytes) -> dict[str, str]:
        if self.offset != self.used_offset:
            self.offset -= self.used_offset
            self.used_offset = self.offset
        return super().headers(method, path, body)


class Hibernates(pbx.Agent):
    """Breaks the 5-minute limit of ANS-8, because after about 30 minutes of failures it retries only every 15 minutes
    (https://github.com/aws/amazon-ssm-agent/issues/491).
    """

    def back_off(self) -> None:
        if self.failures < 11:
            super().back_off()
        else:
            time.sleep(900 * random.uniform(0.85, 1.15) * TEMPO)


class RevocationExpires(pbx.Agent):
    """Breaks ANS-4, because a revoked agent does not stay idle, but syncs again every 20 minutes
    (https://github.com/elastic/fleet-server/pull/7593).
    """

    class RevokedError(Exception):
        pass

    def sync(self) -> None:
        try:
            with patch.object(pbx, "idle", side_effect=self.RevokedError):
                super().sync()
        except self.RevokedError:
            time.sleep(1200 * TEMPO)


class SignsBeforeBackoff(pbx.Agent):
    """Breaks SIGN-4, because a retry has the timestamp of the start of its backoff, which is too old once waits exceed 60 s
    (https://github.com/aws/aws-sdk-java/pull/406).
    """

    age = 0.0

    def back_off(self) -> None:
        super().back_off()
        # One second less, so that the retry does not repeat the signature of the failed request.
        self.age = self.wait - 1

    def headers(self, method: str, path: str, body: bytes) -> dict[str, str]:
        age, self.age = self.age, 0.0
        with patch.object(self, "offset", self.offset - age):
            return super().headers(method, path, body)


class ConnectionPoolLeaks(pbx.Agent):
    """Breaks FAIL-1, because each failed request leaks one of 25 pooled connections, so the agent hangs after 25 in total
    (https://github.com/berlinonline/converjon/issues/34).
    """

    free_connections = 25

    def back_off(self) -> None:
        self.free_connections -= 1
        if self.free_connections == 0:
            pbx.idle()
        super().back_off()


class CapsRetryAfter(pbx.Agent):
    """Breaks ANS-7 and ANS-10, because the 5-minute backoff limit also applies to Retry-After, so a longer wait ends early
    (https://github.com/nicholasbraun/job-crawler-poc/issues/321).
    """

    def run(self) -> NoReturn:
        requested_wait = pbx.requested_wait
        with patch.object(pbx, "requested_wait", lambda response: min(requested_wait(response), 300 * TEMPO)):
            super().run()


DEFECTS: dict[str, type[pbx.Agent]] = {
    "backoff-never-resets": BackoffNeverResets,
    "retry-deadline-from-start": RetryDeadlineFromStart,
    "offset-from-corrected-clock": OffsetFromCorrectedClock,
    "hibernates": Hibernates,
    "revocation-expires": RevocationExpires,
    "signs-before-backoff": SignsBeforeBackoff,
    "connection-pool-leaks": ConnectionPoolLeaks,
    "caps-retry-after": CapsRetryAfter,
}

if __name__ == "__main__":
    DEFECTS[sys.argv[1]]().run()
