"""``DNS_CHECK``: a server is up when it answers a query.

::

    DNS_CHECK {
        type A
        name www.example.org
    }
"""

from __future__ import annotations

from typing import Final

from relevo.config.language.argument_cursor import Cursor
from relevo.config.language.argument_types import Argument, words_for
from relevo.config.language.block_values import Fields
from relevo.config.language.registry import Block, Keyword, Repeat
from relevo.config.services.checks import CONNECTION, CommonSettings, register, timing
from relevo.model.checks import RECORD_TYPES, CheckTiming, DnsCheck


def _name(cursor: Cursor) -> str:
    from relevo.wire.dns import encode_name

    word = cursor.word("a name")
    try:
        encode_name(word)
    except ValueError as error:
        raise cursor.reject(f"{error}: ignored", "use a name such as example.org, or . for the root") from None
    return word


DNS_CHECK: Final = Block(
    "DNS_CHECK",
    (
        *CONNECTION,
        *timing(retry=3, delay_before_retry_s=None),
        Keyword("type", words_for(RECORD_TYPES, "a record type", "TYPE"), "record type of the DNS query", target="record_type"),
        Keyword("name", Argument(_name, "NAME"), "domain name in the DNS query", target="domain", repeat=Repeat.FIRST),
    ),
    (DnsCheck, CheckTiming),
)


def _build(fields: Fields, common: CommonSettings) -> DnsCheck:
    return fields.into(DnsCheck, timing=common.timing, connect=common.connect, bind=common.bind)


register(DNS_CHECK, "health check that passes if the server answers a DNS query without an error", _build)
