"""Creates an instance, or adopts the one that a previous daemon left.

An instance's directory in the BPF file system contains:

    maps/               services, connections and all other state; they persist, so that connections survive a restart
    segments/           the parts that were added to the connection table (``connection_table.py``)
    programs-4f1c…/     the programs, named by the fingerprint of their build
    links/              the links that attach them to interfaces (``attach.py``) and to netfilter (``netfilter.py``)
    staging/            larger maps and their programs, until they are in use (``resize_maps.py``)

After an upgrade, the daemon finds the maps and programs of another release there. It loads its own programs, and swaps them into
the existing links, so that no interface is ever without a program. Maps of another layout are replaced, which ends their
connections. A change of the layout therefore needs a conversion of the current release's maps.
"""

from __future__ import annotations

import contextlib
import ctypes
import hashlib
import os
import secrets
import time
from collections.abc import Collection, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final, NamedTuple

from relevo.errors import PlaneError
from relevo.model.port_ranges import DEFAULT_EPHEMERAL_PORTS
from relevo.planes.ebpf import fullnat_sources, netfilter, syscall
from relevo.planes.ebpf.connection_table import SEGMENTS
from relevo.planes.ebpf.layout import LAYOUT_VERSION, Settings
from relevo.planes.ebpf.loader.libbpf import Object, read_object, read_objects
from relevo.planes.ebpf.loader.loaded_instance import LINKS, Instance
from relevo.planes.ebpf.loader.map_sizes import Sizes
from relevo.planes.ebpf.loader.pins import ensure_bpf_fs, remove_pins
from relevo.planes.ebpf.object_paths import REQUIRED, object_file
from relevo.planes.ebpf.syscall import Map
from relevo.planes.registry import BPF_FILE_SYSTEM

STAGING: Final = "staging"
LOADING_THREADS: Final = 2
"""Each verifier that runs needs memory, and the TC program alone takes more than a third of the time."""
CLOCK_MONOTONIC_COARSE: Final = 6
"""The clock that advances once per jiffy. The module ``time`` has no constant for it."""
REPLIES_PER_SECOND: Final = 1000
"""Limit per CPU. Linux has the same limit for its ICMP messages (icmp_msgs_per_sec)."""
TRIAL_SIZES: Final = Sizes(connections=64, services=1, servers=2, server_lists=2, snat_addresses=1)


def open_instance(path: Path, sizes: Sizes) -> Instance:
    """Adopt the instance at ``path``, or create it. Raise ``PlaneError`` or ``OSError`` on failure."""
    objects = read_objects()
    build = build_directory(objects)
    ensure_bpf_fs(path.parent.parent)
    path.mkdir(parents=True, exist_ok=True, mode=0o700)  # access to a map allows redirecting connections
    remove_pins(path / STAGING)  # a previous daemon may have stopped during a resize
    was_pinned = (path / "maps").exists()
    maps = _pinned_maps(path / "maps")
    adopted = bool(maps)
    # Loading takes over a second, so pinned programs of the same build are reused.
    programs = _pinned_programs(path / build) if adopted else {}
    if not programs:
        if adopted:  # the programs must be loaded with the sizes of the adopted maps
            sizes = sizes.of_maps(maps)
        _load_and_pin(objects, path / "maps", path / build, sizes, maps)
        for pinned in maps.values():
            pinned.close()
        maps, programs = _opened_maps(path / "maps"), _pinned_programs(path / build)
        netfilter.replace_program(path / LINKS, programs.get(netfilter.PROGRAM))  # before TC, which sends packets to it
    instance = Instance(path, build, maps, programs, adopted, has_replaced_maps=was_pinned and not adopted)
    if not adopted:
        _initialise(instance)
    instance.connection_table.set_limit(sizes.buckets())
    # The daemon can be killed at any line above, and pins remain. The next daemon adopts only maps with a known version, so
    # writing it last makes that daemon discard a half-initialised instance.
    instance.settings.version = LAYOUT_VERSION
    update_links(path / LINKS, programs)
    for directory in path.glob("programs-*"):
        if directory.name != build:
            remove_pins(directory)
    return instance


def try_load() -> float:
    """Load every program without attaching it; return the seconds it took. ``PlaneError`` with the end of the verifier's log."""
    path = BPF_FILE_SYSTEM / "relevo" / f"trial-{os.getpid()}"
    started = time.monotonic()
    try:
        open_instance(path, TRIAL_SIZES).close()
    finally:
        remove_pins(path)
    return time.monotonic() - started


def try_load_netfilter() -> None:
    """Load the netfilter program, without which an instance bypasses the firewall. Raise ``PlaneError`` if it is rejected."""
    objects = {name: read_object(object_file(name)) for name in ("control", "netfilter")}
    load(objects, TRIAL_SIZES, {}, required=objects).close()


def build_directory(objects: Mapping[str, bytes]) -> str:
    """Return the name of the directory in which the programs of these objects are pinned. It identifies their build."""
    return f"programs-{hashlib.sha256(b''.join(objects.values())).hexdigest()[:16]}"


# -- pinned objects ----------------------------------------------------------------------------------------------------


def _pinned_maps(directory: Path) -> dict[str, Map]:
    """Open the pinned maps if they have this layout; remove them if not."""
    try:
        settings = _pinned_settings(directory)
        segments = (directory.parent / SEGMENTS / str(number) for number in range(1, settings.segment_mask + 1))
        if settings.version == LAYOUT_VERSION and all(map(Path.exists, segments)):
            return _opened_maps(directory)
    except OSError:
        pass  # the maps are missing, incomplete or not Relevo's
    remove_pins(directory)
    return {}


def _opened_maps(directory: Path) -> dict[str, Map]:
    return {file.name: Map.open(str(file)) for file in directory.iterdir()}


def _pinned_settings(directory: Path) -> Settings:
    """Return a copy of the pinned settings. Its version is 0 if the layout is unknown."""
    with contextlib.closing(Map.open(str(directory / "settings"))) as settings:
        if settings.value_size != ctypes.sizeof(Settings):
            return Settings()
        return Settings.from_buffer_copy(settings.lookup(bytes(4)) or bytes(settings.value_size))


def _pinned_programs(directory: Path) -> dict[str, int]:
    try:
        return {file.name: syscall.get(str(file)) for file in directory.iterdir()}
    except OSError:
        return {}


# -- loading -----------------------------------------------------------------------------------------------------------


class Loaded(NamedTuple):
    """The descriptors of newly created maps and of loaded programs, by name."""

    maps: dict[str, int]
    programs: dict[str, int]

    def close(self) -> None:
        for descriptor in (*self.maps.values(), *self.programs.values()):
            os.close(descriptor)


def load(objects: Mapping[str, bytes], sizes: Sizes, reused: Mapping[str, Map], required: Collection[str] = REQUIRED) -> Loaded:
    """Load all objects with shared maps: those in ``reused``, and new ones. Only ``required`` objects raise ``PlaneError``."""
    loaded = Loaded({}, {})
    shared = {name: opened.descriptor for name, opened in reused.items()}
    with contextlib.ExitStack() as on_error:
        on_error.callback(loaded.close)
        # libbpf creates each map that an object declares, so objects that load in parallel would each get their own copy.
        # The control object declares every map that two objects use, so those are created first, and the others reuse them.
        with _open_object("control", objects["control"], sizes, shared) as opened:
            opened.create_maps()
            _add_new_maps(opened, shared, loaded)
        shared |= loaded.maps
        with ThreadPoolExecutor(LOADING_THREADS) as pool:
            results = {name: pool.submit(_load_object, name, objects[name], sizes, shared, loaded) for name in objects}
        for name, result in results.items():
            if name in required or not isinstance(result.exception(), PlaneError):
                result.result()
        on_error.pop_all()
    return loaded


@contextlib.contextmanager
def _open_object(name: str, content: bytes, sizes: Sizes, shared: Mapping[str, int]) -> Iterator[Object]:
    with contextlib.closing(Object(object_file(name), content)) as opened:
        opened.set_sizes(sizes.entries())
        opened.reuse(shared)
        yield opened


def _load_object(name: str, content: bytes, sizes: Sizes, shared: Mapping[str, int], loaded: Loaded) -> None:
    """Load an object with the maps in ``shared``, and add its programs and new maps to ``loaded``."""
    with _open_object(name, content, sizes, shared) as opened:
        if name == "netfilter":
            opened.set_type("relevo_filters", syscall.NETFILTER_PROGRAM, syscall.NETFILTER_ATTACH)
        opened.load()
        _add_new_maps(opened, shared, loaded)
        loaded.programs.update(opened.program_descriptors())


def _add_new_maps(opened: Object, shared: Mapping[str, int], loaded: Loaded) -> None:
    for name, descriptor in opened.map_descriptors().items():
        if name in shared or "." in name:  # each program has its own .rodata
            os.close(descriptor)
        else:
            assert name not in loaded.maps, f"the control programs must declare the shared map {name}"
            loaded.maps[name] = descriptor


def _load_and_pin(objects: Mapping[str, bytes], maps: Path, programs: Path, sizes: Sizes, reused: Mapping[str, Map]) -> None:
    try:
        with contextlib.closing(load(objects, sizes, reused)) as loaded:
            remove_pins(programs)  # a previous daemon may have been killed while pinning
            pin_all(loaded.maps, maps)
            pin_all(loaded.programs, programs)
    except OSError as error:
        raise syscall.as_plane_error(f"cannot set up {maps.parent}", error) from error


def pin_all(descriptors: Mapping[str, int], directory: Path) -> None:
    directory.mkdir(exist_ok=True)
    for name, descriptor in descriptors.items():
        syscall.pin(descriptor, str(directory / name))


def _initialise(instance: Instance) -> None:
    settings = instance.settings
    settings.hz = kernel_hz()
    settings.tick_shift = (settings.hz // 3).bit_length() - 1  # the largest power of two that is at most a third of a second
    settings.key[0], settings.key[1] = secrets.randbits(64), secrets.randbits(64)
    settings.bucket_mask = instance.maps["buckets"].max_entries - 1
    settings.replies_per_second = REPLIES_PER_SECOND
    untranslated = instance.maps["untranslated"]
    untranslated.update(bytes(4), b"\1" * untranslated.value_size)
    ports = fullnat_sources.choose_ports(DEFAULT_EPHEMERAL_PORTS)  # the host's range is read once FULLNAT needs ports
    settings.local_port_first, settings.local_port_count = ports.start, len(ports)


def kernel_hz() -> int:
    """Return the kernel's jiffies per second (CONFIG_HZ); sysconf(3) always returns 100."""
    return round(1 / time.clock_getres(CLOCK_MONOTONIC_COARSE))


def update_links(links: Path, programs: Mapping[str, int]) -> None:
    for file in links.glob("*"):
        program = programs.get(f"relevo_{file.name.split('-')[0]}")
        if program is None:
            continue  # a netfilter link cannot be updated; netfilter.py attaches the new program first
        with contextlib.suppress(OSError), syscall.opened(file) as link:  # its interface may have been removed
            syscall.link_update(link, program)
