"""Tests of the ``name`` keyword of virtual and real servers."""

import pytest

from tests.unit.config.compile_shortcuts import compiled, messages

INSTANCE = "vrrp_instance VI_1 {\ninterface eth0\nvirtual_router_id 1\nvirtual_ipaddress {\n192.0.2.1\n}\n}\n"
GROUP = "virtual_server_group shop {\n192.0.2.1 80\n192.0.2.2 80\n}\n"


def service(head: str, name: str, *servers: tuple[str, str]) -> str:
    blocks = "".join(f"real_server {address} {{\n{its_name and f'name {its_name}'}\n}}\n" for address, its_name in servers)
    return f"virtual_server {head} {{\nprotocol TCP\n{name and f'name {name}'}\n{blocks}}}\n"


def names(text: str) -> list[str]:
    services = compiled(text).configuration.virtual_servers
    return [each.display_name for virtual in services for each in (virtual, *virtual.real_servers)]


def test_host_has_the_same_name_in_several_services_and_a_plain_server_has_none() -> None:
    text = GROUP + service("group shop", "shop", ("10.0.0.1 80", "web1"), ("10.0.0.2 80", ""), ("10.0.0.3 80", ""))
    text += service("192.0.2.1 443", "señal.tls-2", ("10.0.0.1 443", "web1"))
    assert messages(compiled(text)) == []
    assert names(text) == ["shop", "web1", "", "", "señal.tls-2", "web1"]


@pytest.mark.parametrize(
    "name", ["<b>x</b>", '"web 1"', "web 1", "we'b", "a\x1b[31m", "10.0.0.1", "fe80::1", "a,b", "-x", "ALL", "x" * 64]
)
def test_invalid_name_is_rejected_and_the_server_is_kept(name: str) -> None:
    text = service("192.0.2.1 80", "", ("10.0.0.1 80", name))
    assert any("invalid name" in message or "is reserved" in message for message in messages(compiled(text)))
    assert names(text) == ["", ""]


ONE, TWO = "192.0.2.1 81", "192.0.2.1 82"
PLAIN = ("10.0.0.9 80", "")


@pytest.mark.parametrize(
    ("text", "owner", "remaining"),
    [
        (service(ONE, "a", PLAIN) + service(TWO, "A", PLAIN), "virtual server [192.0.2.1]:tcp:81", ["a", "", "", ""]),
        (service(ONE, "", ("10.0.0.1 80", "a"), ("10.0.0.1 81", "a")), "real server 10.0.0.1:80 of this", ["", "a", ""]),
        (
            service(ONE, "", ("10.0.0.1 80", "a")) + service(TWO, "", ("10.0.0.2 80", "a")),
            "real server 10.0.0.1",
            ["", "a", "", ""],
        ),
        (service(ONE, "a", ("10.0.0.1 80", "a")), "virtual server [192.0.2.1]:tcp:81", ["a", ""]),
        (INSTANCE + service(ONE, "vi_1", PLAIN), "vrrp_instance VI_1", ["", ""]),
        (GROUP + service(ONE, "shop", PLAIN) + service("group shop", "", PLAIN), "virtual_server_group shop", ["", "", "", ""]),
    ],
)
def test_duplicate_name_is_reported_and_ignored(text: str, owner: str, remaining: list[str]) -> None:
    (message,) = (message for message in messages(compiled(text)) if "duplicate name" in message)
    assert f"already belongs to {owner}" in message
    assert names(text) == remaining


def test_template_of_discovered_servers_has_no_name() -> None:
    result = compiled("virtual_server 192.0.2.1 80 {\nprotocol TCP\ndiscover file /etc/servers\nreal_server * {\nname a\n}\n}\n")
    assert any("cannot share a name" in message for message in messages(result))
    assert [server.display_name for server in result.configuration.possible_servers()] == [""]
