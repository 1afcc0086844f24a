"""Variants of the reference portal with one deliberate defect each. The load generator must fail every one."""

import json
import secrets
import sqlite3
import time
from typing import Any

from nacl.public import PrivateKey
from nacl.signing import SigningKey

import store
from portal import Json, Portal, Problem, seal


class ClearSecret(Portal):
    def sync(self, agent: sqlite3.Row, report: Json) -> Json:
        response = super().sync(agent, report)
        response["desired"]["secrets"]["hcloud_token"] = "do-not-print-this"
        return response


class WrongSealingKey(Portal):
    def sync(self, agent: sqlite3.Row, report: Json) -> Json:
        response = super().sync(agent, report)
        other_key = store.encode(bytes(PrivateKey(bytes(32)).public_key))
        response["desired"]["secrets"].update(seal({"hcloud_token": "secret"}, other_key))
        return response


class UnreadableDocument(Portal):
    def sync(self, agent: sqlite3.Row, report: Json) -> Json:
        response = super().sync(agent, report)
        response["desired"]["host"]["snapshot_retention"] = "14"
        return response


class MisnamedDocument(Portal):
    def sync(self, agent: sqlite3.Row, report: Json) -> Json:
        response = super().sync(agent, report)
        response["desired_state"] = response.pop("desired")
        return response


class WrongReleaseKey(Portal):
    def manifest(self, version: str, key: SigningKey) -> Json:
        return super().manifest(version, SigningKey(bytes(32)))


class AcceptsAnyClock(Portal):
    def check_clock(self, at: int) -> None:
        pass


class IgnoresRevocation(Portal):
    def check_revocation(self, agent: sqlite3.Row) -> None:
        pass


class WithholdsOperations(Portal):
    def operation(self, agent: sqlite3.Row, leads: bool) -> Json | None:
        return None


class StoresEventsTwice(Portal):
    def store_event(self, operation: str, event: Json) -> None:
        super().store_event(operation, event)
        super().store_event(operation, event)


class RejectsRepeatedEnrollment(Portal):
    def enroll(self, request: Json) -> Json:
        if self.one("SELECT agent FROM tokens WHERE token = ?", request["token"])[0]:
            raise Problem(401, "token_used", f"token {request['token']} was already used")
        return super().enroll(request)


class OtherClustersDocument(Portal):
    """Looks up the document without the cluster."""

    def sync(self, agent: sqlite3.Row, report: Json) -> Json:
        response = super().sync(agent, report)
        if first := self.one("SELECT document FROM documents"):
            response["desired"] = {**(response["desired"] or {}), **seal(json.loads(first[0]), agent["sealing_key"])}
        return response


class OtherClustersSecrets(Portal):
    """Has one table of secrets for all tenants."""

    def sync(self, agent: sqlite3.Row, report: Json) -> Json:
        response = super().sync(agent, report)
        if response["desired"]:
            first = json.loads(self.one("SELECT document FROM documents")[0])
            response["desired"]["secrets"]["s3"]["secret_key"] = seal(first["secrets"], agent["sealing_key"])["s3"][
                "secret_key"
            ]
        return response


class OtherClustersEnrollment(Portal):
    def enroll(self, request: Json) -> Json:
        response = super().enroll(request)
        if first := self.one("SELECT document FROM documents"):
            response["secrets"] = seal(json.loads(first[0])["secrets"], request["sealing_key"])
        return response


class OldContent(Portal):
    """Never invalidates its cache of sealed documents."""

    def __init__(self, db: sqlite3.Connection) -> None:
        super().__init__(db)
        self.documents: dict[str, Json] = {}

    def sync(self, agent: sqlite3.Row, report: Json) -> Json:
        response = super().sync(agent, report)
        if current := response["desired"]:
            response["desired"] = {**self.documents.setdefault(agent["id"], current), "generation": current["generation"]}
        return response


class DropsAddons(Portal):
    def sync(self, agent: sqlite3.Row, report: Json) -> Json:
        response = super().sync(agent, report)
        if response["desired"]:
            response["desired"]["addons"] = []
        return response


class LaggingReplica(Portal):
    """Answers every second sync from a replica that still has the agent's first document."""

    def __init__(self, db: sqlite3.Connection) -> None:
        super().__init__(db)
        self.replica: dict[str, Json] = {}

    def sync(self, agent: sqlite3.Row, report: Json) -> Json:
        response = super().sync(agent, report)
        if response["desired"]:
            first = self.replica.setdefault(agent["id"], response["desired"])
            if report["sequence"] % 2:
                response["desired"] = first
        return response


class ChangesManifests(Portal):
    def manifest(self, version: str, key: SigningKey) -> Json:
        self.db.execute("UPDATE releases SET manifest = json_set(manifest, '$.addons', json('[]'))")
        return super().manifest(version, key)


class OffersToEveryCluster(Portal):
    def operation(self, agent: sqlite3.Row, leads: bool) -> Json | None:
        row = self.one("SELECT * FROM operations WHERE result IS NULL")
        return row and {**seal(json.loads(row[3]), agent["sealing_key"]), "id": row["id"], "target": agent["node"]}


class IgnoresTheTarget(Portal):
    def operation(self, agent: sqlite3.Row, leads: bool) -> Json | None:
        self.db.execute("UPDATE operations SET target = ? WHERE cluster = ?", (agent["node"], agent["cluster"]))
        return super().operation(agent, leads)


class ChangesParameters(Portal):
    def operation(self, agent: sqlite3.Row, leads: bool) -> Json | None:
        offer = super().operation(agent, leads)
        if offer:
            offer["params"].update({name: "other" for name in ("name", "bucket") if name in offer["params"]})
        return offer


class DropsResults(Portal):
    def store_event(self, operation: str, event: Json) -> None:
        super().store_event(operation, {**event, "result": None})


class DropsProgress(Portal):
    """Keeps only the latest event."""

    def store_event(self, operation: str, event: Json) -> None:
        self.db.execute("DELETE FROM events WHERE operation = ?", (operation,))
        super().store_event(operation, event)


class ForgetsOperations(Portal):
    def store_event(self, operation: str, event: Json) -> None:
        super().store_event(operation, event)
        self.db.execute("DELETE FROM operations WHERE result IS NOT NULL")


class SharedJoinToken(Portal):
    def cluster_secret(self, cluster: str) -> str:
        return super().cluster_secret("all")


class JoinTokenPerServer(Portal):
    def cluster_secret(self, cluster: str) -> str:
        return secrets.token_hex(16)


class OtherTenantsAddon(Portal):
    """Adds an add-on of a tenant that the run does not know."""

    def sync(self, agent: sqlite3.Row, report: Json) -> Json:
        response = super().sync(agent, report)
        if response["desired"]:
            addon = {"name": "dns", "enabled": False, "options": {}, "secret_options": {"key": "made-up-dns-key"}}
            response["desired"]["addons"].append(seal(addon, agent["sealing_key"]))
        return response


class LeaksInExtraField(Portal):
    def sync(self, agent: sqlite3.Row, report: Json) -> Json:
        other = self.one("SELECT * FROM tokens WHERE cluster != ?", agent["cluster"])
        command = other and f"k3s server --token={self.bootstrap(other)['k3s']['token']} --debug"
        return {**super().sync(agent, report), "debug": {"join": command}}


class MergesOptions(Portal):
    """Updates an add-on's options instead of replacing them."""

    def sync(self, agent: sqlite3.Row, report: Json) -> Json:
        response = super().sync(agent, report)
        self.db.execute("CREATE TABLE IF NOT EXISTS options (owner PRIMARY KEY, options)")
        for addon in (response["desired"] or {}).get("addons", []):
            owner = f"{agent['cluster']}/{addon['name']}"
            self.db.execute("INSERT OR IGNORE INTO options VALUES (?, ?)", (owner, json.dumps(addon["options"])))
            addon["options"] = json.loads(self.one("SELECT options FROM options WHERE owner = ?", owner)[0]) | addon["options"]
        return response


class AddsForce(Portal):
    def operation(self, agent: sqlite3.Row, leads: bool) -> Json | None:
        offer = super().operation(agent, leads)
        if offer:
            offer["params"].setdefault("force", True)
        return offer


class CachesRevocation(Portal):
    """Each worker caches agents, and only the first one to notice a revocation drops its entry."""

    def __init__(self, db: sqlite3.Connection) -> None:
        super().__init__(db)
        self.cached: dict[str, sqlite3.Row] = {}

    def check_revocation(self, agent: sqlite3.Row) -> None:
        if self.db.execute("UPDATE agents SET revoked = 2 WHERE id = ? AND revoked = 1", (agent["id"],)).rowcount:
            self.db.commit()
            self.cached[agent["id"]] = agent
        super().check_revocation(self.cached.setdefault(agent["id"], agent))


class RevokesOnlySyncs(Portal):
    def check_revocation(self, agent: sqlite3.Row) -> None:
        pass

    def sync(self, agent: sqlite3.Row, report: Json) -> Json:
        super().check_revocation(agent)
        return super().sync(agent, report)


class KeepsFirstReport(Portal):
    def sync(self, agent: sqlite3.Row, report: Json) -> Json:
        first = self.one("SELECT report FROM reports WHERE agent = ?", agent["id"])
        return super().sync(agent, json.loads(first[0]) if first else report)


class StoresLatin1(Portal):
    def sync(self, agent: sqlite3.Row, report: Json) -> Json:
        stored = json.dumps(report, ensure_ascii=False).encode("latin-1", "replace")
        return super().sync(agent, json.loads(stored.decode("latin-1")))


class TruncatesEventText(Portal):
    def store_event(self, operation: str, event: Json) -> None:
        super().store_event(operation, {**event, "message": (event.get("message") or "")[:8]})


class LocalPortalTime(Portal):
    """Labels its local time as UTC."""

    def enroll(self, request: Json) -> Json:
        return {**super().enroll(request), "portal_time": time.strftime("%FT%TZ", time.gmtime(time.time() + 3600))}


class RejectsLongMessages(Portal):
    """Has a narrow column, and reports every database error as an outage."""

    def store_event(self, operation: str, event: Json) -> None:
        if len(event.get("message") or "") > 255:
            raise Problem(503, "internal", "value too long for the column")
        super().store_event(operation, event)


class RevokesByName(Portal):
    def __init__(self, db: sqlite3.Connection) -> None:
        super().__init__(db)
        db.executescript("""
            CREATE TRIGGER IF NOT EXISTS by_name AFTER UPDATE OF revoked ON agents BEGIN
                UPDATE agents SET revoked = 1 WHERE node = new.node;
            END
        """)


class RequeuesAtStart(Portal):
    """Starts interrupted operations over, as a job queue does."""

    def __init__(self, db: sqlite3.Connection) -> None:
        super().__init__(db)
        db.executescript("""
            BEGIN IMMEDIATE;
            DELETE FROM events WHERE operation IN (SELECT id FROM operations WHERE state = 'running');
            UPDATE operations SET state = 'queued' WHERE state = 'running';
            COMMIT;
        """)


class ChangesTwoFields(Portal):
    def sync(self, agent: sqlite3.Row, report: Json) -> Json:
        response = super().sync(agent, report)
        if desired := response["desired"]:
            desired["maintenance_window"]["start"], desired["host"]["snapshot_retention"] = "04:30", 5
        return response


def let_others_run(seconds: float = 0.3) -> None:
    """Waits as for a remote database, without a transaction."""
    store.LOCK.release()
    time.sleep(seconds)
    store.LOCK.acquire()


class RacesOnTokens(Portal):
    def one(self, query: str, *parameters: Any) -> Any:
        row = super().one(query, *parameters)
        if "FROM tokens" in query:
            let_others_run()
        return row


class RacesOnIdentities(RacesOnTokens):
    """Also replaces an agent that has the same key."""

    def one(self, query: str, *parameters: Any) -> Any:
        if query.endswith("WHERE signing_key = ?"):
            self.db.execute(query.replace("SELECT 1", "DELETE"), parameters)
        return super().one(query, *parameters)


class RacesOnSignatures(Portal):
    def one(self, query: str, *parameters: Any) -> Any:
        row = super().one(query, *parameters)
        if "FROM signatures" in query:
            let_others_run()
        return row


class SyncUndoesRotation(Portal):
    """Saves the whole row that it loaded at the start of a sync, as an ORM does."""

    def sync(self, agent: sqlite3.Row, report: Json) -> Json:
        let_others_run(1)
        self.db.execute(f"REPLACE INTO agents VALUES ({', '.join('?' * len(agent))})", tuple(agent))
        return super().sync(agent, report)

    def rotate(self, agent: sqlite3.Row, request: Json) -> Json:
        let_others_run()
        return super().rotate(agent, request)


DEFECTS: dict[str, type[Portal]] = {variant.__name__: variant for variant in [*Portal.__subclasses__(), RacesOnIdentities]}
