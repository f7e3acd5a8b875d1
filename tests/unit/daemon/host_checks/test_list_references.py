"""Every script keyword of the language is listed under its own name, so that the host checks cover it."""

from __future__ import annotations

import pytest

from relevo.config import compile_text
from relevo.config.language.keyword_reference import blocks
from relevo.daemon.host_checks import list_references
from relevo.model import Script

SERVICE = "virtual_server 192.0.2.80 80 {\nprotocol TCP\n%s\n}\n"
INSTANCE = "vrrp_instance V {\ninterface eth0\nvirtual_router_id 1\nvirtual_ipaddress { 192.0.2.80 }\n%s\n}\n"
FIFOS = "notify_fifo /run/a\nvrrp_notify_fifo /run/b\nlvs_notify_fifo /run/c\n"
TEXTS = {
    "global_defs": "global_defs {\ndirectors 192.0.2.1 192.0.2.2\n" + FIFOS + "%s\n}\n" + INSTANCE % "",
    "vrrp_script": "vrrp_script S {\n%s\n}\n" + INSTANCE % "track_script { S }",
    "vrrp_instance": INSTANCE,
    "address_provider": INSTANCE % "address_provider {\nattach_script /bin/false\ncheck_script /bin/false\n%s\n}",
    "vrrp_sync_group": "vrrp_sync_group G {\ngroup { V }\n%s\n}\n" + INSTANCE % "",
    "virtual_server": SERVICE % "real_server 10.0.0.1 80 {\n}\n%s",
    "real_server": SERVICE % "real_server 10.0.0.1 80 {\n%s\n}",
    "bgp": "bgp {\ndaemon bird\nannounce 192.0.2.80\n%s\n}\n" + SERVICE % "lb_kind DR\nreal_server 10.0.0.1 80 {\n}",
}
"""A configuration with a place for one line, by block."""
KEYWORDS = [(block.name, keyword.name) for block in blocks() for keyword in block.keywords if keyword.argument.is_script]


@pytest.mark.parametrize(("block", "keyword"), KEYWORDS)
def test_script_is_listed_with_its_keyword(block: str, keyword: str) -> None:
    configuration = compile_text(TEXTS[block] % f"{keyword} /bin/true", "").configuration
    required = Script(("/bin/false",))  # the other script of an address_provider
    ((script, name, path),) = (each for each in list_references.scripts(configuration) if each[0] != required)
    assert (script, name, path[-1]) == (Script(("/bin/true",)), keyword, keyword)
    assert block in path
