"""Store done tasks with a chosen evidence, without running git or a check."""

from __future__ import annotations

from peer.coding.tasks.lifecycle.evidence import Evidence
from peer.coding.tasks.storage.rows import ResultMetadata, Task
from peer.coding.tasks.wire.task_messages import ChangeStat, CheckSummary
from peer.coding.tasks.wire.task_records import TaskCode
from peer.home.local_peer import LocalPeer
from tests.support.homes import tasks as homes
from tests.support.tasks.network import start_task

CHANGED_TEST = "tests/test_price.py"
_CHECKS = {
    "checked": CheckSummary(),
    "builds_only": CheckSummary(coverage="builds_only"),
    "flaky": CheckSummary(is_flaky=True),
    "tests_changed": CheckSummary(base_status=1, check_inputs=(CHANGED_TEST,)),
}


def add_result(
    peer: LocalPeer, evidence: Evidence, text: str = "raise the price", path: str = "price.py"
) -> Task:
    """Add a done task that has changed `path`, unless its evidence is `no_change`."""
    code = TaskCode(queue="q" * 26)
    metadata = ResultMetadata()
    if evidence != "no_change":
        code = TaskCode(queue=code.queue, landed=("c" * 40,))
        stat = ChangeStat(files=1, insertions=7, deletions=3)
        metadata = ResultMetadata(changed=(path,), stat=stat, check=_CHECKS.get(evidence))
    task = start_task(peer, text)
    return homes.update_task(
        peer,
        task,
        state="done",
        result="All is well.",
        code=code,
        result_metadata=metadata,
    )
