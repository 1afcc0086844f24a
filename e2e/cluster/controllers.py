"""Stand-ins for the kubelet and for k3s's etcd member and Helm controllers. Each call is one reconciliation."""

from datetime import UTC, datetime
from typing import Any

from k3s import K3s
from kube import CHARTS, JOBS, LEASES, NODES, SECRETS, Kube

ETCD = "etcd.k3s.cattle.io"
BOOT_ID = "proc/sys/kernel/random/boot_id"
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


def helm(kube: Kube) -> None:
    """Runs a Job for each generation of a chart. Version `broken` fails its revision; version `missing` exhausts its Job."""
    for chart in kube.get(CHARTS)["items"]:
        metadata, version = chart["metadata"], chart["spec"].get("version")
        name, generation = metadata["name"], str(metadata["generation"])
        job, releases = f"helm-install-{name}", f"{SECRETS}?labelSelector=owner=helm,name={name}"
        if "deletionTimestamp" in metadata:
            kube.delete(releases)
            kube.delete(f"{JOBS}/{job}")
            kube.patch(f"{CHARTS}/{name}", metadata={"finalizers": None})
            continue
        if kube.get(f"{JOBS}/{job}").get("metadata", {}).get("labels", {}).get("generation") == generation:
            continue
        claim = {
            "finalizers": ["wrangler.cattle.io/on-helm-chart-remove"],
            "annotations": {"helmcharts.cattle.io/managed-by": "helm-controller"},
        }
        kube.patch(f"{CHARTS}/{name}?fieldManager=k3s", metadata=claim)
        kube.patch(f"{CHARTS}/{name}/status?fieldManager=k3s", status={"jobName": job})
        kube.delete(f"{JOBS}/{job}")
        pod = {"spec": {"restartPolicy": "OnFailure", "containers": [{"name": "helm", "image": "helm"}]}}
        kube.create(
            JOBS, job, {"labels": {"generation": generation, "helmcharts.helm.cattle.io/chart": name}}, spec={"template": pod}
        )
        status: dict[str, Any] = {"startTime": LONG_AGO}
        conditions = ["FailureTarget", "Failed"]
        if version != "missing":
            revision = str(len(kube.get(releases)["items"]) + 1)
            labels = {
                "owner": "helm",
                "name": name,
                "version": revision,
                "status": "failed" if version == "broken" else "deployed",
            }
            kube.create(SECRETS, f"sh.helm.release.v1.{name}.v{revision}", {"labels": labels})
            conditions, status["completionTime"] = ["SuccessCriteriaMet", "Complete"], LONG_AGO
        status["conditions"] = [{"type": kind, "status": "True", "lastTransitionTime": now()} for kind in conditions]
        kube.patch(f"{JOBS}/{job}/status", status=status)
