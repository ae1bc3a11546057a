"""An engine and model that can run a task, or that has run one."""

from __future__ import annotations

from typing import NamedTuple

from peer.extensions.tasks.storage.rows import AgentRun


class Candidate(NamedTuple):
    """An engine and one of its models. An empty model means the engine's default."""

    engine: str
    model: str = ""

    def __str__(self) -> str:
        """Return the form that is shown to the user, such as `claude opus`."""
        return f"{self.engine} {self.model}".rstrip()


def get_run_engine(run: AgentRun) -> Candidate | None:
    """Return the engine and model that ran a run, or None for a person or an unknown engine.

    The run of another peer has that peer's address as its `engine`, and the reported engine
    and model together as its `model`.
    """
    if "@" not in run.engine:
        return Candidate(run.engine, run.model)
    return Candidate(*run.model.split(" ", 1)) if run.model else None
