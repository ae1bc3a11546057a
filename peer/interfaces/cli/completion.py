"""Answer a shell's request for completions, through click's protocol.

Click parses the unfinished line with copies of the commands, which have no callbacks and no
converters. Pressing Tab therefore never reads stdin, prompts or changes anything.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from typing import Any

import click
from click.shell_completion import CompletionItem, shell_complete

from peer.interfaces.cli.groups import PackageGroup
from peer.interfaces.formatting.output import ID_CHARS
from soma_protocol.errors import SomaError

# Bash inserts a completion unquoted, and expands the patterns in it.
_SAFE_WORD = re.compile(r"\w[\w.@-]*", re.ASCII)
# The kind of a value, by a pattern for the command's words and its argument's or option's name.
_KINDS = {
    r"(chat|agent (?!add)\w+) name": "agent",
    r"agent \w+ routine": "routine",
    r"send to": "recipient",
    r"(member reputation|knowledge feed|squad \w+) names?|member revoke subject": "member",
    r"message \w+ id|send --reply-to": "message",
    r"knowledge \w+ id": "insight",
    r"config set name": "setting",
    r".*--as": "identity",
}
_PATH_LABEL = re.compile(r"\b(F|FILE|PATH|SCENARIO|FOLDER|DIR\w*)\b")


def print_completions(
    cli: click.Group, request: str, list_summaries: Callable[[], dict[str, str]]
) -> int:
    """Answer a shell's request, and return the exit code. Errors print nothing.

    Args:
        cli: The root command.
        request: Click's instruction, such as `bash_complete`.
        list_summaries: Returns the summaries of the top-level commands, without importing them.
    """
    with suppress(SomaError, OSError):
        root = _GroupCopy(cli, [*map(_copy_parameter, cli.params)], list_summaries())
        return shell_complete(root, {}, "peer", "_PEER_COMPLETE", request)
    return 0


class _GroupCopy(click.Group):
    def __init__(
        self, original: click.Group, params: list[click.Parameter], summaries: dict[str, str]
    ) -> None:
        super().__init__(original.name, params=params, add_help_option=False)
        self._original = original
        self._summaries = summaries

    def list_commands(self, ctx: click.Context) -> list[str]:
        return [] if self._summaries else self._original.list_commands(ctx)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name == "help" and self._summaries:
            return self  # Its arguments are the names of commands.
        if (command := self._original.get_command(ctx, cmd_name)) is None:
            return None
        params = command.params
        if isinstance(command, PackageGroup) and command.default:
            default = command.get_command(ctx, command.default) or command
            params = [param for param in default.params if isinstance(param, click.Option)]
        params = [*map(_copy_parameter, params)]
        copy = click.Command(cmd_name, params=params, add_help_option=False)
        if isinstance(command, click.Group):
            copy = _GroupCopy(command, params, {})
        copy.short_help = command.get_short_help_str(80)
        copy.hidden = command.hidden
        return copy

    def shell_complete(self, ctx: click.Context, incomplete: str) -> list[CompletionItem]:
        names = [name for name in self._summaries if name.startswith(incomplete)]
        items = [CompletionItem(name, help=self._summaries[name]) for name in names]
        return items + super().shell_complete(ctx, incomplete)


def _copy_parameter(param: click.Parameter) -> click.Parameter:
    complete = partial(_complete_value, param)
    if not isinstance(param, click.Option):
        return click.Argument(param.opts, nargs=param.nargs, shell_complete=complete)
    return click.Option(
        [*param.opts, *param.secondary_opts],
        is_flag=param.is_flag or param.count or None,
        multiple=param.multiple,
        hidden=param.hidden,
        help=param.help,
        shell_complete=complete,
    )


def _complete_value(
    original: click.Parameter, ctx: click.Context, param: click.Parameter, prefix: str
) -> list[CompletionItem]:
    if _PATH_LABEL.search(original.metavar or str(param.name).upper()):
        return [CompletionItem(prefix, type="file")]
    if isinstance(original.type, click.Choice):
        return original.type.shell_complete(ctx, param, prefix)
    place = f"{ctx.command_path.partition(' ')[2]} {param.opts[-1]}"
    kind = next((kind for pattern, kind in _KINDS.items() if re.fullmatch(pattern, place)), "")
    names = dict.fromkeys(_list_names(kind, _collect_values(ctx), prefix) if kind else ())
    safe_names = filter(_SAFE_WORD.fullmatch, names)
    return [CompletionItem(name) for name in safe_names if name.startswith(prefix)]


def _collect_values(ctx: click.Context) -> dict[str, Any]:
    """Return the texts of the parameters on the line. The innermost command's take precedence."""
    values = {name: value for name, value in ctx.params.items() if isinstance(value, str)}
    return _collect_values(ctx.parent) | values if ctx.parent else values


def _list_names(kind: str, values: dict[str, Any], prefix: str) -> Iterator[str]:
    """Yield the candidates of a kind. `Locator` is avoided, because it may migrate the home."""
    if kind == "setting":
        from peer.home.config.settings import list_setting_names

        yield from list_setting_names()
        return
    from peer.home.agent_facts import find_host_folder
    from peer.home.caller import RESTRICTED_VARIABLE
    from peer.home.storage import paths
    from peer.home.storage.names import list_stored_names

    if any(map(os.environ.get, ("PEER_AGENT", "PEER_TASK", "PEER_TURN", RESTRICTED_VARIABLE))):
        return  # An agent may see less than its user.
    home = values.get("home") or os.environ.get("PEER_HOME") or paths.get_default_home()
    home = paths.expand_user_path(home)
    paths.check_owner(home)
    selected = values.get("as") or os.environ.get("PEER_NAME")
    if kind == "routine":
        selected = values.get("name")
    elif kind == "recipient":
        kind = "member"
        yield "all"
    for folder, identity in paths.list_identities(home, "peers", errors=[]):
        is_agent = bool(find_host_folder(folder))
        if kind in ("identity", "member") or (kind == "agent" and is_agent):
            yield identity.name
        is_selected = selected in (identity.name, identity.address) if selected else not is_agent
        if is_selected and kind != "identity":
            length = max(ID_CHARS, len(prefix)) if kind in ("message", "insight") else None
            yield from (name[:length] for name in list_stored_names(folder, kind, prefix))
