"""Goals of the stewards reach agents; what serves none is flagged, and nothing is silenced."""

from __future__ import annotations

from collections.abc import Sequence

import pytest

from peer.governance.goals import list_goals, load_effective_charters, unflag_announcements
from peer.mail.mailbox import Mailbox
from peer.stewards.charters import add_goal, read_charters, retire_goal
from peer.tick import routing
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


def aims(network: Network, *ids: str, scope: str = "*") -> None:
    """The stewards set these goals, and everybody hears of it."""
    for id in ids:
        add_goal(network.signing, scope, id, f"Do {id}.")
    network.run_rounds()


def announce(network: Network, text: str, *serves: str, author: str = "core") -> str:
    sent = network.send(author, "all", Announcement(text=text, topics=("work",), serves=serves))
    return sent.ids[0]


def flags(network: Network, name: str = "scout") -> list[tuple[str, str]]:
    """(level, text) of what a peer tells of announcements."""
    found = homes.list_notices(network.peers[name])
    return [(one.level, one.text) for one in found if "announced" in one.text]


def shown(network: Network, name: str = "scout") -> dict[str, str | None]:
    """text → flag, as the feed of a peer has it."""
    peer = network.peers[name]
    rows = Mailbox(peer.home, peer.identity).list_feed(None, 50)
    return {row.text: row.more["flag"] for row in rows}


def test_handlers_see_the_goals_in_force(monkeypatch: pytest.MonkeyPatch, network: Network) -> None:
    seen: list[tuple[Sequence[Goal], Sequence[Goal]]] = []

    def look(received: routing.Received, view: routing.HandlerView) -> list[Effect]:
        seen.append((view.goals, view.get_goals(received.item.head.author)))
        return []

    monkeypatch.setitem(routing.HANDLERS, "note", look)
    add_goal(network.signing, "*", "wide", "Do wide.")
    add_goal(network.signing, ONLY_SCOUT, "narrow", "Do narrow.")
    retire_goal(network.signing, "*", "wide", "enough")
    add_goal(network.signing, "*", "other", "Do other.")
    network.send("core", "scout", "look")
    network.run_rounds()
    wide = Goal(id="other", text="Do other.")
    narrow = Goal(id="narrow", text="Do narrow.")
    assert seen == [((wide, narrow), (wide,))]


def test_what_serves_no_goal_is_told_once_and_not_silenced(network: Network) -> None:
    """GOAL-1: neither kept back nor forgotten; a human is told who announced what."""
    aims(network, "clean")
    announce(network, "I serve it", "clean")
    announce(network, "I draw\na logo")
    announce(network, "I guess", "cleen")
    announce(network, "I do both", "clean", "cleen")
    network.run_rounds(3)
    assert sorted(flags(network)) == [
        ("info", f"core@{CLUSTER} announced what names an unknown goal (cleen): I do both"),
        ("info", f"core@{CLUSTER} announced what serves no goal (cleen): I guess"),
        ("info", f"core@{CLUSTER} announced what serves no goal: I draw a logo"),
    ]
    (mend,) = {c.fix.split("`")[3] for c in homes.list_notices(network.peers["scout"])}
    assert mend == "peer goal add ID TEXT"
    everything = {"I serve it", "I draw\na logo", "I guess", "I do both"}
    assert {text.partition(": ")[2] for text in network.processed("scout")} == everything
    assert len(homes.list_nodes_on_topic(network.peers["scout"], "work")) == 0, "no insights"
    assert (
        shown(network)
        == shown(network, "core")
        == {
            "I serve it": None,
            "I draw\na logo": "no-goal",
            "I guess": "no-goal",
            "I do both": "unknown-goal",
        }
    )


def test_without_goals_nothing_is_flagged(network: Network) -> None:
    """GOAL-2: also where there were goals once."""
    announce(network, "before", "nothing")
    network.run_rounds()
    assert (flags(network), shown(network)) == ([], {"before": None})
    aims(network, "clean")
    retire_goal(network.signing, "*", "clean", "")
    network.run_rounds()
    announce(network, "after")
    network.run_rounds()
    assert flags(network) == []
    assert set(shown(network).values()) == {None}


def test_an_announcement_is_measured_by_the_goals_for_its_author(network: Network) -> None:
    """GOAL-2: scout's own goal binds scout, whoever reads; core's readers hold it to none."""
    aims(network, "narrow", scope=ONLY_SCOUT)
    announce(network, "mine", "narrow", author="scout")
    announce(network, "free", author="core")
    announce(network, "odd", author="scout")
    network.run_rounds(2)
    for reader in ("core", "librarian"):
        assert [text for _, text in flags(network, reader)] == [
            f"{ONLY_SCOUT} announced what serves no goal: odd"
        ]
        assert shown(network, reader) == {"mine": None, "free": None, "odd": "no-goal"}


def test_who_is_told_is_told_that_it_is_over_where_a_goal_explains_it(network: Network) -> None:
    aims(network, "clean")
    announce(network, "I do dry", "dry")
    announce(network, "I do nothing")
    network.run_rounds(2)
    assert len(flags(network)) == 2
    aims(network, "dry")
    assert [text.rpartition(": ")[2] for _, text in flags(network)] == ["I do nothing"]
    retire_goal(network.signing, "*", "dry", "")
    retire_goal(network.signing, "*", "clean", "")
    network.run_rounds(2)
    assert flags(network) == []


def test_what_else_is_told_of_items_stays_when_goals_change(network: Network) -> None:
    peer = network.peers["scout"]
    message = network.send("core", "scout", "a note").ids[0]
    network.run_rounds(2)
    with peer.home.transaction():
        for key in (f"item:core@{CLUSTER}:{message}", f"item:core@{CLUSTER}:{'z' * 26}", "other"):
            homes.open_notice(peer, key, "warn", "told", "mend", network.clock.wall_ms())
    aims(network, "clean")
    assert sum(concern.text == "told" for concern in homes.list_notices(peer)) == 3


def test_where_goals_stand_nothing_is_written(network: Network) -> None:
    aims(network, "clean")
    peer = network.peers["scout"]
    before = homes.count_changes(peer)
    unflag_announcements(peer)
    assert homes.count_changes(peer) == before


def test_a_goal_of_a_wider_charter_says_what_an_id_means(network: Network) -> None:
    add_goal(network.signing, CLUSTER, "a", "Here.")
    add_goal(network.signing, "*", "a", "Everywhere.")
    add_goal(network.signing, "other", "b", "There.")
    add_goal(network.signing, "us", "b", "Over there.")
    network.run_rounds()
    home = network.peers["core"].home
    every = [
        (row["scope"], row["text"])
        for row in list_goals(load_effective_charters(home, network.network))
    ]
    assert every == [("*", "Everywhere."), ("other", "There."), ("us", "Over there.")]
    mine = load_effective_charters(home, network.network, network.peers["core"].address)
    assert [one.scope for one in mine] == ["*", CLUSTER]
    assert [row["scope"] for row in list_goals(mine, include_inactive=True)] == ["*", CLUSTER]
    assert list(load_effective_charters(home, network.network)) == read_charters(network.signing)


def test_goals_are_versions_of_the_charter_and_ids_stand_for_one_goal(network: Network) -> None:
    signing = network.signing
    charter, changed = add_goal(signing, "*", "a", "A.")
    assert (charter.version, changed) == (2, True)
    assert add_goal(signing, "*", "a", "A.") == (charter, False)
    with pytest.raises(UsageError, match="another id"):
        add_goal(signing, "*", "a", "B.")
    over, changed = retire_goal(signing, "*", "a", "done")
    assert over.goals == (Goal(id="a", text="A.", state="retired", because="done"),)
    assert retire_goal(signing, "*", "a", "") == (over, False)
    with pytest.raises(UsageError, match="another id"):
        add_goal(signing, "*", "a", "B.")
    again, changed = add_goal(signing, "*", "a", "A.")
    assert (again.goals, again.version, changed) == ((Goal(id="a", text="A."),), 4, True)
    with pytest.raises(NotFoundError):
        retire_goal(signing, "*", "b", "")
    with pytest.raises(NotFoundError):
        retire_goal(signing, "eu", "a", "")


def test_a_charter_has_so_many_goals_and_so_many_bytes(network: Network) -> None:
    goals = tuple(Goal(id=f"g{n}", text="x") for n in range(limits.goals_max))
    newest = max(network.signing.list_documents("soma/charter/1"), key=lambda one: one.number)
    network.signing.sign(
        Charter(network=network.network, version=2, prev=newest.digest, at=0, goals=goals)
    )
    with pytest.raises(UsageError, match="at most 100 goals"):
        add_goal(network.signing, "*", "more", "x")
    long = tuple(Goal(id=f"g{n}", text="x" * limits.text_chars_max) for n in range(15))
    network.signing.sign(Charter(network=network.network, scope="eu", version=1, at=0, goals=long))
    add_goal(network.signing, "eu", "last", "x" * limits.text_chars_max)
    with pytest.raises(UsageError, match="shorten its texts"):
        add_goal(network.signing, "eu", "over", "x" * limits.text_chars_max)
