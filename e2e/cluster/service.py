"""The stand-in for k3s.service: real etcd, kube-apiserver and kube-controller-manager.

With `--root`, the agent records unit starts and stops in a directory instead of calling systemd. This service follows them.
"""

import ipaddress
import json
import os
import subprocess
import threading
import time
import uuid
from contextlib import ExitStack, suppress
from typing import Any

import controllers
import members
import supervisor
from bootstrap import KEY_FILE, password
from k3s import K3s
from kube import NODES
from processes import daemon, write

UNIT = "run/pbx-agent/units/k3s.service"


class Stopped(Exception):
    """systemd would have killed k3s by now, so it must not touch its files any more."""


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
        # The configuration and the invocation of the running k3s.
        self.config: dict[str, Any] | None = None
        self.current: int | None = None
        self.api_process: subprocess.Popen[bytes] | None = None
        self.api = ExitStack()
        self.closed = threading.Event()
        self.supervisor = supervisor.serve(k3s, lambda: self.config)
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

    def check_unit(self) -> None:
        if self.invocation() != self.current or self.closed.is_set():
            raise Stopped

    def follow_unit(self) -> None:
        while not self.closed.wait(0.05):
            self.current = self.invocation()
            if self.current:
                with suppress(Stopped, FileNotFoundError):
                    self.run()
                    time.sleep(1)
                    # systemd starts it again, as a new invocation.
                    self.check_unit()
                    os.utime(self.k3s.root / UNIT)

    def run(self) -> None:
        """Returns when k3s exits by itself. Only an error before its components run is logged as fatal."""
        with self.k3s.locked(), ExitStack() as processes:
            try:
                self.check_unit()
                self.watch(self.start(processes))
                self.k3s.log("error", f"Shutdown request received: {json.dumps(self.fatal)}")
            except OSError as error:
                self.check_unit()
                self.k3s.log("fatal", f"Error: {error}")
            finally:
                self.ready, self.config = False, None

    def watch(self, etcd: subprocess.Popen[bytes]) -> None:
        def last_line(log: str) -> str:
            return (self.k3s.root / log).read_text().strip().rpartition("\n")[2]

        while not self.fatal:
            time.sleep(0.01)
            self.check_unit()
            if etcd.returncode is None and etcd.poll() is not None:
                if etcd.returncode:
                    raise OSError(last_line("etcd.log"))
                # etcd ends without an error only when its member was removed. k3s keeps running.
                (self.k3s.db / "etcd/tombstone").touch()
            # A negative status comes from `stop_api`.
            if self.api_process and (self.api_process.poll() or 0) > 0:
                self.fatal = "apiserver exited: " + last_line("api.log").rpartition("err=")[2].strip('"').replace("\\", "")

    def fetch_bootstrap(self, config: dict[str, Any], is_joining: bool) -> bytes:
        peer, critical = self.peers.get(config["server"]), self.k3s.critical_settings
        if not peer or not (theirs := peer.config):
            raise OSError("failed to validate token: failed to get CA certs")
        if config["token"].startswith("K10") and not config["token"].startswith(peer.k3s.token_prefix()):
            raise OSError("token CA hash does not match the Cluster CA certificate hash")
        if is_joining and config["agent-token"] == theirs["agent-token"] and critical(config) != critical(theirs):
            raise OSError("critical configuration value mismatch between servers")
        if password(config["token"]) != password(theirs["token"]):
            raise OSError("failed to bootstrap cluster data: not authorized")
        return supervisor.bootstrap_data(peer.k3s, config["token"])

    def load_bootstrap(self, config: dict[str, Any]) -> bytes | None:
        """A member prefers the copy of its `server` to that of its own datastore."""
        is_member = (self.k3s.db / "etcd/member/wal").exists()
        if config.get("server"):
            try:
                return self.fetch_bootstrap(config, is_joining=not is_member)
            except OSError:
                if not is_member:
                    raise
        return self.k3s.bootstrap_on_disk(config["token"]) if is_member else None

    def join(self, cluster: K3s) -> str:
        """Adds a learner, waiting while etcd rejects that, and returns the list of members for etcd."""
        name, url = self.k3s.member_name(), self.k3s.peer
        while True:
            with suppress(ChildProcessError):
                names = {it["peerURLs"][0]: it.get("name", "") for it in cluster.member_list()}
                if any(it != name and it[:-8] == name[:-8] for it in names.values()):
                    raise OSError("duplicate node name found, please use a unique name for this node")
                self.check_unit()
                if url not in names:
                    cluster.etcdctl("member", "add", name, "--learner", f"--peer-urls={url}")
                return ",".join(f"{member}={peer}" for peer, member in (names | {url: name}).items())
            time.sleep(1)
            self.check_unit()

    def start(self, processes: ExitStack) -> subprocess.Popen[bytes]:
        """Starts etcd, which it returns, and a thread for everything that waits for etcd."""
        k3s, config = self.k3s, self.k3s.config()
        self.fatal = self.api_process = None
        stored = self.load_bootstrap(config)
        self.check_unit()
        k3s.shared_files().reconcile(stored or b"{}")
        k3s.write_passwords(config)
        k3s.shared_files().generate_missing()
        k3s.check_tombstone(config)
        k3s.write_token(config["token"])
        if not (k3s.db / "etcd/name").exists():
            write(k3s.db / "etcd/name", k3s.new_member_name())
        self.configure_api(config)
        is_joining = config.get("server") and not (k3s.db / "etcd/member/wal").exists()
        cluster = self.join(self.peers[config["server"]].k3s) if is_joining else None
        self.check_unit()
        etcd = processes.enter_context(daemon(k3s.root / "etcd.log", "etcd", f"--config-file={k3s.write_etcd_config(cluster)}"))
        self.config = config
        self.starts.append(config)
        self.manifests.append(
            [it.name for it in k3s.server.glob("manifests/*.yaml") if not it.with_suffix(".yaml.skip").exists()]
        )
        stopped = threading.Event()
        thread = threading.Thread(target=self.reconcile, args=(config, stopped))
        thread.start()
        # The last runs first. The agent moves etcd's files as soon as it has stopped the unit.
        for end in (self.stop_api, thread.join, self.stop_api, stopped.set, etcd.kill):
            processes.callback(end)
        return etcd

    def configure_api(self, config: dict[str, Any]) -> None:
        k3s, root, tls = self.k3s, self.k3s.root, self.k3s.etcd_tls()
        k3s.kube.write_kubeconfig(root / "etc/rancher/k3s/k3s.yaml", "agent")
        audit = {
            "apiVersion": "audit.k8s.io/v1",
            "kind": "Policy",
            "omitStages": ["RequestReceived"],
            "rules": [{"level": "Metadata", "users": ["agent"]}],
        }
        flags = k3s.kube.server_flags(k3s.client, k3s.layout["api"]) | {
            **self.api_flags(),
            "etcd-cafile": tls["trusted-ca-file"],
            "etcd-certfile": tls["cert-file"],
            "etcd-keyfile": tls["key-file"],
            "audit-policy-file": write(root / "audit.json", json.dumps(audit)),
            "audit-log-path": root / "audit.log",
        }
        if config.get("secrets-encryption"):
            flags["encryption-provider-config"] = k3s.server / KEY_FILE
        self.flags = flags | dict(it.split("=", 1) for it in config.get("kube-apiserver-arg", []))

    def start_api(self, changes: dict[str, Any] | None = None) -> None:
        """Starts the API server, in place of any running one."""
        self.stop_api()
        flags = (f"--{key}={value}" for key, value in (self.flags | (changes or {})).items())
        self.api_process = self.api.enter_context(daemon(self.k3s.root / "api.log", "kube-apiserver", *flags))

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

    def is_voter(self, config: dict[str, Any]) -> bool:
        """Also does the leader's part, which promotes a learner that has caught up."""
        if (peer := self.peers.get(config.get("server", ""))) and peer.config:
            with suppress(ChildProcessError):
                for member in peer.k3s.member_list():
                    if member.get("isLearner") and member["peerURLs"] == [self.k3s.peer]:
                        peer.k3s.etcdctl("member", "promote", f"{member['ID']:x}")
        return self.k3s.has_quorum()

    def reconcile(self, config: dict[str, Any], stopped: threading.Event) -> None:
        k3s, kube, node = self.k3s, self.k3s.kube, config.get("node-name", "hostname")
        identity = f"{node}_{uuid.uuid4()}"
        with ExitStack() as processes:
            while not stopped.wait(0.3):
                try:
                    if not self.api_process:
                        if not self.is_voter(config):
                            continue
                        if not k3s.stored_bootstrap(config["token"]):
                            k3s.store_bootstrap(config["token"])
                        if config.get("disable-apiserver") or stopped.is_set():
                            break
                        self.start_api()
                    if not self.ready:
                        if not kube.request("GET", "/readyz").ok:
                            continue
                        controllers.define_helm(kube)
                        self.start_node(node, processes)
                        if self.fatal:
                            break
                        (k3s.db / "reset-flag").unlink(missing_ok=True)
                        self.ready = True
                    for component in ("controller-manager", "scheduler"):
                        if not config.get(f"disable-{component}"):
                            controllers.elect(kube, f"kube-{component}", identity)
                    self.reconcile_node(node)
                except PermissionError as error:
                    self.fatal = f"failed to save bootstrap data: {error}"
                except (OSError, LookupError) as error:
                    write(k3s.root / "last-controller-error.log", repr(error))
        self.ready = False
