"""Tests for proposals, ballots, certificates, vetoes and double votes among five peers."""

from __future__ import annotations

from dataclasses import replace

import pytest

from peer.mail.erase import erase_item
from peer.tick import routing
from peer.voting import proposals
from peer.voting.electorate import get_votable_keys
from peer.voting.publishing import cast_vote, publish_proposal
from soma_protocol import DAY_MS, canonical, voting
from soma_protocol.effect import Effect, Publish
from soma_protocol.errors import HumanNeededError, NotFoundError, SomaError, UsageError
from soma_protocol.governance import verify
from soma_protocol.governance.documents import Decision, Member, MemberKey, Roster
from soma_protocol.messages import Body, Certificate, Proposal, Question, load_stored_item
from soma_protocol.signing import Signer
from soma_registry import layout
from tests.support import homes
from tests.support.governance.votes import (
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
from tests.support.network import CLUSTER, FIVE_PEERS, Killed, Network
from tests.support.protocol_checks import prove_double_vote
from tests.support.strategies import sample_cases

FOUR = FIVE_PEERS[:4]


def assert_all_agree(network: Network, **values: str) -> None:
    """Assert that every peer has exactly these agreed values."""
    assert get_agreed_by_peer(network) == dict.fromkeys(network.peers, values)


@pytest.mark.integration
def test_four_of_five_votes_produce_one_certificate_that_all_peers_accept() -> None:
    """VOTE-9, VOTE-10."""
    network = make_voting_network()
    slow = propose_value(network, "core", "slow")
    network.run_rounds()
    cast_votes(network, FIVE_PEERS[:3], slow)
    network.run_rounds(2)
    assert_all_agree(network)
    assert get_proposal_states(network, "warden") == {"slow": "open"}
    row = get_proposal_row(network, "warden", slow)
    assert (row["yes"], row["no"], row["void"]) == (sorted(FIVE_PEERS[:3]), [], [])
    assert (row["missing"], row["needed"]) == (sorted(FIVE_PEERS[3:]), 4)
    cast_votes(network, ["warden"], slow)
    network.run_rounds(2)
    assert_all_agree(network, pace="slow")
    assert get_proposal_states(network, "smith") == {"slow": "agreed"}
    assert count_certificates(network) == 1
    assert network.run_until_idle()


@pytest.mark.integration
def test_later_voting_round_replaces_earlier_agreed_value() -> None:
    """VOTE-11."""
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
    assert_all_agree(network, pace="fast")
    assert get_proposal_states(network, "core") == {
        "slow": "outdated",
        "idle": "outdated",
        "fast": "agreed",
    }


@pytest.mark.integration
def test_repeated_vote_is_idempotent_and_conflicting_vote_is_refused() -> None:
    """VOTE-12."""
    network = make_voting_network()
    slow = propose_value(network, "core", "slow")
    fast = propose_value(network, "scout", "fast")
    network.run_rounds()
    (first,) = cast_votes(network, ["core"], slow)
    assert cast_votes(network, ["core"], slow) == [first]
    cast_votes(network, ["scout"], slow, yes=False)
    cast_votes(network, ["scout"], fast)
    for name, proposal, yes in (
        ("core", slow, False),
        ("core", fast, True),
        ("scout", slow, True),
        ("scout", fast, False),
    ):
        with pytest.raises(SomaError, match="final") as refused:
            cast_votes(network, [name], proposal, yes)
        assert refused.value.exit_code == 1
    network.run_rounds(2)
    assert get_proposal_row(network, "smith", slow)["no"] == ["scout"]
    assert get_proposal_row(network, "smith", slow)["void"] == []


@pytest.mark.integration
def test_invalid_proposal_or_ineligible_vote_raises_specific_error() -> None:
    """VOTE-13."""
    network = make_voting_network()
    core = network.peers["core"]
    with pytest.raises(UsageError, match=r"'colour'.*: pace"):
        publish_proposal(core, "colour", "red")
    slow = propose_value(network, "core", "slow")
    with pytest.raises(SomaError, match=f"`peer charter vote cast {slow[:8]} yes`"):
        propose_value(network, "core", "slow")
    with pytest.raises(NotFoundError):
        cast_vote(core, "zzzzzzzz", True)
    note = network.send("core", "all", "hello").ids[0]
    with pytest.raises(UsageError, match=f"{note[:8]} .*`peer charter vote list`"):
        cast_vote(core, note, True)
    members = network.members()
    members["late"] = {network.add_peer("late").signer.key: "active"}
    network.sign_roster(members)
    network.run_rounds(2)
    with pytest.raises(HumanNeededError, match=r"^late .*roster"):
        cast_votes(network, ["late"], slow)
    assert proposals.find_proposal(core, slow[:8]).scope == CLUSTER
    assert proposals.find_proposal(core, slow).quoted == ("pace = slow",)


def test_proposal_for_non_votable_key_opens_problem_and_is_ignored() -> None:
    """VOTE-13."""
    network = make_voting_network()
    body = Proposal(key="colour", roster=2, version=1, value="red")
    network.send("core", "all", body)
    network.run_rounds()
    (problem,) = (
        problem
        for problem in homes.list_problems(network.peers["scout"])
        if "colour" in problem.text
    )
    assert (problem.severity, problem.text.split()[0]) == ("info", f"core@{CLUSTER}")
    assert get_proposal_states(network, "scout") == {"red": "outdated"}
    assert proposals.list_proposals(network.peers["scout"]) == []


@pytest.mark.integration
def test_veto_closes_open_round_and_allows_a_new_one() -> None:
    """VOTE-14."""
    network = make_voting_network()
    slow = propose_value(network, "core", "slow")
    fast = propose_value(network, "scout", "fast")
    network.run_rounds()
    cast_votes(network, FIVE_PEERS[:3], slow)
    veto_proposal(network, slow)
    network.run_rounds()
    assert get_proposal_states(network, "core") == {"slow": "vetoed", "fast": "void"}
    with pytest.raises(SomaError, match="denied"):
        cast_votes(network, ["warden"], slow)
    network.send("warden", "all", forge_vote(network, "warden", slow, "slow"))
    network.run_rounds(2)
    assert_all_agree(network)
    assert count_certificates(network) == 0
    second_attempt = propose_value(network, "scout", "fast")
    network.run_rounds()
    assert get_proposal_row(network, "core", second_attempt)["version"] == 2
    cast_votes(network, FOUR, second_attempt)
    network.run_rounds(2)
    assert_all_agree(network, pace="fast")
    assert fast != second_attempt


@pytest.mark.integration
def test_veto_of_agreed_value_restores_previous_value() -> None:
    """VOTE-14."""
    network = make_voting_network()
    slow = propose_value(network, "core", "slow")
    network.run_rounds()
    cast_votes(network, FOUR, slow)
    network.run_rounds(2)
    fast = propose_value(network, "core", "fast")
    network.run_rounds()
    cast_votes(network, FIVE_PEERS, fast)
    network.run_rounds(2)
    assert_all_agree(network, pace="fast")
    veto_proposal(network, fast, scope="lab.us")
    network.run_rounds()
    assert_all_agree(network, pace="fast")
    veto_proposal(network, fast)
    network.run_rounds()
    assert_all_agree(network, pace="slow")
    assert get_proposal_states(network, "core") == {"slow": "agreed", "fast": "vetoed"}
    veto_proposal(network, slow, scope="*")
    network.run_rounds()
    assert_all_agree(network)


def test_veto_of_losing_proposal_keeps_agreed_value() -> None:
    """VOTE-14."""
    network = make_voting_network()
    slow = propose_value(network, "core", "slow")
    junk = propose_value(network, "scout", "junk")
    network.run_rounds()
    cast_votes(network, FOUR, slow)
    network.run_rounds(2)
    veto_proposal(network, junk)
    network.run_rounds()
    assert_all_agree(network, pace="slow")


def test_veto_signed_with_peer_key_is_quarantined() -> None:
    """VOTE-14."""
    network = make_voting_network()
    slow = propose_value(network, "core", "slow")
    network.run_rounds()
    cast_votes(network, FOUR, slow)
    network.run_rounds(2)
    proposed = proposals.find_proposal(network.peers["core"], slow)
    veto = Decision(
        network=network.network,
        decision="deny",
        scope=CLUSTER,
        subject=proposed.hash,
        salt="c" * 26,
        at=network.clock.wall_ms(),
    )
    data = verify.sign_document(veto, network.network, network.peers["scout"].signer)
    digest = canonical.sha256_hex(data)
    network.memory.write(layout.document_path(veto.type, 0, digest), data)
    network.run_rounds()
    assert_all_agree(network, pace="slow")
    assert "AUTH-4" in network.quarantine_rules("core")


@pytest.mark.integration
def test_double_voter_is_disqualified_and_reported_with_proof() -> None:
    """VOTE-4, VOTE-15."""
    network = make_voting_network()
    slow = propose_value(network, "core", "slow")
    fast = propose_value(network, "scout", "fast")
    network.run_rounds()
    cast_votes(network, ["core", "librarian", "smith"], slow)
    network.send("smith", "all", forge_vote(network, "smith", fast, "fast"))
    network.run_rounds(2)
    for name in set(FIVE_PEERS) - {"smith"}:
        row = get_proposal_row(network, name, slow)
        assert row["yes"] == ["core", "librarian"]
        assert [entry["name"] for entry in row["void"]] == ["smith"]
        assert sum(key.startswith("double_vote:") for key in network.problem_keys(name)) == 1
        [proof] = homes.list_proofs(network.peers[name], "double-vote")
        assert proof.offender == "smith@lab.eu"
        first, second = proof.data.split(b"\n")
        entry, other = prove_double_vote(first, second, network.network)
        assert {entry.choice.value, other.choice.value} == {"slow", "fast"}
        assert entry.voter == other.voter == network.peers["smith"].signer.key
    cast_votes(network, ["scout"], slow)
    network.run_rounds(2)
    assert_all_agree(network)  # Smith's ballot is void, and three are too few.
    cast_votes(network, ["warden"], slow)
    network.run_rounds(2)
    assert_all_agree(network, pace="slow")
    network.rekey("smith", old_key_state="compromised")
    network.run_rounds(2)
    assert not any(key.startswith("double_vote:") for key in network.problem_keys("core"))


def test_later_double_vote_does_not_invalidate_a_certified_result() -> None:
    """VOTE-10."""
    network = make_voting_network()
    slow = propose_value(network, "core", "slow")
    fast = propose_value(network, "scout", "fast")
    network.run_rounds()
    cast_votes(network, FOUR, slow)
    network.run_rounds(2)
    network.send("smith", "all", forge_vote(network, "smith", fast, "fast"))
    network.run_rounds(2)
    assert_all_agree(network, pace="slow")
    assert any(key.startswith("double_vote:") for key in network.problem_keys("core"))


@pytest.mark.integration
def test_conflicting_vote_results_are_void_and_double_voters_are_named() -> None:
    """VOTE-16."""
    network = make_voting_network()
    base = propose_value(network, "core", "slow")
    network.run_rounds()
    cast_votes(network, FOUR, base)
    network.run_rounds(2)
    up = propose_value(network, "core", "up")
    down = propose_value(network, "scout", "down")
    network.run_rounds()
    # Three of five sign both proposals, and both certificates are built by hand.
    for value, proposal, names in (("up", up, FIVE_PEERS[:4]), ("down", down, FIVE_PEERS[1:])):
        votable = get_votable_keys(network.peers["core"])[KEY]
        assert votable.electors is not None
        votes = [forge_vote(network, name, proposal, value, version=2) for name in names]

        ballots = [voting.verify_vote(vote, network.network) for vote in votes]
        certificate = voting.build_certificate(votable.electors, get_slot(network, 2), ballots)
        assert certificate is not None
        network.send("core" if value == "up" else "warden", "all", certificate)
    network.run_rounds(3)
    assert_all_agree(network, pace="slow")
    assert get_proposal_states(network, "smith") == {"slow": "agreed", "up": "void", "down": "void"}
    (problem,) = (
        entry
        for entry in homes.list_problems(network.peers["scout"])
        if "both are void" in entry.text
    )
    assert problem.severity == "critical"
    assert all(name in problem.text for name in FIVE_PEERS[1:4])
    assert "core" not in problem.text
    again = propose_value(network, "core", "up")
    network.run_rounds()
    assert get_proposal_row(network, "core", again)["version"] == 3


def test_forged_ballots_and_certificates_are_not_counted() -> None:
    """VOTE-2, VOTE-3, VOTE-5, VOTE-7, VOTE-8."""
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
        replace(good, roster_hash="0" * 64),
    ]
    fields = {**voting.get_slot(good)._asdict(), **voting.get_choice(good)._asdict()}
    certificate = Certificate(**fields, voters="-A", sigs=(good.sig + "A" * 300)[:342])
    undersigned = replace(certificate, voters="AA", sigs="A" * 2)
    bodies: list[Body] = [*forged, certificate, undersigned]
    for body in bodies:
        network.send("warden", "all", body)
    cast_votes(network, FIVE_PEERS[:3], slow)
    reports = network.run_rounds(2)
    assert_all_agree(network)
    assert get_proposal_row(network, "core", slow)["yes"] == sorted(FIVE_PEERS[:3])
    assert get_proposal_row(network, "core", slow)["void"] == []
    problems = [line for report in reports for line in report.problems]
    assert any("VOTE-3" in line for line in problems)
    assert any("certificate" in line and "invalid" in line for line in problems)
    assert network.run_until_idle()


@pytest.mark.integration
def test_ballot_sent_as_direct_message_is_not_counted() -> None:
    """VOTE-17."""
    network = make_voting_network()
    slow = propose_value(network, "core", "slow")
    network.run_rounds(2)
    for name in FIVE_PEERS:
        others = [other for other in FIVE_PEERS if other != name]
        ballot = forge_vote(network, name, slow, "slow")
        network.send(name, others, ballot)
    network.run_rounds(3)
    assert_all_agree(network)
    assert get_proposal_row(network, "core", slow)["yes"] == []


def test_message_handler_cannot_propose_a_vote() -> None:
    """VOTE-17."""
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
    assert any("`peer charter vote propose`" in line for line in report.problems)
    network.run_rounds()
    assert get_proposal_states(network, "scout") == {}


def test_message_handler_sees_values_agreed_by_vote() -> None:
    """VOTE-11."""
    network = make_voting_network()
    slow = propose_value(network, "core", "slow")
    network.run_rounds()
    cast_votes(network, FOUR, slow)
    network.run_rounds(2)
    seen: list[dict[str, str]] = []

    def record_values(received: routing.Received, view: routing.HandlerView) -> list[Effect]:
        seen.append(dict(view.agreed_values))
        return []

    network.peers["scout"].handlers = {**routing.HANDLERS, "note": record_values}
    network.send("core", "scout", "hello")
    network.tick("scout")
    assert seen == [{KEY: "slow"}]


def test_automatically_cast_ballot_counts_but_stewards_ballot_does_not() -> None:
    """VOTE-9."""
    network = make_voting_network(("core", "scout", "warden"))
    current = max(
        network.signing.list_documents("soma/roster/1"), key=lambda document: document.number
    )
    body = current.body
    assert isinstance(body, Roster)
    key = network.add_peer("kay").signer.key
    kay = Member(
        name="kay",
        keys=(MemberKey(key=key, encryption=network.encryption[key]),),
        roles=("steward",),
    )

    members = tuple(sorted((*body.members, kay), key=lambda member: member.name))
    network.signing.sign(
        replace(body, version=body.version + 1, prev=current.hash, members=members)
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
    row = get_proposal_row(network, "core", slow)
    assert (row["voters"], row["needed"], row["yes"]) == (3, 2, ["core"])
    assert_all_agree(network)
    peer = network.peers["scout"]
    item = network.forge_item("scout", forge_vote(network, "scout", slow, "slow"), auto=True)

    homes.queue_items(peer, [load_stored_item(item, understood=True)], "all", 0)
    network.run_rounds(3)
    assert_all_agree(network, pace="slow")


@pytest.mark.integration
def test_new_members_can_vote_only_once_the_charter_names_the_new_roster() -> None:
    """VOTE-9, VOTE-11."""
    network = make_voting_network(FOUR)
    slow = propose_value(network, "core", "slow")
    network.run_rounds()
    cast_votes(network, FOUR[:3], slow)
    network.run_rounds(2)
    assert_all_agree(network, pace="slow")
    late = network.add_peer("late")
    members = network.members() | {"late": {late.signer.key: "active"}}
    members["smith"] = dict.fromkeys(members["smith"], "retired")
    network.sign_roster(members)
    del network.peers["smith"]
    allow_voting(network, KEY)
    network.run_rounds(3)
    assert_all_agree(network, pace="slow")  # This includes the peer that joined later.
    fast = propose_value(network, "late", "fast")
    network.run_rounds()
    assert get_proposal_row(network, "core", fast)["roster"] == 3
    cast_votes(network, ["core", "late"], fast)
    network.run_rounds(2)
    assert_all_agree(network, pace="slow")
    cast_votes(network, ["scout"], fast)
    network.run_rounds(2)
    assert_all_agree(network, pace="fast")
    allow_voting(network)
    network.run_rounds()
    assert_all_agree(network)  # The key is no longer votable.


@pytest.mark.integration
def test_voting_is_refused_until_roster_named_by_charter_arrives() -> None:
    """VOTE-9."""
    network = make_voting_network(("core", "scout", "warden"))
    later = network.sign_roster(network.members(), publish=False)
    allow_voting(network, KEY)
    network.run_rounds()
    slow = propose_value(network, "core", "slow")
    network.run_rounds()
    assert get_proposal_row(network, "scout", slow)["needed"] is None
    with pytest.raises(HumanNeededError, match=r"roster.*`peer tick`"):
        cast_votes(network, ["scout"], slow)
    network.signing.place(later)
    network.run_rounds()
    cast_votes(network, ["core", "scout"], slow)
    network.run_rounds(2)
    assert_all_agree(network, pace="slow")


@pytest.mark.slow
def test_vote_result_is_republished_so_newcomer_learns_it_a_year_later() -> None:
    """VOTE-18."""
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
    assert_all_agree(network, pace="slow")
    assert 4 <= count_certificates(network) <= 3 * 9


@pytest.mark.integration
def test_vote_result_is_published_once_despite_crash_at_any_step() -> None:
    """TICK-3."""
    before = make_voting_network(("core", "scout", "warden"))
    slow = propose_value(before, "core", "slow")
    before.run_rounds()
    cast_votes(before, ("core", "scout"), slow)
    counted = before.copy(homes.CrashingDatabase)
    database = homes.schedule_crash(counted.peers["core"])
    counted.tick("core")
    assert count_certificates(counted) == 1
    assert database.steps > 5
    for crash_step in sample_cases(range(1, database.steps + 1)):
        network = before.copy(homes.CrashingDatabase)
        crashing = homes.schedule_crash(network.peers["core"], crash_step)
        with pytest.raises(Killed):
            network.tick("core")
        crashing.crash_at = 0
        network.restart("core")
        network.run_rounds(2)
        assert_all_agree(network, pace="slow")
        assert count_certificates(network) == 1


def test_peer_with_lost_database_cannot_cast_conflicting_vote() -> None:
    """It recovers its earlier ballot from its own feed (VOTE-12)."""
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
    with pytest.raises(SomaError, match=r"'slow'.*final"):
        cast_votes(network, ["warden"], fast)
    cast_votes(network, ["warden"], slow)
    network.run_rounds(2)
    assert get_proposal_row(network, "core", slow)["void"] == []


def test_proposal_can_be_erased_but_ballot_cannot() -> None:
    """ERASE-1, VOTE-12."""
    network = make_voting_network(("core", "scout", "warden"))
    slow = propose_value(network, "core", "slow")
    network.run_rounds()
    (ballot,) = cast_votes(network, ["core"], slow)
    with pytest.raises(UsageError, match=rf"{ballot.ids[0][:8]} .*\bvote\b"):
        erase_item(network.peers["core"], ballot.ids[0])
    erase_item(network.peers["core"], slow)
    network.run_rounds(2)
    assert get_proposal_states(network, "scout") == {}
    with pytest.raises(NotFoundError, match="erased"):
        cast_votes(network, ["scout"], slow)
