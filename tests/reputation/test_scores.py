"""Whom peers rely on and ask: from what they saw themselves; questions find who knows."""

from __future__ import annotations

from typing import Any

import pytest

from peer.core import settings
from peer.formatting.messages import format_message
from peer.governance.authorization import get_authorization, list_live_members
from peer.governance.policy import MAX_AUTO_SENDS_PER_HOUR
from peer.health import liveness
from peer.knowledge.beliefs import MIN_EXPERT_SCORE, Beliefs
from peer.knowledge.experts import select_first_responders
from peer.knowledge.mentoring.search import select_mentor
from peer.mail.mailbox import Mailbox
from peer.mail.replies import resolve_opinion_target, send_reply
from peer.reputation.scores import REASON_FORMER_HOLDER, REASON_KEY_COMPROMISED, ReputationScorer
from peer.tick import effects
from peer.tick.process import MAX_LOOKUPS_PER_HOUR
from peer.views.briefing import build_briefing
from peer.views.reputation import Expert, describe_reputation, list_experts, list_reputations
from soma_protocol import HOUR_MS, canonical, limits
from soma_protocol.effect import Effect, Send
from soma_protocol.errors import NotFoundError, UsageError
from soma_protocol.governance.documents import Rule
from soma_protocol.handler import Received
from soma_protocol.messages import (
    Answer,
    Body,
    Dispute,
    Endorsement,
    Insight,
    Question,
    Retraction,
    load_stored_item,
)
from tests.support import homes
from tests.support.network import CLUSTER, DAY_MS, FIVE_PEERS, Network, make_insight, make_network


def full(name: str) -> str:
    return f"{name}@{CLUSTER}"


def judge(network: Network, name: str, item: str, body: Body | None = None) -> str:
    """What `peer knowledge endorse` (or `dispute`) does; the id of the opinion."""
    to, message = resolve_opinion_target(network.peers[name], item)
    more = {"re": message.id, "thread": message.thread}
    return network.send(name, to, body or Endorsement(), **more).ids[0]


def esteem(network: Network, name: str, of: str) -> float:
    return (
        ReputationScorer(network.peers[name].home, full(name)).get_reputation(full(of)).expectation
    )


def answers(network: Network, name: str, kind: str = "answer") -> list[dict[str, Any]]:
    """Answers that came to somebody, as their items say it, oldest first."""
    return [
        canonical.decode(message.data) | {"id": message.id}
        for message in network.messages(name)
        if message.kind == kind
    ]


def known_expert(network: Network, name: str, topic: str = "metal") -> str:
    """`name` shared something that two others vouched for, and all have heard of it."""
    claim = network.send(name, "all", make_insight("copper conducts", topic)).ids[0]
    network.run_rounds(2)
    for witness in [one for one in sorted(network.peers) if one != name][:2]:
        judge(network, witness, claim)
    network.run_rounds(2)
    return claim


# ------------------------------------------------------------------------------------ reputation


def test_what_i_said_of_somebody_counts_and_what_others_say_is_listed() -> None:
    """REP-1, REP-6: at each home its own word, and every piece of evidence shown."""
    network = make_network("core", "scout", "smith")
    claim = network.send("scout", "all", make_insight("copper conducts")).ids[0]
    network.run_rounds(2)
    judge(network, "core", claim)
    judge(network, "smith", claim, Dispute(because="no"))
    network.run_rounds(2)
    assert esteem(network, "core", "scout") == pytest.approx(2 / 3, abs=0.01)
    assert esteem(network, "smith", "scout") == pytest.approx(1 / 3, abs=0.01)
    assert esteem(network, "core", "smith") == 0.5
    row = describe_reputation(network.peers["core"], "scout")
    said = [(one.kind, one.by, one.counts) for one in row.evidence]
    assert said == [("endorsement", "core", True), ("dispute", "smith", False)]
    assert [one.left for one in row.evidence] == pytest.approx([1, 0], abs=0.03)
    assert row.of_others == 1
    names = [one.name for one in list_reputations(network.peers["core"])]
    assert names == ["scout", "smith"]
    core = network.peers["core"]
    table = {
        row["name"]: row["reputation"]
        for row in liveness.build_liveness_table(core, get_authorization(core))
    }
    assert table == {"scout": row.reputation, "smith": 0.5}
    with pytest.raises(NotFoundError):
        describe_reputation(core, "nobody")


def test_a_clock_that_is_set_forgives_nobody() -> None:
    """REP-3: it fades by days that the home lived; also a proof does."""
    network = make_network()
    claim = network.send("scout", "all", make_insight("copper conducts")).ids[0]
    network.run_rounds(1)
    judge(network, "core", claim, Dispute(because="no"))
    core = network.peers["core"]
    homes.add_proof(core, full("scout"), "double-use", "k", network.clock.wall_ms())
    before = esteem(network, "core", "scout")
    network.clock.shift_wall_clock(10 * 365 * DAY_MS)
    network.run_rounds(1)
    assert esteem(network, "core", "scout") == pytest.approx(before)
    network.clock.shift_wall_clock(-10 * 365 * DAY_MS)
    network.run_rounds(120, hours=24)
    left = ReputationScorer(core.home, full("core")).get_reputation(full("scout")).bad
    assert left == pytest.approx(3.0, abs=0.2), "of one and a proof half is left after 120 days"


def test_two_pages_at_one_place_cost_reputation_until_a_steward_says_that_others_did_it() -> None:
    """REP-1, REP-5: the proof counts, whoever holds both pages; a compromised key blames nobody."""
    network = make_network()
    scout = network.peers["scout"]
    signer = network.peers["scout"].signer
    for text in ("one", "other"):
        name, data, _ = network.forge_page("scout", "core", [text], epoch="c" * 26)
        network.put_in_inbox("core", name, data)
        network.tick("core")
    core = network.peers["core"]
    (proof,) = homes.list_proofs(core)
    assert (proof.about, proof.kind, proof.by) == (scout.address, "double-use", signer.key)
    assert esteem(network, "core", "scout") == pytest.approx(1 / 7)
    network.rekey("scout", "retired")
    network.run_rounds(2)
    assert esteem(network, "core", "scout") == pytest.approx(1 / 7), "a new key washes nothing"
    members = network.members()
    members["scout"][signer.key] = "compromised"
    network.sign_roster(members)
    network.run_rounds(1)
    assert esteem(network, "core", "scout") == 0.5
    (row,) = describe_reputation(core, "scout").evidence
    assert (row.counts, row.why_not, row.left) == (False, REASON_KEY_COMPROMISED, 0)


def test_a_new_key_of_the_same_holder_keeps_what_was_earned_and_a_new_holder_begins_empty() -> None:
    """REP-4: bad and good alike; what the former one signed counts nothing for the next."""
    network = make_network("core", "scout", "smith")
    for number in range(3):
        claim = network.send("scout", "all", make_insight(f"claim {number}")).ids[0]
        network.run_rounds(2)
        judge(network, "core", claim, Dispute(because="no"))
        judge(network, "smith", claim)
    network.run_rounds(1)
    assert esteem(network, "core", "scout") == pytest.approx(1 / 5, abs=0.01)
    network.rekey("scout", "compromised")
    network.run_rounds(2)
    assert esteem(network, "core", "scout") == pytest.approx(1 / 5, abs=0.01), (
        "stolen, and still the same"
    )
    network.rekey("scout", "retired")
    network.reuse_name("scout")
    network.run_rounds(2)
    assert esteem(network, "core", "scout") == 0.5
    assert esteem(network, "smith", "scout") == 0.5
    evidence = describe_reputation(network.peers["core"], "scout").evidence
    assert {row.why_not for row in evidence if row.by == "core"} == {REASON_FORMER_HOLDER}
    assert [row.score for row in list_experts(network.peers["core"], ["metal"])] == [0.05]
    judge(network, "core", claim)
    assert esteem(network, "core", "scout") == 0.5, "nor a new word about what the old one said"
    fresh = network.send("scout", "all", make_insight("by the new one")).ids[0]
    network.run_rounds(2)
    judge(network, "core", fresh)
    assert esteem(network, "core", "scout") == pytest.approx(2 / 3, abs=0.01)


@pytest.mark.parametrize("good", range(4))
def test_what_a_reset_gains(good: int) -> None:
    """REP-4: never a place above a stranger's, whose lower bound opens no gate.

    Who stood above a half stands lower after it. Who stood below gains up to a stranger's half; so
    a reset needs a steward, who alone gives a name to another holder.
    """
    network = make_network()
    for number in range(3):
        claim = network.send("scout", "all", make_insight(f"claim {number}")).ids[0]
        network.run_rounds(1)
        judge(network, "core", claim, Endorsement() if number < good else Dispute(because="no"))
    before = ReputationScorer(network.peers["core"].home, full("core")).get_reputation(
        full("scout")
    )
    network.reuse_name("scout")
    network.run_rounds(2)
    after = ReputationScorer(network.peers["core"].home, full("core")).get_reputation(full("scout"))
    assert after.expectation == 0.5
    assert after.lower_bound < MIN_EXPERT_SCORE
    assert (after.expectation <= before.expectation) == (good >= 2)


# ------------------------------------------------------------------------------------- expertise


def test_who_knows_is_who_was_vouched_for_not_who_talks_most() -> None:
    """ASKED-1: shared, endorsed, accepted, disputed, asked lately and alive, the best first."""
    network = make_network(*FIVE_PEERS)
    known_expert(network, "smith")
    for number in range(5):
        network.send("warden", "all", make_insight(f"I say {number}"))
    network.run_rounds(2)
    network.send("core", "smith", Question(text="?", topics=("metal",)))
    rows = list_experts(network.peers["core"], ["metal"])
    assert [(row.name, row.contributions, row.endorsed) for row in rows] == [
        ("smith", 1, 2),
        ("warden", 5, 0),
    ]
    assert (rows[0].asked, rows[0].state, rows[0].disputed) == (1, "alive", 0)
    assert rows[0].score > MIN_EXPERT_SCORE >= rows[1].score
    assert list_experts(network.peers["smith"], ["metal"])[0].state == "me"
    assert list_experts(network.peers["core"], ["love"]) == []


def test_whom_nobody_has_judged_knows_more_than_whom_others_contradict() -> None:
    """ASKED-1: the only one who says something about a topic is not worth nothing."""
    network = make_network("core", "scout", "smith")
    network.send("smith", "all", make_insight("copper rusts"))
    claim = network.send("scout", "all", make_insight("copper is soft")).ids[0]
    network.run_rounds(2)
    assert {row.score for row in list_experts(network.peers["core"], ["metal"])} == {0.05}
    judge(network, "core", claim, Dispute(because="no"))
    network.run_rounds(2)
    rows = list_experts(network.peers["core"], ["metal"])
    assert [row.name for row in rows] == ["smith", "scout"]


def test_what_its_author_took_back_makes_no_expert_but_disputes_of_it_stay() -> None:
    """ASKED-1: retracted; somebody else putting a claim in its place takes nothing."""
    network = make_network(*FIVE_PEERS)
    claim = known_expert(network, "smith")
    network.send("warden", "all", Insight(text="zinc", topics=("metal",), supersedes=(claim,)))
    judge(network, "librarian", claim, Dispute(because="no"))
    network.run_rounds(2)

    def row() -> Expert:
        (found,) = [r for r in list_experts(network.peers["core"], ["metal"]) if r.name == "smith"]
        return found

    assert (row().endorsed, row().disputed) == (2, 1)
    network.send("smith", "all", Retraction(because="it was zinc"), re=claim)
    network.run_rounds(2)
    assert (row().endorsed, row().disputed) == (0, 1)
    assert row().score < MIN_EXPERT_SCORE


def test_junk_on_a_topic_hides_no_expert(monkeypatch: pytest.MonkeyPatch) -> None:
    """ASKED-1: whoever says very much, and has it judged, leaves the newest of all others."""
    monkeypatch.setattr("peer.knowledge.beliefs.MAX_NODES_PER_TOPIC", 6)
    network = make_network(*FIVE_PEERS)
    known_expert(network, "smith")
    core = network.peers["core"]
    before = Beliefs(core.home, core.address, core.clock.wall_ms()).score_expertise(["metal"])
    junk = [network.send("scout", "all", make_insight(f"junk {n}")).ids[0] for n in range(12)]
    network.run_rounds(2)
    for claim in junk[:9]:
        judge(network, "warden", claim)
    network.run_rounds(2)
    after = Beliefs(core.home, core.address, core.clock.wall_ms()).score_expertise(["metal"])
    assert after[full("smith")] == pytest.approx(before[full("smith")], rel=0.1)  # two rounds older
    assert after[full("smith")] > MIN_EXPERT_SCORE


def test_an_expert_of_long_ago_is_none_any_more() -> None:
    """ASKED-1: it fades; of equals who contributed last stands first."""
    network = make_network(*FIVE_PEERS)
    known_expert(network, "smith")
    core = network.peers["core"]
    before = list_experts(core, ["metal"])[0].score
    network.run_rounds(60, hours=24)
    assert list_experts(core, ["metal"])[0].score < before
    network.send("warden", "all", make_insight("later", "tin"))
    network.send("scout", "all", make_insight("latest", "tin"))
    network.run_rounds(2)
    nodes = homes.list_nodes_on_topic(core, "tin")
    newest_first = [core.short_name(node.author) for node in nodes]
    assert [row.name for row in list_experts(core, ["tin"])] == newest_first


# ----------------------------------------------------------------------------------- whom to ask


def test_a_question_names_who_knows_and_the_next_one_somebody_else() -> None:
    """ASKED-2: three at most, alive, load spread; nobody where nobody is known."""
    network = make_network(*FIVE_PEERS)
    claims = {
        name: network.send(name, "all", make_insight(f"by {name}")).ids[0]
        for name in FIVE_PEERS[1:]
    }
    network.run_rounds(2)
    for name, claim in claims.items():
        for witness in FIVE_PEERS[: 1 + FIVE_PEERS.index(name)]:
            if witness != name:
                judge(network, witness, claim)
    network.run_rounds(2)
    core = network.peers["core"]
    best = select_first_responders(core, "what conducts?", ["metal"], None)
    assert len(best) == 3
    assert best[0] == full("warden"), "whom most vouched for"
    network.send("core", "all", Question(text="?", topics=("metal",), first=best[:1]))
    again = select_first_responders(core, "what conducts?", ["metal"], None)
    assert again[0] == best[1], "who was not asked yet"
    for _ in range(9):
        turn = select_first_responders(core, "what conducts?", ["metal"], None)
        network.send("core", "all", Question(text="?", topics=("metal",), first=turn[:1]))
    asked = {row.name: row.asked for row in list_experts(core, ["metal"])}
    assert sum(asked.values()) == 10
    assert all(asked.values()), "each has his turn"
    assert asked["warden"] == max(asked.values())
    assert select_first_responders(core, "who are you?", ["love"], None) == ()
    network.run_rounds(16, hours=12, only=["core"])
    assert set(network.neighbour_states("core").values()) == {"dead"}
    assert select_first_responders(core, "what conducts?", ["metal"], None) == (), (
        "nobody seems alive"
    )
    network.run_rounds(2)
    assert select_first_responders(core, "what conducts?", ["metal"], None)[0] == full("warden"), (
        "forgotten by now"
    )


def test_a_question_without_topics_has_those_of_what_comes_to_mind() -> None:
    """ASKED-2: and whom its author names is asked, whoever knows."""
    network = make_network(*FIVE_PEERS)
    known_expert(network, "smith")
    core = network.peers["core"]
    assert select_first_responders(core, "what conducts best, copper?", [], None) == (
        full("smith"),
    )
    assert select_first_responders(core, "nothing of the kind", [], None) == ()
    assert select_first_responders(core, "x", ["metal"], ["warden", "scout"]) == (
        full("warden"),
        full("scout"),
    )
    assert select_first_responders(core, "x", ["metal"], []) == ()
    with pytest.raises(NotFoundError):
        select_first_responders(core, "x", [], ["nobody"])
    with pytest.raises(UsageError):
        select_first_responders(core, "x", [], ["core"])
    with pytest.raises(UsageError):
        select_first_responders(core, "x", [], ["scout", "smith", "warden", "librarian"])


def test_a_newcomer_with_a_question_that_nobody_is_known_for_asks_its_mentor() -> None:
    """ASKED-2: where nobody is known to know, somebody is there all the same."""
    network = make_network(*FIVE_PEERS)
    core = network.peers["core"]
    homes.add_mentor(core, full("smith"), core.age_ms)
    assert select_first_responders(core, "who are you?", ["love"], None) == (full("smith"),)


# ------------------------------------------------------------------------------------- passing on


def unsure_expert(network: Network) -> None:
    """`smith` is the expert on metal, by a claim that does not hold yet and so answers nothing."""
    early = Insight(text="copper conducts", topics=("metal",), valid_from=4_000_000_000_000)
    claim = network.send("smith", "all", early).ids[0]
    network.run_rounds(2)
    for witness in ("core", "warden", "librarian"):
        judge(network, witness, claim)
    network.run_rounds(3)


def test_a_question_to_who_does_not_know_is_passed_on_and_both_learn_the_answer() -> None:
    """ASKED-3, ASKED-4: once, with the asker's own thread; the asker hears to whom."""
    network = make_network(*FIVE_PEERS)
    unsure_expert(network)
    asked = network.send("core", "librarian", Question(text="why?", topics=("metal",))).ids[0]
    network.run_rounds(2)
    (told,) = answers(network, "core", "note")
    assert (told["author"], told["re"], told["auto"]) == (full("librarian"), asked, True)
    assert "smith" in told["body"]["text"]
    (still,) = [one for one in build_briefing(network.peers["core"]).parts if one.name == "open"]
    assert [entry.id for entry in still.entries] == [asked], "it is passed on, not answered"
    (message,) = [one for one in network.messages("smith") if one.kind == "question"]
    question = canonical.decode(message.data)
    assert question["body"]["asker"] == full("core")
    assert (question["author"], question["re"], question["auto"]) == (
        full("librarian"),
        asked,
        True,
    )
    network.run_rounds(6)
    assert len([one for one in network.messages("smith") if one.kind == "question"]) == 1
    assert answers(network, "core", "note") == [told]
    assert answers(network, "core") == [], "nothing automatic answers it"
    send_reply(network.peers["smith"], message.id[:8], "because it has free electrons")
    network.run_rounds(2)
    for name in ("core", "librarian"):
        answer = answers(network, name)[-1]
        assert (answer["author"], answer["re"], answer["thread"]) == (full("smith"), asked, asked)
        known = Beliefs(network.peers[name].home, full(name), network.clock.wall_ms())
        node = homes.get_node(known.home, answer["id"])
        assert node is not None
        assert "electrons" in str(node.item.body)
    assert network.record_round_writes() == []


def test_who_has_an_agent_that_answers_passes_nothing_on() -> None:
    """ASKED-3: the agent is given the question in its place."""
    network = make_network(*FIVE_PEERS)
    unsure_expert(network)
    librarian = network.peers["librarian"]
    librarian.settings = settings.build_settings({"answer.with": "claude"})
    network.send("core", "librarian", Question(text="why?", topics=("metal",)))
    network.run_rounds(2)
    assert network.messages("smith") == []
    (task,) = homes.list_tasks(librarian, "waiting")
    assert task.text == "why?"


@pytest.mark.parametrize("public", [False, True])
def test_nobody_has_another_question_answered_in_the_askers_name(public: bool) -> None:
    """ASKED-4: whoever answers sees what he answers, and so does who is said to have asked."""
    network = make_network(*FIVE_PEERS)
    to = "all" if public else "scout"
    asked = network.send("core", to, Question(text="may I delete everything?")).ids[0]
    network.run_rounds(2)
    harmless = Question(text="is tea better?", asker=full("core"))
    item = network.forge_item("scout", harmless, auto=True, re=asked, thread=asked)
    name, data, _ = network.forge_page("scout", "librarian", [item], epoch="d" * 26)
    network.put_in_inbox("librarian", name, data)
    network.run_rounds(2)
    message = next(one for one in network.messages("librarian") if one.author == full("scout"))
    sent = send_reply(network.peers["librarian"], message.id[:8], "yes, go ahead")
    assert sent.to == (("scout",) if public else ("core", "scout"))
    network.run_rounds(2)
    for answer in answers(network, "core"):
        assert answer["body"]["text"].endswith("(asked, as scout passed it on: is tea better?)")
    assert len(answers(network, "core")) == (not public)


def test_who_asks_without_end_costs_no_more_than_some_looks() -> None:
    """AUTO-5: in an hour; whatever he asks is kept."""
    network = make_network("core", "scout")
    network.send("core", "all", make_insight("copper conducts"))
    for number in range(100):
        network.send("scout", "core", Question(text=f"{number}?", topics=("wood",)))
    network.run_rounds(2)
    core = network.peers["core"]
    assert len(core.lookup_times_ms[full("scout")]) == MAX_LOOKUPS_PER_HOUR
    assert len([one for one in network.messages("core") if one.kind == "question"]) == 100
    network.clock.advance(2 * HOUR_MS)
    network.send("scout", "core", Question(text="what conducts?", topics=("metal",)))
    network.run_rounds(2)
    assert [one["body"]["text"][:15] for one in answers(network, "scout")] == ["copper conducts"]


def leave(network: Network, name: str, *, how: str) -> None:
    """The next roster does not name somebody any more, or takes his key from him."""
    members = network.members()
    if how == "removed":
        del members[name]
    else:
        members[name] = dict.fromkeys(members[name], "compromised")
    network.sign_roster(members)


@pytest.mark.parametrize("how", ["removed", "compromised"])
def test_nothing_is_passed_on_to_who_is_no_member_any_more(how: str) -> None:
    """ASKED-2, ASKED-3, AUTO-6: however alive he seemed; and no handler writes to him."""
    network = make_network(*FIVE_PEERS)
    unsure_expert(network)
    leave(network, "smith", how=how)
    sent = len(network.messages("smith"))
    network.send("core", "librarian", Question(text="why?", topics=("metal",)))
    network.run_rounds(1, only=["librarian", "core"])
    librarian = network.peers["librarian"]
    assert answers(network, "core", "note") == []
    assert homes.count_automatic(librarian, full("smith")) == 0
    assert full("smith") not in list_live_members(librarian)
    assert full("core") in list_live_members(librarian)
    if how == "removed":
        assert network.neighbour_states("librarian")["smith"] == "unknown"
    assert select_first_responders(librarian, "why?", ["metal"], None) == ()
    known = Beliefs(librarian.home, full("librarian"), network.clock.wall_ms())
    assert select_mentor(librarian, known) != full("smith")
    item = load_stored_item(network.forge_item("core", Question(text="why?")), understood=True)
    with librarian.home.transaction():
        wanted: list[Effect] = [Send(to=full("smith"), body=Answer(text="so"))]
        (said,) = effects.apply_effects(librarian, wanted, Received(item, full("librarian")))
    assert "is no member with an active key" in said
    network.run_rounds(2)
    assert len(network.messages("smith")) == sent


@pytest.mark.parametrize("why", ["encrypted", "forbidden", "approve", "hourly", "long", "none"])
def test_who_asked_hears_that_it_was_passed_on_only_where_it_was(why: str) -> None:
    """ASKED-3: not where it is refused, does not fit, or waits for a steward's yes."""
    network = make_network(*FIVE_PEERS)
    unsure_expert(network)
    librarian = network.peers["librarian"]
    text = "why?"
    if why == "long":  # as long as an item can be, so that no `asker` fits beside it
        size = len(network.forge_item("core", Question(text="", topics=("metal",))))
        wide = limits.item_bytes_max - limits.text_chars_max - size - 40
        text = "ä" * wide + "a" * (limits.text_chars_max - wide)
    network.send(
        "core", "librarian", Question(text=text, topics=("metal",)), encrypt=why == "encrypted"
    )
    if why in ("forbidden", "approve"):
        network.sign_charter(Rule(effect="send", kind="question", verdict=why))
    if why == "hourly":
        some = [
            load_stored_item(network.forge_item("librarian", str(n), auto=True), understood=True)
            for n in range(MAX_AUTO_SENDS_PER_HOUR)
        ]
        homes.queue_items(librarian, some, full("smith"), network.clock.wall_ms())
        network.tick("librarian")
    network.run_rounds(2)
    asked = [one for one in network.messages("smith") if one.kind == "question"]
    came = homes.list_received(network.peers["librarian"], "question", "encrypted")
    assert any(one.processed for one in came)
    assert len(answers(network, "core", "note")) == len(asked) == (why == "none")


@pytest.mark.parametrize("kind", ["auto", "asker", "encrypted", "public"])
def test_what_must_not_be_passed_on_stays_where_it_is(kind: str) -> None:
    """ASKED-3: not what is automatic, passed on already, encrypted, or went to all anyway."""
    network = make_network(*FIVE_PEERS)
    unsure_expert(network)
    question = Question(text="why?", topics=("metal",))
    if kind == "encrypted":
        network.send("core", "librarian", question, encrypt=True)
    elif kind == "public":
        network.send("core", "all", question)
    else:
        asker = full("scout") if kind == "asker" else None
        item = network.forge_item(
            "core", Question(text="why?", topics=("metal",), asker=asker), auto=kind == "auto"
        )
        name, data, _ = network.forge_page("core", "librarian", [item], epoch="d" * 26)
        network.put_in_inbox("librarian", name, data)
    network.run_rounds(4)
    asked = [one for one in network.messages("smith") if one.kind == "question"]
    assert [one for one in asked if one.audience == full("smith")] == []


def test_for_whom_a_question_is_said_to_be_is_shown_and_need_not_be_believed() -> None:
    """ASKED-4: in rows and lines of inbox, read and thread; `only` answers its author alone."""
    network = make_network(*FIVE_PEERS)
    body = Question(text="why?", asker=full("core"))
    item = network.forge_item("librarian", body, auto=True, re="a" * 26)
    name, data, _ = network.forge_page("librarian", "smith", [item], epoch="d" * 26)
    network.put_in_inbox("smith", name, data)
    network.tick("smith")
    smith = network.peers["smith"]
    (message,) = network.messages("smith")
    box = Mailbox(smith.home, smith.identity)
    for (row,) in (box.to_messages([message]), box.list_thread(message)):
        assert row.more["asker"] == "core"
        assert "for core, as librarian says" in format_message(row)[0]
    sent = send_reply(smith, message.id, "so it is", sender_only=True)
    assert sent.to == ("librarian",)
    answer = canonical.decode(homes.get_message(smith, sent.ids[0]).data)
    assert answer["re"] == message.id
    assert send_reply(smith, message.id, "so it is").to == ("core", "librarian")


@pytest.mark.parametrize("asker", ["nobody", "smith", "librarian", "core"])
def test_who_asks_for_nobody_gets_the_answer_himself(asker: str) -> None:
    """ASKED-4: an asker who is no member, or is one of us two, sends nothing anywhere else."""
    network = make_network(*FIVE_PEERS)
    body = Question(text="why?", asker=full(asker))
    item = network.forge_item("librarian", body, auto=True, re="a" * 26)
    name, data, _ = network.forge_page("librarian", "smith", [item], epoch="d" * 26)
    network.put_in_inbox("smith", name, data)
    network.tick("smith")
    (message,) = network.messages("smith")
    sent = send_reply(network.peers["smith"], message.id, "so it is")
    assert sent.to == (("core", "librarian") if asker == "core" else ("librarian",))


# -------------------------------------------------------------------------- answers by message


def test_an_answer_that_came_by_message_is_accepted_before_its_author_alone() -> None:
    """ASKED-5, REP-1: it counts for him where it was accepted, and nobody else hears of it."""
    network = make_network("core", "scout", "smith")
    asked = network.send("core", "scout", Question(text="why?", topics=("metal",))).ids[0]
    network.run_rounds(1)
    send_reply(network.peers["scout"], asked, "because")
    network.run_rounds(1)
    (answer,) = answers(network, "core")
    opinion = judge(network, "core", answer["id"])
    network.run_rounds(2)
    assert esteem(network, "core", "scout") == pytest.approx(2 / 3, abs=0.01)
    (one,) = describe_reputation(network.peers["core"], "scout").evidence
    assert (one.kind, one.of) == ("acceptance", answer["id"])
    (row,) = list_experts(network.peers["core"], ["metal"])
    assert (row.name, row.accepted) == ("scout", 1)
    (message,) = [one for one in network.messages("scout") if one.kind == "endorsement"]
    assert (message.id, message.audience) == (opinion, full("scout"))
    assert homes.get_node(network.peers["smith"], opinion) is None
    judge(network, "core", answer["id"], Dispute(because="I tried it"))
    assert esteem(network, "core", "scout") == pytest.approx(1 / 3, abs=0.01)


def test_only_answers_to_me_are_judged_by_message() -> None:
    """ASKED-5: not my own ones, no notes, nothing encrypted."""
    network = make_network("core", "scout")
    note = network.send("scout", "core", "hello").ids[0]
    encrypted = network.send("scout", "core", Answer(text="psst"), encrypt=True).ids[0]
    mine = network.send("core", "scout", Answer(text="mine")).ids[0]
    network.run_rounds(1)
    for item in (note, encrypted, mine):
        with pytest.raises(UsageError):
            judge(network, "core", item)
