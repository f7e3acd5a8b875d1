"""The reset filter of the ipvs data plane, with real packets on lo, which pass both of its programs."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import itertools
import socket
import struct
import time
from pathlib import Path
from unittest.mock import Mock

import pytest

from relevo.host.processes import privileges
from relevo.host.running_kernel import kernel_version
from relevo.model import Endpoint, Forwarding, Protocol, ServiceKey
from relevo.model.extensions import Extension
from relevo.model.service_table import ServerEntry, ServerState, ServiceEntry, ServiceState
from relevo.planes.ebpf import syscall
from relevo.planes.ipvs.handover import filter_window, tc_filters
from relevo.planes.ipvs.handover.filter_program import FilterProgram, Protected, Role
from relevo.planes.ipvs.handover.reset_filter import ResetFilter
from relevo.planes.ipvs.optional_part import Context
from tests.conftest import shell
from tests.support.waiting import async_wait_until

pytestmark = [
    pytest.mark.usefixtures("lone_host"),
    pytest.mark.skipif(not privileges.can_load_bpf(), reason="this process may not load BPF programs"),
]

SYN, RST, ACK = 0x02, 0x04, 0x10
LOOPBACK = 1
MARKER_PORT = 9
WEB = Endpoint("127.0.0.1", 80)
IPV4_TTL = (socket.IPPROTO_IP, socket.IP_TTL)
IPV6_HOPS = (socket.IPPROTO_IPV6, socket.IPV6_UNICAST_HOPS)
FOREIGN_FILTER = "tc filter add dev lo ingress prio 40000 u32 match u32 0 0"


def arrives(address: str, source: int, destination: int, flags: int, ttl: int = 64) -> bool:
    """Return whether a segment passes the filters. An unfiltered segment follows it, so that no timeout is needed."""
    ipv6 = ":" in address
    with socket.socket(socket.AF_INET6 if ipv6 else socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_TCP) as sock:
        sock.settimeout(5)
        sock.setsockopt(*(IPV6_HOPS if ipv6 else IPV4_TTL), ttl)
        for ports, sent_flags in (((source, destination), flags), ((MARKER_PORT, MARKER_PORT), RST | ACK)):
            with contextlib.suppress(OSError):  # IPv6 reports a dropped packet to its sender
                sock.sendto(struct.pack("!HHIIBBHHH", *ports, 1, 1, 5 << 4, sent_flags, 0, 0, 0), (address, 0))
        return sock.recv(100)[0 if ipv6 else 20 :][:2] == source.to_bytes(2, "big")


class Filter:
    def __init__(self):
        self.program = FilterProgram()
        self.attachments = tc_filters.Attachments(self.program.pair)

    def start(self, *protected, resets_s=60, untranslated_s=60, generation=0, may_add_qdisc=True):
        self.program.set_endpoints(protected)
        self.program.set_deadlines(time.monotonic() + resets_s, time.monotonic() + untranslated_s, generation)
        return LOOPBACK in self.attachments.interfaces or self.attachments.attach(LOOPBACK, may_add_qdisc=may_add_qdisc)


@pytest.fixture
def loaded():
    created = Filter()
    yield created
    created.attachments.close()
    created.program.close()


@pytest.fixture
def _without_tcx(monkeypatch):
    monkeypatch.setattr(syscall, "link_create", Mock(side_effect=OSError(errno.EINVAL, "Invalid argument")))


def qdiscs():
    return [kind for kind in ("clsact", "ingress") if kind in shell("tc qdisc show dev lo")]


@pytest.mark.parametrize("address", ["127.0.0.1", "::1"])
def test_only_resets_without_ack_from_a_service_or_to_a_server_are_dropped(loaded, address):
    loaded.start(Protected(Role.SERVICE, Endpoint(address, 80)), Protected(Role.NAT_SERVER, Endpoint(address, 8080)))
    assert [arrives(address, *ports, RST) for ports in ((80, 1), (1, 8080), (1, 80), (8080, 1))] == [False, False, True, True]
    assert all(arrives(address, 80, port, flags) for port, flags in enumerate((RST | ACK, ACK, SYN), 2))
    loaded.attachments.detach(LOOPBACK)
    assert arrives(address, 80, 1, RST)
    assert arrives(address, 1, 8080, RST)


@pytest.mark.parametrize(("role", "ports"), [(Role.SERVICE, (80, 1)), (Role.NAT_SERVER, (1, 80))])
def test_reset_of_a_connection_that_has_worked_passes_until_the_master_changes_again(loaded, role, ports):
    loaded.start(Protected(role, WEB))
    assert arrives(WEB.address, *ports, ACK)
    assert arrives(WEB.address, *ports, RST)
    loaded.start(Protected(role, WEB), generation=1)
    assert not arrives(WEB.address, *ports, RST)


@pytest.mark.parametrize("address", ["127.0.0.1", "::1"])
def test_only_the_forwarded_segments_of_a_one_arm_server_are_dropped(loaded, address):
    server = Protected(Role.ONE_ARM_SERVER, Endpoint(address, 8080), LOOPBACK)
    loaded.start(server)
    assert [ttl for ttl in range(1, 256) if not arrives(address, 8080, 1, ACK, ttl)] == [63, 127, 254]
    assert arrives(address, 22, 1, ACK, ttl=63)
    assert arrives(address, 1, 8080, ACK, ttl=63)
    loaded.start(server._replace(interface=2))
    assert arrives(address, 8080, 1, ACK, ttl=63)
    loaded.start(server, untranslated_s=0)
    assert arrives(address, 8080, 1, ACK, ttl=63)


def test_each_endpoint_of_a_full_list_is_found_and_more_are_an_error(loaded):
    ports = range(11, 11 + 2 * 16_384, 2)
    protected = [Protected(Role.SERVICE, Endpoint(WEB.address, port)) for port in ports]
    loaded.start(*protected)
    for port in itertools.chain(ports[:3], ports[8190:8194], ports[-3:]):
        assert not arrives(WEB.address, port, 1, RST)
        assert arrives(WEB.address, port - 1, 1, RST)
        assert arrives(WEB.address, port + 1, 1, RST)
    with pytest.raises(OSError, match="more than 16384"):
        loaded.start(*protected, Protected(Role.SERVICE, WEB))


def test_ipv6_address_is_compared_whole(loaded):
    loaded.start(Protected(Role.SERVICE, Endpoint("fd00::1", 80)))
    assert arrives("::1", 80, 1, RST)


def test_tcx_needs_no_qdisc_and_ends_with_its_owner(loaded):
    try:
        syscall.attached_programs(LOOPBACK, syscall.TCX_INGRESS)
    except OSError:
        pytest.skip("this kernel has no tcx")
    loaded.start(Protected(Role.SERVICE, WEB))
    shell("tc qdisc add dev lo ingress")
    assert not arrives(WEB.address, 80, 1, RST)
    loaded.attachments.close()
    assert arrives(WEB.address, 80, 1, RST)


@pytest.mark.usefixtures("_without_tcx")
@pytest.mark.parametrize("is_killed", [False, True])
@pytest.mark.parametrize(
    ("before", "meanwhile", "kept"),
    [("", "", []), ("tc qdisc add dev lo clsact", "", ["clsact"]), ("", FOREIGN_FILTER, ["clsact"])],
)
def test_only_a_qdisc_that_no_other_program_uses_is_removed(loaded, is_killed, before, meanwhile, kept):
    shell(before or "true")
    assert loaded.start(Protected(Role.SERVICE, WEB))
    shell(meanwhile or "true")
    tc_filters.remove_abandoned()
    assert not arrives(WEB.address, 80, 1, RST)
    if is_killed:
        loaded.attachments.close()
        tc_filters.remove_abandoned()
    else:
        loaded.attachments.detach(LOOPBACK)
    assert arrives(WEB.address, 80, 1, RST)
    assert qdiscs() == kept


@pytest.mark.usefixtures("_without_tcx")
def test_filter_of_a_killed_daemon_drops_nothing_after_its_deadline(loaded):
    loaded.start(Protected(Role.SERVICE, WEB), resets_s=0)
    loaded.attachments.close()
    assert "relevo" in shell("tc filter show dev lo egress")
    assert arrives(WEB.address, 80, 1, RST)


@pytest.mark.usefixtures("_without_tcx")
def test_beside_notify_scripts_only_an_existing_qdisc_is_used(loaded):
    with pytest.raises(OSError, match="notify script"):
        loaded.start(Protected(Role.SERVICE, WEB), may_add_qdisc=False)
    assert qdiscs() == []
    loaded.attachments.detach(LOOPBACK)
    shell("tc qdisc add dev lo clsact")
    loaded.start(Protected(Role.SERVICE, WEB), may_add_qdisc=False)
    assert not arrives(WEB.address, 80, 1, RST)


@pytest.mark.usefixtures("_without_tcx")
def test_ingress_qdisc_is_left_alone(loaded):
    shell("tc qdisc add dev lo ingress")
    with pytest.raises(OSError, match="ingress qdisc"):
        loaded.start(Protected(Role.SERVICE, WEB))
    loaded.attachments.detach(LOOPBACK)
    assert qdiscs() == ["ingress"]
    assert shell("tc filter show dev lo ingress") == ""


@pytest.mark.usefixtures("_without_tcx")
async def test_filter_is_attached_only_around_an_expected_takeover(monkeypatch):
    monkeypatch.setattr(filter_window, "TAKEOVER_S", 0.3)
    context, events = Context(), []
    context.extensions = frozenset([Extension.RESET_FILTER, Extension.RESET_FILTER_QDISC])
    reset_filter = ResetFilter(context, events.append)
    reset_filter.load()
    reset_filter.interfaces = frozenset({"lo", "missing"})
    server = ServerState(server=ServerEntry(endpoint=Endpoint("192.0.2.1", 80), forwarding=Forwarding.DR))
    reset_filter.services = [ServiceState(service=ServiceEntry(key=ServiceKey(Protocol.TCP, WEB)), servers=(server,))]
    await reset_filter.update()
    assert qdiscs() == []
    reset_filter.expect_takeover(time.monotonic() + filter_window.LEAD_S + 0.05)
    # An interface drops all its packets while the kernel adds a qdisc, so none is sent before the filter exists.
    await async_wait_until(lambda: "relevo" in shell("tc filter show dev lo egress"), 10)
    assert not arrives(WEB.address, 80, 1, RST)
    await async_wait_until(lambda: not qdiscs(), 10)
    await reset_filter.close()
    assert events == []


def loaded_modules():
    return [name for name in ("sch_ingress", "cls_bpf") if Path("/sys/module", name).exists()]


def test_kernel_modules_are_loaded_before_the_first_takeover():
    if kernel_version() >= tc_filters.TCX_SINCE or loaded_modules():
        pytest.skip("this needs a new kernel without tcx: tests/uml runs the test")
    reset_filter = ResetFilter(Context(), print)
    reset_filter.load()
    assert loaded_modules() == ["sch_ingress", "cls_bpf"]
    assert qdiscs() == []
    asyncio.run(reset_filter.close())
