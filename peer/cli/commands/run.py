"""`peer run`: a peer that stays, beats on its schedule, and wakes when mail arrives."""

from __future__ import annotations

import os
import signal
from contextlib import ExitStack
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any

import click

from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.formatting import output
from soma_protocol.errors import HomeError, SomaError

if TYPE_CHECKING:
    from peer.api.identity import Identities
    from peer.daemon.supervisor import DaemonSpec, EventFields, Supervisor

_ACTIVITY_COUNTERS = ("received", "processed", "quarantined", "delivered", "published")

LOCK_RETRY_MS = 100
EVENT_MESSAGES = {
    "away": "the shared folder cannot be used: {error}; waiting for it",
    "frozen": "the shared folder has not answered for {seconds} s ({doing}); trying again",
    "silent": "the resident has not answered for {seconds} s; starting another one",
    "stuck": "the drive blocks process {pid}, which cannot be ended; waiting for the drive",
    "ended": "the resident ended ({code}); starting it again",
    "back": "working again",
    "fault": "{error}",
    "human": "{text} (waiting for that)",
}


@click.command(
    epilog=output.format_examples(
        "peer run", "peer run --as core --json", 'peer run --all --cron "0 * * * *"'
    )
)
@click.option("--all", "everybody", is_flag=True, help="Every peer of this home at once")
@click.option("--cron", metavar="TEXT", help="When to sync, as in the setting schedule.cron")
@click.option("--poll", metavar="SECONDS", help="Between two looks for messages, as in run.poll_s")
@click.option(
    "--watch", type=click.Choice(["auto", "native", "polling"]), help="As in the setting run.watch"
)
@click.option("--web", is_flag=True, help="Keep the pages of `peer web` there, too")
@common_options
def command(
    invocation: Invocation,
    *,
    everybody: bool,
    cron: str | None,
    poll: str | None,
    watch: str | None,
    web: bool,
) -> None:
    """Keep running: sync on schedule, and as soon as messages arrive.

    It prints a line for each tick that did something; with --json, a document a line for each tick.
    It waits while the shared folder is unreachable or a person has to act. SIGTERM or Ctrl-C end it
    after the current message, a second one at once.
    """
    from peer.core import lock
    from peer.core.clock import SystemClock, sleep_ms
    from peer.daemon.supervisor import DaemonSpec, Supervisor
    from peer.daemon.upgrade import restart_after_upgrade

    environment = {**os.environ, **_options_to_environment(cron, poll, watch)}
    faults: list[HomeError] = []
    found = invocation.identities(faults) if everybody else [invocation.identity()]
    if faults and not found:
        raise faults[0]
    for fault in faults:  # the others can live all the same
        output.print_note(f"peer: {output.sanitize_line(str(fault))}")
    jobs = [DaemonSpec(i.name, os.path.abspath(folder), i.share) for folder, i in found]
    with ExitStack() as locks:
        for job in jobs:
            # Another command may only be looking whether somebody lives here.
            if lock.is_held(job.folder, lock.DAEMON_LOCK):
                sleep_ms(LOCK_RETRY_MS)
            if not locks.enter_context(lock.try_acquire(job.folder, lock.DAEMON_LOCK)):
                raise SomaError(
                    f"{job.name} is kept by another `peer run` already; end that one first"
                )
        supervisor = Supervisor(
            jobs,
            _EventPrinter(_label_by_absolute_path(found), invocation).print_event,
            SystemClock(),
            environment=environment,
        )
        _install_signal_handlers(supervisor)
        if web:
            from peer.web.background import run_dashboard_in_background

            _, person = invocation.find_approval_identity()
            locks.enter_context(
                run_dashboard_in_background(
                    ["--home", invocation.home, "--network", person.share, "--as", person.address]
                )
            )
        code = supervisor.run()
    if supervisor.outdated:
        output.print_note(
            "peer: the installation has changed; starting again as soon as it is complete"
        )
        restart_after_upgrade(should_stop=lambda: not supervisor.outdated)
    raise click.exceptions.Exit(code)


def _label_by_absolute_path(identities: Identities) -> dict[str, str]:
    from peer.cli.commands.tick import label_identities

    return {
        os.path.abspath(folder): called for folder, called in label_identities(identities).items()
    }


def _options_to_environment(
    cron: str | None, poll: str | None, watch: str | None
) -> dict[str, str]:
    """What was typed weighs most: it goes into the environment of the residents."""
    from peer.core.settings import environment_name, parse_setting

    options = {
        "schedule.cron": (cron, "--cron"),
        "run.poll_s": (poll, "--poll"),
        "run.watch": (watch, "--watch"),
    }
    typed = {}
    for name, (text, option) in options.items():
        if text is not None:
            parse_setting(name, text, option)
            typed[environment_name(name)] = text
    return typed


def _install_signal_handlers(supervisor: Supervisor) -> None:
    for name in ("SIGTERM", "SIGINT", "SIGHUP", "SIGBREAK"):
        number = getattr(signal, name, None)
        if number is not None and signal.getsignal(number) is not signal.SIG_IGN:  # as nohup does
            signal.signal(number, lambda *_: supervisor.stop())


class _EventPrinter:
    """Says what a supervisor tells."""

    def __init__(self, labels: dict[str, str], invocation: Invocation) -> None:
        self._labels = labels
        self._invocation = invocation
        self._problems: dict[str, list[str]] = {}

    def print_event(self, job: DaemonSpec, event: EventFields) -> None:
        """Results to stdout, everything else to stderr."""
        what = event["what"]
        if what == "tick":
            self._print_tick(job, event)
        else:
            output.print_note(
                f"peer: {self._labels[job.folder]}: {output.sanitize_line(_format_event(event))}"
            )

    def _print_tick(self, job: DaemonSpec, event: EventFields) -> None:
        from peer.cli.commands.tick import format_tick_report
        from peer.core.tick_report import TickReport

        said: dict[str, Any] = event["report"]
        if self._invocation.json:
            more = {
                "at": _format_utc(event["at"]),
                "why": event["why"],
                "took_ms": event["took_ms"],
            }
            output.print_committed(
                self._invocation, said | more | {"next": _format_utc(event["next_ms"])}, list
            )
            return
        known = self._problems.get(job.folder, [])
        self._problems[job.folder] = said["problems"]
        if not any(said[name] for name in _ACTIVITY_COUNTERS) and said["problems"] == known:
            return
        when = datetime.fromtimestamp(event["at"] / 1000, UTC).astimezone()
        text = "\n".join(format_tick_report(TickReport.from_json(said), self._labels[job.folder]))
        line = f"{output.dim(f'{when:%Y-%m-%d %H:%M:%S}')}  {text}"
        output.print_committed(self._invocation, said, lambda: [line])


def _format_event(event: EventFields) -> str:
    """What happened, in words for a person."""
    if event["what"] not in ("ready", "watch"):
        return EVENT_MESSAGES[event["what"]].format(**event)
    watch = "messages arrive at once"
    if event["watch"] != "native":
        because = event["watch"].removeprefix("polling")
        watch = f"looking for messages every {event['look_ms'] // 1000} s{because}"
    if event["what"] == "watch":
        return watch
    when = datetime.fromtimestamp(event["next_ms"] / 1000, UTC).astimezone()
    return f"running; {watch}; next tick {when:%Y-%m-%d %H:%M:%S}; Ctrl-C ends it"


def _format_utc(timestamp_ms: int) -> str:
    from peer.core.text import format_timestamp

    return format_timestamp(timestamp_ms)
