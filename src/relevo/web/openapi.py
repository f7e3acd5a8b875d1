"""The OpenAPI document, from the rows of ``operations`` and the docstrings of what they take and give.

No operation is described by hand: a new row appears by itself, and a better description is a better docstring of the type or its
field. msgspec makes the schemas; this module adds the texts, the headers, and the failures that all operations share.
"""

from __future__ import annotations

from functools import cache
from typing import Any, Final

import msgspec

from relevo import __version__
from relevo.observe.event_history import Event, EventKind
from relevo.observe.health import Verdict
from relevo.web.api_arguments import Counted
from relevo.web.api_routes import BASE, OPERATIONS, STREAM, Operation
from relevo.web.docstrings import Descriptions, descriptions

_REF: Final = "#/components/schemas/{name}"


class Failure(msgspec.Struct, frozen=True):
    """Why a request was refused."""

    error: str
    """The reason, for people."""


_ABOUT: Final = """State and operations of one node.

A name that ends in `_at` is a time in Unix seconds, one that ends in `_s` a duration in seconds. Later releases add fields."""
_FAILURES: Final = {
    "400": "The arguments are not what the operation takes.",
    "401": "A token is needed.",
    "403": "The token is not for that, or another site sends the request.",
    "404": "There is nothing of that name.",
    "409": "The state of the node does not allow it, for the reason that is given.",
    "413": "The request is too long.",
    "421": "This node is not known by the name in the request.",
    "500": "A mistake in the daemon: please report it.",
    "503": "The daemon does not answer, or has too much to do.",
}
_EXAMPLE_EVENT: Final = Event(
    number=7, at=1_800_000_009.5, kind=EventKind.INSTANCE, name="VI_1", state="MASTER", reason="no adverts"
)
_EVENT_STREAM: Final = {
    "description": "Server-sent events: `data` is an `Event` as JSON, `id` names it. There is a comment every 15 s without one.",
    "content": {
        "text/event-stream": {
            "schema": {"type": "string"},
            "example": f"id: 1800000000.25:7\ndata: {msgspec.json.encode(_EXAMPLE_EVENT).decode()}\n\n",
        }
    },
}
_LAST_EVENT_ID: Final = {
    "name": "Last-Event-ID",
    "in": "header",
    "description": "The `id` of the last event that the client has: it goes on after that. Browsers send it when they come back.",
    "schema": {"type": "string", "pattern": r"^([0-9]+(\.[0-9]+)?:[0-9]+)?$"},
}
_IF_NONE_MATCH: Final = {
    "name": "If-None-Match",
    "in": "header",
    "description": "The `ETag` of an answer that the client has: if it still holds, the status is 304, and there is no body.",
    "schema": {"type": "string"},
}
_ETAG: Final = {"ETag": {"description": "Names this answer.", "schema": {"type": "string"}}}


@cache
def document() -> dict[str, Any]:
    """Return the document."""
    rows = (*OPERATIONS, STREAM)
    types: list[type] = [Failure, *(kind for row in rows for kind in (row.gives, row.takes))]
    types = sorted({*types}, key=lambda kind: kind.__name__)  # the same document at each start: it has an ``ETag``
    _, components = msgspec.json.schema_components(types, ref_template=_REF)
    described = descriptions(types)
    for name, schema in components.items():
        _describe_type(schema, described[name])
    # Clients that were generated from this document know a condition by the name that people have for it.
    renamed = msgspec.json.encode(components).replace(b'"Condition"', b'"Problem"').replace(b'/Condition"', b'/Problem"')
    components = msgspec.json.decode(renamed)
    paths: dict[str, Any] = {}
    for row in rows:
        components[row.takes.__name__].update(row.takes.rule)
        paths.setdefault(BASE + row.path, {})[row.method.lower()] = _describe(row, components)
    return {
        "openapi": "3.1.0",
        "info": {"title": "Relevo", "version": __version__, "description": _ABOUT},
        "tags": [{"name": group} for group in dict.fromkeys(row.group for row in rows)],
        "paths": paths,
        "components": {
            "schemas": components,
            "responses": {status: {"description": text, "content": _json(Failure)} for status, text in _FAILURES.items()},
            "securitySchemes": {"token": {"type": "http", "scheme": "bearer", "description": "read_token or write_token"}},
        },
        "security": [{}, {"token": []}],
    }


def _describe_type(schema: dict[str, Any], described: Descriptions) -> None:
    """Add what docstrings say of a structure, or of an enumeration."""
    schema["description"] = described.pop("")
    if "enum" in schema:
        schema["description"] += "".join(f"\n- `{word}`: {text}" for word, text in described.items() if text)
    for name, field in schema.get("properties", {}).items():
        if described[name]:  # others refer to a type that says it
            field["description"] = described[name]
        if field.get("minItems") and field.get("default") == []:  # it may be left out, but not be given empty
            del field["default"]
    # A structure that is sent as an array (``array_like``) has no names there.
    for (name, text), field in zip(described.items(), schema.get("prefixItems", ()), strict=False):
        field.update(title=name, description=text)


def _describe(operation: Operation, components: dict[str, Any]) -> dict[str, Any]:
    name = operation.takes.__name__
    entry: dict[str, Any] = {
        "tags": [operation.group],
        "summary": operation.summary,
        "operationId": _name_of(operation),
        "responses": {
            "200": _EVENT_STREAM if operation is STREAM else {"description": "Done.", "content": _json(operation.gives)},
            **{status: {"$ref": f"#/components/responses/{status}"} for status in _FAILURES},
        },
    }
    if operation.gives is Verdict:
        entry["responses"]["503"] = {"description": "There is a problem of this level.", "content": _json(operation.gives)}
    if operation.method == "GET":
        fields, required = components[name]["properties"], components[name].get("required", ())
        entry["parameters"] = [
            {"name": field, "in": "query", "required": field in required, **_query(schema)} for field, schema in fields.items()
        ]
    else:
        if operation.takes.__struct_fields__:
            entry["requestBody"] = {"required": True, "content": _json(operation.takes)}
        entry["security"] = [{"token": []}]
    if operation is STREAM:
        entry["parameters"].append(_LAST_EVENT_ID)
    if issubclass(operation.takes, Counted):  # the lists and the summary, which stay the same while nothing happens
        entry["parameters"].append(_IF_NONE_MATCH)
        entry["responses"]["200"]["headers"] = _ETAG
        entry["responses"]["304"] = {"description": "The client has this answer already.", "headers": _ETAG}
    return entry


def _name_of(operation: Operation) -> str:
    """Return the name that generated clients give an operation. Of two with one path, the one that reads has the plain name."""
    name = operation.path.strip("/").replace("/", "_")
    shares_path = any(other.path == operation.path and other is not operation for other in OPERATIONS)
    return f"{name}_change" if shares_path and operation.method != "GET" else name


def _query(field: dict[str, Any]) -> dict[str, Any]:
    """Return the description and the schema of a field in a query, where ``null`` is the word left out."""
    options = [option for option in field.get("anyOf", ()) if option.get("type") != "null"]
    schema = options[0] if len(options) == 1 else {name: value for name, value in field.items() if name != "description"}
    return {"description": field.get("description", ""), "schema": schema}


def _json(kind: type) -> dict[str, Any]:
    return {"application/json": {"schema": {"$ref": _REF.format(name=kind.__name__)}}}
