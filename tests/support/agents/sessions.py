"""Agent sessions that a test opens, drives and kills without an agent program."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from peer.bus.mail.mailbox import Mailbox
from peer.bus.mail.message import Message
from peer.bus.mail.replies import send_reply
from peer.bus.mail.send import send_items
from peer.coding.sessions.runtime.inbox import (
    list_unread_messages,
    mark_shown,
    mark_shown_as_read,
)
from peer.coding.sessions.runtime.registry import SessionLock, register_session
from peer.coding.sessions.runtime.waking import claim_wake, confirm_wakes
from peer.home.caller import Caller
from peer.home.local_peer import LocalPeer
from soma_protocol.messages import Note, Question
from soma_protocol.records import replace
from tests.support import homes


def make_repository(path: Path, origin: str = "") -> Path:
    """Create the files by which a directory is recognised as a repository, and return it."""
    (path / ".git").mkdir(parents=True, exist_ok=True)
    (path / ".git" / "HEAD").write_text("ref: refs/heads/main\n")
    (path / ".git" / "config").write_text(f'[remote "origin"]\n\turl = {origin}\n')
    return path


def configure_sessions(peer: LocalPeer, **values: Any) -> None:
    """Change `[sessions]` settings of an open peer."""
    peer.settings = peer.settings.override(
        {f"sessions.{key}": value for key, value in values.items()}
    )


class FakeAgent:
    """An agent that uses a peer as a session, or as an unregistered agent if it has no lock."""

    def __init__(self, peer: LocalPeer, lock: SessionLock | None = None) -> None:
        self._peer = peer
        self._lock = lock
        self.id = lock.session_id if lock else 0

    @property
    def local(self) -> LocalPeer:
        """The peer with its current settings, bound to this agent."""
        return replace(self._peer, caller=Caller(self.id))

    def kill(self) -> None:
        """Release the session's lock without telling the home, as a killed process does."""
        if self._lock is not None:
            self._lock.release()

    def send(self, to: str, text: str = "hello", **options: Any) -> str:
        """Send a note, or a question if the text ends in `?`, and return its id."""
        body = Question(text=text) if text.endswith("?") else Note(text=text)
        return send_items(self.local, [to], [body], **options).ids[0]

    def reply(self, item_id: str, text: str = "reply") -> str:
        """Reply to a message and return the reply's id."""
        return send_reply(self.local, item_id, text).ids[0]

    def list_unread(self) -> list[Message]:
        """Return the agent's unread messages without marking them."""
        mailbox = Mailbox(self._peer.home, self._peer.identity)
        return [
            mailbox.to_message(homes.get_message(self._peer, message.id))
            for message in list_unread_messages(self.local, self.id)
        ]

    def list_texts(self) -> list[str]:
        """Return the texts of the agent's unread messages."""
        return [message.text for message in self.list_unread()]

    def read_all(self) -> list[Message]:
        """Return the agent's unread messages and mark them as read."""
        messages = self.list_unread()
        mark_shown(self.local, self.id, [message.id for message in messages])
        mark_shown_as_read(self.local, self.id)
        return messages

    def wake(self, mechanism: str = "test", **options: Any) -> bool:
        """Claim and confirm a wake-up, and return whether there was one."""
        wake = claim_wake(self.local, self.id, mechanism, **options)
        confirm_wakes(self.local, self.id)
        return wake is not None


class SessionOpener:
    """A callable that opens a session in the repository with a given path below `base`."""

    def __init__(self, base: Path) -> None:
        self.base = base
        self.agents: list[FakeAgent] = []

    def __call__(self, peer: LocalPeer, repository: str = "shop", **options: Any) -> FakeAgent:
        directory = make_repository(self.base / repository)
        options.setdefault("instance", str(len(self.agents)))
        options.setdefault("unattended", False)
        lock = register_session(peer, options.pop("program", "claude"), str(directory), **options)
        assert lock is not None
        self.agents.append(FakeAgent(peer, lock))
        return self.agents[-1]


@pytest.fixture
def open_session(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[SessionOpener]:
    """Return a function that opens sessions, and end them after the test."""
    monkeypatch.chdir(tmp_path)  # An in-memory home keeps its lock files in the working directory.
    opener = SessionOpener(tmp_path / "projects")
    yield opener
    for agent in opener.agents:
        agent.kill()
