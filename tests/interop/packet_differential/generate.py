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


def _from(port: int) -> list[str]:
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
        "-P INPUT DROP", "-A INPUT -p {icmp} -j ACCEPT", *(f"-A INPUT {ports} -j ACCEPT" for ports in _from(1000))
    ),
    "forwards for servers only": _rules("-P FORWARD DROP", "-A FORWARD -i inside -j ACCEPT"),
    "bans early": _rules("-t raw -A PREROUTING -s {banned} -j DROP"),
    "bans": _rules("-I INPUT -s {banned} -j DROP"),
    "rejects": _rules("-I INPUT -s {banned} -j REJECT"),
    "marks": _rules(*(f"-t mangle -A PREROUTING {ports} -j MARK --set-mark {MARK}" for ports in _from(MARKED_PORTS))),
    "null route": "ip route add blackhole 10.7.0.66; sysctl -w net.ipv4.conf.all.rp_filter=2",
    "strict rp_filter": "sysctl -w net.ipv4.conf.all.rp_filter=1",
    "strict rp_filter per interface, as on Red Hat": "sysctl -w net.ipv4.conf.outside.rp_filter=1 net.ipv4.conf.lo.rp_filter=1",
    "routes by source": "ip rule add from 10.1.0.240 table 7; ip route add default via 10.1.0.3 table 7",
    "low MTU to servers": "ip link set inside mtu 1400",
    "low client MTU": "ip route change 10.7.0.0/16 via 10.1.0.2 mtu 1300; ip route change fd00:7::/64 via fd00:1::2 mtu 1300",
    "traffic shaping": "tc qdisc add dev inside root tbf rate 10gbit burst 1m latency 1s",
}
"""Optional host settings, as shell commands. User-mode Linux supports all of them."""

Host = tuple[str, ...]
"""Names of ``DEVICES`` and ``TRAITS``."""


class Act(enum.StrEnum):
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


class Step(msgspec.Struct, frozen=True):
    """One step. Clients 0 and 1 are two ports of one address; client 2 is the address that the ban rules match."""

    client: int
    act: Act
    form: Form = Form.PLAIN

    def __str__(self) -> str:
        return f"{self.client}: {self.act}" + ("" if self.form is Form.PLAIN else f", {self.form}")


class Dialogue(msgspec.Struct, frozen=True):
    """A service with two servers, and the steps run against it. IPVS has no FULLNAT, so its NAT serves as the reference."""

    version: int
    protocol: Protocol
    forwarding: Forwarding
    scheduler: str
    persistent: bool
    by_mark: bool
    steps: tuple[Step, ...]

    def __str__(self) -> str:
        more = " persistent" * self.persistent + " by mark" * self.by_mark
        return f"IPv{self.version} {self.protocol} {self.forwarding} {self.scheduler}{more}"


_ENDS: Final = ((Act.FIN, Act.SERVER_FIN, Act.SEND), (Act.SERVER_FIN, Act.FIN, Act.ANSWER), (Act.RESET,), (Act.SERVER_RESET,), ())
_EVENTS: Final = (Act.TOO_BIG, Act.CLOSED, Act.DRAIN, Act.REMOVE, Act.RESTORE)
_SILENT: Final = 0.02
"""Fraction of scenarios with an idle period, which takes seconds."""


def generate(seed: int, count: int) -> tuple[Host, list[Dialogue]]:
    """Return a host setup and ``count`` scenarios. A larger count starts with the same scenarios."""
    lot = random.Random(seed)
    host = tuple(lot.sample([*DEVICES, *TRAITS], lot.choice((0, 1, 2, 3, 4, 6))))
    return host, [_dialogue(lot, by_mark="marks" in host and lot.random() < 0.5) for _ in range(count)]


def _dialogue(lot: random.Random, *, by_mark: bool) -> Dialogue:
    protocol = lot.choice((Protocol.TCP, Protocol.TCP, Protocol.UDP))
    scripts = [_script(lot, client, protocol) for client in lot.sample(range(3), lot.randint(1, 3))]
    steps = []
    while scripts := [script for script in scripts if script]:
        steps.append(lot.choice(scripts).pop(0))
    if lot.random() < _SILENT:
        steps.insert(at := lot.randint(1, len(steps)), Step(steps[at - 1].client, Act.SILENCE))
    forwarding, scheduler = lot.choice(list(Forwarding)), lot.choice(("rr", "wrr", "lc", "wlc"))
    return Dialogue(lot.choice((4, 6)), protocol, forwarding, scheduler, lot.random() < 0.2, by_mark, tuple(steps))


def _script(lot: random.Random, client: int, protocol: Protocol) -> list[Step]:
    """Return the steps of one client port: a regular exchange, with random losses, duplicates and events added."""
    acts: list[Act] = []
    for _ in range(lot.choice((1, 1, 2))):  # two iterations reuse the port
        talk = lot.choices((Act.SEND, Act.ANSWER), k=lot.randint(0, 3))
        acts += (Act.SYN, Act.ACCEPT, Act.SEND, *talk, *lot.choice(_ENDS)) if protocol is Protocol.TCP else (Act.SEND, *talk)
    acts = [act for act in acts for _ in range(lot.choices((0, 1, 2), (1, 18, 1))[0])]
    for event in lot.choices(_EVENTS, k=lot.choice((0, 0, 1, 2))):
        acts.insert(lot.randint(0, len(acts)), event)
    steps = []
    for act in acts:
        # Only data packets are large, and TCP splits data into segments instead of fragments.
        forms = [Form.TWICE, Form.OPTIONS, Form.MARKED, Form.LAST_HOP, *[Form.LARGE] * (act in (Act.SEND, Act.ANSWER))]
        forms += [Form.FRAGMENTS, Form.LAST_FIRST] * (protocol is Protocol.UDP)
        steps.append(Step(client, act, lot.choice(forms) if act not in _EVENTS and lot.random() < 0.2 else Form.PLAIN))
    return steps
