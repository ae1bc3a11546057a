"""Tests for charter goals."""

from __future__ import annotations

from dataclasses import replace

import pytest

from peer.membership.stewards.charters import add_goal, list_charters, retire_goal
from peer.trust.governance.goals import list_goals, load_effective_charters
from soma_protocol import limits
from soma_protocol.errors import NotFoundError, UsageError
from soma_protocol.governance.documents import Charter, Goal
from tests.support.network import CLUSTER, Network, make_network


@pytest.fixture
def network() -> Network:
    return make_network("core", "scout", "librarian")


@pytest.mark.costly
def test_charter_with_broadest_scope_wins_when_two_define_the_same_goal_id(
    network: Network,
) -> None:
    add_goal(network.signing, CLUSTER, "a", "Here.")
    add_goal(network.signing, "*", "a", "Everywhere.")
    add_goal(network.signing, "other", "b", "There.")
    add_goal(network.signing, "us", "b", "Over there.")
    network.run_rounds()
    home = network.peers["core"].home
    all_goals = [
        (row["scope"], row["text"])
        for row in list_goals(load_effective_charters(home, network.network))
    ]
    assert all_goals == [("*", "Everywhere."), ("other", "There."), ("us", "Over there.")]
    applicable = load_effective_charters(home, network.network, network.peers["core"].address)
    assert [charter.scope for charter in applicable] == ["*", CLUSTER]
    assert [row["scope"] for row in list_goals(applicable)] == ["*"]
    assert list(load_effective_charters(home, network.network)) == list_charters(
        network.signing.load_readable_catalog()
    )


def test_goal_changes_bump_charter_version_and_ids_cannot_be_reused(network: Network) -> None:
    signing = network.signing
    charter, changed = add_goal(signing, "*", "a", "A.")
    assert (charter.version, changed) == (2, True)
    repeated, changed = add_goal(signing, "*", "a", "A.")
    assert (replace(repeated, encrypted=None), changed) == (charter, False)
    with pytest.raises(UsageError, match=r"'A\.'"):
        add_goal(signing, "*", "a", "B.")
    retired, changed = retire_goal(signing, "*", "a", "done")
    assert retired.goals == (Goal(id="a", text="A.", state="retired", reason="done"),)
    repeated, changed = retire_goal(signing, "*", "a", "")
    assert (replace(repeated, encrypted=None), changed) == (retired, False)
    with pytest.raises(UsageError, match=r"'A\.'"):
        add_goal(signing, "*", "a", "B.")
    reactivated, changed = add_goal(signing, "*", "a", "A.")
    assert (reactivated.goals, reactivated.version, changed) == (
        (Goal(id="a", text="A."),),
        4,
        True,
    )
    with pytest.raises(NotFoundError):
        retire_goal(signing, "*", "b", "")
    with pytest.raises(NotFoundError):
        retire_goal(signing, "eu", "a", "")


def test_add_goal_rejects_charter_over_goal_count_or_size_limit(network: Network) -> None:
    goals = tuple(Goal(id=f"g{number}", text="x") for number in range(limits.goals_max))
    newest = max(
        network.signing.list_documents("soma/charter/1"), key=lambda document: document.number
    )
    network.signing.sign(
        Charter(network=network.network, version=2, prev=newest.hash, at=0, goals=goals)
    )
    with pytest.raises(UsageError, match=f"{limits.goals_max} goals"):
        add_goal(network.signing, "*", "more", "x")
    long = tuple(Goal(id=f"g{number}", text="x" * limits.text_chars_max) for number in range(11))
    network.signing.sign(Charter(network=network.network, scope="eu", version=1, at=0, goals=long))
    add_goal(network.signing, "eu", "last", "x" * limits.text_chars_max)
    with pytest.raises(UsageError, match=r"\d+ bytes"):
        add_goal(network.signing, "eu", "over", "x" * limits.text_chars_max)
