import json
import os
import socket

import pytest
from lab import Lab, Server
from minio import Minio

from kube import make_pki
from processes import daemon, free_port, until, write


def pytest_addoption(parser):
    parser.addoption("--agent", help="pbx-agent, built with the lab feature")
    parser.addoption("--portal", help="mock-portal")
    parser.addoption("--loadgen", help="loadgen")
    parser.addoption("--shards", type=int, default=8, help="shards in the test of status writes")
    parser.addoption("--assets", help="directories with the Kubernetes, etcd, Helm and SeaweedFS binaries, separated by colons")


def pytest_configure(config):
    os.environ["PATH"] = f"{config.option.assets}:{os.environ['PATH']}"


@pytest.fixture(scope="session")
def private_s3(tmp_path_factory):
    """The HTTPS port of SeaweedFS, and the directory with its private CA."""
    pki = tmp_path_factory.mktemp("s3-tls") / "pki"
    make_pki(pki)
    return free_port(), pki


@pytest.fixture(scope="session")
def seaweedfs(tmp_path_factory, private_s3):
    directory = tmp_path_factory.mktemp("s3")
    identity = {"name": "test", "credentials": [{"accessKey": "key-id", "secretKey": "secret-key"}], "actions": ["Admin"]}
    ports = {f"{part}.port{kind}": free_port() for part in ("master", "volume", "filer", "s3") for kind in ("", ".grpc")}
    flags = ports | {
        "dir": directory,
        "ip": "127.0.0.1",
        "ip.bind": "127.0.0.1",
        "master.telemetry": "false",
        "master.volumeSizeLimitMB": 64,
        "volume.max": 32,
        "s3.port.https": private_s3[0],
        "s3.cert.file": private_s3[1] / "server.crt",
        "s3.key.file": private_s3[1] / "server.key",
        "s3.port.iceberg": 0,
        "s3.config": write(directory / "s3.json", json.dumps({"identities": [identity]})),
    }
    with daemon(
        directory / "s3.log", "weed", "-logtostderr", "server", "-s3", *(f"-{key}={value}" for key, value in flags.items())
    ):
        until(lambda: socket.create_connection(("127.0.0.1", ports["s3.port"]))).close()
        address = f"127.0.0.1:{ports['s3.port']}"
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
def lab(request, tmp_path_factory, seaweedfs):
    """A cluster for each test module. Agents run 20 times as fast as on a node, unless the module sets TEMPO."""
    directory = tmp_path_factory.mktemp(request.module.__name__)
    with Lab(directory, request.config.option, seaweedfs[1], getattr(request.module, "TEMPO", "0.05")) as lab:
        yield lab


@pytest.fixture(scope="module")
def server(lab):
    return Server(lab, 1, {"disable": ["metrics-server"]})


@pytest.fixture(autouse=True)
def show_agent_logs(lab):
    yield
    for log in sorted(lab.directory.glob("*/agent.log")):
        print(log, *log.read_text().splitlines()[-12:], sep="\n")
