"""Stand-ins for the kubelet, for leader election and for k3s's Helm controller. Each call is one reconciliation."""

import base64
import gzip
import hashlib
import json
import re
import time
from datetime import UTC, datetime
from typing import Any

from k3s import K3s
from klipper import delete_pods, revisions, run_pod
from kube import CHARTS, JOBS, LEASES, NODES, SECRETS, Kube
from members import MEMBER

BOOT_ID = "proc/sys/kernel/random/boot_id"
CONFIG_HASH = "helmcharts.helm.cattle.io/configHash"
MANAGED_BY = "helmcharts.cattle.io/managed-by"
LONG_AGO = "2020-01-01T00:00:00Z"


def now() -> str:
    return datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")


def register_node(k3s: K3s, name: str) -> None:
    kube = k3s.kube
    for collection in (NODES, LEASES.format("kube-node-lease")):
        if not kube.get(f"{collection}/{name}"):
            kube.create(collection, name, {"labels": {"kubernetes.io/hostname": name}})
    labels = {f"node-role.kubernetes.io/{role}": "true" for role in ("control-plane", "etcd")}
    if not kube.get(f"{NODES}/{name}")["spec"].get("podCIDRs"):
        pods = str(next(k3s.pod_ranges(k3s.config()).subnets(new_prefix=24)))
        kube.patch(f"{NODES}/{name}", spec={"podCIDR": pods, "podCIDRs": [pods]})
    kube.patch(f"{NODES}/{name}", metadata={"labels": labels, "annotations": {MEMBER: k3s.member_name()}})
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
            # A new pod may have taken the name since the listing. A failed deletion is repeated in the next round.
            options = {"gracePeriodSeconds": 0, "preconditions": {"uid": pod["metadata"]["uid"]}}
            kube.request("DELETE", "/api/v1/namespaces/{namespace}/pods/{name}".format(**pod["metadata"]), options)


def elect(kube: Kube, component: str, identity: str) -> None:
    """The holder renews a component's Lease every second, and another process takes it after three. k3s needs 2 s and 15 s."""
    leases = LEASES.format("kube-system")
    lease = kube.get(f"{leases}/{component}") or kube.create(leases, component, spec={"leaseDurationSeconds": 15})
    age = time.time() - datetime.fromisoformat(lease["spec"].get("renewTime", LONG_AGO)).timestamp()
    is_holder = lease["spec"].get("holderIdentity") == identity
    if age > (1 if is_holder else 3):
        acquired = {} if is_holder else {"holderIdentity": identity, "acquireTime": now()}
        kube.patch(f"{leases}/{component}", spec=acquired | {"renewTime": now()})


def define_helm(kube: Kube, is_old: bool = False) -> None:
    """The fields that the tests use, with helm-controller's defaults. `retry` and `forceConflicts` came in the same release."""
    text, anything = {"type": "string"}, {"x-kubernetes-preserve-unknown-fields": True}
    policy = {"type": "string", "enum": ["abort", "reinstall", *([] if is_old else ["retry"])], "default": "reinstall"}
    config: dict[str, Any] = {"valuesContent": text, "valuesSecrets": anything, "failurePolicy": policy}
    config |= {} if is_old else {"forceConflicts": {"type": "boolean"}}
    chart = config | dict.fromkeys(["chart", "chartContent", "version", "targetNamespace", "timeout"], text)
    chart |= {"set": anything, "backOffLimit": {"type": "integer"}, "driver": {"type": "string", "default": "secret"}}
    chart |= {"createNamespace": {"type": "boolean"}}
    kube.define("helm.cattle.io", "v1", "HelmChart", chart)
    kube.define("helm.cattle.io", "v1", "HelmChartConfig", config)


def go_duration(text: str) -> str:
    seconds = sum(int(count) * {"h": 3600, "m": 60, "s": 1}[unit] for count, unit in re.findall(r"(\d+)([hms])", text))
    return f"{seconds // 3600}h{seconds // 60 % 60}m{seconds % 60}s".removeprefix("0h").removeprefix("0m")


def claim(kube: Kube, chart: Any) -> None:
    """helm-controller writes the whole chart back from its Go type, which drops empty fields and reformats the timeout."""
    spec = {key: None for key, value in chart["spec"].items() if not value and key != "backOffLimit"}
    timeout = {"timeout": go_duration(chart["spec"]["timeout"])} if "timeout" in chart["spec"] else {}
    metadata = {
        "resourceVersion": chart["metadata"]["resourceVersion"],
        "finalizers": ["wrangler.cattle.io/on-helm-chart-remove"],
        "annotations": {MANAGED_BY: "helm-controller"},
    }
    kube.patch(f"{CHARTS}/{chart['metadata']['name']}?fieldManager=k3s", metadata=metadata, spec=spec | timeout)


def pod_template(kube: Kube, chart: Any) -> Any:
    """Its hash covers the chart, its HelmChartConfig, and those Secrets of `valuesSecrets` that exist."""
    config = kube.get(f"{CHARTS[:-1]}configs/{chart['metadata']['name']}").get("spec", {})
    spec = chart["spec"] | config
    secrets = [] if "deletionTimestamp" in chart["metadata"] else spec.get("valuesSecrets", [])
    inputs = [chart["spec"], config, [kube.get(f"{SECRETS}/{it['name']}").get("data") for it in secrets]]
    settings = {
        "TIMEOUT": go_duration(spec.get("timeout", "5m")),
        "FAILURE_POLICY": spec["failurePolicy"],
        "FORCE_CONFLICTS": json.dumps(spec.get("forceConflicts", False)),
    }
    sources = [{"secret": {"name": it["name"], "items": [{"key": key, "path": key} for key in it["keys"]]}} for it in secrets]
    container = {"name": "helm", "image": "helm", "env": [{"name": key, "value": value} for key, value in settings.items()]}
    return {
        "metadata": {"annotations": {CONFIG_HASH: hashlib.sha256(json.dumps(inputs).encode()).hexdigest()[:63]}},
        "spec": {
            "restartPolicy": "OnFailure",
            "containers": [container],
            "volumes": [{"name": "values", "projected": {"sources": sources}}] if sources else [],
        },
    }


def helm(kube: Kube) -> None:
    """As helm-controller does, replaces a Job when the chart changes, or when it completes without a deployed release."""
    for chart in kube.get(CHARTS)["items"]:
        name, is_deleting = chart["metadata"]["name"], "deletionTimestamp" in chart["metadata"]
        if not is_deleting and MANAGED_BY not in chart["metadata"].get("annotations", {}):
            claim(kube, chart)
            continue
        template = pod_template(kube, chart)
        job_name = f"helm-{'delete' if is_deleting else 'install'}-{name}"
        job = kube.get(f"{JOBS}/{job_name}")
        if job and job["spec"]["template"]["metadata"]["annotations"] == template["metadata"]["annotations"]:
            # A Job is created suspended, and resumed only once.
            if job["metadata"]["generation"] == 1:
                kube.patch(f"{JOBS}/{job_name}", spec={"suspend": False})
                kube.patch(f"{JOBS}/{job_name}/status", status={"startTime": LONG_AGO, "active": 1})
                continue
            if not job["status"].get("conditions"):
                run_helm_job(kube, chart, job)
                continue
            if "completionTime" not in job["status"]:
                continue
            # A complete uninstall Job is enough, even if the release remains.
            if is_deleting:
                kube.delete(f"{JOBS}/{job_name}")
                delete_pods(kube, job_name)
                kube.patch(f"{CHARTS}/{name}", metadata={"finalizers": None})
                continue
            if [it["status"] for it in revisions(kube, name)[-1:]] == ["deployed"]:
                continue
        kube.patch(f"{CHARTS}/{name}/status?fieldManager=k3s", status={"jobName": job_name})
        for old in {job_name, f"helm-install-{name}"}:
            kube.delete(f"{JOBS}/{old}")
            delete_pods(kube, old)
        spec = {"template": template, "suspend": True, "backoffLimit": chart["spec"].get("backOffLimit", 1000)}
        kube.create(JOBS, job_name, {"labels": {"helmcharts.helm.cattle.io/chart": name}}, spec=spec)


def run_helm_job(kube: Kube, chart: Any, job: Any) -> None:
    """The Job controller and klipper-helm. Real Helm runs a chart with `chartContent`. For any other, its version decides:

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
        delete_pods(kube, job["metadata"]["name"])
        return
    if "chartContent" in chart["spec"]:
        match run_pod(kube, chart, job):
            case True:
                finish("SuccessCriteriaMet", "Complete", completionTime=LONG_AGO)
            case False:
                finish("FailureTarget", "Failed")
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
