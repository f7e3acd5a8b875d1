"""Checks the software bill of materials (SBOM) of a release: valid CycloneDX, locked versions, and permitted licences.

``python packaging/check_sbom.py SBOM.cdx.json LOCKED.txt`` prints one line per component. It prints errors to standard error and
then exits with 1.
"""

from __future__ import annotations

import json
import re
import sys
from pathlib import Path
from typing import Any, Final

ALLOWED: Final = ("0BSD", "Apache-2.0", "BSD-2-Clause", "BSD-3-Clause", "ISC", "MIT", "MIT-0", "PSF-2.0")
"""Permissive licences, which require only their text and a notice."""
OLD_NAMES: Final = {
    "License :: OSI Approved :: MIT License": "MIT",
    "License :: OSI Approved :: Apache Software License": "Apache-2.0",
    "License :: OSI Approved :: BSD License": "BSD-3-Clause",
    "License :: OSI Approved :: ISC License (ISCL)": "ISC",
}
"""Licence classifiers that predate SPDX identifiers."""


def licences(component: dict[str, Any]) -> list[str]:
    """Return the licences that a component declares, as SPDX expressions where possible."""
    names = []
    for entry in component.get("licenses", []):
        name = entry.get("expression") or entry["license"].get("id") or entry["license"].get("name", "")
        names.append(OLD_NAMES.get(name, name))
    return names


def allowed(expression: str) -> bool:
    """Return whether an SPDX expression is allowed: one licence of ``A OR B``, or all of ``A AND B``.

    An expression with both operators is rejected, because it needs a manual review.
    """
    parts = re.split(r"\s+(AND|OR)\s+", expression.strip("() "))
    names, operators = parts[::2], set(parts[1::2])
    return len(operators) < 2 and (any if "OR" in operators else all)(name in ALLOWED for name in names)


def problems(sbom: dict[str, Any], locked: str) -> list[str]:
    """Return the errors in an SBOM."""
    versions = {_normalised(name): version for name, version in re.findall(r"^([\w.-]+)==(\S+)", locked, re.M)}
    wrong = []
    listed = set()
    for component in sbom.get("components", []):
        name = _normalised(component["name"])
        listed.add(name)
        if name != "relevo" and versions.get(name) != component.get("version"):
            wrong.append(f"{name} {component.get('version')} is not locked: packaging/lock")
        if not any(map(allowed, licences(component))):
            wrong.append(f"{name}: no licence that is allowed: {', '.join(licences(component)) or 'none named'}")
    wrong += [f"{name} is locked and not listed" for name in sorted(versions.keys() - listed)]
    return wrong


def _normalised(name: str) -> str:
    """Normalise a package name, because pip treats ``Some_Name`` and ``some-name`` as equal."""
    return name.lower().replace("_", "-")


def main(sbom_file: str, locked_file: str) -> int:
    """Check and print; return the exit status."""
    # Imported late: only the release environment has this library, and the tests also load this module.
    from cyclonedx.schema import SchemaVersion
    from cyclonedx.validation.json import JsonStrictValidator

    text = Path(sbom_file).read_text(encoding="utf-8")
    sbom = json.loads(text)
    wrong = problems(sbom, Path(locked_file).read_text(encoding="utf-8"))
    invalid = JsonStrictValidator(SchemaVersion.V1_6).validate_str(text)
    wrong += [f"invalid CycloneDX: {invalid}"] if invalid is not None else []
    for problem in wrong:
        print(f"sbom: {problem}", file=sys.stderr)  # noqa: T201
    for component in sorted(sbom.get("components", []), key=lambda component: str(component["name"])):
        print(f"{component['name']} {component.get('version')}: {', '.join(licences(component))}")  # noqa: T201
    return 1 if wrong else 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
