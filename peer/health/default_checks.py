"""What every peer looks for in itself: named here, loaded when a tick looks."""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from typing import TYPE_CHECKING

from peer.core.context import Context

if TYPE_CHECKING:
    from protocol.trouble import Trouble

CHECKS = ("command", "disk", "ticks")  # see `peer.health.checks`


def look_after(peer: Context) -> None:
    """From now on its ticks look for troubles of its own."""
    peer.checks = {name: partial(_look, peer, name) for name in CHECKS} | dict(peer.checks)


def _look(peer: Context, name: str) -> Iterable[Trouble]:
    """Make one of the checks; most commands make none, and need not load them."""
    from peer.health.checks import builtin_checks

    return builtin_checks(peer)[name]()
