"""Begin and end turns, and apply the results to their causes.

- A turn serves one request, and a new one gets all of its waiting input. A sender's notes that wait
  together become one request (CAUSE-2).
- A success handles its inputs, or lets them wait for the outcomes of what it has asked. It
  commits together with the message that carries its final text.
- A failure repeats the inputs, and sets them aside after `MAX_FAILURES` (CAUSE-3). A batch that has
  made no call is split for its last attempt. A turn that is stopped, or whose runner is
  unavailable, uses up no retry.
- A turn that its provider has rejected is never repeated as it was (CAUSE-150). Its batch is split,
  or its briefing loses its background, or else its inputs are set aside at once.
- A restricted turn comes last, and ends its cause whatever its result (CAUSE-142).
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial

from peer.agents.connections.mail.store import MailStore
from peer.agents.connections.store import CallStore
from peer.agents.final_text import (
    extract_linked_answer,
    find_reader,
    remove_own_ids,
    report_refusals,
    send_final_text,
    send_notice,
    settle_other_questions,
)
from peer.agents.journal.store import ITEM, JournalStore
from peer.agents.peers import find_owner
from peer.agents.routines.engines import count_postponed_turns, find_routine_engines, postpone_runs
from peer.agents.routines.reminders import set_follow_up
from peer.agents.routines.store import RoutineStore
from peer.agents.turns import causes, linked, outcomes
from peer.agents.turns.cancellation import drop_outcomes
from peer.agents.turns.limits import PAUSED_BY_USER, find_obstacle, list_due_causes
from peer.agents.turns.markers import remove_markers
from peer.agents.turns.repairs import is_hosts_note
from peer.agents.turns.requests import find_replied_request, move_input, open_request, sort_queue
from peer.agents.turns.sight import confine_request
from peer.agents.turns.states import apply_event
from peer.agents.turns.store import CANCELLED, REJECTED, Cause, TurnRecord, TurnResult, TurnStore
from peer.agents.turns.unread import is_chat_line, is_from_requester, is_mail_run
from peer.bus.mail.send import send_items
from peer.bus.mail.sender import find_message, load_readable_head
from peer.home.agent_facts import get_agent_directory
from peer.home.local_peer import LocalPeer
from peer.home.secrets import SecretDetector, mask_secrets
from peer.home.storage import state_keys, statistics
from peer.home.text import one_line, truncate
from peer.trust.governance.authorization import get_authorization
from peer.trust.private_work import record_private_input
from soma_protocol import canonical
from soma_protocol.errors import HomeError, HumanNeededError, SomaError, UsageError
from soma_protocol.messages import Note
from soma_protocol.records import replace

MAX_FAILURES = 3
RETRY_DELAY_MS = 8_000
MIN_OUTAGE_DELAY_MS = 15_000
MAX_OUTAGE_DELAY_MS = 15 * 60_000
MAX_CAUSES_PER_TURN = 50
MAX_MESSAGE_BYTES_PER_TURN = 32_000  # A larger message gets a turn of its own.
MAX_SUMMARY_CHARS = 4_000
MAX_ERROR_CHARS = 400
MAX_REMARKS = 5
_TITLE_CHARS = 80


def begin_turn(peer: LocalPeer) -> TurnRecord | None:
    """Record a new running turn if a cause is due and nothing prevents one, and return it."""
    with peer.home.transaction():
        if not may_begin_turn(peer) or not (inputs := _select_inputs(peer)):
            return None
        peer.home.state.delete(state_keys.EXPORT_AWAITS_TURN)
        record_private_input(peer)
        first = inputs[0] = open_request(peer, inputs[0])
        given = [*inputs, *(_select_outcomes(peer, first) if first.is_served else ())]
        # A person's message starts a new chain, even if it shares the turn with an older one.
        depths = [cause.depth for cause in inputs if cause.state == "pending"]
        is_new_chain = any(map(_starts_chain, inputs))
        turn = peer.home[TurnStore].add_turn(
            peer.clock.wall_ms(),
            1 if is_new_chain else max(depths) + 1,
            canonical.encode([causes.describe_cause(peer, cause) for cause in given]).decode(),
            statistics.get_last_item_row_id(peer.home.db),
            first.journal_id,
            is_continuation=bool(first.is_served),
            request_id=first.request_id,
        )
        for selected in given:
            # The parts of a split batch stay requests of their own when they continue together.
            is_new = selected.journal_id is None
            cause = move_input(peer, selected, turn.request_id) if is_new else selected
            apply_event(peer, cause._replace(turn_id=turn.id, journal_id=turn.journal_id), "begin")
        # A reply that has not fit into the turn stays with its note.
        merged_ids = {cause.request_id for cause in inputs if cause.journal_id is None}
        for request_id in merged_ids - {"", turn.request_id}:
            for cause in peer.home[TurnStore].list_request_causes(request_id):
                move_input(peer, cause, turn.request_id)
        if confine_request(peer, turn.request_id):
            peer.home[TurnStore].update_turn(turn.id, was_confined=True)
    return turn


def _starts_chain(cause: Cause) -> bool:
    return cause.kind == "message" and cause.state == "pending" and not cause.depth


def may_begin_turn(peer: LocalPeer) -> bool:
    """Return whether a cause is due, and the agent is free to take a turn."""
    return (
        bool(list_due_causes(peer))
        and peer.home[TurnStore].get_running_turn() is None
        and get_authorization(peer).may_act
        and not peer.home.state.has(state_keys.HAS_LEFT)
        and not find_obstacle(peer)
    )


def _select_inputs(peer: LocalPeer) -> list[Cause]:
    """Return the first input of the queue, with the others that share its turn."""
    linked.decline_stale_questions(peer)
    due = sort_queue(peer, causes.drop_stale_causes(peer, list_due_causes(peer)))
    if not due or due[0].is_isolated:
        return due[:1]
    first = _prefer_chat_line(peer, due)
    if first.journal_id is not None:  # A repeat or a continuation takes on nothing new.
        return [
            cause
            for cause in list_due_causes(peer)
            if cause.journal_id == first.journal_id and not cause.is_isolated
            # A message that has steered a continuation is new, but is repeated with it.
            if cause.is_served == first.is_served or cause.turn_id == first.turn_id
        ]
    batch = _select_batch(peer, first, [cause for cause in due if cause.journal_id is None])
    is_confined = confine_request(peer, first.request_id)
    passive = [] if is_confined else peer.home[TurnStore].list_causes("passive")
    passive = causes.drop_stale_causes(peer, passive)
    selected: list[Cause] = []
    size = 0
    for cause in [*batch, *passive]:
        size += _measure_input(peer, cause)
        if selected and (size > MAX_MESSAGE_BYTES_PER_TURN or len(selected) >= MAX_CAUSES_PER_TURN):
            break
        selected.append(cause)
    return selected


def _prefer_chat_line(peer: LocalPeer, due: list[Cause]) -> Cause:
    """Return the first input, or the owner's chat line if that would hold a new run's calls."""
    request = peer.home[TurnStore].find_request(due[0].request_id)
    if request and not request.requester and due[0].journal_id is None:
        for cause in due:
            message = causes.find_cause_message(peer, cause)
            if message and is_chat_line(message) and is_from_requester(peer, request, message):
                return cause
    return due[0]


def _select_batch(peer: LocalPeer, first: Cause, fresh: list[Cause]) -> list[Cause]:
    """Return the new inputs of the first one's request, and then the notes that join it."""
    own = [cause for cause in fresh if cause == first or cause.request_id == first.request_id != ""]
    # Each reminder has a result of its own.
    reminders = [cause for cause in own if cause.routine and not is_mail_run(peer, cause)]
    batch = [cause for cause in own if cause not in reminders[1:]]
    if key := _get_batch_key(peer, first):
        ids = {cause.request_id for cause in fresh if _get_batch_key(peer, cause) == key}
        batch += [cause for cause in fresh if cause not in own and cause.request_id in ids]
    return batch


def _get_batch_key(peer: LocalPeer, cause: Cause) -> tuple[object, ...] | None:
    """Return the traits that the notes of one batch share, or None for any other input."""
    message = causes.find_cause_message(peer, cause)
    request = peer.home[TurnStore].find_request(cause.request_id)
    if message is None or request is None or message.kind == "question" or request.id != message.id:
        return None
    if is_hosts_note(peer, message.id):  # Its turn has other rights than one for the host's user.
        return None
    return message.sender, request.priority, request.origin, request.is_confined


def _measure_input(peer: LocalPeer, cause: Cause) -> int:
    """Return the size of a message or a mail in bytes, or 0 for any other input."""
    if message := causes.find_cause_message(peer, cause):
        return len(message.data)
    run = peer.home[RoutineStore].find_run(cause.subject) if cause.routine else None
    return len(run.data or b"") if run and run.trigger == "mail" else 0


def _select_outcomes(peer: LocalPeer, cause: Cause) -> list[Cause]:
    """Return the outcomes for a continuation. Its repeat gets the same ones."""
    arrived = [
        outcome
        for outcome in outcomes.list_outcomes(peer, cause.journal_id)
        if outcome.state == "arrived" and (cause.turn_id is None or outcome.turn_id is not None)
    ]
    return causes.drop_stale_causes(peer, arrived)


def get_running_turn(peer: LocalPeer) -> TurnRecord:
    """Return the agent's running turn, or raise `UsageError` if it has ended."""
    turn = peer.home[TurnStore].get_running_turn()
    if turn is None:
        raise UsageError("the turn has ended, so nothing more can be done in it")
    return turn


def record_summary(peer: LocalPeer, summary: str, follow_up_ms: int | None = None) -> None:
    """Store the summary of the running turn, and optionally set a reminder.

    Args:
        peer: The agent.
        summary: The text for later briefings and the log.
        follow_up_ms: The time from now until the follow-up, in milliseconds.

    Raises:
        UsageError: No turn is running, or the agent has too many reminders.
    """
    summary = _clean_summary(peer, summary)
    with peer.home.transaction():
        turn = get_running_turn(peer)
        peer.home[TurnStore].update_turn(turn.id, summary=summary)
        if follow_up_ms is not None:
            set_follow_up(peer, turn, summary, follow_up_ms)


def _clean_summary(peer: LocalPeer, text: str) -> str:
    masked = mask_secrets(text.strip(), peer)
    return truncate(masked, MAX_SUMMARY_CHARS).encode(errors="replace").decode()


def end_turn(peer: LocalPeer, turn_id: int, result: TurnResult) -> None:
    """Record a turn's result, and apply it to its causes. Does nothing if it has already ended.

    Raises:
        HomeError: The home cannot be written. The turn is then ended by a later tick.
    """
    store = peer.home[TurnStore]
    result = replace(result, text=remove_markers(result.text))
    with peer.home.transaction():
        turn = store.get_running_turn()
        if turn is None or turn.id != turn_id:
            return
        if turn.is_restricted:
            _end_restricted_turn(peer, turn, result)
            return
        causes.collect_causes(peer)  # This includes the questions that the turn has asked.
    text = SecretDetector(peer).mask_stored(result.text)
    result = replace(result, text=remove_own_ids(peer, turn, text))
    if not result.error:
        try:
            _end_successful_turn(peer, turn, result)
        except HomeError:
            raise
        except SomaError as error:
            is_stopped = isinstance(error, HumanNeededError) and get_authorization(peer).halted
            result = replace(
                result, error=f"cannot send its answer: {error}", is_stopped=is_stopped
            )
    if result.error and store.get_running_turn() is not None:
        _end_failed_turn(peer, turn, result)
    report_stopped_requests(peer)


def _end_restricted_turn(peer: LocalPeer, turn: TurnRecord, result: TurnResult) -> None:
    """Queue the reply and record the end, without any effect on the agent's other work."""
    store = peer.home[TurnStore]
    [cause] = store.list_journal_causes(turn.journal_id)
    error = CANCELLED if store.is_cancelled(turn.id) else result.error
    answer = "" if error else extract_linked_answer(result.text)
    if answer and peer.home.state.get(state_keys.AGENT_PAUSED_AT):
        error = PAUSED_BY_USER
    elif answer and not linked.find_answerable_question(peer, cause.subject):
        error = linked.WITHDRAWN
    elif answer and (
        secret := SecretDetector(peer, [get_agent_directory(peer.home)]).find(result.text)
    ):
        error = f"its answer seems to contain {secret}, and was not sent"
    answer = "" if error else answer
    if reply_id := linked.settle_question(peer, cause, answer):
        peer.home[JournalStore].add_entry(turn.id, ITEM, result=reply_id)
    store.update_turn(
        turn.id,
        outcome="failed" if error else "done",
        ended_at=peer.clock.wall_ms(),
        summary="Answered." if answer else "Declined.",
        error=one_line(mask_secrets(error, peer), MAX_ERROR_CHARS),
    )


def _list_inputs(peer: LocalPeer, turn: TurnRecord) -> list[Cause]:
    return [
        cause for cause in peer.home[TurnStore].list_causes("pending") if cause.turn_id == turn.id
    ]


def _end_successful_turn(peer: LocalPeer, turn: TurnRecord, result: TurnResult) -> None:
    home = peer.home
    remaining = outcomes.list_outcomes(peer, turn.journal_id)
    seen = [outcome for outcome in remaining if _has_seen(peer, turn, outcome)]
    is_waiting = len(seen) < len(remaining)

    def commit() -> None:
        if home[TurnStore].is_cancelled(turn.id):
            raise UsageError(CANCELLED)  # This takes the message back.
        inputs = _list_inputs(peer, turn)
        for cause in inputs:
            served = cause._replace(
                depth=turn.depth, is_served=True, is_isolated=False, failures=0, due_at=0
            )
            apply_event(peer, served, "wait" if is_waiting else "succeed")
        if reader is not None and not is_waiting:
            settle_other_questions(peer, reader, inputs)
        for outcome in seen:
            apply_event(peer, outcome, "succeed")
        messages = [causes.find_cause_message(peer, cause) for cause in (*inputs, *seen)]
        row_ids = [message.row_id for message in messages if message]
        home.messages.mark_read(row_ids, peer.clock.wall_ms())
        home.state.put(state_keys.TURN_INSIGHT_CURSOR, home.state.get(state_keys.BRIEFED_ROW_ID))
        _record_end(peer, turn, result)
        report_refusals(peer, turn.request_id)

    reader = find_reader(peer, _list_inputs(peer, turn))
    send_final_text(peer, turn, reader, result.text, is_waiting=is_waiting, commit=commit)


def _has_seen(peer: LocalPeer, turn: TurnRecord, outcome: Cause) -> bool:
    """Return whether a turn was given an outcome, or has read it, as `peer send --wait` does."""
    message = causes.find_cause_message(peer, outcome)
    is_read = message is not None and message.read_at is not None
    return outcome.state == "arrived" and (outcome.turn_id == turn.id or is_read)


def _end_failed_turn(peer: LocalPeer, turn: TurnRecord, result: TurnResult) -> None:
    with peer.home.transaction():
        if peer.home[TurnStore].is_cancelled(turn.id):
            result = TurnResult(error=CANCELLED, is_stopped=True)
            drop_outcomes(peer, turn.journal_id)
        if not (result.is_stopped or result.is_unavailable):
            _fail_inputs(peer, turn, result)
        report_refusals(peer, turn.request_id)
        _record_end(peer, turn, result)


def _fail_inputs(peer: LocalPeer, turn: TurnRecord, result: TurnResult) -> None:
    inputs = _list_inputs(peer, turn)
    is_rejected = result.error.startswith(REJECTED)
    due_at = peer.clock.wall_ms() + (0 if result.is_killed or is_rejected else RETRY_DELAY_MS)
    # One note may correct another, so a single failure, which may be a kill, does not part them.
    is_lasting = is_rejected or any(cause.failures for cause in inputs)
    is_split = is_lasting and _may_split(peer, turn, inputs)
    # If the model has acted, the provider had accepted the briefing.
    has_acted = any(
        entry.turn_id == turn.id for entry in peer.home[JournalStore].list_entries(turn.journal_id)
    )
    may_differ = is_split or (result.has_background and not has_acted)
    for position, cause in enumerate(inputs):
        failures = cause.failures + 1
        if is_rejected:
            failures = min(failures, MAX_FAILURES - 1) if may_differ else MAX_FAILURES
        failed = cause._replace(failures=failures, due_at=due_at)
        if is_split:  # Each further part becomes a request.
            request_id = "" if position else cause.request_id
            failed = failed._replace(is_isolated=True, request_id=request_id)
        apply_event(peer, failed, "fail" if failures < MAX_FAILURES else "set_aside")


def _may_split(peer: LocalPeer, turn: TurnRecord, inputs: list[Cause]) -> bool:
    """Return whether the inputs of a failed turn can be tried alone."""
    if turn.is_continuation or len(inputs) <= 1:
        return False
    if peer.home[CallStore].list_in_journal(turn.journal_id):
        return False
    parts = peer.home[TurnStore].list_request_causes(turn.request_id)
    return not any(
        _belongs_to_request(peer, cause, turn.request_id)
        for cause in parts
        if cause.parent_turn is None and cause != inputs[0]
    )


def _belongs_to_request(peer: LocalPeer, cause: Cause, request_id: str) -> bool:
    """Return whether an input is more than a note that has waited at the same time."""
    message = causes.find_cause_message(peer, cause)
    head = load_readable_head(message) if message else None
    if message is None or head is None or message.kind == "question":
        return True
    replied = find_replied_request(peer, message, head.re)
    return replied is not None and replied.id == request_id


def report_stopped_requests(peer: LocalPeer) -> None:
    """Send each notice that is owed for a request that is set aside or held.

    The notices follow from the stored states, so a later call sends one that a kill has prevented.
    An agent is not told of a held request, because its continuation would prolong the loop.

    Raises:
        HomeError: The home cannot be written.
    """
    for cause in peer.home[TurnStore].list_causes("failed", "held"):
        turns = peer.home[TurnStore].list_journal_turns(cause.journal_id or 0)
        if _has_failed_before(peer, cause):
            continue
        if turns and (
            cause.state == "failed" or ((reader := find_reader(peer, [cause])) and reader.is_person)
        ):
            send_notice(peer, turns[-1], cause, Note(text=describe_stop(peer, cause)))


def _has_failed_before(peer: LocalPeer, cause: Cause) -> bool:
    """Return whether a cause is a slot that follows a failed one, of which the owner knows."""
    subject = peer.home[RoutineStore].find_previous_slot(cause.subject) if cause.routine else ""
    previous = peer.home[TurnStore].find_cause("routine", subject) if subject else None
    return previous is not None and previous.failures >= MAX_FAILURES


def report_long_waits(peer: LocalPeer) -> None:
    """Tell the owner once about each request that has waited a day for another (REQUEST-5)."""
    for cause in outcomes.list_unreported_waits(peer):
        if (question := find_message(peer, cause.subject)) is None:
            continue
        text = (
            f"{peer.name} has waited a day for {peer.short_name(question.audience)}, and goes on "
            f"waiting. See `peer request show {cause.request_id[:8]}`."
        )
        mark_told = partial(_mark_told, peer, cause, text)
        with suppress(SomaError):  # The next tick tries again.
            send_items(
                peer, [find_owner(peer)], [Note(text=text)], depth=1, in_transaction=mark_told
            )


def _mark_told(peer: LocalPeer, cause: Cause, text: str) -> None:
    if peer.home[TurnStore].find_cause(cause.kind, cause.subject) != cause:
        raise SomaError("another process has ended this wait")  # This takes the message back.
    peer.home[TurnStore].save_cause(cause._replace(text=text))


def describe_stop(peer: LocalPeer, cause: Cause) -> str:
    """Return the notice about a request that is set aside or held."""
    if cause.state == "held":
        return (
            f"{peer.name} has stopped working on {_name_request(peer, cause)}, because it may be "
            f"in a loop. Its owner can continue with `peer request retry {cause.request_id[:8]}`."
        )
    if peer.home[TurnStore].is_withheld(cause.subject):
        return (
            f"{peer.name} has set {_name_request(peer, cause)} aside, because its model's provider "
            f"has rejected it. `peer request show {cause.request_id[:8]}` shows its owner why."
        )
    return (
        f"{peer.name} failed {MAX_FAILURES} times on {_name_request(peer, cause)}, and has set "
        f"it aside. `peer request show {cause.request_id[:8]}` shows its owner the reason."
    )


def _name_request(peer: LocalPeer, cause: Cause) -> str:
    if causes.is_item_cause(cause.kind):
        return "this message"
    if mail := peer.home[MailStore].load_by_run([cause.subject]).get(cause.subject):
        return f"a mail from {mail.sender or 'an unverified sender'}"
    return f'"{one_line(cause.text, _TITLE_CHARS)}"'


def _record_end(peer: LocalPeer, turn: TurnRecord, result: TurnResult) -> None:
    home = peer.home
    now_ms = peer.clock.wall_ms()
    # Guests read the heartbeat, which may repeat the error.
    error = one_line(mask_secrets(result.error, peer), MAX_ERROR_CHARS)
    remarks = [f"[{one_line(text, MAX_ERROR_CHARS)}]" for text in result.remarks[:MAX_REMARKS]]
    home[TurnStore].update_turn(
        turn.id,
        outcome="failed" if error else "done",
        is_postponed=result.is_stopped or result.is_unavailable,
        is_suspended=result.is_suspended,
        ended_at=now_ms,
        summary="\n".join([turn.summary or _clean_summary(peer, result.text), *remarks]).strip(),
        error=error,
    )
    if find_routine_engines(peer, turn.request_id):  # They say nothing about the agent's own.
        if result.is_unavailable:
            delay_ms = MIN_OUTAGE_DELAY_MS << (count_postponed_turns(peer, turn) - 1)
            postpone_runs(peer, turn, error, now_ms + min(delay_ms, MAX_OUTAGE_DELAY_MS))
    elif result.is_unavailable:
        delay_ms = 2 * home.state.get(state_keys.AGENT_RETRY_DELAY_MS)
        delay_ms = min(max(delay_ms, MIN_OUTAGE_DELAY_MS), MAX_OUTAGE_DELAY_MS)
        home.state.put(state_keys.AGENT_OUTAGE, error)
        home.state.put(state_keys.AGENT_RETRY_DELAY_MS, delay_ms)
        home.state.put(state_keys.AGENT_RETRY_AT, max(now_ms + delay_ms, result.retry_at_ms))
    elif not result.is_stopped:
        home.state.put_all({state_keys.AGENT_OUTAGE: None, state_keys.AGENT_RETRY_DELAY_MS: None})
    outcomes.continue_requests(peer)
