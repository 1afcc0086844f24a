"""Starts the real components on loopback."""

import os
import re
import socket
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TypeVar

T = TypeVar("T")

# Below the ephemeral range, so that a port stays free while its server restarts.
_ports = iter(range(20_000 + os.getpid() % 50 * 200, 32_000))


def free_port() -> int:
    for port in _ports:
        with socket.socket() as probe, suppress(OSError):
            probe.bind(("127.0.0.1", port))
            return port
    raise RuntimeError("no free port")


def write(path: Path, content: str | bytes) -> Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(content.encode() if isinstance(content, str) else content)
    return path


def assert_no_panic(output: str) -> None:
    """A panic in a task does not change a Rust program's exit code."""
    if "panicked at" in output and (panic := re.search(r"thread '.*panicked at .*\n?.*", output)):
        raise AssertionError(panic[0])


def run(*command: object, stdin: str = "") -> str:
    done = subprocess.run([str(word) for word in command], input=stdin, capture_output=True, text=True, timeout=120)
    assert_no_panic(done.stderr)
    if done.returncode:
        raise ChildProcessError(f"{command}: {done.stderr}")
    return done.stdout


@contextmanager
def daemon(log: Path, *command: object, env: dict[str, str] | None = None) -> Iterator[subprocess.Popen[bytes]]:
    """Runs a process for the duration of the block. It inherits no proxy and no credentials, and must not panic."""
    with log.open("ab") as output:
        start = output.tell()
        environment = {"PATH": os.environ["PATH"], **(env or {})}
        process = subprocess.Popen([str(word) for word in command], stdout=output, stderr=output, env=environment)
    try:
        yield process
    finally:
        process.kill()
        process.wait()
        with suppress(FileNotFoundError):
            assert_no_panic(log.read_bytes()[start:].decode(errors="replace"))


def until(condition: Callable[[], T], seconds: float = 150, pause: float = 0.2) -> T:
    """Polls until the result is true. The limit only ends a test that hangs."""
    deadline, last = time.monotonic() + seconds, None
    while time.monotonic() < deadline:
        try:
            if result := condition():
                return result
        except (OSError, LookupError) as error:
            last = error
        time.sleep(pause)
    raise AssertionError("the condition never became true") from last
