"""Fixtures for the tests of `pbx-release` and the fleet guide."""

import os
from pathlib import Path

import pytest

from release_files import MANIFEST, TEMPLATE, agent, image, sh

pytest.register_assert_rewrite("guide", "site_host")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--binaries", type=Path, help="the directory with pbx-release, mock-portal and examples/k3s, or cargo-binstall"
    )
    parser.addoption("--archive", type=Path, help="the archive of the tools, for test_binstall.py")
    parser.addoption("--dist-files", type=Path, help="the files of a release, for test_dist.py")
    parser.addoption("--release-key", type=Path, help="the private key that their agent trusts")
    parser.addoption("--previous", type=Path, help="the directory with the previous release's source and files")


@pytest.fixture(autouse=True)
def binaries(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Runs each test in an empty directory, with the binaries in PATH."""
    directory: Path = request.config.getoption("--binaries").resolve()
    monkeypatch.setenv("PATH", str(directory), prepend=os.pathsep)
    monkeypatch.chdir(tmp_path)
    return directory


@pytest.fixture
def key(binaries: Path) -> str:
    """Makes key.pem, manifest.json and signed.json with their sources, and returns the public key."""
    public = sh("pbx-release keygen key.pem").strip()
    sh("mkdir files web")
    for arch in ("amd64", "arm64"):
        Path(f"files/pbx-agent-1.4.0-linux-{arch}").write_bytes(agent(arch, public))
        Path(f"files/pbx-agent-1.4.0-linux-{arch}.tar.gz").touch()
    Path("files/node #1.efi").write_bytes(image("arm64"))
    Path("web/template.yaml").write_text(TEMPLATE)
    sh(f"{MANIFEST} > manifest.json; pbx-release sign manifest.json --key key.pem > signed.json")
    return public
