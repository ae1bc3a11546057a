"""The election of an agent's active key from its terms."""

from __future__ import annotations

from random import Random

import pytest

from soma_protocol import limits
from soma_protocol.governance.documents import Member, MemberKey, Roster
from soma_protocol.governance.terms import Term, apply_terms
from soma_protocol.records import replace
from tests.support.samples import NETWORK, ROSTER, TRUST

OWNER_ROLES = ("squad/a", "owner")
AGENT = Member(
    name="books",
    keys=(MemberKey(key="on b", state="spare", host="b"), MemberKey(key="on a")),
    roles=("agent/a",),
)
OFFICE = replace(
    ROSTER,
    members=(
        Member(name="a", keys=(MemberKey(key="a"),), roles=OWNER_ROLES),
        Member(name="b", keys=(MemberKey(key="b"),), roles=OWNER_ROLES[:1]),
        AGENT,
    ),
)


def make_term(host: str, number: int, *, resigns: bool | None = None) -> Term:
    key = f"on {host}"
    return Term(
        network=NETWORK, agent="books", key=key, number=number, at=0, copy_at=0, resigns=resigns
    )


def elect(roster: Roster, terms: list[Term], *revoked: str) -> Roster:
    trust = replace(TRUST, revoked=frozenset((key, "*") for key in revoked))
    return apply_terms(roster, terms, trust)


def test_result_is_independent_of_the_order_of_terms_and_of_their_absorption() -> None:
    """SPARE-3, FORMAT-360."""
    for seed in range(300):
        random = Random(seed)
        terms = [make_term("ba"[index % 2], index + 1) for index in range(random.randrange(6))]
        host = "ab"[len(terms) % 2]
        spare = "ba"[len(terms) % 2]
        absorbed = OFFICE
        for count in sorted(random.choices(range(len(terms) + 1), k=2)):
            absorbed = elect(absorbed, random.sample(terms[:count], random.randint(0, count)))
        revoked = random.choice([(), (host,), (f"on {host}",), (spare, f"on {spare}")])
        if not revoked and random.random() < 0.5:
            terms.append(make_term(spare, 1, resigns=True))
        expected = spare if revoked and revoked[0].endswith(host) else host
        outcomes = set()
        for roster in (OFFICE, absorbed, elect(absorbed, terms, *revoked)):
            result = elect(roster, random.sample(terms * 2, 2 * len(terms)), *revoked)
            agent = result.members[-1]
            assert result.find_inconsistency() is None, seed
            assert (agent.host, agent.keys[-1].key) == (expected, f"on {expected}"), seed
            outcomes.add((agent.live_keys, tuple(entry.state for entry in agent.keys)))
        assert len(outcomes) == 1, seed


def test_each_roster_leaves_room_above_the_highest_possible_term() -> None:
    """SPARE-3."""
    stolen = [make_term("b", limits.int_abs_max)]
    absorbed = elect(OFFICE, stolen)
    assert absorbed.members[-1].term == limits.term_lead_max
    assert elect(absorbed, stolen, "on b").members[-1].term == 0


def test_machine_of_another_user_cannot_take_over() -> None:
    """SPARE-3."""
    first, second, agent = OFFICE.members
    roster = replace(OFFICE, members=(first, replace(second, roles=()), agent))
    assert elect(roster, [make_term("b", 1)]).members[-1].host == "a"


@pytest.mark.parametrize(
    "agent",
    [
        replace(AGENT, roles=()),
        replace(AGENT, roles=("agent/b",)),
        replace(AGENT, keys=(replace(AGENT.keys[0], host=None), AGENT.keys[1])),
        replace(AGENT, keys=(replace(AGENT.keys[0], key="other"), *AGENT.keys)),
        replace(AGENT, keys=(*AGENT.keys, MemberKey(key="other"))),
    ],
)
def test_roster_with_a_misplaced_spare_key_is_inconsistent(agent: Member) -> None:
    """SPARE-1."""
    assert "spare key" in (replace(OFFICE, members=(agent,)).find_inconsistency() or "")
