"""A Rust panic in a program's output fails the test that started it, whatever the exit code."""

import subprocess

import pytest

PRINT_PANIC = ["sh", "-c", "printf \"thread 'worker' (7) panicked at src/run.rs:1:2:\\nindex out of bounds\\n\" >&2"]


@pytest.mark.parametrize("options", [{}, {"capture_output": True}, {"capture_output": True, "text": True}])
def test_a_panic_is_reported_with_its_message(panic_watch, options):
    subprocess.run(PRINT_PANIC, check=True, **options)
    with pytest.raises(pytest.fail.Exception, match="src/run.rs:1:2:\nindex out of bounds"):
        panic_watch.check()


def test_a_servers_panic_is_reported(lab, panic_watch):
    lab.start(*PRINT_PANIC[:2], PRINT_PANIC[2] + "; echo {}")
    with pytest.raises(pytest.fail.Exception, match="thread 'worker'"):
        panic_watch.check()
