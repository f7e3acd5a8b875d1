"""One mail on its way to the mail server (RFC 5321)."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from email.utils import parseaddr
from typing import Final

import aiosmtplib
import msgspec

from relevo.alerts.credentials import Credentials
from relevo.errors import ConfigurationError
from relevo.host.sockets.outgoing import avoid, connect, trust
from relevo.machines.mail_queue import Failed, Sent
from relevo.model import Mail

NEEDS_ACCOUNT: Final = 530
"""Answer of a server that wants a login or TLS first (RFC 4954 §6, RFC 3207 §4): the settings are wrong, not the mail."""
TOO_LARGE: Final = 552
NO_UTF8: Final = "the server takes only addresses in ASCII (it has no SMTPUTF8)"


class _OnlyAscii(Exception):
    """An address has other characters, and the server does not offer RFC 6531."""


class Delivery(msgspec.Struct, frozen=True):
    """What became of a mail: ``outcome`` for the queue, and the answers to recipients who did not get it.

    The server takes a mail if it takes one recipient. Those in ``later`` may get it at another try: it wants to see it again
    (greylisting), or their mailbox is full. Those in ``never`` do not exist.
    """

    outcome: Sent | Failed
    later: dict[str, str] = {}
    never: dict[str, str] = {}


async def deliver(
    text: bytes, number: int, mail: Mail, recipients: Sequence[str], sender: str, credentials: Credentials
) -> Delivery:
    """Send one mail to bare addresses. A 5xx answer to the recipients or to the text is permanent."""
    server, password = mail.server, ""
    assert server is not None
    try:
        async with asyncio.timeout(mail.connect_timeout_s * 4):
            if mail.user:
                password = await credentials.read()
                if (refused := credentials.refused(mail, password)) is not None:
                    return Delivery(Failed(number, refused[0], wait_s=refused[1]))
            answers = await _send(text, mail, recipients, sender, password)
    except aiosmtplib.SMTPAuthenticationError as error:
        reason = f"{server}: {error.code} {error.message}"
        if error.code < 500:  # the server cannot judge it now
            return Delivery(Failed(number, reason))
        reason += f"; another password in {mail.password_file or 'its file'} is used at once"
        return Delivery(Failed(number, reason, wait_s=credentials.refuse(mail, password, reason)))
    except aiosmtplib.SMTPRecipientsRefused as error:  # all of them: one who is taken makes the mail a success
        permanent = bool(error.recipients) and all(answer.code >= 500 for answer in error.recipients)
        return Delivery(Failed(number, "; ".join(f"{a.recipient}: {a.code} {a.message}" for a in error.recipients), permanent))
    except _OnlyAscii as error:
        return Delivery(Failed(number, f"{error}: {NO_UTF8}", permanent=parseaddr(sender)[1].isascii()))
    except aiosmtplib.SMTPSenderRefused as error:
        # No fault of this mail, unless it is too large (RFC 1870 §6.1): it waits for another sender, or for the server's consent.
        return Delivery(Failed(number, f"sender {error.sender}: {error.code} {error.message}", error.code == TOO_LARGE))
    except aiosmtplib.SMTPDataError as error:
        return Delivery(Failed(number, f"{error.code} {error.message}", error.code >= 500 and error.code != NEEDS_ACCOUNT))
    except (aiosmtplib.SMTPException, OSError, TimeoutError, ConfigurationError, ValueError) as error:
        reason = getattr(error, "strerror", None) or str(error) or "no answer in time"
        return Delivery(Failed(number, f"{server}: {reason}"))
    later = {who: f"{answer.code} {answer.message}" for who, answer in answers.items() if answer.code < 500}
    never = {who: f"{answer.code} {answer.message}" for who, answer in answers.items() if answer.code >= 500}
    return Delivery(Sent(number), later, never)


async def _send(
    text: bytes, mail: Mail, recipients: Sequence[str], sender: str, password: str
) -> dict[str, aiosmtplib.SMTPResponse]:
    """Send a mail; return the answers to recipients that the server refuses. Any exception of ``aiosmtplib``, or ``OSError``."""
    assert mail.server is not None
    async with asyncio.timeout(mail.connect_timeout_s):
        sock, address = await connect(mail.server.address, mail.server.port)
    client = aiosmtplib.SMTP(
        hostname=mail.server.address,
        sock=sock,
        timeout=mail.connect_timeout_s,
        use_tls=mail.security == "tls",
        start_tls=mail.security == "starttls",  # False, because None would encrypt where the server offers it
        local_hostname=mail.helo_name or None,
        tls_context=None if mail.security == "none" else trust(),
    )
    try:
        try:
            await client.connect()
        except BaseException:  # also the end of the time
            avoid(address)
            raise
        if mail.user:
            await client.login(mail.user, password)
        sender = parseaddr(sender)[1]
        international = ", ".join(address for address in (sender, *recipients) if not address.isascii())
        try:
            answers, _ = await client.sendmail(sender, list(recipients), text, mail_options=["SMTPUTF8"] if international else [])
        except aiosmtplib.SMTPNotSupported:
            raise _OnlyAscii(international) from None
        try:
            await client.quit()
        except (aiosmtplib.SMTPException, OSError):
            pass  # the server has accepted the mail
        return answers
    finally:
        client.close()
