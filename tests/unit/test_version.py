"""Each build has a distinct version, and pip and Debian sort a later build as newer."""

from __future__ import annotations

import importlib.util
import re
import shutil
import subprocess
from pathlib import Path

import pytest
from packaging.version import Version

import relevo

ROOT = Path(__file__).parents[2]
FILE = ROOT / "packaging" / "relevo_version.py"
COMMIT = "1797822784 0123abcd4567"
NEXT = Version(relevo.__version__).base_version


@pytest.mark.parametrize(
    ("revision", "version"),
    [
        (f"{COMMIT} HEAD -> main", f"{NEXT}.dev20261221031304+g0123abcd"),
        (f"{COMMIT} tag: v{NEXT}, main", NEXT),
        ("", f"{NEXT}.dev0"),
    ],
)
def test_build_version_comes_from_tag_or_commit(revision: str, version: str) -> None:
    spec = importlib.util.spec_from_file_location("relevo_version", FILE)
    assert spec is not None and spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    assert module.version_of(revision) == version
    assert Version("0.1.0") < Version(version) <= Version(NEXT)


def test_changelog_starts_with_next_release() -> None:
    assert re.findall(r"^## (\S+?),?(?: .*)?$", (ROOT / "CHANGELOG.md").read_text(encoding="utf-8"), re.M)[0] == NEXT


def test_version_is_bumped_after_release() -> None:
    """Otherwise a later commit would sort before that release."""
    command = ["git", "-C", str(ROOT), "tag", "--merged", "HEAD~1", "--list", f"v{NEXT}"]
    result = subprocess.run(command, capture_output=True, text=True, check=False) if shutil.which("git") else None
    if result is None or result.returncode:
        pytest.skip("git history is not available")
    assert result.stdout == "", "this version is already released: set the next one in relevo/__init__.py"
