"""The charts of the HTML report: marks, values on hover, and zoom."""

import json
import re
from pathlib import Path

import pytest
from selenium.webdriver import ActionChains, Keys

PROJECT = Path(__file__).parents[3]
SYNC = "#responses figure:first-child"
WHOLE_RUN = ["0 s", "60 s", "2 min", "3 min", "4 min"]
FINDINGS = [
    {
        "kind": "stalls",
        "text": "Syncs stopped twice.",
        "endpoint": "sync",
        "periods": [{"from": 150_000_000, "until": 156_000_000}, {"from": 210_000_000, "until": 216_000_000}],
    },
    {"kind": "drift", "alternative": "fleet_growth", "text": "The part `db` grew."},
]


@pytest.fixture
def show(loadgen, browser):
    def show(result):
        Path("result.json").write_text(json.dumps(result))
        Path("page.html").write_text(loadgen("report", ".").stdout)
        browser.set_window_size(1200, 2000)
        browser.get(Path("page.html").resolve().as_uri())

    yield show
    assert browser.get_log("browser") == []


@pytest.fixture
def storm():
    """A result of 0.2.0: a run of four minutes, with faults from 59 s to 2 min."""
    result = json.loads((Path(__file__).parent / "storm-0.2.0.json").read_text())
    result.setdefault("details", {})["findings"] = FINDINGS
    return result


def texts(browser, selector):
    return [it.text for it in browser.all(selector) if it.is_displayed()]


def point_at(browser, figure, share, actions=None):
    plot = browser.one(f"{figure} .plot")
    offset = round((share - 0.5) * plot.rect["width"])
    return (actions or ActionChains(browser, duration=0)).move_to_element_with_offset(plot, offset, 0)


def drag(browser, figure, start, end):
    point_at(browser, figure, end, point_at(browser, figure, start).click_and_hold()).release().perform()


def tooltip(browser, figure):
    return [" ".join(it.split()) for it in texts(browser, f"{figure} .tooltip > *")]


def extent(browser, figure, selector, pixels=4):
    """The left and right edge of a shape, as shares of the plot's width."""
    plot, shape = browser.one(f"{figure} .plot").rect, browser.one(f"{figure} {selector}").rect
    edges = [(shape["x"] + it - plot["x"]) / plot["width"] for it in (0, shape["width"])]
    return pytest.approx(edges, abs=pixels / plot["width"])


def drawing(browser):
    """The labels of every axis, and the coordinates of every line."""
    labels = browser.execute_script("return [...document.querySelectorAll('.plot span')].map(it => it.textContent)")
    paths = browser.execute_script("return [...document.querySelectorAll('.lines path')].map(it => it.getAttribute('d'))")
    return labels, [float(it) for it in re.findall(r"[\d.]+", " ".join(paths))]


def test_page_opens_with_the_findings_and_marks_them(show, browser, storm):
    show(storm)
    assert texts(browser, "h1, h2")[:2] == ["PASS storm-426", "Response time"]
    assert texts(browser, "#findings li") == ["Stalls. Syncs stopped twice.", "Drift or fleet growth. The part db grew."]
    assert texts(browser, ".finding span") == texts(browser, f"{SYNC} .finding span") == ["1. stalls"]
    assert extent(browser, SYNC, ".plot .finding") == [150 / 240, 216 / 240]
    assert extent(browser, SYNC, ".plot .fault") == [59 / 240, 120 / 240]
    assert extent(browser, SYNC, ".plot .warm-up") == [0, storm["run"]["window"]["from"] / 240e6]
    browser.check_layouts()


def test_hover_shows_the_recorded_values(show, browser, storm):
    show(storm)
    rates = "#load figure:first-child"
    point_at(browser, rates, 64.5 / 240).perform()
    syncs, manifests = (storm["series"]["started"][it][64] for it in ("sync", "manifest"))
    assert storm["run"]["started_at"] == "2026-12-26T09:44:41.803Z"
    utc = "2026-12-26 09:45:45 to 09:45:46 UTC"
    assert tooltip(browser, rates)[:5] == ["64 s to 65 s", utc, "enroll 0", f"sync {syncs}", f"manifest {manifests}"]
    assert "fault tampered" in tooltip(browser, rates)
    point_at(browser, SYNC, 152.5 / 240).perform()
    heading, _, *values, mark = tooltip(browser, SYNC)
    assert (heading, mark) == ("2 min 32 s to 2 min 33 s", "finding 1. stalls")
    assert [(it[:3], it[-3:]) for it in values] == [("p50", " ms"), ("p95", " ms"), ("p99", " ms")]
    assert tooltip(browser, rates) == []
    ActionChains(browser).move_to_element(browser.one("h1")).perform()
    assert tooltip(browser, SYNC) == []


def test_drag_zooms_every_chart_over_time(show, browser, storm):
    show(storm)
    rates = "#load figure:first-child"
    labels, coordinates = drawing(browser)
    assert texts(browser, ".reset") == [] and texts(browser, f"{rates} .y-axis span")[-1] == "400"
    drag(browser, SYNC, 228 / 240, 198 / 240)
    for figure in (SYNC, rates):
        assert "3 min 30 s" in texts(browser, f"{figure} .x-axis span")[1:3]
    assert texts(browser, f"{rates} .y-axis span")[-1] in ("150", "200")
    assert texts(browser, f"{SYNC} .lane span") == ["1. stalls"]
    # The mouse moves in whole pixels, and the zoom magnifies the rounding.
    assert extent(browser, SYNC, ".plot .finding", pixels=30) == [-48 / 30, 18 / 30]
    assert texts(browser, "#distribution .x-axis span")[-1] == "p99.99"
    browser.save_screenshot("zoomed.png")

    browser.one(f"{rates} .reset").click()
    assert texts(browser, ".reset") == []
    # The script draws what the program drew, except that it rounds halves up.
    assert drawing(browser) == (labels, pytest.approx(coordinates, abs=1))

    browser.all(f"{rates} .legend button")[1].click()
    assert texts(browser, f"{rates} .y-axis span")[-1] in ("150", "200"), "without the syncs"


def test_keyboard_and_touch(show, browser, storm):
    show(storm)
    plot = browser.one(f"{SYNC} .plot")
    plot.send_keys(Keys.END, Keys.LEFT)
    assert tooltip(browser, SYNC)[0] == "3 min 58 s to 3 min 59 s"
    plot.send_keys("+" * 20, Keys.HOME)
    assert texts(browser, f"{SYNC} .x-axis span") == ["0 s", "1 s", "2 s", "3 s", "4 s"]
    plot.send_keys(Keys.ESCAPE)
    assert texts(browser, f"{SYNC} .x-axis span") == WHOLE_RUN

    def touch(*shares):
        box = plot.rect
        for index, share in enumerate(shares):
            point = {"x": box["x"] + share * box["width"], "y": box["y"] + 50}
            event = {"type": "touchMove" if index else "touchStart", "touchPoints": [point]}
            browser.execute_cdp_cmd("Input.dispatchTouchEvent", event)
        browser.execute_cdp_cmd("Input.dispatchTouchEvent", {"type": "touchEnd", "touchPoints": []})

    touch(30.5 / 240)
    browser.shows(f"{SYNC} .tooltip", "30 s to 31 s")
    touch(0.2, 0.3, 0.4)
    browser.shows(f"{SYNC} .x-axis", "70 s")


def test_page_is_readable_without_its_script(show, browser, storm):
    browser.execute_cdp_cmd("Emulation.setScriptExecutionDisabled", {"value": True})
    show(storm)
    assert browser.all(".tooltip") == [] and texts(browser, "#usage") == []
    assert texts(browser, f"{SYNC} .x-axis span") == WHOLE_RUN
    assert texts(browser, f"{SYNC} .y-axis span") == ["0", "20 ms", "40 ms", "60 ms", "80 ms"]
    assert texts(browser, f"{SYNC} .legend button") == ["p50", "p95", "p99"]
    assert browser.one(f"{SYNC} .lines path").rect["width"] > 900


def test_policy_allows_no_other_script(show, browser, storm):
    show(storm)
    page = Path("page.html")
    page.write_text(page.read_text().replace("<main>", "<main><script>document.title = 'changed'</script>"))
    browser.refresh()
    assert browser.title == "PASS: storm-426" and texts(browser, "#usage")
    assert ["Content Security Policy" in it["message"] for it in browser.get_log("browser")] == [True]


def test_long_run(show, browser, loadgen):
    Path("s.toml").write_text("""
name = "long"
duration = "26h"
population = [{ name = "nodes", count = 2 }]
expect = [{ enrolled = { exactly = "all" } }]
""")
    loadgen("sim", "s.toml", "--out=out")
    show(json.loads(Path("out/result.json").read_text()))
    assert Path("page.html").stat().st_size < 1_000_000
    assert texts(browser, f"{SYNC} .x-axis span") == ["0 s", "6 h", "12 h", "18 h", "24 h"]
    drag(browser, SYNC, 12.9 / 26, 13.9 / 26)
    assert texts(browser, f"{SYNC} .x-axis span")[:2] in (["13 h", "13 h 10 min"], ["13 h", "13 h 15 min"])
    browser.check_layouts()


def test_result_without_latencies(show, browser):
    result = json.loads((PROJECT / "loadgen/tests/fixtures/result-63906f7.json").read_text())
    result["series"].pop("latencies", None)
    show(result)
    assert "No successful requests were recorded over time." in browser.one("main").text
    point_at(browser, "#load figure:first-child", 0.5).perform()
    assert any(it.startswith("sync ") for it in tooltip(browser, "#load figure:first-child"))


def test_capacity_search(show, browser, storm):
    def step(agents, start, verdict):
        window = {"from": start * 1_000_000, "until": (start + 30) * 1_000_000}
        measured = {"requests_per_second": agents / 6, "error_share": agents / 10_000, "response": response}
        return {"agents": agents, "purpose": "probe", "window": window, "verdict": verdict, "reason": ""} | measured

    response = storm["figures"]["endpoints"]["sync"]["response"]
    steps = [step(250, 20, "pass"), step(1000, 130, "fail"), step(500, 200, "pass")]
    show(storm | {"capacity": {"agents": 500, "limited_by": "portal", "upper_bound": 1000, "steps": steps}})
    assert browser.all(".warm-up") == []
    point_at(browser, SYNC, 140.5 / 240).perform()
    assert tooltip(browser, SYNC)[-1] == "1,000 agents: fail"
    errors = "#capacity figure:last-child"
    point_at(browser, errors, 0.45).perform()
    assert tooltip(browser, errors) == ["500 agents", "errors 5"]
    drag(browser, errors, 0.65, 0.8)
    assert "750" in texts(browser, f"{errors} .x-axis span") and texts(browser, f"{SYNC} .x-axis span") == WHOLE_RUN
    browser.check_layouts()
