"""`peer do`: hand work to an agent in the background."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from peer.cli.arguments import text_options, validate_timeout
from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.formatting import output
from peer.storage.paths import expand_user_path
from soma_protocol.errors import HumanNeededError, SomaError, UsageError
from soma_protocol.tasks import FINISHED_STATES, SHELL, TEXTLESS_METHODS, infer_method

if TYPE_CHECKING:
    from peer.api.peer import Peer
    from peer.storage.task_options import TaskOptions
    from peer.views.models import Task
    from soma_protocol.tasks import Level

MAX_BUDGET_DOLLARS = 1_000_000


@click.command(
    epilog=output.format_examples(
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
    "--timeout",
    type=float,
    default=3600.0,
    metavar="SECONDS",
    help="How long --wait waits  [default: 3600]",
)
@click.option("--on", default="", metavar="PEER", help="Another peer does it")
@click.option("--squad", default="", metavar="S", help="Whoever of this squad is free does it")
@click.option("--method", default="", metavar="M", help="How: a skill, or a program of yours")
@click.option("--engine", default="", metavar="E", help="Who: claude, codex (`peer engines`)")
@click.option("--model", default="", metavar="M", help="Which of its models")
@click.option(
    "--level",
    type=click.Choice(["light", "normal", "hard"]),
    default="normal",
    help="How able an agent it needs  [default: normal]",
)
@click.option(
    "--priority",
    type=click.IntRange(0, 4),
    default=2,
    metavar="N",
    help="0, most urgent, to 4  [default: 2]",
)
@click.option("--after", default="", metavar="ID,ID", help="Begin when these are done")
@click.option("--every", default="", metavar="CRON", help="Do it again and again, at these times")
@click.option("--key", metavar="KEY", help="Typed twice with the same key, it is the same task")
@click.option(
    "--attach",
    "paths",
    multiple=True,
    metavar="FILE",
    type=expand_user_path,
    help="Give it a file; repeat it for several",
)
@click.option(
    "--repo",
    default="",
    metavar="DIR",
    type=expand_user_path,
    help="Work on a branch of this git repository",
)
@click.option("--check", default="", metavar="COMMAND", help="What has to accept the result")
@click.option("--no-sandbox", is_flag=True, help="Run this local task with all of your rights")
@click.option("--review", is_flag=True, help="You accept or return the result")
@click.option("--label", "labels", multiple=True, metavar="L", help="To find and count it by")
@click.option(
    "--budget",
    type=click.FloatRange(0, MAX_BUDGET_DOLLARS),
    default=0.0,
    metavar="DOLLARS",
    help="What it may cost",
)
@common_options
def command(
    invocation: Invocation,
    *,
    text: str | None,
    wait: bool,
    timeout: float,
    method: str,
    engine: str,
    model: str,
    level: Level,
    priority: int,
    after: str,
    every: str,
    key: str | None,
    paths: tuple[str, ...],
    repo: str,
    check: str,
    review: bool,
    labels: tuple[str, ...],
    budget: float,
    on: str,
    squad: str,
    no_sandbox: bool,
) -> None:
    """Have TEXT done in the background: by an agent, or by a plain method that it names.

    It returns at once and prints the ID of the task, which survives a crash and a restart of the
    machine. `sleep 5 seconds`, `echo TEXT` and `noop` need no agent.

    Agents, checks and shell tasks run in a sandbox that hides your files. Give a task what it needs
    with --repo or --attach.
    """
    from peer.cli.progress import Progress
    from peer.governance.refresh import read_local_documents
    from peer.storage.task_options import TaskOptions

    patience = validate_timeout(timeout)
    if text is None and method not in TEXTLESS_METHODS:
        raise UsageError("say what is to be done, or name a file with --file F")
    if wait and every:
        raise UsageError("what comes again and again has no end to wait for; leave out --wait")
    options = TaskOptions(
        engine=engine,
        model=model,
        level=level,
        repo=repo,
        check=check,
        review=review,
        labels=labels,
        budget=round(budget * 1_000_000),
        every=every,
        on=on,
        squad=squad,
        no_sandbox=no_sandbox,
    )
    peer = invocation.open_peer()
    read_local_documents(peer.context)  # a squad or a halt of a moment ago
    who = _predict_assignee(peer, text or "", method, options, key)
    hindrance = _describe_blocker(peer, method or infer_method(text or ""), options)
    warnings = _collect_warnings(peer, method or infer_method(text or ""), options, who)
    task = peer.do(
        text or "",
        method=method,
        options=options,
        key=key,
        priority=priority,
        after=[one.strip().lower() for one in after.split(",") if one.strip()],
        attach=paths,
    )
    for warning in warnings:
        output.print_note(warning)
    if repo and not invocation.json:
        _warn_about_uncommitted_files(repo)
    if hindrance and task.state not in FINISHED_STATES:
        output.print_note(hindrance)
    if wait:
        with Progress() as live:
            live.update(_format_submission(task, who))
            try:
                task = peer.wait_for(task, patience)
            except KeyboardInterrupt:
                short = task.id[: output.ID_CHARS]
                raise KeyboardInterrupt(f"{short} goes on; `peer task watch {short}`") from None
        if options.is_remote:
            _report_remote_sandbox(peer, task)
        _print_result(invocation, task)
        return
    output.print_committed(invocation, task, lambda: [task.id])
    if task.held and task.state == "waiting":
        raise HumanNeededError("a steward has to approve this first; `peer approvals` lists it")
    if not invocation.json and (not hindrance or task.state in FINISHED_STATES):
        output.print_note(_format_submission(task, who))


def _predict_assignee(
    peer: Peer, text: str, method: str, options: TaskOptions, key: str | None
) -> str | None:
    """The agent that will do it, None: it needs none; HumanNeededError where none is here."""
    from peer.tasks.queue import list_methods, uses_agent
    from peer.worker.select_engine import predict_engine

    method = method or infer_method(text)
    running = peer.context
    if not text.strip() or method not in list_methods(running):
        return None  # what cannot be meant is told when it is added
    if key is not None and peer.home.tasks.get_by_key(key) is not None:
        return None
    if options.is_remote:
        return options.on or f"whoever of {options.squad} is free"
    return predict_engine(running, options) if uses_agent(running, method) else None


def _describe_blocker(peer: Peer, method: str, options: TaskOptions) -> str | None:
    """What a steward will have to do before a new task begins, as far as is known here."""
    from peer.governance.authorization import get_authorization
    from peer.tasks.dispatch import list_squad_members
    from peer.tasks.permissions import list_shared_squads
    from peer.tasks.queue import uses_agent

    me = peer.context
    if get_authorization(me).halts:
        return f"{me.name} is halted; it begins after a steward's `peer resume`"
    if not options.is_remote or not uses_agent(me, method):
        return None
    meant = (
        [me.short_name(me.full_address(options.on))]
        if options.on
        else list_squad_members(me, options.squad)
    )
    if any(
        one == me.name or "@" in one or list_shared_squads(me, me.full_address(one))
        for one in meant
    ):
        return None
    squad = f"{options.squad} {me.name}" if options.squad else f"team {me.name} {meant[0]}"
    return (
        f"{options.on or options.squad} will ask a steward first: `peer approvals` shows it then\n"
        f"within a squad nobody has to ask: `peer squad add {squad}`"
    )


def _collect_warnings(
    peer: Peer, method: str, options: TaskOptions, engine: str | None
) -> list[str]:
    """Return warnings about a local task: that it will not be confined, or who will be billed."""
    from peer.tasks.queue import uses_agent

    runs_agent = engine is not None and uses_agent(peer.context, method)
    if options.is_remote or not (runs_agent or method == SHELL or options.check):
        return []
    # Deferred: plain tasks start faster without these.
    from peer.tasks.confinement import describe_missing_confinement
    from peer.worker import billing, select_engine

    warnings = [describe_missing_confinement(peer.context, options)]
    if engine is not None and runs_agent:
        program = select_engine.get_engine(peer.context, engine)
        warnings.append(billing.describe_api_keys(peer.context, engine, program))
    return [warning for warning in warnings if warning]


def _report_remote_sandbox(peer: Peer, task: Task) -> None:
    """Tell the submitter if another peer ran the task without a sandbox."""
    from peer.formatting.tasks import SANDBOX_MODES

    mode = peer.task(task.id).more["made"].get("sandbox")
    if mode in SANDBOX_MODES:
        output.print_note(
            f"the sandbox on {output.sanitize_line(task.who)} is {SANDBOX_MODES[mode]}"
        )


def _warn_about_uncommitted_files(repo: str) -> None:
    """An agent begins with the last commit, and a person may think that it sees more."""
    from peer.tasks.user_repository import count_uncommitted_files

    if count := count_uncommitted_files(repo):
        files = output.format_count(count, "file")
        output.print_note(
            f"it begins with your last commit, without {files} that you changed since"
        )


def _format_submission(task: Task, assignee: str | None) -> str:
    """What becomes of a task that was just added, and how to see and steer it."""
    from peer.formatting.tasks import describe_task_state

    short = task.id[: output.ID_CHARS]
    begins = task.state in ("open", "running")
    said = [
        f"{assignee} does it" if assignee and begins else describe_task_state(task),
        f"`peer task watch {short}`",
    ]
    return " · ".join([*said, f"`peer task tell {short} TEXT`"] if assignee else said)


def _print_result(invocation: Invocation, task: Task) -> None:
    """The answer alone; what keeps it from being there is an error."""
    short = task.id[: output.ID_CHARS]
    if invocation.json:
        output.print_json(task)
    elif task.state == "done":
        click.echo(
            output.sanitize_text(task.result or "")
        )  # as it stands: no command in it is ours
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
