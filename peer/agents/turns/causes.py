"""Find the causes of turns, and drop those that have become stale.

Only a trusted peer can cause a turn (CAUSE-1). Trust is checked when a cause is found, and again
before it is given to a turn. Items are scanned once, in the order in which they were stored.
"""

from __future__ import annotations

from collections.abc import Iterable

from peer.agents.turns import outcomes, succession
from peer.agents.turns.hooks import TurnHooks
from peer.agents.turns.limits import find_obstacle, import_task_usage
from peer.agents.turns.requesters import refuse_unheard_message
from peer.agents.turns.states import activate_cause, apply_event
from peer.agents.turns.store import LINKED, Cause, TurnStore
from peer.bus.health.resolution import is_all_clear, is_ended_alert
from peer.bus.mail.message import FYI_PRIORITY
from peer.bus.mail.recipients import find_person_state
from peer.bus.mail.sender import find_message, get_source, lacks_answers, load_readable_head
from peer.home.agent_facts import list_named_people
from peer.home.extension_points import list_hooks
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys, statistics
from peer.home.storage.mail.messages import StoredMessage
from peer.home.text import Row, one_line
from peer.trust.governance.authorization import get_authorization
from peer.trust.policy import OWNERS, Action, build_classifier, find_allowed_ids
from soma_protocol import canonical
from soma_protocol.messages import Completion, ItemHead
from soma_protocol.page import ALL

MESSAGE_KINDS = ("note", "question", "answer", "alert")
_SCAN_BATCH = 500
_TITLE_CHARS = 76


def collect_causes(peer: LocalPeer) -> None:
    """Store the causes that have arisen since the last call. Requires a transaction."""
    _follow_clock(peer)
    import_task_usage(peer)
    _collect_items(peer)
    if any(cause.kind == LINKED for cause in peer.home[TurnStore].list_causes("pending")):
        from peer.agents.turns.linked import decline_stale_questions

        decline_stale_questions(peer)
    for cause in list_happened_causes(peer):
        apply_event(peer, cause, "arrive")
    outcomes.settle_reordered_questions(peer)
    outcomes.expire_questions(peer)
    outcomes.continue_requests(peer)


def list_happened_causes(peer: LocalPeer) -> list[Cause]:
    """Return the extensions' awaited causes that have now happened."""
    return [cause for hooks in list_hooks(TurnHooks) for cause in hooks.list_happened_causes(peer)]


def _collect_extra_kinds() -> dict[str, str]:
    return dict(entry for hooks in list_hooks(TurnHooks) for entry in hooks.item_kinds.items())


def is_item_cause(kind: str) -> bool:
    """Return whether the subject of a kind of cause is an item."""
    return kind in ("message", "alert", *_collect_extra_kinds())


def _follow_clock(peer: LocalPeer) -> None:
    """Move the turns and delays back if the clock was set back, or the agent would wait for it."""
    turn = peer.home[TurnStore].get_last_turn()
    shift_ms = (turn.ended_at or turn.started_at) - peer.clock.wall_ms() if turn else 0
    if shift_ms > 0:
        peer.home[TurnStore].rewind(peer.clock.wall_ms(), shift_ms)
        peer.home.state.delete(state_keys.AGENT_RETRY_AT)


def accept_question(peer: LocalPeer, question_id: str) -> bool:
    """Make a published question that is routed to this agent a cause, once.

    Returns:
        Whether an answer may still follow. It does not while the agent is paused or would need an
        approval to hear the asker, nor after a turn has ended without one.
    """
    if find_obstacle(peer):
        return False
    with peer.home.db.atomic():
        cause = peer.home[TurnStore].find_cause("message", question_id)
        question = find_message(peer, question_id)
        if cause is None and question is not None:
            head = load_readable_head(question)
            if head and find_allowed_ids(peer, Action.WAKE, [question], is_accepted=True):
                depth = head.wake_depth or 0
                cause = Cause("message", question_id, "pending", peer.clock.wall_ms(), depth=depth)
                if find_allowed_ids(peer, Action.WAKE, [question]):
                    activate_cause(peer, cause)
                elif not _needs_approval(peer, question):  # It waits only for a heartbeat.
                    _withhold(peer, cause)
                cause = peer.home[TurnStore].find_cause("message", question_id)
    return cause is not None and cause.state in ("pending", "waiting", "unaccepted")


def _needs_approval(peer: LocalPeer, message: StoredMessage) -> bool:
    senders = build_classifier(peer).senders
    if not senders.accepts_sender(message.author, message.id):
        return True
    return senders.outlet.awaits_approval(message.author, message.id)


def is_cancelled_question(peer: LocalPeer, question_id: str) -> bool:
    """Return whether the peer has cancelled its question, or the request that has asked it."""
    store = peer.home[TurnStore]
    asked = store.find_cause(outcomes.SILENCE, question_id)
    is_ordered = any(order.action == "cancel" for order in store.list_orders(question_id))
    return is_ordered or (asked is not None and asked.state == "dropped")


def give_up_question(peer: LocalPeer, question_id: str) -> None:
    """Wake the agent once if no teammate is left to whom its published question can be routed."""
    with peer.home.db.atomic():
        _collect_items(peer)
        awaited = peer.home[TurnStore].find_cause(outcomes.SILENCE, question_id)
        if awaited is not None and awaited.state == "awaited":
            text = f"No agent can answer your question {question_id[:8]} for now."
            apply_event(peer, awaited._replace(text=text), "arrive")
            outcomes.continue_requests(peer)


def deliver_findings(peer: LocalPeer, question_id: str, label: str, text: str) -> None:
    """Continue the request that has asked a question beyond its cluster. Requires a transaction.

    Args:
        peer: The agent.
        question_id: The id of its published question.
        label: Distinguishes the results of one question. Each causes at most one turn.
        text: The result in one line, which quotes no other peer.
    """
    _collect_items(peer)
    asked = peer.home[TurnStore].find_cause(outcomes.SILENCE, question_id)
    if asked is None or asked.state == "dropped":
        return
    if asked.state == "awaited":
        apply_event(peer, asked, "settle")
    # A late result counts from the latest turn, or results could prolong a chain without end.
    inputs = peer.home[TurnStore].list_inputs(asked.journal_id or 0)
    depth = max(cause.depth for cause in (asked, *inputs))
    outcome = Cause(
        outcomes.SEARCH, f"{question_id}/{label}", "arrived", peer.clock.wall_ms(), text
    )
    peer.home[TurnStore].add_cause(
        outcome._replace(depth=depth, parent_turn=asked.parent_turn, journal_id=asked.journal_id)
    )
    outcomes.continue_requests(peer)


def find_cause_message(peer: LocalPeer, cause: Cause) -> StoredMessage | None:
    """Return the item that a cause is, or None if it is none or has lost its content."""
    return find_message(peer, cause.subject) if is_item_cause(cause.kind) else None


def describe_cause(peer: LocalPeer, cause: Cause) -> Row:
    """Return a cause's `kind`, `id` and `text`, and any `routine`. They quote no other peer."""
    text = cause.text.partition("\n")[0]
    if cause.kind == LINKED:
        text = f"question {cause.subject[:8]} from the cluster {cause.text}"
    if name := cause.routine:
        text = one_line(f"{name}: {text}", _TITLE_CHARS)
        return {"kind": cause.kind, "id": cause.subject, "text": text, "routine": name}
    if message := find_cause_message(peer, cause):
        text = f"{message.kind} {message.id[:8]} from {name_sender(peer, message)}"
    return {"kind": cause.kind, "id": cause.subject, "text": text}


def name_sender(peer: LocalPeer, message: StoredMessage) -> str:
    """Return a message's sender for a log, with the machine that has signed for a person."""
    author = peer.short_name(message.author)
    return f"{message.from_person} (via {author})" if message.from_person else author


def list_file_names(message: StoredMessage) -> list[str]:
    """Return the names of a message's attachments, which its author has chosen."""
    head = load_readable_head(message)
    return [file.name for file in head.attachments] if head else []


def describe_files(message: StoredMessage) -> str:
    """Return a remark on a message's attachments, to follow its quoted text, or ""."""
    names = list_file_names(message)
    return f" [attached: {', '.join(names)}]" if names else ""


def get_text(message: StoredMessage) -> str:
    """Return the main text of an item of any kind, or ""."""
    body = canonical.decode(message.data).get("body") or {}
    return str(body.get("text") or body.get("reason") or body.get("value") or "")


def get_authority(peer: LocalPeer, message: StoredMessage) -> str:
    """Return `owner`, `teammate` or `automatic`; see `TurnMessage.authority`."""
    head = load_readable_head(message)
    # Such a message joins another request's turn, where an outsider's words must be only data.
    if message.auto or (head and head.origin and is_context(message)):
        return "automatic"
    party = build_classifier(peer).classify_sender(message, Action.WAKE)
    is_from_owner = party in OWNERS and not message.agent
    return "owner" if is_from_owner else "teammate"


def is_passive(message: StoredMessage, head: ItemHead) -> bool:
    """Return whether a direct message needs no answer, so that it starts no turn."""
    is_fyi = bool(head.re) and head.priority == FYI_PRIORITY and message.kind != "question"
    return head.auto or is_fyi or is_all_clear(message)


def is_context(message: StoredMessage) -> bool:
    """Return whether a message only joins a turn that another cause has started."""
    head = load_readable_head(message)
    is_news = message.audience == ALL and message.kind == "note"
    return head is not None and (is_news or is_passive(message, head))


def list_replies(peer: LocalPeer, message: StoredMessage) -> list[StoredMessage]:
    """Return the stored notes, answers and completions that reply to a message, oldest first."""
    return [
        reply
        for reply in peer.home.messages.list_thread(message.thread)
        if reply.kind in ("note", "answer", Completion.kind)
        if (head := load_readable_head(reply)) is not None and head.re == message.id
    ]


def list_own_replies(peer: LocalPeer, question: StoredMessage) -> list[ItemHead]:
    """Return the heads of the agent's replies to a question, except notices, oldest first."""
    return [
        head
        for reply in list_replies(peer, question)
        if reply.author == peer.address and (not reply.auto or reply.kind == Completion.kind)
        if (head := load_readable_head(reply))
    ]


def drop_stale_causes(peer: LocalPeer, causes: Iterable[Cause]) -> list[Cause]:
    """Drop the causes that need no turn any more, and return the others.

    Requires a transaction.
    """
    current = []
    for cause in causes:
        if not (is_item_cause(cause.kind) and _is_stale(peer, cause)):
            current.append(cause)
        elif not _needs_acceptance(peer, cause):
            drop_message(peer, cause)
        elif cause.parent_turn is None:
            _withhold(peer, cause)  # Rights or private data have grown since the message arrived.
        else:
            peer.home[TurnStore].remove_cause(cause)  # Once released, it is a late answer.
            _withhold(peer, Cause("message", cause.subject, "passive", cause.added_at))
    return current


def drop_message(peer: LocalPeer, cause: Cause) -> None:
    """Drop a stale message, and tell a sender that is no longer heard. Requires a transaction."""
    apply_event(peer, cause, "drop")
    if cause.parent_turn is None and (message := find_message(peer, cause.subject)):
        refuse_unheard_message(peer, message)


def _needs_acceptance(peer: LocalPeer, cause: Cause) -> bool:
    message = find_message(peer, cause.subject)
    if message is None or message.auto or find_allowed_ids(peer, Action.WAKE, [message]):
        return False
    return bool(find_allowed_ids(peer, Action.WAKE, [message], is_accepted=True))


def _withhold(peer: LocalPeer, cause: Cause) -> None:
    """Leave a cause to `peer.agents.turns.senders`."""
    apply_event(peer, cause._replace(due_at=1), "withhold")


def release_cause(peer: LocalPeer, cause: Cause, message: StoredMessage) -> None:
    """Treat an unaccepted cause's message as if it had just arrived. Requires a transaction."""
    if cause.journal_id or (message.audience, message.kind) == (ALL, "question"):
        activate_cause(peer, apply_event(peer, cause._replace(text=""), "accept"))
    else:
        peer.home[TurnStore].remove_cause(cause)
        peer.home[TurnStore].remove_empty_request(cause.request_id)
        _collect_item(peer, message)


def _is_stale(peer: LocalPeer, cause: Cause) -> bool:
    message = find_message(peer, cause.subject)
    if message is None or not find_allowed_ids(peer, Action.WAKE, [message]):
        return True
    if _lacks_colleagues_right(peer, message) or (
        cause.journal_id is None and lacks_answers(peer, message)
    ):
        return True
    if message.kind == "alert" and (cause.state, cause.journal_id) == ("pending", None):
        return is_ended_alert(peer, message.id)
    for hooks in list_hooks(TurnHooks):
        if message.kind in hooks.item_kinds:
            return not cause.is_served and hooks.is_stale(peer, message)
    if message.kind != "question" or cause.is_served:
        return False
    if list_own_replies(peer, message):
        return cause.journal_id is None  # A turn that has begun must also end.
    if message.audience != ALL:
        return False
    from peer.knowledge.questions.history import is_assigned_here

    return not is_assigned_here(peer, message.id)


def _lacks_colleagues_right(peer: LocalPeer, message: StoredMessage) -> bool:
    """Return whether `people` lists a sender's name, but the invitations say otherwise."""
    if message.from_person:  # The removal could not cancel a request that was still on its way.
        return find_person_state(peer, message.from_person) == "removed"
    classifier = build_classifier(peer)
    if not classifier.is_named_person(message.author):
        return False
    names = {peer.short_name(message.author), *classifier.list_users(message.author)}
    listed = names.intersection(list_named_people(peer.home))
    return all(find_person_state(peer, name) == "joined" for name in listed)  # PEOPLE-8.


def _collect_items(peer: LocalPeer) -> None:
    home = peer.home
    cursor = home.state.get(state_keys.TURN_ITEM_CURSOR)
    newest_row_id = statistics.get_last_item_row_id(home.db)
    if newest_row_id == cursor:
        return
    extra_kinds = _collect_extra_kinds()
    awaited_kinds = extra_kinds | {"question": outcomes.SILENCE}
    row_ids = home[TurnStore].list_item_row_ids(
        cursor, [*MESSAGE_KINDS, Completion.kind, *extra_kinds]
    )
    for start in range(0, len(row_ids), _SCAN_BATCH):
        messages = home.messages.get_by_row_ids(row_ids[start : start + _SCAN_BATCH])
        messages = _join_answers(peer, messages)
        received = [entry for entry in messages if not entry.is_local]
        accepted_ids = find_allowed_ids(peer, Action.WAKE, received)
        others = [entry for entry in received if entry.id not in accepted_ids]
        unaccepted_ids = find_allowed_ids(peer, Action.WAKE, others, is_accepted=True)
        for message in messages:
            if message.id in accepted_ids:
                _collect_item(peer, message)
            elif message.id in unaccepted_ids:
                _collect_unaccepted(peer, message)
            elif not message.is_local:
                refuse_unheard_message(peer, message)
            elif message.agent and message.kind in awaited_kinds:
                outcomes.await_outcome(peer, awaited_kinds[message.kind], message.id)
    home.state.put(state_keys.TURN_ITEM_CURSOR, newest_row_id)


def _join_answers(peer: LocalPeer, messages: list[StoredMessage]) -> list[StoredMessage]:
    """Leave out the earlier answers, and let their question arrive with the last of them."""
    joined = {}
    for message in messages:
        if not message.is_local and get_source(message):
            peer.home.messages.mark_read([message.row_id], peer.clock.wall_ms())
            question = find_message(peer, message.thread)
            if question is None or not _is_completed_by(peer, question, message):
                continue
            joined[question.id] = question
        elif message.is_local or not lacks_answers(peer, message):
            joined[message.id] = message
    return list(joined.values())


def _is_completed_by(peer: LocalPeer, question: StoredMessage, note: StoredMessage) -> bool:
    return (
        (question.kind, question.author, question.audience)
        == ("question", note.author, peer.address)
        and question.row_id < note.row_id
        and peer.home[TurnStore].find_cause("message", question.id) is None
        and not lacks_answers(peer, question)
    )


def _collect_item(peer: LocalPeer, message: StoredMessage) -> None:
    """Store the cause, if any, that a trusted peer's item is."""
    store = peer.home[TurnStore]
    head = load_readable_head(message)
    if head is None or _skip_inherited(peer, message, head.at):
        return
    cause = Cause("message", message.id, "passive", peer.clock.wall_ms())
    cause = cause._replace(depth=head.wake_depth or 0)
    if outcomes.collect_reply(peer, message, head) or message.kind == Completion.kind:
        return
    if message.audience != ALL:
        if is_passive(message, head):
            store.add_cause(cause)
        else:
            activate_cause(peer, cause)
    elif message.kind not in MESSAGE_KINDS:
        activate_cause(peer, cause._replace(kind=message.kind))
    elif head.at < peer.home.state.get(state_keys.AGENT_ADDED_AT):
        return  # A new member receives everything that the others have ever published.
    elif message.kind == "alert":
        _collect_alert(peer, message, cause._replace(kind="alert"), head.re)
    elif message.kind == "note" and not head.auto:
        store.add_cause(cause)


def _collect_unaccepted(peer: LocalPeer, message: StoredMessage) -> None:
    """Hold another agent's item that would otherwise be given to a turn."""
    head = load_readable_head(message)
    if head is None or _skip_inherited(peer, message, head.at):
        return
    # An outlet is kept even from the replies for which a request waits.
    is_awaited = peer.home[TurnStore].find_cause(outcomes.SILENCE, head.re or "") and (
        build_classifier(peer).is_kept_from_outlet(message.author, item_id=message.id)
    )
    if head.auto and not is_awaited:
        return
    if message.audience == ALL and message.kind in MESSAGE_KINDS and not is_awaited:
        is_old = head.at < peer.home.state.get(state_keys.AGENT_ADDED_AT)
        if is_old or message.kind not in ("note", "alert"):  # Routing assigns a question.
            return
    _withhold(peer, Cause("message", message.id, "passive", peer.clock.wall_ms()))


def _skip_inherited(peer: LocalPeer, message: StoredMessage, sent_at_ms: int) -> bool:
    """Return whether an item concerned only an earlier agent of this name, and tell its sender."""
    if message.audience != ALL:
        is_dropped = sent_at_ms < peer.home.state.get(state_keys.PREDECESSOR_REMOVED_AT)
        if is_dropped and not message.auto:
            succession.refuse_dropped_message(peer, message)
        return is_dropped
    member = get_authorization(peer).member
    is_earlier = sent_at_ms < peer.home.state.get(state_keys.AGENT_ADDED_AT)
    return is_earlier and member is not None and member.reuse_count > 0


def _collect_alert(
    peer: LocalPeer, alert: StoredMessage, cause: Cause, first_id: str | None
) -> None:
    """Let a critical alert start a turn, unless it repeats its author's earlier critical one."""
    thread = peer.home.messages.list_thread(first_id) if first_id else []
    earlier = [other for other in thread if other.kind == "alert" and other.row_id < alert.row_id]
    is_repeated = any(_is_critical(other) for other in earlier if other.author == alert.author)
    if _is_critical(alert) and not is_repeated:
        activate_cause(peer, cause)
    elif not alert.auto:
        peer.home[TurnStore].add_cause(cause)


def _is_critical(alert: StoredMessage) -> bool:
    return bool((canonical.decode(alert.data).get("body") or {}).get("severity") == "critical")
