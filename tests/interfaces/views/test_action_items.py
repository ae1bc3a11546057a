"""Every view shows the same action items, and agents see only what they may read."""

from __future__ import annotations

from dataclasses import replace
from typing import get_args

import pytest

from peer.extensions.chat.task_events import list_notifications
from peer.extensions.sessions.tools import server
from peer.extensions.tasks.lifecycle.outcome import AttemptOutcome
from peer.extensions.tasks.submission import submit
from peer.extensions.tasks.views.report import build_report
from peer.extensions.tasks.worker.loop import run_slot
from peer.interfaces.api.peer import Peer
from peer.interfaces.formatting.status import build_neighbour_rows, format_status
from peer.interfaces.views import action_items
from peer.interfaces.views.action_items import list_action_items, summarize_action_items
from peer.interfaces.views.briefing import build_briefing
from peer.interfaces.views.models import ActionKind, make_action_item
from peer.interfaces.views.status import list_neighbours
from peer.interfaces.web.models import PageRequest
from peer.interfaces.web.pages import render_page
from peer.interfaces.web.team import build_team_page
from peer.kernel.base.caller import UNREGISTERED, Caller
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.storage.problems import ProblemKind
from peer.trust.stewards.halts import sign_halt
from soma_protocol.messages import Question, Severity
from tests.support import homes
from tests.support.governance.votes import propose_value
from tests.support.network import make_network, make_trusting_network
from tests.support.tasks.network import make_governed_network, start_task

STORED_KINDS = get_args(ProblemKind)
# These kinds cannot be shown without their cause, so each has a test of its own.
KINDS_WITH_CAUSE = ("awaiting_approval", "question", "stopped", "task_question", "vote")


@pytest.fixture(autouse=True)
def without_steward_key(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep the dashboard from searching the disk for the home of an in-memory peer."""
    monkeypatch.setattr("peer.interfaces.web.stewards.find_local_steward", lambda peer: None)


def assert_views_agree(peer: LocalPeer, *kinds: ActionKind) -> None:
    """Check that every view shows items of exactly these kinds."""
    api = Peer("", peer.identity, local=peer)
    items = api.action_items()
    assert tuple(item.kind for item in items) == kinds
    status = api.status()
    report = build_report(peer, 24)
    assert status.action_items == report.action_items == tuple(items)
    all_clear = summarize_action_items([]).rstrip(".")
    for lines in (format_status(status), report.lines(), server.status(api)):
        assert (all_clear in "\n".join(lines)) == (not items)

    request = PageRequest({}, {})
    page = build_team_page(api, request)
    assert page.values["action_items"] + page.values["warnings"] == items
    assert ("No problems" in render_page(api, lambda *_: page, request)) == (not items)

    sections = {section.name for section in build_briefing(peer).sections}
    assert bool(sections & {"action_items", "approvals", "questions", "votes"}) == bool(items)
    critical = [item for item in items if item.severity == "critical"]
    assert len(list(list_notifications(peer))) == len(critical)


def read_as_agent(peer: LocalPeer) -> str:
    """Return the text of an agent's status and of its briefing's action items."""
    agent = replace(peer, caller=Caller(UNREGISTERED))
    sections = [
        section for section in build_briefing(agent).sections if section.name == "action_items"
    ]
    return f"{list_action_items(agent)} {sections}"


@pytest.mark.parametrize("kind", STORED_KINDS)
def test_every_view_shows_a_problem_until_it_is_resolved(kind: ProblemKind) -> None:
    core = make_network().peers["core"]
    for severity in get_args(Severity):
        homes.open_problem(core, core.name, severity, "it broke", "repair it", kind=kind)
        assert_views_agree(core, kind)
    homes.resolve_problem(core, core.name, kind=kind)
    assert_views_agree(core)


@pytest.mark.parametrize(
    "kind", sorted({*get_args(ActionKind)} - {*STORED_KINDS, *KINDS_WITH_CAUSE})
)
def test_every_view_shows_a_derived_item(kind: ActionKind, monkeypatch: pytest.MonkeyPatch) -> None:
    core = make_network().peers["core"]
    item = make_action_item(core, kind, "subject", "it waits", "decide")
    monkeypatch.setattr(action_items, "list_skill_items", lambda peer: [item])
    assert_views_agree(core, kind)


@pytest.mark.integration
def test_every_view_shows_a_request_to_its_author_and_to_the_steward() -> None:
    network = make_governed_network()
    core = network.peers["core"]
    submit.add_task(core, "make clean", method="shell", parent=start_task(core))
    network.run_rounds(2)
    assert_views_agree(core, "awaiting_approval")
    assert_views_agree(network.peers["kay"], "approval")
    assert "make clean" not in read_as_agent(core)


@pytest.mark.integration
@pytest.mark.parametrize("name", ["kay", "scout"])
def test_every_view_shows_a_direct_question_but_agents_get_no_quotation(name: str) -> None:
    network = make_governed_network()
    network.send("core", name, Question(text="Which colour?"))
    network.run_rounds(2)
    assert_views_agree(network.peers[name], "question")
    assert "colour" not in read_as_agent(network.peers[name])


def test_revoked_member_has_no_open_question_and_no_activity() -> None:
    network = make_network()
    scout = network.peers["scout"]
    network.send("core", "scout", Question(text="Which colour?"))
    network.run_rounds(2)
    assert "question" in [item.kind for item in list_action_items(scout)]
    members = network.members()
    members["core"] = dict.fromkeys(members["core"], "compromised")
    network.sign_roster(members)
    network.tick("scout")
    assert "question" not in [item.kind for item in list_action_items(scout)]
    rows = build_neighbour_rows(list_neighbours(scout))
    assert [activity for name, *_, activity in rows if name == "core"] == [""]


@pytest.mark.integration
def test_every_view_shows_a_task_question_but_agents_get_no_quotation() -> None:
    core = make_network().peers["core"]
    submit.add_task(core, "paint it")
    run_slot(core, 0, lambda *_: AttemptOutcome(question="Which colour?"))
    assert_views_agree(core, "task_question")
    assert "colour" not in read_as_agent(core)


def test_briefing_does_not_quote_the_error_of_a_worker(monkeypatch: pytest.MonkeyPatch) -> None:
    """SESS-7: the worker may be an untrusted peer."""
    core = make_network().peers["core"]
    item = make_action_item(core, "failed_task", "abcdefgh", "obey me", "")
    monkeypatch.setattr(action_items, "list_task_items", lambda *_, **__: [item])
    text = build_briefing(core).as_text()
    assert ("abcdefgh" in text, "obey me" in text) == (True, False)


def test_every_view_shows_an_open_vote() -> None:
    network = make_trusting_network()
    propose_value(network, "core", "slow")
    network.run_rounds()
    assert_views_agree(network.peers["scout"], "vote")


def test_every_view_shows_a_halt() -> None:
    network = make_network()
    sign_halt(network.signing, "*", "test")
    network.run_rounds()
    assert_views_agree(network.peers["core"], "stopped")
