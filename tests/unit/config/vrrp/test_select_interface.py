"""An instance without ``interface`` uses the one on the subnet of its VIP."""

from __future__ import annotations

import pytest

from relevo.config import HostEnvironment, compile_text
from relevo.lab.sanitise_config import sanitise
from relevo.model.subnet_interface import HostAddress, vip_of_pending

HOST = [HostAddress("eth0", "10.0.0.1", 24), HostAddress("ens19", "192.0.2.1", 24), HostAddress("ens19", "2001:db8::1", 64)]


def instance(vips, lines="", name="A", router_id=1):
    return f"vrrp_instance {name} {{\nvirtual_router_id {router_id}\n{lines}\nvirtual_ipaddress {{\n{vips}\n}}\n}}\n"


def compiled(text, addresses=HOST):
    return compile_text(text, "file", environment=HostEnvironment(addresses=lambda: addresses))


@pytest.mark.parametrize("vips", ["192.0.2.80", "192.0.2.80/24\n10.0.0.80/24", "fe80::80/64\n2001:db8::80/64"])
@pytest.mark.parametrize("lines", ["", "use_vmac", "virtual_routes {\n198.51.100.0/24 via 192.0.2.254\n}"])
def test_result_is_as_if_the_interface_were_written(vips, lines):
    assert compiled(instance(vips, lines)).configuration == compiled(instance(vips, f"interface ens19\n{lines}")).configuration


def test_vips_of_the_file_do_not_make_an_interface_a_candidate():
    text = instance("192.0.2.80/24") + instance("192.0.2.81/24", "use_vmac", "B", 2)
    result = compiled(text, [*HOST, HostAddress("vrrp.2", "192.0.2.81", 24)])
    assert [each.interface for each in result.configuration.vrrp_instances] == ["ens19", "ens19"]


def test_several_candidates_are_named_and_none_is_guessed():
    result = compiled(instance("192.0.2.80"), [*HOST, HostAddress("wlan0", "192.0.2.2", 24)])
    assert result.configuration.vrrp_instances == ()
    assert any("several are on the subnet of its VIP (ens19, wlan0)" in each.message for each in result.diagnostics)


def test_instance_waits_for_an_address_in_the_subnet():
    result = compiled(instance("198.51.100.80"))
    assert list(result.diagnostics) == []
    assert vip_of_pending(result.configuration.vrrp_instances[0].interface) == "198.51.100.80"


def test_addresses_of_the_host_do_not_apply_to_another_network_namespace():
    result = compiled(f"net_namespace blue\n{instance('192.0.2.80')}")
    assert any("has no interface: ignored" in each.message for each in result.diagnostics)


def test_lab_gives_each_network_one_interface():
    text = instance("192.0.2.80") + instance("10.0.0.80", "interface eth0", "B", 2)
    text += instance("192.0.2.81", "", "C", 3) + instance("10.0.0.81", "", "D", 4)
    model = compiled(sanitise(text, has_namespace=True).text, []).configuration
    assert [each.interface for each in model.vrrp_instances] == ["eth1", "eth0", "eth1", "eth0"]


@pytest.mark.parametrize("vip", ["192.0.2.80", "198.51.100.80"])
def test_sync_daemon_without_an_interface_uses_that_of_its_instance(vip):
    result = compiled(f"global_defs {{\nlvs_sync_daemon inst A port 9\n}}\n{instance(vip)}")
    daemon, (router,) = result.configuration.global_defs.lvs_sync_daemon, result.configuration.vrrp_instances
    assert (list(result.diagnostics), daemon.interface, daemon.instance, daemon.port) == ([], router.interface, "A", 9)


def test_sync_daemon_without_an_interface_needs_its_instance():
    result = compiled("global_defs {\nlvs_sync_daemon inst A\n}\n")
    assert result.configuration.global_defs.lvs_sync_daemon is None
    assert any("unknown vrrp_instance 'A'" in each.message for each in result.diagnostics)
