"""A marked secret in every input reaches no output, while the values that explain a failure do."""

import base64
import html
import json
import re
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.parse import quote, quote_plus

import pytest
from test_external import ENROLLED, scenario

# No escape changes the mark, and the secrets are too short to be recognized by their shape.
MARK = "Zq7x"
SECRETS = {
    name: f"{MARK}/{name}&+" for name in ("header", "cookie", "basic", "control", "renewed", "command", "env", "addon", "key")
}
TOKENS = [{"token": f"{MARK}-token-{it:02}", "cluster_id": f"c{it}", "node_name": "n1"} for it in range(4)]
HEADERS = [
    f"--header=X-Gate: {SECRETS['header']}",
    f'--header=Cookie: a=1; sid="{SECRETS["cookie"]}"',
    f"--header=Authorization: Basic {base64.b64encode(b'me:' + SECRETS['basic'].encode()).decode()}",
    "--header=X-Trace: {request_id}",
]
PASSWORD = f"PGPASSWORD='{SECRETS['command']}'"
LOGS_PASSWORD = f"export {PASSWORD}; echo connecting with $PGPASSWORD $DB_SECRET >&2;"
# A histogram holds only measured times. Compressed and encoded in base64, they can spell the mark by chance.
HISTOGRAM = re.compile('"HISTF[A-Za-z0-9+/]+=*"')


def leaks(text: str) -> list[str]:
    """Each occurrence of the mark, plain or in base64, with the text that follows it."""
    encoded = base64.b64encode(MARK.encode()).decode()[:5]
    return re.findall(f"(?:{MARK}|{encoded}).{{0,40}}", HISTOGRAM.sub("", text))


def quoted(*names: str) -> str:
    """The secrets as servers quote them."""
    forms = []
    for secret in (SECRETS[name] for name in names):
        forms += [secret, quote(secret), quote_plus(secret), html.escape(secret), secret.replace("/", r"\/")]
        forms.append(base64.b64encode(secret.encode()).decode())
    return " ".join(forms)


class Handler(BaseHTTPRequestHandler):
    server: Any

    def do_GET(self) -> None:
        self.body = self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()
        status, content = self.server.respond(self)
        body = (content if isinstance(content, str) else json.dumps(content)).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("X-Api-Version", "2026-10")
        self.send_header("X-Request-Id", self.headers.get("X-Gate", "none"))
        self.send_header("Set-Cookie", f"id={MARK}")
        self.send_header("Server-Timing", f'db;dur=198.5, auth;dur=2;desc="{self.headers.get("X-Gate", "none")}"')
        self.send_header("X-Unknown", MARK)
        self.end_headers()
        self.wfile.write(body)

    do_POST = do_PUT = do_GET


@pytest.fixture
def server(lab: Any, monkeypatch: pytest.MonkeyPatch) -> Iterator[Any]:
    monkeypatch.setenv("DB_SECRET", SECRETS["env"])
    lab.write("tokens.json", json.dumps(TOKENS))
    server: Any = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    server.url = f"http://127.0.0.1:{server.server_port}"
    server.respond = lambda _: (503, "no healthy upstream")
    threading.Thread(target=server.serve_forever).start()
    yield server
    server.shutdown()
    server.server_close()


def outputs(lab: Any, *arguments: str, exits: int) -> str:
    """Returns the terminal's text, every new file and every report, after searching them for the mark."""
    inputs = set(lab.directory.rglob("*"))
    done = lab.call("loadgen", "--log=debug", *arguments)
    assert done.returncode == exits
    texts = {path.name: path.read_text() for path in set(lab.directory.rglob("*")) - inputs if path.is_file()}
    texts["terminal"] = done.stdout + done.stderr
    for name in ("html", "junit", "markdown", "csv", "har") if "result.json" in texts else ():
        report = lab.call("loadgen", "report", "out", f"--format={name}")
        assert report.returncode == 0
        texts[name] = report.stdout
    for name, text in texts.items():
        assert not leaks(text), name
    return "".join(texts.values())


def run(lab: Any, *options: str, top: str = "", protocol: str = "pbx", exits: int = 1) -> str:
    lab.write("s.toml", scenario([ENROLLED], top=top, seconds=5, protocol=protocol))
    return outputs(lab, "run", "s.toml", "--out=out", *options, exits=exits)


def test_search_ignores_a_histogram_but_no_form_of_a_secret() -> None:
    encoded = "HISTFAAAAEp4nC3IsQmAMBQG4f/dQwKClZZq7xSO5BJuYC3aOovLCKnsEkiu+eDG/eglzSp51SS2c7i1fmXEFmdhInBZpuExYscfeJ0EIpoJ+Q=="
    assert MARK in encoded and not leaks(json.dumps({"service": encoded}))
    for form in [MARK, *quoted("header").split()]:
        assert leaks(json.dumps([encoded, form, encoded])), form


@pytest.mark.parametrize("command", ["--shards=1", "--shards=2", "conformance", "probe"])
def test_portal_quotes_every_secret(lab: Any, server: Any, command: str) -> None:
    is_run = command.startswith("--")
    secrets = quoted("command", "env", "header", "cookie", "basic", *["addon"] * is_run)
    server.respond = lambda it: (
        400,
        {"code": "bad_request", "detail": f"denied {json.loads(it.body or '{}').get('token')} {secrets}"},
    )
    options = ["--portal", server.url, f"--tokens=cmd:{LOGS_PASSWORD} cat tokens.json", *HEADERS]
    if is_run:
        addon = f'{{ name = "cert-manager", secret_options = {{ a = "{SECRETS["addon"]}" }} }}'
        top = f'portal.document = {{ release = "2026.11.1", agent_version = "1.4.0", addons = [{addon}] }}'
        text = run(lab, *options, command, top=top, exits=6)
    else:
        subject = ["portal", "--case=enroll", "--junit=junit.xml"] * (command == "conformance")
        text = outputs(lab, command, *subject, *options, exits=1)
    assert "denied [redacted] [redacted]" in text and "connecting with [redacted] [redacted]" in text


def test_manager_quotes_its_key(lab: Any, server: Any) -> None:
    lab.write("key", SECRETS["key"])
    server.respond = lambda _: (500, f"denied {quoted('key')}")
    assert "denied [redacted]" in run(lab, "--manager", server.url, "--api-key-file=key", protocol="check-in")


@pytest.mark.parametrize("output", ["--json", "--junit=junit.xml"])
def test_adapter_command_has_a_password(lab: Any, server: Any, output: str) -> None:
    server.respond = lambda _: (400, "denied")
    lab.write("response", json.dumps({"status": 200, "body": {"capabilities": [], "tokens": TOKENS[:1]}}) + "\n")
    control = f"--control=cmd:{LOGS_PASSWORD} while read line; do cat response; done"
    text = outputs(lab, "conformance", "portal", "--portal", server.url, control, "--case=enroll", output, exits=1)
    assert "do cat response; done" in text and "connecting with [redacted]" in text


def test_agent_command_has_a_password(lab: Any, server: Any) -> None:
    command = f"--command={LOGS_PASSWORD} echo %{{http_code}} {{token}} $PGPASSWORD | awk '{{print}}'; exit 1"
    text = outputs(lab, "conformance", "agent", command, "--case=sync", "--junit=junit.xml", exits=5)
    assert "%{http_code} [redacted] [redacted]" in text


def test_wrong_options_are_not_quoted(lab: Any, server: Any) -> None:
    url = server.url.replace("//", f"//me:{MARK}@") + f"/?key={MARK}"
    for tokens in (f"cmd:{PASSWORD} false", f"{PASSWORD} psql", url):
        assert "--tokens" in run(lab, "--portal", server.url, f"--tokens={tokens}", exits=4)
    for option in (f"--control={PASSWORD} ./adapter", f"--control={url}", f"--proxy={url}", f"--header={MARK}"):
        assert option.split("=")[0] in run(lab, "--portal", server.url, option, exits=2)


def test_adapter_quotes_a_renewed_key(lab: Any, server: Any) -> None:
    def respond(request: Handler) -> tuple[int, str]:
        if request.path == "/capabilities":
            lab.write("key", f"X-Key: {SECRETS['renewed']}")
        return (403, f"denied {quoted('renewed', 'control')}") if request.headers["X-Key"] == SECRETS["renewed"] else (404, "")

    lab.write("key", f"X-Key: {SECRETS['control']}")
    server.respond = respond
    assert "denied [redacted]" in run(lab, "--portal", server.url, "--control", server.url, "--control-header=@key", exits=4)


def test_evidence_explains_the_failure(lab: Any, server: Any) -> None:
    check = """check = [{ name = "v", that = "headers['x-api-version'] == '2026-11' and 'Secure' in headers['set-cookie']" }]"""
    run(lab, "--portal", server.url, "--tokens=tokens.json", "--header=X-Api-Version: 2026-10", top=check)
    response = json.loads(lab.read("out/failed-2-v.har"))["log"]["entries"][0]["response"]
    assert {"name": "x-api-version", "value": "2026-10"} in response["headers"]
    assert {"name": "server-timing", "value": 'db;dur=198.5, auth;dur=2;desc="none"'} in response["headers"]
    assert response["content"]["text"] == "no healthy upstream"


@pytest.mark.parametrize("command", ["--shards=1", "--shards=2", "conformance", "probe"])
def test_error_keeps_its_identifiers_and_loses_tokens_of_the_same_shape(lab: Any, server: Any, command: str) -> None:
    tokens = [f"5ec2e7aa-9c1d-4e7f-8a2b-3c4d5e6f7a8{it}" for it in range(4)]
    lab.write("tokens.json", json.dumps([it | {"token": token} for it, token in zip(TOKENS, tokens, strict=True)]))
    cause = "agents_node_cluster_id_name_5f0c2a1b_uniq 3f2b8c1e-7a4d-4b9e-9c55-0e1f2a3b4c5d"
    server.respond = lambda _: (500, {"code": "internal", "detail": f"{cause} {tokens[0]} {tokens[3].upper()}"})
    options = ["--portal", server.url, "--tokens=tokens.json"]
    if command.startswith("--"):
        text = run(lab, *options, command)
    elif command == "conformance":
        text = outputs(lab, command, "portal", "--case=enroll", *options, exits=5)
    else:
        text = outputs(lab, command, *options, exits=1)
    assert f"{cause} [redacted] [redacted]" in text and "5ec2e7aa" not in text.lower()


@pytest.mark.parametrize(
    "body",
    [f"<html><title>eu-west</title>{'.' * 2000}{MARK}", {"region": "eu-west", "password": MARK, "other": MARK}],
    ids=["page", "json"],
)
def test_evidence_shows_no_more_of_a_body_than_it_needs(lab: Any, server: Any, body: object) -> None:
    server.respond = lambda _: (500, body)
    check = """check = [{ name = "v", that = "body.region == 'us' and body.password is undefined" }]"""
    assert "eu-west" in run(lab, "--portal", server.url, "--tokens=tokens.json", top=check)


def test_repeated_headers_are_all_sent_and_renewed(lab: Any, server: Any) -> None:
    seen = []

    def respond(request: Handler) -> tuple[int, str]:
        if request.command == "POST":
            seen.append(" ".join([*sorted(request.headers.get_all("baggage", [])), *request.headers.get_all("user-agent", [])]))
        else:
            lab.write("headers", "# renewed\rbaggage: key=2\r")
        return 503, ""

    lab.write("headers", "baggage: key=1")
    server.respond = respond
    headers = ["baggage: team=qa", "baggage: request={request_id}", "@headers", "User-Agent: lab/{request_id}"]
    run(lab, "--portal", server.url, "--tokens=tokens.json", *(f"--header={it}" for it in headers))
    assert seen and all(re.fullmatch(r"key=2 request=(\w{32}) team=qa lab/\1", it) for it in seen), seen


def test_declarations_do_not_excuse_a_portal_that_enrolls_no_agent(lab: Any, server: Any) -> None:
    server.respond = lambda _: (400, "denied")
    lab.write(
        "d.toml", 'expected_failure = [{ check = "all agents are enrolled", reason = "a" }, { case = "enroll", reason = "a" }]'
    )
    options = ["--portal", server.url, "--tokens=tokens.json", "--declarations=d.toml"]
    assert "no agent enrolled" in run(lab, *options, exits=5)
    assert "no agent enrolled" in outputs(lab, "conformance", "portal", *options, "--case=enroll", exits=5)


def test_result_stays_readable_if_a_password_is_also_a_name(lab: Any, server: Any) -> None:
    lab.write("tokens.json", json.dumps(TOKENS).replace("n1", "portal-test"))
    run(lab, "--portal", server.url, "--tokens=cmd:PGPASSWORD=portal-test cat tokens.json", *HEADERS)
    assert json.loads(lab.read("out/result.json"))["details"]["requests"]["failed"][0]["node"] == "redacted"
    assert "portal-test" not in lab.read("out/result.json")
