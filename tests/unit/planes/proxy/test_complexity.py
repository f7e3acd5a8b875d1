"""Table changes block the proxy's forwarding, so they must take constant time per service or server."""

import pytest

from relevo.model import Endpoint, Protocol, ServiceKey
from relevo.model.service_table import AddServer, AddService, DeleteServer, ServerEntry, ServiceEntry
from relevo.planes.proxy.engine import Engine
from relevo.planes.user_space_table import ServiceTable
from tests.unit.complexity import grows_linearly

SERVER = ServerEntry(endpoint=Endpoint("127.0.0.1", 9))


@pytest.mark.parametrize("protocol", [Protocol.TCP, Protocol.UDP])
def test_removing_servers_from_many_services_scales_linearly(protocol):
    engines = []

    def removal(count):
        keys = [ServiceKey(protocol, Endpoint(f"127.77.{count}.{number}", 7780)) for number in range(count)]
        engine = Engine()
        engines.append(engine)
        for key in keys:
            assert engine.apply([AddService(ServiceEntry(key=key, scheduler="rr")), AddServer(key, SERVER)]) == []
        return lambda: engine.apply([DeleteServer(key, SERVER.endpoint) for key in keys])

    try:
        assert grows_linearly(removal)
    finally:
        for engine in engines:
            engine.close()


def test_adding_servers_to_one_service_scales_linearly():
    key = ServiceKey(Protocol.TCP, Endpoint("192.0.2.1", 80))

    def addition(count):
        table = ServiceTable()
        table.apply([AddService(ServiceEntry(key=key, scheduler="rr"))])
        servers = [ServerEntry(endpoint=Endpoint("10.0.0.1", 1 + number)) for number in range(count)]
        return lambda: table.apply([AddServer(key, server) for server in servers])

    assert grows_linearly(addition)
