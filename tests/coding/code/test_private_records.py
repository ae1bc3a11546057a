"""The owner recalls the results and failures of tasks, and no other peer sees them."""

from __future__ import annotations

import pytest

from peer.coding.tasks.lifecycle.outcome import AttemptOutcome
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.worker.loop import run_slot
from peer.knowledge.insights.recall import KnowledgeSearch, Query, ignore_progress
from soma_protocol.messages import Question
from tests.support.network import make_insight, make_network
from tests.support.tasks import submit
from tests.support.tasks.lessons import finish_tasks, recall
from tests.support.tasks.network import dispatch_task, make_squad_network

CAUSE = "The export hangs because zlibBuffer is never flushed."


def test_result_and_failure_are_found_and_never_published() -> None:
    """TEAM-22."""
    network = make_network("core", "scout")
    core = network.peers["core"]
    task = submit.add_task(core, "Find the fault.", options=TaskOptions(labels=("export",)))
    finish_tasks(core, CAUSE, "")
    submit.add_task(core, "Run the export.")
    run_slot(
        core, 0, lambda peer, task: AttemptOutcome(error="the disk is full", is_permanent=True)
    )
    hits = recall(core, "export hangs")
    assert [(hit.id, hit.kind, hit.private) for hit in hits[:1]] == [(task.id, "result", True)]
    assert sorted(hit.kind for hit in hits) == ["failure", "result"]
    assert [hit.kind for hit in recall(core, "flushing the buffer")] == ["result"]
    assert [hit.kind for hit in recall(core, "", kinds=["failure"])] == ["failure"]
    assert [hit.kind for hit in recall(core, "export", topic="export")] == ["result"]
    assert recall(core, "export", author="scout") == ()
    search = KnowledgeSearch(core.home, core.address, core.clock.wall_ms())
    assert search.run(Query(text="export"), ignore_progress).hits == ()
    network.send("scout", "core", Question(text="Why does the export hang?"))
    network.run_rounds(3)
    assert not any(b"zlibBuffer" in network.read_file(path) for path in network.list_files())


@pytest.mark.integration
def test_submitter_recalls_a_remote_result() -> None:
    network = make_squad_network("core", "scout")
    dispatch_task(network, "Find the fault.", on="scout")
    finish_tasks(network.peers["scout"], f"{'Looked around. ' * 400}{CAUSE}", "")
    network.run_rounds(3, hours=0)
    [hit] = recall(network.peers["core"], "export hangs")
    assert (hit.sender, hit.truncated, CAUSE in hit.text) == ("scout", True, True)


def test_records_rank_by_their_words_and_do_not_crowd_out_insights() -> None:
    network = make_network("core", "scout")
    core = network.peers["core"]
    network.send("core", "all", make_insight("The export needs a licence."))
    for number in range(5):
        submit.add_task(core, f"Find fault {number}.")
        finish_tasks(core, CAUSE, "")
    assert [hit.kind for hit in recall(core, "export hangs", limit=2)] == ["result", "insight"]
    assert [hit.kind for hit in recall(core, "export licence", limit=2)] == ["insight", "result"]
