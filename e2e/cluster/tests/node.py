"""What a test does with any server, whether it runs real k3s or the stand-in."""

import base64
import json
import subprocess
import uuid
from contextlib import contextmanager, suppress

from nacl.public import PrivateKey, SealedBox

from kube import SECRETS, Kube
from processes import until, write

# With these settings etcd starts, and then k3s exits.
BROKEN_API = {"kube-apiserver-arg": ["audit-policy-file=/missing"]}


class Node:
    """A subclass provides `k3s`, `kube` and `url`, and controls k3s and the agent."""

    def __init__(self, lab, number, ca):
        self.lab, self.name = lab, f"n-{number}"
        self.root = lab.directory / self.name
        self.server_id = write(lab.directory / "www" / self.name, str(number))
        self.ca = ca
        self.former_ids = set()
        self.configure_agent()
        self.agent_environment = {
            "PBX_AGENT_TEMPO": lab.tempo,
            "PBX_AGENT_VERSION": "1.4.0",
            "PBX_RELEASE_KEYS": lab.portal["release_keys"][0]["public"],
        }

    def configure_agent(self):
        """Writes its configuration with a new token."""
        identity = {"cluster_id": "c-1", "node_name": self.name}
        token = self.lab.control("POST", "/tokens", identity | {"server_id": int(self.server_id.read_text())})["tokens"][0][
            "token"
        ]
        config = identity | {
            "portal": self.lab.portal["agents_url"],
            "metadata_url": f"{self.lab.files}/{self.name}",
            "enrollment_token": token,
        }
        if self.ca:
            config["ca_file"] = "/etc/pbx-agent/ca.pem"
            write(self.root / "etc/pbx-agent/ca.pem", self.ca)
        write(self.root / "etc/pbx-agent/config.yaml", "\ufeff" + json.dumps(config, indent=2))

    def configure(self, settings, name="70-own"):
        return write(self.root / f"etc/rancher/k3s/config.yaml.d/{name}.yaml", json.dumps(settings))

    @contextmanager
    def edited(self, settings):
        """The operator has changed the configuration, and has not restarted k3s."""
        file = self.configure(settings)
        yield file
        file.unlink(missing_ok=True)

    def run_k3s(self, *arguments):
        command = [*self.k3s_command(), *arguments]
        return subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=400)

    def is_ready(self):
        with suppress(OSError):
            return self.has_started() and self.kube.request("GET", "/readyz").ok
        return False

    def wait_until_ready(self):
        until(self.is_ready, 400, 0.5)

    def start_k3s(self):
        self.launch_k3s()
        self.wait_until_ready()

    def restart_k3s(self):
        self.stop_k3s()
        self.start_k3s()

    def start_fails(self, reason):
        """Starts k3s, and returns the line with which it exits. systemd keeps restarting it."""
        seen = len(self.k3s_log())
        self.launch_k3s()
        return until(lambda: [it for it in self.k3s_log()[seen:].splitlines() if reason in it], 400, 1)[-1]

    def corrupt_datastore(self):
        self.stop_k3s()
        with (self.k3s.db / "etcd/member/snap/db").open("r+b") as file:
            file.write(b"corrupt!" * 2048)
        return self.start_fails("panic: failed to open database")

    @contextmanager
    def untouched(self):
        """k3s keeps running through the block, with the same configuration and member."""
        before = self.invocation(), self.k3s.config(), self.k3s.member_name()
        yield
        assert (self.invocation(), self.k3s.config(), self.k3s.member_name()) == before

    def mark(self, name):
        """Stores a Secret, by which a test recognizes this datastore later."""
        secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name, "labels": {"mark": ""}}}
        until(lambda: self.kube.call("PATCH", f"{SECRETS}/{name}?fieldManager=test", secret, "apply-patch+yaml"))

    def marks(self):
        self.wait_until_ready()
        return {it["metadata"]["name"] for it in until(lambda: self.kube.get(f"{SECRETS}?labelSelector=mark"))["items"]}

    def post_rejoin(self, target, **changes):
        return self.post("server.rejoin", **{"server_url": target.url, "token": target.k3s.config()["token"]} | changes)

    def enroll_again(self):
        former = self.at_portal()["id"]
        self.uninstall_agent()
        self.lab.control("POST", f"/agents/{former}/revoke")
        self.former_ids.add(former)
        self.configure_agent()
        self.reinstall_agent()

    def issue(self, subject, role):
        """Returns the path of the kubeconfig."""
        key = PrivateKey.generate()
        recipient = base64.b64encode(bytes(key.public_key)).decode()
        result = self.succeeds("access.issue", subject=subject, role=role, lifetime_seconds=3600, recipient_key=recipient)
        sealed = base64.b64decode(result["sealed_kubeconfig"]["sealed"])
        return write(self.root / uuid.uuid4().hex, SealedBox(key).decrypt(sealed))

    def fails_to_issue(self, subject, role):
        recipient = base64.b64encode(bytes(PrivateKey.generate().public_key)).decode()
        return self.fails("access.issue", subject=subject, role=role, lifetime_seconds=3600, recipient_key=recipient)

    def accepts(self, kubeconfig):
        """Whether the token of an issued kubeconfig can list Secrets here."""
        token = json.loads(kubeconfig.read_text())["users"][0]["user"]["token"]
        client = Kube(self.kube.url, self.kube.pki)
        client.session.cert = None
        client.session.headers["Authorization"] = f"Bearer {token}"
        response = client.request("GET", SECRETS)
        assert response.status_code in (200, 401, 403), response.text
        return response.ok

    def status(self):
        return json.loads(self.run_agent("status"))

    def at_portal(self):
        agents = self.lab.control("GET", "/agents")["agents"]
        ids = [it["id"] for it in agents if it["node_name"] == self.name and it["id"] not in self.former_ids]
        return self.lab.control("GET", f"/agents/{ids[0]}")

    def report(self):
        return self.at_portal()["last_report"] or {}

    def wait_for_syncs(self, count):
        wanted = self.at_portal()["reports"] + count
        until(lambda: self.at_portal()["reports"] >= wanted)

    def wait_for_problem(self, text):
        until(lambda: any(text in problem for problem in self.report()["problems"]), 400)

    def converge(self, **changes):
        self.lab.desire(**changes)
        until(lambda: self.report()["document"]["applied_generation"] == self.lab.generation)

    def post(self, kind, **params):
        consent = {"by": "test", "at": "2026-12-01T00:00:00Z", "text": "yes"}
        return self.lab.control(
            "POST", "/clusters/c-1/operations", {"kind": kind, "target": self.name, "params": params, "consent": consent}
        )["id"]

    def outcome(self, operation, state):
        """The result of an operation that succeeded, or the message of one that did not."""
        until(lambda: self.lab.control("GET", f"/operations/{operation}")["ended_at"], 900)
        ended = self.lab.control("GET", f"/operations/{operation}")
        assert ended["state"] == state, json.dumps(ended["events"][-2:])
        return ended["result"] if state == "succeeded" else ended["events"][-1]["message"]

    def succeeds(self, kind, **params):
        return self.outcome(self.post(kind, **params), "succeeded")

    def fails(self, kind, **params):
        return self.outcome(self.post(kind, **params), "failed")

    def final_message(self, operation):
        return self.lab.control("GET", f"/operations/{operation}")["events"][-1]["message"]

    def addon_reaches(self, name, state, message=""):
        def matches(addon):
            return (addon["name"], addon["state"]) == (name, state) and message in (addon["message"] or "")

        return until(lambda: [it for it in self.report()["addons"] if matches(it)])[0]["message"]
