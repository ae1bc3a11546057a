"""Tests that a removed steward's documents stay effective unless a reset voids them."""

from __future__ import annotations

import pytest

from peer.governance.refresh import MAX_REISSUE_CHECKS
from peer.stewards.delegation import RootChange, delegate_roles, sign_next_root
from peer.tick.phases import run_tick
from soma_protocol.governance.documents import CHARTER
from tests.support.governance.stewards import Stewards, get_path_and_digest
from tests.support.network import make_network


@pytest.fixture
def stewards() -> Stewards:
    return Stewards(make_network())


@pytest.mark.parametrize("how", ["root", "delegation"])
def test_documents_of_removed_steward_stay_effective(stewards: Stewards, how: str) -> None:
    """AUTH-24, AUTH-25."""
    if how == "root":
        stewards.rotate(("kay", "max"), "kay", "max")
    else:
        stewards.sign(stewards.delegation("*", "max"), "kay")
    digest = stewards.sign(stewards.charter("by max"), "max")
    stewards.network.add_peer("smith")
    roster = stewards.sign(stewards.roster("smith"), "max")
    stewards.tick()
    kay = stewards.signing("kay")
    if how == "root":
        sign_next_root(kay, RootChange(remove=("max",)))
    else:
        delegate_roles(kay, "*", {}, ())
    assert set(stewards.tick().values()) == {"idle"}
    assert stewards.is_effective_everywhere(CHARTER, "*", digest)
    assert stewards.is_roster_effective(roster)


def test_charter_declared_forged_by_stewards_is_replaced_by_previous_version(
    stewards: Stewards,
) -> None:
    """AUTH-24."""
    stewards.rotate(("kay", "max"), "kay", "max")
    good = stewards.get_effective_digest("core")
    assert good is not None
    kay = stewards.signing("kay")
    theft_ms = stewards.mark_theft(kay)
    stewards.sign(stewards.charter("by a thief"), "max")
    stewards.tick()
    stewards.reset(kay, "max", theft_ms)
    stewards.tick()
    assert stewards.is_effective_everywhere(CHARTER, "*", good)


def test_removed_stewards_documents_are_checked_for_new_signatures_a_few_per_tick(
    stewards: Stewards,
) -> None:
    """AUTH-25."""
    stewards.rotate(("kay", "max"), "kay", "max")
    bodies = []
    for number in range(12):
        bodies.append(stewards.charter(f"number {number}"))
        stewards.sign(bodies[-1], "max")
    stewards.tick()
    stewards.rotate(("kay",), "kay")  # This rotation keeps nothing.
    stewards.tick()
    data = stewards.sign_to_bytes(bodies[4], "kay")
    stewards.publish(data)
    _, digest = get_path_and_digest(data)
    network = stewards.network
    for _ in range(len(bodies) // MAX_REISSUE_CHECKS):
        network.clock.advance(600_000)
        with network.inject_faults("core") as share:
            run_tick(network.peers["core"])
        read = [call for call in share.calls if call.op == "read" and ".charter." in call.path]
        assert len(read) <= MAX_REISSUE_CHECKS + 1  # Plus the effective one.
    assert stewards.get_effective_digest("core") == digest
