"""Adapts a configuration to a lab backend: different addresses, higher ports, VRRP over UDP, shorter intervals.

    virtual_server 192.168.6.240 80 {          virtual_server 127.0.6.240 8080 {
        delay_loop 30                    →         delay_loop 3.00

The text is edited in place, word by word, so everything else stays as the administrator wrote it.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping

import msgspec

from relevo.config.language.keyword_reference import roles
from relevo.config.language.registry import Role
from relevo.config.services.checkers import CHECK_TYPES
from relevo.config.services.persistence import DEFAULT_PERSISTENCE_S
from relevo.config.text.diagnostics import Diagnostics
from relevo.config.text.parse_tree import Statement, parse
from relevo.config.tools.text_edits import Edits

ADDRESS = re.compile(r"(\d+\.){3}[\d-]+")
"""An IPv4 address, or a range such as 10.0.0.1-9."""
DEFAULT_DELAY_LOOP_S = 60.0
"""Default ``delay_loop`` of a virtual server."""
SHORTEST_DELAY_S = 0.01
"""Lower limit for an interval that is shortened."""
_PROXY_PLANE = "\nglobal_defs {\n    data_plane proxy\n}\n"


class Changes(msgspec.Struct, frozen=True):
    """The changes to apply to a file. The default of each field changes nothing."""

    address: Callable[[str], str] = lambda text: text
    port: Callable[[int], int] = lambda number: number
    instance: tuple[str, ...] = ()  # lines that are added to every ``vrrp_instance``
    speed_up: float = 1.0  # divides check intervals and persistence timeouts
    mail_server: str = ""  # address and port for ``smtp_server``
    interface: str = ""  # replaces every interface name
    script_flag_directory: str = ""
    """If set, each ``vrrp_script`` only tests for the file ``script_flag_name`` here, as its target is not in the lab."""
    routing: Mapping[str, str] = {}  # keywords of ``bgp`` for the lab's routing daemon
    key_files: Mapping[str, str] = {}  # replaces the paths of key files
    proxied: bool = False
    """Adapt to the proxy, which has no connection sync: DR and TUN become NAT, and ``preempt_when_synced`` is removed."""
    names_proxy: bool = False
    """Set ``data_plane proxy``. ``auto`` refuses to hide the addresses of clients, which is harmless in a lab."""


def adapt_config(text: str, changes: Changes) -> str:
    """Return ``text`` with ``changes`` applied. Included files are not followed."""
    tree = parse(text, "", lambda pattern, including: [], Diagnostics())
    edits = Edits(tree.sources[""])
    for statement in tree.statements:
        _visit(statement, changes, edits)
    return edits.apply() + (_PROXY_PLANE if changes.names_proxy else "")


def shortened_timeout(timeout_s: float, speed_up: float) -> int:
    """Divide a persistence timeout by ``speed_up`` and round it to whole seconds, as required. 0 (off) stays 0."""
    return round(timeout_s) if speed_up == 1.0 or not timeout_s else max(2, round(timeout_s / speed_up))


def script_flag_name(script: str) -> str:
    """Return the name of the file that controls a script's result, in hex because script names may contain any character."""
    return script.encode().hex()


def _visit(statement: Statement, changes: Changes, edits: Edits) -> None:
    _move_addresses(statement, changes, edits)
    _move_key_files(statement, changes.key_files, edits)
    if changes.names_proxy and statement.keyword == "data_plane":
        _replace_from(statement, 0, "", edits)
    if changes.proxied:
        _adapt_to_proxy(statement, edits)
    if changes.speed_up != 1.0:
        _speed_up(statement, changes.speed_up, edits)
    if statement.keyword == "smtp_server" and changes.mail_server:
        _move_mail_server(statement, changes.mail_server, edits)
    elif roles().get(statement.keyword) is Role.ENDPOINT and not _declares_mark(statement):
        _move_port(statement, 2, changes, edits)
    elif statement.keyword == "connect_port" or ADDRESS.fullmatch(statement.keyword):  # the latter is a member of a group
        _move_port(statement, 1, changes, edits)
    elif roles().get(statement.keyword) is Role.INTERFACE and changes.interface:
        _move_interface(statement, changes.interface, edits)
    elif statement.keyword == "vrrp_script" and statement.args and changes.script_flag_directory:
        _replace_script(statement, f"{changes.script_flag_directory}/{script_flag_name(statement.args[0])}", edits)
    elif statement.keyword == "bgp" and changes.routing:
        _set_bgp_keywords(statement, dict(changes.routing), edits)
    elif statement.keyword == "vrrp_instance" and changes.instance:
        edits.insert(statement, changes.instance)
    for inner in statement.block or ():
        _visit(inner, changes, edits)


def _move_addresses(statement: Statement, changes: Changes, edits: Edits) -> None:
    for number, word in enumerate((statement.keyword, *statement.args)):  # in an address list, the keyword is an address too
        address, slash, length = word.partition("/")
        if ADDRESS.fullmatch(address) and changes.address(address) != address:
            edits.replace_word(statement, number, changes.address(address) + slash + length)
        elif word == "dev" and 0 < number < len(statement.args) and changes.interface:
            edits.replace_word(statement, number + 1, changes.interface)


def _move_key_files(statement: Statement, key_files: Mapping[str, str], edits: Edits) -> None:
    for number, word in enumerate(statement.args, 1):
        if word.startswith("file:") and (key_file := key_files.get(word.removeprefix("file:"))):
            edits.replace_word(statement, number, f'"file:{key_file}"')


def _adapt_to_proxy(statement: Statement, edits: Edits) -> None:
    if roles().get(statement.keyword) is Role.FORWARDING and statement.args[:1] in (["DR"], ["TUN"]):
        _replace_from(statement, 1, "NAT", edits)  # TUN may be followed by tunnel options
    elif statement.keyword == "preempt_when_synced":
        _replace_from(statement, 0, "", edits)


def _declares_mark(statement: Statement) -> bool:
    return statement.keyword == "virtual_server" and statement.args[:1] == ["fwmark"]


def _speed_up(statement: Statement, speed_up: float, edits: Edits) -> None:
    """Shorten a configured time. For a virtual server that relies on a default, insert the shortened default."""

    def shortened(keyword: str, seconds: float) -> str:
        if keyword == "persistence_timeout":
            return str(shortened_timeout(seconds, speed_up))
        return f"{max(SHORTEST_DELAY_S, seconds / speed_up):.2f}"

    if _has_time_value(statement):
        edits.replace_word(statement, 1, shortened(statement.keyword, float(statement.args[0])))
    elif statement.keyword == "persistence_timeout" and not statement.args:
        edits.append(statement, shortened(statement.keyword, DEFAULT_PERSISTENCE_S))
    elif statement.keyword == "virtual_server" and statement.block:
        defaults = {"delay_loop": DEFAULT_DELAY_LOOP_S}
        if any(inner.keyword == "persistence_granularity" for inner in statement.block):  # implies persistence
            defaults["persistence_timeout"] = DEFAULT_PERSISTENCE_S
        configured = {inner.keyword for inner in statement.block if _has_time_value(inner)}
        if missing := [keyword for keyword in defaults if keyword not in configured]:
            edits.insert(statement, tuple(f"{keyword} {shortened(keyword, defaults[keyword])}" for keyword in missing))


def _has_time_value(statement: Statement) -> bool:
    return (
        roles().get(statement.keyword) is Role.INTERVAL
        and bool(statement.args)
        and re.fullmatch(r"[0-9]*\.?[0-9]+", statement.args[0]) is not None
    )


def _move_port(statement: Statement, number: int, changes: Changes, edits: Edits) -> None:
    if len(statement.args) >= number and statement.args[number - 1].isdecimal():
        edits.replace_word(statement, number, str(changes.port(int(statement.args[number - 1]))))


def _move_interface(statement: Statement, name: str, edits: Edits) -> None:
    if statement.args and statement.args[0] != "inst":  # lvs_sync_daemon may begin with its instance
        edits.replace_word(statement, 1, name)
    for entry in statement.block or ():
        edits.replace_word(entry, 0, name)


def _replace_script(statement: Statement, file: str, edits: Edits) -> None:
    for inner in statement.block or ():
        if inner.keyword == "script" and inner.args:
            _replace_from(inner, 1, f'"/usr/bin/test -e {file}"', edits)  # an unquoted command has several words
        elif inner.keyword == "user":  # the lab may be unable to change its user
            edits.remove(inner)
        elif inner.keyword in CHECK_TYPES:
            edits.remove(inner)
            edits.replace_word(inner, 0, f'script "/usr/bin/test -e {file}"')


def _set_bgp_keywords(statement: Statement, missing: dict[str, str], edits: Edits) -> None:
    for inner in statement.block or ():
        if inner.keyword in missing and inner.args:
            edits.replace_word(inner, 1, missing.pop(inner.keyword))
    edits.insert(statement, tuple(" ".join(words) for words in missing.items()))


def _move_mail_server(statement: Statement, server: str, edits: Edits) -> None:
    for number, part in enumerate(server.split(), 1):
        if number <= len(statement.args):
            edits.replace_word(statement, number, part)
        else:
            edits.append(statement, part)


def _replace_from(statement: Statement, first: int, text: str, edits: Edits) -> None:
    """Replace the words of a statement, starting at index ``first``; the keyword has index 0."""
    for number in range(first, len(statement.args) + 1):
        edits.replace_word(statement, number, text if number == first else "")
