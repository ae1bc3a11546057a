"""Tests that a removed steward's documents stay effective unless a reset voids them."""

from __future__ import annotations

import pytest

from peer.membership.stewards.delegation import (
    RootChange,
    delegate_roles,
    revoke_key,
    sign_next_root,
)
from peer.membership.stewards.halts import sign_halt, sign_resume
from peer.service.tick.phases import run_tick
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.refresh import MAX_REISSUE_CHECKS
from soma_protocol.governance.documents import CHARTER
from tests.support.governance.stewards import Stewards, get_path_and_digest
from tests.support.network import CLUSTER, make_network


@pytest.fixture
def stewards() -> Stewards:
    return Stewards(make_network())


@pytest.mark.parametrize("how", ["root", "delegation"])
def test_documents_of_removed_steward_stay_effective(stewards: Stewards, how: str) -> None:
    """AUTH-24, AUTH-20."""
    if how == "root":
        stewards.rotate(("kay", "max"), "kay", "max")
    else:
        stewards.sign(stewards.delegation("*", "max"), "kay")
    stewards.sign(stewards.charter("by max"), "max")
    stewards.network.add_peer("smith")
    stewards.sign(stewards.roster("smith"), "max")
    stewards.tick()
    kay = stewards.signing("kay")
    if how == "root":
        sign_next_root(kay, RootChange(remove=("max",)))
    else:
        delegate_roles(kay, "*", {}, ())
    assert set(stewards.tick().values()) == {"idle"}
    assert stewards.list_goals("core") == ["by max"]
    newcomer_view = stewards.signing("ned").load_catalog()
    assert newcomer_view.effective.newest[CHARTER, "*"] == stewards.get_effective_digest("core")
    assert get_authorization(stewards.network.peers["core"]).admits(f"smith@{CLUSTER}")


@pytest.mark.costly
def test_restrictions_survive_a_new_key_and_one_resume_lifts_the_halt(stewards: Stewards) -> None:
    """AUTH-24."""
    kay, network = stewards.signing("kay"), stewards.network
    sign_halt(kay, "*", "")
    sign_resume(kay, "*")
    delegate_roles(kay, CLUSTER, {"max": stewards.keys["max"].key}, ["order"])
    sign_halt(stewards.signing("max"), f"core@{CLUSTER}", "")
    revoke_key(kay, stewards.keys["eve"].key, CLUSTER, "")
    sign_halt(kay, f"scout@{CLUSTER}", "")
    stewards.tick()
    sign_next_root(kay, RootChange(add={"kay": stewards.keys["fay"].key}), stewards.keys["fay"])
    fay = stewards.signing("fay")
    view = fay.load_catalog()
    assert not view.effective.unauthorized
    assert view.trust.is_revoked(stewards.keys["eve"].key, CLUSTER)
    halted = {
        view.documents[digest].scope
        for digest in view.effective.halts.keys() - view.unconfirmed_halts
    }
    assert halted == {f"{name}@{CLUSTER}" for name in network.peers}
    assert set(stewards.tick().values()) == {"paused"}
    sign_resume(fay, "*")
    assert set(stewards.tick().values()) == {"idle"}


def test_halt_by_the_delegate_of_a_removed_steward_can_be_lifted(stewards: Stewards) -> None:
    """AUTH-24."""
    stewards.rotate(("kay", "lee"), "kay")
    stewards.sign(stewards.delegation(CLUSTER, "max"), "lee")
    stewards.sign(stewards.order("halt", CLUSTER), "max")
    stewards.tick()
    sign_next_root(stewards.signing("kay"), RootChange(remove=["lee"]))
    assert set(stewards.tick().values()) == {"paused"}
    sign_resume(stewards.signing("kay"), "*")
    assert set(stewards.tick().values()) == {"idle"}


def test_removed_stewards_documents_are_checked_for_new_signatures_a_few_per_tick(
    stewards: Stewards,
) -> None:
    """AUTH-20."""
    stewards.rotate(("kay", "max"), "kay", "max")
    bodies = []
    for number in range(12):
        bodies.append(stewards.charter(f"number {number}"))
        stewards.sign(bodies[-1], "max")
    stewards.tick()
    stewards.rotate(("kay",), "kay")  # Nothing is signed again.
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
