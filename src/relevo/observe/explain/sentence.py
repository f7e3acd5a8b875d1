"""The translatable sentences of explanations."""

from __future__ import annotations

from typing import Any, Final

RECENT_S: Final = 60.0
"""Seconds for which a dropped packet is mentioned in explanations."""


class Sentence:
    """An English template and the values for its placeholders. The dashboard uses the template as the translation key.

    ``Reason`` values are also translated; plain strings are not. Pass the template as a literal, so that the translation test can
    find it.
    """

    __slots__ = ("template", "values")

    def __init__(self, template: str, **values: Any) -> None:
        self.template = template
        self.values = values

    def __str__(self) -> str:
        return self.template.format(**self.values)
