"""Reduces a response to the parts that the protocol fixes. Two responses differ visibly if their observations differ.

Compared:
- The status, and an error's `code`. Codes that the protocol offers as alternatives are equal, and so are all 5xx responses.
- The fields of the schemas in docs/openapi. A missing field equals null.
- Documents, operations, manifests, and the stored reports, events and results, by value.
- Secrets, after opening them with the key of the pair that made the request.
- Whether `portal_time` is the current time, and whether a manifest's signature verifies.

Not compared:
- Unknown fields, and an error's `type`, `title`, `status` and `detail`.
- The text of IDs and of the secrets that the portal generates. They must be well-formed, and equal where the original's are.
- The values of the settings that the portal chooses (release, k3s configuration, bucket). They must have the right type.
- Which of `queued`, `handed_out` and `running` an open operation has.
"""

import hashlib
import json
import re
from base64 import b64decode
from collections.abc import Callable
from datetime import datetime
from typing import Any

from nacl.exceptions import CryptoError
from nacl.public import PrivateKey, SealedBox
from nacl.signing import VerifyKey

from instance import Response

ID = r"[A-Za-z0-9_-]{1,64}"
VERSION = r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}"
TIME = r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d+)?Z"
DOCUMENT_FIELDS = ("generation", "release", "agent_version", "host", "maintenance_window", "secrets", "addons")


def matches(pattern: str, value: Any) -> bool:
    return isinstance(value, str) and re.fullmatch(pattern, value) is not None


def pick(value: Any, *names: str) -> Any:
    return None if value is None else {name: value.get(name) for name in names}


def unseal(value: Any, key: PrivateKey, show: Callable[[str], str] = str) -> Any:
    """Replaces each sealed box in `value` with its content."""
    match value:
        case {"sealed": str(box)} if len(value) == 1:
            try:
                return {"opens to": show(SealedBox(key).decrypt(b64decode(box, validate=True)).decode())}
            except (CryptoError, ValueError):
                return "a box that does not open"
        case dict():
            return {name: unseal(item, key, show) for name, item in value.items()}
        case list():
            return [unseal(item, key, show) for item in value]
    return value


class Observer:
    """Observes the responses of one portal."""

    def __init__(self, release_key: bytes, clock: Callable[[], float]) -> None:
        self.release_key = release_key
        self.clock = clock
        self.labels: dict[str, str] = {}

    def observe(self, path: str, response: Response, key: PrivateKey | None, alternatives: tuple[str, ...] = ()) -> Any:
        """`key` is None for a call to the adapter."""
        if response.status >= 500:
            return {"status": "5xx"}
        try:
            if key is None:
                fields = self.control(response.body) if response.status == 200 else {}
            elif response.status == 200:
                fields = self.success(path.rpartition("/")[2], response.body, key)
            else:
                fields = self.error(response.body, alternatives)
        except (AttributeError, KeyError, TypeError, ValueError) as error:
            fields = {"malformed": repr(error)}
        return {"status": response.status, **fields}

    def label(self, text: str) -> str:
        return self.labels.setdefault(text, f"value {len(self.labels) + 1}")

    def identifier(self, value: Any) -> str:
        return self.label(value) if matches(ID, value) else "not an ID"

    def is_now(self, value: Any) -> bool:
        return matches(TIME, value) and abs(datetime.fromisoformat(value).timestamp() - self.clock()) <= 1

    def error(self, body: Any, alternatives: tuple[str, ...]) -> dict[str, Any]:
        code = body.get("code")
        if code == "clock_skew":
            return {"code": code, "portal_time is now": self.is_now(body.get("portal_time"))}
        if code == "protocol_too_old":
            return {"code": code, "release is valid": matches(VERSION, body.get("release"))}
        return {"code": alternatives[0] if code in alternatives else code}

    def success(self, endpoint: str, body: Any, key: PrivateKey) -> dict[str, Any]:
        match endpoint:
            case "enroll":
                return self.enrollment(body, key)
            case "sync":
                operation = body.get("operation")
                return {
                    "portal_time is now": self.is_now(body.get("portal_time")),
                    "desired": unseal(pick(body.get("desired"), *DOCUMENT_FIELDS), key),
                    "operation": unseal(pick(operation, "kind", "target", "params", "consent"), key),
                    "operation ID": operation and self.identifier(operation.get("id")),
                }
            case "manifest":
                return self.manifest(body)
        return dict(pick(body, "accepted_sequence", "active_key_id"))

    def enrollment(self, body: Any, key: PrivateKey) -> dict[str, Any]:
        k3s, s3 = body["k3s"], body["secrets"]["s3"]
        secrets = (
            pick(k3s, "token", "agent_token") | pick(body["secrets"], "hcloud_token") | pick(s3, "access_key", "secret_key")
        )
        settings = pick(body, "manifests") | pick(k3s, "config") | pick(s3, "endpoint", "region", "bucket", "folder")
        return {
            "agent_id": self.identifier(body.get("agent_id")),
            "portal_time is now": self.is_now(body.get("portal_time")),
            "release is valid": matches(VERSION, body.get("release")),
            "types": {name: type(value).__name__ for name, value in settings.items()},
            "secrets": unseal(secrets, key, self.label),
        }

    def manifest(self, body: Any) -> dict[str, Any]:
        payload_type, payload = body["payloadType"], b64decode(body["payload"], validate=True)
        signed = b"DSSEv1 %d %b %d %b" % (len(payload_type), payload_type.encode(), len(payload), payload)
        key_id = hashlib.sha256(self.release_key).hexdigest()[:16]

        def verifies(signature: Any) -> bool:
            try:
                VerifyKey(self.release_key).verify(signed, b64decode(signature["sig"], validate=True))
            except CryptoError:
                return False
            return signature.get("keyid") in (None, key_id)

        return {"type": payload_type, "payload": json.loads(payload), "verifies": any(map(verifies, body["signatures"]))}

    def control(self, body: Any) -> dict[str, Any]:
        fields = dict(pick(body, "generation", "kind", "state", "result", "events", "last_report"))
        if fields["state"] in ("queued", "handed_out", "running"):
            fields["state"] = "open"
        return fields


def first_difference(original: Any, mutant: Any, path: str = "") -> str | None:
    if isinstance(original, dict) and isinstance(mutant, dict):
        if "malformed" in mutant and "malformed" not in original:
            return f"{path or 'the response'} is malformed: {mutant['malformed']}"
        for name in original | mutant:
            if found := first_difference(original.get(name), mutant.get(name), f"{path}.{name}".lstrip(".")):
                return found
        return None
    if isinstance(original, list) and isinstance(mutant, list) and len(original) == len(mutant):
        return first_difference(dict(enumerate(original)), dict(enumerate(mutant)), path)
    before, after = json.dumps(original, sort_keys=True), json.dumps(mutant, sort_keys=True)
    return None if before == after else f"{path} is {after[:100]} instead of {before[:100]}"
