"""Wait for the answers to a question and print them, for `peer send --wait answer`."""

from __future__ import annotations

from collections.abc import Sequence

from peer.interfaces.api.outbox import OutboxApi
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.formatting import output
from peer.interfaces.formatting.messages import format_message
from peer.interfaces.views.agents import list_agents
from peer.kernel.mail.access import may_read
from peer.kernel.mail.mailbox import Mailbox
from peer.kernel.mail.message import Message
from peer.kernel.mail.send import Sent
from peer.kernel.mail.wake_report import NotWoken
from peer.trust.governance.home_peers import has_agents
from soma_protocol.errors import SomaError


def print_answers(
    invocation: Invocation,
    peer: OutboxApi,
    sent: Sent,
    not_woken: Sequence[NotWoken],
    timeout_s: float,
) -> None:
    """Wait for a reply from each recipient, and print the replies.

    The JSON document has the fields of `peer send`, and `answers`. It is also printed on an error.

    Raises:
        TimedOutError: A recipient has not replied in time.
        SomaError: A recipient has sent only an automatic notice, for example about a failure.
    """
    if not invocation.json:
        output.print_sent(invocation, sent, not_woken)
    reported = {entry.to for entry in not_woken}

    def report_stopped_agents() -> None:
        for agent in list_agents(peer.local) if has_agents(peer.local) else ():
            if agent.name in sent.to and agent.reason and agent.name not in reported:
                reported.add(agent.name)
                output.print_warning(f"{agent.name} cannot answer for now: {agent.reason}")

    try:
        peer.wait(sent.ids, "answer", timeout_s, report_stopped_agents)
    finally:
        replies = _print_replies(invocation, peer, sent, not_woken)
    answered = {reply.sender for reply in replies if not (reply.auto and reply.kind == "note")}
    for name in {reply.sender for reply in replies} - answered:
        is_agent = any(agent.name == name for agent in list_agents(peer.local))
        remedy = f"see `peer agent log {name}`" if is_agent else "check `peer inbox` later"
        raise SomaError(f"{name} has not answered", remedy)
    if not invocation.json:
        output.print_note(f"answered by {', '.join(sent.to)}")


def _print_replies(
    invocation: Invocation, peer: OutboxApi, sent: Sent, not_woken: Sequence[NotWoken]
) -> list[Message]:
    mailbox = Mailbox(peer.home, peer.identity)
    replies = [
        reply
        for item_id in sent.ids
        for stored, reply in mailbox.list_replies(peer.home.messages.get(item_id))
        if may_read(peer.local, stored, item_id)
    ]
    if invocation.json:
        output.print_sent(invocation, sent, not_woken, answers=replies)
    else:
        lines = [line for reply in replies for line in format_message(reply)]
        output.print_result(invocation, replies, lambda: lines)
    return replies
