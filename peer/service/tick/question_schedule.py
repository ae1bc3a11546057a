"""Decide whether a tick has to follow up on questions, without loading any of them.

A follow-up reads the thread of each question to follow. It is repeated only when one of its inputs
has changed or a deadline has passed, so an idle tick costs the same however many there are. This
also holds for the questions that are assigned later, for new goals and for the lead's notes.
"""

from __future__ import annotations

import json
from hashlib import sha256

from peer.home.agent_facts import is_agent_home
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys, statistics
from peer.trust.governance.authorization import get_authorization
from soma_protocol import HOUR_MS, limits

_LEAD_FIELD = '"lead":true'  # In canonical JSON, which an idle tick need not parse.
_PAUSED_FIELD = '"state":"paused"'
_AWAITED_TASK_SQL = (
    "SELECT 1 FROM turn_cause WHERE state NOT IN ('handled', 'dropped') AND +kind = 'task'"
    " AND state = 'awaited'"
)
_INTERVAL_STEP_MS = 10 * 60_000  # Smaller changes of a peer's schedule hardly move its deadlines.


def is_follow_up_due(peer: LocalPeer) -> bool:
    """Return whether there is a recent question for which a step may have become possible."""
    first_day = peer.home.state.age_days - limits.question_open_days
    if peer.identity.partner or not statistics.has_question_since(peer.home.db, first_day):
        return False
    inputs, at_ms, wait_ms = (peer.home.state.get(state_keys.QUESTION_FOLLOW_UP) or "- 0 0").split()
    is_waiting = 0 <= peer.clock.wall_ms() - int(at_ms) < int(wait_ms)
    return not is_waiting or inputs != summarize_inputs(peer)


def get_follow_up_ms(peer: LocalPeer) -> int:
    """Return the wall-clock time of the next deadline of a question. A past time means none."""
    _, at_ms, wait_ms = (peer.home.state.get(state_keys.QUESTION_FOLLOW_UP) or "- 0 0").split()
    return int(at_ms) + int(wait_ms)


def get_deadline_ms(peer: LocalPeer) -> int:
    """Return the wall-clock time at which a followed question is worth a tick of its own, or 0."""
    state = peer.home.state
    if not state.has(state_keys.FOLLOWED_QUESTIONS):
        return 0
    _, at_ms, wait_ms = (state.get(state_keys.QUESTION_FOLLOW_UP) or "- 0 0").split()
    # A failed follow-up has no wait, and would otherwise cause one tick after another.
    return int(at_ms) + int(wait_ms) if int(wait_ms) else 0


def summarize_inputs(peer: LocalPeer) -> str:
    """Return a hash of everything but the time on which the next steps depend."""
    db = peer.home.db
    if not peer.home.state.has(state_keys.FOLLOWED_QUESTIONS):
        return f"{statistics.get_last_item_row_id(db)}/{peer.home.nodes.get_newest_row_id()}"
    inputs = (
        statistics.get_last_item_row_id(db),
        statistics.summarize_knowledge(db),
        sorted(
            (
                name,
                neighbour.state,
                bool(neighbour.agent),
                _PAUSED_FIELD in neighbour.agent,  # A question may have passed it over.
                neighbour.next_tick_ms // _INTERVAL_STEP_MS,
            )
            for name, neighbour in peer.home.neighbours.all().items()
        ),
        # A turn can end without an answer, and a paused agent passes its questions on.
        is_agent_home(peer.home) and _get_last_turn(peer),
        peer.home.state.get(state_keys.AGENT_PAUSED_AT),
        peer.home.state.get(state_keys.AGENT_RETRY_AT),
    )
    return sha256(repr(inputs).encode()).hexdigest()[:32]


def _get_last_turn(peer: LocalPeer) -> object:
    from peer.agents.turns.store import TurnStore  # Only an agent's tick needs it.

    return peer.home[TurnStore].get_last_turn()


def record_follow_up(peer: LocalPeer, inputs: str, wait_ms: int) -> None:
    """Record a complete follow-up. Must be called inside a transaction.

    Args:
        peer: The local peer.
        inputs: The result of `summarize_inputs` from before the follow-up.
        wait_ms: The time after which another one is due even if nothing has changed.
    """
    peer.home.state.put(state_keys.QUESTION_FOLLOW_UP, f"{inputs} {peer.clock.wall_ms()} {wait_ms}")


def update_assignments(peer: LocalPeer) -> None:
    """Give the lead its goals and notes, and take every step that has become possible."""
    home, is_agent = peer.home, is_agent_home(peer.home)
    if not is_agent and home.state.get(state_keys.GOAL_DOCUMENTS) != _hash_goal_inputs(peer):
        from peer.agents.oversight.goals import assign_new_goals

        with home.transaction():
            assign_new_goals(peer)
            home.state.put(state_keys.GOAL_DOCUMENTS, _hash_goal_inputs(peer))
    if not is_agent:
        _update_lead_note(peer)
    is_watched = bool(home.state.list_suffixes(state_keys.WATCHER))
    is_watched = is_watched or (is_agent and bool(home.db.read_one(_AWAITED_TASK_SQL)))
    if not (is_watched or statistics.has_unsettled_assignment(home.db)):
        return
    if home.state.get(state_keys.ASSIGNMENT_INPUTS) != _hash_inputs(peer):
        from peer.agents.requests.signals import follow_assignments

        with home.transaction():
            follow_assignments(peer)
            home.state.put(state_keys.ASSIGNMENT_INPUTS, _hash_inputs(peer))


def _update_lead_note(peer: LocalPeer) -> None:
    """If this machine has a lead and its team's state has changed, send any note that is due."""
    if not any(get_authorization(peer).get_host(name) == peer.name for name in _list_leads(peer)):
        return
    home = peer.home
    deaths = sorted(home.problems.get_subjects("dead_peer"))
    statuses = [json.loads(row.agent) for row in home.neighbours.all().values() if row.agent]
    has_signs = deaths or any(map(_shows_trouble, statuses))
    has_signs = has_signs or statistics.has_unsettled_assignment(home.db)
    inputs = _hash(deaths, _hash_inputs(peer)) if has_signs else "-"
    if not has_signs and any(status.get("open_requests") for status in statuses):
        inputs = str(peer.clock.wall_ms() // HOUR_MS)  # One of them may become overdue.
    stored, due_ms = (home.state.get(state_keys.LEAD_NOTE_INPUTS) or "- 0").split()
    if stored != inputs or 0 < int(due_ms) <= peer.clock.wall_ms():
        from peer.agents.oversight.notes import send_note

        next_ms = send_note(peer)
        with home.transaction(durable=False):
            home.state.put(state_keys.LEAD_NOTE_INPUTS, f"{inputs} {next_ms}")


def _shows_trouble(status: dict[str, object]) -> bool:
    return any(map(status.get, ("reason", "failed_requests", "stalled_routines")))


def _hash_documents(peer: LocalPeer) -> str:
    return _hash(sorted(peer.home.documents.get_digests()))


def _list_leads(peer: LocalPeer) -> list[str]:
    """Return the sorted names of all members whose heartbeats have `lead`."""
    rows = peer.home.neighbours.all().items()
    return sorted(name for name, row in rows if _LEAD_FIELD in row.agent)


def _hash_goal_inputs(peer: LocalPeer) -> str:
    return _hash(_hash_documents(peer), _list_leads(peer))


def _hash_inputs(peer: LocalPeer) -> str:
    """Return a hash of everything on which the next steps depend. The hour covers rare changes."""
    neighbours = peer.home.neighbours.all().items()
    return _hash(
        _hash_documents(peer),
        statistics.get_last_item_row_id(peer.home.db),
        statistics.summarize_requests(peer.home.db),
        sorted((name, row.state, row.lifecycle, row.epoch, row.agent) for name, row in neighbours),
        peer.clock.wall_ms() // HOUR_MS,
    )


def _hash(*values: object) -> str:
    return sha256(repr(values).encode()).hexdigest()[:32]
