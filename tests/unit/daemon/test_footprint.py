"""Measures that keep the daemon's memory use small. ``bench/footprint.py`` measures it on a running daemon."""

from __future__ import annotations

import ctypes
import platform
import sys
import tracemalloc

import pytest

from relevo.host import libc
from relevo.planes.ebpf import syscall
from tests.processes import printed_by

NOT_IN_THE_SUPERVISOR = (
    # Used by the command line, or by workers that import them after the fork.
    "aiosmtplib click dns email http jeepney jinja2 pyroute2 rich starlette uvicorn",
    "relevo.alerts.outbox relevo.alerts.spool relevo.fsm.alert_queue",
    "relevo.compat relevo.config relevo.lab relevo.sim relevo.web",
    # Needed only for a command, a signal or a rare keyword.
    "relevo.observe.explain relevo.observe.keepalived_dumps relevo.node.recorder.recording_file",
    "relevo.host.processes.track_processes",
    # Easily imported for one function, at 100 kB and more each.
    "argparse difflib json pickle pkgutil shutil statistics tempfile",
)
ONLY_FOR_VIRTUAL_SERVERS = (
    "relevo.daemon.balancer.component relevo.node.balancer.balancer relevo.planes.selection relevo.firewall.ruleset",
    "relevo.probes relevo.schedulers",
)


def test_supervisor_does_not_import_modules_of_other_processes():
    imports = "import sys, relevo.daemon.supervisor, relevo.daemon.balancer.component, relevo.planes.ebpf.plane"
    loaded = printed_by(f"{imports}; print(*sys.modules)")
    assert sorted(set(loaded) & set(" ".join(NOT_IN_THE_SUPERVISOR).split())) == []


def test_node_without_virtual_servers_imports_no_balancer():
    components = "relevo.daemon.vrrp.component, relevo.daemon.local_connections.component"
    loaded = printed_by(f"import sys, relevo.daemon.supervisor, {components}; print(*sys.modules)")
    assert sorted(set(loaded) & set(" ".join(ONLY_FOR_VIRTUAL_SERVERS).split())) == []


def test_reading_a_small_map_in_large_batches_takes_little_memory(monkeypatch: pytest.MonkeyPatch):
    def answer(_command: int, attr: ctypes.Structure, _what: str) -> int:
        ctypes.memmove(attr.keys, b"key!", 4)
        ctypes.memmove(attr.values, b"v" * 64, 64)
        attr.count = 1
        raise FileNotFoundError  # ENOENT: this is the last batch

    monkeypatch.setattr(syscall, "bpf", answer)
    table = syscall.Map.__new__(syscall.Map)
    table.descriptor, table.key_size, table._value = 0, 4, bytes(64)
    tracemalloc.start()
    try:
        batches = list(table.batches(16_384))
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert batches == [(b"key!", b"v" * 64)]
    assert peak < 50_000  # a full batch has a megabyte


PAGES_OF_ALLOCATIONS = """
import ctypes, relevo.daemon.supervisor
from relevo.host import libc
malloc = ctypes.CDLL(None).malloc
malloc.restype = ctypes.c_void_p
libc.freeze_and_trim_memory()
libc.fill_heap_gaps()
print(len({malloc(40) // 4096 for _ in range(1000)}))
"""


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="the figure is that of glibc's allocator")
def test_filling_heap_gaps_makes_small_allocations_contiguous():
    # Compare with a baseline: a process that has just compiled its modules has several times as many gaps.
    (without,) = printed_by(PAGES_OF_ALLOCATIONS.replace("libc.fill_heap_gaps()", ""))
    (pages,) = printed_by(PAGES_OF_ALLOCATIONS)
    assert int(pages) < 0.75 * int(without)


@pytest.mark.skipif(sys.version_info[:2] == (3, 12), reason="Python 3.12 counts no references to names")
def test_emptied_method_cache_holds_no_name():
    name = sys.intern("looked_up_" + "once")
    hasattr(type("Thing", (), {}), name)
    references = sys.getrefcount(name)
    libc.clear_method_cache()
    assert sys.getrefcount(name) < references
