"""The digests with which nodes find the sections in which they differ (``model.compared_settings``).

Hellos are not encrypted, and a plain digest would let any listener test guesses of a password. A hello therefore has a truncated
HMAC of each digest under ``directors_key``. Without that key, the digests cover no secret.
"""

from __future__ import annotations

import hashlib
import hmac
from collections.abc import Iterable, Sequence
from typing import Any, Final

import msgspec

from relevo.model import Configuration
from relevo.model.compared_settings import ComparedBlock, compared_blocks, encoded
from relevo.model.readiness import Section

TAG_BYTES: Final = 4


class SectionDigests(msgspec.Struct, frozen=True, tag=True):
    """This node's digest of each ``Section``, in order; empty while they are unknown. They never leave the node."""

    digests: tuple[bytes, ...] = ()
    has_secrets: bool = False
    text: bytes = b""
    """The digest of the texts of all files."""

    def tags(self, key: bytes) -> tuple[int, ...]:
        """Return the value of ``Hello.sections``. The prefix distinguishes these tags from the signatures of messages."""
        if self.has_secrets and not key:  # a reload has removed the key, and its digests have yet to arrive
            return ()
        return tuple(int.from_bytes(hmac.digest(key, b"section " + each, "sha256")[:TAG_BYTES]) for each in self.digests)

    def differing(self, peer_tags: Sequence[int], keys: Iterable[bytes]) -> tuple[Section, ...] | None:
        """Return the sections in which a peer that signs with one of ``keys`` differs; ``None`` if that is unknown."""
        if not peer_tags or not self.digests:
            return None
        for key in keys:
            # Another release may have more or fewer sections.
            is_equal = {
                section: ours == theirs for section, ours, theirs in zip(Section, self.tags(key), peer_tags, strict=False)
            }
            if any(is_equal.values()):
                return tuple(section for section in is_equal if not is_equal[section])
        return (Section.KEYS,)  # the hello arrived before a reload removed its key


def text_tag(digest: bytes, key: bytes) -> int:
    """Return the value of ``Hello.text``. The files may contain secrets, so it is 0 without a key."""
    return int.from_bytes(hmac.digest(key, b"text " + digest, "sha256")[:TAG_BYTES]) if key else 0


def configuration_digests(configuration: Configuration, *, with_secrets: bool) -> dict[Section, bytes]:
    """Return a digest for every section. Those of the keys, overrides and lists, which are not in the model, are empty."""
    rows: dict[Section, list[bytes]] = {section: [] for section in Section}
    for block in compared_blocks(configuration, with_secrets=with_secrets):
        rows[block.section].append(encoded((block.identity, _with_protocol_names(block))))
    return {section: digest_of(rows[section]) for section in Section}


def _with_protocol_names(block: ComparedBlock) -> dict[str, Any]:
    """The digests are part of the protocol, in which two settings have other names."""
    settings = dict(block.settings)
    if block.section is Section.VIRTUAL_SERVER and (protection := settings.pop("flood_protection", None)) is not None:
        settings["shield"] = {"syn_proof" if name == "syn_challenge" else name: value for name, value in protection.items()}
    return settings


def digest_of(rows: Iterable[object]) -> bytes:
    """Return a digest that does not depend on the order of the rows."""
    return hashlib.sha256(b"".join(sorted(map(encoded, rows)))).digest()
