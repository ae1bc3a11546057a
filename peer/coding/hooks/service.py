"""The coding tools' part in the service, and in a machine's setup, diagnosis and removal."""

from __future__ import annotations

import glob
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path

from peer.coding.forge.schedule import is_poll_due, is_watching
from peer.coding.tasks.heartbeat.cadence import BUSY_TICK_INTERVAL_MS, is_ticking_often
from peer.coding.tasks.state_keys import WATCHED_TASKS
from peer.coding.tasks.storage.statistics import (
    has_any_task,
    list_task_roles,
    summarize_watched_tasks,
)
from peer.coding.tasks.storage.worker_files import OPEN_ATTEMPTS, slot_lock_name
from peer.home import lock
from peer.home.agent_facts import find_host_folder
from peer.home.effective_documents import load_lease_list
from peer.home.findings import Findings
from peer.home.local_peer import LocalPeer
from peer.home.text import format_count
from peer.service.hooks import Identities, Pace, ServiceHooks
from peer.trust.governance.admissions import list_coordinated_pools
from peer.trust.governance.squads import list_own_squads
from soma_protocol.errors import SomaError

DEAD_WORKER_RETRY_MS = 5_000
NEW_WORKER_RETRY_MS = 2_000
_REPORT_INTERVAL_MS = 2_000
_SESSION_TICK_INTERVAL_MS = 20_000  # For noticing a dead session, or a due notification.


class CodingServiceHooks(ServiceHooks):
    """The demands of sessions, tasks, forges and pools."""

    background_commands = ("work",)
    foreign_folders = ("tasks", "mirrors", "repositories", "clones")

    def needs_service(self, peer: LocalPeer) -> bool:
        return bool(list_task_roles(peer.home.db) - {"submitter"}) or is_watching(peer.home.db)

    def get_pace(self, peer: LocalPeer) -> Pace:
        if is_ticking_often(peer):
            pace = Pace("tasks", BUSY_TICK_INTERVAL_MS, is_busy=True, expects_work=True)
        else:
            pace = Pace(expects_work=bool(list_own_squads(peer)))
        if _awaits_first_heartbeat(peer):
            return pace._replace(reason="tasks", interval_ms=NEW_WORKER_RETRY_MS)
        return pace

    def find_tick_reason(self, peer: LocalPeer, elapsed_ms: int, ticked_at: int) -> str:
        if elapsed_ms >= _SESSION_TICK_INTERVAL_MS and _has_session_news(peer, ticked_at):
            return "home"
        if elapsed_ms >= BUSY_TICK_INTERVAL_MS and (is_ticking_often(peer) or is_poll_due(peer)):
            return "tasks"
        if elapsed_ms >= _REPORT_INTERVAL_MS and _has_watched_news(peer):
            return "tasks"
        return "tasks" if elapsed_ms >= DEAD_WORKER_RETRY_MS and _has_dead_worker(peer) else ""

    def diagnose(self, home: str, identities: Identities) -> Findings:
        from peer.coding.sessions.connect.doctor import check_connections, check_sessions
        from peer.coding.tasks.views.sleep import check_sleep_inhibitor

        yield from check_connections(home, [identity for _, identity in identities])
        yield from check_sessions(identities)
        yield from check_sleep_inhibitor(
            home, [entry for entry in identities if not find_host_folder(entry[0])]
        )

    def describe_trusted_member(self, *, is_coordinator: bool) -> Iterable[str]:
        yield "It can wake your sessions, run your tasks with their code, and give you tasks."
        if is_coordinator:
            yield "It will coordinate those tasks, so it should stay on."

    def prepare_departure(self, peer: LocalPeer) -> None:
        from peer.coding.tasks.hand_back import hand_back_work

        hand_back_work(peer)

    def list_departure_warnings(self, peer: LocalPeer) -> Iterable[str]:
        from peer.coding.forge.views import list_departure_warnings

        return list_departure_warnings(peer)

    def list_purge_warnings(self, peer: LocalPeer) -> Iterator[str]:
        from peer.coding.code.merging.unmerged import list_unmerged_tasks
        from peer.coding.tasks.lifecycle.merge_records import list_user_queues

        count = sum(
            task.state != "cancelled"
            for queue in list_user_queues(peer)
            for task in list_unmerged_tasks(peer, queue)
        )
        if count:
            yield f"unmerged work of {format_count(count, 'task')} is lost; see `peer task list`"

    def clean_up(self, folder: str, peer: LocalPeer | None) -> None:
        from peer.coding.code.workspace.check_slots import clean_up_checks
        from peer.coding.tasks.worker.orphans import clean_up_attempts
        from peer.home.processes.child_process import kill_leftover_processes

        with suppress(SomaError):  # The processes of checks must end in any case.
            for path in Path(folder).glob(f"{OPEN_ATTEMPTS}/*"):
                with suppress(OSError), open(path, encoding="utf-8", errors="replace") as record:
                    kill_leftover_processes(folder, record.readline().strip())
            if peer is not None:
                clean_up_attempts(peer)
        if peer is not None:
            clean_up_checks(peer)

    def is_in_use(self, folder: str) -> bool:
        from peer.coding.sessions.runtime.registry import LOCK_PREFIX

        names = glob.glob(f"{LOCK_PREFIX}*.lock", root_dir=folder)
        return any(lock.is_held(folder, name) for name in names)


def _has_watched_news(peer: LocalPeer) -> bool:
    """Return whether a task for which other work waits has changed since the last tick."""
    if not has_any_task(peer.home.db):
        return False
    return summarize_watched_tasks(peer.home.db)[0] != (peer.home.state.get(WATCHED_TASKS) or "")


def _has_dead_worker(peer: LocalPeer) -> bool:
    if peer.folder is None or not has_any_task(peer.home.db):
        return False
    from peer.coding.tasks.storage.rows import AWAITING_SLOT
    from peer.coding.tasks.storage.store import TaskStore

    return any(
        not lock.is_held(peer.folder, slot_lock_name(task.slot or 0))
        for task in peer.home[TaskStore].list_running()
        if task.slot != AWAITING_SLOT
    )


def _awaits_first_heartbeat(peer: LocalPeer) -> bool:
    """Return whether a worker that this peer has just admitted has yet to announce its slots.

    Heartbeats wake no daemon, and the worker may exit if it gets no task soon.
    """
    lists = (load_lease_list(peer.home, pool) for pool in list_coordinated_pools(peer))
    return any(
        0 <= peer.clock.wall_ms() - lease.since < BUSY_TICK_INTERVAL_MS
        and lease.name not in peer.home.neighbours.all()
        for lease_list in filter(None, lists)
        for lease in lease_list.leases
    )


def _has_session_news(peer: LocalPeer, ticked_at: int) -> bool:
    """Return whether a session has died, or a notification has become due since the last tick."""
    from peer.coding.sessions.runtime.registry import list_unrecorded_deaths
    from peer.coding.sessions.storage.agent_sessions import AgentSessionStore

    alert_times = peer.home[AgentSessionStore].list_alert_times(peer.clock.wall_ms())
    return max(alert_times, default=0) > ticked_at or bool(list_unrecorded_deaths(peer.home))
