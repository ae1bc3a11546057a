"""Format the model of tasks, and the customisations that their agents lack."""

from __future__ import annotations

from collections.abc import Sequence

from peer.extensions.tasks.views.models import TaskSummary
from peer.interfaces.formatting.output import sanitize_line

_MAX_NAMES = 4


def describe_model(task: TaskSummary) -> str:
    """Name the model of an agent's task, or else the place where it is chosen."""
    if task.model:
        return sanitize_line(task.model)
    if task.worker_models:
        workers_by_model: dict[str, list[str]] = {}
        for worker, model in task.worker_models.items():
            workers_by_model.setdefault(model or "as configured", []).append(worker)
        choices = (f"{model} on {_join_names(names)}" for model, names in workers_by_model.items())
        return sanitize_line("; ".join(choices))
    if task.engine or task.runner == task.method:
        return "the agent program's default"
    return sanitize_line(f"as configured on {task.runner}")


def describe_lacks(tasks: Sequence[TaskSummary]) -> list[str]:
    """Return one line for each reason why the agents of tasks lack something."""
    names_by_reason: dict[str, dict[str, None]] = {}
    for task in tasks:
        for lack in task.lacks:
            names_by_reason.setdefault(lack["reason"], {})[lack["name"]] = None
    return [
        sanitize_line(f"{_join_names(list(names))}: {reason}")
        for reason, names in names_by_reason.items()
    ]


def _join_names(names: Sequence[str]) -> str:
    rest = f" and {len(names) - _MAX_NAMES} more" if len(names) > _MAX_NAMES else ""
    return ", ".join(names[:_MAX_NAMES]) + rest
