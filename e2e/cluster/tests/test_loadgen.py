"""`loadgen kubernetes` against the real API server and Job controller. Pods run as local processes."""

import json
import re
import secrets
import select
import signal
import socket
import socketserver
import threading
import time
from datetime import datetime
from pathlib import Path

import pytest
from load_user import KINDS, SCENARIO, SEARCH, User, end, verdict, wait_for

from jobs import CORE, IMAGE, NAMESPACE, Cluster
from processes import free_port, until, write
from socks_proxy import socks5_proxy
from webhook import failing_once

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


@pytest.fixture
def user(cluster, tmp_path, pytestconfig):
    with User(cluster, tmp_path, pytestconfig.option.portal) as user:
        yield user
    until(lambda: not user.objects())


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
    assert len(user.objects()) == 16
    annotations = user.cluster.kube.get(f"{CORE}/pods/{user.pod(0)}")["metadata"]["annotations"]
    assert annotations["karpenter.sh/do-not-disrupt"] == "true"
    assert annotations["cluster-autoscaler.kubernetes.io/safe-to-evict"] == "false"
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
    assert "already exists" in verdict(user.start("--name=same", out="second"), 4)
    assert "job.batch/same" in user.objects()
    first.send_signal(signal.SIGINT)
    assert verdict(first, 130) == "ABORTED interrupted before any shard had a result"


def test_a_failed_write_of_the_start_time_is_repeated(user):
    has_start = "has(object.data) && 'start' in object.data && !('start' in oldObject.data)"
    with failing_once(user.cluster.kube, "configmaps", has_start) as objects:
        assert verdict(user.start(duration="4s"), 0).startswith("PASS")
    assert len(objects) == 2
    assert objects[0]["data"]["start"] == objects[1]["data"]["start"]


def test_a_run_survives_denials_and_a_hangup_and_is_collected_through_socks(user):
    kube, bindings = user.cluster.kube, f"/apis/rbac.authorization.k8s.io/v1/namespaces/{NAMESPACE}/rolebindings"
    user.callback(user.kubectl, "delete", "job", "kept")
    process = user.start("--name=kept", duration="9s")
    wait_for(process, "shards running")
    subjects = {name: kube.get(f"{bindings}/{name}")["subjects"] for name in ("user", "kept")}
    try:
        for name in subjects:
            kube.patch(f"{bindings}/{name}", subjects=[])
        wait_for(process, "forbidden")
        until(lambda: all("forbidden" in it.read_text() for it in user.cluster.directory.glob("pods/kept-*.log")))
    finally:
        for name in subjects:
            kube.patch(f"{bindings}/{name}", subjects=subjects[name])
    user.cluster.processes[user.pod(1)].send_signal(signal.SIGHUP)
    wait_for(process, "responds again")
    process.send_signal(signal.SIGHUP)
    assert verdict(process, 130).endswith(f"get its verdict with `loadgen kubernetes collect kept -n {NAMESPACE}`")

    config = json.loads(user.cluster.kubeconfig.read_text())
    # Only the proxy knows this name.
    server = {"server": "https://api.invalid", "tls-server-name": "localhost"}
    # As for kubectl, neither of these applies to a `proxy-url` or to loopback.
    user.environment |= {"NO_PROXY": ",api.invalid,", "HTTPS_PROXY": f"http://127.0.0.1:{free_port()}"}
    assert verdict(user.collect("kept"), 0).startswith("PASS")
    with socks5_proxy(int(kube.url.rsplit(":", 1)[1])) as (port, logins):
        for credentials, login in [("", ""), ("me:p%40ss@", "me:p@ss")]:
            config["clusters"][0]["cluster"] |= server | {"proxy-url": f"socks5://{credentials}127.0.0.1:{port}"}
            user.environment["KUBECONFIG"] = str(write(user.directory / "socks.json", json.dumps(config)))
            assert verdict(user.collect("kept"), 0).startswith("PASS")
            assert logins[-1] == (login, "api.invalid:443")


def test_quotas_are_checked_before_anything_is_created(user):
    kube, hard = user.cluster.kube, {"configmaps": "3", "limits.memory": "2Gi", "pods": "3"}
    kube.create(f"{CORE}/resourcequotas", "small", spec={"hard": hard})
    user.callback(kube.delete, f"{CORE}/resourcequotas/small")
    until(lambda: kube.get(f"{CORE}/resourcequotas/small")["status"]["used"]["configmaps"] == "0")
    _, stderr = end(user.start("--memory-limit=1Gi"), 4)
    assert "the run needs 4 configmaps, and the quota small has 3 left" in stderr
    assert "the run needs 3072Mi limits.memory, and the quota small has 2048Mi left" in stderr
    assert "pods" not in stderr
    kube.patch(f"{CORE}/resourcequotas/small", spec={"hard": {"configmaps": "4"}})
    assert "must specify limits.memory" in verdict(user.start(), 4)
    assert "--memory-limit 1Mi is below each pod's request" in end(user.start("--memory-limit=1Mi"), 2)[1]
    assert user.objects() == []


def test_a_reused_name_shows_no_events_of_the_earlier_run(user):
    kube = user.cluster.kube
    # This quota allows the first pod only, and `--print` skips the check.
    kube.create(f"{CORE}/resourcequotas", "one", spec={"hard": {"pods": "1"}})
    until(lambda: kube.get(f"{CORE}/resourcequotas/one")["status"]["hard"])
    user.create(image="other")
    earlier = user.collect("own")
    wait_for(earlier, "exceeded quota: one")
    earlier.kill()
    earlier.wait()
    kube.delete(f"{CORE}/resourcequotas/one")
    user.kubectl("delete", KINDS, "--selector=app.kubernetes.io/instance=own")
    user.create("--start-timeout=2s", change=lambda job: job["spec"].update(suspend=True))
    output = "".join(end(user.collect("own"), 4))
    assert "its pod does not exist yet" in output and "quota" not in output


def test_abort_on_failure_adds_up_the_shards(user):
    # Each shard enrolls 4 agents, so only the sum is too high.
    scenario = SCENARIO.replace(
        'enrolled = {{ exactly = "all" }}', 'count = {{ endpoint = "enroll", outcome = "ok", at_most = 11 }}'
    )
    line = verdict(user.start("--abort-on-failure", scenario=scenario), 1)
    assert line.startswith("FAIL") and "stopped early: --abort-on-failure" in line
    assert user.result()["fleet"]["enrolled"] == 12


def test_an_interrupted_search_keeps_the_steps_of_all_shards(user):
    process = user.start(*user.tokens(12), "--start=10", command="capacity", scenario=SEARCH)
    wait_for(process, "measuring 12 agents")
    process.send_signal(signal.SIGINT)
    assert verdict(process, 130) == "ABORTED the search did not finish; 10 agents passed, unconfirmed"
    [step] = user.result()["capacity"]["steps"]
    # Ten agents that sync every 0.6 s; one shard has at most four of them.
    assert step["verdict"] == "pass" and step["requests_per_second"] > 9
    assert all(user.result(f"out/shards/{index}.json")["account"]["enroll"]["started"] >= 2 for index in range(3))
    end(user.loadgen("report", "out/result.json", "--format=markdown"), 0)


def test_an_http_proxy_gets_its_credentials(user):
    port, heads = int(user.cluster.kube.url.rsplit(":", 1)[1]), []

    class Tunnel(socketserver.BaseRequestHandler):
        def handle(self):
            heads.append(self.request.recv(4096).decode())
            with socket.create_connection(("127.0.0.1", port)) as upstream:
                self.request.sendall(b"HTTP/1.1 200 OK\r\n\r\n")
                peers = {self.request: upstream, upstream: self.request}
                while data := (ready := select.select(list(peers), [], [])[0][0]).recv(65536):
                    peers[ready].sendall(data)

    config = json.loads(user.cluster.kubeconfig.read_text())
    config["clusters"][0]["cluster"] |= {"server": "https://api.invalid", "tls-server-name": "localhost"}
    user.environment["KUBECONFIG"] = str(write(user.directory / "proxied.json", json.dumps(config)))
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Tunnel) as proxy:
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        user.environment |= {"HTTPS_PROXY": f"http://me:p%40ss@127.0.0.1:{proxy.server_address[1]}", "NO_PROXY": "a,,b"}
        assert '"absent" not found' in "".join(user.collect("absent").communicate(timeout=60))
        proxy.shutdown()
    assert heads[0].startswith("CONNECT api.invalid:443 ") and "Basic bWU6cEBzcw==" in heads[0]


def test_a_status_write_has_the_same_size_for_any_number_of_shards(user, pytestconfig):
    """With `--shards=N -s`, this prints the figures in docs/kubernetes.md."""
    shards = pytestconfig.option.shards

    def etcd():
        text = user.http.get(f"{user.cluster.etcd}/metrics", timeout=30).text
        names = [
            "etcd_mvcc_put_total",
            "etcd_debugging_mvcc_total_put_size_in_bytes",
            "etcd_mvcc_db_total_size_in_use_in_bytes",
        ]
        return [time.monotonic(), *(float(re.search(rf"^{name} (.*)", text, re.M)[1]) for name in names)]

    # The step waits for at least 40 s, and its count changes in every second.
    step = f'timeline = [{{ once.requests = {{ endpoint = "sync", count = {shards * 133} }}, do.crash.share = 0.5 }}]'
    user.job_options = [f"--shards={shards}", f"--agents={2 * shards}"]
    process = user.start(*user.tokens(2 * shards), duration="60s", more=step)
    wait_for(process, f"{2 * shards}/{2 * shards} enrolled")
    before = etcd()
    time.sleep(25)
    seconds, puts, written, growth = (new - old for old, new in zip(before, etcd(), strict=True))
    assert verdict(process, 0).startswith("PASS")
    assert user.result()["timeline"][0]["became"]["done"]["meant"] == shards
    print(f"{shards} shards: {puts / seconds:.1f} writes/s, {written / seconds:.0f} B/s, etcd grows {growth / seconds:.0f} B/s")
    assert written / puts < 1500
