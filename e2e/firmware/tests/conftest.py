from contextlib import suppress
from pathlib import Path

import pytest
from node import Node

import vm


def pytest_addoption(parser):
    parser.addoption("--agent", help="pbx-agent, built with the lab feature")
    parser.addoption("--portal", help="mock-portal")
    parser.addoption("--cache", help="directory for the guest's root image")


@pytest.fixture(scope="session")
def node(request, tmp_path_factory):
    """One enrolled machine for all tests, because boots are slow. Each test leaves it on a committed image."""
    options = request.config.option
    base = vm.build_base(Path(options.cache).resolve())
    vm.isolate_network()
    with Node(base, tmp_path_factory.mktemp("firmware"), options) as node:
        node.install()
        yield node


@pytest.fixture(autouse=True)
def show_logs(node):
    yield
    print(*(node.directory / "console.log").read_text(errors="replace").splitlines()[-15:], sep="\n")
    with suppress(OSError):
        print(node.run("journalctl --no-pager --lines=40 --unit='pbx-*'"))
