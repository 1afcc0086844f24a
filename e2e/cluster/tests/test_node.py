"""Enrollment, idle cost and the failures of a single node."""

import json
import re
from pathlib import Path

from kube import LEASES
from processes import until, write


def test_enrollment_configures_k3s_before_its_first_start(server):
    server.wait_for_syncs(2)
    [config] = server.service.starts
    assert (config["node-name"], config["secrets-encryption"], config["etcd-snapshot-retention"]) == ("n-1", True, 14)
    assert config["disable"] == ["metrics-server", "traefik", "servicelb"]
    assert server.kube.secret("hcloud") == {"token": "cloud-token", "network": "net-1"}
    assert "enrollment_token" not in json.loads((server.root / "etc/pbx-agent/config.yaml").read_bytes())
    holder = server.kube.get(f"{LEASES.format('pbx-system')}/pbx-agent-leader")["spec"]["holderIdentity"]
    assert holder.startswith(server.status()["agent_id"])
    assert server.report()["problems"] == []


def test_idle_cycle_makes_three_api_calls(server):
    """Two probes in each cycle, and two calls for the Lease in about every other one."""
    server.wait_for_syncs(8)

    def idle_cycles():
        lines = (server.root / "audit.log").read_text().split("\n")[:-1]
        cycles = " ".join(json.loads(line)["requestURI"].split("?")[0] for line in lines).split("/readyz")[-8:-1]
        return {tuple(sorted(set(cycle.split()))) for cycle in cycles if "secrets" not in cycle}

    # On a busy machine, a call can slip into the next cycle.
    lease = f"{LEASES.format('pbx-system')}/pbx-agent-leader"
    until(lambda: idle_cycles() == {("/version",), ("/api/v1/nodes", lease, "/version")}, 300, 1)


def test_invalid_schedule_keeps_the_previous_one(server, lab):
    host = lab.document["host"]
    server.converge(host=host | {"snapshot_schedule": "0 3 * * 7"})
    assert "day of week" in server.report()["document"]["message"]
    assert server.k3s.config()["etcd-snapshot-schedule-cron"] == host["snapshot_schedule"]
    server.converge(host=host)


def test_flood_from_k3s_is_bounded(server):
    def peak_kib():
        return int(re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{server.agent.pid}/status").read_text())[1])

    k3s = server.root / "usr/local/bin/k3s"
    original, before = k3s.read_text(), peak_kib()
    write(k3s, "#!/bin/sh\nseq 100000 >&2; head -c 100M /dev/zero | tr '\\0' x >&2; exit 1")
    assert "exit status: 1" in server.fails("snapshot.save", name="flood")
    write(k3s, original)
    assert peak_kib() - before < 20 * 1024
    assert (server.root / "agent.log").stat().st_size < 50_000


def test_rejected_certificate_is_named_and_a_renewed_one_is_picked_up(server):
    kubeconfig = server.kube.write_kubeconfig(server.root / "etc/rancher/k3s/k3s.yaml", "stranger")
    until(lambda: "rejected the client certificate" in str(server.report()["problems"]))
    server.kube.write_kubeconfig(kubeconfig, "agent")
    until(lambda: server.report()["k3s"]["api"] == "up")


def test_cloned_disk_stops_even_if_the_metadata_service_fails_later(server):
    server.running.close()
    reports = server.at_portal()["reports"]
    for starts, server_id in enumerate(["99", "unavailable"], 1):
        write(server.server_id, server_id)
        server.restart_agent()
        until(lambda starts=starts: (server.root / "agent.log").read_text().count("this disk was cloned") == starts)
        assert "enrolled on server 1 and now runs on server 99" in server.status()["idle_reason"]
        assert server.status()["idle_code"] == "cloned_disk"
    assert server.at_portal()["reports"] == reports
    write(server.server_id, "1")
    server.restart_agent()
    server.wait_for_syncs(1)
    assert server.status()["idle_reason"] is None


def test_metadata_outage_does_not_stop_the_original(server):
    server.server_id.unlink()
    server.restart_agent()
    until(lambda: "cannot verify the server ID" in str(server.report()["problems"]))
    write(server.server_id, "1")
    until(lambda: server.report()["problems"] == [])
