"""`peer do`: hand work to an agent in the background."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from peer.cli import output
from peer.cli.options import common
from peer.cli.typed import seconds, text_options
from peer.cli.where import Where
from peer.storage.paths import expanded
from protocol.errors import HumanNeededError, SomaError, UsageError
from protocol.tasks import OVER, SHELL, WITHOUT_TEXT, method_of

if TYPE_CHECKING:
    from peer.api.peer import Peer
    from peer.api.states import Task
    from peer.storage.task_options import Options
    from protocol.tasks import Level

budget_dollars_max = 1_000_000


@click.command(
    epilog=output.examples(
        'peer do --repo . "audit all plans for stale version numbers"',
        'peer do --wait --attach page.py "which inputs does this module reject?"',
        'peer do "sleep 5 seconds"',
        'peer do --repo ./shop --check "make test" "mend the failing tests"',
        'peer do --after k3vab2c7,q7rmz2ab --method aggregate "one report of both"',
        'peer do --every "0 7 * * mon" --repo . "update the dependencies"',
    )
)
@text_options
@click.option("--wait", is_flag=True, help="Wait for the answer, and print only that")
@click.option(
    "--timeout", type=float, default=3600.0, metavar="SECONDS",
    help="How long --wait waits  [default: 3600]",
)  # fmt: skip
@click.option("--on", default="", metavar="PEER", help="Another peer does it")
@click.option("--squad", default="", metavar="S", help="Whoever of this squad is free does it")
@click.option("--method", default="", metavar="M", help="How: a skill, or a program of yours")
@click.option("--engine", default="", metavar="E", help="Who: claude, codex (`peer engines`)")
@click.option("--model", default="", metavar="M", help="Which of its models")
@click.option(
    "--level", type=click.Choice(["light", "normal", "hard"]), default="normal",
    help="How able an agent it needs  [default: normal]",
)  # fmt: skip
@click.option(
    "--priority", type=click.IntRange(0, 4), default=2, metavar="N",
    help="0, most urgent, to 4  [default: 2]",
)  # fmt: skip
@click.option("--after", default="", metavar="ID,ID", help="Begin when these are done")
@click.option("--every", default="", metavar="CRON", help="Do it again and again, at these times")
@click.option("--key", metavar="KEY", help="Typed twice with the same key, it is the same task")
@click.option(
    "--attach", "paths", multiple=True, metavar="FILE", type=expanded,
    help="Give it a file; repeat it for several",
)  # fmt: skip
@click.option(
    "--repo", default="", metavar="DIR", type=expanded,
    help="Work on a branch of this git repository",
)  # fmt: skip
@click.option("--check", default="", metavar="COMMAND", help="What has to accept the result")
@click.option("--no-sandbox", is_flag=True, help="Run this local task with all of your rights")
@click.option("--review", is_flag=True, help="You accept or return the result")
@click.option("--label", "labels", multiple=True, metavar="L", help="To find and count it by")
@click.option(
    "--budget", type=click.FloatRange(0, budget_dollars_max), default=0.0, metavar="DOLLARS",
    help="What it may cost",
)  # fmt: skip
@common
def command(
    where: Where, *, text: str | None, wait: bool, timeout: float, method: str, engine: str,
    model: str, level: Level, priority: int, after: str, every: str, key: str | None,
    paths: tuple[str, ...], repo: str, check: str, review: bool, labels: tuple[str, ...],
    budget: float, on: str, squad: str, no_sandbox: bool,
) -> None:  # fmt: skip
    """Have TEXT done in the background: by an agent, or by a plain method that it names.

    It returns at once and prints the ID of the task, which survives a crash and a restart of the
    machine. `sleep 5 seconds`, `echo TEXT` and `noop` need no agent.

    Agents, checks and shell tasks run in a sandbox that hides your files. Give a task what it needs
    with --repo or --attach.
    """
    from peer.cli.progress import Progress
    from peer.governance.refresh import read_signed_here
    from peer.storage.task_options import Options

    patience = seconds(timeout)
    if text is None and method not in WITHOUT_TEXT:
        raise UsageError("say what is to be done, or name a file with --file F")
    if wait and every:
        raise UsageError("what comes again and again has no end to wait for; leave out --wait")
    options = Options(
        engine=engine, model=model, level=level, repo=repo, check=check,
        review=review, labels=labels, budget=round(budget * 1_000_000), every=every,
        on=on, squad=squad, no_sandbox=no_sandbox,
    )  # fmt: skip
    peer = where.peer()
    read_signed_here(peer.running)  # a squad or a halt of a moment ago
    who = _who(peer, text or "", method, options, key)
    hindrance = _hindrance(peer, method or method_of(text or ""), options)
    warnings = _collect_warnings(peer, method or method_of(text or ""), options, who)
    task = peer.do(
        text or "", method=method, options=options, key=key, priority=priority,
        after=[one.strip().lower() for one in after.split(",") if one.strip()], attach=paths,
    )  # fmt: skip
    for warning in warnings:
        output.aside(warning)
    if repo and not where.json:
        _tell_of_changes(repo)
    if hindrance and task.state not in OVER:
        output.aside(hindrance)
    if wait:
        with Progress() as live:
            live.say(_said(task, who))
            try:
                task = peer.wait_for(task, patience)
            except KeyboardInterrupt:
                short = task.id[: output.ID_CHARS]
                raise KeyboardInterrupt(f"{short} goes on; `peer task watch {short}`") from None
        if options.for_others:
            _report_remote_sandbox(peer, task)
        _print(where, task)
        return
    output.done(where, task, lambda: [task.id])
    if task.held and task.state == "waiting":
        raise HumanNeededError("a steward has to approve this first; `peer approvals` lists it")
    if not where.json and (not hindrance or task.state in OVER):
        output.aside(_said(task, who))


def _who(peer: Peer, text: str, method: str, options: Options, key: str | None) -> str | None:
    """The agent that will do it, None: it needs none; HumanNeededError where none is here."""
    from peer.tasks.queue import is_for_agents, methods
    from peer.worker.choice import expected

    method, running = method or method_of(text), peer.running
    if not text.strip() or method not in methods(running):
        return None  # what cannot be meant is told when it is added
    if key is not None and peer.home.tasks.of_key(key) is not None:
        return None
    if options.for_others:
        return options.on or f"whoever of {options.squad} is free"
    return expected(running, options) if is_for_agents(running, method) else None


def _hindrance(peer: Peer, method: str, options: Options) -> str | None:
    """What a steward will have to do before a new task begins, as far as is known here."""
    from peer.governance.in_force import authorization
    from peer.tasks.queue import is_for_agents
    from peer.tasks.rights import squads_with
    from peer.tasks.team import members_of

    me = peer.running
    if authorization(me).halts:
        return f"{me.name} is halted; it begins after a steward's `peer resume`"
    if not options.for_others or not is_for_agents(me, method):
        return None
    meant = [me.bare(me.full(options.on))] if options.on else members_of(me, options.squad)
    if any(one == me.name or "@" in one or squads_with(me, me.full(one)) for one in meant):
        return None
    squad = f"{options.squad} {me.name}" if options.squad else f"team {me.name} {meant[0]}"
    return (
        f"{options.on or options.squad} will ask a steward first: `peer approvals` shows it then\n"
        f"within a squad nobody has to ask: `peer squad add {squad}`"
    )


def _collect_warnings(peer: Peer, method: str, options: Options, engine: str | None) -> list[str]:
    """Return warnings about a local task: that it will not be confined, or who will be billed."""
    from peer.tasks.queue import is_for_agents

    runs_agent = engine is not None and is_for_agents(peer.running, method)
    if options.for_others or not (runs_agent or method == SHELL or options.check):
        return []
    # Deferred: plain tasks start faster without these.
    from peer.tasks.confinement import describe_missing_confinement
    from peer.worker import billing, choice

    warnings = [describe_missing_confinement(peer.running, options)]
    if engine is not None and runs_agent:
        program = choice.engine(peer.running, engine)
        warnings.append(billing.describe_api_keys(peer.running, engine, program))
    return [warning for warning in warnings if warning]


def _report_remote_sandbox(peer: Peer, task: Task) -> None:
    """Tell the submitter if another peer ran the task without a sandbox."""
    from peer.cli.task_lines import SANDBOX_MODES

    mode = peer.task(task.id).more["made"].get("sandbox")
    if mode in SANDBOX_MODES:
        output.aside(f"the sandbox on {output.line(task.who)} is {SANDBOX_MODES[mode]}")


def _tell_of_changes(repo: str) -> None:
    """An agent begins with the last commit, and a person may think that it sees more."""
    from peer.tasks.user_repository import count_uncommitted_files

    if count := count_uncommitted_files(repo):
        files = output.counted(count, "file")
        output.aside(f"it begins with your last commit, without {files} that you changed since")


def _said(task: Task, who: str | None) -> str:
    """What becomes of a task that was just added, and how to see and steer it."""
    from peer.cli.task_lines import words

    short = task.id[: output.ID_CHARS]
    begins = task.state in ("open", "running")
    said = [f"{who} does it" if who and begins else words(task), f"`peer task watch {short}`"]
    return " · ".join([*said, f"`peer task tell {short} TEXT`"] if who else said)


def _print(where: Where, task: Task) -> None:
    """The answer alone; what keeps it from being there is an error."""
    short = task.id[: output.ID_CHARS]
    if where.json:
        output.document(task)
    elif task.state == "done":
        click.echo(output.harmless(task.result or ""))  # as it stands: no command in it is ours
    if task.state == "review":
        raise HumanNeededError(
            f"{short} has a result that waits for you; `peer task show {short}` shows it"
        )
    if task.state == "waiting":
        raise HumanNeededError(f"{short} waits for a steward; `peer approvals` lists it")
    if task.state != "done":
        raise SomaError(
            f"{short} {task.state}: {task.why or 'nobody says why'}; `peer task retry {short}`"
        )
