"""Find the `Waker` of an agent program."""

from __future__ import annotations

from peer.agents.base.waker import HookPayload, Waker
from peer.catalog import get_program, list_programs


def create_waker(name: str, folder: str) -> Waker | None:
    """Return the waker of the named program for the peer in `folder`, or None if it has none."""
    program = get_program(name)
    return program.load(program.waker)(folder) if program.waker else None


def select_hook_waker(event: str, payload: HookPayload, folder: str) -> Waker:
    """Return the waker of the program that made a hook call to the peer in `folder`."""
    wakers = (create_waker(program.name, folder) for program in reversed(list_programs()))
    return next(waker for waker in wakers if waker and waker.owns_hook(event, payload))
