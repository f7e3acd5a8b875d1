"""``adapt_config`` changes only what a backend requires, and ``plan_topology`` derives the hosts."""

from __future__ import annotations

import pytest

from relevo.errors import LabError
from relevo.lab.adapt_config import Changes, adapt_config
from relevo.lab.backends import LoopbackBackend
from relevo.lab.topology import plan_topology
from tests.unit.lab.configurations import EXAMPLES, MASTER, model


def test_empty_changes_keep_text() -> None:
    assert adapt_config(MASTER.read_text(), Changes()) == MASTER.read_text()


def test_loopback_backend_remaps_only_addresses_and_ports() -> None:
    text = MASTER.read_text()
    backend = LoopbackBackend("a test")
    topology = backend.build(plan_topology([(str(MASTER), model(text))]))
    changed = adapt_config(text, backend.changes(topology, topology.directors[0]))
    before, after = model(text), model(changed)
    assert [s.endpoint.address for s in after.virtual_servers] == ["127.0.6.240"] * 2
    assert [s.endpoint.port for s in after.virtual_servers] == [8080, 8025]
    assert after.vrrp_instances[0].transport.udp_port == 3112
    for old, new in zip(before.virtual_servers, after.virtual_servers, strict=True):
        assert old.scheduler == new.scheduler
        assert old.persistence_timeout_s == new.persistence_timeout_s
        assert old.delay_loop_s == new.delay_loop_s
        assert [r.weight for r in old.real_servers] == [r.weight for r in new.real_servers]
        assert all(check.connect.port == server.endpoint.port for server in new.real_servers for check in server.checks)


def test_loopback_backend_replaces_all_interface_names() -> None:
    text = "vrrp_instance V {\ninterface nowhere0\nvirtual_router_id 1\n"
    text += "track_interface { nowhere1 }\nvirtual_ipaddress { 10.0.0.1 }\n}\n"
    changed = adapt_config(text, Changes(interface="lo"))
    assert "nowhere" not in changed
    assert model(changed).vrrp_instances[0].interface == "lo"


def test_speed_up_divides_check_intervals_and_persistence() -> None:
    after = model(adapt_config(MASTER.read_text(), Changes(speed_up=10)))
    assert [s.delay_loop_s for s in after.virtual_servers] == [3.0, 1.5]
    assert [s.persistence_timeout_s for s in after.virtual_servers] == [5, 5]


def test_one_line_blocks_are_changed_and_comments_are_not() -> None:
    text = "vrrp_instance V { interface eth0\nvirtual_router_id 1\nvirtual_ipaddress { 10.0.0.1/24 dev eth0 } # 10.0.0.1\n}\n"
    changed = adapt_config(text, Changes(address=lambda a: "10.9.9.9", instance=("priority 77",)))
    assert "# 10.0.0.1" in changed
    instance = model(changed).vrrp_instances[0]
    assert (instance.addresses[0].address, instance.addresses[0].prefix_length, instance.priority) == ("10.9.9.9", 24, 77)


def test_two_node_nat_example_has_five_servers_and_a_client() -> None:
    files = [(str(MASTER), model(MASTER.read_text())), ("backup", model((EXAMPLES / "two-node-nat" / "backup.conf").read_text()))]
    topology = plan_topology(files)
    assert sorted(h.name for h in topology.servers) == ["mail-6", "mail-7", "sorry-2", "web-4", "web-5"]
    assert str(topology.lan) == "192.168.6.0/24"
    assert len({h.address for h in topology.hosts()}) == 8
    sorry = topology.server_at("192.168.6.2")
    assert [(s.kind, s.port) for s in sorry.services] == [("http", 80), ("smtp", 25)]


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("global_defs { directors 2001:db8::1 2001:db8::2 }\n", "only IPv4 between the nodes"),
        ("virtual_server 2001:db8::1 80 {\nprotocol TCP\nreal_server 2001:db8::2 80 {\n}\n}\n", "IPv4"),
    ],
)
def test_unsupported_cluster_is_rejected_with_reason(text: str, reason: str) -> None:
    with pytest.raises(LabError, match=reason):
        plan_topology([("x.conf", model(text))])


@pytest.mark.parametrize("kind", ["DR", "TUN type gue port 6080"])
def test_loopback_backend_forces_proxy_data_plane(kind: str) -> None:
    text = "global_defs {\ndata_plane ebpf\n}\n"
    text += (
        "vrrp_instance V {\ninterface eth0\nvirtual_router_id 1\npreempt_when_synced 60\nvirtual_ipaddress { 10.0.0.1/24 }\n}\n"
    )
    text += f"virtual_server 10.0.0.1 80 {{\nprotocol TCP\nlb_kind {kind}\nreal_server 10.0.0.2 80 {{\n}}\n}}\n"
    backend = LoopbackBackend("a test")
    topology = backend.build(plan_topology([("x.conf", model(text))]))
    after = model(adapt_config(text, backend.changes(topology, topology.directors[0])))
    assert (after.global_defs.plane, after.virtual_servers[0].real_servers[0].forwarding) == ("proxy", "NAT")
    assert not after.vrrp_instances[0].preempt_when_synced_s


@pytest.mark.parametrize(
    ("lines", "times_s"),
    [
        ("", (6, 6, 0)),
        ("delay_loop 0.02\nwarmup 20", (0.01, 2, 0)),
        ("delay_loop soon\npersistence_timeout 0", (6, 6, 0)),
        ("persistence_timeout", (6, 6, 36)),
        ("persistence_granularity 24", (6, 6, 36)),
    ],
)
def test_speed_up_divides_explicit_and_default_times(lines: str, times_s: tuple[float, ...]) -> None:
    text = f"virtual_server 10.0.0.1 80 {{\nprotocol TCP\n{lines}\nreal_server 10.0.0.2 80 {{ TCP_CHECK {{ }} }}\n}}\n"
    (service,) = model(adapt_config(text, Changes(speed_up=10))).virtual_servers
    timing = service.real_servers[0].checks[0].timing
    assert (timing.delay_loop_s, timing.warmup_s, service.persistence_timeout_s) == times_s


@pytest.mark.parametrize("head", ["virtual_server fwmark 7", "virtual_server_group g {\nfwmark 7\n}\nvirtual_server group g"])
def test_firewall_mark_is_kept_and_uses_proxy_data_plane(head: str) -> None:
    text = f"{head} {{\nprotocol TCP\nreal_server 10.0.0.2 80 {{\n}}\n}}\n"
    backend = LoopbackBackend("a test")
    topology = backend.build(plan_topology([("x.conf", model(text))]))
    after = model(adapt_config(text, backend.changes(topology, topology.directors[0])))
    assert (after.global_defs.plane, after.virtual_servers[0].keys[0].mark) == ("proxy", 7)
