"""Files of prefixes that are denied or always allowed: the supervisor, who can read them, gives the balancer their lines."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from relevo.daemon.balancer.messages import PlaneAnswer, ReadAccess
from relevo.errors import ControlError
from relevo.machines.said import Say, hold_if
from relevo.model import GlobalDefs
from relevo.model.access import Access, AccessPart
from relevo.model.problems import Kind

Call = Callable[[ReadAccess], Awaitable[PlaneAnswer]]


async def pass_on(settings: GlobalDefs, call: Call, say: Say) -> None:
    """Have the balancer read each file anew, and forget what it has of a former one. What goes wrong is a condition."""
    # Exceptions first: whoever a new list denies loses his connections at once.
    for access, path in ((Access.ALLOW, settings.allow_file), (Access.DENY, settings.deny_file)):
        failure = mistakes = ""
        try:
            mistakes = await _pass_file(access, path, call)
        except OSError as error:
            failure = f"{path} cannot be read: {error.strerror or error}: what it had before counts"
        except ControlError as error:
            failure = f"the prefixes of {path or 'a former file'} are not in the data plane: {error}"
        say(hold_if(Kind.NOT_IN_FORCE, f"{access}_file", failure))
        say(hold_if(Kind.LIST_FAULTY, f"{access}_file", mistakes and f"{path}: {mistakes}"))


async def _pass_file(access: Access, path: str, call: Call) -> str:
    """Return what is wrong with its lines."""
    if not path:
        return (await call(ReadAccess(AccessPart(access=access, file="")))).mistakes
    from relevo.host.files.prefix_lists import parts_of  # few daemons have a list

    parts = parts_of(path)
    first, lines = True, next(parts, b"")  # an empty file has a message too: what was listed before goes
    while True:
        following = next(parts, b"")
        answer = await call(ReadAccess(AccessPart(access=access, file=path, lines=lines, first=first, last=not following)))
        if not following:
            return answer.mistakes
        first, lines = False, following
