"""An agent that stores everything that its duties need: `python FILE [KEY-restart | KEY-update | stores-applied-only]`.

Each defect loses one KEY of the stored state. Unlike `pbx.py`, this agent goes on syncing and updating while an operation or
its result is stuck.
"""

import json
import sys
from base64 import b64decode
from typing import NoReturn

import pbx
from common import Json, Response, load, save, send

INITIAL: Json = {"applied": 0, "accepted": 0, "floor": 0, "attempts": 0, "known": [], "running": None, "outbox": {}}
ATTEMPTS_MAX = 3


class Agent(pbx.Agent):
    release = ""

    def __init__(self) -> None:
        super().__init__()
        self.state = json.loads(json.dumps(INITIAL)) | self.state
        # Only the defects read these two.
        self.state["started_as"] = self.state["version"]
        self.state.setdefault("first_seed", self.state["seed"])
        save(self.state)

    def attempt(self, path: str, message: Json) -> Response:
        """Sends a request once, and backs off if it fails."""
        path, body = f"/agent/v1/{path}", json.dumps(message).encode()
        response = send("POST", path, body, self.headers("POST", path, body))
        if response.status == 200:
            self.failures = 0
        else:
            self.back_off()
        return response

    def call(self, path: str, message: Json | None = None) -> Response:
        if path == "enroll" and message:
            return self.request_identity(message)
        if path == "rotate-key" and message:
            if (response := self.attempt(path, message)).status != 200:
                raise ConnectionError
            return response
        response = super().call(path, message)
        if path.endswith("/manifest") and response.status == 200:
            floor = json.loads(b64decode(response.body["payload"]))["floor"]
            if floor < self.state["floor"]:
                return Response(404, {}, {})
            self.state["floor"] = floor
        if path == "sync" and (document := response.body.get("desired")):
            if document["generation"] < self.state["accepted"]:
                self.seen, self.result = document["generation"], "stale_document"
            self.state["accepted"] = max(self.state["accepted"], document["generation"])
        return response

    def follow(self, release: str) -> str:
        """A new version does not verify the release that installed it again."""
        if self.state.get("followed") == [release, self.state["version"]]:
            return "applied"
        self.release = release
        return super().follow(release)

    def install(self, agent: Json) -> str:
        self.state["followed"] = [self.release, agent["version"]]
        return super().install(agent)

    def request_identity(self, request: Json) -> Response:
        while self.state["attempts"] < ATTEMPTS_MAX:
            response = self.attempt("enroll", request)
            if response.status == 200:
                return response
            self.state["attempts"] += response.status == 401
            save(self.state)
        pbx.idle()

    def operate(self, operation: Json) -> None:
        if operation["id"] not in self.state["known"]:
            self.state["known"].append(operation["id"])
            self.state["running"] = operation
            save(self.state)
        if running := self.state["running"]:
            self.advance(running)
        for identifier, events in list(self.state["outbox"].items()):
            if self.attempt(f"operations/{identifier}/events", {"events": events}).status == 200:
                del self.state["outbox"][identifier]
                save(self.state)

    def advance(self, operation: Json) -> None:
        try:
            events = self.perform(operation)
        except ConnectionError:
            return
        numbered = [{**event, "sequence": sequence, "at": pbx.now()} for sequence, event in enumerate(events, 1)]
        self.state["outbox"][operation["id"]] = numbered
        self.state["running"] = None
        save(self.state)


class AppliedOnlyAgent(Agent):
    """Breaks no rule: it stores a document's generation only once it has applied the document."""

    def install(self, agent: Json) -> str:
        self.state["accepted"] = self.state["applied"]
        return super().install(agent)


def forget(defect: str) -> None:
    """Removes the key that the defect names from the stored state, if this start follows its interruption."""
    key, _, interruption = defect.rpartition("-")
    state = load()
    if "started_as" not in state or (state["started_as"] != state["version"]) != (interruption == "update"):
        return
    if key == "seed":
        state["seed"] = state["first_seed"]
    elif key == "applied":
        state["applied"] = 0
    else:
        del state[key]
    save(state)


def main(defect: str = "") -> NoReturn:
    if defect == "stores-applied-only":
        AppliedOnlyAgent().run()
    if defect:
        forget(defect)
    Agent().run()


if __name__ == "__main__":
    main(*sys.argv[1:])
