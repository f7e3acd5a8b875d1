"""Nothing that a file names reaches beyond the lab, and the lab has a mail server for every file."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest

from relevo.config import compile_text
from relevo.config.language.registry import BLOCKS, Standing
from relevo.errors import LabError
from relevo.lab.adapt_config import rewrite
from relevo.lab.backends import Loopback
from relevo.lab.sanitise_config import OUTWARD, seal
from relevo.lab.topology import Service, plan
from relevo.model import Endpoint, Script
from tests.unit.lab.test_rewrite import MASTER, model

CORPUS = Path(__file__).parents[2] / "corpus"
ONLY_READ = {
    *("global_defs.directors_key", "global_defs.lvs_sync_key", "global_defs.deny_file", "global_defs.allow_file"),
    *("track_file.file", "auth_hmac.key", "bgp.key", "SSL.ca", "SSL.certificate", "SSL.key", "url.path"),
}
REPLACED = {"vrrp_script.script", "MISC_CHECK.misc_path", "bgp.control", "bgp.file"}
SERVICE = "virtual_server 10.9.0.125 25 {\nprotocol tcp\nreal_server 10.9.0.25 25 { %s }\n}\n"


def scripts_in(value: object) -> Iterator[Script]:
    if isinstance(value, Script):
        yield value
    elif isinstance(value, msgspec.Struct | tuple):
        for part in msgspec.structs.astuple(value) if isinstance(value, msgspec.Struct) else value:
            yield from scripts_in(part)


def test_every_keyword_that_names_a_program_a_file_or_a_url_is_thought_of() -> None:
    left_out = {f"{block}.{keyword}" for block, keywords in OUTWARD.items() for keyword in keywords.split()}
    naming = {
        f"{name}.{keyword.name}"
        for name, block in BLOCKS.items()
        for keyword in block.keywords
        if re.search(r"\b(COMMAND|PATH|URL|FILE|FOLDER)\b", keyword.argument.syntax)
        and keyword.standing is Standing.WORKS
        and f".{name}" not in left_out
    }
    assert naming - left_out == ONLY_READ | REPLACED


@pytest.mark.parametrize("name", ["every-vrrp", "every-service", "every-process", "discovery"])
def test_no_program_of_a_file_is_left_and_no_new_fault_is_made(name: str) -> None:
    text = (CORPUS / f"{name}.conf").read_text()
    before, after = compile_text(text, ""), compile_text(seal(text, own_network=True).text, "")
    assert list(scripts_in(before.configuration))
    assert list(scripts_in(after.configuration)) == list(scripts_in(after.configuration.trackers.scripts))
    assert not after.findings.torn
    assert [instance.name for instance in after.configuration.vrrp_instances] == [
        instance.name for instance in before.configuration.vrrp_instances
    ]


@pytest.mark.parametrize("webhook", ["https://chat.example/x", "file:/etc/relevo/chat"])
def test_webhook_account_and_web_block_go_however_they_are_written(webhook: str) -> None:
    text = f"global_defs {{ webhook {webhook} }}\nglobal_defs\n{{\nsmtp_security tls\nrouter_id a }}\n"
    sealed = seal(text + "web\n{ socket /run/a.sock # }\n} vrrp_script web { script /bin/true }\n", own_network=True)
    assert sealed.left_out == {"webhook", "smtp_security", "web"}
    assert model(sealed.text) == model("global_defs { router_id a }\nvrrp_script web { script /bin/true }\n")


def test_a_name_in_a_list_is_no_keyword() -> None:
    text = "vrrp_instance V {\ntrack_script {\nweb\nnotify\n}\n}\n" + MASTER.read_text()
    assert seal(text, own_network=False).text == text


def test_a_check_of_the_labs_server_stands_in_for_a_script() -> None:
    sealed = seal(SERVICE % 'MISC_CHECK {\nmisc_path "/bin/ask"\nmisc_dynamic\nretry 4\n}', own_network=True)
    assert model(sealed.text) == model(SERVICE % "TCP_CHECK { retry 4 }")


def test_the_network_of_this_machine_is_left_alone_where_the_lab_shares_it() -> None:
    text = "global_defs {\nlvs_flush\nlvs_sync_daemon eth7 V\n}\nstatic_routes {\n10.1.0.0/16 via 10.9.0.1\n}\n"
    text += "vrrp_instance V {\ninterface eth7\nvirtual_router_id 1\nuse_vmac\nvirtual_ipaddress { 10.9.0.125 dev eth7 }\n}\n"
    assert not seal(text, own_network=True).left_out
    sealed, stage = seal(text, own_network=False), Loopback("a test")
    assert sealed.left_out == {"lvs_flush", "static_routes", "use_vmac"}
    topology = stage.build(plan([("", model(sealed.text))]))
    assert not re.search(r"eth7|10\.9\.", rewrite(sealed.text, stage.changes(topology, topology.directors[0])))


def test_an_address_without_a_stand_in_is_refused_there() -> None:
    with pytest.raises(LabError, match="would reach the real 2001:db8::5"):
        seal(SERVICE % "TCP_CHECK { connect_ip 2001:db8::5 }", own_network=False)


@pytest.mark.parametrize("server", ["localhost", "mail.corp.example.com 25", "10.9.0.25", "198.51.100.1", "2001:db8::25"])
def test_mails_go_to_an_inbox_of_the_director_whichever_server_is_named(server: str) -> None:
    text, stage = f"global_defs {{\nsmtp_server {server}\n}}\n" + SERVICE % "", Loopback("a test")
    topology = stage.build(plan([("", model(text))]))
    (director,), (mail,) = topology.directors, topology.servers
    assert (director.services, mail.services) == ([Service("inbox", 8025)], [Service("smtp", 8025)])
    changed = rewrite(seal(text, own_network=False).text, stage.changes(topology, director))
    assert model(changed).global_defs.mail.server == Endpoint(director.address, 8025)


def test_the_inbox_of_a_director_that_is_a_mail_server_has_another_port() -> None:
    text = "global_defs {\nsmtp_server 127.0.0.1\n}\nvrrp_instance V {\ninterface eth0\nvirtual_router_id 1\n"
    text += "mcast_src_ip 10.9.0.25\nvirtual_ipaddress { 10.9.0.125 }\n}\n" + SERVICE % ""
    assert plan([("", model(text))]).directors[0].services == [Service("smtp", 25), Service("inbox", 2525)]
