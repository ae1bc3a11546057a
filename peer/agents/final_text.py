"""Send a turn's final text, or a notice, to its reader (CAUSE-8).

The *reader* is the asker of the turn's question, the requester after a reminder, or the owner after
the owner's note or a routine. The text of any other turn is only logged. Each message lists the
request's calls that its reader has not been told (CALL-21). The owner gets a message of their own
about those that must not go unmentioned (CALL-22).
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from peer.agents.connections.actions import (
    Entry,
    Report,
    ReportStore,
    attach_journal,
    prepare_report,
)
from peer.agents.connections.failures import concerns_owner, is_open_failure
from peer.agents.connections.store import CALL, CallStore
from peer.agents.journal.replay import hash_arguments, record_action
from peer.agents.journal.store import ITEM, NOTICE, JournalStore
from peer.agents.peers import find_owner
from peer.agents.turns import causes
from peer.agents.turns.limits import find_obstacle
from peer.agents.turns.markers import UNKNOWN, is_silent, is_unknown, remove_markers
from peer.agents.turns.requesters import find_asking_message, is_still_served
from peer.agents.turns.store import Cause, TurnRecord, TurnStore
from peer.agents.turns.succession import queue_reply
from peer.agents.workspace.store import PROPOSAL
from peer.bus.mail.message import FYI_PRIORITY
from peer.bus.mail.send import send_items
from peer.bus.mail.sender import describe_sender, find_message, load_readable_head
from peer.bus.mail.updates import build_aside, fit_text, queue_aside
from peer.home.caller import TURN_PROGRAM, Caller
from peer.home.local_peer import LocalPeer
from peer.home.storage.mail.messages import StoredMessage
from peer.home.text import trim_text
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.charter_rules import evaluate_policy
from peer.trust.governance.escalations import compose_automatic
from peer.trust.members import shares_inbox
from soma_protocol import limits
from soma_protocol.errors import HomeError, HumanNeededError, SomaError
from soma_protocol.messages import Answer, Body, Completion, Note, build_item
from soma_protocol.page import ALL
from soma_protocol.records import replace

MAX_LINKED_ANSWER_BYTES = 8_000
_REPORT_DELAY_MS = 60_000  # For the next turn to report a refused call together with its answer.
_ID = re.compile("[a-z2-7]{8,26}")


class Reader(NamedTuple):
    """The peer that waits for a turn's final text.

    Attributes:
        address: Its full address.
        request: Its message, to which the text replies, or None.
        is_person: Whether a person reads it, who also gets the text of a turn that must continue.
        routine: The name of the routine or reminder whose result the text is.
        thread: The conversation of a text that replies to no message.
    """

    address: str
    request: StoredMessage | None = None
    is_person: bool = True
    routine: str = ""
    thread: str | None = None

    @property
    def recipient(self) -> str:
        """The invited person for whom its message was signed, or else its address."""
        return (self.request.from_person if self.request else "") or self.address

    @property
    def question(self) -> StoredMessage | None:
        """Its message if that is a question which the turn must settle, or else None."""
        is_served = self.request and self.request.kind == "question" and not self.routine
        return self.request if is_served else None


def find_reader(peer: LocalPeer, requests: Sequence[Cause]) -> Reader | None:
    """Return the reader of the turn that serves some requests, or None if no peer waits."""
    messages = list(filter(None, (causes.find_cause_message(peer, cause) for cause in requests)))
    for message in messages:
        if message.kind == "question" and (head := load_readable_head(message)):
            is_person = head.is_by_user or bool(head.from_person)
            return Reader(_find_return_address(peer, message), message, is_person)
    for cause in requests:
        if cause.reports_to_owner:
            return _find_run_reader(peer, cause)
    for message in reversed(messages):
        head = load_readable_head(message)
        is_request = head and message.audience != ALL and not causes.is_passive(message, head)
        if is_request and causes.get_authority(peer, message) == "owner":
            return Reader(_find_return_address(peer, message), message)
    return None


def _find_run_reader(peer: LocalPeer, run: Cause) -> Reader:
    """Return the requester of a reminder. The owner reads a routine, and stands in for it."""
    message = find_asking_message(peer, run.request_id)
    head = load_readable_head(message) if message else None
    if message is None or head is None:
        return Reader(find_owner(peer), routine=run.routine)
    address = _find_return_address(peer, message)
    if head.is_by_user or head.from_person or head.agent == TURN_PROGRAM:
        return Reader(address, message, head.agent != TURN_PROGRAM, run.routine)
    # A reply would wait for a session that has usually ended, so the session's user gets a note.
    return Reader(address, routine=run.routine, thread=message.thread)


def _find_return_address(peer: LocalPeer, message: StoredMessage) -> str:
    """Return a message's author, or another of the owner's machines if that one is revoked."""
    is_member = get_authorization(peer).admits(message.author)
    return (
        message.author if is_member or not shares_inbox(peer, message.author) else find_owner(peer)
    )


def send_final_text(
    peer: LocalPeer,
    turn: TurnRecord,
    reader: Reader | None,
    text: str,
    *,
    is_waiting: bool,
    commit: Callable[[], None],
) -> None:
    """Send the message that a successful turn owes its reader, if any, and commit the turn with it.

    Args:
        peer: The agent.
        turn: The turn, which is still recorded as running.
        reader: The result of `find_reader`.
        text: The final text.
        is_waiting: Whether a continuation follows, so that the text is only progress.
        commit: Records the end of the turn. It runs once, in a transaction.

    Raises:
        SomaError: The message cannot be sent. `commit` has then had no effect.
    """

    def record_and_commit(ids: Sequence[str]) -> None:
        record_action(peer, turn, ITEM, None, result=" ".join(ids))
        commit()

    if reader is not None:
        report = prepare_report(peer, turn.request_id, reader.recipient, reader.request)
        body, is_automatic = _choose_body(peer, turn, reader, text, report, is_waiting=is_waiting)
        if body is not None:
            send = partial(_send, is_automatic=is_automatic, is_progress=is_waiting)
            send(peer, reader, body, report, record_and_commit)
            return
    with peer.home.transaction():
        commit()


def report_refusals(peer: LocalPeer, request_id: str) -> None:
    """Tell the owner if a call of a request has failed, unless they know (CALL-22).

    A call that no person has approved is reported only if its request ends without listing it.
    It requires a transaction. `announce_calls` reports a call whose outcome is unknown.
    """
    report = prepare_report(peer, request_id, find_owner(peer))
    failures = [each for each in report.entries if each.is_failure and each.outcome != "unknown"]
    calls = [peer.home[CallStore].find(each.subject) for each in failures]
    if any(call and concerns_owner(call) for call in calls):
        text = f"A call that you approved for {peer.name} has not succeeded."
        unused = peer.home[CallStore].list_unused_approvals(peer.clock.wall_ms())
        if {call.id for call in unused} & {entry.subject for entry in report.entries}:
            text += (
                " For a day, your approval also covers its repeat in this request. To end that,"
                " find it with `peer approve --all` on the agent's machine, and deny it."
            )
        queue_report(peer, request_id, report, text)
    elif any(_is_unreported_refusal(peer, each) for each in report.entries):
        unfinished = peer.home[TurnStore].list_causes("pending", "waiting", "held", "failed")
        if all(cause.request_id != request_id for cause in unfinished):
            text = f"A call was refused, and {peer.name} has ended its work without reporting that."
            queue_report(peer, request_id, report, text)


def _is_unreported_refusal(peer: LocalPeer, entry: Entry) -> bool:
    """Return whether no message lists a refused call of the agent, or of its owner's other one."""
    if entry.call is None or entry.outcome != "refused":
        return False
    is_handed_up = bool(entry.call.agent) and not entry.call.claimed_by
    return (entry.is_failure or is_handed_up) and not peer.home[ReportStore].is_reported(entry)


def report_delayed_refusals(peer: LocalPeer) -> None:
    """Apply `report_refusals` to the results of calls that no turn has reported at once."""
    store = peer.home[TurnStore]
    pending_ids = {cause.journal_id for cause in store.list_causes("pending")}
    is_stalled = bool(find_obstacle(peer)) and store.get_running_turn() is None
    overdue_ms = peer.clock.wall_ms() - _REPORT_DELAY_MS
    for request_id in {
        cause.request_id
        for cause in store.list_causes("arrived")
        if cause.kind == CALL and (call := peer.home[CallStore].find(cause.subject))
        if is_open_failure(peer, call)
        if is_stalled or cause.journal_id not in pending_ids or call.changed_at <= overdue_ms
    }:
        with peer.home.transaction(durable=False):
            report_refusals(peer, request_id)


def queue_report(peer: LocalPeer, request_id: str, report: Report, text: str) -> None:
    """Store a note with a request's calls for the owner. Requires a transaction."""
    owner = find_owner(peer)
    if evaluate_policy(peer, Note.kind, owner).verdict in ("approve", "forbidden"):
        return
    note = Note(text=f"{text}\nSee `peer request show {request_id[:8]}`.")
    head = compose_automatic(peer, note).head
    item = build_item(replace(head, actions=report.build_list()), note)
    peer.home.sent.add([item], owner, peer.clock.wall_ms())
    report.record(peer)


def settle_other_questions(peer: LocalPeer, reader: Reader, requests: Sequence[Cause]) -> None:
    """Settle the questions that have steered a turn. Requires the transaction that ends it.

    Args:
        peer: The agent.
        reader: The reader, whose answer covers them too.
        requests: The turn's requests.
    """
    answered_id = reader.request.id if reader.request else None
    for cause in requests:
        message = causes.find_cause_message(peer, cause)
        if message is None or message.kind != "question" or message.id == answered_id:
            continue
        if all(reply.is_interim for reply in causes.list_own_replies(peer, message)):
            queue_reply(peer, message, Completion())


def extract_linked_answer(text: str) -> str:
    """Return the answer in a restricted turn's final text, or "" if it declines."""
    text = remove_markers(text, [UNKNOWN])
    is_declined = is_silent(text) or is_unknown(text)
    return "" if is_declined else fit_text(trim_text(text), MAX_LINKED_ANSWER_BYTES)


def _choose_body(
    peer: LocalPeer,
    turn: TurnRecord,
    reader: Reader,
    text: str,
    report: Report,
    *,
    is_waiting: bool,
) -> tuple[Body | None, bool]:
    """Return the body to send, or None, and whether it is automatic."""
    question = reader.question
    is_to_team = question is not None and question.audience == ALL
    text = remove_markers(text, [UNKNOWN]) if is_to_team else text  # Elsewhere it is a word.
    text = fit_text(trim_text(text))
    is_dropped = is_silent(text) or (is_to_team and is_unknown(text))
    if not (is_dropped or report.entries):
        is_dropped = _was_sent(peer, turn, reader, text, is_progress=is_waiting)
    if is_waiting:
        return None if is_dropped or not reader.is_person else Note(text=text), False
    if not is_dropped:
        return Answer(text=text) if question else Note(text=text), False
    if question is None:
        return None, False
    replies = [reply for reply in causes.list_own_replies(peer, question) if not reply.is_progress]
    if replies and report.entries:  # A completion is shown nowhere.
        return Note(text=f"[{peer.name} has added nothing to its reply.]"), False
    if replies:
        return Completion() if replies[-1].is_interim else None, True
    notice = Note(text=f"{peer.name} ended its turn without an answer to this question.")
    entries = peer.home[JournalStore].list_entries(turn.journal_id)
    if any(entry.kind == PROPOSAL for entry in entries):
        notice = Note(text=f"{peer.name} has proposed a change, which needs its owner's approval.")
    return None if is_to_team else notice, True  # The routing asks the next teammate.


def remove_own_ids(peer: LocalPeer, turn: TurnRecord, text: str) -> str:
    """Remove the lines in which commands such as `peer send` have printed an action's id."""
    entries = peer.home[JournalStore].list_entries(turn.journal_id)
    ids = [word for entry in entries if entry.digest for word in (entry.result or "").split()]

    def is_own_id(word: str) -> bool:
        if not _ID.fullmatch(word):
            return False
        if any(known.startswith(word) and _ID.fullmatch(known) for known in ids):
            return True
        with suppress(SomaError):  # An alert that is still open is not in the journal.
            return bool(peer.home.messages.get(word).is_local)
        return False

    return "".join(line for line in text.splitlines(keepends=True) if not is_own_id(line.strip()))


def _was_sent(
    peer: LocalPeer, turn: TurnRecord, reader: Reader, text: str, *, is_progress: bool
) -> bool:
    """Return whether the reader has this text already, from a turn that served its request."""
    request_id = reader.request.id if reader.request else None
    entries = peer.home[JournalStore].list_entries(turn.journal_id)
    for entry in (entry for entry in entries if entry.kind == ITEM):
        for item_id in (entry.result or "").split():
            message = find_message(peer, item_id)
            head = load_readable_head(message) if message else None
            if not (message and head and message.recipient == reader.recipient):
                continue
            is_related = entry.last_turn_id == turn.id or head.re in (None, request_id)
            is_counted = is_related and (is_progress or not head.is_progress)
            if is_counted and causes.get_text(message).strip() == text.strip():
                return True
    return False


def send_aside(agent: LocalPeer, text: str) -> None:
    """Send the owner a message that an engine has accepted for its user during a turn (ASIDE-1).

    During a halt or a pause, it is stored for later.

    Raises:
        SomaError: The note cannot be sent, for example because a charter forbids it.
    """
    agent = replace(agent, caller=Caller(program=TURN_PROGRAM))
    attach_journal(agent)
    owner = find_owner(agent)
    try:
        send_items(agent, [owner], [build_aside(agent, text)])
    except HumanNeededError:
        queue_aside(agent, owner, text, describe_sender(agent, is_message=True))


def send_notice(peer: LocalPeer, turn: TurnRecord, request: Cause, notice: Note) -> bool:
    """Tell the sender of a request, or the reader of a routine's run, why it gets no answer.

    Each request gets a notice once, and again only if it has stopped again after a retry.

    Args:
        peer: The agent.
        turn: The request's latest turn.
        request: The request.
        notice: The notice. One is sent for each state of the request.

    Returns:
        False if a notice is owed but cannot be sent, for example during a halt.

    Raises:
        HomeError: The home cannot be written.
    """
    message = causes.find_cause_message(peer, request)
    if message is not None and message.audience != ALL and not message.auto:  # AUTO-2.
        reader = Reader(_find_return_address(peer, message), message)
    elif request.reports_to_owner:
        reader = _find_run_reader(peer, request)
    else:
        return True
    # The words are left out, so that a later version can change them without sending it again.
    digest = hash_arguments(NOTICE, [request.routine or request.subject, request.state])
    journal = peer.home[JournalStore]
    entries = journal.list_entries(turn.journal_id)
    if any(
        each.digest == digest and each.turn_id >= (request.turn_id or turn.id) for each in entries
    ):
        return True

    def record_notice(ids: Sequence[str]) -> None:
        journal.add_entry(turn.id, NOTICE, digest=digest, result=" ".join(ids))

    try:
        report = prepare_report(peer, request.request_id, reader.recipient, reader.request)
        _send(peer, reader, notice, report, record_notice, is_automatic=True)
    except HomeError:
        raise
    except SomaError:
        return False
    return True


def _send(
    peer: LocalPeer,
    reader: Reader,
    body: Body,
    report: Report,
    record_ids: Callable[[Sequence[str]], None],
    *,
    is_automatic: bool,
    is_progress: bool = False,
) -> None:
    request = reader.request
    is_early = bool(reader.routine and request and is_still_served(peer, request))
    if reader.routine and isinstance(body, Note):
        body = Note(text=body.text, routine=reader.routine[: limits.line_chars_max])
    attach_journal(peer)
    send_items(
        peer,
        [reader.recipient],
        [body],
        re=request.id if request else None,
        thread=request.thread if request else reader.thread,
        priority=FYI_PRIORITY if is_progress else 2,
        depth=(request.depth if request else 0) + 1 if is_automatic else 0,
        is_interim=is_progress or is_early,
        actions=report.build_list(),
        in_transaction=partial(report.record, peer),
        record_ids=record_ids,
    )
