"""Why a packet was not simply forwarded: the names of ``bpf/reasons.h``, in its order; a test compares the two."""

from __future__ import annotations

import enum


class Reason(enum.IntEnum):
    """``enum reason``. Metrics and ``status`` show the names in lower case, so they do not change."""

    GO_ON = 0
    PASS_NOT_IP = 1
    PASS_NOT_OURS = 2
    PASS_MALFORMED = 3
    PASS_MARTIAN = 4
    PASS_PROTOCOL = 5
    PASS_NO_CONNECTION = 6
    PASS_CLOSED = 7
    PASS_FTP_DATA = 8
    PASS_LOCAL = 9
    PASS_SLOW = 10
    PASS_FILTERS = 11
    REFUSED_NO_DESTINATION = 12
    REFUSED_TTL = 13
    REFUSED_TOO_BIG = 14
    REFUSED_ORPHAN = 15
    REFUSED_WITH_RESET = 16
    REFUSED_STRANGER = 17
    DROP_TABLE_FULL = 18
    DROP_NO_LOCAL_PORT = 19
    DROP_NO_ROUTE = 20
    DROP_FORWARDING_OFF = 21
    DROP_FRAGMENT = 22
    DROP_REWRITE = 23
    DROP_ORPHAN = 24
    DROP_REPLY_LIMIT = 25
    DROP_TOO_BIG = 26
    DROP_FILTERED = 27
    DROP_NOT_YET = 28
    DROP_PROOF = 29
    DROP_DENIED = 30
    DROP_SOURCE_RATE = 31
    DROP_SOURCE_OPEN = 32
    DROP_LATE = 33
    AGAIN_HELD = 34
    AGAIN_RELEASED = 35
    AGAIN_CUT = 36
    AGAIN_LATE = 37
    AGAIN_FROM_STACK = 38
    COUNT_EVICTED = 39
    COUNT_SYNC_LOST = 40
    COUNT_TEMPLATE_FULL = 41
