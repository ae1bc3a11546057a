"""Name the engine and model of a past run for other peers."""

from __future__ import annotations

from peer.extensions.engines.selection.ranking import (
    is_engine_name,
    is_model_name,
)
from peer.extensions.tasks.storage.rows import AgentRun, get_run_engine


def format_shared_engine(run: AgentRun) -> tuple[str | None, str | None]:
    """Return the engine and model of a run as message fields, each None if it is invalid."""
    engine, model = get_run_engine(run) or ("", "")
    return engine if is_engine_name(engine) else None, model if is_model_name(model) else None
