"""Runs the commands that the manual shows with their output, and compares both.

In a page's output, `…` stands for any text. Line breaks and runs of spaces do not count, and neither do the
numbers of a live run.
"""

import os
import re
import shlex
import signal
import socket
import subprocess
import sys
import time
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import pytest

CHECKOUT = Path(__file__).parents[3]
NUMBER = re.compile(r"\d[\d,.]*(?: (?:µs|ms|s|min)\b)?")
SEPARATOR = "--- end of the command ---"
ONE_AGENT = """
name = "one"
duration = "3m"
population = [{ name = "one", protocol = "PROTOCOL", count = 1 }]
expect = [{ enrolled = { exactly = "all" } }]
"""


def matches(shown, printed, has_exact_numbers=True):
    def normalize(text):
        text = " ".join(text.split())
        return text if has_exact_numbers else NUMBER.sub("0", text)

    parts = [re.escape(part.strip()) for part in normalize(shown).split("…")]
    return re.fullmatch(".*".join(parts), normalize(printed)) is not None


def blocks(page, language):
    return re.findall(rf"^```{language}\n(.*?)^```$", (CHECKOUT / page).read_text(), re.MULTILINE | re.DOTALL)


def steps(block):
    """Each command with its output. A block without a prompt is one script that prints nothing."""
    if not block.startswith("$ "):
        return [(block, "")]
    return [tuple(step.split("\n", 1)) for step in re.split(r"^\$ ", block, flags=re.MULTILINE)[1:]]


@pytest.fixture
def shell(pytestconfig, tmp_path):
    """Starts a script in an empty directory, and later stops every process that it has left."""

    @contextmanager
    def start(script, output):
        path = f"{pytestconfig.getoption('binaries')}:{os.environ['PATH']}"
        environment = os.environ | {"PATH": path, "CHECKOUT": str(CHECKOUT), "PYTHONDONTWRITEBYTECODE": "1"}
        with (tmp_path / output).open("w") as file:
            streams = {"stdin": subprocess.DEVNULL, "stdout": file, "stderr": file}
            process = subprocess.Popen(["bash", "-c", script], cwd=tmp_path, env=environment, start_new_session=True, **streams)
        try:
            yield process
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGTERM)
            process.wait()

    return start


@pytest.fixture
def run(shell, tmp_path, panic_watch):
    """Runs commands in one shell, and returns the output of each."""

    def run_commands(commands, prelude=""):
        with shell(prelude + "".join(f"\n{command}\necho '{SEPARATOR}'" for command in commands), "output") as process:
            process.wait(900)
        output = (tmp_path / "output").read_text()
        panic_watch.record(output)
        # A slow machine also prints the progress of a simulation.
        return re.sub(r".* simulated\n|runs finished: .*\n", "", output).split(SEPARATOR)[:-1]

    return run_commands


@pytest.fixture
def check(run):
    def check_blocks(shown_blocks, has_exact_numbers, prelude=""):
        commands, outputs = zip(*(step for block in shown_blocks for step in steps(block)), strict=True)
        for command, shown, printed in zip(commands, outputs, run(commands, prelude), strict=True):
            assert matches(shown, printed, has_exact_numbers), f"the page is stale for `{command}`, which prints:\n{printed}"

    return check_blocks


def test_only_marked_text_may_differ():
    assert matches("a\n…\nd …", "a\nb\nc\nd e")
    assert matches("p99 4 ms, 1,000 syncs", "p99  1.2 s, 7 syncs", has_exact_numbers=False)
    assert not matches("p99 4 ms", "p99 5 ms")
    assert not matches("a\nc", "a\nb\nc")
    assert not matches("…\na", "a\nb")
    assert not matches("PASS …", "FAIL 1", has_exact_numbers=False)


def test_slow_portal(check):
    # The test's own Python has PyNaCl.
    _installation, *tutorial = blocks("docs/slow-portal.md", "(?:sh|console)")
    check(tutorial, has_exact_numbers=False, prelude=f'python() {{ exec {shlex.quote(sys.executable)} "$@"; }}')


def test_deploy(check, tmp_path):
    prelude = f'python() {{ exec {shlex.quote(sys.executable)} "$@"; }}'
    check(blocks("docs/deploy.md", "(?:sh|console)"), has_exact_numbers=False, prelude=prelude)
    # nginx itself has counted the requests that the second run reports as lost.
    lost = (tmp_path / "killed/requests.csv").read_text().count(",502,")
    assert lost == (tmp_path / "access.log").read_text().count('" 502 ') > 0


def test_first_scenario(check):
    check(blocks("docs/first-scenario.md", "(?:sh|console)"), has_exact_numbers=True)


def test_passing_run(run):
    [(command, shown)] = steps(blocks("docs/verdicts.md", "console")[0])
    [printed] = run([command])
    for sample in (shown, "…" + blocks("README.md", "text")[0]):
        assert matches(sample, printed, has_exact_numbers=False), printed


def test_failing_run(check):
    check(blocks("docs/verdicts.md", "(?:sh|console)")[1:], has_exact_numbers=True)


@pytest.mark.parametrize(
    ("agent", "arguments", "protocol"), [("pbx-agent", "run", "pbx"), ("opensource-agent", "", "check-in")]
)
def test_status(shell, run, tmp_path, agent, arguments, protocol):
    """The agent runs as a process of a scenario, until its status is the one on the page."""
    samples = [step for block in blocks("docs/monitoring.md", "console") for step in steps(block)]
    [shown] = [output for command, output in samples if command == f"{agent} status"]
    (tmp_path / "one.toml").write_text(ONE_AGENT.replace("PROTOCOL", protocol))
    fleet = f"loadgen run one.toml --keep agents --command '{agent} --root {{dir}} {arguments}'"
    with shell(fleet, "fleet.log") as process:
        while not matches(shown, printed := run([f"{agent} --root $PWD/agents/one-1.* status"])[0], has_exact_numbers=False):
            assert process.poll() is None, printed + (tmp_path / "fleet.log").read_text()
            time.sleep(1)


def free_address():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return f"127.0.0.1:{listener.getsockname()[1]}"


def test_readme_has_the_first_commands_of_try_the_agent():
    [block] = [it for it in blocks("README.md", "sh") if "mock-portal node" in it]
    commands = [command.strip() for line in block.splitlines() for command in line.split("#")[0].split("&&")]
    tested = [command for it in blocks("docs/try-the-agent.md", "console") for command, _ in steps(it)]
    assert commands == tested[: len(commands)]


def test_try_the_agent(shell, run, tmp_path):
    """Each command that keeps running has a shell of its own. A `text` block is the next part of the agent's log."""
    lab = free_address()
    prelude = f"export MOCK_PORTAL_LISTEN=127.0.0.1:0 MOCK_PORTAL_LAB={lab} MOCK_PORTAL_LAB_URL=http://{lab}/_lab/v1\n"
    # The reader is in the checkout, and the test is not.
    prelude += 'cargo() { env -C "$CHECKOUT" cargo "$1" "$2" "$PWD/$3"; }\n'
    terminals = {
        "mock-portal serve": "portal.log",
        "mock-portal node node1": "node.log",
        "node1/pbx-agent --root node1 run": "agent.log",
    }

    def wait_for(shown, log):
        deadline = time.monotonic() + 300
        while not matches(f"{shown}…", printed := (tmp_path / log).read_text(), has_exact_numbers=False):
            assert time.monotonic() < deadline, f"the page shows:\n{shown}\n{log} has:\n{printed}"
            time.sleep(0.5)

    page = (CHECKOUT / "docs/try-the-agent.md").read_text()
    agent_log = ""
    with ExitStack() as running:
        for language, block in re.findall(r"^```(console|text)\n(.*?)^```$", page, re.MULTILINE | re.DOTALL):
            if language == "text":
                agent_log += f"…{block}"
                wait_for(agent_log, "agent.log")
                continue
            for command, shown in steps(block):
                if command in terminals:
                    running.enter_context(shell(prelude + command, terminals[command]))
                    wait_for(shown, terminals[command])
                else:
                    [printed] = run([command], prelude)
                    assert matches(shown, printed, has_exact_numbers=False), f"the page is stale for `{command}`:\n{printed}"
    assert "succeeded" in agent_log
    assert "release keys: none" in run(["pbx-agent version"])[0], "the trial build has replaced the plain one"
    for log in terminals.values():
        assert "panicked at" not in (tmp_path / log).read_text()
