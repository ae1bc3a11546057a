"""`peer config schedule`: manage the system scheduler's job that runs a peer's ticks."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from functools import partial
from typing import Any

import click

from peer.interfaces.cli.commands.config import group
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.formatting import output
from peer.kernel.base.agent_config import find_host_folder
from peer.kernel.base.local_peer import open_peer
from peer.kernel.storage.paths import Identity
from peer.service.environment import record_user_environment
from peer.service.scheduling.install import (
    inspect_schedule,
    install_schedule,
    remove_schedule,
)
from peer.service.scheduling.plan import SchedulerError
from soma_protocol.errors import HomeError, SomaError, UsageError

SCHEDULERS = click.Choice(["systemd", "cron", "launchd", "windows"])
ALL_OPTION = click.option("--all", "all_peers", is_flag=True, help="Every peer of this home")
CRON_OPTION = click.option("--cron", metavar="EXPR", help='When to sync, such as "0 */6 * * *"')
DAEMON_OPTION = click.option(
    "--daemon/--no-daemon", default=None, help="Also run the service  [default: unchanged]"
)
SCHEDULER_OPTION = click.option(
    "--scheduler",
    type=SCHEDULERS,
    help="Scheduler to use  [default: the first that works]",
)


@group.group("schedule", examples=["peer config schedule install", "peer config schedule show"])
def command(invocation: Invocation) -> None:
    """Run `peer tick` regularly with the system's scheduler."""


@command.command(
    "install",
    examples=[
        "peer config schedule install",
        'peer config schedule install --cron "0 */2 * * *" --as core',
        "peer config schedule install --scheduler cron",
        "peer config schedule install --daemon --all",
    ],
)
@CRON_OPTION
@SCHEDULER_OPTION
@DAEMON_OPTION
@ALL_OPTION
def install_job(
    invocation: Invocation,
    cron: str | None,
    scheduler: str | None,
    daemon: bool | None,
    all_peers: bool,
) -> None:
    """Install a job that runs `peer tick` regularly.

    Installing again is safe. Linux uses systemd user timers if they work, and otherwise cron. macOS
    uses launchd and Windows uses Task Scheduler. --cron and any PEER_SCHEDULE_… variables are saved
    in settings.toml.
    """
    action = partial(
        install_schedule,
        invocation.home,
        cron=cron,
        scheduler=scheduler,
        daemon=daemon,
        on_fallback=_warn_about_fallback,
    )
    access_problems = list[str]()

    def install_for_peer(folder: str, identity: Identity) -> dict[str, Any]:
        value = action(folder, identity)
        _record_environment(folder, identity)
        if problem := value.get("access_problem"):
            access_problems.append(f"{identity.name} is scheduled, but {problem}")
        return value

    _run_for_peers(invocation, all_peers, install_for_peer, _format_install, output.print_committed)
    if access_problems:
        raise SchedulerError(access_problems[0])


@command.command(
    "show", examples=["peer config schedule show", "peer config schedule show --all --json"]
)
@ALL_OPTION
def show_job(invocation: Invocation, all_peers: bool) -> None:
    """Show the installed job, its next run and the location of its log."""
    action = partial(inspect_schedule, invocation.home)
    _run_for_peers(invocation, all_peers, action, _format_schedule)


@command.command("remove", examples=["peer config schedule remove"])
@ALL_OPTION
def remove_job(invocation: Invocation, all_peers: bool) -> None:
    """Remove the job and the service; the peer itself is not changed."""
    action = partial(remove_schedule, invocation.home)
    _run_for_peers(invocation, all_peers, action, _format_removal, output.print_committed)


def _record_environment(folder: str, identity: Identity) -> None:
    """Record the shell's variables, which the job lacks. Its ticks report a damaged home."""
    with suppress(SomaError):
        peer = open_peer(folder, identity, defer_key=True)
        with closing(peer.home):
            record_user_environment(peer)


def _warn_about_fallback(scheduler: str, problem: str) -> None:
    """Explain why a preferred scheduler was skipped."""
    output.print_note(f"peer: falling back to {scheduler}: {output.sanitize_line(problem)}")


def _run_for_peers(
    invocation: Invocation,
    all_peers: bool,
    action: Callable[[str, Identity], dict[str, Any]],
    format_result: Callable[[dict[str, Any]], Iterator[str]],
    print_result: Callable[..., None] = output.print_result,
) -> None:
    """Run an action for the selected peer or for all; a damaged peer does not stop the rest."""
    if not all_peers:
        folder, identity = invocation.identity()
        if find_host_folder(folder):
            raise UsageError(
                f"{identity.name} is an agent, which this machine's job wakes", "leave out --as"
            )
        value = action(folder, identity)
        print_result(invocation, value, lambda: format_result(value))
        return
    errors: list[HomeError] = []
    values = [
        action(*entry) for entry in invocation.identities(errors) if not find_host_folder(entry[0])
    ]
    print_result(
        invocation, values, lambda: (line for value in values for line in format_result(value))
    )
    if errors:
        raise errors[0]


def _format_install(value: dict[str, Any]) -> Iterator[str]:
    name = output.bold(value["peer"])
    schedule = f"{'checks its service' if value['daemon'] else 'runs'} at {value['cron']}"
    if not value["changed"]:
        yield f"{name}  is already installed with {value['scheduler']}, and {schedule}"
    else:
        yield f"{name}  is installed with {value['scheduler']}, and {schedule}"
    yield from _format_advice(value)


def _format_schedule(value: dict[str, Any]) -> Iterator[str]:
    name = output.bold(value["peer"])
    if not value["installed"]:
        yield f"{name}  is not installed; run `peer config schedule install`"
        return
    state = "" if value["running"] else output.style_error("  but is not active")
    yield f"{name}  is installed with {value['scheduler']} as {value['label']}{state}"
    if not value["current"]:
        yield (
            "  ! the settings or the installation have changed; run `peer config schedule install`"
        )
    label = "times  " if value["current"] else "wanted "
    yield f"  {label}  {output.sanitize_line(value['cron'])}"
    if value["next_run"]:
        yield f"  next     {output.sanitize_line(value['next_run'])}"
    for file in value["files"]:
        yield f"  unit     {output.sanitize_line(file)}"
    yield from _format_advice(value)


def _format_advice(value: dict[str, Any]) -> Iterator[str]:
    yield f"  log      {output.sanitize_line(value['log'])}"
    yield output.Verbatim(f"  try now  {output.sanitize_line(value['test'])}")
    for note in value["notes"]:
        yield f"  ! {output.sanitize_line(note)}"


def _format_removal(value: dict[str, Any]) -> Iterator[str]:
    name = output.bold(value["peer"])
    if not value["changed"]:
        yield f"{name}  is not scheduled; nothing to do"
    else:
        yield f"{name}  is no longer scheduled"
