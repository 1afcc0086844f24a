"""Every condition in the manual raises its own alert, and normal work raises none. promtool evaluates the rules."""

import json
import re
from itertools import combinations
from pathlib import Path
from subprocess import run

import pytest

CHECKOUT = Path(__file__).parents[3]
CLOCKS = {
    "pbx-agent": "pbx_agent_heartbeat_timestamp_seconds",
    "opensource-agent": "opensource_agent_last_run_timestamp_seconds",
}
ROW = re.compile(r"^\| `(\w+)` \|.*\| `(\w+)`, (\w+), after (\d+) min \|", re.MULTILINE)

pytestmark = pytest.mark.parametrize("agent", CLOCKS)


def alerting_conditions(agent):
    """The alert, severity and minutes of each code."""
    section = (CHECKOUT / "docs/conditions.md").read_text().split(f"## {agent}\n")[1].split("\n## ")[0]
    rows = {code: (alert, severity, int(minutes)) for code, alert, severity, minutes in ROW.findall(section)}
    assert len(rows) > 5
    return rows


def series(name, values, **labels):
    return {"series": name + "{" + ",".join(f'{label}="{value}"' for label, value in labels.items()) + "}", "values": values}


def host(agent, instance, clock, conditions, minutes):
    """Its released gauges are at their worst, so that a rule for earlier agents would fire too."""
    prefix = agent.replace("-", "_")
    released = {"pbx-agent": {"ready": 0, "update_failed": 1}, "opensource-agent": {"last_run_success": 0}}[agent]
    return [
        series(CLOCKS[agent], clock, instance=instance),
        *(series(f"{prefix}_{name}", f"{value}x{minutes}", instance=instance) for name, value in released.items()),
        series(f"{prefix}_conditions", f"1x{minutes}", instance=instance),
        *(
            series(f"{prefix}_condition", values, instance=instance, code=code, severity=severity, subject="x")
            for code, severity, values in conditions
        ),
    ]


def assert_fired(inputs, minutes, expected):
    """`expected` has the labels of every alert that fires at any time."""
    fired = f'max by (alertname, instance, code) (max_over_time(ALERTS{{alertstate="firing"}}[{minutes}m]))'
    samples = [{"labels": series("", "", **labels)["series"], "value": 1} for labels in expected]
    test = {"input_series": inputs, "promql_expr_test": [{"expr": fired, "eval_time": f"{minutes}m", "exp_samples": samples}]}
    rules = str(CHECKOUT / "dashboards/alerts.yml")
    Path("test.json").write_text(json.dumps({"rule_files": [rules], "tests": [test | {"interval": "1m"}]}))
    run(["promtool", "test", "rules", "test.json"], check=True)


def test_each_condition_fires_alone_and_beside_any_other(agent):
    rows = alerting_conditions(agent)
    inputs, expected = [], []
    for codes in [*combinations(rows, 1), *combinations(rows, 2)]:
        instance = "+".join(codes)
        inputs += host(agent, instance, "0+60x65", [(code, rows[code][1], "1x65") for code in codes], 65)
        expected += [{"alertname": rows[code][0], "instance": instance, "code": code} for code in codes]
    assert_fired(inputs, 65, expected)


def test_a_day_of_normal_work_fires_nothing_whatever_the_clock(agent):
    rows = alerting_conditions(agent)
    # Each condition comes and goes, and lasts nearly as long as its rule allows.
    brief = [
        (code, severity, f"1x{minutes - 2} stale _x{120 - minutes} " * 12) for code, (_, severity, minutes) in rows.items()
    ]
    information = [(code, "info", "1x1440") for code in rows]
    inputs = host(agent, "busy", "0+60x1440", brief + information, 1440)
    for instance, clock in {"behind": "-600+60x1440", "ahead": "9000+60x1440", "set-back": "0+60x700 0+60x740"}.items():
        inputs += host(agent, instance, clock, [], 1440)
    assert_fired(inputs, 1440, [])


def test_a_stopped_agent_raises_only_one_alert(agent):
    code = "k3s_down" if agent == "pbx-agent" else "check_in_failed"
    down = "PbxAgentDown" if agent == "pbx-agent" else "OpensourceAgentDown"
    # Its clock is ahead, and its last metrics have a condition that had only just begun.
    inputs = host(agent, "stopped", "9000+60x20 10200x70", [(code, "warning", "_x20 1x70")], 90)
    assert_fired(inputs, 90, [{"alertname": down, "instance": "stopped"}])
