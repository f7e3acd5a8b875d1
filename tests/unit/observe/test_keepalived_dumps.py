"""Tests of the keepalived-format dump files. ``tests/interop`` compares them with those of a real keepalived."""

from __future__ import annotations

import json
import re
from typing import Any

import pytest
from msgspec.structs import replace

from relevo.config import compile_text
from relevo.model import Configuration
from relevo.observe import keepalived_dumps
from relevo.observe.keepalived_dumps import Statistics, state_dumps
from relevo.observe.keepalived_json import json_dump
from relevo.observe.snapshot import GroupSnapshot, Snapshot, TrackerSnapshot, VrrpSnapshot
from tests.unit.observe.test_health import DOWN, instance, node, server, service

CONFIGURATION = compile_text(
    """
    vrrp_script well {
        script "/bin/test -e /well"
        interval 2
        timeout 3
        rise 4
        fall 5
    }
    vrrp_instance VI_1 {
        interface eth0
        virtual_router_id 51
        priority 150
        nopreempt
        track_script {
            well
        }
        garp_master_delay 6
        garp_master_repeat 7
        garp_master_refresh 8
        garp_master_refresh_repeat 9
        unicast_peer {
            192.0.2.2
        }
        virtual_ipaddress {
            192.0.2.80
            192.0.2.81/24 dev eth1 scope link label eth1:a
        }
        virtual_ipaddress_excluded {
            2001:db8::80/64
        }
    }
    """,
    "keepalived.conf",
    lambda *_: [],
).configuration
REFUSED = {"truncated": 1, "length": 10, "ttl": 12, "type": 13, "interval": 14, "authentication_type": 15, "authentication": 16}
COUNTED = {"adverts_received": 1, "adverts_sent": 2, "became_master": 3, "released_master": 4, "address_list_mismatches": 5}


def snapshot(state: str, script: int = 1) -> Snapshot:
    ours = instance(
        state=state,
        priority=140,
        own_address="192.0.2.1",
        master_address="192.0.2.2",
        master_priority=200,
        trackers=(TrackerSnapshot(kind="script", name="well", weight=0, value=script),),
        refused=REFUSED,
        priority_zero_received=6,
        priority_zero_sent=7,
        **COUNTED,
    )
    group = GroupSnapshot(name="G", state=state, members=("VI_1",))
    return node(director=VrrpSnapshot(instances=(ours, instance(name="removed just now")), groups=(group,)))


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
    [("BACKUP", "BACKUP", 1, 200), ("MASTER", "MASTER", 2, 0), ("HANDING_OVER", "MASTER", 2, 0), ("FAULT", "FAULT", 3, 0)],
)
def test_node_holding_vips_is_dumped_as_master(state: str, name: str, number: int, master_priority: int) -> None:
    ((data, _),) = (entry.values() for entry in decoded_json(snapshot(state)))
    assert (data["state"], data["master_priority"], data["base_priority"], data["effective_priority"]) == (
        number,
        master_priority,
        150,
        140,
    )
    assert (data["nopreempt"], data["dont_track_primary"], "vroutes" in data) == (True, 0, False)
    assert data["vipset"] == data["vips"][0].endswith(" set") == (name == "MASTER")
    assert f"   State = {name}\n" in data_dump(snapshot(state))


def test_statistics_counters_are_in_keepalived_order() -> None:
    text = keepalived_dumps.statistics(Statistics().counters(snapshot("MASTER"))).partition("VRRP Instance: removed")[0]
    assert [int(word) for word in text.split() if word.isdigit()] == [1, 2, 3, 4, 11, 12, 13, 14, 5, 15, 0, 16, 6, 7]
    counters = decoded_json(snapshot("MASTER"))[0]["stats"]
    assert list(counters.values()) == [1, 2, 3, 4, 5, 6, 7, 11, 14, 12, 13, 15, 0, 16]


def test_cleared_counters_start_again_from_zero_after_a_restart_of_the_vrrp_process() -> None:
    def sent(count: int, pid: int) -> Snapshot:
        workers = (replace(node().workers[0], role="director", pid=pid),)
        return node(director=VrrpSnapshot(instances=(instance(adverts_sent=count),)), workers=workers)

    statistics = Statistics()
    statistics.clear(sent(10, pid=7))
    counts = [statistics.counters(state)["VI_1"]["advert_sent"] for state in (sent(12, pid=7), sent(15, pid=8))]
    assert counts == [2, 15]


def test_check_dump_lists_the_state_of_each_real_server() -> None:
    configuration = compile_text(
        "virtual_server 192.0.2.80 80 {\nprotocol TCP\nreal_server 10.0.0.1 80 {\n}\n}", "f"
    ).configuration
    state = node(replace(service(server(1), server(2, **DOWN)), name=configuration.virtual_servers[0].name))
    dumps = dict(state_dumps(configuration, state))
    assert list(dumps) == ["", "_parent", "_check"]
    assert re.findall(r"RIP = (\S+),.*?alive = (\d)", dumps["_check"], re.S) == [("10.0.0.1", "1"), ("10.0.0.2", "0")]
