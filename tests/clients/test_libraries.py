"""Runs the suites for Go, Rust and Node, each on a cluster of its own."""

import os
import shlex
from pathlib import Path

import pytest

BUILT = Path(os.environ["CLIENTS_DIR"])
SUITES = {
    "golang": (BUILT / "go.test", "-test.v -test.timeout=100s"),
    "rust": (BUILT / "rust.test", "--test-threads=1"),
    "nodejs": ("node", shlex.quote(str(BUILT / "node/etcd3.test.js"))),
}


@pytest.mark.parametrize("security", ["plain", "tls+auth", "tls+jwt"])
@pytest.mark.parametrize("language", SUITES)
def test_the_suite_passes(start_cluster, engine, language, security):
    program, arguments = SUITES[language]
    print(start_cluster(engine, security).application(program)(arguments))
