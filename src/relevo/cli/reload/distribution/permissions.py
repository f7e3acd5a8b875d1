"""The owner, mode and access control list (ACL) of a file, by names, because the numbers may differ between the nodes."""

from __future__ import annotations

import contextlib
import errno
import grp
import os
import pwd
import stat
import struct
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple

_ACL_ATTRIBUTE: Final = "system.posix_acl_access"
_ACL_HEADER: Final = struct.pack("<I", 2)  # the version
_ACL_ENTRY: Final = struct.Struct("<HHI")  # linux/posix_acl_xattr.h: the tag, the permissions, and the user or group
_NAMED_USER, _NAMED_GROUP = 0x2, 0x8


class AclEntry(NamedTuple):
    tag: int
    access: int
    name: str


class Permissions(NamedTuple):
    user: str
    group: str
    mode: int
    acl: tuple[AclEntry, ...]
    """Empty if the mode says everything."""

    @property
    def is_public(self) -> bool:
        return bool(self.mode & stat.S_IROTH) and not self.acl

    def has_more_readers_than(self, original: Permissions) -> bool:
        """Whether a file with these permissions may have readers that the original lacks."""
        if original.is_public:
            return False
        has_more_bits = bool(self.mode & ~original.mode & (stat.S_IRGRP | stat.S_IROTH))
        return has_more_bits or (self.user, self.group) != (original.user, original.group)

    def set_owner(self, path: str) -> None:
        os.chown(path, _number_of(_NAMED_USER, self.user), _number_of(_NAMED_GROUP, self.group))

    def set_access(self, path: str) -> None:
        """Set the mode and the ACL. Entries that the file has inherited from its directory are removed."""
        with _ignoring_missing_acl():
            os.removexattr(path, _ACL_ATTRIBUTE)
        if self.acl:
            entries = (_ACL_ENTRY.pack(tag, access, _number_of(tag, name)) for tag, access, name in self.acl)
            os.setxattr(path, _ACL_ATTRIBUTE, _ACL_HEADER + b"".join(entries))
        os.chmod(path, self.mode)


def permissions_of(path: str) -> Permissions:
    """Raise ``OSError`` if they cannot be read."""
    status = os.stat(path)
    encoded = b""
    with _ignoring_missing_acl():
        encoded = os.getxattr(path, _ACL_ATTRIBUTE)[len(_ACL_HEADER) :]
    acl = tuple(AclEntry(tag, access, _name_of(tag, number)) for tag, access, number in _ACL_ENTRY.iter_unpack(encoded))
    user, group = _name_of(_NAMED_USER, status.st_uid), _name_of(_NAMED_GROUP, status.st_gid)
    return Permissions(user, group, stat.S_IMODE(status.st_mode), acl)


def is_in_private_directory(path: str) -> bool:
    return any(parent.exists() and not parent.stat().st_mode & stat.S_IXOTH for parent in Path(path).resolve().parents)


@contextlib.contextmanager
def _ignoring_missing_acl() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        if error.errno not in (errno.ENODATA, errno.EOPNOTSUPP):
            raise


def _name_of(tag: int, number: int) -> str:
    """A user or group without a name is identified by its number."""
    with contextlib.suppress(KeyError):
        if tag == _NAMED_USER:
            return pwd.getpwuid(number).pw_name
        if tag == _NAMED_GROUP:
            return grp.getgrgid(number).gr_name
    return str(number)


def _number_of(tag: int, name: str) -> int:
    if name.isdecimal():
        return int(name)
    try:
        return pwd.getpwnam(name).pw_uid if tag == _NAMED_USER else grp.getgrnam(name).gr_gid
    except KeyError:
        raise OSError(errno.EINVAL, f"there is no {'user' if tag == _NAMED_USER else 'group'} {name}") from None
