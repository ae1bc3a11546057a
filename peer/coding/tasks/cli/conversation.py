"""A task's log, notes, question and result, as a source for the terminal's view."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from peer.coding.tasks.formatting.tasks import describe_task_state
from peer.coding.tasks.operations.task import answer_task, cancel_task, get_task, tell_task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.transfer import live_output
from peer.coding.tasks.transfer.attempt_logs import LogFollower
from peer.coding.tasks.wire.tasks import FINISHED_STATES, SETTLED_STATES
from peer.home.local_peer import LocalPeer
from peer.home.text import format_timestamp, one_line
from peer.interfaces.formatting.output import ID_CHARS
from peer.interfaces.terminal.view import Conversation, Entry, Status, Update
from soma_protocol.errors import SomaError, UsageError

HISTORY_LINES = 20


class TaskConversation(Conversation):
    """The conversation with the agent of a task, on this peer or another."""

    commands = ("/help", "/exit")

    def __init__(self, host: LocalPeer, id: str) -> None:
        """Open the task whose ID starts with `id`, or raise `NotFoundError`."""
        task = self._task = get_task(host, id)
        self._id = task.id[:ID_CHARS]
        super().__init__(host, f"task {self._id}")
        self._log = LogFollower(task.details["folder"])
        self._outcome: object = None  # The last one that was listed.
        self._entries = [Entry("sent", task.text, task.submitted_by, at=task.added_at)]
        for note in task.details["notes"]:
            self._entries.append(Entry("sent", note["text"], note["from"] or "note", at=note["at"]))
        lines = self._log.read_lines()
        if len(lines) > HISTORY_LINES:
            text = f"earlier output is left out; see `peer task log {self._id} -n 1000`"
            self._entries.append(Entry("notice", text))
        self._entries += (Entry("step", line) for line in lines[-HISTORY_LINES:])

    def poll(self) -> Update:
        """Return the new output, and the question or the result once there is one."""
        stored = self.host.home[TaskStore].get(self._task.id)
        live_output.request_output(self.host, stored)
        task = self._task = get_task(self.host, stored.id)
        delay = live_output.describe_delay(self.host, stored)
        self._entries += (Entry("step", line) for line in self._log.read_lines())
        outcome = (task.state, task.since, task.question, task.result)
        if task.state in SETTLED_STATES and outcome != self._outcome:
            self._outcome = outcome
            self._entries += self._list_outcome()
        is_finished = task.state in FINISHED_STATES
        text = "; ".join(filter(None, [self._describe_state(), delay]))
        status = Status(
            "" if is_finished else text,
            self._describe_delivery(),
            is_busy=task.state == "running" and not task.progress.is_troubled,
            work="" if is_finished or task.state == "review" else f"task {self._id}",
            question=self._get_question(),
        )
        entries, self._entries = self._entries, []
        return Update(entries, status)

    def _list_outcome(self) -> Iterator[Entry]:
        task = self._task
        if task.question:
            yield Entry("question", task.question, task.runner, at=task.since)
            return
        if task.result:
            yield Entry("received", task.result, task.runner, at=task.since)
        yield Entry("notice", f"{self._describe_state()}; see `peer task show {self._id}`")

    def _describe_state(self) -> str:
        return f"{self._id}: {describe_task_state(self._task)}"

    def _get_question(self) -> str:
        return self._task.question or "" if "answer" in self._task.list_actions() else ""

    def _takes_notes(self) -> bool:
        return self._task.state not in (*FINISHED_STATES, "merging", "reviewing", "review")

    def _describe_delivery(self) -> str:
        if question := self._get_question():
            return f'A message answers "{one_line(question, 56)}"'
        if not self._takes_notes():
            return "Its agent has stopped, and takes no message. Ctrl-D leaves."
        if self._task.state != "running":
            return "A message waits until its agent runs."
        return "A message steers the agent if its engine allows that, and otherwise waits."

    def send(self, text: str, paths: Sequence[str], question: str) -> None:
        """Answer the question that the user has seen, or else send a note."""
        assert not paths, "`commands` offers no way to attach a file"
        task = self._task = get_task(self.host, self._task.id)
        if not self._takes_notes():
            raise UsageError("its agent has stopped", f"see `peer task show {self._id}`")
        # A question may ask for a permission, which an earlier text must not grant.
        if question and question == self._get_question():
            answer_task(self.host, task.id, text)
        else:
            tell_task(self.host, task.id, text)
        at = format_timestamp(self.host.clock.wall_ms())
        self._entries.append(Entry("sent", text, "you", at=at))

    def cancel(self) -> str:
        """Cancel the task, and return whether that has taken effect."""
        [task] = cancel_task(self.host, self._task.id)
        if task.pending_action:
            return f"the cancellation takes effect when {task.coordinator} receives it"
        return f"to start it again: peer task retry {self._id}"

    def is_settled(self, *, is_input_over: bool) -> bool:
        """Return whether more lines may follow, or else whether the task has come to rest.

        Raises:
            SomaError: It has failed or was cancelled.
        """
        task = self._task
        if task.state in ("failed", "cancelled") and not task.is_changing:
            raise SomaError(self._describe_state())
        return not is_input_over or (task.state in SETTLED_STATES and not task.is_changing)
