"""TODO."""

from __future__ import annotations

from typing import TYPE_CHECKING

from peer.core.context import Context
from soma_protocol.tasks import SHELL, infer_method

if TYPE_CHECKING:
    from peer.storage.task_options import TaskOptions


def predict_assignee(
    peer: Context, text: str, method: str, options: TaskOptions, key: str | None
) -> str | None:
    """The agent that will do it, None: it needs none; HumanNeededError where none is here."""
    from peer.tasks.methods import list_methods, uses_agent
    from peer.worker.select_engine import predict_engine

    method = method or infer_method(text)
    if not text.strip() or method not in list_methods(peer):
        return None  # what cannot be meant is told when it is added
    if key is not None and peer.home.tasks.get_by_key(key) is not None:
        return None
    if options.is_remote:
        return options.on or f"whoever of {options.squad} is free"
    return predict_engine(peer, options) if uses_agent(peer, method) else None


def collect_warnings(
    peer: Context, method: str, options: TaskOptions, engine: str | None
) -> list[str]:
    """Return warnings about a local task: that it will not be confined, or who will be billed."""
    from peer.tasks.methods import uses_agent

    runs_agent = engine is not None and uses_agent(peer, method)
    if options.is_remote or not (runs_agent or method == SHELL or options.check):
        return []
    # Deferred: plain tasks start faster without these.
    from peer.tasks.confinement import describe_missing_confinement
    from peer.worker import billing, select_engine

    warnings = [describe_missing_confinement(peer, options)]
    if engine is not None and runs_agent:
        program = select_engine.get_engine(peer, engine)
        warnings.append(billing.describe_api_keys(peer, engine, program))
    return [warning for warning in warnings if warning]
