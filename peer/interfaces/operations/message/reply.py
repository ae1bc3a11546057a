"""`peer message reply`, `alert` and `erase`: answer, raise an alarm, or take something back."""

from __future__ import annotations

from typing import Annotated

from peer.bus.delivery.history import HISTORY_KEPT_PROBLEM, HISTORY_KEPT_REMEDY
from peer.bus.mail.cancel import Cancelled, cancel_message
from peer.bus.mail.erase import Erased, erase_item
from peer.bus.mail.message import FYI_PRIORITY
from peer.bus.mail.replies import resolve_alert, send_reply
from peer.bus.mail.send import Sent, build_alert, send_items
from peer.bus.mail.wake_report import explain_sent
from peer.home.agent_facts import is_agent_home
from peer.home.local_peer import LocalPeer
from peer.interfaces.operation import Note, Result, Tool, operation
from peer.interfaces.parameters import Attempt, Files, Id, Param, Text
from peer.interfaces.sending import check_may_withdraw, open_files, report_cancelled, report_sent
from soma_protocol.errors import HumanNeededError, NotFoundError, SomaError, UsageError
from soma_protocol.messages import Severity
from soma_protocol.page import ALL


@operation(
    "message reply",
    callers=("agent", "outsider", "form"),
    tools=[Tool(["session"], "reply", "Answer a message.", "id text")],
    publishes=True,
    examples=[
        'peer message reply k3vab2c7 "thank you"',
        "peer message reply k3va --file answer.txt",
    ],
)
def reply(
    peer: LocalPeer,
    id: Id,
    text: Text,
    *,
    attach: Files = (),
    fyi: Annotated[bool, Param(is_hidden=True)] = False,
    attempt: Attempt = None,
) -> Result[Sent]:
    """Reply to a message, and mark it as read.

    A reply to your own request, or to its answer, reopens or retries that request. One to a task
    answers or steers it.

    Args:
        attach: Attach a file.
        fyi: Start no turn of an agent, unless this answers its question.

    Raises:
        NotFoundError: The id is unknown.
        UsageError: The item is this peer's own and not to an agent, or is a publication from
            another cluster that is not a question.
    """
    priority = FYI_PRIORITY if fyi else 2
    files = open_files(peer, attach)
    try:
        sent = send_reply(peer, id, text, priority=priority, files=files)
    except NotFoundError:
        from peer.agents.requests.orders import add_to_request
        from peer.interfaces import orders

        row = None if orders.is_session(peer) else orders.find_work(peer, id)
        if row is None or (row.kind == "request" and is_agent_home(peer.home)):
            raise
        if row.kind != "request":
            result = orders.reply_to_task(peer, row, text, has_files=bool(files), attempt=attempt)
            sent = Sent((row.id,), (row.holder,), "queued" if result.error else "delivered")
            return Result(
                sent,
                result.lines,
                json={"ids": sent.ids, "to": sent.to, "state": sent.state},
                error=result.error,
            )
        sent = add_to_request(peer, id, text, files)
    return report_sent(sent, explain=lambda: [] if fyi else explain_sent(peer, sent, is_reply=True))


@operation(
    "message alert",
    callers=("agent", "outsider"),
    tools=[
        Tool(
            ["turn"],
            "raise_alert",
            "Report a problem. critical wakes its recipients, even at night."
            " resolve: the id of your alert that is over.",
            "text severity to resolve",
        )
    ],
    publishes=True,
    examples=[
        'peer message alert "my disk is full" --severity critical',
        "peer message alert --resolve 3543pxfg",
    ],
)
def alert(
    peer: LocalPeer,
    text: Text | None = None,
    *,
    severity: Severity = "warn",
    to: Annotated[str, Param(metavar="PEER")] = ALL,
    resolve: Id | None = None,
) -> Result[Sent]:
    """Alert all peers, or one, to a problem, or resolve an alert.

    Note: Its recipients see it in `peer status` until it is resolved; a critical alert needs a
    human. Failed self-checks (settings `checks.*`) are published and resolved automatically.

    Args:
        severity: Severity of the problem. A critical alert passes quiet hours, and starts a turn
            of each agent that gets it.
        to: Alert only this peer.
        resolve: Mark this earlier alert as resolved.
    """
    if resolve is not None:
        check_may_withdraw(peer, resolve, "resolve")
        return report_sent(resolve_alert(peer, resolve, text or "resolved"))
    if text is None:
        raise UsageError("no text given; describe the problem")
    return report_sent(send_items(peer, [to], [build_alert(text, severity)]))


@operation(
    "message erase",
    callers=("agent", "outsider"),
    examples=["peer message erase k3vab2c7", "peer message erase k3va --json"],
)
def erase(peer: LocalPeer, id: Id) -> Result[Erased | Cancelled]:
    """Cancel a message, or delete something that you published.

    A direct message that was delivered cannot be erased. Other peers delete a published item at
    their next tick.

    Note: An item that has not left this home, or has expired, is cancelled. Whatever has already
    been read or saved elsewhere cannot be recalled.

    Raises:
        NotFoundError: The id is unknown.
        SomaError: The item belongs to another peer, or is a direct message that has been sent.
    """
    check_may_withdraw(peer, id, "erase")
    try:
        return report_cancelled(cancel_message(peer.home, id, peer.clock.wall_ms()))
    except SomaError:
        if peer.home.messages.get(id).audience != ALL:
            raise
    erasure = erase_item(peer, id)
    if erasure.history == "kept":
        lines = [f"{erasure.id} is withdrawn; other peers delete it at their next tick"]
        error = HumanNeededError(HISTORY_KEPT_PROBLEM, HISTORY_KEPT_REMEDY)
        return Result(erasure, lines, error=error)
    if erasure.state == "queued":
        lines = [f"{erasure.id} is erased locally, and from the shared folder as soon as possible"]
    elif erasure.erasure_id is None:
        lines = [f"{erasure.id} was already erased"]
    else:
        lines = [f"{erasure.id} is erased; other peers delete it at their next tick"]
    if erasure.history == "truncated":
        lines.append(Note("the git server keeps the content until it prunes unreachable objects"))
    return Result(erasure, lines)
