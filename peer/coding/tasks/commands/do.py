"""`peer do`: submit a background task."""

from __future__ import annotations

import os
from collections.abc import Iterator
from typing import Any, get_args

import click
from click.core import ParameterSource

from peer.coding.forge.polling.commands import prepare_named_issue
from peer.coding.tasks.budgets.limits import MAX_BUDGET_DOLLARS, to_micro_usd
from peer.coding.tasks.cli.plans import reject_task_options, run_plan
from peer.coding.tasks.cli.start import (
    TIMEOUT_OPTION,
    WAIT_START_OPTION,
    WaitOptions,
    report_start,
    require_baseline,
    wait_with_progress,
)
from peer.coding.tasks.cli.submission import (
    SEND_COPIES_OPTION,
    describe_publication,
    dump_submitted_task,
    publish_results,
    submit_and_describe,
)
from peer.coding.tasks.formatting.tasks import SANDBOX_MODES, describe_task_state
from peer.coding.tasks.lifecycle.evidence import describe_result
from peer.coding.tasks.operations.task import get_task, show_task
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.submission.plan_file import Plan, read_plan
from peer.coding.tasks.submission.prepare import PreparedTasks, prepare_tasks
from peer.coding.tasks.submission.request import NewTask
from peer.coding.tasks.views.models import TaskSummary
from peer.coding.tasks.views.questions import describe_early_acceptance
from peer.coding.tasks.wire.tasks import FINISHED_STATES, PLAN, TEXTLESS_METHODS, TaskKind
from peer.engines.omissions import Omission, format_omissions
from peer.home.agent_facts import is_agent_home
from peer.home.caller import TURN_PROGRAM, Caller, get_agent_name
from peer.home.local_peer import LocalPeer
from peer.home.validation import validate_timeout
from peer.interfaces.cli.arguments import TextCommand, text_options
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.operation_commands import print_operation_result
from peer.interfaces.cli.options import allow_secret_option
from peer.interfaces.formatting import output
from peer.interfaces.formatting.messages import format_quoted_text
from peer.interfaces.parameters import parse_path
from soma_protocol.errors import HumanNeededError, SomaError, UsageError

_NEXT_STEPS = {
    "needs_input": "answer with `peer task answer {} TEXT`",
    "failed": "to run it again: `peer task retry {}`",
}
_TURN_PARAMETERS = ("text", "repo", "method", "budget", "kind", "attach", "after")
_CONTRADICT_ISSUE = {"text": "TEXT", "plan_path": "--plan", "key": "--key", "no_repo": "--no-repo"}
PULL_REQUEST_OPTION = click.option(
    "--pr", "pull_request", is_flag=True, help="Open a pull request with the result"
)


@click.command(
    cls=TextCommand,
    callers=("agent",),
    examples=[
        'peer do --kind report "audit all plans for stale version numbers"',
        "peer do --plan plan.toml --attach spec.md --squad dev",
        'peer do --kind report --attach page.py "which inputs does it reject?"',
        'peer do --wait --kind report --uncommitted --engine codex "review my change"',
        'peer do "sleep 5 seconds"',
        'peer do --repo ./shop --check "make test" "fix the failing tests"',
        'peer do --after k3vab2c7,q7rmz2ab --method aggregate "one report of both"',
        'peer do --every "0 7 * * mon" --repo . "update the dependencies"',
        "peer do --issue 12",
    ],
)
@text_options
@click.option(
    "--plan",
    "plan_path",
    metavar="FILE",
    type=parse_path,
    help="Submit all tasks of this TOML file instead of TEXT",
)
@click.option(
    "--kind",
    type=click.Choice(get_args(TaskKind)),
    default="change",
    help="A report, such as a review, changes no file  [default: change]",
)
@click.option("--wait", is_flag=True, help="Wait for the result and print only that")
@WAIT_START_OPTION
@TIMEOUT_OPTION
@click.option(
    "--on", default="", metavar="PEER", help="Run the task on this peer, which may be this one"
)
@click.option(
    "--squad", default="", metavar="S", help="Run the task on a free member of this squad"
)
@click.option("--method", default="", metavar="M", help="Skill or program that runs the task")
@click.option(
    "--engine", default="", metavar="E", help="Agent program, such as codex; also with --on"
)
@click.option("--model", default="", metavar="M", help="Model for the engine to use")
@click.option(
    "--level",
    type=click.Choice(["light", "normal", "hard"]),
    default="normal",
    help="Difficulty, which selects the engine  [default: normal]",
)
@click.option(
    "--priority",
    type=click.IntRange(0, 4),
    default=2,
    metavar="N",
    help="From 0 (most urgent) to 4  [default: 2]",
)
@click.option("--after", default="", metavar="ID,ID", help="Start after these tasks or requests")
@click.option("--every", default="", metavar="SCHEDULE", help="Repeat it: 6h, or a cron expression")
@click.option("--key", metavar="KEY", help="Unique key; repeating it adds no second task")
@click.option(
    "--attach",
    multiple=True,
    metavar="FILE",
    type=parse_path,
    help="Give the task a file to read; repeatable",
)
@click.option(
    "--repo",
    default="",
    metavar="DIR",
    type=parse_path,
    help="Work on a clone of this git repository",
)
@click.option(
    "--uncommitted", is_flag=True, help="Start from your working tree, not your last commit"
)
@allow_secret_option
@click.option("--no-repo", is_flag=True, help="Do not use the current git repository")
@click.option(
    "--check", default="", metavar="COMMAND", help="Command that must succeed on the result"
)
@SEND_COPIES_OPTION
@click.option("--no-sandbox", is_flag=True, help="Run this local task with all of your permissions")
@click.option("--review", is_flag=True, help="Hold the result until you accept or reject it")
@click.option(
    "--label",
    "labels",
    multiple=True,
    metavar="L",
    help="Label for routing and cost reports, such as department:sales",
)
@click.option("--private", is_flag=True, help="Neither announce the task nor publish its lesson")
@click.option(
    "--budget",
    type=click.FloatRange(0, MAX_BUDGET_DOLLARS),
    default=0.0,
    metavar="DOLLARS",
    help="Stop once the engine has reported this cost",
)
@click.option(
    "--issue", metavar="NUMBER|URL", help="Resolve this issue instead of TEXT; implies --pr"
)
@PULL_REQUEST_OPTION
def command(invocation: Invocation, **values: Any) -> None:
    """Run TEXT as a background task, with an agent or with a built-in method.

    An agent works in a sandbox on a clone of the current git repository, on your other machines if
    you have any. The task's first line is announced to your cluster. With --plan, --on, --squad and
    --check are defaults. `sleep 5 seconds`, `echo TEXT` and `noop` need no agent.

    Note: The command prints the task's ID. At a terminal, it then waits until the task is accepted
    and setup and check pass on your commit; Enter skips that. The task survives crashes and
    reboots. The sandbox hides your files, also from checks and shell tasks.

    Note: A plan has a [[task]] table for each task, with the keys name, text and optionally after =
    ["NAME"]. --attach adds to each task.
    """
    if get_agent_name(Caller()) != TURN_PROGRAM:
        names = [option for name, option in _CONTRADICT_ISSUE.items() if values[name]]
        if names and values["issue"] is not None:
            raise UsageError(f"{names[0]} and --issue contradict each other; remove one")
        submit_work(invocation, **values)
        return
    allowed = (*_TURN_PARAMETERS, "no_repo", "timeout", "wait_start")
    _reject_in_turn([name for name in values if name not in allowed])
    _add_turn_task(invocation, **{name: values[name] for name in _TURN_PARAMETERS})


def submit_work(
    invocation: Invocation,
    *,
    text: str | None,
    wait: bool,
    wait_start: bool | None,
    timeout: float,
    method: str,
    attach: tuple[str, ...],
    no_repo: bool,
    budget: float,
    plan_path: str | None = None,
    priority: int = 2,
    after: str = "",
    key: str | None = None,
    issue: str | None = None,
    **fields: Any,
) -> None:
    """Submit the task or the plan that the options of `peer do` describe, and report on it."""
    timeout_s = validate_timeout(timeout)
    # Each remaining option is named after the field that it sets.
    options = TaskOptions(budget=to_micro_usd(budget), **fields)
    if no_repo and (options.repo or options.uncommitted):
        option = "--repo" if options.repo else "--uncommitted"
        raise UsageError(f"{option} and --no-repo contradict each other; remove one")
    request: NewTask | Plan
    if plan_path is not None:
        reject_task_options(text)
        request = read_plan(plan_path, options, attach)
    elif text is None and issue is None and method not in TEXTLESS_METHODS:
        raise UsageError("no task text given; pass it as an argument or use --file F")
    elif wait and options.every:
        raise UsageError("a recurring task never finishes; remove --wait")
    else:
        dependencies = tuple(after.lower().replace(",", " ").split())
        request = NewTask(text or "", method, options, priority, dependencies, attach)
    peer = invocation.open_context()
    if issue is not None and isinstance(request, NewTask):
        prepared = prepare_named_issue(peer, issue, request)
    else:
        prepared = prepare_tasks(
            peer, request, "interactive", key=key, use_current_repository=not no_repo
        )
    run = run_plan if prepared.plan else _run_task
    run(invocation, peer, prepared, WaitOptions(timeout_s, for_start=wait_start, for_result=wait))


def _reject_in_turn(names: list[str]) -> None:
    """Raise UsageError if the command line has an option with one of these parameter names."""
    context = click.get_current_context()
    for parameter in context.command.params:
        source = context.get_parameter_source(parameter.name or "")
        if parameter.name in names and source == ParameterSource.COMMANDLINE:
            raise UsageError(
                f"a turn cannot use {parameter.opts[0]}",
                "give only the text, --kind, --attach, --after, --repo, --method and --budget; "
                "the task's end starts a turn",
            )


def _add_turn_task(
    invocation: Invocation,
    text: str | None,
    repo: str,
    attach: tuple[str, ...],
    after: str,
    **fields: Any,
) -> None:
    """Add the task of a turn's command, and print its id."""
    from peer.coding.tasks.turns.tasks import add_task  # The user's command needs no agent's code.

    agent = invocation.open_context()
    if not is_agent_home(agent.home):
        raise UsageError(f"a turn cannot add tasks as {agent.name}; remove --as")
    path = repo and os.path.abspath(repo)
    files = [os.path.abspath(file) for file in attach]
    task = add_task(
        agent,
        text or "",
        repository=path,
        attach=files,
        after=after.replace(",", " ").split(),
        **fields,
    )
    if invocation.json:
        output.print_json({"id": task.id, "state": task.state})
    else:
        click.echo(task.id[: output.ID_CHARS])


def _run_task(
    invocation: Invocation, peer: LocalPeer, prepared: PreparedTasks, waiting: WaitOptions
) -> None:
    [task], _ = submit_and_describe(invocation, peer, prepared)
    assignee = prepared.runners[""]
    if waiting.for_result:
        [task] = wait_with_progress(peer, [task], waiting.timeout_s)
        _report_remote_sandbox(peer, task, prepared.tasks[""].options)
        if task.method == PLAN and task.state == "review":
            print_operation_result(invocation, show_task.run(peer, {"id": task.id}))
        else:
            [task], error = publish_results(peer, [task])
            _print_result(invocation, peer, task, prepared.omissions)
            if error:
                raise error
        return
    [task] = report_start(
        invocation,
        peer,
        [task],
        [task.id],
        lambda tasks: dump_submitted_task(peer, tasks[0]) | {"omissions": prepared.omissions},
        waiting,
    )
    _print_next_step(invocation, task, assignee)


def _print_next_step(invocation: Invocation, task: TaskSummary, assignee: str | None) -> None:
    """Print the commands for following a new task, or raise if it needs approval."""
    if task.awaiting_approval and task.state == "waiting":
        raise HumanNeededError("a steward has to approve this task first; `peer approve` lists it")
    if not invocation.json:
        output.print_note(_format_submission(task, assignee))


def _report_remote_sandbox(peer: LocalPeer, task: TaskSummary, options: TaskOptions) -> None:
    """Tell the submitter if another peer ran the task without a sandbox."""
    if not options.is_remote:
        return
    mode = get_task(peer, task.id).details["result_metadata"].get("sandbox")
    if mode in SANDBOX_MODES:
        output.print_note(
            f"the sandbox on {output.sanitize_line(task.runner)} is {SANDBOX_MODES[mode]}"
        )


def _format_submission(task: TaskSummary, assignee: str | None) -> str:
    """Describe a new task's state and the commands to watch it and send it notes."""
    short_id = task.id[: output.ID_CHARS]
    is_starting = task.state in ("submitted", "open", "running")
    if task.method == PLAN and assignee and is_starting:
        return f"{assignee} will draft a plan; then read it with `peer task show {short_id}`"
    parts = [
        f"{assignee} will run it" if assignee and is_starting else describe_task_state(task),
        f"`peer task log --follow {short_id}`",
    ]
    return " · ".join([*parts, f"`peer task tell {short_id} TEXT`"] if assignee else parts)


def _list_result_notes(task: TaskSummary) -> Iterator[str]:
    """Yield the lines that follow a result: its runner, its evidence and the next commands."""
    short_id = task.id[: output.ID_CHARS]
    if task.reason:
        yield task.reason
    if task.engine:
        yield f"run by {task.runner_with_engine}"
    if task.evidence:
        yield f"evidence: {describe_result(task.evidence, task.changed_tests, task.tests_passed)}"
    yield from format_omissions(task.not_checked)
    if task.awaited_pull_request and not task.needs_acceptance:
        yield describe_publication(task) or f"not published yet; see `peer task show {short_id}`"
    elif task.is_unmerged:
        ending = " asks you to accept it" if task.needs_acceptance else ""
        yield f"`peer task diff {short_id}` · `{task.merge_command}`{ending}"
    elif task.needs_acceptance:
        yield f"`peer task accept {short_id}` · `peer task reject {short_id} WHY`"


def _print_result(
    invocation: Invocation, peer: LocalPeer, task: TaskSummary, omissions: list[Omission]
) -> None:
    """Print a finished task's result, or raise the error that explains why it has none."""
    short_id = task.id[: output.ID_CHARS]
    if invocation.json:
        output.print_json(task.to_json() | {"omissions": omissions})
    elif task.state == "done":
        # The result is untrusted, so commands in it are not completed.
        click.echo(output.sanitize_text(task.result or ""))
        for note in _list_result_notes(task):
            output.print_note(output.sanitize_line(note))
    elif task.question is not None:
        click.echo("\n".join(format_quoted_text(task.question)), err=True)
    require_baseline(peer, [task])
    for hint in task.hints:
        output.print_warning(hint)
    if (stored := peer.home[TaskStore].get(task.id)).is_stopped_short:
        output.print_note(f"you can also {describe_early_acceptance(stored)}")
    if task.state != "done":
        error = SomaError if task.state in FINISHED_STATES else HumanNeededError
        raise error(
            f"task {short_id} {describe_task_state(task)}",
            _NEXT_STEPS.get(task.state, "see `peer task show {}`").format(short_id),
        )
