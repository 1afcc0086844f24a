"""A server on which systemd runs real k3s and the agent."""

import shutil
from pathlib import Path

from node import Node

from installation import Installation
from kube import Kube
from machine import Machine
from processes import until, write

AGENT_UNIT = Path(__file__).parents[3] / "agent/packaging/pbx-agent.service"
# An official k3s contains these. Another build may run them as child processes.
COMPONENTS = ("kube-apiserver", "kube-controller-manager", "kube-scheduler", "kubelet")
CERTIFICATES = {"ca.crt": "server-ca.crt", "test.crt": "client-admin.crt", "test.key": "client-admin.key"}


class RealServer(Node):
    def __init__(self, lab, number, image_config, program):
        super().__init__(lab, number, (lab.tls / "ca.crt").read_text())
        root = self.root
        programs = {name: path for name in (*COMPONENTS, "containerd") if (path := shutil.which(name))}
        self.machine = lab.enter_context(Machine(root, number, programs | {"k3s": program}))
        self.url = f"https://{self.machine.address}:6443"
        self.k3s = Installation(root, f"https://{self.machine.address}:2379")
        self.kube = Kube(self.url, root)
        for name, target in CERTIFICATES.items():
            (root / name).symlink_to(self.k3s.server / "tls" / target)
        self.configure(image_config, "10-image")
        shutil.copy(lab.agent, write(root / "var/lib/pbx-agent/bin/pbx-agent", ""))
        environment = " ".join(f"{key}={value}" for key, value in self.agent_environment.items())
        write(root / "etc/systemd/system/pbx-agent.service", AGENT_UNIT.read_text())
        write(root / "etc/systemd/system/pbx-agent.service.d/lab.conf", f"[Service]\nEnvironment={environment}\n")
        lab.servers.append(self)
        self.machine.boot()
        self.wait_until_ready()
        until(lambda: self.report()["document"]["result"] == "applied", 400)

    def systemctl(self, *arguments):
        return self.machine.run("systemctl", *arguments).strip()

    def stop_agent(self):
        self.systemctl("stop", "pbx-agent")

    def agent_log(self):
        return self.machine.journal("pbx-agent", "short")

    def k3s_log(self):
        return self.machine.journal("k3s")

    def k3s_command(self):
        return self.machine.command("k3s")

    def path_for_k3s(self, path):
        return "/" / path.relative_to(self.root)

    def stop_k3s(self):
        self.systemctl("stop", "k3s")

    def launch_k3s(self):
        self.systemctl("start", "--no-block", "k3s")

    def has_started(self):
        return self.systemctl("show", "--value", "--property=ActiveState", "k3s") == "active"

    def invocation(self):
        return self.systemctl("show", "--value", "--property=InvocationID", "k3s")

    def power_off(self):
        self.machine.close()
