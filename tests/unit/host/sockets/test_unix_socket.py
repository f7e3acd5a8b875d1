"""A listening Unix socket takes the place of a dead one, and of nothing else."""

from pathlib import Path

import pytest

from relevo.errors import HostError
from relevo.host.sockets.unix_socket import private_listener


@pytest.mark.parametrize("make", [Path.touch, Path.mkdir])
def test_what_is_no_socket_is_left_alone(tmp_path_factory, make):
    path = tmp_path_factory.mktemp("run") / "web"
    make(path)
    with pytest.raises(HostError, match="it exists, and is no socket"):
        private_listener(path).close()
    assert path.exists()
    assert not path.is_socket()
