"""Generates files with typical editing mistakes from a seed, by changing one or two lines of a generated file."""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Final

from tests.interop.config_differential.generate import generate

Mutation = Callable[[list[str], int, random.Random], None]


def _delete(lines: list[str], at: int, rng: random.Random) -> None:
    del lines[at]


def _repeat(lines: list[str], at: int, rng: random.Random) -> None:
    lines.insert(at, lines[at])


def _move(lines: list[str], at: int, rng: random.Random) -> None:
    lines.insert(rng.randrange(len(lines)), lines.pop(at))


def _join(lines: list[str], at: int, rng: random.Random) -> None:
    lines[at : at + 2] = [" ".join(lines[at : at + 2])]


def _redefine(lines: list[str], at: int, rng: random.Random) -> None:
    """Repeat the keyword with a value that it has elsewhere in the file."""
    keyword = lines[at].split()[:1]
    lines.insert(at, rng.choice([line for line in lines if line.split()[:1] == keyword]))


def _mistype(lines: list[str], at: int, rng: random.Random) -> None:
    words = lines[at].split() or [""]
    index = rng.randrange(len(words))
    word = words[index]
    words[index] = rng.choice(("", word[:-1], word.upper(), f'"{word}"', f"{word};", f"{word} {word}", f"{word}0", f"#{word}"))
    lines[at] = " ".join(words)


MUTATIONS: Final[tuple[Mutation, ...]] = (_delete, _repeat, _move, _join, _redefine, _mistype, _mistype, _mistype)


def mutate(seed: int) -> str:
    """Return the configuration text for a seed."""
    rng = random.Random(f"slips {seed}")
    lines = generate(rng.getrandbits(48)).splitlines()
    for mutation in rng.choices(MUTATIONS, k=rng.randint(1, 2)):
        mutation(lines, rng.randrange(len(lines)), rng)
    return "".join(f"{line}\n" for line in lines)
