"""The lessons of agents that run in a checkout."""

from __future__ import annotations

import pytest

from peer.service.tick.phases import run_tick
from tests.support.homes import tasks as homes
from tests.support.links import make_linked_clusters, run_all_rounds
from tests.support.repositories import run_git
from tests.support.tasks import submit
from tests.support.tasks.git_repositories import RepositoryPeer, shop
from tests.support.tasks.lessons import LESSON, finish_tasks, list_lessons, recall

__all__ = ["shop"]


@pytest.mark.integration
def test_lesson_does_not_cross_a_link_even_without_a_repository() -> None:
    networks = make_linked_clusters("lab", "shop")
    lab, shop = networks
    submit.add_task(lab.peers["core"], "Repair the valve.")
    finish_tasks(lab.peers["core"])
    run_all_rounds(networks, 5)
    assert [node.text for node in homes.list_nodes(lab.peers["core"], "insight")] == [LESSON]
    assert not homes.list_nodes(shop.peers["ada"], "insight")


@pytest.mark.integration
def test_lesson_of_a_command_survives_a_conflict_and_is_retracted_with_its_result(
    shop: RepositoryPeer,
) -> None:
    """LESSON-1, LESSON-2: the engine has no tools, and its second attempt gives no lesson."""
    run_git(shop.repo, "remote", "add", "origin", "https://example.org/team/shop.git")
    tasks = [shop.add_task("Set the price."), shop.add_task("Set it again.")]
    shop.run_merge_queues()
    shop.run_agents('echo "$PEER_TASK" > price.txt; echo Done.; echo "LESSON: $PEER_TASK"')
    assert "LESSON:" in shop.list_prompts()[0]
    run_tick(shop.peer)
    assert list_lessons(shop.peer) == []
    shop.run_until_idle("echo both > price.txt; echo Resolved.")
    assert shop.list_outcomes(tasks[1]) == ["conflict", "landed"]
    run_tick(shop.peer)
    assert [(body["task"], body["repository"]) for body in list_lessons(shop.peer)] == [
        (task.id, "example.org/team/shop") for task in tasks
    ]
    assert shop.reload(tasks[0]).result == "Done."
    shop.command(tasks[1], "cancel")
    run_tick(shop.peer)
    hits = recall(shop.peer, "", kinds=["insight"])
    assert [(tasks[1].id in hit.text, hit.state) for hit in hits] == [
        (False, "current"),
        (True, "retracted"),
    ]
