"""What every command has in common: the group that finds it, and the options that it takes.

A `LazyGroup` knows its commands by name and imports the one that is called; help, completion and
suggestions come from its table alone. `common` gives a command its first argument, a `Where`. Its
options stand at whatever place in the line: an option wins over its environment variable, and the
innermost place where it was given over the outer ones, so that `peer --as core outbox cancel ID` is
understood too. Where PEER_AGENT names a connected agent, or PEER_TASK the task that one is at,
`common` refuses what only people do: that guards against mistakes, not against an agent who unsets
them.
"""

from __future__ import annotations

import importlib
import os
from collections.abc import Callable, Mapping
from functools import update_wrapper
from keyword import iskeyword
from typing import TYPE_CHECKING, Any, Concatenate, ParamSpec, TypeVar

import click

from soma_protocol.errors import HumanNeededError, SomaError

if TYPE_CHECKING:
    from click.shell_completion import CompletionItem

    from peer.cli.invocation import Invocation


class LazyGroup(click.Group):
    """`sections`: heading → command → its one line; `package.<command>.command` is the command."""

    def __init__(
        self, *, package: str, sections: Mapping[str, Mapping[str, str]], **attributes: Any
    ) -> None:
        super().__init__(**attributes)
        self._package = package
        self._sections = sections
        self._summaries = {name: line for part in sections.values() for name, line in part.items()}

    def list_commands(self, ctx: click.Context) -> list[str]:
        """Every command, in the order of the table."""
        return list(self._summaries)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """The command, imported now; None where there is none of that name."""
        if cmd_name not in self._summaries:
            return None
        name = cmd_name.replace("-", "_") + "_" * iskeyword(cmd_name)
        module = importlib.import_module(f"{self._package}.{name}")
        command = module.command
        assert isinstance(command, click.Command)
        return command

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """As click does it, but with suggestions from the table."""
        try:
            return super().resolve_command(ctx, args)
        except click.exceptions.NoSuchCommand as error:
            name = error.command_name[:40]
            raise click.exceptions.NoSuchCommand(name, None, self._summaries, ctx) from error

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """One list under each heading, all lines in one column."""
        widest = max(map(len, self._summaries))
        for heading, part in self._sections.items():
            with formatter.section(heading):
                formatter.write_dl([(name.ljust(widest), line) for name, line in part.items()])

    def shell_complete(self, ctx: click.Context, incomplete: str) -> list[CompletionItem]:
        """Commands that begin so; only what else may begin so is asked of click."""
        from click.shell_completion import CompletionItem

        found = [
            CompletionItem(name, help=line)
            for name, line in self._summaries.items()
            if name.startswith(incomplete)
        ]
        return found + click.Command.shell_complete(self, ctx, incomplete)


P = ParamSpec("P")
R = TypeVar("R")
GIVEN_OPTIONS_KEY = "peer.cli.given"
# What a connected agent leaves to people, beside all that takes a steward's passphrase; the name of
# a group stands for all that is in it.
HUMAN_ONLY_COMMANDS = ("charter place", "config", "export", "steward", "web")
# What an agent at a task leaves to them, too: it would outlast the task, or be somebody else.
FORBIDDEN_IN_TASKS = ("connect", "import", "join", "schedule")
# There it has these of the peer for which it works, whoever it is itself: it may have to sum up
# what came overnight. None of them marks anything as read.
TASK_OWNER_COMMANDS = ("do", "feed", "inbox", "search", "task", "tasks", "thread")


def complete_hints(text: str) -> str:
    """A text of ours for a person: each command in it can be pasted (`peer.cli.invocation`)."""
    context = click.get_current_context(silent=True)
    if context is None or "peer " not in text or not context.meta.get(GIVEN_OPTIONS_KEY):
        return text
    from peer.cli.invocation import add_options_to_commands

    return add_options_to_commands(text, context)


def make_common_options() -> list[click.Parameter]:
    """The options themselves, new ones at each call."""
    return [
        _make_option(
            "--home", metavar="DIR", help="Private folder with keys and database  [PEER_HOME]"
        ),
        _make_option("--network", metavar="DIR", help="Shared folder  [PEER_NETWORK]"),
        _make_option("--as", metavar="NAME", help="Which peer to act as  [PEER_NAME]"),
        _make_option("--json", is_flag=True, help="Print JSON"),
    ]


def make_help_option() -> click.Option:
    """`-h` and `--help`; click's own would look for translations of its line at every start."""

    def show(ctx: click.Context, option: click.Parameter, value: object) -> None:
        if value and not ctx.resilient_parsing:
            click.echo(ctx.get_help(), color=ctx.color)
            ctx.exit()

    return click.Option(
        ["-h", "--help"],
        is_flag=True,
        is_eager=True,
        expose_value=False,
        callback=show,
        help="Show this message and exit.",
    )


def make_version_option() -> click.Option:
    """`--version`, for the root group."""

    def show(ctx: click.Context, option: click.Parameter, value: object) -> None:
        if value and not ctx.resilient_parsing:
            from peer.core.version import NAME

            click.echo(NAME)
            ctx.exit()

    return click.Option(
        ["--version"],
        is_flag=True,
        is_eager=True,
        expose_value=False,
        callback=show,
        help="Name and version of this software",
    )


def common_options(command: Callable[Concatenate[Invocation, P], R]) -> Callable[P, R]:
    """Give a command the common options; it is called with what they say."""

    def run(*args: P.args, **kwargs: P.kwargs) -> R:
        try:
            _check_agent_access(os.environ.get("PEER_AGENT"), os.environ.get("PEER_TASK", ""))
            return command(_build_invocation(), *args, **kwargs)
        except SomaError as error:
            error.args = tuple(
                complete_hints(one) if isinstance(one, str) else one for one in error.args
            )
            raise

    wrapped = update_wrapper(run, command)
    # As click's own decorators do it: options of the command stand before these in its help.
    before: list[click.Parameter] = getattr(command, "__click_params__", [])
    wrapped.__click_params__ = [make_help_option(), *reversed(make_common_options()), *before]  # type: ignore[attr-defined]
    return wrapped


def _make_option(name: str, **attributes: Any) -> click.Option:
    return click.Option(
        [name, name.lstrip("-") + "_option"],
        expose_value=False,
        callback=_store_option,
        **attributes,
    )


def _store_option(ctx: click.Context, option: click.Parameter, value: object) -> None:
    if value:
        # Groups and their commands share `meta`; the inner one is parsed last.
        ctx.meta.setdefault(GIVEN_OPTIONS_KEY, {})[option.name] = value


def _check_agent_access(agent: str | None, task: str) -> None:
    """HumanNeededError where an agent gives a command of people, or acts as somebody else."""
    if not agent and not task:
        return
    context = click.get_current_context()
    typed = context.command_path.partition(" ")[2]
    if typed == "hook" and (task or "Tool" in context.params["event"]):
        # An agent that another agent or a task started inherits that one's name. The hook then
        # only checks for a halt, and refusing it would block every tool.
        return
    if is_human_only(typed, context.command) or (
        task and _matches_command(typed, FORBIDDEN_IN_TASKS)
    ):
        who = agent or "this"
        raise HumanNeededError(f"{who} is an agent, and `peer {typed}` is for people; ask yours")
    given = context.meta.setdefault(GIVEN_OPTIONS_KEY, {})
    id_ = ""
    if task and _matches_command(typed, TASK_OWNER_COMMANDS):
        me = agent
        (agent, _, id_) = task.partition("/")
        if context.params.get("mark_read") and me != agent:
            raise HumanNeededError(f"this agent reads for {agent}, and marks nothing as read")
        given.setdefault("as_option", agent)
    elif not agent:
        if typed == "mcp":  # The server identifies the task itself.
            return
        raise HumanNeededError("this agent has no name to act under; it can only finish its task")
    name = given.get("as_option", agent)
    if name == agent.partition("@")[0]:
        given["as_option"] = agent  # whoever has its name in another cluster is somebody else
    elif agent not in (name, name.partition("@")[0]):
        raise HumanNeededError(f"{agent} is an agent, and acts as nobody else; leave out --as")
    if id_:
        _check_task_access(id_.partition(":")[0])


def is_human_only(command_path: str, command: click.Command) -> bool:
    """Whether an agent leaves a command to people: it signs as a steward, or hands out secrets."""
    return _matches_command(command_path, HUMAN_ONLY_COMMANDS) or any(
        "--passphrase-file" in option.opts for option in command.params
    )


def _matches_command(command_path: str, commands: tuple[str, ...]) -> bool:
    """Whether a command is one of these, or in a group that is."""
    return f"{command_path} ".startswith(tuple(f"{one} " for one in commands))


def _check_task_access(task_id: str) -> None:
    """HumanNeededError where somebody else caused the task: then its agent sees no others."""
    from peer.tasks.permissions import get_access_level

    with _build_invocation().open_peer() as peer:
        if get_access_level(peer.context, peer.home.tasks.get(task_id)) != "own":
            raise HumanNeededError("who works for somebody else sees no tasks, and adds none")


def _build_invocation() -> Invocation:
    from peer.cli.invocation import Invocation

    given = click.get_current_context().meta.get(GIVEN_OPTIONS_KEY, {})
    return Invocation(
        home=given.get("home_option"),
        network=given.get("network_option"),
        name=given.get("as_option"),
        json=given.get("json_option", False),
    )
