"""Read a plan: a TOML file that describes several tasks and their dependencies.

Top-level keys are defaults for every `[[task]]`, except `budget`, which the tasks share. pydantic
checks keys and types. Every error starts with the file's name and the line that causes it, and
`Plan.locate_errors` does the same for the errors that only submitting can find.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, fields
from difflib import get_close_matches
from graphlib import CycleError, TopologicalSorter
from typing import Annotated, Any, ClassVar, NamedTuple

from peer.coding.tasks.budgets.limits import MAX_BUDGET_DOLLARS, to_micro_usd
from peer.coding.tasks.storage.options import DEFAULT_TASK_OPTIONS, TaskOptions
from peer.coding.tasks.submission.request import NewTask
from peer.coding.tasks.wire.tasks import TaskKind
from peer.engines.wire import Level
from peer.home.config.toml_lines import find_line
from peer.home.config.toml_source import decode_source, parse_toml
from peer.home.validation import validate_text, validate_topics
from peer.trust.governance.secret_screening import refuse_closed_path
from soma_protocol.errors import HumanNeededError, NotFoundError, UsageError
from soma_protocol.records import field_names, replace
from soma_protocol.wire import AtMost, Between, Matches

MAX_PLAN_BYTES = 1 << 20
MAX_PLAN_TASKS = 200
CHANGE_KEYS = ("check", "reviewer")  # They judge a change, so their defaults skip reports.

# A shorter prefix could be a misspelt name that happens to match an unrelated task.
_is_task_id = re.compile(r"[a-z2-7]{8,26}").fullmatch
_EXPLANATIONS = {
    "missing": "this key is required",
    "string_pattern_mismatch": "use only letters, digits, dots, hyphens and underscores",
    "tuple_type": "expected a list in square brackets",
    "dataclass_type": "expected a [[task]] table",
}


@dataclass(frozen=True, kw_only=True)
class _SharedKeys:
    """The keys that are valid both at the top level and in a task.

    A key that is named like a field of `TaskOptions` sets that field.
    """

    __pydantic_config__: ClassVar = {"extra": "forbid", "allow_inf_nan": False}

    kind: TaskKind = "change"
    on: str = ""
    squad: str = ""
    method: str = ""
    engine: str = ""
    model: str = ""
    check: str = ""
    review: bool = False
    reviewer: str = ""
    level: Level = "normal"
    priority: Annotated[int, Between(0, 4)] = 2
    labels: tuple[str, ...] = ()
    attach: tuple[str, ...] = ()
    budget: Annotated[float, Between(0, MAX_BUDGET_DOLLARS)] = 0


@dataclass(frozen=True, kw_only=True)
class _TaskTable(_SharedKeys):
    name: Annotated[str, Matches("[A-Za-z0-9._-]+", 40)]
    text: str
    after: tuple[str, ...] = ()


@dataclass(frozen=True, kw_only=True)
class _Document(_SharedKeys):
    task: Annotated[tuple[_TaskTable, ...], AtMost(MAX_PLAN_TASKS)] = ()


TASK_KEYS = frozenset(field.name for field in fields(_TaskTable))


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
            line = find_line(self.source, ("task", list(self.tasks).index(name), key))
            raise type(error)(f"{self.path}, line {line}: task {name}: {error}") from error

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
    plan = parse_plan(path, _read_source(path), options)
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
    values = parse_toml(path, source)
    document = _validate_document(path, source, values)
    if not document.task:
        raise UsageError(f"{path}, line 1: the plan has no tasks; add a [[task]] table")
    options = replace(options, plan_budget=to_micro_usd(document.budget))
    shared = {key: getattr(document, key) for key in values.keys() - {"task"}}
    if options.is_remote:
        shared |= {"on": options.on, "squad": options.squad}
    if options.check:
        shared["check"] = options.check
    plan = Plan(path, source, {})
    for index, table in enumerate(document.task):
        if table.name in plan.tasks:
            line = find_line(source, ("task", index, "name"))
            raise UsageError(f"{path}, line {line}: two tasks are named {table.name}; rename one")
        given = {*values["task"][index], "budget"}
        if "squad" in given:  # A task's own `on` keeps the default squad, and pins its worker.
            given.add("on")
        if values["task"][index].get("kind", document.kind) == "report":
            given.update(CHANGE_KEYS)
        defaults = {key: value for key, value in shared.items() if key not in given}
        merged = _TaskTable(**vars(table) | defaults)
        plan.tasks[table.name] = _build_request(merged, options, os.path.dirname(path))
    for name in plan.tasks:
        if is_self_contained:
            _check_self_contained(plan, name)
        _check_values(plan, name)
    plan.sort_by_dependencies()
    return plan


def _read_source(path: str) -> str:
    refuse_closed_path(path)
    try:
        with open(path, "rb") as file:
            data = file.read(MAX_PLAN_BYTES + 1)
    except OSError as error:
        raise UsageError(f"cannot read {path} ({error.strerror or error})") from error
    if len(data) > MAX_PLAN_BYTES:
        raise UsageError(f"{path} is larger than 1 MiB; move long texts into attached files")
    return decode_source(path, data)


def _validate_document(path: str, source: str, values: dict[str, Any]) -> _Document:
    """Check the keys and types of a parsed plan, or raise UsageError for the first mistake."""
    from pydantic import TypeAdapter, ValidationError

    try:
        # No key takes a TOML date, so dates become null, which is invalid everywhere.
        encoded = json.dumps(values, default=lambda _: None)
        return TypeAdapter(_Document).validate_json(encoded, strict=True)
    except ValidationError as error:
        # A misspelt key is also reported as a missing one, which is less helpful.
        mistake = min(error.errors(), key=lambda mistake: mistake["type"] == "missing")
        location = mistake["loc"]
        key = next((part for part in reversed(location) if isinstance(part, str)), "task")
        reason = f"{key}: {_EXPLANATIONS.get(mistake['type'], mistake['msg'])}"
        if mistake["type"] == "unexpected_keyword_argument":
            known = [field.name for field in fields(_TaskTable if location[1:] else _Document)]
            choices = get_close_matches(key, known, 1) or known
            reason = f"unknown key {key[:40]!r}; use {', '.join(choices)}"
        raise UsageError(f"{path}, line {find_line(source, location)}: {reason}") from error


def _build_request(table: _TaskTable, options: TaskOptions, directory: str) -> NewTask:
    values = {name: getattr(table, name) for name in TASK_KEYS.intersection(field_names(options))}
    options = replace(options, **values | {"budget": to_micro_usd(table.budget)})
    files = tuple(
        os.path.abspath(os.path.join(directory, os.path.expanduser(path))) for path in table.attach
    )
    return NewTask(table.text, table.method, options, table.priority, table.after, files)


def _check_self_contained(plan: Plan, name: str) -> None:
    task = plan.tasks[name]
    with plan.locate_errors(name, "attach"):
        if task.files:
            raise UsageError("every task gets the draft's files and no others; remove `attach`")
    with plan.locate_errors(name, "after"):
        for other in task.after:
            if other not in plan.tasks:
                raise UsageError(f"unknown dependency {other[:40]!r}; use a name from this plan")


def _check_values(plan: Plan, name: str) -> None:
    """Raise UsageError if a task's text, labels, attachments or dependencies are invalid."""
    task = plan.tasks[name]
    with plan.locate_errors(name, "text"):
        validate_text(task.text)
    with plan.locate_errors(name, "labels"):
        validate_topics(task.options.labels)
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
