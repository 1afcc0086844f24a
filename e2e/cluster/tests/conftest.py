import json
import os
import re
import signal
import socket
from functools import partial

import pytest
from lab import Lab, Server
from minio import Minio
from real_server import RealServer

from isolate import NODE_IP
from kube import make_pki
from processes import daemon, free_port, until, write


def pytest_addoption(parser):
    parser.addoption("--agent", help="pbx-agent, built with the lab feature")
    parser.addoption("--portal", help="mock-portal")
    parser.addoption("--k3s", help="a real k3s to use in place of the stand-in; needs isolate.py")
    parser.addoption("--loadgen", help="loadgen")
    parser.addoption("--shards", type=int, default=8, help="shards in the test of status writes")
    parser.addoption("--assets", help="directories with the Kubernetes, etcd, Helm and SeaweedFS binaries, separated by colons")


def pytest_configure(config):
    os.environ["PATH"] = f"{config.option.assets}:{os.environ['PATH']}"
    # Under nohup, the programs would ignore the hangups that tests send them. They do not inherit a handler.
    if signal.getsignal(signal.SIGHUP) == signal.SIG_IGN:
        signal.signal(signal.SIGHUP, lambda *_: None)


def pytest_runtest_makereport(item, call):
    """After a failure, the rest of a chain would only wait for its deadlines."""
    has_failed = call.excinfo and not call.excinfo.errisinstance(pytest.skip.Exception)
    if has_failed and item.get_closest_marker("chained"):
        item.parent.add_marker(pytest.mark.skip(f"{item.name} failed"))


@pytest.fixture(scope="session")
def host(request):
    """The address at which servers reach the portal and the bucket."""
    return NODE_IP if request.config.option.k3s else "127.0.0.1"


@pytest.fixture(scope="session")
def private_s3(tmp_path_factory, host):
    """The HTTPS port of SeaweedFS, and the directory with its private CA."""
    pki = tmp_path_factory.mktemp("s3-tls") / "pki"
    make_pki(pki, host)
    return free_port(), pki


@pytest.fixture(scope="session")
def seaweedfs(tmp_path_factory, private_s3, host):
    directory = tmp_path_factory.mktemp("s3")
    identity = {"name": "test", "credentials": [{"accessKey": "key-id", "secretKey": "secret-key"}], "actions": ["Admin"]}
    reader = {
        "name": "reader",
        "credentials": [{"accessKey": "reader-id", "secretKey": "reader-key"}],
        "actions": ["Read", "List"],
    }
    ports = {f"{part}.port{kind}": free_port() for part in ("master", "volume", "filer", "s3") for kind in ("", ".grpc")}
    flags = ports | {
        "dir": directory,
        "ip": host,
        "ip.bind": host,
        "master.telemetry": "false",
        "master.volumeSizeLimitMB": 64,
        "volume.max": 32,
        "s3.port.https": private_s3[0],
        "s3.cert.file": private_s3[1] / "server.crt",
        "s3.key.file": private_s3[1] / "server.key",
        "s3.port.iceberg": 0,
        "s3.config": write(directory / "s3.json", json.dumps({"identities": [identity, reader]})),
    }
    with daemon(
        directory / "s3.log", "weed", "-logtostderr", "server", "-s3", *(f"-{key}={value}" for key, value in flags.items())
    ):
        until(lambda: socket.create_connection((host, ports["s3.port"]))).close()
        address = f"{host}:{ports['s3.port']}"
        client = Minio(address, "key-id", "secret-key", secure=False, region="fsn1")
        client.make_bucket("snapshots")
        access = {
            "endpoint": f"http://{address}/",
            "region": "fsn1",
            "bucket": "snapshots",
            "folder": "c-1",
            "access_key": "key-id",
            "secret_key": "secret-key",
        }
        yield client, access


@pytest.fixture(scope="module")
def lab(request, tmp_path_factory, seaweedfs, private_s3, host):
    """A cluster for each test module. Agents run 20 times as fast as on a node, unless the module sets TEMPO."""
    directory, options = tmp_path_factory.mktemp(request.module.__name__), request.config.option
    if options.k3s:
        port, pki = private_s3
        # Real k3s is not accelerated, so the agent's deadlines must stay long.
        lab = Lab(directory, options, seaweedfs[1] | {"endpoint": f"https://{host}:{port}"}, "0.25", host, pki)
    else:
        lab = Lab(directory, options, seaweedfs[1], getattr(request.module, "TEMPO", "0.05"))
    with lab:
        yield lab


@pytest.fixture(scope="module")
def new_server(request, lab):
    """Enrolls a server, given its number and the k3s settings of its image."""
    k3s = request.config.option.k3s
    return partial(RealServer, lab, program=k3s) if k3s else partial(Server, lab)


@pytest.fixture(scope="module")
def server(lab):
    return Server(lab, 1, {"disable": ["metrics-server"]})


@pytest.fixture(autouse=True)
def show_logs(lab):
    yield
    for server in lab.servers:
        lines = server.k3s_log().splitlines()
        ends = [index for index, it in enumerate(lines) if re.search("level.{1,3}fatal|Shutdown request|^panic|exited", it)]
        # The reason for an exit is in the lines before it.
        k3s = [it for end in ends[-8:] for it in lines[max(end - 3, 0) : end + 1]]
        print(server.root, *(it[:500] for it in server.agent_log().splitlines()[-20:] + k3s), sep="\n")
