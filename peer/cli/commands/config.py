"""`peer config show / set / path`: the settings of an identity."""

from __future__ import annotations

import os
from collections.abc import Iterator
from typing import Any

import click

from peer.cli import output
from peer.cli.options import common
from peer.cli.where import Where
from peer.core import settings, settings_editor
from peer.core.settings import Setting
from protocol.errors import UsageError

COLUMNS = 80
_OF_AGENTS = ("work.light", "work.normal", "work.hard", "answer.with")


@click.group(
    epilog=output.examples(
        "peer config show", 'peer config set schedule.cron "0 */2 * * *"', "peer config path"
    )
)
@common
def command(where: Where) -> None:
    """Show and change the settings of a peer.

    An option of a command wins over the environment, that over settings.toml, that over defaults.
    """


@command.command(epilog=output.examples("peer config show", "peer config show --as core --json"))
@common
def show(where: Where) -> None:
    """List every setting, what it means, and where its value is from."""
    folder, _ = where.identity()
    rows = [_row(setting) for setting in settings.explain(folder, os.environ)]
    output.answer(where, rows, lambda: _lines(folder, rows))


@command.command(
    "set",
    epilog=output.examples(
        'peer config set schedule.cron "0 */2 * * *"',
        "peer config set run.poll_s 5 --as core",
        "peer config set run.poll_s --default",
    ),
)
@click.argument("name")
@click.argument("value", required=False)
@click.option("--default", "default", is_flag=True, help="Remove the line from settings.toml")
@common
def set_(where: Where, name: str, value: str | None, default: bool) -> None:
    """Set NAME to VALUE in settings.toml; every other line stays as it is."""
    if (value is None) != default:
        raise UsageError(f"give a value, `peer config set {name} VALUE`, or --default to remove it")
    from peer.cli.commands.schedule import installed_with

    folder, identity = where.identity()
    if value is None:
        path = settings_editor.unset(folder, name)
    else:
        path = settings_editor.save(folder, name, settings.parse(name, value))
    if name in ("brain.every", "telegram.chat", "answer.with"):  # then ticks alone add tasks
        from peer.tasks.starting import note_path

        note_path(where.running())
    row = next(_row(s) for s in settings.explain(folder, os.environ) if s.name == name)
    output.done(where, row, lambda: [f"{name} is now {_shown(row['value'])}, in {path}"])
    if where.json:
        return
    if row["origin"] == "environment":
        output.aside(f"but the environment variable {row['environment']} is set, and wins")
    if name in _OF_AGENTS:
        for doubt in _doubts(where, name, str(row["value"])):
            output.aside(doubt)
    timed = name in ("schedule.cron", "schedule.zone", "schedule.active_hours")
    if timed and installed_with(folder, identity) is not None:
        output.aside("run `peer schedule install` to tell the scheduler")


def _doubts(where: Where, name: str, value: str) -> Iterator[str]:
    """Why a setting that names agents will not do what somebody may expect of it."""
    from peer.governance.in_force import authorization
    from peer.worker import choice

    peer = where.running()
    for agent in (one.partition(":")[0] for one in value.split()):
        if agent not in choice.names(peer):
            yield f"but no agent is called {agent}; `peer engines` lists them"
    if name == "answer.with" and value and authorization(peer).is_mailbox:
        yield f"but {peer.name} is a steward, for whom no agent answers; --as names another peer"


@command.command(epilog=output.examples("peer config path", "peer config path --as core"))
@common
def path(where: Where) -> None:
    """Print the path of settings.toml, whether it exists or not."""
    folder, _ = where.identity()
    file = os.path.join(folder, settings.FILE)
    value = {"path": file, "exists": os.path.exists(file)}
    output.answer(where, value, lambda: [output.Verbatim(file)])


def _row(setting: Setting) -> dict[str, Any]:
    return setting._asdict() | {"environment": settings.environment_name(setting.name)}


def _lines(folder: str, rows: list[dict[str, Any]]) -> Iterator[str]:
    from peer.cli.shown import fold

    columns = min(output.screen() or COLUMNS, COLUMNS) - 4
    for row in rows:
        origin = "" if row["origin"] == "default" else f"  from {row['origin']}"
        usual = "" if row["value"] == row["default"] else f", default {_shown(row['default'])}"
        value = output.line(_shown(row["value"]))
        yield f"{output.bold(row['name'])}  {value}{output.dim(origin + usual)}"
        yield from (f"    {text}" for text in fold(row["means"], columns))
    yield "to change one: peer config set NAME VALUE"
    yield f"they are in {os.path.join(folder, settings.FILE)}"


def _shown(value: object) -> str:
    return str(value) if value != "" else "-"
