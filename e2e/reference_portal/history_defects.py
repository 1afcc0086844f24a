"""`serve.py` with defects that need three or more steps to show: the development set of `measure_defects.py`. Use one worker.

Each docstring has the steps, the broken rule or adapter call, and the public issue or pull request that suggested the defect.
A language model wrote the defects, as analogies for this protocol, not as reproductions.
"""

import json
import sqlite3
from email.message import Message
from typing import Any

import serve
from defects import DEFECTS
from portal import Json, Portal, seal


class HistoryDefect(Portal):
    """Registers each subclass as a choice for `--defect`."""

    ON_START = ""
    """SQL that runs at each start of a worker. Its triggers also affect the control adapter."""

    def __init_subclass__(cls) -> None:
        DEFECTS[cls.__name__] = cls

    def __init__(self, db: sqlite3.Connection) -> None:
        super().__init__(db)
        self.memory: dict[Any, Any] = {}
        db.executescript(self.ON_START)


class RestartForgetsSignatures(HistoryDefect):
    """Sync, restart, send the same bytes again: the replay is accepted (SIGN-5).

    https://github.com/forgekeep/nebula-mesh/pull/148
    """

    ON_START = "DELETE FROM signatures"


class RestartLoadsOldDocument(HistoryDefect):
    """Set a document, change it, restart, sync: the earlier generation is sent (protocol.md, Sync).

    https://github.com/elastic/fleet-server/pull/7572
    """

    ON_START = """
        CREATE TABLE IF NOT EXISTS previous (cluster PRIMARY KEY, generation, document, is_loaded);
        CREATE TRIGGER IF NOT EXISTS defect BEFORE INSERT ON documents BEGIN
            DELETE FROM previous WHERE cluster = new.cluster;
            INSERT INTO previous SELECT cluster, generation, document, 0 FROM documents WHERE cluster = new.cluster;
        END;
        UPDATE previous SET is_loaded = 1;
    """

    def sync(self, agent: sqlite3.Row, report: Json) -> Json:
        response = super().sync(agent, report)
        old = self.one("SELECT * FROM previous WHERE cluster = ? AND is_loaded", agent["cluster"])
        if old and response["desired"]:
            response["desired"] = {"generation": old["generation"], **seal(json.loads(old["document"]), agent["sealing_key"])}
        return response


class RestartSkipsFirstOperation(HistoryDefect):
    """Enroll, restart, queue the cluster's first operation, sync: it counts as delivered and is not offered (OPS-9).

    https://github.com/elastic/fleet-server/pull/2582
    """

    ON_START = """
        DROP TABLE IF EXISTS idle;
        CREATE TABLE idle AS SELECT cluster FROM agents EXCEPT SELECT cluster FROM operations;
        CREATE TRIGGER IF NOT EXISTS defect AFTER INSERT ON operations WHEN new.cluster IN idle BEGIN
            UPDATE operations SET state = 'handed_out' WHERE id = new.id;
            DELETE FROM idle WHERE cluster = new.cluster;
        END;
    """


class RestartLosesProgress(HistoryDefect):
    """Queue, sync, send a step event, restart, read the operation: the acknowledged event is gone (OPS-8).

    https://github.com/Automattic/kue/issues/1112
    """

    ON_START = "DELETE FROM events WHERE operation IN (SELECT id FROM operations WHERE state = 'running')"


class RevocationMissesPendingKey(HistoryDefect):
    """Rotate, revoke, sync with the new key: the agent is active again (SIGN-6).

    https://github.com/elastic/kibana/issues/134029
    """

    def check_revocation(self, agent: sqlite3.Row) -> None:
        if not agent["next_signing_key"]:
            super().check_revocation(agent)

    def promote_key(self, agent: sqlite3.Row) -> sqlite3.Row:
        self.db.execute("UPDATE agents SET revoked = 0 WHERE id = ?", (agent["id"],))
        return super().promote_key(agent)

    def authenticate(self, method: str, path: str, headers: Message, body: bytes) -> sqlite3.Row:
        agent = super().authenticate(method, path, headers, body)
        super().check_revocation(agent)
        return agent


class SecondRotationKeepsOldKey(HistoryDefect):
    """Rotate to B, use B, rotate to C, use C, use B: only the enrolled key was retired (protocol.md, Key rotation).

    https://github.com/mycloudnexus/kraken/issues/697
    """

    def promote_key(self, agent: sqlite3.Row) -> sqlite3.Row:
        promoted = super().promote_key(agent)
        if not self.one("SELECT 1 FROM tokens WHERE agent = ? AND instr(used_with, ?)", agent["id"], agent["signing_key"]):
            query = "UPDATE agents SET next_signing_key = ?, next_sealing_key = ? WHERE id = ?"
            self.db.execute(query, (agent["signing_key"], agent["sealing_key"], agent["id"]))
        return promoted


class RepeatedEnrollmentRestoresKeys(HistoryDefect):
    """Rotate, use the new key, repeat the enrollment, sync: only the retired key works (protocol.md, Key rotation).

    https://github.com/elastic/fleet-server/pull/2655
    """

    def enroll(self, request: Json) -> Json:
        response = super().enroll(request)
        query = "UPDATE OR IGNORE agents SET signing_key = ?, sealing_key = ? WHERE id = ?"
        self.db.execute(query, (request["signing_key"], request["sealing_key"], response["agent_id"]))
        return response


class ReportsKeyedByNodeName(HistoryDefect):
    """Enroll one node name in two clusters, sync both, read the first report: it is the second (`GET /agents/{id}`).

    https://github.com/socfortress/CoPilot/issues/1120
    """

    def sync(self, agent: sqlite3.Row, report: Json) -> Json:
        query = "UPDATE reports SET report = ? WHERE agent IN (SELECT id FROM agents WHERE node = ?)"
        self.db.execute(query, (json.dumps(report), agent["node"]))
        return super().sync(agent, report)


class DeletedClusterKeepsQueue(HistoryDefect):
    """Queue, delete the cluster, enroll under the same names, sync: the old operation is offered (`DELETE /clusters/{id}`).

    https://github.com/rancher/fleet/issues/478
    """

    ON_START = """
        CREATE TRIGGER IF NOT EXISTS defect BEFORE DELETE ON operations WHEN old.state = 'queued' BEGIN
            SELECT raise(IGNORE);
        END
    """


class SortsQueueAsText(HistoryDefect):
    """Queue ten operations in a cluster, finish one to eight of them, sync: the tenth is offered next (OPS-9).

    https://github.com/Automattic/kue/issues/374
    """

    def one(self, query: str, *parameters: Any) -> Any:
        if "FROM operations WHERE cluster" in query:
            number = "SELECT count(*) FROM operations o WHERE o.cluster = operations.cluster AND o.rowid <= operations.rowid"
            query = query.replace("ORDER BY rowid", f"ORDER BY state = 'queued', CAST(({number}) AS TEXT)")
        return super().one(query, *parameters)


class ReleasesQueueTwice(HistoryDefect):
    """Finish an operation, repeat its final event, queue one each for two nodes, sync both: both are offered (OPS-1).

    https://github.com/rails/solid_queue/pull/761
    """

    def events(self, agent: sqlite3.Row, operation: str, events: list[Json]) -> Json:
        was_finished = self.one("SELECT 1 FROM operations WHERE id = ? AND result IS NOT NULL", operation)
        response = super().events(agent, operation, events)
        if was_finished and any(event.get("step") is None for event in events):
            self.memory[agent["cluster"]] = True
        return response

    def operation(self, agent: sqlite3.Row, leads: bool) -> Json | None:
        offer = super().operation(agent, leads)
        if offer or agent["cluster"] not in self.memory:
            return offer
        query = "SELECT * FROM operations WHERE cluster = ? AND result IS NULL ORDER BY rowid LIMIT 1 OFFSET 1"
        second = self.one(query, agent["cluster"])
        if second and second["target"] == agent["node"]:
            self.db.execute("UPDATE operations SET state = 'running' WHERE id = ?", (second["id"],))
            return {**seal(json.loads(second["request"]), agent["sealing_key"]), "id": second["id"]}
        return None


class LateEventReopensOperation(HistoryDefect):
    """Queue, sync, send a step event and the final one, repeat the step event, sync: it is offered again (OPS-9).

    https://github.com/hanshuaikang/nezha/pull/115
    """

    def events(self, agent: sqlite3.Row, operation: str, events: list[Json]) -> Json:
        response = super().events(agent, operation, events)
        if events and all(event.get("step") for event in events):
            self.db.execute("UPDATE operations SET state = 'running' WHERE id = ? AND result IS NOT NULL", (operation,))
        return response


class RepeatOverwritesResult(HistoryDefect):
    """Queue, sync, finish, repeat the final event with another result or none, read it: the first is lost (OPS-8).

    https://github.com/conductor-oss/conductor/issues/1322
    """

    def events(self, agent: sqlite3.Row, operation: str, events: list[Json]) -> Json:
        response = super().events(agent, operation, events)
        for event in events:
            if event.get("step") is None and event["sequence"] == response["accepted_sequence"]:
                query = "UPDATE operations SET result = ? WHERE id = ? AND result IS NOT NULL"
                self.db.execute(query, (json.dumps(event.get("result")), operation))
        return response


class MissesSecretOnlyChange(HistoryDefect):
    """Set a document, sync, change only its `secrets`, sync: the old ones are sent (`PUT /clusters/{id}/desired`).

    https://github.com/fleetdm/fleet/pull/22065
    """

    def sync(self, agent: sqlite3.Row, report: Json) -> Json:
        response = super().sync(agent, report)
        if desired := response["desired"]:
            key = agent["id"], agent["sealing_key"]
            last = self.memory.get(key) or desired
            if all(last.get(name) == desired[name] for name in desired.keys() - {"generation", "secrets"}):
                desired["secrets"] = last["secrets"]
            self.memory[key] = desired
        return response


class RejectedReleaseOverwrites(HistoryDefect):
    """Publish, publish other content under that version and get 409, fetch: the content changed (`POST /releases`).

    https://github.com/mosamlife/wpmgr/issues/322
    """

    ON_START = """
        CREATE TRIGGER IF NOT EXISTS defect BEFORE INSERT ON releases BEGIN
            UPDATE releases SET manifest = new.manifest WHERE version = new.version;
        END
    """


if __name__ == "__main__":
    serve.main()
