"""The ebpf data plane: Relevo's own eBPF programs at TC and XDP, for Linux 6.1 and later.

Packets are processed by the programs in ``bpf``; start reading at ``balance.h``. The Python modules fill their maps:

    plane              implements the data plane interface with the modules below
    table              services and servers: map_entries, server_lists, server_slots, service_index, replace_service
    loader/            loading, pinning, upgrades and resizing; ``loaded_instance`` has the open maps and programs
    layout, control_calls, shared_arrays, ring_buffer, syscall     access to the maps and programs
    host_integration   host setup: attach, select_interfaces, netfilter, loopback_sysctls, fullnat_sources
    sync/              connection sync
    flood_protection, access_lists     SYN challenge, per-source limits, deny and allow lists
    connections, drop_counters         listings and statistics

``requirements`` checks whether this host supports the data plane, without importing the rest.
"""

from relevo.planes.ebpf.requirements import unavailable_reason

__all__ = ["unavailable_reason"]
