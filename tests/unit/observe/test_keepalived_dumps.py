"""Tests of the keepalived-format dump files. ``tests/interop`` compares them with those of a real keepalived."""

from __future__ import annotations

import json
import re
from typing import Any

import pytest
from msgspec.structs import replace

from relevo.config import compile_text
from relevo.model import Configuration
from relevo.model.snapshot import BfdSnapshot, GroupSnapshot, Snapshot, TrackerSnapshot, VrrpSnapshot
from relevo.observe import keepalived_dumps
from relevo.observe.keepalived_dumps import Statistics, state_dumps
from relevo.observe.keepalived_json import json_dump
from tests.unit.observe.snapshots import DOWN, instance, node, router, server, service


def compiled(text: str) -> Configuration:
    return compile_text(text.replace(";", "\n").replace("{", "{\n").replace("}", "\n}\n"), "f", lambda *_: []).configuration


CONFIGURATION = compiled("""
    vrrp_script well { script "/bin/test -e /well"; interval 2; timeout 3; rise 4; fall 5 }
    vrrp_instance VI_1 {
        interface eth0; virtual_router_id 51; priority 150; nopreempt; track_script { well }; unicast_peer { 192.0.2.2 }
        garp_master_delay 6; garp_master_repeat 7; garp_master_refresh 8; garp_master_refresh_repeat 9
        garp_lower_prio_delay 10; garp_lower_prio_repeat 11; virtual_ipaddress_excluded { 2001:db8::80/64 }
        virtual_ipaddress { 192.0.2.80; 192.0.2.81/24 dev eth1 scope link label eth1:a }
    }""")
OPTIONS = compiled("""
    global_defs { json_version 2 }
    vrrp_track_process a { process a; quorum 2; quorum_max 3; terminate_delay 4; fork_delay 0.5; full_command }
    vrrp_track_process b { process b -x; param_match partial }
    vrrp_instance VI_1 {
        interface eth0; use_vmac; virtual_router_id 51; version 3; advert_int 0.25; preempt_delay 12; no_accept; smtp_alert
        skip_check_adv_addr; dont_track_primary; higher_prio_send_advert; track_interface { eth1 weight 3 reverse }
        track_process { a }
        virtual_routes { 10.9.0.0/24 via 192.0.2.9 }; virtual_rules { from 10.9.0.0/24 table 7 priority 9 }
        notify_master /m; notify_backup /b; notify_fault /f; notify_stop /s; notify /n; mcast_src_ip 192.0.2.1
        virtual_ipaddress { 192.0.2.80/24 brd 192.0.2.255 no_track; 192.0.2.81 peer 192.0.2.82 }
    }
    bfd_instance B { neighbor_ip 192.0.2.9; source_ip 192.0.2.1; min_rx 20; min_tx 30; multiplier 4 }
    virtual_server 192.0.2.80 80 { protocol TCP; quorum 4; hysteresis 2; persistence_timeout 50; sorry_server 10.0.0.9 80 }
    virtual_server fwmark 7 { lb_algo rr; real_server 10.0.0.1 80 { weight 1 } }""")
REFUSED = {"truncated": 1, "length": 10, "ttl": 12, "type": 13, "interval": 14, "authentication_type": 15, "authentication": 16}
COUNTED = {"adverts_received": 1, "adverts_sent": 2, "became_master": 3, "released_master": 4, "address_list_mismatches": 5}


def snapshot(state: str, script: int = 1) -> Snapshot:
    trackers = ("script", "well", script), ("script", "other", 1), ("file", "well", 1)
    ours = instance(
        state=state,
        priority=140,
        own_address="192.0.2.1",
        master_address="192.0.2.2",
        master_priority=200,
        trackers=tuple(TrackerSnapshot(kind=kind, name=name, weight=0, value=value) for kind, name, value in trackers),
        refused=REFUSED,
        priority_zero_received=6,
        priority_zero_sent=7,
        **COUNTED,
    )
    group = GroupSnapshot(name="G", state=state, members=("VI_1",))
    return node(vrrp=VrrpSnapshot(instances=(ours, instance(name="removed just now")), groups=(group,)))


def data_dump(state: Snapshot) -> str:
    return dict(state_dumps(CONFIGURATION, state))[""]


def decoded_json(state: Snapshot, configuration: Configuration = CONFIGURATION) -> Any:
    return json.loads(json_dump(configuration, state, Statistics().counters(state)))


def test_data_dump_of_backup() -> None:
    times = r"\d+\.(\d{6}) \(\w{3} \w{3} [ \d]\d \d\d:\d\d:\d\d\.\1 \d{4}\)"
    assert re.sub(times, "TIME", data_dump(snapshot("BACKUP"))) == (
        """\
------< Global definitions >------
 Router ID = node-1
------< VRRP Topology >------
 VRRP Instance = VI_1
   VRRP Version = 2
   Sync group = G
   State = BACKUP
   Master router = 192.0.2.2
   Master priority = 200
   Wantstate = BACKUP
   Last transition = TIME
   Interface = eth0
   Using src_ip = 192.0.2.1
   Gratuitous ARP delay = 6
   Gratuitous ARP repeat = 7
   Gratuitous ARP refresh = 8
   Gratuitous ARP refresh repeat = 9
   Virtual Router ID = 51
   Priority = 150
   Effective priority = 140
   Total priority = 150
   Advert interval = 1 sec
   Accept = enabled
   Preempt = disabled
   Authentication type = none
   Virtual IP (2):
     192.0.2.80 dev eth0 scope global
     192.0.2.81/24 dev eth1 scope link label eth1:a
   Virtual IP Excluded :
     2001:db8::80/64 dev eth0 scope global preferred_lft forever
   Unicast Peer :
     192.0.2.2 min_ttl 0 max_ttl 255
   Tracked scripts :
     well weight 0
------< VRRP Sync groups >------
 VRRP Sync Group = G, BACKUP
   VRRP member instances :
     VI_1
------< VRRP Scripts >------
 VRRP Script = well
   Command = '/bin/test' '-e' '/well'
   Interval = 2 sec
   Timeout = 3 sec
   Rise = 4
   Fall = 5
   Status = GOOD
   State = idle
"""
    )
    assert "Status = BAD" in data_dump(snapshot("FAULT", script=0))


@pytest.mark.parametrize(
    ("state", "name", "number", "master_priority"),
    [("BACKUP", "BACKUP", 1, 200), ("MASTER", "MASTER", 2, 0), ("INIT", "INIT", 0, 0), ("FAULT", "FAULT", 3, 0)]
    + [(state, "MASTER", 2, 0) for state in ("HANDING_OVER", "LEAVING")],
)
def test_node_holding_vips_is_dumped_as_master(state: str, name: str, number: int, master_priority: int) -> None:
    ((data, _),) = (entry.values() for entry in decoded_json(snapshot(state)))
    assert (data["state"], data["master_priority"]) == (number, master_priority)
    assert data["vipset"] == data["vips"][0].endswith(" set") == (name == "MASTER")
    assert f"   State = {name}\n" in data_dump(snapshot(state))


@pytest.mark.parametrize(("kind", "number", "name"), [("PASS", 1, "SIMPLE_PASSWORD"), ("AH", 2, "IPSEC_AH")])
def test_authentication_is_dumped_without_its_password(kind: str, number: int, name: str) -> None:
    secured = compiled(
        f"vrrp_instance VI_1 {{ interface eth0; virtual_router_id 1; authentication {{ auth_type {kind}; auth_pass x }} }}"
    )
    data, dump = decoded_json(node(), secured)[0]["data"], dict(state_dumps(secured, node()))[""]
    assert (data["auth_type"], data["auth_data"], re.findall("Authentication type = (.*)", dump)) == (number, "********", [name])


def test_address_that_the_kernel_lacks_is_not_set() -> None:
    for missing, expected in (("192.0.2.80/32 dev eth0", [False, True]), ("192.0.2.81/24 dev eth1", [True, False])):
        data = decoded_json(node(**router(not_set=(f"address {missing}",))))[0]["data"]
        assert (data["vipset"], [line.endswith(" set") for line in data["vips"]]) == (False, expected)


def test_statistics_counters_are_in_keepalived_order() -> None:
    text = keepalived_dumps.statistics(Statistics().counters(snapshot("MASTER"))).partition("VRRP Instance: removed")[0]
    assert [int(word) for word in text.split() if word.isdigit()] == [1, 2, 3, 4, 11, 12, 13, 14, 5, 15, 0, 16, 6, 7]
    assert list(decoded_json(snapshot("MASTER"))[0]["stats"].values()) == [1, 2, 3, 4, 5, 6, 7, 11, 14, 12, 13, 15, 0, 16]


def test_cleared_counters_start_again_from_zero_after_a_restart_of_the_vrrp_process() -> None:
    def sent(count: int, pid: int) -> Snapshot:
        workers = (replace(node().workers[0], role="web"), replace(node().workers[0], pid=pid))
        return node(vrrp=VrrpSnapshot(instances=(instance(adverts_sent=count),)), workers=workers)

    for count, pid, expected in ((10, 7, 0), (12, 7, 2), (3, 7, 3), (15, 8, 15)):
        statistics = Statistics()
        statistics.clear(sent(10, pid=7))
        assert statistics.counters(sent(count, pid))["VI_1"]["advert_sent"] == expected


def test_json_dump_of_backup() -> None:
    assert decoded_json(snapshot("BACKUP"))[0]["data"] == {
        "iname": "VI_1", "dont_track_primary": 0, "skip_check_adv_addr": 0, "strict_mode": 0, "vmac_ifname": "",
        "ifp_ifname": "eth0", "master_priority": 200, "last_transition": 1799999940.0, "garp_delay": 6, "garp_refresh": 8,
        "garp_rep": 7, "garp_refresh_rep": 9, "garp_lower_prio_delay": 10, "garp_lower_prio_rep": 11, "lower_prio_no_advert": 0,
        "higher_prio_send_advert": 0, "vrid": 51, "base_priority": 150, "effective_priority": 140, "vipset": False,
        "promote_secondaries": False, "adver_int": 1, "master_adver_int": 0, "accept": 1, "nopreempt": True, "preempt_delay": 0,
        "state": 1, "wantstate": 1, "version": 2, "smtp_alert": False, "notify_deleted": False,
        "vips": ["192.0.2.80 dev eth0 scope global", "192.0.2.81/24 dev eth1 scope link label eth1:a"],
        "evips": ["2001:db8::80/64 dev eth0 scope global preferred_lft forever"], "track_script": ["'/bin/test' '-e' '/well'"],
        "auth_type": 0,
    }  # fmt: skip


def test_json_dump_has_the_optional_settings() -> None:
    tracked = node(**router(master_interval_s=1.5, trackers=(TrackerSnapshot(kind="process", name="a", weight=0, value=1),)))
    tracked = replace(tracked, vrrp=replace(tracked.vrrp, process_counts={"a": 3}))  # "b" has not been counted
    dumped, usual = decoded_json(tracked, OPTIONS), decoded_json(snapshot("MASTER"))[0]["data"]
    assert {key: value for key, value in dumped["vrrp"][0]["data"].items() if usual.get(key) != value} == {
        "dont_track_primary": 1, "vmac_ifname": "vrrp.51", "ifp_ifname": "vrrp.51", "garp_delay": 5, "garp_refresh": 0,
        "garp_rep": 5, "garp_refresh_rep": 1, "garp_lower_prio_delay": 5, "garp_lower_prio_rep": 5, "higher_prio_send_advert": 1,
        "base_priority": 100, "effective_priority": 150, "adver_int": 0.25, "master_adver_int": 1.5, "accept": 0,
        "nopreempt": False, "preempt_delay": 12, "version": 3, "smtp_alert": True, "script_backup": "'/b'",
        "script_master": "'/m'", "script_fault": "'/f'", "script_stop": "'/s'", "script": "'/n'",
        "vips": ["192.0.2.80/24 brd 192.0.2.255 dev vrrp.51@eth0 scope global no_track set nftable_set",
                 "192.0.2.81 dev vrrp.51@eth0 scope global peer 192.0.2.82/32 set nftable_set"],
        "vroutes": ["10.9.0.0/24 via 192.0.2.9"], "vrules": ["9: from 10.9.0.0/24 lookup 7"], "track_ifp": ["eth1"],
        "track_process": ["a"], "skip_check_adv_addr": 1,
    }  # fmt: skip
    assert dumped["track_process"] == [
        {"process": "a", "param_match": "none", "min_processes": 2, "max_processes": 3, "have_quorum": True,
         "terminate_delay": 4, "fork_delay": 0.5, "full_command": True, "current_processes": 3},
        {"process": "b", "parameters": "-x", "param_match": "partial", "min_processes": 1, "have_quorum": False,
         "terminate_delay": 0, "fork_delay": 0, "full_command": True},
    ]  # fmt: skip


def test_dumps_have_the_optional_settings_and_the_services() -> None:
    session = BfdSnapshot(name="B", neighbour="", state="ADMIN_DOWN", reason="", since_at=0, detection_s=0)
    services = service(server(1, weight=5, declared_weight=3), server(2, **DOWN)), service(name="FWM 7", mark=7)
    vrrp = VrrpSnapshot(
        instances=(instance(trackers=(TrackerSnapshot(kind="", name="", weight=0, contribution=3),)),), sessions=(session,)
    )
    usual, dumps = data_dump(snapshot("MASTER")).splitlines(), dict(state_dumps(OPTIONS, node(*services, vrrp=vrrp)))
    assert {name: "|".join(line for line in dump.splitlines() if line not in usual) for name, dump in dumps.items()} == {
        "":
         "   VRRP Version = 3|   Interface = vrrp.51, vmac on eth0|   Using src_ip = 192.0.2.1 (from configuration)|   "
         "Gratuitous ARP delay = 5|   Gratuitous ARP repeat = 5|   Gratuitous ARP refresh = 0|   Gratuitous ARP refresh repeat "
         "= 1|   Priority = 100|   Effective priority = 150|   Total priority = 103|   Advert interval = 250 milli-sec|   "
         "Accept = disabled|   Preempt = enabled|   Preempt delay = 12 secs|     192.0.2.80/24 brd 192.0.2.255 dev vrrp.51@eth0 "
         "scope global no_track set nftable_set|     192.0.2.81 dev vrrp.51@eth0 scope global peer 192.0.2.82/32 set "
         "nftable_set|   Virtual Routes :|     10.9.0.0/24 via 192.0.2.9|   Virtual Rules :|     9: from 10.9.0.0/24 lookup "
         "7|   Tracked interfaces :|     eth1 weight 3 reverse",
        "_parent": "",
        "_check":
         "------< LVS Topology >------| ------< Virtual server >------| VS VIP = 192.0.2.80, VPORT = 80|   lvs_sched = wlc|   "
         "persistence timeout = 50|   protocol = TCP|   quorum = 4, hysteresis = 2|   sorry server = [10.0.0.9]:tcp:80|   "
         "quorum_state_up = 1|   ------< Real server >------|   RIP = 10.0.0.1, RPORT = 80, WEIGHT = 5 EFF WEIGHT = 5|   "
         "forwarding method = NAT|   initial weight = 3|   effective weight = 5|   alive = 1|   num failed checkers = 0|   RS "
         "set = 1|   ------< Real server >------|   RIP = 10.0.0.2, RPORT = 80, WEIGHT = 1 EFF WEIGHT = 1|   forwarding method "
         "= NAT|   initial weight = 1|   effective weight = 1|   alive = 0|   num failed checkers = 1|   RS set = 0| ------< "
         "Virtual server >------| VS FWMARK = 7|   lvs_sched = rr|   protocol = none|   quorum = 1, hysteresis = 0|   "
         "quorum_state_up = 0|------< Health checkers >------| [192.0.2.80]:tcp:80 -> [10.0.0.2]:tcp:80|   Up = no|   Has run = "
         "yes|   Keepalive method = TCP_CHECK",
        "_bfd":
         "------< BFD Topology >------| BFD Instance = B|   Neighbor IP = 192.0.2.9|   Source IP = 192.0.2.1|   Required min RX "
         "interval = 20000 us|   Desired min TX interval = 30000 us|   Detection multiplier = 4|   local state = AdminDown",
    }  # fmt: skip
