"""Legal variants of the reference portal. The conformance check must not fail any of them."""

import json
import random
import string
import time
import uuid
from collections import defaultdict
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from instance import Instance, Request, Response, problem


class Variant(Instance):
    """The portal without a variation. `basis` names the rule that makes a subclass legal."""

    basis = ""
    chunked = False

    def __init__(self, directory: Path, seed: int) -> None:
        super().__init__(directory)
        self.random = random.Random(seed)
        self.set_up()

    def set_up(self) -> None:
        pass

    def delay(self) -> float:
        """Seconds that an agent request or its response spends in the network."""
        return 0

    def serialize(self, body: Any) -> bytes:
        return json.dumps(body).encode()


def is_enrollment(request: Request) -> bool:
    return request.path == "/agent/v1/enroll"


class Latency(Variant):
    """Each request and each response is delayed by 10 to 100 ms, one in a hundred by 1 s."""

    basis = 'WIRE-7: "30 s for a whole request". The protocol sets no other limit.'

    def delay(self) -> float:
        return 1 if self.random.random() < 0.01 else self.random.uniform(0.01, 0.1)


class ReplicaLag(Variant):
    """Documents, operations and stored reports appear after 3 s, and revocations after 1 s."""

    basis = (
        'conformance.md: "A document, operation or report may take 15 s to appear" and "A revocation may take 2 s". '
        'protocol.md: "never an older generation than the agent has received".'
    )
    LAG, REVOCATION_LAG = 3, 1

    def set_up(self) -> None:
        # For each key, the values in the order of writing, with the time at which they appear.
        self.writes: defaultdict[tuple[str, str], list[tuple[float, Any]]] = defaultdict(list)
        sync, operation, check_revocation = self.portal.sync, self.portal.operation, self.portal.check_revocation

        def lagging_sync(agent: Any, report: Any) -> Any:
            response = sync(agent, report)
            self.write("report", agent["id"], report, self.LAG)
            return response | {"desired": self.module.seal(self.read("document", agent["cluster"]), agent["sealing_key"])}

        def lagging_operation(agent: Any, *arguments: Any) -> Any:
            query = "SELECT id FROM operations WHERE cluster = ? AND state IN ('queued', 'running') ORDER BY rowid"
            oldest = self.db.execute(query, (agent["cluster"],)).fetchone()
            return operation(agent, *arguments) if oldest and self.read("operation", oldest["id"]) else None

        self.portal.sync, self.portal.operation = lagging_sync, lagging_operation
        self.portal.check_revocation = lambda agent: self.read("revocation", agent["id"]) and check_revocation(agent)

    def write(self, kind: str, key: str, value: Any, lag: float) -> None:
        self.writes[kind, key].append((time.time() + lag, value))

    def read(self, kind: str, key: str) -> Any:
        return next((value for appears, value in reversed(self.writes[kind, key]) if appears <= time.time()), None)

    def control(self, request: Request) -> Response:
        response = super().control(request)
        match response.status, request.method, request.path.strip("/").split("/"):
            case 200, "PUT", ["clusters", cluster, "desired"]:
                self.write("document", cluster, json.loads(request.body) | response.body, self.LAG)
            case 200, "POST", ["clusters", _, "operations"]:
                self.write("operation", response.body["id"], True, self.LAG)
            case 200, "POST", ["agents", agent, "revoke"]:
                self.write("revocation", agent, True, self.REVOCATION_LAG)
            case 200, "GET", ["agents", agent]:
                response.body["last_report"] = self.read("report", agent)
        return response


class IdFormats(Variant):
    """Agent IDs are UUIDs. Operation IDs are short decimal numbers or 64 characters of the whole alphabet."""

    basis = "SIGN-7 and FILE-8: an agent ID or operation ID is any match of [A-Za-z0-9_-]{1,64}."

    def set_up(self) -> None:
        self.operations = 0

    def agent(self, request: Request) -> Response:
        response = super().agent(request)
        if response.status == 200 and is_enrollment(request) and response.body["agent_id"].startswith("agt_"):
            ids = str(uuid.UUID(bytes=self.random.randbytes(16), version=4)), response.body["agent_id"]
            with self.db:
                self.db.execute("UPDATE agents SET id = ? WHERE id = ?", ids)
                self.db.execute("UPDATE tokens SET agent = ? WHERE agent = ?", ids)
            response.body["agent_id"] = ids[0]
        return response

    def control(self, request: Request) -> Response:
        response = super().control(request)
        if response.status == 200 and request.path.endswith("/operations"):
            self.operations += 1
            long = "".join(self.random.choices(string.ascii_letters + string.digits + "_-", k=64))
            ids = str(self.operations) if self.operations % 2 else long, response.body["id"]
            with self.db:
                self.db.execute("UPDATE operations SET id = ? WHERE id = ?", ids)
            response.body["id"] = ids[0]
        return response


class ExtraFields(Variant):
    """Responses, errors, documents, add-ons and operations have fields that the protocol does not define."""

    basis = 'protocol.md: "Ignore unknown fields". WIRE-5: "unknown fields are ignored in both directions".'

    def agent(self, request: Request) -> Response:
        response = super().agent(request)
        body = response.body
        desired = body.get("desired") or {}
        parts = [body.get("k3s"), body.get("operation"), desired, desired.get("host"), *desired.get("addons", [])]
        for part in filter(None, [body, *parts]):
            part["x_meta"] = {"served_by": "portal-2", "links": [], "deprecated": None}
        body["request_id"] = self.random.randbytes(8).hex()
        return response


class Occasional503(Variant):
    """The first enrollment and 3 % of all agent requests get 503 without being processed."""

    basis = 'protocol.md: "return 503 when you cannot decide". ENR-9: "503 `internal` are retried with backoff".'

    def set_up(self) -> None:
        self.rejected_enrollment = False

    def agent(self, request: Request) -> Response:
        if (is_enrollment(request) and not self.rejected_enrollment) or self.random.random() < 0.03:
            self.rejected_enrollment |= is_enrollment(request)
            return problem(503, "internal", "a dependency is unavailable")
        return super().agent(request)


class RetryLater(Variant):
    """1 % of agent requests get 429. The first valid enrollment with one token in ten gets 409 `conflict`."""

    basis = 'ENR-9: "409 `conflict` and 503 `internal` are retried with backoff; 429 follows ANS-7".'

    def set_up(self) -> None:
        bootstrap, seen = self.portal.bootstrap, set()

        def delayed_bootstrap(token: Any) -> Any:
            is_first = token["token"] not in seen
            seen.add(token["token"])
            if is_first and self.random.random() < 0.1:
                # The exception rolls the enrollment back.
                raise self.module.Problem(409, "conflict", "the configuration cannot be built yet")
            return bootstrap(token)

        self.portal.bootstrap = delayed_bootstrap

    def agent(self, request: Request) -> Response:
        if self.random.random() < 0.01:
            return Response(429, problem(429, "too_many_requests", "slow down").body, {"Retry-After": "1"})
        return super().agent(request)


class OtherErrors(Variant):
    """Enrollment uses the other of two permitted error codes, and every error has another title and detail."""

    basis = 'protocol.md, Enroll: "401 `server_mismatch` or `invalid_token`" and "401 `token_used` or `server_mismatch`".'

    def set_up(self) -> None:
        self.server_ids: dict[tuple[str, ...], Any] = {}

    def agent(self, request: Request) -> Response:
        response = super().agent(request)
        if is_enrollment(request) and response.status in (200, 401):
            sent = json.loads(request.body)
            identity = (sent["token"], sent["signing_key"], sent["sealing_key"])
            if response.status == 200:
                self.server_ids[identity] = sent["server_id"]
            elif response.body["code"] == "server_mismatch":
                response.body["code"] = "invalid_token"
            elif response.body["code"] == "token_used" and self.server_ids.get(identity) not in (None, sent["server_id"]):
                response.body["code"] = "server_mismatch"
        if response.status != 200:
            response.body |= {"title": "Fehler", "detail": "Die Anfrage ist ungültig."}
        return response


class JsonStyle(Variant):
    """JSON is indented, sorted and unescaped UTF-8. Null optional fields are omitted, and times have microseconds."""

    basis = (
        "RFC 8259 leaves white space, field order and escaping open. openapi/agent.json does not require `desired`, "
        '`operation` or `consent`. protocol.md: "Times are RFC 3339 in UTC".'
    )

    def agent(self, request: Request) -> Response:
        response = super().agent(request)
        for part in filter(None, [response.body.get("operation"), response.body]):
            for name in ("desired", "operation", "consent"):
                if part.get(name) is None:
                    part.pop(name, None)
        if "portal_time" in response.body:
            response.body["portal_time"] = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")
        return response

    def serialize(self, body: Any) -> bytes:
        return json.dumps(body, indent=1, sort_keys=True, ensure_ascii=False).encode() + b"\n"


class ShortConnections(Variant):
    """Responses are chunked, and each announces that it is the last on its connection."""

    basis = 'WIRE-2: "JSON over HTTPS". RFC 9112 allows chunked responses (7.1) and `Connection: close` (9.6).'
    chunked = True

    def agent(self, request: Request) -> Response:
        response = super().agent(request)
        response.headers["Connection"] = "close"
        return response


class GenerationGaps(Variant):
    """Generations come from one counter for all clusters, which starts above 2^32 and skips numbers."""

    basis = 'protocol.md: "Raise `generation` with every change". It fixes neither the first value nor the step.'

    def set_up(self) -> None:
        self.generation = 2**32

    def control(self, request: Request) -> Response:
        response = super().control(request)
        match response.status, request.method, request.path.strip("/").split("/"):
            case 200, "PUT", ["clusters", cluster, "desired"]:
                self.generation += self.random.randint(1, 1000)
                with self.db:
                    self.db.execute("UPDATE documents SET generation = ? WHERE cluster = ?", (self.generation, cluster))
                response.body["generation"] = self.generation
        return response


VARIANTS: dict[str, type[Variant]] = {
    "latency": Latency,
    "replica-lag": ReplicaLag,
    "id-formats": IdFormats,
    "extra-fields": ExtraFields,
    "occasional-503": Occasional503,
    "retry-later": RetryLater,
    "other-errors": OtherErrors,
    "json-style": JsonStyle,
    "short-connections": ShortConnections,
    "generation-gaps": GenerationGaps,
}
