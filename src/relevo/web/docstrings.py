"""Extracts descriptions of fields and enumeration members from the docstrings in the source.

    descriptions([Event])["Event"]    {"": <the class docstring>, "number": <the docstring below that field>, …}

The OpenAPI document uses these descriptions. Python discards a docstring below a field, so this module parses the source of the
class. A field without a docstring is described by the sentences of the class docstring that mention it.
"""

from __future__ import annotations

import ast
import enum
import inspect
import re
import sys
from collections.abc import Iterable
from itertools import pairwise
from typing import Any, Final

import msgspec

from relevo.host.files import release_archive

_SENTENCE: Final = re.compile(r"(?<=\.)\s+(?=[^a-z])")
"""Matches the boundary between two sentences."""

Descriptions = dict[str, str]
"""The descriptions of one class, by JSON key or enumeration value. The key ``""`` describes the class itself."""
_FieldDocstrings = dict[tuple[str, str], str]
"""The field docstrings of one module, by class name and field name."""


def descriptions(roots: Iterable[type]) -> dict[str, Descriptions]:
    """Describe the ``roots``, and every struct and enumeration that their fields use. The keys are class names."""
    classes: set[type] = set()
    for root in roots:
        _collect_classes(msgspec.inspect.type_info(root), classes)
    modules = {base.__module__ for cls in classes for base in cls.__mro__}  # a field may be inherited from another module
    by_module = {module: _field_docstrings(module) for module in modules}
    return {cls.__name__: _describe(cls, by_module) for cls in classes}


def _collect_classes(info: Any, classes: set[type]) -> None:
    """Add to ``classes`` the structures and enumerations in a type, as ``msgspec.inspect`` describes it."""
    match info:
        case msgspec.inspect.StructType(cls=cls, fields=fields):
            if cls not in classes:  # a structure may contain itself
                classes.add(cls)
                for field in fields:
                    _collect_classes(field.type, classes)
        case msgspec.inspect.EnumType(cls=cls):
            classes.add(cls)
        case _:
            for inner in _inner_types(info):
                _collect_classes(inner, classes)


def _inner_types(info: Any) -> list[Any]:
    """Return the types that an annotated type, a collection, a union or a tuple is made of."""
    single = [getattr(info, name) for name in ("type", "item_type", "key_type", "value_type") if hasattr(info, name)]
    return [*single, *getattr(info, "types", ()), *getattr(info, "item_types", ())]


def _field_docstrings(module: str) -> _FieldDocstrings:
    """Read the docstrings below fields from the source of a module; there are none if the source is missing."""
    if not module.startswith("relevo."):
        return {}
    try:
        tree = ast.parse(release_archive.read_bytes(sys.modules[module].__file__ or ""))
    except (OSError, SyntaxError, ValueError):  # only bytecode is installed
        return {}
    docstrings = {}
    for cls in tree.body:
        if not isinstance(cls, ast.ClassDef):
            continue
        for statement, following in pairwise(cls.body):
            match statement, following:
                case (
                    ast.AnnAssign(target=ast.Name(id=field)) | ast.Assign(targets=[ast.Name(id=field)]),
                    ast.Expr(value=ast.Constant(value=str(docstring))),
                ):
                    docstrings[cls.name, field] = _markdown(docstring)
    return docstrings


def _describe(cls: Any, by_module: dict[str, _FieldDocstrings]) -> Descriptions:
    docstring = inspect.cleandoc(cls.__doc__ or "")
    first_paragraph, _, _ = docstring.partition("\n\n")
    described = {"": _markdown(first_paragraph)}
    if issubclass(cls, enum.Enum):
        return described | {member.value: _docstring_below(cls, member.name, by_module) for member in cls}
    sentences = [_markdown(sentence) for sentence in _SENTENCE.split(docstring)]
    for field, key in zip(cls.__struct_fields__, cls.__struct_encode_fields__, strict=True):
        mentions = " ".join(sentence for sentence in sentences if f"`{key}`" in sentence)
        described[key] = _docstring_below(cls, field, by_module) or mentions
    return described


def _docstring_below(cls: type, field: str, by_module: dict[str, _FieldDocstrings]) -> str:
    """Return the docstring of a field from the nearest class that has one."""
    for base in cls.__mro__:
        if docstring := by_module[base.__module__].get((base.__name__, field)):
            return docstring
    return ""


def _markdown(text: str) -> str:
    """Return a docstring as one line of Markdown."""
    return " ".join(text.split()).replace("``None``", "`null`").replace("``", "`")
