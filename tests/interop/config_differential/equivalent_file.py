"""Rewrites a file so that keepalived reads it as Relevo is documented to read the original."""

from __future__ import annotations

import os
import re
import shutil
from collections.abc import Callable, Container, Iterator
from contextlib import ExitStack
from typing import Final, NamedTuple

from relevo.config.language.evaluate import grammar_of
from relevo.config.root_block import ROOT
from relevo.config.services.checkers import CHECK_TYPES
from relevo.model.subnet_interface import pending_interface
from tests.interop.config_differential.keepalived import (
    MISSING_SCRIPTS,
    PATH,
    add_interface,
    add_script,
    remove_interface,
    set_extra_users,
)
from tests.interop.config_differential.keepalived_values import TRACK_LISTS, Objects

_WORD: Final = re.compile(r'"(?:\\.|[^"\\])*"|"[^"\n]*"?|[#!].*|[{}\n]|(?:\\[#!]|[^\s"#!{}])+')
_STATEMENT: Final = re.compile(r'(?:"(?:\\.|[^"\\\n])*"|[^{}#!\n])*')
_SCRIPT: Final = r"""\b((?:script|notify(?!_fifo|_priority)\w*|misc_path|quorum_up|quorum_down)"?\s+["']*)([^\s"']+)"""


class Cause(NamedTuple):
    """The line and column, from 0, of one of Relevo's diagnostics, and the match of its message."""

    line: int
    column: int
    message: re.Match[str]


class Block(NamedTuple):
    """A block's keyword, and the line and column of that keyword and of both braces."""

    keyword: str
    start: tuple[int, int]
    opening: tuple[int, int]
    closing: tuple[int, int]


class EquivalentFile:
    """A file for keepalived. Lines keep their indexes, so an element of ``lines`` may be empty or contain newlines."""

    def __init__(self, lines: list[str]) -> None:
        self.lines = list(lines)
        self.corrections: list[Callable[[Objects], None]] = []
        """Changes to keepalived's values, for results that no file can produce in keepalived."""
        self.cleanup = ExitStack()
        """Removes the interfaces and users that were added to the sandbox for this file."""
        self.users: set[str] = set()

    def words(self) -> Iterator[tuple[str, tuple[int, int]]]:
        """Yield the braces and the first word of each statement, with their positions."""
        for index, line in enumerate(self.lines):
            previous = "\n"
            for word in _WORD.finditer(line):
                if word[0] in "{}" or (previous in ("{", "}", "\n") and word[0][0] not in "#!\n"):
                    yield word[0], (index, word.start())
                previous = word[0]

    def blocks(self) -> list[Block]:
        """Return all blocks in the order of the file."""
        blocks, opened, statement = [], [], None
        for word, position in self.words():
            if word == "{":
                opened.append((*(statement or ("", position)), position))
            elif word == "}" and opened:
                blocks.append(Block(*opened.pop(), position))
            statement = None if word in "{}" else (word.strip('"'), position)
        return sorted(blocks, key=lambda block: block.start)

    def around(self, line: int, column: int) -> list[Block]:
        """Return the blocks that contain a position or begin at it, the innermost last."""
        return [block for block in self.blocks() if block.start <= (line, column) <= block.closing]

    def erase(self, first: tuple[int, int], last: tuple[int, int]) -> None:
        """Replace the text between two positions, inclusive, with spaces, which keeps the columns of later diagnostics valid."""
        for index in range(first[0], last[0] + 1):
            line = self.lines[index]
            start, end = first[1] if index == first[0] else 0, last[1] + 1 if index == last[0] else len(line)
            self.lines[index] = line[:start] + " " * (end - start) + line[end:]

    def settings(self, keyword: str, block: Block | None = None) -> list[tuple[int, int]]:
        """Return the positions of the statements with a keyword, directly in a block or else anywhere."""
        found = [at for word, at in self.words() if word.strip('"') == keyword]
        return [at for at in found if block is None or self.around(*at)[-1:] == [block]]

    def statement(self, at: tuple[int, int]) -> str:
        return _STATEMENT.match(self.lines[at[0]], at[1])[0]

    def erase_statements(self, positions: list[tuple[int, int]]) -> None:
        for line, column in positions:
            self.erase((line, column), (line, column + len(self.statement((line, column))) - 1))

    def prepend(self, block: Block, *lines: str) -> None:
        """Add lines at the beginning of a block."""
        index, column = block.opening
        self.lines[index] = "\n".join([self.lines[index][: column + 1], *lines, self.lines[index][column + 1 :]])

    def substitute(self, label: str, placeholder: object, value: object) -> None:
        """Expect ``value`` wherever keepalived has the placeholder that a rewritten line contains instead."""

        def correct(objects: Objects) -> None:
            for values in objects.values():
                if values.get(label) == placeholder:
                    values[label] = value
                elif isinstance(entries := values.get(label), list):
                    values[label] = sorted(value if entry == placeholder else entry for entry in entries)

        self.corrections.append(correct)


Rewrite = Callable[[EquivalentFile, Cause], None]


def replace(pattern: str, replacement: str | Callable[[re.Match[str]], str]) -> Rewrite:
    """Replace text in the reported line. ``{1}`` in the pattern is the first group of the diagnostic."""

    def rewrite(file: EquivalentFile, cause: Cause) -> None:
        filled = re.sub(r"\{(\d)\}", lambda group: re.escape(cause.message[int(group[1])]), pattern)
        file.lines[cause.line] = re.sub(filled, replacement, file.lines[cause.line], count=1)

    return rewrite


def remove_line(file: EquivalentFile, cause: Cause) -> None:
    """Remove the statement that contains the reported word. Braces on its line stay."""
    file.erase_statements([at for word, at in file.words() if at[0] == cause.line and at <= cause[:2] and word not in "{}"][-1:])


def correct(correction: Callable[[Objects], None]) -> Rewrite:
    return lambda file, _: file.corrections.append(correction)


def remove_block(file: EquivalentFile, cause: Cause) -> None:
    """Remove the innermost block at the diagnostic, with its keyword."""
    for block in file.around(cause.line, cause.column)[-1:]:
        file.erase(block.start, block.closing)


def remove_statement(file: EquivalentFile, cause: Cause) -> None:
    """Remove the statement at the diagnostic, with its block if it has one."""
    has_block = any(block.start == cause[:2] for block in file.blocks())
    (remove_block if has_block else remove_line)(file, cause)


def remove_missing_value(file: EquivalentFile, cause: Cause) -> None:
    """Remove the statement. An invalid ``priority`` means 100, whereas a master without that line has 255."""
    (replace("priority", "priority 100") if "'priority'" in cause.message[0] else remove_statement)(file, cause)


def remove_unexpected_block(file: EquivalentFile, cause: Cause) -> None:
    """Remove the block that begins in the reported line. Its statement stays if the keyword is valid without a block."""
    for block in file.blocks():
        if block.start[0] == cause.line and block.start[1] >= cause.column:
            file.erase(block.start if "with its block" in cause.message[0] else block.opening, block.closing)
            return


def distribute_checks(file: EquivalentFile, cause: Cause) -> None:
    """Move the checks of a virtual server into each of its servers that has none."""

    def inner(parent: Block, keywords: Container[str]) -> list[Block]:
        return [each for each in file.blocks() if each.keyword in keywords and file.around(*each.start)[-2:-1] == [parent]]

    for service in file.around(cause.line, cause.column)[-2:-1]:
        copies = []
        for check in inner(service, CHECK_TYPES):
            lines = file.lines[check.start[0] : check.closing[0] + 1]
            lines[-1] = lines[-1][: check.closing[1] + 1]
            copies.append("\n".join(lines)[check.start[1] :])
            file.erase(check.start, check.closing)
        for server in reversed(inner(service, ["real_server"])):
            if not inner(server, CHECK_TYPES):
                index, column = server.closing
                file.lines[index] = "\n".join([file.lines[index][:column], *copies, file.lines[index][column:]])


def repair_brace(file: EquivalentFile, cause: Cause) -> None:
    """Add the missing ``{``, or remove the brace, the block without a keyword, or the keyword without a block."""
    line = file.lines[cause.line]
    if cause.message[0].startswith("missing"):
        file.lines[cause.line] = line[: cause.column].replace('"{"', "") + " {" + line[cause.column :]
    elif re.search("opens no block|no matching", cause.message[0]):
        file.erase(cause[:2], cause[:2])
    else:
        if "without a keyword" in cause.message[0]:
            close_blocks(file, cause)
        remove_statement(file, cause)


def close_blocks(file: EquivalentFile, _: Cause) -> None:
    """End each block before the next block that is allowed only further out, if the braces then match better, or at the end."""
    grammars, words, inner, ends, extra = [grammar_of(ROOT)], list(file.words()), {}, [], 0
    for (word, position), (following, _) in zip(words, [*words[1:], ("", None)], strict=True):
        keyword = word.strip('"')
        if word == "{":
            grammars.append(inner or {})
        elif word == "}":
            extra += len(grammars) == 1
            del grammars[max(1, len(grammars) - 1) :]
        while following == "{" and keyword not in grammars[-1] and any(outer.get(keyword) is not None for outer in grammars):
            grammars.pop()
            ends.append(position)
        inner = grammars[-1].get(keyword)
    unclosed = sum((word == "{") - (word == "}") for word, _ in words)
    if extra + len(grammars) - 1 < unclosed:
        unclosed = len(grammars) - 1
        for index, column in ends:
            if (line := file.lines[index])[:column].strip():
                file.lines[index] = f"{line[: column - 1]}}}{line[column:]}"
            else:
                file.lines[index - 1] += "\n}"
    file.lines[-1] += "\n}" * unclosed


def replace_quoted_brace(file: EquivalentFile, cause: Cause) -> None:
    """Append a character that makes the brace an ordinary word for keepalived, and omit that character from the values."""
    file.lines[cause.line] = re.sub('"([{}])"', r'"\1~"', file.lines[cause.line])
    for brace in "{}":
        file.substitute("Router ID", f"{brace}~", brace)
        file.substitute("Tracked interfaces", f"{brace}~ weight 0", f"{brace} weight 0")


def provide_script(file: EquivalentFile, cause: Cause) -> None:
    """Create the users, groups and programs of the lines that name the reported one."""
    missing = next(filter(None, cause.message.groups()))
    for index, line in enumerate(file.lines):
        if missing in (unquoted := line.replace('"', "")):
            file.users |= {missing, *unquoted.split(), *re.findall("'([^']*)'", unquoted)}
            if (command := re.search(_SCRIPT, unquoted)) and not shutil.which(command[2], path=PATH):
                add_script(path := MISSING_SCRIPTS / os.path.abspath(command[2]).lstrip("/"))
                file.lines[index] = re.sub(_SCRIPT, rf"\g<1>{str(path).removesuffix(command[2])}\2", line, count=1)
    set_extra_users(file.users)
    file.cleanup.callback(set_extra_users, ())
    file.lines.append("# changes the file, so that keepalived reads it again")


def provide_interface(file: EquivalentFile, cause: Cause) -> None:
    if add_interface(name := re.sub("^[{}]$", r"\g<0>~", cause.message[1])):
        file.cleanup.callback(remove_interface, name)
        file.lines.append("# changes the file, so that keepalived reads it again")


def add_pending_interface(file: EquivalentFile, cause: Cause) -> None:
    """Give the instance an interface of its own, and expect the name that Relevo uses until it has found one."""
    placeholder, pending = f"pending{len(file.corrections)}", pending_interface(cause.message[1])
    if add_interface(placeholder):
        file.cleanup.callback(remove_interface, placeholder)
    file.prepend(file.around(cause.line, cause.column)[0], f"interface {placeholder}")

    def renamed(value):
        if isinstance(value, list | tuple):
            return type(value)(map(renamed, value))
        return pending if value == placeholder else value

    def rename(objects: Objects) -> None:
        for values in objects.values():
            values.update({label: renamed(value) for label, value in values.items()})

    file.corrections.append(rename)


def replace_fraction(file: EquivalentFile, cause: Cause) -> None:
    """Write a whole number that is unique in the file, because the dump has whole seconds."""
    head, seconds = re.findall(r"(.*?)(\d*\.\d+)", file.lines[cause.line])[0]
    placeholder = 3000 + len(file.corrections)
    file.lines[cause.line] = f"{head}{placeholder}"
    for label in ("Interval", "Timeout"):
        file.substitute(label, placeholder, float(seconds))


def replace_host_name(file: EquivalentFile, cause: Cause) -> None:
    file.lines[cause.line] = file.lines[cause.line].replace(cause.message[1], "192.0.2.254")
    file.substitute("Smtp server", "192.0.2.254", cause.message[1])


def set_init_fail(file: EquivalentFile, cause: Cause) -> None:
    file.corrections.append(
        lambda objects: objects.get(("vrrp_script", cause.message[1]), {}).update({"Init state": "INIT/FAILED"})
    )


def inherit_timeout(file: EquivalentFile, cause: Cause) -> None:
    """Copy each ``connect_timeout`` of the enclosing blocks, the outermost first, into the reported block."""
    blocks = file.around(cause.line, cause.column)
    lines = [file.statement(at) for block in blocks[:-1] for at in file.settings("connect_timeout", block)]
    file.prepend(blocks[-1], "connect_timeout 5", *lines)


def remove_settings(*keywords: str) -> Rewrite:
    """Remove every line with one of the keywords from the block of the reported line."""

    def rewrite(file: EquivalentFile, cause: Cause) -> None:
        block = file.around(cause.line, cause.column)[-1]
        file.erase_statements([at for keyword in keywords for at in file.settings(keyword, block)])

    return rewrite


def replace_with_defaults(keyword: str, blocks: str, *defaults: str) -> Rewrite:
    """Replace a global keyword with lines at the beginning of the matching blocks, which explicit settings then override."""

    def rewrite(file: EquivalentFile, _: Cause) -> None:
        file.erase_statements(found := file.settings(keyword))
        for block in reversed(file.blocks()) if found else ():
            if re.fullmatch(blocks, block.keyword):
                file.prepend(block, *defaults)

    return rewrite


def turn_off(file: EquivalentFile, cause: Cause) -> None:
    """Remove the reported line and earlier ones with its keyword. A global default moves into the other instances."""
    keyword, block = cause.message[1], file.around(cause.line, cause.column)[-1]
    inherited = [at for at in file.settings(f"vrrp_{keyword}") if file.around(*at)[-1].keyword == "global_defs"]
    file.erase_statements(inherited + [at for at in file.settings(keyword, block) if at[0] <= cause.line])
    for other in file.blocks() if inherited else ():
        if other.keyword == "vrrp_instance" and other.start != block.start:
            file.prepend(other, keyword)


def repair_tunnel(file: EquivalentFile, cause: Cause) -> None:
    """Remove the option that does not apply to the tunnel type. After any other mistake, select IPIP."""
    option = {"port": r"port \d+", "checksum": r"\w*csum", None: "(?<=TUN).*"}[cause.message[1]]
    line = re.sub(option, "", file.lines[cause.line].replace('"', ""))
    file.lines[cause.line] = line if "type" in line else line.replace("TUN", "TUN type ipip")


def remove_second_entry(file: EquivalentFile, cause: Cause) -> None:
    """Remove the second address of a line, or the whole line of a tracker list."""
    (replace(r"(?<=\S)\s+{1}", "") if cause.message[1] else remove_line)(file, cause)


def keep_effective_reverse(file: EquivalentFile, cause: Cause) -> None:
    """Expect the ``reverse`` of the instance's line if that line has weight 0, and otherwise that of the group's line."""
    title, name = TRACK_LISTS[file.around(cause.line, cause.column)[-1].keyword], cause.message[2]
    (instance, *_) = (
        block for block in file.blocks() if re.match(rf"vrrp_instance\W+{cause.message[1]}\b", file.statement(block.start))
    )
    written = [file.statement(at) for at in file.settings(name) if instance.start < at < instance.closing]

    def correction(objects: Objects) -> None:
        if values := objects.get(("vrrp_instance", cause.message[1])):
            own, group = ([line for line in lines if re.match(rf"{name}\b", line)] for lines in values[f"{title} as listed"])
            # The dump has weight 0 for an interface of a group member, although keepalived applies the written weight.
            is_weighted = re.search("weight [-+]?[1-9]", "".join(written if title == "Tracked interfaces" else own))
            effective = own[0] if own and not is_weighted else group[0]
            reverse = " reverse" * effective.endswith(" reverse")
            values[title] = [re.sub(rf"^({name} weight \S+).*", rf"\1{reverse}", line) for line in values[title]]

    file.corrections.append(correction)


def add_address(file: EquivalentFile, cause: Cause) -> None:
    """Add a VIP so that keepalived accepts the instance, and omit that VIP from the values."""
    instance = file.around(cause.line, cause.column)[0]
    is_ipv6 = re.search(r"(_src_ip|unicast_peer)[^\w]+\w+:", " ".join(file.lines[instance.start[0] : instance.closing[0]]))
    address = "fe80::ffff/128" if is_ipv6 else "192.0.2.254/32"
    file.prepend(instance, "virtual_ipaddress {", address, "}")

    def omit(objects: Objects) -> None:
        for values in objects.values():
            if any(entry[0] == address for entry in values.get("Virtual IP", ())):
                del values["Virtual IP"]

    file.corrections.append(omit)


def add_real_server(file: EquivalentFile, cause: Cause) -> None:
    """Add a real server so that keepalived keeps the service, and omit that server from the values."""
    service = file.around(cause.line, cause.column)[0]
    address = "2001:db8::ffff" if ":" in file.statement(file.settings("sorry_server", service)[0]) else "192.0.2.254"
    file.prepend(service, f"real_server {address} 80 {{", "weight 65535", "}")

    def omit(objects: Objects) -> None:
        for path in [path for path in objects if path[3:] and path[3].startswith(f"[{address}]")]:
            del objects[path]

    file.corrections.append(omit)


def use_service_port(label: str) -> Rewrite:
    """Expect the port of the service, or of its group's first member, wherever keepalived has port 0 under the label."""

    def rewrite(file: EquivalentFile, cause: Cause) -> None:
        _, address, port, *_ = file.statement(file.around(cause.line, cause.column)[0].start).replace('"', "").split()
        identity = f"group {port} " if address == "group" else f"[{address}]"
        if address == "group":
            groups = [block for block in file.blocks() if block.keyword == "virtual_server_group"]
            lines = [
                at
                for _, at in file.words()
                for block in groups
                if block.opening < at < block.closing and port in file.statement(block.start)
            ]
            port = next(member[1] for at in lines if (member := re.match(r'"?[\d.:a-f-]+"?\s+"?(\d+)', file.statement(at))))

        def correction(objects: Objects) -> None:
            for path, values in objects.items():
                if values.get(label, "").endswith(":0") and path[1].startswith(identity):
                    values[label] = values[label][:-1] + port

        file.corrections.append(correction)

    return rewrite


def clear_direct_ports(objects: Objects) -> None:
    """Expect port 0 for the DR and TUN servers of the services that use a group."""
    before = dict(objects)
    for path, values in before.items():
        if path[0] == "virtual_server" and path[1].startswith("group "):
            if path[3:] and before[path[:4]]["forwarding method"] != "NAT":
                objects.setdefault((*path[:3], re.sub(r"\d+$", "0", path[3]), *path[4:]), objects.pop(path))
            elif values.get("sorry forwarding method", "NAT") != "NAT":
                values["sorry server"] = re.sub(r"\d+$", "0", values["sorry server"])


def keep_quorum(objects: Objects) -> None:
    """Expect quorum 1 for the services whose real servers all have weight 0."""
    for path, values in objects.items():
        weights = {server["initial weight"] for at, server in objects.items() if at[:-2] == path and len(at) == 4}
        if weights == {0}:
            values["quorum"] = "1, hysteresis = 0"
