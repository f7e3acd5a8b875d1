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
from relevo.fsm.mail_queue import Failed, Sent
from relevo.host.sockets.tcp_connect import connect, try_last, verifying_context
from relevo.model import Mail

NEEDS_ACCOUNT: Final = 530
"""Answer of a server that wants a login or TLS first (RFC 4954 §6, RFC 3207 §4): the settings are wrong, not the mail."""
TOO_LARGE: Final = 552
TIMEOUTS_PER_MAIL: Final = 4
"""Each step of SMTP may take ``connect_timeout_s``, and the whole mail this many times as long: later mails wait for it."""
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
    text: bytes, queue_number: int, mail: Mail, recipients: Sequence[str], sender: str, credentials: Credentials
) -> Delivery:
    """Send one mail to bare addresses. ``queue_number`` identifies the mail to the queue, which gets the outcome."""
    assert mail.server is not None
    password = ""
    try:
        async with asyncio.timeout(mail.connect_timeout_s * TIMEOUTS_PER_MAIL):
            if mail.user:
                password = await credentials.read()
                if (refused := credentials.refused(mail, password)) is not None:
                    reason, wait_s = refused
                    return Delivery(Failed(queue_number, reason, permanent=False, wait_s=wait_s))
            answers = await _send(text, mail, recipients, sender, password)
    except (aiosmtplib.SMTPException, _OnlyAscii, OSError, TimeoutError, ConfigurationError, ValueError) as error:
        failed = _failure(error, queue_number, mail, sender)
        if isinstance(error, aiosmtplib.SMTPAuthenticationError) and error.code >= 500:  # with 4xx, the server cannot judge now
            reason = f"{failed.reason}; another password in {mail.password_file or 'its file'} is used at once"
            failed = Failed(queue_number, reason, permanent=False, wait_s=credentials.refuse(mail, password, reason))
        return Delivery(failed)
    later = {who: f"{answer.code} {answer.message}" for who, answer in answers.items() if answer.code < 500}
    never = {who: f"{answer.code} {answer.message}" for who, answer in answers.items() if answer.code >= 500}
    return Delivery(Sent(queue_number), later, never)


def _failure(error: Exception, queue_number: int, mail: Mail, sender: str) -> Failed:
    """Return what an exception means for the queue, which drops a mail after a permanent failure and retries after any other.

    A failure is permanent only if the server rejects this mail's recipients, size or text. Trouble with the network, the login
    or the sender would hit every mail, so the mail waits until the trouble is mended.
    """
    match error:
        case aiosmtplib.SMTPAuthenticationError():
            return Failed(queue_number, f"{mail.server}: {error.code} {error.message}", permanent=False)
        case aiosmtplib.SMTPRecipientsRefused(recipients=answers):  # raised only if every recipient is refused
            reason = "; ".join(f"{answer.recipient}: {answer.code} {answer.message}" for answer in answers)
            return Failed(queue_number, reason, permanent=bool(answers) and all(answer.code >= 500 for answer in answers))
        case _OnlyAscii():
            only_recipients_at_fault = parseaddr(sender)[1].isascii()
            return Failed(queue_number, f"{error}: {NO_UTF8}", permanent=only_recipients_at_fault)
        case aiosmtplib.SMTPSenderRefused():  # a server refuses a mail's size at this step too (RFC 1870 §6.1)
            return Failed(queue_number, f"sender {error.sender}: {error.code} {error.message}", permanent=error.code == TOO_LARGE)
        case aiosmtplib.SMTPDataError(code=code):
            return Failed(queue_number, f"{code} {error.message}", permanent=code >= 500 and code != NEEDS_ACCOUNT)
        case _:
            reason = getattr(error, "strerror", None) or str(error) or "no answer in time"
            return Failed(queue_number, f"{mail.server}: {reason}", permanent=False)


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
        tls_context=None if mail.security == "none" else verifying_context(),
    )
    try:
        try:
            await client.connect()
        except BaseException:  # also the end of the time
            try_last(address)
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
