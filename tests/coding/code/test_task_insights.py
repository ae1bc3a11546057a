"""The insights in the prompts of local and remote tasks."""

from __future__ import annotations

from typing import Any
from unittest.mock import Mock

import pytest

from peer.bus.mail.knowledge_bodies import build_insight
from peer.bus.mail.replies import retract_item
from peer.bus.mail.send import send_items
from peer.coding.delegation.insights import TaskInsights
from peer.home.config.settings_editor import update_settings
from peer.home.local_peer import LocalPeer
from peer.service.tick.phases import run_tick
from tests.support.repositories import FINISH, run_git
from tests.support.tasks.git_repositories import RepositoryPeer, shop
from tests.support.tasks.transfers import RemoteSquad, squad

pytestmark = pytest.mark.integration

__all__ = ["shop", "squad"]

TASK = "Upgrade the payment webhook."


def share(peer: LocalPeer, flag: str, **scope: Any) -> str:
    """Publish an insight that is relevant to `TASK`, and return its id."""
    body = build_insight(f"Upgrading the payment webhook needs {flag}.", (), 0.5, **scope)
    return send_items(peer, ["all"], [body]).ids[0]


def test_local_task_gets_the_insights_of_its_repository_whatever_its_words(
    shop: RepositoryPeer,
) -> None:
    """INJECT-1."""
    share(shop.peer, "HERE", repository=run_git(shop.repo, "rev-parse", "HEAD"))
    share(shop.peer, "ELSEWHERE", repository="example.org/team/firmware")
    for text, repo in ((TASK, str(shop.repo)), ("Rename the sidebar.", str(shop.repo)), (TASK, "")):
        shop.add_task(text, repo=repo)
        shop.run_until_idle(FINISH)
    update_settings(shop.peer.folder or "", {"memory.inject": "no"})
    shop.add_task(TASK)
    shop.run_until_idle(FINISH)
    prompts = shop.list_prompts()
    assert ["needs HERE" in prompt for prompt in prompts] == [True, True, False, False]
    assert not any("ELSEWHERE" in prompt for prompt in prompts)


def test_task_is_warned_of_a_renamed_file(shop: RepositoryPeer) -> None:
    share(shop.peer, "price.txt", repository=run_git(shop.repo, "rev-parse", "HEAD"))
    run_git(shop.repo, "mv", "price.txt", "cost.txt")
    run_git(shop.repo, "commit", "-m", "rename")
    shop.add_task(TASK)
    shop.run_until_idle(FINISH)
    assert "cost.txt" in shop.list_prompts()[0]


def test_remote_worker_adds_only_insights_that_the_readers_of_the_result_may_see(
    squad: RemoteSquad,
) -> None:
    """INJECT-1, SCOPE-1: the repository's identifier reaches the worker through the coordinator."""
    worker = squad.worker
    run_git(squad.shop.repo, "remote", "add", "origin", "https://ann:secret@example.org/shop.git")
    squad.shop.cli("squad", "add", "ops", "librarian")
    run_tick(worker)
    share(squad.coordinator, "HERE", repository="example.org/shop")
    share(worker, "ELSEWHERE", repository="example.org/firmware")
    share(worker, "PRIVATE", squad="ops")
    direct = build_insight("Upgrading the payment webhook needs DIRECT.", (), 0.5)
    send_items(squad.coordinator, [worker.address], [direct])
    retract_item(worker, share(worker, "RETRACTED"), "")
    squad.run_night(
        squad.submit(f'echo {TASK}; printf %s "${{1}}" > {squad.shop.prompts}; {FINISH}')
    )
    prompt = squad.shop.prompts.read_text()
    assert "needs HERE" in prompt
    assert not any(flag in prompt for flag in ("ELSEWHERE", "PRIVATE", "DIRECT", "RETRACTED"))


def test_tool_call_does_not_repeat_a_rule_that_the_task_was_given(shop: RepositoryPeer) -> None:
    """Personal rules are in the prompt, but not in the checkout."""
    rule, lesson = "Never edit price.txt by hand.", "The amounts in price.txt are cents."
    send_items(shop.peer, ["all"], [build_insight(text, (), 0.5) for text in (rule, lesson)])
    attempt = Mock(peer=shop.peer, task=shop.add_task(TASK), workdir=str(shop.repo))
    attempt.equipment.rules = [Mock(text=rule)]
    context = TaskInsights(attempt).answer_hook({"tool_input": {"file_path": "price.txt"}})
    assert lesson in context
    assert rule not in context
