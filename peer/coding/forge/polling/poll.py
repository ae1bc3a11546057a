"""Poll the repositories on forges, then publish the results that are ready.

A worker runs this when `peer.coding.forge.schedule` says so, and only one runs it at a time. A
repository is polled while it is watched, or has an issue or an open pull request of a task. Every
step derives its work from the forge and the home, so a poll may be killed at any point.
"""

from __future__ import annotations

import traceback

from peer.bus.health.log import MAX_VALUE_CHARS, PeerLog
from peer.coding.forge import schedule as forge_schedule
from peer.coding.forge.clients.errors import OutageError
from peer.coding.forge.polling import repositories
from peer.coding.forge.polling.failures import Failure, assess_failure
from peer.coding.forge.polling.feedback import follow_issues, follow_pull_requests
from peer.coding.forge.polling.intake import sync_issues
from peer.coding.forge.polling.publication import publish_ready_work
from peer.coding.forge.schedule import (
    POLL_INTERVAL_MS,
    POLL_LOCK,
    list_poll_times,
    summarize_pull_request_work,
)
from peer.coding.forge.state_keys import PUBLICATION_RETRY_AT, PUBLICATION_STAMP
from peer.coding.forge.storage.forge import ForgeRepository, ForgeRepositoryStore
from peer.coding.tasks.policy.blockers import find_work_blocker
from peer.home import lock
from peer.home.local_peer import LocalPeer
from peer.home.safe_call import call_safely
from soma_protocol.errors import SomaError


def poll_forges(peer: LocalPeer) -> None:
    """Run the polls and publications that are due, unless another process is doing so."""
    with lock.try_acquire(peer.folder, POLL_LOCK) as is_locked:
        if is_locked:
            _poll_all(peer, is_forced=False)


def poll_now(peer: LocalPeer) -> None:
    """Wait for any running poll, then poll and publish despite any backoff but a rate limit's."""
    with repositories.pause_polls(peer):
        _poll_all(peer, is_forced=True)


def _poll_all(peer: LocalPeer, *, is_forced: bool) -> None:
    home = peer.home
    stamp = summarize_pull_request_work(home.db)
    has_results = forge_schedule.has_new_results(peer)
    should_publish = is_forced or forge_schedule.is_publication_due(peer)
    for url, due_ms in list_poll_times(home.db).items():
        repository = home[ForgeRepositoryStore].get(url)
        # A new result must not be published for an issue that was closed since the last poll.
        is_early = is_forced or (has_results and not repository.error_code)
        is_limited = repository.error_code == "rate_limit"
        if forge_schedule.is_due(peer, due_ms) or (is_early and not is_limited):
            _poll_repository(peer, repository)
    is_blocked = bool(find_work_blocker(peer))
    if should_publish and not is_blocked:
        publish_ready_work(peer)
    with home.transaction(durable=False):
        if should_publish:
            home.state.put(PUBLICATION_STAMP, stamp)
        if should_publish and is_blocked:
            home.state.put(PUBLICATION_RETRY_AT, peer.clock.wall_ms() + POLL_INTERVAL_MS)
        repositories.reset_unpolled(peer)


def _poll_repository(peer: LocalPeer, repository: ForgeRepository) -> None:
    outcome = call_safely(_run_steps, peer, repository)
    now_ms = peer.clock.wall_ms()
    count = repository.failure_count + 1
    failure = None
    if blocker := find_work_blocker(peer):
        failure = Failure("paused", "info", blocker, "", now_ms + POLL_INTERVAL_MS)
    elif isinstance(outcome, Exception):
        failure = assess_failure(outcome, count, now_ms)
        if not isinstance(outcome, SomaError):
            trace = "".join(traceback.format_exception(outcome))[-MAX_VALUE_CHARS:]
            log = PeerLog(peer.folder, peer.name, peer.clock)
            log.write("error", "crash", text=f"a poll failed: {failure.text}", traceback=trace)
    elif outcome:
        subject, error = outcome[0]
        failure = assess_failure(error, count, now_ms)
        failure = failure._replace(code="partial", text=f"{subject}: {failure.text}")
        if not isinstance(error, OutageError):  # The other issues must not wait.
            failure = failure._replace(retry_at=now_ms + POLL_INTERVAL_MS)
    _record_poll(peer, repository, failure)


def _run_steps(peer: LocalPeer, repository: ForgeRepository) -> list[tuple[str, SomaError]]:
    """Poll a repository, and return the failures of single issues and pull requests."""
    if find_work_blocker(peer):
        return []
    context = repositories.open_context(peer, repository)
    follow_pull_requests(context)
    sync_issues(context)
    follow_issues(context)
    return context.failures


def _record_poll(peer: LocalPeer, repository: ForgeRepository, failure: Failure | None) -> None:
    home, url, now_ms = peer.home, repository.url, peer.clock.wall_ms()
    store = home[ForgeRepositoryStore]
    with home.transaction(durable=False):
        if failure is None:
            store.update(url, polled_at=now_ms, next_poll_at=now_ms + POLL_INTERVAL_MS)
            store.update(url, failure_count=0, error_code="", error="")
            home.problems.resolve("forge", now_ms, url)
            return
        code, severity, text, remedy, retry_at = failure
        store.update(url, next_poll_at=retry_at, error_code=code, error=text)
        if code != "paused":  # A halt has an action item of its own.
            store.update(url, failure_count=repository.failure_count + 1)
            home.problems.open_or_update("forge", severity, f"{url}: {text}", remedy, now_ms, url)
