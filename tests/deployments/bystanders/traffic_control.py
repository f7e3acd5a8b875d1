"""Another user of tc on the interface of each node. With keepalived, it can be installed at any time, and sees every packet."""

from __future__ import annotations

import os
import re
import socket
import struct
from collections.abc import Sequence
from typing import Final, Protocol

from relevo.planes.ebpf import syscall
from tests.deployments.machine import Machine
from tests.deployments.rules import Harm
from tests.deployments.site import DeploymentSite

INTERFACE: Final = "eth0"
POLICER: Final = "protocol ip priority 1 u32 match u32 0 0 action police rate 1gbit burst 1m drop"
"""It accepts all traffic of a site, which ends the classification before any later filter."""
TCX_HOOKS: Final = {"ingress": 46, "egress": 47}
BPF_MAP_TYPE_ARRAY: Final = 2


class Form(Protocol):
    """A way to use tc. Its methods raise ``AssertionError`` or ``OSError`` if the kernel rejects a change."""

    name: str

    def install(self, machine: Machine) -> None: ...

    def remove(self, machine: Machine) -> None: ...

    def is_installed(self, machine: Machine) -> bool: ...

    def count_packets(self, machine: Machine) -> dict[str, int]:
        """Return the number of packets that each of its hooks has seen."""


class Qdisc:
    def __init__(self, name: str, kind: str, policed: Sequence[str] = ()) -> None:
        self.name = name
        self._kind = kind
        self._policed = policed

    def install(self, machine: Machine) -> None:
        filters = [f"tc filter add dev {INTERFACE} {hook} {POLICER}" for hook in self._policed]
        machine.shell("\n".join((f"tc qdisc add dev {INTERFACE} {self._kind}", *filters)))

    def remove(self, machine: Machine) -> None:
        machine.host.run("tc", "qdisc", "del", "dev", INTERFACE, self._kind)

    def is_installed(self, machine: Machine) -> bool:
        return f"qdisc {self._kind} " in machine.host.run("tc", "qdisc", "show", "dev", INTERFACE)

    def count_packets(self, machine: Machine) -> dict[str, int]:
        counts = {}
        for hook in self._policed:
            listing = machine.host.run("tc", "-s", "filter", "show", "dev", INTERFACE, hook, "priority", "1")
            counts[hook] = sum(map(int, re.findall(r"Sent \d+ bytes (\d+) pkt", listing)))
        return counts


class TcxProgram:
    """Counts each packet and accepts it, which ends the chain, as the programs of a CNI plugin do. It needs Linux 6.6."""

    name = "a tcx program"

    def __init__(self) -> None:
        self._links: list[int] = []
        self._counters: dict[str, syscall.Map] = {}

    def install(self, machine: Machine) -> None:
        from tests.ebpf.rig import load_classifier  # it imports the whole data plane, which is slow in a user-mode kernel

        for hook, attach_type in TCX_HOOKS.items():
            self._counters[hook] = syscall.Map.create(BPF_MAP_TYPE_ARRAY, key_size=4, value_size=8, max_entries=1)
            program = load_classifier(_counting_program(self._counters[hook]))
            with machine.host.inside():
                self._links.append(syscall.link_create(program, socket.if_nametoindex(INTERFACE), attach_type))
            os.close(program)

    def remove(self, machine: Machine) -> None:
        while self._links:
            os.close(self._links.pop())

    def is_installed(self, machine: Machine) -> bool:
        return bool(self._links)  # the counters show whether the links are still attached

    def count_packets(self, machine: Machine) -> dict[str, int]:
        return {hook: struct.unpack("Q", counter.lookup(bytes(4)))[0] for hook, counter in self._counters.items()}


def _counting_program(counter: syscall.Map) -> bytes:
    instructions = (
        (0x18, 0x21, 0, counter.descriptor),  # r1 = the address of the map's value; this instruction has two halves
        (0x00, 0x00, 0, 0),
        (0xB7, 0x02, 0, 1),  # r2 = 1
        (0xDB, 0x21, 0, 0),  # lock *(u64 *)r1 += r2
        (0xB7, 0x00, 0, 0),  # r0 = TC_ACT_OK
        (0x95, 0x00, 0, 0),  # exit
    )
    return b"".join(struct.pack("<BBhi", *instruction) for instruction in instructions)


def forms() -> dict[str, Form]:
    """Return new instances of the forms that the running kernel supports."""
    supported: dict[str, Form] = {
        "ingress": Qdisc("an ingress qdisc", "ingress", ["ingress"]),
        "policer": Qdisc("a clsact qdisc with policers", "clsact", ["ingress", "egress"]),
        "clsact": Qdisc("an empty clsact qdisc", "clsact"),
    }
    if tuple(map(int, re.findall(r"\d+", os.uname().release)[:2])) >= (6, 6):
        supported["tcx"] = TcxProgram()
    return supported


class TcUser:
    """A program of the node, which starts before the daemon at every boot. ``form`` is a key of ``forms``, or empty."""

    def __init__(self, machine: Machine, form: str) -> None:
        self.name = f"the user of tc on {machine.name}"
        self.form = form
        self._machine = machine
        self._harms: list[Harm] = []
        machine.programs.append(self)
        self.start()

    def start(self) -> None:
        self._installed: Form | None = None
        self._counts: dict[str, int] = {}
        if not self.form:
            return
        form = forms()[self.form]
        try:
            form.install(self._machine)
        except (AssertionError, OSError) as error:
            self._harms.append(Harm(f"{form.name} cannot be installed: {error}"))
        else:
            self._installed = form

    def kill(self) -> None:
        if self._installed and self._installed.is_installed(self._machine):
            self._installed.remove(self._machine)
        self._installed = None

    def change_to(self, form: str) -> None:
        self.kill()
        self.form = form
        self.start()

    def begin(self) -> None:
        self._read_idle_hooks()

    def examine(self) -> list[Harm]:
        """Every step lasts for seconds, so each hook must have seen adverts or ARP, and the clients or health checks."""
        harms, self._harms = self._harms, []
        if self._installed is None:
            return harms
        if not self._installed.is_installed(self._machine):
            return [*harms, Harm(f"{self._installed.name} was removed")]
        return harms + [Harm(f"{self._installed.name} has seen no {hook} packet") for hook in self._read_idle_hooks()]

    def _read_idle_hooks(self) -> list[str]:
        """Return the hooks that have seen no packet since the last call."""
        if self._installed is None:
            return []
        earlier, self._counts = self._counts, self._installed.count_packets(self._machine)
        return [hook for hook, count in self._counts.items() if count <= earlier.get(hook, 0)]


def _add_users(site: DeploymentSite, form: str) -> None:
    site.bystanders += (TcUser(node.machine, form) for node in site.nodes)


def tc_ingress(site: DeploymentSite) -> None:
    _add_users(site, "ingress")


def tc_policer(site: DeploymentSite) -> None:
    _add_users(site, "policer")


def tc_clsact(site: DeploymentSite) -> None:
    _add_users(site, "clsact")


def tc_tcx(site: DeploymentSite) -> None:
    _add_users(site, "tcx")
