"""The commands of `mock-portal` for releases, documents and operations."""

import json
import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from release_files import CHECKOUT, MANIFEST, load, sh


@contextmanager
def portal(*options: str) -> Iterator[None]:
    command = ["mock-portal", "serve", "--listen=127.0.0.1:0", "--lab=127.0.0.1:0", "--data=portal.data", *options]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout
            with patch.dict(os.environ, MOCK_PORTAL_LAB_URL=json.loads(process.stdout.readline())["lab_url"]):
                yield
        finally:
            process.kill()


def call(arguments: str) -> Any:
    return json.loads(sh(f"mock-portal {arguments}"))


@pytest.mark.parametrize("dialect", [Path(os.devnull), CHECKOUT / "e2e/reference_portal/all-different.toml"])
def test_signed_release_survives_a_crash(key: str, dialect: Path) -> None:
    Path("dialect.toml").write_text(dialect.read_text())
    option = "--dialect=dialect.toml"
    sh(f"{MANIFEST} {option} | pbx-release sign - --key key.pem {option} > signed.json")
    sh(f"pbx-release verify signed.json --key {key} {option}")
    with portal(option):
        assert "pbx-release sign" in sh("mock-portal release publish manifest.json", 1)
        assert call("release publish - < signed.json") == {"version": "2027.1.1", "warnings": []}
    with portal(option):
        assert call("release list")["releases"][-1]["addons"] == ["web"]
        assert "replaced" in call("release publish --sign manifest.json")["warnings"][0]


def test_documents_and_operations() -> None:
    paths = load(f"{CHECKOUT}/docs/openapi/lab.json")["paths"]
    [put] = [methods["put"] for path, methods in paths.items() if path.endswith("/desired")]
    document = json.dumps(put["requestBody"]["content"]["application/json"]["example"], indent=2)
    Path("document.json").write_text(document, encoding="utf-8-sig", newline="\r\n")
    with portal():
        call("token --cluster c1 --node n1")
        assert call("document set c1 document.json") == {"generation": 1, "warnings": []}
        assert "relaese" in sh("sed s/release/relaese/ document.json | mock-portal document set c1 -", 1)
        assert "expected JSON" in sh("echo 'a: b' | mock-portal document set c1 -", 2)
        assert call("document show c1")["generation"] == 1
        assert "missing field `name`" in sh("mock-portal operation add c1 snapshot.save", 1)
        call("""operation add c1 snapshot.save --params @- <<< '{"name": "a"}'""")
        add = "operation add c1 diag.collect --node n1"
        assert "consent" in str(call(add)["warnings"])
        queued = call(f"{add} --consent ada")
        assert "consent" not in str(queued["warnings"])
        shown = call(f"operation show {queued['id']}")
        assert (shown["kind"], shown["target"], shown["state"]) == ("diag.collect", "n1", "queued")
