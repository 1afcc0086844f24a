"""The portal's tables in PostgreSQL, and a connection pool that runs the SQLite statements of the portal and its adapter."""

import re
import sqlite3
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import cache
from typing import Any, cast

import psycopg
from psycopg_pool import ConnectionPool

SCHEMA = """
CREATE TABLE release_key (seed bytea);
INSERT INTO release_key VALUES (sha256(gen_random_uuid()::text::bytea));
CREATE TABLE tokens (token text PRIMARY KEY, cluster text, node text, image text, agent text, used_with text);
CREATE TABLE agents (
    id text PRIMARY KEY, cluster text, node text, signing_key text UNIQUE, sealing_key text,
    next_signing_key text, next_sealing_key text, revoked integer DEFAULT 0
);
CREATE TABLE clusters (cluster text PRIMARY KEY, secret text DEFAULT md5(gen_random_uuid()::text));
CREATE TABLE reports (agent text PRIMARY KEY, cluster text, report text);
CREATE TABLE signatures (signature text PRIMARY KEY, at timestamptz DEFAULT now());
CREATE TABLE documents (cluster text PRIMARY KEY, generation integer, document text);
CREATE TABLE operations (
    id text PRIMARY KEY, cluster text, target text, request text, state text DEFAULT 'queued', result text, rowid serial
);
CREATE INDEX ON operations (cluster);
CREATE TABLE events (operation text, sequence integer, event text);
CREATE INDEX ON events (operation);
CREATE TABLE releases (version text PRIMARY KEY, manifest text);
"""

TRANSLATIONS = {
    r"\?": "%s",
    r"AND revoked$": "AND revoked = 1",
    r"^INSERT OR IGNORE (.*)": r"INSERT \1 ON CONFLICT DO NOTHING",
    r"^REPLACE (INTO reports .*)": r"INSERT \1 ON CONFLICT (agent) DO UPDATE SET report = excluded.report",
    r"^REPLACE (INTO documents .*)": (
        r"INSERT \1 ON CONFLICT (cluster) DO UPDATE SET generation = excluded.generation, document = excluded.document"
    ),
}


@cache
def translate(statement: str) -> str:
    for pattern, replacement in TRANSLATIONS.items():
        statement = re.sub(pattern, replacement, statement)
    return statement


class Row:
    """Like `sqlite3.Row`, it is indexed by position or by name."""

    def __init__(self, names: list[str], values: Sequence[Any]) -> None:
        self.names = names
        self.values = values

    def __getitem__(self, key: int | str) -> Any:
        return self.values[self.names.index(key) if isinstance(key, str) else key]


def row_factory(cursor: psycopg.Cursor[Any]) -> Callable[[Sequence[Any]], Row]:
    names = [column.name for column in cursor.description or []]
    return lambda values: Row(names, values)


class Timing(threading.local):
    """Seconds that the current thread's last transaction spent waiting for a connection, in the database and elsewhere."""

    pool = db = app = 0.0

    def header(self) -> dict[str, str]:
        parts = {"pool": self.pool, "db": self.db, "app": self.app}
        return {"Server-Timing": ", ".join(f"{name};dur={seconds * 1000:.2f}" for name, seconds in parts.items())}


class Transaction:
    """The part of `sqlite3.Connection` that the portal and its adapter use."""

    def __init__(self, connection: psycopg.Connection[Any]) -> None:
        self.connection = connection
        self.seconds = 0.0

    @contextmanager
    def timed(self) -> Iterator[None]:
        start = time.monotonic()
        try:
            yield
        finally:
            self.seconds += time.monotonic() - start

    def execute(self, statement: str, parameters: Sequence[Any] | None = None) -> psycopg.Cursor[Any]:
        with self.timed():
            return self.connection.execute(translate(statement), parameters)


class Database:
    """A pool of connections. `settings` are PostgreSQL's command-line options for each session."""

    def __init__(self, conninfo: str, connections: int, settings: str = "") -> None:
        arguments = {"row_factory": row_factory, "options": settings}
        self.pool = ConnectionPool(conninfo, min_size=connections, kwargs=arguments, timeout=60, open=True)
        self.pool.wait(60)
        self.timing = Timing()

    @contextmanager
    def transaction(self) -> Iterator[sqlite3.Connection]:
        """Commits unless the block raises an exception."""
        start = time.monotonic()
        with self.pool.connection() as connection:
            connected, transaction = time.monotonic(), Transaction(connection)
            try:
                yield cast(sqlite3.Connection, transaction)
                with transaction.timed():
                    connection.commit()
            finally:
                self.timing.pool, self.timing.db = connected - start, transaction.seconds
                self.timing.app = time.monotonic() - connected - transaction.seconds
