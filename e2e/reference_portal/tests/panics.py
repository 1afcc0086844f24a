"""A pytest plugin that fails a test if a program that it starts prints a Rust panic."""

import re
import subprocess
import sys

import pytest

PANIC = re.compile(r"^.*\bpanicked at .*(\n.*)?", re.MULTILINE)


class PanicWatch:
    """Collects the output of a test's programs: all that `communicate` returns, and each stderr that is not redirected."""

    def __init__(self, stderr):
        self.stderr = stderr
        self.outputs = []

    def record(self, output):
        """A test calls this for output that it has redirected to a file, or has read from a pipe itself."""
        self.outputs.append(output.decode(errors="replace") if isinstance(output, bytes) else output or "")

    def check(self):
        """Fails if there is a panic in the output since the last check."""
        stderr = self.stderr.read()
        sys.stderr.write(stderr)
        text, self.outputs = "\n".join([stderr, *self.outputs]), []
        if "panicked at" in text and (panic := PANIC.search(text)):
            raise pytest.fail.Exception(f"a program panicked: {panic[0]}", pytrace=False) from None


@pytest.fixture(autouse=True)
def panic_watch(tmp_path_factory, monkeypatch):
    """It is set up before a test's other fixtures, and so checks the output of their servers after these have stopped."""
    path = tmp_path_factory.mktemp("programs") / "stderr"
    with path.open("ab") as writer, path.open(errors="replace") as reader:
        watch = PanicWatch(reader)

        class WatchedPopen(subprocess.Popen):
            def __init__(self, *arguments, stderr=None, **options):
                super().__init__(*arguments, stderr=writer if stderr is None else stderr, **options)

            def communicate(self, *arguments, **options):
                outputs = super().communicate(*arguments, **options)
                for output in outputs:
                    watch.record(output)
                return outputs

        monkeypatch.setattr(subprocess, "Popen", WatchedPopen)
        yield watch
        watch.check()


# The innermost wrapper, so that pytest still captures the output.
@pytest.hookimpl(wrapper=True, trylast=True)
def pytest_runtest_call(item):
    """A panic replaces the test's own failure, which could be one for which the test is repeated."""
    try:
        return (yield)
    finally:
        item.funcargs["panic_watch"].check()
