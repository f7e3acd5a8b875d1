"""Derives the mistakes of a file: each value is wrong in turn, or everywhere at once, or a statement is missing."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

CONFUSED: Final = {
    "DR": "NAT",
    "NAT": "DR",
    "FULLNAT": "DR",
    "TCP": "UDP",
    "UDP": "TCP",
    "primary": "replica",
    "all_nodes": "one_node",
    "one_node": "all_nodes",
    "eth0": "eth1",
    "eth1": "eth0",
    "/": "/index",
}
"""The values that are more often confused with another one than misspelt."""
_WORD: Final = re.compile(r'[^\s"{}][^\s"]*')
_ADDRESS: Final = re.compile(r"(\d+\.\d+\.\d+\.)(\d+)(/\d+)?")


class Mistake(NamedTuple):
    description: str
    text: str


def shared_text(texts: Mapping[str, str]) -> str:
    """Merge the files of the nodes, by node name, into one with a statement in each line and ``@ID`` where they differ."""
    lines = []
    for versions in zip(*map(_statements, texts.values()), strict=True):
        if len(set(versions)) == 1:
            lines.append(versions[0])
        else:
            lines += [f"@{name} {line}" for name, line in zip(texts, versions, strict=True)]
    return "\n".join(lines) + "\n"


def _statements(text: str) -> list[str]:
    text = re.sub(r"#.*", "", text).replace("{ ", "{\n").replace(" }", "\n}")
    return [line.strip() for line in text.splitlines() if line.strip()]


def mistakes_of(text: str) -> list[Mistake]:
    """``text`` is a result of ``shared_text``."""
    lines = text.splitlines(keepends=True)
    return [*_wrong_values(lines), *_repeated_wrong_values(lines), *_missing_statements(lines)]


def _values(lines: list[str]) -> Iterator[tuple[int, re.Match[str]]]:
    for number, line in enumerate(lines):
        words = [word for word in _WORD.finditer(line) if not word[0].startswith("@")]
        has_no_keyword = words and (_ADDRESS.fullmatch(words[0][0]) or lines[number - 1].startswith("track_script"))
        yield from ((number, word) for word in (words if has_no_keyword else words[1:]))


def _wrong_values(lines: list[str]) -> Iterator[Mistake]:
    for number, word in _values(lines):
        line = lines[number]
        short_prefix = [word[0][:-1]] if re.fullmatch(r"[\d.]+/\d\d", word[0]) else []
        for value in (wrong_value(word[0]), *short_prefix):
            wrong = line[: word.start()] + value + line[word.end() :]
            yield Mistake(f"line {number + 1}: {wrong.strip()}", "".join((*lines[:number], wrong, *lines[number + 1 :])))


def _repeated_wrong_values(lines: list[str]) -> Iterator[Mistake]:
    """As after a search and replace, which also changes an address that has a prefix length."""
    counts = Counter(word[0].partition("/")[0] or word[0] for _, word in _values(lines))
    for value in (value for value, count in counts.items() if count > 1 and len(value) > 1):
        text, count = re.subn(rf'(?<![^\s"]){re.escape(value)}(?=[\s"]|/\d)', wrong_value(value), "".join(lines))
        if count > 1:
            yield Mistake(f"every {value}: {wrong_value(value)}", text)


def _missing_statements(lines: list[str]) -> Iterator[Mistake]:
    for first, line in enumerate(lines):
        if line == "}\n":
            continue
        last, depth = first, line.endswith("{\n")
        while depth:
            last += 1
            depth += lines[last].endswith("{\n") - (lines[last] == "}\n")
        yield Mistake(f"line {first + 1} deleted: {line.strip()}", "".join((*lines[:first], *lines[last + 1 :])))


def wrong_value(value: str) -> str:
    if value in CONFUSED:
        return CONFUSED[value]
    if address := _ADDRESS.fullmatch(value):
        return f"{address[1]}{(int(address[2]) + 8) % 256}{address[3] or ''}"
    if value.isdecimal():
        return str(int(value) + 1)
    if re.fullmatch(r"0\.\d", value):
        return value.removeprefix("0.")
    transposed = value[:-2] + value[:-3:-1]
    return value + value[-1] if transposed == value else transposed
