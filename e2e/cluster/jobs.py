"""A real control plane with the Job controller, and a stand-in for the kubelet that runs pods as local processes."""

import json
import os
import subprocess
import threading
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

from kube import Kube, make_pki
from processes import daemon, free_port, until, write

NAMESPACE = "load"
CORE = f"/api/v1/namespaces/{NAMESPACE}"
# The only image that the stand-in can pull.
IMAGE = "loadgen:test"


class Cluster(ExitStack):
    """RBAC and the `restricted` Pod Security level are enforced. `kubeconfig` is that of the namespace's administrator."""

    def __init__(self, directory: Path, loadgen: Path) -> None:
        super().__init__()
        self.directory, self.loadgen = directory, loadgen
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.terminating: set[str] = set()
        pki = directory / "pki"
        make_pki(pki)
        etcd, peer, port = f"http://127.0.0.1:{free_port()}", f"http://127.0.0.1:{free_port()}", free_port()
        self.etcd = etcd
        self.kube = kube = Kube(f"https://127.0.0.1:{port}", pki)
        urls = {"listen-client-urls": etcd, "advertise-client-urls": etcd, "listen-peer-urls": peer}
        self.start("etcd", urls | {"data-dir": directory / "etcd"})
        self.start("kube-apiserver", kube.server_flags(etcd, port))
        until(lambda: kube.request("GET", "/readyz").ok)
        controllers = "job,garbagecollector,ttl-after-finished,serviceaccount,clusterrole-aggregation,resourcequota"
        admin = kube.write_kubeconfig(directory / "admin.json", "test")
        self.start(
            "kube-controller-manager",
            {"kubeconfig": admin, "leader-elect": "false", "secure-port": 0, "controllers": controllers},
        )
        kube.create("/api/v1/namespaces", NAMESPACE, {"labels": {"pod-security.kubernetes.io/enforce": "restricted"}})
        kube.create(f"{CORE}/serviceaccounts", "user")
        kube.create(
            f"/apis/rbac.authorization.k8s.io/v1/namespaces/{NAMESPACE}/rolebindings",
            "user",
            roleRef={"kind": "ClusterRole", "name": "admin"},
            subjects=[{"kind": "ServiceAccount", "name": "user"}],
        )
        until(lambda: kube.get("/apis/rbac.authorization.k8s.io/v1/clusterroles/admin")["rules"])
        self.kubeconfig = self.kubeconfig_of("user")
        closed = threading.Event()
        kubelet = threading.Thread(target=self.kubelet, args=(closed,))
        kubelet.start()
        self.callback(kubelet.join)
        self.callback(closed.set)

    def start(self, program: str, flags: dict[str, Any]) -> None:
        self.enter_context(daemon(self.directory / f"{program}.log", program, *(f"--{k}={v}" for k, v in flags.items())))

    def kubeconfig_of(self, account: str) -> Path:
        token = self.kube.call("POST", f"{CORE}/serviceaccounts/{account}/token", {"spec": {}})["status"]["token"]
        config = json.loads((self.directory / "admin.json").read_text())
        config["users"][0]["user"] = {"token": token}
        config["contexts"][0]["context"]["namespace"] = NAMESPACE
        return write(self.directory / "accounts" / f"{account}-{len(self.processes)}.json", json.dumps(config))

    def kubelet(self, closed: threading.Event) -> None:
        while not closed.wait(0.2):
            with suppress(OSError):
                for pod in self.kube.get(f"{CORE}/pods")["items"]:
                    self.reconcile(pod)
        for process in self.processes.values():
            process.kill()
            process.wait()

    def reconcile(self, pod: Any) -> None:
        name, container = pod["metadata"]["name"], pod["spec"]["containers"][0]
        path, process = f"{CORE}/pods/{name}", self.processes.get(name)
        is_deleted = "deletionTimestamp" in pod["metadata"]

        def report(phase: str, state: dict[str, Any]) -> None:
            status = {"name": container["name"], "image": container["image"], "imageID": "", "restartCount": 0, "ready": False}
            self.kube.patch(f"{path}/status", status={"phase": phase, "containerStatuses": [status | {"state": state}]})

        if process and process.poll() is None:
            if is_deleted and name not in self.terminating:
                self.terminating.add(name)
                process.terminate()
        elif process and pod["status"]["phase"] == "Running":
            code = process.returncode
            report("Failed" if code else "Succeeded", {"terminated": {"exitCode": 128 - code if code < 0 else code}})
        elif is_deleted:
            if pod["status"]["phase"] == "Pending":
                self.kube.patch(f"{path}/status", status={"phase": "Failed"})
            self.kube.delete(path)
        elif "nodeName" not in pod["spec"]:
            self.kube.call("POST", f"{path}/binding", {"metadata": {"name": name}, "target": {"name": "local"}})
        elif container["image"] != IMAGE:
            report("Pending", {"waiting": {"reason": "ImagePullBackOff", "message": f"cannot pull {container['image']}"}})
        elif not process:
            self.run(pod)
            report("Running", {"running": {}})

    def run(self, pod: Any) -> None:
        """The process gets the pod's environment and the permissions of its service account, and nothing else."""
        name, container = pod["metadata"]["name"], pod["spec"]["containers"][0]
        fields = {"metadata.name": name} | {
            f"metadata.{kind}['{key}']": value
            for kind in ("labels", "annotations")
            for key, value in pod["metadata"][kind].items()
        }
        environment = {it["name"]: fields[it["valueFrom"]["fieldRef"]["fieldPath"]] for it in container["env"]}
        environment["KUBECONFIG"] = str(self.kubeconfig_of(pod["spec"]["serviceAccountName"]))
        environment["PATH"] = f"{self.loadgen.parent}:{os.defpath}"
        with write(self.directory / "pods" / f"{name}.log", "").open("ab") as log:
            self.processes[name] = subprocess.Popen(container["command"], env=environment, stdout=log, stderr=log, cwd="/")
