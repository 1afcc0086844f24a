"""Verifies requests with the library http-message-signatures, for `serve.py --variant rfc9421`."""

import sqlite3
from base64 import b64decode
from dataclasses import dataclass
from email.message import Message
from types import SimpleNamespace
from typing import Any

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey
from http_message_signatures import HTTPMessageSignaturesException, HTTPMessageVerifier, HTTPSignatureKeyResolver, algorithms

import store
from portal import Json, Portal, Problem, key_id

COVERED = ["@method", "@path", "content-digest", "pbx-agent-id"]
HEADERS = ["Signature", "Signature-Input", "Content-Digest", "Pbx-Agent-Id"]


@dataclass
class AgentKeys(HTTPSignatureKeyResolver):
    by_id: dict[str, str]

    def resolve_public_key(self, key_id: str) -> Ed25519PublicKey:
        return Ed25519PublicKey.from_public_bytes(b64decode(self.by_id[key_id]))


class Verifier(HTTPMessageVerifier):
    def validate_created_and_expires(self, sig_input: Any, max_age: Any = None) -> None:
        """The portal checks the time itself, after the signature (SIGN-6)."""


class MessageSignatures(Portal):
    def authenticate(self, method: str, path: str, headers: Message, body: bytes) -> sqlite3.Row:
        if {len(headers.get_all(name, [])) for name in HEADERS} != {1}:
            raise Problem(401, "bad_signature", "each signature header is needed once")
        agent: sqlite3.Row | None = self.one("SELECT * FROM agents WHERE id = ?", headers["Pbx-Agent-Id"])
        if agent is None:
            raise Problem(status=401, code="unknown_agent", detail="no agent has this ID")
        keys = {key_id(b64decode(key)): key for key in (agent["signing_key"], agent["next_signing_key"]) if key}
        verifier = Verifier(signature_algorithm=algorithms.ED25519, key_resolver=AgentKeys(keys))
        request = SimpleNamespace(method=method, url=f"https://portal.invalid{path}", headers=dict(headers.items()))
        try:
            parameters: Json = verifier.verify(request, require_components=COVERED, body=body)[0].parameters
        except HTTPMessageSignaturesException as error:
            raise Problem(401, "bad_signature", str(error)) from None
        self.check_revocation(agent)
        self.check_clock(parameters["created"])
        self.check_replay(parameters["nonce"])
        return agent if keys[parameters["keyid"]] == agent["signing_key"] else self.promote_key(agent)

    def rotate(self, agent: sqlite3.Row, request: Json) -> Json:
        return super().rotate(agent, {**request, "proof": store.encode(bytes.fromhex(request["proof"]))})
