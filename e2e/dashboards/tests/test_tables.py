"""The page that shows several runs."""

from itertools import pairwise
from pathlib import Path

from selenium.webdriver import ActionChains, Keys

SCENARIO = """
name = "sweep"
duration = "10m"
parameters = { delay = "100ms" }
population = [{ name = "nodes", count = 20 }]
timeline = [{ at = "0s", do.inject = { name = "slow", fault.delay = "${delay}" } }]
expect = [{ latency = { of = "response", endpoint = "sync", percentile = 99, at_most = "1s" } }]
"""
MARKUP = "<img src=x onerror=alert(1)>"


def test_sweep_has_a_table_charts_and_links(loadgen, browser):
    Path("s.toml").write_text(SCENARIO)
    runs = [("a #1", "2s", 1), ("b", "200ms", 0), ("c", "800ms", 0)]
    for out, delay, exits in runs:
        loadgen("sim", "s.toml", "--set", f"delay={delay}", "--tag", f"note={MARKUP}", "--out", out, exits=exits)
    Path("runs.html").write_text(loadgen("report", *(out for out, _, _ in runs)).stdout)
    browser.get(Path("runs.html").absolute().as_uri())
    browser.check_layouts()

    assert [it.text for it in browser.all("#runs td:first-child")] == ["2s", "200ms", "800ms"]
    assert MARKUP in browser.one("#about").text
    assert not browser.all("img, script")

    ticks = browser.all("figure:first-child .x-axis span")
    assert [it.text for it in ticks] == ["200ms", "800ms", "2s"]
    assert all(one.rect["x"] + one.rect["width"] < other.rect["x"] for one, other in pairwise(ticks))
    (failed,) = browser.all("figure:first-child .band.failed")
    assert failed.get_attribute("aria-label").startswith("FAIL delay=2s\nsync p99 2.")
    assert browser.one("figure:first-child .line.dashed").get_attribute("d")
    assert browser.one("figure:last-child .interval").get_attribute("d").count("V") == len(runs)

    browser.one("#runs a").click()
    browser.shows("h1", "FAIL sweep")
    assert MARKUP in browser.one("header").text


def test_suite_works_on_a_phone_and_with_the_keyboard(loadgen, browser):
    Path("s.toml").write_text('about = "Syncs stay fast."' + SCENARIO)
    loadgen("sim", "s.toml", "--each", "delay=200ms,2s", "--out", "out", exits=1)
    browser.get(Path("out/report.html").absolute().as_uri())
    assert "Syncs stay fast." in browser.one("header").text

    phone = {"width": 390, "height": 800, "deviceScaleFactor": 1, "mobile": True}
    browser.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", phone)
    try:
        for cell in browser.all("#runs td"):
            assert cell.rect["x"] + cell.rect["width"] <= phone["width"], cell.text
        # The links of the two rows come first.
        ActionChains(browser).send_keys(Keys.TAB * 4).perform()
        (shown,) = [it.text for it in browser.all(".tooltip") if it.is_displayed()]
        assert shown.startswith("FAIL") and "sync p99 2." in shown
    finally:
        browser.execute_cdp_cmd("Emulation.clearDeviceMetricsOverride", {})
