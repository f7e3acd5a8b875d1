"""Generates random host setups and scenarios. A seed gives the same result on every host."""

from __future__ import annotations

import enum
import random
from typing import Final

import msgspec

from relevo.model import Forwarding, Protocol


def _rules(*rules: str) -> str:
    """Return iptables commands for IPv4 and IPv6. User-mode Linux has no nftables support for IP."""
    versions = (("iptables", "10.7.0.66", "icmp"), ("ip6tables", "fd00:7::66", "icmpv6"))
    return "\n".join(
        f"{program}-legacy -w {rule.format(banned=banned, icmp=icmp)}" for program, banned, icmp in versions for rule in rules
    )


def _port_matches(port: int) -> list[str]:
    return [f"-p {protocol} --dport {port}:9999" for protocol in ("tcp", "udp")]


MARK, MARKED_PORTS = 7, 5000
DEVICES: Final = {
    "macvlan": "ip link set outside name o up; ip link add outside link o type macvlan",
    "bridge": "ip link set inside name i up; ip link add inside type bridge; ip link set i master inside",
}
"""Commands that replace an interface with another device type before addresses are assigned."""
TRAITS: Final = {
    "accepts all": _rules("-A INPUT -i lo -j ACCEPT"),
    "tracks connections": _rules("-A INPUT -m conntrack --ctstate INVALID"),
    "opens its ports": _rules(
        "-P INPUT DROP", "-A INPUT -p {icmp} -j ACCEPT", *(f"-A INPUT {ports} -j ACCEPT" for ports in _port_matches(1000))
    ),
    "forwards for servers only": _rules("-P FORWARD DROP", "-A FORWARD -i inside -j ACCEPT"),
    "bans early": _rules("-t raw -A PREROUTING -s {banned} -j DROP"),
    "bans": _rules("-I INPUT -s {banned} -j DROP"),
    "rejects": _rules("-I INPUT -s {banned} -j REJECT"),
    "marks": _rules(*(f"-t mangle -A PREROUTING {ports} -j MARK --set-mark {MARK}" for ports in _port_matches(MARKED_PORTS))),
    "null route": "ip route add blackhole 10.7.0.66; sysctl -w net.ipv4.conf.all.rp_filter=2",
    "strict rp_filter": "sysctl -w net.ipv4.conf.all.rp_filter=1",
    "strict rp_filter per interface, as on Red Hat": "sysctl -w net.ipv4.conf.outside.rp_filter=1 net.ipv4.conf.lo.rp_filter=1",
    "routes by source": "ip rule add from 10.1.0.240 table 7; ip route add default via 10.1.0.3 table 7",
    "low MTU to servers": "ip link set inside mtu 1400",
    "low client MTU": "ip route change 10.7.0.0/16 via 10.1.0.2 mtu 1300; ip route change fd00:7::/64 via fd00:1::2 mtu 1300",
    "IPv4 next hops below 1280 bytes": "ip route add 10.7.0.2 via 10.1.0.2 mtu lock 1000; "
    "ip route add 10.2.0.12 dev inside mtu lock 1000",
    "traffic shaping": "tc qdisc add dev inside root tbf rate 10gbit burst 1m latency 1s",
}
"""Optional host settings, as shell commands. User-mode Linux supports all of them."""

Host = tuple[str, ...]
"""Names of ``DEVICES`` and ``TRAITS``."""


class Action(enum.StrEnum):
    """The action of a step. A server replies to the source of the last packet that it received from that client, if any."""

    SYN = "SYN"
    SEND = "client sends"
    FIN = "client closes"
    RESET = "client resets"
    ACCEPT = "server accepts"
    ANSWER = "server sends"
    SERVER_FIN = "server closes"
    SERVER_RESET = "server resets"
    TOO_BIG = "router reports that the last reply was too big"
    CLOSED = "server reports that its port is closed"
    SILENCE = "idle for longer than the timeout"
    DRAIN = "its server gets weight 0"
    REMOVE = "its server is removed"
    RESTORE = "all servers are restored"
    ADD_SERVICE = "a reload adds a service on the source port that its server sees"
    CHANGE_SCHEDULER = "a reload changes the scheduler"
    RESIZE = "a reload changes the last port of the range"


class Form(enum.StrEnum):
    """How a packet is sent."""

    PLAIN = "plain"
    TWICE = "twice at once"
    LARGE = "1500 bytes, then resent smaller"
    FRAGMENTS = "in fragments"
    LAST_FIRST = "in fragments, the last one first"
    OPTIONS = "with IP options"
    MARKED = "with DSCP and ECN"
    LAST_HOP = "with TTL 1, then resent with a normal TTL"
    WITHOUT_DF = "1300 bytes without DF, with an offloaded checksum"
    MERGED = "3 x 1200 bytes without DF, merged"
    LARGE_MERGED = "3 x 1300 bytes without DF, merged"


OFFLOADED: Final = (Form.WITHOUT_DF, Form.MERGED, Form.LARGE_MERGED)
"""The forms that Relevo receives with offloads. They must pass any path, so an IPv6 sender limits its packets to 1280 bytes."""


class Step(msgspec.Struct, frozen=True):
    """One step. Clients 0 and 1 are two ports of one address; client 2 is the address that the ban rules match."""

    client: int
    act: Action
    form: Form = Form.PLAIN

    def __str__(self) -> str:
        return f"{self.client}: {self.act}" + ("" if self.form is Form.PLAIN else f", {self.form}")


class Scenario(msgspec.Struct, frozen=True):
    """A service with two servers, and the steps run against it. IPVS has no FULLNAT, so its NAT serves as the reference."""

    version: int
    protocol: Protocol
    forwarding: Forwarding
    scheduler: str
    persistent: bool
    by_mark: bool
    steps: tuple[Step, ...]
    last_port: int = 0
    """The last port of a port range, in which each client uses another port. IPVS has no ranges, so it uses a firewall mark."""
    own_address: bool = False
    """Whether the VIP is the director's address towards the servers, which is also the source address of FULLNAT."""
    mixed_versions: bool = False
    """Whether Relevo's servers have the other IP version. IPVS cannot translate, so its servers have the clients' version."""
    narrow_paths: bool = False
    """Whether the paths beyond the director's neighbours have an MTU of 1000 for IPv4 and of 1280 for IPv6."""

    def __str__(self) -> str:
        more = " persistent" * self.persistent + " by mark" * self.by_mark
        more += f" up to port {self.last_port}" * bool(self.last_port) + " on the director's own address" * self.own_address
        more += " with mixed IP versions" * self.mixed_versions + " on narrow paths" * self.narrow_paths
        return f"IPv{self.version} {self.protocol} {self.forwarding} {self.scheduler}{more}"


_CLOSE_SEQUENCES: Final = (
    (Action.FIN, Action.SERVER_FIN, Action.SEND),
    (Action.SERVER_FIN, Action.FIN, Action.ANSWER),
    (Action.RESET,),
    (Action.SERVER_RESET,),
    (),
)
_EVENTS: Final = (Action.TOO_BIG, Action.CLOSED, Action.DRAIN, Action.REMOVE, Action.RESTORE)
HASH_SCHEDULERS: Final = ("sh", "dh", "mh")
_LAST_PORTS: Final = (4500, 30_000, 65_535)
"""These ranges cover a small part, most and all of FULLNAT's source ports."""
_IDLE_FRACTION: Final = 0.02
"""Fraction of scenarios with an idle period, which takes seconds."""


def generate(seed: int, count: int) -> tuple[Host, list[Scenario]]:
    """Return a host setup and ``count`` scenarios. A larger count starts with the same scenarios."""
    rng = random.Random(seed)
    host = tuple(rng.sample([*DEVICES, *TRAITS], rng.choice((0, 1, 2, 3, 4, 6))))
    scenarios = (_scenario(rng, by_mark="marks" in host and rng.random() < 0.5) for _ in range(count))
    scenarios = (_vary_service(random.Random(f"{seed} {number}"), scenario) for number, scenario in enumerate(scenarios))
    return host, [_vary_paths(random.Random(f"{seed} {number} paths"), scenario) for number, scenario in enumerate(scenarios)]


def _vary_service(rng: random.Random, scenario: Scenario) -> Scenario:
    """Give some scenarios a hash scheduler, a port range, the director's own address, and reloads."""
    scheduler = rng.choice(HASH_SCHEDULERS) if rng.random() < 0.3 else scenario.scheduler
    last_port = rng.choice(_LAST_PORTS) if not scenario.by_mark and rng.random() < 0.25 else 0
    own_address = rng.random() < (0.5 if scenario.forwarding is Forwarding.FULLNAT else 0.1)
    # A resized range is a new service. Only a scheduler without state continues as that of the firewall mark does.
    resizes = bool(last_port) and scheduler in HASH_SCHEDULERS
    steps = list(scenario.steps)
    reloads = (Action.ADD_SERVICE, Action.RESIZE if resizes else Action.CHANGE_SCHEDULER)
    for reload in rng.choices(reloads, k=rng.choice((0, 0, 1, 2)) if steps else 0):
        steps.insert(at := rng.randint(1, len(steps)), Step(steps[at - 1].client, reload))
    return msgspec.structs.replace(
        scenario, scheduler=scheduler, last_port=last_port, own_address=own_address, steps=tuple(steps)
    )


def _vary_paths(rng: random.Random, scenario: Scenario) -> Scenario:
    """Return the scenario with random IP versions and path MTUs, and with some data packets in an offloaded form."""
    # The table of mh depends on the servers' addresses.
    mixed = scenario.forwarding is Forwarding.FULLNAT and scenario.scheduler != "mh" and rng.random() < 0.6
    forms = [form for form in OFFLOADED if form is not Form.WITHOUT_DF or scenario.protocol is Protocol.UDP]
    steps, share = [], 0.3 if mixed else 0.03  # these steps are slow, and matter most for translation
    for step in scenario.steps:
        # Whether 1500 bytes fit depends on the IP version, so IPVS is no reference for a translated packet of that size.
        replaced = step.act in (Action.SEND, Action.ANSWER) and (rng.random() < share or (mixed and step.form is Form.LARGE))
        steps.append(msgspec.structs.replace(step, form=rng.choice(forms)) if replaced else step)
    narrow = scenario.forwarding is not Forwarding.TUN and rng.random() < 0.5  # IPVS and Relevo fragment tunnels differently
    return msgspec.structs.replace(scenario, steps=tuple(steps), mixed_versions=mixed, narrow_paths=narrow)


def _scenario(rng: random.Random, *, by_mark: bool) -> Scenario:
    protocol = rng.choice((Protocol.TCP, Protocol.TCP, Protocol.UDP))
    scripts = [_client_steps(rng, client, protocol) for client in rng.sample(range(3), rng.randint(1, 3))]
    steps = []
    while scripts := [script for script in scripts if script]:
        steps.append(rng.choice(scripts).pop(0))
    if rng.random() < _IDLE_FRACTION:
        steps.insert(at := rng.randint(1, len(steps)), Step(steps[at - 1].client, Action.SILENCE))
    forwarding, scheduler = rng.choice(list(Forwarding)), rng.choice(("rr", "wrr", "lc", "wlc"))
    return Scenario(rng.choice((4, 6)), protocol, forwarding, scheduler, rng.random() < 0.2, by_mark, tuple(steps))


def _client_steps(rng: random.Random, client: int, protocol: Protocol) -> list[Step]:
    """Return the steps of one client port: a regular exchange, with random losses, duplicates and events added."""
    acts: list[Action] = []
    for _ in range(rng.choice((1, 1, 2))):  # two iterations reuse the port
        data = rng.choices((Action.SEND, Action.ANSWER), k=rng.randint(0, 3))
        acts += (
            (Action.SYN, Action.ACCEPT, Action.SEND, *data, *rng.choice(_CLOSE_SEQUENCES))
            if protocol is Protocol.TCP
            else (Action.SEND, *data)
        )
    acts = [act for act in acts for _ in range(rng.choices((0, 1, 2), (1, 18, 1))[0])]
    for event in rng.choices(_EVENTS, k=rng.choice((0, 0, 1, 2))):
        acts.insert(rng.randint(0, len(acts)), event)
    steps = []
    for act in acts:
        # Only data packets are large, and TCP splits data into segments instead of fragments.
        forms = [Form.TWICE, Form.OPTIONS, Form.MARKED, Form.LAST_HOP, *[Form.LARGE] * (act in (Action.SEND, Action.ANSWER))]
        forms += [Form.FRAGMENTS, Form.LAST_FIRST] * (protocol is Protocol.UDP)
        steps.append(Step(client, act, rng.choice(forms) if act not in _EVENTS and rng.random() < 0.2 else Form.PLAIN))
    return steps
