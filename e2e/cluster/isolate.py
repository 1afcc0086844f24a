"""Runs a command where a real kubelet cannot affect the machine: in namespaces and cgroups of its own.

Usage: isolate.py COMMAND. It needs root. The network has no route to the outside. When the command ends, so do
all processes, mounts and devices that it created. The command cannot see the machine's /run, /var/lib and /var/log.
Its /tmp is temporary too, apart from the directories that it refers to. Give pytest a `--basetemp` elsewhere to keep the logs.
"""

import os
import re
import signal
import subprocess
import sys
import tempfile
from contextlib import suppress
from pathlib import Path

from namespaces import mount_kernel_files, unshared
from processes import run, write

NODE_IP, SERVICE_IP = "10.244.0.1", "10.96.0.1"
SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


def outside(command: list[str]) -> int:
    if os.geteuid():
        sys.exit("these tests need root")
    # A signal is only recorded, so that none can interrupt the cleanup.
    received: list[int] = []
    for number in SIGNALS:
        signal.signal(number, lambda number, _: received.append(number))
    with (
        tempfile.TemporaryDirectory(prefix="kubelet-") as scratch,
        unshared(Path(scratch).name, sys.executable, __file__, scratch, *command) as child,
    ):
        while not received:
            with suppress(subprocess.TimeoutExpired):
                return child.wait(0.2)
    return 128 + received[0]


def inside(scratch: Path, command: list[str]) -> int:
    mount_kernel_files()
    references = ":".join([os.getcwd(), __file__, sys.base_prefix, *os.environ.values(), *command])
    for used in filter(os.path.exists, set(re.findall("/tmp/[^/:]+", references))):
        target = scratch / used[1:]
        run("mount", "--rbind", "-o", "X-mount.mkdir", used, target if os.path.isdir(used) else write(target, ""))
    for directory in ("var/lib", "var/log", "tmp"):
        (scratch / directory).mkdir(parents=True, exist_ok=True)
        run("mount", "--rbind", scratch / directory, f"/{directory}")
    # unshare has made all mounts private, so they are now shared only within this namespace.
    run("mount", "--make-rshared", "/")

    # The API's Service address is local, so kube-proxy is not needed. Without a MAC address of its own, the bridge borrows
    # a pod's, and the other pods lose the API when that pod ends.
    network = f"""link set lo up
        addr add {SERVICE_IP}/32 dev lo
        link add cni0 address 02:00:00:00:00:01 type bridge
        addr add {NODE_IP}/24 dev cni0
        link set cni0 up
    """
    run("ip", "-batch", "-", stdin=network)

    # This is process 1, which must reap the orphans that containerd leaves.
    child = subprocess.Popen(command, env=os.environ | {"KUBELET_ISOLATED": "1"})
    while (ended := os.wait())[0] != child.pid:
        pass
    return os.waitstatus_to_exitcode(ended[1])


if __name__ == "__main__":
    os.environ["PATH"] += ":/usr/sbin:/sbin"
    with suppress(KeyboardInterrupt):
        sys.exit(inside(Path(sys.argv[1]), sys.argv[2:]) if os.getpid() == 1 else outside(sys.argv[1:]))
    sys.exit(130)
