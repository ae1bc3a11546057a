"""Keep a repeated turn from performing an action again (CAUSE-7).

An action calls `replay_action` first. If that finds no entry, the action is performed, and
`record_action` runs in the transaction that makes it take effect. Each turn replays an entry at
most once, so two identical actions of one turn are two actions.

A turn replays the entries of failed turns. A continuation also replays those of the turns that it
continues. An action with an outcome is replayed only while that is still to come: to ask a question
again after its answer is a new action.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from hashlib import sha256

from peer.agents.journal.store import JournalEntry, JournalStore
from peer.agents.turns.store import TurnRecord, TurnStore
from peer.home.agent_facts import is_agent_home
from peer.home.caller import get_agent_name, get_turn_path
from peer.home.local_peer import LocalPeer
from soma_protocol import canonical
from soma_protocol.errors import UsageError


def find_calling_turn(peer: LocalPeer) -> TurnRecord | None:
    """Return the running turn if the caller belongs to it, or None if the caller is no turn.

    Raises:
        UsageError: The caller was left behind by a turn that has ended.
    """
    if not (get_agent_name(peer.caller) and is_agent_home(peer.home)):
        return None
    turn = peer.home[TurnStore].get_running_turn()
    own_id = os.path.basename(os.path.dirname(get_turn_path()))
    if own_id.isdecimal() and (turn is None or turn.id != int(own_id)):
        raise UsageError("the turn has ended, so nothing more can be done in it")
    return turn


def replay_action(
    peer: LocalPeer,
    turn: TurnRecord,
    kind: str,
    arguments: object,
    is_same: Callable[[JournalEntry], bool] = lambda entry: True,
) -> JournalEntry | None:
    """Return the entry of an identical action of an earlier turn, or None if the action is new.

    Args:
        peer: The agent.
        turn: Its running turn.
        kind: The kind of entry.
        arguments: Everything that distinguishes the action, as a value that JSON can represent.
        is_same: A further test of an entry with those arguments.
    """
    if turn.id == turn.journal_id:
        return None
    digest = hash_arguments(kind, arguments)
    with peer.home.db.atomic():
        for entry in peer.home[JournalStore].list_entries(turn.journal_id):
            if entry.digest == digest and _may_replay(peer, turn, entry) and is_same(entry):
                peer.home[JournalStore].mark_replayed(entry.id, turn.id)
                return entry
    return None


def _may_replay(peer: LocalPeer, turn: TurnRecord, entry: JournalEntry) -> bool:
    store = peer.home[TurnStore]
    previous = store.find_turn(entry.last_turn_id)
    has_succeeded = previous is not None and previous.outcome == "done"
    if entry.last_turn_id == turn.id or (has_succeeded and not turn.is_continuation):
        return False
    subjects = (entry.result or "").split()
    return not store.has_awaited(subjects) or store.is_outstanding(subjects, turn.id)


def record_action(
    peer: LocalPeer, turn: TurnRecord, kind: str, arguments: object, *, result: str, text: str = ""
) -> None:
    """Add an action to a turn's journal. Requires the transaction in which it takes effect.

    Args:
        peer: The agent.
        turn: Its running turn.
        kind: The kind of entry.
        arguments: The same value as for `replay_action`.
        result: The result that a replay returns.
        text: One line for the log and for later attempts, without secrets.

    Raises:
        UsageError: The turn has ended in the meantime, so the action must not take effect.
    """
    running = peer.home[TurnStore].get_running_turn()
    if running is None or running.id != turn.id or peer.home[TurnStore].is_cancelled(turn.id):
        raise UsageError("the turn has ended, so nothing more can be done in it")
    digest = hash_arguments(kind, arguments)
    peer.home[JournalStore].add_entry(turn.id, kind, digest=digest, text=text, result=result)


def hash_arguments(kind: str, arguments: object) -> str:
    """Return the digest by which identical actions are recognised."""
    return sha256(canonical.encode([kind, arguments])).hexdigest()[:32]
