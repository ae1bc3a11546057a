"""Submit the task that repairs a failed baseline; `merge_state` runs it before the others."""

from __future__ import annotations

from peer.extensions.tasks.lifecycle import baselines
from peer.extensions.tasks.lifecycle.merge_state import is_paused_by_baseline
from peer.extensions.tasks.storage.merge_queues import MergeQueueStore
from peer.extensions.tasks.storage.options import TaskOrigin
from peer.extensions.tasks.storage.rows import Task
from peer.extensions.tasks.submission.prepare import prepare_tasks
from peer.extensions.tasks.submission.request import NewTask
from peer.extensions.tasks.submission.submit import submit_tasks
from peer.extensions.tasks.wire.task_records import MergeQueueState
from peer.extensions.tasks.wire.tasks import AGENT
from peer.kernel.base.caller import require_user
from peer.kernel.base.local_peer import LocalPeer
from soma_protocol.errors import HumanNeededError, UsageError
from soma_protocol.records import replace

_TEXT = """Repair the failing check

The repository's check fails on this commit, and other tasks wait until it passes. Its output is
among your input files. Find the cause and make the smallest change that fixes it. Do not delete,
skip or weaken tests. If the cause is outside the repository, change nothing and ask the user."""


def submit_repair(peer: LocalPeer, paused: Task) -> Task:
    """Add a repair to a paused task's merge queue and return it, or return the one under way.

    The repair gets that task's destination, engine, confinement and spending limit.

    Raises:
        UsageError: The task does not wait for a check that has run and failed.
        HumanNeededError: The caller is an agent, or policy does not permit the repair.
    """
    require_user(peer.caller, "start a repair")
    short_id = paused.id[:8]
    if paused.is_own and (repair := baselines.find_active_repair(peer, paused.code.queue or "")):
        return repair
    if paused.is_foreign or not is_paused_by_baseline(paused):
        raise UsageError(f"task {short_id} does not wait for a fix of your commit; remove --repair")
    queue = peer.home[MergeQueueStore].get(paused.code.queue)
    check = paused.result_metadata.check
    if queue.state.baseline != "failed" or not baselines.has_check_failed(check):
        remedy = baselines.describe_remedy(peer, paused).splitlines()[0]
        raise UsageError("no test has failed, so an agent has nothing to repair", remedy)

    def reuse_queue(path: str, coordinator: str, snapshot: object) -> MergeQueueState:
        if coordinator != queue.coordinator:
            raise HumanNeededError(
                "a repair needs a steward's approval, so it cannot join the waiting tasks",
                "commit a fix and run `peer task rebase`",
            )
        return peer.home[MergeQueueStore].find_submitted_state(queue.id) or queue.state

    options = replace(
        paused.options,
        repo=queue.path,
        skill="",
        check="",
        review=False,
        reviewer="",
        files=(),
        terminal=False,
        budget=paused.options.budget or paused.options.plan_budget,
        plan_budget=0,
    )
    origin = TaskOrigin(
        is_repair=True,
        by_agent=paused.origin.by_agent,
        account=paused.origin.account,
        forge=paused.origin.forge,
    )
    prepared = prepare_tasks(peer, NewTask(_TEXT, AGENT, options, 0), "internal", origin=origin)
    prepared.coordinator = queue.coordinator
    return submit_tasks(peer, prepared, prepare_queue=reuse_queue).tasks[0]
