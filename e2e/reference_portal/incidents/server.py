"""Serves one variant behind nginx on loopback, like serve.py: python -m incidents.server DIRECTORY VARIANT."""

import argparse
import json
import os
import threading
from concurrent.futures import ThreadPoolExecutor
from email.message import Message
from pathlib import Path
from typing import Any

import adapter
import serve
import store
from incidents.application import THREADS, endpoint_of
from incidents.catalog import VARIANTS
from portal import Portal


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory", type=Path)
    parser.add_argument("variant", choices=VARIANTS, metavar="variant")
    parser.add_argument("--speed", type=float, default=1, help="how much faster the variant's clock runs")
    options = parser.parse_args()

    db = store.connect(options.directory)
    (options.directory / "release.pub").write_text(store.encode(bytes(store.release_key(db).verify_key)) + "\n")
    portal = Portal(db)
    application = VARIANTS[options.variant](options.speed)
    pool = ThreadPoolExecutor(THREADS)

    def handle(method: str, path: str, headers: Message, body: bytes) -> tuple[int, Any]:
        application.serve(endpoint_of(path), headers.get("Pbx-Agent-Id", ""))
        with store.transaction(options.directory, db):
            return 200, portal.handle(method, path, headers, body)

    def agent_api(method: str, path: str, headers: Message, body: bytes) -> tuple[int, Any]:
        return pool.submit(handle, method, path, headers, body).result()

    def control_api(method: str, path: str, _: Message, body: bytes) -> tuple[int, Any]:
        with store.transaction(options.directory, db):
            return adapter.handle(db, method, path, json.loads(body or b"null"))

    control, listener, upstream = (serve.listen(0) for _ in range(3))
    threading.Thread(target=serve.serve_json, args=(control, control_api), daemon=True).start()
    threading.Thread(target=serve.serve_json, args=(upstream, agent_api), kwargs={"threads": True}, daemon=True).start()
    settings = f"access_log access.log timing; {application.nginx_settings}"
    nginx = serve.start_nginx(options.directory, listener, [upstream], settings)
    application.nginx_pid = nginx.pid
    # A normal exit would wait for the threads that hang.
    os._exit(serve.announce_and_wait(nginx, listener, control))


if __name__ == "__main__":
    main()
