"""The reports of a run, `loadgen report` and `loadgen compare`."""

import csv
import json
from pathlib import Path
from xml.etree import ElementTree

import pytest

OLD_RESULT = Path(__file__).parents[3] / "loadgen/tests/fixtures/result-63906f7.json"
HOSTILE = '=1+1 <img src=x onerror=alert(1)> </pre> ]]> "q", | [a](b) \x1b[2J\x00\uffff'


def scenario(fault, duration="10m"):
    Path("s.toml").write_text(f"""
name = "test"
duration = "{duration}"
population = [{{ name = "nodes", count = 100 }}]
timeline = [
  {{ at = "1m", do.inject = {{ name = "f", fault = {fault}, lasts = "until_cleared" }} }},
  {{ at = "8m", do = "clear_faults" }},
]
expect = [{{ enrolled = {{ exactly = "all" }} }}, {{ share = {{ endpoint = "sync", outcome = "ok", at_least = 1.0 }} }}]
""")
    return "s.toml"


def rows_of(browser, table):
    return [[cell.text for cell in row.find_elements("css selector", "td")] for row in browser.all(f"{table} tr")[1:]]


def test_report_of_a_storm(loadgen, browser):
    loadgen("sim", "storm-426", "--out=out")
    browser.get(Path("out/report.html").resolve().as_uri())
    assert browser.one("h1").text == "PASS storm-426"
    assert [it.text for it in browser.all("#responses figcaption")] == ["sync", "manifest", "enroll"]
    assert "protocol_too_old" in browser.all("#load figure")[1].text
    assert any("Agents by version" in caption.text for caption in browser.all("figcaption"))
    assert len(browser.all(".plot .fault")) == len(browser.all(".plot .warm-up")) == 9
    first, second = browser.all("#responses figure:first-child .lane .fault span")
    assert [first.text, second.text] == ["tampered", "too-old, too-old-bad, too-old-none"]
    assert first.rect["y"] + first.rect["height"] <= second.rect["y"]
    assert "HTTP 426 protocol_too_old (release 2027.1.1) on sync requests for population none" in browser.one("#faults").text
    assert "`" not in browser.one("body").text and browser.one("#timeline code").text == "tampered"

    bins = rows_of(browser, ".bins")
    endpoints = json.loads(Path("out/result.json").read_text())["figures"]["endpoints"]
    assert sum(int(row[2].replace(",", "")) for row in bins) == sum(it["successes"] for it in endpoints.values())
    assert bins[-1][3] == "100 %"
    assert "p99.9" in browser.one("#distribution .x-axis").text
    assert browser.execute_script("return performance.getEntriesByType('resource').length") == 0
    assert browser.get_log("browser") == []
    browser.check_layouts()


def incident_cells(number, incident):
    row = [incident["row"][it].replace("`", "") for it in ("what", "requests", "agents", "afterwards")]
    return [f"{number}.", incident["when"], incident["endpoints"][0], *row]


def symptom_label(incident):
    symptom = incident["measured"]["symptom"]
    if symptom["type"] != "error":
        return {"slow": "slow response", "no_response": "no response"}[symptom["type"]]
    return f"HTTP {symptom['status']}" if symptom.get("status", 200) >= 300 else f"`{symptom['outcome']}`"


def assert_terminal_has_the_incidents(terminal, incidents):
    """The terminal has one line for each symptom, with the requests of all of its incidents."""
    by_symptom = {}
    for incident in incidents:
        by_symptom.setdefault(symptom_label(incident), []).append(incident)
    lines = [it for it in terminal.splitlines() if it.startswith("injected: ")]
    assert len(lines) == len(by_symptom), terminal
    for line, (label, alike) in zip(lines, by_symptom.items(), strict=True):
        requests = sum(it["measured"]["affected"] for it in alike)
        assert line.startswith(f"injected: {requests:,} × {label} on "), terminal
        assert (alike[0]["when"] if len(alike) == 1 else ", between ") in line


@pytest.mark.parametrize("name", ["steady", "storm-426", "hostile-portal"])
def test_first_screen_has_the_incidents_and_both_charts(loadgen, browser, name):
    terminal = loadgen("sim", name, "--agents=100", "--out=out").stdout
    metrics = {"width": 1280, "height": 800, "deviceScaleFactor": 1, "mobile": False}
    browser.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", metrics)
    try:
        browser.get(Path("out/report.html").resolve().as_uri())
        outcomes, times = (it.rect for it in browser.all("#overview .plot"))
        assert (outcomes["x"], outcomes["width"]) == (times["x"], times["width"])
        assert outcomes["y"] < times["y"] <= 800 - times["height"]
        incidents = json.loads(Path("out/result.json").read_text())["details"].get("incidents", [])
        cells = [it.get_property("textContent") for it in browser.all("#incidents tbody tr:first-child > *")]
        assert cells == [cell for number, it in enumerate(incidents, 1) for cell in incident_cells(number, it)]
        notes = [it.get_property("textContent") for it in browser.all("#incidents .notes")]
        assert notes == [" ".join(it["row"]["notes"]).replace("`", "") for it in incidents if it["row"]["notes"]]
        headings = " ".join(it.text.lower() for it in browser.all("#incidents thead th")).strip()
        assert headings == ("when endpoint what happened requests agents afterwards" if incidents else "")
        assert_terminal_has_the_incidents(terminal, incidents)
        assert len(browser.all("#overview .plot .finding" if incidents else "#overview .plot .step")) == 2
    finally:
        browser.execute_cdp_cmd("Emulation.clearDeviceMetricsOverride", {})


def test_operations_table(loadgen, browser):
    Path("s.toml").write_text("""
name = "test"
duration = "10m"
population = [{ name = "nodes", count = 10 }]
portal.document = { release = "2026.11.1", agent_version = "1.4.0" }
timeline = [
  { at = "2m", do.inject = { name = "f", fault.task = "fails", when.node = "nodes-*", lasts = "3m" } },
  { at = "3m", do.operation = { kind = "snapshot.save", params.name = "a" } },
  { at = "6m", do.operation = { kind = "snapshot.save", params.name = "b", share = 0.5 } },
]
expect = [{ enrolled = { exactly = "all" } }]
""")
    loadgen("sim", "s.toml", "--out=out")
    browser.get(Path("out/report.html").resolve().as_uri())
    [row] = rows_of(browser, "#operations")
    assert row[:7] == ["snapshot.save", "15", "5", "10", "0", "0", "0"] and row[7].startswith("nodes-")
    cells = [browser.one(f"#operations .{tone}") for tone in ("good", "bad")]
    assert len({it.value_of_css_property("color") for it in [*cells, browser.one("body")]}) == 3
    symbols = [browser.execute_script("return getComputedStyle(arguments[0], '::before').content", it) for it in cells]
    assert symbols == ['"✓ "', '"✗ "']
    assert "| `snapshot.save` | 15 | 5 | 10 |" in loadgen("report", "out", "--format=markdown").stdout
    browser.check_layouts()


def test_failures_come_first_and_text_stays_text(loadgen, browser):
    loadgen("sim", scenario('{ problem = { code = "internal" } }', "1h"), "--out=out", exits=1)
    assert Path("out/report.html").stat().st_size < 2_000_000
    assert Path("out/junit.xml").read_text() == loadgen("report", "out", "--format=junit").stdout
    result = json.loads(Path("out/result.json").read_text())
    result["fleet"]["responses"]["errors"][0]["example"] = result["run"]["portal"] = HOSTILE
    result["expectations"][0]["text"] = result["timeline"][0]["what"] = HOSTILE
    result["notes"] = ["`<img src=x>` is code", "one ` stays"]
    result.setdefault("details", {})["findings"] = [{"kind": "slow_part", "text": HOSTILE + "</script>"}]
    result["details"]["incidents"][0]["text"] = result["details"]["conclusion"]["sentence"] = HOSTILE
    result["details"]["incidents"][0]["row"] |= {"what": HOSTILE, "notes": [HOSTILE]}
    Path("result.json").write_text(json.dumps(result))
    reports = {it: loadgen("report", ".", "--format", it).stdout for it in ("html", "junit", "markdown", "csv")}
    warning = loadgen("compare", "out", ".").stderr
    assert all("1+1" in text and "\x1b" not in text for text in [*reports.values(), warning])

    Path("page.html").write_text(reports["html"])
    browser.get(Path("page.html").resolve().as_uri())
    assert browser.one("main td") == browser.one("main td.bad") and browser.one("main td").text == "fail"
    assert rows_of(browser, "#faults") == [["f", "60 s to 8 min", "HTTP 503 internal"]]
    assert rows_of(browser, "#notes") == [["<img src=x> is code"], ["one ` stays"]]
    assert browser.one("#notes code").text == "<img src=x>"
    assert browser.all("img") == [] and len(browser.all("script")) == 1 and HOSTILE[:50] in browser.one("main").text
    for selector in ("#findings li", "#incidents tbody tr", "#incidents .notes"):
        assert HOSTILE[:50] in browser.one(selector).get_property("textContent")
    browser.check_layouts()
    suite = ElementTree.fromstring(reports["junit"])[0]
    assert int(suite.get("failures")) == len(suite.findall("*/failure")) == 2
    cases = suite.findall("testcase")
    assert cases[0].find("system-out").text.startswith(f"finding (slow part): {HOSTILE[:50]}")
    assert cases[2].get("name").startswith(HOSTILE[:50])
    rows = list(csv.reader(reports["csv"].splitlines()))
    assert {len(row) for row in rows} == {4}
    assert {cell[:5] for row in rows for cell in row if "1+1" in cell} == {"'=1+1"}
    assert r"\| \[a\](b)" in reports["markdown"] and " <img" not in reports["markdown"]

    loadgen("run", "s.toml", "--out=out", "--portal=not a URL", exits=2)
    assert not list(Path("out").glob("*.xml")), "a run that cannot start must not leave the old report"


@pytest.mark.parametrize("kind", ["html", "junit", "markdown", "csv"])
def test_result_of_63906f7(loadgen, kind):
    report = loadgen("report", OLD_RESULT, "--format", kind).stdout
    assert "muddled-portal" in report and "invariant pacing" in report
    assert kind != "html" or all(it in report for it in ("HTTP 400 invalid_request", "Latency distribution", "Operations"))


@pytest.mark.parametrize(
    "damage",
    [lambda _: "", lambda _: "[]", lambda text: text[:999], lambda text: text.replace('"pass"', '"fail"', 1)],
)
def test_damaged_result(loadgen, damage):
    Path("bad.json").write_text(damage(OLD_RESULT.read_text()))
    for command in [("report", "bad.json"), ("compare", "bad.json", OLD_RESULT), ("compare", OLD_RESULT, "bad.json")]:
        done = loadgen(*command, exits=2)
        assert done.stdout == "" and done.stderr.startswith(("bad.json: not a result", "bad.json: the result is inconsistent"))


def test_compare(loadgen):
    for name, delay, seed in [("a", "100ms", "1"), ("b", "100ms", "2"), ("slow", "200ms", "1")]:
        loadgen("sim", scenario(f'{{ delay = "{delay}" }}'), "--seed", seed, "--out", name)
    assert "within noise" in loadgen("compare", "a", "b", "--threshold=10%").stdout
    assert "not comparable: scenario" in loadgen("compare", "a", "slow").stderr
    loadgen("compare", "a", "slow", "--threshold=10", exits=5)

    # With the same scenario, the longer delay looks like a slower portal.
    fast, slow = (json.loads(Path(name, "result.json").read_text()) for name in ("a", "slow"))
    Path("slow.json").write_text(json.dumps(slow | {"run": fast["run"]}))
    assert "FAIL regression in sync p50" in loadgen("compare", "a", "slow.json", "--threshold=10", exits=1).stdout
    loadgen("compare", "a", "slow.json", "--threshold=100")
    rows = json.loads(loadgen("compare", "slow.json", "a", "--threshold=10", "--json").stdout)["rows"]
    assert [it["assessment"] for it in rows if it["endpoint"] == "sync"] == ["better"] * 3 + ["within noise"] * 2


def runs_with_delays(loadgen, *delays):
    """Results of one scenario, as if the portal had taken that many more milliseconds. Each is named after its delay."""
    run = None
    for delay in delays:
        loadgen("sim", scenario(f'{{ delay = "{delay}ms" }}'), "--out=out")
        result = json.loads(Path("out/result.json").read_text())
        run = run or result["run"]
        Path(delay).write_text(json.dumps(result | {"run": run}))


def test_compare_uses_the_range_of_several_baselines(loadgen):
    runs_with_delays(loadgen, "100", "110", "180", "200", "300")
    loadgen("compare", "110", "--threshold", "10", "180", exits=1)
    baselines = ["compare", "200", "100", "110", "--threshold=10"]
    assert "outside the range of 3 baselines" in loadgen(*baselines, "180").stdout
    output = json.loads(loadgen(*baselines, "300", "--json", exits=1).stdout)

    def sync_p50(output):
        return next(it for it in output["rows"] if (it["endpoint"], it["statistic"]) == ("sync", "p50"))

    alone = {it: sync_p50(json.loads(loadgen("compare", it, it, "--json").stdout))["baseline"] for it in ("100", "110", "200")}
    assert sync_p50(output)["baseline"] == alone["110"]
    assert sync_p50(output)["baseline_range"] == [alone["100"], alone["200"]]


def test_compare_leaves_out_unsuitable_baselines(loadgen):
    runs_with_delays(loadgen, "100", "300")
    done = loadgen("compare", "100", "100", OLD_RESULT, "300", "300", "--threshold=10", exits=1)
    for warning in ["2 is left out: it repeats", "3 is left out: scenario", "4 is left out: the baseline is the candidate"]:
        assert warning in done.stderr
    loadgen("compare", OLD_RESULT, "300", "300", "--threshold=10", exits=5)


def test_compare_fails_only_on_changes_that_matter(loadgen):
    runs_with_delays(loadgen, "100", "200")
    compare = ["compare", "100", "200", "--threshold=10"]
    loadgen(*compare, "--min-change=90ms", exits=1)
    assert "PASS no regression beyond 10 % and 120 ms" in loadgen(*compare, "--min-change=120ms").stdout
    assert loadgen(*compare, "--fail-on=p95,errors", exits=1).stdout.endswith("FAIL regression in sync p95\n")
    assert "in throughput, errors" in loadgen(*compare, "--fail-on=throughput,errors").stdout
    for wrong in ["--min-change=5", "--fail-on=p42", "--fail-on="]:
        assert wrong.split("=")[0] in loadgen(*compare, wrong, exits=2).stderr


@pytest.mark.parametrize(("agents", "exits"), [(2, 5), (100, 1)])
def test_compare_of_p1_needs_enough_requests(loadgen, agents, exits):
    for delay in ("100ms", "200ms"):
        Path("p1.toml").write_text(ALWAYS_DELAYED.replace("DELAY", delay))
        loadgen("sim", "p1.toml", f"--agents={agents}", "--out", delay)
    fast, slow = (json.loads(Path(name, "result.json").read_text()) for name in ("100ms", "200ms"))
    Path("slow.json").write_text(json.dumps(slow | {"run": fast["run"]}))
    loadgen("compare", "100ms", "slow.json", "--threshold=10", "--fail-on=p1", exits=exits)


ALWAYS_DELAYED = """
name = "delayed"
duration = "10m"
population = [{ name = "nodes", count = 2 }]
timeline = [{ at = "0s", do.inject = { name = "f", fault.delay = "DELAY" } }]
expect = [{ enrolled = { exactly = "all" } }]
"""

CHECKED = """
name = "checked"
duration = "2s"
generator.lateness_p99_at_most = "5s"
population = [{ name = "nodes", count = 2, node = { boot_time = "0s" } }]
expect = [{ enrolled = { exactly = "all" } }]
check = [{ name = "markup", endpoint = "enroll", that = "'<b>' in text" }]
"""

IMPORT_HAR = """
const [text, done] = arguments;
import("./models/har/har.js")
    .then(har => har.Importer.Importer.requestsFromHARLog(new har.HARFormat.HARRoot(JSON.parse(text)).log))
    .then(requests => done(requests.map(it => it.statusCode)), error => done(String(error)));
"""


def test_evidence_is_shown_and_opens_in_the_developer_tools(loadgen, browser, tmp_path):
    (tmp_path / "s.toml").write_text(CHECKED)
    loadgen("run", "s.toml", "--out=out", exits=1)
    browser.get((tmp_path / "out/report.html").as_uri())
    browser.shows(".exchange[open]", '"token": "[redacted]"')
    browser.check_layouts()
    har = (tmp_path / "out" / browser.one("a[href$='.har']").text).read_text()
    browser.get("devtools://devtools/bundled/inspector.html")
    assert browser.execute_async_script(IMPORT_HAR, har) == [200, 200]
