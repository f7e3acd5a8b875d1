"""``track_group``: both daemons release the VIP while the interface of a static address is down."""

from __future__ import annotations

import pytest

from tests.conftest import shell
from tests.interop import either_daemon
from tests.interop.either_daemon import Start, configuration, has_vip
from tests.support.waiting import wait_until

pytestmark = pytest.mark.namespaces
host, start = either_daemon.host, either_daemon.start


def test_instance_is_in_fault_while_the_interface_of_a_static_address_is_down(start: Start) -> None:
    shell("ip link add uplink up type veth peer name switch")
    shell("ip link set switch up")
    start("track_group G {\ngroup {\nV\n}\n}\nstatic_ipaddress {\n10.5.0.1/24 dev uplink track_group G\n}\n" + configuration())
    wait_until(has_vip, 30, "the node is master")
    shell("ip link set switch down")
    wait_until(lambda: not has_vip(), 30, "the node has released the VIP")
    shell("ip link set switch up")
    wait_until(has_vip, 30, "the node is master again")
