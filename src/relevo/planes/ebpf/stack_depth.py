"""Computes the stack usage of a compiled eBPF object, as the verifier of Linux 6.1 does (``check_max_stack_depth``).

That kernel rounds each frame up to 32 bytes. Newer kernels round to 16, so they accept programs that Linux 6.1 rejects.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from struct import Struct
from typing import Final, NamedTuple

FRAME_ALIGNMENT: Final = 32

# The fields of ELF64 that are needed here.
_FILE_HEADER: Final = Struct("<40xQ12xH")  # offset and number of the section headers
_SECTION_HEADER: Final = Struct("<4xI16xQQII16x")  # type, offset, size, link, info
_SYMBOL: Final = Struct("<IBxHQQ")  # name, info, section, value, size
_RELOCATION: Final = Struct("<Q4xI")  # offset, symbol
SHT_SYMTAB: Final = 2
SHT_REL: Final = 9
STT_FUNC: Final = 2

# From RFC 9669.
_INSTRUCTION: Final = Struct("<BBhi")
CLASS_MASK: Final = 0x07
LOAD_CLASS: Final = 1
STORE_CLASSES: Final = (2, 3)
ADD_IMMEDIATE: Final = 0x07
MOVE_REGISTER: Final = 0xBF
CALL: Final = 0x85
LOCAL_FUNCTION: Final = 1  # the source field of a call that is not to a helper
FRAME_POINTER: Final = 10

Position = tuple[int, int]
"""A section number, and an offset in that section."""


class Frame(NamedTuple):
    function: str
    size: int


Chain = tuple[Frame, ...]


class _Section(NamedTuple):
    kind: int
    content: bytes
    link: int
    info: int


class _Symbol(NamedTuple):
    name: str
    is_function: bool
    position: Position
    size: int


class _Instruction(NamedTuple):
    position: Position
    opcode: int
    destination: int
    source: int
    offset: int
    immediate: int


def stack_bytes(chain: Chain) -> int:
    return sum(frame.size for frame in chain)


def call_chains(elf: bytes) -> list[Chain]:
    """Return every call chain that begins at one of the object's programs, whose names have the prefix ``relevo_``."""
    sections = list(_sections(elf))
    symbols = list(_symbols(sections))
    relocations = dict(_relocations(sections, symbols))
    frames: dict[Position, Frame] = {}
    callees: dict[Position, set[Position]] = {}
    for symbol in symbols:
        if symbol.is_function:
            code = list(_instructions(sections, symbol))
            frames[symbol.position] = Frame(symbol.name, _frame_size(code))
            callees[symbol.position] = set(_call_targets(code, relocations))

    def chains_from(function: Position, callers: Chain) -> Iterator[Chain]:
        chain = (*callers, frames[function])
        yield chain
        for callee in sorted(callees[function] & frames.keys()):  # the others are functions of the kernel
            yield from chains_from(callee, chain)

    programs = (position for position, frame in frames.items() if frame.function.startswith("relevo_"))
    return [chain for program in programs for chain in chains_from(program, ())]


def _frame_size(code: Sequence[_Instruction]) -> int:
    """The compiler accesses the stack through the frame pointer, or through a copy to which it adds a constant."""
    lowest = -1  # an empty frame also counts
    copies = set()
    for instruction in code:
        kind = instruction.opcode & CLASS_MASK
        if kind == LOAD_CLASS and instruction.source == FRAME_POINTER:
            lowest = min(lowest, instruction.offset)
        if kind in STORE_CLASSES and instruction.destination == FRAME_POINTER:
            lowest = min(lowest, instruction.offset)
        if instruction.opcode == MOVE_REGISTER and instruction.source == FRAME_POINTER:
            copies.add(instruction.destination)
        if instruction.opcode == ADD_IMMEDIATE and instruction.destination in copies:
            copies.remove(instruction.destination)
            lowest = min(lowest, instruction.immediate)
    return math.ceil(-lowest / FRAME_ALIGNMENT) * FRAME_ALIGNMENT


def _call_targets(code: Sequence[_Instruction], relocations: Mapping[Position, Position]) -> Iterator[Position]:
    """A call is relative to the symbol of its relocation or, without one, to the call itself."""
    for instruction in code:
        if instruction.opcode == CALL and instruction.source == LOCAL_FUNCTION:
            section, base = relocations.get(instruction.position, instruction.position)
            yield section, base + (instruction.immediate + 1) * _INSTRUCTION.size


def _sections(elf: bytes) -> Iterator[_Section]:
    first, count = _FILE_HEADER.unpack_from(elf)
    for number in range(count):
        kind, offset, size, link, info = _SECTION_HEADER.unpack_from(elf, first + number * _SECTION_HEADER.size)
        yield _Section(kind, elf[offset : offset + size], link, info)


def _symbols(sections: Sequence[_Section]) -> Iterator[_Symbol]:
    (table,) = (section for section in sections if section.kind == SHT_SYMTAB)
    names = sections[table.link].content
    for start, info, section, value, size in _SYMBOL.iter_unpack(table.content):
        name = names[start : names.index(0, start)].decode()
        yield _Symbol(name, info & 0xF == STT_FUNC, (section, value), size)


def _relocations(sections: Sequence[_Section], symbols: Sequence[_Symbol]) -> Iterator[tuple[Position, Position]]:
    for section in sections:
        if section.kind == SHT_REL:
            for offset, symbol in _RELOCATION.iter_unpack(section.content):
                yield (section.info, offset), symbols[symbol].position


def _instructions(sections: Sequence[_Section], function: _Symbol) -> Iterator[_Instruction]:
    section, first = function.position
    for start in range(first, first + function.size, _INSTRUCTION.size):
        opcode, registers, offset, immediate = _INSTRUCTION.unpack_from(sections[section].content, start)
        yield _Instruction((section, start), opcode, registers & 0xF, registers >> 4, offset, immediate)
