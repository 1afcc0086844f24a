"""Runs the reference portal on an empty PostgreSQL database, behind nginx on loopback, until SIGTERM or Ctrl-C.

It writes cert.pem and release.pub to DIRECTORY, and prints its URLs as one JSON line when it is ready.
"""

import argparse
import json
import socket
import sys
import threading
import time
from collections.abc import Callable
from email.message import Message
from pathlib import Path
from typing import Any

from psycopg_pool import PoolTimeout

import adapter
import serve
import store
from performance.causes import PORTALS, Job
from performance.database import SCHEMA, Database
from performance.load import Load
from portal import Problem

# An agent stays with one instance.
BALANCING = "hash $http_pbx_agent_id;"


def in_background(function: Callable[..., None], *arguments: Any) -> None:
    threading.Thread(target=function, args=arguments, daemon=True).start()


def serve_agents(listener: socket.socket, database: Database, options: argparse.Namespace) -> None:
    portal_type, load = PORTALS[options.cause], Load(options.agents)

    def respond(method: str, path: str, headers: Message, body: bytes) -> tuple[int, Any]:
        try:
            with database.transaction() as db:
                return 200, portal_type(db, load).handle(method, path, headers, body)
        except PoolTimeout:
            raise Problem(503, "internal", "no database connection is free") from None

    serve.serve_json(listener, respond, threads=True, extra_headers=database.timing.header if options.server_timing else dict)


def serve_control(listener: socket.socket, database: Database) -> None:
    def respond(method: str, path: str, _: Message, body: bytes) -> tuple[int, Any]:
        with database.transaction() as db:
            return adapter.handle(db, method, path, json.loads(body or b"null"))

    serve.serve_json(listener, respond)


def repeat(job: Job, database: Database) -> None:
    start = time.monotonic()
    while True:
        time.sleep(job.period_seconds - (time.monotonic() - start) % job.period_seconds)
        with database.transaction() as db:
            db.execute(job.statements)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory", type=Path, help="directory for keys and logs")
    parser.add_argument("--database", required=True, help="connection string of a superuser")
    parser.add_argument("--cause", choices=PORTALS, default="healthy", help="the cause of slowness")
    parser.add_argument("--agents", type=int, default=30, help="the fleet for which the cause is sized")
    parser.add_argument("--server-timing", action="store_true", help="send Server-Timing with the parts pool, db and app")
    options = parser.parse_args()

    serve.raise_open_files_limit()
    options.directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    portal_type = PORTALS[options.cause]
    administration = Database(options.database, connections=1 + len(portal_type.jobs))
    with administration.transaction() as db:
        db.execute(SCHEMA + portal_type.schema)
        (options.directory / "release.pub").write_text(store.encode(bytes(store.release_key(db).verify_key)) + "\n")

    control, listener, upstreams = serve.listen(0), serve.listen(0), []
    in_background(serve_control, control, administration)
    for instance in portal_type.instances:
        upstreams.append(serve.listen(0))
        in_background(serve_agents, upstreams[-1], Database(options.database, instance.connections, instance.settings), options)
    for job in portal_type.jobs:
        in_background(repeat, job, administration)
    nginx = serve.start_nginx(options.directory, listener, upstreams, balancing=BALANCING)
    sys.exit(serve.announce_and_wait(nginx, listener, control))


if __name__ == "__main__":
    main()
