"""The switch that lets a peer answer questions, pursue goals and vote without its user.

It is kept in the home's database and not in the settings. Running processes therefore see a change
at once, and neither an environment variable nor `peer config set` can turn it on.
`peer.autonomy.switch` changes it.
"""

from __future__ import annotations

from peer.core.local_peer import LocalPeer
from peer.storage import state_keys

DEFAULT_BUDGET_MICRO_USD = 5_000_000


def is_autonomous(peer: LocalPeer) -> bool:
    """Return whether the user has turned autonomy on."""
    return bool(get_enabled_at_ms(peer))


def get_enabled_at_ms(peer: LocalPeer) -> int:
    """Return the Unix time of the latest `peer autonomy on` in milliseconds, or 0 if it is off."""
    return peer.home.state.get(state_keys.AUTONOMY_ENABLED_AT)


def get_daily_budget(peer: LocalPeer) -> int:
    """Return how much autonomous work may cost in any 24 hours, in millionths of a dollar."""
    return peer.home.state.get(state_keys.AUTONOMY_BUDGET) or DEFAULT_BUDGET_MICRO_USD


def get_autonomy_repository(peer: LocalPeer) -> str:
    """Return the path of the repository in which autonomous tasks may change code, or ""."""
    return peer.home.state.get(state_keys.AUTONOMY_REPOSITORY) or ""
