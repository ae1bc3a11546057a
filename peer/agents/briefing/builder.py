"""Collect the data that a turn is given. `peer.agents.briefing.prompt` writes it as text.

The request, its answers and the parent of a reply are complete. Any other message may be cut, but
keeps its id, by which it can be read. `omitted` counts the entries that are left out.
Nothing that an untrusted peer wrote is included, except admitted insights and the answer of a
linked agent that was asked (CAUSE-1).
"""

from __future__ import annotations

import json
import os
from collections.abc import Sequence

from peer.agents.briefing.added_steps import list_added_steps
from peer.agents.briefing.background import remove_background
from peer.agents.briefing.confinement import confine_briefing
from peer.agents.briefing.mail import describe_mail, find_sent_mail, list_mail_history
from peer.agents.briefing.models import (
    EarlierAnswer,
    HeldCall,
    JournalTurn,
    PastTurn,
    RecentTurn,
    SentItem,
    TurnBriefing,
    TurnBudget,
    TurnCall,
    TurnCause,
    TurnGoal,
    TurnMessage,
    TurnOffer,
)
from peer.agents.briefing.notices import is_outdated_notice
from peer.agents.connections.kept_servers import explain_lost_state
from peer.agents.connections.results import CallResult
from peer.agents.connections.states import compute_approval_id, describe_outcome
from peer.agents.connections.store import CALL, CallStore, StoredCall
from peer.agents.definition.config import HEARTBEAT, load_agent_config
from peer.agents.definition.directory import read_checklist
from peer.agents.final_text import find_reader
from peer.agents.journal.descriptions import JournalAction, QuotedMessage, describe_actions
from peer.agents.journal.store import CANCELLATION, JournalEntry, JournalStore
from peer.agents.routines.runs import unpack_event
from peer.agents.routines.status import RoutineStatus, list_routines
from peer.agents.routines.store import RoutineStore
from peer.agents.snapshots.changes import list_file_notices
from peer.agents.turns import causes
from peer.agents.turns.hooks import list_sections
from peer.agents.turns.limits import compute_turn_limits
from peer.agents.turns.outcomes import SEARCH, SILENCE
from peer.agents.turns.repairs import is_hosts_note
from peer.agents.turns.sight import Sight, load_sight
from peer.agents.turns.store import REJECTED, WITHHELD, Cause, TurnRecord, TurnStore
from peer.agents.turns.succession import may_be_begun
from peer.agents.workspace.store import list_current_proposals
from peer.bus.mail.restricted import name_insight_readers
from peer.bus.mail.sender import find_message, get_source, list_passed, name_author, remove_heading
from peer.home.caller import GOAL_PROGRAM
from peer.home.local_peer import LocalPeer
from peer.home.storage.mail.messages import StoredMessage
from peer.home.text import Row, format_timestamp, one_line, truncate
from peer.knowledge.insights.visibility import filter_readable
from peer.platform.encoding import decode_bytes
from peer.trust.governance.authorization import get_authorization
from peer.trust.policy import Action, build_classifier, find_allowed_ids
from soma_protocol import canonical
from soma_protocol.errors import NotFoundError, RuleError, ShareError, UsageError
from soma_protocol.page import ALL
from soma_protocol.records import replace

MAX_ENTRIES = 5  # For limited sections, and the earlier messages of a thread.
MAX_RECENT_TURNS = 3
MAX_ROUTINES = 10
MAX_PROPOSALS = 10
MAX_ALERTS = 5
MAX_REQUESTS = 10
MAX_EARLIER_INPUTS = 10  # Of one request, apart from its first.
MAX_OFFERS = 20
MAX_HELD_CALLS = 20
MAX_JOURNAL_CHARS = 32_000  # Of the actions. The answers to them are not counted.
_LINE_CHARS = 120
_PARAGRAPH_CHARS = 400
_THREAD_CHARS = 1_500
_ACTION_CHARS = 2_000
_SCANNED_ITEMS = 200
_NO_FILES = "\n[Its attachments cannot be read. If you need them, ask the sender for them again.]"


def build_briefing(peer: LocalPeer, turn: TurnRecord, inputs: str) -> TurnBriefing:
    """Return the briefing of a turn that has just begun.

    Args:
        peer: The agent.
        turn: The turn.
        inputs: The directory in which to save attachments.
    """
    # Every tick of an agent imports this module, and most start no turn.
    from peer.agents.briefing.insights import select_insights
    from peer.agents.briefing.last_report import find_last_report
    from peer.agents.briefing.requests import list_open_requests
    from peer.agents.teammates.query import list_team

    config = load_agent_config(peer.home)
    policy = get_authorization(peer).policy
    given = _list_given_causes(peer, turn)
    sight = load_sight(peer)
    omitted: dict[str, int] = {}

    def keep_first[T](name: str, entries: Sequence[T], limit: int) -> tuple[T, ...]:
        if len(entries) > limit:
            omitted[name] = len(entries) - limit
        return tuple(entries[:limit])

    messages = load_messages(peer, [cause for cause in given if not cause.is_served], inputs)
    messages = tuple(sorted(messages, key=lambda message: message.kind != "question"))
    continued = load_messages(peer, [cause for cause in given if cause.is_served], inputs)
    mail_history, omitted["mail_history"] = list_mail_history(peer, turn.request_id, given)
    messages = tuple(
        replace(message, history=mail_history) if message.mail else message for message in messages
    )
    reader = find_reader(peer, [cause for cause in given if cause.parent_turn is None])
    journal, omitted["journal"] = list_journal(peer, turn, before_id=turn.id)
    is_scheduled = any(cause.routine == HEARTBEAT for cause in given)
    checklist = read_checklist(config.directory) if is_scheduled else ""
    subjects = _list_subjects(peer, given, [*messages, *continued])
    subjects = subjects or [*checklist.splitlines(), *(goal.text for goal in policy.goals)]
    insights, omitted["insights"] = select_insights(peer, subjects)
    team, omitted["team"] = list_team(peer, turn.request_id)
    proposals = list_current_proposals(peer, sight.turn_ids if sight else None)
    sections = {}
    for section in list_sections():
        data = section.build(peer, given)
        if section.is_limited:
            data = list(keep_first(section.name, data, max(MAX_ENTRIES, len(given))))
        sections[section.name] = data
    briefing = TurnBriefing(
        agent=peer.name,
        role=config.role,
        now=format_timestamp(turn.started_at),
        causes=_list_causes(peer, turn, continued),
        messages=messages,
        open_questions=tuple(message for message in continued if message.kind == "question"),
        earlier_answers=_load_earlier_answers(peer, turn, inputs),
        reader=peer.short_name(reader.recipient) if reader else "",
        audience=name_insight_readers(peer, is_exported=config.exports_insights),
        journal=journal,
        checklist=checklist,
        last_report=find_last_report(peer, given),
        offers=keep_first("offers", _list_offers(peer) if is_scheduled else (), MAX_OFFERS),
        routines=keep_first("routines", _list_coming_routines(peer, sight), MAX_ROUTINES),
        proposals=keep_first("proposals", proposals, MAX_PROPOSALS),
        held_calls=keep_first("held_calls", _list_held_calls(peer, turn), MAX_HELD_CALLS),
        mail_history=mail_history,
        goals=[TurnGoal(id=goal.id, text=goal.text) for goal in policy.goals],
        idle_goals=_list_idle_goals(peer) if is_scheduled and policy.goals else (),
        values=policy.values,
        team=team,
        insights=insights,
        memories=(),
        recent_turns=_list_recent_turns(peer, turn),
        file_notices=list(list_file_notices(peer.home, MAX_ENTRIES)),
        budget=_describe_budget(peer, turn),
        open_alerts=keep_first("open_alerts", _list_open_alerts(peer), MAX_ALERTS),
        omitted={name: count for name, count in omitted.items() if count},
        sections=sections,
        request=turn.request_id,
        requests=keep_first("requests", list_open_requests(peer, turn), MAX_REQUESTS),
    )
    return _settle_background(peer, turn, given, briefing, subjects, sight)


def _settle_background(
    peer: LocalPeer,
    turn: TurnRecord,
    given: Sequence[Cause],
    briefing: TurnBriefing,
    subjects: Sequence[str],
    sight: Sight | None,
) -> TurnBriefing:
    """Confine a briefing. Add the memories, or after a rejection remove all other work's texts."""
    from peer.agents.briefing.memories import add_memories

    briefing = confine_briefing(briefing, sight) if sight else briefing
    attempts = peer.home[TurnStore].list_journal_turns(turn.journal_id)
    if any(cause.failures for cause in given) and any(each.is_rejected for each in attempts):
        return _count_showings(peer, remove_background(briefing))
    return _count_showings(peer, add_memories(peer, briefing, subjects, sight))


def _list_given_causes(peer: LocalPeer, turn: TurnRecord) -> list[Cause]:
    unhandled = peer.home[TurnStore].list_causes("pending", "arrived")
    given = [cause for cause in unhandled if cause.turn_id == turn.id]
    return [cause for cause in given if not _is_outdated(peer, cause.kind, cause.subject)] or given


def _is_outdated(peer: LocalPeer, kind: str, subject: str) -> bool:
    message = find_message(peer, subject) if kind == "message" else None
    return message is not None and is_outdated_notice(peer, message)


def _list_subjects(
    peer: LocalPeer, given: Sequence[Cause], messages: Sequence[TurnMessage]
) -> list[str]:
    """Return the texts that a turn is about, for which insights and memories are searched."""
    subjects = [causes.get_text(question) for question in _list_asked(peer, given)]
    subjects += [message.text for message in messages]
    return subjects + [cause.text for cause in given if cause.routine not in ("", HEARTBEAT)]


def _count_showings(peer: LocalPeer, briefing: TurnBriefing) -> TurnBriefing:
    """Count a briefing's insights as shown, including those of introductions, and return it."""
    from peer.knowledge.insights.curation.usage import record_showing

    ids = [row.id for row in briefing.insights]
    for section in list_sections():
        if section.is_introduction and (data := briefing.sections[section.name]):
            ids += [row["id"] for row in data["insights"]]
    record_showing(peer, ids, "briefing")
    return briefing


def _list_causes(
    peer: LocalPeer, turn: TurnRecord, continued: Sequence[TurnMessage]
) -> list[TurnCause]:
    requests = {message.id: message for message in continued}
    doubt, rows = _describe_doubt(peer, turn), json.loads(turn.causes)
    return [
        TurnCause.from_row(
            row | _describe_request(requests.get(row["id"])) | _describe_run(peer, row) | doubt
        )
        for row in [row for row in rows if not _is_outdated(peer, row["kind"], row["id"])] or rows
    ]


def _list_idle_goals(peer: LocalPeer) -> list[str]:
    from peer.agents.teammates.goals import list_unserved_goals

    return list_unserved_goals(peer)


def _list_offers(peer: LocalPeer) -> list[TurnOffer]:
    from peer.agents.assignments.listings import list_offers

    return [
        TurnOffer(
            id=offer.id,
            sender=peer.short_name(offer.requester),
            to=offer.target,
            text=one_line(offer.text, _PARAGRAPH_CHARS),
        )
        for offer in list_offers(peer)
    ]


def _describe_request(request: TurnMessage | None) -> Row:
    """Return the further fields of a cause that is a continued message, or else none."""
    return {"text": request.text, "message": request.to_json()} if request else {}


def _describe_doubt(peer: LocalPeer, turn: TurnRecord) -> Row:
    return {"may_be_begun": True} if may_be_begun(peer, turn.journal_id) else {}


def _describe_run(peer: LocalPeer, row: Row) -> Row:
    """Return the further fields of a cause that is a routine's run, or else none."""
    cause = peer.home[TurnStore].find_cause("routine", row["id"])
    run = peer.home[RoutineStore].find_run(row["id"])
    if cause is None or run is None:
        return {}
    return {
        "text": cause.text,
        "set_by": run.set_by,
        "trigger": run.trigger,
        "due_at": format_timestamp(run.due_at),
        "is_continued": bool(cause.is_served),
    }


def _list_open_alerts(peer: LocalPeer) -> list[QuotedMessage]:
    alerts = peer.home.messages.list_open_alerts(("warn", "critical"), include_direct=True)
    return [
        QuotedMessage(id=alert_id, sender=peer.name, text=one_line(text, _LINE_CHARS))
        for alert_id, text in reversed(alerts)
    ]


def _list_coming_routines(peer: LocalPeer, sight: Sight | None) -> list[RoutineStatus]:
    routines = [
        RoutineStatus.from_row(routine | {"text": one_line(routine.text, _LINE_CHARS)})
        for routine in list_routines(peer, sight)
        if routine.set_by != "default"
        if routine.next_at or routine.every or routine.set_by == "owner"
    ]
    return sorted(routines, key=lambda row: (row.next_at is None, row.next_at or ""))


def _load_events(peer: LocalPeer, given: Sequence[Cause], inputs: str) -> list[TurnMessage]:
    events = []
    for cause in given:
        if cause.routine and (run := peer.home[RoutineStore].find_run(cause.subject)) and run.data:
            text, paths = unpack_event(peer, run, inputs)
            event = TurnMessage(
                run.subject, run.routine, peer.name, "event", text, run.subject, "automatic"
            )
            events.append(replace(event, attachments=paths, mail=describe_mail(peer, run)))
    return events


def _list_asked(peer: LocalPeer, given: Sequence[Cause]) -> list[StoredMessage]:
    """Return the agent's own questions whose results are among a turn's causes."""
    ids = [cause.subject.partition("/")[0] for cause in given if cause.kind in (SEARCH, SILENCE)]
    return [message for item_id in dict.fromkeys(ids) if (message := find_message(peer, item_id))]


def _load_expert_answers(peer: LocalPeer, given: Sequence[Cause]) -> list[TurnMessage]:
    questions = _list_asked(peer, given)
    if not questions:
        return []
    from peer.knowledge.questions.findings import find_expert_answer  # Few turns need it.

    return [
        TurnMessage(
            answer.id,
            answer.author,
            peer.name,
            answer.kind,
            causes.get_text(answer),
            question.thread,
            "linked",
            re=question.id,
        )
        for question in questions
        if (answer := find_expert_answer(peer, question.id))
    ]


def _describe_budget(peer: LocalPeer, turn: TurnRecord) -> TurnBudget:
    micro_usd, turn_count = compute_turn_limits(peer, turn)
    return TurnBudget(dollars=micro_usd / 1e6, turns=turn_count)


def _list_held_calls(peer: LocalPeer, turn: TurnRecord) -> list[HeldCall]:
    awaited = peer.home[TurnStore].list_causes("awaited")
    request_ids = {cause.subject: cause.request_id for cause in awaited}
    rows = [
        HeldCall(
            id=call.id,
            approval=compute_approval_id(peer.name, call),
            request=request_ids.get(call.subject, ""),
            **call.call._replace(data=truncate(call.data, _PARAGRAPH_CHARS))._asdict(),
        )
        for call in reversed(peer.home[CallStore].list_open())
        if call.state == "held"
    ]
    return sorted(rows, key=lambda row: row.request != turn.request_id)


def _load_call_results(peer: LocalPeer, given: Sequence[Cause], inputs: str) -> list[TurnMessage]:
    calls = [peer.home[CallStore].find(cause.subject) for cause in given if cause.kind == CALL]
    return [_load_call_result(peer, call, inputs) for call in filter(None, calls)]


def _load_call_result(peer: LocalPeer, call: StoredCall, inputs: str) -> TurnMessage:
    from peer.agents.connections.reply_files import ReplyFolder, load_reply  # Few turns need it.

    result = CallResult(call.state, describe_outcome(call), call.id)
    if call.state == "done":
        result = ReplyFolder(inputs).deliver(result, load_reply(peer, call))
    return TurnMessage(
        call.id,
        call.connection,
        peer.name,
        "answer",
        result.text,
        call.id,
        "automatic",
        re=call.id,
        attachments=tuple(filter(None, [*result.files, result.text_path])),
        call=TurnCall(
            **call.call._asdict(),
            state=call.state,
            status=call.status,
            is_error=bool(call.is_error),
            corrected_fields=call.corrected_fields,
            lost_state=explain_lost_state(peer, call) or None,
            reply_headers=dict(result.headers) or None,
            notices=result.notices or None,
        ),
    )


def list_journal(
    peer: LocalPeer, turn: TurnRecord, *, before_id: int
) -> tuple[list[JournalTurn], int]:
    """Return `TurnBriefing.journal`, and the number of actions that did not fit.

    Args:
        peer: The agent.
        turn: A turn of the journal.
        before_id: Only turns with a lower id are described.
    """
    turns = _list_request_turns(peer, turn)
    actions: list[JournalAction] = []
    for journal_id in dict.fromkeys(earlier.journal_id for earlier in turns):
        entries = peer.home[JournalStore].list_entries(journal_id)
        calls = peer.home[CallStore].list_in_journal(journal_id)
        details = {call.entry_id: _describe_call(peer, call) for call in calls}
        actions += describe_actions(peer, entries, details)
    added = list_added_steps(peer, turns)
    for repair, entries in added.items():
        actions += describe_actions(peer, entries)
        is_private = peer.home[TurnStore].select_event_requests([turn.request_id])
        turns = sorted([*turns, repair._replace(summary="", error="") if is_private else repair])
    rejected_ids = {each.id for each in turns if each.is_rejected}
    for action in actions:
        if action["turn"] in rejected_ids and action["id"] is None:
            action["result"] = action["result"] and WITHHELD
        action["text"] = one_line(action["text"], _ACTION_CHARS)
        action["result"] = action["result"] and one_line(action["result"], _PARAGRAPH_CHARS)
        if action["kind"] == "question" and (question := find_message(peer, action["id"])):
            replies = _keep_trusted(peer, causes.list_replies(peer, question))
            action["replies"] = [_quote_message(peer, reply) for reply in replies if reply.read_at]
            results = peer.home[TurnStore].list_history(SEARCH, question.id)
            if all(result.state == "handled" for result in results):
                action["replies"] += [
                    QuotedMessage(id=answer.id, sender=answer.sender, text=answer.text)
                    for answer in _load_expert_answers(peer, results)
                ]
    kept = _fit_actions(actions)
    rows = []
    for earlier in turns:
        own = [row for row in kept if row.turn == earlier.id]
        is_first = earlier.id == earlier.journal_id != turn.journal_id
        is_first = is_first and all(earlier.id != repair.id for repair in added)
        inputs = _quote_inputs(peer, earlier.journal_id) if is_first else []
        if earlier.id < before_id and (own or inputs or earlier.id >= before_id - MAX_RECENT_TURNS):
            fields = _describe_turn(earlier)
            error = REJECTED if earlier.is_rejected else earlier.error
            rows.append(JournalTurn(**fields, error=error, actions=own, inputs=inputs))
    return rows, len(actions) - len(kept)


def _describe_call(peer: LocalPeer, call: StoredCall) -> Row:
    fields: Row = {"outcome": call.outcome, "call": call.id}
    if mail_id := find_sent_mail(peer, call):
        fields |= {"mail": mail_id, "files": [name for _, name in call.call.list_uploads()]}
    return fields


def _list_request_turns(peer: LocalPeer, turn: TurnRecord) -> list[TurnRecord]:
    """Return the turns of a turn's journal, and of the first and the last inputs of its request."""
    store = peer.home[TurnStore]
    others = dict.fromkeys(each.journal_id for each in store.list_request_turns(turn.request_id))
    journal_ids = {*list(others)[:1], *list(others)[-MAX_EARLIER_INPUTS:], turn.journal_id}
    return sorted(each for key in journal_ids for each in store.list_journal_turns(key))


def _quote_inputs(peer: LocalPeer, journal_id: int) -> list[QuotedMessage]:
    quotes = []
    for cause in peer.home[TurnStore].list_inputs(journal_id):
        if message := causes.find_cause_message(peer, cause):
            trusted = _keep_trusted(peer, [message])
            quotes += [_quote_message(peer, each, _THREAD_CHARS) for each in trusted]
        elif cause.text and not peer.home[TurnStore].is_withheld(cause.subject):
            run = peer.home[RoutineStore].find_run(cause.subject)
            data = decode_bytes(run.data or b"").text if run else ""
            if run and (mail := describe_mail(peer, run)):
                data = f"(for mail {mail.id})"  # The history of its thread has the text.
            text = one_line(f"{cause.text} {data}", _THREAD_CHARS)
            quotes.append(QuotedMessage(id="", sender=cause.routine or cause.kind, text=text))
    return quotes[-MAX_ENTRIES:]


def _fit_actions(actions: Sequence[JournalAction]) -> list[JournalAction]:
    """Return the actions that fit, and every changing call with its outcome (CALL-20).

    The oldest calls of an engine's tools go first, then the replies to changing calls and the ends
    of their texts, and then the other actions.
    """

    def measure(row: JournalAction) -> int:
        return len(row.text) + len(row.result or "") + _LINE_CHARS

    kept = dict(enumerate(actions))
    excess_chars = sum(map(measure, actions)) - MAX_JOURNAL_CHARS
    ranks = {"tool_call": 0, CALL: 1}
    for index in sorted(kept, key=lambda at: ranks.get(actions[at].kind, 2)):
        row = actions[index]
        if excess_chars <= 0 or row.replies:
            continue
        excess_chars -= measure(kept.pop(index))
        if row.kind == CALL:
            cut = {"text": one_line(row.text, 2 * _LINE_CHARS), "result": row.result and ""}
            kept[index] = JournalAction.from_row(row | cut)
            excess_chars += measure(kept[index])
    return [kept[index] for index in sorted(kept)]


def load_messages(peer: LocalPeer, given: Sequence[Cause], inputs: str) -> tuple[TurnMessage, ...]:
    """Return the messages, events and results among a turn's causes.

    Args:
        peer: The agent.
        given: The causes.
        inputs: The directory in which to save attachments.

    Raises:
        OSError: An attachment cannot be saved.
    """
    stored = [
        message
        for cause in given
        if cause.kind in ("message", "alert") and (message := find_message(peer, cause.subject))
    ]
    stored = _keep_in_sight(peer, stored)
    shown_ids = {message.id for message in stored}
    messages = [*_load_events(peer, given, inputs), *_load_call_results(peer, given, inputs)]
    messages += _load_expert_answers(peer, given)
    for message in sorted(stored, key=lambda entry: entry.row_id):
        thread = _keep_trusted(peer, peer.home.messages.list_thread(message.thread))
        thread = [entry for entry in thread if not get_source(entry)]
        fields = canonical.decode(message.data)
        earlier = [
            entry for entry in thread if entry.id not in shown_ids and entry.row_id < message.row_id
        ]
        # The first message states the subject of a long conversation.
        kept = [*earlier[:1], *earlier[1:][1 - MAX_ENTRIES :]]
        history = [
            _quote_message(peer, entry, None if entry.id == fields.get("re") else _THREAD_CHARS)
            for entry in earlier
            if entry in kept or entry.id == fields.get("re")
        ]
        shown_ids.update(row.id for row in history)
        paths = _save_files(peer, message, inputs) if fields.get("attachments") else ()
        messages.append(
            TurnMessage(
                id=message.id,
                sender=peer.short_name(message.sender),
                to=ALL if message.audience == ALL else peer.name,
                kind="match" if message.is_match else message.kind,
                text=causes.get_text(message) + (_NO_FILES if paths is None else ""),
                thread=message.thread,
                authority=causes.get_authority(peer, message),
                re=fields.get("re"),
                history=history,
                omitted_history=len(earlier) - len(history),
                attachments=paths or (),
                quote=fields["body"].get("quote") or "",
                occasion=_name_occasion(peer, message),
            )
        )
    return tuple(messages)


def _name_occasion(peer: LocalPeer, message: StoredMessage) -> str:
    if message.agent == GOAL_PROGRAM and build_classifier(peer).is_owner(message.sender):
        return "goal"
    return "trouble" if is_hosts_note(peer, message.id) else ""


def _load_earlier_answers(peer: LocalPeer, turn: TurnRecord, inputs: str) -> list[EarlierAnswer]:
    rows = []
    for cause in peer.home[TurnStore].list_request_causes(turn.request_id):
        question = causes.find_cause_message(peer, cause) if cause.journal_id else None
        passed = list_passed(peer, question) if question else []
        order = (
            canonical.decode(question.data)["body"].get("after", []) if question and passed else []
        )
        passed.sort(key=lambda pair: ([*order, pair[1].request].index(pair[1].request), pair[1].at))
        for note, source in passed:
            if _keep_trusted(peer, [note]) and not peer.home[TurnStore].is_withheld(cause.subject):
                paths = _save_files(peer, note, inputs) if causes.list_file_names(note) else []
                sender = name_author(peer, source)
                if not build_classifier(peer).has_same_user(note.author):  # It is only a claim.
                    sender += f" (via {peer.short_name(note.author)})"
                rows.append(
                    EarlierAnswer(
                        id=note.id,
                        request=source.request,
                        sender=sender,
                        text=remove_heading(note) + _NO_FILES * (paths is None),
                        attachments=paths or [],
                    )
                )
    return rows


def _keep_in_sight(peer: LocalPeer, messages: Sequence[StoredMessage]) -> list[StoredMessage]:
    sight = load_sight(peer) if messages else None
    return [message for message in messages if sight is None or sight.has_message(peer, message)]


def _keep_trusted(peer: LocalPeer, messages: Sequence[StoredMessage]) -> list[StoredMessage]:
    trusted_ids = find_allowed_ids(
        peer, Action.SHOW_TEXT, [entry for entry in messages if not entry.is_local]
    )
    return [
        message
        for message in _keep_in_sight(peer, messages)
        # An automatic message of the agent's own may quote an untrusted peer.
        if message.id in trusted_ids or (message.is_local and not message.auto)
        if message.has_content
        if message.kind in causes.MESSAGE_KINDS and not is_outdated_notice(peer, message)
    ]


def _quote_message(
    peer: LocalPeer, message: StoredMessage, max_chars: int | None = None
) -> QuotedMessage:
    text = WITHHELD if peer.home[TurnStore].is_withheld(message.id) else causes.get_text(message)
    text = text if max_chars is None else one_line(text, max_chars)
    text += causes.describe_files(message)
    return QuotedMessage(id=message.id, sender=peer.short_name(message.sender), text=text)


def _save_files(peer: LocalPeer, message: StoredMessage, inputs: str) -> list[str] | None:
    """Return the paths of a message's saved attachments, or None if one is lost or damaged."""
    from peer.bus.mail.save_attachments import save_attachments

    folder = os.path.join(inputs, message.id[:8])
    os.makedirs(folder, exist_ok=True)
    try:
        return [saved.path for saved in save_attachments(peer, message, folder)]
    except UsageError as error:  # The disk is full, so the turn is postponed.
        raise OSError(str(error)) from error
    except NotFoundError, RuleError, ShareError:  # Waiting for it would block all other mail.
        return None


def _describe_turn(turn: TurnRecord) -> PastTurn:
    return PastTurn(
        id=turn.id,
        started_at=format_timestamp(turn.started_at),
        outcome=turn.outcome,
        summary=one_line(turn.summary, _PARAGRAPH_CHARS),
    )


def _list_recent_turns(peer: LocalPeer, current: TurnRecord) -> list[RecentTurn]:
    """Describe the last turns, and the earlier ones that the current one continues."""
    turns = [
        turn
        for turn in peer.home[TurnStore].list_own_turns(_SCANNED_ITEMS)
        if turn.outcome != "running"
        if not (turn.is_postponed or turn.is_rejected) or _list_own_entries(peer, turn)
    ]
    continued = [
        turn for turn in turns if turn.journal_id == current.journal_id and turn.outcome == "done"
    ]
    shown = sorted({*turns[:MAX_RECENT_TURNS], *continued[:MAX_ENTRIES]})
    return [
        RecentTurn(
            **_describe_turn(turn._replace(summary=f"{turn.error} {turn.summary}".strip())),
            received=_list_received(peer, turn),
            sent=_list_sent(peer, turn, _PARAGRAPH_CHARS if turn in continued else _LINE_CHARS),
            calls=_list_calls(peer, turn),
            is_continued=turn in continued,
            routine=json.loads(turn.causes)[0].get("routine", ""),
            cancelled=_list_cancelled_actions(peer, turn),
        )
        for turn in shown
    ]


def _list_own_entries(peer: LocalPeer, turn: TurnRecord) -> list[JournalEntry]:
    entries = peer.home[JournalStore].list_entries(turn.journal_id)
    return [entry for entry in entries if entry.turn_id == turn.id]


def _list_calls(peer: LocalPeer, turn: TurnRecord) -> list[str]:
    entries = [entry for entry in _list_own_entries(peer, turn) if entry.kind == CALL]
    if turn.is_rejected:  # A result may have been the reason.
        entries = [entry._replace(result=entry.result and WITHHELD) for entry in entries]
    return list(map(_describe_entry, entries[-MAX_ENTRIES:]))


def _describe_entry(entry: JournalEntry) -> str:
    return (
        f"{'Call' if entry.kind == CALL else 'Action'} {one_line(entry.text, _LINE_CHARS)}."
        f" Result: {one_line('unknown' if entry.result is None else entry.result, 2 * _LINE_CHARS)}"
    )


def _list_cancelled_actions(peer: LocalPeer, turn: TurnRecord) -> list[str] | None:
    """Return the last further actions of a cancelled turn's journal, or None for another turn."""
    if all(entry.kind != CANCELLATION for entry in _list_own_entries(peer, turn)):
        return None
    entries = [
        entry
        for entry in peer.home[JournalStore].list_entries(turn.journal_id)
        if entry.text and (entry.kind, entry.turn_id) != (CALL, turn.id)
    ]
    return list(map(_describe_entry, entries[-MAX_ENTRIES:]))


def _list_received(peer: LocalPeer, turn: TurnRecord) -> list[QuotedMessage]:
    """Return a successful turn's requests, without which its answers cannot be understood."""
    messages = [
        message
        for cause in json.loads(turn.causes)
        if causes.is_item_cause(cause["kind"])
        if (message := find_message(peer, cause["id"]))
        if message.kind in ("note", "question", "alert") and not message.auto
    ]
    trusted = _keep_trusted(peer, messages) if turn.outcome == "done" else []
    return [_quote_message(peer, message, _LINE_CHARS) for message in trusted[-MAX_ENTRIES:]]


def _list_sent(peer: LocalPeer, turn: TurnRecord, reply_chars: int) -> list[SentItem]:
    rows = []
    row_ids = peer.home[TurnStore].list_sent_row_ids(turn)[-MAX_ENTRIES:]
    for message in peer.home.messages.get_by_row_ids(row_ids):
        node = peer.home.nodes.get(message.id) if message.is_restricted else None
        if node and not filter_readable(peer, [node]):
            continue
        is_question = message.kind == "question"
        replies = _keep_trusted(peer, causes.list_replies(peer, message)) if is_question else []
        rows.append(
            SentItem(
                id=message.id,
                to=ALL if message.audience == ALL else peer.short_name(message.recipient),
                kind=message.kind,
                text=one_line(causes.get_text(message), _LINE_CHARS)
                + causes.describe_files(message),
                replies=[_quote_message(peer, reply, reply_chars) for reply in replies[-2:]],
            )
        )
    return rows
