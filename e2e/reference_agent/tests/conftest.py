"""Runs `loadgen` with agent processes, all on loopback."""

import json
import os
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

SOURCES = Path(__file__).parent.parent


def pytest_addoption(parser):
    parser.addoption("--binaries", required=True, type=Path, help="directory with loadgen and the plain builds of the agents")
    parser.addoption("--lab-agent", type=Path, help="pbx-agent with the lab feature; only shipped_scenarios.py needs none")
    parser.addoption("--builds", type=Path, help="the output of `cargo xtask test-agents`, for shipped_scenarios.py")


def findings(output):
    """The cases that did not pass. The whole output would push them out of the end of a CI log."""
    cases = json.loads(output or "{}").get("cases", [])
    return "\n".join(f"{row['id']}: {row['finding']}" for row in cases if row["finding"]) or output


class Lab:
    def __init__(self, directory, binaries, lab_agent):
        self.directory = directory
        self.environment = {**os.environ, "PATH": f"{binaries}:{os.environ['PATH']}", "TMPDIR": str(directory)}
        (directory / "next").write_text("1.5.0")
        for version in ("1.4.0", "1.5.0"):
            (directory / version).write_text(
                f'#!/bin/sh\nPBX_AGENT_VERSION={version} exec {shlex.quote(str(lab_agent))} "$@"\n'
            )

    def python(self, script, defect=""):
        return ["--command", shlex.join([sys.executable, str(SOURCES / script), defect]), "--update=1.5.0=next"]

    def pbx_agent(self, variables=""):
        return ["--command", f"{variables} {{binary}} run", "--install=1.4.0", "--update=1.5.0=1.5.0"]

    def start(self, *arguments):
        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
        return subprocess.Popen(["loadgen", *arguments], cwd=self.directory, env=self.environment, **pipes)

    def call(self, *arguments, exits):
        process = self.start(*arguments)
        try:
            output, log = process.communicate(timeout=700)
        finally:
            process.kill()
        print(log, output)
        assert "panicked at" not in log + output
        assert process.returncode == exits, findings(output) if "--json" in arguments else output
        return output, log

    def check(self, *arguments, exits, tempo=0.05):
        output, _ = self.call("conformance", "agent", "--json", f"--tempo={tempo}", *arguments, exits=exits)
        return json.loads(output)["cases"]

    def finding(self, case, *arguments, **options):
        (row,) = self.check("--case", case, *arguments, exits=1, **options)
        return "{expected}; {received}".format(**row["finding"])


@pytest.fixture
def lab(tmp_path, pytestconfig):
    return Lab(tmp_path, pytestconfig.getoption("binaries").resolve(), pytestconfig.getoption("lab_agent").resolve())
