"""`peer forge watch` and `status`: follow the issues of a repository.

The clients are imported lazily, because every list of operations loads this module.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from typing import Annotated

from peer.coding.forge.storage.forge import ForgeIssueStore
from peer.coding.forge.views import summarize_forges
from peer.coding.tasks.budgets.limits import MAX_BUDGET_DOLLARS, to_micro_usd
from peer.coding.tasks.storage.options import TaskOptions
from peer.engines.omissions import Omission, format_omissions
from peer.home import lock
from peer.home.local_peer import LocalPeer
from peer.home.text import Row, format_count, format_minute, format_usd
from peer.interfaces.formatting import output
from peer.interfaces.formatting.terminal import wrap_line
from peer.interfaces.operation import Result, operation
from peer.interfaces.parameters import Param
from soma_protocol.errors import SomaError

_CI_WARNING = (
    "each push runs an agent's code in your CI, outside the sandbox and before a person has read "
    "it; give no secrets to CI on peer/* branches. Changes to CI files wait for your review."
)


@operation(
    "forge watch",
    examples=[
        "peer forge watch",
        "peer forge watch https://github.com/OWNER/NAME --squad dev",
        "peer forge watch ~/shop --engine claude --reviewer scout --budget 50",
        "peer forge watch --remove",
    ],
)
def watch(
    peer: LocalPeer,
    source: Annotated[str, Param(metavar="DIR|URL")] = "",
    *,
    label: Annotated[str, Param(metavar="L")] = "peer",
    on: Annotated[str, Param(metavar="PEER")] = "",
    squad: Annotated[str, Param(metavar="S")] = "",
    engine: Annotated[str, Param(metavar="E")] = "",
    model: Annotated[str, Param(metavar="M")] = "",
    reviewer: Annotated[str, Param(metavar="PEER")] = "",
    check: Annotated[str, Param(metavar="COMMAND")] = "",
    trust: Annotated[Sequence[str], Param(metavar="ACCOUNT")] = (),
    budget: Annotated[float, Param(metavar="DOLLARS", bounds=(0.01, MAX_BUDGET_DOLLARS))] = 20,
    remove: bool = False,
) -> Result[Row]:
    """Turn a repository's labelled issues into pull requests.

    Run it on one machine that stays on, which polls every minute. Only labels set by trusted
    accounts, or those with write access, count. Repeating the command replaces all of its options.
    Closing an issue or removing its label cancels its task.

    Note: It starts with the issues that have the label already. The repository is the current one,
    a clone, or a URL, which is cloned for you.

    Args:
        label: Label of the issues.
        on: Run the tasks on this peer, not here.
        squad: Run them on free members of this squad.
        engine: Agent program, such as codex.
        model: Model for the engine to use.
        reviewer: Peer whose agent reviews results.
        check: Command that results must pass.
        trust: Also let this account or bot start and steer work.
        budget: Maximum cost in any 24 hours.
        remove: Start no more tasks; existing ones continue.
    """
    from peer.coding.forge.polling.commands import unwatch_repository, watch_repository
    from peer.service.scheduling.demand import update_service_demand
    from peer.service.scheduling.service import should_service_run

    if remove:
        url = unwatch_repository(peer, source or None)
        update_service_demand(peer)
        lines = [f"Stopped watching {url}"]
        if peer.home[ForgeIssueStore].list_current(url):
            lines.append("Its existing tasks continue; see `peer forge status`")
        return Result({"url": url}, lines)
    options = TaskOptions(
        on=on, squad=squad, engine=engine, model=model, reviewer=reviewer, check=check
    )
    url, warnings = watch_repository(
        peer, source or os.curdir, label, options, trusted=trust, daily_budget=to_micro_usd(budget)
    )
    warnings.append(_CI_WARNING)
    _refresh(peer)
    if not (should_service_run(peer.folder or "") or lock.is_held(peer.folder, lock.DAEMON_LOCK)):
        warnings.append("no service is running, so only ticks poll; `peer setup` starts it")
    status = summarize_forges(peer)
    status["repositories"] = [row for row in status["repositories"] if row["url"] == url]
    status["problems"] = [row for row in status["problems"] if row["subject"] == url]
    return _report(status, warnings)


@operation(
    "forge status",
    is_query=True,
    examples=["peer forge status", "peer forge status --refresh --json"],
)
def show_status(peer: LocalPeer, *, refresh: bool = False) -> Result[Row]:
    """Show each repository's last poll, issues and pull requests.

    Exits with 1 if polling or publishing has failed, or if polls have stopped.

    Args:
        refresh: Poll and publish now, and then show the result.
    """
    if refresh:
        _refresh(peer)
    return _report(summarize_forges(peer))


def _report(status: Row, warnings: Sequence[str] = ()) -> Result[Row]:
    count = len(status["problems"])
    error = SomaError(f"{format_count(count, 'problem needs', 'problems need')} your attention")
    return Result(status, _format_status(status), warnings, error=error if count else None)


def _refresh(peer: LocalPeer) -> None:
    from peer.coding.forge.polling.poll import poll_now
    from peer.coding.tasks.dispatch.launcher import start_worker

    poll_now(peer)
    start_worker(peer)


def _format_status(status: Row) -> Iterator[str]:
    if not status["repositories"]:
        yield "No repository is watched; start with `peer forge watch`"
    for repository in status["repositories"]:
        yield from _format_repository(repository)
    for problem in status["problems"]:
        yield ""
        yield from _wrap(problem["text"], 0)
        yield from _wrap(f"→ {problem['remedy']}", 2)


def _format_repository(repository: Row) -> Iterator[str]:
    yield output.bold(output.sanitize_line(repository["url"]))
    if label := repository["label"]:
        budget = format_usd(repository["daily_budget"])
        yield from _wrap(f"watching the label {label}, for up to {budget} a day", 2)
    if repository["trusted"]:
        yield from _wrap(f"also trusting {', '.join(repository['trusted'])}", 2)
    state = repository["state"].replace("_", " ")
    if state == "paused":
        state += f" ({repository['error']})"
    elif repository["error"]:
        state += f", next attempt at {format_minute(repository['next_poll_at'])} UTC"
    elif repository["polled_at"]:
        state += f", last at {format_minute(repository['polled_at'])} UTC"
    yield from _wrap(f"polls: {state}", 2)
    for issue in repository["issues"]:
        task = f"task {issue['task'][: output.ID_CHARS]} " if issue["task"] else ""
        yield f"  issue {issue['number']}: {task}{issue['state'].replace('_', ' ')}"
        for name in ("pull_request", "reason"):
            if issue[name]:
                yield from _wrap(issue[name], 4)
    shown = {issue["pull_request"] for issue in repository["issues"]}
    for request in repository["pull_requests"]:
        if request["url"] not in shown:
            ids = ", ".join(task_id[: output.ID_CHARS] for task_id in request["tasks"])
            yield from _wrap(f"task {ids}: {request['url']}", 2)
    for row in (*repository["issues"], *repository["pull_requests"]):
        for line in format_omissions(Omission(**fields) for fields in row["omissions"]):
            yield from _wrap(f"#{row['number']} {line}", 2)


def _wrap(text: str, indent: int) -> Iterator[str]:
    columns = output.get_terminal_width()
    for line in wrap_line(output.sanitize_line(text), columns and columns - indent):
        yield " " * indent + line
