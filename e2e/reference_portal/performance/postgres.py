"""A temporary PostgreSQL server that listens only on a private Unix socket."""

import os
import pwd
import shutil
import signal
import stat
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import psycopg
from psycopg.conninfo import make_conninfo
from psycopg.sql import SQL, Identifier

SETTINGS = {
    "listen_addresses": "",
    "max_connections": "500",
    "shared_buffers": "256MB",
    # A busy disk must not delay the commits of a healthy portal.
    "synchronous_commit": "off",
    # The server shares few cores with the portal and the generator.
    "max_parallel_workers_per_gather": "0",
    "jit": "off",
}


class StartError(Exception):
    """PostgreSQL or a portal did not start."""


def find_programs() -> Path | None:
    """The directory of `initdb` and `postgres`: in `PATH`, or where Debian installs them."""
    initdb = shutil.which("initdb") or max(Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=None)
    return Path(initdb).resolve().parent if initdb else None


def wait_until_ready(server: subprocess.Popen[bytes], conninfo: str) -> bool:
    deadline = time.monotonic() + 120
    while server.poll() is None and time.monotonic() < deadline:
        try:
            psycopg.connect(conninfo).close()
            return True
        except psycopg.OperationalError:
            time.sleep(0.1)
    return False


@contextmanager
def temporary_server(programs: Path, log: Path) -> Iterator[str]:
    """Yields the connection string of a new server, and deletes its data afterwards."""
    programs = programs.resolve()
    with tempfile.TemporaryDirectory(prefix="postgres-") as scratch, log.open("w") as output:
        process: dict[str, Any] = {"cwd": scratch, "stdout": output, "stderr": output, "env": {"TZ": "GMT"}}
        if os.geteuid() == 0:
            # PostgreSQL does not run as root.
            user = pwd.getpwnam("nobody")
            if private := [it for it in (programs, *programs.parents) if not it.stat().st_mode & stat.S_IXOTH]:
                raise StartError(f"PostgreSQL runs as the user nobody, who cannot enter {private[-1]}; install it elsewhere")
            os.chown(scratch, user.pw_uid, user.pw_gid)
            process |= {"user": user.pw_uid, "group": user.pw_gid, "extra_groups": []}
        initdb = ["--pgdata=data", "--username=portal", "--auth=trust", "--encoding=UTF8", "--no-locale", "--no-sync"]
        if subprocess.run([programs / "initdb", *initdb], **process).returncode != 0:
            raise StartError(f"initdb failed; see {log}")
        settings = [f"--{name}={value}" for name, value in SETTINGS.items()]
        with subprocess.Popen(
            [programs / "postgres", "-D", "data", "-k", scratch, "-p", "5432", *settings], **process
        ) as server:
            try:
                conninfo = make_conninfo(host=scratch, port=5432, user="portal", dbname="postgres")
                if not wait_until_ready(server, conninfo):
                    raise StartError(f"PostgreSQL did not start; see {log}")
                yield conninfo
            finally:
                # An immediate shutdown, which writes no checkpoint.
                server.send_signal(signal.SIGQUIT)


def create_database(server: str, name: str) -> str:
    """Returns the connection string of a new, empty database."""
    with psycopg.connect(server, autocommit=True) as connection:
        connection.execute(SQL("CREATE DATABASE {}").format(Identifier(name)))
    return make_conninfo(server, dbname=name)
