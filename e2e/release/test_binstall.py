"""Installs the tools with the real cargo-binstall, which contacts only a server on loopback."""

import os
import shutil
import ssl
import tarfile
import threading
import tomllib
from collections.abc import Iterator
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from release_files import sh

CHECKOUT = Path(__file__).resolve().parents[2]
VERSION = tomllib.loads((CHECKOUT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
DIRECTORIES = {"loadgen": "loadgen", "mock-portal": "mock-portal", "pbx-release": "agent/pbx-release"}
NO_FALLBACK = 94


@pytest.fixture
def server(tmp_path: Path) -> Iterator[str]:
    """Serves the test's directory, and returns its URL."""
    sh(
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout server.key -out server.pem "
        "-subj /CN=test -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"
    )
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain("server.pem", "server.key")
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=str(tmp_path))) as http:
        http.socket = tls.wrap_socket(http.socket, server_side=True)
        threading.Thread(target=http.serve_forever, daemon=True).start()
        yield f"https://127.0.0.1:{http.server_port}"
        http.shutdown()


def binstall(workspace: Path, arguments: str = "", code: int = 0) -> None:
    """Installs each tool into cargo/bin. The empty environment keeps out the user's tokens, proxies and settings."""
    Path("cargo").mkdir()
    for name in DIRECTORIES:
        sh(
            f"""env -i --chdir='{workspace}' HOME="$PWD" CARGO_HOME="$PWD/cargo" "$(command -v cargo-binstall)" binstall """
            "--no-confirm --disable-telemetry --disable-strategies quick-install,compile --no-discover-github-token "
            f'--root-certificates "$PWD/server.pem" --maximum-resolution-timeout 300 --manifest-path . {arguments} {name}',
            code,
        )


def test_packed_tools_install_and_run(server: str, request: pytest.FixtureRequest) -> None:
    archive = Path(shutil.copy(request.config.getoption("--archive"), "."))
    assert archive.name in [f"pbx-lab-{VERSION}-linux-{arch}.tar.gz" for arch in ("amd64", "arm64")]
    binstall(checkout(None), f"--pkg-url {server}/{archive.name}")
    assert sorted(os.listdir("cargo/bin")) == sorted(DIRECTORIES)
    for name in DIRECTORIES:
        assert sh(f"cargo/bin/{name} --version").split()[:2] == [name, VERSION]


@pytest.mark.parametrize(("cpu", "arch"), [("x86_64", "amd64"), ("aarch64", "arm64")])
def test_repository_leads_to_the_archive_of_each_target(server: str, cpu: str, arch: str) -> None:
    """One machine packs only its own archive, so these have placeholders for the binaries."""
    release, stem = Path(f"releases/download/v{VERSION}"), f"pbx-lab-{VERSION}-linux-{arch}"
    release.mkdir(parents=True)
    with tarfile.open(release / f"{stem}.tar.gz", "w:gz") as archive:
        for name in DIRECTORIES:
            Path(name).write_text(name)
            archive.add(name, f"{stem}/{name}")
    binstall(checkout(server), f"--targets={cpu}-unknown-linux-gnu")
    assert [Path("cargo/bin", name).read_text() for name in DIRECTORIES] == list(DIRECTORIES)


def test_missing_archive_installs_nothing(server: str) -> None:
    binstall(checkout(server), code=NO_FALLBACK)
    assert not list(Path("cargo").glob("bin/*"))


def checkout(repository: str | None) -> Path:
    """Copies the workspace, and replaces the tools' `repository`, which cargo-binstall would contact."""
    copy = Path("checkout").resolve()
    copy.mkdir()
    sh(f"cd '{CHECKOUT}'; git ls-files -z '*Cargo.toml' '*.rs' | xargs -0 cp --parents -t '{copy}'")
    for directory in DIRECTORIES.values():
        manifest = copy / directory / "Cargo.toml"
        lines = [line for line in manifest.read_text().splitlines() if not line.startswith("repository")]
        if repository:
            lines.insert(lines.index("[package]") + 1, f'repository = "{repository}"')
        manifest.write_text("\n".join(lines))
    return copy
