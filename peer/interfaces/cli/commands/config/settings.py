"""`peer config`: show and change a peer's settings."""

from __future__ import annotations

import os
from collections.abc import Iterator
from typing import Any

import click

from peer.interfaces.cli.commands.config import group
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.formatting import output
from peer.interfaces.formatting.terminal import wrap_line
from peer.kernel.base.caller import Caller, require_user
from peer.kernel.base.config import settings, settings_editor
from peer.kernel.base.config.settings import ResolvedSetting
from peer.kernel.extension_points import list_hooks
from peer.service.hooks import ServiceHooks
from peer.service.scheduling.select import find_installed_scheduler
from soma_protocol.errors import UsageError

MAX_COLUMNS = 80


@group.command(
    "show",
    short_help="List every setting with its value and meaning.",
    examples=["peer config show", "peer config show --as core --json"],
)
def show_settings(invocation: Invocation) -> None:
    """List every setting with its meaning, its value and the source of the value."""
    folder, _ = invocation.identity()
    rows = [_setting_to_json(setting) for setting in settings.resolve_settings(folder, os.environ)]
    output.print_result(invocation, rows, lambda: _format_settings(folder, rows))


@group.command(
    "set",
    short_help="Change one setting.",
    examples=[
        'peer config set schedule.cron "0 */2 * * *"',
        "peer config set run.poll_s 5 --as core",
        "peer config set run.poll_s --default",
    ],
)
@click.argument("name")
@click.argument("value", required=False)
@click.option(
    "--default", "default", is_flag=True, help="Reset the setting by removing it from settings.toml"
)
@click.option("--add", is_flag=True, help="Keep the current entries of a list of hosts or paths")
def set_setting(
    invocation: Invocation, name: str, value: str | None, default: bool, add: bool
) -> None:
    """Set NAME to VALUE in settings.toml, leaving all other lines unchanged."""
    if (value is None) != default or (add and default):
        raise UsageError(
            f"specify either a value, as in `peer config set {name} VALUE`, or --default to reset "
            "it"
        )

    require_user(Caller(), "change settings")
    folder, identity = invocation.identity()
    if value is None:
        path = settings_editor.unset_setting(folder, name)
    elif add:
        path = settings_editor.extend_setting(folder, name, value)
    else:
        path = settings_editor.save_setting(folder, name, settings.parse_setting(name, value))
    resolved = {setting.name: setting for setting in settings.resolve_settings(folder, os.environ)}
    # A setting whose name the user has chosen is no longer listed once it is removed.
    description = settings.get_definition(name).metadata["description"]
    row = _setting_to_json(
        resolved.get(name, ResolvedSetting(name, "", "default", "", description))
    )
    notes = [
        note
        for hooks in list_hooks(ServiceHooks)
        for note in hooks.apply_setting(invocation.open_context, name, str(row["value"]))
    ]
    output.print_committed(
        invocation, row, lambda: [f"{name} is now {_format_value(row['value'])}, in {path}"]
    )
    if invocation.json:
        return
    if row["origin"] == "environment":
        output.print_note(
            f"warning: the environment variable {row['environment']} overrides this setting"
        )
    for note in notes:
        output.print_note(note)
    affects_schedule = name in ("schedule.cron", "schedule.zone")
    if affects_schedule and find_installed_scheduler(folder, identity) is not None:
        output.print_note("run `peer config schedule install` to apply the new schedule")


@group.command("path", examples=["peer config path", "peer config path --as core"])
def print_settings_path(invocation: Invocation) -> None:
    """Print the path of settings.toml, even if it is absent."""
    folder, _ = invocation.identity()
    file = os.path.join(folder, settings.SETTINGS_FILE)
    value = {"path": file, "exists": os.path.exists(file)}
    output.print_result(invocation, value, lambda: [output.Verbatim(file)])


def _setting_to_json(setting: ResolvedSetting) -> dict[str, Any]:
    if setting.name in settings.list_secret_settings() and setting.value:
        setting = setting._replace(value="(hidden)")
    return setting._asdict() | {"environment": settings.environment_name(setting.name)}


def _format_settings(folder: str, rows: list[dict[str, Any]]) -> Iterator[str]:
    """Yield each setting with its value, source and description."""
    columns = min(output.get_terminal_width() or MAX_COLUMNS, MAX_COLUMNS) - 4
    for row in rows:
        origin = "" if row["origin"] == "default" else f"  from {row['origin']}"
        default_note = (
            "" if row["value"] == row["default"] else f", default {_format_value(row['default'])}"
        )
        value = output.sanitize_line(_format_value(row["value"]))
        yield f"{output.bold(row['name'])}  {value}{output.dim(origin + default_note)}"
        yield from (f"    {text}" for text in wrap_line(row["description"], columns))
    yield "to change a setting: peer config set NAME VALUE"
    yield f"settings file: {os.path.join(folder, settings.SETTINGS_FILE)}"


def _format_value(value: object) -> str:
    return str(value) if value != "" else "-"
