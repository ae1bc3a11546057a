"""Tests for mentoring: automatic requests, the onboarding digest, refusal and expiry."""

from __future__ import annotations

from dataclasses import replace
from functools import lru_cache
from typing import Any

import pytest

from peer.core.caller import UNREGISTERED, Caller
from peer.core.config.settings import MentorSettings
from peer.core.local_peer import LocalPeer
from peer.governance.authorization import get_authorization
from peer.health import liveness
from peer.knowledge.mentoring.relations import decline_mentoring, end_mentoring, request_mentor
from peer.knowledge.mentoring.status import MAX_DIGEST_CHARS, MAX_DIGEST_LINES, get_mentoring_status
from peer.simulation.drive import Killed
from peer.storage import state_keys
from peer.tick import routing
from peer.views.briefing import build_briefing
from soma_protocol.effect import Publish, Send
from soma_protocol.errors import NotFoundError, UsageError
from soma_protocol.governance.documents import Rule
from soma_protocol.messages import Dispute, Endorsement, Insight, Mentoring, Note
from tests.support import homes
from tests.support.faulty_share import Fault
from tests.support.network import CLUSTER, DAY_MS, Network, make_insight, make_trusting_network

ESTABLISHED_PEERS = ("core", "librarian", "scout")


def get_status(peer: LocalPeer) -> dict[str, Any]:
    """Return the output of `peer knowledge mentor --json`."""
    return get_mentoring_status(peer).to_json()


def to_address(name: str) -> str:
    return f"{name}@{CLUSTER}"


@lru_cache
def _build_template() -> Network:
    network = make_trusting_network(*ESTABLISHED_PEERS)
    insights = [
        network.send("librarian", "all", make_insight("copper conducts")).ids[0],
        network.send("librarian", "all", make_insight("tin melts", "tin")).ids[0],
        network.send("scout", "all", make_insight("salt dissolves", "salt")).ids[0],
    ]
    network.run_rounds(2)
    for insight in insights[:2]:
        network.send("core", "all", Endorsement(), re=insight)
        network.send("scout", "all", Endorsement(), re=insight)
    network.run_rounds(12)
    return network


def make_established_network(**settings: Any) -> Network:
    """Return three long-running peers, of which librarian has the most expertise, then scout."""
    network = _build_template().copy()
    for name, value in settings.items():
        peer = network.peers[name]
        peer.settings = replace(peer.settings, mentor=value)
    return network


def admit_newcomer(network: Network, name: str = "late") -> None:
    """Add and admit a new peer."""
    members = network.members()
    members[name] = {network.add_peer(name).signer.key: "active"}
    network.roles[name] = ("squad/team",)
    network.sign_roster(members)


def get_relations(network: Network, name: str) -> dict[str, tuple[str, str]]:
    """Return a peer's mentoring relations as (role, state) by short name."""
    peer = network.peers[name]
    return {
        relation.peer.partition("@")[0]: (relation.role, relation.state)
        for relation in homes.list_mentorships(peer, peer.age_ms)
    }


def list_sent_steps(network: Network, name: str) -> list[tuple[str, str, bool]]:
    """Return (recipient, step, auto) for each mentoring message that a peer wrote, in order."""
    return [
        (message.audience.partition("@")[0], message.body["step"], bool(message.auto))
        for message in homes.list_written(network.peers[name], "mentoring")
    ]


@pytest.mark.integration
def test_newcomer_asks_best_expert_for_mentoring_and_receives_digest() -> None:
    """MENTOR-1, MENTOR-2, MENTOR-4."""
    network = make_established_network()
    admit_newcomer(network)
    network.tick("late")
    assert get_relations(network, "late") == {"librarian": ("mentor", "asked")}
    network.run_rounds(2)
    assert get_relations(network, "late") == {"librarian": ("mentor", "active")}
    assert get_relations(network, "librarian") == {"late": ("mentee", "active")}
    assert list_sent_steps(network, "late") == [("librarian", "ask", True)]
    assert list_sent_steps(network, "librarian") == [("late", "offer", True)]
    status = get_status(network.peers["late"])
    digest = status["digest"]
    assert status["mentor"]["name"] == digest["from"] == "librarian"
    for phrase in ("copper conducts (librarian, certainty", "salt dissolves (scout", "- metal: "):
        assert phrase in digest["text"]
    assert {
        node.kind for node in homes.get_nodes(network.peers["late"], digest["insights"]).values()
    } == {"insight"}
    assert len(digest["insights"]) == 3
    assert set(digest["topics"]) == {"metal", "tin", "salt"}
    late = network.peers["late"]
    rows = {
        row["name"]: row["mentoring"]
        for row in liveness.build_liveness_table(late, get_authorization(late))
    }
    assert rows == {"core": None, "librarian": "mentor", "scout": None}
    assert network.messages("late") == network.messages("librarian") == [], (
        "mentoring messages bypass the inbox"
    )
    assert homes.count_unread(late) == 0
    network.run_rounds(8)
    assert network.record_round_writes() == []
    assert list_sent_steps(network, "late") == [("librarian", "ask", True)]


@pytest.mark.integration
def test_peers_that_start_together_do_not_request_mentors() -> None:
    """MENTOR-1."""
    network = make_established_network()
    assert [get_relations(network, name) for name in ESTABLISHED_PEERS] == [{}, {}, {}]


@pytest.mark.integration
def test_onboarding_digest_starts_with_newcomers_own_topics() -> None:
    """MENTOR-1, MENTOR-4."""
    network = make_established_network(librarian=MentorSettings(mentees_max=0))
    admit_newcomer(network)
    network.peers["late"].settings = replace(
        network.peers["late"].settings, mentor=MentorSettings(wanted="no")
    )
    network.tick("late")
    network.send("late", "all", make_insight("salt is white", "salt"))
    assert request_mentor(network.peers["late"], None).to == ("librarian",), (
        "the most endorsed peer is chosen"
    )
    network.run_rounds(2)
    assert get_relations(network, "late") == {"librarian": ("mentor", "declined")}
    assert request_mentor(network.peers["late"], "scout").to == ("scout",)
    network.run_rounds(2)
    digest = get_status(network.peers["late"])["digest"]
    assert digest["text"].startswith("salt:\n- salt dissolves")
    assert "salt is white" not in digest["text"], "the digest omits the mentee's own insights"


@pytest.mark.integration
def test_newcomer_asks_next_candidate_when_mentor_has_no_capacity() -> None:
    """Each candidate is asked once, and peers without insights are not asked.

    See MENTOR-1, MENTOR-4.
    """
    no_capacity = MentorSettings(mentees_max=0)
    network = make_established_network(librarian=no_capacity, scout=no_capacity)
    admit_newcomer(network)
    network.run_rounds(10)
    assert list_sent_steps(network, "late") == [("librarian", "ask", True), ("scout", "ask", True)]
    assert get_relations(network, "late") == {
        "librarian": ("mentor", "declined"),
        "scout": ("mentor", "declined"),
    }
    assert list_sent_steps(network, "librarian") == [("late", "decline", True)]
    assert network.record_round_writes() == []


@pytest.mark.integration
def test_mentor_accepts_three_mentees_and_fourth_gets_another_mentor() -> None:
    """MENTOR-4."""
    network = make_established_network()
    for number in range(4):
        admit_newcomer(network, f"late-{number}")
    network.run_rounds(4)
    mentors = [get_status(network.peers[f"late-{index}"])["mentor"]["name"] for index in range(4)]
    assert mentors == ["librarian", "librarian", "librarian", "scout"]
    assert get_status(network.peers["librarian"])["free_slots"] == 0
    assert list_sent_steps(network, "late-3") == [
        ("librarian", "ask", True),
        ("scout", "ask", True),
    ]


@pytest.mark.integration
def test_unanswered_mentoring_request_times_out_and_next_candidate_is_asked() -> None:
    """The timeout is two days. A late offer is ignored once there is another mentor.

    See MENTOR-6.
    """
    network = make_established_network()
    admit_newcomer(network)
    network.tick("late")
    running_peers = ("core", "late", "scout")
    network.run_rounds(7, only=running_peers)
    assert get_relations(network, "late") == {"librarian": ("mentor", "asked")}
    network.run_rounds(3, only=running_peers)
    assert get_relations(network, "late") == {
        "librarian": ("mentor", "silent"),
        "scout": ("mentor", "active"),
    }
    network.run_rounds(3)
    assert get_relations(network, "librarian") == {"late": ("mentee", "active")}, (
        "librarian answers late"
    )
    assert get_relations(network, "late")["librarian"] == ("mentor", "silent")
    assert get_status(network.peers["late"])["mentor"]["name"] == "scout"
    network.run_rounds(31, hours=24)
    assert get_relations(network, "librarian") == {"late": ("mentee", "ended")}, (
        "the mentee slot is released"
    )
    assert get_relations(network, "late")["scout"] == ("mentor", "ended")
    assert network.record_round_writes() == []


@pytest.mark.integration
@pytest.mark.parametrize(
    "condition", ["old", "no", "mailbox", "forbidden", "approve", "unwanted", "repaired"]
)
def test_no_automatic_mentor_request_if_peer_is_old_opted_out_or_not_allowed(
    condition: str,
) -> None:
    """MENTOR-1."""
    network = make_established_network()
    if condition in ("forbidden", "approve"):
        network.sign_charter(Rule(effect="send", kind="mentoring", verdict=condition))
        network.run_rounds(1)
    admit_newcomer(network)
    late = network.peers["late"]
    if condition == "mailbox":
        network.mailboxes.add("late")
        network.sign_roster(network.members())
    if condition == "no":
        late.settings = replace(late.settings, mentor=MentorSettings(wanted="no"))
    if condition == "repaired":
        network.repair("late")
        late = network.restart("late")
    if condition == "unwanted":
        decline_mentoring(late, None)
    if condition == "old":
        homes.set_value(late, state_keys.AGE_MS, 7 * DAY_MS)
    network.run_rounds(8)
    assert list_sent_steps(network, "late") == []
    if condition in ("no", "old", "unwanted", "repaired"):
        assert request_mentor(late, None).to == ("librarian",), (
            "a manual request is always possible"
        )
        network.run_rounds(2)
        assert get_relations(network, "late")["librarian"] == ("mentor", "active")


@pytest.mark.integration
def test_either_side_can_refuse_mentoring_with_a_specific_peer() -> None:
    """MENTOR-7."""
    network = make_established_network()
    assert decline_mentoring(network.peers["librarian"], "scout") is None, (
        "there is no open relation to notify"
    )
    assert request_mentor(network.peers["scout"], "librarian").to == ("librarian",)
    network.run_rounds(2)
    assert get_relations(network, "scout") == {"librarian": ("mentor", "declined")}
    admit_newcomer(network)
    network.tick("late")
    assert decline_mentoring(network.peers["late"], "librarian") is not None
    network.run_rounds(3)
    assert get_relations(network, "late")["librarian"] == ("mentor", "refused")
    assert get_relations(network, "late")["scout"] == ("mentor", "active"), (
        "the next candidate is asked"
    )
    assert get_relations(network, "librarian")["late"] == ("mentee", "ended")
    sent = decline_mentoring(network.peers["late"], None)
    assert sent is not None
    assert sent.to == ("scout",)
    network.run_rounds(8)
    assert get_relations(network, "scout")["late"] == ("mentee", "ended")
    assert get_status(network.peers["late"])["wanted"] is False
    assert get_status(network.peers["late"])["mentor"] is None
    with pytest.raises(NotFoundError):
        decline_mentoring(network.peers["late"], "nobody")


@pytest.mark.integration
def test_either_side_can_end_mentoring_and_no_new_mentor_is_requested() -> None:
    """MENTOR-6."""
    for initiator in ("late", "librarian"):
        network = make_established_network()
        admit_newcomer(network)
        network.run_rounds(3)
        end_mentoring(network.peers[initiator], "librarian" if initiator == "late" else "late")
        network.run_rounds(2)
        assert get_relations(network, "late") == {"librarian": ("mentor", "ended")}
        assert get_relations(network, "librarian") == {"late": ("mentee", "ended")}
        network.run_rounds(4)
        assert list_sent_steps(network, "late")[1:] == (
            [("librarian", "end", False)] * (initiator == "late")
        )
        with pytest.raises(NotFoundError):
            end_mentoring(network.peers["late"], "librarian")


@pytest.mark.integration
def test_mentor_request_fails_if_peer_has_a_mentor_or_candidate_is_a_steward_or_unknown() -> None:
    """MENTOR-5."""
    network = make_established_network()
    network.add_mailboxes("kay-mail")
    admit_newcomer(network)
    network.run_rounds(3)
    late = network.peers["late"]
    with pytest.raises(UsageError, match="mentor end librarian"):
        request_mentor(late, "scout")
    end_mentoring(late, "librarian")
    with pytest.raises(UsageError, match=r"kay-mail.*steward"):
        request_mentor(late, "kay-mail")
    with pytest.raises(NotFoundError):
        request_mentor(late, "nobody")
    request_mentor(late, "scout")
    with pytest.raises(UsageError, match="mentor end scout"):
        request_mentor(late, None)
    assert list_sent_steps(network, "late")[-1] == ("scout", "ask", False)


# Hostile peers


def inject_step(
    network: Network, author: str, to: str, body: Mentoring, number: int = 1, **head: Any
) -> None:
    """Put a forged mentoring message into a peer's inbox."""
    item = network.forge_item(author, body, **{"auto": True, **head})
    epoch = "abcdefghijklmnopqrstuvwxyz"[number] * 26
    name, data, _ = network.forge_page(author, to, [item], epoch=epoch)
    network.put_in_inbox(to, name, data)


def test_unsolicited_mentoring_offer_or_termination_is_ignored() -> None:
    """MENTOR-5."""
    network = make_established_network()
    for number, step in enumerate(("offer", "decline", "end", "dance"), 1):
        inject_step(network, "scout", "core", Mentoring(step=step, text="believe me"), number)
    network.run_rounds(2)
    assert get_relations(network, "core") == {}
    assert list_sent_steps(network, "core") == []
    assert get_status(network.peers["core"])["digest"] is None


def test_oversized_onboarding_digest_is_truncated_for_display() -> None:
    """MENTOR-4."""
    for text in ("\n" * 30_000, "long " * 10_000):
        network = make_established_network()
        request_mentor(network.peers["core"], "scout")
        inject_step(network, "scout", "core", Mentoring(step="offer", text=text), 1)
        network.tick("core")
        digest = get_status(network.peers["core"])["digest"]
        assert digest["truncated"]
        assert len(digest["text"]) <= MAX_DIGEST_CHARS
        assert digest["text"].count("\n") < MAX_DIGEST_LINES


def test_repeated_automatic_mentoring_requests_get_one_offer_per_day() -> None:
    """MENTOR-3, MENTOR-2."""
    network = make_established_network()
    for number in range(1, 9):
        inject_step(network, "core", "librarian", Mentoring(step="ask"), number)
    network.run_rounds(1)
    assert list_sent_steps(network, "librarian") == [("core", "offer", True)]
    network.run_rounds(4)
    for number in range(9, 12):
        inject_step(network, "core", "librarian", Mentoring(step="ask"), number)
    network.run_rounds(1)
    assert list_sent_steps(network, "librarian") == [("core", "offer", True)] * 2, (
        "the offer is repeated in case the mentee lost its home"
    )
    assert get_status(network.peers["librarian"])["free_slots"] == 2


def test_two_peers_that_ask_each_other_do_not_become_mutual_mentors() -> None:
    """MENTOR-5."""
    network = make_established_network()
    request_mentor(network.peers["librarian"], "scout")
    request_mentor(network.peers["scout"], "librarian")
    network.run_rounds(3)
    assert get_relations(network, "librarian") == {"scout": ("mentor", "asked")}
    assert get_relations(network, "scout") == {"librarian": ("mentor", "asked")}


@pytest.mark.parametrize("step", ["offer", "decline", "end"])
def test_handler_may_reply_automatically_only_to_mentoring_requests(step: str) -> None:
    """The only allowed replies are an offer or a refusal to the requester (MENTOR-2, AUTO-2)."""

    def chatty(received: routing.Received, view: routing.HandlerView) -> list[Any]:
        author = received.item.head.author
        return [
            Send(to=author, body=Mentoring(step="ask")),
            Send(to=author, body=Note(text="hi")),
            Send(to=to_address("core"), body=Mentoring(step="offer")),
            Publish(body=Mentoring(step="offer")),
            *([Send(to=author, body=Mentoring(step="offer"))] if step != "ask" else []),
        ]

    network = make_established_network()
    network.peers["librarian"].handlers = {**routing.HANDLERS, "mentoring": chatty}
    inject_step(network, "scout", "librarian", Mentoring(step=step))
    network.run_rounds(2)
    assert not any(item.auto for item in homes.list_written(network.peers["librarian"]))
    inject_step(network, "scout", "librarian", Mentoring(step="ask"), 2)
    network.run_rounds(2)
    assert list_sent_steps(network, "librarian") == [("scout", "offer", True)]


def test_mentoring_request_is_ignored_if_broadcast_or_sent_to_a_steward() -> None:
    """MENTOR-2."""
    network = make_established_network()
    network.send("core", "all", Mentoring(step="ask"))
    network.add_mailboxes("kay-mail")
    network.run_rounds(1)
    inject_step(network, "core", "kay-mail", Mentoring(step="ask"))
    network.run_rounds(3)
    assert [list_sent_steps(network, name) for name in ("librarian", "kay-mail")] == [[], []]


def test_mentor_with_only_private_insights_does_not_share_them() -> None:
    """MENTOR-4."""
    network = make_trusting_network("core", "scout")
    network.send("core", "scout", make_insight("the key is under the mat", "keys"))
    network.run_rounds(1)
    request_mentor(network.peers["core"], "scout")
    network.run_rounds(2)
    digest = get_status(network.peers["core"])["digest"]
    assert (digest["insights"], "under the mat" in digest["text"]) == ([], False)


def make_newcomer_with_plain_insights() -> Network:
    """Return a network in which late has a mentor, although no insight has a topic."""
    network = make_trusting_network("core", "scout")
    network.send("core", "all", Insight(text="valves rust"))
    network.send("core", "all", Insight(text="pumps leak", repository="example.org/pumps"))
    network.run_rounds(12)
    admit_newcomer(network)
    network.run_rounds(3)
    return network


def list_starter_quotes(peer: LocalPeer) -> list[str]:
    """Return the quotations in the starter digest of an agent's briefing."""
    peer.caller = Caller(UNREGISTERED, directory="/")
    sections = build_briefing(peer).sections
    entries = [entry for part in sections if part.name == "starter" for entry in part.entries]
    return [entry.quote for entry in entries if entry.quote]


@pytest.mark.integration
def test_newcomer_gets_mentor_without_topics_and_its_agents_get_the_digest() -> None:
    """MENTOR-1, MENTOR-8."""
    network = make_newcomer_with_plain_insights()
    late = network.peers["late"]
    assert get_relations(network, "late") == {"core": ("mentor", "active")}
    assert list_starter_quotes(late) == ["valves rust"]
    network.run_rounds(16, hours=12)
    assert list_starter_quotes(late) == []


@pytest.mark.integration
def test_starter_digest_omits_an_insight_that_the_newcomer_does_not_trust() -> None:
    """MENTOR-8."""
    network = make_newcomer_with_plain_insights()
    late = network.peers["late"]
    for insight in get_status(late)["digest"]["insights"]:
        network.send("late", "all", Dispute(reason="false"), re=insight)
    assert list_starter_quotes(late) == []


# Crash recovery


def _run_to_completion(network: Network) -> tuple[Any, ...]:
    network.run_rounds(3)
    assert network.run_until_idle()
    return (
        get_relations(network, "late"),
        get_relations(network, "librarian"),
        list_sent_steps(network, "late"),
        list_sent_steps(network, "librarian"),
    )


@pytest.mark.slow
@pytest.mark.parametrize("victim", ["late", "librarian"])
def test_crash_at_any_folder_call_does_not_duplicate_mentoring_messages(victim: str) -> None:
    """MENTOR-1, MENTOR-2."""
    base = make_established_network()
    admit_newcomer(base)
    if victim == "librarian":
        base.tick("late")
    played = base.copy()
    with played.inject_faults(victim) as share:
        played.tick_on_current_share(victim)
    calls = len(share.calls)
    clean = _run_to_completion(played)
    seen = set[bytes]()
    assert clean[2:] == ([("librarian", "ask", True)], [("late", "offer", True)])
    for crash_point in range(1, calls + 1):
        for kind in ("kill_before", "kill_after"):
            network = base.copy()
            try:
                network.tick(victim, Fault(name=kind, at=crash_point))
            except Killed:
                network.restart(victim)
            assert not network.record_state_if_new(seen) or _run_to_completion(network) == clean, (
                f"{kind} {crash_point}"
            )


@pytest.mark.slow
@pytest.mark.parametrize("victim", ["late", "librarian"])
def test_crash_at_any_database_commit_does_not_duplicate_mentoring_messages(victim: str) -> None:
    """MENTOR-1, MENTOR-2."""
    base = make_established_network()
    admit_newcomer(base)
    if victim == "librarian":
        base.tick("late")

    def play(die_at: int) -> tuple[Network, int]:
        network = base.copy(homes.CrashingDatabase)
        database = homes.schedule_crash(network.peers[victim], die_at)
        try:
            network.tick_on_current_share(victim)
        except Killed:
            database.crash_at = 0
            network.restart(victim)
        return network, database.steps

    played, steps_taken = play(0)
    clean = _run_to_completion(played)
    seen = set[bytes]()
    for crash_point in range(1, steps_taken + 1):
        network = play(crash_point)[0]
        assert not network.record_state_if_new(seen) or _run_to_completion(network) == clean, (
            f"step {crash_point}"
        )
