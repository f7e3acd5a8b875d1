"""Tests of the optional names of services and servers in the commands, with a running daemon."""

from __future__ import annotations

import json
from pathlib import Path

from relevo.api import schema
from tests.support.waiting import wait_until
from tests.unit.in_process_daemon import FIRST, SECOND, VIRTUAL, RunningDaemon, connection, real_server, servers

PORT = 41080
SHOP, WEB1, WEB2 = f"shop (TCP {VIRTUAL}:{PORT})", f"web1 ({FIRST}:{PORT})", f"web2 ({SECOND}:{PORT})"


def configuration(first: str = "web1", more: str = "") -> str:
    check = "TCP_CHECK {\nretry 0\nwarmup 0\n}"
    return f"""
        global_defs {{
            data_plane proxy
        }}
        virtual_server {VIRTUAL} {PORT} {{
            name shop
            protocol TCP
            delay_loop 0.05
            real_server {FIRST} {PORT} {{
                name {first}
                {check}
            }}
            real_server {SECOND} {PORT} {{
                name web2
                {check}
            }}
            {more}
        }}
    """


def test_commands_show_and_accept_names_and_renaming_disturbs_nothing(tmp_path: Path) -> None:
    with real_server(FIRST, PORT), RunningDaemon(tmp_path, configuration()) as daemon:
        daemon.wait_for(lambda snapshot: servers(snapshot) == {FIRST: True, SECOND: False})

        def output(*arguments: object) -> str:
            return daemon.relevo(*arguments).out

        for name in ("shop", "web2", "WEB2 of shop", WEB2, f"{WEB2} of {SHOP}", VIRTUAL):
            result = daemon.relevo("status", name)
            assert result.status == 3, name
            assert f"{SHOP} is degraded" in result.out
            assert f"{WEB2} TCP_CHECK" in result.out
        assert output("explain", "web1").startswith(f"{WEB1} of {SHOP}\n")
        assert list(json.loads(output("explain", "--json", "web1"))) == [f"{FIRST}:{PORT} of TCP {VIRTUAL}:{PORT}"]
        assert f"{WEB2} of {SHOP}" in output("events", "web2")
        assert "web2" not in output("events", "web1") + output("events", "--json", "web2") + daemon.log()
        assert WEB1 in output("trace", "127.0.0.1", "shop")
        with connection(VIRTUAL, PORT):
            wait_until(lambda: WEB1 in output("connections", "--virtual", "shop", "--server", "web1"), 30, "the connection")
            assert output("connections", "--server", "web2", "--count") == "0\n"

        for service in ("shop", "all", VIRTUAL):
            assert output("server", service, f"web1,{WEB2}", "weight", 3).startswith(f"{WEB1} of shop (")
        assert "available: web1 web2" in daemon.relevo("server", "shop", "web9", "drain").err

        daemon.file.write_text(configuration(more=f"real_server 127.0.41.13 {PORT} {{\nname web3\n}}"))
        assert f"web3 (127.0.41.13:{PORT}) of {SHOP}" in output("plan")
        daemon.file.write_text(configuration(first="blue"))
        plan = daemon.relevo("plan")
        assert "1 change, 0 operations. No client impact." in plan.err
        assert "name: web1 → blue" in plan.out
        daemon.reload(configuration(first="blue"))
        renamed, down = daemon.request(schema.Status()).balancer.servers
        assert (renamed.display_name, renamed.override, renamed.connections, down.up) == ("blue", "weight 3", 1, False)
