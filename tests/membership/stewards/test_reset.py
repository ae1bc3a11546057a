"""Tests of the ways in which a thief could try to outlast a reset."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from peer.bus.delivery.card import publish_card
from peer.membership.stewards.delegation import RootChange, revoke_key, sign_next_root
from peer.membership.stewards.halts import sign_halt, sign_resume
from peer.membership.stewards.reset import draft_reset
from peer.membership.stewards.signing import SigningSession, get_roster_and_draft
from peer.service.tick.phases import run_tick
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.remote_members import (
    fetch_remote_roster,
    get_remote_member,
    publish_remote_rosters,
)
from peer.trust.governance.root_chain import fetch_root_chain
from soma_protocol import limits, wire
from soma_protocol.errors import HomeError, HumanNeededError, RuleError, WrongShareError
from soma_protocol.file_encryption import derive_decryption_key
from soma_protocol.governance.cluster_keys import open_current_key
from soma_protocol.governance.documents import ROSTER, Goal, KeptDocument, MemberKey, Root, Roster
from soma_protocol.governance.verify import verify_document
from soma_protocol.records import replace
from soma_protocol.signing import root_fingerprint
from soma_registry import layout, peer_folder
from soma_registry.steward_documents import iter_document_paths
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


def test_reset_with_a_keep_list_is_refused_by_peers_newcomers_and_stewards(
    stewards: Stewards, monkeypatch: pytest.MonkeyPatch
) -> None:
    """AUTH-29, FORMAT-9."""
    network, kay, dump = stewards.network, stewards.signing("kay"), wire.dump
    keep = {"keep": [{"hash": "0" * 64, "keys": []}]}
    with monkeypatch.context() as patch:
        patch.setattr(
            wire, "dump", lambda body: dump(body) | (keep if isinstance(body, Root) else {})
        )
        path = stewards.rotate(("kay", "lee"), "kay", generation=1)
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


def get_roster(stewards: Stewards) -> Roster:
    """Tick all peers, and return the roster that core applies."""
    stewards.tick()
    roster = get_authorization(stewards.network.peers["core"]).roster
    assert roster is not None
    return roster


@pytest.mark.parametrize("card", ["intact", "deleted", "forged"])
def test_thiefs_encryption_key_beside_a_genuine_fingerprint_opens_nothing(
    stewards: Stewards, card: str
) -> None:
    """AUTH-30."""
    network = stewards.network
    scout, thief = network.peers["scout"], derive_decryption_key(stewards.keys["max"])
    network.encryption[scout.signer.key] = thief.key
    stewards.sign(stewards.roster(), "max")
    if card == "deleted":
        network.memory.remove(layout.card_path("scout"))
    elif card == "forged":
        publish_card(scout.identity, network.memory, stewards.keys["max"], network.clock, None)
    stewards.reset(stewards.signing("kay"))
    roster = get_roster(stewards)
    assert open_current_key(roster, {scout.signer.key: thief}) is None
    own_keys = {scout.signer.key: derive_decryption_key(scout.signer)}
    assert bool(open_current_key(roster, own_keys)) == (card == "intact")


def test_malformed_key_in_the_thiefs_roster_does_not_hide_the_plan(stewards: Stewards) -> None:
    roster = stewards.roster()
    core, scout = roster.members
    scout = replace(scout, keys=(*scout.keys, MemberKey(key="B" * 43, encryption="B" * 43)))
    stewards.sign(replace(roster, members=(core, scout)), "max")
    assert draft_reset(stewards.signing("kay")).id
    stewards.reset(stewards.signing("kay"), drop=["scout"])
    assert list_members(stewards) == {"core"}


def test_oversized_charter_without_an_earlier_version_cannot_block_a_reset(
    stewards: Stewards,
) -> None:
    """A copy is larger than its original, because it names the reset."""
    goals = [Goal(id=f"g{number}", text="x" * limits.text_chars_max) for number in range(17)]
    charter = replace(stewards.charter(), goals=(*goals, Goal(id="last", text="x")))
    room = limits.steward_bytes_max - len(stewards.sign_to_bytes(charter, "max"))
    stewards.sign(replace(charter, goals=(*goals, Goal(id="last", text="x" * room))), "max")
    for path in list(iter_document_paths(stewards.network.memory)):
        if "1.charter." in path:
            stewards.network.memory.remove(path)
    kay = stewards.signing("kay")
    with pytest.raises(HumanNeededError):
        stewards.reset(kay)
    stewards.reset(kay, charters={"*": 0})
    assert set(stewards.tick().values()) == {"idle"}
    assert stewards.list_goals("core") == []


@pytest.mark.parametrize("is_pinned", [True, False])
def test_dropped_cluster_loses_its_bridges_and_its_indirect_routes(
    stewards: Stewards, is_pinned: bool
) -> None:
    """AUTH-30."""
    roster = stewards.roster()
    core, scout = roster.members
    roster = replace(roster, members=(replace(core, roles=("link/den",)), scout))
    stewards.sign(roster.with_link("den", "a" * 26, None) if is_pinned else roster, "max")
    stewards.reset(stewards.signing("kay"), drop=["den"])
    roster = get_roster(stewards)
    assert (roster.linked, roster.unlinked, roster.members[0].roles) == (None, ("den",), ())


def test_peer_from_which_the_reset_is_withheld_obeys_the_thief_until_it_arrives(
    stewards: Stewards,
) -> None:
    """This is a documented limit."""
    memory, kay = stewards.network.memory, stewards.signing("kay")
    forged = stewards.sign_to_bytes(stewards.charter("obey", version=9), "max")
    before = set(iter_document_paths(memory))
    stewards.reset(kay)
    for path in set(iter_document_paths(memory)) - before:
        memory.remove(path)
    stewards.publish(forged)
    stewards.tick()
    assert stewards.list_goals("core") == ["obey"]
    kay.restore_missing()
    stewards.tick()
    assert stewards.list_goals("core") == []


def test_keep_list_covers_only_its_documents_and_ends_with_a_reset(stewards: Stewards) -> None:
    """AUTH-29."""
    kept = stewards.charter("kept")
    entry = KeptDocument(hash=stewards.sign(kept, "ned"), keys=(stewards.keys["ned"].key,))
    stewards.rotate(("kay",), "kay", keep=(entry,))
    stewards.sign(stewards.charter("later"), "ned")
    stewards.tick()
    assert stewards.list_goals("core") == ["kept"]
    kay = stewards.signing("kay")
    with pytest.raises(RuleError):
        verify_document(stewards.sign_to_bytes(kept, "eve"), kay.load_catalog().trust)
    stewards.reset(kay, charters={"*": 1})
    stewards.tick()
    assert stewards.list_goals("core") == []
