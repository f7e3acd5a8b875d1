import pytest

from relevo.config import Compiled, compile_text
from relevo.model import Endpoint, HttpCheck, TcpCheck, Url
from relevo.model.checks import CheckTiming
from relevo.model.tls import TlsClient
from tests.unit.config.compile_shortcuts import compiled, messages, server, with_server

KINDS = ["TCP_CHECK", "HTTP_GET", "SSL_GET"]


def checker(kind: str, body: str = "") -> str:
    """Return a check block with ``body``, and with a ``url`` if the type requires one."""
    return f"{kind} {{\n{body}\n{'' if kind == 'TCP_CHECK' else 'url { path / }'}\n}}"


def check(kind: str, body: str = "", of_server: str = "", of_service: str = "") -> TcpCheck | HttpCheck:
    (found,) = server(f"{of_server}\n{checker(kind, body)}", of_service).checks
    return found


def with_url(body: str) -> Compiled:
    """``body`` in the first of two URLs; the second is valid."""
    return with_server(f"HTTP_GET {{\nurl {{\n{body}\n}}\nurl {{\npath /sound\n}}\n}}")


def url(body: str) -> tuple[Url, ...]:
    return with_url(body).configuration.virtual_servers[0].real_servers[0].checks[0].urls


@pytest.mark.parametrize(("kind", "before_retry"), [("TCP_CHECK", 1.0), ("HTTP_GET", 3.0), ("SSL_GET", 3.0)])
def test_empty_check_has_keepalived_defaults(kind, before_retry):
    found = check(kind)
    assert found.name == kind
    assert found.timing == CheckTiming(delay_loop_s=60.0, retry=1, delay_before_retry_s=before_retry, warmup_s=60.0, alpha=False)
    assert (found.connect, found.connect_timeout_s, found.bind) == (Endpoint("10.0.0.1", 80), 5.0, None)


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(
    ("keyword", "field", "value"),
    [
        ("retry", "retry", 7),
        ("delay_before_retry", "delay_before_retry_s", 7.0),
        ("warmup", "warmup_s", 7.0),
        ("delay_loop", "delay_loop_s", 7.0),
    ],
)
def test_timing_cascades_from_service_to_server_to_checker(kind, keyword, field, value):
    other = f"{keyword} 9"
    assert getattr(check(kind, f"{keyword} 7", other, other).timing, field) == value
    assert getattr(check(kind, "", f"{keyword} 7", other).timing, field) == value
    assert getattr(check(kind, "", "", f"{keyword} 7").timing, field) == value


@pytest.mark.parametrize("kind", KINDS)
def test_alpha_and_connect_timeout_are_inherited(kind):
    assert check(kind, "", "alpha").timing.alpha is True
    assert check(kind, "alpha off", "alpha", "alpha").timing.alpha is False
    assert check(kind, "", "", "connect_timeout 2").connect_timeout_s == 2.0
    assert check(kind, "connect_timeout 3", "connect_timeout 2").connect_timeout_s == 3.0


def test_warmup_is_the_delay_loop_unless_given():
    assert check("TCP_CHECK", "", "", "delay_loop 7").timing.warmup_s == 7.0
    assert check("TCP_CHECK", "warmup 0", "", "delay_loop 7").timing.warmup_s == 0.0


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(
    ("body", "connect", "bind"),
    [
        ("connect_ip 10.0.0.9", Endpoint("10.0.0.9", 80), None),
        ("connect_port 8080", Endpoint("10.0.0.1", 8080), None),
        ("connect_ip 2001:db8::9\nconnect_port 8080", Endpoint("2001:db8::9", 8080), None),
        ("bindto 10.0.0.2", Endpoint("10.0.0.1", 80), Endpoint("10.0.0.2", 0)),
        ("bind_port 4000", Endpoint("10.0.0.1", 80), None),
        ("bindto 10.0.0.2\nbind_port 4000", Endpoint("10.0.0.1", 80), Endpoint("10.0.0.2", 4000)),
        ("connect_ip 2001:db8::9\nbindto ::\nbind_port 4000", Endpoint("2001:db8::9", 80), Endpoint("::", 4000)),
    ],
)
def test_a_checker_connects_to_its_declared_endpoint(kind, body, connect, bind):
    found = check(kind, body)
    assert (found.connect, found.bind) == (connect, bind)


@pytest.mark.parametrize("kind", ["NAT", "DR", "TUN"])
@pytest.mark.parametrize(
    ("service_port", "server_port", "forwarded", "checked", "reported"),
    [
        ("443", "8443", {"NAT": 8443}, 8443, "{kind} cannot change the port: 443 is used; health checks use port 8443"),
        ("443", "443", {}, 443, ""),
        (
            "443",
            "",
            {},
            443,
            "TCP_CHECK has no port: the service's port 443 is used, whereas keepalived uses port 0 and always fails",
        ),
        (
            "0",
            "80",
            {"NAT": 80},
            80,
            "{kind} cannot change the port: the original destination port is used; health checks use port 80",
        ),
    ],
)
def test_check_uses_configured_port_of_real_server(kind, service_port, server_port, forwarded, checked, reported):
    result = compiled(
        f"virtual_server 192.0.2.1 {service_port} {{\nprotocol TCP\npersistence_timeout 9\nlb_kind {kind}\n"
        f"real_server 10.0.0.1 {server_port} {{\nTCP_CHECK {{\n}}\n}}\n}}"
    )
    (server,) = result.configuration.virtual_servers[0].real_servers
    assert server.endpoint == Endpoint("10.0.0.1", forwarded.get(kind, int(service_port)))
    assert server.checks[0].connect == Endpoint("10.0.0.1", checked)
    expected = [reported.format(kind=kind)] if reported and (kind != "NAT" or "{kind}" not in reported) else []
    assert [found.message for found in result.diagnostics] == expected


@pytest.mark.parametrize("kind", ["HTTP_GET", "SSL_GET"])
@pytest.mark.parametrize(
    ("body", "field", "value"),
    [
        ("", "virtualhost", ""),
        ("virtualhost www", "virtualhost", "www"),
        ("", "http_protocol", "1.0"),
        ("http_protocol 1.0c", "http_protocol", "1.0C"),
        ("http_protocol 1.1", "http_protocol", "1.1"),
        ("", "enable_sni", False),
    ],
)
def test_http_keyword_sets_model_field(kind, body, field, value):
    assert getattr(check(kind, body), field) == value


def test_only_ssl_get_uses_tls_and_sni():
    assert (check("HTTP_GET").tls, check("SSL_GET").tls) == (False, True)
    assert check("SSL_GET", "enable_sni").enable_sni is True
    assert check("SSL_GET", "enable_sni off").enable_sni is False


def test_virtualhost_is_inherited():
    assert check("HTTP_GET", "", "virtualhost b", "virtualhost c").virtualhost == "b"
    assert check("HTTP_GET", "", "", "virtualhost c").virtualhost == "c"


def test_smtp_check_host_inherits_timing_unless_overridden():
    of_check, of_host = server("SMTP_CHECK {\nconnect_port 25\nretry 5\ndelay_loop 7\nhost {\nretry 3\nalpha\n}\n}").checks
    assert (of_check.timing.retry, of_check.timing.delay_loop_s, of_check.timing.alpha) == (5, 7.0, False)
    assert (of_host.timing.retry, of_host.timing.delay_loop_s, of_host.timing.alpha) == (3, 7.0, True)


def test_checkers_of_a_server_keep_their_order():
    body = "".join(checker(kind) + "\n" for kind in ("SSL_GET", "TCP_CHECK", "TCP_CHECK", "HTTP_GET"))
    assert [found.name for found in server(body).checks] == ["SSL_GET", "TCP_CHECK", "TCP_CHECK", "HTTP_GET"]


# -- url --------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ("path /", Url(path="/")),
        ("path index.html", Url(path="index.html")),
        ('path ""', Url(path="")),
        ("path /?a=b%20c", Url(path="/?a=b%20c")),
        ("path /\nstatus_code 200", Url(path="/", status_codes=((200, 200),))),
        ("path /\nstatus_code 100-599\nstatus_code 404", Url(path="/", status_codes=((100, 599), (404, 404)))),
        ("path /\nvirtualhost www", Url(path="/", virtualhost="www")),
        (
            "path /\ndigest 9B3A0C85A887A256D6939DA88AABD8CD",
            Url(path="/", digest="9b3a0c85a887a256d6939da88aabd8cd"),
        ),
    ],
)
def test_url_block_is_parsed(body, expected):
    assert url(body)[0] == expected


def test_quoted_and_unquoted_regex_are_parsed_independently():
    without, within = url("path /\nregex 'abc'")[0], url("path /\nregex \"'abc'\"")[0]
    assert (without.regex, within.regex) == ("abc", "'abc'")


@pytest.mark.parametrize(
    ("body", "reported"),
    [
        ("status_code 200", "error: the url block has no path: ignored"),
        ("path", "missing: 'path' needs a path"),
        ('path "/a\tb"', "error: the path contains control characters"),
    ],
)
def test_url_without_valid_path_is_ignored(body, reported):
    assert reported in messages(with_url(body))
    assert url(body) == (Url(path="/sound"),)


def test_path_with_a_space_is_sent_unchanged_with_a_warning():
    assert "warning: the path contains a space" in messages(with_url('path "/a b"'))[0]
    assert url('path "/a b"')[0] == Url(path="/a b")


@pytest.mark.parametrize("code", ["99", "600", "1000", "500-600", "2xx", "300-200", "200-", "-299", "200-2x", "20²"])
def test_invalid_status_code_is_ignored_and_others_apply(code):
    body = f"path /\nstatus_code {code} 204"
    result = with_url(body)
    assert messages(result) == [f"error: invalid status code or range '{code}': ignored"]
    assert result.diagnostics.items[0].position.column == len("status_code ") + 1
    assert url(body)[0] == Url(path="/", status_codes=((204, 204),))


def test_missing_status_code_rejects_only_its_line():
    assert messages(with_url("path /\nstatus_code")) == ["error: 'status_code' needs a status code"]


@pytest.mark.parametrize("digest", ["9b3a", "9b3a0c85a887a256d6939da88aabd8cg", "9b3a0c85a887a256d6939da88aabd8cd0"])
def test_invalid_digest_is_rejected(digest):
    assert messages(with_url(f"path /\ndigest {digest}")) == [f"error: invalid MD5 digest '{digest}'"]


@pytest.mark.parametrize("kind", ["HTTP_GET", "SSL_GET"])
def test_http_check_without_url_is_ignored_and_other_checks_remain(kind):
    result = with_server(f"{kind} {{\n}}\nTCP_CHECK {{\n}}")
    assert messages(result) == [f"error: {kind} has no url: the check is ignored"]
    assert [found.name for found in result.configuration.virtual_servers[0].real_servers[0].checks] == ["TCP_CHECK"]


def test_very_long_status_code_is_rejected_without_exception():
    assert url(f"path /\nstatus_code {'9' * 5000}")[0].status_codes == ()


@pytest.mark.parametrize(
    ("body", "outside", "verifies", "noted"),
    [
        ("", "", False, True),
        ("verify off", "", False, False),
        ("verify on", "", True, False),
        ("", "SSL {\nca /etc/ca.pem\n}", True, False),
        ("verify off", "SSL {\nca /etc/ca.pem\n}", False, False),
        ("", "SSL {\ncertificate /etc/me.pem\n}", False, True),
    ],
)
def test_certificates_are_verified_with_ca_or_verify_on(body, outside, verifies, noted):
    result = with_server(checker("SSL_GET", body), outside=outside)
    assert result.configuration.virtual_servers[0].real_servers[0].checks[0].verify is verifies
    assert any("SSL_GET accepts any certificate" in message for message in messages(result)) is noted
    assert any("keepalived accepts any" in message for message in messages(result)) is (verifies and not body)


def test_client_key_and_password_require_certificate_and_are_not_leaked():
    block = "SSL {\ncertificate /etc/me.pem\nkey /etc/me.key\npassword sesame\nca /etc/ca.pem\n}"
    found = with_server("", outside=block).configuration.tls
    assert found == TlsClient("/etc/ca.pem", "/etc/me.pem", "/etc/me.key", "sesame")
    alone = with_server("", outside="SSL {\npassword sesame\nkey /etc/me.key\n}")
    assert alone.configuration.tls == TlsClient()
    assert messages(alone) == ["warning: 'key' requires a certificate: ignored"]


@pytest.mark.parametrize("reply", ["00 XX 02", "00XX02", '"00 XX 02"', '"00 XX" 02'])
def test_spaces_in_require_reply_are_ignored_with_or_without_quotes(reply):
    text = f"virtual_server 10.0.0.9 53 {{\nreal_server 10.0.0.1 53 {{\nUDP_CHECK {{\nrequire_reply {reply}\n}}\n}}\n}}"
    (check,) = compile_text(text, "f").configuration.virtual_servers[0].real_servers[0].checks
    assert (check.reply, check.ignored) == (b"\0\0\2", b"\0\xff\0")


@pytest.mark.parametrize(
    ("own", "of_server", "of_service", "alpha"),
    [("", "", "", False), ("", "alpha", "", True), ("", "", "alpha", True), ("alpha off", "", "alpha", False)],
)
def test_a_bfd_check_inherits_alpha(own, of_server, of_service, alpha):
    session = "bfd_instance s {\nneighbor_ip 10.0.0.1\n}"
    assert server(f"{of_server}\nBFD_CHECK {{\nname s\n{own}\n}}", of_service, session).checks[0].alpha is alpha
