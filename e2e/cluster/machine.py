"""A machine for real k3s: systemd, journald, D-Bus and containerd in namespaces, on the bridge of isolate.py.

It has this machine's programs, read-only, and its own /etc, /var and units. As a script, this file is its process 1.
"""

import json
import os
import shutil
import socket
import stat
import subprocess
import sys
import uuid
from contextlib import ExitStack
from pathlib import Path

from isolate import NODE_IP
from namespaces import mount_kernel_files, unshared
from processes import run, until, write

PATH = "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
DEVICES = {"null": 3, "kmsg": 3, "console": 3, "zero": 5, "full": 7, "random": 8, "urandom": 9}


class Machine(ExitStack):
    """Closing it cuts the power."""

    def __init__(self, root: Path, number: int, programs: dict[str, str]) -> None:
        """`programs` has the files of /usr/local/bin, by their names there."""
        super().__init__()
        assert os.environ.get("KUBELET_ISOLATED"), "k3s changes the machine; run the tests under isolate.py"
        self.root, self.number, self.programs = root, number, programs
        self.address = f"{NODE_IP.removesuffix('1')}{10 + number}"
        shutil.copytree(Path(__file__).with_name("machine_files"), root, dirs_exist_ok=True)
        for name in ("ld.so.cache", "os-release"):
            shutil.copy(Path("/etc", name), root / "etc")
        for name in ("sysinit", "basic", "sockets", "shutdown", "network-online"):
            write(root / f"units/{name}.target", "[Unit]\nDefaultDependencies=no\n")
        write(root / "etc/hosts", f"127.0.0.1 localhost\n{self.address} {root.name}\n")
        write(root / "etc/resolv.conf", f"nameserver {NODE_IP}\n")
        write(root / "etc/machine-id", f"{uuid.uuid4().hex}\n")
        for directory in ("var/tmp", "var/log/journal"):
            (root / directory).mkdir(parents=True)
        (root / "var/run").symlink_to("/run")

    def boot(self) -> None:
        link = f"m-{uuid.uuid4().hex[:8]}"
        parent = self.enter_context(
            unshared(link, sys.executable, __file__, str(self.root), self.address, json.dumps(self.programs))
        )
        self.pid = int(until(lambda: run("pgrep", "--parent", parent.pid)))
        peer = f"name eth0 address 02:00:00:00:01:{self.number:02x} netns {self.pid}"
        run("ip", "-batch", "-", stdin=f"link add {link} type veth peer {peer}\nlink set {link} master cni0 up\n")
        until(lambda: Path(f"/proc/{self.pid}/comm").read_text() == "systemd\n")
        until(lambda: self.run("systemctl", "is-active", "dbus"))

    def command(self, *words: object) -> list[str]:
        return ["nsenter", f"--target={self.pid}", "-m", "-n", "-p", "-u", "-i", "env", "-i", f"PATH={PATH}", *map(str, words)]

    def run(self, *words: object) -> str:
        return run(*self.command(*words))

    def journal(self, unit: str, output: str = "cat") -> str:
        """Also works after a power cut."""
        command = ["journalctl", f"--directory={self.root}/var/log/journal", f"--unit={unit}", f"--output={output}", "--all"]
        return subprocess.run(command, capture_output=True, errors="replace").stdout


def mount_files(root: Path, programs: dict[str, str]) -> None:
    def hide(directory: object) -> None:
        run("mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", directory)

    for name, source in programs.items():
        run("mount", "--bind", "-o", "ro", source, write(root / "bin" / name, ""))
    for directory in ("/dev", "/usr/libexec", *Path("/lib/systemd").glob("system*-generators")):
        hide(directory)
    for name, minor in DEVICES.items():
        os.mknod(f"/dev/{name}", stat.S_IFCHR, os.makedev(1, minor))
        os.chmod(f"/dev/{name}", 0o666)
    os.chdir(root)
    for source, target in {"units": "/lib/systemd/system", "bin": "/usr/local/bin", "etc": "/etc", "var": "/var"}.items():
        run("mount", "--rbind", source, target)
    os.chdir("/")
    for directory in ("/tmp", "/root", "/opt"):
        hide(directory)
    run("mount", "-o", "remount,bind,ro", "/")
    run("mount", "--make-rshared", "/")


def init(root: Path, address: str, programs: dict[str, str]) -> None:
    os.setsid()
    socket.sethostname(root.name)
    until(lambda: socket.if_nametoindex("eth0"))
    network = ["link set lo up", "link set eth0 up", f"addr add {address}/24 dev eth0", f"route add default via {NODE_IP}"]
    run("ip", "-batch", "-", stdin="\n".join(network))
    mount_kernel_files()
    mount_files(root, programs)
    systemd = ["/lib/systemd/systemd", "--system", "--unit=multi-user.target"]
    os.execve(
        "/usr/bin/setpriv", ["setpriv", "--bounding-set=-sys_module,-sys_time,-sys_rawio", *systemd], {"container": "lab"}
    )


if __name__ == "__main__":
    assert os.getpid() == 1, "only Machine.boot may run this file"
    init(Path(sys.argv[1]), sys.argv[2], json.loads(sys.argv[3]))
