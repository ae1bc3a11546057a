"""Run the tasks that a remote client sends through a gateway peer."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Sequence
from typing import Literal

from peer.coding.tasks.dispatch import assign
from peer.coding.tasks.lifecycle.evidence import derive_evidence, qualify_state
from peer.coding.tasks.operations.do import submit_request
from peer.coding.tasks.operations.task import cancel_task
from peer.coding.tasks.progress.assess import assess_progress
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.storage.transfers import TransferStore
from peer.coding.tasks.submission.commands import stage_command
from peer.coding.tasks.submission.prepare import prepare_tasks
from peer.coding.tasks.submission.request import NewTask
from peer.coding.tasks.task_paths import RESULT_DIR, get_task_dir
from peer.coding.tasks.task_secrets import open_detector
from peer.coding.tasks.transfer.artifacts import unpack_pending
from peer.coding.tasks.views.tasks import get_displayed_state
from peer.coding.tasks.wire.tasks import AGENT
from peer.home.local_peer import LocalPeer
from peer.home.storage import Home
from peer.interfaces.gateway import GatewayHooks, ResultFile, TaskReport, TaskState
from peer.platform.untrusted_files import open_untrusted_file
from soma_protocol.errors import UsageError


class CodingGatewayHooks(GatewayHooks):
    """The tasks that a gateway submits for its client."""

    def submit_task(
        self, peer: LocalPeer, member: str, text: str, key: str, earlier_ids: Sequence[str]
    ) -> str:
        store = peer.home[TaskStore]
        earlier = [store.get(task_id) for task_id in earlier_ids if store.exists(task_id)]
        request = NewTask(
            text,
            AGENT,
            TaskOptions(on=member, private=True),  # A private task publishes no lesson.
            after=tuple(other.id for other in earlier if other.state == "done")[-1:],
        )
        # An agent's task ignores `work.sandbox off` and `work.trusted_squads`.
        prepared = prepare_tasks(peer, request, "agent", key=key)
        [task], _ = submit_request(peer, prepared)  # The warnings are not for a remote client.
        return task.id

    def is_open(self, home: Home, task_id: str) -> bool:
        return home[TaskStore].exists(task_id) and not home[TaskStore].get(task_id).is_finished

    def report_task(self, peer: LocalPeer, task_id: str, max_file_bytes: int) -> TaskReport:
        task = peer.home[TaskStore].get(task_id)
        state, explanation = _map_state(peer, task)
        mask = open_detector(peer, task).mask
        report = TaskReport(task.text, state, mask(explanation), task.since_ms)
        if state != "COMPLETED":
            return report
        files = list(_read_files(peer, task, max_file_bytes))
        return report._replace(result=mask(task.result or ""), files=files)

    def continue_task(
        self,
        peer: LocalPeer,
        task_id: str,
        action: Literal["answer", "tell"],
        text: str,
        in_transaction: Callable[[], None],
    ) -> None:
        task = peer.home[TaskStore].get(task_id)
        with peer.home.transaction():
            stage_command(peer, task, action, text)
            in_transaction()
        assign.sync_tasks(peer, [task])

    def cancel_task(self, peer: LocalPeer, task_id: str, reason: str) -> None:
        pending = peer.home[TaskStore].get(task_id).pending_commands
        if not any(command.action == "cancel" for command in pending):
            cancel_task(peer, task_id, reason=reason)


def _map_state(peer: LocalPeer, task: Task) -> tuple[TaskState, str]:
    """Return a task's state for the client, and a text that explains it."""
    state, reason = get_displayed_state(peer, task)
    pending_actions = {command.action for command in task.pending_commands}
    if state == "done":
        return "COMPLETED", f"The task is {qualify_state(task)}." if derive_evidence(task) else ""
    if state == "cancelled":
        return "CANCELED", reason
    if state == "failed":
        return "FAILED" if task.attempt else "REJECTED", reason
    if "cancel" in pending_actions:
        return "WORKING", "The cancellation has been sent, but is not confirmed yet."
    if state == "needs_input" and "answer" not in pending_actions:
        return "INPUT_REQUIRED", task.question or reason
    if state == "waiting" and (task.awaiting_approval or task.state == "running"):
        return "AUTH_REQUIRED", ""
    if (progress := assess_progress(peer, task)).is_troubled:
        reason = f"Its progress is {progress.state}: {progress.explanation}"
    return "WORKING" if task.attempt else "SUBMITTED", reason


def _read_files(peer: LocalPeer, task: Task, max_bytes: int) -> Iterator[ResultFile]:
    """Yield each file of a result, with its content while `max_bytes` lasts."""
    if peer.home[TransferStore].has_pending():
        task = unpack_pending(peer, task)
    directory = os.path.join(get_task_dir(peer, task.id), RESULT_DIR)
    for name in map(os.path.basename, task.result_metadata.files):
        try:
            with open_untrusted_file(directory, name) as file:
                content = file.read(max_bytes + 1)
        except UsageError:
            yield ResultFile(name, omission="This file is not available.")
            continue
        if len(content) <= max_bytes:
            max_bytes -= len(content)
            yield ResultFile(name, content)
        else:
            omission = f"This file is not included; {peer.name} has it in task {task.id[:8]}."
            yield ResultFile(name, omission=omission)
