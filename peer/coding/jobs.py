"""The jobs of a tick. Every tick loads this module, so its checks load no stores."""

from __future__ import annotations

from contextlib import suppress

from peer.coding.forge.schedule import is_poll_due
from peer.coding.pools.state_keys import POOL_CLEANUP_STAMP
from peer.coding.tasks.state_keys import CAPACITY, LATE_REPORT, UNREPORTED_WORK, WATCHED_TASKS
from peer.coding.tasks.storage.statistics import (
    has_any_task,
    has_task_work,
    has_wait_news,
    list_task_roles,
    summarize_watched_tasks,
)
from peer.coding.tasks.storage.worker_files import list_open_workspaces
from peer.engines.settings import WORK
from peer.engines.state_keys import ENGINES_STAMP
from peer.home.agent_facts import is_agent_home
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys, statistics
from peer.service.tick.jobs import Job, Tick
from peer.trust.governance.admissions import list_coordinated_pools
from peer.trust.governance.authorization import get_authorization
from soma_protocol import HOUR_MS
from soma_protocol.errors import HomeError


def _sync_tasks(tick: Tick) -> None:
    """Record task capacity for the heartbeat, requeue abandoned tasks and assign ready ones."""
    peer, authorization, report = tick.peer, tick.authorization, tick.report
    member = authorization.member
    is_real = not peer.identity.is_simulated  # A simulation must not offer this machine's engines.
    in_squad = is_real and member is not None and bool(member.squads)
    has_offer = peer.settings[WORK].worker != "auto"
    has_fault = peer.home.problems.list_open("machine_fault")
    if in_squad or has_offer or has_fault or has_any_task(peer.home.db):
        from peer.coding.tasks.dispatch import announcements, assign, assignee, holds
        from peer.coding.tasks.lifecycle.lease_expiry import expire_leases
        from peer.coding.tasks.replication import failover, takeover
        from peer.coding.tasks.storage.lessons import LessonStore
        from peer.coding.tasks.storage.store import TaskStore

        takeover.check_own_epoch(peer)
        if authorization.may_act:
            holds.review_waiting_tasks(peer)
        if peer.home[TaskStore].list_unfinished_by_agents():
            from peer.coding.tasks.turns.supervision import review_agent_tasks

            review_agent_tasks(peer)
        assignee.record_capacity(peer, may_act=authorization.may_act)
        if authorization.may_act:
            assignee.cancel_unauthorized_tasks(peer)
            report.problems += expire_leases(peer)
            report.problems += failover.supervise_coordinators(peer)
            assign.dispatch_pending(peer, may_pack=False)
            if peer.home[LessonStore].list_due():
                from peer.coding.tasks.learning.lessons import settle_lessons

                report.problems += settle_lessons(peer)
        announcements.record_announcements(peer)
    elif is_real and peer.folder is not None:
        _advertise_engines(peer, may_act=authorization.may_act)


def _advertise_engines(peer: LocalPeer, *, may_act: bool) -> None:
    """Record the capacity of a peer without tasks, so that it can get one that names an engine.

    The search for programs is too slow for every idle tick, so it is repeated hourly, and after a
    change of the settings or of the user's environment.
    """
    work = peer.settings[WORK]
    stamp = f"{peer.clock.wall_ms() // HOUR_MS} {may_act} {work.light} {work.normal} {work.hard}"
    if peer.home.state.get(ENGINES_STAMP) == stamp:
        return
    from peer.coding.tasks.dispatch import assignee
    from peer.engines.selection import ranking

    if ranking.list_offered_engines(peer) or peer.home.state.get(CAPACITY):
        assignee.record_capacity(peer, may_act=may_act)
    with peer.home.transaction(durable=False):
        peer.home.state.put(ENGINES_STAMP, stamp)


def _shorten_heartbeat_interval(tick: Tick) -> None:
    from peer.coding.tasks.heartbeat.cadence import shorten_promised_interval

    shorten_promised_interval(tick.peer)


def _delete_old_tasks(tick: Tick) -> None:
    from peer.coding.tasks.retention import delete_old_tasks

    delete_old_tasks(tick.peer)


def _start_worker(tick: Tick) -> None:
    """Start the worker process if there may be work. It does not need the shared folder."""
    peer = tick.peer
    if (
        has_task_work(peer.home.db)
        or any(peer.home.state.list_suffixes(UNREPORTED_WORK))
        or any(peer.home.state.list_suffixes(LATE_REPORT))
        or list_open_workspaces(peer)
        or is_poll_due(peer)
    ):
        from peer.coding.tasks.dispatch.launcher import start_worker

        start_worker(peer)
    elif list_task_roles(peer.home.db):
        from peer.service.scheduling.demand import update_service_demand

        update_service_demand(peer)


def _notice_ends(tick: Tick) -> None:
    """Let this tick report on the watched tasks if one has changed, or may be merged by hand."""
    home = tick.peer.home
    stamp, awaits_user = summarize_watched_tasks(home.db)
    if awaits_user:
        from peer.coding.code.results import refresh_results

        refresh_results(tick.peer, may_move=False)
    if awaits_user or stamp != (home.state.get(WATCHED_TASKS) or ""):
        with home.transaction(durable=False):
            home.state.put(WATCHED_TASKS, stamp)
            home.state.delete(state_keys.ASSIGNMENT_INPUTS)


def _update_waiting_tasks(tick: Tick) -> None:
    from peer.coding.tasks.submission.awaited import update_waiting_tasks

    update_waiting_tasks(tick.peer)


def _prepare_for_hooks(tick: Tick) -> None:
    """Index new items and store the discredited authors, so that a prompt waits for neither."""
    peer = tick.peer
    if peer.folder is None:
        return
    home = peer.home
    summary = statistics.summarize_knowledge(home.db)
    if not summary or summary == home.state.get(state_keys.KNOWLEDGE_STAMP):
        return
    from peer.coding.lessons.triggers.lookup import index_triggers
    from peer.knowledge.reputation.scores import ReputationScorer
    from peer.knowledge.storage.index import KnowledgeIndex

    with suppress(HomeError):  # The next search does the work instead, or reports the error.
        home[KnowledgeIndex].update(peer.progress)
        index_triggers(home)
        discredited = " ".join(ReputationScorer(home, peer.address).list_discredited())
        with home.transaction(durable=False):
            home.state.put_all(
                {state_keys.KNOWLEDGE_STAMP: summary, state_keys.DISCREDITED_PEERS: discredited}
            )


def _may_withhold_wakes(tick: Tick) -> bool:
    home = tick.peer.home
    query = "SELECT 1 FROM agent_wake_cause WHERE withheld IS NOT NULL LIMIT 1"
    return bool(home.db.read_cached(query) or home.problems.get_subjects("withheld_wake"))


def _update_wake_problems(tick: Tick) -> None:
    from peer.coding.sessions.runtime.withheld import update_wake_problems

    update_wake_problems(tick.peer)


def _prune_sessions(tick: Tick) -> None:
    from peer.coding.sessions.runtime.registry import prune_sessions

    with tick.peer.home.transaction():
        prune_sessions(tick.peer)


def _has_working_session(tick: Tick) -> bool:
    query = "SELECT 1 FROM agent_session WHERE ended_at IS NULL AND (stuck <> '' OR state = 'busy')"
    return bool(tick.peer.home.db.read_cached(query))


def _end_dead_sessions(tick: Tick) -> None:
    from peer.coding.sessions.runtime.registry import end_dead_sessions

    end_dead_sessions(tick.peer)  # This starts the delay of the notification about them.


def _has_pull_requests(tick: Tick) -> bool:
    return tick.peer.home.db.read_one("SELECT 1 FROM pull_request") is not None


def _prune_pull_requests(tick: Tick) -> None:
    from peer.coding.forge.storage.pull_requests import PullRequestStore
    from peer.coding.tasks.storage.store import TaskStore

    home = tick.peer.home
    with home.transaction():
        for row in home[PullRequestStore].list_all():
            if not any(map(home[TaskStore].exists, row.tasks)):
                home[PullRequestStore].delete(row.branch)


def _update_leases(tick: Tick) -> None:
    from peer.coding.pools.pool_leases import update_leases

    update_leases(tick.peer)
    tick.authorization = get_authorization(tick.peer)


def _has_known_pools(tick: Tick) -> bool:
    roster = tick.authorization.roster
    has_pools = (roster and roster.pools) or tick.peer.home.state.get(POOL_CLEANUP_STAMP)
    return bool(has_pools) and not tick.authorization.withheld_orders


def _remove_departed_workers(tick: Tick) -> None:
    from peer.coding.pools.pool_cleanup import remove_departed_workers

    remove_departed_workers(tick.peer)


PROCESSED = (
    Job("pools", _update_leases, lambda tick: list_coordinated_pools(tick.peer), acts=False),
)
SENDING = (
    Job(
        "heartbeat interval",
        _shorten_heartbeat_interval,
        lambda tick: tick.peer.is_resident,
        acts=False,
    ),
    Job("tasks", _sync_tasks, lambda tick: not is_agent_home(tick.peer.home), acts=False),
    Job("watched tasks", _notice_ends, lambda tick: has_any_task(tick.peer.home.db), acts=False),
    Job("former workers", _remove_departed_workers, _has_known_pools, acts=False, in_pools=False),
)
RETENTION = (
    Job("old sessions", _prune_sessions),
    Job("old tasks", _delete_old_tasks, lambda tick: has_any_task(tick.peer.home.db)),
    Job("old pull requests", _prune_pull_requests, _has_pull_requests),
)
WRITTEN = (
    Job("waiting tasks", _update_waiting_tasks, lambda tick: has_wait_news(tick.peer.home.db)),
    Job("search index", _prepare_for_hooks, acts=False),
    Job("wake problems", _update_wake_problems, _may_withhold_wakes, acts=False),
)
ENDED = (
    Job("dead sessions", _end_dead_sessions, _has_working_session, acts=False),
    Job("worker", _start_worker, lambda tick: tick.peer.folder, acts=False),
)
