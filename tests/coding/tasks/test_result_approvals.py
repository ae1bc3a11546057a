"""Plans, results and permissions are listed and decided like every other approval."""

from __future__ import annotations

import pytest

from peer.coding.tasks.lifecycle import transitions
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.submission import drafts
from peer.engines.acp.permissions import collect_answers
from peer.home.local_peer import LocalPeer
from peer.trust.approvals.decisions import decide, list_approvals
from soma_protocol.errors import HumanNeededError, UsageError
from tests.support.homes import tasks as homes
from tests.support.tasks import submit
from tests.support.tasks.cli import claim_next_task
from tests.support.tasks.drafts import add_draft, core, show

__all__ = ["core"]


@pytest.fixture(autouse=True)
def no_worker(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("peer.coding.tasks.approvals.results.start_worker", lambda peer: None)
    monkeypatch.setattr("peer.coding.tasks.operations.task.start_worker_for", lambda *_: [None])
    monkeypatch.setattr("peer.coding.tasks.operations.task.format_change", lambda *_: "")


def test_plan_is_approved_only_after_it_was_read(core: LocalPeer) -> None:
    """PLAN-3."""
    task = add_draft(core)
    with pytest.raises(UsageError):
        decide(core, list_approvals(core)[0], approve=True)
    show(core, task)
    decide(core, list_approvals(core)[0], approve=True)
    assert drafts.accept_draft(core, task.id).is_new is False
    assert list_approvals(core) == []


def test_denied_result_returns_to_its_agent_and_its_successor_needs_a_new_decision(
    core: LocalPeer,
) -> None:
    task = submit.add_task(core, "Count the stock", options=TaskOptions(review=True))
    transitions.finish_attempt(core, claim_next_task(core), "41")
    [first] = list_approvals(core)
    with pytest.raises(UsageError):
        decide(core, first, approve=False)
    decide(core, first, approve=False, reason="Count again.")
    transitions.finish_attempt(core, claim_next_task(core), "42")
    with pytest.raises(HumanNeededError):
        decide(core, first, approve=True)
    decide(core, list_approvals(core)[0], approve=True)
    assert homes.get_task(core, task.id).state == "done"
    assert list_approvals(core) == []


@pytest.mark.parametrize("approve", [True, False])
def test_decision_answers_the_request_for_a_permission(core: LocalPeer, approve: bool) -> None:
    task = submit.add_task(core, "Clean up")
    question = f"May the agent run a command once?\nmake clean\n(request {'a' * 32})"
    homes.update_task(core, task, state="needs_input", question=question)
    [request] = list_approvals(core)
    assert request.text == question
    decide(core, request, approve=approve, reason="yes, later")
    notes = homes.list_task_notes(core, task)
    answers = collect_answers((note.question, note.text) for note in notes)
    assert list(answers.values()) == [approve]
    assert list_approvals(core) == []
