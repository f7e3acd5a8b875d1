"""The benchmarks' own programs, and frames sent from XDP without a socket (BPF_F_TEST_XDP_LIVE_FRAMES, Linux 5.18).

A socket costs the sender more than a packet costs the balancer. Frames from XDP cost next to nothing, so that what is measured is
the balancer.
"""

from __future__ import annotations

import ctypes
import os
import shutil
import subprocess
import sys
import tempfile
from functools import cache
from pathlib import Path

from relevo.planes.ebpf import syscall
from relevo.planes.ebpf.attach import add_filter
from relevo.planes.ebpf.build import FLAGS, compiler
from relevo.planes.ebpf.libbpf import Object
from relevo.planes.ebpf.objects import SOURCES
from relevo.planes.ebpf.syscall import Map

HERE = Path(__file__).parent
LIVE_FRAMES, XDP, DRIVER = 2, 37, 4
"""BPF_F_TEST_XDP_LIVE_FRAMES, the attach type BPF_XDP, and XDP_FLAGS_DRV_MODE."""


class LiveRunAttr(syscall._TestRunAttr):
    """A test run with the last fields of its ``union bpf_attr``, which only live frames need."""

    _fields_ = [
        ("ctx_out", ctypes.c_uint64),
        ("flags", ctypes.c_uint32),
        ("cpu", ctypes.c_uint32),
        ("batch_size", ctypes.c_uint32),
    ]


class Traffic(ctypes.LittleEndianStructure):
    """``struct plan`` of traffic.bpf.c."""

    _fields_ = [
        ("interface", ctypes.c_uint32),
        ("flows", ctypes.c_uint32),
        ("next", ctypes.c_uint32),
        ("reserved", ctypes.c_uint32),
        ("received", ctypes.c_uint64),
        ("frame", ctypes.c_uint8 * 64),
    ]


_folder = tempfile.TemporaryDirectory(prefix="relevo-bench-")  # which is removed at the end


@cache
def compiled(name: str) -> Path:
    """Compile a program of this folder; return its object."""
    target = Path(_folder.name) / f"{name}.o"
    subprocess.run([*compiler(), *FLAGS, f"-I{SOURCES}", "-c", str(HERE / f"{name}.bpf.c"), "-o", str(target)], check=True)
    return target


@cache
def native(name: str) -> Path:
    """Compile a program of this folder for the machine itself; return it."""
    target = Path(_folder.name) / name
    command = ["cc"] if shutil.which("cc") else [sys.executable, "-m", "ziglang", "cc"]
    subprocess.run([*command, "-O2", "-Wall", "-o", str(target), str(HERE / f"{name}.c")], check=True)
    return target


class Generator:
    """The programs of traffic.bpf.c, loaded with a separate plan."""

    def __init__(self) -> None:
        self._object = Object(compiled("traffic"))
        self._object.load()
        self.programs = self._object.program_descriptors()
        maps = self._object.map_descriptors()
        plans = Map(maps.pop("plans"))
        self._memory = plans.mapped()
        for descriptor in (plans.descriptor, *maps.values()):  # the programs and the mapping hold the maps
            os.close(descriptor)
        self.plan = Traffic.from_buffer(self._memory)
        self._links: list[int] = []

    def attach(self, program: str, interface: int) -> None:
        """Put a program on an interface of this namespace."""
        self._links.append(syscall.link_create(self.programs[program], interface, XDP, DRIVER))

    def attach_tc(self, program: str, interface: int) -> None:
        """Put a program at TC ingress of an interface of this namespace; it stays as long as the interface."""
        add_filter(interface, self.programs[program])

    def send(self, program: str, frame: bytes, count: int) -> None:
        """Run a program on ``count`` live frames of 64 bytes."""
        self.plan.frame[:] = frame
        data = ctypes.create_string_buffer(frame, len(frame))
        attr = LiveRunAttr(prog_fd=self.programs[program], repeat=count, flags=LIVE_FRAMES, batch_size=64)
        attr.data_in, attr.data_size_in = ctypes.addressof(data), len(frame)
        syscall.bpf(syscall.Command.PROG_TEST_RUN, attr, "live")

    def close(self) -> None:
        for descriptor in (*self._links, *self.programs.values()):
            os.close(descriptor)
        self._object.close()
