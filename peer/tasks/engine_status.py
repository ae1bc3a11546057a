"""Which agents could do tasks here, as far as can be told without running one."""

from __future__ import annotations

import os
import sys
from shlex import quote, split
from typing import Final

from peer.core.context import Context
from peer.core.programs import find_program
from peer.tasks.launcher import get_search_path
from soma_protocol import DAY_MS

COOLDOWN_KEY_PREFIX: Final = (
    "rest:"  # before the name of an engine, in the home's state and its concerns
)


def get_cooldown(peer: Context, engine: str) -> tuple[int, str] | None:
    """Until when an engine rests, and why; None: it does not."""
    said = peer.home.state.get_text(f"{COOLDOWN_KEY_PREFIX}{engine}")
    until, _, why = (said or "0").partition(" ")
    return (int(until), why) if int(until) > peer.clock.wall_ms() else None


def clear_cooldown(peer: Context, engine: str) -> None:
    """Whatever kept an engine from its work is over, or a person says so."""
    if peer.home.state.get_text(f"{COOLDOWN_KEY_PREFIX}{engine}") is not None:
        with peer.home.transaction():
            peer.home.state.delete(f"{COOLDOWN_KEY_PREFIX}{engine}")
            peer.home.notices.resolve(f"{COOLDOWN_KEY_PREFIX}{engine}", peer.clock.wall_ms())


def clear_expired_cooldowns(peer: Context) -> None:
    """Nobody is told for ever of an engine that no task has asked for since its rest ended."""
    for engine in [*peer.home.state.list_suffixes(COOLDOWN_KEY_PREFIX)]:
        until = int(
            (peer.home.state.get_text(f"{COOLDOWN_KEY_PREFIX}{engine}") or "0").partition(" ")[0]
        )
        if until + DAY_MS < peer.clock.wall_ms():
            clear_cooldown(peer, engine)


def has_available_engine(peer: Context) -> bool:
    """Return whether any engine is installed and not waiting for a limit or a login."""
    work = peer.settings.work
    own = peer.settings.engines
    path = get_search_path(peer)
    named = {one.partition(":")[0] for one in f"{work.light} {work.normal} {work.hard}".split()}
    if peer.settings.api.paid == "yes":
        own = {"api": quote(sys.executable), **own}  # our own loop
    return any(
        get_cooldown(peer, name) is None
        and find_program(os.path.expanduser(split(own.get(name, name))[0]), path)
        for name in named
    )
