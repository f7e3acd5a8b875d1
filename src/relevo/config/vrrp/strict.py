"""``vrrp_strict``: an instance that keeps to the RFC, with a finding for each setting that does not.

::

    global_defs {
        vrrp_strict
    }

Many files have the line without need: an example that keepalived's packages installed for years has it, and its readers wonder
why their addresses do not answer (see ``accept``). The findings therefore name each thing that the line takes away.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from relevo.config.language.arguments import boolean, flag
from relevo.config.language.cursor import Rejected
from relevo.config.language.fields import Fields
from relevo.config.language.registry import Keyword
from relevo.config.text.diagnostics import Severity
from relevo.model import VrrpInstance
from relevo.model.vrrp import PRIORITY_OWNER

DOWN_TIMER_ADVERTS: Final = 3
"""RFC 9568 §6.1: the master-down interval is three advert intervals and the skew time."""

VRRP_STRICT: Final = Keyword(
    "vrrp_strict", flag(), "keep to the RFC: no authentication, no preempt_delay, no_accept; MASTER only with 255"
)
STRICT: Final = Keyword(
    "strict_mode", boolean(), "keep to the RFC; also: no packets for the addresses", inherits=("global_defs.vrrp_strict",)
)


def keep_to_the_rfc(instance: VrrpInstance, fields: Fields) -> VrrpInstance:
    """Return the instance with the settings that strict mode allows. ``Rejected`` if it cannot be one."""
    if not instance.addresses:
        message = f"vrrp_instance '{instance.name}' has no address in strict mode: left out; keepalived stops VRRP"
        fields.report(Severity.ERROR, "name", message, "add a virtual_ipaddress block")
        raise Rejected
    _report_overruled(instance, fields)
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


def _report_overruled(instance: VrrpInstance, fields: Fields) -> None:
    """Warn of each setting of the instance that the RFC does not have."""

    def warn(keyword: str, message: str, hint: str = "remove the line") -> None:
        fields.report(Severity.WARNING, keyword, message, hint)

    if instance.starts_as_master != (instance.priority == PRIORITY_OWNER):
        warn("state", "in strict mode only a node with priority 255 is declared MASTER", "write state BACKUP, or priority 255")
    if instance.authentication is not None:
        warn("authentication", "strict mode has no authentication: adverts have none", "remove the block or vrrp_strict")
    if instance.unicast_peers:  # Debian 12 and 13 run them: vrrp_complete_instance looks at a flag before it sets it
        message = "the RFC has no unicast peers: used as by keepalived 2.2.7 to 2.3, other releases stop VRRP"
        warn("unicast_peer", message, "remove vrrp_strict or the peers")
    if instance.preempt_delay_s:
        warn("preempt_delay", "strict mode has no preempt_delay: ignored")
    if instance.down_timer_adverts != DOWN_TIMER_ADVERTS:
        warn("down_timer_adverts", "in strict mode three adverts may be missed: ignored")
    # Defaults and inherited values of the rest are overruled without a warning.
    for keyword in ("garp_lower_prio_repeat", "garp_lower_prio_delay"):
        if fields.get(keyword):
            warn(keyword, f"strict mode has no {keyword}: ignored")
    if fields.get("lower_prio_no_advert") is False:
        warn("lower_prio_no_advert", "in strict mode adverts of lower priority are not answered")
    if fields.get("higher_prio_send_advert"):
        warn("higher_prio_send_advert", "strict mode sends no more advert before giving way")
