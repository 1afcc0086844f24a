"""Routes and silences that operators wrote for the released rules, with a real Prometheus and Alertmanager."""

import json
import re
from collections import defaultdict
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread
from urllib.request import Request, urlopen

import pytest
from test_alerts import RULES, serve, until

MANUAL = Path(__file__).parents[3] / "docs/monitoring.md"
# The rules run 300 times as fast as usual, so that an add-on alerts after three seconds.
MILLISECONDS = {"m": 200, "s": 10 / 3}


class Host(ThreadingHTTPServer):
    """Serves a node's metrics to Prometheus, and records the notifications that each receiver gets."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.address = f"127.0.0.1:{self.server_port}"
        self.failed_addons = []
        self.alerts = defaultdict(list)

    def notified(self, receiver):
        return {alert["labels"].get("subject") for alert in self.alerts[receiver]}


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        sample = 'pbx_agent_condition{{code="addon_failed",severity="warning",subject="{}"}} 1\n'
        self.respond("".join(map(sample.format, self.server.failed_addons)))

    def do_POST(self):
        notification = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        self.server.alerts[notification["receiver"]] += notification["alerts"]
        self.respond("")

    def respond(self, text):
        self.send_response(200)
        self.send_header("Content-Type", "text/plain; version=0.0.4")
        self.end_headers()
        self.wfile.write(text.encode())

    def log_message(self, *_):
        pass


@pytest.fixture
def host():
    with Host() as host:
        Thread(target=host.serve_forever).start()
        yield host
        host.shutdown()


def accelerated(rules):
    def shorten(match):
        period, step, unit = match.groups()
        return f"[{int(period) * MILLISECONDS['m']}ms:{round(int(step) * MILLISECONDS[unit])}ms]"

    return re.sub(r"\[(\d+)m:(\d+)([ms])\]", shorten, rules)


def start_monitoring(start, host, route):
    """`route` is that section of Alertmanager's configuration. Returns Alertmanager's address."""
    receivers = [
        {"name": name, "webhook_configs": [{"url": f"http://{host.address}", "send_resolved": False}]}
        for name in set(re.findall(r"receiver: ([\w-]+)", route))
    ]
    waits = "  group_wait: 1s\n  group_interval: 1s\n"
    Path("alertmanager.yml").write_text(f"{route}{waits}receivers: {json.dumps(receivers)}\n")
    flags = ["--config.file=alertmanager.yml", "--storage.path=alertmanager", "--cluster.listen-address="]
    alertmanager = serve(start, "prometheus-alertmanager", *flags)
    Path("rules.yml").write_text(accelerated(RULES.read_text()))
    config = {
        "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
        "rule_files": ["rules.yml"],
        "scrape_configs": [{"job_name": "node", "static_configs": [{"targets": [host.address]}]}],
        "alerting": {"alertmanagers": [{"static_configs": [{"targets": [alertmanager]}]}]},
    }
    Path("prometheus.yml").write_text(json.dumps(config))
    # An alert that is sent before Prometheus has discovered Alertmanager would wait for a minute.
    flags = ["--config.file=prometheus.yml", "--storage.tsdb.path=data", "--rules.alert.resend-delay=1s"]
    serve(start, "prometheus", *flags)
    return alertmanager


def silence(alertmanager, **labels):
    body = {
        "matchers": [{"name": name, "value": value, "isRegex": False} for name, value in labels.items()],
        "startsAt": "2000-01-01T00:00:00Z",
        "endsAt": "2200-01-01T00:00:00Z",
        "createdBy": "test",
        "comment": "known",
    }
    headers = {"Content-Type": "application/json"}
    urlopen(Request(f"http://{alertmanager}/api/v2/silences", json.dumps(body).encode(), headers)).close()


def silenced(alertmanager):
    alerts = json.load(urlopen(f"http://{alertmanager}/api/v2/alerts"))
    return {alert["labels"].get("subject") for alert in alerts if alert["status"]["silencedBy"]}


def test_route_and_silence_on_subject_as_for_0_4_0(start, host):
    route = re.search(r"```yaml\n(route:\n.*?)```", MANUAL.read_text(), re.DOTALL)[1]
    alertmanager = start_monitoring(start, host, route)
    silence(alertmanager, alertname="PbxAgentAddonFailed", subject="cache")
    host.failed_addons += ["web", "cache"]
    until(lambda: host.notified("operators") and silenced(alertmanager), "the first failures")
    host.failed_addons += ["database", "queue"]
    until(lambda: host.notified("database-team") and "queue" in host.notified("operators"), "the later failures")
    assert host.notified("operators") == {"web", "queue"}
    assert host.notified("database-team") == {"database"}
    assert silenced(alertmanager) == {"cache"}


def test_route_and_silence_on_code_as_for_0_5_0(start, host):
    route = """\
route:
  receiver: operators
  group_by: [instance, code]
  routes:
    - matchers: [code="addon_failed"]
      receiver: addons
"""
    alertmanager = start_monitoring(start, host, route)
    host.failed_addons.append("web")
    until(lambda: host.notified("addons"), "the first failure")
    assert host.alerts["addons"][0]["annotations"]["subjects"] == "web "
    host.failed_addons.append("database")
    until(lambda: "database" in host.notified("addons"), "the second failure")
    assert "database web " in {alert["annotations"]["subjects"] for alert in host.alerts["addons"]}
    silence(alertmanager, code="addon_failed")
    until(lambda: silenced(alertmanager) == {"web", "database"}, "the silence")
    assert not host.notified("operators")
