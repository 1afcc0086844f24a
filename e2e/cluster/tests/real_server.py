"""A server on which systemd runs real k3s and the agent."""

import itertools
import os
import shutil
import subprocess
from pathlib import Path

from node import Node

from installation import Installation
from kube import Kube
from machine import Machine
from processes import until, write
from real_kubelet import write_image

AGENT = "/var/lib/pbx-agent/bin/pbx-agent"
AGENT_UNIT = Path(__file__).parents[3] / "agent/packaging/pbx-agent.service"
# An official k3s contains these. Another build may run them as child processes.
COMPONENTS = ("kube-apiserver", "kube-controller-manager", "kube-scheduler", "kubelet")
CERTIFICATES = {"ca.crt": "server-ca.crt", "test.crt": "client-admin.crt", "test.key": "client-admin.key"}
SLEEP_IMAGE = "localhost/sleep:1"
# Parallel workers share one network, so each numbers its machines from another start.
NUMBERS = itertools.count(1 + 20 * int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw")))


class RealServer(Node):
    def __init__(self, lab, number, image_config, program, comes_up=True, has_agent=True):
        super().__init__(lab, number, (lab.tls / "ca.crt").read_text())
        root = self.root
        programs = {name: path for name in (*COMPONENTS, "containerd") if (path := shutil.which(name))}
        self.machine = lab.enter_context(Machine(root, next(NUMBERS), programs | {"k3s": program}))
        self.url = f"https://{self.machine.address}:6443"
        self.k3s = Installation(root, f"https://{self.machine.address}:2379")
        self.kube = Kube(self.url, root)
        for name, target in CERTIFICATES.items():
            (root / name).symlink_to(self.k3s.server / "tls" / target)
        self.configure(image_config, "10-image")
        if has_agent:
            self.copy_agent()
        lab.servers.append(self)
        self.machine.boot()
        if comes_up:
            self.wait_until_enrolled()

    def wait_until_enrolled(self):
        self.wait_until_ready()
        until(lambda: self.report()["document"]["result"] == "applied", 400)

    def differences(self):
        """The messages of `k3s_settings_differ` by their subjects, after the agent has compared the settings again."""
        self.wait_for_syncs(2)
        return {it["subject"]: it["message"] for it in self.status()["conditions"] if it["code"] == "k3s_settings_differ"}

    def is_healthy(self):
        command = self.machine.command(AGENT, "status", "--wait", "--healthy", "--timeout=15s")
        return subprocess.run(command, capture_output=True).returncode == 0

    def copy_agent(self):
        shutil.copy(self.lab.agent, write(self.root / "var/lib/pbx-agent/bin/pbx-agent", ""))
        environment = " ".join(f"{key}={value}" for key, value in self.agent_environment.items())
        write(self.root / "etc/systemd/system/pbx-agent.service", AGENT_UNIT.read_text())
        write(self.root / "etc/systemd/system/pbx-agent.service.d/lab.conf", f"[Service]\nEnvironment={environment}\n")

    def uninstall_agent(self):
        self.machine.run(AGENT, "uninstall", "--yes")

    def run_agent(self, *arguments):
        return self.machine.run(AGENT, *arguments)

    def reinstall_agent(self):
        self.copy_agent()
        self.systemctl("enable", "--now", "pbx-agent")

    def systemctl(self, *arguments):
        return self.machine.run("systemctl", *arguments).strip()

    def import_sleep_image(self):
        write_image(self.root / "var/image.tar", SLEEP_IMAGE, Path(shutil.which("sleep")), ["sleep", "infinity"])
        self.machine.run("ctr", "--namespace=k8s.io", "images", "import", "/var/image.tar")

    def runs(self, command):
        return " ".join(command) in self.machine.run("ps", "-e", "-o", "args=").splitlines()

    def set_unit_flags(self, flags):
        unit = f"[Service]\nExecStart=\nExecStart=/usr/local/bin/k3s server {flags}\n"
        write(self.root / "etc/systemd/system/k3s.service.d/flags.conf", unit)
        self.systemctl("daemon-reload")

    def unit_property(self, name):
        return self.systemctl("show", "--value", f"--property={name}", "k3s")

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
        return self.unit_property("ActiveState") == "active"

    def invocation(self):
        return self.unit_property("InvocationID")

    def power_off(self):
        self.machine.close()

    def reboot(self):
        self.power_off()
        self.machine.boot()
