"""Votes of five peers over a share: proposals, ballots, certificates, vetoes, and who cheats."""

from __future__ import annotations

from dataclasses import replace

import pytest

from peer.mail.erase import erase_item
from peer.tick import routing
from peer.voting import proposals
from peer.voting.electorate import get_votable_keys
from soma_protocol import DAY_MS, canonical, voting
from soma_protocol.effect import Effect, Publish
from soma_protocol.errors import HumanNeededError, NotFoundError, SomaError, UsageError
from soma_protocol.governance import verify
from soma_protocol.governance.documents import Decision, Member, MemberKey, Roster
from soma_protocol.messages import Body, Certificate, Proposal, Question, load_stored_item
from soma_protocol.signing import Signer
from soma_protocol.voting import prove_double_vote
from soma_registry import layout
from tests.support import homes
from tests.support.network import CLUSTER, FIVE_PEERS, Killed, Network
from tests.support.strategies import sample_cases
from tests.support.votes import (
    KEY,
    allow_voting,
    cast_votes,
    count_certificates,
    forge_vote,
    get_agreed_by_peer,
    get_proposal_row,
    get_proposal_states,
    get_slot,
    make_voting_network,
    propose_value,
    veto_proposal,
)

FOUR = FIVE_PEERS[:4]


def everywhere(network: Network, **values: str) -> None:
    assert get_agreed_by_peer(network) == dict.fromkeys(network.peers, values)


def test_two_thirds_agree_and_all_learn_it() -> None:
    """VOTE-9, VOTE-10: four of five decide, and one certificate tells everybody."""
    network = make_voting_network()
    slow = propose_value(network, "core", "slow")
    network.run_rounds()
    cast_votes(network, FIVE_PEERS[:3], slow)
    network.run_rounds(2)
    everywhere(network)
    assert get_proposal_states(network, "warden") == {"slow": "open"}
    found = get_proposal_row(network, "warden", slow)
    assert (found["yes"], found["no"], found["void"]) == (sorted(FIVE_PEERS[:3]), [], [])
    assert (found["missing"], found["needed"]) == (sorted(FIVE_PEERS[3:]), 4)
    cast_votes(network, ["warden"], slow)
    network.run_rounds(2)
    everywhere(network, pace="slow")
    assert get_proposal_states(network, "smith") == {"slow": "agreed"}
    assert count_certificates(network) == 1
    assert network.run_until_idle()


def test_the_next_version_takes_the_place_of_the_one_before() -> None:
    """VOTE-11: a newer version holds; the proposals before it are outdated."""
    network = make_voting_network()
    slow = propose_value(network, "core", "slow")
    other = propose_value(network, "scout", "idle")
    network.run_rounds()
    cast_votes(network, FOUR, slow)
    network.run_rounds(2)
    assert get_proposal_states(network, "core") == {"slow": "agreed", "idle": "outdated"}
    with pytest.raises(SomaError, match="outdated"):
        cast_votes(network, ["warden"], other)
    fast = propose_value(network, "scout", "fast")
    network.run_rounds()
    assert get_proposal_row(network, "core", fast)["version"] == 2
    cast_votes(network, FIVE_PEERS[1:], fast)
    network.run_rounds(2)
    everywhere(network, pace="fast")
    assert get_proposal_states(network, "core") == {
        "slow": "outdated",
        "idle": "outdated",
        "fast": "agreed",
    }


def test_noes_count_against_and_the_same_vote_again_is_harmless() -> None:
    """VOTE-12: a ballot stands; what differs is refused by our own program, exit 1."""
    network = make_voting_network()
    slow = propose_value(network, "core", "slow")
    fast = propose_value(network, "scout", "fast")
    network.run_rounds()
    (first,) = cast_votes(network, ["core"], slow)
    assert cast_votes(network, ["core"], slow) == [first]
    cast_votes(network, ["scout"], slow, yes=False)
    cast_votes(network, ["scout"], fast)
    for who, what, yes in (
        ("core", slow, False),
        ("core", fast, True),
        ("scout", slow, True),
        ("scout", fast, False),
    ):
        with pytest.raises(SomaError, match="which is final") as refused:
            cast_votes(network, [who], what, yes)
        assert refused.value.exit_code == 1
    network.run_rounds(2)
    assert get_proposal_row(network, "smith", slow)["no"] == ["scout"]
    assert get_proposal_row(network, "smith", slow)["void"] == []


def test_who_may_not_is_told() -> None:
    """VOTE-13: not votable 2, unknown 3, no proposal 2, halted or not among the voters 6."""
    network = make_voting_network()
    core = network.peers["core"]
    with pytest.raises(UsageError, match="the charter allows votes on: pace"):
        proposals.publish_proposal(core, "colour", "red")
    slow = propose_value(network, "core", "slow")
    with pytest.raises(SomaError, match="proposes the same already"):
        propose_value(network, "core", "slow")
    with pytest.raises(NotFoundError):
        proposals.cast_vote(core, "zzzzzzzz", True)
    note = network.send("core", "all", "hello").ids[0]
    with pytest.raises(UsageError, match="no proposal"):
        proposals.cast_vote(core, note, True)
    members = network.members()
    members["late"] = {network.add_peer("late").signer.key: "active"}
    network.sign_roster(members)
    network.run_rounds(2)
    with pytest.raises(HumanNeededError, match="newer than the list of voters"):
        cast_votes(network, ["late"], slow)
    assert proposals.find_proposal(core, slow[:8]).scope == CLUSTER
    assert proposals.find_proposal(core, slow).quoted == ("pace = slow",)


def test_a_proposal_that_nobody_may_vote_on_is_told_and_counts_for_nothing() -> None:
    """VOTE-13: the charter alone says what is voted on, also to those who never ask it."""
    network = make_voting_network()
    body = Proposal(key="colour", roster=2, version=1, value="red")
    network.send("core", "all", body)
    network.run_rounds()
    (concern,) = (c for c in homes.list_notices(network.peers["scout"]) if "colour" in c.text)
    assert (concern.level, "nobody may vote" in concern.text) == ("info", True)
    assert get_proposal_states(network, "scout") == {"red": "outdated"}
    assert proposals.list_proposals(network.peers["scout"]) == []


def test_a_steward_vetoes_before() -> None:
    """VOTE-14: a no closes an undecided vote for all; the next version is free."""
    network = make_voting_network()
    slow = propose_value(network, "core", "slow")
    fast = propose_value(network, "scout", "fast")
    network.run_rounds()
    cast_votes(network, FIVE_PEERS[:3], slow)
    veto_proposal(network, slow)
    network.run_rounds()
    assert get_proposal_states(network, "core") == {"slow": "vetoed", "fast": "void"}
    with pytest.raises(SomaError, match="denied by a steward"):
        cast_votes(network, ["warden"], slow)
    network.send("warden", "all", forge_vote(network, "warden", slow, "slow"))
    network.run_rounds(2)
    everywhere(network)
    assert count_certificates(network) == 0
    again = propose_value(network, "scout", "fast")
    network.run_rounds()
    assert get_proposal_row(network, "core", again)["version"] == 2
    cast_votes(network, FOUR, again)
    network.run_rounds(2)
    everywhere(network, pace="fast")
    assert fast != again


def test_a_steward_undoes_and_what_was_before_holds() -> None:
    """VOTE-14: a certificate ends by a steward's no alone."""
    network = make_voting_network()
    slow = propose_value(network, "core", "slow")
    network.run_rounds()
    cast_votes(network, FOUR, slow)
    network.run_rounds(2)
    fast = propose_value(network, "core", "fast")
    network.run_rounds()
    cast_votes(network, FIVE_PEERS, fast)
    network.run_rounds(2)
    everywhere(network, pace="fast")
    veto_proposal(network, fast, scope="lab.us")
    network.run_rounds()
    everywhere(network, pace="fast")
    veto_proposal(network, fast)
    network.run_rounds()
    everywhere(network, pace="slow")
    assert get_proposal_states(network, "core") == {"slow": "agreed", "fast": "vetoed"}
    veto_proposal(network, slow, scope="*")
    network.run_rounds()
    everywhere(network)


def test_the_no_to_one_proposal_does_not_undo_another() -> None:
    """VOTE-14: junk that is denied takes nothing along that was agreed on."""
    network = make_voting_network()
    slow = propose_value(network, "core", "slow")
    junk = propose_value(network, "scout", "junk")
    network.run_rounds()
    cast_votes(network, FOUR, slow)
    network.run_rounds(2)
    veto_proposal(network, junk)
    network.run_rounds()
    everywhere(network, pace="slow")


def test_an_agents_no_is_no_veto() -> None:
    """VOTE-14: a decision that a peer's own key signs is none."""
    network = make_voting_network()
    slow = propose_value(network, "core", "slow")
    network.run_rounds()
    cast_votes(network, FOUR, slow)
    network.run_rounds(2)
    proposed = proposals.find_proposal(network.peers["core"], slow)
    no = Decision(
        network=network.network,
        decision="deny",
        scope=CLUSTER,
        of=proposed.hash,
        salt="c" * 26,
        at=network.clock.wall_ms(),
    )
    data = verify.sign_document(no, network.network, network.peers["scout"].signer)
    digest = canonical.sha256_hex(data)
    network.memory.write(layout.document_path(no.type, 0, digest), data)
    network.run_rounds()
    everywhere(network, pace="slow")
    assert "AUTH-4" in network.quarantine_rules("core")


def test_a_double_voter_is_void_told_and_proved() -> None:
    """VOTE-4, VOTE-15: two ballots that cannot both stand prove themselves; neither counts."""
    network = make_voting_network()
    slow = propose_value(network, "core", "slow")
    fast = propose_value(network, "scout", "fast")
    network.run_rounds()
    cast_votes(network, ["core", "librarian", "smith"], slow)
    network.send("smith", "all", forge_vote(network, "smith", fast, "fast"))
    network.run_rounds(2)
    for name in set(FIVE_PEERS) - {"smith"}:
        found = get_proposal_row(network, name, slow)
        assert found["yes"] == ["core", "librarian"]
        assert [one["name"] for one in found["void"]] == ["smith"]
        assert sum(c.startswith("double-vote:") for c in network.notice_keys(name)) == 1
        [proof] = homes.list_proofs(network.peers[name], "double-vote")
        assert proof.about == "smith@lab.eu"
        first, second = proof.data.split(b"\n")
        one, other = prove_double_vote(first, second, network.network)
        assert {one.choice.value, other.choice.value} == {"slow", "fast"}
        assert one.voter == other.voter == network.peers["smith"].signer.key
    cast_votes(network, ["scout"], slow)
    network.run_rounds(2)
    everywhere(network)  # three of the others are too few: smith's ballot is void
    cast_votes(network, ["warden"], slow)
    network.run_rounds(2)
    everywhere(network, pace="slow")
    network.rekey("smith", old_key_state="compromised")
    network.run_rounds(2)
    assert not any(c.startswith("double-vote:") for c in network.notice_keys("core"))


def test_who_turns_out_void_afterwards_undoes_nothing() -> None:
    """VOTE-10: a certificate stays, in whatever order things arrive."""
    network = make_voting_network()
    slow = propose_value(network, "core", "slow")
    fast = propose_value(network, "scout", "fast")
    network.run_rounds()
    cast_votes(network, FOUR, slow)
    network.run_rounds(2)
    network.send("smith", "all", forge_vote(network, "smith", fast, "fast"))
    network.run_rounds(2)
    everywhere(network, pace="slow")
    assert any(c.startswith("double-vote:") for c in network.notice_keys("core"))


def test_two_certificates_name_who_signed_both() -> None:
    """VOTE-16: where a third cheats neither holds, a person hears who, and what was before does."""
    network = make_voting_network()
    base = propose_value(network, "core", "slow")
    network.run_rounds()
    cast_votes(network, FOUR, base)
    network.run_rounds(2)
    up = propose_value(network, "core", "up")
    down = propose_value(network, "scout", "down")
    network.run_rounds()
    # Three of five sign both; what each half of the others holds is made by hand.
    for value, proposal, names in (("up", up, FIVE_PEERS[:4]), ("down", down, FIVE_PEERS[1:])):
        poll = get_votable_keys(network.peers["core"])[KEY]
        assert poll.electors is not None
        made = [forge_vote(network, n, proposal, value, version=2) for n in names]

        casts = [voting.verify_vote(one, network.network) for one in made]
        certificate = voting.build_certificate(poll.electors, get_slot(network, 2), casts)
        assert certificate is not None
        network.send("core" if value == "up" else "warden", "all", certificate)
    network.run_rounds(3)
    everywhere(network, pace="slow")
    assert get_proposal_states(network, "smith") == {"slow": "agreed", "up": "void", "down": "void"}
    (told,) = (c for c in homes.list_notices(network.peers["scout"]) if "both; neither" in c.text)
    assert told.level == "human"
    assert all(name in told.text for name in FIVE_PEERS[1:4])
    assert "core" not in told.text.split(": ")[1]
    again = propose_value(network, "core", "up")
    network.run_rounds()
    assert get_proposal_row(network, "core", again)["version"] == 3


def test_forged_ballots_and_certificates_count_for_nothing() -> None:
    """VOTE-2, VOTE-3, VOTE-5, VOTE-7, VOTE-8: another key, network, slot, roster; too few."""
    network = make_voting_network()
    slow = propose_value(network, "core", "slow")
    network.run_rounds()
    stranger = Signer(b"x" * 32)
    good = forge_vote(network, "warden", slow, "slow")
    forged = [
        forge_vote(network, "core", slow, "slow", signer=stranger),
        forge_vote(network, "warden", slow, "slow", other_network="f" * 64),
        forge_vote(network, "warden", slow, "slow", version=7),
    ]

    forged += [
        replace(good, value="fast"),
        replace(good, yes=False),
        replace(good, roster=1),
        replace(good, voter=network.peers["smith"].signer.key),
        replace(good, members="0" * 64),
    ]
    said = {**voting.get_slot(good)._asdict(), **voting.get_choice(good)._asdict()}
    certificate = Certificate(**said, voters="-A", sigs=(good.sig + "A" * 300)[:342])
    few = replace(certificate, voters="AA", sigs="A" * 2)
    bodies: list[Body] = [*forged, certificate, few]
    for body in bodies:
        network.send("warden", "all", body)
    cast_votes(network, FIVE_PEERS[:3], slow)
    reports = network.run_rounds(2)
    everywhere(network)
    assert get_proposal_row(network, "core", slow)["yes"] == sorted(FIVE_PEERS[:3])
    assert get_proposal_row(network, "core", slow)["void"] == []
    problems = [line for report in reports for line in report.problems]
    assert any("VOTE-3" in line for line in problems)
    assert any("proves nothing" in line for line in problems)
    assert network.run_until_idle()


def test_messages_never_carry_a_vote_encrypted_or_open() -> None:
    """VOTE-17: what others cannot see says nothing; encrypted or not."""
    network = make_voting_network()
    slow = propose_value(network, "core", "slow")
    network.run_rounds(2)
    for name in FIVE_PEERS:
        others = [one for one in FIVE_PEERS if one != name]
        ballot = forge_vote(network, name, slow, "slow")
        network.send(name, others, ballot)
        network.send(name, others, ballot, encrypt=True)
    network.run_rounds(3)
    everywhere(network)
    assert get_proposal_row(network, "core", slow)["yes"] == []


def test_a_handler_neither_proposes_nor_votes() -> None:
    """VOTE-17: who answers by itself has no vote of its own."""
    network = make_voting_network()
    core = network.peers["core"]
    core.handlers = {
        **routing.HANDLERS,
        "question": lambda received, view: [
            Publish(
                body=Proposal(key=KEY, roster=2, version=1, value=view.agreed_values.get(KEY, "-"))
            )
        ],
    }

    network.send("scout", "core", Question(text="what now?"))
    report = network.tick("core")
    assert any("no handler proposes or votes" in line for line in report.problems)
    network.run_rounds()
    assert get_proposal_states(network, "scout") == {}


def test_handlers_see_what_was_agreed_on() -> None:
    """VOTE-11: what is agreed reaches agents."""
    network = make_voting_network()
    slow = propose_value(network, "core", "slow")
    network.run_rounds()
    cast_votes(network, FOUR, slow)
    network.run_rounds(2)
    seen: list[dict[str, str]] = []

    def look(received: routing.Received, view: routing.HandlerView) -> list[Effect]:
        seen.append(dict(view.agreed_values))
        return []

    network.peers["scout"].handlers = {**routing.HANDLERS, "note": look}
    network.send("core", "scout", "hello")
    network.tick("scout")
    assert seen == [{KEY: "slow"}]


def test_an_automatic_ballot_is_one_and_a_mailbox_has_none() -> None:
    """VOTE-9: the signature alone counts; those with the role `steward` do not vote."""
    network = make_voting_network(("core", "scout", "warden"))
    current = max(network.signing.list_documents("soma/roster/1"), key=lambda d: d.number)
    body = current.body
    assert isinstance(body, Roster)
    kay = Member(
        name="kay", keys=(MemberKey(key=network.add_peer("kay").signer.key),), roles=("steward",)
    )

    members = tuple(sorted((*body.members, kay), key=lambda m: m.name))
    network.signing.sign(
        replace(body, version=body.version + 1, prev=current.digest, members=members)
    )
    allow_voting(network, KEY)
    network.run_rounds(2)
    slow = propose_value(network, "core", "slow")
    network.run_rounds()
    with pytest.raises(HumanNeededError):
        cast_votes(network, ["kay"], slow)
    network.send("kay", "all", forge_vote(network, "kay", slow, "slow"))
    cast_votes(network, ["core"], slow)
    network.run_rounds(2)
    found = get_proposal_row(network, "core", slow)
    assert (found["voters"], found["needed"], found["yes"]) == (3, 2, ["core"])
    everywhere(network)
    peer = network.peers["scout"]
    item = network.forge_item("scout", forge_vote(network, "scout", slow, "slow"), auto=True)

    homes.queue_items(peer, [load_stored_item(item, understood=True)], "all", 0)
    network.run_rounds(3)
    everywhere(network, pace="slow")


def test_a_newer_roster_decides_once_the_charter_names_it() -> None:
    """VOTE-9, VOTE-11: members come and go; who decides is the snapshot that the charter names."""
    network = make_voting_network(FOUR)
    slow = propose_value(network, "core", "slow")
    network.run_rounds()
    cast_votes(network, FOUR[:3], slow)
    network.run_rounds(2)
    everywhere(network, pace="slow")
    late = network.add_peer("late")
    members = network.members() | {"late": {late.signer.key: "active"}}
    members["smith"] = dict.fromkeys(members["smith"], "retired")
    network.sign_roster(members)
    del network.peers["smith"]
    allow_voting(network, KEY)
    network.run_rounds(3)
    everywhere(network, pace="slow")  # also at the one who came when the roster was another
    fast = propose_value(network, "late", "fast")
    network.run_rounds()
    assert get_proposal_row(network, "core", fast)["roster"] == 3
    cast_votes(network, ["core", "late"], fast)
    network.run_rounds(2)
    everywhere(network, pace="slow")
    cast_votes(network, ["scout"], fast)
    network.run_rounds(2)
    everywhere(network, pace="fast")
    allow_voting(network)
    network.run_rounds()
    everywhere(network)  # nobody may vote on it any more


def test_a_roster_that_is_not_here_is_waited_for() -> None:
    """VOTE-9: a charter may come before the roster that it names."""
    network = make_voting_network(("core", "scout", "warden"))
    later = network.sign_roster(network.members(), publish=False)
    allow_voting(network, KEY)
    network.run_rounds()
    slow = propose_value(network, "core", "slow")
    network.run_rounds()
    assert get_proposal_row(network, "scout", slow)["needed"] is None
    with pytest.raises(HumanNeededError, match="not known here yet"):
        cast_votes(network, ["scout"], slow)
    network.signing.place(later)
    network.run_rounds()
    cast_votes(network, ["core", "scout"], slow)
    network.run_rounds(2)
    everywhere(network, pace="slow")


@pytest.mark.slow
def test_what_holds_is_published_again_for_those_who_come_later() -> None:
    """VOTE-18: a newcomer learns after a year what was agreed on long before."""
    network = make_voting_network(("core", "scout", "warden"))
    slow = propose_value(network, "core", "slow")
    network.run_rounds()
    cast_votes(network, ("core", "scout"), slow)
    network.run_rounds(2)
    for _ in range(200):
        network.clock.advance(2 * DAY_MS)
        for name in sorted(network.peers):
            network.tick(name)
    members = network.members()
    members["late"] = {network.add_peer("late").signer.key: "active"}
    network.sign_roster(members)
    network.run_rounds(3)
    everywhere(network, pace="slow")
    assert 4 <= count_certificates(network) <= 3 * 9


def test_killed_anywhere_a_certificate_is_published_once() -> None:
    """TICK-3: it is taken and put into the feed in one transaction."""
    before = make_voting_network(("core", "scout", "warden"))
    slow = propose_value(before, "core", "slow")
    before.run_rounds()
    cast_votes(before, ("core", "scout"), slow)
    counted = before.copy(homes.CrashingDatabase)
    database = homes.schedule_crash(counted.peers["core"])
    counted.tick("core")
    assert count_certificates(counted) == 1
    assert database.steps > 5
    for die_at in sample_cases(range(1, database.steps + 1)):
        network = before.copy(homes.CrashingDatabase)
        dying = homes.schedule_crash(network.peers["core"], die_at)
        with pytest.raises(Killed):
            network.tick("core")
        dying.crash_at = 0
        network.restart("core")
        network.run_rounds(2)
        everywhere(network, pace="slow")
        assert count_certificates(network) == 1


def test_a_lost_home_does_not_vote_twice() -> None:
    """VOTE-12: what another life of the peer said stands in its feed."""
    network = make_voting_network(("core", "scout", "warden"))
    slow = propose_value(network, "core", "slow")
    fast = propose_value(network, "scout", "fast")
    network.run_rounds()
    cast_votes(network, ["warden"], slow)
    network.run_rounds()
    old = network.peers["warden"]
    fresh = homes.make_home(
        old.entropy.random_bytes, network.root, network.marker, network.clock.wall_ms()
    )
    network.restart("warden", fresh)
    network.repair("warden")
    network.run_rounds(2)
    with pytest.raises(SomaError, match="which is final"):
        cast_votes(network, ["warden"], fast)
    cast_votes(network, ["warden"], slow)
    network.run_rounds(2)
    assert get_proposal_row(network, "core", slow)["void"] == []


def test_what_is_erased_is_no_proposal_any_more_and_ballots_stand() -> None:
    """ERASE-1, VOTE-12: nobody votes on what is gone; a vote cannot be taken back."""
    network = make_voting_network(("core", "scout", "warden"))
    slow = propose_value(network, "core", "slow")
    network.run_rounds()
    (ballot,) = cast_votes(network, ["core"], slow)
    with pytest.raises(UsageError, match="votes stand"):
        erase_item(network.peers["core"], ballot.ids[0])
    erase_item(network.peers["core"], slow)
    network.run_rounds(2)
    assert get_proposal_states(network, "scout") == {}
    with pytest.raises(NotFoundError, match="erased"):
        cast_votes(network, ["scout"], slow)
