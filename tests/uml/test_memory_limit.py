"""A daemon in a cgroup of 128 MiB. The test runs this module in its own kernel, whose cgroups it may change."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path
from unittest import mock

import pytest

from relevo.planes.ebpf.control_calls import Outcome
from relevo.planes.ebpf.layout import Connection, ConnectionFlag, TcpState
from relevo.planes.ebpf.loader import load_or_adopt
from relevo.planes.ebpf.loader.loaded_instance import Instance
from relevo.planes.registry import BPF_FILE_SYSTEM
from tests.support.kernel import CommandResult
from tests.support.waiting import wait_until

CGROUP = Path("/sys/fs/cgroup/relevo")
START = f"""set -e
mount -t cgroup2 none {CGROUP.parent}
echo +memory > {CGROUP.parent}/cgroup.subtree_control
mkdir {CGROUP}
echo 128M > {CGROUP}/memory.max
echo $$ > {CGROUP}/cgroup.procs
exec "$0" -m relevo run -l -f /run/relevo.conf --state-dir /run/state > /run/log 2>&1
"""
TEXT = "global_defs {\ndata_plane ebpf\n}\nvirtual_server 192.0.2.1 80 {\nprotocol TCP\nreal_server 10.0.0.1 80 {\n}\n}\n"
LIMIT_S = 300


@pytest.mark.full
@pytest.mark.slow
@pytest.mark.usefixtures("ebpf")
@pytest.mark.uml(sys.executable, "-m", __name__)
def test_table_stops_growing_at_the_memory_limit_and_continues_when_it_is_raised(ran: CommandResult) -> None:
    assert ran.status == 0, ran.output


def main() -> None:
    log = Path("/run/log")
    log.touch()
    Path("/run/relevo.conf").write_text(TEXT)
    daemon = subprocess.Popen(["sh", "-c", START, sys.executable])
    wait_until(lambda: "ebpf: lo: " in log.read_text(), LIMIT_S, "the programs are attached")
    (build,) = BPF_FILE_SYSTEM.glob("relevo/*/programs-*")
    maps, programs = load_or_adopt._opened_maps(build.parent / "maps"), load_or_adopt._pinned_programs(build)
    instance = Instance(build.parent, build.name, maps, programs, adopted=True)
    instance.connection_table = mock.Mock()  # only the daemon grows the table
    entry = Connection(protocol=6, state=TcpState.ESTABLISHED, flags=ConnectionFlag.ACTIVE, server=9, expires=1 << 20)
    offered = [number.to_bytes(4, "big") + bytes(entry)[4:] for number in range(230_000)]
    results = zip(offered, instance.insert(offered), strict=True)
    slots = {connection: slot for connection, (outcome, slot) in results if outcome is Outcome.INSERTED}
    wait_until(lambda: "cannot grow the connection table" in log.read_text(), LIMIT_S, "the problem is reported")
    assert 0 < instance.settings.segment_mask < 7

    (CGROUP / "memory.max").write_text("256M")
    wait_until(lambda: "has grown to 69 MB" in log.read_text(), LIMIT_S, "the table has grown")
    assert instance.insert(list(slots)) == [(Outcome.UPDATED, slot) for slot in slots.values()]
    assert "oom_kill 0" in (CGROUP / "memory.events").read_text()
    assert daemon.poll() is None


if __name__ == "__main__":
    main()
