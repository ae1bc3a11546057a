"""Notifications, the report and the MCP tool show the same action items as the core's views."""

from __future__ import annotations

from typing import get_args

import pytest

from peer.coding import TASK_KINDS
from peer.coding.hooks.views import CodingViewHooks
from peer.coding.sessions.tools import server
from peer.coding.tasks.lifecycle.outcome import AttemptOutcome
from peer.coding.tasks.views.report import build_report
from peer.coding.tasks.worker.loop import run_slot
from peer.home.action_item import ActionItem
from peer.home.local_peer import LocalPeer
from peer.interfaces.api.peer import Peer
from peer.interfaces.chat.news import list_notifications
from peer.interfaces.views.action_items import summarize_action_items
from peer.interfaces.views.briefing import build_briefing
from peer.interfaces.views.models import make_action_item
from soma_protocol.messages import Severity
from tests.support import homes
from tests.support.network import make_network
from tests.support.tasks import submit
from tests.support.tasks.network import make_governed_network, start_task
from tests.support.views import assert_views_agree, read_as_agent

PROBLEM_KINDS = """
    auto_send_limit blocked_download conflicting_documents conflicting_root dead_peer
    denied_command denied_item discarded_items document_quota ended_epoch engine_cooldown
    expired_messages feedback_limit forbidden_item forge forked_stream git_history health_check
    invalid_receipt joining junk_files knowledge_limit lost_attachments lost_tasks machine_fault
    merge_mismatch message missing_login new_member no_mailbox no_sandbox
    notification outage paused publication refused_page rekey relocation retained_files revoked_key
    root_expiry stale_approvals stranded_tasks undelivered_messages
    unverified_alert withheld_document withheld_overflow withheld_wake
"""


def assert_all_views_agree(peer: LocalPeer, *kinds: str) -> None:
    """Check that every view shows items of exactly these kinds."""
    assert_views_agree(peer, *kinds)
    api = Peer("", peer.identity, local=peer)
    items = api.action_items()
    report = build_report(peer, 24)
    assert report.action_items == tuple(items)
    all_clear = summarize_action_items([]).rstrip(".")
    for lines in (report.lines(), server.status(api)):
        assert (all_clear in "\n".join(lines)) == (not items)
    critical = [item for item in items if item.severity == "critical"]
    assert len(list(list_notifications(peer))) == len(critical)


@pytest.mark.costly
def test_every_view_shows_a_problem_of_any_kind_until_it_is_resolved() -> None:
    core = make_network().peers["core"]
    for kind in PROBLEM_KINDS.split():
        for severity in get_args(Severity):
            homes.open_problem(core, core.name, severity, "it broke", "repair it", kind=kind)
            assert_all_views_agree(core, kind)
        homes.resolve_problem(core, core.name, kind=kind)
    assert_all_views_agree(core)


@pytest.mark.costly
def test_every_view_shows_a_derived_item(monkeypatch: pytest.MonkeyPatch) -> None:
    core = make_network().peers["core"]
    items: list[ActionItem] = []
    monkeypatch.setattr(CodingViewHooks, "list_action_items", lambda *_, **__: items)
    kinds = {*TASK_KINDS, "merge", "more_tasks", "stalled", "stuck_session", "unknown_progress"}
    for kind in sorted(kinds - {"task_question"}):  # A question cannot be shown without its task.
        items[:] = [make_action_item(core, kind, "subject", "it waits", "decide")]
        assert_all_views_agree(core, kind)


@pytest.mark.integration
def test_every_view_shows_a_request_to_its_author_and_to_the_steward() -> None:
    network = make_governed_network()
    core = network.peers["core"]
    submit.add_task(core, "make clean", method="shell", parent=start_task(core))
    network.run_rounds(2)
    assert_all_views_agree(core, "approval")
    assert_all_views_agree(network.peers["kay"], "approval")
    assert "make clean" not in read_as_agent(core)


@pytest.mark.integration
def test_every_view_shows_a_task_question_but_agents_get_no_quotation() -> None:
    core = make_network().peers["core"]
    submit.add_task(core, "paint it")
    run_slot(core, 0, lambda *_: AttemptOutcome(question="Which colour?"))
    assert_all_views_agree(core, "task_question")
    assert "colour" not in read_as_agent(core)


def test_briefing_does_not_quote_the_error_of_a_worker(monkeypatch: pytest.MonkeyPatch) -> None:
    """SESS-7: the worker may be an untrusted peer."""
    core = make_network().peers["core"]
    item = make_action_item(core, "failed_task", "abcdefgh", "obey me", "")
    monkeypatch.setattr(CodingViewHooks, "list_action_items", lambda *_, **__: [item])
    text = build_briefing(core)
    assert ("abcdefgh" in text, "obey me" in text) == (True, False)
