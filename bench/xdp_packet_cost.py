"""Time per packet in the XDP program, with NAT and with IPIP, measured by repeated BPF test runs.

The benchmark opens 1, 10 000 or 1 000 000 TCP connections, and then visits them in scattered order. It also covers 1 000 services
of 10 servers and times a weight change. ``--against DIRECTORY`` alternates with the program of another build.
``--loads NUMBER`` repeats each case with newly loaded programs, for more rounds.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import ctypes
import itertools
import os
import statistics
import struct
import time
from collections.abc import Mapping
from functools import cache
from pathlib import Path

from bench.measure import print_table, save
from bench.xdp_live_frames import compile_bpf
from relevo.model import Endpoint, Forwarding, Protocol, ServiceKey
from relevo.model.service_table import AddServer, AddService, EditServer, Operation, ServerEntry, ServiceEntry
from relevo.planes.ebpf import syscall
from relevo.planes.ebpf.layout import packed
from relevo.planes.ebpf.loader.libbpf import Object, read_object
from relevo.planes.ebpf.loader.load_or_adopt import load
from relevo.planes.ebpf.loader.loaded_instance import Instance
from relevo.planes.ebpf.loader.map_sizes import Sizes
from relevo.planes.ebpf.loader.pins import remove_pins
from relevo.planes.ebpf.plane import EbpfPlane
from relevo.planes.ebpf.syscall import Map
from relevo.planes.registry import BPF_FILE_SYSTEM

PIN = BPF_FILE_SYSTEM / "relevo" / f"cost-{os.getpid()}"
REPEAT = 100_000
ROUNDS = 21
BATCH = 1000
"""Connections that are opened at a time."""
KINDS = ("established", "reopened", "SYN", "first ACK")
XDP_TX = 3
LOOPBACK = 1
"""The interface on which the packets of a test run arrive."""
MAC = bytes.fromhex("020000000002")
STRIDES = {1: 0, 1000: 389, 10_000: 7919, 1_000_000: 618_033}
"""Stride between flows, by flow count. It is coprime to the count, so every flow is visited before any repeats."""

Rounds = dict[str, list[list[float]]]
"""For each kind of packet and each round, the nanoseconds per packet of each instance."""


class Plan(ctypes.LittleEndianStructure):
    """``struct plan`` of xdp_packet_cost.bpf.c."""

    _fields_ = [("frame", ctypes.c_uint8 * 64), *((name, ctypes.c_uint32) for name in ("flows", "next", "step"))]


class Feeder:
    """Runs XDP programs on the segments of many flows."""

    def __init__(self) -> None:
        with contextlib.closing(Object(compile_bpf("xdp_packet_cost"))) as feeder:
            feeder.load()
            self._programs, maps = feeder.program_descriptors(), feeder.map_descriptors()
        self._measured = Map(maps["measured"])
        self.plan = Plan.from_buffer(Map(maps["plans"]).mapped())

    def run(self, program: int, flags: str, first: int, repeat: int) -> float:
        """Return the nanoseconds of CPU time per packet, from flow ``first`` on."""
        self._measured.update(bytes(4), program.to_bytes(4, "little"))
        self.plan.frame[:], self.plan.next = segment(flags), first
        started = time.thread_time_ns()
        result = syscall.test_run(self._programs["cost_feed"], segment(flags), repeat=repeat)
        assert result.value == XDP_TX
        # The kernel's figure includes preemption, and the CPU time includes the system call.
        return min(result.duration_ns, (time.thread_time_ns() - started) / repeat)

    def round(self, programs: list[int], flags: str, first: int, repeat: int, number: int) -> list[float]:
        """Return the result of ``run`` for each program. Their order alternates with the round's ``number``."""
        times = {program: self.run(program, flags, first, repeat) for program in (programs[::-1] if number % 2 else programs)}
        return [times[program] for program in programs]

    def overhead(self, forwarding: Forwarding) -> float:
        """Return the feeder's own time. Removing an outer header takes half of the time to add and remove it."""
        names = ("cost_empty", "cost_room") if forwarding is Forwarding.TUN else ("cost_empty",)
        return statistics.mean(self.run(self._programs[name], "A", 0, REPEAT) for name in names)


def services(count: int, servers: int, forwarding: Forwarding = Forwarding.NAT) -> list[Operation]:
    operations: list[Operation] = []
    for number in range(count):
        key = ServiceKey(Protocol.TCP, Endpoint(f"10.1.{number // 200}.{number % 200 + 1}", 80))
        operations.append(AddService(ServiceEntry(key=key, scheduler="fo")))
        for server in range(servers):
            endpoint = Endpoint(f"10.2.{number // 200}.{server + 1}", 8000 + number % 200)
            operations.append(AddServer(key, ServerEntry(endpoint=endpoint, forwarding=forwarding, weight=servers - server)))
    return operations


@cache
def segment(flags: str) -> bytes:
    from scapy.layers.inet import IP, TCP

    return MAC + bytes(6) + b"\x08\0" + bytes(IP(src="10.8.0.0", dst="10.1.0.1") / TCP(dport=80, flags=flags) / bytes(10))


def add_neighbour(maps: Mapping[str, Map], now: int) -> None:
    """Write the first server into every entry of ``neighbours``, because no TC program resolves it in this benchmark."""
    lifetime = 1 << 30
    entry = struct.pack("<16s16xIII4sH", packed("10.2.0.1"), LOOPBACK, (now + lifetime) % 2**32, lifetime, MAC[2:], 1500)
    for index in range(maps["neighbours"].max_entries):
        maps["neighbours"].update(index.to_bytes(4, "little"), entry)
    maps["devices"].update(LOOPBACK.to_bytes(4, "little"), b"\0" + MAC[3:])


def load_other(directory: Path, instance: Instance, sizes: Sizes, stack: contextlib.ExitStack) -> Instance:
    """Load another build's programs with the services of ``instance``. Its own connection table grows in the same steps."""
    objects = {name: read_object(directory / f"{name}.bpf.o") for name in ("control", "xdp")}
    loaded = load(
        objects, sizes, {name: instance.maps[name] for name in ("service_index", "services", "servers", "server_lists")}
    )
    maps = {name: Map(descriptor) for name, descriptor in loaded.maps.items()}
    maps["settings"].update(bytes(4), bytes(instance.settings))
    if "untranslated" in maps:  # without these flags, each new NAT connection would need another lookup
        maps["untranslated"].update(bytes(4), instance.maps["untranslated"].lookup(bytes(4)) or b"")
    (PIN / "other").mkdir()
    other = stack.enter_context(contextlib.closing(Instance(PIN / "other", "", maps, loaded.programs, adopted=False)))
    other.connection_table.set_limit(sizes.buckets())
    return other


def grow_table(instance: Instance) -> None:
    """Do what the daemon does between two batches: grow the table if it is crowded, and then sweep it."""
    buckets = instance.connection_table.bucket_count
    instance.connection_table.make_room()
    if instance.connection_table.bucket_count != buckets:
        instance.sweep()


def time_packets(feeder: Feeder, instances: list[Instance], flows: int, method: Forwarding) -> Rounds:
    programs = [instance.programs["relevo_xdp"] for instance in instances]
    rounds: Rounds = {kind: [] for kind in KINDS}
    feeder.plan.flows, feeder.plan.step = flows, 1
    batch = min(flows, max(BATCH, flows // 50))
    for number, first in enumerate(range(0, flows, batch)):
        for instance in instances:
            grow_table(instance)
        for kind, flags in (("SYN", "S"), ("first ACK", "A")):
            rounds[kind].append(feeder.round(programs, flags, first, batch, number))
    overheads = []
    for kind in ("established", "reopened") if len(instances[0].connection_table.segments) > 1 else ("established",):
        feeder.plan.step = STRIDES[flows]
        if kind == "reopened":  # no entry is then left in the bucket that it had in a smaller table
            for program, flags in itertools.product(programs, "RSA"):
                feeder.run(program, flags, 0, flows)
        for number in range(ROUNDS):
            first = number * REPEAT * STRIDES[flows] % flows
            rounds[kind].append(feeder.round(programs, "A", first, REPEAT, number))
            overheads.append(feeder.overhead(method))
    overhead = statistics.median(overheads)
    return {kind: [[ns - overhead for ns in times] for times in each] for kind, each in rounds.items() if len(each) > 1}


def weight_change(plane: EbpfPlane, count: int) -> float:
    """Return the milliseconds until a new weight is visible to the programs: the maximum over up to 100 services."""
    _, table = plane.open()
    worst = 0.0
    for key, service in list(table.services.items())[: min(count, 100)]:
        server = service.servers[0]
        heavier = ServerEntry(endpoint=server.entry.endpoint, weight=server.entry.weight + 1)
        started = time.perf_counter()
        asyncio.run(plane.apply([EditServer(key, heavier)]))
        assert server.value.weight == heavier.weight
        worst = max(worst, time.perf_counter() - started)
    return worst * 1000


def measure(
    feeder: Feeder, flows: int, count: int, servers: int, method: Forwarding, against: Path | None
) -> tuple[Rounds, float]:
    """Load the programs with ``count`` services. Return their rounds, and the milliseconds of a weight change."""
    sizes = Sizes(connections=max(flows, 1000), services=count, servers=2 * count * servers)
    plane = EbpfPlane(PIN, sizes, attach=False)
    with contextlib.ExitStack() as stack:
        stack.callback(remove_pins, PIN)
        stack.callback(asyncio.run, plane.remove())
        assert asyncio.run(plane.apply(services(count, servers, method))) == []
        instance, _ = plane.open()
        instances = [instance, load_other(against, instance, sizes, stack)] if against else [instance]
        for each in instances:
            add_neighbour(each.maps, instance.jiffies())
        return time_packets(feeder, instances, flows, method), weight_change(plane, count)


def main(against: Path | None = None, loads: int = 1) -> None:
    cpus = os.sched_getaffinity(0)
    os.sched_setaffinity(0, {max(cpus)})  # migrating to another CPU would start with cold caches
    feeder, rows, results = Feeder(), [], {}
    for flows, count, servers in ((1, 1, 1), (10_000, 1, 1), (1_000_000, 1, 1), (1000, 1000, 10)):
        for method in (Forwarding.NAT, Forwarding.TUN):
            parts, weight_times = zip(
                *(measure(feeder, flows, count, servers, method, against) for _ in range(loads)), strict=True
            )
            rounds = {kind: [times for part in parts for times in part[kind]] for kind in parts[0]}
            weight_ms = max(weight_times)
            times = {kind: medians(each) for kind, each in rounds.items()}
            results[f"{flows} flows, {count} x {servers}, {method}"] = {**times, "weight ms": [weight_ms]}
            cells = [formatted(rounds[kind]) if kind in rounds else "" for kind in KINDS]
            rows.append([f"{flows:,}", f"{count:,} x {servers}", str(method), *cells, f"{weight_ms:.2f} ms"])
    os.sched_setaffinity(0, cpus)
    header = ["connections", "services x servers", "method", *KINDS, "weight change"]
    print_table("Time per packet in the XDP program over an empty program, medians of test runs", rows, header)
    save("cost", [], cost=results)


def medians(rounds: list[list[float]]) -> list[float]:
    return [statistics.median(times) for times in zip(*rounds, strict=True)]


def formatted(rounds: list[list[float]]) -> str:
    """Return the median times. With another build, add the median of the rounds' ratios, and their 10th and 90th percentiles."""
    times = " / ".join(f"{ns:.0f} ns" for ns in medians(rounds))
    if len(rounds[0]) == 1:
        return times
    deciles = statistics.quantiles([own / other for own, other in rounds], n=10, method="inclusive")
    return f"{times}: {deciles[4]:.2f} ({deciles[0]:.2f} to {deciles[8]:.2f})"


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--against", type=Path, help="the directory with the eBPF objects of another build")
    parser.add_argument("--loads", type=int, default=1, help="how often each case is repeated with newly loaded programs")
    arguments = parser.parse_args()
    main(arguments.against, arguments.loads)
