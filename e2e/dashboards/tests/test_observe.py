"""`--observe` with the official Python client and with the mock portal, and its charts in the report."""

import json
import os
import socket
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from statistics import median
from subprocess import PIPE
from urllib.request import urlopen

import prometheus_client as client
import pytest
from prometheus_client.openmetrics import exposition as openmetrics
from selenium.webdriver import Keys

DEFAULTS = ["process_cpu_seconds_total", "process_resident_memory_bytes", "process_open_fds"]
MARKUP = '</script><img src=x onerror=alert(1)> "q" \\ `b`\n' + "w" * 60
SCENARIO = """
name = "observed"
duration = "12s"
generator = { lateness_p99_at_most = "30s", dropped_share_at_most = 1.0 }
population = [{ name = "nodes", count = 5, tempo = 0.05, node = { boot_time = "0s" } }]
expect = [{ enrolled = { exactly = "all" } }]
"""
GUNICORN_APP = """
import os, time
import prometheus_client as client
from prometheus_client import multiprocess

requests = client.Counter("http_requests", "Requests.", ["route"])
for number in range(8):
    requests.labels(f"idle-{number}")

def app(environ, start_response):
    start_response("200 OK", [])
    route = environ["PATH_INFO"][1:]
    if route == "hold":
        time.sleep(0.2)
    if route != "metrics":
        requests.labels(route).inc()
        return [b""]
    registry = client.REGISTRY
    if "PROMETHEUS_MULTIPROC_DIR" in os.environ:
        registry = client.CollectorRegistry()
        multiprocess.MultiProcessCollector(registry)
    return [client.generate_latest(registry)]
"""


@pytest.fixture
def serve():
    """Serves the bytes that a function returns, and gives the URL."""
    servers = []

    def serve(respond, content_type=client.CONTENT_TYPE_LATEST):
        class Handler(BaseHTTPRequestHandler):
            def do_GET(self):
                body = respond()
                self.send_response(200)
                self.send_header("Content-Type", content_type)
                self.send_header("Content-Length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

            def log_message(self, *_):
                pass

        servers.append(ThreadingHTTPServer(("127.0.0.1", 0), Handler))
        threading.Thread(target=servers[-1].serve_forever).start()
        return f"http://127.0.0.1:{servers[-1].server_port}/metrics"

    yield serve
    for server in servers:
        server.shutdown()
        server.server_close()


class Application:
    """Handles 50 requests per second, of 0.1 s each."""

    def __init__(self, encode):
        self.encode, self.updated_at = encode, time.monotonic()
        self.registry = registry = client.CollectorRegistry()
        client.ProcessCollector(registry=registry)
        self.requests = client.Counter("app_requests", "Requests.", ["path"], registry=registry)
        self.durations = client.Histogram("app_seconds", "Durations.", registry=registry)
        client.Gauge("app_offset", "Below zero.", registry=registry).set(-2.5)
        client.Gauge("app_idle", "Always zero.", registry=registry)
        client.Gauge("app_unknown", "Never a number.", registry=registry).set(float("nan"))
        pools = client.Gauge("app_pool", "More series than a chart has.", ["name"], registry=registry)
        for number in range(20):
            pools.labels(f"pool-{number}").set(number)

    def __call__(self):
        elapsed = time.monotonic() - self.updated_at
        self.updated_at += elapsed
        self.requests.labels(MARKUP).inc(50 * elapsed, exemplar={"trace": "a1"})
        self.durations.observe(5 * elapsed, exemplar={"trace": "a1"})
        return self.encode(self.registry)


def observe(loadgen, *options):
    Path("s.toml").write_text(SCENARIO)
    done = loadgen("run", "s.toml", "--out=out", *options)
    return done, json.loads(Path("out/result.json").read_text())["details"]["observed"]["targets"]


def values(target, name):
    return [value for it in target["series"] if it["name"] == name for value in it["values"] if value is not None]


def test_both_formats_of_the_official_client(loadgen, browser, serve):
    text = serve(Application(client.generate_latest))
    open_metrics = serve(Application(openmetrics.generate_latest), openmetrics.CONTENT_TYPE_LATEST)
    names = ["app_requests", "app_seconds", "app_offset", "app_idle", "app_unknown", "app_pool", "app_typo"]
    done, targets = observe(loadgen, "--observe", text, "--observe", open_metrics, *(f"--observe-series={it}" for it in names))
    assert [it["url"] for it in targets] == [text, open_metrics]
    for target in targets:
        assert [it["name"] for it in target["series"]][:3] == DEFAULTS
        rates = [it["name"] for it in target["series"] if it["is_rate"]]
        assert rates == [DEFAULTS[0], "app_requests_total", "app_seconds_count", "app_seconds_sum"]
        assert median(values(target, "app_requests_total")) == pytest.approx(50, rel=0.3)
        assert median(values(target, "app_seconds_sum")) == pytest.approx(5, rel=0.3)
        assert set(values(target, "app_offset")) == {-2.5}
        assert (target["missing"], target["omitted_series"]) == (["app_unknown", "app_typo"], {"app_pool": 12})
        assert f"note: --observe {target['url']}: no values for app_unknown, app_typo" in done.stderr

    browser.set_window_size(1200, 2000)
    browser.get(Path("out/report.html").resolve().as_uri())
    section = browser.one(".observed")
    figures = {it.text.split("\n")[0]: it for it in section.find_elements("css selector", "figure")}
    assert list(figures)[:4] == ["CPU (% of one core)", "Resident memory (MiB)", "Open files", "app_requests_total per second"]
    assert "left out 12 series of app_pool" in section.text and "no values for app_unknown, app_typo" in section.text
    assert MARKUP[:40] in figures["app_requests_total per second"].text
    assert browser.all("img") == [] and len(browser.all("script")) == 1
    assert "-2" in figures["app_offset"].find_element("css selector", ".y-axis").text.split("\n")
    assert figures["app_idle"].find_elements("css selector", ".plot")

    plots = browser.all("#overview .plot, .observed .plot")
    assert len({(it.rect["x"], it.rect["width"], it.rect["height"]) for it in plots}) == 1
    assert plots[-1].rect["y"] < browser.one("#responses").rect["y"]
    axis = "return [...arguments[0].querySelectorAll('.y-axis span')].map(it => it.textContent)"
    before = browser.execute_script(axis, figures["app_offset"])
    plots[0].send_keys(Keys.HOME, "+")
    assert len({it.find_element("css selector", ".x-axis").get_property("textContent") for it in plots}) == 1
    assert browser.execute_script(axis, figures["app_offset"]) == before
    assert browser.get_log("browser") == []
    browser.check_layouts()


def test_restart_is_a_gap_and_never_a_negative_rate(loadgen, serve):
    first, second = Application(client.generate_latest), Application(client.generate_latest)
    first.requests.labels(MARKUP).inc(1e6)
    processes = iter([first, first])
    url = serve(lambda: next(processes, second)())
    done, [target] = observe(loadgen, "--observe", url, "--observe-series=app_requests_total")
    assert target["resets"]["count"] == 1 and "a counter fell" in done.stderr
    assert None in target["series"][-1]["values"]
    assert all(0 < it < 1000 for it in values(target, "app_requests_total"))


@pytest.fixture
def gunicorn(start):
    """Starts gunicorn and gives its metrics URL. A client keeps one worker busy, so that several respond to the reads."""
    done = threading.Event()
    threads = []

    def keep_busy(url):
        while not done.is_set():
            urlopen(f"{url}/hold").close()

    def gunicorn(workers, **variables):
        Path("app.py").write_text(GUNICORN_APP)
        with socket.create_server(("127.0.0.1", 0)) as listener:
            options = [f"--workers={workers}", f"--bind=fd://{listener.fileno()}", "--no-control-socket"]
            start(
                sys.executable, "-m", "gunicorn", *options, "app:app", pass_fds=[listener.fileno()], env=os.environ | variables
            )
            url = f"http://127.0.0.1:{listener.getsockname()[1]}"
        urlopen(f"{url}/metrics").close()
        threads.append(threading.Thread(target=keep_busy, args=[url]))
        threads[-1].start()
        return f"{url}/metrics"

    yield gunicorn
    done.set()
    for thread in threads:
        thread.join()


def test_gunicorn_in_both_modes_and_with_one_worker(loadgen, gunicorn):
    Path("shared").mkdir()
    urls = [gunicorn(4), gunicorn(4, PROMETHEUS_MULTIPROC_DIR="shared"), gunicorn(1)]
    options = [f"--observe={it}" for it in urls]
    done, [separate, summed, single] = observe(loadgen, *options, "--observe-series=http_requests", "--duration=40s")

    assert [it["name"] for it in separate["series"]] == DEFAULTS[1:]
    assert f"note: --observe {urls[0]}: no rates, such as CPU: " in done.stderr
    assert summed["missing"] == DEFAULTS
    assert 0 <= median(values(single, DEFAULTS[0])) < 1
    for target in (summed, single):
        assert not {"resets", "several_processes", "erratic_counters"} & set(target)
        [busy] = [it["values"] for it in target["series"] if it.get("labels") == {"route": "hold"}]
        assert 0 < median(it for it in busy if it is not None) < 7
        assert target["omitted_series"] == {"http_requests_total": 1}

    done, _ = observe(loadgen, options[1], "--duration=4s")
    assert "the nearest that the page has for --observe-series: http_requests_total" in done.stderr


def test_mock_portal_with_a_token(loadgen, start):
    server = start("mock-portal", "serve", "--listen=127.0.0.1:0", "--lab=127.0.0.1:0", "--lab-token=made-up-7", stdout=PIPE)
    line = server.stdout.readline()
    Path("ready.json").write_text(line)
    ready = json.loads(line)
    token = "Authorization: Bearer made-up-7"
    portal = ["--portal", ready["agents_url"], "--control", ready["lab_url"], "--control-header", token]
    metrics = ["--observe", ready["lab_url"].removesuffix("/_lab/v1"), "--observe-header", token]
    series = ['--observe-series=mock_portal_requests_total{endpoint="sync"}', "--observe-series=process_start_time_seconds"]
    _, [target] = observe(loadgen, *portal, "--release-key=ready.json", "--shards=2", *metrics, *series)
    assert not {"missing", "failed_reads", "resets"} & set(target)
    assert 0 < median(values(target, DEFAULTS[0])) < 2
    status = dict(it.split(":", 1) for it in Path(f"/proc/{server.pid}/status").read_text().splitlines())
    assert values(target, DEFAULTS[1])[-1] == pytest.approx(1024 * int(status["VmRSS"].split()[0]), rel=0.5)
    assert 5 < max(values(target, DEFAULTS[2])) < 100
    assert values(target, "process_start_time_seconds")[0] == pytest.approx(time.time(), abs=600)
    [syncs] = [it for it in target["series"] if it["name"] == "mock_portal_requests_total"]
    assert syncs["labels"] == {"endpoint": "sync"} and max(values(target, syncs["name"])) > 0
