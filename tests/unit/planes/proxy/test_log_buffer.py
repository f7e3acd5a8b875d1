"""The units and limits of the records that the proxy holds for the connection log."""

from ipaddress import ip_address
from types import SimpleNamespace

import pytest

from relevo.model import Endpoint, Protocol, ServiceKey
from relevo.model.connection_log import RECORD, EndReason
from relevo.model.service_table import ServerEntry, ServiceEntry
from relevo.planes.proxy import connection_log


def add(buffer, prefix="10.0.0.", protocol=Protocol.TCP, *, has_server=True):
    service = SimpleNamespace(entry=ServiceEntry(key=ServiceKey(protocol, Endpoint(f"{prefix}2", 80))))
    server = SimpleNamespace(entry=ServerEntry(endpoint=Endpoint(f"{prefix}3", 8080))) if has_server else None
    buffer.add((int(ip_address(f"{prefix}1")), 1000), service, server, 1.5, (EndReason.TIMEOUT, 5, 7))


@pytest.mark.parametrize(("prefix", "stored"), [("10.0.0.", "::ffff:10.0.0."), ("fd00::", "fd00::")])
def test_record_has_ipv6_addresses_and_nanoseconds(monkeypatch, prefix, stored):
    monkeypatch.setattr(connection_log, "time", SimpleNamespace(monotonic_ns=lambda: 99))
    buffer = connection_log.LogBuffer()
    add(buffer, prefix)
    add(buffer, prefix, Protocol.UDP, has_server=False)
    client, service, server = (ip_address(f"{stored}{number}").packed for number in (1, 2, 3))
    assert list(RECORD.iter_unpack(buffer.take().records)) == [
        (client, service, server, 1000, 80, 8080, 6, 99, 1_500_000_000, 4, 5, 7),
        (client, service, bytes(16), 1000, 80, 0, 17, 99, 1_500_000_000, 4, 5, 7),
    ]


@pytest.mark.parametrize(("enabled", "batches"), [(True, [(2, 4), (1, 0)]), (False, [(3, 4), (0, 0)])])
def test_full_buffer_counts_the_loss_once_and_the_last_read_takes_all_records(monkeypatch, enabled, batches):
    monkeypatch.setattr(connection_log, "BUFFER_SIZE", 3 * RECORD.size)
    monkeypatch.setattr(connection_log, "MAX_BATCH", 2)
    buffer = connection_log.LogBuffer()
    assert not buffer.enabled
    buffer.enabled = enabled
    for _ in range(7):
        add(buffer)
    assert [(len(batch.records) / RECORD.size, batch.lost) for batch in (buffer.take(), buffer.take())] == batches
