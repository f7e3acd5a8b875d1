"""How soon a configuration reacts: when a crash of the master is noticed, and when a server is removed and returns.

    vrrp_instance VI_1
      a crash of the master is noticed    3.6 s    3 * advert_int 1 + skew time (256 - 100) * 1 / 256

The sums name the keywords, so that whoever wants it faster knows what to change.
"""

from __future__ import annotations

from typing import Final

import msgspec

from relevo.fsm.heartbeat import LOST_AFTER, MISSED_S, QUESTION_S
from relevo.fsm.vrrp.timers import master_down_s, skew_s
from relevo.model import Check, Configuration, VirtualServer, VrrpInstance


class Timer(msgspec.Struct, frozen=True):
    """One reaction: what happens, after how many seconds at most, and the sum."""

    what: str
    after_s: float
    sum: str


_BY_BEATS: Final = Timer(
    "a crash is noticed by the beats of directors",
    MISSED_S + LOST_AFTER * QUESTION_S,
    f"a beat missed after {MISSED_S:g} + {LOST_AFTER} questions * {QUESTION_S:g}",
)


class Timers(msgspec.Struct, frozen=True):
    """The reactions of one instance or virtual server."""

    name: str
    timers: tuple[Timer, ...]


def timers(configuration: Configuration) -> list[Timers]:
    """Return the reactions of every instance, as a backup with its own priority, and of the checks of every virtual server."""
    by_beats = (_BY_BEATS,) if configuration.directors.addresses else ()
    reactions = [Timers(f"vrrp_instance {i.name}", (*by_beats, *_instance(i))) for i in configuration.vrrp_instances]
    for service in configuration.virtual_servers:
        if slowest := _service(service):
            reactions.append(Timers(f"virtual_server {service.name}", slowest))
    return reactions


def _service(service: VirtualServer) -> tuple[Timer, ...]:
    """Return each reaction once, with the time of the slowest server: the figures are upper bounds."""
    checks = dict.fromkeys(check for server in service.real_servers for check in server.checks)  # most servers have the same
    slowest: dict[str, Timer] = {}
    for check in checks:
        for timer in _check(check):
            if timer.what not in slowest or slowest[timer.what].after_s < timer.after_s:
                slowest[timer.what] = timer
    return tuple(slowest.values())


def _instance(instance: VrrpInstance) -> tuple[Timer, ...]:
    """Return Master_Down_Interval and Skew_Time, by the functions that the machine uses, and the delays that the file adds."""
    version, interval, adverts = instance.version, instance.advert_interval_s, instance.down_timer_adverts
    skew = skew_s(version, instance.priority, interval)
    skew_unit_s = 1.0 if version == 2 else interval  # only version 3 scales the skew time with the interval
    skew_text = f"skew time (256 - {instance.priority}) * {skew_unit_s:g} / 256"
    reactions = [
        Timer(
            "a crash of the master is noticed",
            master_down_s(version, instance.priority, interval, adverts),
            f"{adverts} * advert_int {interval:g} + {skew_text}",
        ),
        Timer("a master that stops is replaced", skew, skew_text),  # it sends priority 0, and no advert is waited for
    ]
    if instance.preempt and instance.preempt_delay_s:
        reactions.append(Timer("a master of lower priority is replaced", instance.preempt_delay_s, "preempt_delay"))
    if instance.garp.delay_s and instance.garp.repeat:
        reactions.append(Timer("the addresses are announced again", instance.garp.delay_s, "garp_master_delay"))
    return tuple(reactions)


def _check(check: Check) -> list[Timer]:
    """Return the reactions of one check at worst: the server changes just after a probe, and a whole ``delay_loop`` passes."""
    timing, limit_s = check.timing, check.limit_s
    loop_s, pause_s, retries = timing.delay_loop_s, timing.delay_before_retry_s, timing.retry
    refused_s = loop_s + retries * pause_s  # a refusal comes at once: no time limit adds to it
    tries = f" + {retries} * (delay_before_retry {pause_s:g} + connect_timeout {limit_s:g})" if retries else ""
    pauses = f" + {retries} * delay_before_retry {pause_s:g}" if retries else ""
    return [
        Timer(f"a server that refuses is removed ({check.name})", refused_s, f"delay_loop {loop_s:g}{pauses}"),
        Timer(
            f"a server that is silent is removed ({check.name})",
            timing.silent_s(limit_s),
            f"delay_loop {loop_s:g} + connect_timeout {limit_s:g}{tries}",
        ),
        Timer(f"a server that is back is used ({check.name})", loop_s, f"delay_loop {loop_s:g}"),
    ]
