"""The result of one tick, which `peer tick` prints and the home stores."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import field
from typing import Any

from soma_protocol.records import field_names, record

MAX_PROBLEMS = 1_000


@record(frozen=False)
class TickReport:
    """The counters and problems of one tick.

    Attributes:
        peer: The peer that ran the tick.
        tick: The number of the tick in this home.
        seq: The sequence number of the heartbeat that the tick wrote.
        received: The number of items received.
        processed: The number of items passed to handlers.
        quarantined: The number of invalid inputs that were quarantined.
        delivered: The number of outgoing messages delivered.
        published: The number of items published to the feed.
        fetched_bytes: The bytes of attachments downloaded.
        fetching: The number of messages that still wait for attachments.
        state: The peer's state after the tick.
        problems: Problem descriptions for the user, one line each.
        required_action: A problem that only a person can resolve, if there is one.
        health: Builds the table of other members' health on demand, since most ticks do not need
            it.
        linked: The reports of hosted agents and of a bridge's other identities, which need no
            further tick, by directory.
    """

    peer: str
    tick: int = 0
    seq: int = 0
    received: int = 0
    processed: int = 0
    quarantined: int = 0
    delivered: int = 0
    published: int = 0
    fetched_bytes: int = 0
    fetching: int = 0
    state: str = "idle"
    problems: list[str] = field(default_factory=list)
    required_action: str | None = None
    health: Callable[[], list[dict[str, Any]]] = list
    linked: dict[str, TickReport] = field(default_factory=dict)

    @property
    def peers(self) -> list[dict[str, Any]]:
        """The health of each other member as of this tick; empty if no heartbeats were read."""
        return self.health()

    def truncate_problems(self) -> None:
        """Limit `problems` to `MAX_PROBLEMS` lines, and add a line that counts the omitted ones."""
        excess = len(self.problems) - MAX_PROBLEMS
        if excess > 0:
            self.problems[MAX_PROBLEMS:] = [
                f"and {excess} more; see `peer message quarantine list`"
            ]

    def to_json(self) -> dict[str, Any]:
        """Return the JSON object that `peer tick --json` prints."""
        return self.to_stored_json() | {"peers": self.peers}

    @classmethod
    def from_json(cls, data: dict[str, Any]) -> TickReport:
        """Rebuild a tick report from the output of `to_json`."""
        fields = dict(data)
        peers = fields.pop("peers")
        return cls(**fields, health=lambda: peers)

    def to_stored_json(self) -> dict[str, Any]:
        """Return the report as JSON without the health table, which is stored separately."""
        names = [name for name in field_names(self) if name not in ("health", "linked")]
        return {name: getattr(self, name) for name in names}
