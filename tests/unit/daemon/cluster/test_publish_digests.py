"""Nodes compare the entries of their prefix lists."""

from __future__ import annotations

from pathlib import Path

from relevo.daemon.cluster.publish_digests import access_digest
from relevo.model import Configuration, GlobalDefs


def test_only_the_entries_of_a_list_affect_its_digest(tmp_path: Path) -> None:
    def digest(content: bytes, keyword: str = "deny_file") -> bytes:
        file.write_bytes(content)
        return access_digest(Configuration(global_defs=GlobalDefs(**{keyword: str(file)})))

    file, text = tmp_path / "list", "192.0.2.1\n198.51.100.0/24\n"
    plain = digest(text.encode())
    assert digest(b"# fetched at noon\r\n\r\n198.51.100.0/24 ; reason\r\n  192.0.2.1") == plain
    assert digest(text.encode("utf-8-sig")) == plain
    assert plain not in (digest(b"192.0.2.1\n"), digest(b"192.0.2.2\n198.51.100.0/24\n"), digest(text.encode(), "allow_file"))


def test_restored_copy_replaces_its_list_in_the_digest(tmp_path: Path) -> None:
    file, copy = tmp_path / "list", tmp_path / "copy"
    configuration = Configuration(global_defs=GlobalDefs(deny_file=str(file)))
    file.write_text("192.0.2.1\n")
    loaded = access_digest(configuration)
    file.rename(copy)
    assert access_digest(configuration) != loaded
    assert access_digest(configuration, {str(file): str(copy)}) == loaded
