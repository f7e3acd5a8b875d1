"""A connection to the system bus that owns a name. jeepney supplies the address, the authentication and the message format.

jeepney's own connection class is not used, because it decodes the body of every message. Any local user can send a body of
32 MiB that takes minutes to decode, or a file descriptor index that raises an exception.
"""

from __future__ import annotations

import asyncio
import itertools
from typing import Any, Final

from jeepney import DBusNameFlags, Header, HeaderFields, Message, MessageType, find_system_bus, message_bus
from jeepney.auth import BEGIN, AuthenticationError, Authenticator
from jeepney.low_level import calc_msg_size

DECODED_SIGNATURES: Final = frozenset(("s", "ss", "u"))
"""The signatures of all bodies that this service reads. Any other message is returned without its body."""
FIXED_HEADER_SIZE: Final = 16
PRIMARY_OWNER: Final = 1
"""The result of a successful RequestName."""


class BusError(Exception):
    """The bus is unreachable, or has rejected this process."""


def system_bus_address() -> str:
    """Return the path of the system bus, which DBUS_SYSTEM_BUS_ADDRESS overrides."""
    try:
        return str(find_system_bus())
    except (ValueError, RuntimeError):
        raise BusError("DBUS_SYSTEM_BUS_ADDRESS is not the address of a Unix socket, such as unix:path=/run/bus") from None


class BusConnection:
    """No method has a timeout of its own. If the connection ends, they raise ``OSError`` or ``EOFError``."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader, self._writer = reader, writer
        self._serials = itertools.count(1)

    @classmethod
    async def open(cls) -> BusConnection:
        address = system_bus_address()
        try:
            return cls(*await asyncio.open_unix_connection(address))
        except OSError as error:
            shown = address.replace("\0", "@")  # the usual notation of an abstract socket
            raise BusError(f"cannot connect to the system bus at {shown}: {error.strerror or error}") from None

    async def acquire(self, name: str, user: str) -> None:
        """Authenticate, and become the owner of ``name``. ``user`` is the name of this process's user, for errors."""
        authenticator = Authenticator()
        try:
            for data in authenticator:
                self._writer.write(data)
                authenticator.feed(await self._reader.readuntil(b"\r\n"))
        except (AuthenticationError, asyncio.LimitOverrunError):
            raise BusError(f"the system bus did not authenticate user {user}") from None
        self._writer.write(BEGIN)
        await self._call(message_bus.Hello(), f"the system bus rejected user {user}")
        request = message_bus.RequestName(name, DBusNameFlags.do_not_queue)
        if await self._call(request, f"user {user} cannot own the name") != (PRIMARY_OWNER,):
            raise BusError("another process owns the name, such as keepalived or a second daemon")

    async def _call(self, request: Message, failure: str) -> Any:
        """Call a method of the bus, and return the body of its reply. Other messages are discarded meanwhile."""
        serial = self.send(request)
        while (reply := await self.receive()).header.fields.get(HeaderFields.reply_serial) != serial:
            pass
        if reply.header.message_type is MessageType.error:
            raise BusError(f"{failure}: {reply.body[0] if reply.body else reply.header.fields[HeaderFields.error_name]}")
        return reply.body

    def send(self, message: Message) -> int:
        """Queue a message without blocking, and return its serial number."""
        serial = next(self._serials)
        if not self._writer.is_closing():
            self._writer.write(message.serialise(serial))
        return serial

    async def receive(self) -> Message:
        """Return the next message. Nothing is read while the bus does not accept replies, so that they cannot accumulate."""
        await self._writer.drain()
        data = await self._reader.readexactly(FIXED_HEADER_SIZE)
        data += await self._reader.readexactly(calc_msg_size(data) - FIXED_HEADER_SIZE)
        header, _ = Header.from_buffer(data)
        if header.fields.get(HeaderFields.signature) in DECODED_SIGNATURES:
            return Message.from_buffer(data)
        return Message(header, ())

    async def flush(self) -> None:
        """Wait until the socket has accepted every queued message."""
        self._writer.transport.set_write_buffer_limits(0)
        await self._writer.drain()

    def abort(self) -> None:
        """Close the connection immediately."""
        self._writer.transport.abort()
