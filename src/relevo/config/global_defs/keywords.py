"""``global_defs``: the keywords for this node's identity, scripts and directors, and the block that collects all global ones.

::

    global_defs {
        router_id lb1
        enable_script_security
        script_user keepalived_script
        directors 192.0.2.11 192.0.2.12
        directors_key file:/etc/relevo/directors.key
    }

The defaults of instances stand in the folder of VRRP, each beside the keyword that inherits from it.
"""

from __future__ import annotations

from typing import Any, Final

from relevo.config.global_defs.data_plane import PLANE_ROWS
from relevo.config.global_defs.mail import MAIL_ROWS
from relevo.config.global_defs.process import KEYWORDS as PROCESS_ROWS
from relevo.config.language.arguments import addresses, flag, interface, script, seconds, secret_file, text, user, words_for
from relevo.config.language.evaluate import in_braces
from relevo.config.language.no_effect_keywords import GLOBALS as STANDING_ROWS
from relevo.config.language.registry import ASSEMBLED, OURS, Again, Block, Keyword
from relevo.config.vrrp.advanced_keywords import DEFAULTS as BEHAVIOUR_ROWS
from relevo.config.vrrp.advert_keywords import GLOBAL_ROWS as ADVERT_ROWS
from relevo.config.vrrp.garp import GLOBAL_ROWS as GARP_ROWS
from relevo.config.vrrp.virtual_link_keywords import GLOBAL_ROWS as LINK_ROWS
from relevo.model import GarpPolicy, GlobalDefs, Mail
from relevo.model.configuration import DumpFiles, Firewall
from relevo.model.process import NotifyFifos, Processes, ReloadSettings
from relevo.model.script import DEFAULT_USER

DEFAULT_INTERFACE: Final = Keyword("default_interface", interface(), "interface of static addresses without dev", default="eth0")
SCRIPT_USER: Final = Keyword(
    "script_user", user(), "user and group that scripts run as", default_text=f"{DEFAULT_USER}, else root"
)
ENABLE_SCRIPT_SECURITY: Final = Keyword("enable_script_security", flag(), "refuse scripts that others than root could change")
DIRECTORS: Final = Keyword(
    "directors",
    addresses("the address of a director"),
    "addresses of all directors of this cluster, this one too: by their beats a crash costs 0.4 s, and lost adverts make no second master",
    target=ASSEMBLED,
    again=Again.JOIN,
    default_text="none",
    since=OURS,
)
DIRECTORS_KEY: Final = Keyword(
    "directors_key", secret_file("key"), "key that authenticates what directors tell each other", default_text="none", since=OURS
)
WITNESS: Final = Keyword(
    "witness",
    addresses("the address of a witness"),
    "a host on the clients' side, such as their router: if the network splits, the director that reaches it by ARP serves",
    target=ASSEMBLED,
    again=Again.JOIN,
    default_text="the default gateway, then any neighbour",
    since=OURS,
)
WITHOUT_PROOF: Final = Keyword(
    "no_quorum_policy",
    words_for({"serve": False, "yield": True}, "a policy"),
    "behaviour of a node that reaches neither a majority of the nodes nor a witness; `serve`: it may be master, as in plain VRRP, at "
    "the risk of split brain; `yield`: it enters FAULT",
    target=ASSEMBLED,
    default_text="serve",
    since=OURS,
)
FENCE_SCRIPT: Final = Keyword(
    "fence_script",
    script(),
    "gets the address of a lost master, and switches it off; a backup takes over only after it has succeeded",
    target=ASSEMBLED,
    default_text="none",
    since=OURS,
)
GLOBAL_DEFS: Final = Block(
    "global_defs",
    (
        Keyword("router_id", text("a name"), "label of this machine; prefix of mail subjects", default_text="the hostname"),
        Keyword(
            "lvs_id", text("a name"), "old spelling of router_id", alias_of="router_id",
            note="'lvs_id' was replaced in keepalived 1.1.7; it is taken as 'router_id'",
        ),
        DEFAULT_INTERFACE,
        DIRECTORS,
        DIRECTORS_KEY,
        WITNESS,
        WITHOUT_PROOF,
        Keyword("without_proof", WITHOUT_PROOF.argument, "old name of no_quorum_policy", sets=WITHOUT_PROOF.key, since=OURS),
        FENCE_SCRIPT,
        SCRIPT_USER,
        Keyword("script_timeout", seconds(0.1, 3600, "a time limit"), "time limit of notify scripts", target="script_timeout_s", since=OURS),
        ENABLE_SCRIPT_SECURITY,
        *MAIL_ROWS,
        *ADVERT_ROWS,
        *GARP_ROWS,
        *BEHAVIOUR_ROWS,
        *LINK_ROWS,
        *PLANE_ROWS,
        *PROCESS_ROWS,
        *STANDING_ROWS,
    ),
    models=(GlobalDefs, Mail, Processes, NotifyFifos, ReloadSettings, DumpFiles, Firewall, GarpPolicy),
)  # fmt: skip
GLOBALS: Final[Keyword[Any]] = Keyword("global_defs", in_braces(GLOBAL_DEFS), "identity, mail and defaults", again=Again.JOIN)
