"""Parses a list of servers from a file, a command, a URL or etcd: as lines of text, JSON, or Prometheus's ``file_sd`` JSON.

    10.0.0.1:80 5                # a weight may follow
    [2001:db8::1]:80

    {"servers": ["10.0.0.1:80", {"address": "2001:db8::1", "port": 80, "weight": 5}]}

    [{"targets": ["10.0.0.1:80", "web-2.example:80"], "labels": {"job": "web"}}]

An invalid entry is skipped and reported with its position; the other entries are still used.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator
from functools import lru_cache
from ipaddress import ip_address
from typing import Any, Final

from relevo.host.files.text_file import decode_text_file
from relevo.model.discovery import Answer, FoundServer, with_problem
from relevo.model.endpoint import Endpoint

MAX_WEIGHT: Final = 65_535
NAME_CACHE_SIZE: Final = 16_384
MAX_LISTED: Final = 3
"""Number of invalid entries that a message lists. Further ones are only counted."""
WELL_KNOWN_PORTS: Final = frozenset((21, 22, 25, 53, 80, 88, 110, 143, 389, 443, 465, 587, 636, 853, 993, 995))
"""Weights below 1024 that were probably meant as ports."""
_NAME: Final = re.compile(r"(?!-)[a-z0-9_-]{1,63}(\.[a-z0-9_-]{1,63})*\.?", re.IGNORECASE)
"""A host name (RFC 1123 §2.1). Underscores are allowed too, because Docker uses them."""

_BRACKETS: Final = re.compile(r"\[[0-9a-f.]*:[0-9a-f:.]*\]", re.IGNORECASE)
"""An IPv6 address in brackets. This distinguishes a plain list that begins with one from a JSON array."""
_WITH_PORT: Final = re.compile(r"(^[^:]*|\]):\d+$")
_YAML_ITEM: Final = re.compile(r"^[ \t]*-\s", re.MULTILINE)


def parse_server_list(data: bytes, *, quote: bool = True) -> Answer:
    """Parse a list in any of the formats; ``ValueError`` if all entries are invalid.

    An empty text is an error too, not an empty list: the file may be half written. Without ``quote``, a problem gives only the
    position of an invalid entry, and not its text.
    """
    text = decode_text_file(data).text.strip()
    if not text:
        raise ValueError("the server list is empty")
    collector = ServerCollector(quote=quote)
    if text[0] in "[{" and _BRACKETS.match(text) is None:
        _read_json(text, collector)
    else:
        for number, line in enumerate(text.splitlines(), 1):
            if words := line.partition("#")[0].split():
                _read_line(words, f"line {number}", collector)
        if not collector.servers and _YAML_ITEM.search(text):
            raise ValueError("the server list is YAML, which is not supported: use JSON, or one server per line")
    return collector.result()


def _read_line(words: list[str], position: str, collector: ServerCollector) -> None:
    try:
        server = parse_server(words[0], words[1] if len(words) > 1 else None)
    except ValueError as error:
        collector.add_invalid(position, error)
        return
    collector.servers.append(server)
    # Users write "ADDRESS PORT" as in `real_server`. The number stays a weight, because existing lists rely on that, but it
    # causes a warning.
    if _WITH_PORT.search(words[0]) is None and ((server.weight or 0) >= 1024 or server.weight in WELL_KNOWN_PORTS):
        endpoint = Endpoint(server.address, server.weight or 0)
        collector.add_problem(
            position, f"{server.weight} is used as the weight of {words[0][:60]}; write {endpoint} if it is a port"
        )


def _read_json(text: str, collector: ServerCollector) -> None:
    try:
        entries = json.loads(text)
    except RecursionError:
        raise ValueError("invalid server list: JSON is nested too deeply") from None
    if isinstance(entries, dict):
        entries = entries.get("servers", [entries])
    if not isinstance(entries, list):
        raise ValueError("invalid server list: 'servers' must be a JSON array")
    for position, entry in _numbered_entries(entries):
        try:
            collector.servers.append(_from_json(entry))
        except ValueError as error:
            collector.add_invalid(position, error)


def _numbered_entries(entries: Iterable[Any]) -> Iterator[tuple[str, Any]]:
    """Yield each entry with its position for messages; the ``targets`` of an entry are yielded one by one."""
    for number, entry in enumerate(entries, 1):
        if isinstance(entry, dict) and isinstance(entry.get("targets"), list):
            yield from ((f"entry {number}, target {position}", target) for position, target in enumerate(entry["targets"], 1))
        else:
            yield f"entry {number}", entry


def _from_json(entry: Any) -> FoundServer:
    match entry:
        case str():
            return parse_server(entry)
        case {"address": str(address)}:
            server, port = parse_server(address, _without_fraction(entry.get("weight"))), _without_fraction(entry.get("port"))
            if port is None:
                return server
            number = parse_server(f"[{server.address}]:{port}" if ":" in server.address else f"{server.address}:{port}").port
            if server.port and number and server.port != number:
                raise ValueError(f"server '{address[:60]}' has a second port, {number}")
            return FoundServer(server.address, number or server.port, server.weight)
        case _:
            raise ValueError(f"invalid server {json.dumps(entry)[:80]}")


def _without_fraction(value: object) -> object:
    """Convert 8080.0 to 8080. JSON has one number type, and some encoders write every number with a fraction."""
    return int(value) if isinstance(value, float) and value.is_integer() else value


def parse_server(text: str, weight: object = None) -> FoundServer:
    """Parse ``ADDRESS[:PORT]``, where the address may be a name, or IPv6 in brackets; ``ValueError`` if it is invalid."""
    address, port = text, "0"
    if text.startswith("["):
        address, _, rest = text[1:].partition("]")
        port = rest.removeprefix(":") or "0"
    elif text.count(":") == 1:
        address, _, port = text.partition(":")
    try:
        port_number = int(port)
        weight_number = None if weight is None else int(str(weight))
        if not 0 <= port_number <= 65_535 or not 0 <= (weight_number or 0) <= MAX_WEIGHT:
            raise ValueError
        return FoundServer(address if is_host_name(address) else str(ip_address(address)), port_number, weight_number)
    except ValueError:
        with_weight = "" if weight is None else f" with weight {str(weight)[:20]}"
        raise ValueError(f"invalid server '{text[:60]}'{with_weight}") from None


@lru_cache(NAME_CACHE_SIZE)  # a busy source lists the same names several times a second
def is_host_name(text: str) -> bool:
    """Whether a text is a valid host name. A text that ends in a numeric label is treated as a mistyped address."""
    last = text.rstrip(".").rpartition(".")[2]
    return len(text) <= 253 and _NAME.fullmatch(text) is not None and not last.isdecimal()


class ServerCollector:
    """Collects the valid servers of a result, and the problems of its invalid entries."""

    def __init__(self, *, quote: bool = True) -> None:
        self._quote = quote
        self.servers: list[FoundServer] = []
        self.problems: list[str] = []

    def add_problem(self, position: str, problem: object) -> None:
        self.problems.append(f"{position}: {problem}" if position else str(problem))

    def add_invalid(self, position: str, error: ValueError) -> None:
        self.add_problem(position, error if self._quote else "invalid server")

    def result(self) -> Answer:
        """Return the servers with a summary of the problems; ``ValueError`` if there are only problems."""
        problems = self.problems[:MAX_LISTED]
        if len(self.problems) > MAX_LISTED:
            problems.append(f"and {len(self.problems) - MAX_LISTED} more")
        problem = "; ".join(problems)
        if problem and not self.servers:
            raise ValueError(problem)
        return with_problem(tuple(self.servers), problem)
