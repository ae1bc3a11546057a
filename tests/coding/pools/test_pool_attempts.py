"""Real attempts in a repository on pool workers."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from unittest.mock import Mock

import pytest

from peer.bus.mail.knowledge_bodies import build_insight
from peer.bus.mail.send import send_items
from peer.coding.pools.pool_worker import check_lease, join_pool, leave_pool
from peer.coding.pools.worker import shutdown
from peer.coding.tasks.policy.user_review import find_missing_review
from peer.coding.tasks.transfer import live_output
from peer.home.clock import SystemClock, SystemEntropy
from peer.home.config.settings_editor import update_settings
from peer.home.local_peer import LocalPeer, open_peer
from peer.knowledge.insights.trust import filter_trustworthy
from peer.service.tick.phases import run_tick
from peer.trust.governance.authorization import get_authorization
from soma_protocol.errors import ShareUnavailableError
from tests.support.homes import tasks as homes
from tests.support.tasks.git_repositories import shop
from tests.support.tasks.lessons import LESSON, recall
from tests.support.tasks.transfers import RemoteSquad, squad

pytestmark = pytest.mark.integration

__all__ = ["shop", "squad"]

StartWorker = Callable[[], LocalPeer]


@pytest.fixture
def start_worker(squad: RemoteSquad) -> Iterator[StartWorker]:
    """Return a function that makes a new pool worker the squad's `worker`."""
    cli = squad.shop.cli
    token = cli("member", "invite", "ci", "--workers", "2", "--squad", "dev").stdout

    def start() -> LocalPeer:
        home = cli.base / f"after-{squad.worker.name}"
        folder, identity = join_pool(str(home), token, SystemClock(), SystemEntropy())
        engine = f"sh {squad.shop.script}"
        update_settings(folder, {"engines.hand": engine, "work.normal": "hand", "work.slots": 1})
        worker = squad.worker = open_peer(folder, identity)
        stack.callback(worker.home.close)
        assert check_lease(worker) == "waiting"
        run_tick(squad.coordinator)
        assert check_lease(worker) == "admitted"
        squad.step(worker, squad.coordinator, squad.submitter)
        return worker

    with ExitStack() as stack:
        yield start


def test_worker_gets_visible_insights_and_its_lesson_needs_an_approval(
    squad: RemoteSquad, start_worker: StartWorker
) -> None:
    """POOL-23, POOL-24, LESSON-5, PROMPT-1."""
    squad.shop.cli("squad", "add", "ops", "scout")
    squad.shop.cli("charter", "value", "add", "consent", "Never buy lists.")
    worker = start_worker()
    for name in ("dev", "ops"):
        text = f"The right price in price.txt is set by @{name}-team."
        send_items(squad.coordinator, ["all"], [build_insight(text, (), 0.5, squad=name)])
    script = f"echo right > price.txt; printf %s $1 > prompt.txt; echo LESSON: {LESSON}"
    task = squad.submit(script, on=worker.name, check="sh test.sh")
    squad.run_night(task)
    leave_pool(worker)
    squad.step(squad.coordinator, squad.coordinator, squad.submitter)
    assert not _list_lesson_authors(squad.submitter)
    squad.shop.cli("task", "merge", task.id, "--as", "core")
    prompt = (squad.shop.repo / "prompt.txt").read_text()
    assert ("@dev-team" in prompt, "ops-team" in prompt) == (True, False)
    assert "consent:Neverbuylists." in "".join(prompt.split())
    squad.step(squad.submitter, squad.coordinator, squad.coordinator, squad.submitter)
    assert not _list_lesson_authors(squad.submitter), "the merge has not shown the lesson"
    [request] = squad.shop.cli("approve", "--json", "--as", "scout").json
    assert request["text"] == LESSON
    squad.shop.cli("approve", request["id"], "--as", "scout")
    squad.step(squad.coordinator, squad.submitter)
    assert _list_lesson_authors(squad.submitter) == [squad.coordinator.address]
    [hit] = [hit for hit in recall(squad.submitter, "damp valves") if not hit.private]
    assert hit.sender == f"{worker.name} via {squad.coordinator.name}"


def _list_lesson_authors(peer: LocalPeer) -> list[str]:
    """Return the authors of the copies of `LESSON` that may enter a peer's prompts."""
    nodes = homes.get_nodes(peer, [hit.id for hit in recall(peer, "damp valves")])
    return [node.author for node in filter_trustworthy(peer, nodes.values())]


def test_worker_builds_on_a_former_workers_commits_and_reviews(
    squad: RemoteSquad, start_worker: StartWorker
) -> None:
    """POOL-26."""
    first = start_worker()
    squad.run_night(squad.submit("echo right > price.txt", on=first.name))
    leave_pool(first)
    squad.step(squad.coordinator, squad.coordinator)
    second = start_worker()
    assert not get_authorization(second).admits(first.address)
    squad.shop.script.write_text("sh test.sh && touch more && echo 'VERDICT: accept'")
    task = squad.submit("extend", on=second.name, reviewer=second.address)
    squad.run_night(task)
    assert squad.shop.get_metadata(task)["review"]["verdict"] == "accept"
    tasks = [squad.shop.reload(task)]
    assert not find_missing_review(squad.submitter, tasks, is_all=False)
    squad.shop.cli("member", "revoke", "ci")
    run_tick(squad.submitter)
    assert find_missing_review(squad.submitter, tasks, is_all=False)


def test_worker_sends_live_output_to_the_submitter(
    squad: RemoteSquad, start_worker: StartWorker
) -> None:
    worker = start_worker()
    task = squad.submit("true", on=worker.name, repo="")
    squad.step(squad.coordinator, squad.submitter)
    run_tick(worker)
    assert homes.claim_task(worker, 0, worker.clock.wall_ms())
    assert not live_output.request_output(squad.submitter, squad.shop.reload(task))
    run_tick(worker)
    run_tick(squad.submitter)
    assert live_output.is_output_current(squad.submitter, squad.shop.reload(task))


def test_hand_back_outlasts_a_short_outage(
    start_worker: StartWorker, monkeypatch: pytest.MonkeyPatch
) -> None:
    worker = start_worker()
    outage = ShareUnavailableError("the stream has no leader")
    monkeypatch.setattr(shutdown, "hand_back_work", Mock(side_effect=[outage, None]))
    monkeypatch.setattr(shutdown, "run_tick", Mock(side_effect=outage))
    monkeypatch.setattr(shutdown, "has_work", Mock(side_effect=[True, False]))

    assert worker.folder is not None
    assert shutdown.hand_back_and_leave(worker.folder, worker.clock.monotonic_ms())
