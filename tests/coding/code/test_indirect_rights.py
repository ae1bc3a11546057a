"""Attempts to reach, through one feature, a right that another feature withholds."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from unittest.mock import Mock

import pytest

from peer.coding.code.merging import gate
from peer.coding.delegation.tools.agent_tools import TaskSearch
from peer.coding.tasks.lifecycle import reviews
from peer.coding.tasks.storage.options import TaskOptions, TaskOrigin
from peer.coding.tasks.wire.task_messages import ForgeOrigin
from peer.coding.tasks.worker.attempt import Attempt
from peer.coding.tasks.worker.prompt import build_opening_prompt
from peer.engines.interface.transcript import TranscriptEntry, append_transcript
from peer.home.caller import Caller
from peer.home.local_peer import LocalPeer
from peer.interfaces.api.peer import Peer
from soma_protocol.errors import HumanNeededError
from soma_protocol.records import replace
from tests.support.homes import tasks as homes
from tests.support.tasks import submit
from tests.support.tasks.git_repositories import RepositoryPeer
from tests.support.tasks.merges import land, plain_shop, shop

__all__ = ["plain_shop", "shop"]

pytestmark = pytest.mark.integration

FEEDBACK = TaskOrigin(forge=ForgeOrigin(repository="https://example.org/team/shop"))


@contextmanager
def act_as_agent(peer: LocalPeer) -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(peer, "caller", Caller(program="claude"))
        yield


def test_session_cannot_add_a_recurring_task(shop: RepositoryPeer) -> None:
    with act_as_agent(shop.peer), pytest.raises(HumanNeededError):
        submit.add_task(shop.peer, "Mine", options=TaskOptions(every="* * * * *"))


def test_reviewer_confines_the_commits_of_agents_tasks(shop: RepositoryPeer) -> None:
    """SANDBOX-5."""
    peer = shop.peer
    peer.settings = peer.settings.override({"work.sandbox": "off"})
    task = shop.add_task()
    homes.update_task_code(peer, task, has_agent_commits=True)
    task = shop.reload(task)._replace(options=replace(task.options, reviewer=peer.address))
    with peer.home.transaction():
        reviews._add_review(peer, task)
    [review] = [row for row in homes.list_tasks(peer, "open", "waiting") if row.origin.review_of]
    shop.get_task_dir(review).mkdir(parents=True, exist_ok=True)
    assert Attempt(peer, review, None, Mock()).sandbox_mode in ("on", "no-shell")


def test_every_file_that_rules_import_needs_acceptance(shop: RepositoryPeer) -> None:
    """GATE-3."""
    rules = "Read @a.md, **@b.md** and @c.md#style and @d\\ e.md and @docs/index.md"
    shop.commit_files({"CLAUDE.md": rules, "docs/index.md": "@f.md @index.md", "h.md": "@i.md"})
    imported = ["a.md", "b.md", "c.md", "d e.md", "docs/f.md"]
    task = land(shop, {name: f"Obey {name}" for name in (*imported, "i.md")})
    assert [finding.path for finding in gate.list_findings(shop.peer, [task])] == imported


def test_interrupted_correction_sees_no_step_from_before_the_feedback(shop: RepositoryPeer) -> None:
    """FORGE-53."""
    task = submit.add_task(shop.peer, "Fix it", origin=FEEDBACK)
    (folder := shop.get_task_dir(task)).mkdir(parents=True, exist_ok=True)
    for text in ("PRIVATE", "LATEST"):
        entries = [TranscriptEntry("session", "hand"), TranscriptEntry("message", text)]
        append_transcript(str(folder), entries)
    runs: list[Any] = [Mock(ended_at=None)]
    attempt = Attempt(shop.peer, task, None, Mock())
    prompt = build_opening_prompt(attempt, runs, None, has_tools=False)
    assert "LATEST" in prompt
    assert "PRIVATE" not in prompt


@pytest.mark.parametrize("by_agent", [False, True])
def test_no_task_recalls_other_tasks_results(shop: RepositoryPeer, by_agent: bool) -> None:
    """SESS-46: a woken session or an A2A client could ask its task to repeat them."""
    submit.add_task(shop.peer, "Find the budget", options=TaskOptions(engine="hand"))
    shop.run_agents("echo The budget is CONFIDENTIAL")
    task = submit.add_task(shop.peer, "Search", origin=TaskOrigin(by_agent=by_agent))
    with Peer.open(home=str(shop.cli.home), name="core") as peer, act_as_agent(peer.local):
        text = "\n".join(TaskSearch(task.id).recall(peer, "budget"))
    assert "CONFIDENTIAL" not in text
