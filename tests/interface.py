"""Lists the public interface, one item per line: commands and flags, JSON keys, routes, metrics and keywords.

``python -m tests.interface > tests/interface.txt`` updates the list. A name that leaves it needs a row in the upgrade notes.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from typing import Any, get_args

import click
import msgspec

from relevo.alerts.alert_texts import problem_alert
from relevo.api import schema
from relevo.cli.commands import relevo
from relevo.compat.ipvsadm.options import OPTIONS
from relevo.compat.keepalived.options import OPTIONS as KEEPALIVED_OPTIONS
from relevo.compat.keepalived.options import SIGNALS
from relevo.config.language.keyword_reference import blocks
from relevo.model import Configuration
from relevo.model.active_problem import Problem
from relevo.model.problem_kinds import REPORTED_AS_STATE_CHANGES, Kind, Level
from relevo.node.recorder import recording_file
from relevo.sim.worst_case import WorstCaseReport
from relevo.web.api.openapi import document
from relevo.web.api.routes import BASE, OPERATIONS
from relevo.web.prometheus_metrics import exposition
from tests.unit.web.fake_client import snapshot


def commands(command: click.Command, words: str) -> Iterator[str]:
    """Yield a command, its flags and arguments, and its subcommands."""
    yield words
    context = click.Context(command)
    for parameter in command.get_params(context):
        if {*parameter.opts} <= {"-h", "--help"}:  # on every command; names depend on the first invocation
            continue
        if isinstance(parameter, click.Option):
            yield from (
                f"{words} {flag}{'' if parameter.is_flag else ' …'}" for flag in (*parameter.opts, *parameter.secondary_opts)
            )
        else:
            yield f"{words} {parameter.make_metavar(context)}"
    if isinstance(command, click.Group):
        for name in command.list_commands(context):
            below = command.get_command(context, name)
            assert below is not None
            yield from commands(below, f"{words} {name}")


def leaves(shape: dict[str, Any], known: dict[str, Any], path: str, seen: tuple[str, ...] = ()) -> Iterator[str]:
    """Yield every key of a JSON schema with its type, and the values of each enum."""
    if "$ref" in shape:
        name = shape["$ref"].rpartition("/")[2]
        if name not in seen:
            yield from leaves(known[name], known, path, (*seen, name))
        return
    for each in shape.get("anyOf", ()):
        yield from leaves(each, known, path, seen)
    for word in shape.get("enum", ()):
        yield f"{path}={word}"
    for name, each in shape.get("properties", {}).items():
        yield from leaves(each, known, f"{path}.{name}", seen)
    for name in ("items", "additionalProperties"):
        if isinstance(shape.get(name), dict):
            yield from leaves(shape[name], known, f"{path}{'[]' if name == 'items' else '.*'}", seen)
    for each in shape.get("prefixItems", ()):
        yield from leaves(each, known, f"{path}[]", seen)
    if "type" in shape and not shape.keys() & {"properties", "items", "enum"}:
        yield f"{path}: {shape['type']}"


def json_of(kind: Any, path: str) -> Iterator[str]:
    """Yield the keys of a type."""
    (shape,), known = msgspec.json.schema_components([kind])
    yield from leaves(shape, known, path)


def recording_format() -> Iterator[str]:
    """Yield the tag and the fields of every input and decision that a recording can contain."""
    for kind in (*recording_file.INPUTS.values(), *get_args(recording_file.Decision)):
        tag = kind.__struct_config__.tag
        yield f"recording {tag}"
        for field in msgspec.structs.fields(kind):
            path = f"recording {tag}.{field.encode_name}"
            yield path
            # The lines of `config` cover a configuration. `entry` is a route or a rule, which have no tags.
            if field.name not in ("configuration", "entry"):
                yield from json_of(field.type, path)


def lines() -> list[str]:
    """Return the whole interface."""
    found = set(commands(relevo, "relevo"))
    found |= {f"relevo-keepalived --{name}" for name in KEEPALIVED_OPTIONS}
    found |= {f"relevo-keepalived --signum={name}" for name in SIGNALS}
    found |= {f"relevo-ipvsadm --{name}" for name in OPTIONS}
    found |= {*json_of(Configuration, "config"), *json_of(WorstCaseReport, "simulate")}
    for request, answer in schema.RESPONSE_TYPES.items():
        command = schema.COMMANDS[request]
        found |= {*json_of(request, f"ask {command}"), *json_of(answer, f"answer {command}")}
    found |= set(recording_format())
    found |= {f"openapi schema {name}" for name in document()["components"]["schemas"]}
    for path, methods in document()["paths"].items():
        for method, described in methods.items():
            found.add(f"{method.upper()} {path}")
            found |= {f"{method.upper()} {path} {each['name']}" for each in described.get("parameters", ())}
    for operation in OPERATIONS:
        route = f"{operation.method} {BASE}{operation.path}"
        found |= {f"{route} {name}" for name in operation.arguments_type.__struct_fields__}
        if operation.response_type not in schema.RESPONSE_TYPES.values():
            found |= set(json_of(operation.response_type, f"answer {route}"))
    for line in exposition(snapshot(), keepalived=True).decode().splitlines():
        found.add(f"metric {line.split()[2]}" if line.startswith("# TYPE") else f"metric {_labels(line)}")
    found |= {f"keyword {block.name}: {name}" for block in blocks() for each in block.keywords for name in (each.name, each.key)}
    for kind in set(Kind) - REPORTED_AS_STATE_CHANGES:
        found.add(f"email {kind}: {problem_alert(Problem.of(Level.WARNING, kind, 'SUBJECT'), raised=True).subject}")
    return sorted(found - {"metric #"})


def _labels(line: str) -> str:
    """Return a metric with the names of its labels."""
    name, _, rest = line.partition("{")
    if name.startswith("#"):
        return "#"
    names = [each.partition("=")[0] for each in rest.partition("}")[0].split('",')]
    return f"{name}{{{','.join(filter(None, names))}}}"


if __name__ == "__main__":
    sys.stdout.write("".join(f"{line}\n" for line in lines()))
