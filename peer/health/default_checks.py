"""What every peer looks for in itself: named here, loaded when a tick looks."""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from typing import TYPE_CHECKING

from peer.core.context import Context

if TYPE_CHECKING:
    from soma_protocol.health_issues import HealthIssue

BUILTIN_CHECK_NAMES = ("command", "disk", "ticks")  # see `peer.health.self_checks`


def enable_builtin_checks(peer: Context) -> None:
    """From now on its ticks look for troubles of its own."""
    peer.checks = {
        name: partial(_run_builtin_check, peer, name) for name in BUILTIN_CHECK_NAMES
    } | dict(peer.checks)


def _run_builtin_check(peer: Context, name: str) -> Iterable[HealthIssue]:
    """Make one of the checks; most commands make none, and need not load them."""
    from peer.health.self_checks import builtin_checks

    return builtin_checks(peer)[name]()
