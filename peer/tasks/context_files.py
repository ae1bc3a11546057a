"""Texts that an agent receives as files, never in its prompt.

These are the results of a task's predecessors and the output of its last failed check. Both can be
long, and both may have been written by another peer.
"""

from __future__ import annotations

from peer.core.context import Context
from peer.storage.tasks import Task
from soma_protocol import canonical
from soma_protocol.errors import NotFoundError, UsageError
from soma_protocol.messages import TaskOffer, load_stored_item
from soma_protocol.tasks import is_method_name

CHECK_OUTPUT = "check-output"


def collect_context_files(peer: Context, task: Task) -> dict[str, str]:
    """Return the texts that a task's agent gets as files, keyed by a safe name without suffix.

    They are the results of the tasks that it depends on, and the output of its last failed check.
    """
    if task.options.coordinator:
        return _read_from_offer(peer, task)
    files = {
        f"result-{predecessor.id[:8]}": f"Task: {predecessor.text}\n\n{predecessor.result or ''}"
        for predecessor in peer.home.tasks.list_dependencies(task)
    }
    check = canonical.decode(task.metadata_json.encode()).get("check", {})
    if check.get("status"):
        files[CHECK_OUTPUT] = check["said"]
    return files


def _read_from_offer(peer: Context, task: Task) -> dict[str, str]:
    try:
        message = peer.home.messages.get(task.cause or "")
    except (NotFoundError, UsageError):
        return {}
    if not message.has_content:
        return {}
    offer = load_stored_item(message.data, understood=bool(message.understood)).body
    if not isinstance(offer, TaskOffer):
        return {}
    return {name: text for name, text in offer.context.items() if is_method_name(name)}
