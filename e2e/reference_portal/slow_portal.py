"""The portal of docs/slow-portal.md: the reference portal, with a licence check in each sync.

It serves plain HTTP on loopback until SIGTERM or Ctrl-C, and writes the options of `loadgen` to portal.env when it is ready.
"""

import json
import sqlite3
import threading
import time
from email.message import Message
from pathlib import Path
from tempfile import mkdtemp
from typing import Any

import adapter
import serve
import store
from portal import Json, Portal

# How long the result of a licence check is reused.
CACHE_SECONDS = 0

checked_at: dict[str, float] = {}


def check_licence(cluster: str) -> None:
    if cluster not in checked_at or time.monotonic() - checked_at[cluster] >= CACHE_SECONDS:
        time.sleep(0.13)  # Stands for a request to a billing service.
        checked_at[cluster] = time.monotonic()


class LicensedPortal(Portal):
    def sync(self, agent: sqlite3.Row, report: Json) -> Json:
        check_licence(agent["cluster"])
        return super().sync(agent, report)


def main() -> None:
    directory = Path(mkdtemp(prefix="portal-", dir="."))
    db = store.connect(directory)
    portal = LicensedPortal(db)

    def agent_api(method: str, path: str, headers: Message, body: bytes) -> tuple[int, Any]:
        # One request at a time has the database.
        with store.transaction(directory, db):
            return 200, portal.handle(method, path, headers, body)

    def control_api(method: str, path: str, _: Message, body: bytes) -> tuple[int, Any]:
        with store.transaction(directory, db):
            return adapter.handle(db, method, path, json.loads(body or b"null"))

    control, listener = serve.listen(0), serve.listen(0)
    threading.Thread(target=serve.serve_json, args=(control, control_api), daemon=True).start()
    Path("portal.env").write_text(
        f"export LOADGEN_PORTAL=http://{serve.address(listener)} LOADGEN_CONTROL=http://{serve.address(control)}\n"
    )
    serve.serve_json(listener, agent_api, threads=True)


if __name__ == "__main__":
    main()
