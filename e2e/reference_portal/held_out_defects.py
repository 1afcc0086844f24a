"""Like `history_defects.py`, but held out: a random half of the 30 defects, not used to develop the check."""

import json
import sqlite3

from nacl.signing import SigningKey

import serve
from history_defects import HistoryDefect
from portal import Json, Problem


class RestartOrphansOperation(HistoryDefect):
    """Queue, sync, restart, sync: the operation is no longer offered (OPS-9).

    https://github.com/oban-bg/oban/issues/429
    """

    ON_START = "DROP TABLE IF EXISTS orphans; CREATE TABLE orphans AS SELECT id FROM operations WHERE state = 'running'"

    def operation(self, agent: sqlite3.Row, leads: bool) -> Json | None:
        offer = super().operation(agent, leads)
        return None if offer and self.one("SELECT 1 FROM orphans WHERE id = ?", offer["id"]) else offer


class RestartReversesQueue(HistoryDefect):
    """Queue two operations, restart, sync: the second is offered first (OPS-9).

    https://github.com/terascope/teraslice/pull/336
    """

    ON_START = """
        CREATE TEMP TABLE waiting AS SELECT * FROM operations WHERE state = 'queued' ORDER BY rowid DESC;
        REPLACE INTO operations SELECT * FROM waiting ORDER BY rowid;
    """


class RotationDetachesOperation(HistoryDefect):
    """Queue, sync, rotate, send an event with the new key: 404, as the operation belongs to the old key (OPS-8).

    https://github.com/ChronoAIProject/NyxID/issues/326
    """

    def operation(self, agent: sqlite3.Row, leads: bool) -> Json | None:
        if offer := super().operation(agent, leads):
            self.memory.setdefault((agent["id"], offer["id"]), agent["signing_key"])
        return offer

    def events(self, agent: sqlite3.Row, operation: str, events: list[Json]) -> Json:
        if self.memory.get((agent["id"], operation)) not in (None, agent["signing_key"]):
            raise Problem(404, "not_found", "the agent has no such operation")
        return super().events(agent, operation, events)


class OfferSealedToRetiredKey(HistoryDefect):
    """Queue an operation with a secret, sync, rotate, sync with the new key: it is sealed to the old key (SEAL-1).

    https://github.com/elastic/kibana/pull/287642
    """

    def operation(self, agent: sqlite3.Row, leads: bool) -> Json | None:
        offer = super().operation(agent, leads)
        return offer and self.memory.setdefault((agent["id"], offer["id"]), offer)


class ConflictConsumesToken(HistoryDefect):
    """Enroll A, enroll B with A's key and get `conflict`, enroll B with its own key: `token_used` (ENR-4, ENR-9).

    https://github.com/canonical/notary/pull/384
    """

    def enroll(self, request: Json) -> Json:
        try:
            return super().enroll(request)
        except Problem as problem:
            if problem.body["code"] == "conflict":
                self.db.execute("UPDATE tokens SET used_with = '' WHERE token = ?", (request["token"],))
                self.db.commit()
            raise


class NewTokenCancelsOthers(HistoryDefect):
    """Enroll A, create tokens for B and C in its cluster, enroll B: `invalid_token` (ENR-4).

    https://github.com/cognitum-one/support/issues/36
    """

    ON_START = """
        CREATE TRIGGER IF NOT EXISTS defect BEFORE INSERT ON tokens WHEN new.cluster IN (SELECT cluster FROM agents) BEGIN
            DELETE FROM tokens WHERE cluster = new.cluster AND agent IS NULL;
        END
    """


class ReplacementInheritsRevocation(HistoryDefect):
    """Revoke, enroll the same node name with a new token and new keys, sync: the new agent gets `revoked` (SIGN-6).

    https://github.com/rancher/rancher/issues/1528
    """

    ON_START = """
        CREATE TRIGGER IF NOT EXISTS defect AFTER INSERT ON agents BEGIN
            UPDATE agents SET revoked = 1
                WHERE id = new.id AND (cluster, node) IN (SELECT cluster, node FROM agents WHERE revoked);
        END
    """


class FailsStalledOperation(HistoryDefect):
    """Queue, then sync six times without an event: the portal fails the operation and stops offering it (OPS-9).

    https://github.com/taskforcesh/bullmq/issues/631
    """

    def operation(self, agent: sqlite3.Row, leads: bool) -> Json | None:
        if offer := super().operation(agent, leads):
            self.memory[offer["id"]] = self.memory.get(offer["id"], 0) + 1
            if self.memory[offer["id"]] > 5:
                self.db.execute("UPDATE operations SET state = 'failed' WHERE id = ?", (offer["id"],))
                return None
        return offer

    def store_event(self, operation: str, event: Json) -> None:
        self.memory.pop(operation, None)
        super().store_event(operation, event)


class FailureKeepsUniqueLock(HistoryDefect):
    """Queue, sync, report `failed`, queue the same kind for the same node, sync: the retry is never offered (OPS-9).

    https://github.com/developerz-ai/wurk/pull/218
    """

    def operation(self, agent: sqlite3.Row, leads: bool) -> Json | None:
        offer = super().operation(agent, leads)
        query = "SELECT request FROM operations WHERE cluster = ? AND target = ? AND state = 'failed'"
        locked = [json.loads(request)["kind"] for (request,) in self.db.execute(query, (agent["cluster"], agent["node"]))]
        return None if offer and offer["kind"] in locked else offer


class OverlappingBatchStoredWhole(HistoryDefect):
    """Queue, sync, send event 1, send events 1 and 2, read the operation: event 1 is stored twice (OPS-8).

    https://github.com/dapr/durabletask-go/pull/96
    """

    def events(self, agent: sqlite3.Row, operation: str, events: list[Json]) -> Json:
        before = super().events(agent, operation, [])["accepted_sequence"]
        response = super().events(agent, operation, events)
        for event in events:
            if event["sequence"] <= before < response["accepted_sequence"]:
                self.store_event(operation, event)
        return response


class RevocationRequeuesOperation(HistoryDefect):
    """Queue for A, sync A, revoke A, sync the leader B: B gets A's operation (OPS-10).

    https://github.com/activepieces/activepieces/issues/15130
    """

    ON_START = """
        CREATE TRIGGER IF NOT EXISTS defect AFTER UPDATE OF revoked ON agents BEGIN
            UPDATE operations SET target = NULL WHERE cluster = new.cluster AND target = new.node AND state = 'running';
        END
    """


class KeepsLastAddons(HistoryDefect):
    """Set a document with add-ons, sync, set one with none, sync: they are still sent (`PUT /clusters/{id}/desired`).

    https://github.com/fleetdm/fleet/issues/11054
    """

    def sync(self, agent: sqlite3.Row, report: Json) -> Json:
        response = super().sync(agent, report)
        if desired := response["desired"]:
            key = agent["id"], agent["sealing_key"]
            desired["addons"] = self.memory[key] = desired.get("addons") or self.memory.get(key, [])
        return response


class IgnoresRestartedAgent(HistoryDefect):
    """Sync twice, sync with `sequence` 1 as a restarted agent does, read the report: it is stale (`GET /agents/{id}`).

    https://github.com/aws-greengrass/aws-greengrass-lite/pull/573
    """

    ON_START = """
        CREATE TRIGGER IF NOT EXISTS defect BEFORE INSERT ON reports BEGIN
            SELECT raise(IGNORE) FROM reports
                WHERE agent = new.agent AND json_extract(report, '$.sequence') > json_extract(new.report, '$.sequence');
        END
    """


class KeepsClearedProblems(HistoryDefect):
    """Sync with a problem, sync with none, read the report: it still has the problem (`GET /agents/{id}`).

    https://github.com/elastic/elastic-agent/issues/4472
    """

    def sync(self, agent: sqlite3.Row, report: Json) -> Json:
        if report.get("problems"):
            self.memory[agent["id"]] = {"problems": report["problems"]}
        return super().sync(agent, report | self.memory.get(agent["id"], {}))


class CachesMissingRelease(HistoryDefect):
    """Fetch an unknown release, publish it, fetch it: still 404 (`POST /releases`).

    https://github.com/elastic/kibana/pull/170974
    """

    def manifest(self, version: str, key: SigningKey) -> Json:
        if not self.memory.setdefault(version, self.one("SELECT 1 FROM releases WHERE version = ?", version)):
            raise Problem(404, "not_found", f"release {version} is not published")
        return super().manifest(version, key)


if __name__ == "__main__":
    serve.main()
