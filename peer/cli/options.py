"""The options that all commands share, and limits for agents.

`PeerCommand` passes an `Invocation` to each command. The common options may appear anywhere on
the command line, as in `peer --as core message cancel ID`. The innermost occurrence wins, and an
option overrides its environment variable.

If PEER_AGENT or PEER_TASK is set, the caller is an agent and commands for humans are refused. This
prevents mistakes. It is not a security boundary, because an agent can unset the variables.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar

import click

from peer.formatting.hints import GIVEN_OPTIONS_KEY, complete_hints, matches_command
from peer.formatting.output import format_examples
from soma_protocol.errors import HumanNeededError, SomaError

if TYPE_CHECKING:
    from peer.cli.invocation import Invocation


C = TypeVar("C", bound=Callable[..., Any])
R = TypeVar("R")
_ALLOW_SECRET_KEY = "peer.cli.allow_secret"
# Agents may not run these commands or groups, nor any command that takes a steward's passphrase.
HUMAN_ONLY_COMMANDS = (
    "knowledge import",
    "knowledge unfollow",
    "charter publish",
    "config",
    "connect",
    "member export",
    "steward",
    "web",
)
# These are exempt from the rule for their group.
_OPEN_SUBCOMMANDS = (
    "config completion",
    "config schedule",
    "config test-notification",
    "steward approvals",
    "steward audit",
    "steward verify",
)
# An agent that runs a task may not run these either: they outlast the task or create an identity.
FORBIDDEN_IN_TASKS = ("connect", "member import", "join", "config schedule")
# Inside a task, these commands act as the peer that owns the task, so that the agent can summarize
# that peer's activity. None of them marks a message as read. `task announce` is excluded, because
# it would publish in the name of that peer.
TASK_OWNER_COMMANDS = ("do", "inbox", "knowledge feed", "message search", "message thread", "task")


def make_common_options() -> list[click.Parameter]:
    """Create new instances of the `--home`, `--network`, `--as` and `--json` options."""
    return [
        _make_option(
            "--home", metavar="DIR", help="Private folder with keys and database  [PEER_HOME]"
        ),
        _make_option("--network", metavar="DIR", help="Shared folder  [PEER_NETWORK]"),
        _make_option("--as", metavar="NAME", help="Which peer to act as  [PEER_NAME]"),
        _make_option("--json", is_flag=True, help="Print JSON"),
    ]


def make_help_option() -> click.Option:
    """Create the `-h`/`--help` option, avoiding the slow translation lookup of click's own."""
    return _make_exit_option(
        ["-h", "--help"], "Show this message and exit.", click.Context.get_help
    )


def make_version_option() -> click.Option:
    """Create the `--version` option of the root group."""

    def get_version(ctx: click.Context) -> str:
        from peer.core.version import NAME

        return NAME

    return _make_exit_option(["--version"], "Name and version of this software", get_version)


def _make_exit_option(
    names: list[str], help: str, get_text: Callable[[click.Context], str]
) -> click.Option:
    """Create a flag that prints a text and exits."""

    def show(ctx: click.Context, option: click.Parameter, value: object) -> None:
        if value and not ctx.resilient_parsing:
            click.echo(get_text(ctx), color=ctx.color)
            ctx.exit()

    return click.Option(
        names, is_flag=True, is_eager=True, expose_value=False, callback=show, help=help
    )


class PeerCommand(click.Command):
    """A command with the common options, whose function gets an `Invocation` as first argument.

    It also enforces the restrictions on agents, and adds the given options to any commands
    suggested in an error message. `examples` are the command lines that end its help.
    """

    def __init__(self, name: str, *, examples: Sequence[str], **attributes: Any) -> None:
        super().__init__(name, epilog=format_examples(*examples), **attributes)
        self.params += [*make_common_options(), make_help_option()]
        if self.callback is not None:
            self.callback = partial(_run_command, self.callback)


def _run_command(function: Callable[..., R], /, **arguments: object) -> R:
    try:
        _detect_agent_shell()
        _check_agent_access(os.environ.get("PEER_AGENT"), os.environ.get("PEER_TASK", ""))
        return function(_build_invocation(), **arguments)
    except SomaError as error:
        error.args = tuple(
            complete_hints(argument) if isinstance(argument, str) else argument
            for argument in error.args
        )
        raise


def context_option(name: str, key: str, **attributes: Any) -> Callable[[C], C]:
    """Return a decorator like `click.option` that stores the value in the context's `meta[key]`."""

    def store(ctx: click.Context, option: click.Parameter, value: object) -> None:
        ctx.meta[key] = value

    return click.option(name, expose_value=False, callback=store, **attributes)


# This takes effect in the peers that the `Invocation` opens.
allow_secret_option = context_option(
    "--allow-secret",
    _ALLOW_SECRET_KEY,
    is_flag=True,
    help="Send it even if it seems to contain a key or token",
)


def _make_option(name: str, **attributes: Any) -> click.Option:
    """Create an option whose value is stored in the click context instead of being passed on."""
    return click.Option(
        [name, name.lstrip("-") + "_option"],
        expose_value=False,
        callback=_store_option,
        **attributes,
    )


def _store_option(ctx: click.Context, option: click.Parameter, value: object) -> None:
    """Save the value of a common option in the click context."""
    if value:
        # Groups and their subcommands share `meta`. The innermost is parsed last, so it wins.
        ctx.meta.setdefault(GIVEN_OPTIONS_KEY, {})[option.name] = value


def _detect_agent_shell() -> None:
    """Set PEER_AGENT in the shell of a program that cannot be configured to set it."""
    from peer.catalog import find_marked_program

    program = find_marked_program(os.environ)
    if program and not {"PEER_AGENT", "PEER_TASK"} & os.environ.keys():
        from peer.integrations.agents.connections import export_identity

        export_identity(program)


def _check_agent_access(agent: str | None, task: str) -> None:
    """Raise `HumanNeededError` if an agent runs a command for humans or acts as another peer."""
    if not agent and not task:
        return
    context = click.get_current_context()
    command_path = context.command_path.partition(" ")[2]
    if command_path == "hook" and (task or "Tool" in context.params["event"]):
        # An agent that another agent or a task started inherits that one's name. The hook then
        # only checks for a halt, and refusing it would block every tool.
        return
    if is_human_only(command_path, context.command) or (
        task and matches_command(command_path, FORBIDDEN_IN_TASKS)
    ):
        raise HumanNeededError(
            f"{agent or 'the caller'} is an agent and may not run `peer {command_path}`; ask your "
            "user to run it"
        )
    if context.meta.get(_ALLOW_SECRET_KEY):
        raise HumanNeededError(
            "an agent may not use --allow-secret; remove the secret, or ask your user to send it"
        )
    given = context.meta.setdefault(GIVEN_OPTIONS_KEY, {})
    attempt_id = ""
    if (
        task
        and matches_command(command_path, TASK_OWNER_COMMANDS)
        and command_path != "task announce"
    ):
        caller = agent
        agent, _, attempt_id = task.partition("/")
        if context.params.get("mark_read") and caller != agent:
            raise HumanNeededError(
                f"a task's agent may not mark {agent}'s messages as read; remove --mark-read"
            )
        given.setdefault("as_option", agent)
    elif not agent:
        if command_path == "mcp":  # The server identifies the task itself.
            return
        raise HumanNeededError(
            "this agent is not connected as a peer, so it can only finish its task"
        )
    name = given.get("as_option", agent)
    if name == agent.partition("@")[0]:
        given["as_option"] = agent  # The same short name in another cluster is a different peer.
    elif agent not in (name, name.partition("@")[0]):
        raise HumanNeededError(f"{agent} is an agent and cannot act as another peer; remove --as")
    if attempt_id:
        _check_task_access(attempt_id.partition(":")[0])


def is_human_only(command_path: str, command: click.Command) -> bool:
    """Return whether agents are barred from a command because it signs or reveals secrets."""
    if any("--passphrase-file" in option.opts for option in command.params):
        return True
    is_exempt = matches_command(command_path, _OPEN_SUBCOMMANDS)
    return matches_command(command_path, HUMAN_ONLY_COMMANDS) and not is_exempt


def _check_task_access(task_id: str) -> None:
    """Raise `HumanNeededError` if the task came from another peer, whose agent is isolated."""
    from peer.tasks.policy.permissions import get_access_level

    with _build_invocation().open_peer() as peer:
        if get_access_level(peer.local, peer.home.tasks.get(task_id)) != "own":
            raise HumanNeededError(
                "an agent that runs another peer's task cannot read or add tasks and messages"
            )


def _build_invocation() -> Invocation:
    """Build an `Invocation` from the common options stored in the click context."""
    from peer.cli.invocation import Invocation

    meta = click.get_current_context().meta
    given = meta.get(GIVEN_OPTIONS_KEY, {})
    return Invocation(
        home=given.get("home_option"),
        network=given.get("network_option"),
        name=given.get("as_option"),
        json=given.get("json_option", False),
        allows_secrets=meta.get(_ALLOW_SECRET_KEY, False),
    )
