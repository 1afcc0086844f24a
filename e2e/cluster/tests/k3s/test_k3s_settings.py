"""Settings with which a real k3s does not run what the portal asked, and settings that defeat nothing."""

import os
import time
from datetime import UTC, datetime, timedelta

import pytest

from processes import run, until, write

pytestmark = pytest.mark.chained

CONFIG = "etc/rancher/k3s/config.yaml"
# YAML 1.2 forbids a comment without a space before it, but k3s accepts that.
OWN = 'tls-san: ["own.example"]# ours\n'
NO_SNAPSHOTS = "etcd-disable-snapshots: true\n"


@pytest.fixture(scope="module")
def server(new_server, lab):
    write(lab.directory / "n-1" / CONFIG, OWN + NO_SNAPSHOTS)
    return new_server(1, {"token": "own-token"}, comes_up=False)


def conditions(server):
    return {it["code"] for it in server.status()["conditions"]}


def test_first_start_waits_only_for_the_token_and_the_node_name(server):
    server.wait_for_problem("10-image.yaml overrides the portal's token")
    server.configure({"node-name": "other"}, "10-image")
    server.wait_for_problem("10-image.yaml names the Node other")
    assert server.k3s_log() == "" and "own-token" not in server.agent_log()

    server.configure({}, "10-image")
    server.wait_until_enrolled()
    certificate = server.k3s.server / "tls/serving-kube-apiserver.crt"
    assert "DNS:own.example" in run("openssl", "x509", "-noout", "-text", "-in", certificate)


def test_disabled_snapshots_are_named_until_the_key_is_removed(server):
    assert "ETCD snapshots are disabled" in server.k3s_log()
    assert server.differences().keys() == {"etcd-disable-snapshots"}
    server.wait_for_problem(f"`etcd-disable-snapshots` in /{CONFIG} turns off the portal's snapshots")
    assert not server.is_healthy()

    write(server.root / CONFIG, (server.root / CONFIG).read_text().replace(NO_SNAPSHOTS, ""))
    server.restart_k3s()
    assert server.differences() == {}
    until(server.is_healthy)


def test_invalid_schedule_in_the_unit_is_named_and_its_snapshots_are_overdue(server):
    """https://github.com/k3s-io/k3s/issues/14085"""
    os.utime(server.root / f"{CONFIG}.d/50-pbx-snapshots.yaml", (0, time.time() - timedelta(days=3).total_seconds()))
    server.set_unit_flags(r"--etcd-snapshot-schedule-cron '\\* \\* \\* \\* \\*'")
    server.restart_k3s()
    assert "in the command line of k3s.service" in server.differences()["etcd-snapshot-schedule-cron"]
    until(lambda: "snapshots_overdue" in conditions(server))
    assert server.status()["last_snapshot"] is None


def test_scheduled_snapshot_ends_the_condition(server, lab):
    began = datetime.now(UTC)
    server.set_unit_flags("")
    server.converge(host=lab.document["host"] | {"snapshot_schedule": "* * * * *"})
    assert datetime.fromisoformat(until(lambda: server.status()["last_snapshot"], 400, 1)) > began
    until(server.is_healthy)


def test_restart_that_waits_for_the_window_is_silent(server, lab):
    day = (datetime.now(UTC) + timedelta(days=3)).strftime("%a").lower()
    server.converge(maintenance_window={"days": [day], "start": "03:00", "duration_minutes": 60, "time_zone": "UTC"})
    server.converge(host=lab.document["host"] | {"snapshot_schedule": "0 */2 * * *", "ingress_mode": "bundled"})
    until(lambda: server.status()["restart_waits_until"])
    assert server.differences() == {}
    assert server.is_healthy()


def test_later_rotation_of_the_token_is_silent(server):
    assert server.run_k3s("token", "rotate", "--new-token=rotated").returncode == 0
    assert server.differences() == {}
    server.configure({"token": "rotated"})
    server.restart_k3s()
    assert server.differences() == {}
    until(server.is_healthy)
