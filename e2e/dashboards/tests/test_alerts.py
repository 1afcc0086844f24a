"""The alert rules, with promtool and with both agents' metrics in a real node_exporter and Prometheus."""

import json
import os
import re
import socket
from collections.abc import Callable, Iterator
from pathlib import Path
from subprocess import Popen, run
from urllib.error import HTTPError
from urllib.parse import urlencode
from urllib.request import urlopen

import pytest
from selenium.webdriver.support.wait import WebDriverWait

RULES = Path(__file__).parents[3] / "dashboards/alerts.yml"
Start = Callable[..., Popen[str]]


@pytest.fixture
def refusing_url() -> Iterator[str]:
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield f"http://127.0.0.1:{reserved.getsockname()[1]}"


def until(condition: Callable[[], object], description: str) -> None:
    WebDriverWait(None, 120, ignored_exceptions=[HTTPError]).until(lambda _: condition(), description)


def serve(start: Start, program: str, *flags: str) -> str:
    log, pattern = Path(f"{program}.log"), r"address=(127.0.0.1:[1-9]\d+)\s"
    with log.open("w") as file:
        start(program, "--web.listen-address=127.0.0.1:0", *flags, stderr=file)
    until(lambda: re.search(pattern, log.read_text()), program)
    return str(re.findall(pattern, log.read_text())[0])


def assert_alert(start: Start, agent: str, *alerts: str) -> None:
    """The rules find each of the agent's metrics that they use, and raise only `alerts`."""
    file = Path(f"{agent}.prom")
    until(file.exists, str(file))
    run(["promtool", "check", "metrics"], input=file.read_bytes(), check=True)
    flags = ["--collector.disable-defaults", "--collector.textfile", "--collector.textfile.directory=."]
    exporter = serve(start, "prometheus-node-exporter", *flags)
    # test_alert_rules.py covers the waiting times.
    Path("rules.yml").write_text(re.sub(r":\w+\]\)( > \d+)?", ":1s])", RULES.read_text()))
    config = {
        "global": {"scrape_interval": "2s", "evaluation_interval": "1s"},
        "rule_files": ["rules.yml"],
        "scrape_configs": [{"job_name": "node", "static_configs": [{"targets": [exporter]}]}],
    }
    Path("prometheus.yml").write_text(json.dumps(config))
    address = serve(start, "prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=data")

    def query(text: str) -> object:
        return json.load(urlopen(f"http://{address}/api/v1/query?{urlencode({'query': text})}"))["data"]["result"]

    names = "|".join(alerts)
    until(lambda: all(query(f"ALERTS{{alertname='{alert}'}}") for alert in alerts), names)
    assert not query(f"ALERTS{{alertname!~'{names}'}}")
    assert query("node_textfile_scrape_error == 0")
    for name in re.findall(agent.replace("-", "_") + r"_\w+", RULES.read_text()):
        assert query(name), name


def test_alert_lists_the_subjects_of_its_own_host() -> None:
    run(["promtool", "test", "rules", RULES.with_suffix(".test.yml")], check=True)


def test_node_without_a_token(start: Start, refusing_url: str) -> None:
    config = Path("etc/pbx-agent/config.yaml")
    config.parent.mkdir(parents=True)
    config.write_text(json.dumps({"portal": refusing_url, "metadata_url": refusing_url, "cluster_id": "c", "node_name": "n"}))
    start("pbx-agent", "--root", Path.cwd(), "run", "--metrics-dir", Path.cwd())
    assert_alert(start, "pbx-agent", "PbxAgentIdle")


def test_site_without_its_manager(start: Start, refusing_url: str) -> None:
    settings = {"SITE_ID": "1", "MANAGER_URL": refusing_url, "METRICS_DIR": "/"}
    assert run(["opensource-agent", "--root", Path.cwd()], env=os.environ | settings).returncode == 1
    assert_alert(start, "opensource-agent", "OpensourceAgentCheckInFails", "OpensourceAgentChangeNotApplied")
