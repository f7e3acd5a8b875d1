"""The replies of a mail server that has not announced SMTPUTF8, for an email with an address that is not ASCII."""

from unittest.mock import AsyncMock

import pytest
from aiosmtplib import SMTPRecipientRefused, SMTPRecipientsRefused, SMTPResponse, SMTPSenderRefused

from relevo.alerts.smtp import _send_without_smtputf8, _Utf8Unsupported

PLAIN, ACCENTED = "ops@example.com", "josé@example.com"


@pytest.mark.parametrize(("code", "address", "unsupported"), [(500, ACCENTED, True), (451, ACCENTED, False), (550, PLAIN, False)])
@pytest.mark.parametrize(
    ("command", "reply", "error"),
    [("mail", SMTPSenderRefused, SMTPSenderRefused), ("rcpt", SMTPRecipientRefused, SMTPRecipientsRefused)],
)
async def test_only_a_permanent_rejection_of_such_an_address_shows_missing_support(
    command, reply, error, code, address, unsupported
):
    client = AsyncMock(**{f"{command}.side_effect": reply(code, "rejected", address)})
    with pytest.raises(_Utf8Unsupported if unsupported else error):
        await _send_without_smtputf8(client, b"text", [address], address)


async def test_other_recipients_receive_the_email_after_a_rejection():
    client = AsyncMock(**{"rcpt.side_effect": [SMTPRecipientRefused(451, "later", PLAIN), None]})
    assert await _send_without_smtputf8(client, b"text", [PLAIN, "b@example.com"], ACCENTED) == {
        PLAIN: SMTPResponse(451, "later")
    }
    client.data.assert_awaited_once_with(b"text")
