"""The reference portal's SQLite database, shared by the portal and its control adapter."""

import base64
import fcntl
import os
import sqlite3
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from pathlib import Path

from nacl.signing import SigningKey

SCHEMA = """
PRAGMA journal_mode = WAL;
PRAGMA synchronous = OFF;
CREATE TABLE IF NOT EXISTS release_key (id INTEGER PRIMARY KEY, seed BLOB);
INSERT OR IGNORE INTO release_key VALUES (1, randomblob(32));
CREATE TABLE IF NOT EXISTS tokens (token PRIMARY KEY, cluster, node, image, agent, used_with);
CREATE INDEX IF NOT EXISTS tokens_by_cluster ON tokens (cluster);
CREATE TABLE IF NOT EXISTS agents (
    id PRIMARY KEY, cluster, node, signing_key UNIQUE, sealing_key, next_signing_key, next_sealing_key, revoked DEFAULT 0
);
CREATE TABLE IF NOT EXISTS clusters (cluster PRIMARY KEY, secret DEFAULT (hex(randomblob(16))));
CREATE TABLE IF NOT EXISTS reports (agent PRIMARY KEY, cluster, report);
CREATE TABLE IF NOT EXISTS signatures (signature PRIMARY KEY, at);
CREATE INDEX IF NOT EXISTS signatures_by_time ON signatures (at);
CREATE TABLE IF NOT EXISTS documents (cluster PRIMARY KEY, generation, document);
CREATE TABLE IF NOT EXISTS operations (id PRIMARY KEY, cluster, target, request, state DEFAULT 'queued', result);
CREATE INDEX IF NOT EXISTS operations_by_cluster ON operations (cluster);
CREATE TABLE IF NOT EXISTS events (operation, sequence, event);
CREATE INDEX IF NOT EXISTS events_by_operation ON events (operation);
CREATE TABLE IF NOT EXISTS releases (version PRIMARY KEY, manifest);
"""

LOCK = threading.Lock()


def connect(directory: Path) -> sqlite3.Connection:
    """Opens or creates the database. Use it in a `transaction`."""
    database = sqlite3.connect(directory / "portal.db", timeout=30, check_same_thread=False)
    database.row_factory = sqlite3.Row
    database.executescript(SCHEMA)
    return database


@cache
def lock_file(directory: Path) -> int:
    return os.open(directory, os.O_RDONLY)


@contextmanager
def transaction(directory: Path, database: sqlite3.Connection) -> Iterator[None]:
    """Excludes other threads and workers, so that a token or a signature can be checked and then written."""
    with LOCK:
        # SQLite's own lock would poll.
        fcntl.flock(lock_file(directory), fcntl.LOCK_EX)
        try:
            with database:
                yield
        finally:
            fcntl.flock(lock_file(directory), fcntl.LOCK_UN)


def release_key(database: sqlite3.Connection) -> SigningKey:
    return SigningKey(database.execute("SELECT seed FROM release_key").fetchone()[0])


def encode(data: bytes) -> str:
    return base64.b64encode(data).decode()
