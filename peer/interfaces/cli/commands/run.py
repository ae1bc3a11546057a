"""`peer run`: run the service, which ticks on schedule and when messages arrive."""

from __future__ import annotations

import os
import signal
from datetime import UTC, datetime
from typing import Any

import click

from peer.home.config.settings import environment_name, parse_setting
from peer.home.storage.paths import list_identities
from peer.home.text import format_timestamp
from peer.home.tick_report import TickReport
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.options import PeerCommand
from peer.interfaces.formatting import output
from peer.interfaces.formatting.ticks import format_tick_report, label_identities
from peer.platform.system import list_stop_signals
from peer.service.daemon.service import Service
from peer.service.daemon.supervisor import (
    DaemonSpec,
    EventFields,
)
from soma_protocol.errors import HomeError

_ACTIVITY_COUNTERS = ("received", "processed", "quarantined", "delivered", "published")

EVENT_MESSAGES = {
    "outage": "the shared folder cannot be used: {error}; waiting for it",
    "frozen": "the shared folder has not responded for {seconds} s ({operation}); retrying",
    "silent": "the sync process has not responded for {seconds} s; restarting it",
    "stalled": "{error}",
    "stuck": "process {pid} is blocked on the drive and cannot be killed; waiting for the drive",
    "ended": "the sync process exited ({code}); restarting it",
    "recovered": "working again",
    "notice": "{text}",
    "failure": "{error}",
    "action-required": "{text} (waiting until this is resolved)",
}


@click.command(
    cls=PeerCommand, examples=["peer run", "peer run --json", 'peer run --cron "0 * * * *"']
)
@click.option("--cron", metavar="TEXT", help="When to sync, as in the setting schedule.cron")
@click.option("--service", "is_background", is_flag=True, hidden=True)
def command(invocation: Invocation, *, cron: str | None, is_background: bool) -> None:
    """Keep running, and sync every peer of this home on schedule and as soon as messages arrive.

    It replaces the service while it runs. SIGTERM or Ctrl-C stops it after the current message, and
    a second signal at once.

    Note: It prints one line for each tick that did something; with --json, one for every tick. It
    waits while the shared folder is unreachable or a human has to act. SIGTERM also hands shared
    work to the other machines.
    """
    override_schedule(cron)
    service = Service(invocation.home) if is_background else _create_service(invocation)
    for number in list_stop_signals():
        is_restart = number == signal.SIGINT and is_background
        # nohup ignores SIGHUP, and that must be preserved.
        if is_restart or signal.getsignal(number) is not signal.SIG_IGN:
            signal.signal(number, lambda got, _: service.stop(hand_back=got == signal.SIGTERM))
    raise click.exceptions.Exit(service.run())


def override_schedule(cron: str | None) -> None:
    """Apply any value of `--cron` to the daemons, which inherit it as a variable."""
    if cron is not None:
        parse_setting("schedule.cron", cron, "--cron")
        os.environ[environment_name("schedule.cron")] = cron


def _create_service(invocation: Invocation) -> Service:
    """Return a service that prints its events. A damaged peer does not stop the others."""
    errors: list[HomeError] = []
    selected = invocation.identities(errors)
    if not selected:
        raise errors[0]
    for error in errors:
        output.print_warning(str(error))
    names = label_identities(list_identities(invocation.home, "peers", errors=[]))
    labels = {os.path.abspath(folder): label for folder, label in names.items()}
    printer = EventPrinter(labels, invocation)
    return Service(invocation.home, printer.print_event, selected if invocation.network else ())


class EventPrinter:
    """Prints the events that the supervisor reports."""

    def __init__(self, labels: dict[str, str], invocation: Invocation) -> None:
        self._labels = labels
        self._invocation = invocation
        self._problems: dict[str, list[str]] = {}

    def print_event(self, job: DaemonSpec, event: EventFields) -> None:
        """Print a tick report on stdout, or any other event on stderr."""
        self._labels.setdefault(job.folder, job.name)
        kind = event["event"]
        if kind == "tick":
            self._print_tick(job, event)
        else:
            output.print_note(
                f"peer: {self._labels[job.folder]}: {output.sanitize_line(_format_event(event))}"
            )

    def _print_tick(self, job: DaemonSpec, event: EventFields) -> None:
        """Print a tick's report. In text mode, skip a tick that changed nothing."""
        report: dict[str, Any] = event["report"]
        if self._invocation.json:
            timing = {
                "at": format_timestamp(event["at"]),
                "trigger": event["trigger"],
                "duration_ms": event["duration_ms"],
            }
            output.print_committed(
                self._invocation,
                report | timing | {"next_tick": format_timestamp(event["next_ms"])},
                list,
            )
            return
        previous_problems = self._problems.get(job.folder, [])
        self._problems[job.folder] = report["problems"]
        if (
            not any(report[name] for name in _ACTIVITY_COUNTERS)
            and report["problems"] == previous_problems
        ):
            return
        local_time = datetime.fromtimestamp(event["at"] / 1000, UTC).astimezone()
        text = "\n".join(format_tick_report(TickReport.from_json(report), self._labels[job.folder]))
        line = f"{output.dim(f'{local_time:%Y-%m-%d %H:%M:%S}')}  {text}"
        output.print_committed(self._invocation, report, lambda: [line])


def _format_event(event: EventFields) -> str:
    """Describe a supervisor event in one line."""
    if event["event"] not in ("ready", "watch"):
        return EVENT_MESSAGES[event["event"]].format(**event)
    watch = "watching for new messages"
    if event["watch"] != "native":
        reason = event["watch"].removeprefix("polling")
        watch = f"polling for messages every {event['poll_interval_ms'] // 1000} s{reason}"
    if event["event"] == "watch":
        return watch
    next_tick = datetime.fromtimestamp(event["next_ms"] / 1000, UTC).astimezone()
    return f"running; {watch}; next tick {next_tick:%Y-%m-%d %H:%M:%S}; press Ctrl-C to stop"
