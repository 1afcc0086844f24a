"""Variants of the reference portal with other wire formats, for `serve.py --variant NAME`.

Each has a dialect file of the same name in this directory. The code here does not read that file: it is a second description
of the format, against which the Rust translator is tested.
"""

import base64
import hashlib
import json
import re
import sqlite3
from collections.abc import Callable
from dataclasses import dataclass
from datetime import datetime, timedelta
from email.message import Message
from functools import lru_cache
from typing import Any

from nacl.signing import SigningKey

import store
from portal import PAYLOAD_TYPE, Json, Portal, Problem, key_id, parse, verifies

USER_MAPS = {"options", "secret_options", "config"}


@dataclass
class Claim:
    """The signature of a request, with its values in the default format."""

    agent_id: str
    seconds: int
    signature: str
    signed: bytes


class Headers(Message):
    """Carries a request's claim to `Authenticator`."""

    claim: Callable[[], Claim]


class Authenticator(Portal):
    """The parts of the portal that depend on the bytes on the wire. Defects are layered on top of it."""

    variant: "Variant"

    def authenticate(self, method: str, path: str, headers: Message, body: bytes) -> sqlite3.Row:
        assert isinstance(headers, Headers)
        try:
            claim = headers.claim()
        except ValueError as error:
            raise Problem(401, "bad_signature", f"malformed header: {error}") from None
        agent: sqlite3.Row | None = self.one("SELECT * FROM agents WHERE id = ?", claim.agent_id)
        if agent is None:
            raise Problem(status=401, code="unknown_agent", detail="no agent has this ID")
        keys = [key for key in (agent["signing_key"], agent["next_signing_key"]) if key]
        signer = next((key for key in keys if verifies(key, claim.signed, claim.signature)), None)
        if signer is None:
            raise Problem(401, "bad_signature", "the signature does not match the agent's key")
        self.check_revocation(agent)
        self.check_clock(claim.seconds)
        self.check_replay(claim.signature)
        return agent if signer == keys[0] else self.promote_key(agent)

    def manifest(self, version: str, key: SigningKey) -> Json:
        stored = json.loads(base64.b64decode(super().manifest(version, key)["payload"]))
        payload = json.dumps(self.variant.write_manifest(stored)).encode()
        parts = [b"DSSEv1", b"%d" % len(PAYLOAD_TYPE), PAYLOAD_TYPE.encode(), b"%d" % len(payload), payload]
        encode = self.variant.encode_envelope
        signature = {"keyid": key_id(bytes(key.verify_key)), "sig": encode(key.sign(b" ".join(parts)).signature)}
        return {"payloadType": PAYLOAD_TYPE, "payload": encode(payload), "signatures": [signature]}


def one_header(headers: Message, name: str, pattern: str) -> str:
    match headers.get_all(name, []):
        case [str(value)] if re.fullmatch(pattern, value):
            return value
    raise ValueError(name)


@lru_cache(maxsize=1024)
def snake_case(name: str) -> str:
    return re.sub("[A-Z]", lambda upper: "_" + upper[0].lower(), name)


@lru_cache(maxsize=1024)
def camel_case(name: str) -> str:
    return re.sub("_(.)", lambda lower: lower[1].upper(), name)


class Variant:
    """camelCase field names and hex signatures. Everything else is as in the default format."""

    error_type = "application/problem+json"

    def create(self, portal_type: type[Portal], db: sqlite3.Connection) -> Portal:
        bases = (Authenticator,) if portal_type is Portal else (portal_type, Authenticator)
        portal: Portal = type("VariantPortal", bases, {"variant": self})(db)
        return portal

    def respond(self, portal: Portal, method: str, path: str, received: Message, body: bytes) -> tuple[int, Json]:
        default_path = self.default_path(path)
        endpoint = default_path.rpartition("/")[2]
        headers = Headers()
        headers["Content-Type"] = received.get("Content-Type", "")
        headers.claim = lambda: self.claim(method, path, received, body)
        try:
            request = json.dumps(self.read_request(endpoint, parse(body))).encode()
        except (KeyError, TypeError, ValueError, AttributeError):
            # The portal rejects this only after it has checked the signature.
            request = b"invalid"
        return self.write_response(endpoint, portal.handle(method, default_path, headers, request))

    def default_path(self, path: str) -> str:
        return path

    def encode_envelope(self, data: bytes) -> str:
        return store.encode(data)

    def claim(self, method: str, path: str, headers: Message, body: bytes) -> Claim:
        seconds = one_header(headers, "Pbx-Timestamp", "[0-9]+")
        signature = bytes.fromhex(one_header(headers, "Pbx-Signature", "[0-9a-f]{128}"))
        signed = f"{method}\n{path}\n{seconds}\n{hashlib.new('sha256', body).hexdigest()}"
        return Claim(one_header(headers, "Pbx-Agent-Id", ".+"), int(seconds), store.encode(signature), signed.encode())

    def read(self, value: Any, name: str = "") -> Any:
        """Renames the fields of a request to snake_case, and converts its values."""
        if isinstance(value, list):
            return [self.read(item, name) for item in value]
        if isinstance(value, dict):
            return {snake_case(key): self.read(item, snake_case(key)) for key, item in value.items() if "_" not in key}
        return None if value is None else self.read_value(name, value)

    def read_value(self, name: str, value: Any) -> Any:
        return store.encode(bytes.fromhex(value)) if name == "proof" else value

    def write(self, value: Any, name: str = "") -> Any:
        """Renames the fields of a response to camelCase, and converts its values."""
        if name == "secret_options":
            return {key: self.write(secret) for key, secret in value.items()}
        if name in USER_MAPS or value is None:
            return value
        if isinstance(value, list):
            return [self.write(item, name) for item in value]
        if isinstance(value, dict) and list(value) != ["sealed"]:
            return {camel_case(key): self.write(item, key) for key, item in value.items()}
        return self.write_value(name, value)

    def write_value(self, name: str, value: Any) -> Any:
        return value

    def read_request(self, endpoint: str, request: Json) -> Any:
        return self.read(request)

    def write_response(self, endpoint: str, response: Json) -> tuple[int, Json]:
        return 200, self.write(response)

    def write_manifest(self, manifest: Json) -> Any:
        return self.write(manifest)

    def write_error(self, problem: Json) -> Any:
        return self.write(problem)


def to_base64url(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def from_base64url(text: str) -> str:
    """Converts unpadded base64url to standard base64."""
    if not re.fullmatch("[A-Za-z0-9_-]*", text):
        raise ValueError("expected base64url")
    return store.encode(base64.urlsafe_b64decode(text + "=="))


def parse_time(text: str) -> float:
    return datetime.fromisoformat(text.replace("Z", "+00:00")).timestamp()


class AllDifferent(Variant):
    """Differs in every way that a dialect file can describe."""

    error_type = "application/json"

    BASE = "/api/v2/fleet"
    ROUTES = (
        ("/nodes", "/enroll"),
        ("/heartbeat", "/sync"),
        ("/keys:rotate", "/rotate-key"),
        ("/jobs/([^/]+)/progress", r"/operations/\1/events"),
        (r"/catalog/([^/]+)\.json", r"/releases/\1/manifest"),
    )
    TIMES = ("portal_time", "created_at", "at", "keys_created_at", "expires_at")
    HASHES = ("sha256", "image_sha256", "boot_image_sha256")
    KEYS = ("signing_key", "sealing_key", "recipient_key")
    # Field, default value, value here.
    VALUES = (
        ("arch", "amd64", "x86_64"),
        ("arch", "arm64", "aarch64"),
        ("kind", "snapshot.save", "BACKUP"),
        ("kind", "agent.rotate_key", "ROTATE_KEYS"),
        ("result", "applied", "IN_SYNC"),
        ("days", "sun", "SUNDAY"),
        ("template_engine", "minijinja", "JINJA"),
        ("code", "clock_skew", "CLOCK_DRIFT"),
        ("code", "protocol_too_old", "UPGRADE_REQUIRED"),
        ("code", "revoked", "NODE_DISABLED"),
    )
    CONVERTED = frozenset({*TIMES, *HASHES, *KEYS, "bundle", "sealed_kubeconfig", "proof", *(row[0] for row in VALUES)})

    def default_path(self, path: str) -> str:
        route, mark, query = path.partition("?")
        for pattern, default in self.ROUTES:
            if match := re.fullmatch(self.BASE + pattern, route):
                return f"/agent/v1{match.expand(default)}{mark}{query}"
        return "/unknown"

    def encode_envelope(self, data: bytes) -> str:
        return data.hex()

    def claim(self, method: str, path: str, headers: Message, body: bytes) -> Claim:
        node = one_header(headers, "X-Node-Id", ".+")
        time = one_header(headers, "X-Signed-At", r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ")
        signature = bytes.fromhex(one_header(headers, "X-Node-Signature", "[0-9a-f]{128}"))
        digest = store.encode(hashlib.new("sha256", body).digest())
        signed = f"FLEET-V2 {node}|{time}|{method} {path.removeprefix(self.BASE)}|{digest}"
        return Claim(node, int(parse_time(time)), store.encode(signature), signed.encode())

    def read_value(self, name: str, value: Any) -> Any:
        if name not in self.CONVERTED:
            return value
        if name in self.TIMES:
            return (datetime(1970, 1, 1) + timedelta(milliseconds=value)).isoformat(timespec="milliseconds") + "Z"
        if name in self.HASHES:
            return base64.b64decode(value, validate=True).hex()
        if name in (*self.KEYS, "bundle"):
            return from_base64url(value)
        if name == "sealed_kubeconfig":
            return {"sealed": from_base64url(value)}
        for field, default, ours in self.VALUES:
            if (field, ours) == (name, value):
                return default
            if (field, default) == (name, value):
                raise ValueError(f"expected {ours}")
        return super().read_value(name, value)

    def write_value(self, name: str, value: Any) -> Any:
        if isinstance(value, dict):
            return to_base64url(base64.b64decode(value["sealed"]))
        if name not in self.CONVERTED:
            return value
        if name in self.TIMES:
            return round(parse_time(value) * 1000)
        if name in self.HASHES:
            return store.encode(bytes.fromhex(value))
        if name in self.KEYS:
            return to_base64url(base64.b64decode(value))
        return next((ours for field, default, ours in self.VALUES if (field, default) == (name, value)), value)

    def read_request(self, endpoint: str, request: Json) -> Any:
        read = self.read(request)
        if endpoint == "enroll":
            read["token"] = read.pop("join_token")
            read.update(read.pop("keys"))
        elif endpoint == "sync":
            read["boot"] = {"image_sha256": read.pop("image_sha256"), "entry": read.pop("boot_entry")}
            read["leader"] = read["k3s"].pop("is_leader")
        elif endpoint == "events":
            read["events"] = read.pop("items")
            for event in read["events"]:
                event["sequence"] = event.pop("seq")
        return read

    def write_response(self, endpoint: str, response: Json) -> tuple[int, Json]:
        body = self.write(response)
        if endpoint == "enroll":
            body["node"] = {"id": body.pop("agentId")}
            return 201, {"data": body}
        if endpoint == "sync":
            if desired := body.get("desired"):
                body["revision"] = desired.pop("generation")
                desired["plugins"] = desired.pop("addons", [])
                for plugin in desired["plugins"]:
                    plugin["slug"] = plugin.pop("name")
            body["spec"] = body.pop("desired", None)
            body["job"] = body.pop("operation")
            body["meta"] = {"serverTime": body.pop("portalTime")}
        return (202 if endpoint == "events" else 200), body

    def write_manifest(self, manifest: Json) -> Any:
        written = self.write(manifest)
        written["release"] = {"name": written.pop("version"), "rollbackFloor": written.pop("floor")}
        for artifact in written["agent"]["artifacts"]:
            artifact["downloadUrl"] = artifact.pop("url")
        return written

    def write_error(self, problem: Json) -> Any:
        names = {"code": "reason", "detail": "message", "portal_time": "serverTime", "release": "upgradeTo"}
        return {"error": {ours: self.write(problem[name], name) for name, ours in names.items() if name in problem}}


class Rfc9421(Variant):
    """The default bodies, with HTTP message signatures and a rotation proof in hex."""

    def create(self, portal_type: type[Portal], db: sqlite3.Connection) -> Portal:
        # Only this variant needs the library.
        from rfc9421 import MessageSignatures

        bases = (MessageSignatures,) if portal_type is Portal else (portal_type, MessageSignatures)
        portal: Portal = type("VariantPortal", bases, {})(db)
        return portal

    def respond(self, portal: Portal, method: str, path: str, received: Message, body: bytes) -> tuple[int, Json]:
        return 200, portal.handle(method, path, received, body)

    def write_error(self, problem: Json) -> Any:
        return problem


VARIANTS = {"camel-hex": Variant(), "all-different": AllDifferent(), "rfc9421": Rfc9421()}
