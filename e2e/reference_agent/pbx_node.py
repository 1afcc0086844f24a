"""The pbx agent with node operations and a rollback timer of its own: `pbx_node.py [DEFECT | VARIANT]`.

It shares no file layout with `pbx-agent`. Its "cluster" is its own state, which is enough for what a portal can see.
"""

import json
import os
import signal
import sys
import time
from hashlib import sha256
from pathlib import Path
from typing import NoReturn

import pbx
from common import STATE, TEMPO, Json, Response, planted, save

TRIAL_SECONDS = 600
BAN_SECONDS = 6 * 3600
STEPS = {
    "snapshot.save": ["save", "confirm_s3", "report"],
    "s3.verify": ["list_bucket"],
    "node.drain": ["cordon", "evict", "report"],
}


def is_api_up() -> bool:
    kubeconfig = json.loads(Path(os.environ["LAB_DIR"], "etc/rancher/k3s/k3s.yaml").read_text())
    try:
        return pbx.download(kubeconfig["clusters"][0]["cluster"]["server"] + "/readyz") == b"ok"
    except OSError:
        return False


def result_of(operation: Json) -> Json:
    if operation["kind"] != "snapshot.save":
        return {"objects_seen": 0} if operation["kind"] == "s3.verify" else {"evicted": [], "left": []}
    content, file = STATE.read_bytes(), STATE.with_name("snapshot.json")
    file.write_bytes(content)
    digest = sha256(content).hexdigest()
    return {"name": operation["params"]["name"], "size": len(content), "sha256": digest, "location": file.as_uri()}


class Agent(pbx.Agent):
    def roll_back(self, *_: object) -> NoReturn:
        self.state["banned"] = {"version": self.state["version"], "until": time.time() + BAN_SECONDS * TEMPO}
        self.state["version"] = self.state["proven"]
        save(self.state)
        sys.exit()

    def call(self, path: str, message: Json | None = None) -> Response:
        response = super().call(path, message)
        if path == "sync" and response.status == 200 and self.state["proven"] != self.state["version"]:
            signal.setitimer(signal.ITIMER_REAL, 0)
            self.state["proven"] = self.state["version"]
            save(self.state)
        return response

    def is_banned(self, version: str) -> bool:
        if planted("skips-release"):
            return version == "1.4.9"
        ban = self.state.get("banned")
        return bool(ban and ban["version"] == version and time.time() < ban["until"] and not planted("forgets-ban"))

    def install(self, agent: Json) -> str:
        if self.is_banned(agent["version"]):
            return "failed"
        if not planted("has-launcher"):
            return super().install(agent)
        binary = pbx.download(agent["artifacts"][0]["url"])
        if sha256(binary).hexdigest() != agent["artifacts"][0]["sha256"]:
            return "failed"
        self.state["version"] = agent["version"]
        save(self.state)
        Path(os.environ["LAB_BINARY"]).write_bytes(binary)
        sys.exit()

    def apply(self, document: Json) -> None:
        if planted("drops-document") and (self.seen, self.result) == (document["generation"], "pending"):
            return
        if is_api_up():
            super().apply(document)
        else:
            self.seen, self.result = document["generation"], "pending"

    def perform(self, operation: Json) -> list[Json]:
        steps = STEPS.get(operation["kind"])
        if not steps:
            return super().perform(operation)
        if planted("no-k3s"):
            return [{"step": steps[0], "state": "started"}, {"step": steps[0], "state": "failed"}, {"state": "failed"}]
        events: list[Json] = [{"step": step, "state": state} for step in steps for state in ("started", "succeeded")]
        return [*events, {"state": "succeeded", "result": result_of(operation)}]

    def report(self) -> Json:
        report = super().report()
        report["update"]["rolled_back_from"] = self.state.get("banned", {}).get("version")
        return report

    def run(self) -> NoReturn:
        if planted("has-launcher") and Path(os.environ["LAB_BINARY"]).read_text() != self.state["version"]:
            self.roll_back()
        if self.state.setdefault("proven", self.state["version"]) != self.state["version"] and not planted("never-rolls-back"):
            signal.signal(signal.SIGALRM, self.roll_back)
            signal.setitimer(signal.ITIMER_REAL, TRIAL_SECONDS * TEMPO)
        super().run()


if __name__ == "__main__":
    Agent().run()
