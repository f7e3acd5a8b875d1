"""``relevo top``: the servers of a running daemon, live in the terminal.

Threads ask the daemon, and put its snapshots and its answers to orders into a queue. The main thread reads keys, and draws what
the ``Screen`` makes of them.
"""

from __future__ import annotations

import curses
import os
import queue
import sys
import threading
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

import click

from relevo.api import schema
from relevo.api.client import ask
from relevo.cli.options import run_dir_option
from relevo.cli.top.cells import Piece, Style
from relevo.cli.top.screen import Screen
from relevo.errors import ControlError, HostError
from relevo.host.files.run_dir import directory_of_daemon
from relevo.observe.snapshot import Snapshot

KEYS: Final = {
    curses.KEY_UP: "up",
    curses.KEY_DOWN: "down",
    curses.KEY_PPAGE: "page up",
    curses.KEY_NPAGE: "page down",
    curses.KEY_HOME: "home",
    curses.KEY_END: "end",
    curses.KEY_ENTER: "enter",
    curses.KEY_BACKSPACE: "backspace",
    # What terminals send for the same keys where terminfo does not know it.
    "\n": "enter",
    "\r": "enter",
    "\x1b": "escape",
    "\x7f": "backspace",
    "\b": "backspace",
}
COLOURS: Final = {
    Style.GOOD: curses.COLOR_GREEN,
    Style.CALM: curses.COLOR_CYAN,
    Style.WARN: curses.COLOR_YELLOW,
    Style.BAD: curses.COLOR_RED,
}
LOOK_MS: Final = 100
"""Milliseconds after which the display looks for news while no key is pressed."""
ESCAPE_MS: Final = 25
"""Milliseconds after which an escape is the key, and not the beginning of another key's code. Curses would wait for a second."""
News = queue.SimpleQueue[Snapshot | ControlError | Piece]
"""A snapshot, why there is none, or what became of an order."""


@click.command()
@click.option(
    "-d", "--delay", default=1.0, show_default=True, type=click.FloatRange(0.1, 3600), help="Seconds between two looks."
)
@run_dir_option
def top(delay: float, run_dir: str | None) -> None:
    """Show the servers with their connections and rates, live: sort, search, ask why, and drain. ``?`` lists the keys."""
    if not (sys.stdin.isatty() and sys.stdout.isatty()):
        raise click.UsageError("relevo top needs a terminal; relevo status -j is for programs")
    if not _can_move_cursor():
        raise HostError(f"relevo top cannot draw with TERM={os.environ.get('TERM', '')}", hint="try TERM=xterm relevo top")
    news: News = queue.SimpleQueue()
    directory = directory_of_daemon(run_dir)  # here, where an error becomes a message; in the thread it would be a traceback
    threading.Thread(target=_poll, args=(directory, delay, news), daemon=True).start()
    with suppress(KeyboardInterrupt):  # as good a way to leave as q
        curses.wrapper(_run, directory, news)


def _can_move_cursor() -> bool:
    """Whether terminfo knows the terminal, and a way to place its cursor. ssh passes on names that a server may not have."""
    try:
        curses.setupterm()
    except curses.error:
        return False
    return curses.tigetstr("cup") is not None


def _poll(run_dir: Path, delay: float, news: News) -> None:
    """Ask the daemon again and again, in a thread: it may take long to answer, and keys must not wait."""
    while True:
        try:
            news.put(ask(run_dir, schema.Status()))
        except ControlError as error:
            news.put(error)
        time.sleep(delay)


def _send(run_dir: Path, request: schema.Server, news: News) -> None:
    """Give an order, in a thread as ``_poll`` does, and report what became of it."""
    try:
        answer = ask(run_dir, request)
    except ControlError as error:
        news.put((str(error), Style.BAD))
        return
    in_force = "; ".join(f"{order.server}: {order}" for order in answer.servers)
    if answer.not_kept:
        news.put((f"{in_force}, but a restart would undo it: {answer.not_kept}", Style.WARN))
    else:
        news.put((in_force, Style.GOOD))


def _run(window: curses.window, run_dir: Path, news: News) -> None:
    attributes = _attributes()
    with suppress(curses.error):  # a vt100, as on a serial console, cannot hide its cursor
        curses.curs_set(0)
    curses.set_escdelay(ESCAPE_MS)
    window.timeout(LOOK_MS)
    screen = Screen()
    while not screen.is_closed:
        while not news.empty():
            answer = news.get()
            if isinstance(answer, Snapshot):
                screen.show(answer)
            elif isinstance(answer, ControlError):
                screen.lose(str(answer), time.time())
            else:
                screen.notice = answer
        _draw(window, screen, attributes)
        try:
            key = window.get_wch()
        except curses.error:  # none was pressed
            continue
        screen.press(KEYS.get(key, key if isinstance(key, str) else ""))
        while screen.orders:  # no daemon thread: an order is sent also if the next key leaves
            threading.Thread(target=_send, args=(run_dir, screen.orders.pop(0), news)).start()


def _attributes() -> dict[Style, int]:
    """Return how each style looks on this terminal."""
    attributes = {Style.HEAD: curses.A_BOLD, Style.CURSOR: curses.A_REVERSE, Style.QUIET: curses.A_DIM}
    if curses.has_colors() and not os.environ.get("NO_COLOR"):
        curses.use_default_colors()
        for number, (style, colour) in enumerate(COLOURS.items(), 1):  # pair 0 is the terminal's own, and cannot be changed
            curses.init_pair(number, colour, -1)  # on the terminal's own background
            attributes[style] = curses.color_pair(number)
    return attributes


def _draw(window: curses.window, screen: Screen, attributes: dict[Style, int]) -> None:
    height, width = window.getmaxyx()
    window.erase()
    # Curses reports an error after a character in the last cell of the window, so the last column stays empty.
    for row, line in enumerate(screen.lines(width - 1, height, time.time())):
        window.move(row, 0)
        for text, style in line:
            window.addstr(text, attributes.get(style, curses.A_NORMAL))
    window.refresh()
