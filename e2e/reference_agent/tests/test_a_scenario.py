"""Scenarios whose agents are processes. The file's name makes these long tests start first."""

import json
import signal
import time
from pathlib import Path

import pytest

MIXED = """
name = "mixed"
duration = "30s"
generator.lateness_p99_at_most = "10s"
portal.document = { release = "2026.11.1", agent_version = "1.4.0" }
population = [{ name = "real", count = 2, tempo = 0.05 }, { name = "engines", count = 5, tempo = 0.05 }]
timeline = [
    { at = "10s", do.inject = { name = "down", fault = { problem = { code = "internal" } }, lasts = "3s" } },
    { at = "15s", do.crash = { share = 1, lasts = "1s" } },
    { at = "17s", do.operation = { kind = "agent.rotate_key" } },
]
expect = [
    { operations = { kind = "agent.rotate_key", state = "succeeded", exactly = 7 } },
    { agents = { population = "real", state = "converged", at_least = 1, from = "25s" } },
]
"""
SHORT = """
name = "short"
duration = "10s"
generator.lateness_p99_at_most = "10s"
population = [{ name = "real", count = 1, tempo = 0.2, node.boot_time = "0s" }]
expect = [{ count = { endpoint = "sync", outcome = "ok", at_least = 2 } }]
"""
# At a smaller tempo, a busy machine would lengthen constant waits enough to make them legal.
OUTAGE = """
name = "outage"
duration = "45s"
generator.lateness_p99_at_most = "10s"
population = [{ name = "real", count = 1, tempo = 0.2, node.boot_time = "0s" }]
timeline = [{ at = "10s", do.inject = { name = "down", fault = { problem = { code = "internal" } }, lasts = "35s" } }]
expect = [{ enrolled = { exactly = "all" } }]
"""
LATE = """
name = "late"
duration = "14s"
generator.lateness_p99_at_most = "10s"
population = [{ name = "real", count = 1, tempo = 0.05, node.boot_time = "0s" }]
timeline = [{ at = "2s", do.inject = { name = "closed", fault = "refuse", lasts = "2s" } }]
expect = [{ recovery = { after = "closed.end", within = "9s" } }]
"""
SET_BACK = """
name = "set-back"
duration = "60s"
generator.lateness_p99_at_most = "10s"
population = [{ name = "real", count = 2, tempo = 0.1, node.boot_time = "0s" }]
timeline = [{ at = "20s", do.inject = { name = "back", fault.node_clock.offset_ms = -3_600_000, lasts = "until_cleared" } }]
expect = [{ staleness = { at_most = "25s" } }]
"""
ROLLBACK = """
name = "rollback"
duration = "90s"
generator.lateness_p99_at_most = "10s"
portal.document = { release = "2026.11.1", agent_version = "1.4.0" }
population = [{ name = "real", count = 1, tempo = 0.05 }]
timeline = [
    { at = "10s", do.release = { version = "2026.12.1", agent_version = "1.4.9", floor = 13, defect = "DEFECT" } },
    { at = "11s", do.set_document = { release = "2026.12.1", agent_version = "1.4.9" } },
    { at = "60s", do.release = { version = "2026.12.2", agent_version = "1.5.0", floor = 13 } },
    { at = "61s", do.set_document = { release = "2026.12.2", agent_version = "1.5.0" } },
]
expect = [{ updated = { to = "1.4.9", exactly = 0 } }, { updated = { to = "1.5.0", exactly = "all" } }]
"""
SNAPSHOT = """
name = "snapshot"
duration = "25s"
generator.lateness_p99_at_most = "10s"
portal.document = { release = "2026.11.1", agent_version = "1.4.0" }
population = [{ name = "real", count = 1, tempo = 0.05 }]
timeline = [{ at = "12s", do.operation = { kind = "snapshot.save", params.name = "a" } }]
expect = [{ operations = { kind = "snapshot.save", state = "succeeded", exactly = "all" } }]
"""
STALLED = """
name = "stalled"
duration = "40s"
warm_up = "10s"
invariants = ["pacing"]
population = [{ name = "real", count = 3, tempo = 0.1, node.boot_time = "0s" }]
expect = [{ sync_deficit = { at_most = 0.05 } }]
"""


def tolerant_copy(lab, scenario: str) -> str:
    """The other tests keep this machine busy, which is no concern of these."""
    text = (Path(__file__).parents[3] / "scenarios" / f"{scenario}.toml").read_text()
    (lab.directory / "s.toml").write_text(f'generator.lateness_p99_at_most = "10s"\n{text}')
    return "s.toml"


def test_shipped(lab):
    output, _ = lab.call("run", tolerant_copy(lab, "storm-426"), "--agents=12", "--out=out", *lab.pbx_agent(), exits=0)
    assert "untested for processes: steps-recorded" in output and "timers scaled to tempo 0.2" in output
    assert "Agents by version" in (lab.directory / "out/report.html").read_text()
    lab.call("view", "out", exits=0)


def test_failure_names_the_duty(lab) -> None:
    output, _ = lab.call("run", tolerant_copy(lab, "storm-426"), "--agents=6", *lab.python("pbx.py", "ignores-426"), exits=1)
    verdict = output.splitlines()[-1]
    assert verdict.startswith("FAIL") and "did not update after a 426" in verdict and "check its time" not in verdict
    # A later document does update it. The terminal has the latest events of a history, and the result has all.
    assert "runs agent 1.5.0" in output
    assert "has the valid manifest of agent 1.5.0" in (lab.directory / "loadgen-results/storm-426-1/result.json").read_text()


def test_stall_of_loadgen_is_not_blamed_on_the_agents(lab) -> None:
    (lab.directory / "s.toml").write_text(STALLED)
    process = lab.start("run", "s.toml", *lab.pbx_agent())
    try:
        progress = (line for line in process.stderr if " enrolled | " in line and "LATE" not in line)
        next(progress), next(progress)
        process.send_signal(signal.SIGSTOP)
        time.sleep(12)
        process.send_signal(signal.SIGCONT)
        output, _ = process.communicate()
    finally:
        process.kill()
    assert process.returncode == 3 and "the generator could not keep up" in output, output


@pytest.mark.parametrize(
    ("scenario", "mutant", "exits"),
    [
        ("steady", "reports-an-end-twice", 6),
        ("clock-skew", "keeps-its-wrong-clock", 6),
        ("portal-outage", "gives-up-in-an-outage", 1),
    ],
)
def test_shipped_scenario_finds_a_defect(lab, scenario: str, mutant: str, exits: int) -> None:
    lab.call("run", tolerant_copy(lab, scenario), "--agents=6", *lab.pbx_agent(f"PBX_AGENT_MUTANT={mutant}"), exits=exits)


@pytest.mark.parametrize("defect", ["never_syncs", "dies_at_start", "does_not_run"])
def test_node_survives_a_defective_release(lab, defect: str) -> None:
    run(lab, ROLLBACK.replace("DEFECT", defect), *lab.pbx_agent(), exits=0)


@pytest.mark.parametrize(("defect", "exits"), [("", 0), ("wall-clock-timer", 1)])
def test_clock_of_the_process_moves(lab, defect: str, exits: int) -> None:
    assert "libfaketime moves the agent's clock" in run(lab, SET_BACK, *lab.python("pbx.py", defect), exits=exits)


def test_static_binary_is_tested_only_for_a_constant_offset(lab) -> None:
    output = run(lab, SET_BACK, "--abort-on-failure", *lab.pbx_agent(), exits=5)
    assert "timers are untested under fault `back`" in output and "ended the run at its start" in output
    assert "install libfaketime" not in output
    run(lab, SET_BACK.replace('at = "20s"', 'at = "0s"'), *lab.pbx_agent(), exits=0)


def test_update_without_its_builds_is_refused(lab) -> None:
    _, log = lab.call("run", "storm-426", "--agents=6", "--command=touch started", exits=2)
    assert "--update 1.5.0=FILE" in log and "cargo xtask test-agents" in log
    assert not (lab.directory / "started").exists()
    assert "release key" in lab.call("run", "storm-426", "--agents=6", *lab.pbx_agent("PBX_RELEASE_KEYS="), exits=2)[1]
    assert "cargo xtask test-agents" in lab.call("run", "storm-426", "--agents=6", "--builds=.", exits=2)[1]


def test_other_agent_gets_no_restore(lab) -> None:
    text = MIXED.replace("agent.rotate_key", "cluster.restore")
    text = text.replace('restore" }', 'restore", params = { snapshot = "a", source = "local" } }')
    assert "could reset a real cluster" in run(lab, text, "--abort-on-failure", *lab.python("pbx_node.py"), exits=5)


@pytest.mark.parametrize(
    ("agent", "exits", "text"),
    [
        (["pbx_node.py"], 0, "untested on the node: whether `snapshot.save` did what the agent reported"),
        (["pbx_node.py", "no-k3s"], 5, "reported a trial snapshot as failed"),
        (["pbx.py"], 1, "unsupported"),
    ],
)
def test_snapshots_of_other_agents(lab, agent: list[str], exits: int, text: str) -> None:
    assert text in run(lab, SNAPSHOT, *lab.python(*agent), exits=exits)


@pytest.mark.parametrize(
    ("defect", "exits", "text"),
    [
        ("", 0, "untested on the node: the rollback of a binary that hangs or crashes"),
        ("never-rolls-back", 1, "1.4.9"),
        ("forgets-ban", 6, "after its rollback (UPD-3)"),
        ("skips-release", 5, "1.4.9"),
    ],
)
def test_rollback_of_other_agents(lab, defect: str, exits: int, text: str) -> None:
    (lab.directory / "bad").write_text("1.4.9")
    options = ["--out=out", "--update=1.4.9=bad", *lab.python("pbx_node.py", defect)]
    run(lab, ROLLBACK.replace("DEFECT", "never_syncs"), *options, exits=exits)
    assert text in json.loads((lab.directory / "out/result.json").read_text())["reason"]


@pytest.mark.parametrize(("rollback", "exits"), [("cp first {binary}", 0), ("true", 1)])
def test_other_agents_launcher_gets_a_script(lab, rollback: str, exits: int) -> None:
    """The launcher ends a script after the time of a trial. Any other "binary" is a version number."""
    (lab.directory / "first").write_text("1.4.0")
    agent = lab.python("pbx_node.py", "has-launcher")[1]
    command = f"--command=if grep -q '^#!' {{binary}}; then timeout 30 {{binary}}; {rollback}; else {agent}; fi"
    output = run(lab, ROLLBACK.replace("DEFECT", "never_syncs"), command, "--install=first", "--update=1.5.0=next", exits=exits)
    assert "a shell script stands in" in output


def test_scenario_adapts_to_a_build_without_a_tempo(lab):
    (lab.directory / "s.toml").write_text(SHORT)
    _, log = lab.call("run", "s.toml", "--out=out", "--command=pbx-agent --root {dir} run", exits=0)
    assert "which replaces 1.4.0" in log and "runs in real time: 50 s instead of 10 s" in log
    view, _ = lab.call("view", "out", exits=0)
    assert "instead of tempo 0.2" in view and "ran with their real timers" in view


def test_agent_that_missed_the_outage_has_not_recovered(lab):
    (lab.directory / "s.toml").write_text(LATE)
    command = lab.python("pbx.py")[1]
    assert "NO_DATA" in lab.call("run", "s.toml", f"--command=sleep 8; {command}", exits=5)[0]


@pytest.mark.parametrize("scenario", ["bad-config", "flapping-etag"])
def test_check_in(lab, scenario):
    lab.call("run", tolerant_copy(lab, scenario), "--agents=3", "--command=opensource-agent --root {dir}", exits=0)


def run(lab, text, *arguments, exits):
    (lab.directory / "s.toml").write_text(text)
    return "".join(lab.call("run", "s.toml", "--population=real", *arguments, exits=exits))


def test_processes_beside_engines(lab):
    assert "valid-requests" in run(lab, MIXED, "--summary=full", *lab.pbx_agent(), exits=0)


def test_defect_violates_an_invariant(lab):
    assert "as a backoff after" in run(lab, OUTAGE, *lab.python("pbx.py", "short-backoff"), exits=6)


def test_preflight_names_what_needs_a_simulated_node(lab):
    lines = run(
        lab,
        MIXED.replace("agent.rotate_key", "node.forget").replace('"node.forget" }', '"node.forget", node = "first" }'),
        *lab.pbx_agent(),
        exits=5,
    ).splitlines()
    for kind in ("skipped step", "skipped expectation"):
        assert any(line.startswith(kind) and "needs a simulated node" in line for line in lines)


def test_command_comes_only_from_the_command_line(lab):
    assert "command" in run(lab, MIXED.replace("count = 2", 'count = 2, command = "true"'), "--command=true", exits=2)
    assert "at most 100" in lab.call("run", "steady", "--command=true", exits=2)[1]


UNANSWERED_SYNC = """
name = "stalled"
duration = "14s"
generator.lateness_p99_at_most = "10s"
population = [{ name = "real", count = 1, tempo = 0.1, node.boot_time = "0s" }]
timeline = [{ at = "0s", do.inject = { name = "cable", fault.hang = "after", when = { endpoint = "sync", from = 2 } } }]
expect = [{ staleness.at_most = "6s" }]
"""


def test_failed_run_leaves_what_a_ticket_needs(lab):
    (lab.directory / "s.toml").write_text(UNANSWERED_SYNC)
    output, _ = lab.call("run", "s.toml", "--out=out", *lab.pbx_agent("DB_PASSWORD=canary-hunter22"), exits=1)
    assert "sync: still waiting for the response" in output
    assert "timed_out" not in output

    files = {path.name: path.read_text() for path in (lab.directory / "out").iterdir()}
    assert "{binary} run" in files["report.html"]
    assert "enrolled as" in files["failed-agent.log"]
    enrollment, *_, held = json.loads(files["failed-agent.har"])["log"]["entries"]
    assert enrollment["request"]["url"].endswith("/enroll")
    assert held["response"]["_error"] == "a fault held back the response"
    assert not [name for name, text in files.items() if "canary-hunter22" in text]
