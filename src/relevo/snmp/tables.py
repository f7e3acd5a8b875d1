"""The declaration of MIB tables, and the lookup of variables in them.

    Table(VRRP + (3, 1), Source.VRRP, instance_rows, (
        Column(2, "vrrpInstanceName", STRING, lambda row: row.instance.name),
    ))

A variable's OID is that of its table, followed by the column number and the row index. Scalars are declared as a table whose only
row has the index 0. A value is formatted only when it is requested, so a walk needs no memory for each variable.
"""

from __future__ import annotations

import enum
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final, Generic, NamedTuple, TypeVar

import msgspec

from relevo.model import Configuration
from relevo.snmp.changes import Change
from relevo.snmp.node_state import CachedSnapshot, NodeState
from relevo.wire.agentx import Error, Oid, SearchRange, Syntax, Value, VarBind

VRRP_MAX_AGE_S: Final = 1.0
"""Maximum age of VRRP counters and priorities. A state change invalidates the snapshot immediately."""
SCALAR: Final = (0,)
"""The index of a scalar."""

R = TypeVar("R")


class Source(enum.Enum):
    """The origin of a table's rows, which determines how long they are cached."""

    CONFIGURATION = enum.auto()
    VRRP = enum.auto()
    VIRTUAL_SERVERS = enum.auto()
    REAL_SERVERS = enum.auto()


class Column(msgspec.Struct, Generic[R], frozen=True):
    """``name`` is the name in the MIB. ``read`` returns the value in a row, or ``None`` if the row has no such variable."""

    number: int
    name: str
    syntax: Syntax
    read: Callable[[R], Value]
    write: Callable[[R, int], Change | None] | None = None
    """For a writable column, returns the change that sets a value, or ``None`` if the row cannot have that value."""


class Table(msgspec.Struct, Generic[R], frozen=True, eq=False):
    """``rows`` returns the rows by index."""

    oid: Oid
    source: Source
    rows: Callable[[NodeState], Mapping[Oid, R]]
    columns: tuple[Column[R], ...]

    def variable(self, name: str, row: R, index: Oid = ()) -> VarBind:
        """Return a row's variable for a trap. keepalived omits the index in the traps of its own MIB."""
        column = next(column for column in self.columns if column.name == name)
        return VarBind((*self.oid, column.number, *index), column.syntax, column.read(row))


class Subtree(NamedTuple):
    """A part of the OID tree that is registered with the master agent. ``description`` appears in its ``sysORTable``."""

    oid: Oid
    description: str
    tables: tuple[Table[Any], ...]


class SnapshotOutdated(Exception):
    """A lookup needs a newer snapshot. It can be repeated after ``cache.refresh``."""

    def __init__(self, cache: CachedSnapshot[Any]) -> None:
        self.cache = cache


class _Rows(NamedTuple):
    """The rows of a table in index order, and the objects that they were built from."""

    indexes: list[Oid]
    rows: list[Any]
    configuration: Configuration
    sample: object


class VariableTree:
    """Looks up the variables of some subtrees. A lookup raises ``SnapshotOutdated`` instead of returning an outdated value."""

    def __init__(self, subtrees: Iterable[Subtree], state: NodeState) -> None:
        tables = (table for subtree in subtrees for table in subtree.tables)
        columns = {(*table.oid, column.number): (table, column) for table in tables for column in table.columns}
        self._oids = sorted(columns)
        self._columns = [columns[oid] for oid in self._oids]
        self._state = state
        self._rows: dict[Table[Any], _Rows] = {}

    def get(self, name: Oid) -> VarBind:
        """Return the variable with this OID, or the reason why there is none (RFC 2741 §7.2.3.1)."""
        column, rows = self._find(name)
        if column is None:
            return VarBind(name, Syntax.NO_SUCH_OBJECT)
        value = column.read(rows[0]) if rows else None
        return VarBind(name, Syntax.NO_SUCH_INSTANCE) if value is None else VarBind(name, column.syntax, value)

    def change(self, name: Oid, value: int | None) -> Change | Error:
        """Return the change that sets a variable to an INTEGER, or the reason why there is none (RFC 3416 §4.2.5)."""
        column, rows = self._find(name)
        if column is None or column.write is None:
            return Error.NOT_WRITABLE
        if value is None:
            return Error.WRONG_TYPE
        if not rows or column.read(rows[0]) is None:
            return Error.NO_CREATION
        return column.write(rows[0], value) or Error.WRONG_VALUE

    def _find(self, name: Oid) -> tuple[Column[Any] | None, list[Any]]:
        """Return the column of an OID, and a list with its row if that exists."""
        position = bisect_right(self._oids, name) - 1
        if position < 0 or name[: len(self._oids[position])] != self._oids[position]:
            return None, []
        (table, column), index = self._columns[position], name[len(self._oids[position]) :]
        indexes, rows, _, _ = self._rows_of(table)
        found = bisect_left(indexes, index)
        return column, rows[found : bisect_right(indexes, index)]

    def get_next(self, search: SearchRange) -> VarBind:
        """Return the first variable in a range, or ``END_OF_MIB_VIEW`` (RFC 2741 §7.2.3.2)."""
        start, include, end = search
        for position in range(max(0, bisect_right(self._oids, start) - 1), len(self._oids)):
            oid = self._oids[position]
            if end and oid >= end:
                break
            starts_inside = start[: len(oid)] == oid
            if oid < start and not starts_inside:
                continue
            table, column = self._columns[position]
            indexes, rows, _, _ = self._rows_of(table)
            first = (bisect_left if include else bisect_right)(indexes, start[len(oid) :]) if starts_inside else 0
            for found in range(first, len(rows)):
                if (value := column.read(rows[found])) is not None:
                    name = oid + indexes[found]
                    return VarBind(start, Syntax.END_OF_MIB_VIEW) if end and name >= end else VarBind(name, column.syntax, value)
        return VarBind(start, Syntax.END_OF_MIB_VIEW)

    def _rows_of(self, table: Table[Any]) -> _Rows:
        configuration, sample, cached = self._state.configuration, self._sample(table.source), self._rows.get(table)
        if cached is None or cached.sample is not sample or cached.configuration is not configuration:
            by_index = table.rows(self._state)
            indexes = sorted(by_index)
            cached = self._rows[table] = _Rows(indexes, [by_index[index] for index in indexes], configuration, sample)
        return cached

    def _sample(self, source: Source) -> object:
        """Return the latest sample of a source, if it is recent enough."""
        if source is Source.CONFIGURATION:
            return None
        state = self._state
        cache: CachedSnapshot[Any] = state.balancer
        max_age_s = state.snmp.vs_stats_interval_s
        if source is Source.VRRP:
            cache, max_age_s = state.vrrp, VRRP_MAX_AGE_S
        elif source is Source.REAL_SERVERS and state.snmp.rs_stats_interval_s is not None:
            max_age_s = state.snmp.rs_stats_interval_s
        if not cache.is_usable(max_age_s):
            raise SnapshotOutdated(cache)
        return cache.latest
