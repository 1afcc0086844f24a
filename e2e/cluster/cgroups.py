"""Cgroups for a group of namespaces, with version 1 or 2."""

import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

from processes import run, until

ROOT = Path("/sys/fs/cgroup")


def hierarchies() -> dict[str, str]:
    """This process's cgroup in each v1 hierarchy, by the hierarchy's controllers. Empty with version 2."""
    rows = (line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines())
    return {names: path for _, names, path in rows if names and mount_point(names).is_dir()}


def mount_point(controllers: str) -> Path:
    return ROOT / controllers.removeprefix("name=")


def remove(cgroup: Path) -> bool:
    for directory, _, _ in os.walk(cgroup, topdown=False):
        os.rmdir(directory)
    return True


@contextmanager
def created(name: str) -> Iterator[list[Path]]:
    """A new cgroup in each hierarchy. With version 2 it is at the top, because a cgroup with processes cannot delegate."""
    cgroups = [mount_point(controllers) / path.lstrip("/") / name for controllers, path in hierarchies().items()]
    if not cgroups:
        wanted = {"cpu", "cpuset", "memory", "pids"} & set((ROOT / "cgroup.controllers").read_text().split())
        (ROOT / "cgroup.subtree_control").write_text(" ".join(f"+{it}" for it in wanted))
    with ExitStack() as cleanup:
        for cgroup in cgroups or [ROOT / name]:
            cgroup.mkdir()
            cleanup.callback(until, partial(remove, cgroup))
        for file in (cgroup / it for cgroup in cgroups for it in ("cpuset.cpus", "cpuset.mems")):
            if file.exists():
                file.write_text((file.parents[1] / file.name).read_text())
        yield cgroups or [ROOT / name]


def mount(controllers: list[str]) -> None:
    """Shows process 1 of new namespaces only its own cgroups."""
    if not controllers:
        run("mount", "-t", "cgroup2", "cgroup2", ROOT)
        # Empties the top cgroup, so that it can delegate. systemd expects this name.
        (ROOT / "init.scope").mkdir()
        (ROOT / "init.scope/cgroup.procs").write_text("0")
        return
    run("mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", ROOT)
    for names in controllers:
        mount_point(names).mkdir()
        run("mount", "-t", "cgroup", "-o", f"none,{names}" if "=" in names else names, "cgroup", mount_point(names))
        for name in names.split(",") if "," in names else ():
            (ROOT / name).symlink_to(names)
    run("mount", "-o", "remount,ro", ROOT)
