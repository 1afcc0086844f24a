"""A mock portal, and servers that each run the real agent in a directory."""

import hashlib
import json
import os
import shlex
import shutil
import sys
import threading
import uuid
from contextlib import ExitStack
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer

import requests
from node import Node

import k3s
from boot_image import boot_image
from controllers import BOOT_ID
from kube import make_pki
from processes import daemon, free_port, run, until, write
from service import UNIT, Service

FIRST_ENTRY = "pbx-2026.11.1-amd64.efi"


class Files(SimpleHTTPRequestHandler):
    """The metadata service and the release host. Like a CDN, it redirects downloads."""

    def do_GET(self):
        if not self.path.startswith("/download/"):
            return super().do_GET()
        self.send_response(302)
        self.send_header("Location", self.path.removeprefix("/download"))
        self.end_headers()


class Lab(ExitStack):
    def __init__(self, directory, options, s3, tempo, host="127.0.0.1", tls=None):
        """`tls` is a directory with a certificate for `host`. Agents need it for any portal that is not on loopback."""
        super().__init__()
        self.directory, self.agent, self.tempo = directory, options.agent, tempo
        self.peers, self.servers, self.releases, self.tls = {}, [], 0, tls
        make_pki(directory / "pki")
        files = ThreadingHTTPServer((host, 0), partial(Files, directory=directory / "www"))
        threading.Thread(target=files.serve_forever, daemon=True).start()
        self.callback(files.shutdown)
        self.files = f"http://{host if tls else 'localhost'}:{files.server_port}"
        log = directory / "portal.json"
        listen = [f"--listen={host}:0", *([f"--tls={tls}/server.crt,{tls}/server.key"] if tls else [])]
        self.enter_context(daemon(log, options.portal, "serve", *listen, "--lab=127.0.0.1:0", "--log=off"))
        self.portal = json.loads(until(lambda: [it for it in log.read_text().splitlines() if it.startswith("{")])[0])
        self.http = requests.Session()
        self.http.trust_env = False
        days = ["mon", "tue", "wed", "thu", "fri", "sat", "sun"]
        self.document = {
            "release": self.publish(),
            "agent_version": "1.4.0",
            "host": {"snapshot_schedule": "0 */6 * * *", "snapshot_retention": 14, "ingress_mode": "addon"},
            "maintenance_window": {"days": days, "start": "00:00", "duration_minutes": 1440, "time_zone": "UTC"},
            "secrets": {"hcloud_token": "cloud-token", "hcloud_network": "net-1", "s3": s3},
        }
        self.control("POST", "/tokens", {"cluster_id": "c-1", "node_name": "unused"})  # Creates the cluster.
        self.desire()

    def control(self, method, path, body=None):
        response = self.http.request(method, self.portal["lab_url"] + path, json=body, timeout=30)
        assert response.ok, response.text
        return response.json()

    def desire(self, **changes):
        self.document |= changes
        self.generation = self.control("PUT", "/clusters/c-1/desired", self.document)["generation"]

    def publish(self, addons=(), k3s_version="v1.34.0", **image):
        self.releases += 1
        version = f"2026.12.{self.releases}"
        content = write(self.directory / "www" / version, boot_image(version.encode())).read_bytes()
        digest = hashlib.sha256(content).hexdigest()
        artifact = {"arch": "amd64", "url": f"{self.files}/download/{version}", "sha256": digest, "size": len(content)}
        image = artifact | {"entry": f"pbx-{version}-amd64.efi", "image_sha256": digest} | image
        manifest = {
            "version": version,
            "created_at": "2026-12-01T00:00:00Z",
            "floor": 13,
            "template_engine": "minijinja",
            "agent": {"version": "1.4.0", "artifacts": [artifact]},
            "image": {"k3s_version": k3s_version, "artifacts": [image]},
            "addons": [{"requires": [], "conflicts": [], "health": None} | addon for addon in addons],
        }
        self.control("POST", "/releases", manifest)
        return version


class Server(Node):
    def __init__(self, lab, number, image_config, service=Service, ca=None, comes_up=True):
        super().__init__(lab, number, ca)
        root = self.root
        layout = {key: free_port() for key in ("api", "etcd", "peer", "private", "private_peer")} | {
            "pki": str(lab.directory / "pki")
        }
        layout["api"] = service.api_port or layout["api"]
        write(root / "standin.json", json.dumps(layout))
        command = shlex.join(["env", f"PATH={os.environ['PATH']}", sys.executable, k3s.__file__, str(root)])
        write(root / "usr/local/bin/k3s", f'#!/bin/sh\nexec {command} "$@"\n').chmod(0o755)
        write(root / "proc/stat", "btime 1764547200\n")
        write(root / BOOT_ID, "first")
        write(root / "efi/EFI/Linux" / FIRST_ENTRY, "first image")
        write(self.variable("Features"), b"\7\0\0\0\xff" + bytes(7))
        write(self.variable("EntrySelected"), b"\7\0\0\0" + FIRST_ENTRY.encode("utf-16-le"))
        self.k3s = k3s.K3s(root)
        self.kube = self.k3s.kube
        self.service = service(self.k3s, lab.peers)
        lab.callback(self.service.close)
        # k3s serves its own endpoints on the API's port by default.
        image_config = image_config | {"supervisor-port": self.service.supervisor.server_port, "log": "/k3s.log"}
        self.configure(image_config, "10-image")
        write(root / "k3s.log", "")
        self.url, self.invocation = self.service.url, self.service.invocation
        self.running = lab.enter_context(ExitStack())
        self.restart_agent()
        lab.servers.append(self)
        if comes_up:
            until(lambda: self.service.ready and self.report()["document"]["result"] == "applied")

    def variable(self, name):
        return self.root / f"sys/firmware/efi/efivars/Loader{name}-4a67b082-0a4c-41cf-b6c7-440b29bb8c4f"

    def restart_agent(self, **env):
        self.running.close()
        env |= self.agent_environment
        self.agent = self.running.enter_context(
            daemon(self.root / "agent.log", self.lab.agent, "--root", self.root, "run", env=env)
        )

    def stop_agent(self):
        self.running.close()

    def uninstall_agent(self):
        self.stop_agent()
        run(self.lab.agent, "--root", self.root, "uninstall", "--yes")

    def reinstall_agent(self):
        self.restart_agent()

    def agent_log(self):
        return (self.root / "agent.log").read_text()

    def k3s_log(self):
        return (self.root / "k3s.log").read_text()

    def k3s_command(self):
        return [self.root / "usr/local/bin/k3s"]

    def path_for_k3s(self, path):
        return path

    def stop_k3s(self):
        (self.root / UNIT).unlink(missing_ok=True)
        with self.k3s.locked():
            pass

    def launch_k3s(self):
        write(self.root / UNIT, "1")

    def has_started(self):
        return self.service.ready

    def power_off(self):
        self.stop_agent()
        self.stop_k3s()

    def reboot(self):
        self.power_off()
        shutil.rmtree(self.root / "run")
        once = self.variable("EntryOneShot")
        shutil.copy(once if once.exists() else self.variable("EntryDefault"), self.variable("EntrySelected"))
        once.unlink(missing_ok=True)
        write(self.root / BOOT_ID, uuid.uuid4().hex)
        write(self.root / UNIT, "1")
        self.restart_agent()
        until(lambda: self.service.ready)
        self.wait_for_syncs(2)

    def run_agent(self, *arguments):
        return run(self.lab.agent, "--root", self.root, *arguments)

    def kubectl(self, command, kubeconfig=None):
        kubeconfig = kubeconfig or self.root / "admin.yaml"
        return run("kubectl", f"--kubeconfig={kubeconfig}", f"--cache-dir={self.root / 'cache'}", *shlex.split(command))

    def create_pod(self, namespace, name, metadata=None, **spec):
        pods = f"/api/v1/namespaces/{namespace}/pods"
        self.kube.create(pods, name, metadata, spec={"nodeName": self.name, "containers": [{"name": "c", "image": "c"}]} | spec)
        running = {"name": "c", "state": {"running": {"startedAt": "2020-01-01T00:00:00Z"}}}
        self.kube.patch(
            f"{pods}/{name}/status",
            status={"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}], "containerStatuses": [running]},
        )

    def create_available_deployment(self, name):
        self.kubectl(f"-n kube-system create deployment {name} --image=c")
        status = dict.fromkeys(["observedGeneration", "replicas", "readyReplicas", "updatedReplicas", "availableReplicas"], 1)
        self.kube.patch(f"/apis/apps/v1/namespaces/kube-system/deployments/{name}/status", status=status)
