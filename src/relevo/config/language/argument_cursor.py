"""A cursor over the arguments of one statement: typed reads that report errors with a source position.

The parser of a keyword reads each argument by type, and does not handle errors itself::

    address = cursor.address()                          # "10.0.0.300": an error at that word
    port = cursor.port() if cursor.has_more() else 0        # an optional argument

A failed read records a diagnostic with the word's file, line and column, and raises ``Rejected``. ``evaluate`` catches the
exception and skips the keyword. The design follows Caddy's dispenser.

``expected`` always describes the argument for messages, with its article: "a port number". A method such as ``address`` consumes
the next word; its counterpart ``as_address`` validates a text that the caller has already extracted.
"""

from __future__ import annotations

import math
import re
from collections.abc import Iterable
from typing import Final

import msgspec

from relevo.config.text.diagnostics import Diagnostics, Loss, Severity
from relevo.config.text.parse_tree import Statement
from relevo.config.text.script_command import command_words, keepalived_difference, script_words, shell_operator
from relevo.config.text.tokenizer import Quoted, columns
from relevo.model import Endpoint, Script

_INTEGER = re.compile(r"[+-]?[0-9]+")
_OCTET = "(?:25[0-5]|2[0-4][0-9]|1[0-9][0-9]|[1-9]?[0-9])"
_IPV4 = re.compile(rf"{_OCTET}(?:\.{_OCTET}){{3}}")
MAX_DIGITS: Final = 20
"""The number of digits that are parsed: a longer number exceeds every range, and ``int`` raises beyond 4300 digits."""

_PORTS: Final[dict[str, int]] = {}
"""A cache of valid ports by their text: ten thousand servers use only a few."""

TRUE = ("on", "true", "yes")
FALSE = ("off", "false", "no")


class Rejected(Exception):
    """The statement is invalid. A diagnostic with the reason has been recorded."""


class Cursor(msgspec.Struct, eq=False, gc=False):
    """Reads the arguments of ``statement`` from left to right."""

    statement: Statement
    diagnostics: Diagnostics
    fallback: str = ""
    """The value that applies if the statement is rejected, for the error message."""
    position: int = 0

    # -- diagnostics -------------------------------------------------------------------------------------------

    def report(
        self, severity: Severity, message: str, hint: str = "", *, word: int | None = None, loss: Loss | None = None
    ) -> None:
        """Record a diagnostic at argument ``word`` (0 is the keyword; by default the argument read last)."""
        at = self.position if word is None else word
        self.diagnostics.add(severity, self.statement.position(at), message, hint, self.statement.keyword, loss=loss)

    def reject(self, message: str, hint: str = "", *, word: int | None = None) -> Rejected:
        """Record an error and return the exception to raise."""
        consequence = f": using {self.fallback}" if self.fallback else ""
        self.report(Severity.ERROR, message + consequence, hint, word=word)
        return Rejected()

    def reject_secret(self, message: str, hint: str, *, word: int) -> Rejected:
        """Like ``reject``, for a fixed message about a secret. Masking one of its words would reveal that secret."""
        self.diagnostics.add(Severity.ERROR, self.statement.position(word), message, hint, self.statement.keyword, public=True)
        return Rejected()

    def warn(self, message: str, hint: str = "", *, word: int | None = None) -> None:
        self.report(Severity.WARNING, message, hint, word=word)

    # -- words -------------------------------------------------------------------------------------------------

    def has_more(self) -> bool:
        return self.position < len(self.statement.args)

    def peek(self) -> str:
        """Return the next argument without consuming it; empty at the end."""
        return str(self.statement.args[self.position]) if self.has_more() else ""

    def word(self, expected: str = "a value") -> str:
        """Return the next argument. For most keywords a missing one is fatal in keepalived: exit status 2."""
        args = self.statement.args
        if self.position >= len(args):
            raise self._report_missing(expected)
        self.position += 1
        word = args[self.position - 1]
        if type(word) is not Quoted:
            return str(word)
        if word in ("{", "}"):
            self.report(Severity.NOTE, "a quoted brace is an ordinary word in Relevo; keepalived treats it as a block delimiter")
        if '"' in word:  # keepalived supports escapes only in commands, and peers must use the same password
            message = "a backslash does not escape a quote here: the value ends at the quote, as in keepalived"
            self.warn(message, "remove the quote")
            return word.partition('"')[0]
        return str(word)

    def accept(self, word: str) -> bool:
        """Consume the next argument if it is ``word``; return whether it was."""
        if self.peek() != word:
            return False
        self.position += 1
        return True

    def expect_more(self, expected: str) -> None:
        """Reject the statement, as ``word`` does, unless an argument is left."""
        if not self.has_more():
            raise self._report_missing(expected)

    def _report_missing(self, expected: str) -> Rejected:
        from relevo.config.language.keepalived_keywords import MISSING_VALUE_TOLERATED  # imported late: rarely needed

        keyword = self.statement.keyword
        severity = Severity.ERROR if keyword in MISSING_VALUE_TOLERATED else Severity.MISSING
        self.report(severity, f"'{keyword}' needs {expected}", f"write: {keyword} <{_bare(expected)}>", word=0)
        return Rejected()

    def require_value(self, option: str, expected: str) -> None:
        """Reject the statement unless a value follows ``option``, which has just been read."""
        if not self.peek():
            raise self.reject(f"'{option}' needs {expected}: ignored", f"write {option} <{_bare(expected)}>", word=self.position)

    def value_of(self, option: str, expected: str) -> str:
        """Return the value that follows ``option``, as ``eth0`` follows ``dev``."""
        self.require_value(option, expected)
        return self.word(expected)

    def rest(self) -> list[str]:
        """Consume and return all remaining arguments."""
        taken = self.statement.args[self.position :]
        self.position = len(self.statement.args)
        return taken

    # -- numbers -----------------------------------------------------------------------------------------------

    def integer(
        self, low: int, high: int, expected: str = "a number", *, lenient: bool = True, non_numeric_as_zero: bool = False
    ) -> int:
        """Return a decimal integer from ``low`` to ``high``.

        With ``lenient``, text after the digits is only a warning, as for most of keepalived's keywords. With
        ``non_numeric_as_zero`` too, a word without digits is treated as 0 if that is in the range.
        """
        text = self.word(expected)
        number = _INTEGER.match(text)
        if number is None and lenient and non_numeric_as_zero and low <= 0 <= high:
            self.report(Severity.ERROR, f"'{text}' is not {expected}: using 0, as in keepalived", "write a decimal number")
            return 0
        if number is None or (number[0] != text and not lenient):
            raise self.reject(f"'{text}' is not {expected}", "write a decimal number")
        value = int(number[0][:MAX_DIGITS])
        if number[0] != text:
            self.warn(f"'{text[number.end() :]}' after the number {value} is ignored", f"write {value}")
        if not low <= value <= high:
            raise self.reject(f"{value} is out of range", f"{expected} must be in the range {low}..{high}")
        return value

    def seconds(self, low: float, high: float, expected: str = "seconds") -> float:
        """Return decimal seconds in the range. As in keepalived, precision is 1 µs, and a word without digits is 0 if allowed."""
        text = self.word(expected)
        try:
            value = float(text if "_" not in text else "")  # Python would accept 1_000
        except ValueError:
            if low <= 0 and text[:1].isalpha():
                message = f"'{text}' is not a valid time: using 0, as in keepalived"
                self.report(Severity.ERROR, message, "write a number of seconds")
                return 0.0
            raise self.reject(f"'{text}' is not a valid time", "write a number of seconds, such as 1 or 0.25") from None
        if not math.isfinite(value) or not low <= value <= high:
            raise self.reject(f"{text} is out of range", f"{expected} must be in the range {low:g}..{high:g}")
        if "e" in text.lower():
            message = f"keepalived does not support exponents: it would not read {text} as {value:g} s"
            self.report(Severity.NOTE, message, f"write {value:g}")
        return round(value, 6)

    def boolean(self) -> bool:
        """Read ``on true yes`` or ``off false no``; no argument means true."""
        if not self.has_more():
            return True
        text = self.word()
        if text in TRUE:
            return True
        if text in FALSE:
            return False
        raise self.reject(f"invalid boolean value '{text}'", "write on, true, yes, off, false or no")

    def choice(self, allowed: Iterable[str], expected: str, *, any_case: bool = False) -> str:
        """Return one of ``allowed``, as listed; ``any_case`` ignores case. Nearly all of keepalived is case-sensitive."""
        text = self.word(expected)
        listed = list(allowed)
        if text in listed:
            return text
        folded = {name.casefold(): name for name in listed}
        if any_case and text.casefold() in folded:
            return folded[text.casefold()]
        if text.casefold() in folded:
            message = f"'{text}' is not {expected}: values are case-sensitive, as in keepalived"
            raise self.reject(message, f"write {folded[text.casefold()]}")
        from difflib import get_close_matches  # imported late, like ipaddress below, for faster startup

        similar = get_close_matches(text.casefold(), folded, n=1)
        hint = f"did you mean '{folded[similar[0]]}'?" if similar else f"use one of: {' '.join(listed)}"
        raise self.reject(f"'{text}' is not {expected}", hint)

    # -- network -----------------------------------------------------------------------------------------------

    def address(self, expected: str = "an IP address") -> str:
        """Return the canonical text of an IPv4 or IPv6 literal. A prefix length or range after it causes a warning."""
        text = self.word(expected)
        if "/" in text or "-" in text:  # keepalived silently discards both
            literal = re.sub(r"[-/].*", "", text)
            address = self.as_address(literal, expected)
            self.warn(f"'{text[len(literal) :]}' after the address {literal} is ignored", f"write {literal}")
            return address
        return self.as_address(text, expected)

    def as_address(self, text: str, expected: str, *, shown: str = "", zone: bool = False) -> str:
        """Return the canonical form of the address in ``text``. An error message quotes ``shown``, by default ``text``.

        With ``zone``, an IPv6 address may name its interface: ``fe80::1%eth0``. Sockets accept that; packets and tables do not.
        """
        literal, percent, interface = text.partition("%")
        if zone and percent and ":" in literal:
            return f"{self.as_address(literal, expected, shown=text)}%{self.as_interface(interface)}"
        try:
            return canonical_address(text)
        except ValueError:
            reason, hint = _diagnose_address(text)
            raise self.reject(f"'{shown or text}' is not {expected}{reason}", hint) from None

    def as_network(self, text: str, expected: str, *, ipv6: bool = False) -> str:
        """Return the canonical form of a prefix, with its length. ``default`` means 0.0.0.0/0, or ::/0 with ``ipv6``."""
        if text in ("default", "all", "any"):
            return "::/0" if ipv6 else "0.0.0.0/0"
        literal, slash, length = text.partition("/")
        address = self.as_address(literal, expected, shown=text)
        max_length = 128 if ":" in address else 32
        if slash and not is_decimal(length, max_length):
            raise self.reject(f"invalid prefix length '/{length}': ignored", f"use a length in the range 0..{max_length}")
        from ipaddress import ip_network

        network = ip_network(f"{address}/{int(length) if length else max_length}", strict=False)
        if str(network.network_address) != address:
            self.warn(f"{text} has host bits set: using {network}", f"write {network}")
        return str(network)

    def address_with_zone(self, expected: str) -> str:
        """Like ``address``, but allow a zone: ``fe80::1%eth0``."""
        return self.as_address(self.word(expected), expected, zone=True) if "%" in self.peek() else self.address(expected)

    def interface(self) -> str:
        return self.as_interface(self.word("an interface"))

    def as_interface(self, text: str) -> str:
        """Check that ``text`` is a valid interface name. It becomes a part of paths below /proc and /sys."""
        if not text or text in (".", "..") or not text.isprintable() or set(text) & set("/ "):
            raise self.reject(f"invalid interface name '{text}'", "run 'ip link' to list the interfaces")
        return text

    def port(self, low: int = 0) -> int:
        return self.integer(low, 65535, "a port number")

    def endpoint(self, expected: str) -> Endpoint:
        """Return an address and, if one follows, a port."""
        args = self.statement.args
        if self.position == 0 and len(args) == 2 and args[1] in _PORTS and _IPV4.fullmatch(args[0]):  # the common case
            self.position = 2
            return Endpoint(str(args[0]), _PORTS[args[1]])
        address = self.address(expected)
        port = self.port() if self.has_more() else 0
        _PORTS[str(port)] = port
        return Endpoint(address, port)

    # -- scripts -----------------------------------------------------------------------------------------------

    def command(self) -> tuple[str, ...]:
        """Split the next argument into a program and its arguments."""
        self.expect_more("a command")
        self.position += 1
        return command_words(self.statement.args[self.position - 1])

    def script(self, *, identity: bool = True) -> Script:
        """Return a command with its arguments, and ``user [group]`` after it unless ``identity`` is false."""
        self.expect_more("a command")
        raw = self.rest()
        if raw[0].startswith("'") and not isinstance(raw[0], Quoted):
            # Single quotes group words only in scripts. The line was split without regard to them: join it, and split it again.
            line = " ".join(f'"{word}"' if isinstance(word, Quoted) else word for word in raw)
            command, *names = script_words(line, escapes=False)
        else:
            command, *names = self._join_adjacent(raw)
        argv = command_words(command)
        if reason := keepalived_difference(command):
            self.report(Severity.NOTE, reason, word=1)
        if operator := shell_operator(command):
            message = f"'{operator}' is passed to the program as an argument: commands are not run by a shell"
            hint = """write "/bin/sh -c 'COMMAND'", or put the command in a script; if the argument is intended, quote it"""
            keyword = self.statement.keyword
            is_check = keyword in ("script", "misc_path", "check_script")  # its exit status then says nothing about the service
            self.diagnostics.add_likely_mistake(self.statement.position(1), message, hint, keyword, is_harmful=is_check)
        if names and not identity:
            message = f"'{' '.join(names)}' after the command is ignored, as in keepalived"
            self.warn(message, "write the command with its arguments in quotes", word=2)
            names = []
        owner = [part for word in names for part in word.split(":") if part]  # USER GROUP, or USER:GROUP
        if not argv or not argv[0]:
            raise self.reject("empty command", "write the absolute path of a program", word=1)
        if not argv[0].startswith(("/", "<", ">")):  # a redirection has no program
            message = f"'{argv[0]}' is not an absolute path: the program is looked up in PATH"
            self.report(Severity.NOTE, message, "write the absolute path of the program", word=1)
        user, group = [*owner, "", ""][:2]
        if len(names) > 1 and names[1].startswith(":"):
            group = names[1]
        return Script(argv, user, group)

    def _join_adjacent(self, words: list[str]) -> list[str]:
        """Join words that no whitespace separates. keepalived re-splits such a line like a shell: ``"a "b" c"`` is one word."""
        if len(words) == 1:
            return words
        statement = self.statement
        spans = columns(statement.source.text)[statement.first + 1 + len(statement.args) - len(words) :]
        joined: list[str] = []
        end = 0
        for word, (column, length) in zip(words, spans, strict=False):
            if column == end:
                joined[-1] += word
            else:
                joined.append(word)
            end = column + length
        return joined


def _bare(expected: str) -> str:
    """Return a description without its article."""
    return expected.removeprefix("an ").removeprefix("a ")


_IN_BRACKETS_OR_WITH_PORT: Final = r"\[(.+)\](?::([0-9]+))?|([0-9.]+):([0-9]+)"


def _diagnose_address(text: str) -> tuple[str, str]:
    """Return the end of the error message for an invalid address, if the mistake is a known one, and a hint."""
    literal, percent, zone = text.partition("%")
    endpoint = re.fullmatch(_IN_BRACKETS_OR_WITH_PORT, text)
    if percent and _is_address(literal):
        return f": it has a zone, '%{zone}'", f"write {literal}, followed by 'dev {zone}' if the keyword accepts an interface"
    if endpoint is not None and _is_address(endpoint[1] or endpoint[3]):
        address, port = endpoint[1] or endpoint[3], endpoint[2] or endpoint[4]
        if port:
            return f": it has a port, {port}", f"write {address} {port}, or only {address} if the keyword takes no port"
        return ": it has brackets", f"write {address}"
    return "", "write a literal such as 192.0.2.1 or 2001:db8::1; names are not resolved here"


def _is_address(text: str) -> bool:
    try:
        canonical_address(text)
    except ValueError:
        return False
    return True


def is_decimal(text: str, maximum: int) -> bool:
    """Whether a text is a number up to ``maximum`` in ASCII digits; ``int`` would also accept non-ASCII digits."""
    return text.isascii() and text.isdecimal() and len(text) <= MAX_DIGITS and int(text) <= maximum


def canonical_address(text: str) -> str:
    """Return the canonical form of an IP address; ``ValueError`` if it is invalid or has a zone."""
    if _IPV4.fullmatch(text):  # ten times as fast as ipaddress, which most files then never import
        return text
    from ipaddress import IPv4Address, IPv6Address

    if "%" in text:
        raise ValueError("the address has a zone")
    return str(IPv6Address(text) if ":" in text else IPv4Address(text))


def is_multicast(address: str) -> bool:
    from ipaddress import ip_address

    return ip_address(address).is_multicast
