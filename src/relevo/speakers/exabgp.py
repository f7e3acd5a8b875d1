"""Announces routes through ExaBGP, which takes commands only from a program that it has started itself:

    ExaBGP ◀── stdin, stdout ──▶ relevo exabgp ◀── Unix socket ──▶ this speaker

``relevo exabgp`` (``relay.py``) connects to our socket and passes each command on. When the connection ends, it withdraws our
routes, so a dead Relevo attracts no traffic.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import pwd
import socket
import struct
from collections.abc import Collection
from pathlib import Path
from typing import Final

import msgspec

from relevo.errors import SpeakerError, SpeakerRefusal
from relevo.host.sockets.unix_socket import shared_listener
from relevo.model.bgp import BgpRoute
from relevo.wire import exabgp

LIMIT_S: Final = 5.0
"""Timeout of one command, in seconds."""
USERS: Final = ("root", "exabgp")
"""The accounts that may connect: root, and that of ExaBGP's package."""
SHARED_USER: Final = "nobody"
"""The default of ``exabgp.daemon.user``. Other programs run as it too, so it may connect only while no other account has."""


class ExaBgp:
    """The speaker for ExaBGP. ``control`` is the path of the socket to which ``relevo exabgp`` connects."""

    name = "ExaBGP"

    def __init__(self, control: str) -> None:
        self.odd: set[str] = set()
        self._control = control
        self._users = {os.geteuid(), *_ids(*USERS)}
        self._shared_users = _ids(SHARED_USER)
        self._listener = shared_listener(Path(control))
        self._server: asyncio.AbstractServer | None = None
        self._relay: _Relay | None = None
        # ExaBGP does not tell our routes from the administrator's, so we keep the prefixes that we have announced. The set starts
        # empty: ``relevo exabgp`` has withdrawn the routes of an earlier worker before it connects again.
        self._ours: set[str] = set()
        self._accepted: set[str] = set()  # those of them whose announcement it has answered with "done"
        self._neighbours: Collection[str] = ()
        # Pairs of neighbour and route: announced while the neighbour was configured, and seen in its table since.
        self._offered: set[tuple[str, BgpRoute]] = set()
        self._taken: set[tuple[str, BgpRoute]] = set()
        self._connected = asyncio.Event()

    def expect(self, routes: Collection[BgpRoute]) -> None:
        """Do nothing: ExaBGP needs no notice of future routes."""

    async def announce(self, routes: Collection[BgpRoute]) -> None:
        """Make ExaBGP announce exactly these routes. Withdrawals come first, because it may refuse an announcement."""
        # What we have announced, not what it shows: with ``adj-rib-out false`` it shows nothing, and obeys all the same.
        surplus = self._ours - {route.prefix for route in routes}
        refusals = [await self._withdraw(prefix) for prefix in sorted(surplus)]

        missing = sorted(frozenset(routes) - await self.routes())
        offered = {(neighbour, route) for neighbour in self._neighbours for route in missing}
        self._offered = {(neighbour, route) for neighbour, route in self._offered if route in routes} | offered
        self._taken = {(neighbour, route) for neighbour, route in self._taken if route in routes} - offered
        refusals += [await self._offer(route) for route in missing]
        if refusal := next(filter(None, refusals), None):  # only now: one route must not keep the others away
            raise refusal

    async def _withdraw(self, prefix: str) -> SpeakerRefusal | None:
        try:
            await self._ask(exabgp.withdraw(prefix))
        except SpeakerRefusal as refusal:
            return refusal
        self._ours.discard(prefix)
        self._accepted.discard(prefix)
        return None

    async def _offer(self, route: BgpRoute) -> SpeakerRefusal | None:
        is_new = route.prefix not in self._ours
        self._ours.add(route.prefix)  # now: the command may take effect although it times out
        try:
            await self._ask(exabgp.announce(route))
        except SpeakerRefusal as refusal:
            if is_new:
                self._ours.discard(route.prefix)
            return refusal
        self._accepted.add(route.prefix)
        return None

    async def routes(self) -> frozenset[BgpRoute]:
        """Return our routes that ExaBGP announces to every neighbour that can have them.

        ExaBGP does not send earlier routes to a neighbour that is added or changed. Leaving such a route out of the result makes
        ``announce`` send it again.
        """
        peers, table = await self._ask(exabgp.PEERS, exabgp.SHOW)
        self.odd |= exabgp.odd_in(table)
        self._neighbours = exabgp.peers_of(peers)
        sent = {(neighbour, route) for neighbour, route in exabgp.routes_of(table) if route.prefix in self._ours}
        self._taken |= sent
        # Offered but never taken: the neighbour lacks that address family, and announcing the route again would not help.
        declined = self._offered - self._taken
        routes = {route for _, route in sent}
        expected = {(neighbour, route) for neighbour in self._neighbours for route in routes} - declined
        incomplete = {route for _, route in expected - sent}
        return frozenset(routes - incomplete)

    async def told(self, routes: Collection[BgpRoute]) -> tuple[dict[str, bool], dict[str, tuple[str, ...]]]:
        """Return whether each neighbour is connected, and the connected neighbours that get each of our prefixes."""
        peers, table = await self._ask(exabgp.PEERS, exabgp.SHOW)
        neighbours = exabgp.peers_of(peers)
        our_routes = frozenset(routes)
        exported: dict[str, tuple[str, ...]] = {}
        shown = list(exabgp.routes_of(table))
        if self._accepted and self._accepted.isdisjoint(route.prefix for _, route in shown):
            hint = "it shows none with 'adj-rib-out false', nor of an address family that no neighbour has"
            raise SpeakerError("ExaBGP accepts our routes and shows none, so it is not known who gets them", hint=hint)
        for neighbour, route in shown:
            if route in our_routes and neighbours.get(neighbour):
                exported[route.prefix] = (*exported.get(route.prefix, ()), neighbour)
        return neighbours, exported

    async def changed(self) -> None:
        """Wait until ``relevo exabgp`` connects, as it does after every start of ExaBGP."""
        await self._connected.wait()
        self._connected.clear()

    async def close(self) -> None:
        """Close the connection, which withdraws the routes."""
        if self._server is not None:
            self._server.close()
        if self._relay is not None:
            self._relay.writer.close()

    async def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Replace the present connection by a new one, if its user may be ExaBGP."""
        credentials = writer.get_extra_info("socket").getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, struct.calcsize("3i"))
        _pid, user, _group = struct.unpack("3i", credentials)
        is_taken = self._relay is not None and self._relay.user in self._users and not self._relay.reader.at_eof()
        if user not in self._users and (is_taken or user not in self._shared_users):
            writer.close()
            return
        if self._relay is not None:
            self._relay.writer.transport.abort()  # close() would wait for a peer that no longer reads
        self._relay = _Relay(reader, writer, user)
        self._connected.set()

    async def _ask(self, *commands: str) -> list[list[str]]:
        """Send commands; return the lines of each reply. A refusal is raised only after all commands have been sent."""
        if self._server is None:
            self._server = await asyncio.start_unix_server(self._accept, sock=self._listener)
        relay = self._relay
        if relay is None:
            hint = "let ExaBGP run it: process relevo { run /usr/sbin/relevo exabgp; encoder text; }"
            raise SpeakerError(f"ExaBGP has not started 'relevo exabgp' at {self._control}", hint=hint)
        answers = []
        try:
            for command in commands:
                async with asyncio.timeout(LIMIT_S):
                    answers.append((command, *await relay.ask(command)))
        except TimeoutError:  # the connection stays: without it ``relevo exabgp`` would withdraw all routes
            hint = "it does unless exabgp.api.ack is false"
            raise SpeakerError(f"ExaBGP does not answer within {LIMIT_S:g} s", hint=hint) from None
        except (OSError, ValueError) as error:
            relay.writer.transport.abort()
            if self._relay is relay:  # unless a new connection has replaced it meanwhile
                self._relay = None
            raise SpeakerError(f"ExaBGP does not answer: {error}") from error
        for command, _, done in answers:
            if not done:
                raise SpeakerRefusal(f"ExaBGP refuses '{command}'")
        return [lines for _, lines, _ in answers]


class _Relay(msgspec.Struct, eq=False):
    """A connection from ``relevo exabgp``. Replies carry no id, so only one command may be outstanding."""

    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter
    user: int
    _reply_pending: bool = False
    _lock: asyncio.Lock = msgspec.field(default_factory=asyncio.Lock)

    async def ask(self, command: str) -> tuple[list[str], bool]:
        """Send a command; return the lines of its reply and whether it has succeeded. ``ValueError`` if the reply breaks off."""
        async with self._lock:
            if self._reply_pending:
                await self._answer()  # discard the reply to a command that has timed out
            self._reply_pending = True
            self.writer.write(f"{command}\n".encode())
            return await self._answer()

    async def _answer(self) -> tuple[list[str], bool]:
        lines: list[str] = []
        while len(lines) < exabgp.MAX_LINES:
            line = (await self.reader.readline()).decode("utf-8", "replace")
            if not line.endswith("\n"):
                raise ValueError("it closed the connection")
            if (word := line.strip()) in exabgp.DONE:
                self._reply_pending = False
                return lines, word == "done"
            lines.append(line.rstrip())
        raise ValueError("its answer does not end")


def _ids(*names: str) -> set[int]:
    """Return the user ids of those accounts that exist."""
    users = set()
    for name in names:
        with contextlib.suppress(KeyError):
            users.add(pwd.getpwnam(name).pw_uid)
    return users
