"""How a task is to be done: what its author asked for beside the text, kept as JSON."""

from __future__ import annotations

from typing import Any

from soma_protocol import canonical
from soma_protocol.records import field_names, record
from soma_protocol.tasks import Level

Json = dict[str, Any]


@record(kw_only=True)
class TaskOptions:
    """How a task is to be done; what is empty is as usual.

    `repo`: the folder of a git repository; `check`: a command that must accept what was made;
    `review`: a person must; `files`: their names; `budget`: millionths of a dollar; `every`: a
    schedule as cron has it; `question`: the id of the message that its result answers, which also
    means that it may do little. `on`, `squad`: who else may do it; `keeper`: who gave it to me
    (full address) and waits for its result, at most `lease` ms without hearing of it.

    `no_sandbox`: the user wants this local task to run unconfined. `by_agent`: an agent created
    the task, so it always runs in the sandbox. `submitter_checks`: the peer that submitted the task
    will run a check on its result.
    """

    engine: str = ""
    model: str = ""
    level: Level = "normal"
    repo: str = ""
    check: str = ""
    review: bool = False
    risky: bool = False  # says the brain: then it needs a steward's yes
    labels: tuple[str, ...] = ()
    files: tuple[str, ...] = ()
    budget: int = 0
    every: str = ""
    question: str = ""
    on: str = ""
    squad: str = ""
    keeper: str = ""
    lease: int = 0
    tokens: int = 0  # that its keeper lets it use up
    no_sandbox: bool = False
    by_agent: bool = False
    submitter_checks: bool = False

    @property
    def is_remote(self) -> bool:
        """Whether somebody else is to do it."""
        return bool(self.on or self.squad)

    @property
    def needs_postprocessing(self) -> bool:
        """Whether a result is yet to be committed, checked, packed or unpacked before it counts."""
        return bool(self.repo or self.check or self.keeper or self.is_remote)

    def to_json_text(self) -> str:
        """What differs from the defaults, as JSON."""
        if self is DEFAULT_TASK_OPTIONS:
            return "{}"
        said = {name: getattr(self, name) for name in field_names(TaskOptions)}
        changed = {
            name: value
            for name, value in said.items()
            if value != getattr(DEFAULT_TASK_OPTIONS, name)
        }
        return canonical.encode(changed).decode() if changed else "{}"

    @classmethod
    def from_json_text(cls, text: str) -> TaskOptions:
        """What `as_text` said."""
        if text == "{}":
            return DEFAULT_TASK_OPTIONS
        said: Json = canonical.decode(text.encode())
        return cls(**{name: _list_to_tuple(value) for name, value in said.items()})


def _list_to_tuple(value: Any) -> Any:
    return tuple(value) if isinstance(value, list) else value


DEFAULT_TASK_OPTIONS = TaskOptions()
