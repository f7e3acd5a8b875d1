"""Secret files, atomic writes, PID files, configuration files and access to the run directory."""

import codecs
import os
from pathlib import Path

import pytest

from relevo.api import schema
from relevo.api.client import request_daemon
from relevo.errors import ConfigurationError, ControlError, HostError
from relevo.host.files import host_facts
from relevo.host.files.atomic_write import write_atomically
from relevo.host.files.configuration_file import read_configuration
from relevo.host.files.host_facts import routing_tables
from relevo.host.files.read_includes import read_included
from relevo.host.files.run_dir import directory_of_daemon
from relevo.host.files.secret_files import MAX_KEY, MAX_PASSWORD, MIN_KEY, read_key, read_password, read_token
from relevo.host.files.track_files import read_number


def key_file(directory: Path, content: bytes, mode: int = 0o600) -> str:
    path = directory / "key"
    path.write_bytes(content)
    path.chmod(mode)
    return str(path)


@pytest.mark.parametrize("end", [b"", b"\n", b"\r\n"])
def test_read_key_strips_trailing_newline(tmp_path: Path, end: bytes) -> None:
    assert read_key(key_file(tmp_path, b"k" * MIN_KEY + end)) == b"k" * MIN_KEY


@pytest.mark.parametrize("mode", [0o640, 0o604, 0o620])
def test_key_accessible_to_others_is_rejected_with_chmod_hint(tmp_path: Path, mode: int) -> None:
    path = key_file(tmp_path, b"k" * MIN_KEY, mode)
    with pytest.raises(HostError, match="the key is accessible to other users") as caught:
        read_key(path)
    assert caught.value.hint == f"chmod 600 {path}"


@pytest.mark.parametrize("length", [0, MIN_KEY - 1, MAX_KEY + 1])
def test_key_of_invalid_length_is_rejected_without_showing_it(tmp_path: Path, length: int) -> None:
    with pytest.raises(HostError, match="the key must be 16 to 4096 bytes long") as caught:
        read_key(key_file(tmp_path, b"s" * length))
    assert "sss" not in str(caught.value)


def test_read_key_rejects_missing_and_non_regular_files(tmp_path: Path) -> None:
    with pytest.raises(HostError, match="cannot read"):
        read_key(str(tmp_path / "missing"))
    with pytest.raises(HostError):
        read_key(str(tmp_path))
    pipe = tmp_path / "pipe"
    os.mkfifo(pipe, 0o600)
    with pytest.raises(HostError, match="is not a regular file"):
        read_key(str(pipe))


@pytest.mark.parametrize("path", ["/proc/version", "/proc/kmsg", "/sys/kernel/notes", "/dev/null", "/proc/self/environ"])
def test_pseudo_files_are_rejected_as_configuration(tmp_path: Path, path: str) -> None:
    link = tmp_path / "link.conf"
    link.symlink_to(path)
    for name in (path, str(link)):
        with pytest.raises(ConfigurationError, match="/proc, /sys and /dev"):
            read_configuration(name)
        (included,) = read_included(name, str(tmp_path / "main.conf"))
        assert included.text == ""
        assert "/proc, /sys and /dev" in included.error or included.missing or "executable" in included.error


@pytest.mark.skipif(os.geteuid() != 0, reason="changing the owner requires root")
def test_atomic_write_sets_owner_and_mode(tmp_path: Path) -> None:
    write_atomically(tmp_path / "file", b"x", 0o640, (1, 2))
    status = (tmp_path / "file").stat()
    assert (status.st_mode & 0o777, status.st_uid, status.st_gid) == (0o640, 1, 2)


@pytest.mark.parametrize("mode", [0o644, 0o640, 0o604, 0o660])
def test_password_accessible_to_others_is_rejected(tmp_path: Path, mode: int) -> None:
    assert read_password(key_file(tmp_path, b"secret\r\n")) == "secret"
    with pytest.raises(HostError, match="the password is accessible to other users"):
        read_password(key_file(tmp_path, b"secret\r\n", mode))


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_long_password_is_rejected_instead_of_truncated(tmp_path: Path, encoding: str) -> None:
    assert read_password(key_file(tmp_path, b"a" * MAX_PASSWORD + b"\n")) == "a" * MAX_PASSWORD
    with pytest.raises(HostError, match=f"the password is longer than {MAX_PASSWORD} bytes"):
        read_password(key_file(tmp_path, ("a" * 2 * MAX_PASSWORD).encode(encoding)))


def test_password_with_invalid_utf_8_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(HostError, match="invalid UTF-8 in line 1"):
        read_password(key_file(tmp_path, b"\xff"))


ENCODINGS = {
    "with BOM": codecs.BOM_UTF8 + b"a secret of 24 letters+/\n",
    "Windows": b"a secret of 24 letters+/\r\n",
}


@pytest.mark.parametrize("data", ENCODINGS.values(), ids=ENCODINGS)
def test_secret_is_independent_of_file_encoding(tmp_path: Path, data: bytes) -> None:
    file = key_file(tmp_path, data)
    assert (read_key(file), read_password(file)) == (b"a secret of 24 letters+/", "a secret of 24 letters+/")
    assert read_token(key_file(tmp_path, data.replace(b" ", b"."))) == "a.secret.of.24.letters+/"


def test_password_must_be_a_single_line(tmp_path: Path) -> None:
    assert read_password(key_file(tmp_path, b" a b \r\n  \n\t\n")) == " a b "
    for invalid in (b"", b"\n", b" \n", b"one\ntwo\n", b"\nsecret\n"):
        with pytest.raises(HostError, match="must be on the first line, with no other lines"):
            read_password(key_file(tmp_path, invalid))


@pytest.mark.parametrize("key", [codecs.BOM_UTF8 + bytes(range(128, 160)), codecs.BOM_UTF16_LE + bytes(range(65, 97))])
def test_binary_key_is_returned_unchanged(tmp_path: Path, key: bytes) -> None:
    assert read_key(key_file(tmp_path, key)) == key


def test_track_file_value_is_independent_of_file_encoding(tmp_path: Path) -> None:
    for data in (b"-5\r\n", codecs.BOM_UTF8 + b"-5"):
        (tmp_path / "number").write_bytes(data)
        assert read_number(str(tmp_path / "number")) == -5


def test_token_must_be_one_word_and_may_be_world_readable(tmp_path: Path) -> None:
    assert read_token(key_file(tmp_path, b"abc.def\n", 0o644)) == "abc.def"
    for invalid in ("", "two words", "two\nlines", "Größe"):
        with pytest.raises(HostError, match="the token must be a single word"):
            read_token(key_file(tmp_path, invalid.encode(), 0o644))


def test_routing_table_with_invalid_id_is_ignored(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    file = tmp_path / "rt_tables"
    file.write_text("254 main\n0x12c dmz  # of the branch\n08 octal\n9x letters\n٣ arabic\n4294967296 large\n-1 negative\n")
    monkeypatch.setattr(host_facts, "_TABLE_NAMES", (str(file),))
    assert routing_tables() == {"main": 254, "dmz": 300}


def test_client_does_not_create_missing_run_directory(tmp_path: Path) -> None:
    with pytest.raises(ControlError, match="no daemon is running"):
        request_daemon(str(tmp_path / "none"), schema.Status())
    assert not (tmp_path / "none").exists()


@pytest.mark.skipif(os.geteuid() != 0, reason="only root may connect to another user's daemon")
def test_root_may_connect_to_another_users_daemon(tmp_path: Path) -> None:
    os.chown(tmp_path, 65534, 65534)
    assert directory_of_daemon(str(tmp_path)) == tmp_path


def test_group_writable_run_directory_is_rejected(tmp_path: Path) -> None:
    tmp_path.chmod(0o770)
    with pytest.raises(HostError, match="only its owner can write to"):
        directory_of_daemon(str(tmp_path))


@pytest.mark.parametrize("read", [read_key, read_password, read_token])
@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-be", "utf-32"])
def test_secret_in_another_encoding_is_refused(tmp_path: Path, read, encoding: str) -> None:
    with pytest.raises(HostError, match="not in UTF-8"):
        read(key_file(tmp_path, "a-secret-of-24-letters+/\r\n".encode(encoding)))
