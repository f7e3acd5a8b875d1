"""The objects that KEEPALIVED-MIB gained between 2.2.7 and 2.4.3, read through snmpd by the numbers in that MIB.

The subagent runs in the test's process, so that each object can have its own value, and rates can exceed 32 bits. The paths
of scripts come from the supervisor, so ``test_snmp`` checks them with a daemon.
"""

from __future__ import annotations

import asyncio
import contextlib
from functools import partial
from pathlib import Path

import pytest
from msgspec.structs import replace

from relevo.host.sockets import agentx_socket
from relevo.model.snapshot import CheckSnapshot, TrafficRates
from relevo.snmp.subagent import Subagent
from tests.interop.net_snmp import CHECK, KEEPALIVED_MIB, VRRP, SnmpHost
from tests.unit.snmp.sample_node import SampleNode

pytestmark = [pytest.mark.namespaces, pytest.mark.slow, pytest.mark.usefixtures("lone_host")]

FILE = """
global_defs {
    enable_snmp_vrrp
    enable_snmp_checker
    v3_checksum_as_v2
}
vrrp_script check {
    script /usr/bin/true
    interval 2.5
    timeout 1.25
}
vrrp_instance overrides {
    interface eth0
    virtual_router_id 51
    version 3
    v3_checksum_as_v2 off
    track_script {
        check
    }
    virtual_ipaddress {
        192.0.2.80
    }
}
vrrp_instance inherits {
    interface eth0
    virtual_router_id 52
    version 3
    virtual_ipaddress {
        192.0.2.81
    }
}
virtual_server 192.0.2.80 80 {
    protocol TCP
    sorry_server 10.0.0.9 80
    real_server 10.0.0.1 80 {
    }
}
"""
RATES = "connections", "packets_in", "packets_out", "bytes_in", "bytes_out"
SERVICE_RATE, SERVER_RATE = 2**40, 2**33


def rates(first: int) -> TrafficRates:
    return TrafficRates(**{name: first + offset for offset, name in enumerate(RATES)})


def sample_node() -> SampleNode:
    node = SampleNode(FILE)
    node.report_configuration()
    (service,) = node.next_balancer.services
    check = CheckSnapshot(kind="TCP_CHECK", target="10.0.0.1:80", up=True, state="unproven-up")
    checks = (check, check, check, replace(check, up=False, state="down", last_at=1.0))
    server = replace(service.servers[0], rates=rates(SERVER_RATE), checks=checks)
    node.next_balancer = replace(node.next_balancer, services=(replace(service, rates=rates(SERVICE_RATE), servers=(server,)),))
    return node


async def walk(host: SnmpHost) -> dict[str, str]:
    subagent = Subagent(sample_node(), partial(agentx_socket.connect, host.agentx), lambda _: None, lambda _: None)
    serving = asyncio.create_task(subagent.run())
    try:
        await asyncio.to_thread(host.wait_for, f"{CHECK}.3.1.7.1", "Gauge32: 80")
        await asyncio.to_thread(host.wait_for, f"{VRRP}.3.1.3.1", "Gauge32: 51")
        return await asyncio.to_thread(host.walk, KEEPALIVED_MIB, "snmpbulkwalk")
    finally:
        serving.cancel()


def test_objects_added_after_2_2_7_have_their_numbers_types_and_values(tmp_path: Path) -> None:
    with contextlib.closing(SnmpHost(tmp_path)) as host:
        host.start_snmpd()
        walked = asyncio.run(walk(host))
    expected = {
        f"{KEEPALIVED_MIB}.1.12.0": "INTEGER: 1",  # v3ChecksumAsV2
        f"{VRRP}.3.1.36.1": "INTEGER: 2",  # vrrpInstanceV3ChecksumAsV2
        f"{VRRP}.3.1.36.2": "INTEGER: 1",
        f"{VRRP}.9.1.11.1": "Gauge32: 2500000",  # vrrpScriptIntervalUsec
        f"{VRRP}.9.1.12.1": "Gauge32: 1250000",  # vrrpScriptTimeoutUsec
        **{f"{CHECK}.3.1.{74 + offset}.1": f"Counter64: {SERVICE_RATE + offset}" for offset in range(len(RATES))},
        **{f"{CHECK}.4.1.{58 + offset}.1.2": f"Counter64: {SERVER_RATE + offset}" for offset in range(len(RATES))},
        f"{CHECK}.4.1.63.1.1": "Gauge32: 0",  # realServerNotRunCheckers of the sorry server
        f"{CHECK}.4.1.63.1.2": "Gauge32: 3",
    }
    assert {oid: walked.get(oid) for oid in expected} == expected
