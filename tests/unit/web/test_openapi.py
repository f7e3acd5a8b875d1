"""The document of the API: everything in it says what it means."""

from __future__ import annotations

import json
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest

from relevo.observe import event_history
from relevo.web.api_routes import BASE, STREAM
from relevo.web.docstrings import descriptions
from relevo.web.openapi import document

SCHEMAS = document()["components"]["schemas"]
PLAIN = {"Verdict.problems", "Problem.subject", "Problem.reason"}
"""Fields whose names say enough."""


def test_every_type_field_and_argument_is_described() -> None:
    """A docstring below a field describes it."""
    silent = [name for name, shape in SCHEMAS.items() if not shape["description"]]
    for name, shape in SCHEMAS.items():
        silent += [
            f"{name}.{field}"
            for field, described in shape.get("properties", {}).items()
            if not described.keys() & {"description", "$ref"}
        ]
    for path, methods in document()["paths"].items():
        for operation in methods.values():
            silent += [
                f"{path} {parameter['name']}" for parameter in operation.get("parameters", ()) if not parameter["description"]
            ]
    assert {*silent} <= PLAIN


def test_every_operation_has_a_name_of_its_own() -> None:
    names = [operation["operationId"] for methods in document()["paths"].values() for operation in methods.values()]
    assert sorted(names) == sorted({*names})


def test_every_default_is_a_value_that_its_schema_allows() -> None:
    jsonschema = pytest.importorskip("jsonschema_rs")
    fields = {f"{name}.{key}": field for name, shape in SCHEMAS.items() for key, field in shape.get("properties", {}).items()}
    components = {"components": {"schemas": SCHEMAS}}
    defaults = {name: field for name, field in json.loads(msgspec.json.encode(fields)).items() if "default" in field}
    assert len(defaults) > 100
    assert [name for name, field in defaults.items() if not jsonschema.is_valid(field | components, field["default"])] == []


@pytest.mark.parametrize("source", [None, "class Event(", ImportError()])
def test_without_the_source_types_are_described_and_their_fields_are_not(source: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    def get_source(_: str) -> Any:
        if isinstance(source, Exception):
            raise source
        return source

    monkeypatch.setattr(event_history, "__loader__", SimpleNamespace(get_source=get_source))
    described = descriptions([event_history.Event])["Event"]
    assert (described[""], described["number"]) == ("Something that changed.", "")


def test_words_of_an_enumeration_are_described_as_json_has_them() -> None:
    assert "\n- `maint`: Out of service." in SCHEMAS["ServerMode"]["description"]


def test_an_array_names_its_places() -> None:
    assert [place["title"] for place in SCHEMAS["Sample"]["prefixItems"]] == [
        "at",
        "connections",
        "bytes_in",
        "bytes_out",
        "active",
    ]


def test_the_stream_is_no_json() -> None:
    operation = document()["paths"][BASE + STREAM.path]["get"]
    assert [*operation["responses"]["200"]["content"]] == ["text/event-stream"]
    assert "Last-Event-ID" in [parameter["name"] for parameter in operation["parameters"]]
