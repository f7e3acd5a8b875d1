"""The SBOM check: every component of a release is locked and has a licence that allows redistribution."""

from __future__ import annotations

import importlib.util
import re
import tomllib
from pathlib import Path
from typing import Any

import pytest

ROOT = Path(__file__).parents[3]


def load() -> Any:
    spec = importlib.util.spec_from_file_location("parts", ROOT / "packaging" / "check_sbom.py")
    assert spec is not None and spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


check_sbom = load()


def component(name: str, version: str, *licences: dict[str, Any]) -> dict[str, Any]:
    return {"name": name, "version": version, "licenses": list(licences)}


MIT = {"license": {"id": "MIT"}}


@pytest.mark.parametrize(
    ("expression", "expected"),
    [
        ("MIT", True),
        ("GPL-2.0-or-later", False),
        ("GPL-2.0-or-later OR Apache-2.0", True),
        ("(MIT AND BSD-3-Clause)", True),
        ("MIT AND GPL-3.0-only", False),
        ("GPL-3.0-only AND (MIT OR ISC)", False),
        ("(MIT OR ISC) AND BSD-3-Clause", False),
        ("", False),
    ],
)
def test_licence_expression_must_offer_an_allowed_choice(expression: str, expected: bool) -> None:
    assert check_sbom.allowed(expression) is expected


def test_unlocked_unlisted_and_unlicensed_components_are_reported() -> None:
    listed = {
        "components": [
            component("relevo", "0.1.0", {"license": {"id": "Apache-2.0"}}),
            component("Some_Part", "1.0", MIT),
            component("other", "2.1", MIT),
            component("third", "3.0", {"license": {"name": "License :: Other/Proprietary License"}}),
            component("fourth", "4.0"),
        ]
    }
    locked = "some-part==1.0 \\\n    --hash=sha256:00\nother==2.0\nthird==3.0\nfourth==4.0\nfifth==5.0\n"
    assert check_sbom.problems(listed, locked) == [
        "other 2.1 is not locked: packaging/lock",
        "third: no licence that is allowed: License :: Other/Proprietary License",
        "fourth: no licence that is allowed: none named",
        "fifth is locked and not listed",
    ]


def test_every_dependency_is_locked_with_its_hashes() -> None:
    declared = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]
    blocks = re.split(r"\n(?=\S)", (ROOT / "packaging" / "locked" / "program.txt").read_text())
    locked = {block.partition("==")[0]: block for block in blocks}
    assert {re.split(r"[><=~]", each)[0] for each in declared} - locked.keys() == set()
    assert [name for name, block in locked.items() if "--hash=sha256:" not in block] == []
