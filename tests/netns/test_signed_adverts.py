"""Advert keys in files that only root can read reach the VRRP process, and a reload reads them again."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.interop.pair import VrrpPair

pytestmark = [pytest.mark.namespaces, pytest.mark.usefixtures("namespaces")]


@pytest.fixture
def key(tmp_path: Path) -> Path:
    """The path of the key file."""
    return tmp_path / "adverts.key"


@pytest.fixture
def pair(key: Path, tmp_path: Path) -> Iterator[VrrpPair]:
    """Two directors that sign their adverts with the key."""
    signing = f"auth_hmac {{\n        key 1 file:{key}\n        active_key 1\n    }}"
    with VrrpPair(tmp_path, version=3, interval=0.1, more=signing) as pair:
        yield pair


def write(key: Path, text: str) -> None:
    key.write_text(f"{text}\n")
    key.chmod(0o600)


def test_instance_waits_for_its_key_and_then_accepts_its_peer(pair: VrrpPair, key: Path) -> None:
    high, low = pair.nodes
    high.start()
    high.wait_for_log(f"cannot read {key}", 10)
    high.wait_for_log("cannot read auth_hmac key 1", 10)
    write(key, "hex:" + "5a" * 32)
    high.process.send_signal(signal.SIGHUP)
    pair.wait_for_holder(high, 12)
    key.chmod(0o644)  # insecure permissions must not interrupt service
    high.process.send_signal(signal.SIGHUP)
    high.wait_for_log(f"{key}: the key is accessible to other users; the previous key", 10)
    key.chmod(0o600)
    assert high.has_vip()
    low.start()
    low.wait_for_log("Entering BACKUP STATE", 10)
    pair.crash(high)
    pair.wait_for_holder(low, 12)
    pair.revive(high)
    pair.wait_for_holder(high, 12)
    assert low.refused() == {}
    assert "5a5a" not in pair.logs()
