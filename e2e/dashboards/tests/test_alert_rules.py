"""promtool evaluates the alert rules on seeded schedules in which conditions come and go.

A Rust test generates the series and the manual's tables from the agents' code, so every kind of condition takes part.
"""

import json
import re
from itertools import accumulate, combinations
from pathlib import Path
from random import Random
from subprocess import run
from typing import NamedTuple

import pytest

CHECKOUT = Path(__file__).parents[3]
ROW = re.compile(r"^\| `(\w+)` \|.*\| `(\w+)`, \w+, after (\d+) of \d+ min \|", re.MULTILINE)
# A schedule is the set of half minutes in which a condition is present.
MINUTE = 2
HOUR = 60 * MINUTE
# promtool allows a query only 10,000 samples.
BATCHES = 4
# The time after its failure by which an alert has ended.
ENDS_WITHIN = 35 * MINUTE
FIRING = 'ALERTS{alertstate="firing"}'
Schedule = set[int]
Labels = dict[str, str]


class Rule(NamedTuple):
    alert: str
    wait: int


class Agent:
    def __init__(self, name: str, clock: str, down: str) -> None:
        self.prefix = name.replace("-", "_")
        self.clock = f"{self.prefix}_{clock}_timestamp_seconds"
        self.down = down
        section = (CHECKOUT / "docs/conditions.md").read_text().split(f"## {name}\n")[1].split("\n## ")[0]
        self.rules = {code: Rule(alert, int(minutes) * MINUTE) for code, alert, minutes in ROW.findall(section)}
        text = Path(__file__).with_name("condition_series.txt").read_text().split(f" of {name}.\n")[1].split("# End")[0]
        self.series = {frozenset(codes.split("+")): series for codes, *series in map(str.split, text.splitlines())}
        self.codes = [code for codes in self.series if len(codes) == 1 for code in codes]
        assert (
            self.rules.keys() == {code for code in self.codes if '"info"' not in self.exported(frozenset([code]))[0]} != set()
        )

    def exported(self, codes: frozenset[str]) -> list[str]:
        return self.series.get(codes) or [series for code in codes for series in self.series[frozenset([code])]]


NODE = Agent("pbx-agent", "heartbeat", "PbxAgentDown")
SITE = Agent("opensource-agent", "last_run", "OpensourceAgentDown")
both_agents = pytest.mark.parametrize("agent", [NODE, SITE], ids=["node", "site"])


class Fleet:
    """The scraped series of several hosts, and what promtool must find."""

    def __init__(self, agent: Agent, length: int, scrape: int = 1) -> None:
        self.agent = agent
        self.length = length
        self.scrape = scrape
        self.inputs: list[Labels] = []
        self.checks: list[object] = []

    def add_series(self, series: str, host: str, values: list[object]) -> None:
        text = " ".join(map(str, values[:: self.scrape]))
        self.inputs.append({"series": series.replace("{", f'{{instance="{host}",'), "values": text})

    def add_conditions(self, host: str, schedules: dict[str, Schedule]) -> None:
        present = [frozenset(code for code in schedules if time in schedules[code]) for time in range(self.length + 1)]
        files = [self.agent.exported(codes) for codes in present]
        for series in sorted(set().union(*files)):
            self.add_series(series, host, [1 if series in file else "stale" for file in files])

    def add_clock(self, host: str, stopped: Schedule, offset: int = 0) -> None:
        written = accumulate(range(self.length + 1), lambda last, time: last if time in stopped else time)
        self.add_series(self.agent.clock + "{}", host, [offset + 30 * time for time in written])

    def alert(self, host: str, code: str) -> Labels:
        return {"alertname": self.agent.rules[code].alert, "instance": host, "code": code}

    def expect(self, alerts: list[Labels], query: str = f"max_over_time({FIRING}[2d])", at: int | None = None) -> None:
        """By default, these are all alerts that ever fire. An entry with a code counts once for each of its subjects."""
        samples = []
        for labels in alerts:
            selector = ",".join(f'{name}="{value}"' for name, value in labels.items())
            subjects = len(self.agent.exported(frozenset([labels["code"]]))) if "code" in labels else 1
            samples.append({"labels": f"{{{selector}}}", "value": subjects})
        self.checks.append(
            {
                "expr": f"count by (alertname, instance, code) ({query})",
                "eval_time": f"{30 * (at or self.length)}s",
                "exp_samples": samples,
            }
        )

    def expect_once(self, alerts: list[Labels], minutes: int) -> None:
        """These alerts start exactly once, and no other alert starts. The rules must be evaluated every `minutes`."""
        self.expect(alerts)
        self.expect([], f"count_over_time(({FIRING} unless {FIRING} offset {minutes}m)[1d:{minutes}m]) > 1")

    def evaluate(self, every: str = "1m") -> None:
        test = {"interval": f"{30 * self.scrape}s", "input_series": self.inputs, "promql_expr_test": self.checks}
        rules = str(CHECKOUT / "dashboards/alerts.yml")
        Path("test.json").write_text(json.dumps({"rule_files": [rules], "evaluation_interval": every, "tests": [test]}))
        run(["promtool", "test", "rules", "test.json"], check=True)


def span(start: int, length: int) -> Schedule:
    return set(range(start, start + length))


def periodic(present: int, period: int, length: int = 2 * HOUR) -> Schedule:
    return {time for time in range(length) if time % period < present}


def half_of_two_hours(random: Random, shortest: int = 1) -> Schedule:
    burst = random.choice([length for length in (1, 2, 4, 6, 10, 20, 40, 60, 120) if length >= shortest])
    starts = random.sample(range(0, 2 * HOUR, burst), HOUR // burst)
    return {time for start in starts for time in span(start, burst)}


@both_agents
@pytest.mark.parametrize("scrape", [1, MINUTE, 2 * MINUTE])
def test_failure_for_half_of_two_hours_alerts(agent: Agent, scrape: int) -> None:
    fleet = Fleet(agent, 2 * HOUR, scrape)
    expected = []
    for code in agent.rules:
        seeded = [half_of_two_hours(Random(f"{code} {seed}"), scrape) for seed in range(4)]
        for index, schedule in enumerate([periodic(scrape, 2 * scrape), *seeded]):
            fleet.add_conditions(f"{code}-{index}", {code: schedule})
            expected.append(fleet.alert(f"{code}-{index}", code))
    fleet.expect(expected)
    fleet.evaluate("4m")


@both_agents
@pytest.mark.parametrize("batch", range(BATCHES))
def test_no_condition_hides_another(agent: Agent, batch: int) -> None:
    fleet = Fleet(agent, 2 * HOUR)
    expected = []
    # An agent stays idle until it is restarted.
    pairs = list(combinations([code for code in agent.codes if code != "idle"], 2))
    Random(0).shuffle(pairs)
    for pair in pairs[batch::BATCHES]:
        host = "+".join(pair)
        random = Random(host)
        first = half_of_two_hours(random)
        second = random.choice([first, half_of_two_hours(random)])
        fleet.add_conditions(host, {pair[0]: first, pair[1]: second})
        expected += [fleet.alert(host, code) for code in pair if code in agent.rules]
    fleet.expect(expected)
    fleet.evaluate("4m")


def test_idle_agent_raises_only_that_alert() -> None:
    fleet = Fleet(NODE, HOUR)
    for code in NODE.codes:
        fleet.add_conditions(code, {code: span(0, HOUR), "idle": span(0, HOUR)})
    fleet.expect([fleet.alert(code, "idle") for code in NODE.codes])
    fleet.evaluate("4m")


@both_agents
def test_alert_outlasts_good_samples_and_portal_errors_and_ends_with_its_cause(agent: Agent) -> None:
    fleet = Fleet(agent, 2 * HOUR + ENDS_WITHIN)
    errors = {"request_failed" if agent is NODE else "check_in_failed": periodic(1, 20 * MINUTE, fleet.length)}
    for code in agent.rules:
        fleet.add_conditions(code, errors | {code: periodic(9 * MINUTE, 10 * MINUTE)})
    alerts = [fleet.alert(code, code) for code in agent.rules]
    fleet.expect(alerts)
    fleet.expect(alerts, f"count_over_time({FIRING}[1h]) >= 60", at=2 * HOUR)
    fleet.expect([], FIRING)
    fleet.evaluate()


def one_code_for_each_wait(agent: Agent) -> list[str]:
    return list({rule.wait: code for code, rule in agent.rules.items()}.values())


@both_agents
def test_failure_that_comes_and_goes_is_one_alert(agent: Agent) -> None:
    fleet = Fleet(agent, 5 * HOUR)
    expected = []
    for code in one_code_for_each_wait(agent):
        wait = agent.rules[code].wait
        for down, up in [(1, 1), (3, 8), (4, 12), (10, 10), (10, 30), (30, 30), (50, 6)]:
            # After an outage that raises the alert, the failure may stay below the threshold.
            host = f"{code}-{down}-{up}"
            later = periodic(down * MINUTE, (down + up) * MINUTE, fleet.length)
            fleet.add_conditions(host, {code: span(0, wait + 2 * MINUTE) | later})
            expected.append(fleet.alert(host, code))
    fleet.add_clock("freezes", periodic(25 * MINUTE, 50 * MINUTE, fleet.length))
    fleet.expect_once([*expected, {"alertname": agent.down, "instance": "freezes"}], minutes=4)
    fleet.expect([*expected, {"alertname": agent.down, "instance": "freezes"}], FIRING)
    fleet.evaluate("4m")


@both_agents
@pytest.mark.parametrize("scrape", [1, 2 * MINUTE])
def test_one_failed_sample_after_an_outage_raises_nothing(agent: Agent, scrape: int) -> None:
    fleet = Fleet(agent, 3 * HOUR, scrape)
    expected = []
    for code in one_code_for_each_wait(agent):
        for minutes_later in [6, 20, 34, 36, 44, 70]:
            host = f"{code}-{minutes_later}"
            fleet.add_conditions(host, {code: span(0, HOUR) | span(HOUR + minutes_later * MINUTE, scrape)})
            expected.append(fleet.alert(host, code))
    fleet.expect_once(expected, minutes=1)
    fleet.expect([], FIRING, at=HOUR + ENDS_WITHIN + MINUTE)
    fleet.evaluate()


def test_each_subject_has_its_own_wait_and_end() -> None:
    fleet = Fleet(NODE, 2 * HOUR)
    schedules = {"web": span(0, HOUR), "database": span(50 * MINUTE, 2 * HOUR), "brief": span(30 * MINUTE, 5 * MINUTE)}
    for subject, schedule in schedules.items():
        series = f'pbx_agent_condition{{code="addon_failed",severity="warning",subject="{subject}"}}'
        fleet.add_series(series, "host", [1 if time in schedule else "stale" for time in range(fleet.length + 1)])
    for minute, subjects in {36: ["web"], 64: ["web"], 66: ["web", "database"], 120: ["database"]}.items():
        samples = [{"labels": f'{{subject="{subject}"}}', "value": 1} for subject in subjects]
        fleet.checks.append({"expr": f"count by (subject) ({FIRING})", "eval_time": f"{minute}m", "exp_samples": samples})
    fleet.evaluate()


@both_agents
def test_steady_failure_alerts_after_the_time_in_the_manual(agent: Agent) -> None:
    fleet = Fleet(agent, HOUR)
    for code, rule in agent.rules.items():
        fleet.add_conditions("shorter-" + code, {code: span(0, rule.wait)})
        fleet.add_conditions(code, {code: span(0, rule.wait + 1)})
    fleet.expect([fleet.alert(code, code) for code in agent.rules])
    fleet.evaluate()


@both_agents
def test_day_with_a_reboot_an_update_and_a_few_502s_raises_nothing(agent: Agent) -> None:
    # The minutes of each event's conditions.
    if agent is NODE:
        reboot = {"stopped": 4, "k3s_down": 5, "not_synced": 2, "addon_pending": 10, "operation_running": 20}
        update = {"stopped": 1, "document_not_applied": 12, "not_synced": 1, "k3s_down": 3, "addon_pending": 10}
        error = {"request_failed": 2}
    else:
        reboot = {"stopped": 4, "service_down": 2, "check_in_failed": 1}
        update = {"stopped": 10, "service_down": 1, "not_applied_yet": 1}
        error = {"check_in_failed": 2}
    fleet = Fleet(agent, 24 * HOUR)
    for seed in range(6):
        random = Random(seed)
        schedules: dict[str, Schedule] = {}
        for event in [reboot, update, *[error] * 6]:
            # On every other host, all of it happens within one hour.
            start = random.randrange(HOUR if seed % 2 else 23 * HOUR)
            for code, minutes in event.items():
                schedules.setdefault(code, set()).update(span(start, minutes * MINUTE))
        fleet.add_clock(str(seed), schedules.pop("stopped"), offset=random.randrange(-9000, 9000))
        fleet.add_conditions(str(seed), schedules)
    fleet.add_series(agent.clock + "{}", "set-back", [30 * (time % (12 * HOUR)) for time in range(24 * HOUR)])
    fleet.expect([])
    fleet.evaluate("4m")


@both_agents
def test_stopped_agent_alerts_and_keeps_its_other_alerts(agent: Agent) -> None:
    fleet = Fleet(agent, 2 * HOUR, MINUTE)
    stops = {str(seed): half_of_two_hours(Random(seed), 5 * MINUTE) for seed in range(8)}
    stops |= {"often": periodic(5 * MINUTE, 10 * MINUTE), "steady": span(MINUTE, 2 * HOUR)}
    for host, schedule in stops.items():
        fleet.add_clock(host, schedule, offset=9000)
    code = "disk_full" if agent is NODE else "volume_failed"
    fleet.add_conditions("steady", {code: span(0, 2 * HOUR)})
    fleet.expect([fleet.alert("steady", code), *({"alertname": agent.down, "instance": host} for host in stops)])
    fleet.evaluate()
