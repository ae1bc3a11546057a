"""Build the notifications about tasks: questions, failures, stalls and finished work.

A task's current coordinator notifies. The submitter does so too if the coordinator may not notify
about the task, is absent, or has not announced that it serves the target. No machine knows what
another has sent, so a notification can repeat when its sender changes.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence

from peer.channels.notification import Notification, build_item_notification, quote_text
from peer.coding.tasks.chat import LABEL, stalls
from peer.coding.tasks.chat.commands import format_task
from peer.coding.tasks.lifecycle.evidence import qualify_state
from peer.coding.tasks.lifecycle.states import is_unaccepted
from peer.coding.tasks.policy.notifiers import may_notify
from peer.coding.tasks.progress import machines
from peer.coding.tasks.replication import standby
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.standby import StandbyStore
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.transfer.records import derive_plan_id
from peer.coding.tasks.views.action_kinds import get_task_id
from peer.coding.tasks.views.progress import list_explaining_kinds
from peer.coding.tasks.views.task_items import list_task_items
from peer.coding.tasks.wire.task_messages import TaskRecord
from peer.coding.tasks.wire.tasks import PLAN
from peer.home.action_item import ActionItem
from peer.home.local_peer import LocalPeer
from peer.home.text import one_line, truncate
from peer.trust.members import is_steward, is_unowned
from soma_protocol import DAY_MS
from soma_protocol.errors import NotFoundError

_SHARED_KINDS = ("draft", "failed_baseline", "failed_task", "review", "task_question")
# The progress codes of stalls that a coordinator cannot see.
_SUBMITTER_CODES = ("commits_missing", "unconfirmed", "unsent")
_MAX_RESULT_AGE_MS = 7 * DAY_MS
_MAX_QUESTION_CHARS = 1_500


def add_task_notifications(
    peer: LocalPeer, notifications: Sequence[Notification]
) -> Iterator[Notification]:
    """Yield the stalls, the given notifications that those do not cover, and the finished work."""
    foreign_items = list_task_items(
        peer, summarize=False, select=lambda task: task.is_foreign and _is_followed(peer, task)
    )
    notifications = [
        *notifications,
        *(build_item_notification(item) for item in foreign_items if item.severity == "critical"),
    ]
    covered_kinds = {"stalled"}
    for stall in stalls.list_stall_items(peer, [each.item for each in notifications if each.item]):
        code, _, machine = stall.subject.partition(":")
        covered_kinds |= set(list_explaining_kinds(peer, code, machine))
        yield _build_stall_notification(peer, stall)
    for notification in notifications:
        item = notification.item
        if item and get_task_id(item):
            # Another peer in the same home sends the notifications about its own tasks.
            if item.sender == peer.name and item.kind not in covered_kinds:
                yield _add_task_details(peer, notification, item)
        # A steward is asked to decide, which the notification about a stall does not say.
        elif not item or item.kind not in covered_kinds or (item.kind == "approval" and item.id):
            yield notification
    yield from _list_finished_work(peer)
    for task in reversed(
        peer.home[TaskStore].list_recent(peer.clock.wall_ms() - _MAX_RESULT_AGE_MS)
    ):
        if task.state == "done" and task.is_own and LABEL in task.options.labels:
            yield Notification(task.id, format_task(peer, task), is_chat_only=True, is_urgent=True)


def _list_senders(peer: LocalPeer, *tasks: Task) -> frozenset[str]:
    """Return the coordinators of some tasks if all of them can notify instead of this machine."""
    can_notify = all(_can_coordinator_notify(peer, task) for task in tasks)
    return frozenset(task.coordinator for task in tasks if can_notify)


def _can_coordinator_notify(peer: LocalPeer, task: Task) -> bool:
    if task.is_coordinated_here or is_unaccepted(task):
        return False
    absence = machines.find_absence(peer, peer.short_name(task.coordinator))
    if absence and absence.state == "stalled" and absence.code not in ("halted", "not_worker"):
        return False
    return task.coordinator in task.origin.notifiers or (
        is_steward(peer, peer.address) and is_unowned(peer, task.coordinator)
    )


def _is_followed(peer: LocalPeer, task: Task) -> bool:
    """Return whether this machine notifies about a task, and gets all of its changes."""
    return task.is_own or (task.is_coordinated_here and may_notify(peer, task))


def _is_shared(task: Task) -> bool:
    return task.options.is_remote and not is_unaccepted(task)


def _build_stall_notification(peer: LocalPeer, item: ActionItem) -> Notification:
    """Return a notification whose key stays the same while the duration and the tasks change."""
    code, _, name = item.subject.partition(":")
    tasks = tuple(map(peer.home[TaskStore].get, item.tasks))
    key = f"stalled:{item.subject}"
    neighbour = peer.home.neighbours.all().get(name) if code == "silent" else None
    if neighbour is not None:
        key += f":{neighbour.epoch}:{neighbour.seq}"
    return build_item_notification(item)._replace(
        key=key,
        senders=frozenset() if code in _SUBMITTER_CODES else _list_senders(peer, *tasks),
    )


def _add_task_details(
    peer: LocalPeer, notification: Notification, item: ActionItem
) -> Notification:
    # A task that is retried can fail again with the same words.
    notification = notification._replace(key=f"{notification.key} {item.since}")
    if item.kind not in _SHARED_KINDS:
        return notification
    try:
        task = peer.home[TaskStore].get(get_task_id(item))
    except NotFoundError:  # A tick can delete an old task during the scan.
        return notification
    if item.kind == "task_question":
        key = f"{item.kind}:{item.subject}:{task.attempt}"
        notification = Notification(key, _format_question(task), item, f"/answer {task.id[:8]}")
    if not _is_shared(task):
        return notification
    key = f"{item.kind}:{task.id}:{task.attempt}"
    if item.kind in ("failed_task", "failed_baseline"):  # A retry can fail without an attempt.
        key += f":{task.processed_commands}"
    text = notification.text
    if task.is_foreign:
        text += f" (on {peer.short_name(task.submitter)})"
    senders = _list_senders(peer, task)
    return notification._replace(key=key, text=text, senders=senders)


def _format_question(task: Task) -> str:
    """Show a task's question in more detail than its action item does, with the line breaks."""
    short_id = task.id[:8]
    question = quote_text(task.question or "")
    if len(question) > _MAX_QUESTION_CHARS:  # A yes may permit a command whose end is cut off.
        advice = f"This is only the start; read all of it with `peer task show {short_id}`."
        question = f"\n{advice}{truncate(question, _MAX_QUESTION_CHARS)}"
    return (
        f"Task {short_id} ({one_line(task.text, 60).removesuffix('.')}) asks:{question}\n"
        f"→ answer with `peer task answer {short_id} TEXT`"
    )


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
            senders = _list_senders(peer, task)
            yield Notification(key, text, senders=senders)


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
