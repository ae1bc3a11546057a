"""Signing, verifying and counting ballots and certificates."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace
from functools import lru_cache
from typing import Any

import pytest

from soma_protocol import canonical, limits, wire
from soma_protocol.errors import RuleError
from soma_protocol.governance.documents import Member, MemberKey, Roster
from soma_protocol.messages import Certificate, ItemHead, Vote, build_item, parse_body
from soma_protocol.signing import Signer, sign_envelope
from soma_protocol.voting import (
    TYPE,
    Ballot,
    Choice,
    Electorate,
    SignedBallot,
    Slot,
    ballots_conflict,
    build_certificate,
    build_electorate,
    cast_vote,
    encode_ballot,
    find_double_votes,
    find_effective_decision,
    get_choice,
    get_slot,
    next_version,
    resolve_decisions,
    tally_ballots,
    verify_ballot,
    verify_certificate,
    verify_vote,
)
from tests.support.protocol_checks import prove_double_vote
from tests.support.samples import AT, CLUSTER, HASH, NETWORK, OTHER_NETWORK, SALT

DIGEST = "d" * 64
SLOW = Choice("1" * 64, "slow")
FAST = Choice("2" * 64, "fast")


@lru_cache(maxsize=2_000)
def get_signer(number: int) -> Signer:
    return Signer(number.to_bytes(32, "big"))


def make_roster(members: Sequence[Member]) -> Roster:
    return Roster(network=NETWORK, cluster=CLUSTER, version=3, at=AT, members=tuple(members))


def make_electorate(count: int) -> Electorate:
    """Build voters `p000`, `p001` and so on, where voter n has the key `get_signer(n + 1)`."""
    named = [(f"p{n:03}", get_signer(n + 1).key) for n in range(count)]
    return build_electorate(
        make_roster([Member(name=name, keys=(MemberKey(key=key),)) for name, key in named]), DIGEST
    )


SLOT = Slot("pace", 3, DIGEST, 1)


def make_ballot(
    number: int, choice: Choice = SLOW, yes: bool = True, slot: Slot = SLOT
) -> SignedBallot:
    return verify_vote(cast_vote(slot, choice, yes, NETWORK, get_signer(number + 1)), NETWORK)


def make_ballots(
    numbers: Iterable[int], choice: Choice = SLOW, yes: bool = True
) -> list[SignedBallot]:
    return [make_ballot(number, choice, yes) for number in numbers]


def assert_certificate_rejected(rule: str, *arguments: Any) -> None:
    with pytest.raises(RuleError) as error:
        verify_certificate(*arguments)
    assert error.value.rule == rule


class TestBallots:
    def test_ballot_is_a_standalone_signed_document(self) -> None:
        """VOTE-1, VOTE-3: it has no timestamp, and only the signature identifies the voter."""
        ballot = make_ballot(0)
        data = encode_ballot(ballot, NETWORK)
        assert verify_ballot(data, NETWORK) == ballot
        value = canonical.decode(data)
        assert set(value["signed"]) == {
            *("type", "network", "key", "roster", "roster_hash", "version"),
            *("proposal", "value", "yes"),
        }
        assert [entry["key"] for entry in value["signatures"]] == [get_signer(1).key]
        body = Ballot(network=NETWORK, **SLOT._asdict(), **SLOW._asdict(), yes=True)
        assert data == sign_envelope(TYPE, wire.dump(body), [get_signer(1)])

    def test_identical_votes_give_identical_ballots(self) -> None:
        """VOTE-12."""
        assert make_ballot(0) == make_ballot(0)

    def test_ballot_of_another_network_is_rejected(self) -> None:
        """VOTE-2."""
        foreign = cast_vote(SLOT, SLOW, True, OTHER_NETWORK, get_signer(1))
        data = encode_ballot(verify_vote(foreign, OTHER_NETWORK), OTHER_NETWORK)
        with pytest.raises(RuleError, match="VOTE-2"):
            verify_ballot(data, NETWORK)
        with pytest.raises(RuleError, match="VOTE-3"):
            verify_vote(foreign, NETWORK)

    @pytest.mark.parametrize(
        "change",
        [
            {"key": "other"},
            {"roster": 4},
            {"roster_hash": HASH},
            {"version": 2},
            {"proposal": "2" * 64},
            {"value": "slow "},
            {"yes": False},
            {"voter": get_signer(2).key},
            {"sig": "A" * 86},
        ],
    )
    def test_changing_any_ballot_field_invalidates_signature(self, change: dict[str, Any]) -> None:
        """VOTE-3."""
        vote = replace(cast_vote(SLOT, SLOW, True, NETWORK, get_signer(1)), **change)
        with pytest.raises(RuleError, match="VOTE-3"):
            verify_vote(vote, NETWORK)

    def test_malformed_doubly_signed_or_mistyped_ballot_is_rejected(self) -> None:
        """VOTE-1, VOTE-3."""
        value = {"type": TYPE, "network": NETWORK}
        with pytest.raises(RuleError, match="VOTE-1"):
            verify_ballot(sign_envelope(TYPE, value, [get_signer(1)]), NETWORK)
        body = wire.dump(Ballot(network=NETWORK, **SLOT._asdict(), **SLOW._asdict(), yes=True))
        twice = sign_envelope(TYPE, body, [get_signer(1), get_signer(2)])
        with pytest.raises(RuleError, match="VOTE-3"):
            verify_ballot(twice, NETWORK)
        other = sign_envelope("soma/vote/1", {**body, "type": "soma/vote/1"}, [get_signer(1)])
        with pytest.raises(RuleError, match="ENV-7"):
            verify_ballot(other, NETWORK)

    def test_vote_is_unchanged_after_being_encoded_in_a_message_and_parsed(self) -> None:
        """ITEM-4, VOTE-3."""
        vote = cast_vote(SLOT, SLOW, True, NETWORK, get_signer(1))
        assert parse_body("vote", wire.dump(vote)) == vote
        assert (get_slot(vote), get_choice(vote)) == (SLOT, SLOW)
        assert parse_body("vote", wire.dump(vote) | {"yes": "yes"}) is None


class TestCounting:
    def test_eligible_voters_are_the_active_members_except_the_stewards_own_peers(self) -> None:
        """VOTE-9."""
        electorate = build_electorate(
            make_roster(
                [
                    Member(name="a", keys=(MemberKey(key=get_signer(1).key),)),
                    Member(name="b", keys=(MemberKey(key=get_signer(2).key, state="retired"),)),
                    Member(name="c", keys=(MemberKey(key=get_signer(3).key, state="compromised"),)),
                    Member(
                        name="d",
                        keys=(MemberKey(key=get_signer(4).key), MemberKey(key=get_signer(5).key)),
                    ),
                    Member(
                        name="kay", keys=(MemberKey(key=get_signer(6).key),), roles=("steward",)
                    ),
                ]
            ),
            DIGEST,
        )
        assert (electorate.names, electorate.quorum) == (("a", "d"), 2)
        tally = tally_ballots(electorate, SLOT, make_ballots(range(6)))
        assert tally.yes == {SLOW: frozenset({"a", "d"})}
        assert tally.disqualified == frozenset()
        both = [make_ballot(3), make_ballot(4, FAST)]  # Two keys of one member are one voter.
        assert tally_ballots(electorate, SLOT, both).disqualified == frozenset({"d"})
        assert find_double_votes(electorate, SLOT, both) == {"d": sorted(both)}

    @pytest.mark.parametrize(
        ("count", "needed"),
        [(0, 1), (1, 1), (2, 2), (3, 2), (4, 3), (5, 4), (6, 4), (7, 5), (999, 666), (1000, 667)],
    )
    def test_quorum_is_two_thirds_rounded_up(self, count: int, needed: int) -> None:
        """VOTE-9: any two quorums therefore share at least a third of the voters."""
        assert make_electorate(min(count, 7)).quorum == needed or count > 7
        if count:
            assert Electorate(3, DIGEST, ("x",) * count, (), {}).quorum == needed
            assert 3 * (2 * needed - count) >= count

    def test_ballots_from_non_members_or_for_another_vote_are_not_counted(self) -> None:
        """VOTE-9."""
        electorate = make_electorate(5)
        for slot in (
            SLOT._replace(key="other"),
            SLOT._replace(version=2),
            SLOT._replace(roster=2),
            SLOT._replace(roster_hash=HASH),
        ):
            assert tally_ballots(electorate, SLOT, [make_ballot(0, slot=slot)]).yes == {}
            assert tally_ballots(electorate, slot, [make_ballot(0)]).yes == {}
        assert tally_ballots(electorate, SLOT, [make_ballot(5)]).yes == {}
        elsewhere = SLOT._replace(roster_hash=HASH)
        assert tally_ballots(electorate, elsewhere, [make_ballot(0, slot=elsewhere)]).yes == {}

    def test_conflicting_ballots_disqualify_voter(self) -> None:
        """VOTE-4, VOTE-10: two YES votes conflict, as do YES and NO on one choice."""
        yes = make_ballot(0)
        no = make_ballot(0, yes=False)
        other = make_ballot(0, FAST)
        other_no = make_ballot(0, FAST, yes=False)
        assert ballots_conflict(yes, no)
        assert ballots_conflict(yes, other)
        assert not ballots_conflict(yes, yes)
        assert not ballots_conflict(yes, other_no)
        assert not ballots_conflict(no, other_no)
        assert not ballots_conflict(no, other)
        assert not ballots_conflict(yes, make_ballot(0, FAST, slot=SLOT._replace(version=2)))
        electorate = make_electorate(5)
        for pair in ((yes, no), (yes, other)):
            tally = tally_ballots(electorate, SLOT, [*pair, make_ballot(1)])
            assert tally.disqualified == frozenset({"p000"})
            assert tally.yes == {SLOW: frozenset({"p001"})}
            assert tally.no == {}
        tally = tally_ballots(electorate, SLOT, [yes, other_no])
        assert tally.yes == {SLOW: frozenset({"p000"})}
        assert tally.no == {FAST: frozenset({"p000"})}

    def test_ballot_by_compromised_key_is_not_counted_but_still_exposes_double_voting(self) -> None:
        """VOTE-19."""
        member = Member(
            name="d", keys=(MemberKey(key=get_signer(1).key), MemberKey(key=get_signer(2).key))
        )
        electorate = build_electorate(make_roster([member]), DIGEST)
        compromised = {get_signer(1).key}
        assert tally_ballots(
            electorate, SLOT, [make_ballot(0), make_ballot(1)], compromised
        ).yes == {SLOW: frozenset({"d"})}
        assert (
            tally_ballots(
                electorate, SLOT, [make_ballot(0), make_ballot(0, FAST, yes=False)], compromised
            ).yes
            == {}
        )
        assert (
            tally_ballots(
                electorate, SLOT, [make_ballot(0), make_ballot(0, FAST, yes=False)], compromised
            ).no
            == {}
        )
        both = tally_ballots(electorate, SLOT, [make_ballot(0, FAST), make_ballot(1)], compromised)
        assert (both.yes, both.disqualified) == ({}, frozenset({"d"}))

    def test_two_conflicting_ballots_prove_double_vote(self) -> None:
        """VOTE-4."""
        first = make_ballot(0)
        other = make_ballot(0, FAST)
        no = make_ballot(0, FAST, yes=False)
        data = [
            encode_ballot(ballot, NETWORK) for ballot in (first, other, no, make_ballot(1, FAST))
        ]
        assert prove_double_vote(data[0], data[1], NETWORK) == (first, other)
        for second in (data[0], data[2], data[3]):
            with pytest.raises(RuleError, match="VOTE-4"):
                prove_double_vote(data[0], second, NETWORK)
        with pytest.raises(RuleError, match="VOTE-2"):
            prove_double_vote(data[0], data[1], OTHER_NETWORK)


class TestCertificates:
    def test_vote_certificate_holds_exactly_a_quorum_of_ballots_in_voter_name_order(self) -> None:
        """VOTE-7, VOTE-9."""
        electorate = make_electorate(5)
        assert build_certificate(electorate, SLOT, make_ballots(range(3))) is None
        assert (
            build_certificate(electorate, SLOT, [*make_ballots(range(3)), *make_ballots([3], FAST)])
            is None
        )
        certificate = build_certificate(electorate, SLOT, make_ballots(range(5)))
        assert certificate is not None
        assert verify_certificate(certificate, NETWORK, electorate) == tuple(make_ballots(range(4)))
        assert (
            build_certificate(electorate, SLOT, [*make_ballots(range(4)), make_ballot(0, FAST)])
            is None
        )

    def test_new_vote_certificate_omits_ballots_signed_with_compromised_keys(self) -> None:
        """VOTE-19."""
        electorate = make_electorate(5)
        compromised = {get_signer(1).key}
        assert build_certificate(electorate, SLOT, make_ballots(range(4)), compromised) is None
        certificate = build_certificate(electorate, SLOT, make_ballots(range(5)), compromised)
        assert certificate is not None
        assert verify_certificate(certificate, NETWORK, electorate) == tuple(
            make_ballots(range(1, 5))
        )
        member = Member(
            name="d", keys=(MemberKey(key=get_signer(1).key), MemberKey(key=get_signer(2).key))
        )
        single_voter = build_electorate(make_roster([member]), DIGEST)
        single_certificate = build_certificate(
            single_voter, SLOT, [make_ballot(0), make_ballot(1)], compromised
        )
        assert single_certificate is not None
        assert [
            ballot.voter for ballot in verify_certificate(single_certificate, NETWORK, single_voter)
        ] == [get_signer(2).key]

    def test_vote_certificate_with_wrong_roster_voters_or_signatures_is_rejected(self) -> None:
        """VOTE-5 to VOTE-8."""
        electorate = make_electorate(5)
        certificate = build_certificate(electorate, SLOT, make_ballots(range(4)))
        assert certificate is not None
        assert_certificate_rejected("VOTE-5", replace(certificate, roster=4), NETWORK, electorate)
        assert_certificate_rejected(
            "VOTE-5", replace(certificate, roster_hash=HASH), NETWORK, electorate
        )
        assert_certificate_rejected(
            "VOTE-5", certificate, NETWORK, build_electorate(make_roster([]), HASH)
        )
        assert_certificate_rejected("VOTE-8", certificate, OTHER_NETWORK, electorate)
        changes: list[dict[str, Any]] = [
            {"value": "fast"},
            {"proposal": HASH},
            {"version": 2},
            {"key": "other"},
        ]
        for change in changes:
            assert_certificate_rejected(
                "VOTE-8", replace(certificate, **change), NETWORK, electorate
            )
        raw = canonical.decode_base64(certificate.sigs, 4 * 64)
        below_quorum = replace(
            certificate,
            voters=canonical.encode_base64(b"\xe0"),
            sigs=canonical.encode_base64(raw[:192]),
        )
        assert_certificate_rejected("VOTE-7", below_quorum, NETWORK, electorate)
        other_voters = replace(certificate, voters=canonical.encode_base64(b"\xe8"))
        assert_certificate_rejected("VOTE-8", other_voters, NETWORK, electorate)
        repeated_signature = replace(
            certificate, sigs=canonical.encode_base64(raw[:64] * 2 + raw[128:])
        )
        assert_certificate_rejected("VOTE-8", repeated_signature, NETWORK, electorate)
        assert_certificate_rejected(
            "VOTE-6",
            replace(certificate, voters=canonical.encode_base64(b"\xf1")),
            NETWORK,
            electorate,
        )
        assert_certificate_rejected(
            "CANON-7",
            replace(certificate, voters=canonical.encode_base64(b"\xf0\x00")),
            NETWORK,
            electorate,
        )
        assert_certificate_rejected(
            "CANON-7", replace(certificate, sigs=certificate.sigs[:-2]), NETWORK, electorate
        )

    def test_vote_certificate_made_of_votes_against_the_proposal_is_rejected(self) -> None:
        """VOTE-8."""
        electorate = make_electorate(5)
        certificate = build_certificate(electorate, SLOT, make_ballots(range(4)))
        assert certificate is not None
        raw = b"".join(
            canonical.decode_base64(b.sig, 64) for b in make_ballots(range(4), yes=False)
        )
        assert_certificate_rejected(
            "VOTE-8", replace(certificate, sigs=canonical.encode_base64(raw)), NETWORK, electorate
        )

    def test_any_active_key_of_a_member_can_sign_its_ballot(self) -> None:
        """VOTE-8."""
        keys = tuple(MemberKey(key=get_signer(n).key) for n in (8, 9))
        electorate = build_electorate(make_roster([Member(name="a", keys=keys)]), DIGEST)
        for number in (7, 8):
            certificate = build_certificate(electorate, SLOT, [make_ballot(number)])
            assert certificate is not None
            assert verify_certificate(certificate, NETWORK, electorate) == (make_ballot(number),)

    @pytest.mark.integration
    def test_vote_certificate_for_largest_allowed_roster_fits_into_one_message(self) -> None:
        """ITEM-1, VOTE-9."""
        electorate = make_electorate(limits.members_max)
        choice = Choice(HASH, "\U0001f600" * limits.line_chars_max)
        slot = SLOT._replace(key="k" * limits.word_chars_max, version=limits.int_abs_max)
        ballots = [make_ballot(number, choice, slot=slot) for number in range(limits.members_max)]
        certificate = build_certificate(electorate, slot, ballots)
        assert certificate is not None
        author = f"{'n' * limits.name_chars_max}@{'c' * 30}"
        head = ItemHead(author=author, kind="certificate", salt=SALT, at=AT, auto=True, depth=1)
        item = build_item(head, certificate)
        assert len(item.data) < 62_000 < limits.item_bytes_max
        body = parse_body("certificate", canonical.decode(item.data)["body"])
        assert body == certificate
        assert isinstance(body, Certificate)
        assert len(verify_certificate(body, NETWORK, electorate)) == 667

    def test_vote_cannot_be_certified_without_eligible_voters(self) -> None:
        """VOTE-7."""
        empty = make_electorate(0)
        assert build_certificate(empty, SLOT, make_ballots([0])) is None
        body = Certificate(**SLOT._asdict(), **SLOW._asdict(), voters="AA", sigs="AA")
        assert_certificate_rejected("CANON-7", body, NETWORK, empty)


class TestDecisions:
    def test_newest_valid_vote_result_for_a_setting_takes_effect(self) -> None:
        """VOTE-11, VOTE-14, VOTE-16: decisions under the current roster take precedence."""
        second = SLOT._replace(version=2)
        certified = [(SLOT, SLOW), (second, FAST)]
        assert find_effective_decision(resolve_decisions(certified, ()), "pace", 3) == (
            second,
            FAST,
        )
        assert find_effective_decision(
            resolve_decisions(certified, {FAST.proposal}), "pace", 3
        ) == (
            SLOT,
            SLOW,
        )
        assert (
            find_effective_decision(
                resolve_decisions(certified, {FAST.proposal, SLOW.proposal}), "pace", 3
            )
            is None
        )
        assert find_effective_decision(resolve_decisions(certified, ()), "other", 3) is None
        rival = [*certified, (second, Choice(HASH, "up"))]
        assert find_effective_decision(resolve_decisions(rival, ()), "pace", 3) == (SLOT, SLOW)
        later = SLOT._replace(roster=4)
        newer = [*certified, (later, SLOW)]
        assert find_effective_decision(resolve_decisions(newer, ()), "pace", 4) == (later, SLOW)
        assert find_effective_decision(resolve_decisions(newer, ()), "pace", 3) == (second, FAST)
        assert find_effective_decision(resolve_decisions(newer, ()), "pace", 5) == (later, SLOW)

    def test_next_voting_round_number_skips_decided_and_closed_rounds(self) -> None:
        """VOTE-11, VOTE-14."""
        electorate = make_electorate(5)
        second = SLOT._replace(version=2)
        assert electorate.make_slot("pace", 2) == second
        assert next_version(electorate, "pace", [], ()) == 1
        assert next_version(electorate, "pace", [SLOT, second], ()) == 3
        assert next_version(electorate, "pace", [second], {3, 4, 9}) == 5
        assert next_version(electorate, "other", [second], ()) == 1
        assert next_version(electorate, "pace", [second._replace(roster=2)], ()) == 1


def test_vote_can_be_rebuilt_from_its_fields() -> None:
    """VOTE-1."""
    vote = cast_vote(SLOT, SLOW, True, NETWORK, get_signer(1))
    assert isinstance(vote, Vote)
    assert vote == cast_vote(get_slot(vote), get_choice(vote), True, NETWORK, get_signer(1))
