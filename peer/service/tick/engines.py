"""The tick's jobs that forget ended cooldowns, and the conversations of cancelled turns."""

from __future__ import annotations

import os

from peer.engines.file_names import CONVERSATIONS
from peer.engines.state_keys import ENGINE_COOLDOWN
from peer.service.tick.jobs import Job, Tick


def _has_cooldowns(tick: Tick) -> bool:
    return bool(tick.peer.home.state.list_suffixes(ENGINE_COOLDOWN))


def _clear_cooldowns(tick: Tick) -> None:
    from peer.engines.selection.status import clear_expired_cooldowns

    clear_expired_cooldowns(tick.peer)


def _has_conversations(tick: Tick) -> bool:
    return (
        os.path.isdir(os.path.join(tick.peer.folder, CONVERSATIONS)) if tick.peer.folder else False
    )


def _delete_conversations(tick: Tick) -> None:
    from peer.agents.runner.conversations import delete_finished_conversations

    delete_finished_conversations(tick.peer)


ENGINE_JOBS = (
    Job("cooldowns", _clear_cooldowns, _has_cooldowns),
    Job("conversations", _delete_conversations, _has_conversations, acts=False),
)
