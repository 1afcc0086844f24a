"""A k3s.service whose node is real: kubelet, containerd, scheduler and all controllers. It runs only under isolate.py."""

import hashlib
import io
import json
import os
import re
import shutil
import tarfile
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from isolate import NODE_IP
from kube import NODES, issue_certificate
from processes import daemon, run, until, write
from service import Service

BUSYBOX = "localhost/busybox:1"
CONTAINERD = """
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{image}"
# Without CAP_SYS_RESOURCE, no pod starts otherwise.
restrict_oom_score_adj = true
disable_apparmor = true
cni = {{ bin_dir = "/usr/lib/cni", conf_dir = "{cni}" }}
"""


def import_image(tag: str, program: Path, entrypoint: list[str], files: tuple[str, ...] = ()) -> None:
    archive = Path("/var/lib/image.tar")
    write_image(archive, tag, program, entrypoint, files)
    run("ctr", "--namespace=k8s.io", "images", "import", archive)


def write_image(archive: Path, tag: str, program: Path, entrypoint: list[str], files: tuple[str, ...] = ()) -> None:
    """Writes an image with a program in /bin, its shared libraries and other files of this machine."""
    libraries = re.findall(r"(/\S+) \(0x", run("sh", "-c", 'ldd "$0" || true', program))
    layer = io.BytesIO()
    with tarfile.open(fileobj=layer, mode="w", dereference=True) as tar:
        tar.add(program, f"bin/{program.name}")
        for path in [*libraries, *files]:
            tar.add(path)
    config = {
        "architecture": {"x86_64": "amd64", "aarch64": "arm64"}[os.uname().machine],
        "os": "linux",
        "config": {"Entrypoint": entrypoint, "User": "65532", "Env": ["PATH=/bin"]},
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer.getbuffer()).hexdigest()}"]},
    }
    manifest = [{"Config": "config.json", "RepoTags": [tag], "Layers": ["layer.tar"]}]
    parts = {"config.json": json.dumps(config).encode(), "manifest.json": json.dumps(manifest).encode()}
    with tarfile.open(archive, "w") as tar:
        for name, content in (parts | {"layer.tar": layer.getvalue()}).items():
            entry = tarfile.TarInfo(name)
            entry.size = len(content)
            tar.addfile(entry, io.BytesIO(content))


class RealKubelet(Service):
    # Pods reach the API at its Service address, which needs the Service's port.
    api_port = 443

    def api_flags(self) -> dict[str, Any]:
        pki = self.k3s.kube.pki
        return {
            "bind-address": "0.0.0.0",
            "advertise-address": NODE_IP,
            "service-cluster-ip-range": "10.96.0.0/24",
            "authorization-mode": "Node,RBAC",
            "kubelet-preferred-address-types": "InternalIP",
            "kubelet-client-certificate": pki / "test.crt",
            "kubelet-client-key": pki / "test.key",
        }

    def start_node(self, node: str, processes: ExitStack) -> None:
        assert os.environ.get("KUBELET_ISOLATED"), "a kubelet changes the machine; run the tests under isolate.py"
        root, kube = self.k3s.root, self.k3s.kube

        def start(program: str, *flags: str) -> None:
            processes.enter_context(daemon(root / f"{program}.log", program, *flags))

        common = [
            f"--kubeconfig={kube.write_kubeconfig(root / 'admin.yaml', 'test')}",
            "--leader-elect=false",
            "--secure-port=0",
        ]
        start("kube-scheduler", *common)
        keys = [f"--root-ca-file={kube.pki / 'ca.crt'}", f"--service-account-private-key-file={kube.pki / 'server.key'}"]
        start("kube-controller-manager", *common, *keys)

        addresses = {"type": "host-local", "subnet": "10.244.0.0/24"}
        bridge = {"type": "bridge", "bridge": "cni0", "isDefaultGateway": True, "ipMasq": False, "ipam": addresses}
        cni = write(root / "cni/10.conflist", json.dumps({"cniVersion": "1.0.0", "name": "pods", "plugins": [bridge]}))
        start("containerd", f"--config={write(root / 'containerd.toml', CONTAINERD.format(image=BUSYBOX, cni=cni.parent))}")
        until(lambda: run("ctr", "version"))
        import_image(BUSYBOX, Path(shutil.which("busybox") or "busybox"), ["busybox", "sleep", "2147483647"])

        issue_certificate(kube.pki, "kubelet", f"/O=system:nodes/CN=system:node:{node}")
        config = {
            "apiVersion": "kubelet.config.k8s.io/v1beta1",
            "kind": "KubeletConfiguration",
            "cgroupDriver": "cgroupfs",
            "failSwapOn": False,
            "oomScoreAdj": 0,
            "makeIPTablesUtilChains": False,
            "resolvConf": "",
            "imageGCHighThresholdPercent": 100,
            "evictionHard": {"memory.available": "100Mi"},
            "volumePluginDir": "/var/lib/volume-plugins",
            "authentication": {"x509": {"clientCAFile": str(kube.pki / "ca.crt")}},
        }
        start(
            "kubelet",
            f"--kubeconfig={kube.write_kubeconfig(root / 'kubelet.yaml', 'kubelet')}",
            f"--config={write(root / 'kubelet.json', json.dumps(config))}",
            f"--hostname-override={node}",
            f"--node-ip={NODE_IP}",
        )
        until(lambda: "taints" not in kube.get(f"{NODES}/{node}")["spec"])
        until(lambda: kube.get("/api/v1/namespaces/default/serviceaccounts/default"))

    def reconcile_node(self, node: str) -> None:
        """The real components need no help."""
