"""The model has no unused fields: every field of the model's structs is read outside ``config`` and ``model``.

A field counts as read where its name is an attribute that is loaded, a keyword of a class pattern, or a constant name given to
``getattr``. Names are all that is compared: a field of a common name may pass without a reader of its own.
"""

import ast
import importlib
import pkgutil
from pathlib import Path

import msgspec

import relevo
import relevo.model

SOURCE = Path(relevo.__file__).parent


def structs() -> list[type[msgspec.Struct]]:
    found: dict[str, type[msgspec.Struct]] = {}
    for module in pkgutil.iter_modules(relevo.model.__path__):
        for value in vars(importlib.import_module(f"relevo.model.{module.name}")).values():
            if isinstance(value, type) and issubclass(value, msgspec.Struct) and value is not msgspec.Struct:
                found[value.__name__] = value
    # The snapshot is the JSON of the status, so clients read all its fields.
    return [struct for struct in found.values() if struct.__module__ != "relevo.model.snapshot"]


def names_read(tree: ast.AST) -> set[str]:
    found: set[str] = set()
    for node in ast.walk(tree):
        if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Load):
            found.add(node.attr)
        elif isinstance(node, ast.MatchClass):
            found.update(node.kwd_attrs)
        elif isinstance(node, ast.Call) and isinstance(node.func, ast.Name) and node.func.id == "getattr":
            found.update(str(argument.value) for argument in node.args[1:2] if isinstance(argument, ast.Constant))
    return found


def names_read_by_the_program() -> set[str]:
    files = [path for path in SOURCE.rglob("*.py") if path.relative_to(SOURCE).parts[0] not in ("config", "model")]
    return set().union(*(names_read(ast.parse(path.read_text())) for path in files))


READ_BY_CLIENTS = {("AccessListSummary", "widened")}
"""Response fields that only API clients read: the CLI computes this one before it sends the request."""
READ_BY_THE_RELEASE = {("WriterClaim", "unused_term"), ("Hello", "decodes_connections"), ("NodeProgress", "supports_options")}
"""Fields of messages that a peer of 0.4.0 requires."""
READ_THROUGH_PROPERTIES = {
    ("VirtualServer", "namesakes"),
    ("Directors", "heartbeat_timeout_s"),
    ("ConnectionFilter", "virtual_last_port"),
    ("GlobalDefs", "fence_timeout_s"),
    ("VirtualServer", "separate_ports"),
    ("BackupBlock", "check_count"),
}
"""Fields that are read through the model: by ``name``, ``detection_s``, ``predicate``, ``effective_fence_timeout_s``,
``checks_of_block`` and the module ``port_ranges``."""
FIELDS = sorted(
    {(struct.__name__, name) for struct in structs() for name in struct.__struct_fields__}
    - READ_BY_CLIENTS
    - READ_BY_THE_RELEASE
    - READ_THROUGH_PROPERTIES
)


def test_the_model_has_structs():
    assert {"VrrpInstance", "VirtualServer", "HttpCheck", "GlobalDefs"} <= {name for name, _ in FIELDS}


def test_every_field_is_read_somewhere():
    read = names_read_by_the_program()
    assert [f"{struct}.{field}" for struct, field in FIELDS if field not in read] == []


def test_names_read_finds_attributes_patterns_and_getattr():
    tree = ast.parse("a.b\na.c = 1\nmatch a:\n    case X(d=1):\n        pass\ngetattr(a, 'e')\ngetattr(a, name)\nf(g=1)")
    assert names_read(tree) == {"b", "e", "d"}
