"""The fixtures fail a test whose program panics, wherever its output goes."""

import shutil
import subprocess
import sys
from pathlib import Path

PROGRAM = """#!/bin/sh
[ "$1" = calm ] || echo "thread 'shard' (7) panicked at src/shard.rs:1:1:" >&2
"""

TESTS = """
from subprocess import PIPE

def test_calm(loadgen, start):
    loadgen("calm")
    start("loadgen", "calm").wait()

def test_called(loadgen):
    loadgen()

def test_inherited(start):
    start("loadgen").wait()

def test_piped(start):
    start("loadgen", stderr=PIPE).wait()

def test_logged(start):
    with open("loadgen.log", "w") as log:
        start("loadgen", stderr=log).wait()
"""


def test_a_panic_fails_the_test():
    Path("loadgen").write_text(PROGRAM)
    Path("loadgen").chmod(0o755)
    Path("test_inner.py").write_text(TESTS)
    shutil.copy(Path(__file__).with_name("conftest.py"), ".")
    command = [sys.executable, "-m", "pytest", "test_inner.py", "--tb=no", "--basetemp=inner", f"--binaries={Path.cwd()}"]
    lines = subprocess.run(command, capture_output=True, text=True, timeout=300).stdout.splitlines()
    failed = {line.split()[1].partition("::")[2] for line in lines if line.startswith(("FAILED", "ERROR"))}
    assert failed == {"test_called", "test_inherited", "test_piped", "test_logged"}, lines
