"""A site's host in a container without a network, with systemd, nginx and dnsmasq."""

import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from release_files import CHECKOUT, sh

# The image of the tests in agent/opensource-agent/tests/site.
IMAGE = "site-host trixie nginx,libnginx-mod-stream,libnginx-mod-http-js,dnsmasq,ssl-cert,openssl,curl,busybox"
OPTIONS = (
    "--pull=never --network=none --cap-add=SYS_ADMIN --cap-add=NET_ADMIN --security-opt=apparmor=unconfined"
    " --cgroupns=private --tmpfs=/run --tmpfs=/run/lock --tmpfs=/tmp"
)


@dataclass(frozen=True)
class SiteHost:
    container: str

    def sh(self, script: str) -> str:
        """Runs a script as root, and returns its stdout. A failure shows the journal."""
        command = ["docker", "exec", self.container, "bash", "-euo", "pipefail", "-c"]
        result = subprocess.run([*command, script], capture_output=True, text=True, timeout=600)
        assert result.returncode == 0, result.stdout + result.stderr + sh(f"docker exec {self.container} journalctl -n 60")
        return result.stdout

    def install_agent(self, files: Path) -> None:
        """Installs the package of opensource-agent from a release's files, which may be a downgrade."""
        (package,) = files.glob("opensource-agent_*.deb")
        sh(f"docker cp '{package}' {self.container}:/root/agent.deb")
        self.sh("dpkg --install /root/agent.deb")

    def start_manager(self) -> None:
        """Starts the `mock-portal` from PATH on the host's loopback address, as the unit `manager`."""
        sh(f"docker cp --follow-link '{shutil.which('mock-portal')}' {self.container}:/usr/local/bin/")
        self.sh("systemd-run --unit=manager mock-portal serve")
        self.sh("until curl -sfo /dev/null localhost:8471/_lab/v1; do sleep 0.2; done")


@contextmanager
def site_host() -> Iterator[SiteHost]:
    script = CHECKOUT / "e2e/container/image.sh"
    image = sh(f"flock '{script}' sh '{script}' {IMAGE}").strip()
    host = SiteHost(sh(f"docker run --detach {OPTIONS} {image}").strip())
    try:
        host.sh("until [[ $(systemctl is-system-running) =~ running|degraded ]]; do sleep 0.2; done")
        yield host
    finally:
        sh(f"docker rm --force --volumes {host.container}")
