"""Tests of the ways in which a thief could try to outlast a reset."""

from __future__ import annotations

import pytest

from peer.governance.authorization import get_authorization
from peer.governance.remote_members import (
    fetch_remote_roster,
    get_remote_member,
    publish_remote_rosters,
)
from peer.stewards.delegation import RootChange, revoke_key, sign_next_root
from peer.stewards.halts import sign_halt, sign_resume
from peer.stewards.signing import get_roster_and_draft
from peer.tick.phases import run_tick
from soma_protocol import limits
from soma_protocol.errors import HumanNeededError, RuleError
from soma_protocol.governance.documents import CHARTER, ROSTER
from soma_protocol.governance.verify import verify_document
from soma_protocol.signing import root_fingerprint
from soma_registry import peer_folder
from tests.support.governance.stewards import Stewards
from tests.support.network import CLUSTER, Network, make_network


@pytest.fixture
def stewards() -> Stewards:
    """Return stewards among whom max may sign everything except roots."""
    result = Stewards(make_network())
    result.sign(result.delegation("*", "max"), "kay")
    result.tick()
    return result


def list_members(stewards: Stewards) -> frozenset[str]:
    """Tick all peers, and return the members that core accepts."""
    stewards.tick()
    return get_authorization(stewards.network.peers["core"]).active_members


@pytest.mark.integration
@pytest.mark.parametrize("version", [50, 2**32 - 1, limits.int_abs_max])
def test_linked_cluster_applies_reset_and_cannot_be_rolled_back(
    stewards: Stewards, version: int
) -> None:
    """LINK-18, AUTH-28."""
    network = stewards.network
    kay = stewards.signing("kay")
    sign_next_root(kay, RootChange(until=0))
    remote = Network(("ada",), cluster="plant", seed=8)
    remote.linked[CLUSTER] = root_fingerprint(kay.load_catalog().trust.hash)
    remote.sign_roster(remote.members())
    remote.tick("ada")
    ada = remote.peers["ada"]

    def list_remote_members(chain: bytes | None = None) -> set[str]:
        stewards.tick()
        publish_remote_rosters(ada, network.peers["core"], ())
        if chain is not None:
            peer_folder.write_roster_chain(remote.files, "ada", CLUSTER, chain)
        fetch_remote_roster(ada, CLUSTER, "ada")
        members = (get_remote_member(ada, f"{name}@{CLUSTER}") for name in network.peers)
        return {member.name for member in members if member and member.active}

    theft_ms = stewards.mark_theft(kay)
    network.add_peer("mallory")
    stewards.sign(stewards.roster("mallory", version=version), "max")
    stewards.sign(stewards.revocation(network.peers["scout"].signer.key), "max")
    assert list_remote_members() == {"core", "mallory"}
    stale = peer_folder.fetch_roster_chain(remote.files, "ada", CLUSTER)
    revoke_key(kay, stewards.keys["max"].key, "*", "stolen")
    stewards.reset(kay, "max", theft_ms)
    assert list_remote_members() == {"core", "scout"}
    assert list_remote_members(stale) == {"core", "scout"}
    assert get_roster_and_draft(kay, kay.load_catalog())[1].version < 100


def test_reset_restores_honest_removal_that_thief_undid(stewards: Stewards) -> None:
    """AUTH-30."""
    kay = stewards.signing("kay")
    theft_ms = stewards.mark_theft(kay)
    stewards.sign(stewards.roster(without="scout"), "kay")
    stewards.sign(stewards.roster(), "max")
    stewards.reset(kay, "max", theft_ms)
    assert list_members(stewards) == {"core"}


def test_void_order_in_a_stale_heartbeat_does_not_pause_a_peer(stewards: Stewards) -> None:
    """AUTH-28, HALT-7."""
    kay = stewards.signing("kay")
    sign_halt(kay, "*", "")
    sign_resume(kay, "*")
    stewards.network.clock.advance(600_000)
    stewards.network.tick("scout")
    stewards.reset(kay, "max", stewards.mark_theft(kay))
    assert stewards.network.tick("core").state == "idle"


def test_kept_document_with_other_signer_and_root_that_undoes_reset_are_rejected(
    stewards: Stewards,
) -> None:
    """AUTH-29, ROOT-13."""
    kay = stewards.signing("kay")
    charter = stewards.charter()
    stewards.sign(charter, "max")
    stewards.reset(kay, "max", stewards.mark_theft(kay))
    trust = kay.load_catalog().trust
    verify_document(stewards.sign_to_bytes(charter, "max"), trust)
    for data, rule in (
        (stewards.sign_to_bytes(charter, "eve"), "AUTH-4"),
        (stewards.sign_to_bytes(stewards.next_root(("kay",), generation=None), "kay"), "ROOT-13"),
    ):
        with pytest.raises(RuleError) as caught:
            verify_document(data, trust)
        assert caught.value.rule == rule


@pytest.mark.integration
def test_kept_charter_applies_again_when_its_successors_signer_is_revoked(
    stewards: Stewards,
) -> None:
    """An ordinary root in between must not drop it from the list (AUTH-17, AUTH-24)."""
    kay = stewards.signing("kay")
    good = stewards.sign(stewards.charter(), "max")
    stewards.reset(kay, "max", stewards.mark_theft(kay))
    stewards.sign(stewards.delegation("*", "lee"), "kay")
    stewards.sign(stewards.charter("by a thief"), "lee")
    sign_next_root(kay, RootChange(until=0))
    revoke_key(kay, stewards.keys["lee"].key, "*", "stolen")
    stewards.tick()
    assert stewards.is_effective_everywhere(CHARTER, "*", good)


def test_location_in_delegates_roster_is_neither_followed_nor_inherited(stewards: Stewards) -> None:
    """PLACE-2."""
    digest = stewards.sign(stewards.roster(share="/hideout"), "max")
    stewards.tick()
    assert stewards.is_effective_everywhere(ROSTER, CLUSTER, digest)
    roster = get_authorization(stewards.network.peers["core"]).roster
    assert roster is not None
    assert roster.share is None
    kay = stewards.signing("kay")
    assert get_roster_and_draft(kay, kay.load_catalog())[1].share is None


def test_home_that_saw_nothing_before_the_theft_refuses_to_reset(stewards: Stewards) -> None:
    with pytest.raises(HumanNeededError):
        stewards.reset(stewards.signing("kay"), "max", 1)


def test_newcomer_reads_void_orders_once_and_reports_no_problem(stewards: Stewards) -> None:
    """AUTH-28."""
    network = stewards.network
    kay = stewards.signing("kay")
    sign_halt(kay, "*", "")
    sign_resume(kay, "*")
    stewards.reset(kay, "max", stewards.mark_theft(kay))
    network.add_peer("smith")
    stewards.sign(stewards.roster("smith"), "kay")
    assert network.tick("smith").problems == []
    network.clock.advance(600_000)
    with network.inject_faults("smith") as share:
        run_tick(network.peers["smith"])
    assert not [call for call in share.calls if call.op == "read" and "orders/" in call.path]
