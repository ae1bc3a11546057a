"""Tests for reputation, its limits and direct answers."""

from __future__ import annotations

from typing import Any

import pytest

from peer.bus.mail.replies import resolve_opinion_target, send_reply
from peer.home.item_kinds import load_stored_item
from peer.interfaces.operations.member.reputation import (
    describe_reputation,
    list_reputations,
)
from peer.interfaces.views.status import list_neighbours
from peer.knowledge.questions.track_record import UNTRIED_SCORE
from peer.knowledge.reputation.scores import (
    REASON_FORMER_HOLDER,
    REASON_KEY_COMPROMISED,
    ReputationScorer,
)
from peer.service.tick import effects
from peer.service.tick.process import MAX_LOOKUPS_PER_HOUR
from soma_protocol import HOUR_MS, canonical
from soma_protocol.effect import Send
from soma_protocol.errors import NotFoundError, UsageError
from soma_protocol.handler import Received
from soma_protocol.messages import Answer, Body, Dispute, Endorsement, Question
from tests.support import homes
from tests.support.network import (
    CLUSTER,
    DAY_MS,
    FIVE_PEERS,
    Network,
    make_insight,
    make_trusting_network,
)


def to_address(name: str) -> str:
    return f"{name}@{CLUSTER}"


def send_opinion(network: Network, name: str, item: str, body: Body | None = None) -> str:
    """Endorse or dispute an item as the CLI does, and return the opinion's id."""
    to, message = resolve_opinion_target(network.peers[name], item)
    options = {"re": message.id, "thread": message.thread}
    return network.send(name, to, body or Endorsement(), **options).ids[0]


def get_trust(network: Network, name: str, subject: str) -> float:
    return (
        ReputationScorer(network.peers[name].home, to_address(name))
        .get_reputation(to_address(subject))
        .expectation
    )


def list_replies(network: Network, name: str, kind: str = "answer") -> list[dict[str, Any]]:
    """Return the decoded items of one kind in a peer's inbox, oldest first."""
    return [
        canonical.decode(message.data) | {"id": message.id}
        for message in network.messages(name)
        if message.kind == kind
    ]


# Reputation


@pytest.mark.integration
def test_own_rating_of_an_insight_overrules_other_peers_ratings_which_are_only_listed() -> None:
    """REP-1."""
    network = make_trusting_network("core", "scout", "smith")
    insight = network.send("scout", "all", make_insight("copper conducts")).ids[0]
    network.run_rounds(2)
    send_opinion(network, "core", insight)
    send_opinion(network, "smith", insight, Dispute(reason="no"))
    network.run_rounds(2)
    assert get_trust(network, "core", "scout") == pytest.approx(2 / 3, abs=0.01)
    assert get_trust(network, "smith", "scout") == pytest.approx(1 / 3, abs=0.01)
    assert get_trust(network, "core", "smith") == 0.5
    row = describe_reputation(network.peers["core"], "scout")
    evidence = [(entry.kind, entry.witness, entry.counts) for entry in row.evidence]
    assert evidence == [("endorsement", "core", True), ("dispute", "smith", False)]
    assert [entry.weight for entry in row.evidence] == pytest.approx([1, 0], abs=0.03)
    assert row.third_party_opinions == 1
    names = [entry.name for entry in list_reputations(network.peers["core"])]
    assert names == ["scout", "smith"]
    core = network.peers["core"]
    table = {neighbour.name: neighbour.reputation for neighbour in list_neighbours(core)}
    assert table == {"scout": row.reputation, "smith": 0.5}
    with pytest.raises(NotFoundError):
        describe_reputation(core, "nobody")


@pytest.mark.integration
def test_bad_reputation_decays_with_elapsed_time_not_with_wall_clock_jumps() -> None:
    network = make_trusting_network()
    insight = network.send("scout", "all", make_insight("copper conducts")).ids[0]
    network.run_rounds(1)
    send_opinion(network, "core", insight, Dispute(reason="no"))
    core = network.peers["core"]
    homes.add_proof(core, to_address("scout"), "equivocation", "k", network.clock.wall_ms())
    before = get_trust(network, "core", "scout")
    network.clock.shift_wall_clock(10 * 365 * DAY_MS)
    network.run_rounds(1)
    assert get_trust(network, "core", "scout") == pytest.approx(before)
    network.clock.shift_wall_clock(-10 * 365 * DAY_MS)
    network.run_rounds(120, hours=24)
    remaining = (
        ReputationScorer(core.home, to_address("core")).get_reputation(to_address("scout")).bad
    )
    assert remaining == pytest.approx(3.0, abs=0.2), (
        "the dispute and the proof (6 in total) halve in 120 days"
    )


def test_signing_conflicting_pages_lowers_reputation_until_key_is_declared_compromised() -> None:
    """REP-1, REP-4."""
    network = make_trusting_network()
    scout = network.peers["scout"]
    signer = network.peers["scout"].signer
    for text in ("one", "other"):
        name, data, _ = network.forge_page("scout", "core", [text], epoch="c" * 26)
        network.put_in_inbox("core", name, data)
        network.tick("core")
    core = network.peers["core"]
    (proof,) = homes.list_proofs(core)
    assert (proof.offender, proof.kind, proof.key) == (scout.address, "equivocation", signer.key)
    assert get_trust(network, "core", "scout") == pytest.approx(1 / 7)
    network.rekey("scout", "retired")
    network.run_rounds(2)
    assert get_trust(network, "core", "scout") == pytest.approx(1 / 7), (
        "a new key does not clear the proof"
    )
    members = network.members()
    members["scout"][signer.key] = "compromised"
    network.sign_roster(members)
    network.run_rounds(1)
    assert get_trust(network, "core", "scout") == 0.5
    (row,) = describe_reputation(core, "scout").evidence
    assert (row.counts, row.ignored_reason, row.weight) == (False, REASON_KEY_COMPROMISED, 0)


@pytest.mark.integration
def test_reputation_survives_key_change_but_resets_when_name_is_reused() -> None:
    """REP-4."""
    network = make_trusting_network("core", "scout", "smith")
    for number in range(3):
        insight = network.send("scout", "all", make_insight(f"insight {number}")).ids[0]
        network.run_rounds(2)
        send_opinion(network, "core", insight, Dispute(reason="no"))
        send_opinion(network, "smith", insight)
    network.run_rounds(1)
    assert get_trust(network, "core", "scout") == pytest.approx(1 / 5, abs=0.01)
    network.rekey("scout", "compromised")
    network.run_rounds(2)
    assert get_trust(network, "core", "scout") == pytest.approx(1 / 5, abs=0.01), (
        "a stolen key does not change the holder"
    )
    network.rekey("scout", "retired")
    network.reuse_name("scout")
    network.run_rounds(2)
    assert get_trust(network, "core", "scout") == 0.5
    assert get_trust(network, "smith", "scout") == 0.5
    evidence = describe_reputation(network.peers["core"], "scout").evidence
    assert {row.ignored_reason for row in evidence if row.witness == "core"} == {
        REASON_FORMER_HOLDER
    }
    send_opinion(network, "core", insight)
    assert get_trust(network, "core", "scout") == 0.5, (
        "opinions on the former holder's items are ignored"
    )
    fresh = network.send("scout", "all", make_insight("by the new one")).ids[0]
    network.run_rounds(2)
    send_opinion(network, "core", fresh)
    assert get_trust(network, "core", "scout") == pytest.approx(2 / 3, abs=0.01)


@pytest.mark.costly
@pytest.mark.parametrize("endorsements", range(4))
def test_reusing_a_name_resets_reputation_to_that_of_an_unknown_peer(endorsements: int) -> None:
    """A reset helps only a peer with a bad reputation, which is why it requires a steward.

    See REP-4.
    """
    network = make_trusting_network()
    for number in range(3):
        insight = network.send("scout", "all", make_insight(f"insight {number}")).ids[0]
        network.run_rounds(1)
        send_opinion(
            network,
            "core",
            insight,
            Endorsement() if number < endorsements else Dispute(reason="no"),
        )
    before = ReputationScorer(network.peers["core"].home, to_address("core")).get_reputation(
        to_address("scout")
    )
    network.reuse_name("scout")
    network.run_rounds(2)
    after = ReputationScorer(network.peers["core"].home, to_address("core")).get_reputation(
        to_address("scout")
    )
    assert after.expectation == 0.5
    assert after.lower_bound < UNTRIED_SCORE
    assert (after.expectation <= before.expectation) == (endorsements >= 2)


# Expertise


# Choosing experts


# Limits


def remove_member(network: Network, name: str, *, method: str) -> None:
    """Remove a member from the roster, or declare its keys compromised."""
    members = network.members()
    if method == "removed":
        del members[name]
    else:
        members[name] = dict.fromkeys(members[name], "compromised")
    network.sign_roster(members)


@pytest.mark.parametrize("method", ["removed", "compromised"])
def test_handler_cannot_write_to_a_removed_or_compromised_member(method: str) -> None:
    """SEND-5."""
    network = make_trusting_network(*FIVE_PEERS)
    item = load_stored_item(network.forge_item("smith", Question(text="why?")), understood=True)
    remove_member(network, "smith", method=method)
    network.run_rounds(1, only=["core"])
    core, reply = network.peers["core"], Send(to=to_address("smith"), body=Answer(text="so"))
    with core.home.transaction():
        (problem,) = effects.apply_effects(core, [reply], Received(item, core.address))
    assert "is not a member with an active key" in problem


@pytest.mark.integration
def test_searches_for_one_askers_questions_are_rate_limited_per_hour() -> None:
    """All the questions are still stored (AUTO-5)."""
    network = make_trusting_network("core", "scout")
    network.send("core", "all", make_insight("copper conducts"))
    for number in range(100):
        network.send("scout", "core", Question(text=f"{number}?", topics=("wood",)))
    network.run_rounds(2)
    core = network.peers["core"]
    assert len(core.lookup_times_ms[to_address("scout")]) == MAX_LOOKUPS_PER_HOUR
    assert (
        len([message for message in network.messages("core") if message.kind == "question"]) == 100
    )
    network.clock.advance(2 * HOUR_MS)
    network.send("scout", "core", Question(text="what conducts?", topics=("metal",)))
    network.run_rounds(2)
    [match] = list_replies(network, "scout")
    assert match["body"]["text"].startswith("Possibly related: copper conducts")


# Direct answers


def test_accepting_direct_answer_raises_reputation_and_notifies_only_its_author() -> None:
    """ASKED-5, REP-1."""
    network = make_trusting_network("core", "scout", "smith")
    question_id = network.send("core", "all", Question(text="why?", topics=("metal",))).ids[0]
    network.run_rounds(1)
    send_reply(network.peers["scout"], question_id, "because")
    network.run_rounds(1)
    (answer,) = list_replies(network, "core")
    opinion = send_opinion(network, "core", answer["id"])
    network.run_rounds(2)
    assert get_trust(network, "core", "scout") == pytest.approx(2 / 3, abs=0.01)
    (evidence,) = describe_reputation(network.peers["core"], "scout").evidence
    assert (evidence.kind, evidence.subject) == ("acceptance", answer["id"])
    (message,) = [message for message in network.messages("scout") if message.kind == "endorsement"]
    assert (message.id, message.audience) == (opinion, to_address("scout"))
    assert homes.get_node(network.peers["smith"], opinion) is None
    send_opinion(network, "core", answer["id"], Dispute(reason="I tried it"))
    assert get_trust(network, "core", "scout") == pytest.approx(1 / 3, abs=0.01)


def test_endorsing_direct_note_or_own_answer_is_rejected() -> None:
    """ASKED-5."""
    network = make_trusting_network("core", "scout")
    note = network.send("scout", "core", "hello").ids[0]
    own_answer = network.send("core", "scout", Answer(text="mine")).ids[0]
    network.run_rounds(1)
    for item in (note, own_answer):
        with pytest.raises(UsageError):
            send_opinion(network, "core", item)
