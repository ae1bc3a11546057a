"""Show and change a peer's settings and its schedule.

These operations take a handle, because they must work while the settings are invalid.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from typing import Annotated, Any, Literal

from peer.engines.environment import record_user_environment
from peer.home import marks
from peer.home.agent_facts import find_host_folder
from peer.home.config import settings, settings_editor
from peer.home.config.settings import ResolvedSetting
from peer.home.extension_points import list_hooks
from peer.home.local_peer import LocalPeer
from peer.home.schedule import NEVER, describe_schedule, parse_optional_schedule
from peer.home.secret_files import clean_pasted_secret
from peer.home.storage.paths import get_home_root
from peer.interfaces.formatting import output
from peer.interfaces.formatting.terminal import wrap_line
from peer.interfaces.handle import PeerHandle
from peer.interfaces.operation import Note, Result, operation
from peer.interfaces.parameters import Param
from peer.service.hooks import ServiceHooks
from peer.service.scheduling import install, service
from peer.service.scheduling.demand import update_service_demand
from peer.service.scheduling.job import build_job
from soma_protocol.errors import UsageError

MAX_COLUMNS = 80
Row = dict[str, Any]
SchedulerName = Literal["systemd", "cron", "launchd", "windows"]

_SECRET_URLS = ("notify.urls", "ping.success")


@operation(
    "config show", examples=["peer config show", "peer config show --as core --json"], is_query=True
)
def show_settings(peer: PeerHandle) -> Result[list[Row]]:
    """List every setting with its value and meaning.

    Note: The source of each value is shown too, and at the end the path of settings.toml.
    """
    rows = list(map(_to_row, settings.resolve_settings(peer.folder, os.environ)))
    ignored = settings.load_settings(peer.folder, os.environ).ignored_sections
    warnings = ["; ".join(settings.describe_ignored_sections(ignored))] if ignored else []
    return Result(rows, _format_settings(peer.folder, rows), warnings)


@operation(
    "config set",
    examples=[
        "peer config set run.poll_s 5 --as core",
        "peer config set run.poll_s --default",
    ],
)
def set_setting(
    peer: PeerHandle,
    name: str,
    value: str | None = None,
    *,
    default: bool = False,
    add: bool = False,
) -> Result[Row]:
    """Change one setting.

    Note: All other lines of settings.toml stay unchanged.

    Args:
        peer: The peer.
        name: The dotted name of the setting.
        value: Its new value.
        default: Reset the setting by removing it from settings.toml.
        add: Keep the current entries of a list of hosts or paths.
    """
    if (value is None) != default or (add and default):
        raise UsageError(
            f"specify either a value, as in `peer config set {name} VALUE`, or --default to reset "
            "it"
        )
    if value and name in _SECRET_URLS and (extras := clean_pasted_secret(value)[1]):
        raise UsageError(f"the value of {name} has {extras}", "give only the URL")
    if value is None:
        path = settings_editor.unset_setting(peer.folder, name)
    elif add:
        path = settings_editor.extend_setting(peer.folder, name, value)
    else:
        path = settings_editor.save_setting(peer.folder, name, settings.parse_setting(name, value))
    resolved = {each.name: each for each in settings.resolve_settings(peer.folder, os.environ)}
    # A setting whose name the user has chosen is no longer listed once it is removed.
    description = settings.get_definition(name).metadata["description"]
    row = _to_row(resolved.get(name, ResolvedSetting(name, "", "default", "", description)))
    lines = [f"{name} is now {_format_value(row['value'])}, in {path}"]
    if row["origin"] == "environment":
        lines += [
            Note(f"warning: the environment variable {row['environment']} overrides this setting")
        ]
    lines += map(Note, _apply_setting(lambda: peer.local, name, str(row["value"])))
    return Result(row, lines)


def _apply_setting(open_peer: Callable[[], LocalPeer], name: str, value: str) -> Iterator[str]:
    """Do the part of a setting's change that cannot wait for a tick, and yield any notes."""
    if name in ("work.light", "work.normal", "work.hard", "work.expose_login"):
        from peer.engines.selection.status import list_engine_programs

        known = list_engine_programs(open_peer())
        for engine in (entry.partition(":")[0] for entry in value.split()):
            if engine not in known:
                yield f"warning: unknown engine {engine}; run `peer agent engines` to list them"
    elif name.startswith(("notify.", "telegram.", "discord.")):
        from peer.channels.notifier_exchange import forget_removed_targets, share_targets

        peer = open_peer()
        # Ticks will now start work from the chat, and a scheduler lacks the user's PATH.
        if name in ("telegram.chat", "discord.user"):
            record_user_environment(peer)
        share_targets(peer)
        forget_removed_targets(peer)
        if name == "notify.urls" and value:
            yield f"send a test with `peer config test-notification --as {peer.name}`"
    for hooks in list_hooks(ServiceHooks):
        yield from hooks.apply_setting(open_peer, name, value)


@operation(
    "config schedule",
    callers=("agent",),
    examples=[
        "peer config schedule",
        "peer config schedule 5m",
        'peer config schedule "0 9-17 * * 1-5" --as core',
        "peer config schedule never",
    ],
)
def schedule(
    peer: PeerHandle,
    every: Annotated[str | None, Param(parse=parse_optional_schedule, is_user_only=True)] = None,
    *,
    scheduler: Annotated[SchedulerName | None, Param(is_user_only=True)] = None,
) -> Result[Row]:
    """Show or change when this peer syncs by itself.

    EVERY is an interval such as 5m, a cron expression, or `never`, which also stops the service.
    One job in the system's scheduler checks all peers of this home every five minutes: a systemd
    user timer or else cron on Linux, launchd on macOS, and Task Scheduler on Windows.

    Args:
        peer: The peer.
        every: The new schedule.
        scheduler: Move the job to this scheduler.
    """
    folder = peer.folder
    if find_host_folder(folder):
        raise UsageError(f"{peer.name} is an agent, which its machine wakes", "leave out --as")
    job = build_job(get_home_root(folder))
    found = None
    if every == NEVER:
        install.remove_schedule(folder)
    elif every or scheduler:
        found = install.install_schedule(folder, every, scheduler).scheduler
        record_user_environment(peer.local)
        update_service_demand(peer.local)
    elif marks.has_mark(folder, marks.SCHEDULED) and (installed := install.find_job(job.home)):
        found = installed.scheduler
    row: Row = {"peer": peer.name, "service": service.read_service_status(folder).state}
    if found is None:
        text = f"{output.bold(peer.name)} is not scheduled; to change that: peer config schedule 5m"
        return Result(row | {"every": None}, [text])
    notes = found.list_notes()
    if not found.is_current(job):
        notes.append("the job is inactive or out of date; run `peer doctor --fix`")
    every = settings.load_settings(folder, os.environ).schedule.cron
    row |= {"every": every, "scheduler": found.name, "label": job.label}
    row |= {"log": found.describe_log(job), "notes": notes}
    lines = [
        f"{output.bold(peer.name)} syncs {describe_schedule(every)}",
        f"  job      {job.label}, in {found.name}",
        f"  service  {row['service']}",
        output.Verbatim(f"  log      {output.sanitize_line(row['log'])}"),
    ]
    return Result(row, lines + [f"  ! {note}" for note in notes])


def _to_row(setting: ResolvedSetting) -> Row:
    if setting.name in settings.list_secret_settings() and setting.value:
        setting = setting._replace(value="(hidden)")
    return setting._asdict() | {"environment": settings.environment_name(setting.name)}


def _format_settings(folder: str, rows: list[Row]) -> Iterator[str]:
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
