"""`Peer` methods that turn autonomy on and off and report on it."""

from __future__ import annotations

from typing import TYPE_CHECKING

from peer.api.base import PeerBase

if TYPE_CHECKING:
    from peer.views.autonomy import AutonomyStatus


class AutonomyApi(PeerBase):
    """`Peer` methods for answering questions, pursuing goals and voting without the user."""

    def enable_autonomy(
        self, *, budget: float | None = None, repo: str | None = None
    ) -> AutonomyStatus:
        """Let the peer answer questions, pursue goals and vote on its own, from its next tick on.

        Args:
            budget: The limit for any 24 hours, in US dollars. It defaults to the previous one, or
                to 5.
            repo: The git repository in which tasks for goals may change code. It defaults to the
                previous one, and "" removes it.

        Returns:
            The new state. Its field `missing` lists what autonomy still needs.

        Raises:
            HumanNeededError: The caller is an agent.
            UsageError: The budget or the repository is invalid.
        """
        from peer.autonomy.switch import enable_autonomy

        enable_autonomy(self.local, budget, repo)
        return self.autonomy()

    def disable_autonomy(self) -> list[str]:
        """Turn autonomy off, stop its unfinished tasks, and return their ids."""
        from peer.autonomy.switch import disable_autonomy

        return [task.id for task in disable_autonomy(self.local)]

    def autonomy(self, *, hours: float = 24) -> AutonomyStatus:
        """Return the state of autonomy, with the tasks of the last `hours` and their costs."""
        from peer.governance.refresh import read_local_documents
        from peer.views.autonomy import describe_autonomy
        from soma_protocol import HOUR_MS

        read_local_documents(self.local)  # A goal or a halt may be newer than the last tick.
        return describe_autonomy(self.local, round(hours * HOUR_MS))
