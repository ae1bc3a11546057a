"""Ask the owner about held and unknown calls, and report connections that do not work.

An approval is stored in the home of the agent's host, as which the user runs `peer approve`. The
decision is stored with the call, so that it goes when the agent is removed.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial

from peer.agents.connections.absence import is_news_expected
from peer.agents.connections.actions import attach_journal, describe_call
from peer.agents.connections.doubt import (
    describe_rival_call,
    describe_rivals,
    describe_unrecorded_call,
    list_stop_notes,
)
from peer.agents.connections.fields import (
    Field,
    correct_call,
    dump_values,
    parse_fields,
    parse_readable_fields,
)
from peer.agents.connections.kept_servers import find_request_id, list_server_notes
from peer.agents.connections.mail.holds import (
    choose_sender,
    explain_hold,
    find_unconfirmed_mail,
    list_mail_notes,
)
from peer.agents.connections.mail.store import MailStore
from peer.agents.connections.paths import normalize_call
from peer.agents.connections.permissions import (
    CALLS_PER_DAY,
    find_connection,
    format_target,
    list_open_fields,
)
from peer.agents.connections.results import require_connection
from peer.agents.connections.states import (
    ABSENT,
    HELD_BY_SERVICE,
    MAX_HELD_CHARS,
    compute_approval_id,
    describe_content,
    find_obsolete_calls,
    find_withdrawal_reason,
    format_call,
    is_unannounced,
    mark_approval,
    may_send,
    save_call,
)
from peer.agents.connections.store import CALL, OPEN_STATES, THE_OWNER, CallStore, StoredCall
from peer.agents.connections.transport import Call
from peer.agents.definition.config import SENDING_TOOLS, Connection, load_agent_config
from peer.agents.peers import find_owner, iter_hosted_agents, open_host
from peer.agents.turns.causes import find_cause_message, get_text, is_passive
from peer.agents.turns.new_mail import find_joined_ids
from peer.agents.turns.store import TurnStore
from peer.bus.mail.recipients import find_person_state
from peer.bus.mail.send import send_items
from peer.bus.mail.sender import load_readable_head
from peer.bus.mail.updates import send_update
from peer.home.agent_facts import find_host_folder
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.text import Row, format_minute, format_timestamp, one_line, truncate
from peer.trust.approvals.kinds import (
    ROUTINE_PREFIX,
    ApprovalKind,
    build_approval,
    require_approval,
)
from peer.trust.approvals.store import NO_OPTIONS, Approval, ApprovalStore, DecisionOptions
from peer.trust.approvals.wording import describe_target
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.home_peers import open_home_peer
from peer.trust.holders import select_bound_names
from peer.trust.policy import build_classifier
from soma_protocol.errors import SomaError, UsageError
from soma_protocol.messages import ActionList, Note
from soma_protocol.page import ALL
from soma_protocol.records import replace

_MAX_NOTICE_CHARS = 500
_TITLE_CHARS = 120


def announce_calls(agent: LocalPeer) -> None:
    """Ask the owner about each call that has come to wait, once. A tick repeats a failure."""
    for call in filter(is_unannounced, agent.home[CallStore].list_open()):
        if is_news_expected(agent, call):
            continue
        with suppress(SomaError):
            if find_host_folder(agent.folder):
                with open_host(agent) as host:
                    require_approval(host, next(_build_approvals(host, agent, [call])))
            mark = partial(_mark_announced, agent, call)
            if call.state == "unknown":
                _notify_owner(agent, _format_doubt(agent, call), mark, call)
            else:
                with agent.home.transaction():
                    mark()


def _mark_announced(agent: LocalPeer, call: StoredCall) -> None:
    if agent.home[CallStore].find(call.id) != call:
        raise SomaError("another process has changed this call")  # This takes a message back.
    agent.home[CallStore].save(call._replace(is_announced=True))


def _format_doubt(agent: LocalPeer, call: StoredCall) -> str:
    advice = "If it has not, approve it with `peer approve` to send it again. Otherwise deny it."
    if find_withdrawal_reason(agent, call):
        advice = "It is not sent again."
    elif call.reason == HELD_BY_SERVICE:
        advice = "Decide about it there, and deny it with `peer approve`, so that it is made once."
    return (
        f"{agent.name} does not know whether this call has taken effect, because {call.reason}:\n"
        f"{truncate(format_call(call.call), _MAX_NOTICE_CHARS)}\n"
        f"Check in {call.connection} whether it has. {advice}"
    )


def _notify_owner(
    agent: LocalPeer, text: str, commit: Callable[[], None], call: StoredCall | None = None
) -> None:
    attach_journal(agent)
    actions = ActionList(calls=(describe_call(agent, call),)) if call else None
    # `is_interim` keeps the notice out of the journal of a turn that is running.
    send = partial(send_items, depth=1, is_interim=False, actions=actions, in_transaction=commit)
    send(agent, [find_owner(agent)], [Note(text=text)])


def report_problem(agent: LocalPeer, connection: str, error: SomaError) -> bool:
    """Tell the owner that a connection does not work, once for each remedy (CALL-6).

    Returns:
        Whether the owner has been told, now or earlier.
    """
    key = state_keys.CONNECTION_PROBLEM[connection]
    remedy = error.remedy or "check that the server is running"
    problem = f"{one_line(error.problem, _MAX_NOTICE_CHARS)}; {remedy}"

    def is_reported() -> bool:
        return (agent.home.state.get(key) or "").endswith(remedy)

    def record_problem() -> None:
        if is_reported():
            raise SomaError("another process has reported it")  # This takes the message back.
        agent.home.state.put(key, problem)

    text = f"{agent.name} cannot use its connection {connection}: {problem}"
    with suppress(SomaError):
        if not is_reported():
            _notify_owner(agent, text, record_problem)
    return is_reported()


def clear_problem(agent: LocalPeer, connection: str) -> None:
    """Record that a connection works or may be repaired, so that its next failure is reported."""
    if agent.home.state.has(key := state_keys.CONNECTION_PROBLEM[connection]):
        with agent.home.transaction(durable=False):
            agent.home.state.delete(key)


def decide_call(
    agent: LocalPeer,
    call: StoredCall,
    *,
    approve: bool,
    reason: str = "",
    corrected: Call | None = None,
    approver: str = "",
) -> None:
    """Apply a decision about a held or unknown call, and tell the others who could have made it.

    Args:
        agent: The agent.
        call: The call as the owner was shown it.
        approve: True lets the host send it once, and False denies it.
        reason: The explanation of a denial, for the agent.
        corrected: The normalized call that is to be sent in its place, if any.
        approver: The name of the person who decides, or "" for the owner.

    Raises:
        UsageError: The call does not wait for this decision any more.
    """
    with agent.home.db.atomic(durable=True):
        current = agent.home[CallStore].find(call.id)
        shown = (call.state, call.send_count, call.reason)
        if current is None or (current.state, current.send_count, current.reason) != shown:
            raise UsageError("this call has already been decided", "see `peer approve`")
        if corrected is not None and corrected != current.call:
            original = current.original
            current = current._replace(original_path=original.path, original_data=original.data)
            current = current._replace(path=corrected.path, data=corrected.data)
            connection = require_connection(agent, call.connection)
            names = _name_corrected_fields(connection, original, corrected)
            current = current._replace(corrected_fields=names)
        if not approve and (mail := find_unconfirmed_mail(agent, current)):
            agent.home[MailStore].save(mail._replace(state="sent"))  # The next poll files it.
        for failed in agent.home[CallStore].list_unused_approvals(agent.clock.wall_ms()):
            if failed.is_identical(call.original):  # This decision replaces the earlier one.
                agent.home[CallStore].save(failed._replace(approved_until=0))
        if not (approve or current.is_in_doubt):
            current = current._replace(reply=describe_unrecorded_call(agent, current))
        decided = current._replace(state="approved" if approve else "denied")
        # The approval covers only the absence that it has shown (STANDBY-7).
        absence = next((line for line in current.reason.split("\n") if ABSENT in line), "")
        decided = decided._replace(reason=absence if approve else reason)
        decided = decided._replace(decided_by=approver or THE_OWNER)
        save_call(agent, decided._replace(is_approved=approve, sent_at=0))
        if approve:
            mark_approval(agent, decided)
        _report_decision(agent, compute_approval_id(agent.name, call), decided)


def list_approvers(agent: LocalPeer, connection: Connection | None) -> list[str]:
    """Return a connection's `approvers`, without the names that have lost their first holder."""
    if connection is None or not connection.approvers:
        return []
    host = agent.full_address(get_authorization(agent).get_host(agent.name))
    with open_home_peer(agent, host) as opened:
        return select_bound_names(opened or agent, agent.home, connection.approvers)


def _report_decision(agent: LocalPeer, approval_id: str, call: StoredCall) -> None:
    """Queue a note for the owner and each approver, except the decider (PEOPLE-5)."""
    connection = find_connection(agent, call.connection)
    if connection is None or not connection.approvers:
        return
    reported = describe_call(agent, call)
    target = f"{reported.call} on {call.connection} {reported.arguments or ''}".rstrip()
    text = f"{approval_id} needs no decision any more: it was {call.decision}.\n{target}"
    note = Note(text=text + (f"\nCorrected: {call.corrected_fields}" * bool(call.corrected_fields)))
    authorization = get_authorization(agent)
    for name in sorted({THE_OWNER, *list_approvers(agent, connection)} - {call.decided_by}):
        if name == THE_OWNER:
            send_update(agent, find_owner(agent), note, priority=2)
        elif authorization.find_member(name) is None or find_person_state(agent, name) == "joined":
            host = agent.full_address(authorization.get_host(agent.name))
            send_update(agent, host, note, priority=2, to_person=name)
        else:
            for machine in build_classifier(agent).list_machines_of(name)[:1]:
                send_update(agent, agent.full_address(machine), note, priority=2)


def _name_corrected_fields(connection: Connection, original: Call, corrected: Call) -> str:
    unchanged = parse_fields(connection, original)
    names = [field.name for field in parse_fields(connection, corrected) if field not in unchanged]
    return one_line(", ".join(names), _TITLE_CHARS)


def _parse_shown_fields(connection: Connection | None, call: Call) -> list[Field] | None:
    """Return a call's fields, or None if it passed unasked or in 0.6, and has no readable ones."""
    if connection is None or len(format_call(call)) > MAX_HELD_CHARS:
        return None
    try:
        return parse_readable_fields(connection, call)
    except UsageError:
        return None


def _build_approvals(
    host: LocalPeer, agent: LocalPeer, calls: Sequence[StoredCall], joined_ids: Collection[str] = ()
) -> Iterator[Approval]:
    """Yield the calls' approvals, given the requests that have a reply which the agent lacks."""
    connections = {each.name: each for each in load_agent_config(agent.home).connections}
    request_ids = [find_request_id(agent, call) for call in calls]
    requests = agent.home[TurnStore].load_requests(request_ids)
    messages = agent.home.messages.get_many(request_ids)
    for call, request_id in zip(calls, request_ids, strict=True):
        connection = connections.get(call.connection)
        fields = _parse_shown_fields(connection, call.call)
        approval = _build_approval(host, agent, connection, call, fields)
        notes = [*_list_notes(agent, connection, call, has_new_reply=request_id in joined_ids)]
        if connection and connection.imap:
            notes[:0] = list_mail_notes(agent, call)
        if fields is None:
            notes.append("it is shown as it is, and may set a field MORE THAN ONCE")
        elif any(field.source == "text" for field in fields):
            notes.append("its body cannot be parsed into fields, so it is shown as it is")
        elif call.data and (names := [each.name for each in fields if each.source == "query"]):
            notes.append(
                f"in the URL's query, and not in the body: {one_line(', '.join(names), 80)}"
            )
        if call.uploads:
            notes.append("it uploads a file, whose content is not shown here")
        title = get_text(messages[request_id]) if request_id in messages else ""
        title = title or agent.home[MailStore].find_title(request_id)
        requester = ""
        if request := requests.get(request_id):
            routine = request.routine and ROUTINE_PREFIX + request.routine
            requester = _name_requester(agent, connection, request.requester) or routine
        title = _shorten_title(title)
        if later := _list_later_inputs(agent, call, request_id):
            sender, latest = later[-1]
            earlier = [title, f"{len(later) - 1} more" if later[1:] else ""]
            context = " and ".join(filter(None, earlier))
            title = _shorten_title(latest) + (f" [earlier: {context}]" if context else "")
            requester = _name_requester(agent, connection, sender) or requester
        approvers = connection.approvers if connection else ()
        yield replace(
            approval,
            notes=tuple(notes),
            request=request_id,
            request_title=title,
            requester=requester,
            approvers=tuple(select_bound_names(host, agent.home, approvers)),
        )


def _shorten_title(text: str) -> str:
    return one_line(text[: 4 * _TITLE_CHARS], _TITLE_CHARS)


def _list_later_inputs(
    agent: LocalPeer, call: StoredCall, request_id: str
) -> list[tuple[str, str]]:
    """Return the messages and mails that came between a request's start and its call (CALL-35).

    Each is a member's address, or "" for a mail, and a text. The later mails of the sender who has
    started the request are left out, because its title names that sender.
    """
    store = agent.home[TurnStore]
    served = [
        cause
        for cause in store.list_request_causes(request_id)
        if cause.parent_turn is None and 0 < (cause.journal_id or 0) < call.journal_id
    ]
    served += store.list_inputs(call.journal_id)
    mails = agent.home[MailStore].load_by_run([cause.subject for cause in served])
    first = mails.get(served[0].subject) if served else None
    inputs = []
    for cause in served:
        if mail := mails.get(cause.subject):
            if not (first and first.author == mail.author):
                inputs.append(("", f"mail from {mail.title}"))
        elif cause.subject != request_id and (message := find_cause_message(agent, cause)):
            head = load_readable_head(message)
            if head and message.audience != ALL and not is_passive(message, head):
                inputs.append((message.sender, get_text(message)))
    return inputs


def _name_requester(agent: LocalPeer, connection: Connection | None, requester: str) -> str:
    """Return a requester's short name, unless that is also an invited approver's (PEOPLE-8)."""
    name = requester and agent.short_name(requester)
    is_approver = connection is not None and name in connection.approvers
    return requester if is_approver and find_person_state(agent, name) == "joined" else name


def _build_approval(
    host: LocalPeer,
    agent: LocalPeer,
    connection: Connection | None,
    call: StoredCall,
    fields: Sequence[Field] | None,
) -> Approval:
    subject, text, content = describe_content(agent.name, call)
    summary = f"{agent.name} wants to {_describe_effect(agent, connection, call)}"
    if call.is_in_doubt:
        summary += " AGAIN, although the first attempt may have taken effect"
    offers_rule = fields is not None and not call.reason and "*" not in call.method
    offers_rule &= all(field.source != "text" for field in fields or ())
    scope = f"such calls, {CALLS_PER_DAY} times a day"
    details: Row = {"lasting": scope} if offers_rule else {}
    if connection and offers_rule:
        details["open_fields"] = [*list_open_fields(connection)]
    approval = build_approval(
        host, CALL, subject, summary, text, content=content, details=details, agent=agent.name
    )
    if fields is None:
        return replace(approval, purpose=call.purpose)
    path, has_query, _ = call.path.partition("?")
    target = format_call(Call(call.connection, call.method, path + ("?…" if has_query else "")))
    return replace(
        approval,
        text=target,
        purpose=call.purpose,
        fields=dump_values(fields),
        is_correctable=bool(fields) and not call.is_in_doubt,
    )


def _describe_effect(agent: LocalPeer, connection: Connection | None, call: StoredCall) -> str:
    """Return a verb phrase for a call. It quotes no value, because notifications have it."""
    if connection and connection.imap and call.method in SENDING_TOOLS:
        arguments = json.loads(call.data)
        sender = choose_sender(agent, connection, arguments, find_request_id(agent, call))
        return f"send a {'reply' if call.method == 'reply' else 'mail'} from {sender}"
    if connection and connection.imap and call.method == "move":
        return f"move a mail to another folder in {call.connection}"
    if call.method == "PUT" and call.data.startswith("BEGIN:VCALENDAR"):
        return f"save a calendar entry in {call.connection}"
    return f"{describe_target(format_target(call.call))} in {call.connection}"


def _list_notes(
    agent: LocalPeer, connection: Connection | None, call: StoredCall, *, has_new_reply: bool
) -> Iterator[str]:
    """Yield the facts that the owner should know before deciding about a call."""
    yield from list_stop_notes(agent.home, call)
    rival = describe_rival_call(agent.home, call) or describe_rivals(agent.home)
    if rival and (call.is_in_doubt or rival not in call.reason):
        yield rival
    if call.is_in_doubt and find_unconfirmed_mail(agent, call):
        yield "it has probably arrived, even if Sent lacks it; deny this to count it as sent"
    elif call.reason == HELD_BY_SERVICE:
        yield f"{call.reason}; decide about it in {call.connection}, and deny this repeat"
    elif call.is_in_doubt:
        yield f"it may have taken effect; check in {call.connection}, and deny this if it has"
    elif call.reason:
        yield from call.reason.split("\n")
    if call.exceeded_limit and not call.is_in_doubt:
        yield call.exceeded_limit
    yield from list_server_notes(agent, connection, call)
    if has_new_reply or agent.home[CallStore].has_new_input(call):
        yield f"its request has newer input, which {agent.name} has yet to deal with"
    other = agent.home[CallStore].find(call.identical_id) if call.identical_id else None
    if other and (other.send_count or other.state in OPEN_STATES):
        state = "was sent" if other.send_count else "also waits"
        yield f"an identical call {state} for the request {find_request_id(agent, other)[:8]}"


def _list_undecided_calls(agent: LocalPeer) -> list[StoredCall]:
    calls = [
        call for call in agent.home[CallStore].list_open() if call.state in ("held", "unknown")
    ]
    obsolete = find_obsolete_calls(agent, calls)
    return [call for call in calls if not (call.id in obsolete or is_news_expected(agent, call))]


def _is_moving(agent: LocalPeer) -> bool:
    """Return whether a moved agent awaits admission, so that its old machine may still ask."""
    return agent.home.state.has(state_keys.DOUBT_AWAITS_ADMISSION)


def list_moving_agents_with_calls(host: LocalPeer) -> list[str]:
    """Return the names of the agents whose undecided calls are not listed until a move ends."""
    return [
        agent.name
        for agent in iter_hosted_agents(host)
        if _is_moving(agent) and _list_undecided_calls(agent)
    ]


class CallApprovals(ApprovalKind):
    """The calls of a peer's agents that wait for the owner, or that may be repeated."""

    is_shared = True

    def list_approvals(self) -> Iterator[Approval]:
        """Yield an open approval for each held or unknown call, and each that is not used up."""
        return (approval for _, _, approval in self._list_subjects())

    def decide(self, approval: Approval) -> None:
        """Let the host send a call, or deny it."""
        self.approve_fields(approval, NO_OPTIONS)

    def approve_fields(self, approval: Approval, options: DecisionOptions) -> Approval:
        """Decide a call. Its correction and its new rule take effect together, or not at all."""
        # Every tick with a held call imports this module, and these are slow to import.
        from peer.agents.connections.rules import add_rule, build_rule

        for agent, call, current in self._list_subjects():
            if current.id != approval.id:
                continue
            approve = approval.state == "approved"
            if current.state == "approved":
                if not approve:
                    revoke_repeat(agent, call)
                return approval
            connection = require_connection(agent, call.connection)
            corrected = call.call
            if options.corrections:
                corrected = _apply_corrections(connection, call.call, options.corrections)
                shown = _parse_shown_fields(connection, corrected)
                changed = _build_approval(
                    self.peer, agent, connection, call._replace(**corrected._asdict()), shown
                )
                approval = replace(
                    approval, summary=changed.summary, text=changed.text, fields=changed.fields
                )
                if names := _name_corrected_fields(connection, call.call, corrected):
                    self.warnings.append(f"corrected: {names}")
            commit = partial(
                decide_call,
                agent,
                call,
                approve=approve,
                reason=approval.reason,
                corrected=corrected,
                approver=approval.decided_by,
            )
            if approval.is_lasting and approve:
                rule = build_rule(connection, corrected, options)
                hold = explain_hold(agent, connection, corrected, current.request)
                self.warnings += add_rule(self.peer, agent, connection, rule, corrected, commit)
                self.warnings += [f"a mail like this one still waits: {hold}"] if hold else []
            else:
                commit()
            with self.peer.home.transaction():
                self.peer.home[ApprovalStore].delete(id=approval.id)
            if approve and not may_send(agent):
                self.warnings.append(f"{agent.name} is paused or halted, so the call waits")
            return approval
        raise UsageError("this call does not wait any more", "see `peer approve`")

    def _list_subjects(self) -> Iterator[tuple[LocalPeer, StoredCall, Approval]]:
        for agent in iter_hosted_agents(self.peer):
            if calls := [] if _is_moving(agent) else _list_undecided_calls(agent):
                joined_ids = find_joined_ids(self.peer, agent)
                approvals = _build_approvals(self.peer, agent, calls, joined_ids)
                for call, approval in zip(calls, approvals, strict=True):
                    yield agent, call, approval
            for call in agent.home[CallStore].list_unused_approvals(agent.clock.wall_ms()):
                yield agent, call, _describe_unused_approval(self.peer, agent, call)


def _describe_unused_approval(host: LocalPeer, agent: LocalPeer, call: StoredCall) -> Approval:
    until = format_minute(format_timestamp(call.approved_until))
    return replace(
        next(_build_approvals(host, agent, [call])),
        state="approved",
        summary=f"{agent.name} may repeat this call to {call.connection} once, until {until} UTC",
        notes=(
            "you approved it, but the server could not be reached or turned it away",
            "it covers no other request",
        ),
        details={},
        is_correctable=False,
    )


def revoke_repeat(agent: LocalPeer, call: StoredCall) -> None:
    """Let the repeat of an approved call that has failed need a new approval."""
    with agent.home.transaction():
        if agent.home[CallStore].find(call.id) != call:
            raise UsageError(f"{agent.name} has just repeated this call", "see `peer inbox`")
        agent.home[CallStore].save(call._replace(approved_until=0))


def _apply_corrections(connection: Connection, call: Call, texts: Mapping[str, str]) -> Call:
    corrected = normalize_call(connection, correct_call(connection, call, texts))
    if len(format_call(corrected)) > MAX_HELD_CHARS:
        raise UsageError(f"the corrected call has over {MAX_HELD_CHARS:,} characters", "shorten it")
    return corrected
