"""The stand-in for k3s's etcd member controller (pkg/etcd/member_controller.go in k3s). Each call is one reconciliation."""

from k3s import K3s
from kube import NODES

MEMBER, REMOVE, REMOVED = (f"etcd.k3s.cattle.io/{it}" for it in ("node-name", "remove", "removed-node-name"))
FINALIZER = "wrangler.cattle.io/managed-etcd-controller"


def reconcile(k3s: K3s, own: str) -> None:
    def remove(member: str) -> None:
        if member_id := k3s.members().get(member):
            k3s.etcdctl("member", "remove", member_id)

    for node in k3s.kube.get(NODES)["items"]:
        metadata = node["metadata"]
        path, annotations = f"{NODES}/{metadata['name']}", metadata.get("annotations", {})
        if metadata["name"] == own:
            if "finalizers" not in metadata:
                k3s.kube.patch(path, metadata={"finalizers": [FINALIZER]})
        elif "deletionTimestamp" in metadata and FINALIZER in metadata.get("finalizers", []):
            # The mark of a removal stays after a rejoin, and then spares the new member.
            if MEMBER in annotations and REMOVED not in annotations:
                remove(annotations[MEMBER])
            k3s.kube.patch(path, metadata={"finalizers": None, "uid": metadata["uid"]})
        elif REMOVE in annotations and MEMBER in annotations and REMOVED in annotations:
            k3s.kube.patch(path, metadata={"annotations": {REMOVE: None, REMOVED: None}})
        elif annotations.get(REMOVE) == "true" and REMOVED not in annotations:
            remove(annotations[MEMBER])
            k3s.kube.patch(path, metadata={"annotations": {REMOVE: None, MEMBER: None, REMOVED: annotations[MEMBER]}})
