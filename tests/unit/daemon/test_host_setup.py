"""Host setup by the daemon: PID files, and the rules of ``no_accept``."""

import asyncio

from msgspec.structs import replace

from relevo.config import compile_text
from relevo.daemon.host_setup import Firewall, PidFiles
from relevo.daemon.worker_component import ProcessStarted
from relevo.host.network import firewall
from relevo.node.vrrp.effects import LocalAddresses
from tests.unit.daemon.fake_daemon import FakeDaemon


def test_pid_file_is_replaced_atomically(tmp_path):
    daemon = FakeDaemon(tmp_path)
    file = tmp_path / "vrrp.pid"
    daemon.options = replace(daemon.options, pid_files={"director": file})
    files = PidFiles(daemon)
    files.receive(ProcessStarted("director", 1234567))
    with file.open() as before:
        files.receive(ProcessStarted("director", 7))
        assert before.read() == "1234567\n"
    assert file.read_text() == "7\n"


def test_unwritable_pid_file_raises_a_problem(tmp_path):
    daemon = FakeDaemon(tmp_path)
    daemon.options = replace(daemon.options, pid_files={"director": tmp_path / "none" / "vrrp.pid"})
    PidFiles(daemon).receive(ProcessStarted("director", 7))
    assert [problem.reason for problem in daemon.problems.active()] == [
        f"cannot write {tmp_path}/none/vrrp.pid: No such file or directory"
    ]


NO_ACCEPT = """
global_defs {
    nftables %s
}
vrrp_instance VI {
    interface lo
    virtual_router_id 1
    no_accept
    virtual_ipaddress {
        192.0.2.1
    }
}
"""


def test_new_no_accept_table_replaces_the_previous_one(tmp_path, monkeypatch):
    """Leftover rules would survive the daemon, and block traffic to the address when it is used later."""
    tables = {}

    async def apply(settings, addresses, proxied=(), absent=()):
        tables[settings.table] = sorted(addresses)
        return ""

    async def work():
        daemon = FakeDaemon(tmp_path)
        component = Firewall(daemon)
        seen = []
        for table in ("first", "second"):
            daemon.configuration = compile_text(NO_ACCEPT % table, "a.conf").configuration
            component.receive(LocalAddresses(frozenset(("192.0.2.1",)), frozenset()))
            await asyncio.gather(*daemon._tasks)
            seen.append(dict(tables))
        await component.shutdown()
        return seen

    monkeypatch.setattr(firewall, "apply", apply)
    assert asyncio.run(work()) == [{"first": ["192.0.2.1"]}, {"first": [], "second": ["192.0.2.1"]}]
    assert tables == {"first": [], "second": []}
