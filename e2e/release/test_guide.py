"""Runs the commands of docs/fleet.md, and checks the server that they leave."""

from pathlib import Path

import pytest

from guide import check_whole_guide
from release_files import CHECKOUT, sh


def test_guide(binaries: Path) -> None:
    check_whole_guide(binaries, {"XTASK_DIST_QUICK": "1"}, minutes_max=40)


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


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("build v0.2.0 files", "the tag is v0.2.0, but Cargo.toml has version"),
        ("build v99.0.0 files", "CHANGELOG.md has no section for 99.0.0"),
        ("upload v0.2.0 files", "unknown step"),
        ("build", "usage"),
    ],
)
def test_release_script_stops_before_it_builds(arguments: str, message: str) -> None:
    assert message in sh(f"'{CHECKOUT}/.github/release' {arguments}", 1)
    assert not Path("files").exists()


def test_release_script_lists_the_files_of_all_machines_once() -> None:
    assemble = f"'{CHECKOUT}/.github/release' assemble v0.2.0 files"
    notes = sh(f"mkdir files; touch files/amd64 files/arm64; {assemble} > /dev/null; {assemble}")
    assert "### Upgrade notes" in notes and "\n## " not in notes
    assert sh("cd files; sha256sum --check SHA256SUMS").splitlines() == ["amd64: OK", "arm64: OK"]
    assert "no files for arm64" not in notes
    assert sh(f"rm files/arm64; {assemble}").startswith("This release has no files for arm64.")
