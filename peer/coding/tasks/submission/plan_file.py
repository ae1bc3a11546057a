"""Read a plan: a TOML file that describes several tasks and their dependencies.

`plan_model` has the keys. Every error starts with the file's name and the line that causes it, and
`Plan.locate_errors` does the same for the errors that only submitting can find.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from graphlib import CycleError, TopologicalSorter
from typing import TYPE_CHECKING, NamedTuple

from peer.coding.tasks.budgets.limits import to_micro_usd
from peer.coding.tasks.storage.options import DEFAULT_TASK_OPTIONS, TaskOptions
from peer.coding.tasks.submission.request import NewTask
from peer.home.config.toml_source import format_place, locate_errors, read_source
from peer.trust.governance.secret_screening import refuse_closed_path
from soma_protocol.errors import HumanNeededError, NotFoundError, UsageError
from soma_protocol.records import field_names, replace

if TYPE_CHECKING:
    from peer.coding.tasks.submission.plan_model import TaskTable

CHANGE_KEYS = ("check", "reviewer")  # They judge a change, so their defaults skip reports.

# A shorter prefix could be a misspelt name that happens to match an unrelated task.
_is_task_id = re.compile(r"[a-z2-7]{8,26}").fullmatch


class Plan(NamedTuple):
    """A plan file with valid keys.

    Attributes:
        path: The file's path, as the user gave it.
        source: Its text.
        tasks: Its tasks by name, in the order of the file.
    """

    path: str
    source: str
    tasks: dict[str, NewTask]

    @contextmanager
    def locate_errors(self, name: str, key: str = "") -> Iterator[None]:
        """Add the line of a task, or of one of its keys, to the errors that the block raises."""
        try:
            yield
        except (UsageError, NotFoundError, HumanNeededError) as error:
            if not key and isinstance(error, NotFoundError):
                key = "on" if self.tasks[name].options.on else "squad"
            place = format_place(self.path, self.source, "task", list(self.tasks).index(name), key)
            raise type(error)(f"{place}: task {name}: {error}") from error

    def sort_by_dependencies(self) -> list[str]:
        """Return the names of the tasks, each after its dependencies.

        Raises:
            UsageError: The dependencies form a cycle.
        """
        sorter = TopologicalSorter[str](dict.fromkeys(self.tasks, ()))
        for name, task in self.tasks.items():
            sorter.add(name, *(other for other in task.after if other in self.tasks))
        try:
            return list(sorter.static_order())
        except CycleError as error:
            cycle = error.args[1][::-1]
            with self.locate_errors(cycle[0], "after"):
                raise UsageError(f"cyclic dependency: {' after '.join(cycle)}") from error


def read_plan(
    path: str, options: TaskOptions = DEFAULT_TASK_OPTIONS, attach: Sequence[str] = ()
) -> Plan:
    """Read and validate a plan file.

    Args:
        path: The file. Attachments are relative to its directory.
        options: The options that a file cannot set, such as `repo`, for every task. Its `on`,
            `squad` and `check` replace the file's top-level keys.
        attach: Paths of files that every task gets besides its own.

    Raises:
        UsageError: The file cannot be read or is invalid.
    """
    refuse_closed_path(path)
    plan = parse_plan(path, read_source(path), options)
    for attachment in attach:
        if not os.path.isfile(attachment):
            raise UsageError(f"{attachment!r} is not a regular file; correct the path of --attach")
    for name, task in plan.tasks.items():
        files = dict.fromkeys([*task.files, *map(os.path.abspath, attach)])
        plan.tasks[name] = replace(task, files=tuple(files))
    return plan


def parse_plan(
    path: str, source: str, options: TaskOptions, *, is_self_contained: bool = False
) -> Plan:
    """Validate the text of a plan. Other arguments and errors are those of `read_plan`.

    A plan that `is_self_contained` may refer neither to files nor to tasks outside itself.
    """
    from peer.coding.tasks.submission.plan_model import PlanFile  # pydantic is slow to import.
    from peer.home.config.toml_model import parse_model

    document = parse_model(PlanFile, path, source)
    if not document.task:
        raise UsageError(f"{path}, line 1: the plan has no tasks", "add a [[task]] table")
    options = replace(options, plan_budget=to_micro_usd(document.budget))
    shared = {key: getattr(document, key) for key in document.model_fields_set - {"task"}}
    if options.is_remote:
        shared |= {"on": options.on, "squad": options.squad}
    if options.check:
        shared["check"] = options.check
    plan = Plan(path, source, {})
    for index, table in enumerate(document.task):
        if table.name in plan.tasks:
            with locate_errors(path, source, "task", index, "name"):
                raise UsageError(f"two tasks are named {table.name}", "rename one")
        given = {*table.model_fields_set, "budget"}
        if "squad" in given:  # A task's own `on` keeps the default squad, and pins its worker.
            given.add("on")
        if (table.kind if "kind" in given else document.kind) == "report":
            given.update(CHANGE_KEYS)
        defaults = {key: value for key, value in shared.items() if key not in given}
        merged = table.model_copy(update=defaults)
        plan.tasks[table.name] = _build_request(merged, options, os.path.dirname(path))
    for name in plan.tasks:
        if is_self_contained:
            _check_self_contained(plan, name)
        _check_references(plan, name)
    plan.sort_by_dependencies()
    return plan


def _build_request(table: TaskTable, options: TaskOptions, directory: str) -> NewTask:
    values = {name: value for name, value in table if name in field_names(options)}
    values |= {"labels": tuple(table.labels), "budget": to_micro_usd(table.budget)}
    options = replace(options, **values)
    files = tuple(
        os.path.abspath(os.path.join(directory, os.path.expanduser(path))) for path in table.attach
    )
    return NewTask(table.text, table.method, options, table.priority, tuple(table.after), files)


def _check_self_contained(plan: Plan, name: str) -> None:
    task = plan.tasks[name]
    with plan.locate_errors(name, "attach"):
        if task.files:
            raise UsageError("every task gets the draft's files and no others; remove `attach`")
    with plan.locate_errors(name, "after"):
        for other in task.after:
            if other not in plan.tasks:
                raise UsageError(f"unknown dependency {other[:40]!r}; use a name from this plan")


def _check_references(plan: Plan, name: str) -> None:
    """Raise UsageError if a task's attachments or dependencies do not exist."""
    task = plan.tasks[name]
    with plan.locate_errors(name, "attach"):
        for path in task.files:
            if not os.path.isfile(path):
                raise UsageError(f"{path!r} is not a file; paths are relative to the plan")
    with plan.locate_errors(name, "after"):
        for other in task.after:
            if other not in plan.tasks and not _is_task_id(other):
                raise unknown_dependency_error(other)


def unknown_dependency_error(dependency: str) -> UsageError:
    """Return the error for an entry of `after` that is neither a name nor a task's ID."""
    return UsageError(
        f"unknown dependency {dependency[:40]!r}; use a name from this file, or at least 8 "
        "characters of a task's ID"
    )
