"""`peer run`: a peer that stays, beats on its schedule, and wakes when mail arrives."""

from __future__ import annotations

import os
import signal
from contextlib import ExitStack
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any

import click

from peer.cli import output
from peer.cli.options import common
from peer.cli.where import Where
from protocol.errors import HomeError, SomaError

if TYPE_CHECKING:
    from peer.api.identity import Identities
    from peer.daemon.supervisor import Facts, Job, Supervisor

_DID = ("received", "processed", "quarantined", "delivered", "published")

LOOK_MS = 100
WORDS = {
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
    epilog=output.examples(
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
@common
def command(
    where: Where, *, everybody: bool, cron: str | None, poll: str | None, watch: str | None,
    web: bool,
) -> None:  # fmt: skip
    """Keep running: sync on schedule, and as soon as messages arrive.

    It prints a line for each tick that did something; with --json, a document a line for each tick.
    It waits while the shared folder is unreachable or a person has to act. SIGTERM or Ctrl-C end it
    after the current message, a second one at once.
    """
    from peer.core import lock
    from peer.core.clock import SystemClock, pause
    from peer.daemon.supervisor import Job, Supervisor
    from peer.daemon.upgrade import start_again

    environment = {**os.environ, **_typed(cron, poll, watch)}
    faults: list[HomeError] = []
    found = where.identities(faults) if everybody else [where.identity()]
    if faults and not found:
        raise faults[0]
    for fault in faults:  # the others can live all the same
        output.aside(f"peer: {output.line(str(fault))}")
    jobs = [Job(i.name, os.path.abspath(folder), i.share) for folder, i in found]
    with ExitStack() as locks:
        for job in jobs:
            # Another command may only be looking whether somebody lives here.
            if lock.is_held(job.folder, lock.RUN):
                pause(LOOK_MS)
            if not locks.enter_context(lock.held(job.folder, lock.RUN)):
                raise SomaError(
                    f"{job.name} is kept by another `peer run` already; end that one first"
                )
        supervisor = Supervisor(
            jobs,
            _Listener(_labels(found), where).hear,
            SystemClock(),
            environment=environment,
        )
        _obey_signals(supervisor)
        if web:
            from peer.web.keeping import kept

            _, person = where.asker()
            locks.enter_context(
                kept(["--home", where.home, "--network", person.share, "--as", person.address])
            )
        code = supervisor.run()
    if supervisor.outdated:
        output.aside("peer: the installation has changed; starting again as soon as it is complete")
        start_again(stopped=lambda: not supervisor.outdated)
    raise click.exceptions.Exit(code)


def _labels(found: Identities) -> dict[str, str]:
    from peer.cli.commands.tick import labels

    return {os.path.abspath(folder): called for folder, called in labels(found).items()}


def _typed(cron: str | None, poll: str | None, watch: str | None) -> dict[str, str]:
    """What was typed weighs most: it goes into the environment of the residents."""
    from peer.core.settings import environment_name, parse

    options = {"schedule.cron": (cron, "--cron"), "run.poll_s": (poll, "--poll"),
               "run.watch": (watch, "--watch")}  # fmt: skip
    typed = {}
    for name, (text, option) in options.items():
        if text is not None:
            parse(name, text, option)
            typed[environment_name(name)] = text
    return typed


def _obey_signals(supervisor: Supervisor) -> None:
    for name in ("SIGTERM", "SIGINT", "SIGHUP", "SIGBREAK"):
        number = getattr(signal, name, None)
        if number is not None and signal.getsignal(number) is not signal.SIG_IGN:  # as nohup does
            signal.signal(number, lambda *_: supervisor.stop())


class _Listener:
    """Says what a supervisor tells."""

    def __init__(self, called: dict[str, str], where: Where) -> None:
        self._called = called
        self._where = where
        self._problems: dict[str, list[str]] = {}

    def hear(self, job: Job, facts: Facts) -> None:
        """Results to stdout, everything else to stderr."""
        what = facts["what"]
        if what == "tick":
            self._tick(job, facts)
        else:
            output.aside(f"peer: {self._called[job.folder]}: {output.line(_words(facts))}")

    def _tick(self, job: Job, facts: Facts) -> None:
        from peer.cli.commands.tick import lines
        from peer.core.report import Report

        said: dict[str, Any] = facts["report"]
        if self._where.json:
            more = {"at": _utc(facts["at"]), "why": facts["why"], "took_ms": facts["took_ms"]}
            output.done(self._where, said | more | {"next": _utc(facts["next_ms"])}, list)
            return
        known = self._problems.get(job.folder, [])
        self._problems[job.folder] = said["problems"]
        if not any(said[name] for name in _DID) and said["problems"] == known:
            return
        when = datetime.fromtimestamp(facts["at"] / 1000, UTC).astimezone()
        text = "\n".join(lines(Report.of_json(said), self._called[job.folder]))
        line = f"{output.dim(f'{when:%Y-%m-%d %H:%M:%S}')}  {text}"
        output.done(self._where, said, lambda: [line])


def _words(facts: Facts) -> str:
    """What happened, in words for a person."""
    if facts["what"] not in ("ready", "watch"):
        return WORDS[facts["what"]].format(**facts)
    watch = "messages arrive at once"
    if facts["watch"] != "native":
        because = facts["watch"].removeprefix("polling")
        watch = f"looking for messages every {facts['look_ms'] // 1000} s{because}"
    if facts["what"] == "watch":
        return watch
    when = datetime.fromtimestamp(facts["next_ms"] / 1000, UTC).astimezone()
    return f"running; {watch}; next tick {when:%Y-%m-%d %H:%M:%S}; Ctrl-C ends it"


def _utc(ms: int) -> str:
    from peer.core.rows import moment

    return moment(ms)
