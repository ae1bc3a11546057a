"""What a tick did, in numbers and words: what `peer tick` prints and the home keeps."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import field
from typing import Any

from soma_protocol.records import field_names, record

MAX_PROBLEMS = 1_000


@record(frozen=False)
class TickReport:
    """Counts of one tick, the `tick`th of its home; `problems` are lines for a person.

    `fetched` are bytes of attachments, `fetching` messages that still wait for theirs. `health`
    makes the health table, which most ticks make for nobody.
    """

    peer: str
    tick: int = 0
    seq: int = 0
    received: int = 0
    processed: int = 0
    quarantined: int = 0
    delivered: int = 0
    published: int = 0
    fetched: int = 0
    fetching: int = 0
    state: str = "idle"
    problems: list[str] = field(default_factory=list)
    human: str | None = None
    health: Callable[[], list[dict[str, Any]]] = list

    @property
    def peers(self) -> list[dict[str, Any]]:
        """The health table as of this tick: a row for each other member; empty before a look."""
        return self.health()

    def truncate_problems(self) -> None:
        """Keep so many problems as a person may read; the quarantine has the rest."""
        more = len(self.problems) - MAX_PROBLEMS
        if more > 0:
            self.problems[MAX_PROBLEMS:] = [f"and {more} more; see `peer quarantine list`"]

    def to_json(self) -> dict[str, Any]:
        """The shape that `peer tick --json` promises."""
        return self.to_stored_json() | {"peers": self.peers}

    @classmethod
    def from_json(cls, data: dict[str, Any]) -> TickReport:
        """The report that `as_json` said."""
        rest = dict(data)
        peers = rest.pop("peers")
        return cls(**rest, health=lambda: peers)

    def to_stored_json(self) -> dict[str, Any]:
        """The same without the health table, which has a table of its own."""
        return {name: getattr(self, name) for name in field_names(self) if name != "health"}
