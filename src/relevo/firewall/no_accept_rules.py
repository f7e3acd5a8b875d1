"""nftables rules that drop packets for the addresses of ``no_accept`` masters (keepalived.conf(5), "no_accept").

The rules are one table of our own, which ``nft`` replaces in one transaction:

    table inet relevo {
      set ip6_held { type ipv6_addr; timeout 30s; elements = { 2001:db8::9 } }
      chain input {
        type filter hook input priority 101; policy accept;
        icmpv6 type { nd-neighbor-solicit, … } accept     keeps neighbour discovery working
        ip6 daddr 2001:db8::9 tcp dport 80 accept         a virtual server of the proxy data plane
        ip6 daddr @ip6_held drop
      }
      chain output { … }
    }

``nft`` takes too long to run before a takeover. The same rules therefore exist for the sets ``ip_added`` and ``ip6_added``, to
which the VRRP process adds each VIP by netlink before it configures the VIP.

Invariant: every element expires, so the rules of a killed daemon soon drop nothing. The VRRP process renews those of its VIPs.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import re
import socket
from collections.abc import Collection
from typing import Final

from relevo.errors import HostError
from relevo.host.network.netlink import NETFILTER, NetlinkSocket
from relevo.host.processes.script_security import DEFAULT_PATH
from relevo.model.configuration import Firewall
from relevo.model.endpoint import ServiceKey
from relevo.wire.firewall import nftables_changes, nftables_marks

TIMEOUT_S: Final = 10.0
ADDED_TIMEOUT_S: Final = 3
"""How long the rules drop the packets of an added VIP unless ``nft`` has run."""
HELD_TIMEOUT_S: Final = 30
"""How long the rules drop the packets of a VIP after its last renewal. This outlasts the replacement of a hung VRRP process."""
_ADDRESSES_PER_TRANSACTION: Final = 32
"""If the table is missing, each change has an error message of its own, and all must fit into the receive buffer."""
_NO_TABLE_ERRORS: Final = (errno.ENOENT, errno.EPROTONOSUPPORT, errno.EOPNOTSUPP)
"""No such table, a kernel without nfnetlink, and a kernel without nftables."""
_NAME: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_/\\.-]{0,30}")
"""Table names that nft accepts and that cannot inject commands."""


def ruleset(
    firewall: Firewall, addresses: Collection[str], proxied: Collection[ServiceKey] = (), absent: Collection[str] = ()
) -> str:
    """Return the input for ``nft -f -`` that drops packets to and from these addresses, except for the ``proxied`` services.

    The ``absent`` addresses are on another node, and are not affected until the VRRP process adds them.
    """
    table = f"table inet {firewall.table}"
    if not addresses:
        return f"{table}\ndelete {table}\n"  # deleting a missing object fails, so it is created first
    removal = [table]  # of everything but the added VIPs
    for hook in ("input", "output"):
        removal += (f"{verb} chain inet {firewall.table} {hook}" for verb in ("add", "flush", "delete"))
    ipv4, ipv6 = (sorted(address for address in addresses if (":" in address) is version6) for version6 in (False, True))
    counter = "counter " if firewall.counters else ""
    sets: list[str] = []
    chains: dict[str, list[str]] = {"input": [], "output": []}
    if ipv6:
        for rules in chains.values():
            rules.append("icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert, nd-router-advert } accept")
    for key in sorted(proxied, key=str):
        family, protocol = "ip6" if key.is_ipv6 else "ip", key.protocol.value.lower()
        address, port = key.endpoint.address, key.endpoint.port
        chains["input"].append(f"{family} daddr {address} {protocol} dport {port} accept")
        chains["output"].append(f"{family} saddr {address} {protocol} sport {port} accept")
    for address in sorted({key.endpoint.address for key in proxied}):  # path MTU discovery of their connections
        too_big = "ip6 daddr {} icmpv6 type packet-too-big" if ":" in address else "ip daddr {} icmp type destination-unreachable"
        chains["input"].append(f"{too_big.format(address)} accept")
    for family, kind, members in (("ip", "ipv4_addr", ipv4), ("ip6", "ipv6_addr", ipv6)):
        if not members:
            continue
        held = f"inet {firewall.table} {family}_held"
        sets += (f"add set {held} {{ type {kind}; timeout {HELD_TIMEOUT_S}s; }}", f"flush set {held}")
        sets += (f"add element {held} {{ {address} }}" for address in members if address not in absent)
        sets.append(f"add set inet {firewall.table} {family}_added {{ type {kind}; timeout {ADDED_TIMEOUT_S}s; }}")
        for name in (f"{family}_held", f"{family}_added"):
            chains["input"].append(f"{family} daddr @{name} {counter}drop")
            chains["output"].append(f"{family} saddr @{name} {counter}drop")
    lines = [*removal, *sets, f"{table} {{"]
    for hook, rules in chains.items():
        lines.append(f"  chain {hook} {{")
        lines.append(f"    type filter hook {hook} priority {firewall.priority}; policy accept;")
        lines += [f"    {rule}" for rule in rules]
        lines.append("  }")
    return "\n".join([*lines, "}", ""])


def installed_handles(sock: NetlinkSocket, firewall: Firewall) -> list[int]:
    """Return the handles of the table and its rules; none if a chain is empty or missing. May raise ``OSError``.

    They also change if a firewall reload replaces the table with a saved copy, which may lack the current VIPs.
    """
    replies = sock.request(nftables_marks.list_inet_tables)
    for chain in ("input", "output"):
        rules = sock.request(nftables_marks.list_inet_rules, firewall.table, chain)
        if not rules:
            return []
        replies += rules
    return list(nftables_marks.read_handles(replies, firewall.table))


async def apply(
    firewall: Firewall, addresses: Collection[str], proxied: Collection[ServiceKey] = (), absent: Collection[str] = ()
) -> str:
    """Replace the rules; return an error message, or an empty string on success."""
    try:
        program = nft_program(firewall)
    except HostError as error:
        return str(error)
    process = await asyncio.create_subprocess_exec(
        program, "-f", "-", stdin=asyncio.subprocess.PIPE, stdout=asyncio.subprocess.DEVNULL, stderr=asyncio.subprocess.PIPE
    )
    try:
        async with asyncio.timeout(TIMEOUT_S):
            _, errors = await process.communicate(ruleset(firewall, addresses, proxied, absent).encode())
    except TimeoutError:
        with contextlib.suppress(ProcessLookupError):
            process.kill()
        return f"nft timed out after {TIMEOUT_S:g} s"
    return errors.decode("utf-8", "replace").strip().partition("\n")[0] if process.returncode else ""


def remove_table(name: str) -> None:
    """Remove the table of a previous daemon, if it exists. This blocks, and raises ``OSError`` on failure."""
    if not _NAME.fullmatch(name):
        return  # no table is installed with such a name
    try:
        with contextlib.closing(NetlinkSocket(NETFILTER)) as sock:
            sock.request(nftables_changes.transaction, [nftables_marks.delete_inet_table(name)])
    except OSError as error:
        if error.errno not in _NO_TABLE_ERRORS:
            raise


def drop_at_once(sock: NetlinkSocket, firewall: Firewall, address: str) -> None:
    """Make the installed rules drop the packets of an address for ``ADDED_TIMEOUT_S``. Raise ``OSError`` on failure."""
    _renew_elements(sock, firewall, "added", [address])


def keep_dropping(sock: NetlinkSocket, firewall: Firewall, addresses: Collection[str]) -> None:
    """Make the installed rules drop the packets of these addresses for ``HELD_TIMEOUT_S``. Raise ``OSError`` on failure."""
    _renew_elements(sock, firewall, "held", addresses)


def _renew_elements(sock: NetlinkSocket, firewall: Firewall, suffix: str, addresses: Collection[str]) -> None:
    listed = list(addresses)
    for start in range(0, len(listed), _ADDRESSES_PER_TRANSACTION):
        changes = []
        for address in listed[start : start + _ADDRESSES_PER_TRANSACTION]:
            prefix, family = ("ip6", socket.AF_INET6) if ":" in address else ("ip", socket.AF_INET)
            changes += nftables_marks.renew_element(firewall.table, f"{prefix}_{suffix}", socket.inet_pton(family, address))
        sock.request(nftables_changes.transaction, changes)


def nft_program(firewall: Firewall) -> str:
    """Return the path of nft. Raise ``HostError`` if it is missing or would reject the table's name."""
    from shutil import which  # imported lazily: shutil loads three compression libraries

    program = which("nft", path=DEFAULT_PATH)
    if program is None:
        raise HostError("nft is not installed: packets for no_accept addresses are not dropped", hint="install nftables")
    if not _NAME.fullmatch(firewall.table):
        raise HostError(f"'{firewall.table}' is not a valid nftables table name", hint="use at most 31 letters and digits")
    return program
