"""Keep the writer of many mails from using up a limit that all outsiders share (ORIGIN-4)."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import NamedTuple

from peer.agents.definition.config import load_agent_config
from peer.agents.turns.store import TurnStore
from peer.home.local_peer import LocalPeer

_WRITER_PARTS = 10  # A writer is entitled to one of this many parts of a share.
_MIN_WRITER_USES = 3


class Share(NamedTuple):
    """The outsiders' part of one limit.

    Attributes:
        uses: The writer and the amount of each turn or call that counts. See `Writers.find`.
        remaining: The amount that is left.
    """

    uses: Sequence[tuple[str | None, int]]
    remaining: int

    def is_used_by(self, writer: str | None) -> bool:
        """Return whether half of it is used, and a writer has had a tenth, in three uses."""
        used = sum(amount for _, amount in self.uses)
        own = [amount for name, amount in self.uses if name == writer]
        has_part = (
            len(own) >= _MIN_WRITER_USES and _WRITER_PARTS * sum(own) >= used + self.remaining
        )
        return writer is not None and used >= self.remaining and has_part


class Writers:
    """The writers of the mails that some requests have received."""

    def __init__(self, agent: LocalPeer, request_ids: Collection[str]) -> None:
        """Load the mails of some requests."""
        connections = load_agent_config(agent.home).connections
        forms = [address for connection in connections for address in connection.forms]
        self._mails: dict[str, list[tuple[str, str]]] = {}
        for request_id, run, writer in agent.home[TurnStore].list_writers(request_ids, forms):
            self._mails.setdefault(request_id, []).append((run, writer))

    def find(self, request_id: str, causes: str = "") -> str | None:
        """Return the address by which some work counts, or None if its request has no mail.

        All mail that has failed the server's check counts as "", and not for the address it claims.

        Args:
            request_id: Its request.
            causes: A text with the subjects of its causes. Without a mail among them, as for a
                reminder, the first mail of the request counts.
        """
        mails = self._mails.get(request_id, [])
        served = [writer for run, writer in mails if run in causes]
        return next(iter([*served, *(writer for _, writer in mails)]), None)
