"""Which agents could do tasks here, as far as can be told without running one."""

from __future__ import annotations

import os
import sys
from shlex import quote, split
from typing import Final

from peer.core.context import Context
from peer.core.programs import find_program
from peer.tasks.starting import path_of
from protocol import DAY_MS

REST: Final = "rest:"  # before the name of an engine, in the home's state and its concerns


def resting(peer: Context, engine: str) -> tuple[int, str] | None:
    """Until when an engine rests, and why; None: it does not."""
    said = peer.home.state.text(f"{REST}{engine}")
    until, _, why = (said or "0").partition(" ")
    return (int(until), why) if int(until) > peer.clock.wall_ms() else None


def end_rest(peer: Context, engine: str) -> None:
    """Whatever kept an engine from its work is over, or a person says so."""
    if peer.home.state.text(f"{REST}{engine}") is not None:
        with peer.home.transaction():
            peer.home.state.forget(f"{REST}{engine}")
            peer.home.concerns.resolve(f"{REST}{engine}", peer.clock.wall_ms())


def end_old_rests(peer: Context) -> None:
    """Nobody is told for ever of an engine that no task has asked for since its rest ended."""
    for engine in [*peer.home.state.flags(REST)]:
        until = int((peer.home.state.text(f"{REST}{engine}") or "0").partition(" ")[0])
        if until + DAY_MS < peer.clock.wall_ms():
            end_rest(peer, engine)


def is_one_free(peer: Context) -> bool:
    """Return whether any engine is installed and not waiting for a limit or a login."""
    work, own, path = peer.settings.work, peer.settings.engines, path_of(peer)
    named = {one.partition(":")[0] for one in f"{work.light} {work.normal} {work.hard}".split()}
    if peer.settings.api.paid == "yes":
        own = {"api": quote(sys.executable), **own}  # our own loop
    return any(
        resting(peer, name) is None
        and find_program(os.path.expanduser(split(own.get(name, name))[0]), path)
        for name in named
    )
