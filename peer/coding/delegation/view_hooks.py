"""Remind a session of its tasks. A home without tasks does not load the code for them."""

from __future__ import annotations

from collections.abc import Iterable

from peer.coding.tasks.view_hooks import has_tasks
from peer.home.local_peer import LocalPeer
from peer.home.sections import Section
from peer.interfaces.views.hooks import ViewHooks


class DelegationViewHooks(ViewHooks):
    """The tasks in a session's briefing."""

    def list_briefing_sections(self, peer: LocalPeer) -> Iterable[Section]:
        """Return the tasks that the calling session has submitted."""
        if not has_tasks(peer):
            return ()
        from peer.coding.delegation.briefing import describe_session_tasks

        return [describe_session_tasks(peer)]
