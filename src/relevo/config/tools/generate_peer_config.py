"""Generates the configuration of a node's peer from the node's own configuration, for ``relevo pair``.

::

    router_id lb1                     router_id lb2
    state MASTER                      state BACKUP
    priority 150              ───▶    priority 100
    unicast_src_ip 192.0.2.1          unicast_src_ip 192.0.2.2
    unicast_peer {                    unicast_peer {
        192.0.2.2                         192.0.2.1
    }                                 }

If the file has the addresses of both nodes, as here, they are swapped in every line that is specific to a node: ``listen``,
``bindto``, static addresses and so on. Otherwise such a line gets a warning. The rest of the text is left as it is written.
"""

from __future__ import annotations

import re
from typing import Final

import msgspec

from relevo.config.compile import compile_text
from relevo.config.language.argument_cursor import canonical_address, is_decimal
from relevo.config.language.defaults import defaults_of
from relevo.config.language.keyword_reference import roles
from relevo.config.language.registry import Role
from relevo.config.text.diagnostics import Diagnostics, Severity
from relevo.config.text.expansion_map import ExpandedLine
from relevo.config.text.includes import Reader
from relevo.config.text.macro_definitions import EMPTY_ENVIRONMENT, HostEnvironment
from relevo.config.text.parse_tree import Statement, parse
from relevo.config.text.position import Position, PositionIndex
from relevo.config.text.tokenizer import words as split_words
from relevo.config.tools.lint_weights import ineffective_weights
from relevo.config.tools.model_diagnostics import ModelDiagnostic
from relevo.config.tools.own_addresses import is_node_specific, virtual_addresses
from relevo.config.tools.text_edits import Edits
from relevo.model import Configuration, VrrpInstance
from relevo.model.vrrp import PRIORITY_OWNER

PRIORITY_GAP: Final = 50
"""The difference between the priorities of the two nodes, as in keepalived's examples (150 and 100)."""
DEFAULT_PRIORITY: Final[int] = defaults_of(VrrpInstance)["priority"]

_NUMBER_AT_END = re.compile(r"\d+\Z")
_LETTER_AT_END = re.compile(r"(?<=[^A-Za-z])[A-Za-z]\Z")
_AFTER_ADDRESS = re.compile(r"[-/%].*")
"""The end of a range, a prefix length, or a zone."""
_ROLES = {"MASTER": "BACKUP", "BACKUP": "MASTER", "PRIMARY": "SECONDARY", "SECONDARY": "PRIMARY"}


class PeerConfig(msgspec.Struct):
    text: str
    """The text of the peer's file."""
    diagnostics: Diagnostics
    """The lines that the administrator has to edit or check by hand."""
    suggested_directors: str = ""
    """The ``directors`` line to add to both files, if they have none."""


def generate_peer(
    text: str, file: str, reader: Reader = lambda pattern, including: [], environment: HostEnvironment = EMPTY_ENVIRONMENT
) -> PeerConfig:
    """Return the file of the other node. Included files are read but not changed: they hold what both nodes share.

    With several unicast peers, the other node is the first of them.
    """
    diagnostics = Diagnostics()
    tree = parse(text, file, reader, Diagnostics(), environment)
    positions = PositionIndex()
    own = compile_text(text, file, reader, positions=positions, environment=environment).configuration
    editor = _PeerEditor(file, Edits(tree.sources[file]), diagnostics, own)
    for statement in tree.statements:
        if statement.keyword == "global_defs":
            editor.rename_node(statement)
        elif statement.keyword == "vrrp_instance":
            editor.exchange_instance(statement)
        editor.exchange_own_lines(statement)
    peer_text = editor.edits.apply()
    peer = compile_text(peer_text, file, reader, environment=environment).configuration
    for diagnostic in _weight_diagnostics(own, peer):
        diagnostic.add_to(diagnostics, positions, file)
    if len(own.directors.addresses) > 2:
        message = "the cluster has more than two nodes, but the generated file always has the second node's settings"
        hint = "for a further node, change router_id, priority and its own addresses; then pass all files to relevo pair"
        diagnostics.add(Severity.NOTE, positions.of("global_defs", "directors") or Position(file, 1), message, hint, "directors")
    return PeerConfig(peer_text, diagnostics, _suggest_directors(own))


def _weight_diagnostics(own: Configuration, peer: Configuration) -> list[ModelDiagnostic]:
    """Return the weights that cause no failover between the two nodes, without duplicates."""
    at_peer = {instance.name: instance for instance in peer.vrrp_instances}
    diagnostics: list[ModelDiagnostic] = []
    for instance in own.vrrp_instances:
        if peer_instance := at_peer.get(instance.name):
            diagnostics += (*ineffective_weights(instance, peer_instance), *ineffective_weights(peer_instance, instance))
    return list(dict.fromkeys(diagnostics))


class _PeerEditor:
    """Edits the blocks that differ between two nodes."""

    def __init__(self, file: str, edits: Edits, diagnostics: Diagnostics, configuration: Configuration) -> None:
        self.edits = edits
        self._counterparts = _counterparts(configuration)
        self._virtual = virtual_addresses(configuration)
        self._name = configuration.global_defs.router_id
        self._warned: set[str] = set()  # a thousand checks may have the same bindto
        self._file = file
        self._diagnostics = diagnostics

    def rename_node(self, block: Statement) -> None:
        """Give the peer its own name in ``global_defs``."""
        for statement in block.block or ():
            if roles().get(statement.keyword) is Role.NODE_NAME and statement.args:
                self._replace(statement, 1, other_name(statement.args[0]))

    def exchange_instance(self, block: Statement) -> None:
        """Exchange the roles of a virtual router, and its addresses."""
        lines = {statement.keyword: statement for statement in block.block or ()}
        self._exchange_roles(block, lines)
        self._exchange_addresses(lines)

    def exchange_own_lines(self, statement: Statement, within: str = "") -> None:
        """Exchange the addresses and names of this node in a statement and its block. ``within`` is the enclosing keyword."""
        keyword, words = statement.keyword, [statement.keyword, *statement.args]
        role, block_role = roles().get(keyword), roles().get(within)
        if block_role is Role.OWN_ADDRESSES and "lo" not in words:  # a loopback address is a VIP that all nodes serve
            self._exchange(statement, 0, within, "an address of this node")
        elif block_role is Role.ROUTES and "src" in words[:-1]:
            self._exchange(statement, words.index("src") + 1, "src", "an address of this node")
        elif role is Role.OWN_ADDRESS and statement.args:
            self._exchange(statement, 1, keyword, "an address of this node")
        elif role is Role.PEER_ADDRESS and statement.args:
            self._exchange(statement, 1, keyword, "the peer's address, unless it is a router")
        elif keyword == "lvs_sync_daemon":
            for number in range(2, len(words)):
                if words[number - 1] == "peer":
                    self._exchange(statement, number, "peer", "the address of another node")
        elif role is Role.MAY_NAME_NODE or (within == "web" and keyword in ("certificate", "key")):
            self._rename(statement)
        for inner in statement.block or ():
            self.exchange_own_lines(inner, keyword)

    def _exchange_roles(self, block: Statement, lines: dict[str, Statement]) -> None:
        """Make the peer the backup if this node is the preferred one, and else the master."""
        state, priority = lines.get("state"), lines.get("priority")
        declared_master = state is not None and state.args[:1] == ["MASTER"]
        own_priority = DEFAULT_PRIORITY
        if priority is not None and priority.args and is_decimal(priority.args[0], PRIORITY_OWNER):
            own_priority = int(priority.args[0])
        # With nopreempt both nodes have state BACKUP, so the state does not identify the preferred one.
        is_preferred = declared_master or "nopreempt" in lines or own_priority > DEFAULT_PRIORITY
        if is_preferred:
            peer_priority = max(1, own_priority - PRIORITY_GAP)
        else:
            peer_priority = min(PRIORITY_OWNER - 1, own_priority + PRIORITY_GAP)
        if priority is not None:
            self._replace(priority, 1, str(peer_priority))
        elif block.block is not None and self._may_edit(block, f"priority {peer_priority}"):
            self.edits.insert(block, (f"priority {peer_priority}",))
        if state is not None and (declared_master or "nopreempt" not in lines):
            self._replace(state, 1, "BACKUP" if is_preferred else "MASTER")

    def _exchange_addresses(self, lines: dict[str, Statement]) -> None:
        """Swap ``unicast_src_ip`` with the first of ``unicast_peer``."""
        source, peers = lines.get("unicast_src_ip"), lines.get("unicast_peer")
        entries = [entry for entry in peers.block or () if entry.keyword] if peers is not None else []
        if peers is None or not entries:
            if source is not None and source.args:  # without peers it is the source of multicast adverts
                self._exchange(source, 1, source.keyword, "an address of this node")
            return
        if source is None or not source.args:
            hint = "add this node's address to unicast_peer in the peer's file"
            self._warn(peers, "cannot determine this node's address without unicast_src_ip", hint)
            return
        first = entries[0]
        if _same_address(first.keyword, source.args[0]):
            self._warn(peers, "the first peer is this node itself", "list the other nodes")
            return
        self._replace(source, 1, first.keyword)
        self._replace(first, 0, source.args[0])

    def _exchange(self, statement: Statement, number: int, keyword: str, meaning: str) -> None:
        """Replace the address in word ``number`` by its counterpart. If none is known, warn that the word is ``meaning``."""
        word = (statement.keyword, *statement.args)[number]
        written = _AFTER_ADDRESS.sub("", word)
        rest = word.removeprefix(written)
        if not is_node_specific(written) or (address := canonical_address(written)) in self._virtual:
            return
        if address in self._counterparts and not rest.startswith("-"):
            self._replace(statement, number, self._counterparts[address] + rest)
        else:
            self._warn_once(
                statement,
                f"{keyword} {word} is {meaning}: the peer needs a different address",
                "edit this line in the peer's file",
            )

    def _rename(self, statement: Statement) -> None:
        """Replace this node's name inside the arguments. A path only gets a warning, as the renamed file may not exist."""
        host = self._name.partition(".")[0]
        for number, word in enumerate(statement.args, 1):
            named = re.search(rf"(?<![\w-]){re.escape(host)}(?![\w-])", word, re.IGNORECASE) if host else None
            if named and roles().get(statement.keyword) is Role.MAY_NAME_NODE:
                self._replace(statement, number, word[: named.start()] + other_name(named.group()) + word[named.end() :])
            elif named or (statement.keyword == "host_name" and word != "localhost"):
                message = f"{statement.keyword} {word} may be specific to this node"
                self._warn_once(statement, message, "if it is, edit this line in the peer's file")

    def _replace(self, statement: Statement, number: int, text: str) -> None:
        """Replace a word; number 0 is the keyword."""
        if self._may_edit(statement, text) and len(statement.args) >= number:
            is_one_word = split_words(text) == [text]
            self.edits.replace_word(statement, number, text if is_one_word else f'"{text}"')

    def _may_edit(self, statement: Statement, text: str) -> bool:
        """Whether a statement is in the file itself. If it comes from an include or a macro, warn that it needs ``text``."""
        line = statement.source
        if line.chain or line.file != self._file or isinstance(line, ExpandedLine):
            self._warn(
                statement,
                f"the peer needs '{text}' here, but the line comes from an include or a macro",
                "edit the included file or the definition on the peer",
            )
            return False
        return True

    def _warn(self, at: Statement, message: str, hint: str) -> None:
        self._diagnostics.add(Severity.WARNING, at.position(), message, hint, at.keyword)

    def _warn_once(self, at: Statement, message: str, hint: str) -> None:
        if message not in self._warned:
            self._warned.add(message)
            self._warn(at, message, hint)


def _suggest_directors(configuration: Configuration) -> str:
    """Suggest a ``directors`` line. It is not added to the peer's file: with it on one node only, the peer appears down."""
    if configuration.directors.addresses or not configuration.vrrp_instances:
        return ""
    for instance in configuration.vrrp_instances:
        if instance.source_address and instance.unicast_peers:
            addresses = dict.fromkeys((instance.source_address, *instance.unicast_peers))
            return f"directors {' '.join(addresses)}"
    return "directors THIS-NODE OTHER-NODE"


def other_name(name: str) -> str:
    """Return a name for the other node: another number, letter or role where the name has one, else ``name-2``."""
    host, dot, domain = name.partition(".")
    if host and dot and not domain[-1:].isdecimal():  # lb1.example.com; an address has its number at the end
        return f"{other_name(host)}.{domain}"
    if number := _NUMBER_AT_END.search(name):
        digits = number.group()
        value = int(digits)
        partner = value - 1 if value and value % 2 == 0 else value + 1  # 1 and 2 are a pair, 3 and 4 the next
        width = len(digits) if digits.startswith("0") else 0  # lb01 becomes lb02
        return name[: number.start()] + str(partner).zfill(width)
    if letter := _LETTER_AT_END.search(name):
        code = ord(letter.group())
        return name[: letter.start()] + chr(code + 1 if code % 2 else code - 1)  # a and b are a pair, c and d the next
    for role, other_role in _ROLES.items():
        for old, new in ((role, other_role), (role.lower(), other_role.lower())):
            if old in name:
                return name.replace(old, new, 1)
    return f"{name}-2"


def _counterparts(configuration: Configuration) -> dict[str, str]:
    """Map each address of this node to the peer's and vice versa, as far as the file contains them."""
    directors = configuration.directors.addresses
    pairs = [directors] if len(directors) == 2 else []
    pairs += [
        (instance.source_address, instance.unicast_peers[0])
        for instance in configuration.vrrp_instances
        if instance.source_address and instance.unicast_peers and instance.source_address != instance.unicast_peers[0]
    ]
    counterparts = {}
    for first, second in pairs:
        counterparts[first], counterparts[second] = second, first
    return counterparts


def _same_address(first: str, second: str) -> bool:
    try:
        return canonical_address(first) == canonical_address(second)
    except ValueError:
        return first == second
