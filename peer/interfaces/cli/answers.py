"""Wait for the recipients of a message, for `peer send --wait`."""

from __future__ import annotations

from collections.abc import Iterator

from peer.agents.status import AgentSummary, list_agents
from peer.bus.mail.access import may_read
from peer.bus.mail.message import Message
from peer.bus.mail.replies import Stage
from peer.bus.mail.send import Sent
from peer.bus.mail.wake_report import explain_sent
from peer.home.local_peer import LocalPeer
from peer.home.text import format_timestamp
from peer.interfaces.api.peer import Peer
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.operation_commands import print_operation_result
from peer.interfaces.formatting import output
from peer.interfaces.formatting.messages import format_message
from peer.interfaces.operation import Result
from peer.interfaces.reading import open_mailbox
from peer.trust.approvals.decisions import list_pending
from peer.trust.approvals.store import Approval
from peer.trust.governance.home_peers import has_agents
from soma_protocol.errors import SomaError

_DELIVERY_GRACE_MS = 10_000  # For the answer of a turn that has just ended.


def wait_for_recipients(
    invocation: Invocation, local: LocalPeer, result: Result[Sent], stage: Stage, timeout_s: float
) -> None:
    """Print the result of `send`, and wait until each message has reached a stage.

    Raises:
        TimedOutError: A message has not reached the stage in time.
        SomaError: A recipient has answered only with an automatic notice, such as of a failure.
    """
    peer = Peer.from_local(local)
    if stage != "answer" or result.error or not invocation.json:
        print_operation_result(invocation, result)
    if stage == "answer":
        _print_answers(invocation, peer, result, timeout_s)
    else:
        peer.wait(result.value.ids, stage, timeout_s)
    if not invocation.json:
        verb = "answered" if stage == "answer" else stage
        output.print_note(f"{verb} by {', '.join(result.value.to)}")


def _describe_approvals(approvals: list[Approval]) -> str:
    if len(approvals) > 1:
        return f"{len(approvals)} approvals wait for you, and may delay the answer: `peer approve`"
    return f"{approvals[0].summary}, which may delay the answer; read it with `peer approve`"


class Obstacles:
    """The reasons why the agents among a message's recipients cannot answer it."""

    def __init__(self, peer: LocalPeer, sent: Sent) -> None:
        self._peer = peer
        self._sent = sent
        self._reported = {entry.to for entry in explain_sent(peer, sent)}
        self._paused_at_ms: dict[str, int] = {}

    def take_warnings(self) -> Iterator[str]:
        """Yield a warning about each agent that has not had one."""
        for agent in list_agents(self._peer, names=self._sent.to) if has_agents(self._peer) else ():
            if agent.reason and agent.name not in self._reported and not self._has_answered(agent):
                self._reported.add(agent.name)
                yield f"{agent.name} cannot answer for now: {agent.reason}"

    def _has_answered(self, agent: AgentSummary) -> bool:
        """Return whether the turn that has reached an agent's limit may have sent the answer."""
        sent_at = format_timestamp(self._peer.home.messages.get(self._sent.ids[0]).stored_at)
        if agent.state != "paused" or (agent.last_turn_at or "") < sent_at:
            return False
        now_ms = self._peer.clock.monotonic_ms()
        is_recent = now_ms - self._paused_at_ms.setdefault(agent.name, now_ms) < _DELIVERY_GRACE_MS
        return is_recent or not (agent.open_questions or agent.waiting_messages)


def _print_answers(
    invocation: Invocation, peer: Peer, result: Result[Sent], timeout_s: float
) -> None:
    """Wait for the replies, and print them as they arrive, or as JSON at the end."""
    sent = result.value
    document = result.to_json()
    obstacles = Obstacles(peer.local, sent)
    shown_ids: set[str] = set()

    def list_replies() -> list[Message]:
        return [
            reply
            for item_id in sent.ids
            for stored, reply in open_mailbox(peer).list_replies(peer.home.messages.get(item_id))
            if may_read(peer.local, stored, item_id)
        ]

    def print_replies(replies: list[Message]) -> None:
        new = [reply for reply in replies if reply.id not in shown_ids]
        shown_ids.update(reply.id for reply in new)
        lines = (line for reply in new for line in format_message(reply))
        if output.print_committed(invocation, document | {"answers": replies}, lambda: lines):
            peer.mark_read(new)

    def report_progress() -> None:
        if not invocation.json:
            print_replies(list_replies())
        for warning in obstacles.take_warnings():
            output.print_warning(warning)
        # A teammate's call or message may be what waits, so every open approval counts.
        pending = [] if peer.local.caller.is_agent else list_pending(peer.local)
        if new := [approval for approval in pending if approval.id not in shown_ids]:
            shown_ids.update(approval.id for approval in new)
            output.print_warning(_describe_approvals(new))

    try:
        peer.wait(sent.ids, "answer", timeout_s, report_progress)
    finally:
        replies = list_replies()
        print_replies(replies)
    last_replies = {reply.sender: reply for reply in replies}
    for name in (name for name, last in last_replies.items() if last.auto and last.kind == "note"):
        is_agent = any(agent.name == name for agent in list_agents(peer.local))
        remedy = f"see `peer agent log {name}`" if is_agent else "check `peer inbox` later"
        raise SomaError(f"{name} has not answered", remedy)
