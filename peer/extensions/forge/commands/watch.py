"""`peer forge watch`, `unwatch` and `status`: follow the issues of a repository."""

from __future__ import annotations

import os
from collections.abc import Iterator
from typing import Any

import click

from peer.extensions.forge.commands import group
from peer.extensions.forge.polling.commands import unwatch_repository, watch_repository
from peer.extensions.forge.polling.poll import poll_now
from peer.extensions.forge.storage.forge import ForgeIssueStore
from peer.extensions.forge.views import summarize_forges
from peer.extensions.tasks.budgets.limits import MAX_BUDGET_DOLLARS, to_micro_usd
from peer.extensions.tasks.dispatch.launcher import start_worker
from peer.extensions.tasks.storage.options import TaskOptions
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.formatting import output
from peer.interfaces.formatting.terminal import wrap_line
from peer.kernel.base import lock
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.base.text import Row, format_minute, format_usd
from peer.service.scheduling.demand import update_service_demand
from peer.service.scheduling.service import should_service_run

_CI_WARNING = (
    "each push runs an agent's code in your CI, outside the sandbox and before a person has read "
    "it; give no secrets to CI on peer/* branches. Changes to CI files and results for strangers' "
    "issues wait for your review."
)


@group.command(
    "watch",
    short_help="Turn a repository's labelled issues into pull requests.",
    examples=[
        "peer forge watch",
        "peer forge watch https://github.com/OWNER/NAME --squad dev",
        "peer forge watch ~/shop --engine claude --reviewer scout --budget 50",
    ],
)
@click.argument("source", metavar="[DIR|URL]", default=os.curdir)
@click.option("--label", default="peer", metavar="L", help="Label of the issues  [default: peer]")
@click.option("--on", default="", metavar="PEER", help="Run the tasks on this peer, not here")
@click.option("--squad", default="", metavar="S", help="Run them on free members of this squad")
@click.option("--engine", default="", metavar="E", help="Agent program, such as codex")
@click.option("--model", default="", metavar="M", help="Model for the engine to use")
@click.option("--reviewer", default="", metavar="PEER", help="Peer whose agent reviews results")
@click.option("--check", default="", metavar="COMMAND", help="Command that results must pass")
@click.option(
    "--trust",
    multiple=True,
    metavar="ACCOUNT",
    help="Also let this account or bot start and steer work; repeatable",
)
@click.option(
    "--budget",
    type=click.FloatRange(0.01, MAX_BUDGET_DOLLARS),
    default=20.0,
    metavar="DOLLARS_A_DAY",
    help="Maximum cost in any 24 hours  [default: 20]",
)
def watch(
    invocation: Invocation,
    source: str,
    label: str,
    trust: tuple[str, ...],
    budget: float,
    **fields: Any,
) -> None:
    """Turn each issue that a trusted person labels into a task, and then into a pull request.

    Run this on one machine that stays on. It polls every minute, starting with the issues that have
    the label already. The repository is the current one, a clone, or a URL, which is cloned for
    you. Repeating the command replaces all of its options.

    Accounts with write access are trusted. Closing an issue or removing its label cancels its task.
    """
    peer = invocation.open_peer().local
    options = TaskOptions(**fields)
    url, warnings = watch_repository(
        peer, source, label, options, trusted=trust, daily_budget=to_micro_usd(budget)
    )
    for warning in warnings:
        output.print_note(warning)
    output.print_warning(_CI_WARNING)
    _refresh(peer)
    if not (should_service_run(peer.folder or "") or lock.is_held(peer.folder, lock.DAEMON_LOCK)):
        output.print_warning("no service is running, so only ticks poll; `peer setup` starts it")
    _print_status(invocation, peer, url)


@group.command(
    "unwatch",
    short_help="Start no more tasks for a repository.",
    examples=["peer forge unwatch", "peer forge unwatch https://github.com/OWNER/NAME"],
)
@click.argument("source", metavar="[DIR|URL]", required=False)
def unwatch(invocation: Invocation, source: str | None) -> None:
    """Start no more tasks for a repository's issues. Existing tasks and pull requests continue."""
    peer = invocation.open_peer().local
    url = unwatch_repository(peer, source)
    update_service_demand(peer)
    lines = [f"Stopped watching {url}"]
    if peer.home[ForgeIssueStore].list_current(url):
        lines.append("Its existing tasks continue; see `peer forge status`")
    output.print_committed(invocation, {"url": url}, lambda: lines)


@group.command(
    "status",
    short_help="Show the polls, issues and pull requests.",
    examples=["peer forge status", "peer forge status --refresh --json"],
)
@click.option("--refresh", is_flag=True, help="Poll and publish now, and then show the result")
def show_status(invocation: Invocation, refresh: bool) -> None:
    """Show each repository's last poll, issues and pull requests.

    Exits with 1 if a poll or a publication has failed, or if polls have stopped.
    """
    peer = invocation.open_peer().local
    if refresh:
        _refresh(peer)
    _print_status(invocation, peer)


def _refresh(peer: LocalPeer) -> None:
    poll_now(peer)
    start_worker(peer)


def _print_status(invocation: Invocation, peer: LocalPeer, url: str = "") -> None:
    """Print the status of all repositories or of one, and exit with 1 if it has a problem."""
    status = summarize_forges(peer)
    if url:
        status["repositories"] = [row for row in status["repositories"] if row["url"] == url]
        status["problems"] = [row for row in status["problems"] if row["subject"] == url]
    output.print_result(invocation, status, lambda: _format_status(status))
    if status["problems"]:
        raise click.exceptions.Exit(1)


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


def _wrap(text: str, indent: int) -> Iterator[str]:
    columns = output.get_terminal_width()
    for line in wrap_line(output.sanitize_line(text), columns and columns - indent):
        yield " " * indent + line
