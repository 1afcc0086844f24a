"""Runs the commands of docs/fleet.md, and checks the server that they leave."""

import json
import os
import re
import signal
import subprocess
import uuid
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.request import ProxyHandler, Request, build_opener

import pytest

from release_files import CHECKOUT, image, load, sh

# Only ends a hanging test.
TIMEOUT_SECONDS = 40 * 60


def get(url: str, token: str = "") -> Any:
    request = Request(url, headers={"Authorization": f"Bearer {token}"} if token else {})
    with build_opener(ProxyHandler({})).open(request, timeout=60) as response:
        return json.load(response)


def stop(shell: subprocess.Popen[bytes]) -> None:
    """Stops the shell and the servers that it started."""
    with suppress(ProcessLookupError):
        os.killpg(shell.pid, signal.SIGTERM)
    shell.wait()


def test_guide(binaries: Path) -> None:
    blocks = re.findall(r"^```sh\n(.*?)^```$", (CHECKOUT / "docs/fleet.md").read_text(), re.MULTILINE | re.DOTALL)
    steps = [f"echo '--- block {number}'\n{block}" for number, block in enumerate(blocks, 1)]
    # The portal learns of the last document with the next sync.
    ending = 'ssh server-1 $agent status --wait --applied; printf %s "$MOCK_PORTAL_LAB_TOKEN" > lab-token'
    Path("guide.sh").write_text("".join([Path(__file__).with_name("provider.sh").read_text(), *steps, ending]))
    Path("image.efi").write_bytes(image("amd64"))
    server = f"pbx-fleet-{uuid.uuid4().hex[:8]}"
    server_image = sh(f"sh '{CHECKOUT}/e2e/container/image.sh' pbx-fleet bookworm cloud-init,curl,prometheus-node-exporter")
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
            "SERVER_IMAGE": server_image.strip(),
            "MOCK_PORTAL_LAB": "127.0.0.1:0",
            "XTASK_DIST_QUICK": "1",
        }
        command = ["bash", "-euo", "pipefail", "guide.sh"]
        shell = subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL, start_new_session=True)
        cleanup.callback(sh, "rm -rf files files.away")
        cleanup.callback(stop, shell)
        with suppress(subprocess.TimeoutExpired):
            shell.wait(TIMEOUT_SECONDS)
        logs = "tail -n 40 /var/log/cloud-init-output.log; journalctl -n 60 -u pbx-agent"
        assert shell.returncode == 0, sh(f"docker exec {server} sh -c '{logs}' 2>&1 || true")

        # A lab build would take its version from this variable.
        version = json.loads(sh(f"docker exec -e PBX_AGENT_VERSION=9 {server} /var/lib/pbx-agent/bin/pbx-agent version --json"))
        assert version["version"] == "1.7.0"
        assert version["release_keys"] == [it["keyid"] for it in load("2027.1.4.json")["signatures"]]
        agent_url = f"{load('portal.json')['lab_url']}/agents/{load('status.json')['agent_id']}"
        with pytest.raises(HTTPError, match="401"):
            get(agent_url)
        agent = get(agent_url, Path("lab-token").read_text())
        report = agent["last_report"]
        assert (agent["server_id"], report["agent_version"], report["document"]["applied_generation"]) == (1001, "1.7.0", 4)
        chart = get(f"http://{address}:6443/apis/helm.cattle.io/v1/namespaces/kube-system/helmcharts/cert-manager")
        assert "replicaCount: 2" in chart["spec"]["valuesContent"]
        assert "/metadata" not in Path("files.log").read_text()


def test_dist_can_require_release_keys() -> None:
    dist = f"env -C '{CHECKOUT}' PBX_RELEASE_KEYS=' ,' cargo xtask dist --quick --require-release-keys --output \"$PWD/files\""
    assert "PBX_RELEASE_KEYS has no key" in sh(dist, 1)
    assert not Path("files").exists()


def test_cloud_init_selects_the_architecture_and_checks_the_hash() -> None:
    template = (CHECKOUT / "agent/packaging/cloud-init.yaml").read_text()
    script = template.split("  - |\n")[1].split("write_files:")[0].replace("/var/lib", str(Path.cwd()))
    sh("install -D /bin/true usr/lib/pbx-agent/install; install -D /bin/echo pbx-agent/bin/pbx-agent")
    digest = sh("tar -cz usr | tee pbx-agent-1-linux-arm64.tar.gz | sha256sum")[:64]
    script = script.replace("@BASE_URL@", Path.cwd().as_uri()).replace("@VERSION@", "1")
    for machine, sha256, code, expected in [
        ("aarch64", digest, 0, "status --wait --applied"),
        ("aarch64", "0" * 64, 1, "FAILED"),
        ("aarch64", "", 1, "no pbx-agent for aarch64"),
        ("riscv64", digest, 1, "no pbx-agent for riscv64"),
    ]:
        Path("runcmd").write_text(f"uname() {{ echo {machine}; }}\n" + script.replace("@SHA256_ARM64@", sha256))
        assert expected in sh("sh runcmd", code)
        assert not list(Path().glob("tmp.*"))
