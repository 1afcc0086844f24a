"""One node for all tests with a real kubelet."""

import pytest
from lab import Lab, Server

from real_kubelet import RealKubelet


@pytest.fixture(scope="session")
def lab(request, tmp_path_factory):
    """No test here takes a snapshot, so the bucket is never contacted."""
    s3 = {"endpoint": "http://127.0.0.1:1", "region": "r", "bucket": "b", "folder": "f", "access_key": "a", "secret_key": "s"}
    with Lab(tmp_path_factory.mktemp("kubelet"), request.config.option, s3, "0.05") as lab:
        yield lab


@pytest.fixture(scope="session")
def server(lab):
    return Server(lab, 1, {}, RealKubelet)
