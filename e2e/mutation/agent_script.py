"""Runs a reference agent in virtual time against scripted responses, and records its requests. It does not use loadgen."""

import datetime
import hashlib
import http.client
import io
import json
import os
import random
import runpy
import select
import sys
import tempfile
import time
import urllib.request
from base64 import b64encode
from collections.abc import Iterator
from contextlib import redirect_stderr, redirect_stdout
from dataclasses import dataclass, field
from pathlib import Path
from types import SimpleNamespace
from typing import Any, Self
from unittest.mock import patch

from nacl.signing import SigningKey

START = 1_800_000_000.0
SECONDS, REQUESTS_MAX = 3000, 40
RELEASE_KEY = SigningKey(bytes(32))
BINARY = b"1.5.0"
SEALED = {"sealed": "AAAA"}
SECRETS = {"hcloud_token": SEALED, "s3": {"access_key": SEALED, "secret_key": SEALED}}
SETTINGS = {"URL": "https://portal", "METADATA_URL": "http://metadata", "TOKEN": "token", "CLUSTER": "cluster", "NODE": "node"}
SETTINGS |= {"TEMPO": "1", "SITE_ID": "7", "API_KEY": "key", "RELEASE_KEY": b64encode(bytes(RELEASE_KEY.verify_key)).decode()}


class End(BaseException):
    """Ends a script. The agent's exception handlers do not catch it."""


class Kill(BaseException):
    """Restarts the agent."""


@dataclass
class Reply:
    status: int = 200
    body: Any = None  # Bytes are sent as they are.
    headers: dict[str, str] = field(default_factory=dict)


def problem(status: int, code: str, **fields: str) -> Reply:
    return Reply(status, {"code": code, **fields})


def manifest(version: str = "1.4.0", binary: bytes = BINARY, key: SigningKey = RELEASE_KEY) -> Reply:
    artifact = {"url": "https://portal/binary", "sha256": hashlib.sha256(binary).hexdigest()}
    payload = json.dumps({"version": "2026.11.1", "agent": {"version": version, "artifacts": [artifact, artifact]}}).encode()
    signature = key.sign(b"DSSEv1 4 kind %d %s" % (len(payload), payload)).signature
    signatures = [{"sig": b64encode(signature).decode()}]
    return Reply(body={"payloadType": "kind", "payload": b64encode(payload).decode(), "signatures": signatures})


def document(generation: int, token: Any = SEALED, option: Any = SEALED) -> Reply:
    secrets = {**SECRETS, "hcloud_token": token}
    addons = [{"secret_options": {"key": option}}, {}]
    return Reply(body={"desired": {"generation": generation, "release": "2026.11.1", "secrets": secrets, "addons": addons}})


def operation(kind: str) -> Reply:
    return Reply(body={"operation": {"id": f"op_{kind}", "kind": kind}})


def snapshot(tag: str) -> Reply:
    return Reply(body={"site": {}}, headers={"ETag": tag})


OK = Reply(body={"agent_id": "agent", "k3s": {"token": SEALED, "agent_token": SEALED}, "secrets": SECRETS})
UNAVAILABLE, ROTATE = problem(503, "internal"), operation("agent.rotate_key")
DEFAULTS = {"manifest": manifest(), "agents": Reply(304, b"")}
ERRORS: list[list[Any]] = [
    [UNAVAILABLE] * 12 + [OK, UNAVAILABLE],
    [ConnectionRefusedError, ConnectionResetError, TimeoutError, Kill],
    [Reply(502, b"<html>"), Reply(200, b""), Reply(200, b"[]"), Reply(200, b'{"a": 1')],
    [problem(400, "invalid_request")] * 4,
    [problem(400, "replayed"), problem(404, "not_found")],
    [problem(401, "revoked")] * 4,
    [problem(409, "image_mismatch")],
    [problem(409, "clock_skew", portal_time="2027-01-15T09:00:00Z")],
    [Reply(429, {"code": "too_many_requests"}, {"Retry-After": it}) for it in ("70", "Fri, 15 Jan 2027 08:10:00 GMT")],
    [problem(426, "protocol_too_old", release="2026.11.1")],
]
# The responses of each endpoint, in order. Later requests succeed.
SCRIPTS: dict[str, list[dict[str, list[Any]]]] = {
    "pbx.py": [
        {"sync": [document(1), document(3), document(3), document(2), Kill, document(4, token="a"), document(5, option="b")]},
        {"enroll": [Reply(body={**OK.body, "k3s": {"token": "a", "agent_token": SEALED}})]},
        {"sync": [ROTATE, ROTATE, Kill, ROTATE, operation("unknown"), operation("diag.collect")]},
        *(
            {"sync": [document(1), document(1)], "manifest": [reply, reply]}
            for reply in (manifest("1.5.0"), manifest("1.5.0", b"other"), manifest(key=SigningKey(b"1" * 32)))
        ),
        *({endpoint: errors} for endpoint in ("enroll", "sync") for errors in ERRORS),
        *({"sync": [document(1)], "manifest": errors} for errors in ERRORS),
        *({"sync": [ROTATE, ROTATE], endpoint: errors} for endpoint in ("rotate-key", "events") for errors in ERRORS),
    ],
    "check_in.py": [
        {"agents": [snapshot('W/"a"'), DEFAULTS["agents"], *(snapshot(f'"{it}"') for it in range(9))]},
        *({"agents": [snapshot('"a"'), *errors]} for errors in ERRORS),
    ],
}


class World:
    """The clock, the portal and the download server. It stands in for both an HTTP connection and a URL opener."""

    def __init__(self, script: dict[str, list[Any]]) -> None:
        self.replies = {endpoint: iter(replies) for endpoint, replies in script.items()}
        self.elapsed = 0.0
        self.requests: list[dict[str, Any]] = []

    def sleep(self, seconds: float) -> None:
        if seconds < 0:
            raise ValueError("negative sleep")
        self.elapsed += seconds
        if self.elapsed > SECONDS:
            raise End

    def record(self, **request: Any) -> None:
        self.requests.append({**request, "time": round(self.elapsed, 1)})
        if len(self.requests) == REQUESTS_MAX:
            raise End

    def connect(self, host: str, timeout: float | None = None) -> Self:
        if host != "portal":
            raise OSError(f"unknown host {host}")
        self.timeout = timeout or SECONDS
        return self

    def request(self, method: str, path: str, body: bytes | None = None, headers: dict[str, str] | None = None) -> None:
        named = {name.lower(): value for name, value in (headers or {}).items()}
        self.record(path=path, method=method, body=(body or b"").decode(), headers=named)
        self.endpoint = path.rsplit("/", 1)[-1]

    def getresponse(self) -> Any:
        reply = next(self.replies.get(self.endpoint, iter([])), DEFAULTS.get(self.endpoint, OK))
        if not isinstance(reply, Reply):
            self.sleep(self.timeout if reply is TimeoutError else 0)
            raise reply
        body = io.BytesIO(reply.body if isinstance(reply.body, bytes) else json.dumps(reply.body).encode())
        return SimpleNamespace(status=reply.status, getheaders=reply.headers.items, read=body.read, length=0)

    def open(self, url: str, timeout: float | None = None) -> io.BytesIO:
        self.record(path=url)
        return io.BytesIO(b"42" if url == SETTINGS["METADATA_URL"] else BINARY)

    def close(self) -> None:
        pass


def run(program: Path, script: dict[str, list[Any]]) -> list[dict[str, Any]]:
    world, keys = World(script), random.Random(1)

    class VirtualTime(datetime.datetime):
        @classmethod
        def now(cls, tz: datetime.tzinfo | None = None) -> Self:
            return cls.fromtimestamp(START + world.elapsed, tz)

    random.seed(1)
    with (
        tempfile.TemporaryDirectory() as state,
        patch.dict(os.environ, {f"LAB_{name}": value for name, value in {**SETTINGS, "DIR": state}.items()}),
        patch.multiple(time, sleep=world.sleep, time=lambda: START + world.elapsed, monotonic=lambda: world.elapsed),
        patch.multiple(sys, argv=[str(program)], path=[str(program.parent), *sys.path], dont_write_bytecode=True),
        patch.object(select, "select", lambda _read, _write, _error, seconds: world.sleep(seconds)),
        patch.object(datetime, "datetime", VirtualTime),
        patch.object(os, "urandom", keys.randbytes),
        patch.object(http.client, "HTTPSConnection", world.connect),
        patch.object(urllib.request, "build_opener", lambda *_: world),
        redirect_stderr(io.StringIO()),
        redirect_stdout(io.StringIO()),
    ):
        try:
            for _ in range(8):
                sys.modules.pop("common", None)
                try:
                    runpy.run_path(str(program), run_name="__main__")
                except (Exception, SystemExit, Kill) as error:
                    print(error, file=sys.stderr)
                world.sleep(5)
        except End:
            pass
    return world.requests


def requests(directory: Path, program: str) -> Iterator[list[dict[str, Any]]]:
    """The requests of one agent in each of its scripts."""
    return (run(directory / program, script) for script in SCRIPTS[program])
