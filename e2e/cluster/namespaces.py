"""Starts a process 1 in namespaces and cgroups of its own, where a kubelet cannot affect the machine."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import cgroups
from processes import run, write

# Sysctls of the whole machine. The kubelet writes them unless it finds these values.
SYSCTLS = {
    "vm/overcommit_memory": 1,
    "vm/panic_on_oom": 0,
    "kernel/panic": 10,
    "kernel/panic_on_oops": 1,
    "kernel/keys/root_maxkeys": 1_000_000,
    "kernel/keys/root_maxbytes": 25_000_000,
}
# Only process 1 enters the cgroups. With version 2, its waiting parent would keep them from delegating.
ENTER = 'while [ "$1" != -- ]; do echo 0 > "$1/cgroup.procs"; shift; done; exec unshare --cgroup "$@"'


@contextmanager
def unshared(name: str, *command: str) -> Iterator[subprocess.Popen[bytes]]:
    """Yields the parent of process 1. All processes, mounts and devices end with the block."""
    unshare = ["unshare", "--net", "--mount", "--pid", "--uts", "--ipc", "--kill-child", "--mount-proc"]
    with cgroups.created(name) as own:
        parent = subprocess.Popen([*unshare, "sh", "-ec", ENTER, "sh", *own, "--", *command])
        try:
            yield parent
        finally:
            parent.kill()
            parent.wait()


def mount_kernel_files() -> None:
    """Gives process 1 its own /sys and /run. Only the sysctls of its network stay writable."""
    controllers = list(cgroups.hierarchies())
    run("mount", "-t", "sysfs", "sysfs", "/sys")
    cgroups.mount(controllers)
    run("mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", "/run")
    for directory in ("/proc/sys", "/proc/sys/net"):
        run("mount", "--bind", directory, directory)
    for directory in ("/proc/sys", "/sys"):
        run("mount", "-o", "remount,bind,ro", directory)
    for name, value in SYSCTLS.items():
        run("mount", "--bind", write(Path("/run/sysctl", name), f"{value}\n"), f"/proc/sys/{name}")
