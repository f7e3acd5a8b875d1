"""The notify scripts of a backup that work on the IPVS table. ``tests/uml`` runs this in a kernel that has IPVS."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.netns.conftest import require_plane
from tests.processes import write_script
from tests.support.site import Node

pytestmark = [pytest.mark.slow, pytest.mark.namespaces, pytest.mark.usefixtures("lone_host")]

BACKUP = """
global_defs {{
    script_user root
}}
vrrp_instance VI_1 {{
    interface eth0
    virtual_router_id 9
    advert_int 200
    notify_backup {script}
    virtual_ipaddress {{
        192.0.2.80
    }}
}}
virtual_server 192.0.2.80 80 {{
    lb_kind DR
    protocol TCP
    real_server 192.0.2.11 80 {{
    }}
}}
"""


def test_first_script_of_a_backup_clears_the_table_for_good(node: Node, tmp_path: Path) -> None:
    require_plane("ipvs")
    node.host.ip("address add 192.0.2.1/24 dev eth0")
    found = tmp_path / "found"
    node.start_with(BACKUP.format(script=write_script(tmp_path / "clear", f"ipvsadm -Sn > {found}; ipvsadm -C")))
    node.wait_for_log("Gained quorum")
    node.wait_for_log("restores them", 30.0)
    assert "-A -t 192.0.2.80:80" in found.read_text()
    assert node.host.run("ipvsadm", "-Sn") == ""
