"""The places at which other extensions deliver results instead of a merge."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from peer.coding.code.merging.outcome import MergeOutcome
    from peer.coding.code.merging.unmerged import Log
    from peer.coding.tasks.policy.user_review import ReviewedCommits
    from peer.coding.tasks.storage.rows import Task
    from peer.home.action_item import ActionItem
    from peer.home.local_peer import LocalPeer


class Publisher(Protocol):
    """A replacement for `merge_tasks`, which must pass the same gate."""

    def __call__(
        self,
        peer: LocalPeer,
        ids: Sequence[str],
        *,
        into: str,
        recheck: bool,
        reviewed: ReviewedCommits | None,
        verify: bool,
        log: Log,
    ) -> MergeOutcome:
        """Open or update the pull requests of done tasks."""


class MergeHooks:
    """The calls to extensions whose results reach the user's branch in another way."""

    def get_publisher(self) -> Publisher | None:
        """Return the function that opens pull requests, if this extension has one."""
        return None

    def list_publishable(self, peer: LocalPeer, ids: Sequence[str]) -> list[Task]:
        """Return the done tasks that the publisher would include for these IDs or prefixes."""
        return []

    def find_base_ref(self, peer: LocalPeer, task: Task) -> str:
        """Return the remote-tracking ref on which a published task will arrive, or ""."""
        return ""

    def list_action_items(self, peer: LocalPeer, accepted: Sequence[Task]) -> Iterable[ActionItem]:
        """Return the items for results that wait for a person; `accepted` can be delivered now."""
        return ()
