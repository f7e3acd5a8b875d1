"""An instance without ``interface``, on a host whose address arrives after the start."""

from __future__ import annotations

import pytest

from tests.support.site import VIP, Site

pytestmark = [pytest.mark.slow, pytest.mark.namespaces, pytest.mark.usefixtures("namespaces")]

FILE = f"vrrp_instance VI_1 {{\n virtual_router_id 51\n advert_int 0.1\n version 3\n virtual_ipaddress {{\n {VIP}/24\n }}\n}}\n"


def test_instance_starts_when_the_address_arrives_and_ignores_edits_of_the_file(tmp_path):
    with Site(tmp_path, nodes=1) as site:
        (node,) = site.nodes
        node.host.ip("address flush dev eth0")
        node.file.write_text(FILE)
        assert f"this host has no address in the subnet of {VIP}" in node.host.run(
            "sh", "-c", '"$@" 2>&1 || true', "sh", *node.program, "check", node.file
        )
        node.start()
        node.wait_for_state("FAULT")
        assert f"interface on the subnet of {VIP} does not exist" in node.snapshot().vrrp.instances[0].faults[0]
        node.file.write_text(FILE.replace(VIP, "192.0.2.81"))
        node.host.ip(f"address add {node.address}/24 dev eth0")
        site.wait_for_holder()
        node.wait_for_problems()

        node.file.write_text(FILE)
        node.run("reload")
        (instance,) = node.snapshot().vrrp.instances
        assert (instance.interface, instance.state, instance.became_master) == ("eth0", "MASTER", 1)
