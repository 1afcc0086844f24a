"""Two processes of the reference portal behind nginx, with one database, for docs/deploy.md.

Replica N listens on replica-N.sock in the working directory, and has its process ID in replica-N.pid. One that ends
is started again after a pause, as systemd would. The program runs until SIGTERM or Ctrl-C.
"""

import json
import multiprocessing
import os
import shutil
import signal
import socket
import subprocess
import sys
import threading
import time
from email.message import Message
from pathlib import Path
from typing import Any

import adapter
import serve
import store
from portal import Portal

REPLICAS = (1, 2)
RESTART_SECONDS = 3
DIRECTORY = Path()

# nginx passes a request to the other replica if it cannot connect, because it has not sent it yet.
NGINX_CONFIG = """
daemon off;
{user}
pid nginx.pid;
events {{ worker_connections 4096; }}
http {{
    access_log access.log;
    client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp; scgi_temp_path tmp; uwsgi_temp_path tmp;
    client_body_buffer_size 512k;
    upstream portal {{ server unix:replica-1.sock max_fails=0; server unix:replica-2.sock max_fails=0; }}
    server {{
        listen {address};
        location / {{ proxy_pass http://portal; }}
    }}
}}
"""


def serve_replica(number: int) -> None:
    db = store.connect(DIRECTORY)
    portal = Portal(db)

    def agent_api(method: str, path: str, headers: Message, body: bytes) -> tuple[int, Any]:
        with store.transaction(DIRECTORY, db):
            return 200, portal.handle(method, path, headers, body)

    # The socket gets its name only once it accepts connections.
    listener = socket.create_server(f"replica-{number}.new", family=socket.AF_UNIX, backlog=4096)
    Path(f"replica-{number}.pid").write_text(f"{os.getpid()}\n")
    os.replace(f"replica-{number}.new", f"replica-{number}.sock")
    serve.serve_json(listener, agent_api, extra_headers=lambda: {"X-Replica": f"replica-{number}"})


def supervise(number: int) -> None:
    while True:
        process = multiprocessing.get_context("spawn").Process(target=serve_replica, args=(number,), daemon=True)
        process.start()
        process.join()
        time.sleep(RESTART_SECONDS)


def main() -> None:
    db = store.connect(DIRECTORY)

    def control_api(method: str, path: str, _: Message, body: bytes) -> tuple[int, Any]:
        with store.transaction(DIRECTORY, db):
            return adapter.handle(db, method, path, json.loads(body or b"null"))

    control, listener = serve.listen(0), serve.listen(0)
    threading.Thread(target=serve.serve_json, args=(control, control_api), daemon=True).start()
    for number in REPLICAS:
        threading.Thread(target=supervise, args=(number,), daemon=True).start()
        while not Path(f"replica-{number}.sock").exists():
            time.sleep(0.1)

    program = shutil.which("nginx", path=f"{os.environ['PATH']}:/usr/sbin") or sys.exit("nginx is not installed")
    # Under root, nginx's workers would run as nobody, who cannot reach the sockets.
    user = "user root;" if os.getuid() == 0 else ""
    Path("nginx.conf").write_text(NGINX_CONFIG.format(user=user, address=serve.address(listener)))
    listener.setblocking(False)
    command = [program, "-p", ".", "-c", "nginx.conf", "-e", "error.log", "-g", "error_log error.log;"]
    nginx = subprocess.Popen(command, env={"NGINX": f"{listener.fileno()};"}, pass_fds=[listener.fileno()])
    for stop in (signal.SIGTERM, signal.SIGINT):
        signal.signal(stop, lambda *_: nginx.terminate())
    Path("portal.env").write_text(
        f"export LOADGEN_PORTAL=http://{serve.address(listener)} LOADGEN_CONTROL=http://{serve.address(control)}\n"
    )
    nginx.wait()


if __name__ == "__main__":
    main()
