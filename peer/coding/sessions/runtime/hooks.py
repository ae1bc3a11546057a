"""The places at which sessions call the extensions that do work on their behalf.

The hook that runs for every prompt imports this module and its subclasses.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING

from peer.home.extension_points import list_hooks
from soma_protocol.records import NamedTuple

if TYPE_CHECKING:
    from peer.home.local_peer import LocalPeer
    from peer.home.storage import Home


class Update(NamedTuple):
    """News about work that a session has started. Like a message, it wakes that session once.

    Attributes:
        id: The id of the work.
        cause: Identifies this update as `ID:SUFFIX`, since the same work can have several.
        session_id: The session that started the work, or that session's successor.
        wake_depth: The wake depth of the turn in which the work was started.
        noun: Its name in the notice that wakes the session.
    """

    id: str
    cause: str
    session_id: int
    wake_depth: int
    noun: str


class SessionHooks:
    """The hooks for the updates and the working trees of sessions."""

    def list_updates(self, home: Home) -> Sequence[Update]:
        """Return the updates that their sessions have not been shown, oldest first."""
        return ()

    def describe_update(self, peer: LocalPeer, update: Update) -> Sequence[str]:
        """Return an update's id and whole content, quoted for a prompt, or nothing."""
        return ()

    def mark_updates_seen(self, home: Home, updates: Sequence[Update]) -> None:
        """Record that sessions were shown updates. This is called inside a transaction."""

    def reassign_updates(self, home: Home, session_ids: Mapping[str, int]) -> None:
        """Give updates, by their `id`, to other sessions. This is called inside a transaction."""

    def prune(self, home: Home) -> tuple[Collection[str], Collection[int]]:
        """Delete obsolete rows in a transaction, and return the causes and sessions to keep."""
        return (), ()

    def warn_about_trees(
        self, peer: LocalPeer, roots: Iterable[str], conversation: str | None = None
    ) -> str:
        """Return a warning for an agent that works in some working trees, or "".

        Args:
            peer: The local peer.
            roots: The top directories of the working trees.
            conversation: For an edit, identifies the model's context. None at a user's prompt.
        """
        return ""

    def suggest_continuation(self, name: str | None) -> str:
        """Return a command that continues a stuck session, or "". None is that of the directory."""
        return ""


def list_updates(home: Home, session_id: int | None = None) -> list[Update]:
    """Return the updates that one session, or else any, has not been shown."""
    return [
        update
        for hooks in list_hooks(SessionHooks)
        for update in hooks.list_updates(home)
        if session_id in (None, update.session_id)
    ]
