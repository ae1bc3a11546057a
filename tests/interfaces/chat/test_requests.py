"""The board in a chat, and the lines of a chat that join a request."""

from __future__ import annotations

import pytest

from peer import Turn
from peer.agents.requests.board import RequestSummary, load_board
from peer.agents.runner import lifecycle
from peer.interfaces import request_commands
from tests.support.bots.chats import TeamChat, make_chat, shout

__all__ = ["make_chat"]
pytestmark = pytest.mark.costly


def list_requests(chat: TeamChat) -> list[RequestSummary]:
    return load_board(chat.owner, include_finished=True).requests


def test_only_an_explicit_reply_joins_a_request(make_chat) -> None:
    """REQUEST-3."""
    chat = make_chat(clerk=shout)
    answer = chat("Book May.")[-1]
    chat("Order towels.")
    ids = [request.id for request in list_requests(chat)]
    chat("Make it June.", reply_to=answer)
    chat(f"/reply {ids[1][:8]} Blue ones.")
    assert [request.id for request in list_requests(chat)] == ids
    assert [turn.request_id for turn in chat.team.list_turns("clerk")] == ids * 2


def test_command_lists_retries_and_cancels_requests(make_chat, monkeypatch) -> None:
    def work(turn: Turn) -> None:
        assert turn.messages[0].text != "Pay."
        turn.ask("core", "Which week?")

    monkeypatch.setattr(lifecycle, "MAX_FAILURES", 1)
    chat = make_chat(clerk=work)
    chat("Pay.")
    chat("Book.")
    failed, waiting = (request.id[:8] for request in list_requests(chat))
    for command in ("/requests", "/requests goals", "/requests clerk"):
        [reply] = chat(command)
        assert 0 <= reply.text.index(failed) < reply.text.index(waiting)
    monkeypatch.setattr(request_commands, "MAX_REQUESTS", 1)
    assert "`peer request list`" in chat("/requests")[0].text
    chat(f"/requests retry {failed}")
    assert chat.team.list_texts("clerk") == [["Pay."], ["Book."], ["Pay."]]
    chat(f"/requests cancel {failed}")
    chat(f"/reply {failed} Now.")
    assert [request.state for request in list_requests(chat)] == ["cancelled", "waiting"]
