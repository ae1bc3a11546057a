"""Store the sessions that neighbours announce. Times are on the local wall clock."""

from __future__ import annotations

from collections.abc import Sequence

from peer.home.storage.database import Store
from soma_protocol.records import NamedTuple


class ClusterSession(NamedTuple):
    """A live session of any peer in the cluster. Fields are column names.

    Attributes:
        peer: The short name of its peer.
        repository: The repository's name, or "" outside a repository.
        branch: The checked-out branch, or "" if there is none.
        state: `busy`, `idle`, `waiting` or `limited`.
        announced_at: The estimated time at which it was last known to be live.
        stuck_at: The estimated start of the state `waiting` or `limited`. It is None in other
            states, and after a handoff.
    """

    peer: str
    name: str
    program: str
    repository: str
    branch: str
    state: str
    announced_at: int
    stuck_at: int | None

    @property
    def address(self) -> str:
        """The address that messages to the session use, `PEER/SESSION`."""
        return f"{self.peer}/{self.name}"


class PresenceStore(Store):
    """The table `remote_session`. Writes require a transaction."""

    def list_remote_peers(self) -> set[str]:
        """Return the names of the neighbours whose latest heartbeat lists a session."""
        return {row[0] for row in self._db.read_cached("SELECT DISTINCT peer FROM remote_session")}

    def list_remote_sessions(self) -> list[ClusterSession]:
        """Return the sessions in the neighbours' latest heartbeats, however old those are."""
        return [ClusterSession(*row) for row in self._db.read("SELECT * FROM remote_session")]

    def replace_remote(self, peer: str, sessions: Sequence[ClusterSession]) -> None:
        """Replace a neighbour's sessions. Of several with one name, the first is kept."""
        self._db.write("DELETE FROM remote_session WHERE peer = ?", peer)
        self._db.write_many(
            "INSERT OR IGNORE INTO remote_session VALUES (?, ?, ?, ?, ?, ?, ?, ?)", sessions
        )
