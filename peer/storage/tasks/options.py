"""The options of a task, which are stored with it as JSON."""

from __future__ import annotations

from typing import Any

from soma_protocol import canonical
from soma_protocol.records import field_names, record
from soma_protocol.tasks import Event, Level

Json = dict[str, Any]


@record(kw_only=True)
class TaskOptions:
    """The settings that control how and where a task runs. Empty values mean the default.

    The field names are keys in stored JSON and must not change.

    Attributes:
        engine: The agent engine to use.
        model: The model to use.
        account: The account of the shell that submitted the task, which never leaves this peer; see
            `peer.agents.base.accounts`.
        level: The capability level from which an engine and model are chosen.
        repo: The path of the git repository to work in.
        check: A command that must succeed on the result.
        review: Whether the user must accept the result.
        reviewer: The peer whose agent must accept the result. It is stored as a full address.
        review_of: The ID of the task whose result this one reviews.
        review_cost: The cost of reviews that earlier coordinators ran, in millionths of a dollar.
        risky: Whether the brain marked the task as needing a steward's approval.
        labels: Free-form labels.
        files: The names of the attached files.
        budget: The spending limit, in millionths of a US dollar.
        plan_budget: The spending limit that all tasks of its plan share, in the same unit.
        every: The cron expression of a recurring task.
        question: The id of the message that the result answers. Such a task has restricted
            permissions.
        on: The peer that should run the task.
        squad: The squad of which one member should run the task.
        on_submitter: Whether the squad's coordinator may choose the submitter as the worker.
        lease: On a worker, the lease duration in milliseconds.
        tokens: The token limit that the coordinator set for all local attempts together.
        allowance: The same for money, in millionths of a US dollar.
        no_sandbox: Whether the user wants this local task to run unconfined.
        terminal: Whether the agent runs with its own interface, in a detached tmux session.
        send_copies: Whether the files that `.peer.toml` copies may go to other peers.
        by_agent: Whether an agent created the task, so that it always runs in the sandbox.
        private: Whether the task is kept out of the announcements in heartbeats.
        no_lesson: Whether its lesson is not published, because the user marked it or an ancestor
            as private.
        autonomous: Whether the submitter's autonomy started the task or an ancestor, so that its
            daily budget pays for it.
        portion: For such a task, the cost that its sessions may reach during the current local
            attempt, in millionths of a US dollar.
        proposal: The id of the proposal on which the result votes. Such a task has restricted
            permissions.
    """

    engine: str = ""
    model: str = ""
    account: str = ""
    level: Level = "normal"
    repo: str = ""
    check: str = ""
    review: bool = False
    reviewer: str = ""
    review_of: str = ""
    review_cost: int = 0
    risky: bool = False
    labels: tuple[str, ...] = ()
    files: tuple[str, ...] = ()
    budget: int = 0
    plan_budget: int = 0
    every: str = ""
    question: str = ""
    on: str = ""
    squad: str = ""
    on_submitter: bool = False
    lease: int = 0
    tokens: int = 0
    allowance: int = 0
    no_sandbox: bool = False
    terminal: bool = False
    send_copies: bool = False
    by_agent: bool = False
    autonomous: bool = False
    private: bool = False
    no_lesson: bool = False
    portion: int = 0
    proposal: str = ""

    @property
    def is_remote(self) -> bool:
        """Whether the task is to be assigned to another peer."""
        return bool(self.on or self.squad)

    @property
    def is_reply(self) -> bool:
        """Whether the task only writes a text, in reply to another peer's question or proposal."""
        return bool(self.question or self.proposal)

    @property
    def review_event(self) -> Event | None:
        """The event that holds a checked result for its first review, or None if it needs none."""
        if self.reviewer:
            return "needs reviewer"
        return "needs review" if self.review else None

    @property
    def needs_postprocessing(self) -> bool:
        """Whether the result must be committed, checked, packed or unpacked before it counts."""
        return bool(self.repo or self.check or self.is_remote)

    def to_json_text(self) -> str:
        """Return the options that differ from the defaults, as JSON."""
        if self is DEFAULT_TASK_OPTIONS:
            return "{}"
        fields = {name: getattr(self, name) for name in field_names(TaskOptions)}
        changed = {
            name: value
            for name, value in fields.items()
            if value != getattr(DEFAULT_TASK_OPTIONS, name)
        }
        return canonical.encode(changed).decode() if changed else "{}"

    @classmethod
    def from_json_text(cls, text: str) -> TaskOptions:
        """Parse options from the output of `to_json_text`."""
        if text == "{}":
            return DEFAULT_TASK_OPTIONS
        return cls(**{name: _list_to_tuple(value) for name, value in decode_options(text).items()})


def decode_options(text: str) -> Json:
    """Decode stored task options into a JSON object keyed by `TaskOptions` attribute names."""
    fields: Json = canonical.decode(text.encode())
    return fields


def _list_to_tuple(value: Any) -> Any:
    return tuple(value) if isinstance(value, list) else value


DEFAULT_TASK_OPTIONS = TaskOptions()
