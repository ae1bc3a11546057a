"""Admit the questions of linked clusters, and reply to each of them once (CAUSE-140).

An admitted question gets at most one *restricted turn*, which is a function from text to text:
`peer.agents.briefing.restricted` builds its input, and its final text is the answer. It is never
repeated, and comes after the agent's own work.
"""

from __future__ import annotations

from peer.agents.definition.config import load_agent_config
from peer.agents.turns.limits import find_obstacle, has_spare_budget
from peer.agents.turns.states import activate_cause, apply_event
from peer.agents.turns.store import LINKED, Cause, TurnStore
from peer.agents.turns.succession import queue_reply
from peer.bus.mail.exports import list_linked_clusters
from peer.bus.mail.sender import find_message
from peer.home.agent_facts import is_agent_home
from peer.home.local_peer import LocalPeer
from peer.home.storage.mail.messages import StoredMessage
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.charter_rules import evaluate_policy
from peer.trust.policy import Action, find_allowed_ids
from soma_protocol import DAY_MS, HOUR_MS, limits
from soma_protocol.messages import Answer, Note, Question
from soma_protocol.relay import cluster_of

MAX_WAIT_MS = 2 * HOUR_MS  # For the agent's own work to end.
WITHDRAWN = "it may no longer answer this question"
_SCANNED_QUESTIONS = 500


def accept_linked_question(peer: LocalPeer, question_id: str) -> bool:
    """Give a linked cluster's direct question one restricted turn, if the owner allows that.

    Returns:
        Whether it is accepted, now or by an earlier call. Its author then gets one automatic
        reply: an answer, or a note that there is none. Otherwise nothing is stored or sent.
    """
    if not is_agent_home(peer.home):
        return False
    store = peer.home[TurnStore]
    with peer.home.db.atomic():
        if store.find_cause(LINKED, question_id):
            return True
        question = find_answerable_question(peer, question_id)
        if question is None or not _is_available(peer):
            return False
        cluster = cluster_of(question.author)
        if not _has_place(peer, cluster):
            return False
        now_ms = peer.clock.wall_ms()
        activate_cause(
            peer, Cause(LINKED, question_id, "pending", now_ms, cluster, is_isolated=True)
        )
        peer.home.messages.mark_read([question.row_id], now_ms)
    return True


def find_answerable_question(peer: LocalPeer, question_id: str) -> StoredMessage | None:
    """Return a question if the owner, the policy and the charter now permit an answer to it."""
    question = find_message(peer, question_id)
    if question is None or (question.kind, question.audience) != (Question.kind, peer.address):
        return None
    is_permitted = (
        is_agent_home(peer.home)
        and load_agent_config(peer.home).answers_linked
        and get_authorization(peer).may_act
        and find_allowed_ids(peer, Action.WAKE_RESTRICTED, [question])
        and evaluate_policy(peer, Answer.kind, question.author).verdict == "allowed"
    )
    return question if is_permitted else None


def _is_available(peer: LocalPeer) -> bool:
    """Return whether the limits leave room for a restricted turn to begin."""
    has_turns = len(_list_served_clusters(peer)) < load_agent_config(peer.home).answer_linked
    return has_turns and not find_obstacle(peer) and has_spare_budget(peer)


def _list_served_clusters(peer: LocalPeer) -> list[str]:
    return peer.home[TurnStore].list_served_clusters(peer.clock.wall_ms() - DAY_MS)


def _has_place(peer: LocalPeer, cluster: str) -> bool:
    """Return whether a turn is left for a cluster, which gets half if others may want some."""
    limit = load_agent_config(peer.home).answer_linked
    taken = _list_served_clusters(peer)
    taken += [cause.text for cause in _list_pending(peer) if cause.turn_id is None]
    if len(taken) >= limit:
        return False
    if 2 * taken.count(cluster) < limit:
        return True
    first_day = peer.home.state.age_days - limits.question_open_days
    questions = peer.home.nodes.list_questions(first_day, _SCANNED_QUESTIONS, None)
    askers = {cluster_of(node.author) for node in questions}
    return len(list_linked_clusters(peer)) <= 1 and askers <= {cluster, peer.identity.cluster}


def _list_pending(peer: LocalPeer) -> list[Cause]:
    return [cause for cause in peer.home[TurnStore].list_causes("pending") if cause.kind == LINKED]


def decline_stale_questions(peer: LocalPeer) -> None:
    """Decline the accepted questions that can no longer get a turn. Requires a transaction."""
    running = peer.home[TurnStore].get_running_turn()
    for cause in _list_pending(peer):
        if running is not None and cause.turn_id == running.id:
            continue
        if (
            cause.turn_id is not None  # Its turn was lost with the agent's previous machine.
            or peer.clock.wall_ms() - cause.added_at > MAX_WAIT_MS
            or find_answerable_question(peer, cause.subject) is None
            or not _is_available(peer)
        ):
            settle_question(peer, cause, "")


def settle_question(peer: LocalPeer, cause: Cause, answer: str) -> str:
    """Finish a question's cause, and queue its reply. Requires a transaction.

    Args:
        peer: The agent.
        cause: The cause.
        answer: The screened answer, or "" to decline. The asker learns no reason.

    Returns:
        The reply's id, or "" if the asker is muted or the charter forbids it.
    """
    if cause.state == "pending":  # The owner may have cancelled it.
        apply_event(peer, cause, "succeed")
    question = find_message(peer, cause.subject)
    if question is None or not find_allowed_ids(peer, Action.WAKE_RESTRICTED, [question]):
        return ""
    body = Answer(text=answer) if answer else Note(text=f"{peer.name} has no answer to this.")
    if evaluate_policy(peer, body.kind, question.author).verdict != "allowed":
        return ""
    return queue_reply(peer, question, body, priority=2)  # An inbox shows 1 as urgent.
