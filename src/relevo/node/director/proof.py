"""What a node does that has lost other directors, and cannot tell whether they are dead or it is cut off.

without_proof serve   it serves, as in VRRP: two masters rather than none
without_proof yield   it is in FAULT unless it hears most directors, or a witness; its addresses have ``leases``
fence_script          it takes over from a lost master only after the script has switched that off
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import ClassVar, Final

from relevo.machines.faults import Fault, FaultKind
from relevo.machines.heartbeat import Heard, Hearing
from relevo.machines.machine import earliest
from relevo.machines.said import Hold, Release, hold_if
from relevo.model.problems import Kind, Level
from relevo.node.director.effects import Effect, Fence
from relevo.node.director.observation import Fenced
from relevo.node.director.roll_call import Host, RollCall
from relevo.node.director.situation import Situation

MEETING_S: Final = 0.5
"""Seconds that directors get to hear each other after a start or a reload."""
FENCE_AGAIN_S: Final = 5.0
"""Seconds after which a fence script that has failed may run again."""


class Proof:
    """Puts a node without proof into FAULT, and runs the fence script. ``directors`` is what is known of the others."""

    INPUTS: ClassVar[tuple[type, ...]] = (Fenced, Heard)

    def __init__(self, situation: Situation, roll_call: RollCall, directors: Mapping[str, Heard]) -> None:
        self._situation = situation
        self._roll_call = roll_call
        self._directors = directors
        self._met_at: float | None = None  # the end of ``MEETING_S``, while that runs
        self._fenced: dict[str, bool] = {}  # by director: False while the script runs, and in the pause after a failure
        self._again_at: dict[str, float] = {}
        self._misplaced = ""  # the witnesses that cannot be asked, as they were reported

    @property
    def fences(self) -> bool:
        """Whether a takeover from a lost master waits for the script."""
        return self._situation.configuration.directors.fence is not None

    @property
    def yields(self) -> bool:
        """Whether this node lets go without proof. A pair without a witness never does: it would not survive the loss of one."""
        declared = self._situation.configuration.directors
        return declared.yields_without_proof and (len(declared.addresses) > 2 or bool(self._witnesses()))

    def configure(self, now: float) -> None:
        """Give the directors time to meet. A node that is in FAULT for lack of proof stays there: a reload proves nothing."""
        if self._situation.configuration.directors.yields_without_proof and not self._situation.faults:
            self._met_at = now + MEETING_S

    def _witnesses(self) -> list[Host]:
        interfaces = dict.fromkeys(instance.interface for instance in self._situation.configuration.vrrp_instances)
        return self._roll_call.witnesses(interfaces)

    def _is_outnumbered(self, *hearing: Hearing) -> bool:
        declared = self._situation.configuration.directors
        heard = sum(self._directors[address].hearing in hearing for address in declared.addresses if address in self._directors)
        return declared.yields_without_proof and 2 * (1 + heard) <= len(declared.addresses)

    def witnesses_to_ask(self, *, has_lost: bool) -> list[Host]:
        """Return the witnesses if their answer may soon be the only proof, or be needed before a lost master is fenced."""
        return self._witnesses() if self._is_outnumbered(Hearing.HEARD) or (has_lost and self.fences) else []

    def match(self) -> list[Effect]:
        """Give all routers a fault if this node must yield, and name a witness that cannot be asked."""
        declared = self._situation.configuration.directors
        witnesses = self._witnesses() if declared.witnesses else []
        is_alone = self.yields and self._met_at is None and self._is_outnumbered(Hearing.HEARD, Hearing.DOUBTED)
        self._situation.faults = (Fault(FaultKind.NO_PROOF),) if is_alone and self._roll_call.answers(witnesses) is False else ()
        askable = {address for _, address in witnesses}
        misplaced = " ".join(witness for witness in declared.witnesses if witness not in askable)
        if misplaced == self._misplaced:
            return []
        self._misplaced = misplaced
        why = misplaced and f"{misplaced} is no other host in the subnet of an own address of an instance's interface"
        return [hold_if(Kind.NOT_IN_FORCE, "witness", why)]

    def is_fenced(self, address: str) -> bool:
        """Whether the script has succeeded since the director was last heard."""
        return self._fenced.get(address, False)

    def fence(self, address: str) -> list[Effect]:
        """Have the script run, unless it has just been. A node that does not reach its witness switches nobody off."""
        witnesses = self._witnesses()  # of all interfaces: the script is for the whole machine, whichever instance wants it
        if address in self._fenced or (witnesses and not self._roll_call.answers(witnesses)):
            return []
        self._fenced[address] = False
        return [Fence(address)]

    def forget(self, address: str) -> None:
        """Count no run of the script for a director any more: it lives."""
        self._fenced.pop(address, None)
        self._again_at.pop(address, None)

    def receive(self, observed: Fenced | Heard, now: float) -> list[Effect]:
        """Take the result of the script. It counts until the director is heard again."""
        address = observed.address
        if address not in self._fenced:
            return []
        subject = f"director {address}"
        if isinstance(observed, Heard):
            if observed.hearing is not Hearing.HEARD:
                return []
            self.forget(address)
        elif observed.failure:
            self._again_at[address] = now + FENCE_AGAIN_S
            return [Hold(Kind.NOT_FENCED, subject, observed.failure, Level.CRITICAL, lasts_s=self._patience_s())]
        else:
            self._fenced[address] = True
        return [Release(Kind.NOT_FENCED, subject)]

    def _patience_s(self) -> float:
        """Return within how long the next result comes, if the script is still needed."""
        return 2 * FENCE_AGAIN_S + self._situation.configuration.global_defs.script_timeout_s

    def deadline(self) -> float | None:
        """Return when ``expire`` must be called next."""
        return earliest((self._met_at, *self._again_at.values()))

    def expire(self, now: float) -> list[Effect]:
        """End the time to meet, and the pauses after failures."""
        if self._met_at is not None and self._met_at <= now:
            self._met_at, self._situation.unsettled = None, True
        for address in [address for address, at in self._again_at.items() if at <= now]:
            del self._again_at[address], self._fenced[address]
            self._situation.unsettled = True
        return []
