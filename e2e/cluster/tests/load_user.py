"""A user of `loadgen kubernetes`, with a mock portal."""

import json
import os
import subprocess
import threading
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import requests

from jobs import CORE, IMAGE
from processes import assert_no_panic, daemon, run, until

KINDS = "jobs,pods,secrets,configmaps,leases,serviceaccounts,roles,rolebindings"

SCENARIO = """
name = "spread"
duration = "{}"
referees = []
generator = {{ lateness_p99_at_most = "30s", dropped_share_at_most = 1.0 }}
population = [{{ name = "nodes", count = 12, tempo = 0.02 }}]
expect = [{{ enrolled = {{ exactly = "all" }} }}]
"""

# A search needs an expectation that applies to every size.
SEARCH = SCENARIO.replace('enrolled = {{ exactly = "all" }}', 'share = {{ endpoint = "sync", outcome = "ok", at_least = 0.8 }}')


class User(ExitStack):
    def __init__(self, cluster, directory, portal):
        super().__init__()
        self.cluster, self.directory = cluster, directory
        self.environment = {"KUBECONFIG": str(cluster.kubeconfig), "PATH": os.environ["PATH"], "HOME": str(directory)}
        ready = directory / "ready.json"
        self.enter_context(daemon(ready, portal, "serve", "--listen=127.0.0.1:0", "--lab=127.0.0.1:0", "--log=off"))
        self.portal = json.loads(until(lambda: [it for it in ready.read_text().splitlines() if it.startswith("{")])[0])
        (directory / "keys.json").write_text(json.dumps(self.portal))
        self.job_options = ["--shards=3"]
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
        command = [self.cluster.loadgen, "--summary=full", *arguments]
        process = subprocess.Popen(command, cwd=self.directory, env=self.environment, **pipes)
        self.callback(process.kill)
        return process

    def start(self, *options, duration="10m", more="", image=IMAGE, command="run", scenario=SCENARIO, out="out"):
        (self.directory / "s.toml").write_text(scenario.format(duration) + more)
        return self.loadgen("kubernetes", command, "s.toml", *self.job_options, f"--image={image}", f"--out={out}", *options)

    def create(self, *options, change=lambda job: None, **scenario):
        """Creates the objects of `--print` for a run named `own`, after `change` has edited the Job."""
        text, _ = end(self.start("--print", "--name=own", *options, **scenario), 0)
        stream = self.kubectl("create", "--dry-run=client", "--validate=false", "--output=json", "--filename=-", stdin=text)
        objects = json.loads("[" + stream.replace("\n}\n{", "\n},\n{") + "]")
        change(objects[-1])
        self.callback(self.kubectl, "delete", KINDS, "--selector=app.kubernetes.io/instance=own")
        self.kubectl("create", "--filename=-", stdin=json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))

    def collect(self, name):
        return self.loadgen("kubernetes", "collect", name, "--out=out")

    def kubectl(self, *arguments, stdin=""):
        options = [f"--kubeconfig={self.cluster.kubeconfig}", f"--cache-dir={self.directory}"]
        return run("kubectl", *options, *arguments, stdin=stdin)

    def objects(self):
        return self.kubectl("get", KINDS, "--selector=app.kubernetes.io/name=loadgen", "--output=name").split()

    def pod(self, index):
        pods = self.cluster.kube.get(f"{CORE}/pods?labelSelector=batch.kubernetes.io/job-completion-index={index}")
        return pods["items"][0]["metadata"]["name"]

    def result(self, name="out/result.json"):
        return json.loads((self.directory / name).read_text())


def wait_for(process, text):
    for line in process.stderr:
        print(line, end="")
        assert_no_panic(line)
        if text in line:
            return
    raise AssertionError(f"no line has {text!r}: {process.stdout.read()}")


def end(process, code):
    stdout, stderr = process.communicate(timeout=400)
    print(stderr, stdout)
    assert_no_panic(stderr)
    assert process.returncode == code
    return stdout, stderr


def verdict(process, code):
    """The verdict with its whole reason."""
    lines = end(process, code)[0].splitlines()
    whole = next((line.removeprefix("reason: ") for line in lines if line.startswith("reason: ")), lines[-1])
    return whole.split("; at the real pace, ")[0]
