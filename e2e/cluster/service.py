"""The stand-in for k3s.service: real etcd, kube-apiserver and kube-controller-manager.

With `--root`, the agent records unit starts and stops in a directory instead of calling systemd. This service follows them.
"""

import base64
import hashlib
import ipaddress
import json
import os
import re
import ssl
import threading
import time
from contextlib import ExitStack, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

import controllers
import members
from bootstrap import KEY_FILE, SHARED, password
from k3s import K3s
from kube import NODES
from processes import daemon, write

UNIT = "run/pbx-agent/units/k3s.service"


class Service:
    api_port: int | None = None

    def __init__(self, k3s: K3s, peers: dict[str, "Service"]) -> None:
        self.k3s, self.peers = k3s, peers
        # The configuration that each start has read.
        self.starts: list[dict[str, Any]] = []
        # The first-start manifests that each start has applied.
        self.manifests: list[list[str]] = []
        self.ready = False
        # The reason for which the running k3s is about to exit.
        self.fatal: str | None = None
        self.api = ExitStack()
        self.closed = threading.Event()
        self.supervisor = self.serve_supervisor()
        self.url = f"https://127.0.0.1:{self.supervisor.server_port}"
        peers[self.url] = self
        self.thread = threading.Thread(target=self.follow_unit)
        self.thread.start()

    def close(self) -> None:
        self.closed.set()
        self.thread.join()
        self.supervisor.shutdown()

    def invocation(self) -> int | None:
        with suppress(FileNotFoundError):
            return (self.k3s.root / UNIT).stat().st_mtime_ns
        return None

    def follow_unit(self) -> None:
        while not self.closed.wait(0.05):
            if invocation := self.invocation():
                try:
                    with self.k3s.locked(), ExitStack() as processes:
                        self.start(processes)
                        while self.invocation() == invocation and not self.closed.wait(0.01) and not self.fatal:
                            pass
                        self.ready = False
                    if self.fatal:
                        raise OSError(self.fatal)
                except OSError as error:
                    print(f"k3s exited: {error}")
                    self.k3s.log("fatal", str(error))
                    time.sleep(1)
                    # systemd starts it again, as a new invocation.
                    if self.invocation() == invocation:
                        with suppress(FileNotFoundError):
                            os.utime(self.k3s.root / UNIT)

    def join(self, config: dict[str, Any]) -> list[str]:
        """Names a new etcd member, and adds it to the cluster of `server` if one is set."""
        name = write(self.k3s.db / "name", self.k3s.new_member_name()).read_text()
        if not config.get("server"):
            return []
        peer, critical = self.peers[config["server"]], self.k3s.critical_settings
        ca_hash = hashlib.sha256((peer.k3s.kube.pki / "ca.crt").read_bytes()).hexdigest()
        if config["token"].startswith("K10") and not config["token"].startswith(f"K10{ca_hash}::"):
            raise OSError("token CA hash does not match the Cluster CA certificate hash")
        if critical(config) != critical(peer.starts[-1]):
            raise OSError("critical configuration value mismatch between servers")
        data = peer.k3s.stored_bootstrap(config["token"])
        for file in SHARED.values():
            own, shared = self.k3s.server / file, peer.k3s.server / file
            if own.exists() and own.read_text() != shared.read_text() and own.stat().st_mtime - shared.stat().st_mtime >= 3:
                raise OSError(f"{own} newer than datastore and could cause a cluster outage")
        self.k3s.shared_files().write(data or b"{}")
        if name[:-8] in (member[:-8] for member in peer.k3s.members()):
            raise OSError("duplicate node name found, please use a unique name for this node")
        added = peer.k3s.etcdctl("member", "add", name, f"--peer-urls={self.k3s.peer}")
        return ["--initial-cluster-state=existing", "--initial-cluster=" + re.findall('ETCD_INITIAL_CLUSTER="(.*)"', added)[0]]

    def start(self, processes: ExitStack) -> None:
        k3s, config = self.k3s, self.k3s.config()
        root = k3s.root
        self.fatal = None
        if has_data := (k3s.db / "etcd").exists():
            invocation, stored = self.invocation(), k3s.bootstrap_on_disk(config["token"])
            # systemd would have killed a k3s that was stopped during that read.
            if self.invocation() != invocation:
                return
            k3s.shared_files().reconcile(stored or b"{}")
        processes.enter_context(k3s.etcd(*([] if has_data else self.join(config))))
        k3s.write_passwords(config)
        k3s.shared_files().generate_missing()
        write(k3s.server / "token", f"K10::server:{password(config['token'])}\n")
        self.starts.append(config)
        self.manifests.append(
            [it.name for it in k3s.server.glob("manifests/*.yaml") if not it.with_suffix(".yaml.skip").exists()]
        )
        k3s.kube.write_kubeconfig(root / "etc/rancher/k3s/k3s.yaml", "agent")
        audit = {
            "apiVersion": "audit.k8s.io/v1",
            "kind": "Policy",
            "omitStages": ["RequestReceived"],
            "rules": [{"level": "Metadata", "users": ["agent"]}],
        }
        flags = k3s.kube.server_flags(k3s.client, k3s.layout["api"]) | {
            **self.api_flags(),
            "audit-policy-file": write(root / "audit.json", json.dumps(audit)),
            "audit-log-path": root / "audit.log",
        }
        if config.get("secrets-encryption"):
            flags["encryption-provider-config"] = k3s.server / KEY_FILE
        stopped = threading.Event()
        thread = threading.Thread(target=self.reconcile, args=(config.get("node-name", "hostname"), stopped))
        thread.start()
        processes.callback(thread.join)
        self.flags = flags
        processes.callback(self.stop_api)
        self.start_api()
        processes.callback(stopped.set)

    def start_api(self, changes: dict[str, Any] | None = None) -> None:
        """Starts the API server, in place of any running one."""
        self.stop_api()
        flags = (f"--{key}={value}" for key, value in (self.flags | (changes or {})).items())
        self.api.enter_context(daemon(self.k3s.root / "api.log", "kube-apiserver", *flags))

    def stop_api(self) -> None:
        self.api.close()

    def api_flags(self) -> dict[str, Any]:
        return {"disable-admission-plugins": "ServiceAccount"}

    def start_node(self, node: str, processes: ExitStack) -> None:
        k3s = self.k3s
        controllers.register_node(k3s, node)
        config = self.starts[-1]
        ranges = [it for node in k3s.kube.get(NODES)["items"] for it in node["spec"].get("podCIDRs", [])]
        is_foreign = not all(ipaddress.IPv4Network(it).subnet_of(k3s.pod_ranges(config)) for it in ranges)
        if is_foreign or "unknown-flag" in config.get("kube-controller-manager-arg", []):
            self.fatal = "controller-manager exited"
        elif not config.get("server"):
            flags = [
                f"--kubeconfig={k3s.kube.write_kubeconfig(k3s.root / 'admin.yaml', 'test')}",
                "--leader-elect=false",
                "--secure-port=0",
                "--controllers=clusterrole-aggregation,disruption,namespace,serviceaccount",
            ]
            processes.enter_context(daemon(k3s.root / "controllers.log", "kube-controller-manager", *flags))

    def reconcile_node(self, node: str) -> None:
        controllers.kubelet(self.k3s.kube, node)
        members.reconcile(self.k3s, node)
        controllers.helm(self.k3s.kube)

    def reconcile(self, node: str, stopped: threading.Event) -> None:
        k3s, kube = self.k3s, self.k3s.kube
        with ExitStack() as processes:
            while not stopped.wait(0.3):
                try:
                    if not self.ready:
                        if not kube.request("GET", "/readyz").ok:
                            continue
                        controllers.define_helm(kube)
                        if not k3s.stored_bootstrap(self.starts[-1]["token"]):
                            k3s.store_bootstrap(self.starts[-1]["token"])
                        self.start_node(node, processes)
                        self.ready = True
                    self.reconcile_node(node)
                except (OSError, LookupError) as error:
                    write(k3s.root / "last-controller-error.log", repr(error))
        self.ready = False

    def serve_supervisor(self) -> ThreadingHTTPServer:
        """k3s's own endpoints. Other requests go to the API server if they carry a client certificate."""
        service, kube = self, self.k3s.kube

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                config, status, body = service.starts[-1], 401, b""
                k3s, token = service.k3s, config["token"]
                logins = {
                    f"Basic {base64.b64encode(f'{user}:{password(secret)}'.encode()).decode()}": user
                    for user, secret in [("node", config["agent-token"]), ("server", token)]
                }
                route = (self.path, logins.get(self.headers["Authorization"]))
                if self.path == "/cacerts":
                    status, body = 200, (kube.pki / "ca.crt").read_bytes()
                elif route == ("/v1-k3s/config", "node"):
                    settings = k3s.critical_settings(config) | {"ServerNodeName": config["node-name"]}
                    status, body = 200, json.dumps(settings).encode()
                elif route == ("/v1-k3s/server-bootstrap", "server"):
                    status, body = 200, k3s.shared_files().read()
                    with suppress(OSError):
                        body = k3s.stored_bootstrap(token) or body
                elif route == ("/db/info", "server"):
                    status, body = 200, json.dumps({"members": [{"name": it} for it in k3s.members()]}).encode()
                elif self.request.getpeercert():
                    sent = json.loads(self.rfile.read(int(self.headers.get("Content-Length", 0))) or "null")
                    response = kube.request(self.command, self.path, sent, "merge-patch+json")
                    status, body = response.status_code, response.content
                self.send_response(status)
                self.send_header("Content-Length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

            do_PATCH = do_GET

        tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=kube.pki / "ca.crt")
        tls.verify_mode = ssl.CERT_OPTIONAL
        tls.load_cert_chain(kube.pki / "server.crt", kube.pki / "server.key")
        server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        return server
