"""Files outside the usual directories that a confined worker needs for name resolution and certificate verification."""

import os

import pytest

from relevo.daemon.sandbox import extra_resolver_paths


@pytest.mark.parametrize(
    ("target", "readable"), [("/run/connman/resolv.conf", "/run/connman"), ("/run/resolv.conf", "/run/resolv.conf")]
)
def test_custom_ca_paths_and_the_resolv_conf_target_are_readable(monkeypatch, target, readable):
    monkeypatch.setenv("SSL_CERT_FILE", "/opt/ca.pem")
    monkeypatch.setenv("SSL_CERT_DIR", "/opt/a:/opt/b:")
    with monkeypatch.context() as patched:
        patched.setattr(os.path, "realpath", lambda _: target)
        paths = [str(path) for path, _ in extra_resolver_paths()]
    assert paths == ["/opt/ca.pem", "/opt/a", "/opt/b", readable]
