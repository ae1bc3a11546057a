"""Insights show their age, their authors replace them, and others call them outdated."""

from __future__ import annotations

import re
from collections.abc import Callable
from datetime import timedelta

import pytest

from peer import Peer, Turn
from peer.agents.turn import run_turn_in_process
from peer.home.caller import Caller
from peer.interfaces.mcp.turn_tools import recall, share_insight
from peer.knowledge.insights.feedback import Verdict
from peer.knowledge.reputation.scores import ReputationScorer
from soma_protocol.errors import NotFoundError, UsageError
from soma_protocol.messages import Dispute, Insight, Retraction, build_item
from soma_protocol.records import replace
from tests.support import homes
from tests.support.agents.linked_team import FACT, QUESTION, LinkedTeam
from tests.support.links import run_all_rounds

pytestmark = pytest.mark.costly
DAY_S = 86_400
NEW_FACT = FACT.replace("4", "9")


@pytest.fixture
def team() -> LinkedTeam:
    return LinkedTeam("pia")


def act[T](team: LinkedTeam, name: str, action: Callable[[Turn], T]) -> T:
    """Return the result of an action in an agent's turn about `QUESTION`."""
    results: list[T] = []
    team.take_turn(name, QUESTION, lambda turn: results.append(action(turn)))
    return results[0]


def rate(team: LinkedTeam, name: str, insight_id: str, verdict: Verdict) -> None:
    act(team, name, lambda turn: turn.rate(insight_id, verdict))


def list_briefed(team: LinkedTeam, name: str) -> list[str]:
    return act(team, name, lambda turn: [row.text for row in turn.briefing.insights])


def get_user(team: LinkedTeam) -> Peer:
    return Peer.from_local(team.lab.peers["core"])


def list_scores(team: LinkedTeam) -> list[float]:
    """Return the linked author's score in the view of the user and of each agent."""
    peers = [team.lab.peers[name] for name in ("core", "ada", "ben")]
    scorers = [ReputationScorer(peer.home, peer.address) for peer in peers]
    return [scorer.get_reputation("pia@plant").expectation for scorer in scorers]


@pytest.mark.parametrize("days_ahead", [0, 2, 400])
def test_age_counts_from_arrival_at_the_latest(
    team: LinkedTeam, days_ahead: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """KNOW-111."""
    with monkeypatch.context() as patch:
        patch.setattr(
            "peer.bus.mail.send.build_item",
            lambda head, body: build_item(
                replace(head, at=head.at + days_ahead * DAY_S * 1000), body
            ),
        )
        [insight_id] = get_user(team).share(FACT, confidence=0.9).ids
    team.sync()
    team.lab.clock.advance(3 * DAY_S * 1000)

    def check(turn: Turn) -> None:
        monkeypatch.setattr("peer.interfaces.mcp.turn_tools.open_turn", lambda peer: turn)
        [row] = turn.briefing.insights
        [hit] = [hit for hit in turn.search(QUESTION) if hit.id == insight_id]
        ages = (row.age_s, hit.age_s, turn.peer.why(insight_id).age_s)
        assert {age_s // DAY_S for age_s in ages} == {3}
        assert not turn.peer.recall(since="2d", kinds=["insight"]).hits
        for text in (turn.prompt, "\n".join(recall(turn.peer, QUESTION))):
            assert re.search(rf"{insight_id[:8]}.*\b3 d\b", text)
        assert str(turn.now.date() - timedelta(days=3)) in turn.peer.ask(QUESTION).matches[0].text

    act(team, "ada", check)


def test_outdated_hides_an_insight_and_keeps_the_credit_of_its_author(team: LinkedTeam) -> None:
    """KNOW-110: one teammate cannot hide it from another."""
    insight_id = team.publish("pia", FACT)
    rate(team, "ada", insight_id, "helped")
    scores = list_scores(team)
    assert min(scores) > 0.5
    rate(team, "ada", insight_id, "outdated")
    assert (list_briefed(team, "ada"), list_briefed(team, "ben")) == ([], [FACT])
    assert [hit.hidden_reason for hit in get_user(team).recall(kinds=["insight"]).hits] == [None]
    [rating_id] = get_user(team).rate(insight_id, "outdated").ids
    team.sync()
    assert list_briefed(team, "ben") == []
    assert list_scores(team) == scores
    get_user(team).erase(rating_id)
    team.sync()
    insight = get_user(team).why(insight_id)
    assert (insight.support, insight.disputes, insight.outdated) == (0, 2, 2)
    assert list_scores(team) == scores
    get_user(team).rate(insight_id, "helped")
    team.sync()
    assert (list_briefed(team, "ben"), get_user(team).why(insight_id).support) == ([FACT], 1)


@pytest.mark.parametrize(("verdict", "reason"), [("outdated", "outdated"), ("wrong", "disputed")])
def test_owner_alone_hides_an_insight_from_its_agents_whose_search_marks_it(
    team: LinkedTeam, verdict: Verdict, reason: str
) -> None:
    """TRUST-1."""
    insight_id = act(team, "ada", lambda turn: turn.share(FACT))
    rate(team, "ben", insight_id, "helped")
    get_user(team).rate(insight_id, verdict, reason="It was repaired.")
    team.sync()
    assert list_briefed(team, "ada") == list_briefed(team, "ben") == []
    assert [hit["hidden_reason"] for hit in team.search("ben")] == [reason]


@pytest.mark.parametrize("rater", ["ada", "core"])
def test_outdated_hides_earlier_copies_but_not_a_fact_that_holds_again(
    team: LinkedTeam, rater: str
) -> None:
    insight_id = team.publish("pia", FACT, FACT)
    if rater == "core":
        get_user(team).rate(insight_id, "outdated")
        team.sync()
    else:
        rate(team, rater, insight_id, "outdated")
    assert list_briefed(team, "ada") == []
    team.publish("pia", FACT)
    assert list_briefed(team, "ada") == [FACT]


def test_replacement_of_a_general_insight_stays_general_in_a_repository(
    team: LinkedTeam, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("peer.knowledge.insights.scope.identify_repository", lambda path: "a.org/b")
    user = Peer.from_local(replace(team.lab.peers["core"], caller=Caller(directory=".")))
    for is_general in (True, False):
        original = user.share(FACT, everywhere=is_general)
        sent = user.share(NEW_FACT, supersedes=original.ids)
        assert (sent.repository is None, sent.retracted) == (is_general, ())


def test_strangers_cannot_hide_an_insight_as_outdated() -> None:
    team = LinkedTeam("pia", "rex", "sam")
    insight_id = team.publish("pia", FACT)
    for name in ("rex", "sam"):
        team.publish(name, Dispute(reason="", is_outdated=True), re=insight_id)
    assert list_briefed(team, "ada") == [FACT]


def test_liar_escapes_neither_by_outdated_nor_by_withdrawing(team: LinkedTeam) -> None:
    """KNOW-110, FORMAT-60: a dispute without `is_outdated` counts against the author."""
    lie_id = team.publish("pia", FACT)
    rate(team, "ada", lie_id, "outdated")
    team.lab.clock.advance(2 * DAY_S * 1000)
    team.sync()
    rate(team, "ada", lie_id, "wrong")
    scores = list_scores(team)
    assert max(scores) < 0.5

    def excuse(turn: Turn) -> None:
        with pytest.raises(UsageError):
            turn.rate(lie_id, "outdated")

    act(team, "ada", excuse)
    get_user(team).rate(lie_id, "outdated")
    team.publish("pia", Insight(text=NEW_FACT, supersedes=(lie_id,)))
    assert (get_user(team).why(lie_id).state, list_scores(team)) == ("superseded", scores)
    team.publish("pia", Retraction(), re=lie_id)
    assert (get_user(team).why(lie_id).state, list_scores(team)) == ("retracted", scores)


def test_model_replaces_its_insight_with_the_id_from_the_result_of_sharing(
    team: LinkedTeam,
) -> None:
    def update(turn: Turn) -> None:
        result = "\n".join(share_insight(turn.peer, NEW_FACT))
        [short_id] = re.findall(r"\| (\w{8})\b", result)
        assert "|" not in "".join(share_insight(turn.peer, NEW_FACT, supersedes=short_id))

    act(team, "ada", lambda turn: turn.share(FACT, topics=["valves"]))
    act(team, "ada", lambda turn: turn.share("The lease ends in May."))
    act(team, "ada", update)
    hits = get_user(team).recall("Kalomi", kinds=["insight"]).hits
    current = [(hit.text, hit.topics) for hit in hits if hit.state == "current"]
    assert current == [(NEW_FACT, ("valves",))]
    assert {FACT, NEW_FACT} & set(list_briefed(team, "ben")) == {NEW_FACT}


def test_agent_replaces_only_its_own_insights(team: LinkedTeam) -> None:
    """KNOW-112."""
    ids = [team.publish("pia", FACT), act(team, "ben", lambda turn: turn.share(FACT))]

    def try_ids(turn: Turn) -> None:
        for item_id in (*ids, turn.send("ben", "Hello")):
            with pytest.raises(UsageError):
                turn.share(NEW_FACT, supersedes=item_id)
        with pytest.raises(NotFoundError):
            turn.share(NEW_FACT, supersedes=["aaaaaaaa"])

    act(team, "ada", try_ids)
    assert len(homes.list_nodes(team.lab.peers["ada"], "insight")) == 2


@pytest.mark.parametrize(
    ("before", "after", "topics", "states"),
    [
        (True, True, [], {FACT: "superseded", NEW_FACT: "current"}),
        (True, True, ["local"], {FACT: "retracted"}),
        (True, False, [], {FACT: "retracted"}),
        (False, True, [], {}),
    ],
)
def test_replaced_insight_stays_current_in_no_cluster_even_if_the_turn_is_repeated(
    team: LinkedTeam, before: bool, after: bool, topics: list[str], states: dict[str, str]
) -> None:
    """KNOW-112, LINK-33."""

    def update(turn: Turn) -> None:
        ids.append(turn.share(NEW_FACT, topics=topics, supersedes=old_id[:8]))
        assert len(ids) == 2, "the first attempt fails"

    ids: list[str] = []
    ada = team.lab.peers["ada"]
    team.configure("ada", exports_insights=before)
    old_id = act(team, "ada", lambda turn: turn.share(FACT))
    run_all_rounds([team.lab, team.plant], 2, hours=1)
    team.configure("ada", exports_insights=after)
    team.lab.send("core", "ada", "The limit has changed.")
    for _ in range(2):
        team.lab.tick("ada")
        run_turn_in_process(ada, update, Peer.from_local)
        run_all_rounds([team.lab, team.plant], 2, hours=1)
    hits = Peer.from_local(team.plant.peers["pia"]).recall(kinds=["insight"]).hits
    assert {hit.text: hit.state for hit in hits} == states
    [node] = [node for node in homes.list_nodes(ada, "insight") if node.id != old_id]
    assert (ids, bool(node.item.head.is_exported)) == ([node.id] * 2, NEW_FACT in states)
    assert len(homes.list_nodes(ada, "retraction")) == (states.get(FACT) == "retracted")
