"""Routes and policy rules in the kernel: list those of this program, add and remove one."""

from __future__ import annotations

import errno
import os
import socket
from collections.abc import Callable

from relevo.errors import HostError
from relevo.host.network.netlink import NetlinkError, route_socket
from relevo.model.routes import Route, Rule
from relevo.node.director.effects import AddRoute, RemoveRoute
from relevo.node.director.routes import is_same
from relevo.wire import routes as wire
from relevo.wire.netlink import Malformed, Message

_GONE = (errno.ESRCH, errno.ENOENT, errno.ENODEV, errno.EAFNOSUPPORT)
"""No such route, no such rule, no such interface, no IPv6."""


class RouteTable:
    """The kernel's routes and rules, in the network namespace of the socket's creation. Failures are a ``HostError``."""

    def __init__(self) -> None:
        self._socket = route_socket()
        self._socket.filter_dumps()

    def listed(self) -> tuple[tuple[Route, ...], tuple[Rule, ...]]:
        """Return the routes and rules that this program has set."""
        names = dict(socket.if_nameindex())
        routes: dict[Route, None] = {}  # without IPv6 in the kernel, the answer for IPv6 may have those of IPv4
        rules: dict[Rule, None] = {}
        try:
            for ipv6 in (False, True):
                routes |= dict.fromkeys(wire.decode_routes(self._list(wire.list_routes, ipv6=ipv6), names))
                rules |= dict.fromkeys(wire.decode_rules(self._list(wire.list_rules, ipv6=ipv6)))
        except (OSError, Malformed) as error:
            raise HostError(f"cannot list routes: {error}") from error
        return tuple(routes), tuple(rules)

    def _list(self, encode: Callable[..., bytes], *, ipv6: bool) -> list[Message]:
        try:
            return self._socket.ask(encode, ipv6=ipv6)
        except NetlinkError as error:
            if ipv6 and error.errno in (errno.EAFNOSUPPORT, errno.EOPNOTSUPP):
                return []  # this kernel has no IPv6
            raise

    def execute(self, operation: AddRoute | RemoveRoute) -> None:
        """Add or remove a route or rule. One that is there already, or gone already, is no error; another one in its place is."""
        adding, entry = isinstance(operation, AddRoute), operation.entry
        what = f"{'add' if adding else 'remove'} the {'rule' if isinstance(entry, Rule) else 'route'} {entry}"
        try:
            if isinstance(entry, Rule):
                self._socket.ask(wire.add_rule if adding else wire.delete_rule, entry)
            else:
                indices = {name: index for index, name in socket.if_nameindex()}
                self._socket.ask(wire.add_route if adding else wire.delete_route, entry, indices)
        except wire.UnknownInterface as error:
            if adding:  # with an interface the kernel removes its routes
                raise HostError(f"cannot {what}: there is no interface {error}") from error
        except NetlinkError as error:
            if adding and error.errno == errno.EEXIST:
                # Of IPv6 routes to one destination, the metric alone tells apart: what exists may have another gateway.
                if isinstance(entry, Route) and entry.is_ipv6 and not any(is_same(entry, route) for route in self.listed()[0]):
                    text = "another one to this destination has the same metric: write another metric"
                    raise HostError(f"cannot {what}: {text}") from error
            elif adding or error.errno not in _GONE:
                hint = " (this needs CAP_NET_ADMIN)" if error.errno == errno.EPERM else ""
                raise HostError(f"cannot {what}: {os.strerror(error.errno or 0)}{hint}") from error
        except OSError as error:
            raise HostError(f"cannot {what}: {error}") from error

    def close(self) -> None:
        """Close the netlink socket."""
        self._socket.close()
