"""The few commands of an invited person, who sees only their own requests (PEOPLE-3)."""

from __future__ import annotations

from peer.agents.replication.receive import refresh_copies
from peer.agents.requests.board import RequestSummary, load_board
from peer.bus.mail.send import send_items
from peer.channels.bots.base import OutgoingMessage
from peer.channels.formatting import format_reply
from peer.channels.progress import Chat, Outcome
from peer.home.sanitize import sanitize_text
from peer.home.text import format_count
from peer.interfaces.conversation import list_agents_naming
from peer.interfaces.request_commands import MAX_REQUESTS
from soma_protocol.errors import NotFoundError
from soma_protocol.messages import Control

SHARED_COMMANDS = ("/ask", "/approve")  # Their code is the owner's, and filters by `Chat.person`.
_COMMANDS = """\
/ask AGENT [TEXT]: Talk to another agent.
/approve: Show the approvals that wait for you.
/requests [cancel ID]: Show your open requests, or cancel one."""
_NOTICE = "The agents' owner can read what you write, and sees what you decide."


def format_help(chat: Chat) -> str:
    """Return the help for the person of a chat."""
    names = list_agents_naming(chat.peer, chat.person)
    opening = (
        f"You can write to {', '.join(names)}."
        if names
        else "No agent is known to take your messages yet."
    )
    return f"{opening}\n\n{_COMMANDS}\n\n{_NOTICE}"


def run_command(chat: Chat, word: str, arguments: str, outcome: Outcome) -> None:
    """Run a command that is not in `SHARED_COMMANDS`, and commit its outcome.

    Args:
        chat: The person's chat.
        word: The command, with its slash.
        arguments: The text after it.
        outcome: The step that the reply completes.

    Raises:
        SomaError: The command is refused.
    """
    match [word, *arguments.lower().split()]:
        case ["/help", *_]:
            outcome.commit(format_reply(format_help(chat)))
        case ["/requests" | "/status"]:
            outcome.commit(format_reply(_format_requests(chat)))
        case ["/requests", "cancel", request_id]:
            _cancel_request(chat, request_id.lstrip("#"), outcome)
        case _:
            outcome.commit(OutgoingMessage(f"Not done. You can use these commands:\n{_COMMANDS}"))


def _list_requests(chat: Chat) -> tuple[list[RequestSummary], bool]:
    """Return the person's open requests, and whether some may be missing."""
    refresh_copies(chat.peer)
    board = load_board(chat.peer, kind="request")
    agents = list_agents_naming(chat.peer, chat.person)  # The others' may be a predecessor's.
    requests = [each for each in board.list_of_person(chat.person) if each.agent in agents]
    return requests, bool(board.gaps)


def _format_requests(chat: Chat) -> str:
    requests, has_gaps = _list_requests(chat)
    blocks = []
    for request in requests[:MAX_REQUESTS]:
        state = "cancelling" if request.is_cancelling else request.state
        waits = "".join(f"\n- waits for {wait.text}" for wait in request.waiting_for[:1])
        blocks.append(f"{request.id[:8]} {state} · {request.agent}\n“{request.title}”{waits}")
    if omitted := len(requests[MAX_REQUESTS:]):
        blocks.append(f"… and {format_count(omitted, 'more request')}")
    if has_gaps:
        blocks.append("! The records of an agent have not arrived, so some may be missing.")
    return sanitize_text("\n\n".join(blocks)) or "None of your requests is open."


def _cancel_request(chat: Chat, request_id: str, outcome: Outcome) -> None:
    requests = [each for each in _list_requests(chat)[0] if request_id in (each.id, each.id[:8])]
    if not requests:
        raise NotFoundError("you have no open request with that ID", "see /requests")
    [request, *_] = requests
    text = f"{request.agent} is told to cancel it. /requests lists it until that is done."
    send_items(
        chat.peer,
        [request.agent],
        [Control(action="cancel", request=request.id)],
        thread=request.id,
        priority=1,
        in_transaction=lambda: outcome.commit(format_reply(text)),
        from_person=chat.person,
    )
