"""Services and servers for the tests of the user-space service table."""

from relevo.model import Endpoint, Protocol, ServiceKey
from relevo.model.service_table import (
    AddServer,
    AddService,
    Connection,
    DeleteServer,
    DeleteService,
    EditServer,
    EditService,
    ServerEntry,
    ServiceEntry,
)
from relevo.planes.interface import RejectReason
from relevo.planes.memory import MemoryPlane
from relevo.planes.user_space_server import address_number
from relevo.planes.user_space_table import ServiceTable

KEY = ServiceKey(Protocol.TCP, Endpoint("192.0.2.10", 80))
OTHER = ServiceKey(Protocol.UDP, Endpoint("192.0.2.10", 53))


def entry(key=KEY, **changes):
    return ServiceEntry(key=key, **{"scheduler": "rr", **changes})


def at(name):
    """Endpoint of server A, B, C …"""
    return Endpoint(f"10.0.0.{ord(name) - 64}", 80)


def name_of(endpoint):
    return chr(64 + int(endpoint.address.rpartition(".")[2]))


def server(name, weight=1, **changes):
    return ServerEntry(endpoint=at(name), weight=weight, **changes)


class Table:
    """A table with one service, and shortcuts for its operations. Connections are opened at ``now``."""

    def __init__(self, *servers, key=KEY, **changes):
        self.now = 0.0
        self.removed = []
        self.table = ServiceTable(lambda gone: self.removed.append(name_of(gone.entry.endpoint)))
        self.key = key
        assert self.apply(AddService(entry(key, **changes)), *(AddServer(key, s) for s in servers)) == []

    @property
    def service(self):
        return self.table.services[self.key]

    def apply(self, *operations):
        return [str(refused.reason) for refused in self.table.apply(operations)]

    def add(self, name, weight=1, **changes):
        return self.apply(AddServer(self.key, server(name, weight, **changes)))

    def edit(self, name, weight=1, **changes):
        return self.apply(EditServer(self.key, server(name, weight, **changes)))

    def delete(self, name):
        return self.apply(DeleteServer(self.key, at(name)))

    def delete_service(self):
        return self.apply(DeleteService(self.key))

    def edit_service(self, **changes):
        return self.apply(EditService(entry(self.key, **changes)))

    def server(self, name):
        return self.service.find(at(name))

    def open(self, client="198.51.100.1", **options):
        return self.table.open(self.service, address_number(client), 40000, self.now, **options)

    def pick(self, client="198.51.100.1", **options):
        """Return the name of the server that a new connection gets, or ``-`` if it is rejected."""
        assignment = self.open(client, **options)
        return "-" if isinstance(assignment, RejectReason) else name_of(assignment.server.entry.endpoint)

    def picks(self, *clients, **options):
        return "".join(self.pick(client, **options) for client in clients)


class PlaneWithClients(MemoryPlane):
    """The memory data plane with connections that the test opens. They are known by their clients."""

    def __init__(self):
        self.now = 1000.0
        self.open = {}
        self.table = ServiceTable(self._reset)

    def connect(self, key, client):
        """Return the server of a new connection, or ``None`` if it is rejected."""
        is_tcp = key.protocol is Protocol.TCP
        assignment = self.table.open(
            self.table.services[key], address_number(client.address), client.port, self.now, active=is_tcp
        )
        if isinstance(assignment, RejectReason):
            return None
        self.open[client] = assignment
        return assignment.server.entry.endpoint

    def disconnect(self, client):
        self.table.close(self.open.pop(client), self.now)

    def _reset(self, removed):
        for client in [client for client, assignment in self.open.items() if assignment.server is removed]:
            self.disconnect(client)

    def _open_connections(self):
        for client, assignment in self.open.items():
            key, endpoint = assignment.service.entry.key, assignment.server.entry.endpoint
            state = "ESTABLISHED" if key.protocol is Protocol.TCP else "UDP"
            yield Connection(protocol=key.protocol, client=client, virtual=key.endpoint, server=endpoint, state=state)

    async def observe(self):
        self.table.expire(self.now)
        return await super().observe()

    async def connections(self):
        return [*self._open_connections(), *self.table.templates(self.now)]

    async def trace(self, flow):
        return self.table.trace(flow, self._open_connections(), self.now)
