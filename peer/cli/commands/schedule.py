"""`peer schedule install / show / remove / print`: the heartbeat in this machine's scheduler.

Commands that make or end a peer (`init`, `join`, `connect`, `link`, `leave`) see to its ticks here.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, nullcontext
from typing import TYPE_CHECKING, Any

import click

from peer.cli.arguments import parse_duration_ms
from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.core import settings, settings_editor
from peer.formatting import output
from soma_protocol.errors import HomeError, SomaError, UsageError

if TYPE_CHECKING:
    from peer.scheduling.host import Host
    from peer.scheduling.plan import InstallStep, SchedulePlan, Scheduler
    from peer.storage.paths import Identity

SCHEDULERS = click.Choice(["systemd", "cron", "launchd", "windows"])
ALL_OPTION = click.option("--all", "everybody", is_flag=True, help="Every peer of this home")
CRON_OPTION = click.option("--cron", metavar="EXPR", help='When to sync, such as "0 */6 * * *"')
DAEMON_OPTION = click.option("--resident", is_flag=True, help="Keep `peer run` running instead")
SCHEDULER_OPTION = click.option(
    "--with", "scheduler", type=SCHEDULERS, help="Which scheduler  [default: the first that works]"
)
DRY_RUN_OPTION = click.option("--dry-run", "dry", is_flag=True, help="Only show what would be done")
DEFAULT_INTERVAL = "5m"  # between two ticks of those who work together: nobody waits for hours
NEVER = "never"
_MINUTE_MS = 60_000


def _parse_every_option(
    ctx: click.Context, param: click.Parameter, every: str | None
) -> str | None:
    return every if every in (None, NEVER) else interval_to_cron(every)


EVERY_OPTION = click.option(  # gives a cron expression, "never" or None
    "--every",
    metavar="TIME",
    callback=_parse_every_option,
    help=f"How often it syncs by itself, or {NEVER}  [default: {DEFAULT_INTERVAL}]",
)


@click.group(epilog=output.format_examples("peer schedule install", "peer schedule show"))
@common_options
def command(invocation: Invocation) -> None:
    """Let the scheduler of this machine run `peer tick` regularly."""


@command.command(
    epilog=output.format_examples(
        "peer schedule install",
        'peer schedule install --cron "0 */2 * * *" --as core',
        "peer schedule install --with cron --dry-run",
        "peer schedule install --resident --all",
    )
)
@CRON_OPTION
@SCHEDULER_OPTION
@DAEMON_OPTION
@ALL_OPTION
@DRY_RUN_OPTION
@common_options
def install(
    invocation: Invocation,
    cron: str | None,
    scheduler: str | None,
    resident: bool,
    everybody: bool,
    dry: bool,
) -> None:
    """Run `peer tick` regularly from now on.

    Installing again does no harm. It uses systemd's user timers where they work, else cron; launchd
    on macOS, Task Scheduler on Windows. --cron, and PEER_SCHEDULE_… in the environment, are saved
    in settings.toml.
    """

    def one(folder: str, identity: Identity) -> dict[str, Any]:
        return install_schedule(
            invocation, folder, identity, cron, scheduler, daemon=resident, dry_run=dry
        )

    _run_for_peers(invocation, everybody, one, _format_install, output.print_committed)


@command.command(
    epilog=output.format_examples("peer schedule show", "peer schedule show --all --json")
)
@ALL_OPTION
@common_options
def show(invocation: Invocation, everybody: bool) -> None:
    """Show what is installed, when it runs next, and where its log is."""

    def one(folder: str, identity: Identity) -> dict[str, Any]:
        from peer.scheduling import select

        plan, candidates, _ = _build_plan(invocation, folder, identity, None, daemon=False)
        found = select.find_installations(candidates, plan.label)
        value = {"peer": plan.name, "label": plan.label, "installed": bool(found)}
        if not found:
            return value
        chosen, state = found[0]
        stays, _, _ = _build_plan(invocation, folder, identity, None, daemon=True)
        fitting = [made for made in (plan, stays) if select.is_installed(made, chosen)]
        return (
            value
            | _plan_to_json(fitting[0] if fitting else plan, chosen)
            | {
                "files": list(state.files),
                "running": state.running,
                "next_run": state.next_run,
                "current": bool(fitting),
            }
        )

    _run_for_peers(invocation, everybody, one, _format_schedule)


@command.command(
    epilog=output.format_examples("peer schedule remove", "peer schedule remove --dry-run")
)
@ALL_OPTION
@DRY_RUN_OPTION
@common_options
def remove(invocation: Invocation, everybody: bool, dry: bool) -> None:
    """Remove what `install` made; the peer itself stays as it is."""

    def one(folder: str, identity: Identity) -> dict[str, Any]:
        return remove_schedule(invocation, folder, identity, dry_run=dry)

    _run_for_peers(invocation, everybody, one, _format_removal, output.print_committed)


@command.command(
    "print",
    epilog=output.format_examples("peer schedule print", "peer schedule print --with launchd"),
)
@CRON_OPTION
@SCHEDULER_OPTION
@DAEMON_OPTION
@ALL_OPTION
@common_options
def print_(
    invocation: Invocation, cron: str | None, scheduler: str | None, resident: bool, everybody: bool
) -> None:
    """Print what `install` would do; nothing is changed."""

    def one(folder: str, identity: Identity) -> dict[str, Any]:
        plan, candidates, machine = _build_plan(invocation, folder, identity, cron, resident)
        chosen, _ = _select_scheduler(scheduler, candidates, machine, folder, dry_run=True)
        return _plan_to_json(plan, chosen) | {"units": chosen.render_units(plan)}

    _run_for_peers(invocation, everybody, one, _format_units)


def install_schedule(
    invocation: Invocation,
    folder: str,
    identity: Identity,
    cron: str | None,
    scheduler: str | None = None,
    *,
    daemon: bool = False,
    dry_run: bool = False,
    quiet: bool = False,
) -> dict[str, Any]:
    """Let a scheduler of this machine run an identity from now on; what was done, for `--json`.

    `brief`: nobody asked which scheduler that is, so why it is no other one is not said.
    """
    from peer.scheduling import select

    said = select.override_cron(settings.load_settings(folder, os.environ).schedule, cron)
    said.build_timetable(identity.address)  # refused before anything is changed
    with _lock_schedule(folder, dry_run):
        plan, candidates, machine = _build_plan(invocation, folder, identity, cron, daemon)
        chosen, troubles = _select_scheduler(scheduler, candidates, machine, folder, dry_run)
        steps = select.plan_install_steps(plan, chosen, candidates)
        if not dry_run:
            machine.apply_steps(steps)
            _save_schedule_settings(folder, cron)
    for trouble in (
        () if quiet else troubles
    ):  # only now: what is wrong with the rest of it says more
        why, _, mend = output.sanitize_line(trouble).rpartition("; ")
        output.print_note(f"peer: {chosen.name} is taken, because {why}; to use that one, {mend}")
    done = {"changed": bool(steps), "dry_run": dry_run, "steps": _steps_to_json(steps)}
    return _plan_to_json(plan, chosen) | done


def interval_to_cron(every: str) -> str:
    """The cron expression of a time between two ticks; UsageError where there is none."""
    minutes = parse_duration_ms(every, "the time between two ticks") // _MINUTE_MS
    if minutes < 60 and 60 % minutes == 0:
        return f"*/{minutes} * * * *"
    if minutes % 60 == 0 and minutes <= 24 * 60 and 24 % (minutes // 60) == 0:
        return f"0 */{minutes // 60} * * *" if minutes < 24 * 60 else "0 0 * * *"
    raise UsageError(f"--every {every} divides no hour or day evenly; take 5m, 10m, 1h or 6h")


def schedule_new_peer(invocation: Invocation, identity: Identity, every: str | None) -> str | None:
    """Let a new peer sync by itself, from now on; the cron expression, or None where it does not.

    `every`: see `EVERY`. What keeps it from ticking is told on stderr: it is a peer all the same.
    """
    mine = _for_identity(invocation, identity)
    cron = None
    told = list[str]()
    try:
        if every == NEVER:
            remove_schedule(mine, *mine.identity())
        else:
            cron, told = install_default_schedule(mine, every)
    except SomaError as error:
        told = [f"{identity.name} does not sync by itself: {error}"]
    said = click.get_current_context().meta.setdefault(__name__, set())  # a link makes two peers
    for text in told:
        if text not in said:
            output.print_note(f"peer: {output.sanitize_line(text)}")
    said.update(told)
    return cron


def schedule_and_tick(invocation: Invocation, identity: Identity, every: str | None) -> str | None:
    """The same for a member, with its first tick, which says when the next one is due."""
    cron = schedule_new_peer(invocation, identity, every)
    try:
        with _for_identity(invocation, identity).open_peer() as peer:
            told = peer.tick().human
    except SomaError as error:
        told = str(error)
    if told:
        output.print_note(f"peer: {output.sanitize_line(told)}")
    return cron


def _for_identity(invocation: Invocation, identity: Identity) -> Invocation:
    return Invocation(
        home=invocation.home, network=identity.share, name=identity.name, json=invocation.json
    )


def install_default_schedule(invocation: Invocation, cron: str | None) -> tuple[str, list[str]]:
    """The usual rhythm, unless its settings say another one; and what a person should know."""
    folder, identity = invocation.identity()
    known = {one.name: one for one in settings.resolve_settings(folder, os.environ)}[
        "schedule.cron"
    ]
    if cron is None and known.origin == "default":
        cron = interval_to_cron(DEFAULT_INTERVAL)
    done = install_schedule(invocation, folder, identity, cron, quiet=True)
    return done["cron"], done["notes"]


def describe_cron(cron: str) -> str:
    """When a cron expression ticks, for people who never saw one where it is the usual one."""
    for unit, before, after in (("minute", "*/", " * * * *"), ("hour", "0 */", " * * *")):
        count = cron.removeprefix(before).removesuffix(after)
        if count.isdecimal() and "/" in cron:
            return f"every {unit}" if count == "1" else f"every {count} {unit}s"
    return f"at {cron}"


def remove_schedule(
    invocation: Invocation, folder: str, identity: Identity, *, dry_run: bool = False
) -> dict[str, Any]:
    """Undo `installed`, with whatever scheduler it was."""
    from peer.scheduling import select

    with _lock_schedule(folder, dry_run):
        plan, candidates, machine = _build_plan(invocation, folder, identity, None, daemon=False)
        steps = select.plan_removal_steps(plan.label, candidates)
        if not dry_run:
            machine.apply_steps(steps)
    return {
        "peer": identity.name,
        "label": plan.label,
        "changed": bool(steps),
        "dry_run": dry_run,
        "steps": _steps_to_json(steps),
    }


def _lock_schedule(folder: str, dry_run: bool) -> AbstractContextManager[None]:
    """One command of a home at a time: all of its peers stand in one crontab."""
    from peer.core.lock import wait_for_lock

    home = os.path.dirname(folder)
    return nullcontext() if dry_run else wait_for_lock(home, "schedule.lock", lambda: None)


def find_tick_runner(invocation: Invocation) -> str | None:
    """What lets the identity beat here by itself, as far as can be seen; None: nothing does."""
    from peer.core import lock

    folder, identity = invocation.identity()
    return (
        "run"
        if lock.is_held(folder, lock.DAEMON_LOCK)
        else find_installed_scheduler(folder, identity)
    )


def find_installed_scheduler(folder: str, identity: Identity) -> str | None:
    """The scheduler that has a unit of an identity; None where none has."""
    from peer.scheduling import select
    from peer.scheduling.host import Host
    from peer.scheduling.plan import build_unit_name

    candidates = select.list_platform_schedulers(Host(os.environ), folder)
    found = select.find_installations(
        candidates, build_unit_name(identity.address, identity.network)
    )
    return found[0][0].name if found else None


def format_removal_reminder(
    invocation: Invocation, folder: str, identity: Identity
) -> Iterator[str]:
    """What to do about a schedule of somebody who beats no more here; nothing if there is none."""
    from peer.scheduling import select

    plan, candidates, _ = _build_plan(invocation, folder, identity, None, daemon=False)
    for chosen, _ in select.find_installations(candidates, plan.label):
        command = f"peer schedule remove --as {identity.name}"
        yield f"{chosen.name} still runs it here; to end that: {command}"


def _run_for_peers(
    invocation: Invocation,
    all_peers: bool,
    action: Callable[[str, Identity], dict[str, Any]],
    format_result: Callable[[dict[str, Any]], Iterator[str]],
    print_result: Callable[..., None] = output.print_result,
) -> None:
    """The same for the one identity that fits, or for all; a damaged one stops no other."""
    if not all_peers:
        value = action(*invocation.identity())
        print_result(invocation, value, lambda: format_result(value))
        return
    faults: list[HomeError] = []
    values = [action(folder, identity) for folder, identity in invocation.identities(faults)]
    print_result(
        invocation, values, lambda: (line for value in values for line in format_result(value))
    )
    if faults:
        raise faults[0]


def _save_schedule_settings(folder: str, cron: str | None) -> None:
    """What was installed by an option or the environment is what settings.toml says from now on."""
    kept = {
        one.name: one.value
        for one in settings.resolve_settings(folder, os.environ)
        if one.origin == "environment" and one.name.startswith("schedule.")
    }
    if cron is not None:
        kept["schedule.cron"] = settings.parse_setting("schedule.cron", cron)
    if kept:
        settings_editor.update_settings(folder, kept)


def _build_plan(
    invocation: Invocation, folder: str, identity: Identity, cron: str | None, daemon: bool
) -> tuple[SchedulePlan, list[Scheduler], Host]:
    from peer.scheduling import select
    from peer.scheduling.host import Host

    machine = Host(os.environ)
    schedule = select.override_cron(settings.load_settings(folder, os.environ).schedule, cron)
    plan = select.build_plan(folder, identity, schedule, home=invocation.home, is_daemon=daemon)
    return plan, select.list_platform_schedulers(machine, folder), machine


def _select_scheduler(
    name: str | None, candidates: list[Scheduler], machine: Host, folder: str, dry_run: bool
) -> tuple[Scheduler, list[str]]:
    """The scheduler that was named, or the best; it must work unless this is only for show."""
    from peer.scheduling import select
    from peer.scheduling.plan import SchedulerError

    asked = candidates
    if name is not None:
        asked = [select.get_scheduler(name, machine, folder)]
        if all(one.name != name for one in candidates):
            candidates += asked
    try:
        return select.select_scheduler(asked)
    except SchedulerError as error:
        if dry_run:
            return asked[0], []
        others = [one.name for one in candidates if one.name != name and one.find_problem() is None]
        if name is None or not others:
            raise
        raise SchedulerError(f"{error}, or take another one: --with {others[0]}") from error


def _plan_to_json(plan: SchedulePlan, chosen: Scheduler) -> dict[str, Any]:
    advice = chosen.build_advice(plan)
    return {
        "peer": plan.name,
        "label": plan.label,
        "scheduler": chosen.name,
        "cron": None if plan.is_daemon else plan.cron,
        "resident": plan.is_daemon,
        "command": list(plan.command),
        "log": advice.log,
        "test": advice.test,
        "notes": list(advice.notes),
    }


def _steps_to_json(steps: list[InstallStep]) -> list[dict[str, str]]:
    from peer.scheduling.plan import RemoveFile, RunCommand

    found = []
    for step in steps:
        if isinstance(step, RunCommand):
            row = {"run": " ".join(step.argv)} | ({"text": step.stdin} if step.stdin else {})
        elif isinstance(step, RemoveFile):
            row = {"remove": step.path}
        else:
            row = {"write": step.path, "text": step.text}
        found.append(row)
    return found


def _format_install(value: dict[str, Any]) -> Iterator[str]:
    name = output.bold(value["peer"])
    when = "keeps running" if value["resident"] else f"runs at {value['cron']}"
    if not value["changed"]:
        yield f"{name}  is already installed with {value['scheduler']}, and {when}"
    elif value["dry_run"]:
        yield f"{name}  would be installed with {value['scheduler']}:"
        yield from _format_steps(value["steps"])
        return
    else:
        yield f"{name}  is installed with {value['scheduler']}, and {when}"
    yield from _format_advice(value)


def _format_schedule(value: dict[str, Any]) -> Iterator[str]:
    name = output.bold(value["peer"])
    if not value["installed"]:
        yield f"{name}  is not installed; `peer schedule install` does it"
        return
    state = "" if value["running"] else output.style_error("  but does not run")
    yield f"{name}  is installed with {value['scheduler']} as {value['label']}{state}"
    if not value["current"]:
        yield "  ! the settings have changed since; `peer schedule install` applies them"
    what = "times  " if value["current"] else "wanted "
    yield f"  {what}  {output.sanitize_line(value['cron'] or 'keeps running')}"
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
        yield f"{name}  is not installed; nothing to do"
    elif value["dry_run"]:
        yield f"{name}  would be removed:"
        yield from _format_steps(value["steps"])
    else:
        yield f"{name}  no longer runs by itself"


def _format_steps(steps: list[dict[str, str]]) -> Iterator[str]:
    for step in steps:
        what = next(iter(step))
        yield output.Verbatim(f"  {what} {output.sanitize_line(step[what])}")
        for text in step.get("text", "").splitlines():
            yield f"    | {output.sanitize_text(text)}"


def _format_units(value: dict[str, Any]) -> Iterator[str]:
    for path, text in value["units"].items():
        yield output.Verbatim(f"# {output.sanitize_line(path)}")
        yield output.Verbatim(output.sanitize_text(text))
