"""python -m tests.interop.packet_differential SEEDS: compare the hosts and scenarios of these seeds, such as 0-499."""

from __future__ import annotations

import argparse
import contextlib
import os
import shutil
import sys

from relevo.lab.namespaces import mount_private_bpffs
from tests.conftest import PATH
from tests.interop.config_differential.__main__ import seeds
from tests.interop.packet_differential.compare import Ipvs, compare_batches, random_batches


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("seeds", type=seeds, metavar="SEEDS")
    parser.add_argument("--dialogues", type=int, default=20, help="number of scenarios per host (default: 20)")
    parser.add_argument("--faults", type=int, default=10, help="stop after this many kinds of difference (default: 10)")
    parser.add_argument("--whole", action="store_true", help="do not shrink differing scenarios")
    options = parser.parse_args()
    kernel = shutil.which("linux.uml", path=PATH)
    if os.geteuid() != 0 or kernel is None:
        parser.error("root and the Debian package user-mode-linux are required")
    os.environ["PATH"] = PATH
    mount_private_bpffs()
    with contextlib.closing(Ipvs()) as ipvs:
        report = compare_batches(ipvs, random_batches(options.seeds, options.dialogues), options.faults, shrink=not options.whole)
    print(report)  # noqa: T201
    return 1 if report.unexpected or report.usage.excesses() else 0


if __name__ == "__main__":
    sys.exit(main())
