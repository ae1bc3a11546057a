"""The tasks' part in the service and in a machine's setup."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import suppress
from pathlib import Path

from peer.coding.tasks.heartbeat.cadence import BUSY_TICK_INTERVAL_MS, is_ticking_often
from peer.coding.tasks.storage.statistics import has_any_task, list_task_roles
from peer.coding.tasks.storage.worker_files import OPEN_ATTEMPTS, slot_lock_name
from peer.home import lock
from peer.home.agent_facts import find_host_folder
from peer.home.findings import Findings
from peer.home.local_peer import LocalPeer
from peer.service.hooks import Identities, Pace, ServiceHooks
from peer.trust.governance.squads import list_own_squads

DEAD_WORKER_RETRY_MS = 5_000


class TaskServiceHooks(ServiceHooks):
    """The hooks of this extension."""

    background_commands = ("work",)
    foreign_folders = ("tasks", "mirrors", "repositories")

    def needs_service(self, peer: LocalPeer) -> bool:
        return bool(list_task_roles(peer.home.db) - {"submitter"})

    def get_pace(self, peer: LocalPeer) -> Pace:
        if is_ticking_often(peer):
            return Pace("tasks", BUSY_TICK_INTERVAL_MS, is_busy=True, expects_work=True)
        return Pace(expects_work=bool(list_own_squads(peer)))

    def find_tick_reason(self, peer: LocalPeer, elapsed_ms: int, ticked_at: int) -> str:
        is_due = elapsed_ms >= BUSY_TICK_INTERVAL_MS and is_ticking_often(peer)
        is_due = is_due or (elapsed_ms >= DEAD_WORKER_RETRY_MS and _has_dead_worker(peer))
        return "tasks" if is_due else ""

    def diagnose(self, home: str, identities: Identities) -> Findings:
        from peer.coding.tasks.views.sleep import check_sleep_inhibitor

        yield from check_sleep_inhibitor(
            home, [entry for entry in identities if not find_host_folder(entry[0])]
        )

    def migrate(self, peer: LocalPeer, agents: Sequence[LocalPeer]) -> Iterable[str]:
        from peer.coding.tasks.turns.migration import migrate_tasks

        return migrate_tasks(peer, agents)

    def migrate_agent(self, agent: LocalPeer, host: LocalPeer) -> None:
        from peer.coding.tasks.turns.migration import record_tasks

        record_tasks(agent, host)

    def describe_trusted_member(self, *, is_coordinator: bool) -> Iterable[str]:
        yield "It can wake your sessions, run your tasks with their code, and give you tasks."
        if is_coordinator:
            yield "It will coordinate those tasks, so it should stay on."

    def prepare_departure(self, peer: LocalPeer) -> None:
        from peer.coding.tasks.hand_back import hand_back_work

        hand_back_work(peer)

    def clean_up(self, folder: str, peer: LocalPeer | None) -> None:
        from peer.coding.tasks.worker.orphans import clean_up_attempts
        from peer.home.processes.child_process import kill_leftover_processes

        for path in Path(folder).glob(f"{OPEN_ATTEMPTS}/*"):
            with suppress(OSError), open(path, encoding="utf-8", errors="replace") as record:
                kill_leftover_processes(folder, record.readline().strip())
        if peer is not None:
            clean_up_attempts(peer)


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
