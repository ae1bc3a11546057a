"""The facts about a pull request that tasks and merges need."""

from __future__ import annotations

from typing import Literal, NamedTuple

from peer.home.text import JsonModel
from soma_protocol.records import record


class RemoteBase(NamedTuple):
    """A remote's name, one of its branches, and that branch's latest commit."""

    remote: str
    branch: str
    commit: str


@record
class PullRequestSummary(JsonModel):
    """A task's pull request, as of the last push or poll.

    Attributes:
        state: `pending` until it is opened, then `open`, `merged` or `closed`. It is `pushed` on a
            host where the user has to open it.
        url: Its web page, or None.
        branch: Its branch on the remote, or None before the first push.
        is_behind: Whether the task has finished work that is not published yet.
    """

    state: Literal["pending", "pushed", "open", "merged", "closed"]
    url: str | None
    branch: str | None
    is_behind: bool
