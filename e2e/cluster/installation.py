"""Reads one server's files and its etcd, whether real k3s or the stand-in runs there."""

import json
from contextlib import suppress
from pathlib import Path
from typing import Any

import yaml

from processes import run


class Installation:
    def __init__(self, root: Path, client: str) -> None:
        """`client` is etcd's client URL."""
        self.root, self.client = root, client
        self.server = root / "var/lib/rancher/k3s/server"
        self.db = self.server / "db"

    def config(self) -> dict[str, Any]:
        main = self.root / "etc/rancher/k3s/config.yaml"
        merged: dict[str, Any] = {}
        for file in [main, *sorted(main.parent.glob("config.yaml.d/*.yaml"))]:
            for key, value in (yaml.safe_load(file.read_text()) or {}).items():
                name = key.removesuffix("+")
                merged[name] = value if name == key else merged.get(name, []) + value
        return merged

    def etcdctl(self, *arguments: object) -> str:
        """Presents the CA's own certificate, because the bootstrap data has no other."""
        ca = self.server / "tls/etcd/server-ca"
        tls = [f"--cacert={ca}.crt", f"--cert={ca}.crt", f"--key={ca}.key"]
        return run("etcdctl", f"--endpoints={self.client}", *tls, *arguments)

    def has_quorum(self) -> bool:
        with suppress(ChildProcessError):
            self.etcdctl("get", "health", "--command-timeout=2s")
            return True
        return False

    def member_name(self) -> str:
        return (self.db / "etcd/name").read_text()

    def member_list(self) -> Any:
        return json.loads(self.etcdctl("member", "list", "--write-out=json"))["members"]

    def members(self) -> dict[str, str]:
        """Member IDs by name. A member that has never started has an empty name."""
        return {it.get("name", ""): f"{it['ID']:x}" for it in self.member_list()}

    def member_nodes(self) -> list[str]:
        return sorted(name.rpartition("-")[0] for name in self.members())
