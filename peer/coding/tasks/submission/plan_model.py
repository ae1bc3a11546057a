"""The models of a plan file, from which `docs/reference/plan.md` is generated."""

from __future__ import annotations

from typing import Annotated

from pydantic import ConfigDict, Field

from peer.coding.tasks.budgets.limits import MAX_BUDGET_DOLLARS
from peer.coding.tasks.wire.tasks import TaskKind
from peer.engines.wire import Level
from peer.home.agent_programs import PROGRAM_NAMES
from peer.home.config.toml_model import PathText, TomlModel, checked_by
from peer.home.validation import validate_text, validate_topics
from soma_protocol import limits

MAX_PLAN_TASKS = 200


def _check_labels(labels: list[str]) -> list[str]:
    validate_topics(labels)
    return labels


class _SharedKeys(TomlModel):
    """The keys that are valid both at the top level and in a task.

    A key that is named like a field of `TaskOptions` sets that field.
    """

    kind: TaskKind = Field(default="change", description="The kind of result.")
    on: str = Field(default="", description="The peer that runs the task.", examples=["server"])
    squad: str = Field(default="", description="The squad whose members may run it.")
    method: str = Field(default="", description="The skill or program that runs it.")
    engine: str = Field(
        default="", description="The engine that runs it.", examples=[PROGRAM_NAMES[0]]
    )
    model: str = Field(default="", description="That engine's model.")
    check: str = Field(
        default="",
        description="A command that the change must pass. A report ignores the plan's.",
        examples=["make test"],
    )
    review: bool = Field(
        default=False, description="Whether the result is held until you accept it."
    )
    reviewer: str = Field(
        default="",
        description="The peer whose agent reviews the change. A report ignores the plan's.",
    )
    level: Level = Field(default="normal", description="The difficulty, which selects the engine.")
    priority: int = Field(default=2, ge=0, le=4, description="The priority; 0 is the highest.")
    labels: Annotated[list[str], checked_by(_check_labels)] = Field(
        default=[], description=f"Up to {limits.topics_max} labels.", examples=[["checkout"]]
    )
    attach: list[PathText] = Field(
        default=[], description="Files for the agent, relative to the plan.", examples=[["spec.md"]]
    )
    budget: float = Field(
        default=0,
        ge=0,
        le=MAX_BUDGET_DOLLARS,
        description="Dollars, or 0 for no limit of its own. The tasks share the plan's budget.",
        examples=[2.5],
    )


class TaskTable(_SharedKeys):
    """One task. Its own keys replace those at the top of the plan."""

    model_config = ConfigDict(title="`[[task]]`")

    name: str = Field(
        pattern=r"^[A-Za-z0-9._-]+$",
        max_length=40,
        description="Its name in the plan, of letters, digits, dots, hyphens and underscores.",
        examples=["add-api"],
    )
    text: Annotated[str, Field(max_length=limits.text_chars_max), checked_by(validate_text)] = (
        Field(description="The instructions.", examples=["Add discount codes to the API"])
    )
    after: list[str] = Field(
        default=[],
        description="Its predecessors, by name or by at least 8 characters of an ID.",
        examples=[["add-api"]],
    )


class PlanFile(_SharedKeys):
    """Several tasks and their order, which `peer do --plan FILE` reads from TOML.

    The keys at the top are the defaults of every task, except `budget`.
    """

    model_config = ConfigDict(title="Plan")

    task: list[TaskTable] = Field(default=[], max_length=MAX_PLAN_TASKS, description="The tasks.")
