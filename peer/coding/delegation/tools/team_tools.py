"""The MCP tools with which a session submits and steers tasks. None is pre-approved.

A model can be talked into any call, and a user may have allowed `add_task` permanently. Its
arguments therefore reach nothing that is beyond the session's reach anyway (SESS-45, SESS-46):

- The only repository is the one in which the session started. Any other could be private, or could
  have been written by the agent with a git configuration that runs commands.
- The repository leaves the user's machines only on request, and only for peers in a common squad.
- Attachments are files of that repository that git would commit, and go only where it goes.
- A check is accepted only if the task's agent could run the same command in the same sandbox.
- A task receives the results of its dependencies, so the session must be able to read those.
"""

from __future__ import annotations

import json
import os
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass
from typing import ClassVar, Literal

from peer.coding.delegation.tools.task_access import NO_REPOSITORY, TaskAccess
from peer.coding.delegation.tools.task_views import TaskViewer
from peer.coding.tasks.formatting.tasks import describe_task_state
from peer.coding.tasks.operations.do import submit_request
from peer.coding.tasks.operations.task import answer_task, cancel_task, tell_task
from peer.coding.tasks.policy import confinement
from peer.coding.tasks.policy.permissions import list_shared_squads
from peer.coding.tasks.progress.assess import has_unsent_messages_for
from peer.coding.tasks.progress.start import assess_start
from peer.coding.tasks.storage.options import TaskOptions, TaskOrigin
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.submission.agent_plan import parse_agent_plan
from peer.coding.tasks.submission.checkout_warnings import (
    list_config_warnings,
)
from peer.coding.tasks.submission.current_repository import describe_uncommitted_files
from peer.coding.tasks.submission.input_files import read_repository_files
from peer.coding.tasks.submission.plan_file import Plan
from peer.coding.tasks.submission.prepare import prepare_tasks
from peer.coding.tasks.submission.request import NewTask
from peer.coding.tasks.syncing import sync_tasks
from peer.coding.tasks.views.models import TaskSummary
from peer.coding.tasks.wire.tasks import AGENT, PLAN, TaskKind, infer_method
from peer.engines.settings import WORK
from peer.home.local_peer import LocalPeer
from peer.interfaces.api.peer import Peer
from peer.interfaces.formatting.output import ID_CHARS, sanitize_line
from peer.interfaces.mcp.toolbox import Toolbox
from peer.trust.governance.refresh import read_local_documents
from peer.trust.governance.squads import list_squad_members
from peer.trust.policy import list_own_machines
from soma_protocol.errors import HumanNeededError, NotFoundError, UsageError
from soma_protocol.records import replace


@dataclass(frozen=True)
class PlannedTask:
    """One task in the arguments of `submit_plan`."""

    __pydantic_config__: ClassVar = {"extra": "forbid"}

    name: str
    text: str
    kind: TaskKind = "change"
    after: tuple[str, ...] = ()
    check: str = ""
    engine: str = ""


def add_tools(toolbox: Toolbox) -> None:
    """Add the tools with which a session reads, submits and steers tasks."""
    access = toolbox[TaskAccess]
    controller = TaskController(access)
    toolbox.add(TaskViewer(access).read_tasks)
    toolbox.add(controller.add_task, controller.submit_plan, controller.update_task)


class TaskController:
    """The tools `add_task`, `submit_plan` and `update_task` of one session."""

    def __init__(self, access: TaskAccess) -> None:
        self._access = access

    def add_task(
        self,
        peer: Peer,
        text: str,
        *,
        kind: TaskKind = "change",
        attach: str = "",
        on: str = "",
        squad: str = "",
        engine: str = "",
        model: str = "",
        uncommitted: bool = False,
        repo: str = "",
        check: str = "",
        after: str = "",
        plan: bool = False,
    ) -> Iterator[str]:
        """Give work to a background agent, which sees only `text` and your last commit.

        kind: report for a review or answer. attach: files to read, one per line.
        on: a machine; default: your user's workers, else here. engine: claude, codex, etc.
        uncommitted: start from the working tree. repo: "none", or "." to send it to a teammate.
        check: a command besides the project's tests. after: task or request IDs. plan: only draft
        a plan for your user.
        """
        method = PLAN if plan else infer_method(text)
        options = TaskOptions(
            kind=kind,
            on=on,
            squad=squad,
            check=check,
            engine=engine,
            model=model,
            uncommitted=uncommitted,
        )
        options, notes = self._complete_options(
            peer.local, options, repo, runs_agent=plan or method == AGENT
        )
        dependencies = tuple(after.lower().replace(",", " ").split())
        return self._submit(
            peer, NewTask(text, method, options, after=dependencies), attach.splitlines(), notes
        )

    def submit_plan(
        self,
        peer: Peer,
        tasks: list[PlannedTask],
        *,
        attach: str = "",
        on: str = "",
        squad: str = "",
        uncommitted: bool = False,
    ) -> Iterator[str]:
        """Start several tasks now, as for a night. Show your user first. See add_task.

        Each text must stand alone, with acceptance criteria. after: names of tasks that it builds
        on or shares files with. Attach the spec.
        """
        options = TaskOptions(on=on, squad=squad, uncommitted=uncommitted)
        options, notes = self._complete_options(peer.local, options, os.curdir, runs_agent=True)
        return self._submit(
            peer, _build_plan(peer.local, tasks, options), attach.splitlines(), notes
        )

    def update_task(
        self,
        peer: Peer,
        action: Literal["tell", "answer", "cancel", "cancel_plan"],
        id: str = "",
        text: str = "",
    ) -> Iterator[str]:
        """Steer (tell), answer or cancel a task."""
        sync_tasks(peer.local)
        # A task can be told to put its repository's files into its result.
        task_id = self._access.get_task(peer.local, id, with_code=action in ("tell", "answer")).id
        if action in ("tell", "answer"):
            tasks = [(tell_task if action == "tell" else answer_task)(peer.local, task_id, text)]
        else:
            tasks = cancel_task(peer.local, task_id, reason=text, plan=action == "cancel_plan")
        yield from map(format_state, tasks)
        if action == "tell":
            is_asking = tasks[0].question is not None
            yield "the note is queued for its agent" + ", but only `answer` resumes it" * is_asking
        if has_unsent_messages_for(peer.local, tasks[0].coordinator):
            yield "not sent yet; keep this machine awake until `peer tick` succeeds"

    def _complete_options(
        self, peer: LocalPeer, options: TaskOptions, repo: str, *, runs_agent: bool
    ) -> tuple[TaskOptions, list[str]]:
        """Return the options with their repository, and a note if an agent gets none."""
        read_local_documents(peer)  # A squad or a halt may be newer than the last tick.
        machine, _, agent = options.on.partition("/")
        if agent:
            raise UsageError(f'`on` takes only a machine; use "{machine}", and set `engine`')
        if repo == NO_REPOSITORY:
            if options.uncommitted:
                raise UsageError("uncommitted changes need the repository; omit `repo`")
            return options, []
        if repo or options.uncommitted:
            root = self._access.resolve_repository(peer, repo or os.curdir)
            _require_common_squad(peer, options)
            return replace(options, repo=root), []
        if not runs_agent:
            return options, []
        reason = 'repo "." sends it to a teammate'
        own_names = ("", peer.name, *list_own_machines(peer))
        if not options.squad and peer.short_name(machine) in own_names:
            try:
                return replace(options, repo=self._access.resolve_repository(peer)), []
            except UsageError as error:
                reason = str(error)
        return options, [f"it has no repository and sees only your text: {reason}"]

    def _submit(
        self, peer: Peer, request: NewTask | Plan, attach: Sequence[str], notes: list[str]
    ) -> Iterator[str]:
        """Submit a task or a plan, and yield the tasks' states, the warnings and the next step."""
        local = peer.local
        requests = request.tasks if isinstance(request, Plan) else {"": request}
        for task in requests.values():
            if task.options.check:
                _require_sandboxed_shell(local, task.options)
            for prefix in set(task.after) - requests.keys():
                with suppress(NotFoundError):  # Submitting it checks work of any other kind.
                    local.home[TaskStore].get(prefix)
                    self._access.get_task(local, prefix, with_code=True)
        files = read_repository_files(local, next(iter(requests.values())).options.repo, attach)
        prepared = prepare_tasks(local, request, "agent", input_files=files)
        options = next(iter(prepared.tasks.values())).options
        if options.repo:
            repository = prepared.open_repository(options.repo)
            given = [os.path.join(options.repo, path) for path in attach]
            if not options.uncommitted and (
                omitted := describe_uncommitted_files(repository, given)
            ):
                notes.append(
                    f"{omitted}; if it needs them, resubmit with `attach` or `uncommitted`"
                )
            notes += list_config_warnings(repository, options)
        tasks, is_new = submit_request(peer.local, prepared, notes.append)
        yield from map(format_state, tasks)
        if not is_new:
            yield (
                "Nothing was added, because this plan was submitted before. Your user can restart "
                f"it with `peer task retry --plan {tasks[0].id[:ID_CHARS]}`"
            )
            return
        self._access.added_ids.update(task.id for task in tasks)
        status = assess_start(local, [task.id for task in tasks])
        notes += filter(None, [status.summary, status.standby_summary, status.budget_warning])
        if status.is_pending or status.is_stopped:
            notes.append("keep this machine awake until `peer status` says otherwise")
        yield "Tell your user:"
        if runners := dict.fromkeys(filter(None, prepared.runners.values())):
            yield f"- to be run by {sanitize_line(', '.join(runners))}"
        yield from (f"- {sanitize_line(note)}" for note in dict.fromkeys(notes))
        later = "; it also appears in read_inbox" if peer.caller.session_id else ""
        yield f"read_result waits for a task's outcome{later}"


def _build_plan(peer: LocalPeer, tasks: Sequence[PlannedTask], options: TaskOptions) -> Plan:
    """Write the tasks as a plan file, so that they pass the same rules as a drafted plan."""
    if not tasks:
        raise UsageError("the plan is empty; give `tasks` at least one entry")
    lines = []
    for task in tasks:
        lines.append("[[task]]")
        lines += (
            f"{key} = {json.dumps(value, ensure_ascii=False)}"
            for key, value in asdict(task).items()
            if value
        )
    return parse_agent_plan(peer, "\n".join(lines), NewTask("", options=options))


def format_state(task: TaskSummary) -> str:
    """Return a line with a task's short ID, name and state."""
    name = f"{task.name}: " if task.name else ""
    return f"{task.id[:ID_CHARS]}  {name}{describe_task_state(replace(task, reason=None))}"


def _require_sandboxed_shell(peer: LocalPeer, options: TaskOptions) -> None:
    """Raise HumanNeededError unless a local task's agent could run any command, in a sandbox."""
    if "Bash" not in peer.settings[WORK].tools.split():
        raise HumanNeededError(
            "a check is a shell command, and the setting work.tools does not allow every shell "
            "command in tasks; omit `check`"
        )
    if (
        confinement.select_sandbox_mode(peer, options, TaskOrigin(by_agent=True), trusted=False)
        != "on"
    ):
        raise HumanNeededError(confinement.describe_missing_sandbox(peer, "a check"))


def _require_common_squad(peer: LocalPeer, options: TaskOptions) -> None:
    """Raise HumanNeededError if a peer outside the local peer's squads could get the task."""
    names = [options.on] if options.on else list_squad_members(peer, options.squad)
    for address in map(peer.full_address, names):
        if address != peer.address and not list_shared_squads(peer, address):
            raise HumanNeededError(
                f"{peer.short_name(address)} is neither your user's machine nor a teammate, so "
                "this tool does not send it the repository; ask your user to run `peer do`"
            )
