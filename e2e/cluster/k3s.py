"""The command line of the k3s stand-in: snapshots and resets of a real etcd.

Usage: k3s.py ROOT ARGUMENTS. It rejects what k3s rejects, at the same point: a wrong token, for example, is noticed only after
the datastore has been replaced (pkg/cli/server/server.go, pkg/etcd and pkg/cluster/storage.go in k3s).
"""

import base64
import fcntl
import hashlib
import ipaddress
import json
import socket
import ssl
import sys
import tempfile
import time
import uuid
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Any

import urllib3
import yaml
from minio import Minio, S3Error

import bootstrap
from installation import Installation
from kube import Kube, issue_certificate
from processes import daemon, run, until, write


class K3s(Installation):
    """One server's files and etcd member. `standin.json` holds its ports."""

    def __init__(self, root: Path) -> None:
        self.layout = json.loads((root / "standin.json").read_text())
        super().__init__(root, f"https://127.0.0.1:{self.layout['etcd']}")
        self.peer = f"http://127.0.0.1:{self.layout['peer']}"
        self.kube = Kube(f"https://127.0.0.1:{self.layout['api']}", Path(self.layout["pki"]))

    def bootstrap_key(self) -> str:
        return bootstrap.etcd_key(self.config()["token"])

    def shared_files(self) -> bootstrap.Files:
        return bootstrap.Files(self.server, self.config().get("secrets-encryption", False))

    def stored_bootstrap(self, token: str, etcdctl: Callable[..., str] | None = None) -> bytes | None:
        """None in a new cluster."""
        match (etcdctl or self.etcdctl)("get", "--prefix", "/bootstrap/").split():
            case []:
                return None
            case [key, value] if key == bootstrap.etcd_key(token):
                return bootstrap.decrypt(token, value)
        raise PermissionError("bootstrap data already found and encrypted with different token")

    def bootstrap_on_disk(self, token: str) -> bytes | None:
        """Reads a copy of the stopped datastore, which needs no quorum."""
        with tempfile.TemporaryDirectory() as directory:
            try:
                self.unpack(self.db / "etcd/member/snap/db", Path(directory, "etcd"), "copy", "--skip-hash-check")
            except ChildProcessError as error:
                raise OSError("failed to create temporary datastore client: panic: failed to open database") from error
            return self.bootstrap_in(Path(directory, "etcd"), "copy", token)

    def unpack(self, snapshot: Path, directory: Path, name: str, *flags: str) -> None:
        member = [f"--name={name}", f"--initial-advertise-peer-urls={self.peer}", f"--initial-cluster={name}={self.peer}"]
        run("etcdctl", "snapshot", "restore", snapshot, f"--data-dir={directory}", *member, *flags)

    def bootstrap_in(self, directory: Path, name: str, token: str) -> bytes | None:
        """Runs a single member where no other server can reach it."""
        client, peer = (f"http://127.0.0.1:{self.layout[key]}" for key in ("private", "private_peer"))
        urls = [f"--listen-client-urls={client}", f"--advertise-client-urls={self.client}", f"--listen-peer-urls={peer}"]
        flags = [f"--name={name}", f"--data-dir={directory}", "--heartbeat-interval=10", "--election-timeout=100"]
        etcdctl = partial(run, "etcdctl", f"--endpoints={client}")
        with daemon(self.root / "etcd.log", "etcd", *urls, *flags):
            until(lambda: socket.create_connection(("127.0.0.1", self.layout["private"])), pause=0.05).close()
            until(lambda: etcdctl("member", "list"))
            return self.stored_bootstrap(token, etcdctl)

    def write_passwords(self, config: dict[str, Any]) -> None:
        """`future-token` stands for a setting of a later release that the agent cannot know."""
        users = {"node": "agent-token", "server": "token", "future": "future-token"}
        self.shared_files().set_passwords({user: config[key] for user, key in users.items() if key in config})

    def log(self, level: str, message: str) -> None:
        with (self.root / self.config()["log"].lstrip("/")).open("a") as log:
            print(f'time="{datetime.now(UTC).isoformat(timespec="seconds")}" level={level} msg={json.dumps(message)}', file=log)

    def pod_ranges(self, config: dict[str, Any]) -> ipaddress.IPv4Network:
        return ipaddress.IPv4Network(config.get("cluster-cidr", "10.42.0.0/16"))

    def store_bootstrap(self, token: str) -> None:
        """k3s does this when it creates a cluster and when it rotates a key or the token, but not at later starts."""
        self.etcdctl("put", bootstrap.etcd_key(token), bootstrap.encrypt(token, self.shared_files().read()))

    def rotate_token(self, token: str) -> None:
        """The old key stays in etcd's history, and the old token in the configuration."""
        self.write_passwords(self.config() | {"token": token})
        self.store_bootstrap(token)
        self.etcdctl("del", self.bootstrap_key())
        self.write_token(token)

    def token_prefix(self) -> str:
        return f"K10{hashlib.sha256((self.kube.pki / 'ca.crt').read_bytes()).hexdigest()}::"

    def write_token(self, token: str) -> None:
        write(self.server / "token", f"{self.token_prefix()}server:{bootstrap.password(token)}\n")

    def new_member_name(self) -> str:
        return f"{self.config().get('node-name', 'hostname')}-{uuid.uuid4().hex[:8]}"

    @contextmanager
    def locked(self) -> Iterator[None]:
        """Waits for the previous k3s to end, as `systemctl stop` would have."""
        with (self.root / "k3s.lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            yield

    def etcd_tls(self) -> dict[str, str]:
        """A certificate from the cluster's current etcd CA, for etcd and for the API server."""
        ca = {it: (self.server / f"tls/etcd/server-{it}").read_bytes() for it in ("ca.crt", "ca.key")}
        pki = self.root / "etcd-tls" / hashlib.sha256(ca["ca.crt"]).hexdigest()
        if not (pki / "etcd.crt").exists():
            for name, content in ca.items():
                write(pki / name, content)
            issue_certificate(pki, "etcd", "/CN=etcd-server")
        return {"trusted-ca-file": f"{pki}/ca.crt", "cert-file": f"{pki}/etcd.crt", "key-file": f"{pki}/etcd.key"}

    def write_etcd_config(self, cluster: str | None = None) -> Path:
        """`cluster` lists the members of the cluster to join."""
        name = self.member_name()
        config = {
            "name": name,
            "data-dir": str(self.db / "etcd"),
            **dict.fromkeys(["listen-client-urls", "advertise-client-urls"], self.client),
            **dict.fromkeys(["listen-peer-urls", "initial-advertise-peer-urls"], self.peer),
            "initial-cluster": cluster or f"{name}={self.peer}",
            "initial-cluster-state": "existing" if cluster else "new",
            "client-transport-security": {"client-cert-auth": True, **self.etcd_tls()},
            # The default since etcd 3.5.
            "pre-vote": True,
        }
        return write(self.db / "etcd/config", yaml.safe_dump(config))

    def check_tombstone(self, config: dict[str, Any]) -> None:
        """A removed member joins again if it has a `server`."""
        if (self.db / "etcd/tombstone").exists():
            if not config.get("server"):
                raise OSError("tombstone file has been detected but --server is empty")
            (self.db / "etcd").rename(self.db / f"etcd-backup-{int(time.time())}")

    def critical_settings(self, config: dict[str, Any]) -> dict[str, Any]:
        """What a joining server must share with its cluster. The agent cannot know `future-setting`."""
        pods = self.pod_ranges(config)
        return {
            "ClusterIPRanges": [{"IP": str(pods.network_address), "Mask": base64.b64encode(pods.netmask.packed).decode()}],
            "DisableNPC": config.get("disable-network-policy", False),
            "FlannelBackend": config.get("flannel-backend", "vxlan"),
            "Future": config.get("future-setting", False),
            "EncryptSecrets": config.get("secrets-encryption", False),
            "DisableServiceLB": "servicelb" in config.get("disable", []),
        }

    def save(self, base: str = "etcd-snapshot", at: int | None = None) -> Path:
        """Takes a snapshot, by default a scheduled one. A failed upload is only logged.

        The bucket's retention is that of releases from mid-2025: 5 unless the Secret sets it. It counts the snapshots of all
        servers by the prefix of their names, on-demand ones too.
        """
        s3 = self.kube.secret(self.config()["etcd-s3-config-secret"])
        if "/" in s3["etcd-s3-endpoint"]:
            sys.exit("failed to initialize S3 client: Endpoint url cannot have fully qualified paths.")
        # A configured CA replaces the system's.
        trust = ssl.create_default_context(cadata=s3.get("etcd-s3-endpoint-ca"))
        client = Minio(
            s3["etcd-s3-endpoint"],
            s3["etcd-s3-access-key"],
            s3["etcd-s3-secret-key"],
            region=s3["etcd-s3-region"],
            secure=s3.get("etcd-s3-insecure") != "true",
            http_client=urllib3.PoolManager(ssl_context=trust, retries=False),
        )
        (directory := self.db / "snapshots").mkdir(exist_ok=True)
        if own := self.config().get("etcd-snapshot-dir"):
            directory = self.root / own.lstrip("/")
            if not directory.is_dir():
                self.log("error", f"etcd-snapshot error ID 01234: stat {own}: no such file or directory")
                sys.exit('level=fatal msg="Error: see server log for details: etcd-snapshot error ID 01234"')
        file = directory / f"{base}-{self.config()['node-name']}-{at or int(time.time())}"
        self.etcdctl("snapshot", "save", file)
        print(saved := f'level=info msg="Snapshot {file.name} saved."', file=sys.stderr)
        bucket, folder = s3["etcd-s3-bucket"], s3["etcd-s3-folder"]
        try:
            client.fput_object(bucket, f"{folder}/{file.name}", str(file))
        except (S3Error, urllib3.exceptions.HTTPError) as error:
            reason = error.message if isinstance(error, S3Error) else error
            self.log("error", f"Error received during snapshot upload to S3: {reason}")
            return file
        print(saved, file=sys.stderr)
        if retention := int(s3.get("etcd-s3-retention", 5)):
            keys = [str(it.object_name) for it in client.list_objects(bucket, f"{folder}/{base}")]
            for key in sorted(keys, key=lambda it: int(it.rsplit("-", 1)[1]))[:-retention]:
                client.remove_object(bucket, key)
        return file

    def reset(self, flags: list[str]) -> None:
        config = self.config() | dict(flag.removeprefix("--").split("=", 1) for flag in flags)
        snapshot = Path(config["cluster-reset-restore-path"])
        if config.get("server"):
            sys.exit("cannot perform cluster-reset while server URL is set")
        if config["etcd-s3"] != "false":
            sys.exit("cannot use S3 config secret when restoring snapshot")
        if not snapshot.is_file() or snapshot.suffix == ".zip":
            sys.exit("snapshot path does not exist")
        with self.locked():
            self.check_tombstone(config)
            (self.db / "etcd").mkdir(parents=True, exist_ok=True)
            # A real reset takes several seconds, so two of them never choose the same name.
            while (old := self.db / f"etcd-old-{int(time.time())}").exists():
                time.sleep(0.1)
            (self.db / "etcd").rename(old)
            self.unpack(snapshot, self.db / "etcd", name := self.new_member_name())
            write(self.db / "etcd/name", name)
            write(self.db / "reset-flag", "")
            self.shared_files().write(self.bootstrap_in(self.db / "etcd", name, config["token"]) or b"{}")
            self.write_etcd_config()
            self.write_passwords(config)
        print("Managed etcd cluster membership has been reset, restart without --cluster-reset flag now", file=sys.stderr)


if __name__ == "__main__":
    k3s = K3s(Path(sys.argv[1]))
    match sys.argv[2:]:
        case ["etcd-snapshot", "save", "--name", base]:
            if bootstrap.etcd_key((k3s.server / "token").read_text()) != k3s.bootstrap_key():
                sys.exit('level=fatal msg="Error: see server log for details: not authorized"')
            k3s.save(base)
        case ["kubectl", *arguments]:
            flags = [f"--kubeconfig={k3s.root}/etc/rancher/k3s/k3s.yaml", f"--cache-dir={k3s.root}/cache"]
            print(run("kubectl", *flags, *arguments))
        case ["token", "rotate", flag]:
            k3s.rotate_token(flag.removeprefix("--new-token="))
        case ["secrets-encrypt", "rotate-keys"]:
            if (k3s.server / bootstrap.KEY_STATE).read_text() != k3s.shared_files().key_state():
                sys.exit('level=fatal msg="Error: see server log for details: secret-encrypt error ID 01234"')
            k3s.store_bootstrap(k3s.config()["token"])
        case ["server", "--cluster-reset", *flags]:
            try:
                k3s.reset(flags)
            except OSError as error:
                sys.exit(f"level=fatal msg={json.dumps(f'Error: {error}')}")
        case other:
            sys.exit(f"the stand-in does not implement {other}")
