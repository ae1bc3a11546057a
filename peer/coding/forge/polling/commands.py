"""Carry out the user's requests to watch a repository, to work on one issue, and to publish."""

from __future__ import annotations

import os
import re
from collections.abc import Sequence
from contextlib import suppress

from peer.coding.forge.polling import repositories
from peer.coding.forge.polling.context import PollContext
from peer.coding.forge.polling.issues import prepare_issue
from peer.coding.forge.polling.poll import poll_now
from peer.coding.forge.pull_requests.state import has_unpublished_work
from peer.coding.forge.storage.forge import ForgeIssueStore, ForgeRepositoryStore
from peer.coding.tasks.dispatch.assign import validate_remote_task
from peer.coding.tasks.dispatch.engine_offers import split_engine_option
from peer.coding.tasks.dispatch.launcher import start_worker
from peer.coding.tasks.storage.options import USER_ORIGIN, TaskOptions, TaskOrigin
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.submission.prepare import PreparedTasks, prepare_tasks
from peer.coding.tasks.submission.request import NewTask
from peer.coding.tasks.wire.task_messages import ForgeOrigin
from peer.coding.tasks.wire.tasks import AGENT, PLAN
from peer.home.caller import get_agent_name, require_user
from peer.home.local_peer import LocalPeer
from peer.trust.policy import show
from soma_protocol.errors import HumanNeededError, NotFoundError, SomaError, UsageError
from soma_protocol.records import replace

_ISSUE = re.compile(r"(?:#|(https?://\S+)/issues/)?([1-9][0-9]{0,9})/?(?:[?#]\S*)?")
_ACCOUNT = re.compile(r"[\w.-]{1,100}(?:\[bot\])?", re.ASCII)
_SAMPLE_TEXT = "Resolve an issue."


def watch_repository(
    peer: LocalPeer,
    source: str,
    label: str,
    options: TaskOptions,
    *,
    trusted: Sequence[str],
    daily_budget: int,
) -> tuple[str, list[str]]:
    """Turn a repository's labelled issues into tasks from now on, replacing any earlier settings.

    Args:
        peer: The local peer, which submits the tasks.
        source: A clone's directory or the repository's URL.
        label: The label.
        options: The options of each task.
        trusted: The accounts that may start and steer work although they cannot write.
        daily_budget: The limit on the tasks' cost in 24 hours, in millionths of a dollar.

    Returns:
        The repository's web address, and warnings about how its tasks will run.

    Raises:
        SomaError: An argument, the repository or the token is unusable, or the caller is an agent.
    """
    require_user(peer.caller, "watch a repository")
    label = label.strip()
    if not label or "," in label or not label.isprintable():
        raise UsageError("the label is empty or has a comma", "name one label, such as `peer`")
    accounts = tuple(dict.fromkeys(name.removeprefix("@").lower() for name in trusted))
    if not all(map(_ACCOUNT.fullmatch, accounts)):
        raise UsageError("--trust takes one account's name", "repeat the option for several")
    context = repositories.connect_repository(peer, source)
    options, warnings = _check_options(context, options)
    url, path = context.repository.url, context.repository.path
    store = peer.home[ForgeRepositoryStore]
    with repositories.pause_polls(peer), peer.home.transaction():
        if store.get(url).label != label:
            _release_issues(peer, url)
        store.set_options(url, options, accounts)
        store.update(url, path=path, label=label, daily_budget=daily_budget, next_poll_at=0)
        for row_id in peer.home[TaskStore].list_postponed("daily_budget"):  # It may be larger now.
            peer.home[TaskStore].update(row_id, not_before_ms=0)
    return url, warnings


def unwatch_repository(peer: LocalPeer, source: str | None) -> str:
    """Start no more tasks for a repository, and return its web address. Existing ones continue.

    Args:
        peer: The local peer.
        source: A clone or a URL. None means the only watched repository, or else the current one.

    Raises:
        NotFoundError: It is not watched.
    """
    require_user(peer.caller, "stop watching a repository")
    matches = [row for row in peer.home[ForgeRepositoryStore].list_all() if row.label]
    if source or len(matches) > 1:
        source = source or os.curdir
        # The clone or the server may be gone.
        named = [row for row in matches if source == row.url or os.path.abspath(source) == row.path]
        url = named[0].url if named else repositories.locate_source(peer, source).url
        matches = [row for row in matches if row.url.lower() == url.lower()]
    if not matches:
        raise NotFoundError("no such repository is watched", "see `peer forge status`")
    url = matches[0].url
    with repositories.pause_polls(peer), peer.home.transaction():
        peer.home[ForgeRepositoryStore].update(url, label="")
        _release_issues(peer, url)
        repositories.reset_unpolled(peer)
    return url


def prepare_named_issue(peer: LocalPeer, reference: str, request: NewTask) -> PreparedTasks:
    """Return the task for an issue, given by its URL or by its number in the request's repository.

    Raises:
        SomaError: The issue, the repository or the token is unusable, or the caller is an agent.
    """
    require_user(peer.caller, "submit an issue")
    match = _ISSUE.fullmatch(reference)
    if match is None:
        raise UsageError("--issue takes an issue's number or URL", "use a form such as `12`")
    if request.method == PLAN:
        raise UsageError("an issue becomes a single task", "remove --method")
    source = request.options.repo or os.curdir
    if match[1]:
        url = repositories.locate_source(peer, match[1]).url
        if not _is_clone_of(peer, source, url):
            if request.options.repo:
                raise UsageError(f"{source} is not a clone of {url}", "remove --repo")
            source = url
    context = repositories.connect_repository(peer, source)
    issue = context.forge.get_issue(int(match[2]))
    return prepare_issue(context, issue, request)


def publish_requested(peer: LocalPeer, ids: Sequence[str]) -> SomaError | None:
    """Run the automatic publication now if one of some tasks waits for it, except for an agent.

    Returns:
        The reason why one is left unpublished, if any. It is a HumanNeededError if the result is
        held, for example until the user accepts it.
    """
    if _list_unpublished(peer, ids):
        poll_now(peer)
        start_worker(peer)
    short_ids = [task_id[:8] for task_id in _list_unpublished(peer, ids)]
    if not short_ids:
        return None
    for _, _, subject, _, text, remedy, *_ in peer.home.problems.list_open("publication"):
        if subject in short_ids:
            return SomaError(show(peer, text), remedy)
    return HumanNeededError(
        f"task {short_ids[0]} is not published yet", f"run `peer task merge {short_ids[0]} --pr`"
    )


def _list_unpublished(peer: LocalPeer, ids: Sequence[str]) -> list[str]:
    """Return the tasks that wait for a requested pull request, if the caller may open it."""
    if get_agent_name(peer.caller):
        return []
    tasks = map(peer.home[TaskStore].get, ids)
    return [
        task.id for task in tasks if task.options.pull_request and has_unpublished_work(peer, task)
    ]


def _is_clone_of(peer: LocalPeer, path: str, url: str) -> bool:
    with suppress(SomaError):
        return repositories.locate_source(peer, path).url.lower() == url.lower()
    return False


def _check_options(context: PollContext, options: TaskOptions) -> tuple[TaskOptions, list[str]]:
    """Reject now what would fail every task later; return the options to store, and warnings."""
    peer, repository = context.peer, context.repository
    if not options.is_remote:  # The user's other machines may be laptops.
        options = replace(options, on=peer.name)
    request = NewTask(
        _SAMPLE_TEXT, AGENT, replace(options, repo=repository.path, pull_request=True)
    )
    origin = TaskOrigin(forge=ForgeOrigin(repository=repository.url))
    prepared = prepare_tasks(peer, request, "interactive", origin=origin)
    options = prepared.tasks[""].options
    if options.is_remote:
        validate_remote_task(peer, _SAMPLE_TEXT, AGENT, split_engine_option(options), origin)
    if options.reviewer:
        review = TaskOptions(on=peer.full_address(options.reviewer))
        validate_remote_task(peer, _SAMPLE_TEXT, AGENT, review, USER_ORIGIN)
    return options, list(dict.fromkeys(prepared.warnings))


def _release_issues(peer: LocalPeer, url: str) -> None:
    """Let the tasks of a former label continue as if the user had submitted them."""
    for issue in peer.home[ForgeIssueStore].list_current(url):
        if issue.task:
            peer.home[ForgeIssueStore].update(issue, label_event="")
        else:
            peer.home[ForgeIssueStore].update(issue, state="ended")
