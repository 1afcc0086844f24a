"""The mock portal's page, and a run's metrics in a real Prometheus."""

import json
import re
import socket
from pathlib import Path
from subprocess import PIPE, run
from urllib.error import HTTPError
from urllib.parse import urlencode, urlsplit
from urllib.request import Request, urlopen

import pytest
from selenium.webdriver.support.select import Select
from selenium.webdriver.support.wait import WebDriverWait

PROJECT = Path(__file__).parents[3]
SCENARIO = """
name = "live"
duration = "3m"
portal.document = { release = "2026.11.1", agent_version = "1.4.0" }
population = [{ name = "nodes", count = 60, tempo = 0.1, node = { task_cost = "20ms" } }]
timeline = [
  { at = "1s", do.operation = { kind = "snapshot.save", params = { name = "nightly" } } },
  { at = "2s", do.inject = { name = "errors", fault = { problem = { code = "internal" } }, when.probability = 0.2 } },
]
expect = [{ enrolled = { exactly = "all" } }]
"""


def portal(start, *options):
    server = start("mock-portal", "serve", "--listen=127.0.0.1:0", "--lab=127.0.0.1:0", *options, stdout=PIPE)
    line = server.stdout.readline()
    Path("ready.json").write_text(line)
    ready = json.loads(line)
    return server, ready["agents_url"], ready["lab_url"].removesuffix("_lab/v1")


def error_status(url, data=None, **headers):
    with pytest.raises(HTTPError) as error:
        urlopen(Request(url, data, {"Content-Type": "application/json"} | headers))
    return error.value.code


def column(browser, section, number):
    script = "return [...document.querySelectorAll(arguments[0])].map((cell) => cell.textContent)"
    return browser.execute_script(script, f"{section} tbody td:nth-child({number})")


def add_fault(page, **rule):
    urlopen(Request(page + "_lab/v1/faults", json.dumps(rule).encode(), {"Content-Type": "application/json"}))


def test_portal_page(start, browser):
    server, agents, page = portal(start)
    Path("s.toml").write_text(SCENARIO)
    load = start("loadgen", "run", "s.toml", "--portal", agents, "--control", page + "_lab/v1", "--release-key=ready.json")
    browser.get(page)
    browser.shows("#totals", "60 active")
    load.terminate()
    load.wait()
    browser.shows("#range", "1 to 50 of 60")
    browser.one("#fleet th button[value=node_name]").click()
    names = column(browser, "#fleet", 1)
    browser.one("#next").click()
    browser.shows("#range", "51 to 60 of 60")
    names += column(browser, "#fleet", 1)
    assert len(set(names)) == 60 and names == sorted(names, key=lambda name: int(name.rpartition("-")[2]))
    browser.one("#fleet th button[value=node_name]").click()
    assert column(browser, "#fleet", 1) == names[::-1][:50]

    assert error_status(agents + "/sync", b"{}", **{"Content-Type": "<img src=x>"}) == 415
    browser.shows("#journal", "<img src=x>")
    assert "SIGN-6: expected" in browser.one("#journal").text and browser.all("img") == []
    templates = Select(browser.one("#template"))
    for name in [option.text for option in templates.options]:
        templates.select_by_visible_text(name)
        browser.one("#add button").click()
        browser.shows("#faults tbody", name)
    browser.check_layouts()
    browser.one("#rejected").click()
    browser.one("#faults tbody button").click()
    WebDriverWait(browser, 60).until(lambda _: "outage" not in browser.one("#faults tbody").text)
    WebDriverWait(browser, 60).until(lambda _: " 200" not in browser.one("#journal tbody").text)
    browser.one("#clear").click()
    browser.shows("#faults tbody", "None")
    assert json.load(urlopen(page + "_lab/v1/faults")) == {"faults": []}

    browser.one("#rule").clear()
    browser.one("#rule").send_keys('{"name": "x", "fault": "refuze"}')
    browser.one("#add button").click()
    browser.shows("#fault-error", "refuze")
    assert error_status(page, Host="other.example") == 403
    assert error_status(page + "_lab/v1/faults", b"{}", Origin="http://other.example") == 403
    assert "frame-ancestors 'none'" in urlopen(page).headers["Content-Security-Policy"]
    server.terminate()
    browser.shows("#fleet", "Cannot reach the portal")


def test_portal_page_describes_rules_in_words(start, browser):
    _, _, page = portal(start, "--profile=hostile")
    when = {"endpoint": "sync", "node": ["n1", "web-*"], "probability": 0.07}
    add_fault(page, name="mine", fault={"delay": {"uniform": ["1s", "3s"]}}, when=when, times=2, lasts="5m")
    add_fault(page, name="markup", fault={"content_type": "<img src=x>"})
    browser.get(page)
    browser.shows("#faults tbody", "response with Content-Type <img src=x>")
    rows = list(zip(*(column(browser, "#faults", number) for number in (4, 5)), strict=True))
    words = "delay of 1 s to 3 s on sync requests for nodes n1, web-*, with probability 7 %, up to 2 times per agent"
    assert (words, "5m") in rows
    assert len(rows) > 20 and browser.all("img") == []
    assert [row for row in rows if re.search(r"[{}]|undefined|NaN|\[object", " ".join(row))] == []
    browser.check_layouts()


def test_portal_page_shows_injected_held_and_abandoned_requests(start, browser):
    _, agents, page = portal(start)
    add_fault(page, name="storm", fault={"problem": {"code": "internal"}})
    assert error_status(agents + "/sync", b"{}") == 503
    browser.get(page)
    browser.shows("#journal tbody", "injected by fault storm")
    assert "expected" not in browser.one("#journal tbody").get_property("textContent")
    add_fault(page, name="held", fault="pause")
    url = urlsplit(agents)
    with socket.create_connection((url.hostname, url.port)) as client:
        client.sendall(f"POST {url.path}/sync HTTP/1.1\r\nHost: {url.netloc}\r\nContent-Length: 2\r\n\r\n{{}}".encode())
        browser.shows("#journal tbody", "in flight")
    browser.shows("#journal tbody", "the connection closed before the response")
    assert column(browser, "#journal", 4) == ["no response", "503"]


def test_portal_page_asks_for_the_token(start, browser):
    _, _, page = portal(start, "--lab-token=made-up-token")
    assert error_status(page) == 401
    browser.get(page)
    browser.shows("#fleet", "Enter the control token")
    browser.one("#token").send_keys("made-up\n")
    browser.shows("#fleet", "The token is wrong")
    browser.one("#token").send_keys("-token\n")
    browser.shows("#totals", "0 active")


def logged(name, pattern):
    return WebDriverWait(None, 60).until(lambda _: re.search(pattern, Path(name).read_text()))[1]


def test_every_grafana_query_and_catalogued_metric_has_data(start, loadgen):
    Path("s.toml").write_text(SCENARIO)
    with open("loadgen.log", "w") as log:
        start("loadgen", "run", "s.toml", "--shards=2", "--metrics=127.0.0.1:0", stderr=log)
    target = logged("loadgen.log", r"metrics: http://(\S+)/metrics")
    mock = logged("loadgen.log", r"--lab-url http://([^/]+)/")
    job = {"job_name": "loadgen", "scrape_interval": "1s", "static_configs": [{"targets": [target, mock]}]}
    Path("prometheus.yml").write_text(json.dumps({"scrape_configs": [job]}))
    with open("prometheus.log", "w") as log:
        flags = ["--config.file=prometheus.yml", "--storage.tsdb.path=data", "--web.listen-address=127.0.0.1:0"]
        start("prometheus", *flags, stderr=log)
    address = logged("prometheus.log", r"address=(127.0.0.1:[1-9]\d+)\s")

    def wait_for_data(query):
        url = f"http://{address}/api/v1/query?{urlencode({'query': query})}"
        wait = WebDriverWait(None, 90, ignored_exceptions=[HTTPError])
        wait.until(lambda _: any(it["value"][1] != "NaN" for it in json.load(urlopen(url))["data"]["result"]), query)

    for panel in json.loads((PROJECT / "dashboards/grafana.json").read_text())["panels"]:
        for query in panel["targets"]:
            wait_for_data(query["expr"].replace("$job", ".*").replace("$__rate_interval", "10s"))
    names = re.findall(r'\w = "((?:loadgen|agent|mock_portal)_\w+)",', (PROJECT / "results/src/catalogue.rs").read_text())
    assert len(names) >= 39
    for name in names:
        wait_for_data(f"{name} or {name}_count")
    wait_for_data("agent_enrollments_total == 60")
    wait_for_data("sum(loadgen_response_seconds_bucket{le='+Inf'}) == sum(loadgen_requests_ended_total)")
    run(["promtool", "check", "metrics"], input=urlopen(f"http://{target}/metrics").read(), check=True)
    assert "--metrics" in loadgen("run", "s.toml", "--metrics", target, exits=4).stderr
