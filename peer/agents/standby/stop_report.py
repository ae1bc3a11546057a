"""Report a replaced host's work since its last copy to the agent and its owner (STANDBY-6).

The machine writes both messages, because the agent's key here may no longer sign any. They are
queued in one transaction with the number of the term, before anything of the agent is deleted. So
a kill neither loses nor repeats them.
"""

from __future__ import annotations

import json
import os
from collections.abc import Sequence

from peer.agents.connections.actions import describe_call
from peer.agents.connections.doubt import compute_denial_digest, list_call_digests
from peer.agents.connections.mail.store import MailStore
from peer.agents.connections.permissions import find_connection
from peer.agents.connections.store import CallStore, StoredCall
from peer.agents.definition.config import load_agent_config
from peer.agents.peers import find_owner
from peer.agents.replication.copies import load_description
from peer.agents.replication.status import MAX_FILE_BYTES
from peer.agents.routines.inheritance import export_reminders
from peer.agents.routines.store import RoutineStore
from peer.agents.snapshots.transfer import export_files
from peer.agents.standby_record import Standby, save_standby
from peer.agents.turns.causes import get_text
from peer.agents.turns.rivals import compute_digest, index_rules
from peer.agents.turns.states import UNFINISHED_INPUT_STATES
from peer.agents.turns.store import TurnRecord, TurnStore
from peer.bus.mail.updates import MAX_TEXT_BYTES, fit_text, send_update
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.storage.paths import write_private
from peer.home.text import format_count, format_minute, format_timestamp, one_line
from peer.trust.governance.escalations import compose_automatic
from peer.trust.governance.terms import find_term
from soma_protocol import limits
from soma_protocol.errors import SomaError
from soma_protocol.governance.documents import Member
from soma_protocol.messages import Answer, Note, Question, Stopped, StoppedCall
from soma_protocol.records import replace

_MAX_LISTED_CALLS = 300  # In the agent's report, which must fit an item. The owner gets them all.


def report_stop(host: LocalPeer, agent: LocalPeer, member: Member) -> None:
    """Queue the report of an agent that can no longer act here, unless that is done.

    Raises:
        HomeError: The home cannot be written.
    """
    reported_term = state_keys.REPORTED_TERM[member.name]
    stamp = f"{agent.home.state.epoch} {member.term}"
    if host.home.state.get(reported_term) == stamp:
        return
    since_ms = _find_copy_time(host, member)
    turns = [
        turn
        for turn in reversed(agent.home[TurnStore].list_turns())
        if max(turn.started_at, turn.ended_at or 0) >= since_ms
    ]
    calls = [
        call
        for call in reversed(agent.home[CallStore].list_changed_since(since_ms))
        if call.outcome in ("done", "unknown")
    ]
    has_files = any(turn.changes for turn in turns) or _has_unsent_files(agent)
    reminders, unsent = export_reminders(agent)
    losses = [
        f"This reminder is not set on {member.host}:\n{_quote(reminder.text)}"
        for reminder in unsent
        if reminder.added_at >= since_ms
    ]
    losses += (
        f"This routine ({routine.every}) is not set on {member.host}:\n{_quote(routine.text)}"
        for routine in agent.home[RoutineStore].list_all()
        if routine.set_by == "agent" and routine.every and routine.added_at >= since_ms
    )
    losses += _list_undelivered(agent, since_ms)
    losses += _list_moved_mails(agent, calls, since_ms)
    is_paused = agent.home.state.get(state_keys.AGENT_PAUSED_AT) > since_ms
    if is_paused:
        losses.append(
            f"It was paused on {host.name}, so it pauses on {member.host} too."
            f" To continue, run `peer agent resume {agent.name}`."
        )
    text = _format_note(host, agent, member, calls, losses, has_files=has_files)
    report = replace(_build_report(member, turns, calls), reminders=reminders)
    report = _add_stops(agent, replace(report, is_paused=is_paused), since_ms)
    if agent.home.state.get(state_keys.CALLS_LOST_UNTIL) > since_ms:  # It cannot know its work.
        report = replace(report, has_worked=True)
    with host.home.transaction():
        send_update(host, agent.address, report)
        if text:
            _notify_owner(host, find_owner(agent), text)
        host.home.state.put(reported_term, stamp)


def report_unused_term(host: LocalPeer, member: Member, standby: Standby) -> Standby:
    """Report the stop of a takeover that had signed its term but never ran; return the record."""
    if not 0 < standby.signed_term < member.term:
        return standby
    standby = replace(standby, signed_term=0)
    with host.home.transaction():
        send_update(host, host.full_address(member.name), _build_report(member, (), ()))
        save_standby(host, standby)
    return standby


def _find_copy_time(host: LocalPeer, member: Member) -> int:
    """Return the time of the copy from which an agent has continued, or 0 if that is unknown."""
    term = find_term(host.home, member.keys[-1].key)
    is_known = term and term.number == member.term and term.copy_at <= host.clock.wall_ms()
    return term.copy_at if term and is_known else 0


def _build_report(
    member: Member, turns: Sequence[TurnRecord], calls: Sequence[StoredCall]
) -> Stopped:
    entries = [
        StoppedCall(digest=digest, at=call.changed_at, is_done=call.outcome == "done")
        for call in calls
        for digest in list_call_digests(call)
    ]
    causes = (cause for turn in turns for cause in json.loads(turn.causes))
    inputs = dict.fromkeys(compute_digest(cause["kind"], cause["id"]) for cause in causes)
    return Stopped(
        term=member.term,
        has_worked=bool(turns or calls),
        calls=tuple(entries[-_MAX_LISTED_CALLS:]),
        inputs=tuple(inputs)[-limits.handled_ids_max :],
    )


def _add_stops(agent: LocalPeer, report: Stopped, since_ms: int) -> Stopped:
    """Add the remaining rules, the cancellations and the denials to a report (STANDBY-12)."""
    home = agent.home
    rules = tuple(index_rules(home))[:_MAX_LISTED_CALLS]  # The new host revokes any others.
    sql = "SELECT id FROM request WHERE cancelled_at > ? ORDER BY cancelled_at DESC LIMIT ?"
    cancelled = tuple(row[0] for row in home.db.read(sql, since_ms, _MAX_LISTED_CALLS))
    calls = home[CallStore].list_changed_since(since_ms)
    denied = [compute_denial_digest(home, call) for call in calls if call.state == "denied"]
    del denied[_MAX_LISTED_CALLS:]
    room = limits.handled_ids_max - len(rules) - len(cancelled) - len(denied)
    inputs = report.inputs[-room:]
    return replace(report, inputs=inputs, rules=rules, cancelled=cancelled, denied=tuple(denied))


def _has_unsent_files(agent: LocalPeer) -> bool:
    sent = load_description(agent.home)
    try:
        present = export_files(agent, MAX_FILE_BYTES, rescan=True)
    except SomaError:
        return True
    return sent is None or present.commit != sent.commit


def _format_note(
    host: LocalPeer,
    agent: LocalPeer,
    member: Member,
    calls: Sequence[StoredCall],
    losses: Sequence[str],
    *,
    has_files: bool,
) -> str:
    """Return the owner's note, or "" if the new host lacks nothing."""
    sections = []
    if calls:
        lines = [f"It has made {format_count(len(calls), 'call')} that {member.host} may not know:"]
        sections.append("\n".join([*lines, *(_format_call(agent, call) for call in calls)]))
    sections += losses
    if not (sections or has_files):
        return ""
    directory = load_agent_config(agent.home).directory
    files = f", with changes that {member.host} lacks" if has_files else ""
    heading = (
        f"{host.name} has stopped {agent.name}, which now runs on {member.host}."
        f" Its files stay in {directory} on {host.name}{files}."
    )
    text = "\n\n".join([heading, *sections])
    if fit_text(text) == text:
        return text
    path = os.path.join(host.folder or "", f"{agent.name}-stop-{member.term}.txt")
    write_private(path, text.encode(errors="replace"))
    return f"{fit_text(text, MAX_TEXT_BYTES // 2)}\nAll of it is in {path} on {host.name}."


def _format_call(agent: LocalPeer, call: StoredCall) -> str:
    shown = describe_call(agent, call)
    time = format_minute(format_timestamp(call.changed_at))
    target = f"{shown.call} on {shown.connection} {shown.arguments or ''}".rstrip()
    return f"- {time} UTC: {target}" + " (outcome unknown)" * (call.outcome == "unknown")


def _list_undelivered(agent: LocalPeer, since_ms: int) -> list[str]:
    """Quote the messages without a receipt that are in no copy, so that no key will send them."""
    return [
        f"This {message.kind} may not have reached {agent.short_name(message.audience)}:\n"
        + _quote(get_text(message))
        for message in agent.home.messages.list_unacknowledged()
        if message.kind in (Answer.kind, Note.kind, Question.kind) and message.stored_at >= since_ms
    ]


def _list_moved_mails(agent: LocalPeer, calls: Sequence[StoredCall], since_ms: int) -> list[str]:
    """Quote the unfinished mails that are in no copy, and that no poll of the new host finds."""
    causes = agent.home[TurnStore].list_causes(*UNFINISHED_INPUT_STATES)
    open_ids = {cause.request_id for cause in causes}
    losses = {}
    for call in calls:
        connection = find_connection(agent, call.connection)
        if not (connection and connection.imap and call.method == "move"):
            continue
        arguments = json.loads(call.data)
        mail = agent.home[MailStore].find(arguments["id"])
        if mail and mail.run and mail.request_id in open_ids and mail.stored_at >= since_ms:
            losses[mail.id] = (
                f"It has moved this mail to {arguments['folder']}, but has not finished it."
                f" To have it served, move it back to {mail.folder}:\n"
                + _quote(one_line(mail.title, limits.line_chars_max))
            )
    return [*losses.values()]


def _quote(text: str) -> str:
    return "\n".join(f"> {line}" for line in text.splitlines())


def _notify_owner(host: LocalPeer, owner: str, text: str) -> None:
    if owner == host.address:
        item = compose_automatic(host, Note(text=text))
        host.home.received.add_direct(item, owner, item.head.at, is_internal=True)
    else:
        send_update(host, owner, Note(text=text))
