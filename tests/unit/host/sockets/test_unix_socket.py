"""A listening Unix socket replaces only a stale socket file."""

from pathlib import Path

import pytest

from relevo.errors import HostError
from relevo.host.sockets.unix_socket import private_listener


@pytest.mark.parametrize("make", [Path.touch, Path.mkdir])
def test_existing_non_socket_is_not_replaced(tmp_path_factory, make):
    path = tmp_path_factory.mktemp("run") / "web"
    make(path)
    with pytest.raises(HostError, match="the path exists and is not a socket"):
        private_listener(path).close()
    assert path.exists()
    assert not path.is_socket()
