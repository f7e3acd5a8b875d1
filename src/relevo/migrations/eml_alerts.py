"""Converts alerts that the first release left in the queue: complete RFC 5322 messages in files named ``N.eml``."""

from __future__ import annotations

import re
import time
from email.parser import BytesParser
from email.policy import default
from email.utils import parsedate_to_datetime

import msgspec

SUFFIX = ".eml"
_LABEL = re.compile(r"\[[^]]*\] ")
"""The ``router_id`` prefix, which is added to the subject again when the email is sent."""


def convert_eml(mail: bytes) -> bytes:
    """Return the alert as an encoded ``StoredAlert``, or nothing if the email is damaged."""
    message = BytesParser(policy=default).parsebytes(mail)
    if message["Message-ID"] is None or message["Subject"] is None:
        return b""
    try:
        at = parsedate_to_datetime(str(message["Date"])).timestamp()
    except ValueError:
        at = time.time()
    try:
        text = message.get_content() if message.get_content_maintype() == "text" else ""
    except LookupError:  # an unknown character set
        return b""
    subject = _LABEL.sub("", str(message["Subject"]), count=1)
    identification = str(message["Message-ID"])
    return msgspec.json.encode({"at": at, "subject": subject, "body": text.rstrip("\r\n"), "identification": identification})
