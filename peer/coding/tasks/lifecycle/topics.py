"""Derive the topics of a task, under which its lesson and its worker's record are filed."""

from __future__ import annotations

from peer.coding.tasks.storage.rows import Task
from peer.home.validation import convert_to_topic
from soma_protocol import limits
from soma_protocol.relay import LOCAL_TOPIC

# These labels name the origin of a task, not its subject. `local` restricts an item's audience.
_IGNORED_LABELS = ("telegram", LOCAL_TOPIC)
_MAX_TOPICS = limits.topics_max - 1  # One is left for `local`.


def derive_task_topics(task: Task, repository: str | None = None) -> tuple[str, ...]:
    """Return a task's labels and the name of its repository as valid topics.

    The goal that a task serves is one of its labels. The label `pillar:sales` becomes the topic
    `pillar/sales`. The result is empty for a task without labels and repository.

    Args:
        task: The task.
        repository: The result of `identify_task_repository`. A root commit has no name.
    """
    names = list(task.options.labels)
    if repository is not None and "/" in repository:
        names.append(repository.rpartition("/")[2])
    topics = dict.fromkeys(map(convert_to_topic, names))
    return tuple(topic for topic in topics if topic and topic not in _IGNORED_LABELS)[:_MAX_TOPICS]
