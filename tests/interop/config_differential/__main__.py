"""python -m tests.interop.config_differential [--generated 0-999] [--mutated 0-999] [FILE…]: compare seeds or given files."""

from __future__ import annotations

import argparse
import os
import re
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from tests.interop.config_differential.compare import compare_all
from tests.interop.config_differential.generate import generate
from tests.interop.config_differential.keepalived import DIRECTORY, add_interface, add_script, build_library, run_in_sandbox
from tests.interop.config_differential.mutate import mutate


def seeds(text: str) -> range:
    first, _, last = text.partition("-")
    return range(int(first), int(last or first) + 1)


def import_into_sandbox(text: str) -> str:
    """Create the interfaces and scripts that an external file needs; return its text with the sandbox's script paths."""

    def script(match: re.Match[str]) -> str:
        path = DIRECTORY / "scripts" / match[2].strip("/").replace("/", "_")
        add_script(path)
        return f"{match[1]}{path}"

    for name in re.findall(r"^[^#!\n]*\b(?:interface|dev)[ \t]+\"?([A-Za-z][\w.-]{0,14})\b", text, re.M):
        add_interface(name)
    return re.sub(r"""(\b(?:script|notify(?!_fifo)\w*|misc_path|quorum_up|quorum_down)[ \t]+["']?)([\w./-]+)""", script, text)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--generated", type=seeds, default=(), metavar="SEEDS")
    parser.add_argument("--mutated", type=seeds, default=(), metavar="SEEDS")
    parser.add_argument("--faults", type=int, default=10, help="stop after this many kinds of difference (default: 10)")
    parser.add_argument("files", nargs="*", type=Path, metavar="FILE", help="files to compare; included files are not read")
    options = parser.parse_args()
    texts = {str(path): path.read_bytes().decode("utf-8", "surrogateescape") for path in options.files}

    def files() -> Iterator[tuple[str, str]]:
        yield from ((f"--generated {seed}", generate(seed)) for seed in options.generated)
        yield from ((f"--mutated {seed}", mutate(seed)) for seed in options.mutated)
        yield from ((name, import_into_sandbox(text)) for name, text in texts.items())

    if os.geteuid() != 0:
        parser.error("root is required, because keepalived checks scripts as other users")
    with tempfile.TemporaryDirectory() as directory:
        report = run_in_sandbox(
            build_library(Path(directory)), lambda keepalived: compare_all(keepalived, files(), options.faults)
        )
    sys.stdout.buffer.write(f"{report}\n".encode("utf-8", "surrogateescape"))
    return 1 if report.unexpected else 0


if __name__ == "__main__":
    sys.exit(main())
