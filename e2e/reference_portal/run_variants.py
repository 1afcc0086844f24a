"""`serve.py` with more choices for `--defect`: wrong and legal variants for the tests of `loadgen run` and the model."""

import json
import random
import sqlite3
import time
import zlib
from email.message import Message

import serve
from defects import DEFECTS
from portal import Json, Portal, Problem, seal


class RandomQueueOrder(Portal):
    def operation(self, agent: sqlite3.Row, leads: bool) -> Json | None:
        rows = self.db.execute("SELECT id, state FROM operations WHERE cluster = ?", (agent["cluster"],)).fetchall()
        waiting = [row["id"] for row in rows if row["state"] == "queued"]
        if waiting and all(row["state"] != "running" for row in rows):
            first = self.one("SELECT min(rowid) - 1 FROM operations")[0]
            self.db.execute("UPDATE operations SET rowid = ? WHERE id = ?", (first, random.choice(waiting)))
        return super().operation(agent, leads)


class FailureBlocksQueue(Portal):
    def operation(self, agent: sqlite3.Row, leads: bool) -> Json | None:
        has_failed = self.one("SELECT 1 FROM operations WHERE state = 'failed' AND cluster = ?", agent["cluster"])
        return None if has_failed else super().operation(agent, leads)


class UnsupportedBlocksQueue(Portal):
    def operation(self, agent: sqlite3.Row, leads: bool) -> Json | None:
        is_blocked = self.one("SELECT 1 FROM operations WHERE state = 'unsupported' AND cluster = ?", agent["cluster"])
        return None if is_blocked else super().operation(agent, leads)


class ManglesSecrets(Portal):
    """Passes secrets through a template engine, which turns `$$` into `$`."""

    def sync(self, agent: sqlite3.Row, report: Json) -> Json:
        response = super().sync(agent, report)
        if row := self.one("SELECT document FROM documents WHERE cluster = ?", agent["cluster"]):
            response["desired"]["secrets"] = seal(json.loads(row[0].replace("$$", "$"))["secrets"], agent["sealing_key"])
        return response


class ReusesConsent(Portal):
    def operation(self, agent: sqlite3.Row, leads: bool) -> Json | None:
        offer = super().operation(agent, leads)
        if offer and not offer["consent"]:
            rows = self.db.execute("SELECT request FROM operations WHERE cluster = ?", (agent["cluster"],))
            offer["consent"] = next(filter(None, (json.loads(request)["consent"] for (request,) in rows)), None)
        return offer


class ShiftsWindow(Portal):
    def sync(self, agent: sqlite3.Row, report: Json) -> Json:
        response = super().sync(agent, report)
        if response["desired"]:
            response["desired"]["maintenance_window"]["start"] = "04:30"
        return response


class SecretInUnknownField(Portal):
    def sync(self, agent: sqlite3.Row, report: Json) -> Json:
        response = super().sync(agent, report)
        stored = json.loads(self.one("SELECT document FROM documents WHERE cluster = ?", agent["cluster"])[0])
        response["desired"]["debug"] = {"cloud": stored["secrets"]["hcloud_token"], "password": "do-not-print-this"}
        response["download"] = "https://files.example/a?X-Amz-Signature=do-not-print-this"
        return response


class SharedRegistrySecret(Portal):
    """Legal, once it is declared."""

    def sync(self, agent: sqlite3.Row, report: Json) -> Json:
        response = super().sync(agent, report)
        addon = {"name": "registry", "enabled": False, "options": {}, "secret_options": {"pull": "do-not-print-this"}}
        if response["desired"]:
            response["desired"]["addons"].append(seal(addon, agent["sealing_key"]))
        return response


class Occasional503(Portal):
    """Legal: the first enrollment of every second node fails, and so does one other request in ten."""

    def __init__(self, db: sqlite3.Connection) -> None:
        super().__init__(db)
        self.tokens: set[str] = set()
        self.requests = 0

    def handle(self, method: str, path: str, headers: Message, body: bytes) -> Json:
        self.requests += 1
        if self.requests % 10 == 0 and not path.endswith("enroll"):
            raise Problem(503, "internal", "try again")
        return super().handle(method, path, headers, body)

    def enroll(self, request: Json) -> Json:
        token, node = str(request["token"]), request.get("node_name")
        is_first = token not in self.tokens
        self.tokens.add(token)
        if is_first and zlib.crc32(str(node).encode()) % 2 == 0:
            raise Problem(503, "internal", "try again")
        return super().enroll(request)


class SometimesOtherDocument(Portal):
    """Every second sync of an agent gets another cluster's document, under its own generation."""

    def sync(self, agent: sqlite3.Row, report: Json) -> Json:
        response = super().sync(agent, report)
        other = self.one("SELECT document FROM documents WHERE cluster != ?", agent["cluster"])
        if other and response["desired"] and report["sequence"] % 2 == 0:
            response["desired"].update(seal(json.loads(other[0]), agent["sealing_key"]))
        return response


class SlowFirstSyncs(Portal):
    """Every sync takes 0.1 s, and the first one of each agent 0.3 s."""

    def sync(self, agent: sqlite3.Row, report: Json) -> Json:
        time.sleep(0.1 if self.one("SELECT 1 FROM reports WHERE agent = ?", agent["id"]) else 0.3)
        return super().sync(agent, report)


class SecretInDebugPage(Portal):
    def sync(self, agent: sqlite3.Row, report: Json) -> Json:
        token = self.bootstrap(agent)["k3s"]["token"]
        raise Problem(500, "internal", f"{'<td>frame</td> ' * 13_000}JOIN = {token}")


class LaggingReports(Portal):
    """Legal: the adapter reads reports from a replica that is five seconds behind."""

    def __init__(self, db: sqlite3.Connection) -> None:
        super().__init__(db)
        db.executescript("""
            CREATE TABLE IF NOT EXISTS history (agent, cluster, report, at);
            DROP TABLE reports;
            CREATE VIEW reports AS SELECT agent, cluster, report, max(at) FROM history
                WHERE at < strftime('%s', 'now') - 5 GROUP BY agent;
        """)

    def sync(self, agent: sqlite3.Row, report: Json) -> Json:
        self.db.execute(
            "INSERT INTO history VALUES (?, ?, ?, ?)", (agent["id"], agent["cluster"], json.dumps(report), time.time())
        )
        return {"portal_time": time.strftime("%FT%TZ", time.gmtime()), "desired": None, "operation": None}


class HandlesTimedOutSyncLast(Portal):
    """Leaves the state of an overloaded portal whose gateway gave up on each agent's first sync, and that handled it last."""

    def __init__(self, db: sqlite3.Connection) -> None:
        super().__init__(db)
        self.timed_out: dict[str, Json] = {}

    def sync(self, agent: sqlite3.Row, report: Json) -> Json:
        if self.timed_out.setdefault(agent["id"], report) is report:
            raise Problem(504, "internal", "the gateway timed out")
        response = super().sync(agent, report)
        super().sync(agent, self.timed_out[agent["id"]])
        return response


DEFECTS.update({variant.__name__: variant for variant in Portal.__subclasses__() if variant.__module__ == __name__})

if __name__ == "__main__":
    serve.main()
