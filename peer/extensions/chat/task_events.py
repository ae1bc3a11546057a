"""Build the notifications about tasks: questions, failures, stalls and finished work."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence

from peer.extensions.chat import stalls
from peer.extensions.chat.content import Notification, build_item_notification
from peer.extensions.tasks.lifecycle.evidence import qualify_state
from peer.extensions.tasks.lifecycle.states import OPEN_STATES, is_unaccepted
from peer.extensions.tasks.policy.notifiers import may_notify
from peer.extensions.tasks.replication import standby
from peer.extensions.tasks.storage.rows import Task
from peer.extensions.tasks.storage.standby import StandbyStore
from peer.extensions.tasks.storage.store import TaskStore
from peer.extensions.tasks.transfer.records import derive_plan_id
from peer.extensions.tasks.views.action_kinds import get_task_id
from peer.extensions.tasks.views.progress import list_explaining_kinds
from peer.extensions.tasks.views.task_items import list_task_items
from peer.extensions.tasks.wire.task_messages import TaskRecord
from peer.extensions.tasks.wire.tasks import PLAN
from peer.home.local_peer import LocalPeer
from peer.home.text import one_line
from peer.interfaces.views.action_items import list_action_items
from peer.interfaces.views.models import ActionItem
from soma_protocol import DAY_MS
from soma_protocol.errors import NotFoundError

_SHARED_KINDS = ("draft", "failed_baseline", "failed_task", "review", "task_question")


def list_notifications(peer: LocalPeer) -> Iterator[Notification]:
    """Yield a notification for finished work, and for each item that only the user can resolve."""
    # In a summarized list, items would disappear and return, and so be notified twice.
    items = list_action_items(peer, summarize=False)
    items += list_task_items(
        peer, summarize=False, select=lambda task: task.is_foreign and _is_followed(peer, task)
    )
    covered_kinds = {"stalled"}
    for item in stalls.list_stall_items(peer, items):
        code, _, machine = item.subject.partition(":")
        covered_kinds |= set(list_explaining_kinds(peer, code, machine))
        yield stalls.build_stall_notification(peer, item)
    for item in items:
        # Another peer in the same home sends the notifications about its own tasks.
        is_local = not get_task_id(item) or item.sender == peer.name
        # A steward is asked to decide, which the notification about a stall does not say.
        is_covered = item.kind in covered_kinds and not (item.kind == "approval" and item.id)
        if item.severity == "critical" and is_local and not is_covered:
            yield _convert_item(peer, item)
    yield from _list_finished_work(peer)


def list_open_tasks(peer: LocalPeer) -> list[Task]:
    """Return the unfinished tasks about which this machine may have to notify."""
    tasks = peer.home[TaskStore].list_by_state(OPEN_STATES)
    return [task for task in tasks if task.state != "scheduled" and may_notify(peer, task)]


def _is_followed(peer: LocalPeer, task: Task) -> bool:
    """Return whether this machine notifies about a task, and gets all of its changes."""
    return task.is_own or (task.is_coordinated_here and may_notify(peer, task))


def _is_shared(task: Task) -> bool:
    return task.options.is_remote and not is_unaccepted(task)


def _convert_item(peer: LocalPeer, item: ActionItem) -> Notification:
    notification = build_item_notification(peer, item)
    if item.kind == "stuck_session":
        key = f"{item.kind}:{item.subject}:{item.since}"
        return notification._replace(key=key, is_shared=True)
    if item.kind not in _SHARED_KINDS:
        return notification
    try:
        task = peer.home[TaskStore].get(get_task_id(item))
    except NotFoundError:  # A tick can delete an old task during the scan.
        return notification
    if not _is_shared(task):
        return notification
    key = f"{item.kind}:{task.id}:{task.attempt}"
    if item.kind in ("failed_task", "failed_baseline"):  # A retry can fail without an attempt.
        key += f":{task.processed_commands}"
    text = notification.text
    if task.is_foreign:
        text += f" (on {peer.short_name(task.submitter)})"
    return notification._replace(key=key, text=text, is_shared=True, tasks=(task,))


def _list_finished_work(peer: LocalPeer) -> Iterator[Notification]:
    """Yield one notification for each plan on each coordinator, and for each other remote task."""
    store = peer.home[TaskStore]
    groups = {
        (task.plan or task.id, task.first_coordinator): task
        for task in store.list_recent(peer.clock.wall_ms() - DAY_MS)
        if task.state == "done" and not task.is_merged and task.method != PLAN
        if task.plan or task.options.is_remote or task.origin.is_handoff
        if _is_followed(peer, task)
        if not task.origin.review_of
    }
    for task in groups.values():
        members = _list_plan_members(peer, task) if task.plan else [task]
        if all(member.state in ("done", "failed", "cancelled") for member in members):
            first_id = min(member.id for member in members)
            key = f"finished:{first_id}:{sum(member.attempt for member in members)}"
            text = _describe_finished(peer, task, members)
            yield Notification(key, text, is_shared=_is_shared(task), tasks=(task,))


def _list_plan_members(peer: LocalPeer, task: Task) -> list[Task | TaskRecord]:
    """Return the tasks of a plan that were submitted to the same coordinator as one of them."""
    members: dict[str, Task | TaskRecord] = {}
    # A standby does not take over the tasks that need no more work.
    for entry in peer.home[StandbyStore].list_all() if task.has_failed_over else ():
        if entry.submission and entry.succession.ranks[0].address == task.first_coordinator:
            record = standby.combine_messages(peer, entry).task
            if derive_plan_id(record, entry.submitter) == task.plan:
                members[record.id] = record
    for other in peer.home[TaskStore].list_by_plan(task.plan or ""):
        if other.first_coordinator == task.first_coordinator and not other.origin.review_of:
            members[other.id] = other
    return [*members.values()]


def _describe_finished(peer: LocalPeer, task: Task, members: Sequence[Task | TaskRecord]) -> str:
    states = Counter(
        qualify_state(member) if isinstance(member, Task) else member.state for member in members
    )
    heading = f"Task {task.id[:8]} is {qualify_state(task)}"
    if task.plan:
        counts = ", ".join(f"{count} {state}" for state, count in states.most_common())
        coordinator = peer.short_name(task.coordinator or peer.address)
        heading = f"The tasks of a plan on {coordinator} have finished: {counts}"
    title = one_line(task.text, 60) + ", …" * (len(members) > 1)
    submitter = peer.short_name(task.submitter or peer.address)
    command = f"peer handoff back {task.id[:8]}" if task.origin.is_handoff else "peer status report"
    return f"{heading}\n| {title}\n→ run `{command}` on {submitter}"
