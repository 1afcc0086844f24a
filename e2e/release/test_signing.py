"""Keys and envelopes, exchanged in both directions with OpenSSL and securesystemslib."""

import base64
import hashlib
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.serialization import load_pem_private_key
from securesystemslib.dsse import Envelope
from securesystemslib.exceptions import VerificationError
from securesystemslib.signer import CryptoSigner, SSlibKey  # type: ignore[attr-defined]

from release_files import load, save, sh

pytestmark = pytest.mark.usefixtures("key")


def test_openssl_rewrites_our_key_identically(key: str) -> None:
    assert sh("openssl pkey -in key.pem") == Path("key.pem").read_text()
    assert sh("openssl pkey -in key.pem -pubout -outform DER | tail -c 32 | base64").strip() == key


@pytest.mark.parametrize("form", ["", "-text", "-pubout", r"| sed '1s/^/\xef\xbb\xbf/; s/$/\r/'", "| sed 's/^/  /; s/$/ /'"])
def test_reads_keys_of_openssl(form: str) -> None:
    sh("openssl genpkey -algorithm ed25519 -out other.pem")
    expected = sh("openssl pkey -in other.pem -pubout -outform DER | tail -c 32 | base64")
    assert sh(f"openssl pkey -in other.pem {form} | pbx-release public-key -") == expected


@pytest.mark.parametrize("encode", ["cat", "base64"])
def test_reads_keys_in_der(key: str, encode: str) -> None:
    sh(f"openssl pkey -in key.pem -outform DER | {encode} > key.der")
    sh(f"openssl pkey -in key.pem -pubout -outform DER | {encode} > public.der")
    assert sh("pbx-release sign manifest.json --key key.der") == Path("signed.json").read_text()
    assert key in sh("mock-portal keys show key.der")
    for argument in ("public.der", '"$(openssl pkey -in key.pem -pubout -outform DER | base64)"'):
        assert "signed by" in sh(f"pbx-release verify signed.json --key {argument}")


@pytest.mark.parametrize(
    "respell", ['gsub("=";"")', 'gsub("[+]";"-") | gsub("/";"_")', 'gsub("/";"_") | gsub("[+]";"-") | gsub("=";"")']
)
def test_verifies_an_envelope_in_any_base64(key: str, respell: str) -> None:
    sh(f"jq '(.payload, .signatures[].sig) |= ({respell})' signed.json > other.json")
    assert "signed by" in sh(f"pbx-release verify other.json --key {key}")
    assert sh("pbx-release sign other.json --key key.pem") == Path("signed.json").read_text()


@pytest.mark.parametrize(
    ("source", "message"),
    [
        ("openssl genpkey -algorithm x25519", "not an Ed25519 key"),
        ("openssl pkey -in key.pem -aes256 -passout pass:test", "encrypted"),
        ("openssl pkey -in key.pem -pubout", "not a PKCS#8 private key"),
        ("head -n 2 key.pem", "not a complete PEM"),
        ("openssl pkcs8 -topk8 -in key.pem -passout pass:test -outform DER", "openssl pkey -inform DER"),
        ("iconv -t UTF-16 key.pem", "iconv -f UTF-16"),
        ("cat /dev/zero", "more than"),
    ],
)
def test_names_an_unusable_key(source: str, message: str) -> None:
    assert message in sh(f"{source} | pbx-release sign manifest.json --key -", 1)


def test_private_key_is_protected() -> None:
    assert sh("umask 0; pbx-release keygen new.pem > /dev/null; stat -c %a new.pem") == "600\n"
    sh("ln -s missing link.pem")
    before = sh("ls -A; cat key.pem")
    for name in ("key.pem", "link.pem"):
        assert "already exists" in sh(f"pbx-release keygen {name}", 1)
    assert sh("ls -A; cat key.pem") == before
    secret = Path("key.pem").read_text().splitlines()[1]
    for arguments, code in [
        ('manifest.json --key "$(cat key.pem)"', 2),
        (f"x --key {secret}", 2),
        ("key.pem --key key.pem", 1),
    ]:
        assert secret[-20:] not in sh(f"pbx-release sign {arguments}", code)
    assert "chmod 600" in sh("chmod 644 key.pem; pbx-release sign manifest.json --key key.pem 2>&1")


def test_securesystemslib_verifies_our_envelope(key: str) -> None:
    raw = base64.b64decode(key)
    public = SSlibKey(hashlib.sha256(raw).hexdigest()[:16], "ed25519", "ed25519", {"public": raw.hex()})
    envelope = Envelope.from_dict(load("signed.json"))
    assert list(envelope.verify([public], 1)) == [public.keyid]
    assert envelope.payload == Path("manifest.json").read_bytes()
    assert envelope.pae().decode() == sh("pbx-release sign manifest.json --print-bytes")
    envelope.payload += b" "
    with pytest.raises(VerificationError):
        envelope.verify([public], 1)


def test_we_verify_an_envelope_of_securesystemslib(key: str) -> None:
    envelope = Envelope(Path("manifest.json").read_bytes(), "application/vnd.pbx.release+json", {})
    envelope.sign(CryptoSigner.generate_ecdsa())
    envelope.sign(CryptoSigner(load_pem_private_key(Path("key.pem").read_bytes(), None)))
    save("theirs.json", envelope.to_dict())
    assert "signed by" in sh(f"pbx-release verify theirs.json --key {key}")
    envelope.payload += b" "
    save("theirs.json", envelope.to_dict())
    assert "no signature matches" in sh(f"pbx-release verify theirs.json --key {key}", 1)


@pytest.mark.parametrize("encode", ["cat", "base64", "base64 | tr +/ -_ | tr -d ="])
def test_attaches_only_a_valid_external_signature(key: str, encode: str) -> None:
    sh("pbx-release sign manifest.json --print-bytes > message")
    attach = f"{encode} | pbx-release sign manifest.json --signature - --public-key {key}"
    assert sh(f"openssl pkeyutl -sign -rawin -inkey key.pem -in message | {attach}") == Path("signed.json").read_text()
    assert "does not match" in sh(f"openssl pkeyutl -sign -rawin -inkey key.pem -in manifest.json | {attach}", 1)


def test_adds_a_second_signature() -> None:
    sh("pbx-release keygen next.pem > next.pub; pbx-release sign signed.json --key next.pem --key key.pem > both.json")
    assert len(load("both.json")["signatures"]) == 2
    sh("pbx-release verify both.json --key key.pem; pbx-release verify both.json --key next.pub")
    assert "no signature matches" in sh("pbx-release verify signed.json --key next.pub", 1)


def test_the_mock_portal_reads_our_key_and_names_other_formats(key: str) -> None:
    assert key in sh("mock-portal keys show key.pem")
    sh("openssl pkey -in key.pem -pubout -out public.pem; mock-portal keys make mock")
    assert "but a public key" in sh("mock-portal keys show public.pem", 2)
    assert "but a certificate" in sh("mock-portal keys show mock/ca.pem", 2)
    assert "from `mock-portal keys make`" in sh("pbx-release public-key mock/release.key", 1)
