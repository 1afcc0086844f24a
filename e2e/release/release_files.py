"""The smallest files that make a release, and a shell to run the tools in."""

import json
import struct
import subprocess
from pathlib import Path
from typing import Any

CHECKOUT = Path(__file__).resolve().parents[2]
MANIFEST = (
    "pbx-release manifest 2027.1.1 --floor 3 --dist files --base-url https://files.invalid/r/ --addon web/"
    " --image 'files/node #1.efi' --k3s-version v1.34.1+k3s1 --created-at 2027-01-01T00:00:00Z"
)
TEMPLATE = """\
# Grüße: DSSE counts bytes, not characters.
apiVersion: helm.cattle.io/v1
kind: HelmChart
metadata: {name: web, namespace: kube-system}
spec: {chart: nginx}
"""


def sh(script: str, code: int = 0) -> str:
    """Checks the exit code, and returns stdout, with stderr after a failure."""
    result = subprocess.run(["bash", "-euo", "pipefail", "-c", script], capture_output=True, text=True, timeout=600)
    assert result.returncode == code and "panicked at" not in result.stderr, result.stdout + result.stderr
    return result.stdout + (result.stderr if code else "")


def load(name: str) -> Any:
    return json.loads(Path(name).read_text())


def save(name: str, value: object) -> None:
    Path(name).write_text(json.dumps(value))


def agent(arch: str, keys: str) -> bytes:
    """An ELF header and the text of the keys. It does not run."""
    return b"\x7fELF".ljust(18, b"\0") + struct.pack("<H", {"amd64": 62, "arm64": 183}[arch]) + keys.encode()


def image(arch: str) -> bytes:
    """An EFI application with the sections of a unified kernel image. It does not boot."""
    headers, size = 512, 100_000
    dos = struct.pack("<2s58xI", b"MZ", 64)
    coff = struct.pack("<4sHH12xH2x", b"PE", {"amd64": 0x8664, "arm64": 0xAA64}[arch], 2, 240)
    optional = struct.pack("<H66xH38xI128x", 0x20B, 10, 16)
    sections = b"".join(struct.pack("<8s8xII16x", name, size, headers) for name in (b".osrel", b".linux"))
    return (dos + coff + optional + sections).ljust(headers + size, b"\0")
