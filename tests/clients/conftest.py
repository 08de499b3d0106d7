"""Runs each test on a real etcd, which shows that the test is right, and on Quorate."""

import tempfile
from contextlib import ExitStack
from pathlib import Path

import pytest
from cluster import ENGINES, Cluster


@pytest.fixture(params=ENGINES, ids=lambda engine: f"on_{engine}")
def engine(request):
    return request.param


@pytest.fixture
def start_cluster(tmp_path):
    """A function that starts clusters, which end with the test."""
    with ExitStack() as clusters:

        def start(engine, security="plain", size=3, flags=(), snapshot=None):
            directory = Path(tempfile.mkdtemp(prefix=f"{engine}-", dir=tmp_path))
            print(f"The logs are in {directory}")
            cluster = clusters.enter_context(Cluster(engine, directory, security, flags))
            cluster.found(size, snapshot)
            return cluster

        yield start
