"""Runs a command where a real kubelet cannot affect the machine: in namespaces and cgroups of its own.

Usage: isolate.py COMMAND. It needs root and cgroup v1. The network has no route to the outside. When the command ends, so do
all processes, mounts and devices that it created. The command cannot see the machine's /run, /var/lib and /var/log.
"""

import os
import signal
import subprocess
import sys
import tempfile
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

from processes import run, until, write

CGROUPS = Path("/sys/fs/cgroup")
NODE_IP, SERVICE_IP = "10.244.0.1", "10.96.0.1"
# Sysctls of the whole machine. The kubelet writes them unless it finds these values.
SYSCTLS = {
    "vm/overcommit_memory": 1,
    "vm/panic_on_oom": 0,
    "kernel/panic": 10,
    "kernel/panic_on_oops": 1,
    "kernel/keys/root_maxkeys": 1_000_000,
    "kernel/keys/root_maxbytes": 25_000_000,
}


def hierarchies() -> dict[str, str]:
    """This process's cgroup in each v1 hierarchy, by the hierarchy's controllers."""
    rows = (line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines())
    return {names: path for _, names, path in rows if names and mount_point(names).is_dir()}


def mount_point(controllers: str) -> Path:
    return CGROUPS / controllers.removeprefix("name=")


def remove_cgroup(cgroup: Path) -> bool:
    for directory, _, _ in os.walk(cgroup, topdown=False):
        os.rmdir(directory)
    return True


def outside(command: list[str]) -> int:
    if os.geteuid() or "memory" not in hierarchies():
        sys.exit("the kubelet tests need root and cgroup v1")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with ExitStack() as cleanup:
        scratch = cleanup.enter_context(tempfile.TemporaryDirectory(prefix="kubelet-"))
        cgroups = []
        for controllers, path in hierarchies().items():
            cgroup = mount_point(controllers) / path.lstrip("/") / Path(scratch).name
            cgroup.mkdir()
            cleanup.callback(until, partial(remove_cgroup, cgroup))
            for name in ("cpuset.cpus", "cpuset.mems") if "cpuset" in controllers else ():
                (cgroup / name).write_text((cgroup.parent / name).read_text())
            cgroups.append(cgroup)

        def enter_cgroups() -> None:
            for cgroup in cgroups:
                (cgroup / "cgroup.procs").write_text("0")

        unshare = ["unshare", "--net", "--mount", "--pid", "--uts", "--ipc", "--cgroup", "--kill-child", "--mount-proc"]
        child = subprocess.Popen([*unshare, sys.executable, __file__, scratch, *command], preexec_fn=enter_cgroups)
        cleanup.callback(child.wait)
        cleanup.callback(child.kill)
        return child.wait()


def inside(scratch: Path, command: list[str]) -> int:
    controllers = list(hierarchies())
    # unshare has made all mounts private, so they are now shared only within this namespace.
    run("mount", "--make-rshared", "/")
    run("mount", "-t", "sysfs", "sysfs", "/sys")
    run("mount", "-t", "tmpfs", "tmpfs", CGROUPS)
    for names in controllers:
        mount_point(names).mkdir()
        run("mount", "-t", "cgroup", "-o", f"none,{names}" if "=" in names else names, "cgroup", mount_point(names))
        for name in names.split(",") if "," in names else ():
            (CGROUPS / name).symlink_to(names)
    run("mount", "-t", "tmpfs", "tmpfs", "/run")
    for directory in ("var/lib", "var/log"):
        (scratch / directory).mkdir(parents=True)
        run("mount", "--bind", scratch / directory, f"/{directory}")
    for name, value in SYSCTLS.items():
        run("mount", "--bind", write(scratch / name, f"{value}\n"), f"/proc/sys/{name}")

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
