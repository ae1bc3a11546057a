"""The MCP tools with which a session submits tasks and takes them.

A model can be talked into any call, and a user may have allowed `add_task` permanently. Its
arguments therefore reach nothing that is beyond the session's reach anyway (SESS-45, SESS-46):

- The only repository is the one in which the session started. Any other could be private, or could
  have been written by the agent with a git configuration that runs commands.
- The repository leaves this machine only on request, and only for peers in a common squad.
- A check is accepted only if the task's agent could run the same command in the same sandbox.
- A task receives the results of its dependencies, so these must be the session's own tasks.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path

from peer.api.peer import Peer
from peer.core.caller import UNREGISTERED
from peer.core.local_peer import LocalPeer
from peer.core.untrusted import UNTRUSTED_NOTICE
from peer.formatting.output import ID_CHARS, sanitize_line
from peer.formatting.tasks import describe_task_state, format_task_details
from peer.git.user_repository import UserRepository
from peer.governance.refresh import read_local_documents
from peer.governance.squads import list_squad_members
from peer.integrations.mcp.overlap import OverlapGuard
from peer.sessions.registry import find_successor, list_live_sessions
from peer.sessions.repository import find_repository
from peer.storage.tasks.options import TaskOptions, TaskOrigin
from peer.tasks.policy import confinement
from peer.tasks.policy.permissions import list_shared_squads
from peer.tasks.submission.prepare import prepare_tasks
from peer.tasks.submission.request import NewTask
from soma_protocol.errors import HumanNeededError, UsageError
from soma_protocol.records import replace
from soma_protocol.tasks import AGENT, infer_method

NO_REPOSITORY = "none"


class TaskSubmitter:
    """The `add_task` tool, which knows the tasks that belong to its session."""

    def __init__(self) -> None:
        # An agent that is not a registered session has these instead of rows in the home.
        repository = find_repository(os.curdir)
        self._start_root = repository.root if repository else ""
        self._added_ids: set[str] = set()
        self._overlap_guard = OverlapGuard()

    def add_task(
        self,
        peer: Peer,
        text: str,
        *,
        on: str = "",
        squad: str = "",
        repo: str = "",
        check: str = "",
        after: str = "",
        engine: str = "",
        model: str = "",
    ) -> Iterator[str]:
        """Submit a background task to another agent, which does not see your conversation.

        on, squad: run it on that peer, or on a free member of that squad, instead of this machine.
        repo: "." gives it your repository at the last commit, and your user merges it; "none" gives
        it no repository. The default is "." on this machine and "none" on another peer.
        check: a shell command that must succeed on the result, such as "make test".
        after: comma-separated IDs of your earlier tasks; it gets their results and their code.
        engine, model: a program, such as codex, and its model.
        """
        local = peer.local
        read_local_documents(local)  # A squad or a halt may be newer than the last tick.
        method = infer_method(text)
        options = TaskOptions(on=on, squad=squad, check=check, engine=engine, model=model)
        dependencies = [self.resolve_own_task(peer, id) for id in after.replace(",", " ").split()]
        if check:
            _require_sandboxed_shell(local, options)
        notes = []
        if repo not in ("", NO_REPOSITORY):
            options = replace(options, repo=self._resolve_repository(local, repo))
            _require_common_squad(local, options)
        elif not repo and method == AGENT and not options.is_remote:
            try:
                options = replace(options, repo=self._resolve_repository(local, os.curdir))
            except UsageError as error:
                notes.append(str(error))
        request = NewTask(text, options=options, after=tuple(dependencies))
        prepared = prepare_tasks(local, request, "agent")
        if warning := self._overlap_guard.warn_once(local, prepared):
            yield from warning
            return
        [task], _ = peer.submit_prepared(prepared, notes.append)
        self._added_ids.add(task.id)
        yield f"{task.id[:ID_CHARS]}  {describe_task_state(replace(task, reason=None))}"
        if options.repo:
            yield (
                f"it works on the last commit of {sanitize_line(options.repo)} and on unmerged"
                " tasks, without uncommitted changes; the user merges it with `peer task merge`"
            )
        elif method == AGENT:
            yield "it has no repository and sees only your text and its dependencies' results"
        yield from map(sanitize_line, "\n".join(notes).splitlines())
        if peer.caller.session_id:
            yield "its outcome will appear in read_inbox; call read_result to wait for it now"
        else:
            yield "call read_result to wait for its outcome"

    def resolve_own_task(self, peer: Peer, prefix: str) -> str:
        """Return the full ID of a task that this session or its predecessor submitted.

        Raises:
            NotFoundError: No task's ID starts with the prefix.
            HumanNeededError: The task belongs to the user, another session or another peer.
        """
        task_id = peer.home.tasks.get(prefix.lower()).id
        sessions = peer.home.agent_sessions
        submitter = sessions.get(sessions.get_submitter_id(task_id) or UNREGISTERED)
        owner = submitter and find_successor(submitter, list_live_sessions(peer.home))
        if task_id in self._added_ids or (owner and owner.id == peer.caller.session_id):
            return task_id
        raise HumanNeededError(
            f"this session did not submit task {task_id[:ID_CHARS]}, so the tools cannot use its "
            f"result; your user can see it with `peer task show {task_id[:ID_CHARS]}`"
        )

    def _resolve_repository(self, peer: LocalPeer, path: str) -> str:
        """Return the top directory of the session's repository, given a path that names it.

        Raises:
            UsageError: The path names something else, or tasks cannot run in that repository.
        """
        root = self._start_root
        if session := peer.home.agent_sessions.get(peer.caller.session_id or UNREGISTERED):
            root = session.root if session.repository else ""
        remedy = "your user can choose a repository with `peer do --repo DIR TEXT`"
        if not root:
            raise UsageError(f"this session did not start in a git repository; {remedy}")
        if Path.home().resolve().is_relative_to(root):
            raise UsageError(f"the repository {root} contains the home directory; {remedy}")
        if "\0" in path or os.path.realpath(os.path.join(root, os.path.expanduser(path))) != root:
            raise UsageError(f'repo must be "." ({root}) or "{NO_REPOSITORY}"; {remedy}')
        return UserRepository(root).path


def _require_sandboxed_shell(peer: LocalPeer, options: TaskOptions) -> None:
    """Raise HumanNeededError unless a local task's agent could run any command, in a sandbox."""
    if "Bash" not in peer.settings.work.tools.split():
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
                f"{peer.short_name(address)} shares no squad with {peer.name}, so this tool does "
                "not send it the repository; omit `repo`, or ask your user to run `peer do`"
            )


def claim_task(peer: Peer, id: str = "") -> Iterator[str]:
    """Claim an unassigned task to do yourself; without `id`, the most urgent one.

    Another peer's task is only requested; call this again later to see whether you got it. End the
    task with finish_task. It is released if your session ends first.
    """
    task = peer.claim_task(id)
    yield UNTRUSTED_NOTICE
    yield from format_task_details(peer.task(task.id))


def finish_task(peer: Peer, id: str, text: str, failed: bool = False) -> Iterator[str]:
    """Submit the result of a task that you took. If it `failed`, give the reason instead."""
    task = peer.fail_task(id, text) if failed else peer.finish_task(id, text)
    yield f"{task.id[:ID_CHARS]}  {'reported as failed' if failed else task.state}"
