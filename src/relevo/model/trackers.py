"""Trackers: monitored resources that affect the priority or state of a VRRP instance (keepalived.conf(5), "track_…").

Example: raise the priority by 20 while haproxy is running.

    vrrp_track_process proxy {
        process haproxy
    }
    vrrp_instance VI_1 {
        interface eth0
        virtual_router_id 51
        track_process {
            proxy weight 20
        }
        virtual_ipaddress {
            192.0.2.80
        }
    }
"""

import enum

import msgspec

from relevo.model.checks import NetworkCheck, ProbeCheck
from relevo.model.script import Script
from relevo.model.tracker_kinds import PassesOn, TrackerKind

MAX_QUORUM = 65_535
"""Maximum value of ``quorum`` and ``quorum_max``."""
RESULT_EXPIRES_S = 8.0
"""Seconds for which the next result of a script with ``passes_on`` may be overdue before the last one expires."""


class Tracked(msgspec.Struct, frozen=True):
    """One line of a ``track_…`` block. With weight 0, a failure causes FAULT; any other weight changes the priority."""

    kind: TrackerKind
    name: str
    weight: int = 0
    reverse: bool = False
    passes_on: PassesOn = PassesOn.UNSPECIFIED
    """If this is set, the weight is 0 and ``reverse`` is false."""


class VrrpScript(msgspec.Struct, frozen=True, kw_only=True):
    """A command or a health check that runs every ``interval_s``. Exactly one of ``script`` and ``check`` is set.

    Its status changes after ``rise`` successes or ``fall`` failures in a row. With ``checks_vips``, a master also runs the check
    at its VIPs. A check without the keyword ``fall`` ``tolerates_suspicion``: ``fall`` then applies only to proof of a failure
    (``fsm.evidence``).
    """

    name: str
    script: Script | None = None
    check: ProbeCheck | None = None
    checks_vips: bool = False
    passes_on: PassesOn = PassesOn.UNSPECIFIED
    interval_s: float = 1.0
    timeout_s: float = interval_s
    rise: int = 1
    fall: int = 1
    init_fail: bool = False
    tolerates_suspicion: bool = False

    @property
    def test(self) -> Script | NetworkCheck:
        """The command or the check."""
        test = self.script or self.check
        assert test is not None
        return test

    @property
    def command(self) -> Script:
        """The command for keepalived's dumps and MIB, in which the type and the target represent a check."""
        test = self.test
        return test if isinstance(test, Script) else Script((test.name, test.target))


class TrackFile(msgspec.Struct, frozen=True, kw_only=True):
    """A file that contains a number. ``init_value`` is written at startup if the file is missing, or with ``init_overwrite``."""

    name: str
    path: str
    init_value: int | None = None
    init_overwrite: bool = False


class ParameterMatch(enum.StrEnum):
    """How the parameters of a process are compared with those of ``process``."""

    ANY = "any"
    EXACT = "exact"
    INITIAL = "initial"
    """The process has these parameters and perhaps more; the last one may be longer."""
    PARTIAL = "partial"
    """The process has these parameters, whole, and perhaps more."""


class TrackProcess(msgspec.Struct, frozen=True, kw_only=True):
    """Tracks processes by name. The tracker is up while between ``quorum`` and ``quorum_max`` of them are running.

    With ``full_command``, the name is the first word of the command line, otherwise the short process name (proc(5), "comm"). The
    delays postpone a status change after a process starts or exits.
    """

    name: str
    process: str
    parameters: tuple[str, ...] = ()
    match: ParameterMatch = ParameterMatch.ANY
    full_command: bool = False
    quorum: int = 1
    quorum_max: int = MAX_QUORUM
    fork_delay_s: float = 0.0
    terminate_delay_s: float = 0.0


class Trackers(msgspec.Struct, frozen=True, kw_only=True):
    """All trackers that the configuration defines."""

    scripts: tuple[VrrpScript, ...] = ()
    files: tuple[TrackFile, ...] = ()
    processes: tuple[TrackProcess, ...] = ()

    @property
    def checks(self) -> tuple[NetworkCheck, ...]:
        return tuple(script.check for script in self.scripts if script.check is not None)
