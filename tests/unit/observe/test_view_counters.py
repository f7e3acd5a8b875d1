"""Each view shows each number of the snapshot under the right label. ``test_balancer_snapshot`` covers the step before."""

import re
from operator import attrgetter

import msgspec
import pytest
from msgspec.structs import replace

from relevo.cli.status_summary import summary_lines
from relevo.cli.top.screen import Screen
from relevo.model.plane_state import Handshakes
from relevo.model.snapshot import (
    BfdSnapshot,
    BgpRouteSnapshot,
    BgpSnapshot,
    CheckSnapshot,
    MailSnapshot,
    TrackerSnapshot,
    TrafficRates,
    Usage,
    VrrpSnapshot,
)
from relevo.observe.keepalived_dumps import Statistics
from relevo.observe.sample_history import Metric, Sample, SampleHistory, SeriesKey
from relevo.observe.wording import format_duration
from relevo.web.formatting import UNKNOWN, bandwidth
from relevo.web.prometheus_metrics import exposition
from relevo.wire.vrrp import AdvertDropReason
from tests.unit.observe.distinct_values import DistinctValues
from tests.unit.observe.snapshots import NOW, instance, node, server, service
from tests.unit.snmp.sample_node import FILE, SampleNode
from tests.unit.views import get_json, page, status_of, text_of

VALUES = DistinctValues()
fill = VALUES.fill


def measured():
    return {"rates": fill(TrafficRates(connections=0)), "usage": fill(Usage(used=0, peak=0))}


def busy_server(number):
    check = fill(CheckSnapshot(kind="TCP_CHECK", target="x", up=True, state="up", last_result="ok"))
    named = server(number, display_name=f"web{number}", handshakes=fill(Handshakes()), checks=(check,), **measured())
    return fill(named, overridden_at=None)


def busy_service(name, port, *servers):
    refused = VALUES.counters(["no_destination", "table_full"])
    return fill(service(*servers), name=f"[192.0.2.80]:tcp:{port}", port=port, display_name=name, refused=refused, **measured())


WEB1, WEB2, WEB3 = SERVERS = [busy_server(number) for number in (1, 2, 3)]
SHOP, BLOG = SERVICES = busy_service("shop", 80, WEB1, WEB2), busy_service("blog", 81, WEB3)
TRACKERS = fill(TrackerSnapshot(kind="file", name="load", weight=0)), TrackerSnapshot(kind="script", name="ok", weight=0, value=1)
ROUTER = fill(instance(), took_over_at=None, trackers=TRACKERS, refused=VALUES.counters(map(str, AdvertDropReason)))
SESSION = fill(BfdSnapshot(name="B", neighbour="192.0.2.9", state="UP", reason="started", since_at=0, detection_s=0))
ROUTE = fill(BgpRouteSnapshot(prefix="192.0.2.80/32", announced=True, since_at=0, neighbours=("a", "c")))
WORKER, MAIL, WEBHOOK = fill(node().workers[0]), fill(MailSnapshot()), fill(MailSnapshot())
TABLE, RATES = fill(Usage(used=0, peak=0)), fill(TrafficRates(connections=0))
PACKETS, STRAY, COMMANDS = map(VALUES.counters, (["pass_other", "drop_new"], map(str, AdvertDropReason), ["replayed"]))
BALANCER = fill(node(*SERVICES).balancer, plane_reason="auto", rates=RATES, usage={"connections": TABLE}, packets=PACKETS)
VRRP = VrrpSnapshot(instances=(ROUTER,), sessions=(SESSION,), unknown_adverts=STRAY, refused_commands=COMMANDS)
BGP = BgpSnapshot(daemon="bird", neighbours={"a": True, "b": False, "c": True}, routes=(ROUTE,))
BUSY = fill(node(), taken_at=NOW, balancer=BALANCER, vrrp=VRRP, bgp=BGP, workers=(WORKER,), mail=MAIL, webhook=WEBHOOK)


def total(field, subjects):
    return sum(map(attrgetter(field), subjects))


def established(*servers):
    return total("active", servers) - total("half_open", servers)


def ago(at):
    return format_duration(NOW - at)


def words(lines):
    return [" ".join(line.split()) for line in lines if line.strip()]


def dropped(*reasons):
    return sum(ROUTER.refused[reason] for reason in reasons)


KEEPALIVED_COUNTERS = [  # the key in the dumps, the metric, the SNMP columns of RFC 2787 and RFC 6527, and the value
    ("advert_rcvd", "advertisements_received", "AdvertiseRcvd", "RcvdAdvertisements", ROUTER.adverts_received),
    ("advert_sent", "advertisements_sent", "", "", ROUTER.adverts_sent),
    ("become_master", "become_master", "BecomeMaster", "MasterTransitions", ROUTER.became_master),
    ("release_master", "release_master", "", "", ROUTER.released_master),
    ("addr_list_err", "address_list_errors", "AddressListErrors", "AddressListErrors", ROUTER.address_list_mismatches),
    ("pri_zero_rcvd", "priority_zero_received", "PriorityZeroPktsRcvd", "RcvdPriZeroPackets", ROUTER.priority_zero_received),
    ("pri_zero_sent", "priority_zero_sent", "PriorityZeroPktsSent", "SentPriZeroPackets", ROUTER.priority_zero_sent),
    ("packet_len_err", "packet_length_errors", "PacketLengthErrors", "PacketLengthErrors", dropped("truncated", "length")),
    ("advert_interval_err", "advertisements_interval_errors", "AdvertiseIntervalErrors", "AdvIntervalErrors",
     dropped("interval")),
    ("ip_ttl_err", "ip_ttl_errors", "IpTtlErrors", "IpTtlErrors", dropped("ttl")),
    ("invalid_type_rcvd", "invalid_type_received", "InvalidTypePktsRcvd", "RcvdInvalidTypePackets", dropped("type")),
    ("invalid_authtype", "authentication_invalid", "InvalidAuthType", "", dropped("authentication_type")),
    ("authtype_mismatch", "authentication_mismatch", "AuthTypeMismatch", "", 0),
    ("auth_failure", "authentication_failure", "AuthFailures", "", dropped("authentication", "sequence_number")),
]  # fmt: skip


def series(prefix, labels, subject=None, **sources):
    """Return the expected series of one subject. A source is the name of one of its fields, or the value."""
    values = {name: attrgetter(source)(subject) if isinstance(source, str) else source for name, source in sources.items()}
    return {f"{prefix}_{name}{{{labels}}}": float(value) for name, value in values.items()}


def series_by(metric, labels, label, values):
    return {f'{metric}{{{labels}{label}="{name}"}}': float(value) for name, value in values.items()}


def service_metrics(virtual):
    labels = f'local_address="192.0.2.80",local_port="{virtual.port}",proto="TCP",local_mark=""'
    yield series(
        "relevo_service", labels, virtual, up=1, available=1, sorry=0, standby=0, weight="live_weight", quorum="quorum",
        connections_total="connections", incoming_packets_total="packets_in", outgoing_packets_total="packets_out",
        servers=len(virtual.servers), servers_up=len(virtual.servers), success_ratio="success_rate",
    )  # fmt: skip
    yield series_by("relevo_service_connections_refused_total", f"{labels},", "reason", virtual.refused)
    yield series_by("relevo_service_info", f"{labels},", "service_name", {virtual.display_name: 1})
    for real in virtual.servers:
        both = f'{labels},remote_address="{real.address}",remote_port="80"'
        yield series(
            "relevo_server", both, real, up=1, weight="weight", connections_total="connections", connections_active="active",
            connections_inactive="inactive", connections_half_open="half_open", connections_used="usage.used",
            connections_limit="usage.limit", incoming_bytes_total="bytes_in", outgoing_bytes_total="bytes_out",
            handshakes_failed_total="handshakes.failed", handshakes_refused_total="handshakes.refused",
            expected_share_ratio="expected_share", check_duration_seconds=real.checks[0].duration_s,
            checks_failed_total="failed_checks", state_changes_total="state_changes", downtime_seconds_total="downtime_s",
        )  # fmt: skip
        yield series_by("relevo_server_info", f"{both},", "server_name", {real.display_name: 1})
        yield series_by("relevo_check_up", f"{both},", "check", {"TCP_CHECK": 1})


def vrrp_metrics():
    name, exporter = 'vrrp_instance="VI_1"', f'iname="VI_1",intf="eth0",vrid="{ROUTER.virtual_router_id}"'
    yield series(
        "relevo_vrrp", name, ROUTER, last_transition_timestamp_seconds="since_at", priority="priority",
        advert_interval_seconds="advert_interval_s", advert_lateness_seconds="latest_advert_s", adverts_sent_total="adverts_sent",
        adverts_received_total="adverts_received", became_master_total="became_master", released_master_total="released_master",
        adverts_late_total="adverts_late",
    )  # fmt: skip
    yield series("relevo_vrrp", f'{name},address="192.0.2.80/24"', master=1, master_known=1)
    yield series_by("relevo_vrrp_state", f"{name},", "state", {"INIT": 0, "BACKUP": 0, "MASTER": 1, "FAULT": 0})
    yield series_by("relevo_vrrp_adverts_dropped_total", f"{name},", "reason", ROUTER.refused)
    yield from (series("relevo", f'{name},kind="{each.kind}",name="{each.name}"', tracker_value=each.value) for each in TRACKERS)
    yield series("keepalived", exporter, **{f"{metric}_total": value for _, metric, _, _, value in KEEPALIVED_COUNTERS})
    yield series("keepalived", exporter, gratuitous_arp_delay_total=ROUTER.garp_delay_s) | series("keepalived", "", up=1)
    yield series("keepalived", f'{exporter},ip_address="192.0.2.80/24"', vrrp_state=2, exporter_check_script_status=1)
    yield series("keepalived_script", 'name="ok"', status=1, state=0)


def node_metrics():
    yield series(
        "relevo", "", BUSY, start_time_seconds="started_at", config_last_reload_success_timestamp_seconds="reloaded_at",
        config_last_reload_successful=1, scripts_failed_total="scripts_failed", bgp_up=1, plane_up=1, sync_bidirectional=0,
        check_lateness_seconds="balancer.check_lateness_s", checks_triggered_total="balancer.checks_triggered",
    )  # fmt: skip
    for labels, queue in (('way="mail"', MAIL), ('way="webhook"', WEBHOOK)):
        yield series("relevo_alerts", labels, queue, waiting="waiting", delivered_total="delivered", dropped_total="dropped")
    yield series("relevo", 'version="1",router_id="node-1",plane="ebpf"', build_info=1)
    yield series("relevo", "", maintenance=0)
    yield series("relevo_worker", 'role="vrrp"', up=1, restarts_total=WORKER.restarts)
    yield series("relevo_resource", 'resource="connections"', used=TABLE.used, limit=TABLE.limit)
    yield series("relevo_bgp_route", 'prefix="192.0.2.80/32"', announced=1, neighbours=2)
    yield series("relevo", 'session="B"', bfd_up=1)
    yield series_by("relevo_bgp_neighbour_up", "", "neighbour", BGP.neighbours)
    yield series_by("relevo_problems", "", "level", {"critical": 0, "warning": 0})
    yield series_by("relevo_plane_packets_total", "", "reason", PACKETS)
    yield series_by("relevo_cluster_commands_rejected_total", "", "reason", COMMANDS)


def test_every_metric_has_the_value_of_its_source():
    lines = [line.rsplit(" ", 1) for line in exposition(BUSY, keepalived=True).decode().splitlines() if line[0] != "#"]
    groups = *node_metrics(), *vrrp_metrics(), *service_metrics(SHOP), *service_metrics(BLOG)
    assert sorted((name, float(value)) for name, value in lines) == sorted(pair for group in groups for pair in group.items())


def fields_of(subject, names):
    return {name: msgspec.to_builtins(getattr(subject, name)) for name in names.split()}


def test_every_field_of_the_api_lists_has_the_value_of_its_source():
    counters = "connections bytes_in bytes_out rates usage"
    of_server = f"{counters} active share expected_share handshakes check_duration_s failed_checks state_changes downtime_s"
    assert get_json("/services?counters=true", BUSY)["services"] == [
        fields_of(virtual, "display_name group since_at critical_problem port_range")
        | {"name": f"TCP 192.0.2.80:{virtual.port}", "state": "UP", "servers": count, "servers_up": count}
        | {"counters": fields_of(virtual, counters) | {"active": total("active", virtual.servers)}}
        for virtual, count in ((SHOP, 2), (BLOG, 1))
    ]
    assert get_json("/servers?counters=true", BUSY)["servers"] == [
        fields_of(real, "display_name since_at weight")
        | {"service": f"TCP 192.0.2.80:{port}", "name": f"{real.address}:80", "state": "UP", "reason": ""}
        | {"counters": fields_of(real, of_server)}
        for port, real in ((80, WEB1), (80, WEB2), (81, WEB3))
    ]
    totals = {name: total(name, SERVICES) for name in ("connections", "bytes_in", "bytes_out")}
    resources = {"active": total("active", SERVERS), "rates": RATES, "usage": TABLE, "resources": {"connections": TABLE}}
    assert get_json("/summary?counters=true", BUSY)["counters"] == totals | msgspec.to_builtins(resources)


def rate_lines(rates):
    yield f"connections/s: {rates.connections}.0 new, {rates.refused}.0 refused"
    traffic = ("in", rates.bytes_in, rates.packets_in), ("out", rates.bytes_out, rates.packets_out)
    yield "; ".join(f"{direction}: {size} bytes/s, {packets} packets/s" for direction, size, packets in traffic)


def usage_text(usage):
    return f"{usage.used} of {usage.limit} ({usage.used / usage.limit:.0%}), peak {usage.peak}"


def listed(counters):
    return ", ".join(f"{count} {name}" for name, count in counters.items())


NODE_LINES = [*rate_lines(RATES), f"Connection table: {usage_text(TABLE)}"]
ROUTER_LINE = f"VI_1: MASTER for {ago(ROUTER.since_at)} (last transition: started)"


def service_lines(virtual):
    yield (
        f"{virtual.display_name} (TCP 192.0.2.80:{virtual.port}) wrr persistent {virtual.persistence_timeout_s} s: "
        f"UP for {ago(virtual.since_at)}, {len(virtual.servers)}/{len(virtual.servers)} servers up "
        f"(weight {virtual.live_weight}, quorum {virtual.quorum})"
    )
    yield from rate_lines(virtual.rates)
    yield f"success rate: {virtual.success_rate:.1%} ({virtual.recent_attempts} attempted)"
    yield from (f"connection limit: {usage_text(virtual.usage)}", f"connections refused: {listed(virtual.refused)}")
    yield "server state weight active half-open total new/s share/exp last check"
    for real in virtual.servers:
        yield (
            f"{real.display_name} ({real.address}:80) UP {real.weight} {established(real)} {real.half_open} {real.connections} "
            f"{real.rates.connections}.0 {real.share:.0%}/{real.expected_share:.0%} connection limit: {usage_text(real.usage)}; "
            f"handshakes: {real.handshakes.failed} failed, {real.handshakes.refused} refused; "
            f"TCP_CHECK ok, took {1000 * real.checks[0].duration_s:.0f} ms, {ago(real.checks[0].last_at)} ago; "
            f"{real.failed_checks} failed checks, {real.state_changes} state changes, downtime {format_duration(real.downtime_s)}"
        )


def test_every_figure_of_status_has_the_value_of_its_source():
    assert words(status_of(BUSY).splitlines()) == [
        "all is well",
        f"Relevo 1 [node-1] pid {BUSY.pid}, up {ago(BUSY.started_at)}, /etc/keepalived/keepalived.conf",
        f"VRRP process was restarted {WORKER.restarts} times, last {ago(WORKER.since_at)} ago",
        *(f"{MAIL.waiting} emails queued:", f"{WEBHOOK.waiting} webhook alerts queued:", ROUTER_LINE),
        f"eth0 vrid {ROUTER.virtual_router_id} VRRPv2 priority {ROUTER.priority} advert_int {ROUTER.advert_interval_s} s; "
        "local address 192.0.2.1",
        f"VIPs 192.0.2.80/24; adverts sent {ROUTER.adverts_sent}, received {ROUTER.adverts_received}",
        f"priority {ROUTER.priority} = {ROUTER.base_priority} +{TRACKERS[0].contribution} load",
        *(f"track_file load weight {TRACKERS[0].weight}: value {TRACKERS[0].value}", "track_script ok: up"),
        f"adverts dropped: {listed(ROUTER.refused)}",
        f"bfd B: 192.0.2.9 UP for {ago(SESSION.since_at)}: started; detection time {SESSION.detection_s} s",
        *("bgp via bird: 2 of 3 neighbours connected", f"192.0.2.80/32: ANNOUNCED for {ago(ROUTE.since_at)}: to a c"),
        *("data plane ebpf (auto)", f"health checks start up to {BALANCER.check_lateness_s}.0 s late: this host is overloaded"),
        *NODE_LINES,
        f"access: {BALANCER.denied} prefixes denied, {BALANCER.allowed} always allowed",
        f"drop_new: {PACKETS['drop_new']} packets",
        *service_lines(SHOP),
        *service_lines(BLOG),
    ]
    assert words(summary_lines(BUSY))[:-1] == [ROUTER_LINE, "2 of 2 services are up", "3 of 3 servers are up", *NODE_LINES]
    assert msgspec.json.decode(status_of(BUSY, "--json")) == msgspec.json.decode(msgspec.json.encode(BUSY))
    assert status_of(BUSY, "--plugin") == (
        "RELEVO OK - all is well | problems=0;;;0 masters=1;;;0;1 services_up=2;;;0;2 servers_up=3;;;0;3 "
        f"active={total('active', SERVERS)};;;0 connections={total('connections', SERVICES)}c\n"
    )


def test_every_column_of_top_has_the_value_of_its_source():
    screen = Screen()
    screen.show(BUSY)
    assert words("".join(text for text, _ in line) for line in screen.lines(200, 20, NOW))[2:-1] == [
        " | ".join(NODE_LINES),
        "virtual server real server state▾ weight active half-open conn-err limit new/s share/exp in/s out/s "
        "chk-ms chk-err last check",
        *(
            f"{name} {real.display_name} UP {real.weight} {established(real)} {real.half_open} "
            f"{real.handshakes.failed + real.handshakes.refused} {real.usage.used / real.usage.limit:.0%} "
            f"{real.rates.connections}.0 {real.share:.0%}/{real.expected_share:.0%} {real.rates.bytes_in} {real.rates.bytes_out} "
            f"{1000 * real.checks[0].duration_s:.0f} {real.failed_checks} TCP_CHECK: ok"
            for name, real in (("shop", WEB1), ("shop", WEB2), ("blog", WEB3))
        ),
    ]  # fmt: skip


def test_every_figure_of_the_dashboard_has_the_value_of_its_source():
    def shown(path, key):
        return text_of(re.search(rf'<(dl|tr) [^>]*data-key="{key}">(.*?)</\1>', page(BUSY, path), re.S)[2])

    def traffic(rates, *servers):
        return (
            f"Open connections {established(*servers)} {rates.packets_in} packets/s in, {rates.packets_out} out "
            f"Traffic in {bandwidth(rates.bytes_in)} Out: {bandwidth(rates.bytes_out)}"
        )

    def limit(usage, label=""):
        return f"{100 * usage.used / usage.limit:.0f} % {label}{usage.used} of {usage.limit}, peak {usage.peak}"

    tile, failed = "Open and recently closed: ", WEB1.handshakes.failed + WEB1.handshakes.refused
    share, expected, took = round(100 * WEB1.share), round(100 * WEB1.expected_share), round(1000 * WEB1.check_duration_s)
    assert shown("/", "totals").partition(" Capacity used")[0] == (
        f"New connections/s {RATES.connections} {traffic(RATES, *SERVERS)} Refused connections/s {RATES.refused} "
        "Not sent to any server Servers up 3/3 Virtual servers up: 2/2"
    )
    assert shown("/", "TCP 192.0.2.80:80").partition(" 2/2 up ")[2] == (
        f"{SHOP.rates.connections} {100 * SHOP.success_rate} % {established(WEB1, WEB2)} "
        f"{bandwidth(SHOP.rates.bytes_in)} {SHOP.rates.refused}"
    )
    assert shown("/service?name=shop", "totals") == (
        f"New connections/s {SHOP.rates.connections} Total: {SHOP.connections} · Success rate: {100 * SHOP.success_rate} % "
        f"{traffic(SHOP.rates, WEB1, WEB2)} "
        f"Refused connections/s {SHOP.rates.refused} Not sent to any server Servers up 2/2 Weight {SHOP.live_weight}, "
        f"quorum {SHOP.quorum} Connection limit {limit(SHOP.usage, tile)}"
    )
    assert shown("/service?name=shop", "10.0.0.1:80") == (
        f"web1 10.0.0.1:80 RETRYING TCP_CHECK: ok {UNKNOWN} {WEB1.failed_checks} failed in total {took} ms "
        f"{format_duration(WEB1.downtime_s)} "
        f"Changes: {WEB1.state_changes} {share} % expected {expected} %, weight {WEB1.weight} {WEB1.rates.connections} "
        f"{bandwidth(WEB1.rates.bytes_in)} {established(WEB1)} {limit(WEB1.usage)} {failed} Drain"
    )
    assert shown("/server?service=shop&name=web1", "totals") == (
        f"New connections/s {WEB1.rates.connections} Share: {share} %, expected {expected} % {traffic(WEB1.rates, WEB1)} "
        f"Check duration {took} ms {UNKNOWN} Failed handshakes {failed} {WEB1.handshakes.refused} refused by the server "
        f"Connection limit {limit(WEB1.usage, tile)}"
    )


def test_every_sample_of_the_histories_has_the_value_of_its_source():
    history, samples, expected = SampleHistory(), {}, {}
    history.add(BUSY, 0.0)
    scopes = ("", SERVICES, RATES), *((f"TCP {each.endpoint}", [each], each.rates) for each in SERVICES)
    for name, services, measured_rates in scopes:
        servers = [real for virtual in services for real in virtual.servers]
        counters = "connections", "bytes_in", "bytes_out"
        samples[name] = [Sample(NOW, active=total("active", servers), **{field: total(field, services) for field in counters})]
        expected |= {(field, name, ""): getattr(measured_rates, field) for field in (*counters, "refused")}
        expected["open", name, ""] = established(*servers)
    of_web3 = {"connections": WEB3.rates.connections, "open": established(WEB3), "check_duration": WEB3.checks[0].duration_s}
    expected |= {(metric, "TCP 192.0.2.80:81", "10.0.0.3:80"): value for metric, value in of_web3.items()}
    drawn = history.query([SeriesKey(Metric(metric), *rest) for metric, *rest in expected], 60, 0.0, 0.0).series
    expected |= {("master", "", ""): 1, ("failed", "", ""): 0}
    assert {each.key[:3]: each.values[0] for each in drawn} == pytest.approx(expected)
    assert history.counters() == samples


def test_every_snmp_traffic_column_has_the_value_of_its_source():
    def later(subject):
        """Add so much that both halves of each 64-bit rate differ from the other values."""
        rates = TrafficRates(**{field: getattr(subject, field) * (2**32 + 2) for field in counters.values()})
        return replace(subject, rates=rates, **{field: getattr(subject, field) * (2**32 + 3) for field in counters.values()})

    counters = {"Conns": "connections", "InPkts": "packets_in", "OutPkts": "packets_out"}
    counters |= {"InBytes": "bytes_in", "OutBytes": "bytes_out"}
    shop = replace(later(SHOP), servers=(later(WEB1), later(WEB2)))
    gauges = "active", "inactive", "persistent"
    expected = {f"realServerStats{name.title()}Conns": [getattr(WEB1, name), getattr(WEB2, name)] for name in gauges}
    for prefix, subjects in (("virtualServer", [SHOP]), ("realServer", [WEB1, WEB2])):
        for (name, field), rate in zip(counters.items(), ("Cps", "InPPS", "OutPPS", "InBPS", "OutBPS"), strict=True):
            high, low, totals = ([getattr(each, field) * factor for each in subjects] for factor in (1, 2, 2**32 + 3))
            expected |= {f"{prefix}Rate{rate}": low, f"{prefix}Rate{rate}Low": low, f"{prefix}Rate{rate}High": high}
            expected[f"{prefix}Rate{rate}64"] = [getattr(each, field) * (2**32 + 2) for each in subjects]
            expected |= {f"{prefix}Stats{name}{width}": totals for width in ("", "64")[: 1 if "Bytes" in name else 2]}
        expected[f"{prefix}StatsConns"] = [3 * each.connections for each in subjects]  # a gauge of 32 bits that wraps around
    columns = SampleNode().columns(node(shop))
    assert {name: values for name, values in columns.items() if re.search("Server(Stats|Rate)", name)} == expected


@pytest.mark.parametrize(("version", "prefix", "table"), [(2, "vrrp", "Stats"), (3, "vrrpv3", "Statistics")])
def test_every_vrrp_counter_of_snmp_and_the_dumps_has_the_value_of_its_source(version, prefix, table):
    expected = {f"{table}{row[version]}": row[-1] for row in KEEPALIVED_COUNTERS if row[version]}
    expected |= {"RouterChecksumErrors": dropped("checksum"), "RouterVersionErrors": dropped("version")}
    expected["RouterVrIdErrors"] = STRAY[AdvertDropReason.UNKNOWN_VIRTUAL_ROUTER]
    columns = SampleNode(FILE.replace("interface eth0", f"interface eth0\nversion {version}")).columns(BUSY)
    assert {name: columns[prefix + name] for name in expected} == {name: [value] for name, value in expected.items()}
    assert Statistics().counters(BUSY) == {"VI_1": {key: value for key, *_, value in KEEPALIVED_COUNTERS}}
