"""A file to edit for a reload, and the snapshot of a node that runs it."""

from msgspec.structs import replace

from relevo.config import compile_text
from relevo.observe.health import health_of
from relevo.reload.new_problems import NewProblems
from relevo.reload.verdict import ReloadWatch
from tests.unit.observe.snapshots import AWAITED, node, server, service

TEXT = """
global_defs { directors 192.0.2.1 192.0.2.2 \n directors_key file:/key }
vrrp_instance VI_1 { interface eth0 \n virtual_router_id 51 \n virtual_ipaddress { 192.0.2.80/24 } }
virtual_server 192.0.2.80 80 {
    protocol TCP
    lb_algo rr
    real_server 10.0.0.1 80 { weight 1 \n TCP_CHECK { retry 1 } }
    real_server 10.0.0.2 80 { weight 1 \n TCP_CHECK { retry 2 } }
}
"""


def edited(old="", new=""):
    return compile_text(TEXT.replace(old, new), "file").configuration


OLD, FIRST_CHECK = edited(), edited("retry 1", "retry 3")
PASSED = replace(AWAITED, awaited=False)


def state(first=None, balancer=None, **changes):
    servers = server(1, **{"checks": (PASSED,)} | (first or {})), server(2, checks=(PASSED,))
    return node(service(*servers, **changes), balancer=balancer)


def with_script(command, line="weight -60", settings=""):
    """Return the configuration in which the instance tracks the script S."""
    text = TEXT.replace("virtual_router_id 51", f"virtual_router_id 51\ntrack_script {{\nS {line}\n}}")
    return compile_text(f'vrrp_script S {{\nscript "{command}"\n{settings}\n}}\n{text}', "file").configuration


def watch_of(before, previous, new, now, *, changes_access=False, force=False):
    problems = NewProblems(health_of(before, every_subject=True).problems, before, force=force)
    return ReloadWatch(before, previous, new, now, problems, changes_access=changes_access)
