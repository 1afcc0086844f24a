"""Uses the files of a rehearsed release as their users would."""

import json
import os
import subprocess
from pathlib import Path

import pytest

from guide import agent_at_portal, check_whole_guide, command_blocks, debian_image, run_blocks
from release_files import load, sh
from site_host import site_host

# xtask/src/test/dist.rs builds the previous release's agent with this version.
PREVIOUS = "0.0.1"


@pytest.fixture
def files(request: pytest.FixtureRequest) -> Path:
    directory: Path = request.config.getoption("--dist-files")
    return directory.resolve()


@pytest.fixture
def version(files: Path) -> str:
    (archive,) = files.glob("pbx-lab-*.tar.gz")
    return archive.name.removeprefix("pbx-lab-").split("-linux-")[0]


@pytest.fixture
def published_tools(files: Path, binaries: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Puts the archive's programs before the development builds in PATH."""
    sh(f"mkdir tools; tar -xzf '{files}'/pbx-lab-*.tar.gz --strip-components=1 -C tools")
    monkeypatch.setenv("PATH", str(Path("tools").resolve()), prepend=os.pathsep)


def in_clean_debian(files: Path, script: str) -> str:
    """Returns the stdout of a script that root runs in a container without a network."""
    docker = ["docker", "run", "--rm", "--init", "--network=none", f"--volume={files}:/release:ro", "--workdir=/tmp"]
    checked = f"if command -v cargo; then exit 1; fi; (cd /release && sha256sum --check --quiet SHA256SUMS); {script}"
    command = [*docker, "--entrypoint=bash", debian_image(), "-euo", "pipefail", "-c", checked]
    result = subprocess.run(command, capture_output=True, text=True, timeout=20 * 60)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


# This is the longest test, so it comes first. A second worker runs the others beside it.
@pytest.mark.usefixtures("published_tools")
def test_guide_with_published_builds(binaries: Path) -> None:
    """The guide compiles four agents, because their versions and keys are part of the binary."""
    check_whole_guide(binaries, {}, minutes_max=150)


def test_checksums_list_every_file(files: Path) -> None:
    listed = {line.split()[1] for line in (files / "SHA256SUMS").read_text().splitlines()}
    assert listed == {file.name for file in files.iterdir()} - {"SHA256SUMS"}
    # Three for each agent, loadgen, and the archive.
    assert len(listed) == 8


def test_pbx_agent_has_at_most_18_5_mb(files: Path, version: str) -> None:
    assert (files / f"pbx-agent-{version}-linux-amd64").stat().st_size <= 18_500_000


@pytest.mark.parametrize("scenario", ["steady", "storm-426"])
def test_scenario_passes_for_an_ordinary_user(files: Path, scenario: str) -> None:
    install = "tar -xzf /release/pbx-lab-*.tar.gz --strip-components=1 -C /usr/local/bin"
    output = in_clean_debian(files, f"{install}; setpriv --reuid=nobody --regid=nogroup --clear-groups loadgen run {scenario}")
    assert output.splitlines()[-1].startswith("PASS "), output


def test_packages_contain_working_agents(files: Path, version: str) -> None:
    script = 'for package in /release/*.deb; do dpkg-deb --extract "$package" .; done'
    output = in_clean_debian(files, f"{script}; usr/lib/pbx-agent/pbx-agent version; usr/bin/opensource-agent --version")
    assert f"pbx-agent {version}\n" in output and f"opensource-agent {version} " in output


@pytest.mark.usefixtures("published_tools")
def test_previous_agent_updates_and_returns(request: pytest.FixtureRequest, files: Path, version: str, binaries: Path) -> None:
    previous: Path = request.config.getoption("--previous").resolve()
    _create_key, _build, *blocks = (block.replace("1.4.0", PREVIOUS) for block in command_blocks())
    update = next(index for index, block in enumerate(blocks) if block.startswith("wait_for()"))
    # Copies files where the guide creates a key and builds.
    preparation = f"""
        cp '{request.config.getoption("--release-key")}' release.pem
        key=$(pbx-release public-key release.pem)
        cp --recursive '{previous}/files' files
        cp '{files}/pbx-agent-{version}-linux-amd64' files
        cp "$IMAGE" files/node-1.efi
    """
    changes = f"""
        release() {{ manifest "$1" "$2" 1 | pbx-release sign - --key release.pem > "$1.json"; roll_out "$1" "$2" "$key"; }}
        wait_for {PREVIOUS}
        cp status.json first.json
        release 2027.1.2 {version}
        wait_for {version}
        release 2027.1.3 {PREVIOUS}
        wait_for {PREVIOUS}

        # The new agent cannot sync, so the previous one is restored after ten minutes.
        mock-portal fault add reject 'reset = "before"' --when 'endpoint = "sync", agent_version = "{version}"' --lasts 1h
        release 2027.1.4 {version}
        until ssh server-1 $agent version | grep -Fx 'pbx-agent {version}'; do sleep 5; done
        until ssh server-1 $agent version | grep -Fx 'pbx-agent {PREVIOUS}'; do sleep 5; done
        release 2027.1.5 {PREVIOUS}
        until ssh server-1 $agent status --wait --applied > status.json && jq -e '.document.applied_generation == 5' status.json
        do sleep 5; done
        ssh server-1 $agent status --wait --applied > status.json
    """
    steps = [preparation, *blocks[:update], blocks[update].split("\nbuild ")[0], changes]
    # The cloud-init template is that of the previous release.
    with run_blocks(steps, binaries, {"CHECKOUT": str(previous / "source")}, minutes_max=40):
        assert load("status.json")["agent_id"] == load("first.json")["agent_id"]
        assert agent_at_portal()["last_report"]["update"] == {"running": PREVIOUS, "rolled_back_from": version}


SITE = {
    "name": "One",
    "internal_domain": "one.internal",
    "dhcp_range": "10.0.0.100,10.0.0.200",
    "subnet_mask": "255.255.255.0",
    "domains": [{"name": "example.com"}],
    "nodes": [
        {
            "name": "pve1",
            "containers": [
                {
                    "hostname": "web",
                    "ipv4_address": "127.0.0.2",
                    "services": [
                        {"type": "http", "port": 8080, "host": "www", "domain": "example.com"},
                        {"type": "udp", "port": 5300, "external_port": 5301},
                    ],
                }
            ],
        }
    ],
}


@pytest.mark.usefixtures("published_tools")
def test_site_agent_updates_and_returns_with_its_state(request: pytest.FixtureRequest, files: Path) -> None:
    previous: Path = request.config.getoption("--previous").resolve() / "files"
    run = "systemctl start opensource-agent.service"
    page = "curl --silent --show-error --insecure --resolve www.example.com:443:127.0.0.1 https://www.example.com/"
    configurations = "/etc/nginx/nginx.conf /etc/dnsmasq.conf"

    with site_host() as host:
        host.sh("""
            mkdir /etc/opensource-agent /srv/www
            printf '%s\\n' SITE_ID=1 MANAGER_URL=http://127.0.0.1:8470 > /etc/opensource-agent/environment
            openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=example.com \\
                -keyout /etc/ssl/private/example.com.key -out /etc/ssl/certs/example.com.crt
            echo served > /srv/www/index.html
            systemd-run busybox httpd -f -p 127.0.0.2:8080 -h /srv/www
        """)

        def check_in() -> None:
            host.start_manager()
            host.sh(f"curl --fail-with-body -X PUT localhost:8471/_lab/v1/sites/1 --json '{json.dumps(SITE)}'")
            host.sh(f"{run}; opensource-agent status; systemctl stop manager")
            assert host.sh(page) == "served\n"

        host.install_agent(previous)
        check_in()
        first_files = host.sh(f"cat {configurations}")

        for release in (files, previous):
            host.install_agent(release)
            # It reads the last run of the other version.
            host.sh("opensource-agent status")

            # Without the Manager, only the stored state can bring the files back.
            host.sh(f"rm {configurations}; {run} || true")
            assert "www.example.com" in host.sh("cat /etc/nginx/nginx.conf")
            assert "one.internal" in host.sh("cat /etc/dnsmasq.conf")
            check_in()

        assert host.sh(f"cat {configurations}") == first_files
        assert "empty state" not in host.sh("journalctl --unit=opensource-agent")
