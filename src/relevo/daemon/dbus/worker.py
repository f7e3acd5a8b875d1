"""The unprivileged D-Bus process: keeps a connection to the system bus, replies to calls, and sends signals.

Properties are served from a copy of the states, so a client that only reads causes no work in any other process. After each
connection, the process sends VrrpStarted and the state of every instance, because the signals in between are lost.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import os
import socket
from pathlib import Path
from typing import Any, Final

from jeepney import (
    DBusNameFlags,
    Header,
    HeaderFields,
    Message,
    MessageFlag,
    MessageType,
    find_system_bus,
    message_bus,
    new_method_return,
)
from jeepney.auth import BEGIN, AuthenticationError, Authenticator
from jeepney.low_level import calc_msg_size

from relevo.daemon import sandbox
from relevo.daemon.dbus import ROLE
from relevo.daemon.dbus.ipc_messages import ConfigurationReloaded, InstanceObject, MethodCall, MethodResult, ToWorker
from relevo.daemon.dbus.objects import Action, ObjectTree, error_reply, state_signals
from relevo.daemon.ipc_channel import AsyncChannel
from relevo.daemon.ipc_messages import Ready, Stop
from relevo.fsm.events import Log
from relevo.fsm.reporting import process_limits_report, set_problems
from relevo.host import libc
from relevo.host.files.run_dir import user_name
from relevo.model.problem_kinds import Kind
from relevo.severity import Severity

NICENESS: Final = 10
RETRY_S: Final = 1.0
"""Seconds between attempts to connect."""
REPLY_TIMEOUT_S: Final = 3.0
"""Seconds that the bus has to accept this process, or to reply to a probe."""
PROBE_INTERVAL_S: Final = 5.0
"""Seconds between the calls that detect a hung bus."""
CLOSE_TIMEOUT_S: Final = 1.0
"""Seconds that a stop waits for the bus to accept the last signals."""


def serve(name: str, root: str, instances: tuple[InstanceObject, ...], sock: socket.socket) -> None:
    """Own the bus name ``name``, and serve the objects below the path ``root``."""
    os.nice(NICENESS)
    channel: AsyncChannel[ToWorker] = AsyncChannel(sock, ToWorker, worker=True)
    uid, _ = sandbox.identity(ROLE)
    service = Service(channel, name, user_name(uid, f"{uid} (which has no account)"), ObjectTree(root, instances, _machine_id()))
    if uid == 0:
        channel.send(Log(f"the D-Bus process connects as root, because it cannot use the account {ROLE.user}", Severity.NOTICE))
    channel.send(process_limits_report("dbus", sandbox.confine(ROLE)))  # nothing can be imported from here on
    libc.freeze_and_trim_memory()
    asyncio.run(service.run())


def _machine_id() -> str:
    for file in ("/etc/machine-id", "/var/lib/dbus/machine-id"):
        with contextlib.suppress(OSError, ValueError):
            if machine_id := Path(file).read_text(encoding="ascii").strip():
                return machine_id
    return ""


class Service:
    """Connects the supervisor's channel with the bus. ``user`` is the name under which the bus knows this process."""

    def __init__(self, channel: AsyncChannel[ToWorker], name: str, user: str, objects: ObjectTree) -> None:
        self._channel = channel
        self._name = name
        self._user = user
        self._objects = objects
        self._bus: BusConnection | None = None  # set while this process owns the name
        self._problem: str | None = None  # as last reported
        self._numbers = itertools.count(1)
        self._calls: dict[int, Message] = {}  # the calls that the supervisor is executing; it limits their number

    async def run(self) -> None:
        """Serve until ``Stop`` arrives or the supervisor exits."""
        await self._channel.open()
        self._channel.send(Ready())  # the daemon does not wait for the bus
        async with asyncio.TaskGroup() as tasks:
            background = [tasks.create_task(self._keep_connected()), tasks.create_task(self._probe())]
            async for message in self._channel.messages():
                if isinstance(message, Stop):
                    break
                self._handle(message)
            await self._disconnect()
            for task in background:
                task.cancel()

    def _handle(self, message: InstanceObject | ConfigurationReloaded | MethodResult) -> None:
        match message:
            case InstanceObject(path=path):
                self._objects.instances[path] = message
                self._send(*state_signals([message]))
            case ConfigurationReloaded(instances=instances):
                changed = [instance for instance in instances if self._objects.instances.get(instance.path) != instance]
                self._objects.instances = {instance.path: instance for instance in instances}
                self._send(self._objects.daemon_signal("VrrpReloaded"), *state_signals(changed))
            case MethodResult(number=number, error=error) if number in self._calls:
                call = self._calls.pop(number)
                self._reply(call, error_reply(call, "Failed", error) if error else new_method_return(call))

    # -- the connection ----------------------------------------------------------------------------------------

    async def _keep_connected(self) -> None:
        while True:
            try:
                await self._serve_connection()
            except BusError as error:
                self._report(str(error))
            except TimeoutError:
                self._report(f"the system bus did not reply within {REPLY_TIMEOUT_S:g} s")
            except (OSError, EOFError):
                self._report("the system bus closed the connection")
            await asyncio.sleep(RETRY_S)

    async def _serve_connection(self) -> None:
        """Connect, and handle calls until the connection fails."""
        async with asyncio.timeout(REPLY_TIMEOUT_S):
            bus = await BusConnection.open()
        try:
            async with asyncio.timeout(REPLY_TIMEOUT_S):
                await bus.acquire(self._name, self._user)
            self._bus = bus
            self._report("")
            self._channel.send(Log(f"Acquired the name {self._name} on the D-Bus system bus"))
            self._send(self._objects.daemon_signal("VrrpStarted"), *state_signals(self._objects.instances.values()))
            while True:
                await self._channel.drain()  # calls must not accumulate while the supervisor is busy
                async with asyncio.timeout(PROBE_INTERVAL_S + REPLY_TIMEOUT_S):
                    message = await bus.receive()
                if message.header.message_type is MessageType.method_call:
                    self._dispatch(message)
        finally:
            self._bus = None
            self._calls.clear()  # after a restart of the bus, their senders' names belong to other clients
            bus.abort()

    async def _probe(self) -> None:
        """Call the bus regularly, so that silence on the connection means that the bus is hung."""
        while True:
            await asyncio.sleep(PROBE_INTERVAL_S)
            self._send(message_bus.GetId())

    async def _disconnect(self) -> None:
        self._send(self._objects.daemon_signal("VrrpStopped"))
        if self._bus is not None:
            with contextlib.suppress(OSError):  # includes the timeout
                async with asyncio.timeout(CLOSE_TIMEOUT_S):
                    await self._bus.flush()

    def _report(self, problem: str) -> None:
        if problem != self._problem:
            self._problem = problem
            # This also clears the problem of a previous dbus_service_name.
            for report in set_problems(Kind.DBUS_FAILS, {f"D-Bus service {self._name}": problem} if problem else {}):
                self._channel.send(report)

    # -- calls and signals -------------------------------------------------------------------------------------

    def _dispatch(self, call: Message) -> None:
        result = self._objects.dispatch(call)
        if isinstance(result, Action):
            number = next(self._numbers)
            self._calls[number] = call
            self._channel.send(MethodCall(number, result.method, call.header.fields[HeaderFields.sender], result.instance))
        else:
            self._reply(call, result)

    def _reply(self, call: Message, reply: Message) -> None:
        if not call.header.flags & MessageFlag.no_reply_expected:
            self._send(reply)

    def _send(self, *messages: Message) -> None:
        if self._bus is not None:
            for message in messages:
                self._bus.send(message)


# -- the connection to the system bus ----------------------------------------------------------------------------------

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
    """A connection that owns a name. jeepney supplies the address, the authentication and the message format.

    No method has a timeout of its own. If the connection ends, they raise ``OSError`` or ``EOFError``.

    jeepney's own connection class is not used, because it decodes the body of every message. Any local user can send a body of
    32 MiB that takes minutes to decode, or a file descriptor index that raises an exception.
    """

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
