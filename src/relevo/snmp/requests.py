"""Builds the response to a request of the master agent (RFC 2741 §7.2)."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from relevo.snmp.changes import Change
from relevo.snmp.tables import VariableTree
from relevo.wire import agentx
from relevo.wire.agentx import Error, MalformedPdu, Pdu, PduType, SearchRange, Syntax, VarBind

MAX_VARIABLES: Final = 2048
"""Most variables that a GetBulk request adds by repetition. More would not fit into an SNMP message."""


class SetTransaction:
    """The phases of a SET (RFC 2741 §7.2.4). A session has one at a time. ``apply`` receives each committed change."""

    def __init__(self, apply: Callable[[Change], None]) -> None:
        self._apply = apply
        self._tested: dict[int, list[Change]] = {}  # the changes of the last valid SET, by its transaction ID

    def test(self, request: Pdu, tree: VariableTree) -> bytes:
        self._tested, changes = {}, []
        for index, (name, value) in enumerate(agentx.decode_assignments(request), 1):
            if isinstance(change := tree.change(name, value), Error):
                return agentx.encode_response(request, error=change, index=index)
            changes.append(change)
        self._tested = {request.transaction: changes}
        return agentx.encode_response(request)

    def commit(self, request: Pdu) -> bytes:
        if (changes := self._tested.pop(request.transaction, None)) is None:
            return agentx.encode_response(request, error=Error.COMMIT_FAILED)
        for change in changes:
            self._apply(change)
        return agentx.encode_response(request)


def respond(request: Pdu, tree: VariableTree, transaction: SetTransaction) -> bytes:
    """Return the encoded response, or no bytes if the request has none. Raises ``MalformedPdu`` and ``SnapshotOutdated``."""
    if request.has_context:
        return agentx.encode_response(request, error=Error.UNSUPPORTED_CONTEXT)
    if request.type == PduType.GET_NEXT:
        variables = [tree.get_next(search) for search in agentx.decode_search_ranges(request)]
    elif request.type == PduType.GET:
        variables = [tree.get(search.start) for search in agentx.decode_search_ranges(request)]
    elif request.type == PduType.GET_BULK:
        variables = _get_bulk(request, tree)
    elif request.type == PduType.TEST_SET:
        return transaction.test(request, tree)
    elif request.type == PduType.COMMIT_SET:
        return transaction.commit(request)
    elif request.type == PduType.UNDO_SET:  # a committed change may already have caused a failover
        return agentx.encode_response(request, error=Error.UNDO_FAILED)
    elif request.type == PduType.CLEANUP_SET:
        return b""
    else:
        raise MalformedPdu(f"a subagent cannot process PDU type {request.type}")
    return agentx.encode_response(request, agentx.encode_variables(variables))


def _get_bulk(request: Pdu, tree: VariableTree) -> list[VarBind]:
    non_repeaters, repetitions = agentx.decode_bulk_counts(request)
    searches = agentx.decode_search_ranges(request)
    variables = [tree.get_next(search) for search in searches[:non_repeaters]]
    repeated = searches[non_repeaters:]
    for _ in range(repetitions):
        found = [tree.get_next(search) for search in repeated]
        variables += found
        if len(variables) >= MAX_VARIABLES or all(variable.syntax is Syntax.END_OF_MIB_VIEW for variable in found):
            break
        repeated = [SearchRange(variable.name, False, search.end) for variable, search in zip(found, repeated, strict=True)]
    return variables
