"""The tick's job that forgets the cooldowns of engines once they have ended."""

from __future__ import annotations

from peer.extensions.engines.state_keys import ENGINE_COOLDOWN
from peer.kernel.tick.jobs import Job, Tick


def _has_cooldowns(tick: Tick) -> bool:
    return bool(tick.peer.home.state.list_suffixes(ENGINE_COOLDOWN))


def _clear_cooldowns(tick: Tick) -> None:
    from peer.extensions.engines.selection.status import clear_expired_cooldowns

    clear_expired_cooldowns(tick.peer)


RETENTION = (Job("cooldowns", _clear_cooldowns, _has_cooldowns),)
