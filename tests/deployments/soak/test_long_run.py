"""The soak test at the size of ``make proof``."""

import subprocess
import sys

import pytest


@pytest.mark.full
@pytest.mark.slow
@pytest.mark.usefixtures("ebpf")
@pytest.mark.parametrize("seed", [1, 2, 3])
def test_cluster_recovers_from_ten_minutes_of_random_faults(seed):
    subprocess.run([sys.executable, "-m", "tests.deployments.soak", "--seeds", str(seed), "--minutes", "10"], check=True)
