"""Runs `tests/node/differential/` with the releases of etcd that `make verify` does not have."""

import os
import subprocess
from pathlib import Path

import pytest
from cluster import NEWEST_ETCD

RELEASES = [*map(Path, os.environ["OLDER_ETCD_DIRS"].split(":")), NEWEST_ETCD]


@pytest.mark.timeout(900)
@pytest.mark.parametrize("release", RELEASES, ids=lambda directory: directory.name)
def test_quorate_agrees_with(release):
    tests = ["differential::"] if release == NEWEST_ETCD else ["differential::snapshots", "differential::import"]
    command = [Path(os.environ["CLIENTS_DIR"]) / "differential.test", *tests]
    programs = {"ETCD": release / "etcd", "ETCDUTL": release / "etcdutl"}
    programs["QUORATE_TEST_BINARY"] = os.environ["QUORATE"]

    # The test program succeeds even if a name selects nothing.
    listed = subprocess.check_output([*command, "--list"], text=True)
    for name in tests:
        assert name in listed

    # etcd 3.6 has dropped the v2 API, so that test is left to `make verify`.
    command += ["--skip", "keys_of_the_v2_api"]
    # The slow tests count here too, but not those that need other servers or a machine of their own.
    command += ["--include-ignored", "--skip", "stores::", "--skip", "a_long_outage", "--skip", "overtakes_the_watch"]
    thorough = {"SEED": "1", "ROUNDS": "3", "SYNC_STEP": "1"}
    subprocess.run(command, env=os.environ | programs | thorough, check=True)
