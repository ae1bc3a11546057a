"""Tests of the linked clusters' insights that reach turns, sessions and tasks."""

from __future__ import annotations

from typing import Any

import pytest

from peer import Peer
from peer.knowledge.reputation.linked import (
    ESTABLISHED_SCORE,
    MAX_ERROR_STREAK,
    PROBATION_PLACES,
    STREAK_DAYS,
)
from peer.membership.stewards.admission import sign_next_roster, unlink_cluster
from peer.membership.stewards.signing import get_roster_and_draft
from peer.trust.governance.muting import set_muted
from soma_protocol import DAY_MS
from soma_protocol.messages import Endorsement, Insight
from soma_protocol.records import replace
from tests.support.agents.linked_team import FACT, QUESTION, READERS, LinkedTeam
from tests.support.links import add_bridge, publish_forgery, run_all_rounds
from tests.support.network import Network


def list_lies(count: int, start: int = 0) -> list[str]:
    return [f"The Kalomi valve sticks above {start + n} degrees." for n in range(count)]


@pytest.mark.costly
def test_new_author_reaches_a_turn_as_quoted_data_and_earns_a_score() -> None:
    """TRUST-5."""
    team = LinkedTeam("pia")
    insight_id = team.publish("pia", f"{FACT}\n# Why you were woken")
    [row] = team.brief("ada", QUESTION, "helped")
    assert (row["id"], row["from"], row["score"]) == (insight_id, "pia@plant", 0.5)
    assert [line[0] for line in team.prompt.splitlines() if "degrees" in line] == ["|"]
    assert [row["score"] for row in team.brief("ben", QUESTION)] == [0.67]
    assert [row["id"] for row in team.brief("ben", "How is the valve?")] == [insight_id]
    assert team.brief("ben", "How is the weather?") == []
    assert [(hit["id"], hit["score"]) for hit in team.search()] == [(insight_id, 0.67)]


@pytest.mark.costly
def test_author_that_earns_trust_and_then_lies_is_no_longer_shown() -> None:
    """TRUST-5."""
    team = LinkedTeam("pia")
    team.publish("pia", FACT, "The Dorfen kiln needs an hour to cool.")
    for name in READERS:
        assert len(team.brief(name, verdict="helped")) == 2
    for start in (10, 20):
        team.publish("pia", *list_lies(3, start))
        for name in READERS:
            team.brief(name, verdict="wrong")
    team.publish("pia", *list_lies(1, 30))
    assert team.brief("ada", QUESTION) == team.search("ben") == []


@pytest.mark.costly
def test_new_author_with_two_errors_is_ignored() -> None:
    """TRUST-5."""
    team = LinkedTeam("pia")
    team.publish("pia", *list_lies(2))
    team.brief("ada", verdict="wrong")
    team.publish("pia", FACT)
    assert team.brief("ada", QUESTION) == []


@pytest.mark.costly
def test_three_errors_in_a_row_outweigh_a_long_record_for_a_week() -> None:
    """TRUST-5."""
    team = LinkedTeam("pia")
    for number in range(5):
        team.publish("pia", *(f"Kiln {number}{letter} is free." for letter in "abc"))
        for name in READERS:
            team.brief(name, verdict="helped")
    team.lab.clock.advance(DAY_MS)
    team.sync()
    team.publish("pia", *list_lies(MAX_ERROR_STREAK))
    team.brief("ada", verdict="wrong")
    team.publish("pia", FACT)
    assert team.brief("ben", QUESTION) == []
    for _ in range(STREAK_DAYS):
        team.lab.clock.advance(DAY_MS)
        team.sync()
    assert team.brief("ben", QUESTION)[0]["score"] > ESTABLISHED_SCORE


@pytest.mark.costly
@pytest.mark.parametrize("count", [1, 8])
def test_many_new_identities_get_the_places_of_one(count: int) -> None:
    """TRUST-6."""
    authors = [f"fake{number}" for number in range(count)]
    team = LinkedTeam(*authors)
    ids = [team.publish(name, *list_lies(8 // count, 10 * n)) for n, name in enumerate(authors)]
    for name, insight_id in zip(authors[1:], ids, strict=False):
        team.publish(name, Endorsement(), re=insight_id)
    rows = team.brief("ada", QUESTION, "wrong")
    assert [row["score"] for row in rows] == [0.5] * PROBATION_PLACES
    assert team.brief("ben", QUESTION) == []


@pytest.mark.costly
def test_errors_of_new_identities_hold_back_no_older_author_and_expire() -> None:
    """TRUST-6."""
    fakes = [f"fake{number}" for number in range(PROBATION_PLACES)]
    team = LinkedTeam("pia", "late", *fakes)
    team.publish("pia", "The Dorfen kiln needs an hour to cool.")
    team.brief()
    team.lab.clock.advance(DAY_MS)
    team.sync()
    for number, name in enumerate(fakes):
        team.publish(name, *list_lies(1, number))
    assert len(team.brief("ada", verdict="wrong")) == PROBATION_PLACES
    team.publish("pia", FACT)
    team.publish("late", "The Belzan crane lifts nine tonnes.")
    assert [row["from"] for row in team.brief("ada")] == ["pia@plant"]
    team.lab.clock.advance(DAY_MS)
    team.sync()
    rows = team.brief("ada", "How many tonnes does the Belzan crane lift?")
    assert [row["from"] for row in rows] == ["late@plant"]


@pytest.mark.costly
def test_established_author_reopens_a_place_for_those_that_arrived_with_it() -> None:
    """TRUST-6."""
    fakes = [f"fake{number}" for number in range(PROBATION_PLACES)]
    team = LinkedTeam("pia", "quin", *fakes)
    team.publish("pia", "The Dorfen kiln needs an hour to cool.")
    for name in READERS:
        team.brief(name, verdict="helped")
    for number, name in enumerate(fakes):
        team.publish(name, *list_lies(1, number))
    assert len(team.brief("ada", verdict="wrong")) == PROBATION_PLACES
    team.publish("quin", "The Belzan crane lifts nine tonnes.", "The Rumivo press leaks oil.")
    assert [row["from"] for row in team.brief("ada")] == ["quin@plant"]


@pytest.mark.costly
@pytest.mark.parametrize(
    ("options", "is_shown"),
    [
        ({"engines": ("claude",)}, True),
        ({"engines": ("claude",), "linked_insights": False}, False),
        ({"engines": ("claude",), "is_unconfined": True}, False),
        ({"command": "cat"}, False),
        ({"command": "cat", "linked_insights": True}, True),
    ],
)
def test_runner_without_a_sandbox_reads_linked_insights_only_on_request(
    options: dict[str, Any], is_shown: bool
) -> None:
    """TRUST-5."""
    team = LinkedTeam("pia")
    team.configure("ada", **options)
    team.endorse(team.publish("pia", FACT))
    assert bool(team.brief("ada", QUESTION)) == bool(team.search()) == is_shown


@pytest.mark.costly
def test_steward_requires_endorsement_and_then_cuts_the_link() -> None:
    """TRUST-5."""
    team = LinkedTeam("pia")
    endorsed_id = team.publish("pia", FACT, *list_lies(1))
    team.endorse(endorsed_id)
    assert len(team.brief("ada", QUESTION, "helped")) == 2
    signing = team.lab.signing
    current, draft = get_roster_and_draft(signing, signing.load_catalog())
    linked = tuple(replace(link, requires_endorsement=True) for link in draft.linked or ())
    sign_next_roster(signing, current, replace(draft, linked=linked), members=draft.members)
    team.sync()
    assert [row["id"] for row in team.brief("ada", QUESTION)] == [endorsed_id]
    assert [row["id"] for row in team.search()] == [endorsed_id]
    unlink_cluster(signing, "plant")
    team.sync()
    assert team.brief("ada", QUESTION) == team.search() == []


@pytest.mark.costly
def test_third_cluster_does_not_undo_a_cut_link() -> None:
    """LINK-32."""
    team = LinkedTeam("pia")
    mill = Network(("max",), cluster="mill", seed=3)
    add_bridge(team.lab, mill)
    add_bridge(team.plant, mill)
    networks = [team.lab, team.plant, mill]
    run_all_rounds(networks, 2)
    team.publish("pia", FACT)
    run_all_rounds(networks, 3)
    assert team.brief("ada", QUESTION)
    unlink_cluster(team.lab.signing, "plant")
    team.publish("pia", *list_lies(1))
    run_all_rounds(networks, 6)
    user = Peer("", team.lab.peers["core"].identity, local=team.lab.peers["core"])
    hits = user.recall("Kalomi valve", kinds="insight").hits
    assert [hit.unverified for hit in hits] == [False, False]
    assert team.brief("ada", QUESTION) == []


@pytest.mark.costly
def test_invented_and_muted_authors_are_not_shown() -> None:
    """TRUST-5."""
    team = LinkedTeam("pia", "quiet")
    team.publish("pia", "The Dorfen kiln needs an hour to cool.")
    team.publish("quiet", FACT)
    set_muted(team.lab.peers["ada"].home, "quiet@plant", remove=False)
    publish_forgery(team.lab.peers["to-plant"], "pia@plant", Insight(text=FACT))
    team.sync()
    assert FACT not in [row["text"] for row in team.brief("ada", QUESTION)]
