"""Runs against a shared staging system: earlier data, deploys, gateways and logs."""

import re
import socket
import sqlite3

import pytest
from test_conformance import check, edited_portal
from test_external import CONVERGED, ENROLLED, RESULTS, SAVE, SAVED, errors, scenario

RESTART = 'at = "3s", do.restart_portal = { with_data = true }'


def count(lab, table):
    return sqlite3.connect(lab.directory / "portal.db").execute(f"SELECT count(*) FROM {table}").fetchone()[0]


def rollout(agent, defect=""):
    return [
        f'at = "1s", do.release = {{ version = "2026.12.1", agent_version = "{agent}"{defect} }}',
        f'at = "2s", do.set_document = {{ release = "2026.12.1", agent_version = "{agent}" }}',
    ]


def test_another_release_of_the_same_version_is_not_the_portals_failure(lab):
    target = lab.reference().controlled
    for _ in range(2):
        lab.run(scenario([ENROLLED], rollout("1.4.0"), seconds=5), *target)
    text = scenario(['updated = { to = "1.5.0", exactly = "all" }'], rollout("1.5.0"), seconds=7)
    assert "already has a different release 2026.12.1 (agent_version" in lab.run(text, *target, exits=5).verdict


def test_a_broken_agent_release_is_listed_as_injected(lab):
    run = lab.run(scenario([ENROLLED], rollout("1.5.0", ', defect = "never_syncs"'), seconds=10), *lab.reference().controlled)
    assert set(errors(run)) == {(True, None, "timed_out_connect")}


def test_clean_up_deletes_only_the_runs_own_clusters(lab):
    target, text = lab.reference("--clean-up").controlled, scenario([ENROLLED], seconds=3)
    lab.run(text, *target, "--identities=kept")
    assert "clean-up: deleted 4 of 4 clusters" in lab.run(text, *target, "--shards=2").result["notes"]
    assert "deleted 1 of 1" in check(lab, *target, "--case=sync", exits=0).stderr
    assert count(lab, "agents") == 4


@pytest.mark.parametrize(("lost", "exits"), [('not path.endswith("operations")', 0), ("True", 5)])
def test_a_502_is_retried_unless_that_could_queue_an_operation_twice(lab, lost, exits):
    call = 'adapter.handle(db, method, path, json.loads(body or b"null"))'
    gateway = f"""response, seen = {call}, vars(options).setdefault("seen", [])
            seen.append(path)
            return (502, {{}}) if seen.count(path) == 1 and {lost} else response"""
    run = lab.run(
        scenario([CONVERGED, SAVED], [SAVE], seconds=9), *edited_portal(lab, f"return {call}", gateway).controlled, exits=exits
    )
    assert count(lab, "operations") == 4 and ("status 502" in run.verdict) == bool(exits)


def test_a_deploy_loses_nothing(lab):
    run = lab.run(scenario([ENROLLED, RESULTS], [SAVE, RESTART]), *lab.reference("--workers=3").controlled)
    assert run.result["timeline"][1]["became"]["done"]["meant"] == 1


def test_a_restart_needs_the_capability_and_never_drops_data(lab):
    target = lab.reference().controlled
    assert (
        "only the embedded"
        in lab.run(scenario([ENROLLED], [RESTART.replace("true", "false")], seconds=4), *target, exits=5).stderr
    )
    target[-1] = lab.command_adapter
    assert "needs the `restart` capability" in lab.run(scenario([ENROLLED], [RESTART], seconds=4), *target, exits=5).stderr


def test_logged_requests_are_in_the_portals_log(lab):
    target = lab.reference("--nginx-directives=location ~ /manifest$ { return 500; }").controlled
    run = lab.run(scenario([ENROLLED], seconds=6), *target, "--header=traceparent: {traceparent}", "--shards=2")
    log = run.result["details"]["requests"]
    assert {(it["endpoint"], it["status"], it["agent_id"][:4]) for it in log["failed"]} == {("manifest", 500, "agt_")}
    for it in log["failed"] + log["slowest"]:
        line = " {status} .*/{endpoint} .* {portal_request_id} 00-{request_id}-[0-9a-f]{{16}}-01".format(**it)
        assert len(re.findall(line, lab.read("access.log"))) == 1
        assert it["request_id"] in lab.read("out/report.html")
    assert "requests" not in lab.run(scenario([ENROLLED], seconds=3), *target).result["details"]


@pytest.mark.parametrize(("protocol", "cause"), [("http2", "accepts only HTTP/2"), ("", "HTTP 40[05] for CONNECT")])
def test_an_http2_port_and_a_proxys_status_are_named(lab, protocol, cause):
    with socket.create_server(("127.0.0.1", 0)) as free:
        address = f"127.0.0.1:{free.getsockname()[1]}"
    target = lab.reference(f"--nginx-directives=listen {address} {protocol};").controlled
    target = [f"--portal=http://{address}", *target[2:]] if protocol else [*target, f"--proxy=http://{address}"]
    assert re.search(cause, lab.run(scenario([ENROLLED]), *target, exits=4).verdict)
