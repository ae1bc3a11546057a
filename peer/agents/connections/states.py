"""Move a changing call from state to state, together with its journal entry and its cause.

A call that cannot be answered at once is an outcome that its turn awaits, like a question. All
functions that change a call require a transaction.
"""

from __future__ import annotations

import json
from collections.abc import Sequence

from peer.agents.connections.mail.store import MailStore, derive_mail_id
from peer.agents.connections.mail.tools import list_addresses
from peer.agents.connections.permissions import (
    find_connection,
    format_target,
    hash_connection,
    is_selected,
)
from peer.agents.connections.results import format_failure
from peer.agents.connections.store import (
    CALL,
    OPEN_STATES,
    THE_OWNER,
    CallState,
    CallStore,
    StoredCall,
)
from peer.agents.connections.transport import Call
from peer.agents.definition.config import SENDING_TOOLS, load_agent_config
from peer.agents.definition.rules import hash_rule
from peer.agents.journal.store import STEERING, JournalStore
from peer.agents.turns.outcomes import continue_requests
from peer.agents.turns.rivals import list_rivals
from peer.agents.turns.states import TRANSITIONS, apply_event
from peer.agents.turns.store import Cause, TurnRecord, TurnStore
from peer.agents.turns.unread import list_corrections_after, list_unread
from peer.home import lock
from peer.home.local_peer import LocalPeer
from peer.home.storage import Home, state_keys
from peer.home.text import format_timestamp, truncate
from peer.trust.approvals.kinds import ID_CHARS, hash_content
from peer.trust.governance.authorization import get_authorization
from peer.trust.policy import Action, find_allowed_ids
from soma_protocol import DAY_MS, HOUR_MS

SENDER_LOCK = "calls.lock"  # Held by the process that sends the approved calls.
RESTART_DELAY_MS = 12_000  # The time that such a process has to take its lock.
MAX_RETRY_DELAY_MS = 30_000
MAX_OUTBOX_DELAY_MS = 15 * 60_000  # Between the attempts to send a mail.
MAX_DEFERRAL_MS = DAY_MS  # A mail that its server refuses for now is tried so long.
_MIN_DEFERRAL_DELAY_MS = 60_000
RETRY_PERIOD_MS = HOUR_MS  # A service remembers an `Idempotency-Key` only for some time.
INTERRUPTED = "its process ended before the reply came"
HELD_BY_SERVICE = "the service holds it for an approval of its own, and may make it after that"
UNREAD = "a further message or mail had come that may correct it, and its turn had not read that"
ABSENT = "its machine has had no news since it was off or asleep, so a standby may have made it"
MAX_JOURNAL_CHARS = 2_000
MAX_HELD_CHARS = 16_000  # Of a call that a person must read, and that must fit into a message.
_MAX_REFUSAL_CHARS = 400  # Of a reply that is no result.
_WITHDRAWN_IN_DOUBT = (
    "It was sent and no result came, so it MAY HAVE TAKEN EFFECT; check that by reading. It is not"
    " sent again, because it was withdrawn"
)
# A denial does not say that the call has taken effect: the owner may no longer want it.
_DENIED_IN_DOUBT = (
    "No result came, and {decider} has decided that it is not sent again. That is the usual"
    " decision if it has taken effect, but only the server can confirm that it has"
)
_DENIED_HERE = (
    "It was denied by {decider}, so it is not made now. It may have taken effect all the same, so"
    " check that by reading before you tell anyone that it has not: {doubt}"
)
_OVERTAKEN = "a message or mail that may correct it came after its approval ({})"
_RETRYING = "Its outcome is unknown, and this machine sends it again with the same key"
_DESCRIPTIONS: dict[CallState, str] = {
    "held": "This machine has not made it, and it waits for approval",
    "approved": "It is approved, and it is about to be made",
    "sending": "It is being made, and the reply has not come yet",
    "unknown": "Its outcome is unknown, and a person decides whether it is sent again",
    "failed": "It has changed nothing, and can be made again",
    "denied": "It was denied by {decider}, so it was not made",
    "withdrawn": "It was withdrawn",
}


def format_call(call: Call) -> str:
    """Return a call as text, with its headers, files and data on the following lines."""
    files = [
        f"File{f' in {field}' if field else ''}: {reference}"
        for field, reference in call.list_uploads()
    ]
    lines = filter(None, [f"{format_target(call)} on {call.connection}", call.headers, *files])
    return "\n".join([*lines, call.data]).removesuffix("\n")


def describe_content(agent_name: str, call: StoredCall) -> tuple[str, str, object]:
    """Return the subject, the text and the further content that a call's approval covers."""
    text = format_call(call.call)
    if len(text) > MAX_HELD_CHARS:  # Only a call that needed no approval at first can be so long.
        text = f"{text[:MAX_HELD_CHARS]}\n[{len(text) - MAX_HELD_CHARS} more characters]"
    subject = f"{agent_name}/{call.id[ID_CHARS:]}"  # The start of the ID is derived from the rest.
    shown = [call.shown_until] if call.shown_until else []  # Two newer mails may read the same.
    return subject, text, [call.connection_digest, call.send_count, call.reason, *shown]


def compute_approval_id(agent_name: str, call: StoredCall) -> str:
    """Return the ID under which `peer approve` lists a held or unknown call."""
    return hash_content(CALL, *describe_content(agent_name, call))[0]


def format_correction(call: Call, names: str) -> str:
    """Return a corrected call as text, after the names of the fields that the owner has changed."""
    return f"Changed: {names}\n{format_call(call)}"


def describe_correction(call: StoredCall) -> str:
    """Return a call as text if the owner has corrected it, or else ""."""
    return format_correction(call.call, call.corrected_fields) if call.corrected_fields else ""


def describe_outcome(call: StoredCall) -> str:
    """Return the body of a successful call's reply, or else a description of its state."""
    if call.state == "done":
        return format_failure(call.status, call.reply) if call.is_error else call.reply
    decider = call.decided_by or THE_OWNER
    description = _DESCRIPTIONS[call.state].format(decider=decider)
    if call.is_in_doubt and call.state not in OPEN_STATES:
        template = _DENIED_IN_DOUBT if call.state == "denied" else _WITHDRAWN_IN_DOUBT
        description = template.format(decider=decider)
    elif call.state == "denied" and call.reply:
        description = _DENIED_HERE.format(decider=decider, doubt=call.reply)
    elif call.is_retrying:
        description = _RETRYING
    elif call.is_queued:
        description = "It has not left yet, and this machine keeps trying to send it"
    elif awaits_news(call):
        description = "This machine has not made it yet, and does so once it has news or approval"
    elif call.state == "failed" and call.approved_until:
        description += " within a day, unchanged, without a new approval"
    limit = call.exceeded_limit if call.state == "held" else ""
    reason = "; also, ".join(filter(None, [limit, call.reason]))
    if reason and call.state == "denied":
        description += ". The reason"
    text = f"{': '.join(filter(None, [description, reason])).removesuffix('.')}."
    reply = truncate(call.reply, _MAX_REFUSAL_CHARS) if call.state in ("failed", "unknown") else ""
    return f"{text}\n{reply}" if reply else text


def store_call(home: Home, call: StoredCall) -> None:
    """Store a call, and describe its state in its journal entry."""
    home[CallStore].save(call)
    if call.state != "sending":  # Without a result, the entry reads as unknown.
        # A confined turn reads the journal, and a rule's values may come from another request.
        result = truncate(describe_outcome(call._replace(exceeded_limit="")), MAX_JOURNAL_CHARS)
        if call.corrected_fields:
            result = f"The approver has corrected {call.corrected_fields} in this call.\n{result}"
            home[JournalStore].set_text(
                call.entry_id, truncate(format_call(call.call), MAX_JOURNAL_CHARS)
            )
        home[JournalStore].set_result(call.entry_id, result)


def save_call(agent: LocalPeer, call: StoredCall) -> StoredCall:
    """Store a call in its new state, let its turn wait for it or continue, and return it."""
    call = call._replace(changed_at=agent.clock.wall_ms())
    store_call(agent.home, call)
    if call.state not in OPEN_STATES:
        for cause in agent.home[TurnStore].list_causes("awaited"):
            if cause.kind == CALL and cause.subject.partition("/")[0] == call.id:
                apply_event(agent, cause, "arrive")
                continue_requests(agent)  # The service ticks only for a pending request.
    elif call.state != "sending":
        await_call(agent, call, call.turn_id)
    return call


def await_call(agent: LocalPeer, call: StoredCall, turn_id: int) -> None:
    """Let an open call's journal wait for it, unless it does already."""
    # The owner's decision starts a new chain, so the depth is 0.
    text = f"the result of a call to {call.connection}"
    cause = Cause(CALL, call.subject, "awaited", agent.clock.wall_ms(), text)
    agent.home[TurnStore].add_cause(cause._replace(parent_turn=turn_id, journal_id=call.journal_id))


def mark_approval(agent: LocalPeer, call: StoredCall) -> None:
    """Make a call's cause the newest one, so that the causes after it came after the approval."""
    store = agent.home[TurnStore]
    if cause := store.find_cause(CALL, call.subject):
        store.remove_cause(cause)
        store.save_cause(cause)


def settle_call(agent: LocalPeer, call: StoredCall) -> None:
    """Record that a turn of a call's journal has its outcome, so that no continuation brings it."""
    cause = agent.home[TurnStore].find_cause(CALL, call.subject)
    if cause and cause.turn_id is None and "settle" in TRANSITIONS[cause.state]:
        apply_event(agent, cause, "settle")


def mark_unknown(agent: LocalPeer, call: StoredCall, reason: str) -> StoredCall:
    """Have a call that may have taken effect retried, or leave it to the owner (CALL-4, CALL-9)."""
    unknown = call._replace(state="unknown", reason=reason, is_announced=False)
    if not may_retry(agent, call):
        return save_call(agent, unknown)
    delay_ms = min((2**call.send_count - 2) * 1_000, MAX_RETRY_DELAY_MS)
    due_at = agent.clock.wall_ms() + delay_ms
    return save_call(agent, unknown._replace(state="approved", is_approved=True, due_at=due_at))


def mark_interrupted(agent: LocalPeer, call: StoredCall) -> None:
    """Store the state of a call whose process has died. A mail's record may show how far it got."""
    connection = find_connection(agent, call.connection)
    is_mail = connection is not None and connection.imap and call.method in SENDING_TOOLS
    is_recorded = call.sent_at > agent.home.state.get(state_keys.DOUBT_UNTIL)
    mail = agent.home[MailStore].find(derive_mail_id(call.idempotency_key or call.id))
    if is_mail and mail and mail.state == "sent":
        save_call(agent, call._replace(state="done", reason="", reply=mail.format_result("sent")))
    elif is_mail and is_recorded and call.send_count == 1 and mail is None:
        queue_mail(agent, call._replace(send_count=0), "its process ended before it left", 0)
    else:
        mark_unknown(agent, call, INTERRUPTED)


def queue_mail(agent: LocalPeer, call: StoredCall, problem: str, delay_ms: int) -> StoredCall:
    """Let the host send a permitted mail that has certainly not left, after a delay (MAIL-10)."""
    queued = call._replace(state="approved", is_approved=True, sent_at=0, reason=problem)
    return save_call(agent, queued._replace(due_at=agent.clock.wall_ms() + delay_ms))


def defer_mail(agent: LocalPeer, call: StoredCall, problem: str) -> StoredCall:
    """Queue a mail that its server refuses for now, or at last ask the owner (MAIL-10)."""
    age_ms = agent.clock.wall_ms() - call.sent_at
    if age_ms >= MAX_DEFERRAL_MS:  # With the time, each such end gives the approval a new ID.
        since = format_timestamp(call.sent_at)
        return hold_again(agent, call, f"it was NOT sent, although tried since {since}: {problem}")
    delay_ms = min(max(age_ms, _MIN_DEFERRAL_DELAY_MS), MAX_OUTBOX_DELAY_MS)
    return save_call(
        agent, queue_mail(agent, call, problem, delay_ms)._replace(sent_at=call.sent_at)
    )


def hold_again(agent: LocalPeer, call: StoredCall, reason: str) -> StoredCall:
    """Ask for a new approval of a permitted call that has certainly not left."""
    held = call._replace(state="held", reason=reason, send_count=0, sent_at=0, rule_hash="")
    return save_call(agent, held._replace(is_approved=False, is_announced=False, approved_until=0))


def describe_absence(returned_at: int) -> str:
    """Return the reason for a result of `read_orders`, or "". Each return gives a new approval."""
    return f"{ABSENT} ({format_timestamp(returned_at)})" if returned_at else ""


def awaits_news(call: StoredCall) -> bool:
    """Return whether a permitted call is held only because of its machine's absence (STANDBY-7)."""
    is_permitted = bool(call.rule_hash or call.decided_by)
    return call.state == "held" and is_permitted and call.reason.startswith(ABSENT)


def explain_lost_permission(agent: LocalPeer, call: StoredCall) -> str:
    """Return why its rule or its approval no longer covers a waiting call, or "" (CALL-36)."""
    store = agent.home[TurnStore]
    turn = store.find_turn(call.turn_id)
    if call.is_unasked:
        connection = find_connection(agent, call.connection)
        if connection is None or call.rule_hash not in map(hash_rule, connection.allow):
            return "its rule is revoked or changed"
        if list_rivals(agent.home):
            return "another machine may still run the agent"
    elif turn and (cause := store.find_cause(CALL, call.subject)):
        later = _omit_shown_mails(agent, call.call, turn, list_corrections_after(agent, cause))
        # With the time, each correction gives the approval a new ID.
        return _OVERTAKEN.format(format_timestamp(later[-1].added_at)) if later else ""
    # No turn can withdraw such a call, so reading a correction would not be enough.
    entries = agent.home[JournalStore].list_entries(call.journal_id)
    is_steered = any(entry.kind == STEERING and entry.id > call.entry_id for entry in entries)
    is_corrected = is_steered or (turn and list_corrections(agent, call.call, turn, turn.id))
    return UNREAD if is_corrected else ""


def list_corrections(
    agent: LocalPeer, call: Call, turn: TurnRecord, after_turn_id: int
) -> list[Cause]:
    """Return the result of `list_unread`, except the mails that MAIL-5 shows a mail's approver."""
    return _omit_shown_mails(agent, call, turn, list_unread(agent, turn, after_turn_id))


def _omit_shown_mails(
    agent: LocalPeer, call: Call, turn: TurnRecord, unread: list[Cause]
) -> list[Cause]:
    connection = find_connection(agent, call.connection) if unread else None
    if not (connection and connection.imap and call.method in SENDING_TOOLS):
        return unread
    recipients = list_addresses(json.loads(call.data), "to", "cc")
    mails = agent.home[MailStore].load_by_run([cause.subject for cause in unread])
    in_thread = {
        subject
        for subject, mail in mails.items()
        if mail.stored_at >= turn.started_at and not mail.participants.isdisjoint(recipients)
    }
    return [cause for cause in unread if cause.subject not in in_thread]


def reset_problems(home: Home) -> None:
    """Forget the connections' problems and delays, after a repair. Requires a transaction."""
    for family in (state_keys.CONNECTION_PROBLEM, state_keys.MAIL_POLL_AT):
        for name in home.state.list_suffixes(family):
            home.state.delete(family[name])
    for call in home[CallStore].list_open():
        if call.is_queued:
            home[CallStore].save(call._replace(due_at=0))


def may_retry(agent: LocalPeer, call: StoredCall) -> bool:
    """Return whether the host may send a call again without asking the owner."""
    connection = find_connection(agent, call.connection)
    is_recent = call.sent_at > 0 and 0 <= agent.clock.wall_ms() - call.sent_at < RETRY_PERIOD_MS
    is_safe = connection is not None and connection.idempotent and is_recent
    return is_safe and not (
        explain_lost_permission(agent, call) or find_withdrawal_reason(agent, call)
    )


def find_withdrawal_reason(agent: LocalPeer, call: StoredCall) -> str:
    """Return why an open call must not be sent any more, or ""."""
    return find_obsolete_calls(agent, [call]).get(call.id, "")


def find_obsolete_calls(agent: LocalPeer, calls: Sequence[StoredCall]) -> dict[str, str]:
    """Return the reason for each of some open calls that must not be sent any more, by its id."""
    if not calls:
        return {}
    store = agent.home[TurnStore]
    served_ids = {cause.journal_id for cause in store.list_causes() if cause.parent_turn is None}
    connections = load_agent_config(agent.home).connections
    by_name = {connection.name: connection for connection in connections}
    digests = {connection.name: hash_connection(connection) for connection in connections}
    revoked = _list_revoked_members(agent)
    reasons = {}
    for call in calls:
        if call.journal_id not in served_ids and not store.list_inputs(call.journal_id):
            reasons[call.id] = "its request was cancelled"
        elif revoked and _has_revoked_requester(agent, call, revoked):
            reasons[call.id] = "its request came from a member that is no longer trusted"
        elif digests.get(call.connection) != call.connection_digest:
            reasons[call.id] = "its connection has changed"
        elif not is_selected(by_name[call.connection], call.method):
            reasons[call.id] = "its tool is no longer in the connection's `tools`"
    return reasons


def _list_revoked_members(agent: LocalPeer) -> set[str]:
    authorization = get_authorization(agent)
    # An agent that awaits its admission trusts no member yet.
    members = authorization.roster.members if authorization.member and authorization.roster else ()
    return {agent.full_address(member.name) for member in members if not member.active}


def _has_revoked_requester(agent: LocalPeer, call: StoredCall, revoked: set[str]) -> bool:
    """Return whether a revocation has voided a call's request, as it does that of a thief."""
    cause = agent.home[TurnStore].find_cause(CALL, call.subject)
    messages = agent.home.messages.get_many([cause.request_id] if cause else []).values()
    suspects = [message for message in messages if message.author in revoked]
    return bool(suspects) and not find_allowed_ids(agent, Action.WAKE, suspects, is_accepted=True)


def is_abandoned(agent: LocalPeer, call: StoredCall) -> bool:
    """Return whether the process that was sending a call has died."""
    if call.state != "sending":
        return False
    if call.is_approved:
        return not lock.is_held(agent.folder, SENDER_LOCK)
    turn = agent.home[TurnStore].get_running_turn()
    return turn is None or turn.id != call.turn_id


def is_unannounced(call: StoredCall) -> bool:
    """Return whether a call waits for the owner, who has not been told."""
    return call.state in ("held", "unknown") and not call.is_announced


def awaits_decision(call: StoredCall) -> bool:
    """Return whether the owner has been asked about a call, so that a tick has nothing to do."""
    return call.state in ("held", "unknown") and call.is_announced and not awaits_news(call)


def update_calls(agent: LocalPeer) -> None:
    """Mark the abandoned calls as unknown, and withdraw the obsolete ones (CALL-5)."""
    calls = agent.home[CallStore].list_open()
    obsolete = find_obsolete_calls(agent, calls)
    for call in calls:
        if is_abandoned(agent, call):
            mark_interrupted(agent, call)
        elif call.is_retrying and not may_retry(agent, call):
            mark_unknown(agent, call, call.reason)
        elif call.state == "sending" or (call.is_in_doubt and is_unannounced(call)):
            continue  # The owner must hear of it even if it is obsolete.
        elif reason := obsolete.get(call.id):
            save_call(agent, call._replace(state="withdrawn", reason=reason))
        elif call.is_queued and (reason := explain_lost_permission(agent, call)):
            hold_again(agent, call, f"it was NOT sent, because {reason}")


def may_send(agent: LocalPeer) -> bool:
    """Return whether the agent is neither paused, halted, moving nor removed."""
    state = agent.home.state
    is_stopped = state.get(state_keys.AGENT_PAUSED_AT) or state.has(
        state_keys.HAS_LEFT, state_keys.HANDOVER_TO
    )
    return not is_stopped and get_authorization(agent).may_act


def list_due_calls(agent: LocalPeer) -> list[StoredCall]:
    """Return the approved calls for which a process must start now."""
    calls = [call for call in agent.home[CallStore].list_open() if call.state == "approved"]
    if not calls or lock.is_held(agent.folder, SENDER_LOCK) or not may_send(agent):
        return []
    # A time that is too far ahead dates from before the clock was set back.
    now_ms = agent.clock.wall_ms()
    limits_ms = {True: MAX_OUTBOX_DELAY_MS, False: MAX_RETRY_DELAY_MS}
    return [call for call in calls if not 0 < call.due_at - now_ms <= limits_ms[call.is_queued]]


def needs_tick(agent: LocalPeer) -> bool:
    """Return whether a tick has work to do for an agent's calls."""
    calls = agent.home[CallStore].list_open()
    return any(is_abandoned(agent, call) for call in calls) or bool(list_due_calls(agent))
