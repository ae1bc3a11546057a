"""Give the output of `peer task show`, `log` or `diff` to a reader on the board.

Another machine of the user gets the output of the command itself, without the task's secrets. It
never counts as a review. An agent reads only its own tasks, and only if it trusts every peer that
has worked on them (TEAM-82).
"""

from __future__ import annotations

import json
import os
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Any

from peer.agents.peers import open_host
from peer.agents.requests.kinds import Reading
from peer.bus.mail.attachments import AttachmentSource
from peer.coding.code.operations.task import read_diff
from peer.coding.tasks.operations.task import read_log, show_task
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.syncing import await_saved_work
from peer.coding.tasks.task_paths import RESULT_DIR, get_task_dir
from peer.coding.tasks.task_secrets import open_detector
from peer.coding.tasks.transfer.live_output import request_output
from peer.coding.tasks.turns.task_records import get_own_task
from peer.coding.tasks.turns.tasks import may_read_task
from peer.coding.tasks.views.agents_tasks import summarize_for_agent
from peer.home.agent_facts import is_agent_home
from peer.home.caller import TURN_PROGRAM, Caller
from peer.home.local_peer import LocalPeer
from peer.interfaces.formatting.output import encode_json, unstyle
from peer.interfaces.operation import Operation
from soma_protocol.errors import HumanNeededError
from soma_protocol.records import replace

_SAVE_WAIT_MS = 20_000  # An agent may cancel a task and read it in one turn.
_OPERATIONS: dict[str, Operation[LocalPeer, ..., Any]] = {
    "show": show_task,
    "log": read_log,
    "diff": read_diff,
}


def read_task(viewer: LocalPeer, id: str, part: str, options: Mapping[str, Any]) -> Reading:
    """Return a part of the task with a full ID, given the options of that command."""
    if not is_agent_home(viewer.home):
        return _run_command(viewer, viewer.home[TaskStore].get(id), part, options)
    with open_host(viewer) as opened:
        host = replace(opened, caller=Caller(program=TURN_PROGRAM, is_relayed=True))
        await_saved_work(host, get_own_task(viewer, host, id), _SAVE_WAIT_MS)
        task = host.home[TaskStore].get(id)
        if part == "show":
            return _show_to_agent(viewer, host, task)
        if not may_read_task(viewer, host, task):
            raise HumanNeededError("a peer that you do not trust has worked on it; ask your owner")
        return _run_command(host, task, part, options)


def _run_command(host: LocalPeer, task: Task, part: str, options: Mapping[str, Any]) -> Reading:
    if part == "log" and host.is_ticking:
        request_output(host, task)  # A reader that follows the log gets it with a later reply.
    result = _OPERATIONS[part].run(host, {**options, "id": task.id})
    lines, document = [*map(unstyle, result.lines)], json.loads(encode_json(result.to_json()))
    fields = [lines, document, result.list_problems()]
    return Reading(*_mask(fields, open_detector(host, task).mask))


def _mask(value: Any, mask: Callable[[str], str]) -> Any:
    if isinstance(value, dict):
        return {name: _mask(each, mask) for name, each in value.items()}
    if isinstance(value, list) and all(isinstance(each, str) for each in value):
        text = "\n".join(value)  # A key can span several lines.
        return value if (masked := mask(text)) == text else masked.split("\n")
    if isinstance(value, list):
        return [_mask(each, mask) for each in value]
    return mask(value) if isinstance(value, str) else value


def _show_to_agent(agent: LocalPeer, host: LocalPeer, task: Task) -> Reading:
    summary = summarize_for_agent(agent, host, task)
    names = task.result_metadata.files if may_read_task(agent, host, task) else ()
    paths = [os.path.join(get_task_dir(host, task.id), RESULT_DIR, name) for name in names]
    lines = (summary.details["outcome"] or task.text).splitlines()
    if task.is_saving:
        lines.append("(Its files are still being saved; look again in a moment.)")
    elif task.code.saved or task.code.landed:
        lines.append("(Its `diff` has its changes.)")
    files = [AttachmentSource(os.path.basename(path), partial(_read_file, path)) for path in paths]
    return Reading(lines, json.loads(encode_json(summary)), files=files)


def _read_file(path: str) -> Iterator[bytes]:
    with open(path, "rb") as file:
        yield from iter(partial(file.read, 1 << 20), b"")
