"""Cost per packet of an established flow in the XDP program, with NAT and with IPIP, measured by repeated BPF test runs.

``same`` repeats one flow in a table of 1, 10 000 or 1 000 000 flows. ``round`` visits all flows in scattered order, so that every
packet causes a cache miss. The benchmark also covers 1 000 services of 10 servers and times a weight change.
"""

from __future__ import annotations

import asyncio
import ctypes
import os
import statistics
import time

from bench.measure import print_table, save
from bench.xdp_live_frames import compile_bpf
from relevo.model import Endpoint, Forwarding, Protocol, ServiceKey
from relevo.model.service_table import AddServer, AddService, EditServer, Operation, ServerEntry, ServiceEntry
from relevo.planes.ebpf import syscall
from relevo.planes.ebpf.libbpf import Object
from relevo.planes.ebpf.map_sizes import Sizes
from relevo.planes.ebpf.pins import ROOT, remove_pins
from relevo.planes.ebpf.plane import EbpfPlane
from relevo.planes.ebpf.syscall import Map

PIN = ROOT / "relevo" / "cost"
REPEAT = 1_000_000
ROUNDS = 9
XDP_DROP, XDP_TX = 1, 3
STRIDES = {1: 0, 1000: 389, 10_000: 7919, 1_000_000: 618_033}
"""Stride between flows, by flow count. It is coprime to the count, so every flow is visited before any repeats."""


class Plan(ctypes.LittleEndianStructure):
    """``struct plan`` of xdp_packet_cost.bpf.c."""

    _fields_ = [
        *((name, ctypes.c_uint32) for name in ("flows", "next", "step", "server", "generation")),
        ("frame", ctypes.c_uint8 * 64),
    ]


def services(count: int, servers: int, forwarding: Forwarding = Forwarding.NAT) -> list[Operation]:
    operations: list[Operation] = []
    for number in range(count):
        key = ServiceKey(Protocol.UDP, Endpoint(f"10.1.{number // 200}.{number % 200 + 1}", 53))
        operations.append(AddService(ServiceEntry(key=key, scheduler="rr")))
        for server in range(servers):
            endpoint = Endpoint(f"10.2.{number // 200}.{server + 1}", 5300 + number % 200)
            operations.append(AddServer(key, ServerEntry(endpoint=endpoint, forwarding=forwarding)))
    return operations


def packet() -> bytes:
    from scapy.layers.inet import IP, UDP
    from scapy.layers.l2 import Ether

    headers = (
        Ether(src="02:00:00:00:00:01", dst="02:00:00:00:00:02") / IP(src="10.8.0.0", dst="10.1.0.1") / UDP(sport=1024, dport=53)
    )
    return bytes(headers / (b"x" * 22))


def measure(flows: int, count: int = 1, servers: int = 1, forwarding: Forwarding = Forwarding.NAT) -> dict[str, float]:
    remove_pins(PIN)
    sizes = Sizes(
        connections=max(flows, 1000), services=max(16, count), servers=max(64, 2 * count * servers), server_lists=1 << 16
    )
    plane = EbpfPlane(PIN, sizes, attach=False)
    started = time.perf_counter()
    assert asyncio.run(plane.apply(services(count, servers, forwarding))) == []
    applied = time.perf_counter() - started
    instance, table = plane.open()
    first = table.services[ServiceKey(Protocol.UDP, Endpoint("10.1.0.1", 53))].servers[0]
    bench = Object(compile_bpf("xdp_packet_cost"))
    bench.reuse({name: shared.descriptor for name, shared in instance.maps.items()})  # share the data plane's maps
    bench.load()
    programs = bench.program_descriptors()
    plan = Plan.from_buffer(Map(bench.map_descriptors()["plans"]).mapped())
    frame = packet()
    plan.frame[:] = frame
    plan.server, plan.generation, plan.flows = first.number, first.value.generation, flows
    assert syscall.test_run(programs["cost_fill"], frame, repeat=flows).value == XDP_DROP
    syscall.test_run(programs["cost_neighbour"], frame)

    def run(name: str, step: int, repeat: int = REPEAT) -> syscall.TestRun:
        plan.next, plan.step = 0, step
        return syscall.test_run(programs[name], frame, repeat=repeat)

    assert run("cost_forward", 0, 1).value == XDP_TX
    step = STRIDES[flows]
    values: dict[str, list[int]] = {name: [] for name in ("empty", "restore", "room", "same", "restore round", "round")}
    for _ in range(ROUNDS):
        values["empty"].append(run("cost_empty", 0).duration_ns)
        values["restore"].append(run("cost_restore", 0).duration_ns)
        values["room"].append(run("cost_room", 0).duration_ns)
        values["same"].append(run("cost_forward", 0).duration_ns)
        values["restore round"].append(run("cost_restore", step).duration_ns)
        values["round"].append(run("cost_forward", step).duration_ns)
    result = {name: statistics.median(rounds) for name, rounds in values.items()}
    # A test run reuses its packet, so each run first restores the frame, and that time is subtracted. A tunnelled packet also has
    # its outer header removed again, which costs half of the time to add and remove that headroom.
    decapsulation = (result["room"] - result["restore"]) / 2 if forwarding is Forwarding.TUN else 0.0
    result["one flow"] = result["same"] - result["restore"] - decapsulation
    result["all flows"] = result["round"] - result["restore round"] - decapsulation
    buckets = instance.maps["buckets"]
    result["bytes per flow"] = buckets.max_entries * buckets.value_size / flows
    result["apply s"] = applied
    result["weight ms"] = weight_change(plane, count)
    bench.close()
    asyncio.run(plane.close())
    remove_pins(PIN)
    return result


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


def main() -> None:
    os.sched_setaffinity(0, {1})  # migrating to another CPU would start with cold caches
    rows, results = [], {}
    for flows, count, servers in ((1, 1, 1), (10_000, 1, 1), (1_000_000, 1, 1), (1000, 1, 1), (1000, 1000, 10)):
        translated, tunnelled = (measure(flows, count, servers, method) for method in (Forwarding.NAT, Forwarding.TUN))
        results[f"{flows} flows, {count} x {servers}"] = [translated, tunnelled]
        rows.append(
            [
                f"{flows:,}",
                f"{count:,} x {servers}",
                f"{translated['one flow']:.0f} ns",
                f"{translated['all flows']:.0f} ns",
                f"{tunnelled['one flow']:.0f} ns",
                f"{tunnelled['all flows']:.0f} ns",
                f"{translated['bytes per flow']:.0f}",
                f"{translated['weight ms']:.2f} ms",
            ]
        )
    os.sched_setaffinity(0, {0, 1})
    header = ["flows", "services x servers", "NAT, one flow", "all flows", "IPIP, one flow", "all flows", "bytes per flow"]
    print_table(
        "Cost per packet in the XDP program over an empty program, medians of test runs", rows, [*header, "weight change"]
    )
    save("cost", [], cost=results)


if __name__ == "__main__":
    main()
