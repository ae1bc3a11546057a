"""Treat the work that an agent has inherited from an earlier key of its name.

A request that a copy shows as unfinished may have its answer, so it waits until its sender has said
which messages are handled (HOSTED-10). `peer.agents.connections.doubt` holds the calls for it.

All functions that write require a transaction.
"""

from __future__ import annotations

from peer.agents.turns.rivals import compute_digest, list_rivals, load_rivalry
from peer.agents.turns.states import UNFINISHED_INPUT_STATES, apply_event
from peer.agents.turns.store import Cause, TurnStore
from peer.bus.mail.sender import find_message, load_readable_head
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.storage.mail.messages import StoredMessage
from peer.trust.governance.escalations import compose_automatic
from peer.trust.policy import is_from_owner
from soma_protocol.messages import ActionList, Body, Handled, Handover, Item, Note, build_item
from soma_protocol.records import replace

NEXT_RUN = "*"  # In a routine's `doubted_run`, until a run makes a changing call.
_FIRST_CHECK_MS = 10 * 60_000  # A watched folder's earlier files are found within this time.


def may_be_begun(agent: LocalPeer, journal_id: int) -> bool:
    """Return whether a journal's work may have been done, with the record of it lost (CALL-7)."""
    store = agent.home[TurnStore]
    inputs = store.list_inputs(journal_id)
    # A reply may do the work of an input that seems unfinished only because its end is lost.
    request_ids = {cause.request_id for cause in inputs}
    unfinished = store.list_causes(*UNFINISHED_INPUT_STATES)
    return bool(list_rivals(agent.home)) or any(
        _is_marked(agent, cause) or may_be_served(agent, cause)
        for cause in {*inputs, *(each for each in unfinished if each.request_id in request_ids)}
    )


def may_be_served(agent: LocalPeer, cause: Cause) -> bool:
    """Return whether another machine, or a lost database, may have had a turn for an input."""
    until_ms = agent.home.state.get(state_keys.DOUBT_UNTIL)
    return bool(until_ms) and (
        bool(list_rivals(agent.home))
        or until_ms >= find_origin_ms(agent, cause)
        # The clock of its sender or of its mail server may be ahead.
        or compute_digest(cause.kind, cause.subject) in load_rivalry(agent.home).inputs
    )


def mark_first_run(agent: LocalPeer, journal_id: int) -> None:
    """End a routine's doubt about later runs, because a journal's work has led to a changing call.

    The journal serves one of its runs, or a reminder that a run has set. A run that began before
    the loss of records does not count, because it has not looked for the work that came after it.
    """
    store = agent.home[TurnStore]
    until_ms = agent.home.state.get(state_keys.DOUBT_UNTIL)
    inputs = store.list_inputs(journal_id)
    firsts = [first for each in inputs for first in store.list_request_causes(each.request_id)[:1]]
    for cause in {*inputs, *firsts}:
        turn = store.find_turn(cause.journal_id or 0)
        if cause.routine and turn and turn.started_at >= until_ms:
            sql = "UPDATE routine SET doubted_run = ? WHERE name = ? AND doubted_run = ?"
            agent.home.db.write(sql, cause.subject, cause.routine, NEXT_RUN)


def _is_marked(agent: LocalPeer, cause: Cause) -> bool:
    """Return whether an input is a routine's run or a message that was declared doubtful."""
    if cause.routine:
        # One check of a watched folder splits the files that it finds into several runs.
        sql = (
            "SELECT 1 FROM routine WHERE name = ?1 AND (doubted_run IN (?2, ?3) OR"
            " (SELECT due_at FROM routine_run WHERE subject = ?3 AND \"trigger\" = 'watch')"
            " <= (SELECT due_at + ?4 FROM routine_run WHERE subject = doubted_run))"
        )
        values = cause.routine, NEXT_RUN, cause.subject, _FIRST_CHECK_MS
        return agent.home.db.read_one(sql, *values) is not None
    message = find_message(agent, cause.subject) if cause.kind in ("message", "alert") else None
    head = load_readable_head(message) if message else None
    return bool(head and head.is_in_doubt)


def find_origin_ms(agent: LocalPeer, cause: Cause) -> int:
    """Return the earliest time at which a machine could have known of a request."""
    if cause.routine:
        sql = 'SELECT due_at - ? * ("trigger" = ?) FROM routine_run WHERE subject = ?'
        return agent.home.db.read_int(sql, _FIRST_CHECK_MS, "watch", cause.subject)
    message = find_message(agent, cause.subject) if cause.kind in ("message", "alert") else None
    head = load_readable_head(message) if message else None
    return min(cause.added_at, head.at) if head else cause.added_at


def receive_item(agent: LocalPeer, item: Item, audience: str) -> str | None:
    """Apply an item of the kind `handled` or `handover`, or return why it is refused."""
    if audience != agent.address:
        return None
    if isinstance(item.body, Handled):
        _release_requests(agent, item.head.author, item.body)
        return None
    assert isinstance(item.body, Handover)
    if not (item.head.is_by_user and is_from_owner(agent, agent.home.messages.get(item.id))):
        return f"message {item.id[:8]} is refused: only its owner can move an agent"
    if item.body.key == agent.signer.key:
        agent.home.state.put(state_keys.HANDOVER_TO, agent.short_name(item.head.author))
        if item.body.needs_folder and agent.home.state.has(state_keys.IS_HANDED_OVER):
            agent.home.state.put(state_keys.IS_FOLDER_RELEASED, 1)
    return None


def _release_requests(agent: LocalPeer, author: str, handled: Handled) -> None:
    """End the wait of a sender's inherited requests, and drop those that are handled."""
    if not agent.home.state.has(state_keys.DOUBT_UNTIL):
        return
    for cause in agent.home[TurnStore].list_causes(*UNFINISHED_INPUT_STATES):
        is_deferred = cause.kind == "message" and cause.due_at
        message = find_message(agent, cause.subject) if is_deferred else None
        if message is None or message.author != author:
            continue
        # The notice of a failure is a reply too, but the owner may still want another attempt.
        if message.id in handled.ids and cause.state not in ("failed", "held"):
            apply_event(agent, cause, "drop")
        else:
            agent.home[TurnStore].save_cause(cause._replace(due_at=0))


def refuse_dropped_message(agent: LocalPeer, message: StoredMessage) -> None:
    """Tell a sender that its message went with an agent that the owner has removed (HOSTED-5)."""
    note = Note(text=f"{agent.name} was removed before it confirmed this. Send it again if needed.")
    queue_reply(agent, message, note)


def queue_reply(
    agent: LocalPeer,
    message: StoredMessage,
    body: Body,
    priority: int = 1,
    actions: ActionList | None = None,
) -> str:
    """Store an automatic reply to a message, which the next tick sends, and return its id."""
    head = compose_automatic(agent, body, priority, to_person=message.from_person).head
    head = replace(head, re=message.id, thread=message.thread, depth=message.depth + 1)
    item = build_item(replace(head, actions=actions), body)
    agent.home.sent.add([item], message.author, agent.clock.wall_ms())
    return item.id
