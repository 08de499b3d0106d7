"""The fixtures of all tests in this directory."""

import tempfile
from contextlib import ExitStack
from pathlib import Path

import pytest
from harness import Cluster


@pytest.fixture
def scratch():
    """A directory that is deleted after the test. If the test fails, pytest shows the ends of its logs."""
    with tempfile.TemporaryDirectory(prefix="quorate-monitoring-") as directory:
        yield Path(directory)
        for log in sorted(Path(directory).glob("*/*.log")):
            print(f"--- {log.relative_to(directory)}", *log.read_text().splitlines()[-30:], sep="\n")


@pytest.fixture
def start_cluster(scratch):
    """A function that starts clusters, which end with the test. Its other keywords are fields of the spec."""
    with ExitStack() as clusters:

        def start(name="orders", size=3, wait=True, **spec):
            (scratch / name).mkdir()
            cluster = clusters.enter_context(Cluster(scratch / name, name, size, spec))
            cluster.start()
            if wait:
                cluster.wait_until_healthy()
            return cluster

        yield start
