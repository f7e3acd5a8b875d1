"""Files outside the usual folders that a confined worker needs in order to find and trust others."""

import os

import pytest

from relevo.daemon.sandbox import names_elsewhere


@pytest.mark.parametrize(
    ("target", "readable"), [("/run/connman/resolv.conf", "/run/connman"), ("/run/resolv.conf", "/run/resolv.conf")]
)
def test_named_authorities_and_the_place_of_resolv_conf_may_be_read(monkeypatch, target, readable):
    monkeypatch.setenv("SSL_CERT_FILE", "/opt/ca.pem")
    monkeypatch.setenv("SSL_CERT_DIR", "/opt/a:/opt/b:")
    with monkeypatch.context() as patched:
        patched.setattr(os.path, "realpath", lambda _: target)
        paths = [str(path) for path, _ in names_elsewhere()]
    assert paths == ["/opt/ca.pem", "/opt/a", "/opt/b", readable]
