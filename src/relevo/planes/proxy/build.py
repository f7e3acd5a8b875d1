"""Compiles ``relay.c`` for each architecture in ``object_paths.py`` with the ``ziglang`` wheel's compiler.

``make bpf`` and the package build run ``python -m relevo.planes.proxy.build``. The objects link no library: they use
the libc of the process that loads them.
"""

from __future__ import annotations

import importlib.util
import sys
from functools import partial
from pathlib import Path
from typing import Final

from relevo.planes.build_objects import Target, build
from relevo.planes.proxy.object_paths import ARCHITECTURES, SOURCE, object_file

COMPILE: Final = ("-c", "-O2", "-fPIC", "-Wall", "-Wextra", "-Werror")
LINK: Final = ("-shared", "-nostdlib", "-s", "-Wl,--build-id=none")


def _commands(machine: str, target: Path) -> list[list[str]]:
    if importlib.util.find_spec("ziglang") is None:
        raise FileNotFoundError("no compiler found: run pip install ziglang")
    # Target musl, whose symbols are unversioned, so that the object also loads into a glibc process.
    compiler = [sys.executable, "-m", "ziglang", "cc", "-target", f"{machine}-linux-musl"]
    unlinked = str(target.with_name("relay.o"))
    return [[*compiler, *COMPILE, str(SOURCE), "-o", unlinked], [*compiler, *LINK, unlinked, "-o", str(target)]]


def main() -> int:
    return build(Target(object_file(machine), (SOURCE,), partial(_commands, machine)) for machine in ARCHITECTURES)


if __name__ == "__main__":
    sys.exit(main())
