"""Runs the commands of docs/fleet.md against a server in a container."""

import json
import os
import re
import signal
import subprocess
import uuid
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.request import ProxyHandler, Request, build_opener

import pytest

from release_files import CHECKOUT, image, load, sh


@dataclass(frozen=True)
class Server:
    container: str
    # The address at which it reaches this machine.
    gateway: str


def get(url: str, token: str = "") -> Any:
    request = Request(url, headers={"Authorization": f"Bearer {token}"} if token else {})
    with build_opener(ProxyHandler({})).open(request, timeout=60) as response:
        return json.load(response)


def stop(shell: subprocess.Popen[bytes]) -> None:
    """Stops the shell and the servers that it started."""
    with suppress(ProcessLookupError):
        os.killpg(shell.pid, signal.SIGTERM)
    shell.wait()


def command_blocks() -> list[str]:
    return re.findall(r"^```sh\n(.*?)^```$", (CHECKOUT / "docs/fleet.md").read_text(), re.MULTILINE | re.DOTALL)


def debian_image() -> str:
    """Debian 12 with systemd and cloud-init, and without Rust."""
    script = CHECKOUT / "e2e/container/image.sh"
    # Tests that run side by side build it only once.
    return sh(f"flock '{script}' sh '{script}' pbx-fleet bookworm cloud-init,curl,prometheus-node-exporter").strip()


@contextmanager
def run_blocks(blocks: list[str], binaries: Path, variables: dict[str, str], minutes_max: int) -> Iterator[Server]:
    """Runs the blocks in one shell, and keeps their servers running. The limit only ends a hanging test."""
    steps = [f"echo '--- block {number}'\n{block}\n" for number, block in enumerate(blocks, 1)]
    ending = 'printf %s "$MOCK_PORTAL_LAB_TOKEN" > lab-token'
    Path("guide.sh").write_text("".join([Path(__file__).with_name("provider.sh").read_text(), *steps, ending]))
    Path("image.efi").write_bytes(image("amd64"))
    server = f"pbx-fleet-{uuid.uuid4().hex[:8]}"
    server_image = debian_image()
    with ExitStack() as cleanup:
        # An internal network has no route beyond this machine.
        sh(f"docker network create --internal {server}")
        cleanup.callback(sh, f"docker rm --force --volumes {server} || true; docker network rm {server}")
        address = json.loads(sh(f"docker network inspect {server}"))[0]["IPAM"]["Config"][0]["Gateway"]
        environment = os.environ | {
            "CHECKOUT": str(CHECKOUT),
            "ADDRESS": address,
            "IMAGE": "image.efi",
            "K3S_VERSION": "v1.36.3+k3s1",
            "K3S_API": str(binaries / "examples/k3s"),
            "SERVER": server,
            "SERVER_IMAGE": server_image,
            "MOCK_PORTAL_LAB": "127.0.0.1:0",
        }
        command = ["bash", "-euo", "pipefail", "guide.sh"]
        shell = subprocess.Popen(command, env=environment | variables, stdin=subprocess.DEVNULL, start_new_session=True)
        cleanup.callback(sh, "rm -rf files files.away")
        cleanup.callback(stop, shell)
        with suppress(subprocess.TimeoutExpired):
            shell.wait(minutes_max * 60)
        logs = "tail -n 40 /var/log/cloud-init-output.log; journalctl -n 60 -u pbx-agent"
        assert shell.returncode == 0, sh(f"docker exec {server} sh -c '{logs}' 2>&1 || true")
        yield Server(server, address)
        assert "/metadata" not in Path("files.log").read_text()


def agent_url() -> str:
    return f"{load('portal.json')['lab_url']}/agents/{load('status.json')['agent_id']}"


def agent_at_portal() -> Any:
    return get(agent_url(), Path("lab-token").read_text())


def check_whole_guide(binaries: Path, variables: dict[str, str], minutes_max: int) -> None:
    # The portal learns of the last document with the next sync.
    blocks = [*command_blocks(), "ssh server-1 $agent status --wait --applied"]
    with run_blocks(blocks, binaries, variables, minutes_max) as server:
        # A lab build would take its version from this variable.
        command = f"docker exec -e PBX_AGENT_VERSION=9 {server.container} /var/lib/pbx-agent/bin/pbx-agent version --json"
        version = json.loads(sh(command))
        assert version["version"] == "1.7.0"
        assert version["release_keys"] == [signature["keyid"] for signature in load("2027.1.4.json")["signatures"]]
        with pytest.raises(HTTPError, match="401"):
            get(agent_url())
        agent = agent_at_portal()
        report = agent["last_report"]
        assert (agent["server_id"], report["agent_version"], report["document"]["applied_generation"]) == (1001, "1.7.0", 4)
        chart = get(f"http://{server.gateway}:6443/apis/helm.cattle.io/v1/namespaces/kube-system/helmcharts/cert-manager")
        assert "replicaCount: 2" in chart["spec"]["valuesContent"]
