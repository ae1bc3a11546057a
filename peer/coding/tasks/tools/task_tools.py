"""The MCP tools for an agent that runs a task, used when PEER_TASK names an attempt.

They replace the tools of an interactive session, and none of them reads the peer's messages. A task
submitted by another peer gets only `finish`, `ask_submitter` and `read_notes` from here. The tools
act on the home that owns the task. Every call is refused once the attempt has ended.

The docstring of a tool is the description that the model reads, so it is kept short.
"""

from __future__ import annotations

import hashlib
import os
from collections.abc import Callable, Iterator

from peer.coding.tasks.git.message_text import MAX_PROPOSAL_BYTES, limit_proposal
from peer.coding.tasks.git.saved_work import find_message_secret
from peer.coding.tasks.learning import feedback
from peer.coding.tasks.lifecycle.context_files import collect_context_files
from peer.coding.tasks.lifecycle.evidence import qualify_state
from peer.coding.tasks.policy import confinement
from peer.coding.tasks.policy.permissions import get_access_level
from peer.coding.tasks.policy.provenance import find_lesson_owner
from peer.coding.tasks.repository.repositories import identify_task_repository
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.storage.rows import ResultMetadata, Task
from peer.coding.tasks.storage.session_tasks import SessionTaskStore
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.submission import submit
from peer.coding.tasks.submission.commands import submit_command
from peer.coding.tasks.submission.input_files import read_input_files
from peer.coding.tasks.submission.prepare import prepare_tasks
from peer.coding.tasks.submission.request import NewTask
from peer.coding.tasks.task_secrets import list_task_directories, select_mask
from peer.coding.tasks.transfer.result_files import (
    collect_result_files,
    locate_working_directory,
)
from peer.coding.tasks.views.task_notes import format_note
from peer.engines.wire import MAX_QUESTION_CHARS
from peer.home.caller import TASK_VARIABLE, CallingTask
from peer.home.local_peer import LocalPeer
from peer.home.secrets import mask_secrets
from peer.home.untrusted import UNTRUSTED_NOTICE
from peer.home.validation import validate_text
from peer.interfaces.api.peer import Peer
from peer.interfaces.formatting.messages import format_quoted_text
from peer.interfaces.formatting.output import ID_CHARS, sanitize_line
from peer.interfaces.locator import Locator
from peer.interfaces.mcp.operation_tools import list_operation_handlers
from peer.interfaces.mcp.runner import ToolRunner
from peer.interfaces.mcp.toolbox import Toolbox
from soma_protocol.errors import SecretError, UsageError
from soma_protocol.records import replace

INSTRUCTIONS = f"Tools for your current task. Submit its result with `finish`. {UNTRUSTED_NOTICE}"
MAX_RESULT_CHARS = 4_000


def add_tools(toolbox: Toolbox) -> None:
    """Add the tools that the agent of the attempt in PEER_TASK is allowed to use.

    That variable has the form `address/task_id:attempt_number`. The toolbox gets a runner for the
    task's owner, which refuses every call after the attempt, also of tools that others add.
    """
    toolbox.name = os.environ[TASK_VARIABLE]
    toolbox.instructions = INSTRUCTIONS + toolbox.instructions
    address, _, name = toolbox.name.partition("/")
    home, network = toolbox.locator.home, toolbox.locator.network
    runner = ToolRunner(Locator(home=home, network=network, name=address, environment=os.environ))
    tools = AttemptTools(name, runner.get_peer)
    owner = runner.get_peer().local
    task = tools.task
    runner.precondition = tools.check_running
    runner.calling_task = _describe_calling_task(owner, task)
    toolbox.runner = runner

    toolbox.add(tools.finish, tools.read_notes)
    if task.can_ask:
        toolbox.add(tools.ask_submitter)
    if get_access_level(owner, task) == "own" and not task.origin.is_public:
        toolbox.add(tools.add_task, tools.tell_task)
        if confinement.is_trusted(owner, task):
            toolbox.add(*list_operation_handlers("task"))


def _describe_calling_task(peer: LocalPeer, task: Task) -> CallingTask:
    ancestry = peer.home[TaskStore].list_ancestry(task)
    depth = max(peer.home[SessionTaskStore].get_task_depth(relative.id) for relative in ancestry)
    return CallingTask(
        identify_task_repository(peer, task),
        depth,
        task.id,
        list_task_directories(peer, task),
        find_lesson_owner(peer, task),
    )


class AttemptTools:
    """The tools that act on the calling agent's own task attempt."""

    def __init__(self, name: str, get_owner: Callable[[], Peer]) -> None:
        """Bind the tools to the attempt `TASK_ID:NUMBER` of the peer that `get_owner` returns."""
        self._id, _, self._attempt = name.partition(":")
        self._get_owner = get_owner

    @property
    def task(self) -> Task:
        """The current state of the attempt's task."""
        return self._get_owner().home[TaskStore].get(self._id)

    def check_running(self) -> None:
        """Raise `UsageError` if this attempt is no longer the running one."""
        task = self.task
        if task.state != "running" or str(task.attempt) != self._attempt:
            raise UsageError(
                f"this attempt has ended and the task is {task.state}; stop working on it"
            )

    def finish(
        self,
        peer: Peer,
        text: str,
        files: str = "",
        learned: str = "",
        *,
        commit_message: str = "",
        helped: str = "",
        outdated: str = "",
        wrong: str = "",
        failed: bool = False,
    ) -> Iterator[str]:
        """Submit the result of your task, then end your turn.

        `files`: to attach, one path per line; not repository changes. `learned`: advice for
        similar tasks, in a sentence or two. `helped`, `outdated`, `wrong`: ids of insights.
        `failed`: you could not do the task. `commit_message`: for your changes to a repository.
        """
        task = self.task
        text = select_mask(peer.local, task)(validate_text(text))
        if len(commit_message.encode(errors="replace")) > MAX_PROPOSAL_BYTES:
            raise UsageError(
                f"`commit_message` is too long; use {MAX_PROPOSAL_BYTES} bytes at most"
            )
        if secret := find_message_secret(peer.local, commit_message, task):
            raise SecretError(f"`commit_message` contains {secret}", "finish again without it")
        paths = [line.strip() for line in files.splitlines() if line.strip()]
        metadata = ResultMetadata(
            gave_up=failed,
            commit_message=limit_proposal(commit_message) or None,
            files=tuple(collect_result_files(peer.local, task, paths)) if paths else (),
            learned=mask_secrets(validate_text(learned), peer.local) if learned.strip() else None,
        )
        with peer.home.transaction():
            unknown_ids = feedback.store_verdicts(peer.local, task, helped, wrong, outdated)
            accepted = peer.home[TaskStore].submit_result(task.id, task.attempt, text, metadata)
        if not accepted:
            self.check_running()
        if unknown_ids:
            yield f"Ignored, since no such insight was shown to you: {' '.join(unknown_ids)}"
        yield "Result submitted; end your turn"

    def ask_submitter(self, peer: Peer, question: str) -> Iterator[str]:
        """Ask for a decision that blocks your task, then end your turn; you resume with the answer.

        The submitter sees only `question`, so include the options.
        """
        if len(validate_text(question)) > MAX_QUESTION_CHARS:
            raise UsageError(
                f"the question is too long; use {MAX_QUESTION_CHARS} characters at most"
            )
        with peer.home.transaction():
            self.check_running()
            peer.home[TaskStore].submit_question(self.task, question)
        yield "Question submitted; end your turn without calling `finish`"

    def read_notes(self, peer: Peer) -> Iterator[str]:
        """Show your task's notes, earlier results, check output and the tasks that you added."""
        tasks = peer.home[TaskStore]
        task = self.task
        notes = tasks.list_notes(task)
        subtasks = tasks.list_subtasks(task)
        with peer.home.transaction():
            tasks.mark_notes_delivered(notes)
        for note in notes:
            text = format_note(peer.local, task, note)
            yield text if note.sender or task.origin.forge else f"Your owner: {text}"
        context_files = collect_context_files(peer.local, task)
        if subtasks or context_files:
            yield UNTRUSTED_NOTICE
        for name, text in context_files.items():
            yield f"{name}.txt"
            yield from format_quoted_text(text[:MAX_RESULT_CHARS])
        for subtask in subtasks:
            yield f"{subtask.id[:ID_CHARS]}  {qualify_state(subtask)}"
            if subtask.reason:
                yield from format_quoted_text(subtask.reason)
            yield from format_quoted_text((subtask.result or "")[:MAX_RESULT_CHARS])
            if subtask.state == "needs_input":
                yield from format_quoted_text(subtask.question or "")
                yield "Answer its question with `tell_task`, or leave it to your owner"
        if not (notes or subtasks or context_files):
            yield "No notes"

    def add_task(
        self,
        peer: Peer,
        text: str,
        after: str = "",
        method: str = "",
        on: str = "",
        squad: str = "",
        *,
        engine: str = "",
        model: str = "",
        attach: str = "",
    ) -> Iterator[str]:
        """Submit a background task for another agent, which sees only this text.

        `after`: IDs of tasks to wait for; it gets their results. `method`: a skill, or empty. `on`:
        a peer to run it. `squad`: a squad to run it. `engine`, `model`: a program, such as codex,
        and its model. `attach`: your files for it to read, one per line. Repeating a call adds no
        second task.
        """
        parent = self.task
        directory = locate_working_directory(peer.local, parent) if attach else ""
        files = read_input_files(peer.local, directory, attach.splitlines())
        hashes = [hashlib.sha256(content).hexdigest() for content in files.values()]
        arguments = (text, after, method, on, squad, engine, model, *files, *hashes)
        digest = hashlib.sha256("\0".join(arguments).encode()).hexdigest()
        key = f"{parent.id}:{digest}"
        options = TaskOptions(on=on, squad=squad, engine=engine, model=model)
        if model and not engine and not options.is_remote:
            options = replace(options, engine=parent.options.engine.partition(":")[0])
        request = NewTask(text, method, options, after=tuple(after.split()))
        prepared = prepare_tasks(
            peer.local, request, "agent", key=key, parent=parent, input_files=files
        )
        [task], _, warnings = submit.submit_tasks(peer.local, prepared)
        yield f"{task.id[:ID_CHARS]}  {task.state}; call `read_notes` for its result"
        yield from map(sanitize_line, "\n".join(warnings).splitlines())

    def tell_task(self, peer: Peer, id: str, text: str) -> Iterator[str]:
        """Send a note to the agent of a task that you added, or of the task that added yours."""
        own_task = self.task
        other = peer.home[TaskStore].get(id)
        if own_task not in peer.home[TaskStore].list_ancestry(other) and other not in peer.home[
            TaskStore
        ].list_ancestry(own_task):
            raise UsageError(f"{id} is neither a parent nor a subtask of your task")
        is_answer = other.state == "needs_input" and other.cause == own_task.id
        submit_command(peer.local, other, "answer" if is_answer else "tell", text)
        yield "The note will be delivered"
