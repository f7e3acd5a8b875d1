"""Turns a line from the control socket into a request, or into the refusal that says what is wrong with the line."""

from __future__ import annotations

from typing import Any, Final

import msgspec

from relevo.api.schema import COMMANDS, Request, RequestRefusal
from relevo.model.process import PlaneAtStop

MAX_QUOTED: Final = 64
"""Characters of a client's text that are repeated in an error or in the log."""
_UNDECODABLE: Final = (msgspec.MsgspecError, RecursionError)
_DECODER: Final = msgspec.json.Decoder(Request)


class _AnyCommand(msgspec.Struct, frozen=True):
    command: str


class _FirstRelease(msgspec.Struct, frozen=True):
    """A request as the first release sends it: ``{"command": "stop", "arguments": {"keep_plane": true}}``."""

    command: str
    arguments: dict[str, Any]


def decode(line: bytes, user: str) -> Request | RequestRefusal:
    """Return the request of a line. Its ``by`` begins with ``user``, because a client can claim to be anybody."""
    try:
        request: Request = _DECODER.decode(as_present(line))
    except _UNDECODABLE as error:
        return RequestRefusal(_explain(line, error))
    return msgspec.structs.replace(request, by=f"{user}, {request.by[:MAX_QUOTED]}" if request.by else user)


def as_present(line: bytes) -> bytes:
    """Convert a request of the first release to the present form; return any other line unchanged."""
    if b'"arguments"' not in line:
        return line
    try:
        former = msgspec.json.decode(line, type=_FirstRelease)
    except _UNDECODABLE:
        return line
    fields = dict(former.arguments)
    if fields.pop("keep_plane", False):
        fields["plane"] = PlaneAtStop.KEEP
    return msgspec.json.encode({**fields, "command": former.command})


def _explain(line: bytes, error: Exception) -> str:
    try:
        name = msgspec.json.decode(line, type=_AnyCommand).command
    except _UNDECODABLE:
        return f"not a request: {error}"
    if name in COMMANDS.values():
        return f"{name}: {error}"
    return f"unknown command '{name[:MAX_QUOTED]}'; known: {' '.join(sorted(COMMANDS.values()))}"
