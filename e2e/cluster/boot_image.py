"""The smallest file that passes the agent's check of a unified kernel image. It does not boot."""

import struct

HEADERS = 512


def boot_image(content: bytes) -> bytes:
    """An amd64 image whose `.linux` section is `content`."""
    dos = struct.pack("<60sI", b"MZ", 64)
    coff = struct.pack("<4sHH12xH2x", b"PE", 0x8664, 2, 240)
    # PE32+, an EFI application, and 16 empty data directories.
    optional = struct.pack("<H66xH38xI128x", 0x20B, 10, 16)
    sections = b"".join(struct.pack("<8s8xII16x", name, len(content), HEADERS) for name in (b".osrel", b".linux"))
    return (dos + coff + optional + sections).ljust(HEADERS, b"\0") + content
