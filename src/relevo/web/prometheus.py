"""Writes the Prometheus text exposition format::

    # HELP relevo_service_up Whether the virtual server has quorum.
    # TYPE relevo_service_up gauge
    relevo_service_up{local_address="192.0.2.80",local_port="80",proto="TCP",local_mark=""} 1

A client library is not used, for speed: ten thousand servers produce a hundred thousand lines, so the labels of a server are
formatted once and reused for all of its metrics.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from operator import attrgetter
from typing import Final, Generic, TypeVar

CONTENT_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"

Subject = TypeVar("Subject")
Series = Iterable[tuple[str, float]]
"""The series of one metric, as pairs of formatted labels and value."""


def labels(**values: object) -> str:
    return ",".join(f'{name}="{escape(str(value))}"' for name, value in values.items())


def escape(value: str) -> str:
    """Escape the value of a label."""
    return value.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n")


def unlabelled(value: float) -> Series:
    """Return the only series of a metric without labels."""
    return [("", value)]


class MetricsWriter:
    """The response to one scrape. Metrics appear in the order in which they are added."""

    def __init__(self) -> None:
        self._metrics: list[bytes] = []  # encoded one by one, so that the lines of only one metric are in memory at a time

    def gauge(self, name: str, description: str, series: Series) -> None:
        self._add(name, description, "gauge", series)

    def counter(self, name: str, description: str, series: Series) -> None:
        """Add a counter. ``_total`` is appended to the name."""
        self._add(f"{name}_total", description, "counter", series)

    def for_each(self, prefix: str, subjects: Iterable[tuple[str, Subject]]) -> Subjects[Subject]:
        """Return a builder for the metrics with a common prefix that have a series for each (labels, subject) pair."""
        return Subjects(self, prefix, list(subjects))

    def encode(self) -> bytes:
        return b"".join(self._metrics)

    def _add(self, name: str, description: str, kind: str, series: Series) -> None:
        # The unary plus turns True and False into 1 and 0.
        lines = [f"{name}{{{labelled}}} {+value}\n" for labelled, value in series]
        self._metrics += (f"# HELP {name} {description}\n# TYPE {name} {kind}\n".encode(), "".join(lines).encode())


class Subjects(Generic[Subject]):
    """Objects of one type, such as all real servers, with their labels.

    A metric's ``value`` is the name of an attribute, by default the metric's own ``name``, or a function of the object. An object
    whose value is ``None`` has no series, because an unknown value must not appear as 0.
    """

    def __init__(self, writer: MetricsWriter, prefix: str, subjects: list[tuple[str, Subject]]) -> None:
        self._writer, self._prefix, self._subjects = writer, prefix, subjects

    def gauge(self, name: str, description: str, value: str | Callable[[Subject], float | None] = "") -> None:
        self._writer.gauge(f"{self._prefix}_{name}", description, self._series(value or name))

    def counter(self, name: str, description: str, value: str | Callable[[Subject], float | None] = "") -> None:
        self._writer.counter(f"{self._prefix}_{name}", description, self._series(value or name))

    def _series(self, value: str | Callable[[Subject], float | None]) -> Series:
        read = attrgetter(value) if isinstance(value, str) else value
        return ((labelled, number) for labelled, subject in self._subjects if (number := read(subject)) is not None)
