"""The MCP tools for an agent's interactive session.

Tool results use the same text as the command line, so text from other peers is quoted behind a
margin and shown with its author, kind and trust level.
`mail_tools` holds the tools for messages, and `results` the tool that waits for an answer.
`peer.coding.tools` adds those for tasks. Every request of the model carries all tools, so their
size is limited.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

from click import unstyle

from peer.coding.sessions.hooks.current_session import find_session_by_handle
from peer.coding.sessions.listing import Session, format_session_table
from peer.coding.sessions.operations.agent import list_live
from peer.coding.sessions.runtime.instructions import SESSION_INSTRUCTIONS
from peer.coding.sessions.runtime.waking import confirm_wakes
from peer.coding.sessions.storage.agent_sessions import AgentSessionStore
from peer.coding.sessions.tools.insight_tools import check_may_withdraw, rate_insight
from peer.coding.sessions.tools.mail_tools import (
    format_sent,
    read_message,
    send_message,
)
from peer.coding.sessions.tools.middleware import CALLING_SESSION
from peer.home.untrusted import UNTRUSTED_NOTICE, quote_untrusted
from peer.interfaces.api.peer import Peer
from peer.interfaces.formatting import output
from peer.interfaces.formatting.messages import (
    format_quoted_text,
    format_search_hit,
)
from peer.interfaces.formatting.status import format_status
from peer.interfaces.mcp.runner import (
    MAX_ITEMS,
    check_range,
)
from peer.interfaces.mcp.toolbox import Toolbox
from peer.interfaces.views.approvals import describe_approvals
from peer.interfaces.views.models import Status
from peer.interfaces.views.status import build_status
from peer.knowledge.insights.scope import describe_scope
from soma_protocol.records import replace

if TYPE_CHECKING:
    from peer.knowledge.insights.recall import RecallResult


MAX_DECISIONS = 5
MAX_SESSIONS = 40


def add_tools(toolbox: Toolbox) -> None:
    """Add the tools, resources and instructions of an interactive session."""
    _, identity = toolbox.locator.identity()  # Report an unknown peer at start-up.
    toolbox.runner.on_open = _identify_session
    toolbox.name = identity.address
    toolbox.instructions = SESSION_INSTRUCTIONS
    toolbox.add(send_message, read_message, share_insight, rate_insight, recall, status)


def _identify_session(peer: Peer) -> None:
    # A subagent may have a server of its own, which acts for the session that it names.
    calling_session = None if peer.caller.session_id else CALLING_SESSION.get()
    if calling_session and (session := find_session_by_handle(peer.home, *calling_session)):
        peer.caller = replace(peer.caller, session_id=session.id)
    if peer.caller.session_id:
        confirm_wakes(peer.local, peer.caller.session_id)  # A tool call shows that a turn began.


def share_insight(
    peer: Peer,
    text: str,
    topics: str = "",
    confidence: float = 0.5,
    *,
    supersedes: str = "",
    squad: str = "",
    everywhere: bool = False,
) -> Iterator[str]:
    """Save one verified fact about this repository, or with `everywhere` about any.

    confidence: 0 to 1. supersedes: ids of insights that it corrects.
    """
    if replaced_ids := supersedes.replace(",", " ").split():
        check_may_withdraw(peer)
    sent = peer.share(
        text,
        topics=topics.split(),
        confidence=confidence,
        supersedes=replaced_ids,
        squad=squad,
        everywhere=everywhere,
    )
    yield from format_sent(sent)
    yield describe_scope(sent.repository, sent.squad)


def recall(peer: Peer, query: str = "", since: str = "", limit: int = 10) -> Iterator[str]:
    """Search the team's knowledge. `since`: an age such as 7d."""
    results = peer.recall(
        query, since=since or None, limit=check_range("limit", limit, 1, MAX_ITEMS)
    )
    yield from format_recall(results)


def format_recall(results: RecallResult) -> Iterator[str]:
    """Yield the hits of a search as quoted text."""
    yield UNTRUSTED_NOTICE if results.hits else "No matching knowledge found"
    for hit in results.hits:
        yield from format_search_hit(hit)
    if results.omitted:
        yield f"{results.omitted} more were left out"


def status(peer: Peer) -> Iterator[str]:
    """Show machines, open sessions, health and signed orders."""
    sessions = list_live(peer.local)
    peer_status = build_status(peer.local)
    yield from format_status(replace(peer_status, details=peer_status.details | {"sessions": []}))
    yield ""
    yield from _format_sessions(peer, sessions)
    yield from _format_signed_documents(peer, peer_status)


def _format_sessions(peer: Peer, sessions: Sequence[Session]) -> Iterator[str]:
    """Yield the caller's own address and the live sessions, which their peers describe."""
    if not sessions:
        return
    if own_session := peer.home[AgentSessionStore].get(peer.caller.session_id or 0):
        yield f"You are the session {peer.name}/{own_session.name}."
    yield f"Open sessions, which `send_message` can address. {UNTRUSTED_NOTICE}"
    yield quote_untrusted("\n".join(map(unstyle, format_session_table(sessions[:MAX_SESSIONS]))))
    if len(sessions) > MAX_SESSIONS:
        yield (
            f"and {len(sessions) - MAX_SESSIONS} more; list them with the command `peer agent "
            "sessions`"
        )
    yield ""


def _format_signed_documents(peer: Peer, peer_status: Status) -> Iterator[str]:
    """Yield the peer's halts, goals and recent approval decisions, each with its signers."""
    for halt in peer_status.halts:
        yield f"halt of {halt['scope']}, {halt['signed']}"
        yield from format_quoted_text(halt["reason"])
    for goal in peer_status.goals:
        yield f"goal {goal.id}, {goal.signed}"
        yield from format_quoted_text(goal.text)
    for approval in [
        approval for approval in describe_approvals(peer.local) if approval.signed is not None
    ][-MAX_DECISIONS:]:
        yield f"{approval.state}: {approval.id[: output.ID_CHARS]}, {approval.signed}"
    if not peer_status.halts and not peer_status.goals:
        yield "no goals, no halts"
