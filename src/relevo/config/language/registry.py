"""The declarations of the configuration language: a ``Keyword`` for each word, and a ``Block`` for each kind of block.

An administrator writes::

    vrrp_instance VI_1 {
        priority 150
    }

and a ``keywords.py`` declares both words::

    PRIORITY = Keyword("priority", integer(1, 255, "a priority"), "the node with the highest priority becomes master")
    VRRP_INSTANCE = Block("vrrp_instance", (PRIORITY, …), (VrrpInstance,), header=read_name, syntax="NAME")
    INSTANCES = repeated_block(VRRP_INSTANCE, "a virtual router")

Everything else is derived from these declarations. ``evaluate`` parses lines into values, ``block_values`` picks the value that
applies, and the reference page, ``relevo explain``, completion and "did you mean" are generated from them. To add a keyword,
declare it in its block and use it in a file of ``tests/corpus``: a test fails if the corpus does not use a keyword.
"""

from __future__ import annotations

import enum
from collections.abc import Callable
from typing import Any, Final, Generic, TypeVar

import msgspec
from msgspec.structs import force_setattr

from relevo.config.language.argument_cursor import Cursor
from relevo.config.language.argument_types import Argument
from relevo.config.text.mask_secrets import is_secret

T = TypeVar("T")

ASSEMBLED: Final = "assembled"
"""``target`` of a keyword that the model builder must read itself, although the model has a field of the same name."""
BLOCKS: Final[dict[str, Block]] = {}
"""Every block by name. It is used to resolve ``inherits``, and to find the block in which a misplaced keyword belongs."""


class Repeat(enum.Enum):
    """What happens when a keyword is repeated in a block. keepalived has all four behaviours, and documents few of them."""

    LAST = enum.auto()
    """The last occurrence wins."""
    FIRST = enum.auto()
    """The first occurrence wins; later ones are reported."""
    JOIN = enum.auto()
    """Lists are concatenated, and blocks are merged."""
    EACH = enum.auto()
    """Every occurrence is a separate value, as with ``real_server``."""


class SupportLevel(enum.StrEnum):
    """Relevo's level of support for a keepalived keyword."""

    SUPPORTED = "supported"
    NO_EFFECT = "no effect"
    """It is parsed and validated, but the result is the same without it. ``Keyword.reason`` gives the reason."""
    NOT_IMPLEMENTED = "not implemented"
    """It is parsed and validated, but its function is missing."""


class Role(enum.Enum):
    """The meaning of a keyword's value for the tools that rewrite a file: ``relevo lab`` and ``relevo pair``."""

    ENDPOINT = enum.auto()  # an address and a port
    INTERFACE = enum.auto()  # an interface, or a block of them
    INTERVAL = enum.auto()  # a time that the lab shortens
    FORWARDING = enum.auto()  # a forwarding method
    ROUTES = enum.auto()  # a block of routes
    OWN_ADDRESS = enum.auto()  # an address of this node
    OWN_ADDRESSES = enum.auto()  # a block of addresses of this node
    PEER_ADDRESS = enum.auto()  # the peer's address, unless it is a router
    NODE_NAME = enum.auto()  # the name of this node
    MAY_NAME_NODE = enum.auto()  # a word that may contain the name of this node


class Keyword(msgspec.Struct, Generic[T], frozen=True):
    """The declaration of one keyword in one block. Only the first three fields are required."""

    name: str
    argument: Argument[T]
    """The parser of its value, with the syntax for the reference page."""
    help: str
    """Its description on the reference page."""
    target: str = ""
    """The model field that receives the value, by default ``name``. Without such a field, the model builder reads the value."""
    default: T | None = None
    """The value when the keyword is absent, if neither the model nor an inherited keyword has a default: see ``defaults``."""
    default_text: str = ""
    """The default in words. Write no number: ``{}`` expands to the default, ``{real_server.weight}`` to another keyword's."""
    inherits: tuple[str, ...] = ()
    """The keywords whose value applies when this one is absent, as ``block.keyword``, the nearest first."""
    repeat: Repeat = Repeat.LAST
    resets: bool = False
    """Whether an invalid argument restores the default (a few keepalived keywords). Otherwise an earlier valid line applies."""
    sets: str = ""
    """Another keyword of the block whose value this one sets, as ``nopreempt`` sets ``preempt``."""
    alias_of: str = ""
    """The keyword for which this is a deprecated name or a known misspelling."""
    note: str = ""
    """A warning that is reported for every use of the keyword."""
    prerequisite: tuple[str, str] | None = None
    """A keyword that must come earlier in the block, and its value (empty for any): keepalived reads from top to bottom."""
    merge: Callable[[T, T, Cursor], T] | None = None
    """Combines the earlier value with that of a repetition, where no kind of ``Repeat`` fits."""
    is_repairable: bool = True
    """Whether a missing brace of its block is added. It must not be if keepalived has the keyword only in other blocks."""
    role: Role | None = None
    """It also applies to the keyword's synonyms, and to the keywords of the same name in other blocks."""
    support: SupportLevel = SupportLevel.SUPPORTED
    reason: str = ""
    """For a ``support`` other than ``SUPPORTED``: the consequence for the user."""
    conditional: bool = False
    """For ``NOT_IMPLEMENTED``: whether the function is missing only in some configurations, which the model builder reports."""

    # A declaration does not give the remaining fields. They are computed once, because parsing needs them for every line.
    key: str = ""
    """The name under which the block stores the value. Several keywords may share one."""
    sources: tuple[tuple[str, str], ...] = ()
    """``inherits`` as pairs of block and keyword."""
    is_list_item: bool = False
    """Whether the keyword opens a block that is just appended to a list, as ``real_server`` does."""
    value_cache: dict[str, T] = {}
    """A cache of valid arguments and their values: ten thousand servers may have the same weight."""

    def __post_init__(self) -> None:
        # This runs for every keyword at the start of every command that reads a configuration: keep the common case short.
        force_setattr(self, "key", self.sets or self.alias_of or self.name)
        if self.repeat is Repeat.EACH and self.argument.takes_block:
            force_setattr(self, "is_list_item", self._is_unconditional and not self.resets)
        if self.inherits:
            force_setattr(self, "sources", tuple([tuple(source.split(".", 1)) for source in self.inherits]))

    @property
    def _is_unconditional(self) -> bool:
        """Whether the keyword never causes a warning and does not depend on earlier lines."""
        return not self.note and self.prerequisite is None and self.support is SupportLevel.SUPPORTED

    @property
    def secret(self) -> bool:
        return is_secret(self.name)

    @property
    def cacheable(self) -> bool:
        """Whether the value depends on the argument alone, so that it may be cached in ``value_cache``."""
        overwrites = self.repeat is Repeat.LAST and self.merge is None
        return overwrites and self._is_unconditional and not self.argument.takes_block and not self.secret


class Block(msgspec.Struct, frozen=True, eq=False):
    """The declaration of a kind of block, such as ``vrrp_instance NAME { … }``. Creating it registers it in ``BLOCKS``."""

    name: str
    """The keyword that opens the block; empty for the top level."""
    keywords: tuple[Keyword[Any], ...]
    models: tuple[type[msgspec.Struct], ...] = ()
    """The structs that are built from the values. If two have a field of the same name, the first receives the value."""
    header: Callable[[Cursor, Any], None] | None = None
    """The parser of the words between the keyword and the opening brace. Its second argument is the block's ``Fields``."""
    syntax: str = ""
    """These words as the reference page shows them."""
    may_omit_braces: bool = False
    """Whether the keyword is also valid without a block. The model builder decides whether that makes sense."""

    # A declaration does not give the remaining fields.
    table: dict[str, Keyword[Any]] = {}
    """``keywords`` by name."""
    defaults: dict[str, Any] = {}
    """The cache of ``default_of``."""

    def __post_init__(self) -> None:
        BLOCKS.setdefault(self.name, self)
        fields = {name for model in self.models for name in model.__struct_fields__}
        for keyword in self.keywords:
            self.table[keyword.name] = keyword
            if keyword.target and keyword.target not in fields and keyword.target != ASSEMBLED:
                raise AssertionError(f"{self.name}.{keyword.name}: no model of the block has a field '{keyword.target}'")

    def model_of(self, keyword: Keyword[Any]) -> type[msgspec.Struct] | None:
        """Return the model that receives a keyword's value; ``None`` if the model builder reads the value itself."""
        name = keyword.target or keyword.name
        return next((model for model in self.models if name in model.__struct_fields__), None)


def old_spelling(name: str, argument: Argument[T], *, of: str, renamed_in: str = "", repeat: Repeat = Repeat.LAST) -> Keyword[T]:
    """Declare a deprecated name of the keyword ``of``. ``renamed_in`` is the keepalived release that replaced it."""
    note = f"'{name}' was renamed '{of}' in keepalived {renamed_in}" if renamed_in else f"'{name}' is the old spelling of '{of}'"
    return Keyword(name, argument, f"old spelling of {of}", alias_of=of, note=note, repeat=repeat)
