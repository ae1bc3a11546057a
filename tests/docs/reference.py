"""The reference of commands, exit codes and settings, written from the program (`make reference`).

What commands print with `--json` stands in a page that is run like any other, `reference/json.md`.
"""

from __future__ import annotations

import copy
from collections.abc import Iterator

import click

from peer.cli import COMMANDS, cli
from peer.core import settings
from peer.core.settings import environment_name
from tests.docs.pages import ROOT

COMMON = ("home_option", "network_option", "as_option", "json_option")

_COMMANDS = """\
# Commands

Written by `make reference`. Every command also takes these, which win over the environment:

{common}

`--home`, `--network` and `--as` need not be given where only one thing fits.

## Exit codes

| code | meaning |
|---|---|
| 0 | done: what the command confirms is in force, and survives a crash |
| 1 | failed |
| 2 | the command cannot be meant as it was typed, or a setting is wrong |
| 3 | no such peer, item or document |
| 4 | what was waited for did not happen in time; it may still happen |
| 5 | the shared folder is missing, unreadable, full, or another network |
| 6 | a person has to act first |
| 130, 141 | interrupted at the keyboard; whoever read the output went away |

An error is one line on stderr that begins with `peer: ` and says what to do next. `--json` changes
no exit code.
"""
_SETTINGS = """\
# Settings

Written by `make reference`. They stand in `settings.toml` of each peer (`peer config path`). An
option of a command wins over the environment, that over the file, that over the default. `peer
config set NAME VALUE` changes one, and `peer config show` says where each comes from. An unknown
name or a wrong value stops a tick (exit 2) instead of being passed over.

| setting | default | means | environment |
|---|---|---|---|
"""


def texts() -> dict[str, str]:
    """Each page below `docs/reference/` that is written here."""
    return {"commands.md": "\n".join(_commands()), "settings.md": _SETTINGS + "\n".join(_rows())}


def write() -> None:
    """Write them."""
    for name, text in texts().items():
        (ROOT / "docs" / "reference" / name).write_text(text, encoding="utf-8")


def leaves(command: click.Command, context: click.Context) -> Iterator[click.Context]:
    """Every command that does something, in the order of the help."""
    if not isinstance(command, click.Group):
        yield context
        return
    if command.invoke_without_command and context.parent is not None:
        yield context
    for name in command.list_commands(context):
        child = command.get_command(context, name)
        assert child is not None, f"{context.command_path} lists {name} and has no such command"
        if not child.hidden:
            yield from leaves(child, click.Context(child, info_name=name, parent=context))


def _commands() -> Iterator[str]:
    yield _COMMANDS.format(common=_block(_common()))
    root = click.Context(cli, info_name="peer", terminal_width=100, max_content_width=100)
    for heading, part in COMMANDS.items():
        yield f"## {heading}\n"
        for name in part:
            command = cli.get_command(root, name)
            assert command is not None
            for found in leaves(command, click.Context(command, info_name=name, parent=root)):
                yield f"### {found.command_path}\n"
                yield _block(_help(found)) + "\n"


def _help(context: click.Context) -> str:
    """The help of a command without what all have in common."""
    shown = copy.copy(context.command)
    shown.params = [option for option in shown.params if option.name not in (*COMMON, "help")]
    shown.add_help_option = False
    return shown.get_help(click.Context(shown, info_name=context.info_name, parent=context.parent))


def _common() -> str:
    """What all have in common."""
    context = click.Context(cli, info_name="peer", max_content_width=100)
    formatter = context.make_formatter()
    rows = [one.get_help_record(context) for one in cli.params if one.name in COMMON]
    formatter.write_dl([row for row in rows if row])
    return formatter.getvalue().rstrip()


def _rows() -> Iterator[str]:
    for one in settings.resolve_settings(None, {}):
        default = "" if one.default == "" else f"`{one.default}`"
        yield f"| `{one.name}` | {default} | {one.means} | `{environment_name(one.name)}` |"
    yield ""


def _block(text: str) -> str:
    return f"```text\n{text}\n```"
