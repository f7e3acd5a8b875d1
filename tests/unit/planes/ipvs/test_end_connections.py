"""The selection of the entries of ended servers. ``tests/conformance/ending.py`` tests it with the kernel."""

import pytest

from relevo.model import Endpoint, Forwarding, Protocol, ServiceKey
from relevo.model.service_table import AddServer, Connection, ServerEntry, ServerState, ServiceEntry, ServiceState
from relevo.planes.ipvs.ending import end_connections
from relevo.planes.ipvs.ending.end_connections import clients_by_target
from relevo.planes.ipvs.ending.removed_entries import RemovedEntries
from relevo.planes.ipvs.optional_part import Change, Context
from relevo.planes.ipvs.sysctls import IpvsSysctls

CLIENT, VIP = Endpoint("198.51.100.7", 40000), Endpoint("192.0.2.80", 80)
A, B = Endpoint("10.0.0.1", 80), Endpoint("10.0.0.2", 80)
KEY = ServiceKey(Protocol.TCP, VIP)
MARK, OTHER_MARK = (ServiceKey(Protocol.TCP, Endpoint("0.0.0.0", 0), mark=mark) for mark in (1, 2))


def connection(server, **changes):
    return Connection(**{"protocol": Protocol.TCP, "state": "ESTABLISHED"} | changes, client=CLIENT, virtual=VIP, server=server)


class Kernel:
    def __init__(self, directory):
        self.sysctl = directory / "expire_nodest_conn"
        self.sysctl.write_text("0")
        self.release = (5, 9)
        self.error = 0
        self.states = []
        self.netlink = self
        self.entries = RemovedEntries(self, IpvsSysctls(directory, Context(), print), Context(), print)

    def read(self, kernel):
        return self.states

    def value(self):
        return self.sysctl.read_text().strip()

    def change(self, commands):
        assert self.value() == "1"
        return [self.error] * len(commands)

    def end(self, *connections, key=KEY, server=A, table=None, forwarding=Forwarding.NAT, has_unknown_clients=False):
        self.states = [
            ServiceState(
                service=ServiceEntry(key=each), servers=tuple(ServerState(server=ServerEntry(endpoint=e)) for e in present)
            )
            for each, present in (table or {key: []}).items()
        ]
        ended = {(key, server): ServerEntry(endpoint=server, forwarding=forwarding)}
        self.entries.before_change(Change([], ended=ended))
        self.entries._begin_listing(self)
        if has_unknown_clients:
            self.entries.before_change(Change([], ended={(OTHER_MARK, B): ServerEntry(endpoint=B)}))
        found = self.entries._end(clients_by_target(connections), self)
        self.entries._leave_listing(self)
        return found

    def deletes(self, *others, **options):
        (ended,) = self.end(connection(A), *others, **options)
        return not ended.drops_client


@pytest.fixture
def kernel(tmp_path, monkeypatch):
    kernel = Kernel(tmp_path)
    monkeypatch.setattr(end_connections, "DELETION_S", 0)
    monkeypatch.setattr(end_connections, "kernel_version", lambda: kernel.release)
    return kernel


@pytest.mark.parametrize(("forwarding", "destination"), [(Forwarding.NAT, A), (Forwarding.DR, VIP), (Forwarding.TUN, VIP)])
def test_only_open_tcp_connections_of_the_server_are_returned(kernel, forwarding, destination):
    others = connection(A, state="TIME_WAIT"), connection(A, template=True), connection(A, protocol=Protocol.SCTP), connection(B)
    (ended,) = kernel.end(connection(A), *others, key=MARK, forwarding=forwarding)
    assert (ended.source, ended.destination, ended.server) == (CLIENT, destination, A.address)


@pytest.mark.parametrize(("forwarding", "count"), [(Forwarding.NAT, 0), (Forwarding.DR, 1), (Forwarding.TUN, 1)])
def test_entry_that_a_filtered_reset_may_have_closed_is_returned_too(kernel, forwarding, count):
    assert len(kernel.end(connection(A, state="CLOSE"), connection(B, state="CLOSE"), forwarding=forwarding)) == count


def test_entries_stay_while_another_removed_server_has_an_open_connection(kernel):
    assert not kernel.deletes(connection(B))
    assert kernel.deletes(connection(B, state="CLOSE"))
    assert kernel.deletes(connection(B), table={KEY: [B]})
    assert kernel.value() == "0"


def test_entries_of_an_ended_server_are_deleted_later_unless_it_has_returned(kernel):
    kernel.end(server=B)
    assert kernel.deletes(connection(B))
    kernel.entries.before_change(Change([AddServer(KEY, ServerEntry(endpoint=B))]))
    assert not kernel.deletes(connection(B))


def test_sysctl_of_the_administrator_is_off_until_all_ended_servers_are_listed(kernel):
    kernel.sysctl.write_text("1")
    assert (kernel.deletes(has_unknown_clients=True), kernel.value()) == (False, "0")
    assert (kernel.deletes(connection(B)), kernel.value()) == (True, "1")
    kernel.sysctl.write_text("0")
    assert (kernel.deletes(), kernel.value()) == (True, "0")


@pytest.mark.parametrize("limitation", ["old kernel", "rejected command", "no sysctl"])
def test_clients_are_reset_by_the_caller_if_the_kernel_cannot_delete_entries(kernel, limitation):
    if limitation == "old kernel":
        kernel.release = (5, 8)
    elif limitation == "rejected command":
        kernel.error = 12
    else:
        kernel.sysctl.unlink()
    assert not kernel.deletes()


@pytest.mark.parametrize("key", [MARK, ServiceKey(Protocol.TCP, Endpoint(VIP.address, 0))])
def test_connection_belongs_to_a_service_for_any_port_unless_its_port_has_a_service(kernel, key):
    server = Endpoint(A.address, 0)
    assert kernel.end(connection(A), key=key, server=server)
    assert not kernel.end(connection(A), key=key, server=server, table={key: [], KEY: []})


def test_connection_that_may_belong_to_a_server_in_the_table_is_not_ended(kernel):
    assert not kernel.end(connection(A), table={KEY: [A]})
    assert not kernel.end(connection(A), key=MARK, table={MARK: [], OTHER_MARK: [A]})
