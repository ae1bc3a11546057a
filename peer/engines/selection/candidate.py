"""An engine and model that can run a task, or that has run one."""

from __future__ import annotations

from typing import NamedTuple


class Candidate(NamedTuple):
    """An engine and one of its models. An empty model means the engine's default."""

    engine: str
    model: str = ""

    def __str__(self) -> str:
        """Return the form that is shown to the user, such as `claude opus`."""
        return f"{self.engine} {self.model}".rstrip()
