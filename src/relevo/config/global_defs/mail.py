"""The keywords of ``global_defs`` for alerts: recipients, the mail server, and the webhook.

::

    global_defs {
        notification_email {
            ops@example.com
            "The Duty <duty@example.com>"
        }
        notification_email_from relevo@example.com
        smtp_server mail.example.com 587
        smtp_user relevo
        smtp_password file:/etc/relevo/smtp.password
        webhook file:/etc/relevo/chat.url
        smtp_alert
    }
"""

from __future__ import annotations

import re
from typing import Any, Final

from relevo.config.language.argument_cursor import Cursor
from relevo.config.language.argument_types import (
    Argument,
    boolean,
    choice,
    entries,
    flag,
    secret_file,
    text,
    whole_seconds,
)
from relevo.config.language.block_values import Fields
from relevo.config.language.registry import Keyword, Repeat, Role
from relevo.config.text.diagnostics import Severity
from relevo.model import Endpoint, Mail
from relevo.model.configuration import is_url

SMTP_PORT: Final = 25
IMPLICIT_TLS_PORT: Final = 465
"""A server on this port expects TLS from the start (RFC 8314 §3.3)."""
_HOST: Final = r"\w[\w-]*(\.\w[\w-]*)*\.?"
"""A host name. Underscores and non-ASCII letters are allowed, because some name servers have such names."""

_SPECIALS: Final = frozenset('()<>[]:;@\\,"')
"""Characters with a meaning in a header: the "specials" of RFC 5322 §3.2.3, except the dot."""


def _recipients(cursor: Cursor) -> tuple[str, ...]:
    recipients, is_empty = [], True  # rejected addresses are already reported
    for line in entries(cursor):
        while line.has_more():
            word, is_empty = line.word(), False
            if _validate_address(line, word, "ignored"):
                recipients.append(word)
    if is_empty:
        message = "notification_email has no recipient: no email is sent"
        cursor.report(Severity.NOTE, message, "add a recipient, or remove the block", word=0)
    return tuple(recipients)


def _sender(cursor: Cursor) -> str:
    word = cursor.word("an email address")
    if _validate_address(cursor, word, "the default sender is used"):
        return word
    cursor.rest()  # avoids a second diagnostic about the remaining words
    return ""


def _validate_address(cursor: Cursor, word: str, consequence: str) -> bool:
    """Whether ``word`` can be a recipient. A name without a domain may be local to the mail server, and only gets a note."""
    if looks_like_address(word):
        if not word.rpartition("<")[2].isascii():  # RFC 2047 can encode the display name, but not the address
            message = f"'{word}' is not ASCII: a mail server without SMTPUTF8 may reject it"
            cursor.report(Severity.NOTE, message, "test delivery with relevo alert test")
        return True
    if looks_like_address(f"{word}@localhost"):
        message = f"'{word}' has no domain: it must be a local name on the mail server"
        cursor.report(Severity.NOTE, message, "write user@host for a recipient on another server")
        return True
    cursor.warn(f"invalid email address '{word}': {consequence}", "write user@host")
    return False


def looks_like_address(word: str) -> bool:
    """Whether ``word`` is a plausible email address: a local part, one ``@`` and a domain, without whitespace or brackets.

    A display name may precede the address: ``The Duty <duty@example.com>``. Both go into a header line, so neither may contain
    control characters that could break the line.
    """
    name, angle, bare = word.rpartition("<")
    bare = bare.rstrip(">") if angle else bare
    name = name.strip()
    if len(name) > 1 and name[0] == name[-1] == '"':
        name = re.sub(r"[()<>\[\]:;@,.]", "", name[1:-1])  # allowed inside quotes
    # Unquoted, a colon would begin a group, and a comma the next recipient (RFC 5322 §3.4).
    if not _SPECIALS.isdisjoint(name):
        return False
    local, _, domain = bare.rpartition("@")
    if "" in (*local.split("."), *domain.split(".")):
        return False  # every dot must separate two words
    return word.isprintable() and not any(character.isspace() for character in bare) and (_SPECIALS - {"@"}).isdisjoint(bare)


def _server(cursor: Cursor) -> Endpoint:
    is_address = _looks_numeric(cursor.peek())  # a mistyped address must not be accepted as a name
    host = cursor.address_with_zone("a mail server") if is_address else cursor.word("a mail server")
    if not is_address and re.fullmatch(_HOST, host) is None:
        name, colon, port = host.rpartition(":")
        hint = f"write {name} {port}" if colon and port.isdecimal() else "write a name such as mail.example.com, or an address"
        raise cursor.reject(f"invalid mail server '{host}'", hint)
    return Endpoint(host, cursor.port(1) if cursor.has_more() else SMTP_PORT)


def _looks_numeric(word: str) -> bool:
    """Whether a word is meant as an address, with or without a port: it looks like IPv6, or has only digits and dots."""
    host, _, port = word.partition(":")
    return word.startswith("[") or word.count(":") > 1 or (bool(host) and not (host + port).strip("0123456789."))


def _webhook(cursor: Cursor) -> str:
    """Read a URL or the path of a file that contains it. Chat webhook URLs are secrets, and the configuration may be public."""
    word = str(cursor.word("a URL"))
    if word.startswith("file:/") or is_url(word):
        return word
    raise cursor.reject_secret("invalid webhook URL", "write https://HOST/PATH, or file:/full/path", word=1)


def _last_webhook(previous: str, url: str, cursor: Cursor) -> str:
    if url != previous:
        hint = "to alert several chats, use a receiver that forwards the alerts"
        cursor.warn("only one webhook is supported: the earlier webhook receives no alerts", hint, word=0)
    return url


MAIL_KEYWORDS: Final[tuple[Keyword[Any], ...]] = (
    Keyword("notification_email", Argument(_recipients, "{ ADDRESS … }", takes_block=True), "recipients of email alerts", target="recipients", repeat=Repeat.JOIN),
    Keyword("notification_email_from", Argument(_sender, "ADDRESS"), "sender address of email alerts", target="sender", default_text="the daemon's user at the host's fully qualified name", role=Role.MAY_NAME_NODE),
    Keyword("smtp_server", Argument(_server, "HOST [PORT]", "", "1..65535"), "SMTP server for email alerts", target="server", default_text=f"port {SMTP_PORT}", role=Role.ENDPOINT),
    Keyword("smtp_helo_name", text("a name"), "name sent to the mail server in HELO or EHLO", target="helo_name", default_text="the host's fully qualified name", role=Role.NODE_NAME),
    Keyword("smtp_connect_timeout", whole_seconds(0, 4294, "a timeout", clamp_min=1), "timeout of each step of the SMTP session", target="connect_timeout_s"),
    Keyword("smtp_security", choice(("none", "starttls", "tls"), "an encryption mode", any_case=True), "encryption of the SMTP connection; `none`: plain text; `starttls`: upgrade with STARTTLS; `tls`: TLS from the start; TLS verifies the certificate", target="security", default_text=f"with `smtp_user`, starttls, or tls on port {IMPLICIT_TLS_PORT}; otherwise {{}}"),
    Keyword("smtp_user", text("a user"), "user name for SMTP authentication", target="user"),
    Keyword("webhook", Argument(_webhook, "URL | file:PATH"), "URL to which every alert is posted as JSON, or a file that contains the URL; only one webhook is supported", default_text="none", merge=_last_webhook),
    Keyword("smtp_password", secret_file("password"), "file with the password for SMTP authentication", target="password_file"),
    Keyword("smtp_alert", boolean(), "send email alerts for every block that has no `smtp_alert` of its own", default_text="{real_server.smtp_alert} for real servers"),
    Keyword("smtp_alert_vrrp", boolean(), "send email alerts for VRRP instances and sync groups that have no `smtp_alert` of their own", default_text="the value of `smtp_alert`"),
    Keyword("smtp_alert_checker", boolean(), "send email alerts for virtual and real servers that have no `smtp_alert` of their own", default_text="the value of `smtp_alert`"),
    Keyword("no_email_faults", flag(), "send no email when a VRRP instance enters FAULT"),
    Keyword("no_checker_emails", boolean(), "send email only when a real server enters or leaves service, not for individual health checks"),
)  # fmt: skip


def mail_settings(defaults: Fields) -> Mail:
    """Build the settings. A password is sent without verified TLS only if the file says ``smtp_security none``."""
    mail = defaults.into(Mail)
    if not mail.user or "smtp_security" in defaults:
        return mail
    has_implicit_tls = mail.server is not None and mail.server.port == IMPLICIT_TLS_PORT
    return defaults.into(Mail, security="tls" if has_implicit_tls else "starttls")
