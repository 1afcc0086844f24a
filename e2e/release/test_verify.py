"""The content of a manifest, and the defects that `manifest` and `verify` must name."""

import hashlib
import shlex
import string
from pathlib import Path
from urllib.parse import quote

import pytest

from release_files import MANIFEST, TEMPLATE, agent, image, load, save, sh

pytestmark = pytest.mark.usefixtures("key")
VERIFY = "pbx-release sign - --key key.pem | pbx-release verify - --key key.pem --files files"


def test_manifest_describes_the_files() -> None:
    manifest, content = load("manifest.json"), image("arm64")
    assert [it["arch"] for it in manifest["agent"]["artifacts"]] == ["amd64", "arm64"]
    [entry] = manifest["image"]["artifacts"]
    assert (entry["url"], entry["entry"]) == ("https://files.invalid/r/node%20%231.efi", "pbx-2027.1.1-arm64.efi")
    assert (entry["size"], entry["sha256"]) == (len(content), hashlib.sha256(content).hexdigest())
    assert [line.split()[0] for line in sh(f"{MANIFEST} | {VERIFY} --floor 3 --arch arm64").splitlines()] == ["ok"] * 5
    Path("web/template.yaml").write_text(TEMPLATE, encoding="utf-8-sig", newline="\r\n")
    assert sh(MANIFEST) == Path("manifest.json").read_text()


@pytest.mark.parametrize("name", ["node-v1.34.1+k3s1.efi", f"{string.punctuation.replace('/', '')} %2Bü\t.efi"])
def test_url_escapes_every_reserved_character(name: str) -> None:
    Path("files/node #1.efi").rename(f"files/{name}")
    manifest = MANIFEST.replace("'files/node #1.efi'", shlex.quote(f"files/{name}"))
    sh(f"{manifest} | tee manifest.json | {VERIFY}")
    assert load("manifest.json")["image"]["artifacts"][0]["url"] == f"https://files.invalid/r/{quote(name, safe='')}"


def test_warns_of_each_ignored_file_of_an_addon() -> None:
    sh("cd web; touch README NOTES.md LICENSE .gitignore shared.toml; ln -s shared.toml addon.toml")
    assert sh(f"{MANIFEST} 2>&1 > /dev/null") == ""
    for name in ("addon.yaml", "Addon.toml", "addon.toml.txt", "values.yaml"):
        assert f"warning: web/{name} is ignored" in sh(f"touch web/{name}; {MANIFEST} 2>&1 > /dev/null")


@pytest.mark.parametrize(
    ("damage", "message"),
    [
        ("touch files/pbx-agent-1.5.0-linux-amd64", "--agent-version"),
        ("rm files/*64", "cargo xtask dist"),
        ("truncate -s -1 files/*.efi", "truncated"),
        ("echo 'require = []' > web/addon.toml", "line 1: unknown field `require`"),
        ("""echo 'deployments = [{namespace = "a", name = "b", kind = "Job"}]' > web/addon.toml""", "unknown field `kind`"),
        ("seq 50000 >> web/template.yaml", "agents accept 262144"),
        ("cp files/*-amd64 files/*-arm64", "agent for arm64: it is not an executable"),
    ],
)
def test_names_a_bad_source(damage: str, message: str) -> None:
    assert message in sh(f"{damage}; {MANIFEST} | {VERIFY}", 1)


@pytest.mark.parametrize(
    ("edit", "message"),
    [
        (".floor = 2", "floor 2 is below 3"),
        ("del(.agent.artifacts[1])", "no agent for arm64"),
        (".agent.artifacts[0].size = 99999999", "the limit is"),
        ('.agent.artifacts[0].sha256 = "0" * 64', "its hash is"),
        ('.agent.artifacts[0].url = "file:///agent"', "https://"),
        ('.agent.artifacts[0].url += "x"', "no directory of --files"),
        ('.image.artifacts[0].entry = "a.efi"', "its boot entry is a.efi"),
        ('.image.artifacts[0].arch = "amd64"', "built for arm64"),
        ('.image.k3s_version = "1.34"', "k3s version"),
        ('.template_engine = "go"', "written for go"),
        ('.addons[0].template = "{% if"', "template error"),
        ('.addons[0].template |= sub("HelmChart"; "Pod")', "may not have"),
        ('.addons[0].requires = ["web"]', "cycle: web -> web"),
        ('.addons[0].requires = ["db"]', "requires db"),
        (".addons += .addons", "twice"),
    ],
)
def test_names_a_rejected_part(edit: str, message: str) -> None:
    output = sh(f"jq '{edit}' manifest.json | {VERIFY} --floor 3 --arch arm64", 1)
    assert any(line.startswith("REJECTED") and message in line for line in output.splitlines()), output


def test_agent_must_trust_a_key_that_signed() -> None:
    other = sh("pbx-release keygen other.pem").strip()
    Path("files/pbx-agent-1.4.0-linux-arm64").write_bytes(agent("arm64", other))
    assert "agent for arm64: it trusts none" in sh(f"{MANIFEST} | {VERIFY} --key {other}", 1)
    sh(f"{MANIFEST} | pbx-release sign - --key other.pem | {VERIFY} --key {other}")


def test_agent_that_skips_a_rotation_needs_both_signatures() -> None:
    new = sh("pbx-release keygen new.pem").strip()
    Path("files/pbx-agent-1.4.0-linux-arm64").write_bytes(agent("arm64", f"before{new}after="))
    sh(f"{MANIFEST} | pbx-release sign - --key key.pem --key new.pem > both.json")
    verify = "pbx-release verify - --key key.pem --files files"
    sh(f"{verify} < both.json")
    # The running agent relies on the key ID, and the new one on the signature.
    for damage in ("del(.signatures[1].keyid)", ".signatures[1].sig = .signatures[0].sig"):
        assert "agent for arm64: it trusts none" in sh(f"jq '{damage}' both.json | {verify}", 1)


def test_document_is_checked_against_the_release() -> None:
    sh("""cp -r web copy; echo 'requires = ["web"]' > copy/addon.toml""")
    Path("web/template.yaml").write_text(TEMPLATE.replace("nginx", "'{{ secret_options.chart | default(options.chart) }}'"))
    assert "without the options of a document" in sh(f"{MANIFEST} | {VERIFY}", 1)
    web, copy = {"name": "web", "enabled": True, "options": {"chart": "a"}}, {"name": "copy", "enabled": True}
    cases: list[tuple[dict[str, object], int, str]] = [
        ({}, 0, "add-on web: renders"),
        ({"addons": []}, 0, "warning  add-on web"),
        ({"release": "2027.1.2"}, 1, "names release 2027.1.1"),
        ({"agent_version": "1.5.0"}, 1, "the document requires 1.5.0"),
        ({"addons": [web | {"name": "db"}]}, 1, "no such add-on"),
        ({"addons": [web | {"secret_options": {"chart": "canary"}}]}, 1, "writes a secret option"),
        ({"addons": [copy]}, 1, "requires web, which is not enabled"),
        ({"addons": [web, copy]}, 1, "belongs to add-on web"),
    ]
    for change, code, message in cases:
        save("document.json", {"release": "2027.1.1", "agent_version": "1.4.0", "addons": [web]} | change)
        output = sh(f"{MANIFEST} --addon copy | {VERIFY} --document document.json", code)
        assert message in output and "canary" not in output
