"""Stand-ins for the kubelet and for k3s's etcd member and Helm controllers. Each call is one reconciliation."""

import base64
import gzip
import hashlib
import json
import time
from datetime import UTC, datetime
from typing import Any

from k3s import K3s
from kube import CHARTS, JOBS, LEASES, NODES, SECRETS, Kube

ETCD = "etcd.k3s.cattle.io"
BOOT_ID = "proc/sys/kernel/random/boot_id"
CONFIG_HASH = "helmcharts.helm.cattle.io/configHash"
LONG_AGO = "2020-01-01T00:00:00Z"


def now() -> str:
    return datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")


def register_node(k3s: K3s, name: str) -> None:
    kube = k3s.kube
    for collection in (NODES, LEASES.format("kube-node-lease")):
        if not kube.get(f"{collection}/{name}"):
            kube.create(collection, name, {"labels": {"kubernetes.io/hostname": name}})
    labels = {"node-role.kubernetes.io/control-plane": "true"}
    kube.patch(
        f"{NODES}/{name}", metadata={"labels": labels, "annotations": {f"{ETCD}/node-name": (k3s.db / "name").read_text()}}
    )
    status = {
        "conditions": [{"type": "Ready", "status": "True"}],
        "addresses": [{"type": "InternalIP", "address": "127.0.0.1"}],
        "nodeInfo": {"bootID": (k3s.root / BOOT_ID).read_text(), "kubeletVersion": kube.get("/version")["gitVersion"]},
    }
    kube.patch(f"{NODES}/{name}/status", status=status)


def kubelet(kube: Kube, name: str) -> None:
    kube.patch(f"{LEASES.format('kube-node-lease')}/{name}", spec={"renewTime": now()})
    for pod in kube.get("/api/v1/pods")["items"]:
        if "deletionTimestamp" in pod["metadata"]:
            kube.delete("/api/v1/namespaces/{namespace}/pods/{name}".format(**pod["metadata"]))


def remove_members(k3s: K3s, own: str) -> None:
    for node in k3s.kube.get(NODES)["items"]:
        name, annotations = node["metadata"]["name"], node["metadata"].get("annotations", {})
        if name != own and annotations.get(f"{ETCD}/remove") == "true" and f"{ETCD}/removed-node-name" not in annotations:
            member = annotations[f"{ETCD}/node-name"]
            if member_id := k3s.members().get(member):
                k3s.etcdctl("member", "remove", member_id)
            done = {f"{ETCD}/remove": None, f"{ETCD}/node-name": None, f"{ETCD}/removed-node-name": member}
            k3s.kube.patch(f"{NODES}/{name}", metadata={"annotations": done})


def define_helm(kube: Kube) -> None:
    """The fields that the tests use, with helm-controller's defaults."""
    text, anything = {"type": "string"}, {"x-kubernetes-preserve-unknown-fields": True}
    policy = {"type": "string", "enum": ["abort", "reinstall", "retry"], "default": "reinstall"}
    config: dict[str, Any] = {"valuesContent": text, "valuesSecrets": anything, "failurePolicy": policy}
    chart = config | dict.fromkeys(["chart", "version", "targetNamespace", "timeout"], text)
    chart |= {"set": anything, "backOffLimit": {"type": "integer"}, "driver": {"type": "string", "default": "secret"}}
    kube.define("helm.cattle.io", "v1", "HelmChart", chart)
    kube.define("helm.cattle.io", "v1", "HelmChartConfig", config)


def revisions(kube: Kube, name: str) -> list[dict[str, str]]:
    """The labels of a release's revisions, oldest first."""
    secrets = kube.get(f"{SECRETS}?labelSelector=owner=helm,name={name}")["items"]
    return sorted((it["metadata"]["labels"] for it in secrets), key=lambda it: int(it["version"]))


def helm(kube: Kube) -> None:
    """As helm-controller does, replaces a Job when the chart changes, or when it completes without a deployed release."""
    for chart in kube.get(CHARTS)["items"]:
        name, is_deleting = chart["metadata"]["name"], "deletionTimestamp" in chart["metadata"]
        config = hashlib.sha256(json.dumps(chart["spec"]).encode()).hexdigest()[:63]
        job_name = f"helm-{'delete' if is_deleting else 'install'}-{name}"
        job = kube.get(f"{JOBS}/{job_name}")
        if job and job["spec"]["template"]["metadata"]["annotations"][CONFIG_HASH] == config:
            if not job["status"].get("conditions"):
                run_helm_job(kube, chart, job)
                continue
            if "completionTime" not in job["status"]:
                continue
            if is_deleting:
                kube.delete(f"{JOBS}/{job_name}")
                kube.patch(f"{CHARTS}/{name}", metadata={"finalizers": None})
                continue
            if [it["status"] for it in revisions(kube, name)[-1:]] == ["deployed"]:
                continue
        claim = {
            "finalizers": ["wrangler.cattle.io/on-helm-chart-remove"],
            "annotations": {"helmcharts.cattle.io/managed-by": "helm-controller"},
        }
        kube.patch(f"{CHARTS}/{name}?fieldManager=k3s", metadata=claim)
        kube.patch(f"{CHARTS}/{name}/status?fieldManager=k3s", status={"jobName": job_name})
        for old in {job_name, f"helm-install-{name}"}:
            kube.delete(f"{JOBS}/{old}")
        pod = {
            "metadata": {"annotations": {CONFIG_HASH: config}},
            "spec": {"restartPolicy": "OnFailure", "containers": [{"name": "helm", "image": "helm"}]},
        }
        kube.create(JOBS, job_name, {"labels": {"helmcharts.helm.cattle.io/chart": name}}, spec={"template": pod})
        kube.patch(f"{JOBS}/{job_name}/status", status={"startTime": LONG_AGO, "active": 1})


def run_helm_job(kube: Kube, chart: Any, job: Any) -> None:
    """The Job controller and klipper-helm. The chart's version decides what happens:

    `broken` fails a revision after two seconds, and exits 0 as the policy `retry` does. `missing` exhausts the Job without a
    revision. `hanging` has been upgrading for years. `permanent` exhausts the uninstall Job.
    """
    name, version = chart["metadata"]["name"], chart["spec"].get("version")
    path, history = f"{JOBS}/{job['metadata']['name']}/status", revisions(kube, name)

    def finish(*conditions: str, **status: str) -> None:
        message = "Job has reached the specified backoff limit" if "Failed" in conditions else ""
        listed = [{"type": it, "status": "True", "message": message, "lastTransitionTime": now()} for it in conditions]
        kube.patch(path, status={"active": 0, "conditions": listed, **status})

    def add_revision(status: str, description: str, at: float) -> None:
        number = str(len(history) + 1)
        labels = {"owner": "helm", "name": name, "version": number, "status": status, "modifiedAt": str(int(at))}
        release = gzip.compress(json.dumps({"name": name, "info": {"description": description, "status": status}}).encode())
        content = {"release": base64.b64encode(release).decode()}
        kube.create(SECRETS, f"sh.helm.release.v1.{name}.v{number}", {"labels": labels}, stringData=content)

    if job["spec"]["suspend"]:
        kube.patch(path, status={"active": 0})
        return
    if version == ("permanent" if "deletionTimestamp" in chart["metadata"] else "missing"):
        finish("FailureTarget", "Failed")
        return
    if "deletionTimestamp" in chart["metadata"]:
        kube.delete(f"{SECRETS}?labelSelector=owner=helm,name={name}")
    elif version == "hanging":
        if history[-1]["status"] != "pending-upgrade":
            add_revision("pending-upgrade", "Preparing upgrade", datetime.fromisoformat(LONG_AGO).timestamp())
        return
    elif version == "broken":
        if time.time() - datetime.fromisoformat(job["metadata"]["creationTimestamp"]).timestamp() < 2:
            return
        add_revision("failed", f'Upgrade "{name}" failed: pre-upgrade hooks failed', time.time())
    else:
        add_revision("deployed", "Upgrade complete", time.time())
    finish("SuccessCriteriaMet", "Complete", completionTime=LONG_AGO)
