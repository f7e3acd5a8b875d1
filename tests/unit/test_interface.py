"""The public names: each is the name in the code, and none disappears without a row in the upgrade notes."""

from __future__ import annotations

import enum
import importlib
import pkgutil
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest

import relevo
from relevo.fsm.fault_kinds import FaultKind
from relevo.model.problem_kinds import Kind
from relevo.model.reason import ReasonKind
from tests import interface
from tests.releases.builds import RELEASE, ROOT

LISTED = Path(interface.__file__).with_suffix(".txt").read_text(encoding="utf-8").splitlines()
DEFINED_ELSEWHERE = {
    "Method": "keepalived's D-Bus interface",
    "TunnelChecksum": "keepalived's keywords",
    "SharingRefusal": "the protocol between the nodes",
    "StateName": "the files of the state directory",
    "_Advertised": "the output of FRR",
}


def classes(base: type) -> Iterator[type]:
    for module in pkgutil.walk_packages(relevo.__path__, "relevo."):
        if not module.name.endswith("__main__"):
            for value in vars(importlib.import_module(module.name)).values():
                is_own = isinstance(value, type) and value.__module__ == module.name
                if is_own and issubclass(value, base) and value.__name__ not in DEFINED_ELSEWHERE:
                    yield value


def test_list_has_the_current_interface() -> None:
    assert sorted(set(LISTED) ^ set(interface.lines())) == [], "python -m tests.interface > tests/interface.txt updates the list"


def test_every_name_that_has_left_the_list_is_in_the_upgrade_notes() -> None:
    released = subprocess.run(["git", "show", f"{RELEASE}:tests/interface.txt"], cwd=ROOT, capture_output=True, check=False)
    if released.returncode:
        pytest.skip(f"commit {RELEASE} is not in this clone")
    notes = (ROOT / "docs/reference/upgrade-notes.md").read_text(encoding="utf-8")
    renamed = re.findall(r"\| `([^`]+)` \| `[^`]+` \|", notes)
    removed = [
        "fast_recovery",
        "reads_staged_files",
        "preparecopy.peers",
        "changes: null",
        "consequences: null",
        "Problem WARNING",
    ]
    names = re.compile(rf"(?<![\w-])({'|'.join(map(re.escape, (*renamed, *removed)))})(?![\w-])")
    left = set(released.stdout.decode().splitlines()) - set(LISTED)
    # A recording has its own format version, and ``tests/releases`` replays those of the release.
    assert sorted(line for line in left if not line.startswith("recording ") and not names.search(line)) == []
    assert [name for name in removed if f"`{name.partition(':')[0].rpartition('.')[2]}`" not in notes] == []


@pytest.mark.slow
def test_value_of_every_enum_member_is_its_name() -> None:
    """Text separates words with spaces or hyphens. An empty value stands for the absence of one."""
    members = (member for each in classes(enum.Enum) for member in each if isinstance(member.value, str) and member.value)
    assert [member for member in members if re.sub("[ -]", "_", member.value).upper() != member.name] == []


@pytest.mark.slow
def test_key_of_every_field_is_its_name() -> None:
    assert [each for each in classes(msgspec.Struct) if each.__struct_fields__ != each.__struct_encode_fields__] == []


def test_kinds_that_share_the_table_of_sentences_have_different_names() -> None:
    names = [*Kind, *ReasonKind, *FaultKind]
    assert sorted(name for name in set(names) if names.count(name) > 1) == []
