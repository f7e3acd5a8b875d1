"""The image for the tests of the Debian package. Modules that need other programs have their own."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.system.booted import debian_image

NEXT_VERSION = """
dpkg-deb -R relevo.deb next
sed -i 's/^Version: .*/Version: 99/' next/DEBIAN/control
dpkg-deb --root-owner-group -Zgzip -z1 --build next next.deb
rm -r next
"""


@pytest.fixture(scope="session")
def keepalived_image(package: Path) -> Iterator[Path]:
    """A system with keepalived and lintian. Its ``/root`` has the package, and ``next.deb`` with a higher version."""
    # debootstrap does not resolve virtual packages, so the provider that lintian needs is listed explicitly.
    with debian_image("perl-openssl-defaults", "lintian", "keepalived", relevo=package) as image:
        subprocess.run(["sh", "-ec", NEXT_VERSION], cwd=image / "root", check=True)
        yield image
