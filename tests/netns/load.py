"""Continuous HTTP load from wrk: one connection per request, throttled to leave CPU time for other tests."""

from __future__ import annotations

import itertools
import re
import shutil
import signal
from pathlib import Path

import pytest

from relevo.lab.cluster import Cluster
from relevo.model import Endpoint

DELAY_SCRIPT = str(Path(__file__).with_suffix(".lua"))
MAX_DURATION = "1h"  # ``finish`` stops it earlier
_numbers = itertools.count(1)


class Load:
    """A wrk process that runs on the client of ``cluster``."""

    def __init__(self, cluster: Cluster, service: Endpoint, connections: int = 20) -> None:
        wrk = shutil.which("wrk")
        if wrk is None:
            pytest.skip("wrk is not installed")
        self._cluster, self._key = cluster, f"wrk-{next(_numbers)}"
        self._log = cluster.directory / f"{self._key}.log"
        argv = [wrk, "-t1", f"-c{connections}", f"-d{MAX_DURATION}", "--timeout", "5s"]
        argv += ["--script", DELAY_SCRIPT, "--header", "Connection: close", f"http://{service}/"]
        cluster.run_in(cluster.topology.client, self._key, argv, self._log)

    def finish(self) -> int:
        """Stop wrk, assert that no request failed, and return the number of requests."""
        assert self._cluster.running(self._key), f"wrk exited early: {self._log.read_text()}"
        self._cluster.terminate(self._key, signal.SIGINT)  # wrk prints its results on SIGINT
        output = self._log.read_text()
        assert "Non-2xx" not in output, output
        assert "Socket errors" not in output or ("connect 0" in output and "timeout 0" in output), output
        return int(re.findall(r"(\d+) requests in", output)[0])
