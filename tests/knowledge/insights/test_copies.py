"""An insight that repeats another keeps its origin, and ends with it (KNOW-113)."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from peer import Turn
from peer.bus.mail.erase import erase_item
from peer.bus.mail.send import send_items
from peer.knowledge.insights.copies import is_copy
from peer.knowledge.reputation.scores import ReputationScorer
from soma_protocol.messages import Insight, Question, Retraction
from tests.support import homes
from tests.support.agents.linked_team import FACT, QUESTION, LinkedTeam
from tests.support.links import list_holders

PRICE = "The unit price of the Birch valve is 120 euros."
COPY = "Note that the Kalomi valve sticks below 4 degrees."
CORRECTION = "The Kalomi valve sticks below 14 degrees."


@pytest.mark.parametrize(
    "text",
    [
        PRICE,
        "The unit price of the Birch valve is 120 euros each.",
        "Birch valve: unit price 120 euros",
        "The Birch valve costs 120 euros.",
        "FYI, the unit price of Birch valves is 120 euros.",
    ],
)
def test_shortened_reordered_or_extended_text_is_a_copy(text: str) -> None:
    assert is_copy(text, PRICE)


@pytest.mark.parametrize(
    ("text", "source"),
    [
        ("The unit price of the Birch valve is 210 euros.", PRICE),
        ("The unit price of the Birch valve is 120.50 euros.", PRICE),
        ("The unit price of the Birch valve is 120 dollars.", PRICE),
        ("The unit price of the Birch valve isn't 120 euros.", PRICE),
        ("The unit price of the Cedar valve is 120 euros.", PRICE),
        ("Cedar valve: unit price 120 euros", PRICE),
        ("The Birch valve leaks.", PRICE),
        ("Acme stopped delivering valves on Mondays.", "Acme delivers valves on Mondays."),
        ("Acme delivers valves only on Mondays.", "Acme delivers valves on Mondays."),
        ("Birch valves stick in frost.", "Birch valves do not stick in frost."),
        ("The Birch valve sticks below -4 degrees.", "The Birch valve sticks below 4 degrees."),
        ("Birch charges 3 and Cedar 5 euros.", "Birch charges 5 and Cedar 3 euros."),
        ("Cedar is much cheaper than Birch.", "Birch is much cheaper than Cedar."),
        ("The old Birch valve fails in frost.", "The old Birch valve works in frost."),
        ("Clean the pool after the guests arrive.", "Clean the pool before the guests arrive."),
    ],
)
def test_text_with_a_changed_number_word_or_negation_is_no_copy(text: str, source: str) -> None:
    assert not is_copy(text, source)


def share(
    team: LinkedTeam,
    name: str,
    text: str,
    *,
    request: str = QUESTION,
    before: Callable[[Turn], object] = lambda turn: None,
    supersedes: str | None = None,
) -> str:
    """Let an agent publish a text in a turn that a request has caused, and return its id."""
    ids: list[str] = []

    def act(turn: Turn) -> None:
        before(turn)
        ids.append(turn.share(text, supersedes=supersedes))

    team.take_turn(name, request, act)
    return ids[0]


def list_shown(team: LinkedTeam, name: str, request: str = QUESTION) -> list[str]:
    ids: list[str] = []
    team.take_turn(name, request, lambda turn: ids.extend(row.id for row in turn.briefing.insights))
    return ids


def get_sources(team: LinkedTeam, insight_id: str) -> tuple[str, ...]:
    node = homes.get_node(team.lab.peers["core"], insight_id)
    assert node is not None
    assert isinstance(node.item.body, Insight)
    return node.item.body.derived_from


@pytest.mark.costly
@pytest.mark.parametrize("is_disputed", [False, True])
def test_text_that_adds_words_is_shown_beside_its_source(is_disputed: bool) -> None:
    """KNOW-113."""
    team = LinkedTeam("pia")
    source_id = team.publish("pia", "The trouble with the Kalomi valve that sticks")
    update_id = share(team, "ada", "The trouble with the Kalomi valve that sticks is over")
    assert get_sources(team, update_id) == (source_id,)
    for name in ("ada", "ben") if is_disputed else ():
        team.take_turn(name, QUESTION, lambda turn: turn.rate(source_id, "wrong", "It is over."))
    shown_ids = list_shown(team, "ben")
    assert (update_id in shown_ids, source_id in shown_ids) == (True, not is_disputed)


@pytest.mark.costly
@pytest.mark.parametrize("withdrawal", ["correction", "retraction", "erasure"])
def test_copies_of_any_depth_end_with_their_source(withdrawal: str) -> None:
    """KNOW-113."""
    team = LinkedTeam("pia")
    source_id = team.publish("pia", FACT)
    copy_id = share(team, "ada", COPY)
    second_id = share(team, "ben", f"{COPY} Beware.", request="Is there a note on Kalomi?")
    assert get_sources(team, copy_id) == get_sources(team, second_id)[:1] == (source_id,)
    assert {source_id, copy_id} <= {*list_shown(team, "ben")}
    expected = []
    if withdrawal == "correction":
        expected = [team.publish("pia", Insight(text=CORRECTION, supersedes=(source_id,)))]
    elif withdrawal == "retraction":
        team.publish("pia", Retraction(), re=source_id)
    else:
        erase_item(team.plant.peers["pia"], source_id)
        team.sync()
    assert list_shown(team, "ada") == list_shown(team, "ben") == expected
    assert all(hit["hidden_reason"] for hit in team.search() if hit["id"] not in expected)


@pytest.mark.costly
@pytest.mark.parametrize("seen", ["search", "earlier turn", "never"])
def test_only_an_insight_that_the_agent_was_shown_is_a_source(seen: str) -> None:
    """KNOW-113."""
    team = LinkedTeam("pia")
    source_id = team.publish("pia", FACT)
    if seen == "earlier turn":
        team.brief("ada", QUESTION)
    query = "Kalomi" if seen == "search" else "weather"
    copy_id = share(team, "ada", COPY, request="Hello", before=lambda turn: turn.search(query))
    assert get_sources(team, copy_id) == (() if seen == "never" else (source_id,))


@pytest.mark.costly
def test_fact_that_returns_after_its_source_was_withdrawn_is_no_copy() -> None:
    team = LinkedTeam("pia")
    source_id = team.publish("pia", FACT)
    team.brief("ada", QUESTION)
    team.publish("pia", Retraction(), re=source_id)
    fact_id = share(team, "ada", FACT)
    assert list_shown(team, "ben") == [fact_id]


@pytest.mark.costly
def test_text_is_no_copy_of_an_insight_that_its_author_disputes() -> None:
    team = LinkedTeam("pia")
    source_id = team.publish("pia", FACT)
    own_id = share(team, "ada", COPY, before=lambda turn: turn.rate(source_id, "outdated"))
    assert get_sources(team, own_id) == ()


@pytest.mark.costly
def test_revision_is_no_copy_of_a_teammates_copy_of_its_original() -> None:
    team = LinkedTeam("pia")
    source_id = share(team, "ada", FACT)
    share(team, "ben", COPY)
    revision_id = share(
        team, "ada", COPY, request="Is there a note on Kalomi?", supersedes=source_id
    )
    assert list_shown(team, "ben") == [revision_id]


@pytest.mark.costly
def test_copy_of_a_linked_text_reaches_no_turn_that_its_source_would_not() -> None:
    """KNOW-113, RECALL-105."""
    team = LinkedTeam("pia")
    team.publish("pia", FACT)
    copy_id = share(team, "ada", COPY)
    assert list_shown(team, "ben", "Draft our spring newsletter.") == []
    team.configure("ben", linked_insights=False)
    assert list_shown(team, "ben") == []
    team.endorse(copy_id)
    assert list_shown(team, "ben") == [copy_id]


@pytest.mark.costly
@pytest.mark.parametrize("reads_linked", [False, True])
def test_search_finds_a_copy_of_a_linked_text_only_with_its_source(reads_linked: bool) -> None:
    """KNOW-113."""
    team = LinkedTeam("pia")
    team.configure("ben", linked_insights=reads_linked)
    team.publish("pia", FACT)
    share(team, "ada", COPY)
    assert bool(team.search("ben")) == reads_linked


@pytest.mark.costly
@pytest.mark.parametrize("is_copied", [False, True])
def test_copy_is_not_quoted_in_an_automatic_answer(is_copied: bool) -> None:
    """KNOW-113."""
    team = LinkedTeam("pia")
    team.configure("ben", linked_insights=False)
    if is_copied:
        team.publish("pia", FACT)
    share(team, "ada", COPY)
    send_items(team.lab.peers["ben"], ["all"], [Question(text=QUESTION)])
    team.sync()
    assert bool(homes.list_nodes(team.lab.peers["ben"], "answer")) != is_copied


@pytest.mark.costly
@pytest.mark.parametrize(("verdict", "score"), [("helped", 0.5), ("wrong", 1 / 3)])
def test_copy_earns_no_score_but_can_lose_it(verdict: str, score: float) -> None:
    """KNOW-113."""
    team = LinkedTeam("pia")
    team.publish("pia", FACT)
    copy_id = share(team, "ada", COPY)
    team.take_turn("ben", "Hello", lambda turn: turn.peer.rate(copy_id, verdict))
    user = team.lab.peers["core"]
    reputation = ReputationScorer(user.home, user.address).get_reputation("ada@lab")
    assert reputation.expectation == pytest.approx(score, abs=0.01)


@pytest.mark.costly
def test_copy_of_a_local_insight_stays_in_its_cluster_and_says_so() -> None:
    team = LinkedTeam("pia")
    team.configure("ada", exports_insights=True)
    send_items(team.lab.peers["core"], ["all"], [Insight(text=FACT, topics=("local",))])
    team.sync()
    audiences: list[str] = []

    def repeat(turn: Turn) -> None:
        sent = turn.peer.share(COPY)
        ids.extend(sent.ids)
        audiences.append(sent.audience)

    ids: list[str] = []
    team.take_turn("ada", QUESTION, repeat)
    team.sync()
    assert list_holders([team.lab, team.plant], ids[0]) == ["lab"]
    assert "plant" not in audiences[0]
