"""A node reports a master outside its cluster, and the settings and scripts that will harm its clients."""

import pytest

from tests.support.site import VIP, Site

pytestmark = [pytest.mark.slow, pytest.mark.namespaces, pytest.mark.usefixtures("namespaces")]


def configuration(priority=100, *, settings="", instance=""):
    return (
        f"global_defs {{\nvrrp_version 3\n{settings}\n}}\nvrrp_instance V {{\ninterface eth0\nvirtual_router_id 9\n"
        f"priority {priority}\nadvert_int 0.2\n{instance}\nvirtual_ipaddress {{\n{VIP}\n}}\n}}\n"
    )


def test_master_outside_the_cluster_is_critical_on_both_nodes(tmp_path):
    with Site(tmp_path, 3) as site:
        first, second, stranger = site.nodes
        cluster = f"directors {first.address} {second.address}\ndirectors_key file:{site.key}"
        for node in first, second:
            node.start_with(configuration(settings=f"router_id {node.name}\n{cluster}", instance="accept"))
        for node in first, second:
            node.wait_for_problems()
        stranger.start_with(configuration(200))
        for node in first, second:
            node.wait_for_problems(foreign_master="critical")
        stranger.stop()
        for node in first, second:
            node.wait_for_problems()


def test_harmful_setting_and_missing_takeover_script_are_problems_until_a_reload_removes_them(tmp_path):
    with Site(tmp_path, 1) as site:
        (node,) = site.nodes
        node.start_with(configuration(settings="vrrp_strict"))
        node.wait_for_problems(harmful_setting="warning")
        node.file.write_text(configuration())
        node.run("reload")
        node.wait_for_problems()
        assert "not observed: without a virtual server" in node.run("status")

        node.file.write_text(configuration(instance="notify_master /absent.sh"))
        assert "notify_master of vrrp_instance 'V' cannot run" in node.run("reload", "--verify", status=1)
        node.run("reload")
        node.wait_for_problems(not_in_effect="warning")
        node.file.write_text(configuration())
        node.run("reload")
        node.wait_for_problems()
