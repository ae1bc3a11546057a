"""Tests for ingesting knowledge, computing beliefs and answering questions from them."""

from __future__ import annotations

import pytest

from peer.home.storage import create_home
from peer.knowledge.handlers import store_knowledge
from peer.knowledge.insights.beliefs import Beliefs
from peer.service.tick.routing import HandlerView, Received, get_handlers
from soma_protocol import canonical, limits
from soma_protocol.effect import Effect, Send
from soma_protocol.knowledge import Belief
from soma_protocol.messages import (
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
from tests.support.beliefs import rank_by_belief
from tests.support.network import (
    DAY_MS,
    START_MS,
    Network,
    SeededEntropy,
    make_insight,
    make_trusting_network,
)

LOCAL_ADDRESS = "core@lab.eu"


def load_beliefs(network: Network, name: str) -> Beliefs:
    peer = network.peers[name]
    return Beliefs(peer.home, peer.address, peer.clock.wall_ms())


def get_belief(network: Network, name: str, insight_id: str) -> Belief:
    """Return a peer's belief in an insight."""
    beliefs = load_beliefs(network, name)
    node = homes.get_node(beliefs.home, insight_id)
    assert node is not None, "the insight was not received"
    return beliefs.compute_beliefs([node])[insight_id]


def rank_insights(network: Network, name: str, topic: str = "metal") -> list[str]:
    """Return the ids of the insights on a topic, in a peer's ranking."""
    return [hit.node.id for hit in rank_by_belief(load_beliefs(network, name), [topic])]


def publish_insight(network: Network, author: str, body: Insight) -> str:
    (insight_id,) = network.send(author, "all", body).ids
    return insight_id


def list_answer_texts(network: Network, name: str) -> list[str]:
    """Return the texts of the answers in a peer's inbox."""
    return [
        message.data.decode().partition('"text":"')[2].partition('"')[0]
        for message in network.messages(name)
        if message.kind == "answer"
    ]


@pytest.mark.integration
def test_repeated_disputes_count_once_and_own_opinion_weighs_most() -> None:
    """KNOW-1, KNOW-3."""
    network = make_trusting_network("core", "scout", "smith", "warden")
    insight = publish_insight(network, "core", make_insight("copper conducts"))
    network.run_rounds(1)
    network.send("scout", "all", Endorsement(), re=insight)
    for _ in range(3):
        network.send("smith", "all", Dispute(reason="not this alloy"), re=insight)
    network.run_rounds(2)
    belief = get_belief(network, "warden", insight)
    assert (belief.supporters, belief.doubters) == (("scout@lab.eu",), ("smith@lab.eu",))
    assert belief.contested
    for name, is_higher in (("scout", True), ("smith", False)):
        own_belief = get_belief(network, name, insight)
        assert (own_belief.opinion.certainty > belief.opinion.certainty) is is_higher


def test_endorsement_received_before_its_insight_counts_once_insight_arrives() -> None:
    """KNOW-1, KNOW-2."""
    network = make_trusting_network("core", "scout", "smith")
    insight = publish_insight(network, "core", make_insight("copper conducts"))
    network.tick("core")
    network.tick("scout")
    network.send("scout", "all", Endorsement(), re=insight)
    network.tick("scout")
    path = next(file for file in network.list_files() if file.startswith("peers/core/outbox/feed/"))
    page_bytes = network.read_file(path)
    network.memory.remove(path)
    network.tick("smith")
    edges = homes.list_incoming_links(network.peers["smith"], insight)
    assert [edge.author for edge in edges] == ["scout@lab.eu"]
    assert homes.get_node(network.peers["smith"], insight) is None
    network.files.write(path, page_bytes)
    network.run_rounds(2)
    assert get_belief(network, "smith", insight).supporters == ("scout@lab.eu",)


@pytest.mark.costly
def test_only_the_author_can_retract_or_supersede_an_insight() -> None:
    """KNOW-6, KNOW-7."""
    network = make_trusting_network("core", "scout", "smith")
    insight = publish_insight(network, "core", make_insight("copper conducts"))
    other = publish_insight(network, "core", make_insight("tin melts"))
    network.run_rounds(1)
    network.send("scout", "all", Retraction(), re=insight)
    publish_insight(
        network, "scout", Insight(text="it does not", topics=("metal",), supersedes=(insight,))
    )
    network.run_rounds(2)
    belief = get_belief(network, "smith", insight)
    assert (belief.state, belief.doubters) == ("current", ("scout@lab.eu",))
    better = publish_insight(
        network, "core", Insight(text="pure copper conducts", supersedes=(insight,))
    )
    network.send("core", "all", Retraction(reason="wrong"), re=other)
    network.run_rounds(2)
    assert get_belief(network, "smith", insight).state == "superseded"
    assert get_belief(network, "smith", other).state == "retracted"
    assert set(rank_insights(network, "smith")[-2:]) == {insight, other}
    network.send("core", "all", Retraction(), re=better)
    network.run_rounds(2)
    assert get_belief(network, "smith", insight).state == "current", "its replacement was retracted"


@pytest.mark.costly
def test_retraction_cannot_itself_be_retracted() -> None:
    """KNOW-6."""
    network = make_trusting_network("core", "scout", "smith")
    insight = publish_insight(network, "core", make_insight("copper conducts"))
    network.run_rounds(1)
    (opinion,) = network.send("scout", "all", Dispute(reason="no"), re=insight).ids
    network.run_rounds(1)
    retraction_ids = network.send("core", "all", Retraction(), re=insight).ids
    retraction_ids += network.send("scout", "all", Retraction(), re=opinion).ids
    network.run_rounds(1)
    for name, retraction in zip(("core", "scout"), retraction_ids, strict=True):
        network.send(name, "all", Retraction(reason="or not"), re=retraction)
    network.run_rounds(2)
    belief = get_belief(network, "smith", insight)
    assert (belief.state, belief.doubters) == ("retracted", ())
    assert homes.list_opinions_by(network.peers["smith"], "scout@lab.eu") == []


@pytest.mark.parametrize("audiences", [("all", LOCAL_ADDRESS), (LOCAL_ADDRESS, "all")])
def test_insight_received_both_directly_and_by_broadcast_counts_as_public(
    audiences: tuple[str, str],
) -> None:
    """KNOW-2, KNOW-13."""
    head = ItemHead(author="scout@lab.eu", kind="insight", salt="a" * 26, at=1)
    item = build_item(head, make_insight("copper conducts"))
    home = create_home(":memory:", SeededEntropy("audience").random_bytes)
    with home.transaction():
        for audience in audiences:
            homes.add_knowledge(home, item, audience, ("metal",), 0)
    node = homes.get_node(home, item.id)
    assert node is not None
    assert (node.is_public, node.author) == (True, item.head.author)


@pytest.mark.costly
def test_repeated_disputes_by_one_peer_are_stored_as_only_the_latest() -> None:
    """KNOW-3."""
    network = make_trusting_network("core", "scout", "smith")
    insight = publish_insight(network, "core", make_insight("copper conducts"))
    network.run_rounds(1)
    for index in range(4):
        network.send("scout", "all", Dispute(reason=f"no, {index}"), re=insight)
        network.run_rounds(1)
    network.send("smith", "all", Dispute(reason="nor I"), re=insight)
    network.run_rounds(3)
    core = network.peers["core"]
    edges = homes.list_incoming_links(core, insight)
    assert sorted(edge.author for edge in edges) == ["scout@lab.eu", "smith@lab.eu"]
    (last,) = [edge.id for edge in edges if edge.author == "scout@lab.eu"]
    assert "no, 3" in homes.get_nodes(core, [last])[last].data.decode()


@pytest.mark.costly
def test_retracted_dispute_no_longer_counts() -> None:
    """KNOW-6."""
    network = make_trusting_network("core", "scout", "smith")
    insight = publish_insight(network, "core", make_insight("copper conducts"))
    network.run_rounds(1)
    (opinion,) = network.send("scout", "all", Dispute(reason="no"), re=insight).ids
    network.run_rounds(1)
    before = get_belief(network, "smith", insight)
    network.send("scout", "all", Retraction(), re=opinion)
    network.send("core", "all", Retraction(), re=opinion)  # Only its author can retract it.
    network.run_rounds(2)
    after = get_belief(network, "smith", insight)
    assert (before.doubters, after.doubters) == (("scout@lab.eu",), ())


@pytest.mark.integration
def test_expired_and_not_yet_valid_insights_rank_below_current_ones() -> None:
    """KNOW-7."""
    network = make_trusting_network("core", "scout")
    expiring = publish_insight(
        network,
        "core",
        Insight(text="closed", topics=("metal",), valid_until=START_MS + DAY_MS * 3),
    )
    early = publish_insight(
        network, "core", Insight(text="open", topics=("metal",), valid_from=START_MS + DAY_MS * 9)
    )
    network.run_rounds(2)
    assert [get_belief(network, "scout", insight_id).state for insight_id in (expiring, early)] == [
        "current",
        "not-yet-valid",
    ]
    assert rank_insights(network, "scout")[0] == expiring
    network.clock.advance(4 * DAY_MS)
    assert [get_belief(network, "scout", insight_id).state for insight_id in (expiring, early)] == [
        "expired",
        "not-yet-valid",
    ]
    assert rank_insights(network, "scout")[-1] == expiring


@pytest.mark.integration
def test_broadcast_question_is_answered_only_by_author_of_matching_insight() -> None:
    """KNOW-10."""
    network = make_trusting_network("core", "librarian", "scout", "smith")
    publish_insight(network, "librarian", make_insight("copper conducts heat"))
    publish_insight(network, "scout", make_insight("the moon is copper"))
    network.run_rounds(2)
    network.send("core", "all", Question(text="does copper conduct heat?"))
    network.run_rounds(2)
    (answer,) = list_answer_texts(network, "core")
    assert answer.startswith(
        "Possibly related: copper conducts heat (librarian@lab.eu, certainty 0."
    )
    network.send("core", "all", Question(text="who feeds the cat?"))
    network.run_rounds(2)
    assert len(list_answer_texts(network, "core")) == 1, (
        "peers without a matching insight do not answer"
    )


@pytest.mark.integration
def test_direct_question_is_answered_without_askers_own_or_retracted_insights() -> None:
    """KNOW-10."""
    network = make_trusting_network("core", "librarian", "scout")
    own_id = publish_insight(network, "core", make_insight("copper conducts heat"))
    retracted_id = publish_insight(network, "scout", make_insight("copper conducts heat well"))
    network.run_rounds(2)
    network.send("scout", "all", Retraction(), re=retracted_id)
    network.run_rounds(2)
    network.send("core", "librarian", Question(text="does copper conduct heat?"))
    network.run_rounds(2)
    assert list_answer_texts(network, "core") == []
    network.send("scout", "librarian", Question(text="does copper conduct heat?"))
    network.run_rounds(2)
    (answer,) = list_answer_texts(network, "scout")
    assert "core@lab.eu" in answer
    assert own_id


@pytest.mark.costly
def test_long_insight_is_truncated_in_answer_but_cited_by_id() -> None:
    """KNOW-10."""
    network = make_trusting_network("core", "librarian", "scout")
    insight_id = publish_insight(network, "scout", make_insight("copper conducts " + "x" * 50_000))
    network.run_rounds(2)
    network.send("core", "librarian", Question(text="does copper conduct?", topics=("metal",)))
    network.run_rounds(2)
    (answer,) = list_answer_texts(network, "core")
    assert len(answer) < 4_000
    (message,) = [message for message in network.messages("core") if message.kind == "answer"]
    assert canonical.decode(message.data)["body"]["insights"] == [insight_id]


def test_oversized_automatic_answer_is_refused_but_question_is_still_processed() -> None:
    network = make_trusting_network("core", "scout")
    question_id = network.send("core", "scout", Question(text="why?")).ids[0]
    scout = network.peers["scout"]

    def answer_at_length(received: Received, view: HandlerView) -> list[Effect]:
        long_answer = Answer(text="x" * (limits.text_chars_max + 1))
        return [
            Send(to=received.item.head.author, body=long_answer),
            *store_knowledge(received, view),
        ]

    scout.handlers = {**get_handlers(scout), "question": answer_at_length}
    report = network.tick("scout")
    assert any("refused: the text is longer" in problem for problem in report.problems)
    assert network.processed("scout") == ["core: why?"]
    assert network.quarantined("scout") == []
    assert homes.get_node(scout, question_id) is not None
    assert list_answer_texts(network, "core") == []


@pytest.mark.costly
def test_insight_from_direct_message_is_not_used_to_answer_other_peers() -> None:
    """KNOW-13."""
    network = make_trusting_network("core", "librarian", "scout")
    network.send("core", "librarian", make_insight("the safe holds copper"))
    network.run_rounds(2)
    nodes = homes.list_nodes(network.peers["librarian"], "insight")
    assert len(nodes) == 1
    network.send("scout", "librarian", Question(text="what does the safe hold?", topics=("metal",)))
    network.run_rounds(2)
    assert list_answer_texts(network, "scout") == []


def test_pruning_keeps_insights_and_recently_endorsed_items() -> None:
    """KNOW-12."""
    network = make_trusting_network("core", "scout")
    home = network.peers["scout"].home
    insight = publish_insight(network, "core", make_insight("copper conducts"))
    old = network.send("core", "all", Answer(text="testing copper")).ids[0]
    endorsed = network.send("core", "all", Answer(text="melting tin")).ids[0]
    network.run_rounds(2)
    homes.age_knowledge(home, 400)
    network.send("scout", "all", Endorsement(), re=endorsed)
    network.run_rounds(1)
    with home.transaction():
        home.nodes.prune(homes.get_age_days(home) - 365)
    assert (homes.get_node(home, old), homes.get_node(home, endorsed) is None) == (None, False)
    assert homes.get_node(home, insight) is not None


@pytest.mark.costly
def test_pruning_to_size_limit_deletes_oldest_insights_of_most_prolific_author() -> None:
    """KNOW-12."""
    network = make_trusting_network("core", "scout", "smith")
    home = network.peers["smith"].home
    first = [
        publish_insight(network, "core", make_insight(f"insight {index}")) for index in range(6)
    ]
    (only,) = [publish_insight(network, "scout", make_insight("one insight"))]
    network.run_rounds(2)
    with home.transaction():
        home.nodes.prune(-1, max_nodes=3)
    remaining = {node.id for node in homes.list_nodes(home, "insight")}
    assert remaining == {only, *first[-2:]}
    assert rank_by_belief(load_beliefs(network, "smith"), ["metal"])


@pytest.mark.costly
def test_automatic_answer_is_linked_to_its_question_and_cited_insight_on_both_sides() -> None:
    """KNOW-1."""
    network = make_trusting_network("core", "librarian")
    insight = publish_insight(network, "librarian", make_insight("copper conducts heat"))
    network.run_rounds(1)
    network.send("core", "librarian", Question(text="does copper conduct heat?"))
    network.run_rounds(2)
    for name in ("core", "librarian"):
        (node,) = homes.list_nodes(network.peers[name], Answer.kind)
        links = dict(homes.list_outgoing_links(network.peers[name], node))
        assert links["derived-from"] == insight
        assert set(links) == {"answers", "derived-from"}


@pytest.mark.integration
def test_flood_of_insights_from_one_author_does_not_hide_other_authors() -> None:
    network = make_trusting_network("core", "librarian", "scout")
    insight = publish_insight(network, "librarian", make_insight("copper conducts heat"))
    network.run_rounds(1)
    for number in range(60):
        publish_insight(network, "scout", make_insight(f"copper conducts heat, surely, {number}"))
    network.run_rounds(1)
    network.send("core", "librarian", Question(text="does copper conduct heat?", topics=("metal",)))
    network.send("scout", "all", Question(text="does copper conduct heat?", topics=("metal",)))
    network.run_rounds(2)
    assert insight in str(network.messages("scout")[-1].data), "the flood does not hide the insight"
