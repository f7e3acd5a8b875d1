"""The dump files written on keepalived's signals match keepalived's, because probes and exporters parse them line by line."""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from tests.conftest import program
from tests.netns.conftest import wait_until

pytestmark = [pytest.mark.namespaces, pytest.mark.usefixtures("namespaces")]

CONFIGURATION = """
global_defs {
  router_id lb1
  script_user root
  enable_script_security
}
vrrp_script chk {
  script "/bin/true"
  interval 1
}
vrrp_instance VI_1 {
  interface v0
  virtual_router_id 51
  priority 150
  virtual_ipaddress {
    10.9.0.9/24
    10.9.0.10/24 label v0:a
  }
  virtual_ipaddress_excluded {
    10.9.1.9/32
    fd00::9/64
  }
  track_script {
    chk
  }
}
"""
NETWORK = "ip link add v0 type veth peer name v1; ip link set v1 up; ip link set v0 up; ip addr add 10.9.0.1/24 dev v0"
FILES = {signal.SIGUSR1: "keepalived.data", signal.SIGUSR2: "keepalived.stats", signal.SIGRTMIN + 2: "keepalived.json"}
VOLATILE = re.compile(r"Last transition|Timeout|Command|Received|Sent")
"""Lines that differ between any two runs, and a default that keepalived prints as 0."""


def dumps(directory: Path, *command: str) -> dict[str, str]:
    """Run a program in a new network namespace until it is master, and return its dump files."""
    directory.mkdir()
    (directory / "file.conf").write_text(CONFIGURATION)
    (directory / "file.conf").chmod(0o644)
    pids = [word for letter in "prc" for word in (f"-{letter}", str(directory / f"{letter}.pid"))]
    argv = [*command, "-n", "-l", "-f", str(directory / "file.conf"), *pids]
    environment = {
        **os.environ,
        "TMPDIR": str(directory),
        "RELEVO_RUN_DIR": f"{directory}/run",
        "RELEVO_STATE_DIR": f"{directory}/state",
    }
    with (directory / "log").open("w+") as log:
        launcher = ["unshare", "--net", "sh", "-c", f'{NETWORK}; exec "$@"', "sh", *argv]
        daemon = subprocess.Popen(launcher, env=environment, stdout=log, stderr=log)
        try:
            wait_until(lambda: "Entering MASTER STATE" in (directory / "log").read_text(), 20.0, "the instance is master")
            found = {}
            for number, name in FILES.items():
                daemon.send_signal(number)
                wait_until((directory / name).exists, 10.0, f"{name} exists")
                wait_until(lambda name=name: (directory / name).stat().st_size > 0, 10.0, f"{name} is written")
                found[name] = (directory / name).read_text()
            return found
        finally:
            daemon.terminate()
            daemon.wait(30)


def stable_lines(text: str) -> list[str]:
    return [line for line in text.splitlines() if not VOLATILE.search(line)]


def test_data_stats_and_json_dumps_match_keepalived(tmp_path: Path) -> None:
    theirs = dumps(tmp_path / "keepalived", program("keepalived"))
    ours = dumps(tmp_path / "relevo", sys.executable, "-c", "from relevo.compat.keepalived.program import main; main()")
    assert stable_lines(ours["keepalived.stats"]) == stable_lines(theirs["keepalived.stats"])
    known = set(stable_lines(theirs["keepalived.data"]))
    assert [line for line in stable_lines(ours["keepalived.data"]) if line not in known] == []
    (mine,), (other,) = (json.loads(each["keepalived.json"]) for each in (ours, theirs))
    for section in ("data", "stats"):
        assert comparable(mine[section], mine[section]) == comparable(other[section], mine[section])


def comparable(found: dict[str, Any], keys: dict[str, Any]) -> dict[str, Any]:
    """Return the stable values among ``keys``. Scripts are excluded, because keepalived lists them by their command."""
    volatile = ("last_transition", "advert_sent", "track_script")
    return {name: found[name] for name in keys if name not in volatile}
