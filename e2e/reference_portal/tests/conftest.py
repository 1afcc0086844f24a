"""Fixtures that start portals and run `loadgen` against them, all on loopback."""

import json
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest
from panics import panic_watch, pytest_runtest_call  # noqa: F401

from performance.postgres import find_programs

SOURCES = Path(__file__).parent.parent


def pytest_addoption(parser):
    parser.addoption("--binaries", required=True, type=Path, help="directory with loadgen and mock-portal")
    parser.addoption("--postgres", default=find_programs(), type=Path, help="directory with initdb and postgres")
    parser.addoption("--front-ends", type=Path, help="directory with traefik and go")
    parser.addoption("--shipped", action="store_true", help="run every shipped portal scenario instead of one")
    parser.addoption("--together", default=1, type=int, help="shipped scenarios to run at a time")
    parser.addoption("--agents", default="100", help="fleet size for the shipped scenarios")


class Lab:
    def __init__(self, directory, binaries):
        self.directory = directory
        self.binaries = binaries
        self.servers = []
        self.command_adapter = f"cmd:'{sys.executable}' '{SOURCES / 'adapter.py'}' ."

    def start(self, *command):
        server = subprocess.Popen(command, cwd=self.directory, stdout=subprocess.PIPE, text=True)
        self.servers.append(server)
        return json.loads(server.stdout.readline())

    def reference(self, *options, sources=SOURCES):
        ready = self.start(sys.executable, sources / "serve.py", ".", "--port=0", "--control-port=0", *options)
        target = ["--portal", ready["portal"], "--ca-file", "cert.pem"]
        controlled = [*target, "--release-key", "release.pub", "--control", ready["control"]]
        return SimpleNamespace(**ready, target=target, controlled=controlled)

    def mock(self, *options):
        ready = self.start(self.binaries / "mock-portal", *options, "--listen=127.0.0.1:0", "--lab=127.0.0.1:0")
        self.write("ready.json", json.dumps(ready))
        return SimpleNamespace(**ready)

    def write(self, name, text):
        (self.directory / name).write_text(text)

    def read(self, name):
        return (self.directory / name).read_text()

    def call(self, program, *arguments):
        command = [self.binaries / program, *arguments]
        done = subprocess.run(command, cwd=self.directory, capture_output=True, text=True, timeout=1800)
        print(done.stderr, done.stdout)
        return done

    def run(self, scenario, *options, exits=0):
        """Runs a shipped scenario or the text of one, and checks the exit code and that the result file is consistent."""
        if "\n" in scenario:
            self.write("scenario.toml", scenario)
            scenario = "scenario.toml"
        done = self.call("loadgen", "run", scenario, "--out=out", "--summary=full", *options)
        assert done.returncode == exits, done.stdout.splitlines()[-1:]
        lines = done.stdout.splitlines() or [""]
        whole = next((line.removeprefix("reason: ") for line in lines if line.startswith("reason: ")), lines[-1])
        done.verdict = whole.split("; at the real pace, ")[0]
        if (self.directory / "out/result.json").exists():
            done.result = json.loads(self.read("out/result.json"))
            done.verdicts = [expectation["verdict"] for expectation in done.result["expectations"]]
            subprocess.run([self.binaries / "loadgen", "view", self.directory / "out"], stdout=subprocess.DEVNULL, check=True)
        return done


@pytest.fixture
def lab(tmp_path, pytestconfig):
    lab = Lab(tmp_path, pytestconfig.getoption("binaries").resolve())
    yield lab
    for server in lab.servers:
        server.terminate()
        server.communicate(timeout=30)
