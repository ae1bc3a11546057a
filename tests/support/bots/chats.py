"""The owner's phone in a chat with a team whose turns run in the test's process."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import pytest

from peer import Turn
from peer.agents.runner import launcher
from peer.home.config.settings import build_settings
from peer.interfaces.chat.sync import sync_notifications
from tests.support.bots.memory import MemoryPhone
from tests.support.bots.phone import ShownMessage
from tests.support.turns import OWNER, Team


class TeamChat(MemoryPhone):
    """A phone whose bot is in the settings of a team's owner."""

    def __init__(self, team: Team) -> None:
        super().__init__()
        self.team = team
        self.owner = team[OWNER]
        self.owner.settings = build_settings(self.write_settings(team.network.base))

    def __call__(self, text: str = "", **options: Any) -> list[ShownMessage]:
        """Send a message if one is given, let the team run, and return the bot's new messages."""
        count = len(self.messages)
        if text or options:
            self.type(text, **options)
        for _ in range(2):
            sync_notifications(self.owner)
            self.team.run()
        sync_notifications(self.owner)
        return self.messages[count:]


@pytest.fixture
def make_chat(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[..., TeamChat]]:
    monkeypatch.setattr(launcher, "start_turn", lambda *_: None)  # The team runs the turns.
    monkeypatch.setattr("peer.engines.environment.start_user_process", refuse_process)
    with ExitStack() as stack:

        def make(**functions: Any) -> TeamChat:
            chat = TeamChat(stack.enter_context(closing(Team(tmp_path, **functions))))
            sync_notifications(chat.install(monkeypatch).owner)
            return chat

        yield make


def refuse_process(*arguments: object) -> None:
    raise OSError("the test runs the chat itself")


def shout(turn: Turn) -> str:
    return turn.messages[0].text.upper()
