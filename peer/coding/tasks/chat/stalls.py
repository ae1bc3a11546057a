"""Find the stalled tasks about which to notify, from the verdicts of `assess_progress`.

A dead coordinator cannot report itself. Its workers and standbys do, and so do the user's other
machines if it has announced that it had tasks without a standby.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from peer.channels.notifier_exchange import find_notifiers
from peer.coding.tasks.lifecycle.leases import MIN_LEASE_MS
from peer.coding.tasks.lifecycle.states import OPEN_STATES
from peer.coding.tasks.policy.notifiers import may_notify
from peer.coding.tasks.progress import machines
from peer.coding.tasks.progress.assess import assess_progress, assess_standby_entry
from peer.coding.tasks.replication import standby
from peer.coding.tasks.storage.standby import StandbyStore
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.views.progress import list_pending_tasks, list_progress_items
from peer.home.action_item import ActionItem
from peer.home.local_peer import LocalPeer
from peer.interfaces.views.models import make_action_item
from peer.trust.members import is_own_machine


def list_stall_items(peer: LocalPeer, others: Sequence[ActionItem]) -> list[ActionItem]:
    """Return one urgent item for each cause of a stall. `others` are the local action items."""
    tasks = [task for task in list_pending_tasks(peer) if may_notify(peer, task)]
    items = [*_list_dead_coordinators(peer), *(item for item in others if item.kind == "stalled")]
    # The targets of another machine do not get the local items that would explain a stall.
    if any(task.is_foreign for task in tasks):
        items += list_progress_items(peer, tasks)
    outage = peer.home.problems.get_outage()
    if outage and abs(peer.clock.wall_ms() - outage.since_ms) < MIN_LEASE_MS:  # It may be brief.
        items = [item for item in items if item.subject != f"outage:{peer.name}"]
    return [*{item.subject: item for item in items if item.severity == "critical"}.values()]


def may_stall(peer: LocalPeer) -> bool:
    """Return whether this machine may have to report a stall, which changes nothing in its home."""
    return bool(
        any(
            task.state not in ("scheduled", "needs_input", "review") and may_notify(peer, task)
            for task in peer.home[TaskStore].list_by_state(OPEN_STATES)
        )
        or _list_without_standby(peer)
        or peer.home[StandbyStore].list_active()
    )


def _list_without_standby(peer: LocalPeer) -> frozenset[str]:
    return find_notifiers(peer).without_standby


def lacks_standby(peer: LocalPeer) -> bool:
    """Return whether another machine's tasks would stall if this one failed."""
    return any(
        task.is_foreign
        and may_notify(peer, task)
        and not machines.list_present(peer, task.standbys)
        for task in list_pending_tasks(peer)
    )


def _list_dead_coordinators(peer: LocalPeer) -> Iterator[ActionItem]:
    """Yield the silent coordinators of tasks that are neither submitted nor coordinated here."""
    addresses = {
        address for address in _list_without_standby(peer) if is_own_machine(peer, address)
    }
    # The submitter has better information.
    addresses -= {task.coordinator for task in peer.home[TaskStore].list_own_replicas()}
    addresses |= {
        task.coordinator
        for task in peer.home[TaskStore].list_by_state(("waiting", "open", "running", "merging"))
        if task.is_foreign and task.is_replica and may_notify(peer, task)
        if assess_progress(peer, task).code == "silent"
    }
    for entry in peer.home[StandbyStore].list_active():
        progress = assess_standby_entry(peer, entry)
        if progress is None or progress.state != "stalled":
            continue
        if may_notify(peer, standby.combine_messages(peer, entry).task):
            addresses.add(peer.full_address(progress.machine))
    for name in map(peer.short_name, sorted(addresses)):
        absence = machines.find_absence(peer, name)
        if absence and (absence.state, absence.code) == ("stalled", "silent"):
            text = f"{absence.reason}; it had unfinished tasks, and no standby has taken over"
            yield make_action_item(peer, "stalled", f"silent:{name}", text, absence.remedy)
