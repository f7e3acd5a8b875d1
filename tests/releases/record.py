"""python -m tests.releases.record COMMIT: record the results of a release's documented examples. It requires root.

The results are stored in ``COMMIT.json``, so that the tests need neither the history nor the earlier release.
"""

from __future__ import annotations

import contextlib
import json
import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import msgspec

from relevo.host import libc
from tests.conftest import shell
from tests.releases import examples
from tests.releases.examples import Release, result_of

HERE: Final = Path(__file__).parent
CONFIGURATION_BLOCK: Final = r"^(global_defs|vrrp_instance|vrrp_script|virtual_server|web|bgp|bfd_instance) .*\{"
DAEMON_COMMANDS: Final = r"relevo (status|explain [^-]|events|connections|cluster|access|plan|reload|server|sync|failover)"
"""The documented commands that query or change a running daemon."""
NOT_REPEATABLE: Final = r"--follow|--until|--wait|failover VI_1$"
"""Options that make a command wait, or make its result depend on the time of day."""
ROUTES: Final = ("health", "health?level=warning", "summary", "services", "servers", "status", "events", "connections", "plan")
SCRIPT_SECURITY: Final = "global_defs {\n    enable_script_security\n}\n"
MAX_REDUCTIONS: Final = 8
"""Removing a line can cause a warning about another."""


class EarlierRelease:
    """The source tree of a release, which runs with the dependencies of the current one."""

    def __init__(self, commit: str, directory: Path) -> None:
        archive = subprocess.run(["git", "archive", commit], cwd=HERE.parents[1], capture_output=True, check=True).stdout
        subprocess.run(["tar", "-x", "-C", directory], input=archive, check=True)
        self.root = directory
        self.program = ["env", "--unset=PYTHONDONTWRITEBYTECODE", f"PYTHONPATH={directory}/src", sys.executable, "-m", "relevo"]

    def run(self, words: list[str]) -> tuple[int, str]:
        done = subprocess.run([*self.program, *words], capture_output=True, text=True, check=False, timeout=60)
        return done.returncode, done.stdout

    def code_blocks(self) -> Iterator[tuple[str, str]]:
        """Yield a name and the text of each code block in the README and the guides."""
        for page in (self.root / "README.md", *sorted(self.root.glob("docs/guides/*.md"))):
            for number, block in enumerate(re.findall(r"^```\w*\n(.*?)^```$", page.read_text(), re.M | re.S), 1):
                yield f"{page.stem}-{number}", block

    def files(self) -> dict[str, str]:
        """Return the example files, and the configurations that the guides show."""
        shipped = {str(file.relative_to(self.root)): file.read_text() for file in sorted(self.root.glob("examples/*/*.conf"))}
        shown = {f"{name}.conf": text for name, text in self.code_blocks() if re.search(CONFIGURATION_BLOCK, text, re.M)}
        return shipped | shown

    def daemon_commands(self) -> Iterator[str]:
        """Yield the requests, and then the documented commands with their JSON forms: first those that change nothing."""
        yield from (f"GET /api/v1/{route}" for route in ROUTES)
        lines = (re.sub(" +[>#|].*", "", line) for _, block in self.code_blocks() for line in block.splitlines())
        commands = [line for line in lines if re.match(DAEMON_COMMANDS, line) and not re.search(NOT_REPEATABLE, line)]
        for command in sorted(dict.fromkeys(commands), key=lambda line: bool(re.match("relevo (reload|server|failover)", line))):
            yield command
            if " -j" not in command and "--json" in self.run([*command.split()[1:], "--help"])[1]:
                yield f"{command} --json"

    def starts_with_strict(self, text: str) -> bool:
        Path("strict.conf").write_text(text)
        # The daemon cannot create this run directory, so it exits as soon as it has accepted the file.
        words = ["run", "--strict", "-f", "strict.conf", "--run-dir", "/dev/null/run"]
        return "not started" not in subprocess.run([*self.program, *words], capture_output=True, text=True, check=False).stderr

    def reduced(self, text: str) -> str:
        """Remove the lines and blocks that the release warns about. Return the rest if it starts, else an empty string."""
        for _ in range(MAX_REDUCTIONS):
            if self.starts_with_strict(text):
                return text
            found = json.loads(self.run(["check", "--offline", "--json", "strict.conf"])[1] or "[]")
            rejected = {each["line"] for each in found if each["severity"] != "note"}
            kept, depth = [], 0
            for number, line in enumerate(text.splitlines(keepends=True), 1):
                if depth > 0 or number in rejected:
                    depth = max(0, depth + line.count("{") - line.count("}"))
                else:
                    kept.append(line)
            text = "".join(kept)
        return ""

    def strict_files(self, files: dict[str, str]) -> dict[str, str]:
        """Return files that start with ``--strict``. The release's test files add every keyword to those of its manual."""
        corpus = sorted([*self.root.glob("tests/corpus/every-*.conf"), *self.root.glob("tests/corpus/no-effect*.conf")])
        candidates = {f"corpus/{file.name}": self.reduced(SCRIPT_SECURITY + file.read_text()) for file in corpus} | files
        _, *sections = re.split(r"^# -- (.*)\n", (HERE / "later-diagnostics.conf").read_text(), flags=re.M)
        candidates |= dict(zip(sections[::2], sections[1::2], strict=True))
        return {name: text for name, text in candidates.items() if text and self.starts_with_strict(text)}

    @contextlib.contextmanager
    def daemon(self, directory: Path) -> Iterator[None]:
        (directory / "keepalived.conf").write_text(examples.CONFIGURATION)
        os.environ.update(RELEVO_RUN_DIR=f"{directory}/run", RELEVO_STATE_DIR=f"{directory}/state")
        with examples.real_servers(), subprocess.Popen([*self.program, "run", "-f", f"{directory}/keepalived.conf"]) as daemon:
            try:
                examples.wait_until_settled()
                yield
            finally:
                daemon.terminate()


def file_commands(files: dict[str, str]) -> Iterator[str]:
    for name in files:
        yield from (f"relevo check --offline --json {name}", f"relevo config --json {name}")
        if name.startswith("examples/"):
            yield f"relevo fmt --check {name}"
    for directory in sorted({os.path.dirname(name) for name in files if name.startswith("examples/")}):
        pair = " ".join([name for name in files if name.startswith(f"{directory}/")][:2])
        yield from (f"relevo pair --json {pair}", f"relevo diff --json {pair}")


def main(commit: str) -> None:
    libc.unshare(libc.CLONE_NEWNET)
    for command in ("set lo up", "add eth0 up type veth peer name eth1", "set eth1 up"):
        shell(f"ip link {command}")
    with tempfile.TemporaryDirectory() as source, tempfile.TemporaryDirectory() as work, contextlib.chdir(work):
        release = EarlierRelease(commit, Path(source))
        files, commands = release.files(), list(release.daemon_commands())
        examples.write_files(files, Path(work))
        offline = {command: result_of(command, release.run) for command in file_commands(files)}
        with release.daemon(Path(work)):
            online = {command: result_of(command, release.run) for command in commands}
        recorded = Release(files, offline, online, release.strict_files(files))
    # One line for each result keeps the file small, and its changes readable.
    (HERE / f"{commit}.json").write_bytes(msgspec.json.encode(recorded).replace(b']],"', b']],\n"') + b"\n")


if __name__ == "__main__":
    main(sys.argv[1])
