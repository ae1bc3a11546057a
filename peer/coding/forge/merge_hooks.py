"""Deliver results as pull requests."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from peer.coding.code.merging.hooks import MergeHooks, Publisher
from peer.coding.forge.pull_requests.state import has_unpublished_work
from peer.coding.forge.storage.pull_requests import PullRequestStore
from peer.coding.tasks.lifecycle.merge_records import is_for_pull_request
from peer.coding.tasks.storage.rows import Task
from peer.home.action_item import ActionItem
from peer.home.local_peer import LocalPeer
from peer.home.text import one_line
from peer.interfaces.views.models import make_action_item


class ForgeMergeHooks(MergeHooks):
    """The publication of results, and the records of their pull requests."""

    def get_publisher(self) -> Publisher:
        """Return `publish_tasks`."""
        from peer.coding.forge.pull_requests.publish import publish_tasks

        return publish_tasks

    def list_publishable(self, peer: LocalPeer, ids: Sequence[str]) -> list[Task]:
        """Return the done tasks of the selected pull requests."""
        from peer.coding.forge.pull_requests.selection import select_pull_requests

        selections, _ = select_pull_requests(peer, ids)
        return [task for _, members in selections for task in members if task.state == "done"]

    def find_base_ref(self, peer: LocalPeer, task: Task) -> str:
        """Return the ref of the base branch of a task's pull request, if it has one."""
        row = peer.home[PullRequestStore].find_by_task(task.id)
        return f"refs/remotes/{row.remote}/{row.base}" if row else ""

    def list_action_items(self, peer: LocalPeer, accepted: Sequence[Task]) -> Iterator[ActionItem]:
        """Yield an item for each pull request that waits for a person, and not for the poll."""
        items = {}
        for task in accepted:
            row = peer.home[PullRequestStore].find_by_task(task.id)
            if row is None or not is_for_pull_request(peer, task):
                continue
            short_id = task.id[:8]
            if has_unpublished_work(peer, task):
                if row.state == "open" or (row.is_active and task.options.pull_request):
                    continue
                text = f"task {short_id} has unpublished work"
                remedy = f"run `peer task merge {short_id} --pr`"
            elif row.url:
                text = f"task {short_id} is in pull request #{row.number}"
                remedy = f"review and merge {row.url}"
            else:
                text = f"task {short_id} is on the branch {row.branch} of {row.remote}"
                remedy = f"merge it into {row.base} on that host, then run `git pull`"
            text += f" ({one_line(task.text, 35)})"
            items[row.branch] = make_action_item(
                peer, "merge", short_id, text, remedy, task.since_ms, "info"
            )
        yield from items.values()
