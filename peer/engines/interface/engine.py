"""The interface between an agent engine and the worker or the turn that runs it."""

from __future__ import annotations

import os
from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from types import MappingProxyType
from typing import TYPE_CHECKING, Literal, Protocol, runtime_checkable

from peer.engines.interface.transcript import TranscriptEntry
from peer.engines.prices import PriceList
from soma_protocol.records import record

if TYPE_CHECKING:  # A driver imports this module, and should not have to load the sandbox.
    from peer.engines.sandbox.launch import Launch
    from peer.engines.sandbox.policy import Sandbox, SandboxMode
    from peer.engines.wire import AccessLevel

# `peer.engines.chain` says which kinds pause the engine, and which start the next one. A `flagged`
# or `oversized` request would fail again, and an `unusable` model has given no answer.
# An empty string means that the engine has not classified the error.
ErrorKind = Literal["", "usage_limit", "outage", "login", "flagged", "oversized", "unusable"]
STUCK_NOTE = (
    "You have produced no output for a long time. Continue, or explain what is blocking you."
)


@record(kw_only=True)
class EngineRequest:
    """One prompt for an agent, and the limits within which it runs.

    Attributes:
        prompt: The text for the agent.
        instructions: Text for the system prompt, if the engine has one.
        folder: The working directory.
        session: The engine's name for the session.
        resumed: Whether that session already exists.
        model: The model, or empty for the engine's default.
        server: The command of the MCP server with the task's tools.
        server_address: If that command is only a relay, its argument for `relay.connect`.
        server_environment: The variables that tell that server which task it serves.
        environment: The variables that the agent's commands may see.
        login: Further variables for the agent's program, which its commands should not see.
        tools: The tools that the owner allows the agent to use (the setting `work.tools`).
        access_level: `own` if the agent may act as the local peer, otherwise `folder`.
        inputs: A directory that the agent may read.
        read_folders: Further directories that it may read, but not change.
        write_folders: Further directories that it may change.
        shown_files: The relative path and the text of each file that the prompt quotes.
        is_trusted: Whether the user wrote the task and no other peer has influenced it.
        sandbox_mode: How the agent's commands are confined.
        sandbox: The policy to enforce, or None if the agent runs unconfined or `defers_sandbox`.
        defers_sandbox: Whether a `DeferringEngine` must ask for the sandbox before it uses one.
        budget_micro_usd: The budget in millionths of a dollar, or 0 for no limit.
        state_directory: A directory of this engine and this task or turn, which outlives the
            attempt and can hold sessions. It may not exist yet. No sandbox can write its parent.
        can_ask: Whether the task may pause with a question for its submitter.
        permission_answers: The submitter's new answers to permission requests, from
            `peer.engines.acp.permissions.collect_answers`.
        spent_tokens: The session's tokens so far, for a program that counts only its own turns.
        spent_micro_usd: Its reported cost so far, in millionths of a dollar.
        prices: The prices of its models, for a program that reports only tokens.
        record_prefix: The path prefix for recording further process groups of the attempt.
        may_use_personal_files: Whether the program may load the personal rules on this machine.
        has_hooks: Whether the worker answers events with a `hook_input`.
        is_task: False for an agent's turn. The request has all instructions, so the program must
            load none; its final text is the answer; and its session must stay out of the user's.
        has_tools: False if the model must only answer. A program that keeps some file tools all
            the same finds an empty sandbox.
    """

    prompt: str = ""
    folder: str
    session: str = ""
    resumed: bool = False
    model: str = ""
    server: Sequence[str]
    server_environment: Mapping[str, str]
    environment: Mapping[str, str]
    login: Mapping[str, str] = MappingProxyType({})
    tools: Sequence[str]
    access_level: AccessLevel
    inputs: str
    is_trusted: bool
    sandbox_mode: SandboxMode
    sandbox: Sandbox | None
    budget_micro_usd: int
    server_address: str = ""
    defers_sandbox: bool = False
    instructions: str = ""
    read_folders: Sequence[str] = ()
    write_folders: Sequence[str] = ()
    shown_files: Sequence[tuple[str, str]] = ()
    state_directory: str = ""
    can_ask: bool = False
    permission_answers: Sequence[tuple[str, bool]] = ()
    spent_tokens: int = 0
    spent_micro_usd: int = 0
    prices: PriceList = PriceList()
    record_prefix: str = ""
    may_use_personal_files: bool = False
    has_hooks: bool = False
    is_task: bool = True
    has_tools: bool = True

    @property
    def has_shell(self) -> bool:
        """Whether the agent may run commands."""
        return self.has_tools and self.sandbox_mode != "no-shell"

    @property
    def forbids_unlisted_commands(self) -> bool:
        """Whether `work.tools` limits the commands, and the submitter cannot allow others."""
        return not self.is_trusted and "Bash" not in self.tools

    @property
    def uses_owner_settings(self) -> bool:
        """Whether the agent program loads the user's personal settings, rules and hooks."""
        return self.is_trusted and self.sandbox is None

    def list_protected_paths(self) -> list[str]:
        """Return the paths that a turn's program must keep its own file tools from changing."""
        mounted = () if self.is_task or self.sandbox is None else self.sandbox.write_protected
        return list(dict.fromkeys([*mounted, *self.read_folders]))

    def program_environment(self) -> dict[str, str]:
        """Return the environment of an agent program that runs outside the sandbox."""
        environment = {**self.environment, **self.login, **self.server_environment}
        if self.sandbox is not None:
            # The program needs the real home for its login. It also runs git in the working
            # directory, which would start any filter that the agent has configured there.
            environment["HOME"] = os.path.expanduser("~")
            environment["GIT_DIR"] = os.devnull
            environment["TMPDIR"] = self.sandbox.control
        return environment


@record
class UsageWindow:
    """The state of one period of a subscription, as the agent program reports it.

    Attributes:
        name: The program's name for the window, such as `five_hour`.
        used_percent: The share that has been used, from 0 to 100.
        reset_at_ms: The Unix time at which the window ends, or 0 if not reported.
    """

    name: str
    used_percent: int
    reset_at_ms: int = 0


@record(kw_only=True)
class EngineEvent:
    """The meaning of one line of an agent program's output.

    Attributes:
        text: Text for the task's log.
        transcript: The line's steps for the task's transcript. If there are none, `text` counts as
            a message of the agent.
        session: The engine's ID for the session, if the line gives it.
        model: The model that the program uses, if the line gives it.
        calls: The number of tool calls that started, minus those that ended.
        tokens: The session's total tokens, including resumed turns, or 0 if not reported.
        micro_usd: The session's total cost in millionths of a dollar, or 0 if not reported.
        is_free: Whether the model is known to cost nothing, as a local one does.
        unpriced_tokens: The tokens since the previous event that have no price.
        ended: Whether the turn is over.
        compacted: Whether the agent's context was compacted, so that it may have lost its task.
        lost_session: Whether the session to resume is gone, so that a new one must start.
        answer: The agent's answer.
        aside: A message that the program has accepted for its user, besides the answer.
        commit_message: The message that an agent without tools proposes with its answer.
        is_submitted: Whether an agent that has no tools has marked the answer as its result.
        is_cut_off: Whether a limit or a refusal ended the answer, although no error is reported.
        question: The question with which an agent that has no tools ended its turn.
        error: The error that ended the turn. Without `ended`, an error that the program is going to
            retry; if it has an `error_kind` and nothing follows for long, it ends the turn.
        error_kind: The class of the error, if a status code or a structured event gives it.
        reset_at_ms: The Unix time at which a usage limit ends, or 0 if not reported.
        is_model_limit: Whether the usage limit leaves the engine's other models available.
        usage_windows: The subscription's windows, if the line reports them.
        hook_input: A finished tool call, as the JSON that a hook would receive. The program waits
            for the reply; see `HookedEngine`.
        needs_sandbox: Whether the program waits for its sandbox; see `DeferringEngine`.
        reply: Text that the worker must write to the program's stdin.
        echo: In an agent's turn, a text from stdin that the program now gives to its model.
        draft: The end of the reply that the model is writing. It is shown until the next event,
            and is not logged.
    """

    text: str = ""
    transcript: tuple[TranscriptEntry, ...] = ()
    session: str = ""
    model: str = ""
    calls: int = 0
    tokens: int = 0
    micro_usd: int = 0
    is_free: bool = False
    unpriced_tokens: int = 0
    ended: bool = False
    compacted: bool = False
    lost_session: bool = False
    answer: str = ""
    aside: str = ""
    commit_message: str = ""
    is_submitted: bool = False
    is_cut_off: bool = False
    question: str = ""
    error: str = ""
    error_kind: ErrorKind = ""
    reset_at_ms: int = 0
    is_model_limit: bool = False
    usage_windows: tuple[UsageWindow, ...] = ()
    hook_input: str = ""
    needs_sandbox: bool = False
    reply: str = ""
    echo: str = ""
    draft: str = ""


class Engine(ABC):
    """The way to start an agent program for a task, and to interpret its output.

    Attributes:
        program: The executable.
        install_hint: The command or advice for installing it.
        login_command: The command that logs it in, or empty.
        accepts_live_input: Whether it reads notes in the middle of a turn.
        runs_tasks: False if it runs only the turns of agents.
        has_task_tools: Whether its agent gets the task's MCP tools.
        protects_git_directory: Whether its own sandbox keeps commands from writing in `.git`.
        reports_cost: False if it never reports a cost, so that no task's budget limits it.
        uses_price_list: Whether its cost is computed from its tokens and `EngineRequest.prices`.
        arguments: The command that the user configured, if any.
        paid_keys: The API key variables that override its login.
    """

    program: str
    install_hint: str
    login_command = ""
    always_needs_login = False  # Whether it refuses to start without one, even for a gateway.
    accepts_live_input = True
    runs_tasks = True
    has_task_tools = True
    protects_git_directory = False
    reports_cost = True
    uses_price_list = False
    arguments: Sequence[str] = ()
    paid_keys: Sequence[str] = ()

    @abstractmethod
    def launch(self, turn: EngineRequest) -> Launch:
        """Return the command that runs the agent; it must enforce `turn.sandbox` if set.

        Raises:
            UsageError: The program's configuration cannot be read.
        """

    def login_environment(self) -> dict[str, str]:
        """Return the variables that the program needs in order to reach its model.

        The worker adds those that the user lists in `work.secrets`.
        """
        return {}

    def find_default_model(self) -> str:
        """Return the model that the user has configured in the program, or "" if there is none.

        Raises:
            UsageError: The program's configuration cannot be read.
        """
        return ""

    def uses_custom_endpoint(self) -> bool:
        """Return whether the program may use another provider than its own, or a gateway."""
        return True

    def has_system_prompt(self) -> bool:
        """Return whether `launch` passes on `instructions`. If not, they must open the prompt."""
        return False

    def list_session_files(self, turn: EngineRequest) -> list[str]:
        """Return glob patterns for the files of a turn's session that land among the user's own.

        Once the program has ended, files move to `turn.state_directory`. Directories are deleted.
        """
        return []

    def find_peer_tool(self, tool: str) -> str:
        """Return the name that our MCP server has for a tool in a transcript, or "" for another."""
        return ""

    @abstractmethod
    def escape_mentions(self, text: str) -> str:
        """Return a prompt or note in which the program expands nothing, such as `@path`."""

    def escape_argument(self, text: str) -> str:
        """Return the same as `escape_mentions`, for a user's command that runs this program."""
        return self.escape_mentions(text)

    @abstractmethod
    def encode_input(self, text: str) -> str:
        """Return a prompt or note in the form that the program reads from stdin."""

    @abstractmethod
    def parse_line(self, line: str) -> EngineEvent:
        """Convert one line of the program's output into an event."""

    def handle_exit(self, exit_code: int) -> EngineEvent:
        """Return the final event for a program that exited without ending its turn."""
        return EngineEvent(error=f"the agent exited with code {exit_code} without a result")

    def take_aside(self) -> str:
        """Return a message for the user that no event has carried, once the process has ended."""
        return ""


@runtime_checkable
class InterruptibleEngine(Protocol):
    """An engine whose program can be asked to end its turn, and then still reports its cost."""

    def encode_interrupt(self) -> str:
        """Return that request in the form that the program reads from stdin."""


@runtime_checkable
class HookedEngine(Protocol):
    """An engine whose program lets the worker add text to the result of a tool call."""

    def encode_hook_reply(self, hook_input: Mapping[str, object], context: str) -> str:
        """Return the reply that adds `context`, which may be empty, in the form for stdin."""


@runtime_checkable
class DeferringEngine(Protocol):
    """An engine whose program runs outside the sandbox, and can ask for it when a tool needs it.

    Building a sandbox's policy searches the user's toolchains, which most turns have no use for.
    """

    def encode_sandbox(self, turn: EngineRequest) -> str:
        """Return the reply to `needs_sandbox`, given a request that has the sandbox.

        Raises:
            OSError: The sandbox cannot be prepared.
        """
