"""The healthy portal on PostgreSQL, and variants that each add one cause of slowness.

A cause is sized for its load, so that it appears within two minutes. Where a transaction keeps a lock or a
connection, `pg_sleep` stands for its work and saves the CPU time. The waiting of other requests is real.
"""

import sqlite3
from dataclasses import dataclass

from performance.load import Load
from portal import Json, Portal, Problem


@dataclass(frozen=True)
class Instance:
    """An application server, with its own pool."""

    connections: int = 10
    settings: str = ""


@dataclass(frozen=True)
class Job:
    """A transaction that runs periodically."""

    period_seconds: float
    statements: str


class Healthy(Portal):
    """Each request has its own object and transaction, and requests run concurrently."""

    #: The kind of finding that describes the cause.
    finding: str | None = None
    schema = ""
    instances = [Instance()]
    jobs = [Job(60, "DELETE FROM signatures WHERE at < now() - interval '122 s'")]

    def __init__(self, db: sqlite3.Connection, load: Load) -> None:
        super().__init__(db)
        self.load = load

    def check_replay(self, signature: str) -> None:
        if not self.db.execute("INSERT OR IGNORE INTO signatures VALUES (?)", (signature,)).rowcount:
            raise Problem(400, "replayed", "the signature was used before")

    def enroll(self, request: Json) -> Json:
        self.db.execute("SELECT FROM tokens WHERE token = ? FOR UPDATE", (str(request["token"]),))
        return super().enroll(request)


class HealthyPair(Healthy):
    """Two equal instances."""

    instances = [Instance(), Instance()]


class MissingIndex(Healthy):
    """Enrollment stores a node's inventory. A sync looks up one item by its JSON fields, which have no index."""

    finding = "fleet_growth"
    schema = "CREATE TABLE inventory (item jsonb)"
    FLEET_ROWS = 40_000

    def enroll(self, request: Json) -> Json:
        response = super().enroll(request)
        self.db.execute(
            "INSERT INTO inventory SELECT jsonb_build_object('agent', ?::text, 'package', n) FROM generate_series(1, ?::int) n",
            (response["agent_id"], self.FLEET_ROWS // self.load.agents),
        )
        return response

    def sync(self, agent: sqlite3.Row, report: Json) -> Json:
        self.one("SELECT item FROM inventory WHERE item @> ?::jsonb", f'{{"agent": "{agent["id"]}", "package": 1}}')
        return super().sync(agent, report)


class GrowingTable(Healthy):
    """A sync stores metric samples and adds up the storage in use. Old samples are never deleted."""

    finding = "drift"
    schema = "CREATE TABLE samples (agent text, metric integer, bytes numeric)"
    FINAL_ROWS = 100_000

    def sync(self, agent: sqlite3.Row, report: Json) -> Json:
        rows = round(self.FINAL_ROWS / self.load.syncs)
        self.db.execute("INSERT INTO samples SELECT ?, n, 64 FROM generate_series(1, ?::int) n", (agent["id"], rows))
        self.one("SELECT sum(bytes) FROM samples")
        return super().sync(agent, report)


#: The time to read a table at its final size from a slow disk.
DISK_SECONDS = 0.07


class MissingIndexOnDisk(MissingIndex):
    """The scan also waits in proportion to its rows."""

    def sync(self, agent: sqlite3.Row, report: Json) -> Json:
        seconds_per_row = DISK_SECONDS / self.FLEET_ROWS
        self.one("SELECT pg_sleep(count(*) * ?::float8) FROM inventory", seconds_per_row)
        return super().sync(agent, report)


class GrowingTableOnDisk(GrowingTable):
    """The sum also waits in proportion to its rows."""

    def sync(self, agent: sqlite3.Row, report: Json) -> Json:
        seconds_per_row = DISK_SECONDS / self.FINAL_ROWS
        self.one("SELECT pg_sleep(count(*) * ?::float8) FROM samples", seconds_per_row)
        return super().sync(agent, report)


#: The share of the whole fleet's syncs that a saturated portal can serve.
CAPACITY_SHARE = 0.75


class HotRow(Healthy):
    """Every sync increments one counter, whose row stays locked for the rest of the transaction."""

    finding = "saturation"
    schema = "CREATE TABLE usage (syncs bigint); INSERT INTO usage VALUES (0)"

    def sync(self, agent: sqlite3.Row, report: Json) -> Json:
        self.db.execute("UPDATE usage SET syncs = syncs + 1")
        self.one("SELECT pg_sleep(?)", 1 / (CAPACITY_SHARE * self.load.syncs_per_second))
        return super().sync(agent, report)


class SmallPool(Healthy):
    """A sync runs a long query that locks nothing, but the pool has only two connections."""

    finding = "saturation"
    instances = [Instance(connections=2)]

    def sync(self, agent: sqlite3.Row, report: Json) -> Json:
        self.one("SELECT pg_sleep(?)", self.instances[0].connections / (CAPACITY_SHARE * self.load.syncs_per_second))
        return super().sync(agent, report)


class PeriodicLock(Healthy):
    """Every 20 s, an export blocks writes to the reports for 1.5 s."""

    finding = "slow"
    jobs = [*Healthy.jobs, Job(20, "LOCK TABLE reports IN SHARE MODE; SELECT pg_sleep(1.5)")]


class SlowInstance(Healthy):
    """One instance of two has other session settings: its commits wait for a group commit and for the disk."""

    finding = "slow_part"
    instances = [Instance(), Instance(settings="-c synchronous_commit=on -c commit_delay=100000 -c commit_siblings=0")]


CONTROLS: dict[str, type[Healthy]] = {"healthy": Healthy, "healthy-pair": HealthyPair}
CAUSES: dict[str, type[Healthy]] = {
    "missing-index": MissingIndex,
    "growing-table": GrowingTable,
    "hot-row": HotRow,
    "small-pool": SmallPool,
    "periodic-lock": PeriodicLock,
    "slow-instance": SlowInstance,
}
#: On a shared machine, the same scan can take twice as long from one second to the next, which can hide its trend.
ON_DISK: dict[str, type[Healthy]] = {"missing-index-on-disk": MissingIndexOnDisk, "growing-table-on-disk": GrowingTableOnDisk}
PORTALS = CONTROLS | CAUSES | ON_DISK
