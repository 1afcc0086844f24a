"""The incidents of a run describe the portal's problems, and every incident agrees with the access log of nginx.

Run this file alone and without xdist: other tests would slow the portals down, which is an incident too.
"""

import pytest

from incidents import trials

# The variants' two minutes pass in 40 s.
SPEED = 3
SCENARIO = """
name = "syncs"
duration = "40s"
population = [{ name = "nodes", count = 60, tempo = 0.1, arrival = { ramp = { over = "3s" } }, node = { boot_time = "0s" } }]
portal.document = { release = "2026.11.1", agent_version = "1.4.0" }
expect = [{ share = { endpoint = "sync", outcome = "ok", at_least = 0.999 } }]
"""


@pytest.mark.parametrize(
    ("name", "verdict"),
    [
        ("hanging-workers", "FAIL"),
        ("stopped-application", "FAIL"),
        ("periodic-lock", "PASS"),
        ("healthy", "PASS"),
        ("healthy-short-keepalive", "PASS"),
        ("oversized-reports+signing-stampede", "FAIL"),
    ],
)
def test_incidents_agree_with_the_access_log(lab, panic_watch, name, verdict):
    lab.write("syncs.toml", SCENARIO)
    trials.run(name, lab.binaries / "loadgen", lab.directory / name, str(lab.directory / "syncs.toml"), SPEED)
    trial = trials.Trial(name, lab.directory / name, SPEED)
    print(trial.output)
    panic_watch.record(trial.output)
    last_line = trial.output.splitlines()[-1]
    assert last_line.startswith(verdict), last_line
    assert list(trial.untrue_statements()) == []
    assert list(trial.deviations()) == []
