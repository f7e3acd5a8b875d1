"""``vrrp_strict``: enforces RFC compliance on an instance, with a diagnostic for each setting that violates it.

::

    global_defs {
        vrrp_strict
    }

Many files have this line unnecessarily, because keepalived's packaged example had it for years. It makes the VIPs unreachable
(see ``accept_mode``), which surprises users, so the diagnostics name every setting that it overrides.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from relevo.config.language.argument_cursor import Cursor, Rejected
from relevo.config.language.argument_types import Argument, boolean
from relevo.config.language.block_values import Fields
from relevo.config.language.registry import Keyword
from relevo.config.text.diagnostics import Severity
from relevo.model import VrrpInstance
from relevo.model.vrrp import PRIORITY_OWNER

DOWN_TIMER_ADVERTS: Final = 3
"""RFC 9568 §6.1: the master-down interval is three advert intervals and the skew time."""


def _vrrp_strict(cursor: Cursor) -> bool:
    value = cursor.boolean()
    if not value:
        message = "'vrrp_strict off' means off in Relevo and since keepalived 2.3.0, but on in earlier releases"
        cursor.report(Severity.NOTE, message, "remove the line if a node runs such a release")
    return value


VRRP_STRICT: Final = Keyword(
    "vrrp_strict",
    Argument(_vrrp_strict, "[on|off]", absent=False),
    "enforce the VRRP RFC in all instances: no authentication, no preempt_delay, packets to the VIPs are dropped by "
    "default, and `state MASTER` requires priority 255",
)
STRICT: Final = Keyword(
    "strict_mode",
    boolean(),
    "enforce the VRRP RFC in this instance: no authentication, no preempt_delay, packets to the VIPs are dropped by "
    "default, and `state MASTER` requires priority 255",
    inherits=("global_defs.vrrp_strict",),
)


def apply_strict_mode(instance: VrrpInstance, fields: Fields) -> VrrpInstance:
    """Return the instance with the settings that strict mode allows. Raise ``Rejected`` if it cannot comply."""
    if not instance.addresses:
        message = f"vrrp_instance '{instance.name}' has no address, which strict mode requires: ignored; keepalived stops VRRP"
        fields.report(Severity.ERROR, "name", message, "add a virtual_ipaddress block")
        raise Rejected
    _report_overridden(instance, fields)
    return replace(
        instance,
        starts_as_master=instance.priority == PRIORITY_OWNER,
        authentication=None,
        preempt_delay_s=0.0,
        down_timer_adverts=DOWN_TIMER_ADVERTS,
        garp=replace(instance.garp, lower_prio_repeat=0, lower_prio_delay_s=0.0),
        lower_prio_no_advert=True,
        higher_prio_send_advert=False,
    )


def _report_overridden(instance: VrrpInstance, fields: Fields) -> None:

    def warn(keyword: str, message: str, hint: str = "remove the line") -> None:
        fields.report(Severity.WARNING, keyword, message, hint)

    if instance.starts_as_master != (instance.priority == PRIORITY_OWNER):
        warn(
            "state", "in strict mode, state MASTER and priority 255 must be used together", "write state BACKUP, or priority 255"
        )
    if instance.authentication is not None:
        warn(
            "authentication",
            "strict mode does not allow authentication: adverts are not authenticated",
            "remove the block or vrrp_strict",
        )
    if instance.unicast_peers:  # Debian 12 and 13 allow them: vrrp_complete_instance tests a flag before it sets it
        message = "the RFC does not allow unicast peers: Relevo uses them, like keepalived 2.2.7 to 2.3; other releases stop VRRP"
        warn("unicast_peer", message, "remove vrrp_strict or the peers")
    if instance.preempt_delay_s:
        warn("preempt_delay", "strict mode does not allow preempt_delay: ignored")
    if instance.down_timer_adverts != DOWN_TIMER_ADVERTS:
        warn("down_timer_adverts", "strict mode requires down_timer_adverts 3: ignored")
    # For the remaining keywords, defaults and inherited values are overridden without a warning.
    for keyword in ("garp_lower_prio_repeat", "garp_lower_prio_delay"):
        if fields.get(keyword):
            warn(keyword, f"strict mode does not allow {keyword}: ignored")
    if fields.get("lower_prio_no_advert") is False:
        warn("lower_prio_no_advert", "strict mode requires lower_prio_no_advert on: ignored")
    if fields.get("higher_prio_send_advert"):
        warn("higher_prio_send_advert", "strict mode does not allow higher_prio_send_advert: ignored")
