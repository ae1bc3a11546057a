"""Begin and end turns, and decide what becomes of their causes.

- A success handles the causes (CAUSE-2). A failure repeats them one at a time, and sets one aside
  after `MAX_FAILURES` (CAUSE-3). A turn that is stopped, or whose runner is unavailable, uses up no
  retry.
- The final text answers the only question of a turn, unless the turn has answered it or postponed
  it by asking, awaiting an event or setting a follow-up. Several questions are repeated singly.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from peer.agents.turns import causes
from peer.agents.turns.briefing import describe_cause
from peer.agents.turns.limits import find_obstacle
from peer.agents.turns.result import TurnResult
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.base.secrets import mask_secrets
from peer.kernel.base.text import one_line, truncate
from peer.kernel.mail.replies import send_reply
from peer.kernel.storage import state_keys, statistics
from peer.kernel.storage.mail.messages import StoredMessage
from peer.kernel.storage.turns import Cause, TurnRecord
from peer.trust.governance.authorization import get_authorization
from soma_protocol import canonical
from soma_protocol.errors import HumanNeededError, SomaError, UsageError
from soma_protocol.page import ALL
from soma_protocol.records import replace

MAX_FAILURES = 3
RETRY_DELAY_MS = 8_000
MIN_OUTAGE_DELAY_MS = 15_000
MAX_OUTAGE_DELAY_MS = 15 * 60_000
MAX_CAUSES_PER_TURN = 50
MAX_MESSAGE_BYTES_PER_TURN = 32_000  # A larger message gets a turn of its own.
MAX_ANSWER_BYTES = 50_000  # As JSON. It leaves room for the rest of an item.
MAX_SUMMARY_CHARS = 4_000
MAX_ERROR_CHARS = 400
MAX_REMARKS = 5


def begin_turn(peer: LocalPeer) -> TurnRecord | None:
    """Record a new running turn if a cause is due and nothing prevents one, and return it."""
    store = peer.home.turns
    with peer.home.transaction():
        if not may_begin_turn(peer) or not (selected := _select_causes(peer)):
            return None
        # A person's message starts a new chain, even if it shares the turn with an older one.
        depths = [cause.depth for cause in selected if cause.state == "pending"]
        is_new_chain = any(map(_starts_chain, selected))
        turn = store.add_turn(
            peer.clock.wall_ms(),
            1 if is_new_chain else max(depths) + 1,
            canonical.encode([describe_cause(peer, cause) for cause in selected]).decode(),
            statistics.get_last_item_row_id(peer.home.db),
            selected[0].journal_id,
        )
        for cause in selected:
            store.save_cause(cause._replace(turn_id=turn.id, journal_id=turn.journal_id))
    return turn


def _starts_chain(cause: Cause) -> bool:
    return cause.kind == "message" and cause.state == "pending" and not cause.depth


def may_begin_turn(peer: LocalPeer) -> bool:
    """Return whether a cause is due, and the agent is free to take a turn."""
    return (
        bool(_list_due_causes(peer))
        and peer.home.turns.get_running_turn() is None
        and get_authorization(peer).may_act
        and not peer.home.state.has(state_keys.HAS_LEFT)
        and not find_obstacle(peer)
    )


def _list_due_causes(peer: LocalPeer) -> list[Cause]:
    now_ms = peer.clock.wall_ms()
    return [cause for cause in peer.home.turns.list_causes("pending") if cause.due_at <= now_ms]


def _select_causes(peer: LocalPeer) -> list[Cause]:
    """Return the oldest due cause, with as many others as may share its turn."""
    due = causes.drop_stale_causes(peer, _list_due_causes(peer))
    if not due or due[0].is_isolated:
        return due[:1]
    passive = causes.drop_stale_causes(peer, peer.home.turns.list_causes("passive"))
    selected: list[Cause] = []
    size = 0
    for cause in [*(cause for cause in due if not cause.is_isolated), *passive]:
        message = _find_cause_message(peer, cause)
        size += len(message.data) if message else 0
        if selected and (size > MAX_MESSAGE_BYTES_PER_TURN or len(selected) >= MAX_CAUSES_PER_TURN):
            break
        selected.append(cause)
    return selected


def _find_cause_message(peer: LocalPeer, cause: Cause) -> StoredMessage | None:
    return causes.find_message(peer, cause.subject) if causes.is_item_cause(cause.kind) else None


def get_running_turn(peer: LocalPeer) -> TurnRecord:
    """Return the agent's running turn, or raise `UsageError` if it has ended."""
    turn = peer.home.turns.get_running_turn()
    if turn is None:
        raise UsageError("the turn has ended, so nothing more can be done in it")
    return turn


def record_summary(peer: LocalPeer, summary: str, follow_up_ms: int | None = None) -> None:
    """Store the summary of the running turn, and optionally the time of a further turn.

    Args:
        peer: The agent.
        summary: The text for later briefings and the log.
        follow_up_ms: The time from now until the follow-up, in milliseconds.

    Raises:
        UsageError: No turn is running.
    """
    now_ms = peer.clock.wall_ms()
    with peer.home.transaction():
        turn = get_running_turn(peer)
        peer.home.turns.update_turn(turn.id, summary=_clean_summary(peer, summary))
        if follow_up_ms is not None:
            text = f"You set this follow-up in turn {turn.id}."
            cause = Cause("follow_up", str(turn.id), "pending", now_ms, text, turn.depth)
            causes.activate_cause(
                peer, cause._replace(due_at=now_ms + follow_up_ms, parent_turn=turn.id)
            )


def _clean_summary(peer: LocalPeer, text: str) -> str:
    masked = mask_secrets(text.strip(), peer)
    return truncate(masked, MAX_SUMMARY_CHARS).encode(errors="replace").decode()


def end_turn(peer: LocalPeer, turn_id: int, result: TurnResult) -> None:
    """Record a turn's result, and apply it to its causes. Does nothing if it has already ended.

    Replies are sent first. If the process dies after that, the question counts as answered.
    """
    store = peer.home.turns
    with peer.home.transaction():
        turn = store.get_running_turn()
        if turn is None or turn.id != turn_id:
            return
        causes.collect_causes(peer)  # This includes the questions that the turn has asked.
    given = [cause for cause in store.list_causes() if cause.turn_id == turn.id]
    given = [cause for cause in given if cause.state in ("pending", "passive")]
    if not result.error:
        try:
            updated = _conclude_causes(peer, turn, given, result.text.strip() or turn.summary)
        except SomaError as error:
            is_stopped = isinstance(error, HumanNeededError) and get_authorization(peer).halted
            result = replace(
                result, error=f"cannot send its answer: {error}", is_stopped=is_stopped
            )
    if result.error:
        is_postponed = result.is_stopped or result.is_unavailable
        delay_ms = 0 if result.is_killed else RETRY_DELAY_MS  # Only a tick notices a kill.
        updated = [] if is_postponed else [_fail_cause(peer, cause, delay_ms) for cause in given]
    with peer.home.transaction():
        for cause in updated:
            store.save_cause(cause)
        _record_end(peer, turn, result, given)


def _record_end(
    peer: LocalPeer, turn: TurnRecord, result: TurnResult, given: Sequence[Cause]
) -> None:
    home = peer.home
    now_ms = peer.clock.wall_ms()
    error = one_line(
        mask_secrets(result.error, peer), MAX_ERROR_CHARS
    )  # Guests read the heartbeat.
    remarks = [f"[{one_line(text, MAX_ERROR_CHARS)}]" for text in result.remarks[:MAX_REMARKS]]
    home.turns.update_turn(
        turn.id,
        outcome="failed" if error else "done",
        is_postponed=result.is_stopped or result.is_unavailable,
        ended_at=now_ms,
        summary="\n".join([turn.summary or _clean_summary(peer, result.text), *remarks]).strip(),
        error=error,
    )
    if result.is_unavailable:
        delay_ms = 2 * home.state.get(state_keys.AGENT_RETRY_DELAY_MS)
        delay_ms = min(max(delay_ms, MIN_OUTAGE_DELAY_MS), MAX_OUTAGE_DELAY_MS)
        home.state.put(state_keys.AGENT_OUTAGE, error)
        home.state.put(state_keys.AGENT_RETRY_DELAY_MS, delay_ms)
        home.state.put(state_keys.AGENT_RETRY_AT, max(now_ms + delay_ms, result.retry_at_ms))
    elif not result.is_stopped:
        home.state.put_all({state_keys.AGENT_OUTAGE: None, state_keys.AGENT_RETRY_DELAY_MS: None})
    if not error:
        home.state.put(state_keys.TURN_INSIGHT_CURSOR, home.state.get(state_keys.BRIEFED_ROW_ID))
        messages = filter(None, (_find_cause_message(peer, cause) for cause in given))
        home.messages.mark_read([message.row_id for message in messages], now_ms)
    has_acted = bool(home.turns.list_sent_row_ids(turn)) or _has_postponed(peer, turn)
    is_scheduled = any(cause.kind == "schedule" for cause in given)
    if has_acted or (is_scheduled and not error):
        causes.adapt_schedule(peer, is_idle=not has_acted)
    home.turns.prune(now_ms)


def _has_postponed(peer: LocalPeer, turn: TurnRecord) -> bool:
    """Return whether a turn has asked a question, awaits another event or has set a follow-up."""
    return any(
        cause.parent_turn == turn.id and cause.state != "open"
        for cause in peer.home.turns.list_causes()
    )


def _conclude_causes(
    peer: LocalPeer, turn: TurnRecord, given: Sequence[Cause], text: str
) -> list[Cause]:
    """Send a successful turn's implicit answer, and return the new states of its causes."""
    concerned = [*given, *_list_resumed_questions(peer, given)]
    questions = {
        cause: message
        for cause in concerned
        if (message := _find_cause_message(peer, cause)) and message.kind == "question"
        if cause.state != "passive"
    }
    is_postponed = _has_postponed(peer, turn)
    updated = []
    for cause in concerned:
        question = questions.get(cause)
        changed = cause._replace(state="handled")
        is_passed_on = question and question.audience == ALL and text.strip(".") == causes.UNKNOWN
        if question is None or is_passed_on or causes.is_answered(peer, question):
            pass
        elif is_postponed:
            changed = cause._replace(state="open", parent_turn=turn.id)
        elif len(questions) > 1:
            changed = cause._replace(state="pending", is_isolated=True, parent_turn=None)
        elif text:
            send_reply(peer, question.id, _fit_answer(text))
        elif cause.state == "open":
            changed = cause
        else:
            _notify_sender(peer, question, "ended its turn without an answer to this question")
        updated.append(changed)
    return updated


def _fit_answer(text: str) -> str:
    """Return a final text that fits into one message, with a remark if its end is cut off."""
    text = text.encode(errors="replace").decode()
    length = min(len(text), MAX_ANSWER_BYTES)
    while len(canonical.encode(text[:length])) > MAX_ANSWER_BYTES:
        length = length * 9 // 10
    if length == len(text):
        return text
    return f"{text[:length]}\n[{len(text) - length} more characters did not fit into this message]"


def _list_resumed_questions(peer: LocalPeer, given: Sequence[Cause]) -> list[Cause]:
    """Return the open questions for which the last awaited event is among a turn's causes."""
    unhandled = peer.home.turns.list_causes()
    waiting_turns = {
        cause.parent_turn for cause in unhandled if cause.state != "open" and cause not in given
    }
    resumed_turns = {cause.parent_turn for cause in given} - waiting_turns
    return [
        cause for cause in unhandled if cause.state == "open" and cause.parent_turn in resumed_turns
    ]


def _fail_cause(peer: LocalPeer, cause: Cause, delay_ms: int) -> Cause:
    """Return a cause after one more failure, and tell its sender if it is set aside."""
    failed = cause._replace(
        state="pending",
        failures=cause.failures + 1,
        is_isolated=True,
        due_at=peer.clock.wall_ms() + delay_ms,
    )
    if failed.failures < MAX_FAILURES:
        return failed
    if message := _find_cause_message(peer, cause):
        notice = f"failed {MAX_FAILURES} times on this message and set it aside; its owner is told"
        _notify_sender(peer, message, notice)
    return failed._replace(state="failed")


def _notify_sender(peer: LocalPeer, message: StoredMessage, notice: str) -> None:
    """Send an automatic note about a direct message. Automatic mail gets none (AUTO-2)."""
    if message.audience != ALL and not message.auto:
        with suppress(SomaError):  # The owner still sees the turn's outcome.
            send_reply(peer, message.id, f"{peer.name} {notice}.", is_notice=True)
