"""Derives the version of a build from its commit.

::

    1700000000 0123abcd4567… tag: v0.2.0    0.2.0
    1700000000 0123abcd4567… main           0.2.0.dev20231114221320+g0123abcd
                                            0.2.0.dev0

``relevo/__init__.py`` names the next release, and the first commit after a release increments it, so commits sort between
releases. The packages have ``~dev``, which dpkg and rpm sort before the release. If that file has a version without ``.dev0``,
the commit is that release, even in a clone without tags.

In a checkout, git provides the commit. A git archive has it in the file ``revision`` (gitattributes(5), "export-subst"). A source
distribution has the version in ``PKG-INFO``.
"""

from __future__ import annotations

import re
import subprocess
import sys
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

HERE: Final = Path(__file__).parent
DECLARED: Final = re.findall(r'__version__ = "(.+?)"', (HERE.parent / "src/relevo/__init__.py").read_text(encoding="utf-8"))[0]
NEXT: Final = DECLARED.removesuffix(".dev0")
"""The version of the next release."""


def version_of(revision: str) -> str:
    """Return the version for the time, name and references of a commit; without them that of an unknown build."""
    # The length of git's abbreviated hash varies between clones, so the full hash is truncated here.
    commit = re.fullmatch(r"(\d+) ([0-9a-f]{8})[0-9a-f]* ?(.*)", revision.strip())
    if commit is None:
        return f"{NEXT}.dev0"
    tag = re.search(r"tag: v(\d[\w.]*)", commit[3])
    committed = datetime.fromtimestamp(int(commit[1]), UTC)
    return tag[1] if tag else f"{NEXT}.dev{committed:%Y%m%d%H%M%S}+g{commit[2]}"


def revision() -> str:
    """Return the time, hash and references of the commit that is built, or an empty string if they are unknown."""
    text = (HERE / "revision").read_text(encoding="utf-8")
    if not text.startswith("$"):  # git has replaced "$Format:…$" with the commit
        return text
    command = ["git", "-C", str(HERE), "log", "-1", "--format=%ct %H %D"]
    try:
        return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout
    except (OSError, subprocess.CalledProcessError) as error:
        print(f"build: using version {NEXT}.dev0, because git cannot identify the commit: {error}", file=sys.stderr)  # noqa: T201
        return ""


def _version() -> str:
    metadata = HERE.parent / "PKG-INFO"
    if metadata.exists():
        lines = metadata.read_text(encoding="utf-8").splitlines()
        return next(line.removeprefix("Version: ") for line in lines if line.startswith("Version: "))
    return DECLARED if DECLARED == NEXT else version_of(revision())


VERSION: Final = _version()
