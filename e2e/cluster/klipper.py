"""A stand-in for the pod of a Helm Job. It runs real Helm as klipper-helm does, and serves its log as a kubelet does."""

import base64
import gzip
import json
import os
import ssl
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from kube import NODES, SECRETS, SYSTEM, Kube
from processes import write

PODS = f"/api/v1/{SYSTEM}/pods"
RESTART_SECONDS = 2
# By pod name: when the container last ended, and its log.
_runs: dict[str, tuple[float, str]] = {}


def revisions(kube: Kube, name: str) -> list[dict[str, str]]:
    """The labels of a release's revisions, oldest first."""
    secrets = kube.get(f"{SECRETS}?labelSelector=owner=helm,name={name}")["items"]
    return sorted((it["metadata"]["labels"] for it in secrets), key=lambda it: int(it["version"]))


def delete_pods(kube: Kube, job_name: str) -> None:
    kube.delete(f"{PODS}?labelSelector=batch.kubernetes.io/job-name={job_name}")


def run_pod(kube: Kube, chart: Any, job: Any) -> bool | None:
    """Starts or restarts the Job's container when due. Returns whether the Job succeeded, or None until it has ended."""
    name, uid, spec = job["metadata"]["name"], job["metadata"]["uid"], job["spec"]["template"]["spec"]
    pod_name = f"{name}-{uid[:8]}"
    pod = kube.get(f"{PODS}/{pod_name}")
    if not pod:
        labels = {"batch.kubernetes.io/controller-uid": uid, "batch.kubernetes.io/job-name": name}
        node = kube.get(NODES)["items"][0]["metadata"]["name"]
        kube.create(PODS, pod_name, {"labels": labels}, spec=spec | {"nodeName": node})
        _runs[pod_name] = (time.monotonic(), "")
        return None
    statuses = pod["status"].get("containerStatuses")
    restarts = statuses[0]["restartCount"] + 1 if statuses else 0
    status = [it["status"] for it in revisions(kube, chart["metadata"]["name"])[-1:]]
    if (restarts or status == ["failed"]) and time.monotonic() - _runs[pod_name][0] < RESTART_SECONDS:
        return None
    if restarts > job["spec"]["backoffLimit"]:
        delete_pods(kube, name)
        return False
    with TemporaryDirectory() as home:
        code, log = entry(kube, chart, spec, Path(home))
    _runs[pod_name] = (time.monotonic(), log)
    container = {"name": "helm", "image": "helm", "imageID": "", "ready": False, "restartCount": restarts}
    kube.patch(
        f"{PODS}/{pod_name}/status", status={"containerStatuses": [container | {"state": {"terminated": {"exitCode": code}}}]}
    )
    return None if code else True


def entry(kube: Kube, chart: Any, pod: Any, home: Path) -> tuple[int, str]:
    """The container's exit code and log."""
    name, settings = chart["metadata"]["name"], {it["name"]: it["value"] for it in pod["containers"][0]["env"]}
    kubeconfig = kube.write_kubeconfig(home / "kubeconfig", "test")
    environment = {"PATH": os.environ["PATH"], "HOME": str(home), "KUBECONFIG": str(kubeconfig)}

    def helm(*arguments: object) -> tuple[int, str]:
        command = ["helm", "--namespace=kube-system", *map(str, arguments)]
        done = subprocess.run(
            command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=120
        )
        return done.returncode, f"+ {' '.join(command)}\n{done.stdout}+ exit\n"

    history = revisions(kube, name)
    if "deletionTimestamp" in chart["metadata"]:
        # The script ignores a failure to uninstall.
        return 0, helm("uninstall", name, "--wait")[1]
    sources = [it["secret"] for volume in pod.get("volumes", []) for it in volume["projected"]["sources"]]
    values = [chart["spec"].get("valuesContent", "")]
    values += [kube.secret(source["name"])[item["key"]] for source in sources for item in source["items"]]
    arguments = [
        name,
        write(home / "chart.tgz", base64.b64decode(chart["spec"]["chartContent"])),
        f"--timeout={settings['TIMEOUT']}",
        f"--force-conflicts={settings['FORCE_CONFLICTS']}",
        *(f"--values={write(home / f'{index}.yaml', text)}" for index, text in enumerate(values)),
    ]
    if not history:
        return helm("install", *arguments)
    if history[-1]["status"] == "deployed":
        return helm("upgrade", *arguments)
    mark_failed(kube, history[-1])
    match settings["FAILURE_POLICY"]:
        case "retry":
            return 0, helm("upgrade", *arguments)[1]
        case "reinstall":
            helm("uninstall", name, "--wait")
            return helm("install", *arguments)
        case _:
            return 1, "waiting for operator intervention\n"


def mark_failed(kube: Kube, revision: dict[str, str]) -> None:
    """What the plugin `set-status` does to an interrupted revision."""
    name = f"sh.helm.release.v1.{revision['name']}.v{revision['version']}"
    release = json.loads(gzip.decompress(base64.b64decode(kube.secret(name)["release"])))
    release["info"]["status"] = "failed"
    encoded = base64.b64encode(gzip.compress(json.dumps(release).encode())).decode()
    kube.patch(f"{SECRETS}/{name}", metadata={"labels": {"status": "failed"}}, stringData={"release": encoded})


@contextmanager
def serving_logs(kube: Kube, node: str) -> Iterator[None]:
    """Becomes the node's kubelet endpoint, from which the API server fetches `/containerLogs/NAMESPACE/POD/CONTAINER`."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response_only(200)
            self.end_headers()
            self.wfile.write(_runs[self.path.split("/")[3]][1].encode())

    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(kube.pki / "server.crt", kube.pki / "server.key")
    server.socket = tls.wrap_socket(server.socket, server_side=True)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    kube.patch(f"{NODES}/{node}/status", status={"daemonEndpoints": {"kubeletEndpoint": {"Port": server.server_port}}})
    try:
        yield
    finally:
        server.shutdown()
