"""``relevo doctor`` names the health check that could replace a script."""

import pytest

from relevo.daemon.host_checks.equivalent_checks import equivalent_checks
from relevo.model import Configuration, Script, Trackers, VrrpScript


def suggested(*argv):
    trackers = Trackers(scripts=(VrrpScript(name="chk", script=Script(argv)),))
    return " ".join(text for suggestion in equivalent_checks(Configuration(trackers=trackers)) for text in suggestion)


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        ("/usr/bin/curl -sf http://127.0.0.1/health", "HTTP_GET { url { path /health } }"),
        ("/usr/bin/wget -q https://localhost:6443/readyz", "SSL_GET { connect_port 6443 url { path /readyz } }"),
        ("/usr/bin/curl http://10.0.0.1", "HTTP_GET { connect_ip ADDRESS url { path / } }"),
        ("/bin/nc -z -w 2 localhost 8443", "TCP_CHECK { connect_port 8443 }"),
        ("/bin/bash -c </dev/tcp/127.0.0.1/80", "TCP_CHECK { connect_port 80 }"),
        ("/usr/bin/redis-cli ping", "REDIS_CHECK"),
        ("/usr/bin/killall -0 mysql", "does not notice a service that hangs"),
    ],
)
def test_usual_commands_have_a_replacement(command, expected):
    assert expected in suggested(*command.split())


def test_commands_in_a_script_count_but_its_comments_do_not(tmp_path):
    (script := tmp_path / "check").write_text("#!/bin/sh\n# see curl http://example.com\ndig @127.0.0.1 example.com\n")
    assert "DNS_CHECK" in suggested(str(script))


def test_secrets_of_a_command_are_not_repeated():
    assert "hunter2" not in suggested("/usr/bin/curl", "-u", "me:hunter2", "http://me:hunter2@localhost/a?token=hunter2")


def test_other_scripts_get_no_suggestion():
    assert suggested("/usr/bin/test", "-e", "/run/flag") == ""
