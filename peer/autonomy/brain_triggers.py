"""Decide when the brain (the planning agent) runs a planning cycle.

A cycle needs a goal and a *trigger*: a new message, a finished task of the user, changed goals or a
new day. Cycles are at least `brain.every` minutes apart. Without autonomy no budget need apply, so
the brain's own work never triggers it.

With autonomy on, the brain keeps working while the daily budget lasts. The end of its own tasks and
the answers to its questions are triggers too, and a cycle that neither started work nor chose to
wait is followed by another. Unless `brain.every` is set, progress starts the next cycle at once.
Other triggers wait for `QUIET_MINUTES`, so that neither chatter nor failures drain the budget.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from peer.autonomy import brain
from peer.core.autonomy import get_enabled_at_ms, is_autonomous
from peer.core.local_peer import LocalPeer
from peer.core.text import one_line
from peer.governance.trusted_peers import (
    is_asked_for_untrusted_peer,
    is_trusted_name,
)
from peer.mail.mailbox import Mailbox
from peer.mail.message import Message
from peer.storage import state_keys
from peer.storage.mail.messages import StoredMessage
from peer.storage.tasks.options import TaskOptions, TaskOrigin
from peer.storage.tasks.rows import Task
from peer.tasks.budgets import daily
from peer.tasks.lifecycle import transitions
from peer.tasks.lifecycle.evidence import (
    qualify_state,
)
from peer.tasks.policy import permissions
from peer.tasks.submission import submit
from soma_protocol.errors import HumanNeededError, UsageError
from soma_protocol.tasks import FINISHED_STATES, SETTLED_STATES, THINK

QUIET_MINUTES = 60
MAX_CYCLES_WITHOUT_TASK = 3  # After these, the brain needs another trigger.
_TRIGGER_KINDS = ("note", "question", "answer", "alert")
_MAX_TRIGGERS = 20
_MAX_SCANNED_ROWS = 300


class _Cursor(NamedTuple):
    """The home's age, last inbox row, time, day and goals at the start of the latest cycle."""

    age_ms: int
    row_id: int
    wall_ms: int
    day: int
    goals_hash: str


class _Trigger(NamedTuple):
    """A line of a cycle's text. With autonomy on, one that `is_progress` starts it at once."""

    text: str
    is_progress: bool = False


def schedule_cycle(peer: LocalPeer) -> str:
    """Add a task in which the brain (the planning agent) chooses the next step, if one is due.

    Returns:
        The reason if policy or validation rejected the planning task, otherwise an empty string.
    """
    state = peer.home.state.get(state_keys.BRAIN_CURSOR) or "0 0 0 0 -"
    age_ms, row_id, wall_ms, day, goals_hash = state.split()
    last = _Cursor(int(age_ms), int(row_id), int(wall_ms), int(day), goals_hash)
    every = peer.settings.brain.every
    is_rested = not last.age_ms or peer.age_ms - last.age_ms >= (every or QUIET_MINUTES) * 60_000
    if every and not is_rested:
        return ""
    goals = brain.load_goals(peer)
    if not goals or transitions.has_active_brain_cycle(peer):
        return ""
    inbox = peer.home.messages.list_inbox(include_read=True, limit=_MAX_SCANNED_ROWS)
    cursor = _Cursor(
        max(peer.age_ms, last.age_ms + 1),  # Each cursor is a different key for the next cycle.
        max([last.row_id, *(row.row_id for row in inbox)]),
        peer.clock.wall_ms(),
        peer.home.state.age_days,
        brain.hash_value(goals),
    )
    triggers = list(_list_triggers(peer, last, cursor, inbox))
    is_due = any(is_rested or trigger.is_progress for trigger in triggers)
    if not is_due or (is_autonomous(peer) and not _can_add_task(peer)):
        return ""
    try:  # The task is added before the cursor moves. After a crash, its key prevents a duplicate.
        text = "\n".join(trigger.text for trigger in triggers)
        key = f"{THINK}:{state}"
        submit.add_task(
            peer,
            text,
            method=THINK,
            key=key,
            options=TaskOptions(labels=(THINK,)),
            origin=build_cycle_origin(peer),
        )
        problem = ""
    except (HumanNeededError, UsageError) as error:
        problem = f"the brain (the peer's task planner) cannot start a planning cycle: {error}"
    with peer.home.transaction():
        peer.home.state.put(state_keys.BRAIN_CURSOR, " ".join(map(str, cursor)))
    return problem


def _can_add_task(peer: LocalPeer) -> bool:
    """Return whether the daily budget and the limits on tasks leave room for another task."""
    has_room = permissions.count_open_brain_tasks(peer) < permissions.MAX_OPEN_BRAIN_TASKS
    return (
        has_room
        and daily.can_pursue_goals(peer)
        and brain.count_recent_tasks(peer) < brain.MAX_DAILY_TASKS
    )


def build_cycle_origin(peer: LocalPeer) -> TaskOrigin:
    """Return the origin of a new planning task, for which autonomy pays if it is on."""
    return TaskOrigin(autonomous=is_autonomous(peer))


def _list_cycles(peer: LocalPeer) -> list[Task]:
    """Return the latest finished planning tasks, newest first."""
    tasks = peer.home.tasks.list_by_state(FINISHED_STATES, THINK, MAX_CYCLES_WITHOUT_TASK)
    return [task for task in tasks if task.method == THINK]


def _list_triggers(
    peer: LocalPeer, last: _Cursor, current: _Cursor, inbox: Sequence[StoredMessage]
) -> Iterator[_Trigger]:
    """Yield the events between two cursors that justify a cycle."""
    new_rows = [row for row in inbox if row.row_id > last.row_id]
    messages = Mailbox(peer.home, peer.identity).to_messages(new_rows)
    for message in [each for each in messages if _is_trigger(peer, each)][-_MAX_TRIGGERS:]:
        yield _Trigger(f"{message.id[:8]} {message.kind} from {message.sender_label}")
    cycles = _list_cycles(peer)
    # A task can end in the same millisecond in which the previous cycle was added.
    reported_ids = {line[:8] for cycle in cycles for line in cycle.text.splitlines()}
    ended = [
        task
        for task in peer.home.tasks.list_by_state(SETTLED_STATES, limit=_MAX_SCANNED_ROWS)
        if last.wall_ms + (task.id[:8] in reported_ids) <= task.since_ms <= current.wall_ms
        and _is_result_of_interest(peer, task)
    ]
    for task in ended[:_MAX_TRIGGERS]:
        text = f"{task.id[:8]} {qualify_state(task)}: {one_line(task.text, 80)}"
        yield _Trigger(text, is_progress=task.is_autonomous and task.state == "done")
    if current.goals_hash != last.goals_hash:
        yield _Trigger("the goals changed", is_progress=True)
    if current.day > last.day:
        yield _Trigger("a new day began")
    if last.wall_ms < get_enabled_at_ms(peer) <= current.wall_ms:
        yield _Trigger("autonomy was turned on", is_progress=True)
    if is_autonomous(peer) and _needs_follow_up(peer, cycles, last):
        yield _Trigger("your last cycle started no work", is_progress=True)


def _is_trigger(peer: LocalPeer, message: Message) -> bool:
    """Return whether a message justifies a cycle.

    A reply may answer a message that one of the brain's tasks sent, so without autonomy only a
    steward's counts. An untrusted peer's message never does.
    """
    if not is_trusted_name(peer, message.sender) or is_asked_for_untrusted_peer(peer, message.id):
        return False
    if message.kind == "answer" and is_autonomous(peer):
        return True
    is_new_topic = bool(message.steward or not message.re)
    return message.kind in _TRIGGER_KINDS and not message.auto and is_new_topic


def _is_result_of_interest(peer: LocalPeer, task: Task) -> bool:
    """Return whether the user's task has ended, or the autonomous brain's has ended or stalled."""
    if task.is_foreign or task.origin.is_reply or task.method in ("report", THINK):
        return False
    if task.origin.forge:  # Its text could steer the brain.
        return False
    if task.origin.no_lesson:  # The brain could repeat a private task's text in public.
        return False
    if task.state == "cancelled" and task.reason_code != "overlap":
        return False
    if permissions.is_brain_task(peer, task):
        return is_autonomous(peer) and task.depth == 1
    return task.is_finished


def _needs_follow_up(peer: LocalPeer, cycles: Sequence[Task], last: _Cursor) -> bool:
    """Return whether the latest cycle started no work without choosing to wait, and few did."""
    lacks_task = [
        cycle.state == "done"
        and not cycle.result_metadata.chose_to_wait
        and all(task.awaiting_approval for task in peer.home.tasks.list_subtasks(cycle))
        for cycle in cycles
    ]
    is_new = bool(cycles) and cycles[0].since_ms >= last.wall_ms
    return is_new and lacks_task[0] and sum(lacks_task) < MAX_CYCLES_WITHOUT_TASK
