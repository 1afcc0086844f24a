"""The files that k3s's servers share, and their encrypted copy in etcd (pkg/bootstrap and pkg/cluster/encrypt.go in k3s)."""

import base64
import hashlib
import json
import os
import time
import uuid
from pathlib import Path

from Crypto.Cipher import AES

from kube import issue_certificate
from processes import write

# Paths under `server`, by their names in the bootstrap data.
SHARED = {"ServiceKey": "tls/service.key", "IPSECKey": "cred/ipsec.psk"}
ETCD_CA = {"ETCDServerCA": "tls/etcd/server-ca.crt", "ETCDServerCAKey": "tls/etcd/server-ca.key"}
KEY_FILE = "cred/encryption-config.json"
KEY_STATE = "cred/encryption-state.json"
PASSWORDS = "cred/passwd"
ROLES = {"node": "agent"}


def password(token: str) -> str:
    return token.strip().split(":")[-1]


def etcd_key(token: str) -> str:
    return "/bootstrap/" + hashlib.sha256(password(token).encode()).hexdigest()[:12]


class Files:
    """k3s reads and writes the encryption key only while `secrets-encryption` is on."""

    def __init__(self, server: Path, encrypts: bool) -> None:
        paths = SHARED | ETCD_CA | {"PasswdFile": PASSWORDS} | ({"EncryptionConfig": KEY_FILE} if encrypts else {})
        self.server = server
        self.paths = {name: server / path for name, path in paths.items()}

    def generate_missing(self) -> None:
        if not (ca := self.paths["ETCDServerCA"]).exists():
            ca.parent.mkdir(parents=True, exist_ok=True)
            issue_certificate(ca.parent, ca.stem, f"/CN=etcd-server-ca@{int(time.time())}", is_ca=True)
        key = {"name": "aescbckey", "secret": base64.b64encode(os.urandom(32)).decode()}
        resources = [{"resources": ["secrets"], "providers": [{"aescbc": {"keys": [key]}}, {"identity": {}}]}]
        config = {"kind": "EncryptionConfiguration", "apiVersion": "apiserver.config.k8s.io/v1", "resources": resources}
        for name, path in self.paths.items():
            if not path.exists():
                write(path, json.dumps(config) if name == "EncryptionConfig" else uuid.uuid4().hex)
        # k3s never corrects this file.
        if "EncryptionConfig" in self.paths and not (self.server / KEY_STATE).exists():
            write(self.server / KEY_STATE, self.key_state())

    def key_state(self) -> str:
        return "start-" + hashlib.sha256((self.server / KEY_FILE).read_bytes()).hexdigest()

    def set_passwords(self, passwords: dict[str, str]) -> None:
        """Changes the file, but not its copy in the datastore."""
        text = "".join(f"{password(token)},{user},{user},k3s:{ROLES.get(user, user)}\n" for user, token in passwords.items())
        if not (file := self.server / PASSWORDS).exists() or file.read_text() != text:
            write(file, text)

    def reconcile(self, data: bytes) -> None:
        """Each start compares the files with the datastore's. An older or missing one is replaced."""
        for name, file in json.loads(data).items():
            path, content = self.paths.get(name), base64.b64decode(file["Content"])
            if path and path.exists() and path.read_bytes() != content and path.stat().st_mtime - file["Timestamp"] >= 3:
                raise OSError(f"{path} newer than datastore and could cause a cluster outage")
        self.write(data)

    def read(self) -> bytes:
        files = {
            name: {"Content": base64.b64encode(path.read_bytes()).decode(), "Timestamp": path.stat().st_mtime}
            for name, path in self.paths.items()
        }
        return json.dumps(files).encode()

    def write(self, data: bytes) -> None:
        for name, file in json.loads(data).items():
            if name in self.paths:
                write(self.paths[name], base64.b64decode(file["Content"]))
                os.utime(self.paths[name], (file["Timestamp"],) * 2)


def derive_key(token: str, salt: str) -> bytes:
    return hashlib.pbkdf2_hmac("sha1", password(token).encode(), salt.encode(), 4096, 32)


def encrypt(token: str, data: bytes) -> str:
    salt, nonce = os.urandom(8).hex(), os.urandom(12)
    ciphertext, tag = AES.new(derive_key(token, salt), AES.MODE_GCM, nonce=nonce).encrypt_and_digest(data)
    return f"{salt}:{base64.b64encode(nonce + ciphertext + tag).decode()}"


def decrypt(token: str, stored: str) -> bytes:
    salt, encoded = stored.split(":")
    sealed = base64.b64decode(encoded)
    return AES.new(derive_key(token, salt), AES.MODE_GCM, nonce=sealed[:12]).decrypt_and_verify(sealed[12:-16], sealed[-16:])
