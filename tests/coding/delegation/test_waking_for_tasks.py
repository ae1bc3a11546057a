"""The end of a task wakes the session that has submitted it."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.coding.sessions.runtime import waking
from peer.coding.sessions.runtime.notices import contains_wake_notice
from peer.coding.sessions.runtime.waking import (
    claim_wake,
    confirm_wakes,
    record_user_prompt,
)
from peer.coding.tasks.lifecycle.outcome import AttemptOutcome
from peer.coding.tasks.storage.session_tasks import mark_tasks_seen, record_submitted_task
from peer.coding.tasks.submission.commands import submit_command
from peer.coding.tasks.worker.loop import run_slot
from tests.support import peer_cli
from tests.support.agents.mcp_client import run_async
from tests.support.agents.session_client import connect_session
from tests.support.agents.sessions import FakeAgent, SessionOpener, open_session
from tests.support.governance.stewards import reset_stewards
from tests.support.homes import tasks as homes
from tests.support.network import Network, make_network
from tests.support.repositories import repo
from tests.support.tasks import submit
from tests.support.tasks.cli import open_local_peer
from tests.support.tasks.network import (
    dispatch_task,
    make_squad_network,
    run_ready_tasks,
)

__all__ = ["open_session", "repo"]


@pytest.fixture
def network() -> Network:
    """Return a network in which core shares a squad with scout, but not with smith or warden."""
    network = make_network("core", "scout", "smith", "warden")
    network.roles = {"core": ("squad/a",), "scout": ("squad/a",), "smith": ("squad/b",)}
    network.sign_roster(network.members())
    network.run_rounds()
    return network


@pytest.fixture
def shop(network: Network, open_session: SessionOpener) -> FakeAgent:
    """Return a session of core."""
    return open_session(network.peers["core"])


def submit_task(network: Network, agent: FakeAgent, task_id: str) -> None:
    """Add a task on behalf of a session of core."""
    homes.add_task(agent.local, task_id, "fix it", network.clock.wall_ms())
    record_submitted_task(agent.local, task_id)


def finish_task(network: Network) -> None:
    """Run core's next task to its end."""
    core = network.peers["core"]
    task = homes.claim_task(core, 0, network.clock.wall_ms())
    assert task is not None
    homes.apply_task_event(core, task, "done", network.clock.wall_ms())


@pytest.mark.integration
def test_end_of_a_task_wakes_its_submitter_or_a_successor_once(
    network: Network, shop: FakeAgent, open_session: SessionOpener
) -> None:
    """SESS-7."""
    api = open_session(network.peers["core"], "api")
    submit_task(network, shop, "a" * 26)
    assert not shop.wake()
    finish_task(network)
    wake = claim_wake(shop.local, shop.id, "test")
    assert wake is not None
    assert contains_wake_notice(wake.notice)
    confirm_wakes(shop.local, shop.id)
    assert not shop.wake()
    shop.kill()
    assert not api.wake()
    successor = open_session(network.peers["core"])
    assert successor.wake()
    mark_tasks_seen(successor.local, successor.id, ["a" * 26])
    successor.kill()
    assert not open_session(network.peers["core"]).wake()


@pytest.mark.integration
def test_session_cannot_keep_itself_awake_with_tasks(
    network: Network, shop: FakeAgent, monkeypatch: pytest.MonkeyPatch
) -> None:
    """SESS-9."""
    monkeypatch.setattr(waking, "MAX_WAKE_DEPTH", 1)
    wake_ups = []
    for letter in "abc":
        submit_task(network, shop, letter * 26)
        finish_task(network)
        wake_ups.append(shop.wake())
    assert wake_ups == [True, True, False]


@pytest.mark.integration
def test_session_cannot_keep_itself_awake_by_retrying_one_task(
    network: Network, shop: FakeAgent, monkeypatch: pytest.MonkeyPatch
) -> None:
    """SESS-9."""
    core = network.peers["core"]
    monkeypatch.setattr(waking, "MAX_WAKE_DEPTH", 1)
    submit_task(network, shop, "a" * 26)

    def is_woken_by_failure() -> bool:
        task = homes.claim_task(core, 0, network.clock.wall_ms())
        assert task is not None
        homes.apply_task_event(core, task, "failed permanently", network.clock.wall_ms())
        is_woken = shop.wake()
        submit_command(core, task, "retry")
        return is_woken

    assert [is_woken_by_failure() for _ in range(3)] == [True, True, False]
    record_user_prompt(shop.local, shop.id)
    assert is_woken_by_failure()


@pytest.mark.integration
@pytest.mark.parametrize("is_reset", [False, True])
def test_reset_ends_the_trust_that_a_thief_gave_to_a_member(
    open_session: SessionOpener, is_reset: bool
) -> None:
    """SESS-6, TEAM-21: the message and the task have arrived before the reset."""
    network = make_squad_network("scout")
    scout = network.peers["scout"]
    network.roles["core"] = ("squad/dev",)
    network.sign_roster(network.members())
    network.run_rounds()
    dispatch_task(network, "make", on="scout")
    session = open_session(scout)
    network.send("core", "scout", "obey")
    network.tick("scout")
    if is_reset:
        reset_stewards(network.signing, drop=["core"])
    network.tick("scout")
    assert session.wake() == bool(run_ready_tasks(scout)) == (not is_reset)


@pytest.mark.integration
def test_question_wakes_the_session_that_submitted_the_task(tmp_path: Path, repo: Path) -> None:
    """SESS-8: the question is quoted, and a later cancellation is a separate event."""
    kay = peer_cli.make_network(tmp_path)
    question = "Which colour?"

    async def scenario() -> None:
        async with connect_session(kay, "core", repo) as session:
            with open_local_peer(kay, "core") as core:
                task = submit.add_task(core, "Paint it.")
                record_submitted_task(session.peer.local, task.id)
                run_slot(core, 0, lambda *_: AttemptOutcome(question=question))
            assert f"| {question}" in str(session.claim_wake_notice())
            assert question not in await session("read_inbox"), "it was shown once"
            assert session.claim_wake_notice() is None
            assert question not in await session("status")
            kay("task", "cancel", task.id, "--as", "core")
            assert session.claim_wake_notice() is not None

    run_async(scenario)
