"""Ask the owner about held and unknown calls, and report connections that do not work.

An approval is stored in the home of the agent's host, as which the user runs `peer approve`. The
decision is stored with the call, so that it goes when the agent is removed.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from contextlib import suppress
from functools import partial

from peer.agents.connections.actions import attach_journal, describe_call
from peer.agents.connections.paths import list_repeated_fields
from peer.agents.connections.permissions import format_target, list_lasting_approvals
from peer.agents.connections.states import (
    describe_content,
    find_obsolete_calls,
    find_withdrawal_reason,
    format_call,
    is_unannounced,
    may_send,
    save_call,
)
from peer.agents.connections.store import CALL, OPEN_STATES, CallStore, StoredCall
from peer.agents.peers import find_owner, iter_hosted_agents, open_host
from peer.agents.turns.new_mail import find_joined_ids
from peer.agents.turns.store import TurnStore
from peer.bus.mail.send import send_items
from peer.home.agent_facts import find_host_folder
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.text import one_line, truncate
from peer.trust.approvals.kinds import ApprovalKind, build_approval, require_approval
from peer.trust.approvals.store import Approval, ApprovalStore
from soma_protocol.errors import SomaError, UsageError
from soma_protocol.messages import ActionList, Note
from soma_protocol.records import replace

_MAX_NOTICE_CHARS = 500


def announce_calls(agent: LocalPeer) -> None:
    """Ask the owner about each call that has come to wait, once. A tick repeats a failure."""
    for call in filter(is_unannounced, agent.home[CallStore].list_open()):
        with suppress(SomaError):
            if find_host_folder(agent.folder):
                with open_host(agent) as host:
                    require_approval(host, _build_approval(host, agent, call))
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
    advice = (
        "It is not sent again."
        if find_withdrawal_reason(agent, call)
        else "If it has not, approve it with `peer approve` to send it again. Otherwise deny it."
    )
    return (
        f"{agent.name} does not know whether this call has taken effect, because {call.reason}:\n"
        f"{truncate(format_call(call.call), _MAX_NOTICE_CHARS)}\n"
        f"Check in {call.connection} whether it has. {advice}"
    )


def _notify_owner(
    agent: LocalPeer, text: str, commit: partial[None], call: StoredCall | None = None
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
    remedy = error.remedy or "check that the service is running"
    if (agent.home.state.get(key) or "").endswith(remedy):
        return True
    problem = f"{one_line(error.problem, _MAX_NOTICE_CHARS)}; {remedy}"
    text = f"{agent.name} cannot use its connection {connection}: {problem}"
    try:
        _notify_owner(agent, text, partial(agent.home.state.put, key, problem))
    except SomaError:
        return False
    return True


def clear_problem(agent: LocalPeer, connection: str) -> None:
    """Record that a connection works or may be repaired, so that its next failure is reported."""
    if agent.home.state.has(key := state_keys.CONNECTION_PROBLEM[connection]):
        with agent.home.transaction(durable=False):
            agent.home.state.delete(key)


def decide_call(
    agent: LocalPeer, call: StoredCall, *, approve: bool, is_lasting: bool = False, reason: str = ""
) -> None:
    """Apply the owner's decision about a held or unknown call.

    Args:
        agent: The agent.
        call: The call as the owner was shown it.
        approve: True lets the host send it once, and False denies it.
        is_lasting: Whether the approval also covers later calls with its method and path.
        reason: The explanation of a denial, for the agent.

    Raises:
        UsageError: The call does not wait for this decision any more.
    """
    with agent.home.transaction():
        current = agent.home[CallStore].find(call.id)
        if current is None or (current.state, current.send_count) != (call.state, call.send_count):
            raise UsageError("this call has already been decided", "see `peer approve`")
        decided = current._replace(state="approved" if approve else "denied", reason=reason)
        is_lasting = current.is_lasting or (approve and is_lasting)
        save_call(agent, decided._replace(is_approved=approve, is_lasting=is_lasting, sent_at=0))


def _describe_scope(call: StoredCall) -> str:
    return f"every {format_target(call.call)} on {call.connection}"


def _build_approval(
    host: LocalPeer, agent: LocalPeer, call: StoredCall, joined_ids: Collection[str] = ()
) -> Approval:
    """Return a call's approval, given the requests that have a reply which the agent lacks."""
    subject, text, content = describe_content(agent.name, call)
    summary = f"{agent.name} wants to change something in {call.connection}"
    if call.is_in_doubt:
        summary = f"{agent.name} may have sent this to {call.connection}, and asks to send it AGAIN"
    approval = build_approval(
        host,
        CALL,
        subject,
        summary,
        text,
        content=content,
        details={} if call.reason else {"lasting": _describe_scope(call)},
        agent=agent.name,
    )
    request_id = _find_request_id(agent, call)
    notes = _list_notes(agent, call, has_new_reply=request_id in joined_ids)
    return replace(approval, notes=tuple(notes), request=request_id)


def _find_request_id(agent: LocalPeer, call: StoredCall) -> str:
    store = agent.home[TurnStore]
    record = store.find_cause(CALL, call.subject) or store.find_turn(call.turn_id)
    return record.request_id if record else ""


def _list_notes(agent: LocalPeer, call: StoredCall, *, has_new_reply: bool) -> Iterator[str]:
    """Yield the facts that the owner should know before deciding about a call."""
    if call.is_in_doubt:
        yield f"it may have taken effect; check in {call.connection}, and deny this if it has"
    elif call.reason:
        yield call.reason
    if has_new_reply or agent.home[CallStore].has_new_input(call):
        yield f"its request has newer input, which {agent.name} has yet to deal with"
    other = agent.home[CallStore].find(call.identical_id) if call.identical_id else None
    if other and (other.send_count or other.state in OPEN_STATES):
        state = "was sent" if other.send_count else "also waits"
        yield f"an identical call {state} for the request {_find_request_id(agent, other)[:8]}"
    if names := one_line(", ".join(list_repeated_fields(call.call)), 80):
        yield f"it sets these fields MORE THAN ONCE, and any value may count: {names}"


def _build_lasting_approval(host: LocalPeer, agent: LocalPeer, call: StoredCall) -> Approval:
    summary = f"{agent.name} may change something in {call.connection} without asking"
    subject = f"{agent.name}/{call.id}/lasting"
    approval = build_approval(host, CALL, subject, summary, _describe_scope(call))
    note = f"to revoke it: peer approve {approval.id} --deny"
    return replace(approval, state="approved", notes=(note,))


def _list_undecided_calls(agent: LocalPeer) -> list[StoredCall]:
    calls = [
        call for call in agent.home[CallStore].list_open() if call.state in ("held", "unknown")
    ]
    obsolete = find_obsolete_calls(agent, calls)
    return [call for call in calls if call.id not in obsolete]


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
    """The calls of a peer's agents that wait for the owner, and the approvals for good."""

    is_shared = True

    def list_approvals(self) -> Iterator[Approval]:
        """Yield an approval for each held or unknown call, and each approval for good."""
        return (approval for _, _, approval in self._list_subjects())

    def decide(self, approval: Approval) -> None:
        """Let the host send a call, deny it, or revoke an approval for good."""
        for agent, call, current in self._list_subjects():
            if current.id != approval.id:
                continue
            approve = approval.state == "approved"
            if current.state == "open":
                decide_call(
                    agent,
                    call,
                    approve=approve,
                    is_lasting=approval.is_lasting,
                    reason=approval.reason,
                )
                with self.peer.home.transaction():
                    self.peer.home[ApprovalStore].delete(id=approval.id)
                if approve and not may_send(agent):
                    self.warnings.append(f"{agent.name} is paused or halted, so the call waits")
            elif not approve:
                _revoke_approval(agent, call)
            return
        raise UsageError("this call does not wait any more", "see `peer approve`")

    def _list_subjects(self) -> Iterator[tuple[LocalPeer, StoredCall, Approval]]:
        for agent in iter_hosted_agents(self.peer):
            calls = [] if _is_moving(agent) else _list_undecided_calls(agent)
            joined_ids = find_joined_ids(self.peer, agent) if calls else ()
            for call in calls:
                yield agent, call, _build_approval(self.peer, agent, call, joined_ids)
            for call in {
                _describe_scope(call): call for call in list_lasting_approvals(agent)
            }.values():
                yield agent, call, _build_lasting_approval(self.peer, agent, call)


def _revoke_approval(agent: LocalPeer, approved: StoredCall) -> None:
    with agent.home.transaction():
        for call in agent.home[CallStore].list_lasting():
            if _describe_scope(call) == _describe_scope(approved):
                agent.home[CallStore].save(call._replace(is_lasting=False))
