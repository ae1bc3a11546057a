"""Read the usage of turns, in the form in which all usage of agents is reported."""

from __future__ import annotations

from peer.home.storage.database import Store
from soma_protocol import DAY_MS
from soma_protocol.records import NamedTuple

# A cost that an engine omits is estimated. The turn of a command or a function has no known usage.
_SELECT_TURN_USAGE = (
    "SELECT coalesce(ended_at, started_at), tokens, micro_usd, 1, 0, engine FROM turn"
    " WHERE started_at >= ? AND (tokens OR micro_usd)"
)


class Usage(NamedTuple):
    """The usage of one agent run, or the total of several.

    Attributes:
        at_ms: The end of the latest run, or its start while it runs.
        runs: The number of runs.
        unpriced_runs: The number of them whose engine has reported no cost.
        model: The engine and its model, or "" if they are unknown.
        project: The name of its repository, or "" if it has none.
        is_private: Whether the project and the labels must not be disclosed.
        submitter: The full address of the peer that it ran for, or "" for the local peer.
    """

    at_ms: int
    tokens: int
    micro_usd: int
    runs: int
    unpriced_runs: int
    model: str = ""
    project: str = ""
    labels: tuple[str, ...] = ()
    is_private: bool = False
    submitter: str = ""


class UsageStore(Store):
    """Queries on the usage in the table `turn`."""

    def list_turn_usage(self, since_ms: int, now_ms: int) -> list[Usage]:
        """Return the usage of each of this peer's turns since a time."""
        rows = self._db.read_cached(_SELECT_TURN_USAGE, since_ms - since_ms % DAY_MS - DAY_MS)
        return [Usage(*row) for row in rows if since_ms <= row[0] <= now_ms + DAY_MS]
