"""The ebpf plane: Relevo's own eBPF programs at TC and XDP, for kernels from 6.1 on.

Packets only meet the programs in ``bpf``, where ``balance.h`` is their way. Python writes what the programs read:

    plane            the port of data planes; it holds the rest together
    table            services and servers: entries, server_lists, server_slots, snat_addresses, allocator
    instance         open maps and programs: layout, requests, slots, syscall
    loading          how they come into the kernel and outlive the daemon: sizes, build, objects, libbpf, former, pins
    surroundings     the host: attach, devices, clsact, filters, late, policies, forwarding, local_ports
    synchroniser     other directors: exporter, ring, sync_import
    shield, listings who is let in: prefixes
    connections, trace, drops, reasons    what people ask for

``system`` says what the plane needs here, without loading any of this.
"""

from relevo.planes.ebpf.requirements import unavailable_reason

__all__ = ["unavailable_reason"]
