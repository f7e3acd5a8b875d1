"""Replaces the maps of services and servers with larger ones, while packets flow.

The kernel cannot resize a map, and a program refers to its maps permanently. The programs are therefore loaded again, with larger
maps where needed. They share all other maps with the running programs, including the connection table. Every entry keeps its
index, so connections still find their servers.

    ``stage``    creates the maps and loads the programs; this takes seconds, during which the table may still change
    ``switch``   copies the entries and replaces the attached programs; the table must not change meanwhile

``stage`` runs in a child of the supervisor, because the balancer's sandbox does not allow the files that libbpf needs. After
``switch``, the instance has the same ``Map`` objects and descriptor numbers, which refer to the new maps and programs.
"""

from __future__ import annotations

import contextlib
import ctypes
import os
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final

from relevo.planes.ebpf import netfilter, syscall
from relevo.planes.ebpf.control_calls import AdjustRequest
from relevo.planes.ebpf.layout import ServerValue
from relevo.planes.ebpf.loader import load_or_adopt
from relevo.planes.ebpf.loader.libbpf import read_objects
from relevo.planes.ebpf.loader.load_or_adopt import STAGING
from relevo.planes.ebpf.loader.loaded_instance import LINKS, Instance
from relevo.planes.ebpf.loader.map_sizes import Sizes
from relevo.planes.ebpf.loader.pins import chown_pins, remove_pins
from relevo.planes.ebpf.server_lists import GRACE_PERIOD_S
from relevo.planes.ebpf.syscall import Map

CHUNK: Final = 1 << 16
"""Entries that are copied at a time. This is a whole number of pages for every value size."""
COUNTERS: Final = ("active", "inactive", "templates")
"""The fields of a server that must stay exact, because schedulers and thresholds depend on them."""


def stage(path: Path, sizes: Sizes, owner: tuple[int, int]) -> None:
    """Pin larger maps and their programs for the instance at ``path``, which ``owner`` uses. ``PlaneError`` or ``OSError``."""
    objects, staging = read_objects(), path / STAGING
    build = load_or_adopt.build_directory(objects)
    if not (path / build / netfilter.PROGRAM).exists():  # the kernel does not support it
        del objects["netfilter"]
    remove_pins(staging)
    with contextlib.ExitStack() as stack:
        entries = sizes.resizable_entries()
        maps = _open_maps(path / "maps", stack)
        reused = {name: opened for name, opened in maps.items() if opened.max_entries >= entries.get(name, 0)}
        loaded = stack.enter_context(contextlib.closing(load_or_adopt.load(objects, sizes, reused, required=objects)))
        staging.mkdir()
        load_or_adopt.pin_all(loaded.maps, staging / "maps")
        load_or_adopt.pin_all(loaded.programs, staging / build)
    chown_pins(staging, *owner)


def switch(instance: Instance, reattach: Callable[[], None]) -> None:
    """Put the staged maps and programs into use. ``reattach`` replaces the programs at hooks that have no updatable link."""
    staging = instance.path / STAGING
    with contextlib.ExitStack() as stack:
        stack.callback(remove_pins, staging)
        larger = _open_maps(staging / "maps", stack)
        (build,) = staging.glob("programs-*")
        programs = {name: stack.enter_context(syscall.opened(build / name)) for name in instance.programs}
        for name in larger.keys() - {"servers"}:
            _copy(instance.maps[name], larger[name])
        if "servers" in larger:  # last, because its counters change with every connection
            servers = stack.enter_context(instance.maps["servers"].mapped())
            copied = bytes(servers)
            with larger["servers"].mapped(instance.maps["servers"].max_entries) as memory:
                memory[:] = copied
        _commit(instance, build, larger, programs)
        try:
            reattach()
        finally:
            if "servers" in larger:
                time.sleep(GRACE_PERIOD_S)  # the previous programs finish their last packets
                _adjust_counters(instance, copied, bytes(servers))


def _open_maps(directory: Path, stack: contextlib.ExitStack) -> dict[str, Map]:
    return {file.name: stack.enter_context(contextlib.closing(Map.open(str(file)))) for file in directory.iterdir()}


def _commit(instance: Instance, build: Path, larger: Mapping[str, Map], programs: Mapping[str, int]) -> None:
    """Move the staged pins into place, and update the instance's descriptors and links. ``build`` has the programs' pins."""
    # The programs' pins are absent while the maps' pins change. A daemon that starts after a crash at this point therefore loads
    # its own programs, and does not adopt programs that use other maps.
    remove_pins(instance.path / build.name)
    for name, opened in larger.items():
        (build.parent / "maps" / name).rename(instance.path / "maps" / name)
        instance.maps[name].redirect(opened)
    build.rename(instance.path / build.name)
    for name, descriptor in programs.items():
        os.dup2(descriptor, instance.programs[name], inheritable=False)
    load_or_adopt.update_links(instance.path / LINKS, instance.programs)


def _adjust_counters(instance: Instance, copied: bytes, final: bytes) -> None:
    """Apply the changes that the previous programs made to the servers' counters after these were copied."""
    size = ctypes.sizeof(ServerValue)
    for begin in range(0, len(copied) - size + 1, size):
        if copied[begin : begin + size] != final[begin : begin + size]:
            before, after = ServerValue.from_buffer_copy(copied, begin), ServerValue.from_buffer_copy(final, begin)
            differences = {name: getattr(after, name) - getattr(before, name) for name in COUNTERS}
            instance.adjust_counters(AdjustRequest(server=begin // size, **differences))


def _copy(source: Map, target: Map) -> None:
    """Copy all entries to a larger map."""
    if not source.is_mappable:
        for keys, values in source.batches(CHUNK):
            target.update_many(keys, values, len(keys) // source.key_size)
        return
    for first in range(0, source.max_entries, CHUNK):
        count = min(CHUNK, source.max_entries - first)
        with source.mapped(count, first) as old, target.mapped(count, first) as new:
            new[:] = old
