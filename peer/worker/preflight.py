"""Predict how a task will run, so that `peer do` can fail or warn before submitting it."""

from __future__ import annotations

from peer.core.context import Context
from peer.storage.task_options import TaskOptions
from peer.tasks.checkout_warnings import list_checkout_warnings
from peer.tasks.confinement import describe_missing_confinement
from peer.tasks.methods import list_methods, uses_agent
from peer.worker import billing, select_engine
from peer.worker.select_engine import predict_engine
from soma_protocol.tasks import SHELL, infer_method


def predict_assignee(
    peer: Context, text: str, method: str, options: TaskOptions, key: str | None
) -> str | None:
    """Predict which local agent program or remote peer will run a new task.

    Args:
        peer: The submitting peer.
        text: The task description.
        method: The requested method, or "" to infer it from the text.
        options: The task options.
        key: The task's idempotency key, if any.

    Returns:
        A name to show to the user, or None if the task needs no agent, is invalid or exists
        already.

    Raises:
        HumanNeededError: The task needs a local engine and none is installed.
    """
    method = method or infer_method(text)
    if not text.strip() or method not in list_methods(peer):
        return None  # Submitting the task reports the error.
    if key is not None and peer.home.tasks.get_by_key(key) is not None:
        return None
    if options.is_remote:
        return options.on or f"a free member of {options.squad}"
    return predict_engine(peer, options) if uses_agent(peer, method) else None


def collect_warnings(
    peer: Context, method: str, options: TaskOptions, engine: str | None
) -> list[str]:
    """Return warnings about a task's checkout, a missing sandbox and billing to an API key.

    Args:
        peer: The submitting peer.
        method: The method that will run the task.
        options: The task options.
        engine: The predicted engine, or None if the task needs no agent.
    """
    checkout_warnings = list_checkout_warnings(options.repo, options.check) if options.repo else []
    runs_agent = engine is not None and uses_agent(peer, method)
    if options.is_remote or not (runs_agent or method == SHELL or options.check):
        return checkout_warnings

    warnings = [*checkout_warnings, describe_missing_confinement(peer, options)]
    if engine is not None and runs_agent:
        program = select_engine.get_engine(peer, engine)
        warnings.append(billing.describe_api_keys(peer, engine, program))
    return [warning for warning in warnings if warning]
