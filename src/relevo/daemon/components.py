"""What the daemon consists of: the parts, in the order in which they start. They end in reverse.

Every part lives in the supervisor. Some have a worker: a process of its own, which runs while the configuration needs it.

    worker      what it does                                  when it dies, until the next one is ready
    web         dashboard, API, metrics                       its clients are cut off, new ones wait
    proxy       relays connections (``data_plane proxy``)     its connections are lost
    balancer    checks servers, fills the table of the plane  traffic flows; a server that fails stays in service
    director    VRRP, BFD, virtual addresses                  the addresses stay; the next one resumes as master
    discovery   asks DNS, files and APIs for real servers     the servers that it found stay
    bgp         has BIRD, FRR or ExaBGP announce routes       the routes stay, but for ExaBGP's
    mail        sends alerts, and ends when none waits        the alerts wait

``processes`` starts the next one. What a worker may do is the ``Role`` in its folder, in the words of ``confinement``.

To add a worker, write its folder, and a line below. ``discovery`` and ``bgp`` are whole examples:

    __init__.py   ``ROLE``: its user and rights; ``ENTRY``: which configurations need it. The others load this file alone
    messages.py   ``FromWorker`` and ``ToWorker``: what the worker and its part say to each other
    part.py       a ``WorkerPart``: what a worker begins with, and what becomes of its messages
    worker.py     ``serve``: the life of the process. It opens what it needs, calls ``confine``, and says ``Ready``

The daemon then starts, watches and ends it, and ``relevo status`` lists it. Outside of the daemon there is what it is for: a
keyword that asks for it, and a field of ``Snapshot`` if it has a state to show. ``make docs`` writes its rights into
``docs/reference/privileges.md``. Its user has a line in ``packaging/sysusers.d/relevo.conf``; where that account is missing, the
number of the role stands in.
"""

from __future__ import annotations

from typing import Final

from relevo.daemon import balancer, bgp, discovery, mail, proxy, vrrp, web
from relevo.daemon.component import Entry
from relevo.daemon.config.compiler import COMPILER
from relevo.daemon.config.scheduled_reload import ScheduledReload
from relevo.daemon.control.component import ControlPart
from relevo.daemon.control.dumps import Dumps
from relevo.daemon.control.event_persistence import KeptEvents
from relevo.daemon.host_setup import Firewall, LocalReports, PidFiles, Scripts
from relevo.daemon.mail.component import AlertsPart
from relevo.daemon.publish_problems import ConditionsPart
from relevo.daemon.sandbox import Role, kept_by_supervisor
from relevo.daemon.trackers.component import TrackersPart

PARTS: Final = (
    Entry("PID files", PidFiles),
    Entry("control socket", ControlPart),  # refuses a second daemon before it does anything; answers while the others end
    Entry("scripts", Scripts),  # startup_script runs before all the others start, shutdown_script after they have ended
    Entry("events", KeptEvents),  # the director begins with what former daemons have kept
    Entry("dumps", Dumps),
    Entry("alerts", AlertsPart, roles=(mail.ROLE,)),  # what the others say at their end is sent too
    Entry("scheduled reload", ScheduledReload),
    Entry("membership reports", LocalReports),
    Entry("firewall", Firewall),  # its rules outlast the addresses that they are for
    Entry("trackers", TrackersPart),  # balancer and director begin with its values
    web.ENTRY,
    proxy.ENTRY,  # the balancer fills its table, and empties it at the end
    balancer.ENTRY,  # the services outlast the addresses: until a peer has those, clients still come here
    vrrp.ENTRY,
    discovery.ENTRY,
    bgp.ENTRY,  # a route is withdrawn before anything ends that it leads to
    Entry("conditions", ConditionsPart),  # its snapshot has what the others find out when they are asked for theirs
)

# The compiler is no part's: it runs while a file is read.
ROLES: Final[tuple[Role, ...]] = tuple(
    sorted((COMPILER, *(role for part in PARTS for role in part.roles)), key=lambda role: role.number)
)
SUPERVISOR: Final = kept_by_supervisor(ROLES)
"""Capabilities that the supervisor keeps."""
