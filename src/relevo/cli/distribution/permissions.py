"""The owner, mode and access control list (ACL) of a file, by names, because the numbers may differ between the nodes."""

from __future__ import annotations

import errno
import grp
import io
import os
import pwd
import stat
import struct
import tarfile
from pathlib import Path
from typing import Final, NamedTuple

_ACL_ATTRIBUTE: Final = "system.posix_acl_access"
_ACL_HEADER_SIZE: Final = 4
_ACL_ENTRY: Final = struct.Struct("<HHI")  # linux/posix_acl_xattr.h: the tag, the permissions, and the user or group
_NAMED_USER, _NAMED_GROUP = 0x2, 0x8
_TAGS: Final = {0x1: "user", _NAMED_USER: "user", 0x4: "group", _NAMED_GROUP: "group", 0x10: "mask", 0x20: "other"}


class Permissions(NamedTuple):
    owner: str
    """USER:GROUP"""
    mode: int
    acl: str
    """In the text form of acl(5); empty if the mode says everything."""
    is_directory: bool

    @property
    def is_public(self) -> bool:
        return bool(self.mode & stat.S_IROTH) and not self.acl

    def as_archive(self, name: str) -> bytes:
        """Return a tar archive with an empty file or directory. GNU tar sets an ACL, and setfacl is often not installed."""
        member = tarfile.TarInfo(name)
        member.type = tarfile.DIRTYPE if self.is_directory else tarfile.REGTYPE
        member.mode = self.mode
        member.mtime = 1_000_000_000  # tar warns about a time near 1970, and about one in the future
        member.pax_headers = {"SCHILY.acl.access": self.acl}
        buffer = io.BytesIO()
        with tarfile.open(fileobj=buffer, mode="w", format=tarfile.PAX_FORMAT) as archive:
            archive.addfile(member)
        return buffer.getvalue()


def permissions_of(path: str) -> Permissions:
    """Raise ``OSError`` if they cannot be read."""
    status = os.stat(path)
    owner = f"{_user_name(status.st_uid)}:{_group_name(status.st_gid)}"
    return Permissions(owner, stat.S_IMODE(status.st_mode), _read_acl(path), stat.S_ISDIR(status.st_mode))


def is_in_private_directory(path: str) -> bool:
    return any(not parent.stat().st_mode & stat.S_IXOTH for parent in Path(path).resolve().parents)


def _read_acl(path: str) -> str:
    try:
        encoded = os.getxattr(path, _ACL_ATTRIBUTE)
    except OSError as error:
        if error.errno not in (errno.ENODATA, errno.EOPNOTSUPP):
            raise
        return ""
    entries = []
    for tag, permissions, number in _ACL_ENTRY.iter_unpack(encoded[_ACL_HEADER_SIZE:]):
        name = ""
        if tag == _NAMED_USER:
            name = _user_name(number)
        elif tag == _NAMED_GROUP:
            name = _group_name(number)
        entries.append(f"{_TAGS[tag]}:{name}:{stat.filemode(permissions)[-3:]}")
    return ",".join(entries)


def _user_name(number: int) -> str:
    try:
        return pwd.getpwuid(number).pw_name
    except KeyError:
        return str(number)


def _group_name(number: int) -> str:
    try:
        return grp.getgrgid(number).gr_name
    except KeyError:
        return str(number)
