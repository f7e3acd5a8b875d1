"""Advert keys in files that only root can read reach the VRRP process, and a reload reads them again."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.interop.pair import Node, Pair
from tests.netns.conftest import wait_for_log

pytestmark = [pytest.mark.namespaces, pytest.mark.usefixtures("namespaces")]


@pytest.fixture
def key(tmp_path: Path) -> Path:
    """The path of the key file."""
    return tmp_path / "adverts.key"


@pytest.fixture
def pair(key: Path) -> Iterator[Pair]:
    """Two directors that sign their adverts with the key."""
    signing = f"auth_hmac {{\n        key 1 file:{key}\n        active_key 1\n    }}"
    made = Pair(("relevo", "relevo"), version=3, interval=0.1, more=signing)
    yield made
    made.close()


def write(key: Path, text: str) -> None:
    key.write_text(f"{text}\n")
    key.chmod(0o600)


def reload(pair: Pair, node: Node) -> None:
    os.kill(pair.cluster.snapshot(node.host).pid, signal.SIGHUP)


def test_instance_waits_for_its_key_and_then_accepts_its_peer(pair: Pair, key: Path) -> None:
    high, low = pair.nodes
    pair.start(high)
    wait_for_log(pair.cluster, high.host, f"cannot read {key}")
    wait_for_log(pair.cluster, high.host, "cannot read auth_hmac key 1 from its file")
    write(key, "hex:" + "5a" * 32)
    reload(pair, high)
    pair.wait_for_master(high)
    key.chmod(0o644)  # insecure permissions must not interrupt service
    reload(pair, high)
    wait_for_log(pair.cluster, high.host, f"{key}: the key is accessible to other users; the previous key stays in use")
    key.chmod(0o600)
    assert pair.has_address(high)
    pair.start(low)
    wait_for_log(pair.cluster, low.host, "Entering BACKUP STATE")
    pair.crash(high)
    pair.wait_for_master(low)
    pair.revive(high)
    pair.wait_for_master(high, 12, low)
    assert pair.refused(low) == {}
    assert "5a5a" not in pair.logs()
