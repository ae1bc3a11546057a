"""List everything about which the user may have to be notified, and say whose job that is.

The machine on which something happens sends it to all of the user's targets. The others name it in
`Notification.senders`, and cover only those of their own targets that it cannot reach.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, suppress
from datetime import datetime

from peer.agents.live.presence import is_watched, list_shown
from peer.agents.peers import is_active_agent, open_hosted_agent
from peer.bus.mail.sender import find_message, load_readable_head
from peer.channels.approval_messages import describe_approval
from peer.channels.election import list_services_read_by
from peer.channels.notification import ChatHooks, Notification, build_item_notification
from peer.channels.notifier_exchange import load_states
from peer.channels.silence import build_silence_notification, is_left_to_standbys
from peer.home.action_item import ActionItem
from peer.home.agent_facts import list_agent_folders
from peer.home.extension_points import list_hooks
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.interfaces.chat.mail import find_machine, list_mail
from peer.interfaces.conversation import is_approver
from peer.interfaces.views.action_items import list_action_items
from peer.interfaces.views.failed_calls import FAILED_CALL
from peer.interfaces.views.models import make_action_item
from peer.trust.approvals.decisions import list_pending
from peer.trust.approvals.kinds import (
    REMOTE_KIND,
    TAKEOVER_KIND,
    format_id,
    load_kind,
    restrict_to_approver,
    suggest_decision,
)
from peer.trust.approvals.store import Approval, ApprovalStore
from peer.trust.governance.authorization import get_authorization
from peer.trust.members import is_own_machine
from peer.trust.policy import list_own_machines, show
from soma_protocol.errors import HomeError, UsageError

GRACE_MS = 15_000  # For an open chat, or a waiting command, to show a message.
_AWAKE_MS = 15 * 60_000  # After writing to an agent, the user expects its questions.
_ADMISSION_MS = 60_000  # For `peer agent add` to admit the agent that it has just created.
# Mail is listed separately. A scan follows a tick, so something does sync this machine.
# `peer.channels.stoppage` reports a failed tick.
_SKIPPED_KINDS = ("agent_message", "not_syncing", "tick_failed")
_URGENT_KINDS = ("health_check", "message", "revoked_key")
_AGENT_KINDS = ("failed_request", "paused_agent")  # Their subject is an agent.


def open_agents(peer: LocalPeer, stack: ExitStack) -> list[LocalPeer]:
    """Open a machine's agents, including any that has moved away. `stack` closes them."""
    agents = []
    for folder in list_agent_folders(peer.folder):
        with suppress(HomeError, UsageError):  # A damaged agent has an action item.
            agents.append(open_hosted_agent(peer, folder))
            stack.enter_context(closing(agents[-1].home))
    return agents


def list_notifications(
    peer: LocalPeer, agents: Sequence[LocalPeer] = (), since_ms: int = 0
) -> list[Notification]:
    """Return the notifications, oldest first.

    Args:
        peer: The local machine.
        agents: The result of `open_agents`. Their files can be read while they are open.
        since_ms: The Unix time before which messages are left out, unless they need the user.
    """
    by_name = {agent.name: agent for agent in agents}
    entries = sorted(_collect(peer, by_name, since_ms), key=_get_time_ms)
    return list(_apply_presence(peer, by_name, entries))


def _collect(peer: LocalPeer, agents: Mapping[str, LocalPeer], since_ms: int) -> list[Notification]:
    # In a summarized list, items would disappear and return, and so be notified twice.
    items = [
        item
        for item in list_action_items(peer, summarize=False)
        if item.kind != "escalation" or get_authorization(peer).get_host(item.sender) != peer.name
    ]
    for agent in filter(is_active_agent, agents.values()):
        items += _list_escalations(peer, agent)
    approvals = {approval.id: approval for approval in _list_shared_approvals(peer)}
    entries, open_mail = [], {}
    for item in items:
        if (item.kind, item.severity) == ("upgraded", "warn"):
            report = peer.home.state.get(state_keys.UPGRADE_REPORT)
            entries.append(build_item_notification(item)._replace(text=report or item.text))
        if item.severity != "critical" or item.kind in _SKIPPED_KINDS:
            continue
        if item.id and _stands_for_message(peer, item):
            open_mail[item.id] = item
        elif item.kind == FAILED_CALL:
            continue  # The message that reports it is about to follow.
        elif item.kind == "silent_machine":
            entries += _describe_silence(peer, item)
        elif item.kind == "admission" and item.subject in agents:
            entries.append(_describe_new_agent(peer, item))
        elif item.kind == "approval":
            # One that was decided after the first listing must not pass for one that is not shared.
            if item.subject in approvals or item.subject in map(format_id, list_pending(peer)):
                entries.append(_describe_approval(peer, item, approvals.get(item.subject)))
        else:
            entries.append(_describe_item(peer, item))
    for hooks in list_hooks(ChatHooks):
        entries = hooks.revise_notifications(peer, entries)
    entries += [copy for entry in entries for copy in _copy_for_approvers(peer, entry)]
    mail = list_mail(peer, agents, since_ms, open_mail)
    return [*(entry._replace(item=open_mail.get(entry.key)) for entry in mail), *entries]


def _list_escalations(peer: LocalPeer, agent: LocalPeer) -> Iterator[ActionItem]:
    """Yield the problems that a local agent has reported to a steward, who may be away."""
    keys = {report.key for report in agent.home.escalations.list_sent()}
    for problem in agent.home.problems.list_open():
        if problem.key in keys:
            text = f"{agent.name}: {show(peer, problem.text)}"
            yield make_action_item(
                peer, "escalation", problem.key, text, problem.remedy, problem.since_ms
            )


def _stands_for_message(peer: LocalPeer, item: ActionItem) -> bool:
    """Return whether an item is a question, a failed call, or an alert of no health check."""
    message = find_message(peer, item.id or "") if item.kind == "message" else None
    is_alert = message is not None and message.kind == "alert" and not message.auto
    return is_alert or item.kind in ("question", FAILED_CALL)


def _describe_silence(peer: LocalPeer, item: ActionItem) -> list[Notification]:
    """Report a dead machine, and how to move the chats that it has read."""
    if is_left_to_standbys(peer, item.subject):
        return []
    entry = build_silence_notification(peer, load_states(peer), item)
    services = list_services_read_by(peer, peer.full_address(item.subject))
    commands = [f"peer channel add {service}" for service in services]
    advice = f"→ nobody reads what you write to the bot until {item.subject} is back, or you run:"
    return [entry._replace(text="\n".join([entry.text, advice, *commands])) if commands else entry]


def _describe_item(peer: LocalPeer, item: ActionItem) -> Notification:
    kind = item.subject.partition(":")[0] if item.kind == "escalation" else item.kind
    entry = build_item_notification(item)._replace(is_urgent=kind in _URGENT_KINDS)
    if item.kind in _AGENT_KINDS:
        machine = find_machine(peer, item.subject)
    elif item.kind in ("escalation", "message", "unserved_request"):
        machine = find_machine(peer, item.sender)
    else:
        machine = peer.address
    if machine != peer.address and (item.kind == "message" or is_own_machine(peer, machine)):
        return entry._replace(senders=frozenset([machine]))
    if item.sender == peer.name and list_own_machines(peer):
        return entry._replace(text=f"{entry.text} (on {peer.name})")
    return entry


def _describe_new_agent(peer: LocalPeer, item: ActionItem) -> Notification:
    entry = _describe_item(peer, item)
    added_ms = _get_time_ms(entry)
    is_new = abs(peer.clock.wall_ms() - added_ms) < _ADMISSION_MS
    return entry._replace(held_until_ms=added_ms + _ADMISSION_MS) if is_new else entry


def _list_shared_approvals(peer: LocalPeer) -> Iterator[Approval]:
    for name in {row.kind for row in peer.home[ApprovalStore].list_open("user")}:
        kind = load_kind(peer, name)
        if kind.is_shared or name == REMOTE_KIND:
            yield from kind.list_approvals()


def _describe_approval(
    peer: LocalPeer, item: ActionItem, approval: Approval | None
) -> Notification:
    """Show all of an approval that any of the user's machines can decide (ASK-21)."""
    entry = build_item_notification(item)
    asker = peer.full_address(item.sender or peer.name)
    if asker != peer.address and is_own_machine(peer, asker):
        entry = entry._replace(senders=frozenset([asker]))
    if approval is None:
        return entry
    name = approval.agent or approval.subject.partition("/")[0]
    if TAKEOVER_KIND in (approval.kind, approval.details.get("kind")):
        entry = entry._replace(is_urgent=True, stops=(name,))  # It is the report of a death.
    return entry._replace(
        key=f"approval:{approval.id}:{approval.at}",
        text=f"! {describe_approval(approval).text}\n→ {suggest_decision(approval)}",
        agent=name if get_authorization(peer).get_host(name) else "",
        approval=approval,
    )


def _copy_for_approvers(peer: LocalPeer, entry: Notification) -> Iterator[Notification]:
    for name in entry.approval.approvers if entry.approval else ():
        assert entry.approval is not None
        if not is_approver(peer, name, entry.approval):
            continue
        approval = restrict_to_approver(entry.approval, name)
        text, is_awaited = describe_approval(approval).text, approval.requester == name
        yield entry._replace(text=text, approval=approval, person=name, is_urgent=is_awaited)


def _get_time_ms(entry: Notification) -> int:
    if entry.at_ms or not (entry.item and entry.item.since):
        return entry.at_ms or 2**62
    return int(datetime.fromisoformat(entry.item.since).timestamp()) * 1000 + 999


def _apply_presence(
    peer: LocalPeer, agents: Mapping[str, LocalPeer], entries: list[Notification]
) -> Iterator[Notification]:
    """Account for a user who reads an agent's chat, waits for an answer, or has just written."""
    now_ms = peer.clock.wall_ms()
    is_waiting = abs(now_ms - peer.home.state.get(state_keys.ANSWER_AWAITED_AT)) < GRACE_MS
    shown_ids = {item_id for agent in agents.values() for item_id in list_shown(agent)}
    watched = {name for name, agent in agents.items() if is_watched(agent)}
    written_ms = [time_ms for agent in agents.values() for time_ms in _list_user_times(peer, agent)]
    for entry in entries:
        if entry.person:
            yield entry
            continue
        at_ms = _get_time_ms(entry)
        subject = entry.approval.id if entry.approval else entry.message_id
        may_be_read = entry.agent in watched or (is_waiting and entry.recipient == peer.name)
        is_held = may_be_read and abs(now_ms - at_ms) < GRACE_MS
        is_expected = bool(entry.agent and (entry.approval or entry.is_question)) and any(
            0 <= at_ms - time_ms < _AWAKE_MS for time_ms in written_ms
        )
        yield entry._replace(
            is_seen=entry.is_seen or subject in shown_ids,
            is_urgent=entry.is_urgent or is_expected,
            held_until_ms=at_ms + GRACE_MS if is_held else entry.held_until_ms,
        )


def _list_user_times(peer: LocalPeer, agent: LocalPeer) -> Iterator[int]:
    """Yield the times at which an agent has received the user's latest messages."""
    for message in agent.home.messages.list_inbox(include_read=True, limit=20):
        head = load_readable_head(message) if message.audience == agent.address else None
        if head and head.is_by_user and is_own_machine(peer, message.author):
            yield message.stored_at
