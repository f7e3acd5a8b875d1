"""Builds the response to a request of the master agent (RFC 2741 §7.2). The subagent is read-only, so every SET fails."""

from __future__ import annotations

from typing import Final

from relevo.snmp.tables import VariableTree
from relevo.wire import agentx
from relevo.wire.agentx import Error, MalformedPdu, Pdu, PduType, SearchRange, Syntax, VarBind

MAX_VARIABLES: Final = 2048
"""Most variables that a GetBulk request adds by repetition. More would not fit into an SNMP message."""
_SET_ERRORS: Final = {
    PduType.TEST_SET.value: (Error.NOT_WRITABLE, 1),
    PduType.COMMIT_SET.value: (Error.COMMIT_FAILED, 0),
    PduType.UNDO_SET.value: (Error.UNDO_FAILED, 0),
}
"""The error status and error index for each phase of a SET."""


def respond(request: Pdu, tree: VariableTree) -> bytes:
    """Return the encoded response, or no bytes if the request has none. Raises ``MalformedPdu`` and ``SnapshotOutdated``."""
    if request.has_context:
        return agentx.encode_response(request, error=Error.UNSUPPORTED_CONTEXT)
    if request.type == PduType.GET_NEXT:
        variables = [tree.get_next(search) for search in agentx.decode_search_ranges(request)]
    elif request.type == PduType.GET:
        variables = [tree.get(search.start) for search in agentx.decode_search_ranges(request)]
    elif request.type == PduType.GET_BULK:
        variables = _get_bulk(request, tree)
    elif request.type in _SET_ERRORS:
        return agentx.encode_response(request, b"", *_SET_ERRORS[request.type])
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
