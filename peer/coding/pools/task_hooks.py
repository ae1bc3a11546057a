"""Give a pool worker the context that it cannot read without a cluster key."""

from __future__ import annotations

from typing import TYPE_CHECKING

from peer.coding.tasks.hooks import TaskHooks
from peer.trust.governance.squads import is_pool_worker

if TYPE_CHECKING:
    from peer.coding.tasks.storage.rows import Task
    from peer.home.local_peer import LocalPeer


class PoolTaskHooks(TaskHooks):
    """The assignments to pool workers."""

    def collect_context(self, peer: LocalPeer, task: Task, *, may_embed: bool) -> dict[str, str]:
        """Return the insights, goals and values, if a pool worker runs the task with an agent."""
        if not is_pool_worker(task.assignee or ""):
            return {}
        from peer.coding.pools.insights import select_pool_insights
        from peer.coding.tasks.lifecycle.context_files import TEAM_CHARTER, format_charter
        from peer.coding.tasks.lifecycle.methods import uses_agent

        if not uses_agent(peer, task.method):
            return {}
        texts = select_pool_insights(peer, task, may_embed=may_embed)
        if charter := format_charter(peer, task):
            texts[TEAM_CHARTER] = charter
        return texts
