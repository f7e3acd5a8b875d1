"""Reads and changes the configuration files of one node through its shell. Every name is quoted, and every content is in Base64.

    .NAME.20270101T120000   a file that was replaced or deleted
    .MAIN.distributed       the ``Record`` of the last command, as JSON
    .NAME.copied            the SHA-256 digest of the last copy that 0.3.0 has made

The wildcards of ``include`` do not match a leading dot. ``host.files.staged_files`` has the names of the staged files.
"""

from __future__ import annotations

import base64
import hashlib
import os
import stat
import time
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from shlex import join, quote
from typing import Final

import msgspec

from relevo.api.schema import SharedFile
from relevo.cli.distribution.permissions import Permissions, is_in_private_directory, permissions_of
from relevo.cli.distribution.select_files import Action, PeerFile, Record, Selection
from relevo.cli.distribution.shell import Shell, ShellError
from relevo.daemon.config.rollback_store import text_digest
from relevo.host.files.configuration_file import MAX_CONFIGURATION
from relevo.host.files.decode_bom_and_newlines import InvalidText, decode_text_file
from relevo.host.files.open_regular_file import open_regular
from relevo.host.files.staged_files import Stage
from relevo.non_utf8 import BOM, encode_lossless

_MARKER: Final = b"relevo-file:"
_FUNCTIONS: Final = r"""
umask 077
trap 'exit 1' HUP INT PIPE TERM
locate() { file=$(readlink -m -- "$1"); hidden="${file%/*}/.${file##*/}"; }
digest() { if [ -e "$1" ]; then sha256sum <"$1" | cut -d' ' -f1; fi; }
show() {
    locate "$1"
    content=- access=::0
    if [ -e "$file" ]; then content=$(base64 -w0 <"$file"); access=$(stat -c %U:%G:%a -- "$file"); fi
    printf '\nrelevo-file:%s:%s:%s\n' "$(cat "$hidden.copied" 2>/dev/null || :)" "$access" "$content"
}
show_name() { printf '\nrelevo-file:%s\n' "$(printf %s "$1" | base64 -w0)"; }
show_missing() { for name; do if [ ! -e "$name" ]; then show_name "$name"; fi; done; }
show_files() { for name in "$1"/*; do if [ -f "$name" ]; then show_name "$name"; fi; done; }
remove_abandoned() { find -H "$1" -maxdepth 1 -mmin +60 \( -name '.*.staged' -o -name '.*.deleted' \) -delete 2>/dev/null || :; }
extract() {
    warnings=$(printf %s "$2" | base64 -d | tar --acls -xpf - -C "$1" 2>&1) || :
    if [ -n "$warnings" ]; then echo "cannot set the access control list: $warnings"; exit 1; fi
}
write() { printf %s "$2" | base64 -d >"$1"; sync "$1"; }
require_unchanged() { if [ "$(digest "$1")" != "$2" ]; then echo "$1 has changed during the command"; exit 1; fi; }
require_private_directory() {
    locate "$1"
    while file=${file%/*}; [ -n "$file" ]; do
        if [ -z "$(find "$file" -maxdepth 0 -perm -o=x)" ]; then return; fi
    done
    echo "every user could read $1 there, unlike the original: run chmod o= on its directory"; exit 1
}
protect_backup() { locate "$1"; cp --attributes-only --preserve=mode,ownership -- "$file" "$hidden.$2"; }
back_up() { locate "$1"; if [ -e "$file" ]; then ln -f "$file" "$hidden.$2"; fi; }
replace() { locate "$1"; mv -f "$2" "$file"; rm -f "$hidden.copied"; }
restore() { locate "$1"; mv -f "$hidden.$2" "$file"; }
"""


class NodeFiles:
    """Each method raises ``ShellError`` if it fails. The shell removes whatever is still staged when it ends."""

    def __init__(self, shell: Shell, main: SharedFile) -> None:
        self._shell = shell
        self._record_path = _hidden(path_of(main), "distributed")
        self._stamp = time.strftime("%Y%m%dT%H%M%S")
        shell.define(_FUNCTIONS)

    # -- reading -----------------------------------------------------------------------------------------------

    def read(self, files: Sequence[SharedFile]) -> list[PeerFile]:
        return [peer_file for peer_file, _ in self._contents([path_of(file) for file in files])]

    def read_record(self) -> Record:
        ((_, content),) = self._contents([self._record_path])
        try:
            return Record() if content is None else msgspec.json.decode(content, type=Record)
        except msgspec.DecodeError as error:
            raise ShellError(f"{self._record_path} is damaged ({error}): delete it") from error

    def list_files(self, directories: Iterable[str]) -> list[str]:
        return self._names(*(join(("show_files", directory)) for directory in directories))

    def _contents(self, paths: Sequence[str]) -> Iterator[tuple[PeerFile, bytes | None]]:
        rows = self._rows(*(join(("show", path)) for path in paths))
        if len(rows) != len(paths):
            raise ShellError("the output of the shell is incomplete")
        for row in rows:
            copied, user, group, mode, encoded = os.fsdecode(row).rsplit(":", 4)
            if encoded == "-":
                yield PeerFile(), None
                continue
            content = base64.b64decode(encoded)
            sha256 = hashlib.sha256(content).hexdigest()
            yield PeerFile(sha256, _digest(content), sha256 == copied, f"{user}:{group}", int(mode, 8)), content

    def _names(self, *commands: str) -> list[str]:
        return [os.fsdecode(base64.b64decode(row)) for row in self._rows(*commands)]

    def _rows(self, *commands: str) -> list[bytes]:
        return [line.removeprefix(_MARKER) for line in self._shell.run(*commands).splitlines() if line.startswith(_MARKER)]

    # -- changing ----------------------------------------------------------------------------------------------

    def stage(self, changes: Sequence[Selection], stage: Stage) -> None:
        """Write the changes beside the live files, so that a full disk changes none of those."""
        paths = [path_of(change.file) for change in changes]
        parents = sorted({str(parent) for path in paths for parent in Path(path).parents})
        new_directories = self._names(join(("show_missing", *parents)))
        staged = [name(path) for path in paths for name in (stage.new_text_of, stage.deletion_of)]
        cleanup = [join(("rm", "-f", "--", *staged)), *(join(("rmdir", "--", each)) for each in reversed(new_directories))]
        self._shell.define(join(("trap", f"{{ {'; '.join(cleanup)}; }} 2>/dev/null", "EXIT")))
        commands = [join(("remove_abandoned", directory)) for directory in sorted(set(map(os.path.dirname, paths)))]
        for directory in new_directories:
            commands += _create(directory, permissions_of(directory))
        for change in changes:
            commands += _stage_commands(change, stage)
        self._shell.run(*commands)

    def install(self, changes: Sequence[Selection], stage: Stage) -> None:
        commands = [join(("require_unchanged", path_of(change.file), change.theirs.sha256)) for change in changes]
        written = [path_of(change.file) for change in changes if change.action is Action.WRITE]
        deleted = [path_of(change.file) for change in changes if change.action is Action.DELETE]
        commands += (join(("back_up", path, self._stamp)) for path in written)
        commands += (join(("replace", path, stage.new_text_of(path))) for path in written)
        commands += (join(("mv", "-f", "--", path, _hidden(path, self._stamp))) for path in deleted)
        self._shell.run(*commands, join(("sync", "--", *{os.path.dirname(path) for path in (*written, *deleted)})))

    def restore(self, changes: Sequence[Selection], stage: Stage) -> None:
        """Undo as much of ``install`` as has been done."""
        commands = []
        for change in changes:
            path = path_of(change.file)
            backup = quote(_hidden(path, self._stamp))
            is_installed = f"[ ! -e {quote(stage.new_text_of(path))} ]"
            if change.action is Action.DELETE:
                commands.append(f"if [ -e {backup} ]; then mv -f -- {backup} {quote(path)}; fi")
            elif change.theirs.sha256:
                commands.append(f"if {is_installed}; then {join(('restore', path, self._stamp))}; fi")
            else:
                commands.append(f"if {is_installed}; then rm -f -- {quote(path)}; fi")
        self._shell.run(*commands)

    def protect_backups(self, changes: Sequence[Selection]) -> None:
        """An old text may have the same secrets as the new one. This must wait until ``restore`` is no longer needed."""
        for file, theirs, action, _ in changes:
            if action is Action.WRITE and theirs.sha256 and is_more_readable(theirs, file):
                self._shell.run(join(("protect_backup", path_of(file), self._stamp)))

    def write_record(self, record: Record) -> None:
        temporary = f"{self._record_path}.new"
        content = base64.b64encode(msgspec.json.encode(record)).decode()
        self._shell.run(join(("write", temporary, content)), join(("mv", "-f", "--", temporary, self._record_path)))


def _stage_commands(change: Selection, stage: Stage) -> list[str]:
    """A copy gets the permissions of its original. If every user may read that, a replaced file keeps its own instead."""
    path = path_of(change.file)
    if change.action is Action.DELETE:
        return [f": >{quote(stage.deletion_of(path))}"]
    staged = stage.new_text_of(path)
    write = join(("write", staged, base64.b64encode(_read_original(change.file)).decode()))
    original = permissions_of(path)
    is_protected_by_directory = original.is_public and is_in_private_directory(path)
    checks = [join(("require_private_directory", path))] if is_protected_by_directory else []
    if change.theirs.sha256 and original.is_public:
        return [*checks, write, join(("cp", "--attributes-only", "--preserve=mode,ownership", "--", path, staged))]
    create, *set_permissions = _create(staged, original)
    return [*checks, create, write, *set_permissions]


def _create(path: str, permissions: Permissions) -> list[str]:
    """Return the command that creates an empty file or directory, followed by those that give it its owner and mode."""
    directory, name = os.path.split(path)
    if permissions.acl:
        create = join(("extract", directory, base64.b64encode(permissions.as_archive(name)).decode()))
    else:
        create = join(("mkdir" if permissions.is_directory else "touch", "--", path))
    return [create, join(("chown", "--", permissions.owner, path)), join(("chmod", "--", f"{permissions.mode:o}", path))]


def _read_original(file: SharedFile) -> bytes:
    with open_regular(path_of(file)) as opened:
        content = opened.read(MAX_CONFIGURATION)
    if _digest(content) != file.new:
        raise ShellError(f"{file.path} has changed during the command")
    return content


def is_more_readable(theirs: PeerFile, file: SharedFile) -> bool:
    """Whether the file of a peer may have readers that the original lacks."""
    original = permissions_of(path_of(file))
    has_more_bits = bool(theirs.mode & ~original.mode & (stat.S_IRGRP | stat.S_IROTH))
    return not original.is_public and (has_more_bits or theirs.owner != original.owner)


def path_of(file: SharedFile) -> str:
    return os.fsdecode(encode_lossless(file.path))


def _hidden(path: str, suffix: str) -> str:
    directory, name = os.path.split(path)
    return os.path.join(directory, f".{name}.{suffix}")


def _digest(content: bytes) -> str:
    """Return the digest of the text that a daemon would read from a file with this content; empty if it has none."""
    try:
        decoded = decode_text_file(content)
    except InvalidText:
        return ""
    return text_digest(f"{BOM}{decoded.text}" if decoded.has_bom else decoded.text)
