"""Generates a site and a fault from a seed.

clients 10.7.0.0/16 ── router ── outside ── node ── inside ── servers, and the router again for the replies of DR
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from random import Random
from typing import Final

from tests.deployments.node_faults.faults import FAULTS, HARMLESS, NO_FAULTS, PARTIES, Fault

Combination = tuple[str, str, Fault]
"""A data plane, a forwarding method and a fault."""
COMBINATIONS: Final = [("proxy" if method == "proxy" else "ebpf", method, fault) for fault in FAULTS for method in fault.methods]
IPVS_COMBINATIONS: Final = [("ipvs", method, fault) for plane, method, fault in COMBINATIONS if plane == "ebpf"]
OUTSIDE, INSIDE, CLIENTS, BANNED = 1, 2, 7, 8
"""The numbers of the networks. The clients in ``BANNED`` also connect, but their results do not count."""
UNROUTED: Final = 9
"""A network that the router does not have, so that no reset answers a reply to it."""
NODE, ROUTER, UNUSED = 1, 2, 77
"""The host numbers in the networks."""
WEB_PORT: Final = 9165


@dataclass(frozen=True)
class Scenario:
    seed: int
    plane: str
    method: str
    version: int
    pool: tuple[int, ...]
    """The host numbers of the servers of the first service. The second service has a server of its own, without faults."""
    has_checks: bool
    response_bytes: int
    fault: Fault
    affected: tuple[int, ...]
    from_start: bool
    client_addresses: int = 50
    is_slow: bool = False
    """Whether each service has only one client, which makes one attempt at a time and waits 30 s for it."""

    def __str__(self) -> str:
        where = f" on {len(self.affected)} of {len(self.pool)} servers" * self.is_per_server
        return (
            f"seed {self.seed}: {self.plane} {self.method}, IPv{self.version}, {'with' if self.has_checks else 'no'} checks, "
            f"responses of {self.response_bytes} bytes; {self.fault.name}{where}{' from the start' * self.from_start}; "
            f"client addresses: {self.client_addresses}{', slow' * self.is_slow}"
        )

    @property
    def is_per_server(self) -> bool:
        return self.fault.host in ("server", "switch") or "{server}" in self.fault.apply

    @property
    def services(self) -> dict[str, tuple[int, ...]]:
        """The host numbers of the servers for each VIP."""
        return {self.address(OUTSIDE, 80): self.pool, self.address(OUTSIDE, 81): (21,)}

    def address(self, network: int, host: int) -> str:
        return f"10.{network}.0.{host}" if self.version == 4 else f"fd00:{network}::{host or ''}"

    def addresses(self, host: str, server: int = 0) -> dict[str, object]:
        """Return the values for the commands of a host, and for the commands that concern a server."""
        length, host_length = (24, 32) if self.version == 4 else (64, 128)
        gateway = (OUTSIDE, ROUTER) if host == "node" else (INSIDE, ROUTER if self.method == "DR" else NODE)
        return {
            "ip": "ip" if self.version == 4 else "ip6",
            "forwarding": "ipv4/ip_forward" if self.version == 4 else "ipv6/conf/all/forwarding",
            "length": length,
            "host_length": host_length,
            "clients": f"{self.address(CLIENTS, 0)}/{length}",
            "banned": f"{self.address(BANNED, 0)}/{length}",
            "scanner": self.address(BANNED, 1),
            "forged": self.address(UNROUTED, 1),
            "pool": "10.2.0.8/29" if self.version == 4 else "fd00:2::10/124",
            "vip": next(iter(self.services)),
            "inside": self.address(INSIDE, NODE),
            "router": self.address(INSIDE, ROUTER),
            "unused": self.address(INSIDE, UNUSED),
            "unused_outside": self.address(OUTSIDE, UNUSED),
            "gateway": self.address(*gateway),
            "server": self.address(INSIDE, server),
            "number": server,
        }

    def configuration(self) -> str:
        vips = "\n".join(self.services)
        lines = [
            f"global_defs {{\ndata_plane {self.plane}\nvrrp_version 3\n}}\nweb {{\nlisten 127.0.0.1 {WEB_PORT}\n}}",
            "vrrp_instance V {\ninterface outside\nvirtual_router_id 1\nadvert_int 0.3\naccept",
            f"virtual_ipaddress {{\n{vips}\n}}\n}}",
        ]
        check = "TCP_CHECK {\nconnect_timeout 2\n}\n" * self.has_checks
        for vip, servers in self.services.items():
            lines.append(f"virtual_server {vip} 80 {{\nprotocol TCP\nlb_algo rr\ndelay_loop 2")
            lines.append(f"lb_kind {'DR' if self.method == 'DR' else 'NAT'}")
            lines += [*(f"real_server {self.address(INSIDE, server)} 80 {{\n{check}}}" for server in servers), "}"]
        return "\n".join((*lines, ""))


def generate(seed: int, combinations: Sequence[Combination] = COMBINATIONS) -> Scenario:
    """Consecutive seeds go through all combinations."""
    plane, method, fault = combinations[seed % len(combinations)]
    rng = Random(f"outage {seed}")
    pool = tuple(range(11, 11 + rng.choice((1, 2, 2, 3))))
    return Scenario(
        seed=seed,
        plane=plane,
        method=method,
        version=rng.choice((4, 4, 6)),
        pool=pool,
        has_checks=rng.random() < 0.8,
        response_bytes=rng.choice((100, 20_000)),
        fault=fault,
        affected=pool if rng.random() < 0.7 else (rng.choice(pool),),
        from_start=rng.random() < 0.3 and not fault.needs_daemon,
    )


def generate_outage(seed: int, combinations: Sequence[Combination] = COMBINATIONS) -> Scenario:
    """Return a scenario whose fault stops all clients. An odd seed repeats the previous fault with one client address."""
    harmful = [
        (plane, method, fault)
        for plane, method, fault in combinations
        if fault.name in PARTIES and fault.name not in HARMLESS.get(f"{plane} {method}", ())
    ]
    scenario = generate(seed, [harmful[seed // 2 % len(harmful)]])
    # Only IPv4 has rp_filter.
    version = 4 if "rp_filter" in scenario.fault.name else scenario.version
    return replace(scenario, version=version, affected=scenario.pool, client_addresses=1 if seed % 2 else 50)


def generate_slow_outage(seed: int, combinations: Sequence[Combination] = COMBINATIONS) -> Scenario:
    return replace(generate_outage(2 * seed + 1, combinations), is_slow=True)


def generate_healthy(seed: int, combinations: Sequence[Combination] = COMBINATIONS) -> Scenario:
    """Return a site without a fault. It has many clients, a slow one, or none."""
    planes = sorted({(plane, method) for plane, method, _ in combinations})
    scenario = generate(seed, [(plane, method, event) for plane, method in planes for event in NO_FAULTS])
    addresses = Random(f"healthy {seed}").choice((0, 1, 50))
    return replace(scenario, client_addresses=addresses, is_slow=addresses == 1)
