"""Self-signed certificates, generated with openssl if it is installed."""

from __future__ import annotations

import subprocess
import time
from pathlib import Path

from tests.conftest import program

DAY: float = 86400.0
CA_CONFIG = """
[ca]
default_ca = here
[here]
new_certs_dir = {directory}
database = {directory}/index
rand_serial = yes
unique_subject = no
default_md = sha256
policy = any
copy_extensions = copy
[any]
commonName = supplied
"""


def self_signed(
    directory: Path, name: str = "localhost", *, address: str = "127.0.0.1", begins_s: float = 0.0, ends_s: float = 2 * DAY
) -> tuple[str, str]:
    """Make a certificate and its key in ``directory``; return their paths. Skips the test where openssl is missing.

    It is valid from ``begins_s`` to ``ends_s`` seconds from now.
    """
    openssl, certificate, key = program("openssl"), directory / "certificate.pem", directory / "key.pem"
    (directory / "ca.cnf").write_text(CA_CONFIG.format(directory=directory))
    (directory / "index").write_text("")
    request = [openssl, "req", "-new", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-keyout", str(key)]
    request += ["-out", str(directory / "request"), "-subj", f"/CN={name}", "-addext", f"subjectAltName=IP:{address},DNS:{name}"]
    signing = [openssl, "ca", "-batch", "-selfsign", "-notext", "-config", str(directory / "ca.cnf"), "-keyfile", str(key)]
    signing += ["-in", str(directory / "request"), "-out", str(certificate)]
    signing += ["-startdate", _stamp(begins_s), "-enddate", _stamp(ends_s)]
    for command in (request, signing):
        subprocess.run(command, check=True, capture_output=True, timeout=60)
    return str(certificate), str(key)


def _stamp(seconds: float) -> str:
    return time.strftime("%Y%m%d%H%M%SZ", time.gmtime(time.time() + seconds))
