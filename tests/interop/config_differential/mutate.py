"""Generates files with typical editing mistakes from a seed, by changing one or two lines of a generated file."""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Final

from tests.interop.config_differential.generate import generate

Slip = Callable[[list[str], int, random.Random], None]


def _lose(lines: list[str], at: int, chance: random.Random) -> None:
    del lines[at]


def _repeat(lines: list[str], at: int, chance: random.Random) -> None:
    lines.insert(at, lines[at])


def _move(lines: list[str], at: int, chance: random.Random) -> None:
    lines.insert(chance.randrange(len(lines)), lines.pop(at))


def _join(lines: list[str], at: int, chance: random.Random) -> None:
    lines[at : at + 2] = [" ".join(lines[at : at + 2])]


def _set_again(lines: list[str], at: int, chance: random.Random) -> None:
    """Repeat the keyword with a value that it has elsewhere in the file."""
    keyword = lines[at].split()[:1]
    lines.insert(at, chance.choice([line for line in lines if line.split()[:1] == keyword]))


def _mistype(lines: list[str], at: int, chance: random.Random) -> None:
    words = lines[at].split() or [""]
    place = chance.randrange(len(words))
    word = words[place]
    words[place] = chance.choice(("", word[:-1], word.upper(), f'"{word}"', f"{word};", f"{word} {word}", f"{word}0", f"#{word}"))
    lines[at] = " ".join(words)


SLIPS: Final[tuple[Slip, ...]] = (_lose, _repeat, _move, _join, _set_again, _mistype, _mistype, _mistype)


def mutate(seed: int) -> str:
    """Return the configuration text for a seed."""
    chance = random.Random(f"slips {seed}")
    lines = generate(chance.getrandbits(48)).splitlines()
    for slip in chance.choices(SLIPS, k=chance.randint(1, 2)):
        slip(lines, chance.randrange(len(lines)), chance)
    return "".join(f"{line}\n" for line in lines)
