"""The parameters, the token and the file of ``relevo init``. ``tests/system/test_init_and_join.py`` runs the commands."""

from __future__ import annotations

import contextlib
import random
import subprocess
from pathlib import Path

import pytest
from click.testing import CliRunner
from msgspec.structs import replace

from relevo.cli.setup import check_host, command, token
from relevo.cli.setup.configuration_text import configuration_text, router_id_in
from relevo.cli.setup.parameters import LocalCheck, Parameters, Scheme, parse_address, parse_check, parse_servers, validate
from relevo.cli.setup.probe_network import free_router_id
from relevo.config import HostEnvironment, compile_text
from relevo.errors import ConfigurationError, HostError
from relevo.host.network.local_addresses import local_addresses
from relevo.model.subnet_interface import HostAddress
from tests.conftest import program

KEY = b"0123456789abcdef0123456789abcdef"
LOCAL = Parameters("192.0.2.80", 24, 80, ("192.0.2.1", "192.0.2.2"), LocalCheck(Scheme.HTTP, 80, "/health"))
SERVERS = replace(LOCAL, check=None, servers=("192.0.2.11", "192.0.2.12"), server_port=80)
IPV6 = replace(LOCAL, vip="2001:db8::80", prefix_length=64, nodes=("2001:db8::1", "2001:db8::2", "2001:db8::3"))
IPV6_SERVERS = replace(IPV6, check=None, servers=("2001:db8::11",), server_port=80)
ROLE_URLS = ("postgresql://relevo@/shop", "mysql://relevo@", "redis://", "http://:8008/primary")
ADDRESSES = [HostAddress("ens18", "192.0.2.1", 24), HostAddress("ens18", "2001:db8::1", 64)]
INJECTIONS = ['"', "'", " ", "\n", "\r", "{", "}", "#", "!", "$X", "\\", "\0", "\N{NO-BREAK SPACE}", "\nnotify /bin/sh"]


def compiled(parameters):
    return compile_text(
        configuration_text(parameters), "keepalived.conf", environment=HostEnvironment(addresses=lambda: ADDRESSES)
    )


@pytest.mark.parametrize(
    "parameters",
    [
        LOCAL,
        SERVERS,
        IPV6,
        replace(LOCAL, check=parse_check("https://localhost:6443/readyz?verbose=1")),
        replace(LOCAL, check=parse_check("tcp://127.0.0.1:5432")),
        IPV6_SERVERS,
        replace(SERVERS, has_sync_key=True),
        replace(SERVERS, check=parse_check("https:///health", 80)),
        *(replace(LOCAL, check=parse_check(url), role="primary") for url in ROLE_URLS),
        *(replace(SERVERS, check=parse_check(url), role="primary") for url in ROLE_URLS),
        replace(SERVERS, check=parse_check("mysql://relevo@"), role="replica"),
    ],
)
def test_file_compiles_without_a_diagnostic(parameters):
    validate(parameters)
    result = compiled(parameters)
    assert [diagnostic.message for diagnostic in result.diagnostics] == []
    (instance,) = result.configuration.vrrp_instances
    assert (instance.interface, instance.addresses[-1].address) == ("ens18", parameters.vip)
    assert instance.auth_hmac.mode == "enforce"
    assert all(each.deprecated is parameters.is_ipv6 for each in instance.addresses)
    assert result.configuration.directors.addresses == parameters.nodes
    assert router_id_in(configuration_text(parameters)) == instance.virtual_router_id == 80


def test_accepted_path_reaches_the_model_unchanged():
    chosen, accepted = random.Random(1), 0
    for _ in range(400):
        path = "/" + "".join(chr(chosen.randrange(32, 127)) for _ in range(3))
        with contextlib.suppress(ConfigurationError):
            parameters = replace(LOCAL, check=parse_check(f"http://127.0.0.1{path}"))
            (script,) = compiled(parameters).configuration.trackers.scripts
            assert [url.path for url in script.check.urls] == [path]
            accepted += 1
    assert accepted > 100


@pytest.mark.parametrize("text", INJECTIONS)
def test_text_that_the_language_interprets_is_refused_in_arguments_and_tokens(text):
    for parse in (
        lambda: parse_check(f"http://127.0.0.1/a{text}"),
        lambda: parse_address(f"192.0.2.1{text}", "the peer"),
        lambda: parse_address(f"2001:db8::1%{text}", "the peer"),
        lambda: parse_servers((f"192.0.2.11:80{text}",)),
    ):
        with pytest.raises(ConfigurationError) as refusal:
            parse()
        assert str(refusal.value).isprintable()
    for forged in (
        replace(LOCAL, check=LocalCheck(Scheme.HTTP, 80, f"/a{text}")),
        replace(LOCAL, check=LocalCheck(Scheme.TCP, 80, text)),
        replace(LOCAL, check=LocalCheck(Scheme.MYSQL, 80, f"a{text}", user="a")),
        replace(LOCAL, check=LocalCheck(Scheme.REDIS, 80, "", user=f"a{text}")),
        replace(LOCAL, nodes=("192.0.2.1", f"192.0.2.2{text}")),
        replace(IPV6, vip=f"2001:db8::80%{text}"),
        replace(SERVERS, servers=(f"192.0.2.11{text}",)),
    ):
        with pytest.raises(ConfigurationError):
            token.decode(token.encode(token.Token(forged, KEY, token.FILE_VERSION)))


@pytest.mark.parametrize(
    ("parameters", "message"),
    [
        (replace(LOCAL, vip="192.0.2.255"), "network or broadcast address"),
        (replace(LOCAL, vip="192.0.2.2"), "is also a node"),
        (replace(LOCAL, nodes=("192.0.2.1", "2001:db8::2")), "different IP versions"),
        (replace(LOCAL, router_id=0), "not in 1..255"),
        (replace(SERVERS, servers=("192.0.2.2",)), "both a node and a server"),
        (replace(SERVERS, servers=()), "needs a check or real servers"),
        (replace(SERVERS, role="primary"), "needs a check that can read the role"),
        (replace(LOCAL, check=parse_check("tcp://127.0.0.1:5432"), role="primary"), "needs a check that can read the role"),
        (replace(LOCAL, role="replica"), "--role replica needs"),
        (replace(IPV6, check=parse_check("redis://[::1]"), role="replica"), "only if one node has it"),
        (replace(LOCAL, role="primary\nnotify /bin/sh"), "the role is not"),
    ],
)
def test_inconsistent_parameters_are_refused(parameters, message):
    with pytest.raises(ConfigurationError, match=message):
        validate(parameters)


@pytest.mark.parametrize(
    ("parameters", "url"),
    [
        *((LOCAL, url) for url in ("http://192.0.2.9/", "http://user@127.0.0.1/", "file:///etc/shadow", "/bin/true")),
        *((LOCAL, url) for url in ("tcp://127.0.0.1", "http://[::1]:8080/", "redis://127.0.0.1/2", "mysql://127.0.0.1")),
        (LOCAL, "postgresql://relevo@127.0.0.1/shop?sslmode=require"),
        (IPV6, "http://127.0.0.1/"),
        (SERVERS, "http://127.0.0.1/"),
    ],
)
def test_url_that_would_not_be_checked_as_written_is_refused(parameters, url):
    with pytest.raises(ConfigurationError):
        validate(replace(parameters, check=parse_check(url)))


@pytest.mark.parametrize(
    "url",
    [
        *("redis://:hush@127.0.0.1", "mysql://a:hush@127.0.0.1", "mysql://a:x@hush@127.0.0.1", "mysql://a:hush/x@127.0.0.1"),
        *("http://a:hush@127.0.0.1/", "postgres://a:hush@127.0.0.1", "postgresql://a@127.0.0.1/b?password=hush"),
    ],
)
def test_password_in_a_url_is_refused_and_not_repeated(url):
    with pytest.raises(ConfigurationError) as refusal:
        validate(replace(LOCAL, check=parse_check(url)))
    assert "hush" not in f"{refusal.value} {refusal.value.hint}"


@pytest.mark.parametrize(("parameters", "loopback"), [(LOCAL, "127.0.0.1"), (IPV6, "[::1]")])
def test_every_part_of_a_url_reaches_the_check(parameters, loopback):
    def tracker(url, **changes):
        changed = replace(parameters, check=replace(parse_check(url), has_password=True), **changes)
        validate(changed)
        return compiled(changed).configuration.trackers.scripts[0]

    primary = tracker(f"postgresql://monitor@{loopback}:6432/shop", role="primary")
    check = primary.check
    assert (str(check.connect), check.user, check.database, check.role) == (f"{loopback}:6432", "monitor", "shop", "primary")
    assert (check.password.file, primary.passes_on) == ("/etc/relevo/check.password", "one_node")
    assert tracker("http://localhost:8080/").check.virtualhost == "localhost:8080"


@pytest.mark.parametrize(("parameters", "group"), [(SERVERS, "224.0.0.81"), (IPV6_SERVERS, "ff02::81")])
def test_real_servers_get_connection_sync_resets_and_one_writer(parameters, group):
    configuration = compiled(replace(parameters, check=parse_check("redis://", 80), role="primary")).configuration
    sync, (service,) = configuration.global_defs.lvs_sync_daemon, configuration.virtual_servers
    assert (sync.interface, sync.instance, sync.group) == ("ens18", "VI_1", group)
    assert service.reset_connections and service.single_writer
    assert [[(check.connect, check.role) for check in server.checks] for server in service.real_servers] == [
        [(server.endpoint, "primary")] for server in service.real_servers
    ]


def test_token_of_release_0_4_is_refused():
    """That release writes a file without signatures, so both nodes would become master."""
    with pytest.raises(ConfigurationError, match="unknown format"):
        token.decode(
            "relevo1.kpeoMTAuMC4wLjkYCZKoMTAuMC4wLjGoMTAuMC4wLjKTpGh0dHBQoS-QAMQga2"
            "tra2tra2tra2tra2tra2tra2tra2tra2tra2tra2tBnxopk74"
        )


def test_node_address_is_no_temporary_one_and_has_the_subnet_of_its_route(lone_host):
    def ip(*commands):
        subprocess.run([program("ip"), "-batch", "-"], input="\n".join(commands), text=True, check=True)

    lease = "dev eth0 nodad valid_lft 900 preferred_lft 900"
    ip(f"address add 2001:db8::d/128 {lease} noprefixroute", "route add 2001:db8::/64 dev eth0 proto ra")
    assert check_host.address_on_subnet("2001:db8::80", ()) == HostAddress("eth0", "2001:db8::d", 64, is_dynamic=True)

    Path("/proc/sys/net/ipv6/conf/eth0/use_tempaddr").write_text("2")
    ip("address flush dev eth0 scope global", f"address add 2001:db8::a/64 {lease} mngtmpaddr")
    assert len([each for each in local_addresses() if each.startswith("2001:db8:")]) == 2
    assert check_host.address_on_subnet("2001:db8::80", ()).address == "2001:db8::a"

    ip("address add 2001:db8::1/64 dev eth0 nodad", f"address add 2001:db8::b/64 {lease}")
    assert check_host.address_on_subnet("2001:db8::80", ()).address == "2001:db8::1"
    assert check_host.address_on_subnet("2001:db8::80", ["2001:db8::a"]).address == "2001:db8::a"


def test_token_survives_line_wrapping_but_no_truncation_or_change():
    original = token.Token(LOCAL, KEY, token.FILE_VERSION)
    text = token.encode(original)
    assert token.decode(f" {text[:60]}\r\n{text[60:]}\n") == original
    truncated = [text[:length] for length in range(len(text))]
    changed = [text[:at] + ("A" if text[at] != "A" else "B") + text[at + 1 :] for at in range(len(text) - 1)]
    for damaged in (*truncated, *changed, f"{text}é"):
        with pytest.raises(ConfigurationError) as refusal:
            token.decode(damaged)
        assert text[20:40] not in f"{refusal.value} {refusal.value.hint}"


def test_router_id_begins_with_the_last_byte_of_the_vip_and_skips_used_ones():
    assert free_router_id("192.0.2.80", {51}) == 80
    assert free_router_id("192.0.2.254", {254, 255, 1}) == 2
    with pytest.raises(HostError):
        free_router_id("192.0.2.80", range(256))


def test_host_without_systemd_is_refused(monkeypatch, tmp_path):
    monkeypatch.setattr(check_host.os, "geteuid", lambda: 0)
    monkeypatch.setattr(check_host, "RUNNING_SYSTEMD", str(tmp_path / "absent"))
    with pytest.raises(HostError, match="systemd is not running"):
        check_host.require_service_manager()


def test_init_needs_a_check_or_servers():
    result = CliRunner().invoke(command.init, ["192.0.2.80", "--peer", "192.0.2.2"])
    assert (result.exit_code, "--check or --server" in result.output) == (2, True)
