"""A check block in a ``virtual_server`` applies to each server that has none of its own."""

import pytest

from relevo.config.services.checkers import CHECK_TYPES
from relevo.lab.sanitise_config import sanitise
from tests.unit.config.compile_shortcuts import SECURED, compiled, messages

REQUIRED = {
    "HTTP_GET": "url {\npath /health\n}",
    "SSL_GET": "url {\npath /health\n}",
    "MISC_CHECK": "misc_path /bin/true",
    "PGSQL_CHECK": "user relevo\nrole replica",
    "MYSQL_CHECK": "user relevo",
    "FILE_CHECK": "track_file load",
    "BFD_CHECK": "name router",
    "AGENT_CHECK": "connect_port 9999",
}
TRACKERS = "track_file load {\nfile /run/load\n}\nbfd_instance router {\nneighbor_ip 10.0.0.9\n}\n"


def with_body(body: str):
    return compiled(f"{SECURED}{TRACKERS}virtual_server 192.0.2.1 80 {{\nprotocol TCP\ndelay_loop 7\n{body}\n}}\n")


@pytest.mark.parametrize("kind", sorted(CHECK_TYPES))
@pytest.mark.parametrize("is_first", [True, False])
def test_check_of_service_equals_a_copy_in_each_server(kind: str, is_first: bool) -> None:
    check = f"{kind} {{\n{REQUIRED.get(kind, '')}\n}}\n"
    own = "real_server 10.0.0.4 80 {\nPING_CHECK {\nretry 5\n}\n}\ndiscover dns web.example.com\n"
    short = with_body(
        f"{check * is_first}real_server 10.0.0.1 80\nreal_server 10.0.0.2 81 {{\nretry 4\n}}\n"
        f"backup_real_server 10.0.0.3 80\n{own}{check * (not is_first)}"
    )
    long = with_body(
        f"real_server 10.0.0.1 80 {{\n{check}}}\nreal_server 10.0.0.2 81 {{\nretry 4\n{check}}}\n"
        f"backup_real_server 10.0.0.3 80 {{\n{check}}}\n{own}real_server * {{\n{check}}}"
    )
    (service,) = short.configuration.virtual_servers
    assert [server.checks[0].name for server in service.possible_servers] == [kind, kind, kind, "PING_CHECK", kind]
    assert short.configuration == long.configuration
    assert not [message for message in messages(short) if not message.startswith("note")]


def test_server_that_is_repeated_as_a_backup_needs_the_other_role() -> None:
    servers = "real_server 10.0.0.1 80\nbackup_real_server 10.0.0.1 80\nbackup_real_server 10.0.0.2 80"
    (service,) = with_body(f"REDIS_CHECK {{\nrole replica\n}}\n{servers}").configuration.virtual_servers
    assert [[check.role for check in server.checks] for server in service.real_servers] == [["replica", "primary"], ["replica"]]
    assert messages(with_body(f"TCP_CHECK {{\n}}\n{servers}")) == ["error: duplicate real server 10.0.0.1:80: ignored"]


def test_mistake_in_check_of_service_is_reported_once() -> None:
    result = with_body("PGSQL_CHECK {\n}\nreal_server 10.0.0.1 80\nreal_server 10.0.0.2 80")
    assert messages(result) == ["error: PGSQL_CHECK has no user"]


def test_server_needs_braces_if_service_has_no_check() -> None:
    result = with_body("real_server 10.0.0.1 80\nreal_server 10.0.0.2 80 {\n}")
    assert messages(result) == ["error: 'real_server' needs a block"]
    assert [server.endpoint.address for server in result.configuration.virtual_servers[0].real_servers] == ["10.0.0.2"]


def test_lab_never_runs_the_script_of_a_check_of_a_service() -> None:
    check = "MISC_CHECK {\nmisc_path /usr/local/bin/production\n}\n"
    text = f"virtual_server 192.0.2.1 80 {{\nprotocol TCP\n{check}real_server 10.0.0.1 80\n}}\n"
    assert "production" not in sanitise(text, has_namespace=True).text
