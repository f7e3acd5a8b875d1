"""Selects mutants by their position, and by the lines that have changed since a commit."""

import re
from pathlib import Path

import click

from tests.run_changed import git

SUFFIXES = (".py", ".c", ".h")


def all_lines(file):
    return set(range(1, len(Path(file).read_bytes().splitlines()) + 1))


def changed_lines(commit):
    """Return the new and changed lines of each source file in the working tree. Renaming a file changes no line."""
    if not git("rev-parse", "--verify", "--quiet", "--end-of-options", f"{commit}^{{commit}}"):
        raise click.BadParameter(f"{commit} is not a commit", param_hint="--since")
    changed = {file: all_lines(file) for file in git("ls-files", "--others", "--exclude-standard", "src")}
    for line in git("diff", "--unified=0", "--find-renames", "--no-prefix", "--no-color", "--no-ext-diff", commit, "--", "src"):
        if line.startswith("+++ "):
            file = line[4:]
        elif hunk := re.match(r"@@ \S+ \+(\d+)(?:,(\d+))? @@", line):
            first = int(hunk[1])
            changed.setdefault(file, set()).update(range(first, first + int(hunk[2] or 1)))
    return {file: lines for file, lines in changed.items() if lines and file.endswith(SUFFIXES)}


def select_mutants(targets, since, mutants_of):
    """Return the mutants in directories, files, FILE:LINE, FILE:FIRST-LAST or FILE:LINE:NUMBER."""
    if since:
        sources = changed_lines(since)
    else:
        sources = {str(path): all_lines(path) for path in Path("src/relevo").rglob("*") if path.suffix in SUFFIXES}
    selected = {}
    for target in targets:
        path, span, number = [*target.split(":"), "", ""][:3]
        first, _, last = span.partition("-")
        if not f"0{first}{last}{number}".isdecimal():
            raise click.BadParameter(f"{target}: the line and the number must be integers")
        found = {
            name: mutant
            for file, lines in sources.items()
            if Path(file).absolute().is_relative_to(Path(path).absolute())
            for name, mutant in mutants_of(file, lines).items()
            if (not first or int(first) <= mutant.line <= int(last or first)) and (not number or name.endswith(f":{number}"))
        }
        if not found:
            raise click.BadParameter(f"{target} has no mutants" + (f" in the lines changed since {since}" if since else ""))
        selected |= found
    return selected
