"""The bot's commands that send messages: `/ask` and `/reply`."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

from peer.bus.mail.replies import send_reply
from peer.bus.mail.send import Sent, build_message_body, send_items
from peer.bus.mail.wake_report import explain_sent
from peer.home.local_peer import LocalPeer
from peer.home.text import one_line
from peer.service.tick.agents import tick_unattended_agents
from peer.trust.governance.authorization import get_authorization
from soma_protocol.errors import NotFoundError, ShareError


def ask_agent(peer: LocalPeer, name: str, text: str, mark_used: Callable[[], None]) -> str:
    """Send a question to an agent, and return the reply. The answer arrives as unread mail.

    Args:
        peer: The local peer.
        name: The agent's name, in any case.
        text: The question.
        mark_used: Called in the transaction that stores the question.

    Raises:
        SomaError: The agent is unknown, or the question is refused.
    """
    agents = get_authorization(peer).list_agents()
    name = name.lower()
    if name not in agents:
        advice = f"choose from {', '.join(agents)}" if agents else "add one with `peer agent add`"
        raise NotFoundError(f"there is no agent named {one_line(name, 40)}; {advice}")
    body = build_message_body("question", text)
    return _prompt_agents(peer, send_items(peer, [name], [body], in_transaction=mark_used))


def reply_to_message(peer: LocalPeer, prefix: str, text: str, mark_used: Callable[[], None]) -> str:
    """Reply to the message with an ID prefix, like `ask_agent` if an agent has written it."""
    sent = send_reply(peer, prefix, text, in_transaction=mark_used)
    if any(map(get_authorization(peer).get_host, sent.to)):
        return _prompt_agents(peer, sent)
    return "the reply is waiting for a steward's approval" if sent.state == "held" else "sent"


def _prompt_agents(peer: LocalPeer, sent: Sent) -> str:
    """Start a local recipient's turn without waiting for the next tick, and describe the state."""
    with suppress(ShareError):  # The message is queued then.
        tick_unattended_agents(peer)
    obstacles = [entry.describe() for entry in explain_sent(peer, sent)]
    return "\n".join([_describe_sent(", ".join(sent.to), sent), *obstacles])


def _describe_sent(address: str, sent: Sent) -> str:
    outcomes = {
        "delivered": f"sent to {address}",
        "queued": f"the message to {address} is queued",
        "held": "the message is waiting for a steward's approval",
    }
    return "\n".join([outcomes[sent.state], *sent.warnings])
