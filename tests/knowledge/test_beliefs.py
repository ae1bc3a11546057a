"""What peers know together: taken in as they read it, believed by who says it, told if asked."""

from __future__ import annotations

import pytest

from peer.knowledge.beliefs import Beliefs
from peer.knowledge.handlers import store_knowledge
from peer.storage import create_home
from peer.tick.routing import HandlerView, Received, get_handlers
from soma_protocol import canonical, limits
from soma_protocol.effect import Effect, Send
from soma_protocol.knowledge import Belief
from soma_protocol.messages import (
    Announcement,
    Answer,
    Dispute,
    Endorsement,
    Insight,
    ItemHead,
    Question,
    Retraction,
    build_item,
)
from tests.support import homes
from tests.support.network import (
    DAY_MS,
    START_MS,
    Network,
    SeededEntropy,
    make_insight,
    make_network,
)

ME = "core@lab.eu"


def knowing(network: Network, name: str) -> Beliefs:
    peer = network.peers[name]
    return Beliefs(peer.home, peer.address, peer.clock.wall_ms())


def belief(network: Network, name: str, id_: str) -> Belief:
    """What somebody makes of a claim."""
    known = knowing(network, name)
    node = homes.get_node(known.home, id_)
    assert node is not None, "it never came"
    return known.compute_beliefs([node])[id_]


def top(network: Network, name: str, topic: str = "metal") -> list[str]:
    """The ids of claims on a topic, as somebody ranks them."""
    return [hit.node.id for hit in knowing(network, name).list_topic_insights([topic], 50)]


def publish(network: Network, author: str, body: Insight) -> str:
    (id_,) = network.send(author, "all", body).ids
    return id_


def answers(network: Network, name: str) -> list[str]:
    """The texts of answers in an inbox."""
    return [
        one.data.decode().partition('"text":"')[2].partition('"')[0]
        for one in network.messages(name)
        if one.kind == "answer"
    ]


def test_what_everybody_reads_everybody_believes_alike() -> None:
    """KNOW-1, KNOW-3: as far as they trust alike; a word of one's own counts wholly."""
    network = make_network("core", "scout", "smith", "warden")
    claim = publish(network, "core", make_insight("copper conducts"))
    network.run_rounds(1)
    network.send("scout", "all", Endorsement(), re=claim)
    for _ in range(3):
        network.send("smith", "all", Dispute(because="not this alloy"), re=claim)
    network.run_rounds(2)
    seen = belief(network, "warden", claim)
    assert (seen.supporters, seen.doubters) == (("scout@lab.eu",), ("smith@lab.eu",))
    assert seen.contested
    for name, more in (("scout", True), ("smith", False)):
        mine = belief(network, name, claim)
        assert (mine.opinion.certainty > seen.opinion.certainty) is more


def test_the_opinion_may_come_before_what_it_is_about() -> None:
    """KNOW-1, KNOW-2."""
    network = make_network("core", "scout", "smith")
    claim = publish(network, "core", make_insight("copper conducts"))
    network.tick("core")
    network.tick("scout")
    network.send("scout", "all", Endorsement(), re=claim)
    network.tick("scout")
    path = next(one for one in network.list_files() if one.startswith("peers/core/outbox/feed/"))
    held = network.memory.read(path, 10**6)
    network.memory.remove(path)
    network.tick("smith")
    said = homes.list_incoming_links(network.peers["smith"], claim)
    assert [one.author for one in said] == ["scout@lab.eu"]
    assert homes.get_node(network.peers["smith"], claim) is None
    network.memory.write(path, held)
    network.run_rounds(2)
    assert belief(network, "smith", claim).supporters == ("scout@lab.eu",)


def test_only_its_author_takes_a_claim_back_or_replaces_it() -> None:
    """KNOW-6, KNOW-7."""
    network = make_network("core", "scout", "smith")
    claim = publish(network, "core", make_insight("copper conducts"))
    other = publish(network, "core", make_insight("tin melts"))
    network.run_rounds(1)
    network.send("scout", "all", Retraction(), re=claim)
    publish(network, "scout", Insight(text="it does not", topics=("metal",), supersedes=(claim,)))
    network.run_rounds(2)
    seen = belief(network, "smith", claim)
    assert (seen.state, seen.doubters) == ("current", ("scout@lab.eu",))
    better = publish(network, "core", Insight(text="pure copper conducts", supersedes=(claim,)))
    network.send("core", "all", Retraction(because="wrong"), re=other)
    network.run_rounds(2)
    assert belief(network, "smith", claim).state == "superseded"
    assert belief(network, "smith", other).state == "retracted"
    assert set(top(network, "smith")[-2:]) == {claim, other}
    network.send("core", "all", Retraction(), re=better)
    network.run_rounds(2)
    assert belief(network, "smith", claim).state == "current", "what replaced it is gone"


def test_a_retraction_stands_for_good() -> None:
    """KNOW-6: of a claim, and of an opinion."""
    network = make_network("core", "scout", "smith")
    claim = publish(network, "core", make_insight("copper conducts"))
    network.run_rounds(1)
    (opinion,) = network.send("scout", "all", Dispute(because="no"), re=claim).ids
    network.run_rounds(1)
    gone = network.send("core", "all", Retraction(), re=claim).ids
    gone += network.send("scout", "all", Retraction(), re=opinion).ids
    network.run_rounds(1)
    for name, retraction in zip(("core", "scout"), gone, strict=True):
        network.send(name, "all", Retraction(because="or not"), re=retraction)
    network.run_rounds(2)
    seen = belief(network, "smith", claim)
    assert (seen.state, seen.doubters) == ("retracted", ())
    assert homes.list_opinions_by(network.peers["smith"], "scout@lab.eu") == []


@pytest.mark.parametrize("audiences", [("all", ME), (ME, "all")])
def test_what_came_as_a_message_and_to_all_everybody_may_know(audiences: tuple[str, str]) -> None:
    """KNOW-2, KNOW-9: in whatever order."""
    head = ItemHead(author="scout@lab.eu", kind="insight", salt="a" * 26, at=1)
    item = build_item(head, make_insight("copper conducts"))
    home = create_home(":memory:", SeededEntropy("audience").random_bytes)
    with home.transaction():
        for audience in audiences:
            homes.add_knowledge(home, item, audience, ("metal",), 0)
    node = homes.get_node(home, item.id)
    assert node is not None
    assert (node.is_public, node.author) == (True, item.head.author)


def test_whoever_says_the_same_again_and_again_is_one_row() -> None:
    """KNOW-3: with what he said last."""
    network = make_network("core", "scout", "smith")
    claim = publish(network, "core", make_insight("copper conducts"))
    network.run_rounds(1)
    for n in range(4):
        network.send("scout", "all", Dispute(because=f"no, {n}"), re=claim)
        network.run_rounds(1)
    network.send("smith", "all", Dispute(because="nor I"), re=claim)
    network.run_rounds(3)
    core = network.peers["core"]
    said = homes.list_incoming_links(core, claim)
    assert sorted(one.author for one in said) == ["scout@lab.eu", "smith@lab.eu"]
    (last,) = [one.id for one in said if one.author == "scout@lab.eu"]
    assert "no, 3" in homes.get_nodes(core, [last])[last].data.decode()


def test_an_opinion_that_was_taken_back_counts_no_more() -> None:
    """KNOW-6."""
    network = make_network("core", "scout", "smith")
    claim = publish(network, "core", make_insight("copper conducts"))
    network.run_rounds(1)
    (opinion,) = network.send("scout", "all", Dispute(because="no"), re=claim).ids
    network.run_rounds(1)
    before = belief(network, "smith", claim)
    network.send("scout", "all", Retraction(), re=opinion)
    network.send("core", "all", Retraction(), re=opinion)  # not his to take back
    network.run_rounds(2)
    after = belief(network, "smith", claim)
    assert (before.doubters, after.doubters) == (("scout@lab.eu",), ())


def test_what_is_over_or_not_yet_true_sinks() -> None:
    """KNOW-7: by the reader's own clock."""
    network = make_network("core", "scout")
    over = publish(
        network,
        "core",
        Insight(text="closed", topics=("metal",), valid_until=START_MS + DAY_MS * 3),
    )
    early = publish(
        network, "core", Insight(text="open", topics=("metal",), valid_from=START_MS + DAY_MS * 9)
    )
    network.run_rounds(2)
    assert [belief(network, "scout", one).state for one in (over, early)] == ["current", "early"]
    assert top(network, "scout")[0] == over
    network.clock.advance(4 * DAY_MS)
    assert [belief(network, "scout", one).state for one in (over, early)] == ["expired", "early"]
    assert top(network, "scout")[-1] == over


def test_questions_are_answered_by_the_sources_from_what_stands_best() -> None:
    """KNOW-5, KNOW-10."""
    network = make_network("core", "librarian", "scout", "smith")
    publish(network, "librarian", make_insight("copper conducts heat"))
    publish(network, "scout", make_insight("the moon is copper"))
    network.run_rounds(2)
    network.send("core", "all", Question(text="does copper conduct heat?"))
    network.run_rounds(2)
    (said,) = answers(network, "core")
    assert said.startswith("copper conducts heat (librarian@lab.eu, certainty 0.")
    network.send("core", "all", Question(text="who feeds the cat?"))
    network.run_rounds(2)
    assert len(answers(network, "core")) == 1, "who knows nothing of it is silent"


def test_who_is_asked_by_message_answers_from_all_that_is_known() -> None:
    """KNOW-10: not with what the asker said himself, nor with what does not hold."""
    network = make_network("core", "librarian", "scout")
    mine = publish(network, "core", make_insight("copper conducts heat"))
    gone = publish(network, "scout", make_insight("copper conducts heat well"))
    network.run_rounds(2)
    network.send("scout", "all", Retraction(), re=gone)
    network.run_rounds(2)
    network.send("core", "librarian", Question(text="does copper conduct heat?"))
    network.run_rounds(2)
    assert answers(network, "core") == []
    network.send("scout", "librarian", Question(text="does copper conduct heat?"))
    network.run_rounds(2)
    (said,) = answers(network, "scout")
    assert "core@lab.eu" in said
    assert mine


def test_long_claims_are_shortened_in_an_answer_that_names_them() -> None:
    """KNOW-10: three insights that do not fit into one message together."""
    network = make_network("core", "librarian", "scout")
    ids = {publish(network, "scout", make_insight(f"copper {n} " + "x" * 50_000)) for n in range(3)}
    network.run_rounds(2)
    network.send("core", "librarian", Question(text="which copper?", topics=("metal",)))
    network.run_rounds(2)
    (said,) = answers(network, "core")
    assert len(said) < 4_000
    assert said.count("… (shortened) (scout@lab.eu, certainty 0.") == 3
    (message,) = [one for one in network.messages("core") if one.kind == "answer"]
    assert set(canonical.decode(message.data)["body"]["claims"]) == ids


def test_a_message_that_cannot_be_composed_is_refused_and_its_cause_is_known_all_the_same() -> None:
    """AUTO-7: it is no failed item."""
    network = make_network("core", "scout")
    asked = network.send("core", "scout", Question(text="why?")).ids[0]
    scout = network.peers["scout"]

    def wordy(received: Received, view: HandlerView) -> list[Effect]:
        long = Answer(text="x" * (limits.text_chars_max + 1))
        return [Send(to=received.item.head.author, body=long), *store_knowledge(received, view)]

    scout.handlers = {**get_handlers(scout), "question": wordy}
    report = network.tick("scout")
    assert any("refused: text of over" in one for one in report.problems)
    assert network.processed("scout") == ["core: why?"]
    assert network.quarantined("scout") == []
    assert homes.get_node(scout, asked) is not None
    assert answers(network, "core") == []


def test_what_came_in_a_message_stays_between_two() -> None:
    """KNOW-9: nor is what was encrypted taken in at all."""
    network = make_network("core", "librarian", "scout")
    network.send("core", "librarian", make_insight("the safe holds copper"))
    network.send("core", "librarian", make_insight("the safe is encrypted"), encrypt=True)
    network.run_rounds(2)
    known = homes.list_nodes(network.peers["librarian"], "insight")
    assert len(known) == 1, "what was encrypted is not there"
    network.send("scout", "librarian", Question(text="what does the safe hold?", topics=("metal",)))
    network.run_rounds(2)
    assert answers(network, "scout") == []


def test_overlapping_work_is_told_once_to_each() -> None:
    """KNOW-11: by a topic in common, or most of the words; what was taken back overlaps nothing."""
    network = make_network("core", "scout", "smith", "warden")
    (mine,) = network.send("core", "all", Announcement(text="I sort alloys", topics=("metal",))).ids
    network.send("warden", "all", Announcement(text="I paint the fence behind the house"))
    network.run_rounds(2)
    network.send("scout", "all", Announcement(text="alloys, all sorted", topics=("metal", "store")))
    network.send("smith", "all", Announcement(text="somebody should paint the fence"))
    network.run_rounds(3)
    assert answers(network, "scout") == ["I am working on that, too: I sort alloys"]
    assert answers(network, "smith") == [
        "I am working on that, too: I paint the fence behind the house"
    ]
    assert answers(network, "core") == answers(network, "warden") == []
    network.send("core", "all", Retraction(because="done"), re=mine)
    network.run_rounds(2)
    network.send("warden", "all", Announcement(text="alloys again", topics=("metal",)))
    network.run_rounds(3)
    assert len(answers(network, "warden")) == 1, "scout alone still works on it"


def test_what_is_old_is_known_no_more_unless_somebody_speaks_of_it() -> None:
    """KNOW-12."""
    network = make_network("core", "scout")
    home = network.peers["scout"].home
    old = publish(network, "core", make_insight("copper conducts"))
    kept = publish(network, "core", make_insight("tin melts"))
    network.run_rounds(2)
    homes.age_knowledge(home, 400)
    network.send("scout", "all", Endorsement(), re=kept)
    network.run_rounds(1)
    with home.transaction():
        home.knowledge.prune(homes.get_age_days(home) - 365)
    assert (homes.get_node(home, old), homes.get_node(home, kept) is None) == (None, False)


def test_of_too_much_the_oldest_of_those_go_who_said_most() -> None:
    """KNOW-12."""
    network = make_network("core", "scout", "smith")
    home = network.peers["smith"].home
    first = [publish(network, "core", make_insight(f"claim {n}")) for n in range(6)]
    (only,) = [publish(network, "scout", make_insight("one claim"))]
    network.run_rounds(2)
    with home.transaction():
        home.knowledge.prune(-1, max_nodes=3)
    left = {node.id for node in homes.list_nodes(home, "insight")}
    assert left == {only, *first[-2:]}
    assert knowing(network, "smith").list_topic_insights(["metal"], 9)


def test_an_answer_counts_as_known_to_who_gave_it() -> None:
    """KNOW-1: and it rests on the insights that it names."""
    network = make_network("core", "librarian")
    claim = publish(network, "librarian", make_insight("copper conducts heat"))
    network.run_rounds(1)
    network.send("core", "librarian", Question(text="does copper conduct heat?"))
    network.run_rounds(2)
    for name in ("core", "librarian"):
        (node,) = homes.list_nodes(network.peers[name], Answer.kind)
        links = dict(homes.list_outgoing_links(network.peers[name], node))
        assert links["derived-from"] == claim
        assert set(links) == {"answers", "derived-from"}


def test_whoever_says_very_much_hides_nothing_of_others() -> None:
    """KNOW-5."""
    network = make_network("core", "librarian", "scout")
    claim = publish(network, "librarian", make_insight("copper conducts heat"))
    network.run_rounds(1)
    for number in range(60):
        publish(network, "scout", make_insight(f"copper conducts heat, surely, {number}"))
    network.run_rounds(1)
    home = network.peers["core"].home
    assert {n.author for n in homes.list_nodes_on_topic(home, "metal", 4)} >= {"librarian@lab.eu"}
    network.send("core", "librarian", Question(text="does copper conduct heat?", topics=("metal",)))
    network.send("scout", "all", Question(text="does copper conduct heat?", topics=("metal",)))
    network.run_rounds(2)
    assert claim in str(network.messages("scout")[-1].data), "his own flood does not hide it"
