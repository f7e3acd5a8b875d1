"""Generates the reference pages for commands, problems, metrics and the API.

The texts come from the command help, the problem kinds, the metric HELP lines and the OpenAPI document. Correct them there, and
run ``make docs``. ``scripts/reference`` maps the pages to files.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import Any

import msgspec
from man_pages import IPVSADM, KEEPALIVED, STATUSES, commands, has_columns, options, paragraphs, usage

from relevo import __version__
from relevo.cli.commands import COMMANDS
from relevo.model.extensions import Declaration, Extension
from relevo.model.problem_kinds import Kind
from relevo.model.reason import Reason
from relevo.observe.drop_reasons import DESCRIPTIONS
from relevo.model.snapshot import Snapshot
from relevo.web.api import openapi
from relevo.web.api.openapi import descriptions
from relevo.web.prometheus_metrics import exposition


def table(heads: str, rows: Iterable[Iterable[str]]) -> str:
    """Return a table in Markdown; ``heads`` are the names of its columns, with a comma between them."""
    names = heads.split(", ")
    lines = [f"| {' | '.join(names)} |", "|" + "---|" * len(names)]
    lines += (f"| {' | '.join(map(cell, row))} |" for row in rows)
    return "\n".join(lines) + "\n"


def cell(text: str) -> str:
    """Escape a text for a table cell."""
    return " ".join(text.split()).replace("|", "\\|")


# -- commands ----------------------------------------------------------------------------------------------------------

COMMANDS_HEAD = """# Commands

Results go to standard output, and diagnostics to standard error. `-j` prints JSON, and `NO_COLOR` disables colours.

Scripts can rely on the commands, flags, exit statuses and JSON keys in every later release. The wording of the text output may change,
except for the line `all is well`. Relevo has no public Python API.

"""


def command_page() -> str:
    """Return the page of commands."""
    page = COMMANDS_HEAD
    page += table(
        "command, description", ((f"[`relevo {name}`](#relevo-{name})", does) for name, (_, _, does) in COMMANDS.items())
    )
    page += "\n" + table("exit status, meaning", ((str(number), meaning) for number, meaning in STATUSES))
    for name, command in commands():
        page += f"\n## {name}\n\n    {usage(name, command)}\n\n"
        page += "\n\n".join(map(to_markdown, paragraphs(command))) + "\n\n"
        page += table("option, meaning", ((f"`{option}`", meaning) for option, meaning in options(name, command)))
    # The first line contains the version, which would change the page with every release.
    keepalived = KEEPALIVED.replace(f" {__version__}", "")
    for name, usage_text in (("relevo-ipvsadm", IPVSADM), ("relevo-keepalived", keepalived)):
        page += f"\n## {name}\n\n```\n{usage_text.strip()}\n```\n"
    return page


def to_markdown(paragraph: str) -> str:
    """Return a paragraph of a command's help. Columns in it stay as they are."""
    if has_columns(paragraph):
        return "```\n" + paragraph.replace("\b", "").strip() + "\n```"
    return " ".join(paragraph.split())


# -- problems ----------------------------------------------------------------------------------------------------------

PROBLEMS_HEAD = """# Problems

A problem is a fault that lasts until its cause is fixed. `relevo status --problems` prints each one as a level, a subject, the message
below and a reason. A `critical` problem affects traffic, and a `warning` does not. The kind appears in JSON and as the label `kind` of
the metric `relevo_problem`, and never changes. [Troubleshooting](../guides/troubleshooting.md) is organised by symptom.

"""


def problem_page() -> str:
    """Return the page of problem kinds. A kind's docstring gives the cause, followed by the action if the kind has no advice."""
    docstrings = descriptions([Kind])[Kind.__name__]
    rows = []
    for kind in sorted(Kind):
        cause, _, action = docstrings[kind].partition(". ")
        if kind.advice:
            action = f"{kind.advice[0].upper()}{kind.advice[1:]}. {action}"
        assert cause and action, f"the problem kind {kind} needs a cause and an action"
        rows.append((f"`{kind}`", f"… {kind.sentence}", cause.removesuffix(".") + ".", action))
    return PROBLEMS_HEAD + table("kind, message, cause, action", rows)


# -- metrics -----------------------------------------------------------------------------------------------------------

METRICS_HEAD = """# Metrics

The [web block](keywords.md#web) serves these metrics at `/metrics` in the Prometheus text format. The
[alert rules](../../packaging/monitoring/alerts.yml) and the [Grafana dashboard](../../packaging/monitoring/grafana.json) use them.
`keepalived_metrics` adds the series of mehdy/keepalived-exporter.

"""


def metric_page() -> str:
    """Return the metrics page. It uses a snapshot with one of every object, because only samples have labels."""
    exported = exposition(sample_of(Snapshot), keepalived=True).decode()
    kinds = dict(re.findall(r"^# TYPE (\S+) (\w+)$", exported, re.MULTILINE))
    labels = {name: re.findall(r'(\w+)="', values) for name, values in re.findall(r"^(\w+){(.*)} ", exported, re.MULTILINE)}
    rows = [
        (f"`{name}`", kinds.get(name, ""), ", ".join(f"`{label}`" for label in labels.get(name, ())), meaning)
        for name, meaning in re.findall(r"^# HELP (\S+) (.*)$", exported, re.MULTILINE)
    ]
    reasons = table("reason, packets", [(f"`{reason}`", meaning) for reason, meaning in DESCRIPTIONS.items()])
    packets = "\n## Reasons of `relevo_plane_packets_total`\n\nThe eBPF data plane counts packets by these reasons.\n\n"
    return METRICS_HEAD + table("metric, kind, labels, meaning", rows) + packets + reasons


def sample_of(kind: Any) -> Any:
    """Return a value of a type with one element in every list and mapping."""

    def fill(info: Any) -> Any:
        match info:
            case msgspec.inspect.StructType(cls=cls) if cls is Reason:  # it contains itself
                return Reason("x", ("x",))
            case msgspec.inspect.StructType(cls=cls, fields=fields):
                return cls(**{field.name: fill(field.type) for field in fields})
            case msgspec.inspect.VarTupleType(item_type=item):
                return (fill(item),)
            case msgspec.inspect.DictType(key_type=key, value_type=value):
                return {fill(key): fill(value)}
            case msgspec.inspect.UnionType(types=types):
                return fill(types[0])  # a snapshot has unions with None alone, and None comes last in them
            case msgspec.inspect.EnumType(cls=cls):
                return next(iter(cls))
            case msgspec.inspect.StrType():
                return "x"
            case msgspec.inspect.BoolType():
                return True
            case msgspec.inspect.IntType():
                return 1
            case msgspec.inspect.FloatType():
                return 1.0
        return None

    return fill(msgspec.inspect.type_info(kind))


# -- the API -----------------------------------------------------------------------------------------------------------

API_HEAD = """# HTTP API

The [web block](keywords.md#web) configures the listen address and the tokens. `GET` requests need the `read_token` if one is set, and
`POST` requests need the `write_token`. Send the token as `Authorization: Bearer TOKEN`. `/api/v1/openapi.json` is the OpenAPI document,
which describes every field of the responses. Relevo has no public Python API, so use this one or the JSON output of the commands.

    api=https://lb1.example.com:9165/api/v1
    curl -s $api/summary
    curl -s --unix-socket /run/relevo/web.sock http://relevo/api/v1/summary
    curl -s -H "Authorization: Bearer $TOKEN" -d '{"service": "all", "server": "10.0.0.1", "mode": "drain"}' $api/server
"""
PAGINATION = """
## Pagination

`total` is the number of matches on all pages. If `next` is not empty, pass it as `after` to get the next page. Lists are sorted by name,
so no entry is missed when servers are added or removed between requests.

    curl -sG $api/servers -d state=DOWN -d limit=500
    curl -sG $api/servers -d state=DOWN -d limit=500 --data-urlencode "after=TCP 192.0.2.80:80 10.0.0.9:80"

## Conditional requests

`/summary`, `/services`, `/servers` and `/openapi.json` return an `ETag`. If you send it as `If-None-Match` and the response is unchanged,
the status is 304 without a body. That is rare with `counters`. Other responses contain times or counters, and have no `ETag`.

    curl -s --etag-save tag --etag-compare tag $api/servers?state=DOWN

To receive changes immediately, read `/events/stream`, or long-poll `/events` with `after` and `wait_s`.
"""


def api_page() -> str:
    """Return the page of the HTTP API: paths by groups, and one table of all arguments."""
    document = openapi.document()
    schemas, responses = document["components"]["schemas"], document["components"]["responses"]
    page = API_HEAD
    users: dict[tuple[str, str, str], list[str]] = {}  # an argument that means the same in several paths has one row
    for group in document["tags"]:
        rows = []
        for path, method, operation in operations(document, group["name"]):
            arguments = list(arguments_of(operation, schemas))
            rows.append((method.upper(), f"`{path}`", operation["summary"], ", ".join(f"`{name}`" for name, _, _ in arguments)))
            for argument in arguments:
                users.setdefault(argument, []).append(f"`{path.removeprefix('/api/v1')}`")
        page += f"\n## {group['name']}\n\n" + table("method, path, description, arguments", rows)
    page += PAGINATION + "\n## Status codes\n\nAn error response has its reason in the field `error`.\n\n"
    page += table("status, meaning", ((status, response["description"]) for status, response in responses.items()))
    page += "\n## Arguments\n\n`GET` takes them from the query, `POST` from a JSON object.\n\n"
    listed = ((f"`{name}`", ", ".join(paths), values, meaning) for (name, values, meaning), paths in sorted(users.items()))
    return page + table("argument, paths, values, meaning", listed)


def operations(document: dict[str, Any], group: str) -> Iterator[tuple[str, str, dict[str, Any]]]:
    """Yield path, method and description of the operations of a group."""
    for path, methods in document["paths"].items():
        for method, operation in methods.items():
            if group in operation["tags"]:
                yield path, method, operation


def arguments_of(operation: dict[str, Any], schemas: dict[str, Any]) -> Iterator[tuple[str, str, str]]:
    """Yield the arguments of an operation, each with its values and its meaning."""
    for parameter in operation.get("parameters", ()):
        if parameter["in"] == "query":
            yield parameter["name"], values_of(parameter["schema"], schemas), parameter["description"]
    if "requestBody" in operation:
        reference = operation["requestBody"]["content"]["application/json"]["schema"]["$ref"]
        for name, field in resolved(reference, schemas)["properties"].items():
            yield name, values_of(field, schemas), field["description"]


def resolved(reference: str, schemas: dict[str, Any]) -> dict[str, Any]:
    """Return what ``#/components/schemas/NAME`` stands for."""
    return schemas[reference.rpartition("/")[2]]


def values_of(schema: dict[str, Any], schemas: dict[str, Any]) -> str:
    """Return the words, or the range, that a schema allows; nothing for free text."""
    if "$ref" in schema:
        return values_of(resolved(schema["$ref"], schemas), schemas)
    if "enum" in schema:
        return ", ".join(f"`{word}`" for word in schema["enum"])
    if "maximum" in schema:
        values = f"{schema['minimum']:g} to {schema['maximum']:,}".replace(",", " ")
        return f"{values}, by default {schema['default']:g}" if schema.get("default") else values
    # An optional field is `anyOf` its type and null, and null has no values.
    return next((values for option in schema.get("anyOf", ()) if (values := values_of(option, schemas))), "")


# -- extensions --------------------------------------------------------------------------------------------------------

EXTENSIONS_HEAD = """# Extensions

An extension is something that Relevo changes on the host or sends to the network, and keepalived does not. `relevo doctor` lists the
extensions of your file, and `relevo check` names the sysctls among them, because other programs share those.

With a file that has only keepalived's keywords, Relevo may observe and report. It does not drop a packet that keepalived would
deliver, block or undo the work of the operator or another program, or exceed a configured pace. The automatic extensions state the
narrow exceptions, such as the reset filter and the restoration of a service that the node is serving.

This setting disables every extension that no Relevo keyword in the file requests:

```
global_defs {
    extensions off
}
```

It also changes the default of `passive_check` to `off`. Use the same value on all nodes.
"""
EXTENSIONS_TAIL = """
## What no setting removes

- **Relevo's own files and processes.** It runs [several processes](privileges.md), which need [more memory](performance.md#memory)
  than keepalived's. It keeps a control socket, its earlier configurations and its events in [its directories](files.md).
- **Loaded kernel modules.** The kernel loads a module when Relevo first uses or queries it, such as `xfrm_user`. The module stays
  loaded after a stop.
- **Replaced workers.** The supervisor starts a worker process again if it has crashed or hangs.
- **Different results.** [Differences from keepalived](keepalived-differences.md) lists where the same keyword or event has another
  result, such as the timeouts of scripts.
"""


def extension_page() -> str:
    """Return the page of extensions."""
    declarations = [extension.declaration for extension in Extension]
    columns = "extension, data planes, when, Relevo then, purpose"
    page = EXTENSIONS_HEAD + "\n## Automatic extensions\n\nA file with only keepalived's keywords can have these.\n\n"
    page += table(f"{columns}, kept with `extensions off` by", (extension_row(each) for each in declarations if each.automatic))
    page += "\n## Requested extensions\n\nThese need a keyword or a command of Relevo, and `extensions off` does not affect them.\n\n"
    page += table(f"{columns}, requested by", (extension_row(each) for each in declarations if not each.automatic))
    return page + EXTENSIONS_TAIL


def extension_row(declaration: Declaration) -> tuple[str, ...]:
    planes = ", ".join(f"`{name}`" for name in sorted(declaration.planes)) or "any"
    return declaration.title, planes, declaration.trigger, declaration.effect, declaration.purpose, declaration.request or "–"
