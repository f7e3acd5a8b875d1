"""A socket for one generic netlink family, such as IPVS: requests, dumps, and batched changes with one acknowledgement.

Every call blocks until the kernel replies or the timeout expires. ``wire.netlink`` encodes and decodes the messages; the caller
interprets the attributes.
"""

from __future__ import annotations

import errno
from collections.abc import Iterable, Sequence
from typing import Final

from relevo.errors import HostError
from relevo.host.network.netlink import GENERIC, TIMEOUT_S, NetlinkSocket
from relevo.wire import netlink
from relevo.wire.netlink import Malformed

BATCH: Final = 128
"""Maximum changes per batch: the errors for all of them fit into the smallest receive buffer."""
BATCH_BYTES: Final = 32_768
"""Maximum bytes per batch: this fits into any socket buffer."""


class GenericNetlink:
    """Requests to family ``name``, one at a time. ``HostError`` when the kernel has no such family."""

    def __init__(self, name: str, version: int) -> None:
        self._version = version
        try:
            self._socket = NetlinkSocket(GENERIC)
        except OSError as error:
            raise HostError(f"cannot open a generic netlink socket: {error.strerror}") from error
        try:
            self._family = self._resolve(name)
        except OSError as error:
            self._socket.close()
            detail = "" if error.errno == errno.ENOENT else f": {error.strerror}"
            raise HostError(f"the kernel does not support {name}{detail}") from error

    def request(self, command: int, body: bytes = b"", timeout_s: float = TIMEOUT_S) -> memoryview | None:
        """Send one request; return the attributes of the reply, or ``None``. Raises ``NetlinkError`` if it is rejected.

        ``timeout_s`` is for requests that the kernel may not answer, such as stopping an IPVS sync daemon.
        """
        self._socket.set_timeout(timeout_s)
        try:
            replies = self._exchange(command, body, netlink.ACK)
        finally:
            self._socket.set_timeout(TIMEOUT_S)
        return _attributes(replies[-1]) if replies else None

    def dump(self, command: int, body: bytes = b"") -> list[memoryview]:
        """Send a dump request; return the attributes of each item."""
        return [_attributes(message) for message in self._exchange(command, body, netlink.DUMP)]

    def change(self, changes: Sequence[tuple[int, bytes]]) -> list[int]:
        """Send changes, in order; return the error number of each, 0 for success."""
        errors: list[int] = []
        for batch in _batches(changes):
            errors += self._change(batch)
        return errors

    def close(self) -> None:
        self._socket.close()

    def _change(self, batch: Sequence[tuple[int, bytes]]) -> list[int]:
        """Send one batch. The kernel acknowledges the last change and reports those that it rejects.

        Sent individually, each change would cost a system call and a reply.
        """
        numbers = [self._socket.next_sequence() for _ in batch]
        first, last = numbers[0], numbers[-1]
        requests = b"".join(
            self._encode(number, command, body, netlink.ACK if number == last else 0)
            for number, (command, body) in zip(numbers, batch, strict=True)
        )
        errors = [0] * len(batch)  # no reply to a change means success
        self._socket.send(requests)
        for message in self._socket.receive_until(lambda message: message.type == netlink.ERROR and message.sequence == last):
            # An acknowledgement is an error message with code 0. A late reply to an earlier request has a lower sequence.
            if message.type == netlink.ERROR and first <= message.sequence <= last:
                errors[message.sequence - first] = netlink.error_number(message)
        return errors

    def _exchange(self, command: int, body: bytes, flags: int) -> list[netlink.Message]:
        return self._socket.request(self._encode, command, body, flags)

    def _encode(self, number: int, command: int, body: bytes, flags: int) -> bytes:
        return netlink.request(self._family, flags, number, command, self._version, body)

    def _resolve(self, name: str) -> int:
        """Look up the ID of a family, which the kernel assigns when the module is loaded."""
        replies = self._socket.request(lambda number: netlink.get_family(name, number))
        if not replies:
            raise Malformed(netlink.Fault.MISSING, "family")
        return netlink.family_of(replies[-1])


def _attributes(message: netlink.Message) -> memoryview:
    _command, attributes = netlink.generic(message)
    return attributes


def _batches(changes: Sequence[tuple[int, bytes]]) -> Iterable[Sequence[tuple[int, bytes]]]:
    start, size = 0, 0
    for number, (_, body) in enumerate(changes):
        if number - start >= BATCH or size + len(body) > BATCH_BYTES:
            yield changes[start:number]
            start, size = number, 0
        size += len(body) + netlink.HEADERS
    if start < len(changes):
        yield changes[start:]
