"""The transfer of a table that is slow to list. Two nodes share the loopback interface and the simulated kernel."""

import asyncio
import time
from unittest.mock import AsyncMock, Mock

import pytest
from msgspec.structs import replace

from relevo.daemon.balancer import connection_sync, plane_calls
from relevo.daemon.balancer.connection_sync import SyncControl
from relevo.daemon.balancer.ipc_messages import CompleteSync
from relevo.errors import PlaneError
from relevo.fsm.reporting import Incident
from relevo.model import Endpoint, Protocol, ServiceKey, Sysctl
from relevo.model.plane_state import SyncRole
from relevo.model.service_table import AddService, ServiceEntry, SyncTask
from relevo.node.vrrp.inputs import PlaneReady
from relevo.planes.ipvs import listing
from relevo.planes.ipvs.handover import sync_daemons, table_transfer
from relevo.planes.ipvs.handover.coordinator import Handover
from relevo.planes.ipvs.plane import IpvsPlane
from relevo.wire.sync import ipvs_sync, sync_notice
from relevo.wire.sync.sync_notice import Kind, Notice
from tests.support.waiting import async_wait_until
from tests.unit.planes.ipvs.simulated import AUTOMATIC, CONNECTIONS, simulate

pytestmark = pytest.mark.usefixtures("lone_host")

BACKUP = SyncTask(roles=frozenset({SyncRole.BACKUP}), interface="lo", sync_id=1, vrrp_interfaces=frozenset({"lo"}))
MASTER = replace(BACKUP, roles=frozenset({SyncRole.MASTER}), masters=frozenset({"V"}))
WEB, FOREIGN = (ServiceKey(Protocol.TCP, Endpoint("10.1.0.100", port)) for port in (80, 81))
DEFAULTS = {"conn_reuse_mode": "1", "sync_threshold": "3\t50", "sync_refresh_period": "0"}


class Host:
    def __init__(self, monkeypatch, directory):
        self.ipvs = simulate(monkeypatch, directory)
        self.directory = directory
        self.listing_may_end = asyncio.Event()
        self.listings = 0  # that are running
        for name, value in DEFAULTS.items():
            (directory / name).write_text(value)
        monkeypatch.setattr(listing, "read", self._read)
        monkeypatch.setattr(table_transfer, "REPEAT_S", 0.01)
        monkeypatch.setattr(table_transfer, "RESPONSE_S", 30)

    async def _read(self, consume):
        self.listings += 1
        try:
            await self.listing_may_end.wait()
        finally:
            self.listings -= 1
        return 0

    def sysctls(self):
        return [(self.directory / name).read_text().strip() for name in DEFAULTS]


@pytest.fixture
def host(monkeypatch, tmp_path):
    return Host(monkeypatch, tmp_path)


def new_plane():
    plane = IpvsPlane()
    plane.set_configured(frozenset([WEB]), AUTOMATIC)
    return plane


async def start(task, *sysctls):
    plane = new_plane()
    await plane.set_sysctls(sysctls)
    await plane.synchronise(task, print)
    await plane.repair()
    return plane


async def test_starting_node_waits_for_the_table_while_the_kernel_sends_busy_connections(host):
    master, backup = await start(MASTER), Handover(Mock(), print, AsyncMock())
    backup.configure(BACKUP)
    waiting = asyncio.create_task(backup.receive_table())
    await async_wait_until(lambda: host.sysctls() == ["2", "0 1", "5"], 10)
    assert (waiting.done(), host.listings) == (False, 1)
    host.listing_may_end.set()
    await asyncio.wait_for(waiting, 10)
    await master.synchronise(MASTER, print)
    assert host.sysctls() == ["2", "2 50", "0"]
    await master.remove()
    assert host.sysctls() == list(DEFAULTS.values())


@pytest.mark.parametrize(
    ("responses", "threshold", "is_stopping", "is_sent"),
    [
        ([Kind.HAS_TABLE], 2, False, False),
        ([Kind.HAS_TABLE], 2, True, True),
        ([Kind.HAS_TABLE], 3, False, True),
        ([Kind.HAS_TABLE, Kind.LACKS_TABLE], 2, False, True),
        ([], 2, False, True),
    ],
)
async def test_large_table_is_sent_unless_the_peers_have_it(host, monkeypatch, responses, threshold, is_stopping, is_sent):
    def respond(task, query):
        for kind in responses:
            plane._sync.handover._receive_notice(Notice(kind, query.number), "peer")

    monkeypatch.setattr(listing, "is_large", lambda table: True)
    monkeypatch.setattr(table_transfer, "RESPONSE_S", 0)
    monkeypatch.setattr(table_transfer, "send", respond)
    plane = await start(MASTER, Sysctl("sync_threshold", (threshold, 50)))
    await plane.observe()
    plane.complete_sync = AsyncMock()
    await plane_calls._complete_sync(CompleteSync(is_stopping), plane)
    assert plane.complete_sync.called is is_sent


async def test_node_confirms_only_a_recent_table_with_enough_entries(host, monkeypatch):
    responses = []
    monkeypatch.setattr(table_transfer, "send", lambda task, notice: responses.append(notice.kind))
    backup = Handover(Mock(), print, AsyncMock())
    backup.configure(BACKUP)
    for kind in (Kind.QUERY, Kind.FINISHED, Kind.QUERY):
        backup._receive_notice(Notice(kind, 0), "peer")
    backup._receive_notice(Notice(Kind.QUERY, 1), "peer")
    backup.sender.services = sync_daemons.Services(tcp_timeout_s=0)
    backup._receive_notice(Notice(Kind.QUERY, 0), "peer")
    assert responses == [Kind.LACKS_TABLE, Kind.HAS_TABLE, Kind.LACKS_TABLE, Kind.LACKS_TABLE]


async def test_sysctls_of_the_host_and_of_the_configuration_are_kept(host):
    (host.directory / "conn_reuse_mode").write_text("0")
    await start(MASTER, Sysctl("sync_threshold", (3, 50)))
    assert host.sysctls() == ["0", "3\t50", "0"]


async def test_master_that_falls_silent_ends_the_wait(host, monkeypatch):
    monkeypatch.setattr(table_transfer, "SILENCE_S", 0)
    await start(MASTER)
    with pytest.raises(PlaneError, match="did not finish"):
        await (await start(BACKUP)).receive_table()


@pytest.mark.parametrize(
    ("task", "response_s", "limit_s", "reports"),
    [(BACKUP, 0.02, 30, [PlaneReady]), (MASTER, 30, 30, [PlaneReady]), (BACKUP, 30, 0.02, [Incident, PlaneReady])],
)
async def test_node_becomes_ready_without_a_table(host, monkeypatch, task, response_s, limit_s, reports):
    monkeypatch.setattr(table_transfer, "RESPONSE_S", response_s)
    monkeypatch.setattr(connection_sync, "LISTING_TIMEOUT_S", limit_s)
    sent = []
    control = SyncControl(new_plane(), sent.append)
    await control.configure(task)
    control.report_ready()
    assert sent == []
    await async_wait_until(lambda: sent, 10)
    assert (list(map(type, sent)), host.listings) == (reports, 0)


async def test_master_daemon_runs_until_the_table_is_sent_and_a_takeover_cancels_the_listing(host):
    plane = await start(MASTER)
    for task, listings in ((BACKUP, 1), (MASTER, 0), (BACKUP, 1)):
        await plane.synchronise(task, print)
        await async_wait_until(lambda expected=listings: host.listings == expected, 10)
        assert len(host.ipvs.daemons) == 2
    host.listing_may_end.set()
    await async_wait_until(lambda: len(host.ipvs.daemons) == 1, 10)


@pytest.mark.parametrize(
    ("task", "notice", "opens"),
    [
        (MASTER, Notice(Kind.SENDING, sync_notice.UNREQUESTED), True),
        (BACKUP, Notice(Kind.FINISHED, sync_notice.UNREQUESTED), True),
        pytest.param(BACKUP, Notice(Kind.SENDING, sync_notice.UNREQUESTED), False, id="slow listing before a failover"),
        pytest.param(BACKUP, Notice(Kind.FINISHED, 7), False, id="table for a starting node"),
        pytest.param(MASTER, Notice(Kind.SENDING, 7), False, id="another master serves a starting node"),
    ],
)
async def test_only_the_notices_of_a_handover_open_the_reset_filter_for_the_configured_services(host, task, notice, opens):
    plane = await start(task)
    await plane.apply([AddService(ServiceEntry(key=key)) for key in (WEB, FOREIGN)])
    await plane.observe()
    reset_filter = plane._sync.reset_filter
    plane._sync.handover._receive_notice(notice, "peer")
    assert reset_filter.window.is_open(time.monotonic()) is opens
    assert [state.service.key for state in reset_filter.services] == [WEB]


@pytest.mark.parametrize(
    ("services", "count"),
    [
        pytest.param(sync_daemons.Services(tcp_timeout_s=1000), 6, id="idle since before the release"),
        pytest.param(sync_daemons.Services(tcp_timeout_s=900), 5, id="updated by the new master"),
        pytest.param(sync_daemons.Services(tcp_timeout_s=800), 6, id="longer timeout of a peer"),
        pytest.param(sync_daemons.Services(foreign=[WEB, ServiceKey.of_mark(7, ipv6=False)]), 1, id="foreign"),
    ],
)
def test_foreign_and_updated_connections_are_not_sent(services, count):
    assert sync_daemons.send_connections(MASTER, [CONNECTIONS.splitlines()], set(), services, time.monotonic() - 10) == count


def test_notice_is_a_valid_sync_message_without_entries():
    notice = Notice(Kind.FINISHED, 9)
    message = sync_notice.encode(notice, 51)
    assert ipvs_sync.decode(message, 51) == ([], [])
    assert [sync_notice.decode(message, sync_id) for sync_id in (51, 0, 52)] == [notice, notice, None]
    for other in (message[:-1], message.replace(b"RLV", b"XYZ"), message.replace(b"V\x03", b"V\x07")):
        assert sync_notice.decode(other, 51) is None
