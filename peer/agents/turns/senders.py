"""Ask the owner before a sandboxed agent's messages reach a teammate with more rights (CAUSE-20).

`peer.trust.senders` has the rule. Such a message is a cause in the state `unaccepted`. Each tick of
the agent reviews those: it releases or refuses them once the owner has decided, and otherwise keeps
one request for each sender in the home of the agent's host.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial

from peer.agents.peers import iter_hosted_agents, open_host
from peer.agents.turns.causes import get_text, release_cause
from peer.agents.turns.states import apply_event
from peer.agents.turns.store import Cause, TurnStore
from peer.bus.mail.send import send_items
from peer.bus.mail.sender import find_message
from peer.home.agent_facts import find_host_folder
from peer.home.local_peer import LocalPeer
from peer.home.storage.mail.messages import StoredMessage
from peer.trust.approvals.kinds import (
    ApprovalKind,
    build_approval,
    require_approval,
    store_decision,
)
from peer.trust.approvals.store import Approval, ApprovalStore
from peer.trust.governance.authorization import get_authorization
from peer.trust.policy import Action, find_allowed_ids
from peer.trust.senders import SENDER_KIND, SenderFilter
from soma_protocol.errors import SomaError
from soma_protocol.messages import Note
from soma_protocol.page import ALL
from soma_protocol.records import replace


def _build_filter(agent: LocalPeer) -> SenderFilter:
    return SenderFilter(agent.home, agent.address, get_authorization(agent).roster)


def review_held_messages(agent: LocalPeer) -> None:
    """Release, refuse or report each unaccepted message, and ask the owner about the others."""
    store = agent.home[TurnStore]
    with agent.home.transaction(durable=False):
        store.set_review_due(is_due=False)
        for cause in store.list_causes("unaccepted"):
            message = find_message(agent, cause.subject)
            if not (message and find_allowed_ids(agent, Action.WAKE, [message], is_accepted=True)):
                apply_event(agent, cause, "drop")
            elif find_allowed_ids(agent, Action.WAKE, [message]):
                release_cause(agent, cause, message)
    if store.list_causes("unaccepted") and find_host_folder(agent.folder):
        with suppress(SomaError), open_host(agent) as host:  # The next tick tries again.
            for request in _list_open_requests(host, agent):
                require_approval(host, request)
    for cause in store.list_causes("unaccepted"):
        with suppress(SomaError):
            _tell_sender(agent, cause)


def _tell_sender(agent: LocalPeer, cause: Cause) -> None:
    """Refuse a message that the owner has denied, or else say once that it waits."""
    senders = _build_filter(agent)
    message = find_message(agent, cause.subject)
    sender = senders.find_agent(message.author) if message else None
    if message is None or sender is None:
        return
    decision = senders.find_decision(sender)
    if decision is not None and decision.state == "denied":
        text = f"The owner of {agent.name} does not let it take messages from you"
        text += f": {decision.reason}" if decision.reason else "."
        _send_notice(agent, message, text, partial(_drop_cause, agent, cause), is_last=True)
    elif not cause.text:
        text = (
            f"Your message waits until the owner of {agent.name} lets it take messages from you. "
            "It is delivered then, so do not send it again."
        )
        mark_told = partial(agent.home[TurnStore].save_cause, cause._replace(text=text))
        _send_notice(agent, message, text, mark_told, is_last=False)


def _drop_cause(agent: LocalPeer, cause: Cause) -> None:
    apply_event(agent, cause, "drop")


def _send_notice(
    agent: LocalPeer,
    message: StoredMessage,
    text: str,
    commit: Callable[[], None],
    *,
    is_last: bool,
) -> None:
    if message.audience == ALL:  # AUTO-2.
        with agent.home.transaction():
            commit()
        return
    send_items(
        agent,
        [message.author],
        [Note(text=text)],
        re=message.id,
        thread=message.thread,
        depth=message.depth + 1,
        is_interim=not is_last,
        in_transaction=commit,
    )


def _list_open_requests(host: LocalPeer, agent: LocalPeer) -> Iterator[Approval]:
    """Yield a request with the first held message of each sender that awaits a decision."""
    senders = _build_filter(agent)
    seen = set()
    for cause in agent.home[TurnStore].list_causes("unaccepted"):
        message = find_message(agent, cause.subject)
        sender = senders.find_agent(message.author) if message else None
        if message is None or sender is None or sender.name in seen:
            continue
        if senders.find_decision(sender) or senders.accepts(message.author, message.id):
            continue
        seen.add(sender.name)
        scope = senders.describe_scope(sender)
        request = build_approval(
            host,
            SENDER_KIND,
            f"{agent.name}/{sender.name}",
            f"{sender.name} wants to write to {agent.name}, now and in future",
            get_text(message),
            content=[message.id, scope],
            details=scope,
            agent=sender.name,
        )
        notes = (
            f"{sender.name} is sandboxed, and may repeat what others have told it",
            f"{agent.name} has {', '.join(senders.rights)}",
            f"this covers all messages, files and insights from {sender.name} until you deny it",
        )
        yield replace(request, notes=notes)


def find_approval_id(host: LocalPeer, agent: LocalPeer, sender: str) -> str:
    """Return the id of the approval for which a sender's messages to an agent wait, or ""."""
    return next((each.id for each in _list_open_requests(host, agent) if each.agent == sender), "")


def list_omissions(agent: LocalPeer) -> Iterator[str]:
    """Yield the agents whose messages and insights an agent does not get, with the fix."""
    senders = _build_filter(agent)
    known = [name for name, each in sorted(agent.home.neighbours.all().items()) if each.agent]
    if names := [name for name in known if not senders.accepts(name)]:
        yield (
            f"it gets no messages or insights from {', '.join(names)}, only answers; "
            "to change that, list them in `accept_from` in agent.toml"
        )


def list_grants(agent: LocalPeer) -> Iterator[str]:
    """Yield an imperative phrase for each sender that the owner has approved."""
    for decision in _build_filter(agent).list_decisions():
        if decision.state == "approved":
            revocation = f"`peer approve {decision.id} --deny` ends that"
            yield f"give it all that {decision.details['sender'][0]} writes ({revocation})"


class SenderApprovals(ApprovalKind):
    """The sandboxed agents that want to write to a peer's agents. Each decision lasts."""

    is_shared = True

    def list_approvals(self) -> Iterator[Approval]:
        """Yield the open requests, and the decisions that are in effect."""
        for agent in iter_hosted_agents(self.peer):
            yield from _list_open_requests(self.peer, agent)
            for decision in _build_filter(agent).list_decisions():
                for row in agent.home[ApprovalStore].select(id=decision.id):
                    yield replace(row, sender=self.peer.name)

    def decide(self, approval: Approval) -> None:
        """Store the decision in the recipient's home, whose next tick applies it."""
        for agent in iter_hosted_agents(self.peer):
            if agent.name == approval.details["agent"]:
                with agent.home.transaction():
                    store_decision(agent, approval)
                    agent.home[TurnStore].set_review_due(is_due=True)
        store_decision(self.peer, approval)
