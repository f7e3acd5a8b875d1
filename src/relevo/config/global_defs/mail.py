"""The keywords of ``global_defs`` for alerts: recipients, the mail server, and the webhook.

::

    global_defs {
        notification_email {
            ops@example.com
            "The Duty <duty@example.com>"
        }
        notification_email_from relevo@example.com
        smtp_server mail.example.com 587
        smtp_security starttls
        smtp_user relevo
        smtp_password file:/etc/relevo/smtp.password
        webhook file:/etc/relevo/chat.url
        smtp_alert
    }
"""

from __future__ import annotations

import re
from typing import Any, Final

from relevo.config.language.arguments import Argument, boolean, choice, entries, flag, secret_file, text, whole_seconds
from relevo.config.language.cursor import Cursor
from relevo.config.language.registry import OURS, Again, Keyword
from relevo.config.text.diagnostics import Severity
from relevo.model import Endpoint
from relevo.model.configuration import is_url

SMTP_PORT: Final = 25
_HOST: Final = r"\w[\w-]*(\.\w[\w-]*)*\.?"
"""The name of a host, with underscores and letters of any language: some name servers have them."""

_SPECIALS: Final = frozenset('()<>[]:;@\\,"')
"""Characters with a meaning in a header: the "specials" of RFC 5322 §3.2.3, but for the dot."""


def _recipients(cursor: Cursor) -> tuple[str, ...]:
    recipients, is_empty = [], True  # a block whose addresses were all refused has its findings already
    for line in entries(cursor):
        while line.more():
            word, is_empty = line.word(), False
            if _acceptable(line, word, "left out"):
                recipients.append(word)
    if is_empty:
        message = "notification_email has no recipient: it sends no mail"
        cursor.report(Severity.NOTE, message, "list one, or remove the block", word=0)
    return tuple(recipients)


def _sender(cursor: Cursor) -> str:
    word = cursor.word("a mail address")
    if _acceptable(cursor, word, "the default sender is used"):
        return word
    cursor.rest()  # else the words behind it would get a finding of their own
    return ""


def _acceptable(cursor: Cursor, word: str, otherwise: str) -> bool:
    """Whether ``word`` can be a recipient. A name without a domain may be known to the mail server, and gets a note."""
    if looks_like_address(word):
        if not word.rpartition("<")[2].isascii():  # the name before an address can be encoded (RFC 2047), the address cannot
            message = f"'{word}' is not ASCII: it needs a mail server with SMTPUTF8"
            cursor.report(Severity.NOTE, message, "try it with relevo alert test")
        return True
    if looks_like_address(f"{word}@localhost"):
        message = f"'{word}' has no domain: the mail server has to know the name"
        cursor.report(Severity.NOTE, message, "write user@host for any other server")
        return True
    cursor.warn(f"'{word}' is not a mail address: {otherwise}", "write user@host")
    return False


def looks_like_address(word: str) -> bool:
    """Whether a mail could be addressed to ``word``: something, one ``@``, something, no blanks or brackets.

    A name may stand before the address: ``The Duty <duty@example.com>``. Neither may have what breaks lines, as some control
    characters do: both become a line of the mail's header.
    """
    name, angle, bare = word.rpartition("<")
    bare = bare.rstrip(">") if angle else bare
    name = name.strip()
    if len(name) > 1 and name[0] == name[-1] == '"':
        name = re.sub(r"[()<>\[\]:;@,.]", "", name[1:-1])  # quotes allow them
    # Unquoted, a colon would begin a group, and a comma the next recipient (RFC 5322 §3.4).
    if not _SPECIALS.isdisjoint(name):
        return False
    local, _, domain = bare.rpartition("@")
    if "" in (*local.split("."), *domain.split(".")):
        return False  # dots separate words
    return word.isprintable() and not any(character.isspace() for character in bare) and (_SPECIALS - {"@"}).isdisjoint(bare)


def _server(cursor: Cursor) -> Endpoint:
    is_address = _looks_numeric(cursor.peek())  # a misprinted address must not pass for a name
    host = cursor.address_with_zone("a mail server") if is_address else cursor.word("a mail server")
    if not is_address and re.fullmatch(_HOST, host) is None:
        name, colon, port = host.rpartition(":")
        hint = f"write {name} {port}" if colon and port.isdecimal() else "write a name such as mail.example.com, or an address"
        raise cursor.reject(f"'{host}' is not a mail server", hint)
    return Endpoint(host, cursor.port(1) if cursor.more() else SMTP_PORT)


def _looks_numeric(word: str) -> bool:
    """Whether a word is meant as an address, with or without a port: it looks like IPv6, or has only digits and dots."""
    host, _, port = word.partition(":")
    return word.startswith("[") or word.count(":") > 1 or (bool(host) and not (host + port).strip("0123456789."))


def _webhook(cursor: Cursor) -> str:
    """Read a URL, or the file with one: those of chats are secrets, and the configuration may be readable by all users."""
    word = str(cursor.word("a URL"))
    if word.startswith("file:/") or is_url(word):
        return word
    raise cursor.reject("this is no URL of a webhook", "write https://HOST/PATH, or file:/full/path", word=1)


def _last_webhook(former: str, url: str, cursor: Cursor) -> str:
    if url != former:
        hint = "for several chats, name a receiver that passes alerts on"
        cursor.report(Severity.WARNING, "there is one webhook: that of the line before this one gets no alerts", hint, word=0)
    return url


MAIL_ROWS: Final[tuple[Keyword[Any], ...]] = (
    Keyword("notification_email", Argument(_recipients, "{ ADDRESS … }", takes_block=True), "recipients of alerts", target="recipients", again=Again.JOIN),
    Keyword("notification_email_from", Argument(_sender, "ADDRESS"), "sender of alerts", target="sender", default_text="the daemon's user at the full name of the host"),
    Keyword("smtp_server", Argument(_server, "HOST [PORT]", "", "1..65535"), "mail server for alerts", target="server", default_text=f"port {SMTP_PORT}"),
    Keyword("smtp_helo_name", text("a name"), "name given to the mail server", target="helo_name", default_text="the full name of the host"),
    Keyword("smtp_connect_timeout", whole_seconds(0, 4294, "a time limit", least=1), "time limit of each step with the mail server", target="connect_timeout_s"),
    Keyword("smtp_security", choice(("none", "starttls", "tls"), "a kind of security", any_case=True), "encryption of the way to the mail server", target="security", since=OURS),
    Keyword("smtp_user", text("a user"), "user for AUTH at the mail server", target="user", since=OURS),
    Keyword("webhook", Argument(_webhook, "URL | file:PATH"), "the one URL that every alert is posted to as JSON", default_text="none", merge=_last_webhook, since=OURS),
    Keyword("smtp_password", secret_file("password"), "file with the password for AUTH", target="password_file", since=OURS),
    Keyword("smtp_alert", boolean(), "mail alerts of every block without its own setting", default_text="{real_server.smtp_alert} for real servers"),
    Keyword("smtp_alert_vrrp", boolean(), "the same for VRRP only", default_text="that of `smtp_alert`"),
    Keyword("smtp_alert_checker", boolean(), "the same for virtual and real servers only", default_text="that of `smtp_alert`"),
    Keyword("no_email_faults", flag(), "no mail when an instance enters FAULT"),
    Keyword("no_checker_emails", flag(), "mail only when a real server enters or leaves service"),
)  # fmt: skip
