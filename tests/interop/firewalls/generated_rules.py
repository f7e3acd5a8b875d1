"""Random rulesets for nft and for both variants of iptables, over the addresses and ports of ``real_packets``."""

from __future__ import annotations

import re
import subprocess
from collections import defaultdict
from random import Random

from tests.conftest import program

TABLE = "generated"
USER_CHAINS = ("a", "b", "c")
"""A chain jumps only to later ones."""

NFT_CONDITIONS = """
    ip saddr 10.0.0.2; ip saddr != 10.0.0.0/30; ip saddr { 10.0.0.2, 10.1.0.0/24 }; ip saddr 10.0.0.3-10.0.0.9; ip saddr @listed
    ip daddr 10.0.0.1; ip daddr != 10.1.0.2; ip daddr & 0.0.0.1 == 0.0.0.1; ip daddr . th dport { 10.0.0.1 . 80, 10.1.0.2 . 443 }
    ip daddr . th dport { 10.0.0.0/24 . 80-90 }; ip protocol tcp; ip ttl 64; ip ttl < 5; ip frag-off & 0x1fff != 0
    ip6 saddr fd00::2; ip6 daddr != fd01::/64; ip6 daddr { ::/96, fd00::/127 }; ip6 nexthdr udp; meta nfproto ipv6
    tcp dport 80; tcp dport != 80; tcp dport { 22, 443 }; udp dport 53-80; th dport > 100; th sport 20000-20100; th sport != 1-19
    tcp flags syn; tcp flags & (syn | ack) == syn; tcp flags & (fin | syn | rst | ack) != syn; tcp option maxseg size 1-500
    meta l4proto { tcp, icmp }; meta l4proto udp; meta protocol ip; meta mark 1; meta mark != 1; meta length > 50
    iif c0; iifname != "c0"; iifname "s*"; iif lo; iifname { c0, lo }; oif s0; oifname != s0; oifname "c*"
    ct state new; ct state established,related; ct state { established, related }; ct state invalid; ct state != new
    ct state { new, untracked }; ct status dnat; ct status snat; ct status ! dnat; ct status confirmed; ct mark 0
    ct direction reply; meta l4proto tcp ct original proto-dst 80; fib daddr type local; fib daddr type != local
    fib saddr type unicast; limit rate 1000/second; numgen random mod 2 == 0; counter; meta pkttype host
    meta pkttype != multicast; ct helper "ftp"; ct helper != "ftp"
"""
NFT_CONDITIONS_AT_PREROUTING = "fib saddr . iif oif missing; fib saddr . mark . iif oif exists; fib saddr . iif oif != 0"
NFT_ACTIONS = """
    accept; accept; accept; drop; drop; drop; return; counter; meta mark set 1; ct mark set 1; ip dscp set 8; tcp dport set 81
    ip saddr vmap { 10.0.0.2 : accept, 10.0.0.3 : drop }; ct state vmap { established : accept, invalid : drop }
    th dport vmap { 22-79 : drop, 80 : accept, * : return }; meta mark vmap { 0 : drop }; meta mark set th dport map { 80 : 1 }
    notrack; notrack accept; update @seen { ip saddr }
"""
NFT_PRIORITIES = (-300, -150, 0, 10)
NFT_NAT = {
    "prerouting": "th dport 80 meta l4proto tcp redirect to 81; ip daddr 10.0.0.1 dnat ip to 10.1.0.3; accept; drop",
    "postrouting": "masquerade; ip saddr 10.0.0.2 snat ip to 10.1.0.1; accept",
}

IPTABLES_ADDRESSES = {
    4: "-s 10.0.0.2; ! -s 10.0.0.0/30; -d 10.0.0.1; ! -d 10.1.0.0/24; -f; ! -f; "
    "-m iprange --src-range 10.0.0.3-10.0.0.9; -m iprange --src-range 10.0.0.1-10.0.0.2 ! --dst-range 10.1.0.0-10.1.0.9",
    6: "-s fd00::2; ! -s fd00::/127; -d fd00::1; ! -d fd01::/64; "
    "-m iprange ! --src-range fd00::3-fd00::9; -m iprange --dst-range fd00::1-fd00::2",
}
IPTABLES_PROTOCOLS = """
    -p tcp; ! -p udp; -p tcp --dport 80; -p udp ! --dport 53:80; -p tcp --sport 20000:20100; -p tcp --syn; -p tcp ! --syn
    -p tcp --tcp-flags SYN,ACK SYN,ACK; -p tcp -m multiport --dports 22,70:90; -p udp -m multiport ! --dports 53,443
    -p tcp -m multiport --ports 80; -p tcp --tcp-option 2
"""
IPTABLES_MATCHES = """
    -m state --state NEW; -m conntrack --ctstate RELATED,ESTABLISHED; -m conntrack --ctstate INVALID; -m conntrack --ctstate DNAT
    -m conntrack ! --ctstate NEW,UNTRACKED; -m conntrack --ctstate SNAT; -m conntrack --ctorigdstport 80; -m mark --mark 1
    -m addrtype --dst-type LOCAL; -m addrtype ! --src-type LOCAL; -m addrtype --dst-type MULTICAST; -m comment --comment text
    -m limit --limit 1000/second; -m statistic --mode random --probability 0.5; -m pkttype --pkt-type unicast
    -m pkttype ! --pkt-type multicast
"""
IPTABLES_TARGETS = "-j ACCEPT; -j ACCEPT; -j DROP; -j DROP; -j RETURN; -j MARK --set-mark 1; -j NFQUEUE --queue-num 7"
IPTABLES_CHAINS = {
    "raw": ("PREROUTING", "OUTPUT"),
    "mangle": ("PREROUTING", "INPUT", "FORWARD", "OUTPUT", "POSTROUTING"),
    "filter": ("INPUT", "FORWARD", "OUTPUT"),
}


def pick(random: Random, *lists: str) -> str:
    """Return one item of lists whose items are separated by semicolons and line ends."""
    items = (item.strip() for item in re.split("[;\n]", ";".join(lists)))
    return random.choice([item for item in items if item])


def later_chains(chain: str) -> tuple[str, ...]:
    return USER_CHAINS[USER_CHAINS.index(chain) + 1 :] if chain in USER_CHAINS else USER_CHAINS


def nft_ruleset(random: Random) -> str:
    """Return commands for ``nft -f``. Conditions that nft would reject as contradictory do not share a rule."""
    lines = [f"add table inet {TABLE}"]
    lines.append(f"add set inet {TABLE} listed {{ type ipv4_addr; elements = {{ 10.0.0.3, 10.1.0.1 }}; }}")
    lines.append(f"add set inet {TABLE} seen {{ type ipv4_addr; flags dynamic; }}")
    lines += [f"add chain inet {TABLE} {name}" for name in USER_CHAINS]
    chains = dict.fromkeys(USER_CHAINS, "")
    for number in range(random.randint(2, 5)):
        hook = random.choice(("prerouting", "input", "input", "forward", "forward", "output", "postrouting"))
        priority = random.choice(NFT_PRIORITIES) + number
        policy = random.choice(("accept", "accept", "accept", "drop"))
        lines.append(f"add chain inet {TABLE} base{number} {{ type filter hook {hook} priority {priority}; policy {policy}; }}")
        chains[f"base{number}"] = hook
    for chain, hook in chains.items():
        lines += [f"add rule inet {TABLE} {chain} {_nft_rule(random, chain, hook)}" for _ in range(random.randint(0, 4))]
    for hook, actions in NFT_NAT.items():
        if random.random() < 0.15:
            lines.append(f"add chain inet {TABLE} nat_{hook} {{ type nat hook {hook} priority 0; }}")
            lines.append(f"add rule inet {TABLE} nat_{hook} {pick(random, actions)}")
    if random.random() < 0.15:
        hook, device = random.choice((("ingress", "c0"), ("ingress", "s0"), ("egress", "s0")))
        lines.append(f"add table netdev {TABLE}")
        lines.append(f"add chain netdev {TABLE} link {{ type filter hook {hook} device {device} priority 0; }}")
        lines.append(f"add rule netdev {TABLE} link {pick(random, 'ip saddr 10.0.0.2; tcp dport 80; ip6 daddr fd00::1')} drop")
    return "\n".join(lines)


def _nft_rule(random: Random, chain: str, hook: str) -> str:
    conditions = (NFT_CONDITIONS, NFT_CONDITIONS_AT_PREROUTING) if hook == "prerouting" else (NFT_CONDITIONS,)
    while True:
        parts = [pick(random, *conditions) for _ in range(random.choice((0, 1, 1, 1, 2, 2)))]
        if later_chains(chain) and random.random() < 0.3:
            parts.append(f"{random.choice(('jump', 'jump', 'goto'))} {random.choice(later_chains(chain))}")
        else:
            parts.append(pick(random, NFT_ACTIONS, "reject") if hook in ("input", "forward") else pick(random, NFT_ACTIONS))
        if not _is_contradictory(parts):
            return " ".join(parts)


def _is_contradictory(parts: list[str]) -> bool:
    """Only one part may name a transport protocol, and all must suit one IP version."""
    text = " ".join(parts)
    if re.search("ip |protocol ip", text) and re.search("ip6 |ipv6", text):
        return True
    return sum(bool(re.search("tcp|udp", part)) for part in parts) > 1


def iptables_ruleset(random: Random, version: int) -> str:
    """Return the input of ``iptables-restore``."""
    lines = []
    for table, built_in in IPTABLES_CHAINS.items():
        lines.append(f"*{table}")
        lines += [f":{chain} {'DROP' if random.random() < 0.1 else 'ACCEPT'} [0:0]" for chain in built_in]
        lines += [f":{chain} - [0:0]" for chain in USER_CHAINS]
        for chain in (*built_in, *USER_CHAINS):
            count = random.randint(0, 4 if table == "filter" else 1)
            lines += [f"-A {chain} {_iptables_rule(random, version, table, chain)}" for _ in range(count)]
        lines.append("COMMIT")
    return "\n".join((*lines, ""))


def _iptables_rule(random: Random, version: int, table: str, chain: str) -> str:
    interfaces = defaultdict(lambda: "-i c0; ! -i c+; -i lo; -o s0; ! -o s0")
    interfaces.update(dict.fromkeys(("PREROUTING", "INPUT"), "-i c0; ! -i c+; -i lo"))
    interfaces.update(dict.fromkeys(("OUTPUT", "POSTROUTING"), "-o s0; ! -o s0"))
    groups = (IPTABLES_ADDRESSES[version], interfaces[chain], IPTABLES_PROTOCOLS, IPTABLES_MATCHES)
    parts = [pick(random, group) for group in groups if random.random() < 0.4]
    if later_chains(chain) and random.random() < 0.3:
        return " ".join((*parts, random.choice(("-j", "-j", "-g")), random.choice(later_chains(chain))))
    special = {"raw": "-j NOTRACK; -j CT --notrack", "mangle": "-j CONNMARK --set-mark 1", "filter": "-j REJECT"}
    return " ".join((*parts, pick(random, IPTABLES_TARGETS, special[table])))


def load(kind: str, version: int, random: Random) -> str:
    """Load a new ruleset with ``nft``, ``iptables-nft`` or ``iptables-legacy``, and return its text."""
    if kind == "nft":
        text, command = nft_ruleset(random), [program("nft"), "-f", "-"]
    else:
        name = kind.replace("iptables", "ip6tables") if version == 6 else kind
        text, command = iptables_ruleset(random, version), [program(f"{name}-restore"), "--wait"]
    loaded = subprocess.run(command, input=text, capture_output=True, text=True, check=False)
    assert loaded.returncode == 0, f"{loaded.stderr}\n{text}"
    return text
