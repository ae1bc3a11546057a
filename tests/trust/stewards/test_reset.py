"""Tests of the ways in which a thief could try to outlast a reset."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from peer.kernel.tick.phases import run_tick
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.remote_members import (
    fetch_remote_roster,
    get_remote_member,
    publish_remote_rosters,
)
from peer.trust.governance.root_chain import fetch_root_chain
from peer.trust.stewards.delegation import RootChange, revoke_key, sign_next_root
from peer.trust.stewards.halts import sign_halt, sign_resume
from peer.trust.stewards.signing import SigningSession, get_roster_and_draft
from soma_protocol import limits, wire
from soma_protocol.errors import HomeError, RuleError, WrongShareError
from soma_protocol.governance.documents import ROSTER, Root
from soma_protocol.governance.verify import verify_document
from soma_protocol.records import replace
from soma_protocol.signing import root_fingerprint
from soma_registry import layout, peer_folder
from tests.support.governance.stewards import Stewards
from tests.support.network import CLUSTER, DAY_MS, Network, get_document_path, make_network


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

    network.add_peer("mallory")
    stewards.sign(stewards.roster("mallory", version=version), "max")
    stewards.sign(stewards.revocation(network.peers["scout"].signer.key), "max")
    assert list_remote_members() == {"core", "mallory"}
    stale = peer_folder.fetch_roster_chain(remote.files, "ada", CLUSTER)
    revoke_key(kay, stewards.keys["max"].key, "*", "stolen")
    stewards.reset(kay)
    assert list_remote_members() == {"core", "scout"}
    assert list_remote_members(stale) == {"core", "scout"}
    assert get_roster_and_draft(kay, kay.load_catalog())[1].version < 100


def test_void_order_in_a_stale_heartbeat_does_not_pause_a_peer(stewards: Stewards) -> None:
    """AUTH-28, HALT-7."""
    kay = stewards.signing("kay")
    sign_halt(kay, "*", "")
    sign_resume(kay, "*")
    stewards.network.clock.advance(600_000)
    stewards.network.tick("scout")
    stewards.reset(kay)
    assert stewards.network.tick("core").state == "idle"


@pytest.mark.parametrize("resume", [False, True])
@pytest.mark.parametrize("duration_ms", [None, DAY_MS])
def test_halt_outlasts_a_reset_unless_the_user_resumes(
    stewards: Stewards, duration_ms: int | None, resume: bool
) -> None:
    """AUTH-30, AUTH-9: it stays even if its file is deleted before and after the reset."""
    kay = stewards.signing("kay")
    orders = stewards.network.memory.get_folder_nodes(layout.ORDERS)
    sign_halt(kay, "*", "theft", duration_ms)
    orders.clear()
    stewards.reset(kay, resume=resume)
    stewards.network.tick("core")
    orders.clear()
    stewards.tick()
    assert set(stewards.tick().values()) == {"idle" if resume else "paused"}


@pytest.mark.parametrize("is_hidden", [False, True])
def test_revoked_member_stays_revoked_after_a_reset(stewards: Stewards, is_hidden: bool) -> None:
    """AUTH-30, KEY-7."""
    key = stewards.network.peers["scout"].signer.key
    revocation = revoke_key(stewards.signing("kay"), key, CLUSTER, "")
    if is_hidden:
        stewards.network.memory.remove(get_document_path(revocation))
    stewards.reset(stewards.signing("kay"))
    assert list_members(stewards) == {"core"}


def test_interrupted_reset_has_no_effect_even_after_another_one(
    stewards: Stewards, monkeypatch: pytest.MonkeyPatch
) -> None:
    """AUTH-28."""
    kay = stewards.signing("kay")
    stewards.sign(stewards.charter("by a thief"), "max")
    with monkeypatch.context() as patch:
        patch.setattr(SigningSession, "sign_all", Mock(side_effect=KeyboardInterrupt))
        with pytest.raises(KeyboardInterrupt):
            stewards.reset(kay, drop=["scout"])
    assert list_members(stewards) == {"core", "scout"}
    stewards.reset(kay, charters={"*": 1})
    assert list_members(stewards) == {"core", "scout"}
    assert stewards.list_goals("core") == []


def test_stolen_key_cannot_sign_for_the_new_generation_or_undo_it(stewards: Stewards) -> None:
    """AUTH-28, ROOT-13."""
    kay = stewards.signing("kay")
    stewards.reset(kay)
    for data, rule in (
        (stewards.sign_to_bytes(stewards.charter(), "max"), "AUTH-4"),
        (stewards.sign_to_bytes(stewards.charter(generation=None), "kay"), "AUTH-28"),
        (stewards.sign_to_bytes(stewards.next_root(("kay",), generation=None), "kay"), "ROOT-13"),
    ):
        with pytest.raises(RuleError) as caught:
            verify_document(data, kay.load_catalog().trust)
        assert caught.value.rule == rule


def test_root_with_a_keep_list_is_refused_by_peers_newcomers_and_stewards(
    stewards: Stewards, monkeypatch: pytest.MonkeyPatch
) -> None:
    """AUTH-29, FORMAT-9."""
    network, kay, dump = stewards.network, stewards.signing("kay"), wire.dump
    keep = {"keep": [{"hash": "0" * 64, "keys": []}]}
    with monkeypatch.context() as patch:
        patch.setattr(
            wire, "dump", lambda body: dump(body) | (keep if isinstance(body, Root) else {})
        )
        path = stewards.rotate(("kay", "lee"), "kay")
    assert "AUTH-29" in str(network.tick("core").problems + network.tick("core").problems)
    assert stewards.get_root_version("core") == 1
    with pytest.raises(WrongShareError):
        fetch_root_chain(network.memory, network.root, None)
    kay.archive.store(
        replace(network.root, data=network.memory.read(path, limits.steward_bytes_max))
    )
    with pytest.raises(HomeError):
        kay.load_catalog()


def test_location_in_delegates_roster_is_neither_followed_nor_inherited(stewards: Stewards) -> None:
    """PLACE-1."""
    digest = stewards.sign(stewards.roster(share="/hideout"), "max")
    stewards.tick()
    assert stewards.is_effective_everywhere(ROSTER, CLUSTER, digest)
    roster = get_authorization(stewards.network.peers["core"]).roster
    assert roster is not None
    assert roster.share is None
    kay = stewards.signing("kay")
    assert get_roster_and_draft(kay, kay.load_catalog())[1].share is None


def test_newcomer_reads_void_orders_once_and_reports_no_problem(stewards: Stewards) -> None:
    """AUTH-28."""
    network = stewards.network
    kay = stewards.signing("kay")
    sign_halt(kay, "*", "")
    sign_resume(kay, "*")
    stewards.reset(kay)
    network.add_peer("smith")
    stewards.sign(stewards.roster("smith"), "kay")
    assert network.tick("smith").problems == []
    network.clock.advance(600_000)
    with network.inject_faults("smith") as share:
        run_tick(network.peers["smith"])
    assert not [call for call in share.calls if call.op == "read" and "orders/" in call.path]
