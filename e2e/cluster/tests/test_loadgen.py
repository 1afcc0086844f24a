"""`loadgen kubernetes` against the real API server and Job controller. Pods run as local processes."""

import json
import os
import re
import secrets
import signal
import subprocess
import threading
from contextlib import ExitStack
from datetime import datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest
import requests

from jobs import CORE, IMAGE, NAMESPACE, Cluster
from processes import daemon, free_port, run, until
from webhook import failing_once

SCENARIO = """
name = "spread"
duration = "{}"
referees = []
generator = {{ lateness_p99_at_most = "30s", dropped_share_at_most = 1.0 }}
population = [{{ name = "nodes", count = 12, tempo = 0.02 }}]
expect = [{{ enrolled = {{ exactly = "all" }} }}]
"""

TIMELINE = """
[portal.document]
release = "2026.11.1"
agent_version = "1.4.0"

[[timeline]]
at = "1s"
do.release = { version = "2026.12.1", agent_version = "1.4.0", floor = 13 }

[[timeline]]
at = "1s"
do.set_document = { release = "2026.12.1", agent_version = "1.4.0" }

[[timeline]]
# No shard makes this many by itself.
once = { requests = { endpoint = "enroll", count = 12 } }
do.operation = { kind = "agent.rotate_key", share = 0.5 }
"""


@pytest.fixture(scope="module")
def cluster(request, tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("jobs"), Path(request.config.option.loadgen).resolve()) as cluster:
        yield cluster


@pytest.fixture(autouse=True)
def show_agent_logs(cluster):
    yield
    for log in sorted(cluster.directory.glob("pods/*.log")):
        print(log, log.read_text(), sep="\n")
        log.unlink()


class User(ExitStack):
    def __init__(self, cluster, directory, portal):
        super().__init__()
        self.cluster, self.directory = cluster, directory
        self.environment = {"KUBECONFIG": str(cluster.kubeconfig), "PATH": os.environ["PATH"], "HOME": str(directory)}
        ready = directory / "ready.json"
        self.enter_context(daemon(ready, portal, "serve", "--listen=127.0.0.1:0", "--lab=127.0.0.1:0", "--log=off"))
        self.portal = json.loads(until(lambda: [it for it in ready.read_text().splitlines() if it.startswith("{")])[0])
        (directory / "keys.json").write_text(json.dumps(self.portal))
        self.http = requests.Session()
        self.http.trust_env = False

    def control(self, method, path, body=None):
        return self.http.request(method, self.portal["lab_url"] + path, json=body, timeout=30)

    def tokens(self, count):
        request = {"cluster_id": "c", "node_name": "n", "count": count, "servers_per_cluster": 1}
        tokens = self.control("POST", "/tokens", request).json()["tokens"]
        (self.directory / "tokens.json").write_text(json.dumps(tokens))
        return ["--portal", self.portal["agents_url"], "--tokens=tokens.json"]

    def recording_adapter(self):
        """A control adapter that lists its calls, and passes them to the portal."""
        calls, user = [], self

        class Handler(BaseHTTPRequestHandler):
            def forward(self):
                body = json.loads(self.rfile.read(int(self.headers.get("Content-Length", 0))) or "null")
                response = user.control(self.command, self.path, body)
                calls.append((self.command, self.path, body, self.headers["X-Key"]))
                self.send_response_only(response.status_code)
                self.end_headers()
                self.wfile.write(response.content)

            do_GET = do_POST = do_PUT = forward

        server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.callback(server.shutdown)
        return f"http://127.0.0.1:{server.server_port}", calls

    def loadgen(self, *arguments):
        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
        process = subprocess.Popen([self.cluster.loadgen, *arguments], cwd=self.directory, env=self.environment, **pipes)
        self.callback(process.kill)
        return process

    def start(self, *options, duration="10m", more="", image=IMAGE):
        (self.directory / "s.toml").write_text(SCENARIO.format(duration) + more)
        return self.loadgen("kubernetes", "run", "s.toml", "--shards=3", f"--image={image}", "--out=out", *options)

    def kubectl(self, *arguments, stdin=""):
        options = [f"--kubeconfig={self.cluster.kubeconfig}", f"--cache-dir={self.directory}"]
        return run("kubectl", *options, *arguments, stdin=stdin)

    def objects(self):
        kinds = "jobs,pods,secrets,configmaps,serviceaccounts,roles,rolebindings"
        return self.kubectl("get", kinds, "--selector=app.kubernetes.io/name=loadgen", "--output=name").split()

    def pod(self, index):
        pods = self.cluster.kube.get(f"{CORE}/pods?labelSelector=batch.kubernetes.io/job-completion-index={index}")
        return pods["items"][0]["metadata"]["name"]

    def result(self, name="out/result.json"):
        return json.loads((self.directory / name).read_text())


@pytest.fixture
def user(cluster, tmp_path, pytestconfig):
    with User(cluster, tmp_path, pytestconfig.option.portal) as user:
        yield user
        until(lambda: not user.objects())


def wait_for(process, text):
    assert any(text in line for line in process.stderr)


def end(process, code):
    stdout, stderr = process.communicate(timeout=150)
    print(stderr, stdout)
    assert process.returncode == code
    return stdout, stderr


def verdict(process, code):
    return end(process, code)[0].splitlines()[-1]


def test_shards_start_together_and_steps_happen_once(user):
    url, calls = user.recording_adapter()
    target = ["--portal", user.portal["agents_url"], "--release-key=keys.json", "--control", url, "--control-header=X-Key: k"]
    assert verdict(user.start(*target, duration="12s", more=TIMELINE), 0).startswith("PASS")

    result, shards = user.result(), [user.result(f"out/shards/{index}.json") for index in range(3)]
    starts = [datetime.fromisoformat(it["run"]["started_at"]) for it in shards]
    assert (max(starts) - min(starts)).total_seconds() < 1
    assert result["fleet"]["enrolled"] == len(user.control("GET", "/agents").json()["agents"]) == 12
    assert result["account"]["sync"]["started"] == sum(it["account"]["sync"]["started"] for it in shards)
    assert sorted(it["became"]["done"]["meant"] for it in result["timeline"]) == [1, 6, 12]
    new = [path for _, path, body, _ in calls if "2026.12.1" in json.dumps(body)]
    assert new[0] == "/releases" and len(new) == len(set(new)) == 13
    operations = [path for method, path, *_ in calls if method == "POST" and path.endswith("/operations")]
    assert len(operations) == len(set(operations)) == 6
    assert {key for *_, key in calls} == {"k"}

    assert verdict(user.loadgen("merge", *(f"out/shards/{index}.json" for index in range(3)), "--out=again"), 0)
    assert user.result("again/result.json") == result


def test_printed_objects_run_without_the_command(user):
    target = user.tokens(12)
    text, _ = end(user.start(*target, "--print", "--name=printed", f"--namespace={NAMESPACE}", duration="4s"), 0)
    assert user.objects() == []
    assert json.loads((user.directory / "tokens.json").read_text())[0]["token"] not in text
    user.kubectl("create", "--filename=-", stdin=text)
    user.kubectl("wait", "job/printed", "--for=condition=Complete", "--timeout=100s")
    assert verdict(user.loadgen("kubernetes", "collect", "printed", "--out=out"), 0).startswith("PASS")
    assert user.result()["fleet"]["enrolled"] == 12
    user.kubectl("delete", "--filename=-", stdin=text)


def test_an_image_of_another_build_is_rejected(user):
    text, _ = end(user.start(*user.tokens(12), "--print", "--name=other", f"--namespace={NAMESPACE}"), 0)
    build = re.search(r"build (\w+)", end(user.loadgen("--version"), 0)[0])[1]
    text = text.replace(f"+{build}", "+000000000000")
    user.kubectl("create", "--filename=-", stdin=text)
    output = "".join(end(user.loadgen("kubernetes", "collect", "other", "--out=out"), 4))
    assert re.search(rf"the image has loadgen \S+\+{build}, and the run needs \S+\+0{{12}}; rebuild", output)
    user.kubectl("delete", "--filename=-", "--ignore-not-found", stdin=text)


def test_tokens_beyond_the_size_of_a_secret_are_split(user):
    tokens = [{"token": secrets.token_urlsafe(128), "cluster_id": f"c{n}", "node_name": f"n{n}"} for n in range(9_000)]
    (user.directory / "tokens.json").write_text(json.dumps(tokens))
    # These nodes are still booting when the run ends.
    (user.directory / "s.toml").write_text(SCENARIO.format("1s").replace("tempo = 0.02", "tempo = 1"))
    target = ["--portal", user.portal["agents_url"], "--tokens=tokens.json", "--agents=9000"]
    process = user.loadgen("kubernetes", "run", "s.toml", "--shards=1", f"--image={IMAGE}", "--out=out", *target)
    wait_for(process, "waiting")
    assert len([it for it in user.objects() if it.startswith("secret/")]) == 2
    assert "0 of 9,000" in verdict(process, 1)


def test_a_killed_shard_is_not_a_pass(user):
    process = user.start()
    wait_for(process, "12/12 enrolled")
    user.cluster.processes[user.pod(1)].kill()
    stdout, stderr = end(process, 3)
    assert "OVERLOADED 4 of 12 agents of `nodes` are missing" in stdout
    assert "shard 1 is lost: its pod" in stderr


def test_an_evicted_shard_is_not_a_pass(user):
    process = user.start()
    wait_for(process, "12/12 enrolled")
    user.kubectl("delete", "pod", user.pod(2), "--wait=false")
    assert verdict(process, 5).startswith("NO_DATA stopped early: Kubernetes terminated shard")


def test_an_interrupt_reports_and_removes_everything(user):
    process = user.start(*user.tokens(12))
    wait_for(process, "12/12 enrolled")
    assert len(user.objects()) == 11
    process.send_signal(signal.SIGINT)
    assert verdict(process, 130) == "ABORTED interrupted; the report is partial"
    assert user.result()["fleet"]["enrolled"] == 12
    assert not [it for it in user.objects() if it.startswith(("job", "pod"))]


def test_a_wrong_image_is_explained(user):
    assert "ImagePullBackOff: cannot pull other" in verdict(user.start("--start-timeout=10s", image="other"), 4)


def test_a_target_that_pods_cannot_reach_is_explained(user):
    user.tokens(12)
    process = user.start(f"--portal=http://127.0.0.1:{free_port()}", "--tokens=tokens.json")
    assert "did not respond within 10 s" in verdict(process, 4)


def test_an_existing_job_is_left_alone(user):
    first = user.start("--name=same", image="other")
    wait_for(first, "ImagePullBackOff")
    assert "already exists" in verdict(user.start("--name=same"), 4)
    assert "job.batch/same" in user.objects()
    first.send_signal(signal.SIGINT)
    assert verdict(first, 130) == "ABORTED interrupted before any shard had a result"


def test_a_failed_write_of_the_start_time_is_repeated(user):
    has_start = "'start' in object.data && !('start' in oldObject.data)"
    with failing_once(user.cluster.kube, "configmaps", has_start) as objects:
        assert verdict(user.start(duration="4s"), 0).startswith("PASS")
    assert len(objects) == 2
    assert objects[0]["data"]["start"] == objects[1]["data"]["start"]
