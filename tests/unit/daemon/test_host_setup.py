"""Host setup by the daemon: PID files, and the rules of ``no_accept``."""

import asyncio

from msgspec.structs import replace

from relevo.config import compile_text
from relevo.daemon.host_setup import Firewall, PidFiles
from relevo.daemon.worker_component import Started
from relevo.host.network import firewall
from relevo.node.vrrp.effects import LocalAddresses
from tests.unit.daemon.fake_daemon import House


def test_pid_file_is_replaced_atomically(tmp_path):
    house = House(tmp_path)
    file = tmp_path / "vrrp.pid"
    house.options = replace(house.options, pid_files={"director": file})
    files = PidFiles(house)
    files.hear(Started("director", 1234567))
    with file.open() as before:
        files.hear(Started("director", 7))
        assert before.read() == "1234567\n"
    assert file.read_text() == "7\n"


def test_unwritable_pid_file_raises_a_problem(tmp_path):
    house = House(tmp_path)
    house.options = replace(house.options, pid_files={"director": tmp_path / "none" / "vrrp.pid"})
    PidFiles(house).hear(Started("director", 7))
    assert [held.reason for held in house.ledger.present()] == [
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

    async def apply(settings, addresses):
        tables[settings.table] = sorted(addresses)
        return ""

    async def work():
        house = House(tmp_path)
        part = Firewall(house)
        seen = []
        for table in ("first", "second"):
            house.configuration = compile_text(NO_ACCEPT % table, "a.conf").configuration
            part.hear(LocalAddresses(frozenset(("192.0.2.1",)), frozenset()))
            await asyncio.gather(*house._tasks)
            seen.append(dict(tables))
        await part.end()
        return seen

    monkeypatch.setattr(firewall, "apply", apply)
    assert asyncio.run(work()) == [{"first": ["192.0.2.1"]}, {"first": [], "second": ["192.0.2.1"]}]
    assert tables == {"first": [], "second": []}
