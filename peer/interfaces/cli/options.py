"""The options that all commands share, and limits for agents.

`PeerCommand` passes an `Invocation` to each command. The common options may appear anywhere on
the command line, as in `peer --as core message erase ID`. The innermost occurrence wins, and an
option overrides its environment variable.

If PEER_AGENT or PEER_TASK is set, the caller is an agent and commands for humans are refused. This
prevents mistakes. It is not a security boundary, because an agent can unset the variables.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Collection, Sequence
from functools import partial
from inspect import cleandoc
from typing import TYPE_CHECKING, Any

import click

from peer.home.extension_points import list_commands_with, list_hooks
from peer.interfaces.formatting.hints import (
    GIVEN_OPTIONS_KEY,
    TURN_COMMAND_KEY,
    add_turn_command,
    complete_hints,
    matches_command,
)
from peer.interfaces.formatting.output import format_examples, print_note
from soma_protocol.errors import HomeError, HumanNeededError, SomaError

if TYPE_CHECKING:
    from peer.interfaces.cli.invocation import Invocation


_ALLOW_SECRET_KEY = "peer.cli.allow_secret"
# For these commands, `--as NAME` never means an agent.
_NAMING_COMMANDS = ("init", "join", "network create", "setup")
# These commands do not advance unfinished joins first. They do so themselves, must not be delayed,
# or may be meant to keep a joiner out.
_COMMANDS_THAT_SKIP_JOINS = (
    *("join", "setup", "tick", "run", "uninstall", "config", "halt", "help", "demo"),
    *("mcp", "member revoke", "simulate", "steward reset"),
)
# These promise to leave the user's home unchanged, which includes its recorded environment.
_REHEARSAL_COMMANDS = ("demo", "simulate")
# These need no identity in a framework's shell. A hook must still check for a halt there.
_FRAMEWORK_SHELL_COMMANDS = ("help", "hook", "tick")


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


def make_turn_option() -> click.Option:
    """Create the root group's `--turn` option, with which a briefing's commands name their turn."""

    def enter(ctx: click.Context, option: click.Parameter, value: str | None) -> None:
        if value is not None:
            from peer.agents.briefing.commands import format_peer_command
            from peer.agents.runner.identity import enter_turn

            enter_turn(value)
            ctx.meta[TURN_COMMAND_KEY] = format_peer_command(value)

    return click.Option(["--turn"], hidden=True, is_eager=True, expose_value=False, callback=enter)


def make_help_option() -> click.Option:
    """Create the `-h`/`--help` option, avoiding the slow translation lookup of click's own."""
    return _make_exit_option(
        ["-h", "--help"], "Show this message and exit.", click.Context.get_help
    )


def make_version_option() -> click.Option:
    """Create the `--version` option of the root group."""

    def get_version(ctx: click.Context) -> str:
        from peer.home.version import NAME

        return NAME

    return _make_exit_option(["--version"], "Name and version of this software", get_version)


def _make_exit_option(
    names: list[str], help: str, get_text: Callable[[click.Context], str]
) -> click.Option:
    """Create a flag that prints a text and exits."""

    def show(ctx: click.Context, option: click.Parameter, value: object) -> None:
        if value:
            click.echo(add_turn_command(get_text(ctx), ctx), color=ctx.color)
            ctx.exit()

    return click.Option(
        names, is_flag=True, is_eager=True, expose_value=False, callback=show, help=help
    )


class ExtraOptions(click.Command):
    """Options that an extension adds to a command, declared with `@click.command(cls=...)`.

    Its function is called in place of the command's, with that function, the `Invocation` and the
    values of all options. It handles its own options, and may call the command's function with the
    others. Its docstring and `examples` are appended to the command's help.
    """

    def __init__(self, name: str, *, examples: Sequence[str] = (), **attributes: Any) -> None:
        super().__init__(name, **attributes)
        self.examples = examples


class PeerCommand(click.Command):
    """A command with the common options, whose function gets an `Invocation` as first argument.

    It also enforces the restrictions on agents, and adds the given options to any commands
    suggested in an error message. `examples` are the command lines that end its help. An agent may
    run it if `callers` contains `agent`. Otherwise its refusal repeats those of the given flags
    that are among `essential_flags`, because they change what the user has to run.
    """

    def __init__(
        self,
        name: str,
        *,
        examples: Sequence[str],
        callers: Collection[str] = (),
        essential_flags: Collection[str] = (),
        **attributes: Any,
    ) -> None:
        super().__init__(name, epilog=format_examples(*examples), **attributes)
        self.callers = callers
        self._examples = [*examples]
        self.essential_flags = {*essential_flags}
        self._extras: list[ExtraOptions] = []
        self._own_param_count = len(self.params)
        self._function = self.callback
        self.params += [*make_common_options(), make_help_option()]
        if self.callback is not None:
            self.callback = partial(_run_command, self.callback)

    def extend(self, extra: ExtraOptions) -> None:
        """Add an extension's options with their help, unless the command has them already."""
        assert extra.callback is not None
        if extra in self._extras:
            return
        self._extras.append(extra)
        self.essential_flags.update(param.opts[0] for param in extra.params)
        self.params[self._own_param_count : self._own_param_count] = extra.params
        self._own_param_count += len(extra.params)
        self._examples += extra.examples
        self.epilog = format_examples(*self._examples)
        self.help = "\n\n".join(cleandoc(text or "") for text in (self.help, extra.help)).strip()
        self._function = partial(extra.callback, self._function)
        self.callback = partial(_run_command, self._function)


def _run_command[R](function: Callable[..., R], /, **arguments: object) -> R:
    try:
        _detect_agent_shell()
        _check_framework_shell()
        _select_named_agent()
        _check_agent_access(os.environ.get("PEER_AGENT", ""), os.environ.get("PEER_TASK", ""))
        invocation = _build_invocation()
        # A scheduler's `sh` may look like a user's shell.
        if not (arguments.get("is_background") or _is_rehearsal()):
            invocation.refresh_environment()
        notes = invocation.advance_joins() if _should_advance_joins() else []
        result = function(invocation, **arguments)
    except SomaError as error:
        error.args = tuple(
            complete_hints(argument) if isinstance(argument, str) else argument
            for argument in error.args
        )
        raise
    for note in notes:
        print_note(note)
    return result


def _is_rehearsal() -> bool:
    return click.get_current_context().command_path.partition(" ")[2] in _REHEARSAL_COMMANDS


def _should_advance_joins() -> bool:
    context = click.get_current_context()
    command_path = context.command_path.partition(" ")[2]
    return not (
        os.environ.get("PEER_TASK")
        or matches_command(command_path, _COMMANDS_THAT_SKIP_JOINS + list_commands_with("urgent"))
    )


def context_option[C: Callable[..., Any]](
    name: str, key: str, **attributes: Any
) -> Callable[[C], C]:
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
    from peer.home.agent_programs import find_marked_program

    program = find_marked_program(os.environ)
    if program and not {"PEER_AGENT", "PEER_TASK"} & os.environ.keys():
        from peer.bus.mail.hooks import MailHooks

        for hooks in list_hooks(MailHooks):
            hooks.adopt_identity(program)


def _check_framework_shell() -> None:
    from peer.home.caller import refuse_framework_shell

    if click.get_current_context().command_path.partition(" ")[2] not in _FRAMEWORK_SHELL_COMMANDS:
        refuse_framework_shell()


def _select_named_agent() -> None:
    """Let `--as PROGRAM` select the machine's peer as that agent, unless a peer has that name."""
    from peer.home.agent_programs import PROGRAM_NAMES

    context = click.get_current_context()
    given = context.meta.get(GIVEN_OPTIONS_KEY, {})
    connected = os.environ.get("PEER_AGENT")
    program = given.get("as_option") or connected or os.environ.get("PEER_NAME")
    command_path = context.command_path.partition(" ")[2]
    if program not in PROGRAM_NAMES or matches_command(
        command_path, _NAMING_COMMANDS + list_commands_with("naming")
    ):
        return
    from peer.home.storage.paths import list_identities

    invocation = _build_invocation()
    is_other_agent = connected and os.environ.get("PEER_PROGRAM", program) != program
    damaged = list[HomeError]()
    if is_other_agent or list_identities(invocation.home, "peers", program, damaged) or damaged:
        return
    invocation.name = None if connected == program else connected or None
    os.environ.update(PEER_AGENT=invocation.identity()[1].address, PEER_PROGRAM=program)
    given.pop("as_option", None)


def _check_agent_access(agent: str, task: str) -> None:
    """Raise `HumanNeededError` if an agent runs a command for humans or acts as another peer."""
    if not agent and not task:
        return
    context = click.get_current_context()
    command_path = context.command_path.partition(" ")[2]
    is_run = task or "PEER_TURN" in os.environ
    if command_path == "hook" and (is_run or "Tool" in context.params["event"]):
        # An agent that another agent, a task or a turn started inherits that one's name. The hook
        # then only checks for a halt, and refusing it would block every tool.
        return
    assert isinstance(context.command, PeerCommand)
    if "agent" not in context.command.callers:
        flags = [
            param.opts[0]
            for param in context.command.params
            if param.opts[0] in context.command.essential_flags
            and context.params.get(str(param.name)) is True
        ]
        program = [] if TURN_COMMAND_KEY in context.meta else ["peer"]  # It is not a suggestion.
        command = " ".join([*program, command_path, *flags])
        raise HumanNeededError(
            f"the caller is an agent and may not run `{command}`; ask your user to run it"
        )
    if context.meta.get(_ALLOW_SECRET_KEY):
        raise HumanNeededError(
            "an agent may not use --allow-secret; remove the secret, or ask your user to send it"
        )
    given = context.meta.setdefault(GIVEN_OPTIONS_KEY, {})
    attempt_id = ""
    if task:
        agent, _, attempt_id = task.partition("/")
        if command_path == "mcp":  # The server identifies the task itself.
            return
        if context.params.get("mark_read"):
            raise HumanNeededError(
                f"a task's agent may not mark {agent}'s messages as read; remove --mark-read"
            )
        given.setdefault("as_option", agent)
    name = given.get("as_option", agent)
    if name == agent.partition("@")[0]:
        given["as_option"] = agent  # The same short name in another cluster is a different peer.
    elif agent not in (name, name.partition("@")[0]):
        raise HumanNeededError("the caller is an agent and cannot act as another peer; remove --as")
    if attempt_id:
        _check_task_access(attempt_id)


def _check_task_access(attempt_id: str) -> None:
    """Raise `HumanNeededError` unless the extension that runs an attempt admits its commands."""
    from peer.interfaces.api.hooks import CommandHooks

    with _build_invocation().open_peer() as peer:
        if not any(hooks.admits_caller(peer, attempt_id) for hooks in list_hooks(CommandHooks)):
            raise HumanNeededError("PEER_TASK names a run that nothing here can have started")


def _build_invocation() -> Invocation:
    """Build an `Invocation` from the common options stored in the click context."""
    from peer.interfaces.cli.invocation import Invocation

    meta = click.get_current_context().meta
    given = meta.get(GIVEN_OPTIONS_KEY, {})
    return Invocation(
        home=given.get("home_option"),
        network=given.get("network_option"),
        name=given.get("as_option"),
        json=given.get("json_option", False),
        allows_secrets=meta.get(_ALLOW_SECRET_KEY, False),
    )
