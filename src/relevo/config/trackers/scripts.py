"""``vrrp_script``: a tracker that runs a command or a health check. This module has its keywords, and builds its model.

::

    vrrp_script maintenance {
        script "/usr/bin/test ! -e /run/maintenance"
        interval 2
        weight -20
    }
    vrrp_script haproxy {
        HTTP_GET {
            url {
                path /health
            }
        }
        interval 0.2
        passes_on all_nodes
    }
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from relevo.config.language.argument_cursor import Cursor
from relevo.config.language.argument_types import Argument, flag, integer, script, user, words_for
from relevo.config.language.block_values import Fields
from relevo.config.language.evaluate import read_name, repeated_block
from relevo.config.language.inheritance import NO_BLOCKS
from relevo.config.language.registry import Block, Keyword
from relevo.config.services.checkers import check_keywords, misc
from relevo.config.services.checks import CHECKS, CONNECT_IP, checks, timing
from relevo.config.text.diagnostics import Severity
from relevo.config.trackers.keywords import MAX_WEIGHT, Weight, weight, weight_help
from relevo.model import Endpoint, VrrpInstance, VrrpScript
from relevo.model.checks import EVENT_DRIVEN, MiscCheck, NetworkCheck
from relevo.model.tracker_kinds import PassesOn

MAX_INTERVAL_S: Final = 4294.0
"""Maximum interval of a script: 32 bits of microseconds."""
MIN_INTERVAL_S: Final = 0.001
MIN_CHECK_INTERVAL_S: Final = 0.1
MIN_CHECK_TIMEOUT_S: Final = 1.0
CHECK_FALL: Final = 3
"""The defaults of a check tolerate a busy host and a reload of the service, also with a short interval."""
LOOPBACK: Final = "127.0.0.1"
_STANDARD_PORTS: Final = {
    "DNS_CHECK": 53,
    "HTTP_GET": 80,
    "MYSQL_CHECK": 3306,
    "PGSQL_CHECK": 5432,
    "REDIS_CHECK": 6379,
    "SMTP_CHECK": 25,
    "SSL_GET": 443,
}
_OTHER_TRACKERS: Final = {"FILE_CHECK": "track_file", "BFD_CHECK": "track_bfd"}
"""The checks that only refer to another tracker, with the keyword by which an instance tracks that one."""


def _interval(expected: str) -> Argument[float]:
    """A time in seconds; 0 means 1."""

    def read(cursor: Cursor) -> float:
        if cursor.peek()[:1].isdecimal() and cursor.peek()[-1].isalpha():  # keepalived reads `10s` as 10
            value = float(cursor.integer(0, int(MAX_INTERVAL_S), expected))
        else:
            value = cursor.seconds(0, MAX_INTERVAL_S, expected)
        if value == 0:
            cursor.warn(f"{expected} of 0 is not allowed: 1 s is used, as in keepalived", f"write {cursor.statement.keyword} 1")
            return 1.0
        return max(MIN_INTERVAL_S, value)

    return Argument(read, "N", "s", f"0..{MAX_INTERVAL_S:g}")


_COUNT: Final = integer(1, 2**31 - 1, "a number of results")
SCRIPT: Final = Keyword(
    "script", script(identity=False), "command that the tracker runs, quoted if it has arguments; exit status 0 means success"
)
TIMEOUT: Final = Keyword(
    "timeout",
    _interval("a timeout"),
    "time after which a run of the script or check fails; a check without `fall` still accepts a response within 2 s",
    default_text="the value of `interval`; for a check, at least one second",
)
INTERVAL: Final = Keyword(
    "interval", _interval("an interval"), "interval between the starts of two runs of the script or check", target="interval_s"
)
FALL: Final = Keyword(
    "fall",
    _COUNT,
    "number of consecutive failures after which the script is considered failed",
    default_text="{}; for a check, three refusals, 2 s of errors or 4 s of timeouts",
    resets=True,
)
PASSES_ON: Final = Keyword(
    "passes_on",
    replace(words_for({each.value: each for each in PassesOn if each}, "the nodes on which the script passes"), format=str),
    "`all_nodes`: a service on every node; a failure moves the VIPs only to a node on which it works; "
    "`one_node`: a role; a failure is normal, and keeps the VIPs away from this node",
    default_text="`weight` determines the effect of a failure",
)
USER: Final = Keyword("user", user(), "user and group that the tracker script runs as", default_text="the value of `script_user`")
VRRP_SCRIPT: Final = Block(
    "vrrp_script",
    (
        SCRIPT,
        *check_keywords("health check to run instead of `script`; its default target is the loopback address"),
        INTERVAL,
        TIMEOUT,
        PASSES_ON,
        Keyword(
            "weight",
            weight(-MAX_WEIGHT, MAX_WEIGHT, enforced=False),
            f"effect on a tracking instance; {weight_help('the script succeeds', 'it fails')}",
            default=Weight(0),
            merge=lambda previous, latter, _: Weight(latter.value, previous.reverse or latter.reverse),  # as in keepalived
        ),
        Keyword("rise", _COUNT, "number of consecutive successes after which a failed script is considered up", resets=True),
        FALL,
        USER,
        Keyword("init_fail", flag(), "consider the script failed at startup, until it has succeeded"),
    ),
    (VrrpScript,),
    header=read_name,
    syntax="NAME",
)
SCRIPTS: Final = repeated_block(
    VRRP_SCRIPT, "command or health check that runs periodically, and whose result instances track with `track_script`"
)

# -- the model -------------------------------------------------------------------------------------------------------


def vrrp_script(name: str, fields: Fields, defaults: Fields) -> VrrpScript | None:
    """Build the tracker of a block that has a command or a check; ``None`` if its check is unusable."""
    tracker = fields.into(VrrpScript, name=name)
    tracker = replace(tracker, timeout_s=fields.given(TIMEOUT, tracker.interval_s))
    if tracker.script is None:
        return _with_check(tracker, fields, defaults)
    for block in fields.get(CHECKS, ()):
        block.report(Severity.ERROR, "", f"{block.block.name} is ignored: '{name}' has a script", "remove one of the two")
    _note_fractions(fields)
    user_name, group = fields.given(USER, ("", ""))
    return replace(tracker, script=replace(tracker.script, user=user_name, group=group))


def _note_fractions(fields: Fields) -> None:
    for keyword_def in (INTERVAL, TIMEOUT):
        value = fields.given(keyword_def, 1.0)
        if not value.is_integer():
            fields.report(Severity.NOTE, keyword_def.key, f"keepalived before 2.3 reads {value:g} as {int(value) or 1} s")


def _with_check(tracker: VrrpScript, fields: Fields, defaults: Fields) -> VrrpScript | None:
    block: Fields = fields[CHECKS][0]
    if keyword := _OTHER_TRACKERS.get(block.block.name):
        block.report(Severity.ERROR, "", f"{block.block.name} cannot be in a vrrp_script: ignored", f"use {keyword}")
        return None
    fields.enclosing = NO_BLOCKS.with_block(defaults)
    built = checks(fields, Endpoint(LOOPBACK, _STANDARD_PORTS.get(block.block.name, 0)), 0)
    if len(built) > 1:
        message = f"vrrp_script '{tracker.name}' has several checks: only the first is used"
        fields[CHECKS][-1].report(Severity.ERROR, "", message, "write one vrrp_script for each check")
    if not built:
        return None
    _report_ignored(block, fields)
    check = built[0]
    if isinstance(check, MiscCheck):
        return replace(tracker, script=check.script, timeout_s=block.given(misc.TIMEOUT) or tracker.timeout_s)
    if not isinstance(check, NetworkCheck):
        return None
    timeout_s = fields.given(TIMEOUT, max(tracker.interval_s, MIN_CHECK_TIMEOUT_S))
    timeout_s = block.get("connect_timeout", timeout_s)
    return replace(
        tracker,
        check=replace(check, timing=EVENT_DRIVEN, connect_timeout_s=timeout_s),
        checks_vips=CONNECT_IP.key not in block and check.connect.address == LOOPBACK and not (check.bind or check.device),
        interval_s=_check_interval_s(tracker, fields),
        timeout_s=timeout_s,
        fall=fields.given(FALL, CHECK_FALL),
        tolerates_suspicion=not fields.given(FALL, 0),
    )


def _report_ignored(block: Fields, fields: Fields) -> None:
    """Report the keywords that have no effect, as in a check that was copied from a real server."""
    for keyword_def in timing():
        if keyword_def.key in block:
            message = f"'{keyword_def.name}' has no effect in a vrrp_script"
            block.report(Severity.WARNING, keyword_def.key, message, "use interval, rise and fall outside the check")
    if USER.key in fields:
        message = "'user' has no effect outside the check"
        fields.report(Severity.WARNING, USER.key, message, f"move it into {block.block.name}, or remove it")


def _check_interval_s(tracker: VrrpScript, fields: Fields) -> float:
    if tracker.interval_s >= MIN_CHECK_INTERVAL_S:
        return tracker.interval_s
    message = f"the minimum interval of a check is {MIN_CHECK_INTERVAL_S:g} s, which is used"
    fields.report(Severity.WARNING, INTERVAL.key, message, f"write interval {MIN_CHECK_INTERVAL_S:g}")
    return MIN_CHECK_INTERVAL_S


def with_ip_version(tracker: VrrpScript, instances: Sequence[VrrpInstance]) -> VrrpScript:
    """Use the IPv6 loopback address as the default target if the tracking ``instances`` have only IPv6 VIPs."""
    if tracker.check is None or not tracker.checks_vips:
        return tracker
    vips = [vip.address for instance in instances for vip in instance.all_addresses]
    if not vips or any(":" not in vip for vip in vips):
        return tracker
    return replace(tracker, check=replace(tracker.check, connect=Endpoint("::1", tracker.check.connect.port)))
