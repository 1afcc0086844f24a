"""Sends agent and adapter requests to an `Instance`, with fixed keys and a simulated clock."""

import hashlib
import json
import time
from base64 import b64encode
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from email.message import Message
from typing import Any
from unittest.mock import patch

from nacl.public import PrivateKey
from nacl.signing import SigningKey

from instance import Instance, Request
from observation import Observer

IMAGE = "ab" * 32
AT = "2026-11-30T01:02:03Z"

# Receives a request's description, the status that the protocol requires, and the observation.
Recorder = Callable[[str, int, Any], None]


def encode(data: bytes) -> str:
    return b64encode(data).decode()


@dataclass(frozen=True)
class Agent:
    cluster: str
    node: str
    key_name: str
    token: str = ""
    id: str = ""

    @property
    def signing(self) -> SigningKey:
        return SigningKey(hashlib.sha256(f"signing {self.key_name}".encode()).digest())

    @property
    def sealing(self) -> PrivateKey:
        return PrivateKey(hashlib.sha256(f"sealing {self.key_name}".encode()).digest())

    def with_keys(self, name: str) -> "Agent":
        return replace(self, key_name=f"{self.key_name} {name}")

    def public_keys(self) -> dict[str, Any]:
        return {"signing_key": encode(bytes(self.signing.verify_key)), "sealing_key": encode(bytes(self.sealing.public_key))}

    def enrollment(self) -> dict[str, Any]:
        names = {"token": self.token, "cluster_id": self.cluster, "node_name": self.node, "server_id": 42}
        return {
            "protocol": 1,
            **names,
            **self.public_keys(),
            "boot_image_sha256": IMAGE,
            "agent_version": "1.4.0",
            "arch": "amd64",
        }

    def rotation(self, new: "Agent") -> dict[str, Any]:
        proof = new.signing.sign(bytes(self.signing.verify_key) + bytes(new.signing.verify_key)).signature
        return {**new.public_keys(), "proof": encode(proof)}


class Client:
    def __init__(self, instance: Instance, record: Recorder) -> None:
        self.instance = instance
        self.record = record
        self.now = 1_800_000_000
        self.reports = 0
        self.observer = Observer(instance.release_key, lambda: self.now)

    @contextmanager
    def simulated_clock(self) -> Iterator[None]:
        gmtime, strftime = time.gmtime, time.strftime
        with patch.multiple(
            time,
            time=lambda: float(self.now),
            gmtime=lambda seconds=None: gmtime(self.now if seconds is None else seconds),
            strftime=lambda text, *when: strftime(text, *(when or [gmtime(self.now)])),
        ):
            yield

    def control(self, method: str, path: str, body: Any = None) -> Any:
        response = self.instance.control(Request(method, path, Message(), json.dumps(body).encode()))
        name = f"adapter: {method} /{path.split('/')[1]}"
        self.record(name, 200, self.observer.observe(path, response, None))
        return response.body

    def request(self, agent: Agent | None, route: str, body: Any = None, offset: int = 0, method: str = "") -> Request:
        """Builds a request, signed unless `agent` is None. A body of bytes is sent unchanged."""
        data = body if isinstance(body, bytes) else b"" if body is None else json.dumps(body, ensure_ascii=False).encode()
        path = route if route.startswith("/") else f"/agent/v1/{route}"
        request = Request(method or ("GET" if body is None else "POST"), path, Message(), data)
        if body is not None:
            request.headers["Content-Type"] = "application/json"
        if agent:
            at = str(self.now + offset)
            message = "\n".join([request.method, path, at, hashlib.sha256(data).hexdigest()])
            request.headers["Pbx-Agent-Id"] = agent.id
            request.headers["Pbx-Timestamp"] = at
            request.headers["Pbx-Signature"] = encode(agent.signing.sign(message.encode()).signature)
        return request

    def send(self, name: str, status: int, agent: Agent, request: Request, alternatives: tuple[str, ...] = ()) -> Any:
        response = self.instance.agent(request)
        self.record(name, status, self.observer.observe(request.path, response, agent.sealing, alternatives))
        return response.body

    def call(self, name: str, status: int, agent: Agent, route: str, body: Any = None) -> Any:
        """Sends a signed request. Each takes a second, so that a repetition is not a replay."""
        self.now += 1
        return self.send(name, status, agent, self.request(agent, route, body))

    def invite(self, cluster: str, node: str, image: str | None = IMAGE) -> Agent:
        tokens = self.control("POST", "/tokens", {"cluster_id": cluster, "node_name": node, "boot_image_sha256": image})
        return Agent(cluster, node, f"{cluster} {node}", tokens["tokens"][0]["token"])

    def enroll(self, name: str, status: int, agent: Agent, *alternatives: str, **changes: Any) -> Agent:
        body = self.send(name, status, agent, self.request(None, "enroll", agent.enrollment() | changes), alternatives)
        return replace(agent, id=body["agent_id"]) if status == 200 else agent

    def join(self, cluster: str, node: str) -> Agent:
        return self.enroll(f"enroll {node} of {cluster}", 200, self.invite(cluster, node))

    def report(self, agent: Agent, **changes: Any) -> dict[str, Any]:
        self.reports += 1
        return {
            "protocol": 1,
            "sequence": self.reports,
            "agent_version": "1.4.0",
            "arch": "amd64",
            "node_name": agent.node,
            "boot": {"image_sha256": IMAGE, "entry": "pbx-2026.11.1-amd64.efi"},
            "k3s": {"unit": "active", "api": "up"},
            "leader": False,
            "document": {"applied_generation": 0, "seen_generation": 0, "result": "pending"},
            "addons": [],
            "update": {"running": "1.4.0"},
            "restart_pending": False,
            "clock_offset_ms": 0,
            "keys_created_at": AT,
            "problems": [],
            **changes,
        }

    def sync(self, name: str, status: int, agent: Agent, **changes: Any) -> None:
        self.call(name, status, agent, "sync", self.report(agent, **changes))

    def queue(self, cluster: str, kind: str, target: str | None, params: Any, consent: Any = None) -> str:
        operation = {"kind": kind, "target": target, "params": params, "consent": consent}
        return str(self.control("POST", f"/clusters/{cluster}/operations", operation)["id"])

    def events(self, name: str, status: int, agent: Agent, operation: str, *events: dict[str, Any]) -> None:
        self.call(name, status, agent, f"operations/{operation}/events", {"events": [{"at": AT, **event} for event in events]})
