"""Tests for charter goals and for flagging announcements that serve none of them."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

import pytest

from peer.kernel.mail.mailbox import Mailbox
from peer.kernel.tick import routing
from peer.trust.governance.goals import list_goals, load_effective_charters, unflag_announcements
from peer.trust.stewards.charters import add_goal, list_charters, retire_goal
from soma_protocol import limits
from soma_protocol.effect import Effect
from soma_protocol.errors import NotFoundError, UsageError
from soma_protocol.governance.documents import Charter, Goal
from soma_protocol.messages import Announcement
from tests.support import homes
from tests.support.network import CLUSTER, Network, make_network

ONLY_SCOUT = f"scout@{CLUSTER}"


@pytest.fixture
def network() -> Network:
    return make_network("core", "scout", "librarian")


def add_goals(network: Network, *ids: str, scope: str = "*") -> None:
    """Add these goals to a charter and let every peer receive it."""
    for goal_id in ids:
        add_goal(network.signing, scope, goal_id, f"Do {goal_id}.")
    network.run_rounds()


def send_announcement(network: Network, text: str, *serves: str, author: str = "core") -> str:
    """Broadcast an announcement that serves these goals, and return its id."""
    sent = network.send(author, "all", Announcement(text=text, topics=("work",), goals=serves))
    return sent.ids[0]


def list_goal_problems(network: Network, name: str = "scout") -> list[tuple[str, str]]:
    """Return the level and text of a peer's problems about announcements."""
    problems = homes.list_problems(network.peers[name])
    return [
        (problem.severity, str(problem.text))
        for problem in problems
        if "announcement" in problem.text
    ]


def get_feed_flags(network: Network, name: str = "scout") -> dict[str, str | None]:
    """Return the goal flag of each item in a peer's feed, by text."""
    peer = network.peers[name]
    rows = Mailbox(peer.home, peer.identity).list_feed(None, 50)
    return {row.text: row.details["goal_warning"] for row in rows}


def test_message_handler_sees_active_goals_of_recipient_and_author(
    monkeypatch: pytest.MonkeyPatch, network: Network
) -> None:
    seen: list[tuple[Sequence[Goal], Sequence[Goal]]] = []

    def record_goals(received: routing.Received, view: routing.HandlerView) -> list[Effect]:
        seen.append((view.goals, view.get_goals(received.item.head.author)))
        return []

    monkeypatch.setitem(routing.HANDLERS, "note", record_goals)
    add_goal(network.signing, "*", "wide", "Do wide.")
    add_goal(network.signing, ONLY_SCOUT, "narrow", "Do narrow.")
    retire_goal(network.signing, "*", "wide", "enough")
    add_goal(network.signing, "*", "other", "Do other.")
    network.send("core", "scout", "look")
    network.run_rounds()
    wide = Goal(id="other", text="Do other.")
    narrow = Goal(id="narrow", text="Do narrow.")
    assert seen == [((wide, narrow), (wide,))]


def test_work_announcement_that_serves_no_goal_is_delivered_and_flagged_once(
    network: Network,
) -> None:
    """GOAL-1."""
    add_goals(network, "clean")
    send_announcement(network, "I serve it", "clean")
    send_announcement(network, "I draw\na logo")
    send_announcement(network, "I guess", "cleen")
    send_announcement(network, "I do both", "clean", "cleen")
    network.run_rounds(3)
    assert sorted(list_goal_problems(network)) == [
        ("info", f"an announcement from core@{CLUSTER} names an unknown goal (cleen): I do both"),
        ("info", f"an announcement from core@{CLUSTER} serves no goal (cleen): I guess"),
        ("info", f"an announcement from core@{CLUSTER} serves no goal: I draw a logo"),
    ]
    (command,) = {
        problem.remedy.split("`")[3] for problem in homes.list_problems(network.peers["scout"])
    }
    assert command == "peer charter goal add ID TEXT"
    all_texts = {"I serve it", "I draw\na logo", "I guess", "I do both"}
    assert {text.partition(": ")[2] for text in network.processed("scout")} == all_texts
    assert len(homes.list_nodes_on_topic(network.peers["scout"], "work")) == 0, "no insights"
    assert (
        get_feed_flags(network)
        == get_feed_flags(network, "core")
        == {
            "I serve it": None,
            "I draw\na logo": "no-goal",
            "I guess": "no-goal",
            "I do both": "unknown-goal",
        }
    )


def test_work_announcements_are_not_flagged_when_no_goal_is_active(network: Network) -> None:
    """GOAL-2."""
    send_announcement(network, "before", "nothing")
    network.run_rounds()
    assert (list_goal_problems(network), get_feed_flags(network)) == ([], {"before": None})
    add_goals(network, "clean")
    retire_goal(network.signing, "*", "clean", "")
    network.run_rounds()
    send_announcement(network, "after")
    network.run_rounds()
    assert list_goal_problems(network) == []
    assert set(get_feed_flags(network).values()) == {None}


def test_work_announcement_is_flagged_if_it_serves_none_of_its_authors_goals(
    network: Network,
) -> None:
    """GOAL-2."""
    add_goals(network, "narrow", scope=ONLY_SCOUT)
    send_announcement(network, "mine", "narrow", author="scout")
    send_announcement(network, "free", author="core")
    send_announcement(network, "odd", author="scout")
    network.run_rounds(2)
    for recipient in ("core", "librarian"):
        assert [text for _, text in list_goal_problems(network, recipient)] == [
            f"an announcement from {ONLY_SCOUT} serves no goal: odd"
        ]
        assert get_feed_flags(network, recipient) == {"mine": None, "free": None, "odd": "no-goal"}


@pytest.mark.integration
def test_warning_about_work_without_a_goal_is_cleared_when_matching_goal_is_added(
    network: Network,
) -> None:
    add_goals(network, "clean")
    send_announcement(network, "I do dry", "dry")
    send_announcement(network, "I do nothing")
    network.run_rounds(2)
    assert len(list_goal_problems(network)) == 2
    add_goals(network, "dry")
    assert [text.rpartition(": ")[2] for _, text in list_goal_problems(network)] == ["I do nothing"]
    retire_goal(network.signing, "*", "dry", "")
    retire_goal(network.signing, "*", "clean", "")
    network.run_rounds(2)
    assert list_goal_problems(network) == []


@pytest.mark.integration
def test_changing_goals_does_not_clear_unrelated_problems(network: Network) -> None:
    peer = network.peers["scout"]
    message = network.send("core", "scout", "a note").ids[0]
    network.run_rounds(2)
    with peer.home.transaction():
        for subject in (message, "z" * 26):
            homes.open_problem(
                peer,
                subject,
                "warn",
                "told",
                "",
                network.clock.wall_ms(),
                kind="message",
                author=f"core@{CLUSTER}",
            )
        homes.open_problem(peer, "other", "warn", "told", "", network.clock.wall_ms())
    add_goals(network, "clean")
    assert sum(problem.text == "told" for problem in homes.list_problems(peer)) == 3


def test_rechecking_flagged_announcements_writes_nothing_if_goals_are_unchanged(
    network: Network,
) -> None:
    add_goals(network, "clean")
    peer = network.peers["scout"]
    before = homes.count_changes(peer)
    unflag_announcements(peer)
    assert homes.count_changes(peer) == before


def test_charter_with_broadest_scope_wins_when_two_define_the_same_goal_id(
    network: Network,
) -> None:
    add_goal(network.signing, CLUSTER, "a", "Here.")
    add_goal(network.signing, "*", "a", "Everywhere.")
    add_goal(network.signing, "other", "b", "There.")
    add_goal(network.signing, "us", "b", "Over there.")
    network.run_rounds()
    home = network.peers["core"].home
    all_goals = [
        (row["scope"], row["text"])
        for row in list_goals(load_effective_charters(home, network.network))
    ]
    assert all_goals == [("*", "Everywhere."), ("other", "There."), ("us", "Over there.")]
    applicable = load_effective_charters(home, network.network, network.peers["core"].address)
    assert [charter.scope for charter in applicable] == ["*", CLUSTER]
    assert [row["scope"] for row in list_goals(applicable)] == ["*"]
    assert list(load_effective_charters(home, network.network)) == list_charters(
        network.signing.load_readable_catalog()
    )


def test_goal_changes_bump_charter_version_and_ids_cannot_be_reused(network: Network) -> None:
    signing = network.signing
    charter, changed = add_goal(signing, "*", "a", "A.")
    assert (charter.version, changed) == (2, True)
    repeated, changed = add_goal(signing, "*", "a", "A.")
    assert (replace(repeated, encrypted=None), changed) == (charter, False)
    with pytest.raises(UsageError, match=r"'A\.'"):
        add_goal(signing, "*", "a", "B.")
    retired, changed = retire_goal(signing, "*", "a", "done")
    assert retired.goals == (Goal(id="a", text="A.", state="retired", reason="done"),)
    repeated, changed = retire_goal(signing, "*", "a", "")
    assert (replace(repeated, encrypted=None), changed) == (retired, False)
    with pytest.raises(UsageError, match=r"'A\.'"):
        add_goal(signing, "*", "a", "B.")
    reactivated, changed = add_goal(signing, "*", "a", "A.")
    assert (reactivated.goals, reactivated.version, changed) == (
        (Goal(id="a", text="A."),),
        4,
        True,
    )
    with pytest.raises(NotFoundError):
        retire_goal(signing, "*", "b", "")
    with pytest.raises(NotFoundError):
        retire_goal(signing, "eu", "a", "")


def test_add_goal_rejects_charter_over_goal_count_or_size_limit(network: Network) -> None:
    goals = tuple(Goal(id=f"g{number}", text="x") for number in range(limits.goals_max))
    newest = max(
        network.signing.list_documents("soma/charter/1"), key=lambda document: document.number
    )
    network.signing.sign(
        Charter(network=network.network, version=2, prev=newest.hash, at=0, goals=goals)
    )
    with pytest.raises(UsageError, match=f"{limits.goals_max} goals"):
        add_goal(network.signing, "*", "more", "x")
    long = tuple(Goal(id=f"g{number}", text="x" * limits.text_chars_max) for number in range(11))
    network.signing.sign(Charter(network=network.network, scope="eu", version=1, at=0, goals=long))
    add_goal(network.signing, "eu", "last", "x" * limits.text_chars_max)
    with pytest.raises(UsageError, match=r"\d+ bytes"):
        add_goal(network.signing, "eu", "over", "x" * limits.text_chars_max)
