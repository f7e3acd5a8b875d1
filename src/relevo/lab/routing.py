"""BIRD's configurations for a cluster whose directors announce their addresses (``bgp``). ``cluster`` starts the daemons.

    client ── router ══ BGP, BFD ══ director-1, director-2, …

The router spreads connections over the directors that it hears of (ECMP), and notices within a tenth of a second when one is
silent. The BIRD of a director passes on the routes that Relevo writes into a file.
"""

from __future__ import annotations

import os
import shutil
from pathlib import Path
from typing import Final

from relevo.errors import LabError
from relevo.lab.topology import Host, Topology

OWN_AS, ROUTER_AS = 64500, 64501
ROUTER_SYSCTLS: Final = {
    "ip_forward": 1,
    "fib_multipath_hash_policy": 1,  # ports count too when connections are spread
    "conf/all/send_redirects": 0,  # a redirect would bind a client to one director; either of these two would allow it
    "conf/eth0/send_redirects": 0,
}
HIGH_PRIORITY: Final = ("/usr/bin/env", "nice", "-n", "-20")
"""Stands before the command of a routing daemon: on a busy machine, BFD would take one that waits for the processor for dead."""
EXPORT_FILTER: Final = 'if proto = "relevo4" then { if defined(bgp_med) then bgp_med = bgp_med; accept; } reject;'
"""Lets Relevo's routes out, and no others. BIRD sends the MED of a route only if the filter assigns it."""
_BFD: Final = 'protocol bfd { interface "*" { min rx interval 20 ms; min tx interval 20 ms; multiplier 5; }; }'
_QUICK_SESSION: Final = "connect retry time 1; connect delay time 1; error wait time 1, 2; graceful restart off; bfd on;"


def bird() -> str:
    """Return the path of BIRD; ``LabError`` without one."""
    path = shutil.which("bird", path=f"{os.environ.get('PATH', '')}:/usr/sbin")
    if path is None:
        raise LabError("this cluster announces routes: the lab needs BIRD", hint="apt-get install bird2")
    return path


def of_router(topology: Topology) -> str:
    """Return BIRD's configuration for the router, with a session to every director."""
    assert topology.router is not None
    text = f"""
        router id {topology.router.address};
        protocol device {{}}
        protocol kernel {{ merge paths on; ipv4 {{ import none; export all; }}; }}
        {_BFD}"""
    for director in topology.directors:
        text += f"""
        protocol bgp {name_of(director)} {{
            local {topology.router.address} as {ROUTER_AS}; neighbor {director.address} as {OWN_AS}; {_QUICK_SESSION}
            ipv4 {{ import all; export none; }};
        }}"""
    return text


def of_director(topology: Topology, director: Host, file: Path) -> str:
    """Return BIRD's configuration for a director; ``file`` has the routes that Relevo writes."""
    assert topology.router is not None
    # BIRD starts before Relevo writes the file. It refuses to include a missing one, but accepts a pattern that matches nothing.
    pattern = f"{str(file.parent)[:-1]}?/{file.name}"
    return f"""
        router id {director.address};
        protocol device {{ scan time 1; }}
        include "{pattern}";
        {_BFD}
        protocol bgp router_of_the_lab {{
            local {director.address} as {OWN_AS}; neighbor {topology.router.address} as {ROUTER_AS}; {_QUICK_SESSION}
            ipv4 {{ import none; export filter {{ {EXPORT_FILTER} }}; }};
        }}"""


def name_of(director: Host) -> str:
    """Return the name of a director's session on the router: names in BIRD have no hyphen."""
    return director.name.replace("-", "_")
