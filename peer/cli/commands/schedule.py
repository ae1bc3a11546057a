"""`peer schedule install / show / remove / print`: the heartbeat in this machine's scheduler.

Commands that make or end a peer (`init`, `join`, `connect`, `link`, `leave`) see to its ticks here.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, nullcontext
from typing import TYPE_CHECKING, Any

import click

from peer.cli import output
from peer.cli.options import common
from peer.cli.typed import duration
from peer.cli.where import Where
from peer.core import settings, settings_editor
from protocol.errors import HomeError, SomaError, UsageError

if TYPE_CHECKING:
    from peer.scheduling.machine import Machine
    from peer.scheduling.plan import Plan, Scheduler, Step
    from peer.storage.paths import Identity

SCHEDULERS = click.Choice(["systemd", "cron", "launchd", "windows"])
EVERYBODY = click.option("--all", "everybody", is_flag=True, help="Every peer of this home")
CRON = click.option("--cron", metavar="EXPR", help='When to sync, such as "0 */6 * * *"')
RESIDENT = click.option("--resident", is_flag=True, help="Keep `peer run` running instead")
WITH = click.option(
    "--with", "scheduler", type=SCHEDULERS, help="Which scheduler  [default: the first that works]"
)
DRY = click.option("--dry-run", "dry", is_flag=True, help="Only show what would be done")
USUAL = "5m"  # between two ticks of those who work together: nobody waits for hours
NEVER = "never"
_MINUTE_MS = 60_000


def _cron(ctx: click.Context, param: click.Parameter, every: str | None) -> str | None:
    return every if every in (None, NEVER) else cron_of(every)


EVERY = click.option(  # gives a cron expression, "never" or None
    "--every", metavar="TIME", callback=_cron,
    help=f"How often it syncs by itself, or {NEVER}  [default: {USUAL}]",
)  # fmt: skip


@click.group(epilog=output.examples("peer schedule install", "peer schedule show"))
@common
def command(where: Where) -> None:
    """Let the scheduler of this machine run `peer tick` regularly."""


@command.command(
    epilog=output.examples(
        "peer schedule install",
        'peer schedule install --cron "0 */2 * * *" --as core',
        "peer schedule install --with cron --dry-run",
        "peer schedule install --resident --all",
    )
)
@CRON
@WITH
@RESIDENT
@EVERYBODY
@DRY
@common
def install(
    where: Where, cron: str | None, scheduler: str | None, resident: bool, everybody: bool,
    dry: bool,
) -> None:  # fmt: skip
    """Run `peer tick` regularly from now on.

    Installing again does no harm. It uses systemd's user timers where they work, else cron; launchd
    on macOS, Task Scheduler on Windows. --cron, and PEER_SCHEDULE_… in the environment, are saved
    in settings.toml.
    """

    def one(folder: str, identity: Identity) -> dict[str, Any]:
        return installed(where, folder, identity, cron, scheduler, resident=resident, dry=dry)

    _each(where, everybody, one, _install_lines, output.done)


@command.command(epilog=output.examples("peer schedule show", "peer schedule show --all --json"))
@EVERYBODY
@common
def show(where: Where, everybody: bool) -> None:
    """Show what is installed, when it runs next, and where its log is."""

    def one(folder: str, identity: Identity) -> dict[str, Any]:
        from peer.scheduling import choice

        plan, candidates, _ = _plan(where, folder, identity, None, resident=False)
        found = choice.present(candidates, plan.label)
        value = {"peer": plan.name, "label": plan.label, "installed": bool(found)}
        if not found:
            return value
        chosen, state = found[0]
        stays, _, _ = _plan(where, folder, identity, None, resident=True)
        fitting = [made for made in (plan, stays) if choice.is_installed(made, chosen)]
        return value | _about(fitting[0] if fitting else plan, chosen) | {
            "files": list(state.files), "running": state.running, "next_run": state.next_run,
            "current": bool(fitting),
        }  # fmt: skip

    _each(where, everybody, one, _show_lines)


@command.command(epilog=output.examples("peer schedule remove", "peer schedule remove --dry-run"))
@EVERYBODY
@DRY
@common
def remove(where: Where, everybody: bool, dry: bool) -> None:
    """Remove what `install` made; the peer itself stays as it is."""

    def one(folder: str, identity: Identity) -> dict[str, Any]:
        return removed(where, folder, identity, dry=dry)

    _each(where, everybody, one, _remove_lines, output.done)


@command.command(
    "print", epilog=output.examples("peer schedule print", "peer schedule print --with launchd")
)
@CRON
@WITH
@RESIDENT
@EVERYBODY
@common
def print_(
    where: Where, cron: str | None, scheduler: str | None, resident: bool, everybody: bool
) -> None:
    """Print what `install` would do; nothing is changed."""

    def one(folder: str, identity: Identity) -> dict[str, Any]:
        plan, candidates, machine = _plan(where, folder, identity, cron, resident)
        chosen, _ = _chosen(scheduler, candidates, machine, folder, dry=True)
        return _about(plan, chosen) | {"units": chosen.units(plan)}

    _each(where, everybody, one, _unit_lines)


def installed(
    where: Where, folder: str, identity: Identity, cron: str | None, scheduler: str | None = None,
    *, resident: bool = False, dry: bool = False, brief: bool = False,
) -> dict[str, Any]:  # fmt: skip
    """Let a scheduler of this machine run an identity from now on; what was done, for `--json`.

    `brief`: nobody asked which scheduler that is, so why it is no other one is not said.
    """
    from peer.scheduling import choice

    said = choice.with_cron(settings.load(folder, os.environ).schedule, cron)
    said.timetable(identity.address)  # refused before anything is changed
    with _alone(folder, dry):
        plan, candidates, machine = _plan(where, folder, identity, cron, resident)
        chosen, troubles = _chosen(scheduler, candidates, machine, folder, dry)
        steps = choice.installing(plan, chosen, candidates)
        if not dry:
            machine.do(steps)
            _keep(folder, cron)
    for trouble in (
        () if brief else troubles
    ):  # only now: what is wrong with the rest of it says more
        why, _, mend = output.line(trouble).rpartition("; ")
        output.aside(f"peer: {chosen.name} is taken, because {why}; to use that one, {mend}")
    done = {"changed": bool(steps), "dry_run": dry, "steps": _said(steps)}
    return _about(plan, chosen) | done


def cron_of(every: str) -> str:
    """The cron expression of a time between two ticks; UsageError where there is none."""
    minutes = duration(every, "the time between two ticks") // _MINUTE_MS
    if minutes < 60 and 60 % minutes == 0:
        return f"*/{minutes} * * * *"
    if minutes % 60 == 0 and minutes <= 24 * 60 and 24 % (minutes // 60) == 0:
        return f"0 */{minutes // 60} * * *" if minutes < 24 * 60 else "0 0 * * *"
    raise UsageError(f"--every {every} divides no hour or day evenly; take 5m, 10m, 1h or 6h")


def scheduled(where: Where, identity: Identity, every: str | None) -> str | None:
    """Let a new peer sync by itself, from now on; the cron expression, or None where it does not.

    `every`: see `EVERY`. What keeps it from ticking is told on stderr: it is a peer all the same.
    """
    mine, cron, told = _as(where, identity), None, list[str]()
    try:
        if every == NEVER:
            removed(mine, *mine.identity())
        else:
            cron, told = kept_in_step(mine, every)
    except SomaError as error:
        told = [f"{identity.name} does not sync by itself: {error}"]
    said = click.get_current_context().meta.setdefault(__name__, set())  # a link makes two peers
    for text in told:
        if text not in said:
            output.aside(f"peer: {output.line(text)}")
    said.update(told)
    return cron


def begun(where: Where, identity: Identity, every: str | None) -> str | None:
    """The same for a member, with its first tick, which says when the next one is due."""
    cron = scheduled(where, identity, every)
    try:
        with _as(where, identity).peer() as peer:
            told = peer.tick().human
    except SomaError as error:
        told = str(error)
    if told:
        output.aside(f"peer: {output.line(told)}")
    return cron


def _as(where: Where, identity: Identity) -> Where:
    return Where(home=where.home, network=identity.share, name=identity.name, json=where.json)


def kept_in_step(where: Where, cron: str | None) -> tuple[str, list[str]]:
    """The usual rhythm, unless its settings say another one; and what a person should know."""
    folder, identity = where.identity()
    known = {one.name: one for one in settings.explain(folder, os.environ)}["schedule.cron"]
    if cron is None and known.origin == "default":
        cron = cron_of(USUAL)
    done = installed(where, folder, identity, cron, brief=True)
    return done["cron"], done["notes"]


def in_words(cron: str) -> str:
    """When a cron expression ticks, for people who never saw one where it is the usual one."""
    for unit, before, after in (("minute", "*/", " * * * *"), ("hour", "0 */", " * * *")):
        count = cron.removeprefix(before).removesuffix(after)
        if count.isdecimal() and "/" in cron:
            return f"every {unit}" if count == "1" else f"every {count} {unit}s"
    return f"at {cron}"


def removed(where: Where, folder: str, identity: Identity, *, dry: bool = False) -> dict[str, Any]:
    """Undo `installed`, with whatever scheduler it was."""
    from peer.scheduling import choice

    with _alone(folder, dry):
        plan, candidates, machine = _plan(where, folder, identity, None, resident=False)
        steps = choice.removing(plan.label, candidates)
        if not dry:
            machine.do(steps)
    return {
        "peer": identity.name, "label": plan.label, "changed": bool(steps), "dry_run": dry,
        "steps": _said(steps),
    }  # fmt: skip


def _alone(folder: str, dry: bool) -> AbstractContextManager[None]:
    """One command of a home at a time: all of its peers stand in one crontab."""
    from peer.core.lock import awaited

    home = os.path.dirname(folder)
    return nullcontext() if dry else awaited(home, "schedule.lock", lambda: None)


def keeper(where: Where) -> str | None:
    """What lets the identity beat here by itself, as far as can be seen; None: nothing does."""
    from peer.core import lock

    folder, identity = where.identity()
    return "run" if lock.is_held(folder, lock.RUN) else installed_with(folder, identity)


def installed_with(folder: str, identity: Identity) -> str | None:
    """The scheduler that has a unit of an identity; None where none has."""
    from peer.scheduling import choice
    from peer.scheduling.machine import Machine
    from peer.scheduling.plan import label

    candidates = choice.usual(Machine(os.environ), folder)
    found = choice.present(candidates, label(identity.address, identity.network))
    return found[0][0].name if found else None


def reminder(where: Where, folder: str, identity: Identity) -> Iterator[str]:
    """What to do about a schedule of somebody who beats no more here; nothing if there is none."""
    from peer.scheduling import choice

    plan, candidates, _ = _plan(where, folder, identity, None, resident=False)
    for chosen, _ in choice.present(candidates, plan.label):
        command = f"peer schedule remove --as {identity.name}"
        yield f"{chosen.name} still runs it here; to end that: {command}"


def _each(
    where: Where,
    everybody: bool,
    one: Callable[[str, Identity], dict[str, Any]],
    lines: Callable[[dict[str, Any]], Iterator[str]],
    say: Callable[..., None] = output.answer,
) -> None:
    """The same for the one identity that fits, or for all; a damaged one stops no other."""
    if not everybody:
        value = one(*where.identity())
        say(where, value, lambda: lines(value))
        return
    faults: list[HomeError] = []
    values = [one(folder, identity) for folder, identity in where.identities(faults)]
    say(where, values, lambda: (line for value in values for line in lines(value)))
    if faults:
        raise faults[0]


def _keep(folder: str, cron: str | None) -> None:
    """What was installed by an option or the environment is what settings.toml says from now on."""
    kept = {
        one.name: one.value
        for one in settings.explain(folder, os.environ)
        if one.origin == "environment" and one.name.startswith("schedule.")
    }
    if cron is not None:
        kept["schedule.cron"] = settings.parse("schedule.cron", cron)
    if kept:
        settings_editor.change(folder, kept)


def _plan(
    where: Where, folder: str, identity: Identity, cron: str | None, resident: bool
) -> tuple[Plan, list[Scheduler], Machine]:
    from peer.scheduling import choice
    from peer.scheduling.machine import Machine

    machine = Machine(os.environ)
    schedule = choice.with_cron(settings.load(folder, os.environ).schedule, cron)
    plan = choice.plan_of(folder, identity, schedule, home=where.home, resident=resident)
    return plan, choice.usual(machine, folder), machine


def _chosen(
    name: str | None, candidates: list[Scheduler], machine: Machine, folder: str, dry: bool
) -> tuple[Scheduler, list[str]]:
    """The scheduler that was named, or the best; it must work unless this is only for show."""
    from peer.scheduling import choice
    from peer.scheduling.plan import SchedulerError

    asked = candidates
    if name is not None:
        asked = [choice.scheduler(name, machine, folder)]
        if all(one.name != name for one in candidates):
            candidates += asked
    try:
        return choice.choose(asked)
    except SchedulerError as error:
        if dry:
            return asked[0], []
        others = [one.name for one in candidates if one.name != name and one.trouble() is None]
        if name is None or not others:
            raise
        raise SchedulerError(f"{error}, or take another one: --with {others[0]}") from error


def _about(plan: Plan, chosen: Scheduler) -> dict[str, Any]:
    advice = chosen.advice(plan)
    return {
        "peer": plan.name, "label": plan.label, "scheduler": chosen.name,
        "cron": None if plan.resident else plan.cron, "resident": plan.resident,
        "command": list(plan.command), "log": advice.log, "test": advice.test,
        "notes": list(advice.notes),
    }  # fmt: skip


def _said(steps: list[Step]) -> list[dict[str, str]]:
    from peer.scheduling.plan import Remove, Run

    found = []
    for step in steps:
        if isinstance(step, Run):
            row = {"run": " ".join(step.argv)} | ({"text": step.stdin} if step.stdin else {})
        elif isinstance(step, Remove):
            row = {"remove": step.path}
        else:
            row = {"write": step.path, "text": step.text}
        found.append(row)
    return found


def _install_lines(value: dict[str, Any]) -> Iterator[str]:
    name = output.bold(value["peer"])
    when = "keeps running" if value["resident"] else f"runs at {value['cron']}"
    if not value["changed"]:
        yield f"{name}  is already installed with {value['scheduler']}, and {when}"
    elif value["dry_run"]:
        yield f"{name}  would be installed with {value['scheduler']}:"
        yield from _step_lines(value["steps"])
        return
    else:
        yield f"{name}  is installed with {value['scheduler']}, and {when}"
    yield from _advice_lines(value)


def _show_lines(value: dict[str, Any]) -> Iterator[str]:
    name = output.bold(value["peer"])
    if not value["installed"]:
        yield f"{name}  is not installed; `peer schedule install` does it"
        return
    state = "" if value["running"] else output.bad("  but does not run")
    yield f"{name}  is installed with {value['scheduler']} as {value['label']}{state}"
    if not value["current"]:
        yield "  ! the settings have changed since; `peer schedule install` applies them"
    what = "times  " if value["current"] else "wanted "
    yield f"  {what}  {output.line(value['cron'] or 'keeps running')}"
    if value["next_run"]:
        yield f"  next     {output.line(value['next_run'])}"
    for file in value["files"]:
        yield f"  unit     {output.line(file)}"
    yield from _advice_lines(value)


def _advice_lines(value: dict[str, Any]) -> Iterator[str]:
    yield f"  log      {output.line(value['log'])}"
    yield output.Verbatim(f"  try now  {output.line(value['test'])}")
    for note in value["notes"]:
        yield f"  ! {output.line(note)}"


def _remove_lines(value: dict[str, Any]) -> Iterator[str]:
    name = output.bold(value["peer"])
    if not value["changed"]:
        yield f"{name}  is not installed; nothing to do"
    elif value["dry_run"]:
        yield f"{name}  would be removed:"
        yield from _step_lines(value["steps"])
    else:
        yield f"{name}  no longer runs by itself"


def _step_lines(steps: list[dict[str, str]]) -> Iterator[str]:
    for step in steps:
        what = next(iter(step))
        yield output.Verbatim(f"  {what} {output.line(step[what])}")
        for text in step.get("text", "").splitlines():
            yield f"    | {output.harmless(text)}"


def _unit_lines(value: dict[str, Any]) -> Iterator[str]:
    for path, text in value["units"].items():
        yield output.Verbatim(f"# {output.line(path)}")
        yield output.Verbatim(output.harmless(text))
