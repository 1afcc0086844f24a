"""A small portal that shares no code with the Rust crates. It is a test peer, not a production server.

It has no rate limits, token expiry or Hetzner lookup. Rule IDs refer to docs/rules.md.
"""

import hashlib
import json
import re
import secrets
import sqlite3
import time
from base64 import b64decode
from email.message import Message
from functools import cache
from typing import Any

from nacl.bindings import crypto_core_ed25519_is_valid_point, crypto_scalarmult
from nacl.exceptions import BadSignatureError, CryptoError
from nacl.public import PublicKey, SealedBox
from nacl.signing import SigningKey, VerifyKey

import store

Json = dict[str, Any]

PAYLOAD_TYPE = "application/vnd.pbx.release+json"
SECRET_FIELDS = {"hcloud_token", "access_key", "secret_key", "token", "agent_token"}
BUCKET = {"endpoint": "https://s3.example", "region": "fsn1", "bucket": "snapshots", "folder": "reference"}
RELEASE = "2026.11.1"


class Problem(Exception):
    """An error response."""

    def __init__(self, status: int, code: str, detail: str, **extra: Any) -> None:
        self.status = status
        self.body = {"type": "about:blank", "title": code, "status": status, "code": code, "detail": detail, **extra}


def timestamp() -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())


def key_id(public: bytes) -> str:
    return hashlib.sha256(public).hexdigest()[:16]


def verifies(key: str, message: bytes, signature: str) -> bool:
    try:
        VerifyKey(b64decode(key)).verify(message, b64decode(signature, validate=True))
    except (BadSignatureError, ValueError):
        return False
    return True


@cache
def sealed_box(secret: str, key: str) -> str:
    return store.encode(SealedBox(PublicKey(b64decode(key))).encrypt(secret.encode()))


def seal(value: Any, key: str, is_secret: bool = False) -> Any:
    """Returns a copy of `value` with every secret sealed to `key` (SEAL-1)."""
    if isinstance(value, list):
        return [seal(item, key) for item in value]
    if isinstance(value, dict):
        return {
            name: item if name == "options" else seal(item, key, is_secret or name in {*SECRET_FIELDS, "secret_options"})
            for name, item in value.items()
        }
    return {"sealed": sealed_box(value, key)} if is_secret else value


def unique_fields(pairs: list[tuple[str, Any]]) -> Json:
    if len(dict(pairs)) < len(pairs):
        raise ValueError("duplicate field")
    return dict(pairs)


def depth(value: Any) -> int:
    if isinstance(value, dict):
        value = list(value.values())
    return 1 + max(map(depth, value), default=0) if isinstance(value, list) else 0


def parse(body: bytes, has_version: bool = False) -> Json:
    """Reads a request body (KEY-2)."""
    request = json.loads(body, object_pairs_hook=unique_fields)
    if not isinstance(request, dict) or depth(request) > 32:
        raise ValueError("expected an object that nests at most 32 levels")
    if has_version and request["protocol"] < 1:
        raise Problem(426, "protocol_too_old", "update the agent", release=RELEASE)
    return request


def check_keys(request: Json) -> None:
    if not crypto_core_ed25519_is_valid_point(b64decode(request["signing_key"])):
        raise Problem(400, "invalid_key", "the signing key is weak")
    try:
        crypto_scalarmult(bytes(range(32)), bytes(PublicKey(b64decode(request["sealing_key"]))))
    except CryptoError:
        raise Problem(400, "invalid_key", "the sealing key is weak") from None


class Portal:
    """The agent API. The caller serializes requests."""

    def __init__(self, db: sqlite3.Connection) -> None:
        self.db = db

    def handle(self, method: str, path: str, headers: Message, body: bytes) -> Json:
        route = path.partition("?")[0].removeprefix("/agent/v1/")
        if not re.fullmatch(r"enroll|sync|rotate-key|operations/[^/]+/events|releases/[^/]+/manifest", route):
            raise Problem(404, "not_found", "no such endpoint")
        if method != ("GET" if route.endswith("manifest") else "POST"):
            raise Problem(405, "method_not_allowed", "wrong method")
        if method == "POST" and headers.get_content_type() != "application/json":
            raise Problem(415, "unsupported_media_type", "expected application/json")
        if "?" in path:
            raise ValueError("unexpected query")

        def sender() -> sqlite3.Row:
            return self.authenticate(method, path, headers, body)

        match route.split("/"):
            case ["enroll"]:
                return self.enroll(parse(body, has_version=True))
            case ["sync"]:
                return self.sync(sender(), parse(body, has_version=True))
            case ["operations", operation, "events"]:
                return self.events(sender(), operation, parse(body)["events"])
            case ["releases", version, "manifest"]:
                sender()
                return self.manifest(version, store.release_key(self.db))
        return self.rotate(sender(), parse(body))

    def one(self, query: str, *parameters: Any) -> Any:
        return self.db.execute(query, parameters).fetchone()

    def authenticate(self, method: str, path: str, headers: Message, body: bytes) -> sqlite3.Row:
        """Checks a signed request in the order of SIGN-6."""
        values = [headers.get_all(f"Pbx-{name}", []) for name in ("Agent-Id", "Timestamp", "Signature")]
        if any(len(value) != 1 for value in values):
            raise Problem(401, "bad_signature", "each signature header is needed once")
        agent_id, at, signature = (value[0] for value in values)
        agent: sqlite3.Row | None = self.one("SELECT * FROM agents WHERE id = ?", agent_id)
        if agent is None:
            raise Problem(401, "unknown_agent", "no agent has this ID")
        message = "\n".join([method, path, at, hashlib.sha256(body).hexdigest()]).encode()
        uses_next_key = agent["next_signing_key"] and verifies(agent["next_signing_key"], message, signature)
        if not uses_next_key and not verifies(agent["signing_key"], message, signature):
            raise Problem(401, "bad_signature", "the signature does not match the agent's key")
        self.check_revocation(agent)
        self.check_clock(int(at))
        self.check_replay(b64decode(signature).hex())
        return self.promote_key(agent) if uses_next_key else agent

    def check_revocation(self, agent: sqlite3.Row) -> None:
        if agent["revoked"]:
            raise Problem(401, "revoked", "the agent was revoked")

    def check_clock(self, at: int) -> None:
        if abs(at - int(time.time())) > 60:
            raise Problem(409, "clock_skew", "the timestamp is off by more than 60 s", portal_time=timestamp())

    def check_replay(self, signature: str) -> None:
        self.db.execute("DELETE FROM signatures WHERE at < ?", (time.time() - 122,))
        if self.one("SELECT 1 FROM signatures WHERE signature = ?", signature):
            raise Problem(400, "replayed", "the signature was used before")
        self.db.execute("REPLACE INTO signatures VALUES (?, ?)", (signature, time.time()))

    def promote_key(self, agent: sqlite3.Row) -> sqlite3.Row:
        self.db.execute(
            "UPDATE agents SET signing_key = next_signing_key, sealing_key = next_sealing_key, next_signing_key = NULL"
            " WHERE id = ?",
            (agent["id"],),
        )
        promoted: sqlite3.Row = self.one("SELECT * FROM agents WHERE id = ?", agent["id"])
        return promoted

    def enroll(self, request: Json) -> Json:
        check_keys(request)
        token = self.one("SELECT * FROM tokens WHERE token = ?", request["token"])
        if token is None:
            raise Problem(401, "invalid_token", "unknown token")
        if (token["cluster"], token["node"]) != (request["cluster_id"], request["node_name"]):
            raise Problem(401, "server_mismatch", "the token is for another node")
        used_with = json.dumps([request[name] for name in ("signing_key", "sealing_key", "server_id")])
        if token["used_with"] not in (None, used_with):
            raise Problem(401, "token_used", "the token was already used")
        if self.one("SELECT 1 FROM agents WHERE id = ? AND revoked", token["agent"]):
            raise Problem(401, "token_used", "the token's agent was revoked")
        if token["image"] not in (None, request["boot_image_sha256"]):
            raise Problem(409, "image_mismatch", "the node booted another image")
        agent = token["agent"] or f"agt_{secrets.token_hex(8)}"
        if token["agent"] is None:
            if self.one("SELECT 1 FROM agents WHERE signing_key = ?", request["signing_key"]):
                raise Problem(409, "conflict", "another agent has this key")
            self.db.execute(
                "INSERT INTO agents (id, cluster, node, signing_key, sealing_key) VALUES (?, ?, ?, ?, ?)",
                (agent, token["cluster"], token["node"], request["signing_key"], request["sealing_key"]),
            )
            self.db.execute("UPDATE tokens SET agent = ?, used_with = ? WHERE token = ?", (agent, used_with, token[0]))
        return {"agent_id": agent, "portal_time": timestamp(), **seal(self.bootstrap(token), request["sealing_key"])}

    def cluster_secret(self, cluster: str) -> str:
        self.db.execute("INSERT OR IGNORE INTO clusters (cluster) VALUES (?)", (cluster,))
        return str(self.one("SELECT secret FROM clusters WHERE cluster = ?", cluster)[0])

    def bootstrap(self, token: sqlite3.Row) -> Json:
        """The settings with which a server starts k3s. They do not depend on a document."""
        secret = self.cluster_secret(token["cluster"])
        return {
            "release": RELEASE,
            "k3s": {
                "config": {"cluster-init": True, "etcd-s3": True, "etcd-s3-config-secret": "pbx-etcd-s3"},
                "token": f"made-up-server-{secret}",
                "agent_token": f"made-up-agent-{secret}",
            },
            "secrets": {
                "hcloud_token": f"made-up-hcloud-{secret}",
                "s3": {**BUCKET, "access_key": f"made-up-access-{secret}", "secret_key": f"made-up-secret-{secret}"},
            },
            "manifests": [],
        }

    def sync(self, agent: sqlite3.Row, report: Json) -> Json:
        self.db.execute("REPLACE INTO reports VALUES (?, ?, ?)", (agent["id"], agent["cluster"], json.dumps(report)))
        row = self.one("SELECT * FROM documents WHERE cluster = ?", agent["cluster"])
        desired = row and {"generation": row["generation"], **seal(json.loads(row["document"]), agent["sealing_key"])}
        return {"portal_time": timestamp(), "desired": desired, "operation": self.operation(agent, report["leader"])}

    def operation(self, agent: sqlite3.Row, leads: bool) -> Json | None:
        """The cluster's oldest open operation, if it is for this agent. One without a target goes to the leader."""
        row = self.one(
            "SELECT * FROM operations WHERE cluster = ? AND state IN ('queued', 'running') ORDER BY rowid", agent["cluster"]
        )
        if row is None or not (row["target"] == agent["node"] or (row["target"] is None and leads)):
            return None
        self.db.execute("UPDATE operations SET target = ?, state = 'running' WHERE id = ?", (agent["node"], row["id"]))
        return {**seal(json.loads(row["request"]), agent["sealing_key"]), "id": row["id"], "target": agent["node"]}

    def events(self, agent: sqlite3.Row, operation: str, events: list[Json]) -> Json:
        query = "SELECT 1 FROM operations WHERE id = ? AND cluster = ? AND target = ?"
        if not self.one(query, operation, agent["cluster"], agent["node"]):
            raise Problem(404, "not_found", "the agent has no such operation")
        accepted = self.one("SELECT max(sequence) FROM events WHERE operation = ?", operation)[0] or 0
        for event in events:
            if event["sequence"] == accepted + 1:
                accepted += 1
                self.store_event(operation, event)
        return {"accepted_sequence": accepted}

    def store_event(self, operation: str, event: Json) -> None:
        self.db.execute("INSERT INTO events VALUES (?, ?, ?)", (operation, event["sequence"], json.dumps(event)))
        if event.get("step") is None and event["state"] != "started":
            result = json.dumps(event.get("result"))
            self.db.execute("UPDATE operations SET state = ?, result = ? WHERE id = ?", (event["state"], result, operation))

    def rotate(self, agent: sqlite3.Row, request: Json) -> Json:
        new = request["signing_key"]
        if new != agent["signing_key"]:
            check_keys(request)
            if self.one("SELECT 1 FROM agents WHERE signing_key = ?", new):
                raise Problem(400, "invalid_key", "another agent has this key")
            if not verifies(new, b64decode(agent["signing_key"]) + b64decode(new), request["proof"]):
                raise Problem(400, "invalid_key", "the proof does not match the new key")
            self.db.execute(
                "UPDATE agents SET next_signing_key = ?, next_sealing_key = ? WHERE id = ?",
                (new, request["sealing_key"], agent["id"]),
            )
        return {"active_key_id": key_id(b64decode(new))}

    def manifest(self, version: str, key: SigningKey) -> Json:
        """The release in a DSSE envelope."""
        row = self.one("SELECT manifest FROM releases WHERE version = ?", version)
        if row is None:
            raise Problem(404, "not_found", f"release {version} is not published")
        payload = row["manifest"].encode()
        signed = key.sign(f"DSSEv1 {len(PAYLOAD_TYPE)} {PAYLOAD_TYPE} {len(payload)} ".encode() + payload)
        signature = {"keyid": key_id(bytes(key.verify_key)), "sig": store.encode(signed.signature)}
        return {"payloadType": PAYLOAD_TYPE, "payload": store.encode(payload), "signatures": [signature]}
